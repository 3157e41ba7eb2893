//! Operations whose work grows with the store. The stores here are small, but each read of a block
//! is delayed, so that reading all of one takes as long as it would with many gigabytes.

#![allow(missing_docs, clippy::unwrap_used)]

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::tool;
use metastore_tests::{Binary, Client, Member, MemberBuilder, eventually};

use crate::mirror::{assert_in_sync, put_with_lease};
use crate::support::{compact, ensure, grant, peers, revoke, start_members, wait_for_log};

const TEST_TIMEOUT: Duration = Duration::from_secs(300);
/// The delay of each read from a file.
const READ_DELAY: Duration = Duration::from_millis(50);
/// A value of this size fills a block, so each one takes a read of its own.
const VALUE_BYTES: usize = 64 << 10;

async fn with_test_timeout(test: impl Future<Output = ()>) {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, test).await;
}

/// Writes enough values that a pass over them takes `read_time`. Returns the last revision.
async fn fill(client: &Client, read_time: Duration) -> i64 {
    let mut revision = 0;
    for number in 0..read_time.as_millis() / READ_DELAY.as_millis() {
        let put = client.put(format!("key-{number}"), vec![7_u8; VALUE_BYTES]);
        revision = put.await.unwrap();
    }
    revision
}

/// Moves a member's data from its memtables to its files.
async fn flush(member: &Member) {
    let request = pb::DefragmentRequest::default();
    let mut maintenance = member.client().maintenance;
    maintenance.defragment(request).await.unwrap();
}

/// Starts a member that needs at least `read_time` for a pass over its store.
async fn slow_member(read_time: Duration) -> Member {
    let builder = MemberBuilder::new(Binary::MetaStore).read_delay(READ_DELAY);
    let member = builder.start().await;
    fill(&member.client(), read_time).await;
    flush(&member).await;
    member
}

/// Starts three members like [`slow_member`]. Their self-check is off.
async fn slow_cluster(read_time: Duration) -> Vec<Member> {
    let builders = ["m0", "m1", "m2"].map(|name| {
        let builder = MemberBuilder::new(Binary::MetaStore).name(name);
        builder
            .read_delay(READ_DELAY)
            .flag("--corrupt-check-time=1h")
    });
    let cluster = peers(&builders);
    let builders = builders.map(|builder| builder.initial_cluster(cluster.clone()));
    let members = start_members(builders).await;

    let revision = fill(&members[0].client(), read_time).await;
    compact(&members[0].client(), revision - 10).await;
    for member in &members {
        member.client().get("key-0").await.unwrap();
        flush(member).await;
    }
    members
}

/// Restarts all members together, so that their checks cannot finish before the last one is back.
async fn restart_with(members: &mut [Member], flag: &str) {
    for member in members.iter_mut() {
        member.terminate().await;
        member.add_flag(flag);
    }
    members.iter_mut().for_each(Member::respawn);
    for member in members {
        member.ready().await;
    }
}

