//! `metastoreutl recover`. Every run also checks that its input is unchanged.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use metastore_data_directory::{copies, layout};
use metastore_proto::peer;
use metastore_raft_log::repair::quarantine;
use metastore_raft_log::salvage::SalvagedLog;
use metastore_raft_log::{LogEntry, LogIndex, LogOptions, RaftLog, RealDisk};
use metastore_store::Engine;
use metastore_store::engine::{RowParts, WriteBatch};
use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};
use metastore_tests::{Binary, Client, Cluster, Member, MemberBuilder, eventually};
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{
    ENGINES, Output, StoreSummary, TestDir, contents, metastoreutl, start_restored, to_str,
    try_run, with_test_timeout,
};
use crate::support::{delete, ensure, start_with_flags};

mod verdict;

const TIMEOUT: Duration = Duration::from_secs(30);
const COMPLETE: &str = "Result: complete";
const POSSIBLY_INCOMPLETE: &str = "Result: POSSIBLY INCOMPLETE";
const INCOMPLETE: &str = "Result: INCOMPLETE";
const SURVIVOR_IS_BEHIND: &str = "restore the snapshot instead";

/// Everything under `directory`, including directories.
fn tree(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path());
    paths
        .flat_map(|path| tree(&path))
        .chain([directory.to_owned()])
        .collect()
}

fn fingerprint(directories: &[&Path]) -> BTreeMap<PathBuf, (SystemTime, u32, Option<Vec<u8>>)> {
    let describe = |path: PathBuf| {
        let metadata = path.metadata().unwrap();
        let contents = fs::read(&path).ok();
        (
            path,
            (metadata.modified().unwrap(), metadata.mode(), contents),
        )
    };
    directories
        .iter()
        .flat_map(|directory| tree(directory))
        .map(describe)
        .collect()
}

struct Run {
    output: Output,
    file: PathBuf,
    _dir: TestDir,
}

impl Run {
    #[track_caller]
    fn assert_says(&self, texts: &[&str]) {
        let printed = self.output.combined();
        for text in texts {
            assert!(printed.contains(text), "no {text:?} in:\n{printed}");
        }
    }

    #[track_caller]
    fn assert_survivor_has_everything(&self, survivor: &Member) {
        self.assert_says(&[&format!("index): {}\n", survivor.data_dir().display())]);
        assert!(
            !self.output.stdout.contains(SURVIVOR_IS_BEHIND),
            "{}",
            self.output.stdout
        );
    }

    #[track_caller]
    fn assert_fails(&self, message: &str) {
        self.assert_says(&[message]);
        assert!(!self.output.success);
        assert_eq!(
            tree(self.file.parent().unwrap()).len(),
            1,
            "a file was written"
        );
    }

    async fn restore(&self, result: &str) -> Member {
        self.assert_says(&[result]);
        let is_complete = ![INCOMPLETE, POSSIBLY_INCOMPLETE].contains(&result);
        let output = &self.output;
        assert_eq!(output.success, is_complete, "{}", output.combined());
        start_restored(Binary::MetaStore, &self.file, &[]).await
    }
}

fn recover_with_wal(data: &[&Path], wal: &[&Path]) -> Run {
    let dir = TestDir::new();
    let file = dir.path("recovered.db");
    let mut arguments = vec!["recover", "--output", to_str(&file)];
    arguments.extend(data.iter().map(|path| to_str(path)));
    arguments.extend(wal.iter().flat_map(|path| ["--wal-dir", to_str(path)]));

    let inputs = [data, wal].concat();
    let before = fingerprint(&inputs);
    let output = try_run(&metastoreutl(), &arguments);
    assert!(
        fingerprint(&inputs) == before,
        "the input has changed:\n{}",
        output.combined()
    );
    Run {
        output,
        file,
        _dir: dir,
    }
}

fn recover(data: &[&Path]) -> Run {
    recover_with_wal(data, &[])
}

/// An incompressible value, which appears verbatim in the data files.
fn value(seed: u64, length: usize) -> Vec<u8> {
    let mut value = vec![0; length];
    StdRng::seed_from_u64(seed).fill(&mut value[..]);
    value
}

