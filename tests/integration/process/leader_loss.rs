//! Writes through followers while the leader is killed.

use std::sync::atomic::{AtomicBool, Ordering};

use metastore_tests::{Binary, Cluster};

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
