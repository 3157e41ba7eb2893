//! Large values on the smallest supported volume, with the quota that the operator would set.

use std::time::Duration;

use bytes::Bytes;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::{Binary, Client, Member, MemberBuilder, scaled_timeout};
use tonic::Status;

use super::disk::SmallDisk;
use crate::support::{compact, delete, retry, start_watch, wait_for_log, wait_for_rejected_put};

const VOLUME_BYTES: u64 = 1 << 30;
const TIMEOUT: Duration = Duration::from_secs(60);

struct Writer {
    disk: SmallDisk,
    member: Member,
    client: Client,
    /// Random, so that it cannot be compressed.
    value: Bytes,
    free_bytes_min: u64,
}

impl Writer {
    async fn start() -> Option<Self> {
        let disk = SmallDisk::mount(&format!("size={VOLUME_BYTES}"))?;
        let member = MemberBuilder::new(Binary::MetaStore)
            .data_dir(&disk.dir().join("data"))
            .flag(format!("--quota-backend-bytes={}", VOLUME_BYTES / 5))
            .start()
            .await;
        let mut value = vec![0; 1_000_000];
        rand::fill(&mut value[..]);
        Some(Self {
            disk,
            client: Client::with_timeout(&member.endpoint(), scaled_timeout(TIMEOUT)),
            member,
            value: value.into(),
            free_bytes_min: VOLUME_BYTES,
        })
    }

    /// Overwrites `keys` keys in turn, and compacts after every 20 puts.
    async fn overwrite(&mut self, keys: u32, puts: u32) -> Result<(), Status> {
        for number in 1..=puts {
            let key = format!("key{}", number % keys);
            let revision = self.client.put(key, self.value.clone()).await?;
            if number % 20 == 0 {
                compact(&self.client, revision).await;
            }
            let disk = rustix::fs::statvfs(self.disk.dir()).unwrap();
            self.free_bytes_min = self.free_bytes_min.min(disk.f_bavail * disk.f_frsize);
        }
        Ok(())
    }

    fn assert_disk_was_never_full(&mut self) {
        println!("at least {} MiB were free", self.free_bytes_min >> 20);
        assert_eq!(self.member.try_wait(), None, "{}", self.member.log());
        assert!(
            self.free_bytes_min > VOLUME_BYTES / 10,
            "{}",
            self.free_bytes_min
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_raft_log_does_not_fill_a_small_volume() {
    let Some(mut writer) = Writer::start().await else {
        return;
    };
    writer.overwrite(1, 900).await.unwrap();
    writer.assert_disk_was_never_full();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_stalled_download_does_not_fill_a_small_volume() {
    // 70 % of the quota.
    const KEYS: u32 = 150;
    let Some(mut writer) = Writer::start().await else {
        return;
    };
    writer.overwrite(KEYS, KEYS).await.unwrap();

    let mut reader = writer.member.client();
    let download = reader
        .maintenance
        .snapshot(pb::SnapshotRequest::default())
        .await;
    let mut download = download.unwrap().into_inner();
    download.message().await.unwrap();
    if let Err(error) = writer.overwrite(KEYS, 700).await {
        assert_eq!(error.message(), "etcdserver: mvcc: database space exceeded");
    }
    drop(download);

    retry("the member accepts puts", TIMEOUT, || {
        writer.client.put("small", "1")
    })
    .await;
    writer.assert_disk_was_never_full();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_slow_watcher_does_not_keep_a_compaction_from_freeing_the_disk() {
    const KEYS: u32 = 150;
    /// Too little for puts.
    const FREE_BYTES: u64 = 80 << 20;
    let Some(mut writer) = Writer::start().await else {
        return;
    };
    writer.overwrite(KEYS, KEYS).await.unwrap();
    // Flush the store, so that its size no longer changes.
    writer.member.terminate().await;
    writer.member.restart().await;
    let client = writer.member.client();

    let create = pb::WatchCreateRequest {
        key: "key".into(),
        range_end: "kez".into(),
        prev_kv: true,
        fragment: true,
        ..Default::default()
    };
    let mut watch = start_watch(&writer.member.client(), create).await;
    let watcher = tokio::spawn(async move {
        let mut events = 0;
        while let Ok(Some(response)) = watch.message().await {
            events += response.events.len();
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        events
    });

    let disk = rustix::fs::statvfs(writer.disk.dir()).unwrap();
    let filler = std::fs::File::create(writer.disk.dir().join("filler")).unwrap();
    let bytes = disk.f_bavail * disk.f_frsize - FREE_BYTES;
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, bytes).unwrap();
    wait_for_rejected_put(
        &client,
        "etcdserver: mvcc: database space exceeded",
        TIMEOUT,
    )
    .await;

    delete(&client, "key", "kez").await;
    let (_, revision) = client.get("key").await.unwrap();
    compact(&client, revision).await;
    retry("the member accepts puts", TIMEOUT, || {
        client.put("small", "1")
    })
    .await;
    wait_for_log(&writer.member, &["still reading a compacted revision"]).await;
    assert!((1..KEYS as usize).contains(&watcher.await.unwrap()));
}
