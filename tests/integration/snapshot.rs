//! Backup, restore, and offline migration from etcd to MetaStore and back, using real etcd and its
//! tools. HashKV proves that nothing was lost: it covers every revision, key, value and lease ID.

#![allow(missing_docs, clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::tool;
use metastore_tests::{Binary, Client, Member, MemberBuilder};
use tempfile::TempDir;

mod contents;
mod data_directory;
mod forks;
mod from_etcd;
mod memory;
mod offline;
mod older_etcd;
mod recover;
mod stream;
mod users;

const TEST_TIMEOUT: Duration = Duration::from_secs(180);
const ENGINES: [&str; 2] = ["rocksdb", "memory"];

async fn with_test_timeout(test: impl Future<Output = ()>) {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, test).await;
}

struct Output {
    success: bool,
    stdout: String,
    stderr: String,
}

impl Output {
    fn combined(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

fn try_run(binary: &Path, arguments: &[&str]) -> Output {
    let output = Command::new(binary).args(arguments).output().unwrap();
    Output {
        success: output.status.success(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

fn run(binary: &Path, arguments: &[&str]) -> String {
    let output = try_run(binary, arguments);
    assert!(
        output.success,
        "{} {arguments:?} failed:\n{}",
        binary.display(),
        output.combined()
    );
    output.stdout
}

fn run_json(binary: &Path, arguments: &[&str]) -> serde_json::Value {
    serde_json::from_str(&run(binary, arguments)).unwrap()
}

fn to_str(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}

struct TestDir {
    dir: TempDir,
}

impl TestDir {
    fn new() -> Self {
        let dir = tempfile::Builder::new()
            .prefix("metastore-snapshot-")
            .tempdir()
            .unwrap();
        Self { dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

fn metastoreutl() -> PathBuf {
    Binary::MetaStore.path().with_file_name("metastoreutl")
}

async fn start_metastore(engine: &str) -> Member {
    MemberBuilder::new(Binary::MetaStore)
        .flag(format!("--engine={engine}"))
        .start()
        .await
}

fn save(member: &Member, file: &Path) {
    let endpoints = format!("--endpoints={}", member.endpoint());
    run(
        &tool("etcdctl"),
        &[&endpoints, "snapshot", "save", to_str(file)],
    );
}

/// Writes the test data and saves a snapshot in `dir`. Returns the file and a summary of its
/// contents.
async fn fill_and_save(member: &Member, dir: &TestDir) -> (PathBuf, StoreSummary) {
    contents::fill(&member.client()).await;
    let summary = StoreSummary::fetch(&member.client()).await;
    let file = dir.path("snapshot.db");
    save(member, &file);
    (file, summary)
}

/// Runs `snapshot restore` with etcdutl or metastoreutl, for the single-member cluster that
/// `builder` describes.
fn restore(binary: &Path, file: &Path, builder: &MemberBuilder, dir: &Path, extra_flags: &[&str]) {
    let name = builder.member_name();
    let peer_url = builder.peer_url();
    let mut arguments = vec![
        "snapshot".to_owned(),
        "restore".to_owned(),
        to_str(file).to_owned(),
        format!("--name={name}"),
        format!("--initial-cluster={name}={peer_url}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
        "--initial-cluster-token=restored".to_owned(),
        format!("--data-dir={}", to_str(dir)),
    ];
    arguments.extend(extra_flags.iter().map(|argument| (*argument).to_owned()));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    run(binary, &arguments);
}

/// Restores a snapshot with the server's own tool into a new directory next to `file`, and starts a
/// member on it.
async fn start_restored(binary: Binary, file: &Path, restore_flags: &[&str]) -> Member {
    let utility = if binary == Binary::Etcd {
        tool("etcdutl")
    } else {
        metastoreutl()
    };
    let builder = MemberBuilder::new(binary);
    let data_dir = file.with_file_name(format!("restored-{}", rand::random::<u32>()));
    restore(&utility, file, &builder, &data_dir, restore_flags);
    builder.data_dir(&data_dir).start().await
}

/// A summary of a store's contents, for comparison.
#[derive(Debug, PartialEq)]
struct StoreSummary {
    hash: u32,
    revision: i64,
    compact_revision: i64,
    leases: Vec<(i64, i64, Vec<Vec<u8>>)>,
}

impl StoreSummary {
    async fn fetch(client: &Client) -> Self {
        // HashKV is local, so first make the member catch up with a linearizable read.
        client.get("anything").await.unwrap();
        let hash = client.hash_kv(0).await.unwrap();

        let mut lease_client = client.lease.clone();
        let ids = lease_client
            .lease_leases(pb::LeaseLeasesRequest {})
            .await
            .unwrap()
            .into_inner();
        let mut leases = Vec::new();
        for lease in ids.leases {
            let response = lease_client
                .lease_time_to_live(pb::LeaseTimeToLiveRequest {
                    id: lease.id,
                    keys: true,
                })
                .await
                .unwrap()
                .into_inner();
            let mut keys: Vec<Vec<u8>> = response.keys.iter().map(|key| key.to_vec()).collect();
            keys.sort();
            leases.push((lease.id, response.granted_ttl, keys));
        }
        leases.sort();

        Self {
            hash: hash.hash,
            revision: hash.hash_revision,
            compact_revision: hash.compact_revision,
            leases,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn etcd_starts_from_our_snapshot_with_equal_data() {
    with_test_timeout(async {
        for engine in ENGINES {
            let dir = TestDir::new();
            let ours = start_metastore(engine).await;
            let (file, expected) = fill_and_save(&ours, &dir).await;

            let status = run_json(
                &tool("etcdutl"),
                &["snapshot", "status", to_str(&file), "-w", "json"],
            );
            assert_eq!(status["revision"], expected.revision, "{engine}: {status}");
            assert_eq!(status["version"], "3.7.0", "{engine}: {status}");

            let etcd = start_restored(Binary::Etcd, &file, &[]).await;
            assert_eq!(
                StoreSummary::fetch(&etcd.client()).await,
                expected,
                "{engine}"
            );
            etcd.client().put("after", "restore").await.unwrap();
            ours.assert_log_is_clean();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn backup_example_script_succeeds() {
    with_test_timeout(async {
        let dir = TestDir::new();
        let ours = start_metastore("rocksdb").await;
        ours.client().put("greeting", "hello").await.unwrap();

        std::fs::write(dir.path("backup.db"), "a real backup").unwrap();

        let bin_dir = metastoreutl().parent().unwrap().to_owned();
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/backup.sh");
        let output = Command::new("bash")
            .arg(&example)
            .env("ETCDCTL_ENDPOINTS", ours.endpoint())
            .env(
                "PATH",
                format!("{}:{}", bin_dir.display(), std::env::var("PATH").unwrap()),
            )
            .current_dir(dir.dir.path())
            .output()
            .unwrap();

        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success(),
            "{stdout}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        assert!(
            dir.path("restored.metastore/member/identity.json")
                .is_file()
        );

        assert_eq!(
            std::fs::read(dir.path("backup.db")).unwrap(),
            b"a real backup"
        );

        std::os::unix::fs::symlink(metastoreutl(), dir.path("etcdutl")).unwrap();
        let mut etcdutl = Command::new(dir.path("etcdutl"));
        etcdutl
            .args(["snapshot", "restore", "example.db"])
            .current_dir(dir.dir.path());
        let output = etcdutl.output().unwrap();
        assert!(
            dir.path("default.etcd/member/identity.json").is_file(),
            "{output:?}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn an_empty_store_can_be_saved_and_restored() {
    with_test_timeout(async {
        for engine in ENGINES {
            let dir = TestDir::new();
            let ours = start_metastore(engine).await;
            let expected = StoreSummary::fetch(&ours.client()).await;
            let file = dir.path("ours.db");
            save(&ours, &file);
            let etcd = start_restored(Binary::Etcd, &file, &[]).await;
            assert_eq!(
                StoreSummary::fetch(&etcd.client()).await,
                expected,
                "{engine}"
            );
        }
    })
    .await;
}
