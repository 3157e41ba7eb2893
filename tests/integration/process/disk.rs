//! Data directories that are already in use, from another cluster, corrupted, read-only or full.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::{self, server_under_test};
use metastore_tests::prerequisites::{Namespaces, enter_namespaces};
use metastore_tests::{Binary, Client, Member, MemberBuilder, eventually};

use super::self_healing::files;
use super::with_test_timeout;
use crate::support::{retry, wait_for_rejected_put};

/// Asserts that the process failed with a message that names the problem, and did not panic.
fn assert_exit_error(status: std::process::ExitStatus, log: &str, words: &[&str]) {
    assert!(
        !status.success(),
        "the member exited successfully; log:\n{log}"
    );
    assert!(
        !log.contains("panicked at"),
        "the member panicked; log:\n{log}"
    );
    let lowercase_log = log.to_lowercase();
    assert!(
        words.iter().any(|word| lowercase_log.contains(word)),
        "none of {words:?} is in the member's log:\n{log}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_in_use_is_rejected() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        member.client().put("a", "1").await.unwrap();
        if server_under_test() == Binary::Etcd {
            return; // etcd waits for the lock instead.
        }
        let second = MemberBuilder::new(server_under_test()).data_dir(member.data_dir());
        let (status, log) = second.run_until_exit().await;
        assert_exit_error(status, &log, &["lock", "in use", "another process"]);
        member.client().put("a", "2").await.unwrap();
        member.assert_log_is_clean();
    })
    .await;
}

/// Returns which of `dir` and its entries are accessible to group or others.
fn non_private_paths(dir: &Path) -> Vec<(PathBuf, u32)> {
    let entries = std::fs::read_dir(dir).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    std::iter::once(dir.to_owned())
        .chain(paths)
        .map(|path| {
            let mode = path.metadata().unwrap().permissions().mode();
            (path, mode & 0o077)
        })
        .filter(|(_, mode)| *mode != 0)
        .collect()
}

