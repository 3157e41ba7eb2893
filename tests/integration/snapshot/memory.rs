//! Snapshots are streamed, so memory use does not depend on their size.
//!
//! `METASTORE_SNAPSHOT_BYTES=1073741824` runs these tests with 1 GiB.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::tool;
use metastore_tests::{Binary, Client, Member, MemberBuilder};

use super::{
    StoreSummary, TestDir, metastoreutl, restore, save, start_metastore, to_str, with_test_timeout,
};
use crate::support::{start_with_flags, wait_for_log};

const SNAPSHOT_BYTES_DEFAULT: usize = 64 << 20;
const VALUE_BYTES: usize = 256 << 10;
/// Allowed memory growth during an export. Well below the store's size, so buffering the whole
/// snapshot fails the test.
const GROWTH_BYTES_MAX: u64 = 40 << 20;

/// Allowed peak memory of a process that imports or restores a snapshot.
const IMPORT_BYTES_MAX: u64 = 200 << 20;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the anonymous resident memory of a member, which excludes mapped files.
fn resident_bytes(member: &Member) -> u64 {
    process_resident_bytes(member.process_id().expect("the member is running"))
        .expect("the member is running")
}

/// Like [`resident_bytes`], by process ID. Returns `None` once the process has exited.
fn process_resident_bytes(id: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("RssAnon:"))?;
    let kibibytes: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kibibytes * 1024)
}

/// Samples the memory use of a process in the background.
struct MemorySampler {
    stop: Arc<AtomicBool>,
    sampler: std::thread::JoinHandle<u64>,
}

impl MemorySampler {
    fn start(process: u32) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let should_stop = Arc::clone(&stop);
        let sampler = std::thread::spawn(move || {
            let mut peak = 0;
            while !should_stop.load(Ordering::Relaxed)
                && let Some(bytes) = process_resident_bytes(process)
            {
                peak = peak.max(bytes);
                std::thread::sleep(SAMPLE_INTERVAL);
            }
            peak
        });
        Self { stop, sampler }
    }

    /// Stops sampling and returns the peak.
    fn finish(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.sampler.join().unwrap()
    }
}

fn snapshot_bytes() -> usize {
    std::env::var("METASTORE_SNAPSHOT_BYTES").map_or(SNAPSHOT_BYTES_DEFAULT, |text| {
        text.parse().expect("a number of bytes")
    })
}

async fn fill(client: &Client, bytes: usize) {
    let mut state = 1u64;
    for number in 0..bytes / VALUE_BYTES {
        // Use incompressible values.
        let value: Vec<u8> = std::iter::repeat_with(|| {
            state = state
                .wrapping_mul(6364136223846793005)
                .wrapping_add(1442695040888963407);
            (state >> 56) as u8
        })
        .take(VALUE_BYTES)
        .collect();
        client
            .put(format!("noise/{number:06}"), Bytes::from(value))
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_snapshot_uses_little_memory_and_does_not_block_writes() {
    with_test_timeout(async {
        let bytes = snapshot_bytes();
        let member = start_metastore("rocksdb").await;
        let client = member.client();
        fill(&client, bytes).await;

        let rss_before = resident_bytes(&member);
        let started = std::time::Instant::now();
        let mut stream =
            client.maintenance.clone().snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
        let mut received = 0;
        let mut messages = 0u64;
        let mut peak = rss_before;
        while let Some(message) = stream.message().await.unwrap() {
            received += message.blob.len();
            messages += 1;
            if messages.is_multiple_of(256) {
                peak = peak.max(resident_bytes(&member));
                client.put("meanwhile", "served").await.unwrap();
            }
        }

        peak = peak.max(resident_bytes(&member));
        let growth = peak - rss_before;
        println!(
            "snapshot of {received} bytes in {:?}: memory use grew by {growth} bytes from {rss_before}",
            started.elapsed()
        );

        assert!(received > bytes, "the snapshot contains all data");
        assert!(
            growth < GROWTH_BYTES_MAX,
            "the snapshot of {received} bytes took {growth} bytes of memory"
        );
    })
    .await;
}

/// Covers both the import of a directory restored by etcdutl, and `metastoreutl snapshot restore`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn importing_an_etcd_snapshot_uses_little_memory() {
    with_test_timeout(async {
        let bytes = snapshot_bytes();
        let dir = TestDir::new();
        let file = dir.path("etcd.db");
        let expected = {
            let etcd = start_with_flags(Binary::Etcd, &["--quota-backend-bytes=8589934592"]).await;
            fill(&etcd.client(), bytes).await;
            save(&etcd, &file);
            StoreSummary::fetch(&etcd.client()).await
        };
        assert!(file.metadata().unwrap().len() > bytes as u64);

        let builder = MemberBuilder::new(Binary::MetaStore);
        let data = dir.path("by-etcdutl");
        restore(&tool("etcdutl"), &file, &builder, &data, &[]);
        let started = std::time::Instant::now();
        let mut ours = builder.data_dir(&data).spawn();
        let sampler = MemorySampler::start(ours.process_id().expect("the member is running"));
        ours.ready().await;
        let duration = started.elapsed();
        let summary = StoreSummary::fetch(&ours.client()).await;
        let peak = sampler.finish();
        println!(
            "a member imported {bytes} bytes in {duration:?}, with a peak of {peak} bytes of memory"
        );
        assert_eq!(summary, expected);
        assert!(peak < IMPORT_BYTES_MAX, "the member took {peak} bytes of memory");
        drop(ours);

        let builder = MemberBuilder::new(Binary::MetaStore);
        let data = dir.path("by-metastoreutl");
        let peer = builder.peer_url();
        let started = std::time::Instant::now();
        let mut child = std::process::Command::new(metastoreutl())
            .args(["snapshot", "restore", to_str(&file)])
            .arg(format!("--data-dir={}", to_str(&data)))
            .arg("--name=default")
            .arg(format!("--initial-cluster=default={peer}"))
            .arg(format!("--initial-advertise-peer-urls={peer}"))
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap();
        let sampler = MemorySampler::start(child.id());
        let status = tokio::task::spawn_blocking(move || child.wait()).await.unwrap().unwrap();
        let duration = started.elapsed();
        let peak = sampler.finish();
        println!(
            "metastoreutl restored {bytes} bytes in {duration:?}, with a peak of {peak} bytes of memory"
        );
        assert!(status.success());
        assert!(peak < IMPORT_BYTES_MAX, "metastoreutl took {peak} bytes of memory");
        let ours = builder.data_dir(&data).start().await;
        assert_eq!(StoreSummary::fetch(&ours.client()).await, expected);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_stops_when_its_client_disconnects() {
    with_test_timeout(async {
        let member = start_metastore("rocksdb").await;
        let client = member.client();
        fill(&client, 16 << 20).await;
        let mut stream = client
            .maintenance
            .clone()
            .snapshot(pb::SnapshotRequest {})
            .await
            .unwrap()
            .into_inner();
        stream.message().await.unwrap().expect("a first message");
        drop(stream);
        wait_for_log(&member, &["the client disconnected before the"]).await;
        member.assert_log_is_clean();
    })
    .await;
}
