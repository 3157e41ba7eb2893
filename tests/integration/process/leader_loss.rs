//! What clients and the log show when the leader is killed, is stopped, or loses its quorum.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metastore_tests::binaries::server_under_test;
use metastore_tests::cluster::UNSCALED_TIMEOUT_FLAGS;
use metastore_tests::{Binary, Cluster, Member};

use super::with_test_timeout;

const WRITERS: usize = 32;

/// Requests in flight to the leader are resent, and applied exactly once. With etcd they time out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn writes_through_followers_survive_killing_the_leader() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        for _ in 0..3 {
            let leader = cluster.leader().await;
            let client = cluster.members[(leader + 1) % 3].client();
            let stop = AtomicBool::new(false);

            let write = async |writer: usize| {
                let key = format!("{leader}/{writer}");
                let (before, _) = client.get(key.clone()).await.unwrap();
                let mut version = before.map_or(0, |pair| pair.version);
                while !stop.load(Ordering::Relaxed) {
                    client.put(key.clone(), "value").await.unwrap();
                    version += 1;
                }
                let (pair, _) = client.get(key).await.unwrap();
                assert_eq!(
                    pair.unwrap().version,
                    version,
                    "each write is applied exactly once"
                );
            };

            let kill_leader = async {
                for _ in 0..10 {
                    client.put("some", "").await.unwrap();
                }
                cluster.members[leader].kill();
                client.put("some", "").await.unwrap();
                stop.store(true, Ordering::Relaxed);
            };

            tokio::join!(
                futures::future::join_all((0..WRITERS).map(write)),
                kill_leader
            );
            cluster.members[leader].restart().await;
        }

        cluster.assert_equal_hashes().await;
    })
    .await;
}

/// A leader appends writes until its lease expires, which is after it first reports that there is
/// no leader. They commit when the quorum returns, so they must not fail like writes that were
/// never proposed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn only_writes_with_an_unknown_outcome_commit_when_the_quorum_returns() {
    with_test_timeout(async {
        let mut cluster =
            Cluster::start_with(server_under_test(), 3, &UNSCALED_TIMEOUT_FLAGS).await;
        let leader = cluster.leader().await;
        let client = cluster.members[leader].client();
        client.put("connect", "").await.unwrap();

        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        for follower in followers {
            cluster.members[follower].kill();
        }

        // The writes span three election timeouts, which outlasts the lease.
        let write = async |index: u32| {
            tokio::time::sleep(Duration::from_millis(50) * index).await;
            let key = index.to_string();
            let status = client.put(key.clone(), "").await.unwrap_err();
            (key, status)
        };
        let failures = futures::future::join_all((0..60).map(write)).await;

        // With only one other member, the former leader's longer log wins the election.
        cluster.members[followers[0]].restart().await;
        cluster.leader().await;

        let not_proposed: Vec<_> = failures
            .into_iter()
            .filter(|(_, status)| {
                !status
                    .message()
                    .starts_with("etcdserver: request timed out")
            })
            .collect();
        assert!(!not_proposed.is_empty(), "the leader never stepped down");
        for (key, status) in not_proposed {
            let (pair, _) = client.get(key.clone()).await.unwrap();
            assert_eq!(pair, None, "write {key} was applied after: {status}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_does_not_warn_of_a_lost_leader_when_it_is_stopped() {
    with_test_timeout(async {
        let mut member = Member::start(Binary::MetaStore).await;
        member.client().put("key", "value").await.unwrap();

        assert!(member.terminate().await.success());

        let log = member.log();
        assert!(log.contains("elected leader"), "{log}");
        assert!(log.contains("closed etcd server"), "{log}");
        assert!(!log.contains("lost leader"), "{log}");
    })
    .await;
}
