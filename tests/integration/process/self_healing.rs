//! Members with corrupt files. Covers each row of the storage fault table in
//! `docs/design/testing.md`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_proto::storage_status::{CORRUPT, is_intact};
use metastore_tests::linearizability::{Action, RecordedOp};
use metastore_tests::load::{Load, LoadOptions};
use metastore_tests::{Binary, Cluster, Member, MemberBuilder, binaries, eventually, http};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tonic::Code;

use super::with_test_timeout;
use crate::support::wait_for_log;

mod keeping_data;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Purges the log early, so that a rebuilt member needs a snapshot. [`fill`] triggers exactly one
/// snapshot: a second would replace the files that a test is corrupting.
const EARLY_PURGE_FLAGS: &[&str] = &["--snapshot-count=40", "--snapshot-catchup-entries=5"];
/// Effectively disables the periodic hash check, which reads every key.
const NO_HASH_CHECK: &str = "--corrupt-check-time=1h";
/// Shortens the delays between a member's attempts to verify or repair its storage.
const SHORT_TIMEOUT_FLAGS: &[&str] = &["--election-timeout=500", "--heartbeat-interval=50"];
/// A key that the background load never reads.
const COLD_KEY: &str = "cold";
const BLOCK_BYTES: usize = 4096;

/// Returns an incompressible value, which appears verbatim in the data files.
fn cold_value() -> Vec<u8> {
    let mut value = vec![0; 3 * BLOCK_BYTES];
    StdRng::seed_from_u64(1).fill(&mut value[..]);
    value
}

/// Writes the cold key, and enough other keys to trigger a snapshot with [`EARLY_PURGE_FLAGS`].
async fn fill(member: &Member) {
    let client = member.client();
    client.put(COLD_KEY, cold_value()).await.unwrap();
    for number in 0..40 {
        client.put(format!("key{number}"), "value").await.unwrap();
    }
}

async fn wait_for_snapshot(member: &Member) {
    let directory = member.data_dir().join("member/snapshot");
    eventually("a snapshot is built", TIMEOUT, || async {
        files(&directory, "COMPLETE")
            .pop()
            .map(drop)
            .ok_or_else(String::new)
    })
    .await;
}

/// The files under `directory` whose names contain `substring`, sorted. Skips the `damaged-*`
/// directories, where a repair keeps the corrupt files.
pub(super) fn files(directory: &Path, substring: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap();
        if !entry.path().is_dir() {
            found.extend(name.contains(substring).then(|| entry.path()));
        } else if !name.starts_with("damaged-") {
            found.extend(files(&entry.path(), substring));
        }
    }
    found.sort();
    found
}

/// Edits a file in place, so that its hard links are affected too.
fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn flip_bit(path: &Path, offset: usize) {
    let file = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 2], offset as u64).unwrap();
}

fn flip_middle_bit(path: &Path) {
    flip_bit(path, fs::metadata(path).unwrap().len() as usize / 2);
}

fn truncate(path: &Path) {
    edit(path, |bytes| bytes.truncate(bytes.len() / 2));
}

fn remove(path: &Path) {
    fs::remove_file(path).unwrap();
}

/// The files under `directory` that contain the cold value, each with an offset into that value.
/// There are several if a compaction was interrupted, or a replaced store has not been removed yet.
fn find_cold_value(directory: &Path) -> Vec<(PathBuf, usize)> {
    let needle = &cold_value()[BLOCK_BYTES..BLOCK_BYTES + 32];
    let found = files(directory, "").into_iter().filter_map(|path| {
        let offset = fs::read(&path)
            .ok()?
            .windows(needle.len())
            .position(|item| item == needle)?;
        Some((path, offset))
    });
    // Corrupt each inode only once, even if it has several hard links.
    let found: BTreeMap<u64, _> = found
        .filter_map(|item| Some((item.0.metadata().ok()?.ino(), item)))
        .collect();
    assert!(
        !found.is_empty(),
        "no file in {} has the value",
        directory.display()
    );
    found.into_values().collect()
}

fn damage_sst_files(member_dir: &Path, damage: fn(&Path)) {
    find_cold_value(&member_dir.join("store"))
        .iter()
        .for_each(|(table, _)| damage(table));
}

fn corrupt_cold_value(directory: &Path) {
    find_cold_value(directory)
        .iter()
        .for_each(|(path, offset)| flip_bit(path, *offset));
}