/// The WAL contains client data and auth token prefixes, so it must be private even outside the
/// data directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_wal_directory_is_private() {
    with_test_timeout(async {
        let dir = tempfile::tempdir().unwrap();
        let wal_dir = dir.path().join("logs/member");
        let member = MemberBuilder::new(server_under_test())
            .flag(format!("--wal-dir={}", wal_dir.display()))
            .start()
            .await;
        member.client().put("a", "1").await.unwrap();
        assert_eq!(non_private_paths(&wal_dir), []);
        assert_eq!(non_private_paths(wal_dir.parent().unwrap()), []);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_from_another_cluster_stays_isolated() {
    with_test_timeout(async {
        let mut outsider = Member::start(server_under_test()).await;
        outsider.client().put("foreign", "1").await.unwrap();
        outsider.terminate().await;

        // Three members are configured; the first one's data directory belongs to another cluster.
        let first = MemberBuilder::new(server_under_test())
            .name("m0")
            .data_dir(outsider.data_dir());
        let second = MemberBuilder::new(server_under_test()).name("m1");
        let third = MemberBuilder::new(server_under_test()).name("m2");
        let peers = [&first, &second, &third]
            .map(MemberBuilder::initial_cluster_entry)
            .to_vec();
        let _first = first.initial_cluster(peers.clone()).spawn();
        let mut second = second.initial_cluster(peers.clone()).spawn();
        let mut third = third.initial_cluster(peers).spawn();
        second.ready().await;
        third.ready().await;
        let client = second.client();
        client.put("own", "1").await.unwrap();
        let (foreign, _) = client.get("foreign").await.unwrap();
        assert!(foreign.is_none(), "data from another cluster leaked in");
        let (own, _) = third.client().get("own").await.unwrap();
        assert!(own.is_some());
    })
    .await;
}

/// Returns the length of a segment without its preallocated zeros.
fn used_length(bytes: &[u8]) -> usize {
    bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |index| index + 1)
}

/// Corrupts every WAL file of a stopped member. The member must then either refuse to start or have
/// all its data.
async fn assert_log_damage_is_rejected_or_harmless(damage: fn(&Path)) {
    const WRITES: usize = 200;
    if server_under_test() == Binary::Etcd {
        return; // etcd continues with the intact part of its WAL, or hangs.
    }

    let mut member = Member::start(server_under_test()).await;
    let client = member.client();
    for number in 0..WRITES {
        client
            .put(format!("k{number}"), "v".repeat(100))
            .await
            .unwrap();
    }
    member.kill();

    let wal_files = files(&member.data_dir().join("member/raft"), "");
    assert!(!wal_files.is_empty());
    for file in wal_files {
        damage(&file);
    }

    member.respawn();
    let client = Client::new(&member.endpoint());
    let deadline =
        std::time::Instant::now() + metastore_tests::scaled_timeout(Duration::from_secs(20));
    loop {
        if let Some(status) = member.try_wait() {
            assert!(!status.success(), "{status}");
            let log = member.log();
            assert!(!log.contains("panicked at"), "the member panicked:\n{log}");
            assert!(
                log.contains("member/raft"),
                "the error omits the log path:\n{log}"
            );
            return;
        }
        if let Ok((_, revision)) = client.get("k0").await {
            assert!(
                revision > i64::try_from(WRITES).unwrap(),
                "serving revision {revision}, expected {}: acknowledged writes are lost",
                WRITES + 1
            );
            return;
        }
        assert!(
            std::time::Instant::now() < deadline,
            "the member neither serves nor exits"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_truncated_log_is_rejected_or_harmless() {
    with_test_timeout(assert_log_damage_is_rejected_or_harmless(|file| {
        let bytes = std::fs::read(file).unwrap();
        std::fs::write(file, &bytes[..used_length(&bytes) / 2]).unwrap();
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_log_is_rejected_or_harmless() {
    with_test_timeout(assert_log_damage_is_rejected_or_harmless(|file| {
        std::fs::write(file, b"").unwrap()
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_garbage_log_is_rejected_or_harmless() {
    with_test_timeout(assert_log_damage_is_rejected_or_harmless(|file| {
        let text = "this is not a log\n".repeat(10_000);
        std::fs::write(file, text).unwrap();
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_in_the_log_is_rejected_or_harmless() {
    with_test_timeout(assert_log_damage_is_rejected_or_harmless(|file| {
        let mut bytes = std::fs::read(file).unwrap();
        let used_bytes = used_length(&bytes);
        if used_bytes > 0 {
            bytes[used_bytes / 2] ^= 0x40;
        }
        std::fs::write(file, bytes).unwrap();
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_log_files_are_detected() {
    with_test_timeout(assert_log_damage_is_rejected_or_harmless(|file| {
        std::fs::remove_file(file).unwrap()
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unwritable_data_directory_is_rejected() {
    with_test_timeout(async {
        let under_dev_null =
            MemberBuilder::new(server_under_test()).data_dir(Path::new("/dev/null/data"));
        let (status, log) = under_dev_null.run_until_exit().await;
        assert_exit_error(status, &log, &["not a directory"]);

        let Some(mount) = SmallDisk::mount("ro,size=16m") else {
            return;
        };
        let read_only = MemberBuilder::new(server_under_test()).data_dir(&mount.dir().join("data"));
        let (status, log) = read_only.run_until_exit().await;
        assert_exit_error(status, &log, &["read-only file system"]);
    })
    .await;
}

/// A size-limited tmpfs.
pub(crate) struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// Returns `None` if the caller must return: see [`enter_namespaces`].
    pub(crate) fn mount(options: &str) -> Option<Self> {
        if !enter_namespaces(Namespaces::Mount) {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        let output = mount
            .args(["-t", "tmpfs", "-o", options, "tmpfs"])
            .arg(dir.path())
            .output();
        assert!(
            output.as_ref().is_ok_and(|output| output.status.success()),
            "{output:?}"
        );
        Some(Self(dir))
    }

    pub(crate) fn dir(&self) -> &Path {
        self.0.path()
    }

    fn remount(&self, options: &str) {
        let result = Command::new("mount")
            // In a user namespace, the current options include a user ID that is not valid there.
            .args(["--options-mode=ignore", "-o", &format!("remount,{options}")])
            .arg(self.dir())
            .status();
        assert!(
            result.is_ok_and(|status| status.success()),
            "remount with {options}"
        );
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, since the member may still have files open.
        let _ = Command::new("umount")
            .arg("--lazy")
            .arg(self.dir())
            .status();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_a_full_disk() {
    const VALUE_BYTES: usize = 200_000;
    const WRITES_MAX: usize = 4000;
    with_test_timeout(async {
        let Some(disk) = SmallDisk::mount("size=200m") else {
            return;
        };
        let builder = MemberBuilder::new(server_under_test()).data_dir(&disk.dir().join("data"));
        let mut member = builder.start().await;
        let client = Client::with_timeout(&member.endpoint(), Duration::from_secs(10));
        // Random, so that the store cannot compress it.
        let mut value = vec![0_u8; VALUE_BYTES];
        rand::fill(&mut value[..]);

        let mut acknowledged = 0;
        let failure = loop {
            assert!(acknowledged < WRITES_MAX, "the disk never became full");
            let key = format!("k{acknowledged:05}");
            match client.put(key, value.clone()).await {
                Ok(_) => acknowledged += 1,
                Err(error) => break error,
            }
        };
        eprintln!("full after {acknowledged} writes of {VALUE_BYTES} bytes: {failure}");
        if let Some(status) = member.try_wait() {
            let log = member.log();
            assert_exit_error(status, &log, &["no space left"]);
        }
        member.kill();

        disk.remount("size=800m");
        member.restart().await;
        let client = member.client();
        for number in 0..acknowledged {
            let (pair, _) = retry("a read succeeds", Duration::from_secs(10), || {
                client.get(format!("k{number:05}"))
            })
            .await;
            let pair = pair.unwrap_or_else(|| panic!("acknowledged write {number} is lost"));
            assert_eq!(pair.value.len(), VALUE_BYTES);
        }
        client.put("after", "1").await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_on_a_full_disk_restarts_deletes_and_compacts() {
    with_test_timeout(async {
        let Some(disk) = SmallDisk::mount("size=300m") else {
            return;
        };
        let data_dir = disk.dir().join("data");
        let mut member = MemberBuilder::new(Binary::MetaStore)
            .data_dir(&data_dir)
            .start()
            .await;
        for number in 0..20 {
            member
                .client()
                .put(format!("k{number}"), vec![b'x'; 500_000])
                .await
                .unwrap();
        }
        let filler_path = disk.dir().join("other");
        let mut filler = std::fs::File::create(&filler_path).unwrap();
        let mut fill = |bytes| std::io::copy(&mut std::io::repeat(0).take(bytes), &mut filler);
        fill(u64::MAX).unwrap_err();
        let defragment = pb::DefragmentRequest::default();
        member
            .client()
            .maintenance
            .defragment(defragment)
            .await
            .unwrap_err();
        let timeout = Duration::from_secs(10);
        wait_for_rejected_put(&member.client(), "space exceeded", timeout).await;
        member.kill();
        member.restart().await;

        // When the disk is nearly full, the member rejects puts, so that clients cannot use up the
        // remaining space.
        fill(30 << 20).unwrap();
        let mut client = member.client();
        wait_for_rejected_put(&client, "space exceeded", timeout).await;
        let delete_all = pb::DeleteRangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            prev_kv: false,
        };
        let response = client
            .kv
            .delete_range(delete_all)
            .await
            .unwrap()
            .into_inner();
        assert_eq!(response.deleted, 20);
        let revision = response.header.unwrap().revision;
        client
            .kv
            .compact(pb::CompactionRequest {
                revision,
                physical: true,
            })
            .await
            .unwrap();
        client
            .maintenance
            .defragment(pb::DefragmentRequest::default())
            .await
            .unwrap();

        filler.set_len(0).unwrap();
        eventually(
            "puts succeed and the disk reserve file is recreated",
            timeout,
            || async {
                client
                    .put("small", "1")
                    .await
                    .map_err(|status| status.to_string())?;
                data_dir
                    .join("member/reserve")
                    .metadata()
                    .map_err(|error| error.to_string())
            },
        )
        .await;
    })
    .await;
}

/// To copy the source cluster's users, a mirror downloads a snapshot of the whole source database.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirroring_users_does_not_fill_the_disk() {
    const SOURCE_BYTES: usize = 15_000_000;
    with_test_timeout(async {
        let Some(disk) = SmallDisk::mount("size=400m") else {
            return;
        };
        let source = Member::start(Binary::MetaStore).await;
        for number in 0..30 {
            let value = vec![b'x'; SOURCE_BYTES / 30];
            let put = source.client().put(format!("k{number}"), value).await;
            put.unwrap();
        }
        let member = MemberBuilder::new(Binary::MetaStore)
            .data_dir(&disk.dir().join("data"))
            .flag(format!("--mirror-endpoints={}", source.endpoint()));
        let member = member.start().await;
        let client = member.client();
        client.put("before", "1").await.unwrap();

        let filler_path = disk.dir().join("other");
        // Retry, since the free space may shrink: the member preallocates a reserve file in the
        // background.
        eventually(
            "the disk is nearly full",
            Duration::from_secs(30),
            || async {
                std::fs::write(&filler_path, []).unwrap();
                let free = rustix::fs::statvfs(disk.dir()).unwrap();
                let free = usize::try_from(free.f_bavail * free.f_frsize).unwrap();
                let filler = vec![0; free - SOURCE_BYTES * 3 / 2];
                std::fs::write(&filler_path, filler).map_err(|error| error.to_string())
            },
        )
        .await;
        let output = Command::new(binaries::metastorectl())
            .arg(format!("--endpoints={}", source.endpoint()))
            .args(["user", "add", "alice:apple"])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let timeout = Duration::from_secs(30);
        wait_for_rejected_put(&client, "larger volume", timeout).await;
        std::fs::remove_file(&filler_path).unwrap();
        retry("the mirror resumes", timeout, || client.put("key", "value")).await;
    })
    .await;
}
