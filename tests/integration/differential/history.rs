//! The batch size of historical watch events, and the initial term of a cluster.

use futures::StreamExt;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::client::Client;
use metastore_tests::{Cluster, scaled_timeout};

use super::*;
use crate::support::start_watch;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of puts in flight, so that they benefit from group commit.
const CONCURRENT_PUTS: usize = 64;

async fn put_all(client: &Client, keys: impl IntoIterator<Item = String>, value_bytes: usize) {
    let value = bytes::Bytes::from(vec![b'v'; value_bytes]);
    futures::stream::iter(keys)
        .map(|key| client.put(key, value.clone()))
        .buffer_unordered(CONCURRENT_PUTS)
        .for_each(|result| async {
            result.unwrap();
        })
        .await;
}

/// Watches a prefix from a revision until `expected` events arrive. Returns the number of events in
/// each response.
async fn batch_sizes(
    client: &Client,
    prefix: &str,
    start_revision: i64,
    expected: usize,
) -> Vec<usize> {
    let create = pb::WatchCreateRequest {
        key: prefix.to_owned().into(),
        range_end: metastore_revision_model::prefix_end(prefix.as_bytes()),
        start_revision,
        ..Default::default()
    };
    let mut responses = start_watch(client, create).await;
    let mut counts = Vec::new();
    while counts.iter().sum::<usize>() < expected {
        let response = tokio::time::timeout(scaled_timeout(RESPONSE_TIMEOUT), responses.message())
            .await
            .unwrap_or_else(|_| panic!("no more events after {counts:?}"))
            .unwrap()
            .unwrap();
        if !response.events.is_empty() {
            counts.push(response.events.len());
        }
    }
    counts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn watch_catch_up_batch_sizes_match_etcd() {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, async {
        let mut transcripts = Vec::new();
        for binary in [Binary::Etcd, binaries::server_under_test()] {
            let member = Member::start(binary).await;
            let client = member.client();
            // Write more than a megabyte, then more than 1000 revisions of one prefix interleaved
            // with another.
            put_all(&client, (0..1500).map(|key| format!("a{key}")), 2000).await;
            let middle_revision = client.put("middle", "x").await.unwrap();
            let interleaved = (0..3600).map(|key| match key % 3 {
                0 => format!("b{key}"),
                _ => format!("c{key}"),
            });
            put_all(&client, interleaved, 10).await;
            transcripts.push([
                batch_sizes(&client, "a", 1, 1500).await,
                batch_sizes(&client, "a", 700, 1500 - 698).await,
                batch_sizes(&client, "b", middle_revision, 1200).await,
                batch_sizes(&client, "b", 1, 1200).await,
                batch_sizes(&client, "c", middle_revision + 1, 2400).await,
            ]);
        }
        assert_eq!(transcripts[1], transcripts[0], "left: ours, right: etcd");
        assert_eq!(transcripts[0][0], [1000, 500]);
    })
    .await;
}

/// gRPC clients reject responses over 4 MiB by default. Only etcd's own client library raises that
/// limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_catch_up_batches_fit_the_default_grpc_limit() {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, async {
        let member = Member::start(Binary::MetaStore).await;
        let mut client = member.client();
        put_all(&client, (0..60).map(|key| format!("a{key}")), 200_000).await;
        client.watch = pb::watch_client::WatchClient::new(client.channel.clone())
            .max_decoding_message_size(4 << 20);
        let counts = batch_sizes(&client, "a", 1, 60).await;
        assert!(counts.len() >= 3, "{counts:?}");
        assert!(counts[0] >= 15, "{counts:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_initial_term_matches_etcd() {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, async {
        for binary in [Binary::Etcd, binaries::server_under_test()] {
            let member = Member::start(binary).await;
            let status = member.client().status().await.unwrap();
            let header = status.header.unwrap();
            assert_eq!((header.raft_term, status.raft_term), (2, 2), "{binary:?}");
        }
        let cluster = Cluster::start(binaries::server_under_test(), 3).await;
        let (_, term) = cluster.leader_except(None).await;
        assert!(term >= 2, "a three-member cluster started at term {term}");
    })
    .await;
}
