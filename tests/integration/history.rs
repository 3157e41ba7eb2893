//! `metastore-history` against real members. `METASTORE_TEST_SUBJECT=etcd` runs these tests with
//! etcd, and `METASTORE_TEST_S3=PATH/versitygw` with S3 instead of a directory. `make e2e
//! SUITE=undo` does both.

#![allow(missing_docs, clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::{metastorectl, server_under_test};
use metastore_tests::client::{decode, revision};
use metastore_tests::member::free_port;
use metastore_tests::{Client, Member, MemberBuilder, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{self, KillOnDrop};

mod archiver;
mod export;
mod incidents;
mod lines;
mod mass_deletion;
mod previous;
mod show;
mod undo;

/// Timeout for one archiver operation. A debug build can need minutes for a snapshot of 200 MB.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Two keys in the format of age-keygen.
const AGE_KEYS: [&str; 2] = [
    "AGE-SECRET-KEY-1ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYGSUZRZYL",
    "AGE-SECRET-KEY-1YG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3Q0KAHAN",
];

/// The Namespace `shop` in protobuf, deflated and framed in the storage format of Kubernetes 1.38.
const COMPRESSED_NAMESPACE: &[u8] = b"\
    \x00\x6b\x38\x73\x01\xaa\x06\x85\xff\x22\xcb\xb6\x28\x66\xe0\xe2\xe7\x62\x2a\x33\x14\
    \xe2\xf4\x4b\xcc\x4d\x2d\x2e\x48\x4c\x4e\x15\xe2\xe6\xe2\xe4\x62\x29\xce\xc8\x2f\xd0\x62\x2c\x05\x00";
const ENCRYPTED: &str = "k8s:enc:aescbc:v1:key:text";

async fn with_test_timeout(test: impl Future<Output = ()>) {
    metastore_tests::with_test_timeout(
        Duration::from_secs(360) * u32::try_from(metastore_tests::iteration_multiplier()).unwrap(),
        test,
    )
    .await;
}

async fn wait_until(reason: &str, condition: impl Fn() -> bool) {
    eventually(reason, TIMEOUT, || async {
        condition().then_some(()).ok_or(String::new())
    })
    .await;
}

/// A member, a bucket, and a directory for other files.
pub struct ArchiveFixture {
    pub member: Member,
    client: Client,
    directory: TempDir,
    /// The binary and the address of the S3 server.
    s3: Option<(PathBuf, String)>,
    s3_process: Option<KillOnDrop>,
    /// Flags passed to every command.
    flags: Vec<String>,
}

impl ArchiveFixture {
    async fn new() -> Self {
        Self::with_member(MemberBuilder::new(server_under_test()).start().await)
    }

    pub fn with_member(member: Member) -> Self {
        let s3 = std::env::var_os("METASTORE_TEST_S3")
            .map(|binary| (binary.into(), format!("127.0.0.1:{}", free_port())));
        let directory = tempfile::tempdir().unwrap();
        let mut setup = Self {
            client: member.client(),
            member,
            directory,
            s3,
            s3_process: None,
            flags: Vec::new(),
        };
        fs::create_dir_all(setup.path("disconnected/bucket")).unwrap();
        setup.reconnect_bucket();
        setup
    }

    fn path(&self, name: &str) -> String {
        self.directory
            .path()
            .join(name)
            .to_str()
            .unwrap()
            .to_owned()
    }

    fn location(&self) -> String {
        if self.s3.is_some() {
            "s3://bucket/history".to_owned()
        } else {
            self.path("buckets/bucket/history")
        }
    }

    fn source_flag(&self) -> String {
        format!("--from={}", self.location())
    }

    /// Returns the files in a directory of the archive, sorted by name.
    fn files(&self, directory: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.path(&format!("buckets/bucket/history/{directory}")))
            .into_iter()
            .flatten();
        let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        // Skip incomplete uploads, whose names end in `#` and a number.
        files.retain(|file| !file.to_string_lossy().contains('#'));
        files.sort();
        files
    }

    fn disconnect_bucket(&mut self) {
        self.s3_process = None;
        fs::rename(self.path("buckets"), self.path("disconnected")).unwrap();
        // Put a regular file in place of the directory, so that uploads fail. Retry, because an
        // archiver may recreate the directory concurrently.
        while fs::write(self.path("buckets"), "").is_err() {
            let _ = fs::remove_dir_all(self.path("buckets"));
        }
    }

    fn reconnect_bucket(&mut self) {
        let _ = fs::remove_file(self.path("buckets"));
        while fs::rename(self.path("disconnected"), self.path("buckets")).is_err() {
            let _ = fs::remove_dir_all(self.path("buckets"));
        }
        if let Some((binary, address)) = &self.s3 {
            let mut command = Command::new(binary);
            command.args(["--quiet", "--access=access", "--secret=secret-secret"]);
            command.args(["--port", address, "posix", &self.path("buckets")]);
            self.s3_process = Some(KillOnDrop(command.stdout(Stdio::null()).spawn().unwrap()));
        }
    }

    /// Makes all later commands use one of [`AGE_KEYS`].
    fn use_age_key(&mut self, key_index: usize) {
        fs::write(self.path("age.key"), AGE_KEYS[key_index]).unwrap();
        self.flags = vec![format!("--age-key-file={}", self.path("age.key"))];
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(metastorectl().with_file_name("metastore-history"));
        command
            .args(arguments)
            .args(&self.flags)
            .env("ETCDCTL_ENDPOINTS", self.member.endpoint());
        command.env("XDG_STATE_HOME", self.directory.path());
        if let Some((_, address)) = &self.s3 {
            command.envs([
                ("AWS_ACCESS_KEY_ID", "access"),
                ("AWS_SECRET_ACCESS_KEY", "secret-secret"),
                ("AWS_REGION", "us-east-1"),
            ]);
            command.env("AWS_ENDPOINT", format!("http://{address}"));
        }
        command
    }

    /// Runs `metastore-history`. Returns stdout on success, or stdout and stderr on failure.
    fn try_run(&self, arguments: &[&str]) -> Result<String, String> {
        run_command(&mut self.command(arguments))
    }

    #[track_caller]
    fn run(&self, arguments: &[&str]) -> String {
        self.try_run(arguments)
            .unwrap_or_else(|output| panic!("{arguments:?} failed:\n{output}"))
    }

    /// Asserts that a command succeeds and prints `text`.
    #[track_caller]
    fn assert_prints(&self, arguments: &[&str], text: &str) {
        assert_contains(&self.run(arguments), text);
    }

    /// Asserts that a command fails with this message.
    #[track_caller]
    fn assert_fails(&self, arguments: &[&str], text: &str) {
        assert_contains(
            &self.try_run(arguments).expect_err("the command must fail"),
            text,
        );
    }

    /// Runs a command, whose arguments are separated by spaces, and asserts its exit status.
    /// Returns stdout and stderr.
    #[track_caller]
    fn run_with_status(&self, arguments: &str, status: i32) -> [String; 2] {
        let mut command = self.command(&arguments.split(' ').collect::<Vec<_>>());
        let output = tokio::task::block_in_place(|| command.output()).unwrap();
        let texts = [output.stdout, output.stderr]
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert_eq!(
            output.status.code(),
            Some(status),
            "{arguments}: {}",
            texts.concat()
        );
        texts
    }

    /// Uses bash to run the revert command printed in the `output` of an undo.
    #[track_caller]
    fn revert(&self, output: &str) {
        let prefix = "to revert it, run: metastore-history ";
        let arguments = output
            .lines()
            .find_map(|line| line.strip_prefix(prefix))
            .unwrap();
        let template = self.command(&[]);
        let variables = template
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?)));
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("$0 {arguments} --yes")])
            .arg(template.get_program());
        run_command(bash.envs(variables)).unwrap();
    }

    #[track_caller]
    fn ctl(&self, arguments: &[&str]) {
        ctl(&self.member, arguments);
    }

    /// Starts an archiver. Archivers with the same name share a spool directory.
    pub fn start_archiver(&self, name: &str, flags: &[&str]) -> Archiver {
        let address = format!("127.0.0.1:{}", free_port());
        let log = self.path(&format!("{name}.log"));
        let mut command = self.command(&["archive", "--interval=100ms"]);
        command.args(["--to", &self.location(), "--listen", &address]);
        command.args(["--spool-dir", &self.path(name)]).args(flags);
        command.stderr(
            File::options()
                .create(true)
                .append(true)
                .open(&log)
                .unwrap(),
        );
        Archiver {
            process: KillOnDrop(command.spawn().unwrap()),
            address,
            log,
        }
    }

    fn status(&self) -> Result<Value, String> {
        Ok(
            serde_json::from_str(&self.try_run(&["status", &self.source_flag(), "-w", "json"])?)
                .unwrap(),
        )
    }

    /// Waits until the newest timeline (a gap-free part of the archive) has a snapshot and ends
    /// with this revision. Returns the archive's status.
    pub async fn wait_for_archive(&self, revision: i64) -> Value {
        eventually(
            &format!("revision {revision} is archived"),
            TIMEOUT,
            || async {
                let status = self.status()?;
                let newest = status["timelines"].as_array().unwrap().last().unwrap();
                if newest["revision"] == revision && newest["snapshots"] != 0 {
                    Ok(status)
                } else {
                    Err(status.to_string())
                }
            },
        )
        .await
    }

    pub async fn put(&self, key: &str, value: &str) -> i64 {
        self.put_with_lease(key, value, 0).await
    }

    async fn put_with_lease(&self, key: &str, value: &str, lease: i64) -> i64 {
        let request = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            lease,
            ..Default::default()
        };
        revision(
            self.client
                .kv
                .clone()
                .put(request)
                .await
                .unwrap()
                .into_inner()
                .header,
        )
    }

    async fn txn(&self, success: impl IntoIterator<Item = pb::RequestOp>) {
        let request = pb::TxnRequest {
            success: success.into_iter().collect(),
            ..Default::default()
        };
        self.client.kv.clone().txn(request).await.unwrap();
    }

    async fn grant(&self, ttl: i64) -> i64 {
        support::grant(&self.client, 0, ttl).await.id
    }

    async fn revoke(&self, id: i64) {
        support::revoke(&self.client, id).await;
    }

    pub async fn delete_prefix(&self, prefix: &str) -> i64 {
        let key = prefix.to_owned().into();
        let range_end = metastore_revision_model::prefix_end(prefix.as_bytes());
        let request = pb::DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        };
        revision(
            self.client
                .kv
                .clone()
                .delete_range(request)
                .await
                .unwrap()
                .into_inner()
                .header,
        )
    }

    /// Writes a Kubernetes object as JSON. Its UID defaults to `path`, and its kind is the singular
    /// resource name, such as `secret`.
    async fn store(&self, path: &str, mut object: Value) -> i64 {
        let resource = path.split('/').find(|part| !part.contains('.')).unwrap();
        object["kind"] = json!(resource.trim_end_matches('s'));
        object["metadata"]["name"] = json!(path.rsplit('/').next());
        if object["metadata"]["uid"].is_null() {
            object["metadata"]["uid"] = json!(path);
        }
        self.put(&format!("/registry/{path}"), &object.to_string())
            .await
    }

    /// Deletes the Kubernetes objects whose path starts with `path`.
    async fn remove(&self, path: &str) -> i64 {
        self.delete_prefix(&format!("/registry/{path}")).await
    }

    async fn revision(&self) -> i64 {
        self.client.get("any").await.unwrap().1
    }

    async fn compact(&self, revision: i64) {
        support::compact(&self.client, revision).await;
    }

    /// Writes one more revision, and compacts at that revision.
    pub async fn advance_and_compact(&self) -> i64 {
        let revision = self.put("clock", "tick").await;
        self.compact(revision).await;
        revision
    }

    pub async fn keys(&self, prefix: &str) -> Keys {
        keys_at(&self.client, prefix, 0).await
    }
}