/// Large enough to be stored only in the history, and to fill a block of its own.
fn large(seed: u64) -> Vec<u8> {
    value(seed, 40_000)
}

/// The files under `directory` that contain `value`, one for each inode, and where.
fn find(directory: &Path, value: &[u8]) -> Vec<(PathBuf, u64)> {
    let needle = &value[value.len() / 2..][..32];
    // The spare segment is large and empty.
    let files = tree(directory)
        .into_iter()
        .filter(|path| !to_str(path).contains("/spare"));
    let found = files.filter_map(|path| {
        let offset = fs::read(&path)
            .ok()?
            .windows(needle.len())
            .position(|bytes| bytes == needle)?;
        Some((path.metadata().unwrap().ino(), (path, offset as u64)))
    });
    found.collect::<BTreeMap<_, _>>().into_values().collect()
}

fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    fs::OpenOptions::new()
        .write(true)
        .open(path)
        .unwrap()
        .write_all_at(bytes, offset)
        .unwrap();
}

#[track_caller]
fn corrupt(directory: &Path, value: &[u8]) {
    let found = find(directory, value);
    assert!(
        !found.is_empty(),
        "the value is not in {}",
        directory.display()
    );
    found
        .iter()
        .for_each(|(path, offset)| overwrite(path, *offset, b"damaged"));
}

fn member_directory(member: &Member) -> PathBuf {
    member.data_dir().join("member")
}

fn log_directory(member: &Member) -> PathBuf {
    layout::log_directory(&member_directory(member), None)
}

/// Opens the log of a member that has stopped.
fn open_log(member: &Member) -> RaftLog {
    let directory = log_directory(member);
    let identity = SalvagedLog::read(&directory)
        .unwrap()
        .unwrap()
        .identity
        .unwrap();
    RaftLog::open_inline(
        Arc::new(RealDisk),
        &directory,
        identity,
        LogOptions::default(),
    )
    .unwrap()
}

async fn get(client: &Client, key: &'static str) -> Option<Vec<u8>> {
    client
        .get(key)
        .await
        .unwrap()
        .0
        .map(|pair| pair.value.to_vec())
}

/// Makes the store flush what the member has applied.
async fn flush(member: &Member) {
    let defragment = metastore_proto::etcdserverpb::DefragmentRequest::default();
    member
        .client()
        .maintenance
        .clone()
        .defragment(defragment)
        .await
        .unwrap();
}

/// A killed member whose store has the key `flushed`, and whose log also has `a`, `b` and `c`.
async fn member_with_unflushed_writes() -> Member {
    let mut member = Member::start(Binary::MetaStore).await;
    let client = member.client();
    client.put("flushed", large(0)).await.unwrap();
    flush(&member).await;
    for (seed, key) in (1..).zip(["a", "b", "c"]) {
        client.put(key, large(seed)).await.unwrap();
    }
    member.kill();
    member
}

