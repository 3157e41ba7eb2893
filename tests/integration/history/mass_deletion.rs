//! One request that deletes many keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;

impl ArchiveFixture {
    /// Writes this many keys under `k/`, and compacts their history.
    async fn fill(&self, keys: usize, value_bytes: usize) {
        let put = |number: usize| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                key: format!("k/{number:07}").into(),
                value: vec![b'v'; value_bytes].into(),
                ..Default::default()
            })),
        };
        for first in (0..keys).step_by(100) {
            self.txn((first..first + 100).map(put)).await;
        }
        self.advance_and_compact().await;
    }

    /// Makes all later commands connect through a proxy. Returns a counter of the bytes that the
    /// member sends to them.
    async fn count_response_bytes(&mut self) -> Arc<AtomicUsize> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.flags = vec![format!("--endpoints={}", listener.local_addr().unwrap())];
        let member = self.member.endpoint().replace("http://", "");
        let bytes = Arc::new(AtomicUsize::new(0));
        let counter = bytes.clone();

        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (mut requests, mut to_client) = client.into_split();
                let member = TcpStream::connect(&member).await.unwrap();
                let (mut responses, mut to_member) = member.into_split();
                let counter = counter.clone();
                tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_member).await });
                tokio::spawn(async move {
                    let mut buffer = vec![0; 1 << 16];
                    while let Ok(count @ 1..) = responses.read(&mut buffer).await {
                        counter.fetch_add(count, Ordering::Relaxed);
                        let _ = to_client.write_all(&buffer[..count]).await;
                    }
                });
            }
        });
        bytes
    }
}

impl Archiver {
    fn peak_memory_bytes(&self) -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.0.id())).unwrap();
        let mut words = status.split_whitespace().skip_while(|it| *it != "VmHWM:");
        words.nth(1).unwrap().parse::<usize>().unwrap() << 10
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_does_not_make_the_member_send_all_deleted_values() {
    with_test_timeout(async {
        let mut setup = ArchiveFixture::new().await;
        setup.fill(2000, 10_000).await;
        setup.delete_prefix("k/").await;

        let bytes = setup.count_response_bytes().await;
        setup.assert_prints(&["incidents"], "deleted 2000 keys under k/");
        let bytes = bytes.load(Ordering::Relaxed);
        assert!((8 << 20..10 << 20).contains(&bytes), "{bytes}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_key_of_a_large_revision_is_read_from_the_archive() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.fill(1000, 10).await;
        let expected = setup.keys("k/").await;
        let _archiver = setup.start_archiver("archiver", &["--cache-bytes=0"]);
        setup.wait_for_archive(setup.revision().await).await;
        setup
            .wait_for_archive(setup.delete_prefix("k/").await)
            .await;
        let status = setup.wait_for_archive(setup.advance_and_compact().await);
        assert_eq!(status.await["gaps"], 0);

        let from = setup.source_flag();
        let log = setup.run(&["log", "prefix=k/", &from]);
        assert_eq!(log.lines().count(), expected.len());
        setup.run(&["export", &from, &setup.path("export.db")]);
        let restored = restore_metastore(&setup.path("export.db")).await;
        assert_eq!(keys_at(&restored.client(), "k/", 0).await, Keys::new());

        // Without the snapshot, the values can only come from the archived events.
        fs::remove_file(&setup.files("000001/snapshots")[0]).unwrap();
        setup.run(&["undo", "prefix=k/", &from, "--yes"]);
        assert_eq!(setup.keys("k/").await, expected);
    })
    .await;
}

/// `METASTORE_TEST_DELETED_KEYS=1000000` runs this at full size, which takes minutes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_archivers_memory_does_not_grow_with_the_deleted_keys() {
    with_test_timeout(async {
        let keys = std::env::var("METASTORE_TEST_DELETED_KEYS");
        let keys = keys.map_or(80_000, |keys| keys.parse().unwrap());
        let setup = ArchiveFixture::new().await;
        setup.fill(keys, 100).await;
        let archiver = setup.start_archiver("archiver", &["--cache-bytes=0"]);
        setup.wait_for_archive(setup.revision().await).await;
        let before = archiver.peak_memory_bytes();

        // In a debug build, the deletion can outlast the request timeout. It is applied anyway.
        let deletion = pb::DeleteRangeRequest {
            key: "k/".into(),
            range_end: "k0".into(),
            ..Default::default()
        };
        let _ = setup.client.kv.clone().delete_range(deletion).await;
        let put = || setup.client.put("after", "");
        let revision = support::retry("a put follows the deletion", TIMEOUT, put).await;
        assert_eq!(setup.keys("k/").await, Keys::new());
        wait_until("the deletion is archived", || {
            archiver.status()["revision"] == revision
        })
        .await;
        assert_eq!(setup.wait_for_archive(revision).await["gaps"], 0);

        // etcd sends the revision in one message, which the archiver has to hold.
        let is_etcd = server_under_test() == metastore_tests::Binary::Etcd;
        let limit = (24 << 20) + if is_etcd { keys * 200 } else { 0 };
        let growth = archiver.peak_memory_bytes() - before;
        eprintln!("{keys} keys: the peak memory grew from {before} by {growth} bytes");
        assert!(growth < limit);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn previous_values_are_read_within_the_members_limit_of_operations() {
    with_test_timeout(async {
        let member = MemberBuilder::new(server_under_test()).flags(&["--max-txn-ops=3"]);
        let setup = ArchiveFixture::with_member(member.start().await);
        // The deletion of leased keys is no incident, but only the previous values show the lease.
        let lease = setup.grant(600).await;
        for number in 0..20 {
            setup
                .put_with_lease(&format!("k/{number}"), "", lease)
                .await;
        }
        setup.advance_and_compact().await;
        setup.delete_prefix("k/").await;
        let [_, notes] = setup.run_with_status("incidents", 0);
        assert_contains(&notes, "no incidents found");
    })
    .await;
}