async fn start_snapshot(member: &Member) -> tonic::Streaming<pb::SnapshotResponse> {
    let mut maintenance = member.client().maintenance;
    let response = maintenance.snapshot(pb::SnapshotRequest {}).await;
    response.unwrap().into_inner()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_snapshot_reports_progress_while_it_measures_the_store() {
    with_test_timeout(async {
        let member = slow_member(Duration::from_secs(12)).await;

        // etcd's client downloads a snapshot at the same time.
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("snapshot.db");
        let mut save = Command::new(tool("etcdctl"));
        save.arg(format!("--endpoints={}", member.endpoint()));
        save.args(["--dial-timeout=30s", "--command-timeout=240s"]);
        save.args(["snapshot", "save"]).arg(&file);
        let save = tokio::task::spawn_blocking(move || save.output().unwrap());

        let mut stream = start_snapshot(&member).await;
        let progress = stream.message().await.unwrap().unwrap();
        assert_eq!(progress.blob.len(), 0);
        assert_eq!(progress.version, "3.7.0");

        let save = save.await.unwrap();
        assert!(save.status.success(), "{save:?}");
        assert!((1..file.metadata().unwrap().len()).contains(&progress.remaining_bytes));

        // A restore verifies the checksum.
        let mut restore = Command::new(tool("etcdutl"));
        restore.args(["snapshot", "restore"]).arg(&file);
        let restore = restore.current_dir(directory.path()).output().unwrap();
        assert!(restore.status.success(), "{restore:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_snapshot_stops_measuring_when_its_client_has_gone() {
    with_test_timeout(async {
        let member = slow_member(Duration::from_secs(12)).await;
        drop(start_snapshot(&member).await);

        wait_for_log(&member, &["the client disconnected before the"]).await;
        let has_measured = member.log().contains("sending database snapshot to client");
        assert!(!has_measured);
    })
    .await;
}

/// Overwrites or deletes one of the first keys. Returns a recent revision to compact at.
async fn write(client: &Client, round: usize) -> i64 {
    let key = format!("key-{}", round % 7);
    if round.is_multiple_of(3) {
        let request = pb::DeleteRangeRequest {
            key: key.into(),
            ..pb::DeleteRangeRequest::default()
        };
        client.kv.clone().delete_range(request).await.unwrap();
    } else {
        client.put(key, round.to_string()).await.unwrap();
    }

    client.put("round", round.to_string()).await.unwrap() - 3
}

/// Does not wait until the compacted records have been deleted.
async fn write_and_compact(client: &Client, round: usize) {
    let request = pb::CompactionRequest {
        revision: write(client, round).await,
        physical: false,
    };
    client.kv.clone().compact(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn hashes_equal_etcds_while_compactions_run() {
    const READ_TIME: Duration = Duration::from_secs(2);
    with_test_timeout(async {
        let (member, etcd) = tokio::join!(slow_member(READ_TIME), Member::start(Binary::Etcd));
        let ours = member.client();
        let theirs = etcd.client();
        let revision = fill(&theirs, READ_TIME).await;
        for client in [&ours, &theirs] {
            compact(client, revision - 10).await;
        }

        // Compactions continue until the last hash has returned.
        let hashes = tokio::spawn({
            let ours = ours.clone();
            async move {
                let mut hashes = Vec::new();
                for _ in 0..4 {
                    hashes.push(ours.hash_kv(0).await.unwrap());
                }
                hashes
            }
        });
        let mut rounds = 0;
        while !hashes.is_finished() {
            write_and_compact(&ours, rounds).await;
            rounds += 1;
            tokio::time::sleep(READ_DELAY).await;
        }
        let mut hashes = hashes.await.unwrap();

        // Take etcd through the same states. A hash may have begun between any two requests of a
        // round, so it is compared just before the next compaction, when etcd has its revision.
        let mut compact_revision = revision - 10;
        for round in 0..=rounds {
            let next_compact_revision = write(&theirs, round).await;
            for hash in hashes.extract_if(.., |hash| hash.compact_revision == compact_revision) {
                let expected = theirs.hash_kv(hash.hash_revision).await.unwrap();
                assert_eq!(
                    (hash.hash, hash.compact_revision),
                    (expected.hash, expected.compact_revision)
                );
            }
            compact_revision = next_compact_revision;
            compact(&theirs, compact_revision).await;
        }
        assert_eq!(hashes, [], "these hashes were not compared");
    })
    .await;
}

/// What a member logs after a successful self-check of a large store.
const SELF_CHECK_PASSED: &str = "self-check passed";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_self_check_passes_during_compactions_and_is_not_repeated_after_a_restart() {
    with_test_timeout(async {
        let mut members = slow_cluster(Duration::from_secs(3)).await;
        restart_with(&mut members, "--corrupt-check-time=0").await;

        // Several compactions happen during each hash. A check is only repeated if one of them
        // falls between the starts of its hashes, but then not for over a minute.
        let client = members[0].client();
        let has_passed = |member: &Member| member.log().contains(SELF_CHECK_PASSED);
        let mut round = 0;
        while !members.iter().any(has_passed) {
            write_and_compact(&client, round).await;
            round += 1;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        for member in &members {
            assert_eq!(member.metric("metastore_storage_repairs_total"), 0.0);
            assert!(!member.log().contains("diverged"));
            assert!(!member.log().contains("detected storage corruption"));
        }

        // A check at startup would finish after 5 s plus twice the reading time.
        let member = members.iter_mut().find(|member| has_passed(member));
        let member = member.unwrap();
        member.terminate().await;
        member.restart().await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(!has_passed(member));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn metastorectl_limits_long_calls_only_if_the_user_sets_a_timeout() {
    with_test_timeout(async {
        let member = slow_member(Duration::from_secs(7)).await;
        let run = |arguments: &str| {
            let mut command = Command::new(Binary::MetaStore.path().with_file_name("metastorectl"));
            command.arg(format!("--endpoints={}", member.endpoint()));
            command.arg("--dial-timeout=30s").args(arguments.split(' '));
            command.output().unwrap()
        };

        let hash = run("--command-timeout=2s endpoint hashkv");
        assert!(!hash.status.success(), "{hash:?}");
        let error = String::from_utf8_lossy(&hash.stderr);
        assert!(error.contains("deadline exceeded"), "{error}");

        // The first compaction reads all values, which takes longer than the default timeout.
        let revision = member.client().put("key-0", "garbage").await.unwrap();
        let compaction = run(&format!("compaction --physical {revision}"));
        assert!(compaction.status.success(), "{compaction:?}");
    })
    .await;
}

fn scrub_command(member: &Member) -> Command {
    let mut command = Command::new(metastore_tests::binaries::metastorectl());
    command.arg(format!("--endpoints={}", member.endpoint()));
    command.args(["--dial-timeout=30s", "scrub"]);
    command
}

/// How many bytes a member has read, also from the page cache.
fn bytes_read(member: &Member) -> u64 {
    let path = format!("/proc/{}/io", member.process_id().unwrap());
    let counters = std::fs::read_to_string(path).unwrap();
    counters.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_initial_check_waits_for_slow_peers_and_they_stop_if_it_is_killed() {
    with_test_timeout(async {
        // A hash takes longer than the request timeout of 7 s.
        let mut members = slow_cluster(Duration::from_secs(12)).await;
        let [member, peer, other_peer] = &mut members[..] else {
            unreachable!("there are three members");
        };
        let revision = member.client().put("key", "value").await.unwrap();
        member.terminate().await;
        member.add_flag("--feature-gates=InitialCorruptCheck=true");

        member.respawn();
        wait_for_log(member, &["starting initial corruption check"]).await;
        let before_check = bytes_read(peer);
        wait_for_log(member, &["initial corruption checking passed"]).await;
        assert!(!member.log().contains("failed hash kv request"));
        let bytes_of_a_hash = bytes_read(peer) - before_check;

        // Kill the member once its peer has begun to hash.
        member.kill();
        member.respawn();
        wait_for_log(member, &["starting initial corruption check"]).await;
        let before_check = bytes_read(peer);
        while bytes_read(peer) - before_check < bytes_of_a_hash / 10 {
            tokio::time::sleep(READ_DELAY).await;
        }
        member.kill();

        // A complete hash that begins now ends after the abandoned one would have. The other peer
        // does it, so that its reads are not counted.
        let at_kill = bytes_read(peer);
        other_peer.client().hash_kv(revision).await.unwrap();
        let share = (bytes_read(peer) - at_kill) as f64 / bytes_of_a_hash as f64;
        assert!(share < 0.5, "the peer has read {share:.2} of its store");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_periodic_check_compares_all_members_during_compactions() {
    with_test_timeout(async {
        let mut members = slow_cluster(Duration::from_secs(3)).await;
        restart_with(&mut members, "--corrupt-check-time=1s").await;

        // A hash that began after the leader's had ended would find its revision compacted.
        let client = members[0].client();
        let passes = || {
            let passed = r#""number-of-peers-checked":2"#;
            let counts = members
                .iter()
                .map(|member| member.log().matches(passed).count());
            counts.sum::<usize>()
        };
        write_and_compact(&client, 0).await;
        // One check may have begun before the first compaction.
        let enough_passes = passes() + 2;
        let mut round = 1;
        while passes() < enough_passes {
            write_and_compact(&client, round).await;
            round += 1;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        for member in &members {
            assert!(!member.log().contains("must match"));
        }
        client.put("no alarm", "rejects this").await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_scrub_stops_when_its_client_has_gone() {
    with_test_timeout(async {
        // At this rate, the scrub would take half an hour.
        let builder = MemberBuilder::new(Binary::MetaStore).flag("--scrub-bytes-per-second=50000");
        let member = builder.start().await;
        fill(&member.client(), Duration::from_secs(30)).await;

        let mut scrub = scrub_command(&member).spawn().unwrap();
        let has_begun = || async {
            let bytes = member.metric("metastore_scrub_read_bytes_total");
            ensure(bytes > 0.0, "nothing was read")
        };
        eventually("the scrub has begun", TEST_TIMEOUT / 10, has_begun).await;
        scrub.kill().unwrap();
        scrub.wait().unwrap();

        wait_for_log(&member, &["the scrub was cancelled"]).await;
        assert!(!member.log().contains("finished scrub"));
        assert!(!member.log().contains("found corruption"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_first_copy_of_a_live_migration_outlasts_compactions_and_the_start_timeout() {
    with_test_timeout(async {
        let etcd = Member::start(Binary::Etcd).await;
        let source = etcd.client();
        fill(&source, Duration::from_secs(4)).await;

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let systemd = UnixDatagram::bind(&path).unwrap();
        systemd.set_nonblocking(true).unwrap();
        let systemd = tokio::net::UnixDatagram::from_std(systemd).unwrap();

        let builder = MemberBuilder::new(Binary::MetaStore).read_delay(READ_DELAY);
        let builder = builder.flag(format!("--mirror-endpoints={}", etcd.endpoint()));
        let mut mirror = builder.env("NOTIFY_SOCKET", path.to_str().unwrap()).spawn();
        let staging = mirror.data_dir().join("member/importing");
        let is_importing = || async { ensure(staging.exists(), "not yet") };
        eventually("the import has begun", TEST_TIMEOUT / 5, is_importing).await;

        // The snapshot has neither these changes nor this lease, and etcd forgets their revisions.
        let lease = grant(&source, 0, 600).await.id;
        put_with_lease(&source, "leased", lease).await;
        let revoked = grant(&source, 0, 600).await.id;
        put_with_lease(&source, "revoked", revoked).await;
        revoke(&source, revoked).await;
        for round in 0..10 {
            write_and_compact(&source, round).await;
        }
        assert!(staging.exists(), "the import was too fast for this test");

        let mut message = [0; 100];
        let mut extensions = 0;
        while systemd.recv(&mut message).await.unwrap() > 0 && !message.starts_with(b"READY=1") {
            assert!(message.starts_with(b"EXTEND_TIMEOUT_USEC="));
            extensions += 1;
        }

        mirror.wait_for_ready_log().await;
        source.put("after", "the copy").await.unwrap();
        assert_in_sync(&source, &mirror.client()).await;
        let request = pb::LeaseTimeToLiveRequest {
            id: lease,
            keys: true,
        };
        let attached = mirror.client().lease.lease_time_to_live(request).await;
        assert_eq!(attached.unwrap().get_ref().keys, ["leased"]);
        assert_ne!(extensions, 0, "systemd was never asked for more time");

        let scrub = scrub_command(&mirror).output().unwrap();
        assert!(scrub.status.success(), "{scrub:?}");
    })
    .await;
}