fn terminating(mut object: Value) -> Value {
    object["metadata"]["deletionTimestamp"] = json!("2026-12-20T12:03:17Z");
    object
}

/// Returns an object whose controller is the object at `path`.
fn owned_by(path: &str) -> Value {
    let kind = if path.starts_with("pods/") {
        "Pod"
    } else {
        "Other"
    };
    let name = path.rsplit('/').next();
    let owner = json!({"kind": kind, "name": name, "uid": path, "controller": true});
    json!({"metadata": {"ownerReferences": [owner]}})
}

/// The value and the lease of each key.
pub type Keys = BTreeMap<String, (String, i64)>;

async fn keys_at(client: &Client, prefix: &str, revision: i64) -> Keys {
    let key = prefix.to_owned().into();
    let range_end = metastore_revision_model::prefix_end(prefix.as_bytes());
    let request = pb::RangeRequest {
        key,
        range_end,
        revision,
        ..Default::default()
    };
    let response = client.kv.clone().range(request).await.unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    response
        .into_inner()
        .kvs
        .iter()
        .map(decode)
        .map(|pair| (text(&pair.key), (text(&pair.value), pair.lease)))
        .collect()
}

#[track_caller]
fn ctl(member: &Member, arguments: &[&str]) {
    let flags = ["--endpoints", &member.endpoint(), "--command-timeout=60s"];
    run_command(Command::new(metastorectl()).args(flags).args(arguments)).unwrap();
}