fn zero_cold_value(directory: &Path) {
    for (path, offset) in find_cold_value(directory) {
        let file = fs::OpenOptions::new().write(true).open(path).unwrap();
        file.write_all_at(&[0; BLOCK_BYTES], offset as u64).unwrap();
    }
}

fn segments(member_dir: &Path) -> Vec<PathBuf> {
    files(&member_dir.join("raft"), ".seg")
}

fn newest_segment(member_dir: &Path) -> PathBuf {
    segments(member_dir).pop().unwrap()
}

/// The end offset of the synced records in the newest segment.
fn log_end(member_dir: &Path) -> usize {
    let end = fs::read(member_dir.join("raft/end")).unwrap();
    u64::from_le_bytes(end[8..16].try_into().unwrap()) as usize
}

fn zero_last_block(member_dir: &Path) {
    let block_start = (log_end(member_dir) - 1) / 512 * 512;
    edit(&newest_segment(member_dir), |bytes| {
        bytes[block_start..].fill(0)
    });
}

/// Returns the newest file with `substring` in its name, from the newest RocksDB directory.
fn database_file(member_dir: &Path, substring: &str) -> PathBuf {
    let manifest = files(&member_dir.join("store"), "MANIFEST").pop().unwrap();
    files(manifest.parent().unwrap(), substring).pop().unwrap()
}

