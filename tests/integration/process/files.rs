//! What other software does to a member's files: clean-up jobs, copies and offline tools.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use metastore_tests::{Binary, Cluster, Member, MemberBuilder, binaries, eventually};

use super::self_healing::files;
use super::with_test_timeout;
use crate::support::{ensure, wait_for_log};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Matches what jobs that free disk space look for, in files and in directories.
const DISPOSABLE: &str = r"-type f \( -iname '*.log' -o -iname '*.log.*' -o -iname 'log*' \
    -o -iname '*.old*' -o -iname '*tmp' -o -iname '*.bak' -o -ipath './*log/*' -o -ipath './*logs/*' \)";

/// Runs a shell command in the member's data directory.
fn shell(member: &Member, script: &str) {
    let mut command = Command::new("sh");
    let output = command
        .args(["-c", script])
        .current_dir(member.data_dir())
        .output()
        .unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

fn metastoreutl(command: &str, data_dir: &Path) -> Output {
    Command::new(Binary::MetaStore.path().with_file_name("metastoreutl"))
        .arg(command)
        .arg(data_dir)
        .output()
        .unwrap()
}

async fn put_keys(member: &Member, numbers: std::ops::Range<usize>) {
    let client = member.client();
    for number in numbers {
        client.put(format!("key{number}"), "value").await.unwrap();
    }
}

async fn assert_has_keys(member: &Member, count: usize) {
    let client = member.client();
    for number in 0..count {
        let (pair, _) = client.get(format!("key{number}")).await.unwrap();
        assert!(pair.is_some(), "key{number} is lost");
    }
}

/// The inode, modification time and checksum of every file.
fn describe_files(directory: &Path) -> BTreeMap<PathBuf, (u64, i64, i64, u64)> {
    let describe = |path: PathBuf| {
        let file = path.metadata().unwrap();
        // The placeholder for etcd's database cannot be read.
        let checksum = BuildHasherDefault::<DefaultHasher>::new().hash_one(fs::read(&path).ok());
        (
            path,
            (file.ino(), file.mtime(), file.mtime_nsec(), checksum),
        )
    };
    files(directory, "").into_iter().map(describe).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clean_up_jobs_destroy_nothing() {
    with_test_timeout(async {
        let flags = ["--snapshot-count=25", "--snapshot-catchup-entries=5"];
        let mut cluster = Cluster::start_with(Binary::MetaStore, 3, &flags).await;
        let actions = [
            "-delete",
            "-exec truncate -s 0 {} +",
            r"-exec sh -c 'echo >$0' {} \;",
        ];

        put_keys(&cluster.members[0], 0..40).await;
        for (member, action) in cluster.members.iter().zip(actions) {
            // Temporary files only exist for a moment, so a job that checks their age skips them.
            // `find` fails if a file disappears under it.
            shell(
                member,
                &format!("find . {DISPOSABLE} ! -path '*tmp*' {action} || true"),
            );
        }
        put_keys(&cluster.members[0], 40..80).await;

        cluster.members.iter_mut().for_each(Member::kill);
        for (member, action) in cluster.members.iter().zip(actions) {
            shell(member, &format!("find . {DISPOSABLE} {action}"));
        }
        cluster.restart_all().await;
        for member in &cluster.members {
            assert_has_keys(member, 80).await;
            assert_eq!(member.metric("metastore_storage_repairs_total"), 0.0);
            member.assert_log_is_clean();
        }
    })
    .await;
}

/// Backups made with `cp --link` share inodes with the member's files. So do its own snapshots, and
/// on some file systems the link count does not show that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn obsolete_files_are_never_truncated() {
    with_test_timeout(async {
        let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=1"];
        let member = MemberBuilder::new(Binary::MetaStore)
            .flags(&flags)
            .start()
            .await;
        let client = member.client();
        let mut open_files = BTreeMap::new();
        let mut revision = 0;
        // Enough for a table file and a second segment of more than 4 MiB.
        for _ in 0..44 {
            let mut value = vec![0; 500_000];
            rand::fill(&mut value[..]);
            revision = client.put(format!("large{revision}"), value).await.unwrap();
            for path in files(member.data_dir(), "") {
                let Ok(file) = fs::File::open(&path) else {
                    continue;
                };
                let bytes = file.metadata().unwrap().len();
                if bytes > 4 << 20 {
                    open_files.insert(path, (bytes, file));
                }
            }
        }

        crate::support::delete(&client, "large", "largf").await;
        crate::support::compact(&client, revision + 1).await;
        put_keys(&member, 0..60).await;
        let mut defragment = Command::new(binaries::metastorectl());
        defragment.args([
            "--endpoints",
            &member.endpoint(),
            "--command-timeout=60s",
            "defrag",
        ]);
        assert!(defragment.output().unwrap().status.success());

        assert!(open_files.keys().any(|path| !path.exists()));
        for (path, (bytes, file)) in open_files {
            assert!(
                file.metadata().unwrap().len() >= bytes,
                "{} was truncated",
                path.display()
            );
        }
    })
    .await;
}

async fn wait_until_first_segment_is_replaced(member: &Member) {
    wait_for_log(member, &["a file of the Raft log was deleted"]).await;
    eventually("the lost segment is purged", TIMEOUT, || async {
        // The member closes the file once the purge is durable.
        let descriptors = fs::read_dir(format!("/proc/{}/fd", member.process_id().unwrap()));
        let targets = descriptors
            .unwrap()
            .flatten()
            .flat_map(|entry| fs::read_link(entry.path()));
        let targets: Vec<_> = targets.map(|target| target.display().to_string()).collect();
        ensure(
            !targets.iter().any(|target| target.contains("01.seg")),
            targets.join(" "),
        )
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_members_survive_the_loss_of_all_their_logs() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        put_keys(&cluster.members[0], 0..20).await;
        let scripts = [
            "rm member/raft/*.seg",
            "truncate -s 0 member/raft/*",
            "rm -r member/raft",
        ];
        for (member, script) in cluster.members.iter().zip(scripts) {
            shell(member, script);
        }
        put_keys(&cluster.members[0], 20..40).await;
        for member in &cluster.members {
            wait_until_first_segment_is_replaced(member).await;
            let output = metastoreutl("verify", member.data_dir());
            assert!(
                String::from_utf8_lossy(&output.stderr).contains("is locked"),
                "{output:?}"
            );
        }
        put_keys(&cluster.members[0], 40..60).await;

        cluster.members.iter_mut().for_each(Member::kill);
        cluster.restart_all().await;
        for member in &cluster.members {
            assert_has_keys(member, 60).await;
            member.assert_log_is_clean();
        }
    })
    .await;
}

/// The second script leaves the open file with a name, so only its contents show the replacement.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_member_survives_the_replacement_of_its_log_with_a_copy() {
    for script in [
        "for file in member/raft/*.seg; do cp $file copy && mv copy $file; done",
        "for file in member/raft/*.seg; do cp $file copy && ln $file kept && mv copy $file; done",
    ] {
        with_test_timeout(async {
            let mut member = Member::start(Binary::MetaStore).await;
            put_keys(&member, 0..10).await;
            shell(&member, script);
            put_keys(&member, 10..20).await;
            wait_until_first_segment_is_replaced(&member).await;
            put_keys(&member, 20..30).await;

            member.kill();
            member.restart().await;
            assert_has_keys(&member, 30).await;
            member.assert_log_is_clean();
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_single_member_survives_the_loss_of_its_log() {
    with_test_timeout(async {
        for engine in ["--engine=rocksdb", "--engine=memory"] {
            let mut member = MemberBuilder::new(Binary::MetaStore)
                .flag(engine)
                .start()
                .await;
            put_keys(&member, 0..20).await;
            shell(&member, "truncate -s 0 member/raft/*.seg");
            wait_until_first_segment_is_replaced(&member).await;

            member.kill();
            member.restart().await;
            assert_has_keys(&member, 20).await;
            member.assert_log_is_clean();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_exits_without_writing_to_a_directory_that_replaced_its_own() {
    with_test_timeout(async {
        let mut other = Member::start(Binary::MetaStore).await;
        other.terminate().await;

        for (name, removal, is_terminated) in [
            ("member", "mv member old", false),
            ("member", "mv member old", true),
            ("member", "rm -r member", false),
            ("member/raft", "mv member/raft old", false),
        ] {
            let mut member = Member::start(Binary::MetaStore).await;
            put_keys(&member, 0..20).await;
            let directory = member.data_dir().join(name);

            // Pause the member, so that it never finds the path empty.
            member.pause();
            let source = other.data_dir().join(name);
            shell(
                &member,
                &format!("{removal} && cp -a '{}' {name}", source.display()),
            );
            // A segment with another name looks like the loss of the member's own.
            shell(
                &member,
                "mv member/raft/*01.seg member/raft/0000000000000009.seg",
            );
            let before = describe_files(&directory);
            if is_terminated {
                member.signal(rustix::process::Signal::TERM);
            }
            member.resume();

            let status = member
                .wait_for_exit("its directory was replaced", TIMEOUT)
                .await;
            let log = member.log();
            let message = format!("{name} was moved, deleted or replaced");
            assert!(
                !status.success() && log.contains(&message),
                "{removal}: {log}"
            );
            assert_eq!(describe_files(&directory), before, "{removal}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits two minutes for the flush"]
async fn a_quiet_store_is_flushed() {
    metastore_tests::with_test_timeout(Duration::from_secs(300), async {
        let mut member = Member::start(Binary::MetaStore).await;
        put_keys(&member, 0..20).await;
        let store = member.data_dir().join("member/store");
        let manifest_bytes = || {
            files(&store, "MANIFEST")
                .pop()
                .unwrap()
                .metadata()
                .unwrap()
                .len()
        };
        let before = manifest_bytes();
        // A flush appends several records, and counts only once the last one is written.
        eventually("the store is flushed", Duration::from_secs(150), || async {
            let bytes = manifest_bytes();
            tokio::time::sleep(Duration::from_secs(10)).await;
            ensure(bytes > before && manifest_bytes() == bytes, bytes)
        })
        .await;

        member.kill();
        shell(&member, "rm -r member/raft");
        member.add_flag("--force-new-cluster");
        member.restart().await;
        assert_has_keys(&member, 20).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_only_commands_write_nothing() {
    with_test_timeout(async {
        for engine in ["--engine=rocksdb", "--engine=memory"] {
            let flags = [engine, "--snapshot-count=15"];
            let mut member = MemberBuilder::new(Binary::MetaStore)
                .flags(&flags)
                .start()
                .await;
            put_keys(&member, 0..20).await;
            let output = metastoreutl("verify", member.data_dir());
            assert!(
                String::from_utf8_lossy(&output.stderr).contains("is locked"),
                "{output:?}"
            );

            member.kill();
            // A member would restore this copy.
            shell(&member, "rm member/identity.json.copy");
            let before = describe_files(member.data_dir());
            for command in ["verify", "hashkv", "inspect"] {
                let output = metastoreutl(command, member.data_dir());
                assert!(output.status.success(), "{output:?}");
                assert_eq!(
                    describe_files(member.data_dir()),
                    before,
                    "{command} {engine}"
                );
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_as_root_warns_and_gives_no_file_away() {
    with_test_timeout(async {
        if !rustix::process::geteuid().is_root() {
            return metastore_tests::skip("changing the owner of files needs root");
        }
        let mut member = Member::start(Binary::MetaStore).await;
        member.terminate().await;
        assert!(!member.log().contains("running as root"));
        shell(
            &member,
            "chown -R 65534:65534 member && touch secret && ln secret member/link",
        );

        member.restart().await;
        put_keys(&member, 0..5).await;
        member.terminate().await;
        let command = format!(
            "chown -R 65534:65534 '{}/member'",
            member.data_dir().display()
        );
        assert_eq!(
            member.log().matches(&command).count(),
            1,
            "{}",
            member.log()
        );
        shell(&member, "find secret -user 0 | grep .");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_system_that_lacks_an_operation_is_rejected_at_startup() {
    with_test_timeout(async {
        for (calls, error, operation) in [
            ("?link,linkat", "EPERM", "hard links"),
            ("flock", "ENOLCK", "file locks"),
            ("fsync", "EINVAL", "syncing directories"),
            (
                "?rename,?renameat,renameat2",
                "ENOSYS",
                "renaming directories",
            ),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let builder = MemberBuilder::new(Binary::MetaStore).data_dir(directory.path());
            let output = Command::new("timeout")
                .arg("60")
                .arg(binaries::strace())
                .args([
                    "--follow-forks",
                    "--seccomp-bpf",
                    "--quiet=all",
                    "--output=/dev/null",
                ])
                .args([
                    format!("--trace={calls}"),
                    format!("--inject={calls}:error={error}"),
                ])
                .arg(Binary::MetaStore.path())
                .args(builder.command_line())
                .output()
                .unwrap();

            let log = String::from_utf8_lossy(&output.stderr);
            assert!(
                log.contains(&format!("does not support {operation}")),
                "{log}"
            );
            assert_eq!(
                fs::read_dir(directory.path().join("member"))
                    .unwrap()
                    .count(),
                0
            );
        }
    })
    .await;
}

/// Like `rsync -a` without `--delete`, and like a backup program that excludes sockets.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advice_for_a_repeated_copy_restores_all_keys() {
    with_test_timeout(async {
        let flags = ["--snapshot-count=15", "--snapshot-catchup-entries=1"];
        let mut member = MemberBuilder::new(Binary::MetaStore)
            .flags(&flags)
            .start()
            .await;
        for keys in [0..20, 20..60] {
            put_keys(&member, keys).await;
            member.terminate().await;
            shell(&member, "mkdir -p copy && tar -c member | tar -x -C copy");
            member.restart().await;
        }
        member.terminate().await;

        let copy = member
            .builder()
            .clone()
            .data_dir(&member.data_dir().join("copy"));
        let (_, log) = copy.clone().run_until_exit().await;
        let [older, newer] = &files(&member.data_dir().join("copy"), "marker-")[..] else {
            panic!("expected two markers");
        };
        assert!(
            log.contains(&format!("delete all markers except {}", newer.display())),
            "{log}"
        );

        fs::remove_file(older).unwrap();
        let member = copy.start().await;
        assert_has_keys(&member, 60).await;
        member.assert_log_is_clean();
    })
    .await;
}

/// The same job usually runs on the machines of all members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn housekeeping_stops_no_member() {
    with_test_timeout(async {
        for engine in ["--engine=rocksdb", "--engine=memory"] {
            let flags = [
                engine,
                "--snapshot-count=10",
                "--snapshot-catchup-entries=1",
            ];
            let mut member = MemberBuilder::new(Binary::MetaStore)
                .flags(&flags)
                .start()
                .await;
            let snapshots = member.data_dir().join("member/snapshot");

            shell(&member, "find . -empty -delete");
            put_keys(&member, 0..15).await;
            eventually("a snapshot is built", TIMEOUT, || async {
                let is_finished =
                    |marker: &PathBuf| !marker.to_string_lossy().contains("unfinished");
                ensure(
                    files(&snapshots, "COMPLETE").iter().any(is_finished),
                    "none",
                )
            })
            .await;

            member.terminate().await;
            shell(&member, "find . -type d -exec touch {}/.nobackup ';'");
            shell(&member, "rm member/snapshot/*/COMPLETE");
            member.restart().await;
            assert_has_keys(&member, 15).await;
            assert_eq!(member.metric("metastore_storage_corruptions_total"), 0.0);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_cannot_be_built_is_retried() {
    with_test_timeout(async {
        let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1"];
        let mut member = MemberBuilder::new(Binary::MetaStore)
            .flags(&flags)
            .start()
            .await;
        shell(&member, "rmdir member/snapshot && touch member/snapshot");
        put_keys(&member, 0..15).await;
        wait_for_log(&member, &["cannot build a snapshot"]).await;
        put_keys(&member, 15..20).await;

        shell(&member, "rm member/snapshot");
        let snapshots = member.data_dir().join("member/snapshot");
        eventually("a snapshot is built", TIMEOUT, || async {
            ensure(!files(&snapshots, "COMPLETE").is_empty(), "none")
        })
        .await;
        member.kill();
        member.restart().await;
        assert_has_keys(&member, 20).await;
    })
    .await;
}
