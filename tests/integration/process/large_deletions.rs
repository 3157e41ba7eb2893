//! Range deletions too large to buffer in memory, which are spilled to the store before they
//! commit.

use metastore_proto::etcdserverpb as pb;
use metastore_tests::client::{decode, revision};
use metastore_tests::{Binary, Client, Cluster};

use super::capacity::{assert_growth_is_below, start_with_budget};
use super::watch_progress::watch;
use super::{resident_bytes, with_test_timeout};
use crate::support::{compact, delete, put_txn, start_watch};

const KEYS: usize = 1000;

async fn put_long_keys(client: &Client, prefix: &str) {
    for first in (0..KEYS).step_by(100) {
        let keys = (first..first + 100).map(|number| format!("{prefix}{number:02000}"));
        client.kv.clone().txn(put_txn(keys, 0)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn large_deletion_is_watchable_and_durable() {
    with_test_timeout(async {
        let mut cluster =
            Cluster::start_with(Binary::MetaStore, 3, &["--memory-budget-bytes=256"]).await;
        let log = cluster.members[0].log();
        let warning = log
            .lines()
            .find(|line| line.contains("adjusted --memory-budget-bytes"));
        assert!(
            warning.unwrap().contains("67108864"),
            "the minimum budget applies"
        );
        let client = cluster.clients().remove(cluster.leader().await);
        put_long_keys(&client, "/pods/").await;
        let mut watch = watch(&client).await;
        let delete = pb::DeleteRangeRequest {
            key: "/pods/".into(),
            range_end: "/pods0".into(),
            prev_kv: false,
        };
        let delete_response = client
            .kv
            .clone()
            .delete_range(delete.clone())
            .await
            .unwrap()
            .into_inner();
        assert_eq!(delete_response.deleted, KEYS as i64);
        compact(&client, client.put("other", "").await.unwrap()).await;
        assert_eq!(watch.message().await.unwrap().unwrap().events.len(), KEYS);

        put_long_keys(&client, "/pods/").await;
        let delete_response = client
            .kv
            .clone()
            .delete_range(delete.clone())
            .await
            .unwrap()
            .into_inner();
        cluster.members.iter_mut().for_each(|member| member.kill());
        cluster.restart_all().await;
        let list = pb::RangeRequest {
            key: delete.key,
            range_end: delete.range_end,
            ..Default::default()
        };
        for client in cluster.clients() {
            for (revision, keys) in [(0, 0), (revision(delete_response.header) - 1, KEYS)] {
                let request = pb::RangeRequest {
                    revision,
                    ..list.clone()
                };
                let response = client.kv.clone().range(request).await.unwrap().into_inner();
                assert_eq!((response.kvs.len(), response.count), (keys, keys as i64));
            }
        }
        cluster.assert_equal_hashes().await;
    })
    .await;
}

/// The previous values are larger than the member's memory. They are too few to be spilled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn watchers_get_a_deletion_that_is_larger_than_the_memory() {
    const VALUES: usize = 800;
    const VALUE_BYTES: usize = 100_000;

    with_test_timeout(async {
        let mut member = start_with_budget(64).await;
        for number in 0..VALUES {
            let value = vec![number as u8; VALUE_BYTES];
            member
                .client()
                .put(format!("k/{number:03}"), value)
                .await
                .unwrap();
        }
        // The peak memory use starts afresh.
        member.terminate().await;
        member.restart().await;

        let mut watches = Vec::new();
        for fragment in [false, true] {
            let create = pb::WatchCreateRequest {
                key: "k/".into(),
                range_end: "k0".into(),
                prev_kv: true,
                fragment,
                ..Default::default()
            };
            let mut client = member.client();
            client.watch = client.watch.max_decoding_message_size(usize::MAX);
            watches.push((start_watch(&client, create).await, fragment));
        }
        let before = resident_bytes(&member);

        let client = member.client();
        delete(&client, "k/", "k0").await;
        compact(&client, client.put("k/later", "").await.unwrap()).await;

        for (mut watch, may_fragment) in watches {
            let mut events = Vec::new();
            loop {
                let response = watch.message().await.unwrap().unwrap();
                assert!(!response.canceled && (may_fragment || !response.fragment));
                events.extend(response.events);
                if !response.fragment {
                    break;
                }
            }
            assert_eq!(events.len(), VALUES);
            for (number, event) in events.iter().enumerate() {
                let previous = decode(event.prev_kv.as_ref().unwrap());
                assert!(previous.value == vec![number as u8; VALUE_BYTES]);
            }
            assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
        }
        assert_growth_is_below(48, &member, before);
    })
    .await;
}