fn copy(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .arg("-aT")
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

fn scrub(member: &Member) -> Output {
    let mut command = Command::new(binaries::metastorectl());
    command
        .args([
            "--endpoints",
            &member.endpoint(),
            "--command-timeout=60s",
            "scrub",
        ])
        .output()
        .unwrap()
}

/// Makes a system call on these files fail with `EIO`, from when strace has attached until the
/// returned process exits.
fn inject_eio(member: &Member, syscall: &str, paths: &[PathBuf]) -> Child {
    Command::new(binaries::strace())
        .args(["--follow-forks", "--quiet=all", "--output=/dev/null"])
        .args([
            format!("--trace={syscall}"),
            format!("--inject={syscall}:error=EIO"),
        ])
        .arg(format!("--attach={}", member.process_id().unwrap()))
        .args(
            paths
                .iter()
                .map(|path| format!("--trace-path={}", path.display())),
        )
        .spawn()
        .unwrap()
}

/// Waits until the member exits with an error, and asserts that it logged `message`.
async fn assert_exits_with(member: &mut Member, message: &str) {
    let status = member
        .wait_for_exit(&format!("of {message:?}"), TIMEOUT)
        .await;
    assert!(
        !status.success() && member.log().contains(message),
        "{status}, expected {message:?}"
    );
}

fn readyz(member: &Member) -> u16 {
    http::get(&member.address(), "/readyz").status
}

async fn status_errors(member: &Member) -> Vec<String> {
    member.client().status().await.unwrap().errors
}

/// Waits until the member reports no errors and serves the cold value. It must never serve a wrong
/// value.
async fn assert_heals(member: &Member, case_name: &str) {
    eventually(
        &format!("the member heals: {case_name}"),
        TIMEOUT,
        || async {
            let client = member.client();
            let (pair, _) = client
                .get(COLD_KEY)
                .await
                .map_err(|error| error.to_string())?;
            assert!(
                pair.is_some_and(|pair| pair.value == cold_value()),
                "{case_name}: the member served a wrong value"
            );
            let errors = client
                .status()
                .await
                .map_err(|error| error.to_string())?
                .errors;
            if !errors.is_empty() {
                return Err(format!("{errors:?}"));
            }
            // This includes a linearizable read, which an election can fail.
            match readyz(member) {
                200 => Ok(()),
                status => Err(format!("/readyz responds with {status}")),
            }
        },
    )
    .await;
    assert!(!member.log().contains("panicked"), "{case_name}");
}

/// A test case: its name, whether it increments `metastore_storage_repairs_total`, and a function
/// that corrupts `<data-dir>/member`.
type Case = (&'static str, bool, fn(&Path));

/// Stops and corrupts each member in turn, under a load that is checked for linearizability.
async fn assert_cases_heal(mut cluster: Cluster, cases: &[Case]) {
    let options = LoadOptions {
        clients: 2,
        pause: Duration::from_millis(50),
        ..LoadOptions::default()
    };
    let load = Load::start(cluster.endpoints(), options);

    for (number, (case_name, needs_repair, damage)) in cases.iter().enumerate() {
        let member = &mut cluster.members[number % 3];
        let repairs_before = member.metric("metastore_storage_repairs_total");
        member.terminate().await;
        damage(&member.data_dir().join("member"));
        member.respawn();
        load.wait_for_progress(5, case_name).await;
        assert_heals(member, case_name).await;

        let new_repairs = member.metric("metastore_storage_repairs_total") - repairs_before;
        if *needs_repair && new_repairs == 0.0 {
            // After a slow restart, a snapshot can replace the store before damage is confirmed.
            wait_for_log(member, &["applied snapshot"]).await;
            let has_started_repair = member.log().contains("starting storage repair");
            assert!(
                !has_started_repair,
                "{case_name}: the repair was not counted"
            );
        } else {
            assert_eq!(new_repairs, f64::from(*needs_repair), "{case_name}");
        }
    }

    // The longest write outage depends on the machine, so it is only printed.
    let history = load.stop_and_check().await;
    let is_acknowledged = |item: &&RecordedOp| {
        matches!(
            item.action,
            Action::Put {
                revision: Some(_),
                ..
            }
        )
    };
    let mut ack_times: Vec<_> = history
        .operations
        .iter()
        .filter(is_acknowledged)
        .map(|item| item.end)
        .collect();
    ack_times.sort_unstable();
    let longest_gap = ack_times
        .windows(2)
        .map(|pair| pair[1] - pair[0])
        .max()
        .unwrap();
    eprintln!(
        "longest time without an acknowledged put: {} ms",
        longest_gap / 1_000_000
    );

    cluster.assert_equal_hashes().await;
    for member in &cluster.members {
        assert!(scrub(member).status.success());
    }
}

async fn filled_cluster(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(Binary::MetaStore, 3, flags).await;
    fill(&cluster.members[0]).await;
    if flags.starts_with(EARLY_PURGE_FLAGS) {
        for member in &cluster.members {
            wait_for_snapshot(member).await;
        }
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_damaged_log_heals() {
    with_test_timeout(async {
        let cluster = filled_cluster(&[]).await;
        // The first segment is 4 MiB.
        for _ in 0..5 {
            cluster.members[0]
                .client()
                .put("large", vec![0; 1 << 20])
                .await
                .unwrap();
        }
        cluster.assert_equal_hashes().await;

        let cases: &[Case] = &[
            ("newest segment deleted", true, |dir| {
                assert!(segments(dir).len() > 1);
                remove(&newest_segment(dir));
            }),
            ("oldest segment deleted", true, |dir| {
                remove(&segments(dir)[0])
            }),
            ("zeroed block in an old segment", true, |dir| {
                zero_cold_value(&dir.join("raft"))
            }),
            ("flipped bit in an old entry", true, |dir| {
                corrupt_cold_value(&dir.join("raft"))
            }),
            ("flipped bit in the last entry", true, |dir| {
                flip_bit(&newest_segment(dir), log_end(dir) - 1);
            }),
            ("zeroed last block", true, zero_last_block),
            ("file truncated", true, |dir| truncate(&newest_segment(dir))),
            ("flipped bit in the header", true, |dir| {
                flip_bit(&newest_segment(dir), 8)
            }),
            ("log deleted", true, |dir| {
                fs::remove_dir_all(dir.join("raft")).unwrap()
            }),
        ];

        assert_cases_heal(cluster, cases).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_damaged_store_heals() {
    with_test_timeout(async {
        let cases: &[Case] = &[
            ("flipped bit in a value", true, |dir| {
                corrupt_cold_value(&dir.join("store"))
            }),
            ("zeroed block", true, |dir| {
                zero_cold_value(&dir.join("store"))
            }),
            ("table file truncated", true, |dir| {
                damage_sst_files(dir, truncate)
            }),
            ("table file deleted", true, |dir| {
                damage_sst_files(dir, remove)
            }),
            ("flipped bit in MANIFEST", true, |dir| {
                flip_bit(&database_file(dir, "MANIFEST"), 20)
            }),
            ("MANIFEST deleted", true, |dir| {
                remove(&database_file(dir, "MANIFEST"))
            }),
            ("flipped bit in RocksDB's CURRENT", true, |dir| {
                flip_middle_bit(&database_file(dir, "CURRENT"))
            }),
            ("RocksDB's CURRENT deleted", true, |dir| {
                remove(&database_file(dir, "CURRENT"))
            }),
            ("store and snapshot deleted", true, |dir| {
                fs::remove_dir_all(dir.join("store")).unwrap();
                fs::remove_dir_all(dir.join("snapshot")).unwrap();
            }),
        ];
        assert_cases_heal(filled_cluster(EARLY_PURGE_FLAGS).await, cases).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_install_heals_undetected_corruption_on_a_lagging_member() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&[EARLY_PURGE_FLAGS, &[NO_HASH_CHECK]].concat()).await;
        cluster.members[0].terminate().await;
        corrupt_cold_value(&cluster.members[0].data_dir().join("member/store"));
        let load = Load::start(cluster.endpoints()[1..].to_vec(), LoadOptions::default());
        load.wait_for_progress(300, "the log is purged").await;
        load.stop_and_check().await;
        let member = &mut cluster.members[0];
        member.respawn();
        wait_for_log(member, &["applied snapshot"]).await;
        assert_heals(member, "snapshot installed").await;
        assert_eq!(member.metric("metastore_storage_repairs_total"), 0.0);
        assert!(scrub(member).status.success());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn damaged_metadata_heals_without_a_repair() {
    with_test_timeout(async {
        let cases: &[Case] = &[
            // Cases rotate over three members. This one creates store/CURRENT, which the 4th and
            // 7th cases damage.
            ("store deleted", false, |dir| {
                fs::remove_dir_all(dir.join("store")).unwrap()
            }),
            ("flipped digit in the identity", false, |dir| {
                edit(&dir.join("identity.json"), |bytes| {
                    let first_digit = bytes.iter().position(u8::is_ascii_digit).unwrap();
                    bytes[first_digit + 9] ^= 1;
                });
            }),
            ("identity truncated", false, |dir| {
                truncate(&dir.join("identity.json"))
            }),
            ("flipped bit in store/CURRENT", false, |dir| {
                flip_middle_bit(&dir.join("store/CURRENT"))
            }),
            ("identity deleted", false, |dir| {
                remove(&dir.join("identity.json"))
            }),
            ("flipped bit in COMPLETE", false, |dir| {
                files(&dir.join("snapshot"), "COMPLETE")
                    .iter()
                    .for_each(|marker| flip_bit(marker, 3));
            }),
            ("store/CURRENT deleted", false, |dir| {
                remove(&dir.join("store/CURRENT"))
            }),
            ("health record truncated", false, |dir| {
                truncate(&dir.join("health.json"))
            }),
            ("snapshot deleted", false, |dir| {
                fs::remove_dir_all(dir.join("snapshot")).unwrap()
            }),
        ];
        assert_cases_heal(filled_cluster(EARLY_PURGE_FLAGS).await, cases).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_the_memory_engine_heals() {
    with_test_timeout(async {
        let flags = [EARLY_PURGE_FLAGS, &["--engine=memory"]].concat();
        let cases: &[Case] = &[
            ("flipped bit in the snapshot", true, |dir| {
                files(&dir.join("snapshot"), "memory")
                    .iter()
                    .for_each(|file| flip_middle_bit(file));
            }),
            // The vote is the first record after the segment header.
            ("flipped bit in the vote", true, |dir| {
                flip_bit(&newest_segment(dir), 128 + 32)
            }),
            (
                "zeroed block in the log, later entries follow",
                true,
                |dir| {
                    edit(&newest_segment(dir), |bytes| bytes[512..1024].fill(0));
                },
            ),
        ];
        assert_cases_heal(filled_cluster(&flags).await, cases).await;
    })
    .await;
}

/// Regression test: a flipped bit on the leader used to spread to every member that needed a
/// snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_corruption_does_not_spread_through_snapshots() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&[EARLY_PURGE_FLAGS, &[NO_HASH_CHECK]].concat()).await;
        let leader = cluster.leader().await;
        let data_dir = cluster.members[leader].data_dir().to_owned();
        corrupt_cold_value(&data_dir.join("member/snapshot"));
        let (new_index, _) = cluster.add_member(false).await;
        assert!(cluster.members[new_index].metric("metastore_snapshots_rejected_total") >= 1.0);
        wait_for_log(&cluster.members[leader], &["finished storage repair"]).await;
        for member in &cluster.members {
            assert_heals(member, "after the snapshot").await;
            assert!(scrub(member).status.success());
        }
        assert!(data_dir.join("member/damaged-1/store").is_dir());
        let alarms = cluster.members[0]
            .client()
            .maintenance
            .alarm(pb::AlarmRequest::default())
            .await;
        assert_eq!(alarms.unwrap().into_inner().alarms, []);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_detects_corruption_in_cold_data() {
    with_test_timeout(async {
        let cluster = filled_cluster(&["--scrub-interval=1s"]).await;
        for (member, subdirectory) in cluster.members.iter().zip(["raft", "store"]) {
            let filled_at = metastore_telemetry::recent::now();
            // Wait for a scrub, because it flushes the store, which puts the cold value into an SST
            // file.
            eventually("a scrub passes", TIMEOUT, || async {
                let scrubbed_at = member.metric("metastore_scrub_last_success_timestamp_seconds");
                (scrubbed_at > filled_at + 1.0)
                    .then_some(())
                    .ok_or_else(String::new)
            })
            .await;
            corrupt_cold_value(&member.data_dir().join("member").join(subdirectory));
            wait_for_log(member, &["finished storage repair"]).await;
            assert_heals(member, subdirectory).await;
        }
    })
    .await;
}

/// A write is stored only on the leader and one follower. That follower loses the write, and must
/// not vote for the third member while the leader is down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_truncated_log_does_not_vote() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(SHORT_TIMEOUT_FLAGS).await;
        let leader = cluster.leader().await;
        let victim = (leader + 1) % 3;
        let lagging = (leader + 2) % 3;
        cluster.members[lagging].kill();
        cluster.members[leader]
            .client()
            .put("last", "write")
            .await
            .unwrap();
        cluster.members[victim].kill();
        cluster.members[leader].kill();
        zero_last_block(&cluster.members[victim].data_dir().join("member"));
        cluster.members[victim].respawn();
        cluster.members[lagging].respawn();
        // No leader may be elected for several election timeouts.
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert!(!cluster.members[lagging].log().contains("elected leader"));
        cluster.restart_all().await;
        for member in &cluster.members {
            assert_heals(member, "lost tail").await;
            assert!(member.client().get("last").await.unwrap().0.is_some());
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_stale_data_directory_catches_up() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&[]).await;
        let leader = cluster.leader().await;
        let victim = (leader + 1) % 3;
        let third = (leader + 2) % 3;
        let data_dir = cluster.members[victim].data_dir().to_owned();
        let backup = tempfile::tempdir().unwrap();

        cluster.members[victim].kill();
        copy(&data_dir, backup.path());
        cluster.members[victim].restart().await;
        fill(&cluster.members[victim]).await;

        cluster.members[victim].kill();
        fs::remove_dir_all(&data_dir).unwrap();
        copy(backup.path(), &data_dir);
        cluster.members[victim].restart().await;

        assert_heals(&cluster.members[victim], "stale data directory").await;
        assert!(
            cluster.members[victim]
                .log()
                .contains("has lost log entries")
        );

        // The repaired member counts towards the quorum again.
        cluster.members[third].kill();
        cluster.members[victim]
            .client()
            .put("after", "it")
            .await
            .unwrap();
    })
    .await;
}

/// A member restored from a stale data directory helps elect a leader that lacks a write. The old
/// leader, which has committed that write, must report the fork and stay out of the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_refuses_a_leader_that_lacks_a_committed_entry() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&[]).await;
        let leader = cluster.leader().await;
        let victim = (leader + 1) % 3;
        let lagging = (leader + 2) % 3;
        let data_dir = cluster.members[victim].data_dir().to_owned();
        let backup = tempfile::tempdir().unwrap();
        cluster.members[victim].kill();
        copy(&data_dir, backup.path());
        cluster.members[victim].restart().await;
        cluster.members[lagging].kill();
        cluster.members[victim]
            .client()
            .put("last", "write")
            .await
            .unwrap();
        cluster.members[victim].kill();
        cluster.members[leader].terminate().await;
        fs::remove_dir_all(&data_dir).unwrap();
        copy(backup.path(), &data_dir);
        cluster.members[victim].respawn();
        cluster.members[lagging].restart().await;
        let old_leader = &mut cluster.members[leader];
        old_leader.respawn();
        wait_for_log(old_leader, &["refusing a peer whose history has forked"]).await;
        wait_for_log(old_leader, &["catching up before serving clients"]).await;
        assert!(!old_leader.log().contains("ready to serve"));
    })
    .await;
}

/// A member with an empty data directory cannot tell that it has run before, but the leader can.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_an_empty_data_directory_exits_or_catches_up() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&[]).await;
        let leader = cluster.leader().await;
        let victim = (leader + 1) % 3;
        let third = (leader + 2) % 3;
        let data_dir = cluster.members[victim].data_dir().to_owned();
        cluster.members[victim].kill();
        fs::remove_dir_all(&data_dir).unwrap();
        cluster.members[victim].respawn();
        assert_exits_with(
            &mut cluster.members[victim],
            "has already been bootstrapped",
        )
        .await;

        for other in [leader, third] {
            cluster.members[other].pause();
        }
        cluster.members[victim].respawn();
        wait_for_log(&cluster.members[victim], &["starting member"]).await;
        for other in [leader, third] {
            cluster.members[other].resume();
        }
        assert_heals(&cluster.members[victim], "no peer responded at startup").await;
        cluster.assert_equal_hashes().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_failed_sync_stops_a_member_and_needs_no_repair() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&[]).await;
        let leader = cluster.leader().await;
        let client = cluster.members[leader].client();
        let member = &mut cluster.members[(leader + 1) % 3];

        let segment = newest_segment(&member.data_dir().join("member"));
        let mut strace = inject_eio(member, "fdatasync", &[segment]);
        eventually("a sync fails", TIMEOUT, || async {
            client
                .put("more", "writes")
                .await
                .map_err(|error| error.to_string())?;
            member
                .log()
                .contains("Input/output error")
                .then_some(())
                .ok_or_else(String::new)
        })
        .await;

        assert!(
            !member
                .wait_for_exit("its sync has failed", TIMEOUT)
                .await
                .success()
        );
        strace.wait().unwrap();

        member.restart().await;
        assert_heals(member, "failed sync").await;
        assert_eq!(member.metric("metastore_storage_repairs_total"), 0.0);
        cluster.assert_equal_hashes().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_hash_differs_is_rebuilt() {
    with_test_timeout(async {
        let (mut cluster, index, _) = crate::maintenance::cluster_with_damaged_member(&[]).await;
        cluster.members[index].restart().await;
        let member = &cluster.members[index];
        wait_for_log(member, &["finished storage repair"]).await;
        cluster.assert_equal_hashes().await;
        assert!(!files(&member.data_dir().join("member/damaged-1/store"), ".sst").is_empty());
        for member in &cluster.members {
            assert_eq!(status_errors(member).await, [""; 0]);
        }
    })
    .await;
}

/// Starts a single member, and makes it detect a flipped bit in its store.
pub(crate) async fn corrupt_member() -> Member {
    let mut member = single_member(EARLY_PURGE_FLAGS).await;
    wait_for_snapshot(&member).await;
    member.terminate().await;
    corrupt_cold_value(&member.data_dir().join("member/store"));
    member.restart().await;
    member.client().get(COLD_KEY).await.unwrap_err();
    member
}

async fn single_member(flags: &[&str]) -> Member {
    let member = MemberBuilder::new(Binary::MetaStore)
        .flags(flags)
        .start()
        .await;
    fill(&member).await;
    member
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_single_member_keeps_its_store_and_serves_intact_keys() {
    with_test_timeout(async {
        let mut member = single_member(EARLY_PURGE_FLAGS).await;
        wait_for_snapshot(&member).await;
        member.terminate().await;
        let tables = find_cold_value(&member.data_dir().join("member/store"));
        let toggle_corruption = || {
            tables
                .iter()
                .filter(|(table, _)| table.exists())
                .for_each(|(table, offset)| flip_bit(table, *offset))
        };
        toggle_corruption();
        member.restart().await;
        assert_eq!(
            member.client().get(COLD_KEY).await.unwrap_err().code(),
            Code::Unavailable
        );
        member.kill();
        member.restart().await;
        let errors = status_errors(&member).await.concat();
        assert!(
            errors.starts_with(CORRUPT) && errors.contains("restore a snapshot"),
            "{errors}"
        );
        assert_eq!(readyz(&member), 200, "no other member can serve instead");
        assert_eq!(member.metric("metastore_storage_corrupt"), 1.0);
        assert!(member.client().get("key39").await.unwrap().0.is_some());
        let output = scrub(&member);
        assert!(!output.status.success());
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("checksum"), "{output:?}");
        assert!(
            error.contains("member/store/") && !error.contains("unfinished-"),
            "{error}"
        );

        // Flip the bit back, to simulate a transient error or a restored file.
        toggle_corruption();
        assert!(scrub(&member).status.success());
        assert_heals(&member, "after a clean scrub").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_repairs_what_its_own_files_can_replace() {
    with_test_timeout(async {
        let mut member = single_member(&[]).await;
        let directory = member.data_dir().join("member");
        member.terminate().await;
        remove(&database_file(&directory, "MANIFEST"));
        member.restart().await;
        assert_heals(&member, "store rebuilt from the log").await;

        member.terminate().await;
        corrupt_cold_value(&directory.join("raft"));
        member.restart().await;
        assert_heals(&member, "applied entries purged").await;

        member.terminate().await;
        truncate(&newest_segment(&directory));
        let files_before = files(&directory.join("raft"), "");
        member.respawn();
        assert_exits_with(&mut member, "restore a snapshot, or salvage").await;
        assert_eq!(files(&directory.join("raft"), ""), files_before);

        fs::rename(directory.join("raft"), directory.join("raft.corrupt")).unwrap();
        member.add_flag("--force-new-cluster");
        member.restart().await;
        assert_heals(&member, "salvaged").await;
    })
    .await;
}

/// If all members are corrupt, none may discard its store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_are_all_damaged_keep_serving() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(EARLY_PURGE_FLAGS).await;
        for member in &mut cluster.members {
            member.terminate().await;
            corrupt_cold_value(&member.data_dir().join("member/store"));
        }
        cluster.restart_all().await;

        let follower = &cluster.members[(cluster.leader().await + 1) % 3];
        assert_eq!(
            follower.client().get(COLD_KEY).await.unwrap_err().code(),
            Code::Unavailable
        );

        eventually("all members report corruption", TIMEOUT, || async {
            for member in &cluster.members {
                if is_intact(&status_errors(member).await) {
                    return Err(String::new());
                }
            }
            Ok(())
        })
        .await;

        for member in &cluster.members {
            assert_eq!(member.metric("metastore_storage_repairs_total"), 0.0);
            assert_eq!(
                http::get(&member.address(), "/readyz/data_corruption").status,
                200
            );
            assert!(
                member
                    .client()
                    .get_serializable("key39")
                    .await
                    .unwrap()
                    .0
                    .is_some()
            );
        }
    })
    .await;
}

/// A watcher that fails over must not take one member after another with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_history_ends_only_the_watches_that_need_it() {
    with_test_timeout(async {
        let member = corrupt_member().await;
        let client = member.client();
        let watch = |key: &'static str, start_revision| {
            let create = pb::WatchCreateRequest {
                key: key.into(),
                start_revision,
                ..Default::default()
            };
            crate::support::start_watch(&client, create)
        };

        let mut unaffected = watch("key39", 0).await;
        let failure = watch(COLD_KEY, 1).await.message().await.unwrap_err();
        assert_eq!(failure.code(), Code::Unavailable);

        let revision = client.put("key39", "new").await.unwrap();
        for stream in [&mut unaffected, &mut watch("key39", revision).await] {
            assert_eq!(stream.message().await.unwrap().unwrap().events.len(), 1);
        }
        assert!(!member.log().contains("restarting"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_history_fails_a_compaction_but_not_the_member() {
    with_test_timeout(async {
        let member = corrupt_member().await;
        let client = member.client();
        let revision = client.put("key39", "new").await.unwrap();
        let request = pb::CompactionRequest {
            revision,
            physical: false,
        };
        client.kv.clone().compact(request).await.unwrap();

        wait_for_log(&member, &["cannot delete compacted revisions"]).await;
        client.put("after", "it").await.unwrap();
        assert!(!member.log().contains("restarting"));
    })
    .await;
}

/// Simulates a bug that affects all members, or an outage of their shared storage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_all_fail_to_start_keep_their_files() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&[EARLY_PURGE_FLAGS, SHORT_TIMEOUT_FLAGS].concat()).await;
        let mut manifests = Vec::new();
        for member in &mut cluster.members {
            member.terminate().await;
            let manifest = database_file(&member.data_dir().join("member"), "MANIFEST");
            manifests.push((manifest.clone(), fs::read(&manifest).unwrap()));
            remove(&manifest);
        }
        cluster.members.iter_mut().for_each(Member::respawn);
        for member in &cluster.members {
            wait_for_log(member, &["keeping all files"]).await;
        }

        // No member is restarted.
        manifests
            .into_iter()
            .for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
        for member in &cluster.members {
            assert_heals(member, "the files are back").await;
            assert_eq!(member.metric("metastore_storage_repairs_total"), 0.0);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_member_repairs_its_log_while_another_is_down() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&[]).await;
        let leader = cluster.leader().await;
        cluster.members[(leader + 1) % 3].kill();
        let member = &cluster.members[(leader + 2) % 3];
        zero_cold_value(&member.data_dir().join("member/raft"));
        assert!(!scrub(member).status.success());
        wait_for_log(member, &["finished storage repair"]).await;
        assert_heals(member, "one member is down").await;
        assert!(!member.log().contains("restarting"));
        assert!(scrub(member).status.success());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_options_are_not_mistaken_for_corruption() {
    with_test_timeout(async {
        let log = tempfile::tempdir().unwrap();
        let wal_flag = format!("--wal-dir={}", log.path().display());
        let unmounted = tempfile::tempdir().unwrap();
        let unmounted_flag = format!("--wal-dir={}", unmounted.path().display());
        let mut member = single_member(&[EARLY_PURGE_FLAGS, &[&wal_flag]].concat()).await;
        wait_for_snapshot(&member).await;
        member.terminate().await;
        for (flags, advice) in [
            (&[][..], "start with the previous --wal-dir"),
            (
                &["--force-new-cluster"],
                "start with the previous --wal-dir",
            ),
            (
                &[&*unmounted_flag, "--force-new-cluster"],
                "mount its volume",
            ),
            (
                &[&*wal_flag, "--engine=memory"],
                "start with --engine=rocksdb",
            ),
        ] {
            let builder = MemberBuilder::new(Binary::MetaStore).data_dir(member.data_dir());
            let (status, log) = builder.flags(flags).run_until_exit().await;
            assert!(!status.success() && log.contains(advice), "{log}");
        }
        member.restart().await;
        assert_eq!(member.metric("metastore_storage_corruptions_total"), 0.0);

        // The administrator can declare that the log is lost.
        member.terminate().await;
        fs::write(unmounted.path().join("lock"), "").unwrap();
        member.add_flag(&unmounted_flag);
        member.add_flag("--force-new-cluster");
        member.restart().await;
        member.client().put("key", "value").await.unwrap();
    })
    .await;
}

/// Regression test: `metastoreutl inspect` and a failed `--force-new-cluster` used to replace a
/// lost Raft log with an empty one. The member then voted as if it had lost no entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inspect_and_failed_force_new_cluster_do_not_mask_log_loss() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&[]).await;
        cluster.members.iter_mut().for_each(Member::kill);
        let member = &mut cluster.members[0];
        let data_dir = member.data_dir().to_owned();
        segments(&data_dir.join("member"))
            .iter()
            .for_each(|segment| remove(segment));

        let mut inspect = Command::new(binaries::metastorectl().with_file_name("metastoreutl"));
        assert!(
            !inspect
                .arg("inspect")
                .arg(&data_dir)
                .output()
                .unwrap()
                .status
                .success()
        );

        let force_new_cluster = MemberBuilder::new(Binary::MetaStore)
            .data_dir(&data_dir)
            .flag("--force-new-cluster");
        let (_, log) = force_new_cluster.run_until_exit().await;
        assert!(
            log.contains("neither the log nor the store holds any data"),
            "{log}"
        );

        cluster.restart_all().await;
        wait_for_log(&cluster.members[0], &["the leader is still current"]).await;
        assert_heals(&cluster.members[0], "after the failed attempts").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_persistently_failing_disk_is_reported() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(EARLY_PURGE_FLAGS).await;
        let victim = (cluster.leader().await + 1) % 3;
        let member = &mut cluster.members[victim];
        for round in 1..=4 {
            member.terminate().await;
            remove(&database_file(
                &member.data_dir().join("member"),
                "MANIFEST",
            ));
            member.respawn();
            if round < 4 {
                assert_heals(member, "within the repair limit").await;
            }
        }
        wait_for_log(member, &["keeping all files", "its disk keeps failing"]).await;
        assert!(!member.data_dir().join("member/damaged-4").exists());
    })
    .await;
}
