//! Runs the backup Jobs' commands against local object store servers.
//!
//! Run with `make e2e SUITE=object-stores`. `tests/tools/install-stores.sh` installs the servers:
//! versitygw for S3, which verifies signatures as AWS does, and Azurite for Azure. Google Cloud
//! Storage is not covered, because fake-gcs-server does not implement the upload API that we use.

#![allow(missing_docs)]
#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::server_under_test;
use metastore_tests::member::free_port;
use metastore_tests::{Client, Member, MemberBuilder, eventually};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

/// How long an object store may take to start.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Enough random data for a multipart upload with 10 MB parts.
const LARGE_VALUE_COUNT: usize = 14;
const LARGE_VALUE_BYTES: usize = 1_000_000;
/// The well-known account and key that Microsoft publishes for its emulators.
const AZURE_ACCOUNT: &str = "devstoreaccount1";
const AZURE_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

/// An object store or archiver process, killed on drop.
struct Server {
    process: Child,
    log: PathBuf,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}

impl Server {
    /// Starts an installed binary and waits until it accepts connections.
    async fn start(dir: &Path, port: u16, binary: &str, arguments: &[&str]) -> Self {
        let log = dir.join("server.log");
        let file = fs::File::create(&log).unwrap();
        let process = Command::new(install_dir().join(binary))
            .args(arguments)
            .current_dir(dir)
            .env("ROOT_ACCESS_KEY", "access")
            .env("ROOT_SECRET_KEY", "secret-secret")
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        let server = Self { process, log };
        eventually(&format!("{binary} is listening"), TIMEOUT, || async {
            let connected = tokio::net::TcpStream::connect(("127.0.0.1", port)).await;
            connected.map(drop).map_err(|error| error.to_string())
        })
        .await;
        server
    }
}

fn install_dir() -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/tools/install-stores.sh");
    let output = Command::new("bash").arg(script).output().unwrap();
    assert!(
        output.status.success(),
        "install-stores.sh failed: run it by hand"
    );
    let text = String::from_utf8(output.stdout).unwrap();
    PathBuf::from(text.lines().last().unwrap())
}

/// Input of a Job: a backup store, and the environment variables from its Secret.
struct Target {
    store: Value,
    secret: Vec<(&'static str, String)>,
}

/// A Job, run locally with the same binary and settings as in the operator's image.
struct LocalJob<'a> {
    target: &'a Target,
    dir: &'a Path,
    settings: Value,
}

impl LocalJob<'_> {
    /// Runs the Job and returns its termination message, as `Err` if it failed.
    fn run(&self, command: &str) -> Result<String, String> {
        let scratch = self.dir.join(format!("scratch-{command}"));
        fs::create_dir_all(&scratch).unwrap();
        let message = self.dir.join("message");
        let mut settings = self.settings.clone();
        settings["store"] = self.target.store.clone();
        settings["scratchDirectory"] = json!(scratch);
        let output = Command::new(env!("CARGO_BIN_EXE_metastore-operator"))
            .args(["agent", command])
            .env("METASTORE_AGENT_SETTINGS", settings.to_string())
            .env("METASTORE_TERMINATION_LOG", &message)
            .env(
                "METASTORE_UTILITY",
                server_under_test().path().with_file_name("metastoreutl"),
            )
            .envs(self.target.secret.iter().map(|(name, value)| (name, value)))
            .output()
            .unwrap();
        let text = fs::read_to_string(&message).unwrap_or_default();
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }
}

/// Starts a member with small and large values, and returns the member and the hashes of its
/// values.
async fn populated_member() -> (Member, Vec<String>) {
    let member = Member::start(server_under_test()).await;
    let client = member.client();
    for number in 0..20 {
        client
            .put(format!("key/{number:02}"), "small")
            .await
            .unwrap();
    }
    for number in 0..LARGE_VALUE_COUNT {
        let mut value = vec![0u8; LARGE_VALUE_BYTES];
        rand::fill(&mut value[..]);
        client
            .put(format!("large/{number:02}"), value)
            .await
            .unwrap();
    }
    let digests = digests(&client).await;
    (member, digests)
}

/// Returns each key with the hash of its value.
async fn digests(client: &Client) -> Vec<String> {
    let mut all = Vec::new();
    for (prefix, count) in [("key", 20), ("large", LARGE_VALUE_COUNT)] {
        for number in 0..count {
            let key = format!("{prefix}/{number:02}");
            let (kv, _) = client.get(key.clone()).await.unwrap();
            let kv = kv.unwrap_or_else(|| panic!("{key} is missing"));
            all.push(format!("{key} {:x?}", Sha256::digest(&kv.value)));
        }
    }
    all
}