async fn assert_has_keys(member: &Member, count: u64) {
    for (seed, key) in (0..).zip(["flushed", "a", "b", "c"]) {
        let expected = (seed < count).then(|| large(seed));
        assert!(get(&member.client(), key).await == expected, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_intact_directory_is_recovered_completely() {
    with_test_timeout(async {
        for engine in ENGINES {
            let dir = TestDir::new();
            let wal = dir.path("wal");
            let flags: [&str; 3] = [
                &format!("--engine={engine}"),
                &format!("--wal-dir={}", wal.display()),
                "--snapshot-count=200",
            ];
            let mut member = start_with_flags(Binary::MetaStore, &flags).await;
            contents::fill(&member.client()).await;
            let expected = StoreSummary::fetch(&member.client()).await;
            member.kill();
            // Reading the identity normally restores this file.
            fs::remove_file(member_directory(&member).join("identity.json")).unwrap();

            let run = recover_with_wal(&[member.data_dir()], &[&wal]);
            let restored = run.restore(COMPLETE).await;
            assert_eq!(
                StoreSummary::fetch(&restored.client()).await,
                expected,
                "{engine}"
            );
            run.assert_survivor_has_everything(&member);

            let without_log = recover(&[member.data_dir()]);
            without_log.assert_says(&["--wal-dir"]);
            assert!(!without_log.output.stdout.contains(COMPLETE), "{engine}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_log_is_used_up_to_the_first_entry_that_is_needed_and_missing() {
    with_test_timeout(async {
        let member = member_with_unflushed_writes().await;
        let data = [member.data_dir()];
        let log = log_directory(&member);

        // The store already has this entry.
        corrupt(&log, &large(0));
        assert_has_keys(&recover(&data).restore(COMPLETE).await, 4).await;

        let (segment, _) = find(&log, &large(1)).pop().unwrap();
        let intact = fs::read(&segment).unwrap();
        corrupt(&log, &large(2));
        let run = recover(&data);
        run.assert_says(&[
            "Lost: all later entries",
            "Survivor (the intact voter with the highest Raft index): none",
        ]);
        assert_has_keys(&run.restore(INCOMPLETE).await, 2).await;

        // A lost tail.
        fs::write(&segment, &intact).unwrap();
        let (_, offset) = find(&log, &large(3)).pop().unwrap();
        overwrite(&segment, offset, &vec![0; 100_000]);
        let run = recover(&data);
        run.assert_says(&["the newest entries may be missing"]);
        assert_has_keys(&run.restore(POSSIBLY_INCOMPLETE).await, 3).await;

        fs::remove_dir_all(&log).unwrap();
        assert_has_keys(&recover(&data).restore(POSSIBLY_INCOMPLETE).await, 1).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_fails_if_the_log_has_lost_its_tail() {
    with_test_timeout(async {
        let member = member_with_unflushed_writes().await;
        let verify = || try_run(&metastoreutl(), &["verify", to_str(member.data_dir())]);
        assert!(verify().success, "{}", verify().combined());

        let (segment, offset) = find(&log_directory(&member), &large(2)).remove(0);
        overwrite(&segment, offset, &vec![0; 200_000]);
        let output = verify();
        assert!(!output.success, "{}", output.combined());
        assert!(
            output
                .stderr
                .contains("problems found\nthe Raft log has lost its tail")
        );
    })
    .await;
}

/// A follower acknowledges an entry before it learns that the entry is committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vote_does_not_hide_the_loss_of_the_last_entry() {
    with_test_timeout(async {
        let member = member_with_unflushed_writes().await;
        let directory = log_directory(&member);
        let log = open_log(&member);
        let last = log.state().last.unwrap();
        let index = LogIndex(last.index.0 + 1);
        let payload = large(4).into();
        log.append(
            vec![LogEntry {
                index,
                term: last.term,
                payload,
            }],
            Box::new(Result::unwrap),
        );
        log.save_vote(log.state().vote.unwrap(), Box::new(Result::unwrap));
        drop(log);

        corrupt(&directory, &large(4));
        let run = recover(&[member.data_dir()]);
        run.assert_says(&["the newest entries may be missing", POSSIBLY_INCOMPLETE]);
    })
    .await;
}

/// The member has replaced its lost log with an empty one, which looks intact.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_awaits_a_repair_does_not_vouch_for_its_log() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 2).await;
        cluster.members[0]
            .client()
            .put("key", "value")
            .await
            .unwrap();
        flush(&cluster.members[0]).await;
        cluster.members.iter_mut().for_each(Member::kill);

        let member = &mut cluster.members[0];
        fs::remove_dir_all(log_directory(member)).unwrap();
        member.respawn();
        crate::support::wait_for_log(member, &["serving the web UI"]).await;
        member.kill();

        let run = recover(&[member.data_dir()]);
        let restored = run.restore(POSSIBLY_INCOMPLETE).await;
        assert_eq!(get(&restored.client(), "key").await.unwrap(), b"value");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_replaces_an_unusable_store() {
    with_test_timeout(async {
        let member = member_with_unflushed_writes().await;
        let data = [member.data_dir()];
        let directory = member_directory(&member);
        let is_manifest = |path: &PathBuf| to_str(path).contains("MANIFEST");
        tree(&directory)
            .into_iter()
            .filter(is_manifest)
            .for_each(|path| fs::remove_file(path).unwrap());

        let run = recover(&data);
        run.assert_says(&["unusable"]);
        assert_has_keys(&run.restore(COMPLETE).await, 4).await;

        fs::remove_dir_all(log_directory(&member)).unwrap();
        recover(&data).assert_fails("nothing can be recovered");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_store_loses_only_the_keys_that_are_named() {
    with_test_timeout(async {
        let mut member = Member::start(Binary::MetaStore).await;
        let client = member.client();
        let small = value(9, 500);
        client.put("damaged", "an older value").await.unwrap();
        client.put("deleted", "value").await.unwrap();
        client.put("before", large(1)).await.unwrap();
        // These three changes share a block of the history.
        client.put("small", small.clone()).await.unwrap();
        delete(&client, "deleted", "").await;
        client.put("damaged", large(2)).await.unwrap();
        client.put("after", large(3)).await.unwrap();
        flush(&member).await;
        let revision = client.put("unflushed", "value").await.unwrap();
        member.kill();

        // The same entry is damaged in the store and in the log.
        corrupt(member.data_dir(), &large(2));
        let run = recover(&[member.data_dir()]);
        run.assert_says(&["Lost: the key damaged\n", "Lost: the history before"]);
        assert_eq!(
            run.output.stdout.matches("Lost: the key").count(),
            1,
            "{}",
            run.output.stdout
        );

        let restored = run.restore(INCOMPLETE).await;
        let client = restored.client();
        assert_eq!(client.get("damaged").await.unwrap(), (None, revision));
        assert_eq!(get(&client, "deleted").await, None);
        let unflushed = b"value".to_vec();
        for (key, value) in [
            ("before", large(1)),
            ("small", small),
            ("after", large(3)),
            ("unflushed", unflushed),
        ] {
            assert!(get(&client, key).await == Some(value), "{key}");
        }
    })
    .await;
}

/// The member itself would stop at the first write that reads the damaged row.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_key_index_loses_nothing() {
    with_test_timeout(async {
        let mut member = Member::start(Binary::MetaStore).await;
        let client = member.client();
        let small = value(9, 500);
        client.put("large", large(1)).await.unwrap();
        client.put("key", small.clone()).await.unwrap();
        flush(&member).await;
        client.put("key", "overwritten").await.unwrap();
        let expected = StoreSummary::fetch(&client).await;
        member.kill();

        corrupt(&log_directory(&member), &large(1));
        let store = member_directory(&member).join("store");
        let (history, _) = find(&store, &large(1)).pop().unwrap();
        let (index, offset) = find(&store, &small)
            .into_iter()
            .find(|(path, _)| *path != history)
            .unwrap();
        overwrite(&index, offset, b"damaged");

        let run = recover(&[member.data_dir()]);
        let restored = run.restore(COMPLETE).await;
        assert_eq!(StoreSummary::fetch(&restored.client()).await, expected);
    })
    .await;
}

/// As after a bit flip in memory, the record is wrong, but its checksum is valid.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_inconsistent_store_is_the_last_resort() {
    with_test_timeout(async {
        let mut member = Member::start(Binary::MetaStore).await;
        member.client().put("large", large(0)).await.unwrap();
        member.client().put("balance", "1000").await.unwrap();
        flush(&member).await;
        member.kill();

        let store = member_directory(&member).join("store/0");
        let engine = RocksDbEngine::open(&store, &RocksDbOptions::default()).unwrap();
        let revision = engine
            .get_latest(b"balance", RowParts::All)
            .unwrap()
            .unwrap()
            .revision;
        let (_, mut record) = engine.get_revision(revision).unwrap().unwrap();
        let mut bytes = record.key_value.0.to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        record.key_value.0 = bytes.into();
        let put_revisions = vec![(revision, false, record)];
        engine
            .write(WriteBatch {
                put_revisions,
                ..Default::default()
            })
            .unwrap();
        engine.flush().unwrap();
        drop(engine);

        let run = recover(&[member.data_dir()]);
        run.assert_says(&["does not match its record", "index): none"]);
        assert_eq!(
            get(&run.restore(COMPLETE).await.client(), "balance")
                .await
                .unwrap(),
            b"1000"
        );

        corrupt(&log_directory(&member), &large(0));
        fs::remove_dir_all(member_directory(&member).join("snapshot")).unwrap();
        recover(&[member.data_dir()]).assert_says(&["may hold wrong data", POSSIBLY_INCOMPLETE]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_needs_only_its_live_store_and_its_log() {
    with_test_timeout(async {
        let mut member = start_with_flags(Binary::MetaStore, &["--snapshot-count=2"]).await;
        let directory = member_directory(&member);
        for (seed, key) in (0..).zip(["flushed", "a", "b", "c"]) {
            member.client().put(key, large(seed)).await.unwrap();
        }
        eventually("a snapshot is built", TIMEOUT, || async {
            let snapshots = copies::list(&directory).unwrap();
            ensure(
                snapshots.iter().any(|path| path.join("COMPLETE").exists()),
                "none",
            )
        })
        .await;
        member.kill();

        // A generation that was never switched to, and a damaged snapshot.
        fs::create_dir(directory.join("store/1")).unwrap();
        let mut tables = tree(&directory.join("snapshot"));
        tables.retain(|path| path.extension().is_some_and(|kind| kind == "sst"));
        assert!(!tables.is_empty(), "there is no snapshot");
        tables
            .iter()
            .for_each(|path| fs::remove_file(path).unwrap());
        recover(&[member.data_dir()]).assert_survivor_has_everything(&member);

        member.add_flag("--force-new-cluster");
        member.restart().await;
        assert_has_keys(&member, 4).await;
        member.kill();

        fs::rename(directory.join("store/0"), directory.join("store/1")).unwrap();
        recover(&[member.data_dir()]).assert_says(&["index): none"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quarantined_files_are_used() {
    with_test_timeout(async {
        let member = member_with_unflushed_writes().await;
        let directory = member_directory(&member);
        corrupt(&log_directory(&member), &large(0));
        quarantine(&RealDisk, &log_directory(&member), "damaged-1").unwrap();
        fs::create_dir(directory.join("damaged-1")).unwrap();
        for name in ["store", "snapshot"] {
            fs::rename(directory.join(name), directory.join("damaged-1").join(name)).unwrap();
        }

        let run = recover(&[member.data_dir()]);
        run.assert_says(&["may have failed a hash comparison"]);
        assert_has_keys(&run.restore(POSSIBLY_INCOMPLETE).await, 4).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_directories_of_a_cluster_complete_each_other() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let lagging = (leader + 2) % 3;
        let client = cluster.members[leader].client();
        client.put("flushed", large(0)).await.unwrap();
        eventually("the write has reached all members", TIMEOUT, || async {
            ensure(
                cluster.members[lagging]
                    .client()
                    .get("flushed")
                    .await
                    .is_ok(),
                "no read",
            )
        })
        .await;
        cluster.members[lagging].kill();
        for (seed, key) in (1..).zip(["a", "b", "c"]) {
            client.put(key, large(seed)).await.unwrap();
        }
        cluster
            .members
            .iter_mut()
            .filter(|member| member.process_id().is_some())
            .for_each(Member::kill);
        let [leader, follower, lagging] =
            [leader, follower, lagging].map(|index| &cluster.members[index]);

        let run = recover(&[lagging.data_dir()]);
        run.assert_says(&["2 of 3 voters"]);
        assert_has_keys(&run.restore(POSSIBLY_INCOMPLETE).await, 1).await;

        let newest = to_str(follower.data_dir());
        let run = recover(&[lagging.data_dir(), follower.data_dir()]);
        run.assert_says(&[COMPLETE, &format!("Newest data: {newest}")]);
        run.assert_survivor_has_everything(follower);

        // Each log lacks another entry.
        corrupt(&log_directory(leader), &large(1));
        corrupt(&log_directory(follower), &large(2));
        let run = recover(&[leader.data_dir(), follower.data_dir(), lagging.data_dir()]);
        let survivor = format!("index): {}", lagging.data_dir().display());
        run.assert_says(&[&survivor, "the survivor lacks at least", SURVIVOR_IS_BEHIND]);
        assert_has_keys(&run.restore(COMPLETE).await, 4).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_is_intact_in_any_store_is_recovered() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let client = cluster.members[0].client();
        for seed in 0..12 {
            let revision = client
                .put(format!("key{}", seed % 10), large(seed))
                .await
                .unwrap();
            if seed == 10 {
                crate::support::compact(&client, revision).await;
            }
        }
        let expected = StoreSummary::fetch(&client).await;
        for member in &cluster.members {
            member.client().get("key0").await.unwrap();
            flush(member).await;
        }
        cluster.members.iter_mut().for_each(Member::kill);

        // No value is damaged everywhere, except in the logs.
        for (member, seeds) in cluster.members.iter().zip([1..9, 8..10, 10..12]) {
            corrupt(&log_directory(member), &large(1));
            seeds.for_each(|seed| corrupt(&member_directory(member).join("store"), &large(seed)));
        }

        let mut data: Vec<_> = cluster.members.iter().map(Member::data_dir).collect();
        for _ in 0..2 {
            let run = recover(&data);
            let restored = run.restore(COMPLETE).await;
            assert_eq!(StoreSummary::fetch(&restored.client()).await, expected);
            data.reverse();
        }

        let run = recover(&[cluster.members[0].data_dir(), cluster.members[1].data_dir()]);
        run.assert_says(&["Lost: the key key8\n", INCOMPLETE]);
        assert_eq!(run.output.stdout.matches("Lost: the key").count(), 1);
    })
    .await;
}

/// The entry that follows the first write on the deposed leader was never committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gap_does_not_bring_back_the_writes_of_a_deposed_leader() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let leader = cluster.leader().await;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let client = cluster.members[leader].client();
        client.put("flushed", large(0)).await.unwrap();
        for other in others {
            cluster.members[other]
                .client()
                .get("flushed")
                .await
                .unwrap();
            cluster.members[other].kill();
        }
        let _ =
            tokio::time::timeout(Duration::from_secs(1), client.put("discarded", large(9))).await;
        cluster.members[leader].kill();
        assert!(!find(&log_directory(&cluster.members[leader]), &large(9)).is_empty());

        cluster.members[others[0]].respawn();
        cluster.members[others[1]].restart().await;
        let client = cluster.members[others[1]].client();
        // With several writes, no record of a commit points to the term's first entry.
        for (seed, key) in (1..).zip(["a", "b", "c"]) {
            client.put(key, large(seed)).await.unwrap();
        }
        cluster.members.iter_mut().for_each(Member::kill);

        // The new term's first entry is lost, and only that.
        let survivor = &cluster.members[others[1]];
        let log = SalvagedLog::read(&log_directory(survivor))
            .unwrap()
            .unwrap();
        let term = log.entries.last().unwrap().position.term;
        let mut of_new_term = log.entries.iter().filter(|it| it.position.term == term);
        let mut damage_next_entry = || {
            let entry = of_new_term.next().unwrap();
            let prefix = [entry.position.index.0.to_le_bytes(), term.0.to_le_bytes()].concat();
            let bytes = fs::read(&entry.segment).unwrap();
            let offset = bytes.windows(16).position(|found| found == prefix).unwrap();
            overwrite(&entry.segment, offset as u64, b"damaged");
        };
        damage_next_entry();
        fs::remove_dir_all(member_directory(survivor).join("store")).unwrap();

        let run = recover(&[cluster.members[leader].data_dir(), survivor.data_dir()]);
        let restored = run.restore(INCOMPLETE).await;
        assert_has_keys(&restored, 1).await;
        assert_eq!(get(&restored.client(), "discarded").await, None);

        // With a longer gap, nothing shows where the new term began. The report must warn.
        damage_next_entry();
        let run = recover(&[cluster.members[leader].data_dir(), survivor.data_dir()]);
        run.assert_says(&[INCOMPLETE, "never have been committed"]);
    })
    .await;
}

/// Every member stops at the entry, at every start. Its error names the way back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_committed_command_that_no_member_can_apply_is_left_out() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        for (seed, key) in (0..).zip(["flushed", "a", "b", "c"]) {
            cluster.members[0]
                .client()
                .put(key, large(seed))
                .await
                .unwrap();
        }
        for member in &cluster.members {
            member.client().get("c").await.unwrap();
        }
        cluster.members.iter_mut().for_each(Member::kill);

        let logs: Vec<_> = cluster.members.iter().map(open_log).collect();
        let last = logs
            .iter()
            .map(|log| log.state().last.unwrap())
            .max()
            .unwrap();
        let payload = peer::EntryPayload {
            command: Some(vec![0xff; 3].into()),
            membership: None,
        };
        let entry = LogEntry {
            index: LogIndex(last.index.0 + 1),
            term: last.term,
            payload: payload.encode_to_vec().into(),
        };
        for log in logs {
            log.append(vec![entry.clone()], Box::new(Result::unwrap));
            log.save_committed(entry.position());
        }

        for member in &mut cluster.members {
            member.respawn();
            assert!(
                !member
                    .wait_for_exit("of the entry", TIMEOUT)
                    .await
                    .success()
            );
            assert!(
                member
                    .log()
                    .contains("run `metastoreutl recover` on all of them")
            );
        }
        let run = recover(
            &cluster
                .members
                .iter()
                .map(Member::data_dir)
                .collect::<Vec<_>>(),
        );
        run.assert_says(&["cannot be applied, so it and 0 later entries are left out"]);
        let restored = run.restore(POSSIBLY_INCOMPLETE).await;
        assert_has_keys(&restored, 4).await;
        restored.client().put("after", "it").await.unwrap();
    })
    .await;
}

/// The other member has since won an election, but has committed nothing in that term.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_term_does_not_displace_the_writes_of_a_forced_cluster() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 2).await;
        cluster.members[0].client().put("key", "old").await.unwrap();
        cluster.members.iter_mut().for_each(Member::kill);

        let log = open_log(&cluster.members[1]);
        let index = LogIndex(log.state().last.unwrap().index.0 + 1);
        let blank = LogEntry {
            index,
            term: metastore_raft_log::Term(100),
            payload: Default::default(),
        };
        log.append(vec![blank], Box::new(Result::unwrap));
        drop(log);

        let survivor = &mut cluster.members[0];
        survivor.add_flag("--force-new-cluster");
        survivor.restart().await;
        survivor.client().put("key", "new").await.unwrap();
        survivor.kill();

        let data: Vec<_> = cluster.members.iter().map(Member::data_dir).collect();
        recover(&data).assert_fails("different histories");
        recover(&data[..1]).assert_says(&[COMPLETE]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_inputs_and_outputs_are_refused() {
    with_test_timeout(async {
        let utility = metastoreutl();
        let mut first = Member::start(Binary::MetaStore).await;
        first.client().put("key", "first").await.unwrap();
        flush(&first).await;
        let data = first.data_dir().to_owned();
        let running = try_run(&utility, &["recover", to_str(&data)]);
        assert!(
            !running.success && running.stderr.contains("is locked"),
            "{}",
            running.combined()
        );
        first.kill();

        let mut other = MemberBuilder::new(Binary::MetaStore).start().await;
        other.kill();
        recover(&[&data, other.data_dir()]).assert_fails("different clusters");
        recover_with_wal(&[&data], &[&log_directory(&other)]).assert_fails("holds no Raft log");
        recover(&[&data.join("member")]).assert_fails("is not a MetaStore data directory");

        // The same flags give the same IDs.
        let mut twin = first.builder().clone().data_dir_name("twin").start().await;
        twin.client().put("key", "twin").await.unwrap();
        twin.kill();
        recover(&[&data, twin.data_dir()]).assert_fails("different histories");
        recover_with_wal(&[&data], &[&log_directory(&twin)]).assert_fails("different histories");

        let dir = TestDir::new();
        let existing = dir.path("existing.db");
        fs::write(&existing, "precious").unwrap();
        for (output, message) in [
            (&existing, "exists"),
            (&data.join("new.db"), "outside the input"),
        ] {
            let run = try_run(
                &utility,
                &["recover", to_str(&data), "--output", to_str(output)],
            );
            assert!(
                !run.success && run.stderr.contains(message),
                "{}",
                run.combined()
            );
        }
        assert_eq!(fs::read(&existing).unwrap(), b"precious");
    })
    .await;
}
