//! The messages of Maintenance.Snapshot.

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::tool;
use metastore_tests::{Binary, Cluster, Member};
use std::time::Duration;

use super::{TestDir, contents, run_json, save, start_metastore, to_str, with_test_timeout};

const CHUNK_BYTES: usize = 32 * 1024;
const DIGEST_BYTES: usize = 32;

async fn messages(member: &Member) -> Vec<pb::SnapshotResponse> {
    let mut stream = member
        .client()
        .maintenance
        .snapshot(pb::SnapshotRequest {})
        .await
        .unwrap()
        .into_inner();
    let mut messages = Vec::new();
    while let Some(message) = stream.message().await.unwrap() {
        messages.push(message);
    }
    messages
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn snapshot_chunking_matches_etcd() {
    with_test_timeout(async {
        for member in [
            Member::start(Binary::Etcd).await,
            start_metastore("rocksdb").await,
        ] {
            contents::fill(&member.client()).await;
            let messages = messages(&member).await;
            let (digest, chunks) = messages.split_last().unwrap();
            let total_bytes: usize = chunks.iter().map(|message| message.blob.len()).sum();
            assert_eq!(total_bytes % 4096, 0);
            let mut sent_bytes = 0;
            for (number, message) in chunks.iter().enumerate() {
                sent_bytes += message.blob.len();
                let is_last = number + 1 == chunks.len();
                assert!(
                    is_last || message.blob.len() == CHUNK_BYTES,
                    "message {number}"
                );
                assert_eq!(message.remaining_bytes, (total_bytes - sent_bytes) as u64);
                assert_eq!(message.version, "3.7.0");
                assert!(message.header.is_none());
            }
            assert_eq!(digest.blob.len(), DIGEST_BYTES);
            assert_eq!(digest.remaining_bytes, 0);
            assert_eq!(digest.version, "3.7.0");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_member_serves_a_snapshot_without_a_quorum() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let revision = cluster.members[0].client().put("a", "b").await.unwrap();
        let dir = TestDir::new();
        for member in &cluster.members {
            member
                .client()
                .wait_for_key("a", Duration::from_secs(20))
                .await;
        }
        cluster.members[1].kill();
        cluster.members[2].kill();
        let file = dir.path("no-quorum.db");
        save(&cluster.members[0], &file);
        let status = run_json(
            &tool("etcdutl"),
            &["snapshot", "status", to_str(&file), "-w", "json"],
        );
        assert_eq!(status["revision"], revision);
    })
    .await;
}
