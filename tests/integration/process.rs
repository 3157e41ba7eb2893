//! Fault injection on real processes: kills, pauses, resource exhaustion and malformed input.
//!
//! `METASTORE_TEST_SUBJECT=etcd` runs these against real etcd, to validate the tests. Assertions
//! that hold only for MetaStore are then skipped.

#![allow(missing_docs, clippy::unwrap_used)]

use std::time::{Duration, Instant};

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::server_under_test;
use metastore_tests::cluster::STABLE_LEADER_FLAGS;
use metastore_tests::load::{Load, LoadOptions};
use metastore_tests::{Binary, Client, Cluster, Member, MemberBuilder, scaled_timeout};

use crate::support::{grant, member_id, start_watch, watch_requests};

mod addresses;
mod bad_clients;
mod bad_input;
mod capacity;
mod derived_tables;
pub(crate) mod disk;
mod entry_points;
mod extreme_numbers;
mod failover;
mod files;
mod growth;
pub(crate) mod grpc_proxy;
mod idle;
mod large_deletions;
mod leader_loss;
mod leases;
mod limits;
mod long_keys;
mod membership;
mod peer_port;
pub(crate) mod self_healing;
mod settings;
mod shared_connection;
mod small_volume;
mod tcp_gateway;
mod watch_progress;

/// The default in both etcd and MetaStore.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of acknowledged writes that counts as progress.
const PROGRESS_WRITES: u64 = 30;
const TEST_TIMEOUT: Duration = Duration::from_secs(180);

async fn with_test_timeout(test: impl Future<Output = ()>) {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, test).await;
}

/// Awaits `future`, and panics if that takes longer than `seconds`, scaled by [`scaled_timeout`].
async fn within_secs<T>(seconds: u64, condition: &str, future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(scaled_timeout(Duration::from_secs(seconds)), future).await;
    result.unwrap_or_else(|_| panic!("timed out waiting until {condition}"))
}

/// etcd's systemd units use `Type=notify`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn systemd_is_notified_when_a_member_is_ready() {
    with_test_timeout(async {
        for binary in [Binary::Etcd, server_under_test()] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("notify");
            let notify_socket = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
            notify_socket
                .set_read_timeout(Some(scaled_timeout(Duration::from_secs(10))))
                .unwrap();
            let member = MemberBuilder::new(binary)
                .env("NOTIFY_SOCKET", path.to_str().unwrap())
                .start()
                .await;
            let mut message = [0; 100];
            let mut length = notify_socket.recv(&mut message).unwrap();
            // On a busy machine, even this start may report its progress.
            while message.starts_with(b"EXTEND_TIMEOUT_USEC=") {
                length = notify_socket.recv(&mut message).unwrap();
            }
            assert_eq!(&message[..length], b"READY=1", "{binary:?}");
            drop(member);
        }
    })
    .await;
}