fn metastoreutl() -> PathBuf {
    metastorectl().with_file_name("metastoreutl")
}

fn run_command(command: &mut Command) -> Result<String, String> {
    let output = tokio::task::block_in_place(|| command.stdin(Stdio::null()).output()).unwrap();
    let [stdout, stderr] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if output.status.success() {
        Ok(stdout)
    } else {
        Err(stdout + &stderr)
    }
}

#[track_caller]
fn assert_contains(output: &str, text: &str) {
    assert!(output.contains(text), "{text:?} is not in:\n{output}");
}

/// Restores a snapshot file with metastoreutl or etcdutl, and starts a member on it.
async fn restore_and_start(utility: &Path, file: &str, builder: MemberBuilder) -> Member {
    let name = builder.member_name();
    let peer_url = builder.peer_url();
    let data_dir = format!("{file}.{}", rand::random::<u32>());
    let mut command = Command::new(utility);
    command.args([
        "snapshot",
        "restore",
        file,
        "--data-dir",
        &data_dir,
        "--name",
        name,
    ]);
    command.args(["--initial-advertise-peer-urls", &peer_url]);
    command.arg(format!("--initial-cluster={name}={peer_url}"));
    command.arg("--initial-cluster-token=metastore-tests");
    run_command(&mut command).unwrap();
    builder.data_dir(Path::new(&data_dir)).start().await
}

async fn restore_metastore(file: &str) -> Member {
    let builder = MemberBuilder::new(metastore_tests::Binary::MetaStore);
    restore_and_start(&metastoreutl(), file, builder).await
}

/// A running archiver. If the test fails, its log is shown.
pub struct Archiver {
    process: KillOnDrop,
    address: String,
    log: String,
}

impl Archiver {
    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    async fn wait_for_log(&self, text: &str) {
        eventually(&format!("the archiver logs {text:?}"), TIMEOUT, || async {
            self.log()
                .contains(text)
                .then_some(())
                .ok_or_else(|| self.log())
        })
        .await;
    }

    fn signal(&self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(&self.process.0), signal)
            .unwrap();
    }

    fn stop(mut self) {
        self.signal(rustix::process::Signal::TERM);
        assert!(self.process.0.wait().unwrap().success() && !self.log().contains("panicked"));
    }

    fn status(&self) -> Value {
        serde_json::from_str(&metastore_tests::http::get(&self.address, "/status").text()).unwrap()
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "--- {}\n{}",
                self.log,
                fs::read_to_string(&self.log).unwrap_or_default()
            );
        }
    }
}