/// Creates, verifies, restores and deletes a backup, and checks the errors for bad paths and
/// credentials.
async fn back_up_and_restore(target: Target, unauthorized: Target) {
    let dir = tempfile::tempdir().unwrap();
    let (member, expected) = populated_member().await;
    let mut job = LocalJob {
        target: &target,
        dir: dir.path(),
        settings: json!({
            "artifact": "default/example/1/first.db",
            "cluster": "example",
            "endpoint": member.endpoint(),
        }),
    };
    let report: Value = serde_json::from_str(&job.run("backup").unwrap()).unwrap();
    let size = report["sizeBytes"].as_u64().unwrap();
    assert!(
        size > u64::try_from(LARGE_VALUE_COUNT * LARGE_VALUE_BYTES).unwrap(),
        "{report}"
    );
    assert!(report["hashKv"].is_u64(), "{report}");
    let message = job.run("verify").unwrap();
    assert!(message.contains("matches the live data"), "{message}");

    assert_restores(&job, &expected).await;

    // Verification fails for a missing artifact and for invalid credentials.
    job.settings["artifact"] = json!("default/example/1/second.db");
    let error = job.run("verify").unwrap_err();
    assert!(error.contains("has no manifest"), "{error}");
    job.settings["artifact"] = json!("default/example/1/first.db");
    job.target = &unauthorized;
    let error = job.run("verify").unwrap_err();
    assert!(!error.is_empty());
    job.target = &target;
    job.run("verify").expect("valid credentials still work");

    job.run("delete").unwrap();
    job.run("delete").expect("deletion is idempotent");
    let error = job.run("verify").unwrap_err();
    assert!(error.contains("has no manifest"), "{error}");
}

/// Runs the restore init container, starts a member on its output and checks the data.
async fn assert_restores(job: &LocalJob<'_>, expected: &[String]) {
    let builder = MemberBuilder::new(server_under_test());
    let data = job.dir.join("volume/data");
    fs::create_dir_all(data.parent().unwrap()).unwrap();
    let config = job.dir.join("metastore.yaml");
    fs::write(
        &config,
        "initial-cluster-state: \"new\"\ninitial-cluster-token: \"metastore-tests\"\n",
    )
    .unwrap();
    let mut settings = job.settings.clone();
    settings["dataDirectory"] = json!(data);
    settings["name"] = json!(builder.member_name());
    settings["peerUrl"] = json!(builder.peer_url());
    settings["configFile"] = json!(config);
    settings["bumpRevision"] = json!(1000);
    let restore = LocalJob { settings, ..*job };
    restore.run("restore").unwrap();
    let message = restore.run("restore").unwrap();
    assert!(message.contains("nothing is restored"), "{message}");
    let member = builder.data_dir(&data).start().await;
    assert_eq!(digests(&member.client()).await, expected);
}

/// Creates a data directory for versitygw, in which each subdirectory is a bucket.
fn s3_data_dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("data/backups")).unwrap();
    dir
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs object stores: run `make e2e SUITE=object-stores`"]
async fn backups_in_s3() {
    let dir = s3_data_dir();
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    let arguments = ["--port", &address, "posix", "data"];
    let _server = Server::start(dir.path(), port, "versitygw", &arguments).await;
    let target = |secret: &str| Target {
        store: json!({"s3": {
            "bucket": "backups", "prefix": "a/b", "endpoint": format!("http://{address}"), "region": "us-east-1",
        }}),
        secret: vec![
            ("AWS_ACCESS_KEY_ID", "access".into()),
            ("AWS_SECRET_ACCESS_KEY", secret.into()),
        ],
    };
    let authorized = target("secret-secret");
    let unauthorized = target("guessed-guess");
    back_up_and_restore(authorized, unauthorized).await;
}