/// Log rotation scripts send SIGUSR1 and SIGUSR2, which Go programs such as etcd ignore.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn sigusr1_and_sigusr2_are_ignored() {
    use rustix::process::Signal;
    with_test_timeout(async {
        for binary in [Binary::Etcd, server_under_test()] {
            let mut member = Member::start(binary).await;
            for (number, signal) in [Signal::USR1, Signal::USR2].into_iter().enumerate() {
                member.signal(signal);
                let value = number.to_string();
                member.client().put("a", value).await.unwrap();
            }
            assert!(member.try_wait().is_none(), "{binary:?}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_a_single_member_crash() {
    with_test_timeout(async {
        for engine in ["rocksdb", "memory"] {
            let mut builder = MemberBuilder::new(server_under_test());
            if server_under_test() == Binary::MetaStore {
                builder = builder.flag(format!("--engine={engine}"));
            }
            let mut member = builder.start().await;
            let load = Load::start(vec![member.endpoint()], LoadOptions::default());
            for _ in 0..4 {
                load.wait_for_progress(PROGRESS_WRITES, "writes succeed")
                    .await;
                member.kill();
                member.restart().await;
            }
            load.wait_for_progress(PROGRESS_WRITES, "writes succeed")
                .await;
            load.stop_and_check().await;
            member.assert_log_is_clean();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_a_leader_crash() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let load = Load::start(cluster.endpoints(), LoadOptions::default());
        for _ in 0..4 {
            load.wait_for_progress(PROGRESS_WRITES, "writes succeed")
                .await;
            let leader = cluster.leader().await;
            cluster.members[leader].kill();
            load.wait_for_progress(PROGRESS_WRITES, "writes resume")
                .await;
            cluster.members[leader].restart().await;
        }
        load.stop_and_check().await;
        cluster.assert_equal_hashes().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_a_full_cluster_crash() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let load = Load::start(cluster.endpoints(), LoadOptions::default());
        for _ in 0..3 {
            load.wait_for_progress(PROGRESS_WRITES, "writes succeed")
                .await;
            for member in &mut cluster.members {
                member.kill();
            }
            cluster.restart_all().await;
        }
        load.wait_for_progress(PROGRESS_WRITES, "writes succeed")
            .await;
        load.stop_and_check().await;
        cluster.assert_equal_hashes().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_leader_serves_no_stale_reads() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let load = Load::start(cluster.endpoints(), LoadOptions::default());
        for _ in 0..3 {
            load.wait_for_progress(PROGRESS_WRITES, "writes succeed")
                .await;
            let leader = cluster.leader().await;
            cluster.members[leader].pause();
            let (new_leader, _) = cluster.leader_except(Some(leader)).await;
            assert_ne!(new_leader, leader);
            load.wait_for_progress(PROGRESS_WRITES, "writes resume")
                .await;
            cluster.members[leader].resume();
        }
        load.wait_for_progress(PROGRESS_WRITES, "writes succeed")
            .await;
        load.stop_and_check().await;
        cluster.assert_equal_hashes().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_stays_available_during_a_rolling_restart() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let load = Load::start(cluster.endpoints(), LoadOptions::default());
        for member in &mut cluster.members {
            load.wait_for_progress(PROGRESS_WRITES, "writes succeed")
                .await;
            let status = member.terminate().await;
            assert_graceful_exit(status);
            member.restart().await;
        }
        load.wait_for_progress(PROGRESS_WRITES, "writes succeed")
            .await;
        load.stop_and_check().await;
        cluster.assert_equal_hashes().await;
    })
    .await;
}

/// After a graceful shutdown, MetaStore exits with status 0, whereas etcd re-raises the signal.
fn assert_graceful_exit(status: std::process::ExitStatus) {
    assert!(
        status.success() || server_under_test() == Binary::Etcd,
        "{status}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_within_a_few_election_timeouts() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let mut times = Vec::new();
        for _ in 0..4 {
            let leader = cluster.leader().await;
            cluster.members[leader].kill();
            let killed_at = Instant::now();
            assert_ne!(cluster.leader().await, leader);
            times.push(killed_at.elapsed());
            cluster.members[leader].restart().await;
            cluster.members[leader].wait_until_serving().await;
        }
        times.sort();
        eprintln!("new leader after {times:?}");
        // A split vote costs another round, so one of the four elections may be late.
        // `scaled_timeout` relaxes the bound on a busy machine. The consensus tests check
        // the exact bound in virtual time.
        assert!(
            times[2] <= scaled_timeout(2 * ELECTION_TIMEOUT),
            "{times:?}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_transfers_leadership() {
    with_test_timeout(async {
        let mut cluster = Cluster::start_with(server_under_test(), 3, &STABLE_LEADER_FLAGS).await;
        let client = cluster.members[0].client();
        client.put("a", "1").await.unwrap();
        let (leader, term) = cluster.leader_except(None).await;
        cluster.members[leader].signal(rustix::process::Signal::TERM);
        let status = cluster.members[leader]
            .wait_for_exit("it got SIGTERM", Duration::from_secs(10))
            .await;
        assert!(
            cluster.members[leader]
                .log()
                .contains("leadership transfer finished")
        );
        let (_, new_term) = cluster.leader_except(Some(leader)).await;
        assert_eq!(new_term, term + 1, "exactly one election");
        assert_graceful_exit(status);
        if server_under_test() == Binary::MetaStore {
            cluster.members[leader].assert_log_is_clean();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigterm_and_sigint_stop_a_single_member_cleanly() {
    with_test_timeout(async {
        for signal in [rustix::process::Signal::TERM, rustix::process::Signal::INT] {
            let mut member = Member::start(server_under_test()).await;
            member.client().put("a", "1").await.unwrap();
            member.signal(signal);
            let status = member
                .wait_for_exit("it was signaled", Duration::from_secs(10))
                .await;
            assert_graceful_exit(status);
            member.restart().await;
            let (pair, _) = member.client().get("a").await.unwrap();
            assert_eq!(pair.unwrap().value, "1");
        }
    })
    .await;
}

/// Opens a watch on `key` as kube-apiserver does, so that it ends if the member has no leader.
async fn watch_with_leader(
    client: &Client,
    key: &'static str,
) -> Result<tonic::Streaming<pb::WatchResponse>, tonic::Status> {
    let create = pb::WatchCreateRequest {
        key: key.into(),
        ..Default::default()
    };
    let mut request = tonic::Request::new(watch_requests(create));
    let metadata = request.metadata_mut();
    metadata.insert("hasleader", "true".parse().unwrap());

    Ok(client.watch.clone().watch(request).await?.into_inner())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_starts_just_after_an_election_does_not_fail() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 2).await;
        let client = cluster.members[0].client();
        let start = async || loop {
            match watch_with_leader(&client, "a").await {
                Ok(watch) => return watch,
                Err(status) => assert_eq!(status.message(), "etcdserver: no leader"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        };

        let mut earlier = start().await;
        cluster.members[1].pause();
        while earlier.message().await.is_ok() {}
        cluster.members[1].resume();

        // The member accepts the stream as soon as it has a leader.
        let mut watch = start().await;
        assert!(watch.message().await.unwrap().unwrap().created);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_quorum_only_serializable_reads_succeed() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let client = cluster.members[0].client();
        client.put("a", "1").await.unwrap();
        client.wait_for_key("a", Duration::from_secs(5)).await;

        let mut watch = watch_with_leader(&client, "a").await.unwrap();
        assert!(watch.message().await.unwrap().unwrap().created);

        let killed_ids = [
            member_id(&cluster.members[1]).await,
            member_id(&cluster.members[2]).await,
        ];
        cluster.members[1].kill();
        cluster.members[2].kill();
        let quorum_lost_at = Instant::now();

        let status = within_secs(
            10,
            "a stream with hasleader fails without a leader",
            watch.message(),
        )
        .await
        .unwrap_err();
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert_eq!(status.message(), "etcdserver: no leader");

        let mut request = tonic::Request::new(pb::PutRequest {
            key: "a".into(),
            ..Default::default()
        });
        request
            .metadata_mut()
            .insert("hasleader", "true".parse().unwrap());
        let status = client.kv.clone().put(request).await.unwrap_err();
        assert_eq!(status.message(), "etcdserver: no leader");

        let (pair, _) = client.get_serializable("a").await.unwrap();
        assert_eq!(pair.unwrap().value, "1");
        assert_eq!(client.status().await.unwrap().leader, 0);

        // Without `hasleader`, a write blocks for etcd's request timeout of seven seconds.
        let start = Instant::now();
        let status = within_secs(12, "a write without quorum times out", client.put("a", "2"))
            .await
            .unwrap_err();
        assert_eq!(status.code(), tonic::Code::DeadlineExceeded, "{status}");
        assert_eq!(status.message(), "context deadline exceeded");
        assert!(
            start.elapsed() > Duration::from_secs(5),
            "gave up after {:?}",
            start.elapsed()
        );
        let status = within_secs(
            12,
            "a linearizable read without quorum times out",
            client.get("a"),
        )
        .await
        .unwrap_err();
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert!(
            status
                .message()
                .starts_with("etcdserver: request timed out"),
            "{status}"
        );
        // The member sees that its peers are disconnected, so it rejects additions and promotions
        // immediately.
        let mut membership = client.cluster.clone();
        for is_learner in [false, true] {
            let addition = pb::MemberAddRequest {
                peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()],
                is_learner,
            };
            let status = membership.member_add(addition).await.unwrap_err();
            assert_eq!(status.message(), "etcdserver: unhealthy cluster");
        }
        let promotion = pb::MemberPromoteRequest { id: 1 };
        let status = membership.member_promote(promotion).await.unwrap_err();
        assert_eq!(status.message(), "etcdserver: no leader");
        // Other membership changes have no server-side timeout: they block until the client gives
        // up.
        let removal = pb::MemberRemoveRequest { id: killed_ids[0] };
        let update = pb::MemberUpdateRequest {
            id: killed_ids[1],
            peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()],
        };
        let mut second_client = client.cluster.clone();
        let client_timeout = Duration::from_millis(8500);
        let (remove_result, update_result) = tokio::join!(
            tokio::time::timeout(client_timeout, second_client.member_remove(removal)),
            tokio::time::timeout(client_timeout, membership.member_update(update)),
        );
        assert!(
            remove_result.is_err(),
            "unexpected response: {remove_result:?}"
        );
        assert!(
            update_result.is_err(),
            "unexpected response: {update_result:?}"
        );
        eprintln!("without quorum for {:?}", quorum_lost_at.elapsed());

        cluster.restart_all().await;
        cluster.members[0].wait_until_serving().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_lease_deletes_its_keys_at_one_revision() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let client = member.client();

        let requested_at = Instant::now();
        grant(&client, 5, 5).await;
        let keys = ["b", "a", "c"];
        for key in keys {
            let put = pb::PutRequest {
                key: key.into(),
                lease: 5,
                ..Default::default()
            };
            client.kv.clone().put(put).await.unwrap();
        }

        let create = pb::WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision: 5,
            ..Default::default()
        };
        let mut watch = start_watch(&client, create).await;
        let response = within_secs(10, "the lease expires", watch.message()).await;
        let events = response.unwrap().unwrap().events;

        let elapsed = requested_at.elapsed();
        assert!(elapsed >= Duration::from_secs(5), "too early: {elapsed:?}");
        let deleted: Vec<_> = events
            .iter()
            .map(|event| event.kv.as_ref().unwrap().decode().unwrap())
            .map(|pair| (pair.key, pair.mod_revision))
            .collect();
        assert_eq!(deleted, [("a".into(), 5), ("b".into(), 5), ("c".into(), 5)]);
    })
    .await;
}

/// Returns the resident set size of a member, in bytes.
fn resident_bytes(member: &Member) -> u64 {
    memory_bytes(member, "VmRSS:")
}

/// Returns a memory size from the member's `/proc/PID/status`, in bytes.
fn memory_bytes(member: &Member, field: &str) -> u64 {
    let id = member.process_id().expect("the member is running");
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    let kibibytes: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kibibytes * 1024
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn slow_watchers_use_bounded_memory() {
    const VALUE_BYTES: usize = 100_000;
    const WRITES: usize = 600;
    const WATCHERS: usize = 20;

    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let client = member.client();

        // These streams are never read, so HTTP/2 flow control stops them after about 64 KiB.
        let mut streams = Vec::new();
        for _ in 0..WATCHERS {
            let create = pb::WatchCreateRequest {
                key: "big".into(),
                prev_kv: true,
                ..Default::default()
            };
            streams.push(start_watch(&member.client(), create).await);
        }

        let rss_before = resident_bytes(&member);
        for number in 0..WRITES {
            let value = vec![u8::try_from(number % 251).unwrap(); VALUE_BYTES];
            client.put("big", value).await.unwrap();
        }
        let growth = resident_bytes(&member).saturating_sub(rss_before);
        eprintln!(
            "{WATCHERS} slow watchers, {} MB written: grew by {} MB",
            VALUE_BYTES * WRITES / 1_000_000,
            growth / 1_000_000
        );

        if server_under_test() == Binary::MetaStore {
            // Unbounded queues would hold over 20 × 60 MB. Only the engine and log caches may grow,
            // and they are bounded.
            assert!(growth < 300_000_000, "grew by {growth} bytes");
        }

        // A slow watcher still receives every event.
        let mut watch = streams.pop().unwrap();
        let mut received = 0;
        while received < WRITES {
            let response = within_secs(20, "the slow watcher catches up", watch.message()).await;
            received += response.unwrap().unwrap().events.len();
        }
        assert_eq!(received, WRITES);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_serve_linearizable_reads() {
    with_test_timeout(async {
        let cluster = Cluster::start(server_under_test(), 3).await;
        let clients: Vec<Client> = cluster.clients();
        for number in 0..60_usize {
            let revision = clients[number % 3]
                .put("a", number.to_string())
                .await
                .unwrap();
            let (pair, read_revision) = clients[(number + 1) % 3].get("a").await.unwrap();
            assert!(
                read_revision >= revision,
                "read at {read_revision} after a write at {revision}"
            );
            assert_eq!(pair.unwrap().value, number.to_string());
        }
    })
    .await;
}