/// Starts Azurite with a `backups` container. Returns the server and its port.
async fn start_azurite(dir: &Path) -> (Server, u16) {
    let port = free_port();
    let port_text = port.to_string();
    let arguments = [
        "--silent",
        "--skipApiVersionCheck",
        "--blobPort",
        &port_text,
        "--location",
        "data",
    ];
    let server = Server::start(dir, port, "azurite-blob", &arguments).await;
    create_container(port, "backups").await;
    (server, port)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs object stores: run `make e2e SUITE=object-stores`"]
async fn backups_in_azure() {
    let dir = tempfile::tempdir().unwrap();
    let (_server, port) = start_azurite(dir.path()).await;
    let target = |key: &str| Target {
        store: json!({"azure": {
            "account": AZURE_ACCOUNT, "container": "backups", "prefix": "a/b",
            "endpoint": format!("http://127.0.0.1:{port}/{AZURE_ACCOUNT}"),
        }}),
        secret: vec![("AZURE_STORAGE_ACCOUNT_KEY", key.into())],
    };
    let wrong_key = AZURE_KEY.replace("Eby8", "Ebz8");
    back_up_and_restore(target(AZURE_KEY), target(&wrong_key)).await;
}

/// The equivalent test for S3 is part of `make e2e SUITE=undo`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs object stores: run `make e2e SUITE=object-stores`"]
async fn two_archivers_share_one_archive_in_azure() {
    let dir = tempfile::tempdir().unwrap();
    let (_server, port) = start_azurite(dir.path()).await;
    let (member, expected) = populated_member().await;
    let command = |arguments: &[&str]| {
        let mut command = Command::new(
            server_under_test()
                .path()
                .with_file_name("metastore-history"),
        );
        command.args(arguments).current_dir(dir.path()).envs([
            ("ETCDCTL_ENDPOINTS", member.endpoint().as_str()),
            ("AZURE_STORAGE_ACCOUNT_NAME", AZURE_ACCOUNT),
            ("AZURE_STORAGE_ACCOUNT_KEY", AZURE_KEY),
            (
                "AZURE_STORAGE_ENDPOINT",
                &format!("http://127.0.0.1:{port}/{AZURE_ACCOUNT}"),
            ),
        ]);
        command
    };
    let _archivers = ["first", "second"].map(|name| {
        let log = dir.path().join(format!("{name}.log"));
        let mut archiver = command(&["archive", "--to=az://backups/a", "--interval=200ms"]);
        archiver
            .args(["--spool-dir", name])
            .stderr(fs::File::create(&log).unwrap());
        Server {
            process: archiver.spawn().unwrap(),
            log,
        }
    });
    let wait_until_archived = async |revision: i64| {
        eventually(
            &format!("revision {revision} is archived"),
            TIMEOUT * 2,
            || async {
                let output = command(&["status", "--from=az://backups/a", "-w", "json"]).output();
                let status: Value =
                    serde_json::from_slice(&output.unwrap().stdout).unwrap_or_default();
                let timeline = &status["timelines"][0];
                let is_archived = timeline["revision"] == revision && timeline["snapshots"] != 0;
                (is_archived && status["gaps"] == 0)
                    .then_some(())
                    .ok_or(status.to_string())
            },
        )
        .await;
    };
    let client = member.client();
    wait_until_archived(client.get("any").await.unwrap().1).await;

    let all = pb::DeleteRangeRequest {
        key: "k".into(),
        range_end: "m".into(),
        prev_kv: false,
    };
    client.kv.clone().delete_range(all).await.unwrap();
    let revision = client.put("clock", "").await.unwrap();
    wait_until_archived(revision).await;
    client
        .kv
        .clone()
        .compact(pb::CompactionRequest {
            revision,
            physical: true,
        })
        .await
        .unwrap();
    let undo = command(&["undo", "prefix=", "--from=az://backups/a", "--yes"])
        .output()
        .unwrap();
    assert!(undo.status.success(), "{undo:?}");
    assert_eq!(digests(&client).await, expected);
}

/// Creates a blob container, using Shared Key authorization.
async fn create_container(port: u16, name: &str) {
    let address = format!("127.0.0.1:{port}");
    let date = http_date();
    let path = format!("/{AZURE_ACCOUNT}/{name}");
    // The string to sign: the verb, eleven empty standard headers, the `x-ms-` headers, the path
    // (with the account twice, as emulators require) and the query.
    let text = format!(
        "PUT{}x-ms-date:{date}\nx-ms-version:2021-08-06\n/{AZURE_ACCOUNT}{path}\nrestype:container",
        "\n".repeat(12)
    );
    let signature = base64(&hmac_sha256(&decode_base64(AZURE_KEY), text.as_bytes()));
    let mut request = format!("PUT {path}?restype=container HTTP/1.1\r\nhost: {address}\r\n");
    write!(
        request,
        "x-ms-date: {date}\r\nx-ms-version: 2021-08-06\r\ncontent-length: 0\r\nconnection: close\r\n\
         authorization: SharedKey {AZURE_ACCOUNT}:{signature}\r\n\r\n"
    )
    .unwrap();
    let response = send_http(&address, &request).await;
    assert!(response.starts_with("HTTP/1.1 201"), "{response}");
}

async fn send_http(address: &str, request: &str) -> String {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

fn http_date() -> String {
    Timestamp::now()
        .strftime("%a, %d %b %Y %H:%M:%S GMT")
        .to_string()
}

fn hmac_sha256(key: &[u8], message: &[u8]) -> Vec<u8> {
    const BLOCK_BYTES: usize = 64;
    assert!(
        key.len() <= BLOCK_BYTES,
        "longer keys would be hashed first"
    );
    let pad = |byte: u8| -> Vec<u8> {
        let mut block = key.to_vec();
        block.resize(BLOCK_BYTES, 0);
        block.iter().map(|key_byte| key_byte ^ byte).collect()
    };
    let inner = Sha256::digest([pad(0x36), message.to_vec()].concat());
    Sha256::digest([pad(0x5c), inner.to_vec()].concat()).to_vec()
}

fn base64(bytes: &[u8]) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

fn decode_base64(text: &str) -> Vec<u8> {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD
        .decode(text)
        .unwrap()
}
