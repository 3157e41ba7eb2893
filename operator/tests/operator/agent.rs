//! Unit tests of the Job agent. Complete Jobs are tested on a real Kubernetes cluster.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::IntoResponse;
use futures::StreamExt;
use k8s_openapi::jiff::Timestamp;
use metastore_operator::backup_store;
use metastore_operator::testing::{
    HashKv, MemberClient, SNAPSHOT_IDLE_TIMEOUT, compare_hashes, download_snapshot,
    wait_until_reachable,
};
use metastore_operator_core::{BackupReport, Manifest};
use metastore_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, SnapshotResponse};
use metastore_tests::Member;
use metastore_tests::binaries::server_under_test;
use metastore_tests::member::MemberBuilder;
use prost::Message;
use serde_json::{Value, json};

const SHORT_IDLE_TIMEOUT: Duration = Duration::from_millis(300);

/// A fake member that sends part of a snapshot and then either disconnects or stalls.
async fn faulty_member(disconnects: bool) -> MemberClient {
    let response = move || async move {
        let chunk = SnapshotResponse {
            remaining_bytes: 100,
            blob: Bytes::from_static(b"half"),
            ..SnapshotResponse::default()
        };
        let chunk = chunk.encode_to_vec();
        let mut frame = vec![0];
        frame.extend(u32::try_from(chunk.len()).unwrap().to_be_bytes());
        frame.extend(chunk);
        let chunks = futures::stream::iter([Ok(Bytes::from(frame))]);
        let body = if disconnects {
            let reset = futures::stream::iter([Err(std::io::Error::other("reset"))]);
            Body::from_stream(chunks.chain(reset))
        } else {
            Body::from_stream(chunks.chain(futures::stream::pending()))
        };
        ([("content-type", "application/grpc")], body).into_response()
    };
    let router = axum::Router::new().fallback(response);
    let url = crate::spawn_server(router).await;
    MemberClient::new(&url, "localhost", None).unwrap()
}

/// Prepares a command of the agent, with `dir` as its backup store and scratch space.
/// `changes.environment` has extra variables.
fn agent(dir: &Path, command: &str, changes: &Value) -> tokio::process::Command {
    let config = "initial-cluster-state: \"new\"\ninitial-cluster-token: \"t\"\n";
    std::fs::write(dir.join("config"), config).unwrap();
    let mut settings = json!({
        "store": {"pvc": {"claimName": "b"}}, "name": "m", "peerUrl": "http://localhost:2380",
        "scratchDirectory": dir, "dataDirectory": dir.join("data"), "configFile": dir.join("config"),
    });
    json_patch::merge(&mut settings, changes);

    let mut agent = tokio::process::Command::new("metastore-operator");
    agent
        .args(["agent", command])
        .env("PATH", server_under_test().path().parent().unwrap());
    agent.env("METASTORE_AGENT_SETTINGS", settings.to_string());
    agent.env("METASTORE_BACKUP_DIRECTORY", dir);
    agent.env("METASTORE_TERMINATION_LOG", dir.join("message"));
    for (name, value) in settings["environment"].as_object().into_iter().flatten() {
        agent.env(name, value.as_str().unwrap());
    }
    agent
}

/// Runs an [`agent`]. Returns the termination message, as `Err` if the command failed.
pub(crate) async fn run_agent(dir: &Path, command: &str, changes: Value) -> Result<String, String> {
    let status = agent(dir, command, &changes).output().await.unwrap().status;
    let message = std::fs::read_to_string(dir.join("message")).unwrap();
    if status.success() {
        Ok(message)
    } else {
        Err(message)
    }
}

#[test]
fn hashes_are_compared_only_at_the_same_compact_revision() {
    let report = BackupReport {
        revision: 9,
        compact_revision: Some(3),
        ..BackupReport::default()
    };
    let outcome = |hash, compact_revision| {
        let actual = HashKv {
            hash,
            hash_revision: 9,
            compact_revision,
        };
        compare_hashes(&report, 7, &actual).map_err(|error| error.to_string())
    };
    assert!(matches!(outcome(7, 3), Ok((true, text)) if text.contains("matches the live data")));
    assert!(outcome(8, 3).unwrap_err().contains("the data differs"));
    // kube-apiserver compacts every five minutes, possibly between the snapshot and the HashKV
    // request.
    assert!(matches!(outcome(8, 4), Ok((false, text)) if text.contains("was compacted")));
}

#[tokio::test]
async fn truncated_or_stalled_snapshot_download_fails() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snapshot.db");
    let client = faulty_member(true).await;
    let outcome = download_snapshot(&client, &file, SNAPSHOT_IDLE_TIMEOUT).await;
    assert!(outcome.is_err(), "{outcome:?}");

    let client = faulty_member(false).await;
    let error = download_snapshot(&client, &file, SHORT_IDLE_TIMEOUT)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("has sent nothing"), "{error:#}");
}

#[tokio::test]
async fn new_pod_retries_until_the_member_is_reachable() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        drop(listener.accept().await);
        axum::serve(listener, axum::Router::new()).await.unwrap();
    });
    wait_until_reachable(&MemberClient::new(&url, "localhost", None).unwrap())
        .await
        .unwrap();
}

#[tokio::test]
async fn latest_or_empty_starts_empty_only_if_the_store_shows_no_data() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let write = |path: &str, content: &str| {
        let path = dir.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    };
    // The artifacts are missing, so the error names the one that was chosen.
    let restore = async |own: &str, source: &str| {
        let settings = json!({"ownBackups": own, "artifact": source, "latestOrEmpty": true});
        run_agent(dir, "restore", settings).await
    };
    let assert_fails = async |own, source, text: &str| {
        let error = restore(own, source).await.unwrap_err();
        assert!(error.contains(text), "{error}");
    };

    write("n/c/1/incomplete.db", "");
    write("n/c/history/000001/timeline.json", "");
    assert!(
        restore("n/c", "n/c")
            .await
            .unwrap()
            .ends_with("starts empty")
    );

    // Write the newer backup of `n/c` first. File times can be out of order after a backup store
    // has been copied.
    for (artifact, hour) in [("n/c/1/a.db", 3), ("n/c/1/b.db", 2), ("n/c2/3/c.db", 4)] {
        let report = BackupReport {
            created_at: Timestamp::from_second(hour * 3600).ok(),
            revision: 2,
            ..BackupReport::default()
        };
        let manifest = serde_json::to_string(&report).unwrap();
        write(&format!("{artifact}.manifest.json"), &manifest);
    }
    assert_fails("n/c", "n/c", "n/c/1/a.db").await;
    assert_fails("n/c", "n/c2", "n/c/1/a.db").await;
    assert_fails("n/new", "n/c2", "n/c2/3/c.db").await;

    write("n/new/history/000001/changes/2.zst", "");
    assert_fails("n/new", "n/new", "changes but no snapshot").await;
    write("n/c/2/damaged.db.manifest.json", "{");
    assert_fails("n/c", "n/c", "damaged.db.manifest.json is malformed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn latest_or_empty_does_not_restore_a_backup_that_fails_verification() {
    let member = Member::start(server_under_test()).await;
    member.client().put("key", "value").await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let agent = async |command: &str, artifact: &str| {
        let settings =
            json!({"artifact": artifact, "latestOrEmpty": true, "endpoint": member.endpoint()});
        run_agent(dir, command, settings).await
    };
    let valid_manifest = agent("backup", "n/c/1/a.db").await.unwrap();
    let mut report: BackupReport = serde_json::from_str(&valid_manifest).unwrap();
    report.hash_kv = report.hash_kv.map(|hash| !hash);
    let manifest = dir.join("n/c/1/a.db.manifest.json");
    std::fs::write(&manifest, serde_json::to_string(&report).unwrap()).unwrap();
    let error = agent("restore", "n/c").await.unwrap_err();
    assert!(
        error.contains("n/c/1/a.db, is unusable: the data differs"),
        "{error}"
    );
    assert!(!dir.join("data").exists());

    std::fs::write(&manifest, valid_manifest).unwrap();
    let message = agent("restore", "n/c").await.unwrap();
    assert_eq!(message, "restored revision 2 of n/c/1/a.db");

    std::fs::remove_file(&manifest).unwrap();
    let error = agent("verify", "n/c/1/a.db").await.unwrap_err();
    assert!(error.contains("incomplete"), "{error}");
    // A symlink loop makes the read fail even for root.
    std::os::unix::fs::symlink(&manifest, &manifest).unwrap();
    let error = agent("verify", "n/c/1/a.db").await.unwrap_err();
    assert!(error.contains("cannot read the manifest"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_store_alone_shows_the_state_of_a_backup() {
    let member = Member::start(server_under_test()).await;
    member.client().put("key", "value").await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let agent = async |command: &str, artifact: &str| {
        let origin = json!({"schedule": "nightly"});
        let settings =
            json!({"artifact": artifact, "endpoint": member.endpoint(), "origin": origin});
        run_agent(dir, command, settings).await.unwrap()
    };
    let manifest_path = |artifact: &str| dir.join(format!("{artifact}.manifest.json"));
    let manifest = |artifact: &str| -> Manifest {
        serde_json::from_slice(&std::fs::read(manifest_path(artifact)).unwrap()).unwrap()
    };

    let [first, second] = ["n/c/1/a.db", "n/c/1/b.db"];
    for artifact in [first, second] {
        agent("backup", artifact).await;
    }
    assert_eq!(manifest(first).origin.schedule.as_deref(), Some("nightly"));

    agent("test-restore", first).await;
    assert!(
        !manifest(first).is_verified,
        "a test restore writes nothing"
    );
    agent("verify", first).await;
    assert!(manifest(first).is_verified);

    agent("delete", first).await;
    assert_eq!(agent("check", first).await, "false");
    assert_eq!(agent("check", second).await, "true");

    std::fs::remove_file(dir.join(second)).unwrap();
    assert_eq!(
        agent("check", second).await,
        "false",
        "only the manifest is left"
    );
}

/// The settings of a backup. The shell command `meanwhile` runs after the first snapshot has been
/// downloaded.
fn backup_settings(dir: &Path, member: &Member, meanwhile: &str) -> Value {
    let utility = dir.join("utility");
    let marker = dir.join("has-run");
    let _ = std::fs::remove_file(&marker);
    let script = format!(
        "#!/bin/sh\nset -e\nctl() {{ metastorectl --endpoints={} \"$@\" >&2; }}\n\
         [ -e {marker:?} ] || {{ : >{marker:?}; {meanwhile}; }}\nexec metastoreutl \"$@\"\n",
        member.endpoint()
    );
    std::fs::write(&utility, script).unwrap();
    std::fs::set_permissions(&utility, PermissionsExt::from_mode(0o700)).unwrap();

    json!({
        "artifact": "n/c/1/a.db", "endpoint": member.endpoint(),
        "environment": {"METASTORE_UTILITY": utility, "METASTORE_OPERATOR_PASSWORD": "secret"},
    })
}

/// Takes a backup, verifies it, and returns its revision.
async fn verified_backup(dir: &Path, member: &Member, meanwhile: &str) -> i64 {
    let settings = backup_settings(dir, member, meanwhile);
    let report = run_agent(dir, "backup", settings.clone()).await.unwrap();
    let message = run_agent(dir, "verify", settings).await.unwrap();
    assert!(message.contains("matches the live data"), "{message}");

    serde_json::from_str::<BackupReport>(&report)
        .unwrap()
        .revision
}

async fn compact(member: &Member, revision: i64) {
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    member.client().kv.clone().compact(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_a_quiet_cluster_are_verified() {
    let member = Member::start(server_under_test()).await;
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let client = member.client();
    assert_eq!(verified_backup(dir, &member, ":").await, 1, "never written");

    compact(&member, client.put("key", "value").await.unwrap()).await;
    assert_eq!(verified_backup(dir, &member, ":").await, 2, "compacted");

    let delete = DeleteRangeRequest {
        key: "key".into(),
        ..DeleteRangeRequest::default()
    };
    client.kv.clone().delete_range(delete).await.unwrap();
    compact(&member, 3).await;
    assert_eq!(verified_backup(dir, &member, ":").await, 3, "emptied");

    let settings = json!({"artifact": "n/c/1/a.db", "bumpRevision": 1000});
    run_agent(dir, "restore", settings).await.unwrap();
    let restored = MemberBuilder::new(server_under_test()).name("m");
    let restored = restored.data_dir(&dir.join("data")).start().await;
    assert_eq!(verified_backup(dir, &restored, ":").await, 1003, "restored");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_verified_despite_a_change_after_the_snapshot() {
    let member = Member::start(server_under_test()).await;
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();

    // The hash is requested when the download begins, so a later compaction does no harm. Only the
    // snapshot at the compact revision is hashed afterwards. A second snapshot has the write, too.
    for (meanwhile, revision) in [
        ("ctl put first 1", 1),
        ("ctl compact --physical 2", 2),
        ("ctl put after-compaction 1", 3),
        ("ctl put later 1; ctl compact --physical 4", 3),
    ] {
        let actual = verified_backup(dir, &member, meanwhile).await;
        assert_eq!(actual, revision, "{meanwhile}");
    }
}

/// Changing a password invalidates the user's tokens, as their TTL does during a long download.
#[tokio::test(flavor = "multi_thread")]
async fn backup_is_verified_if_its_token_expires_during_the_download() {
    let member = MemberBuilder::new(server_under_test()).flag("--bcrypt-cost=4");
    let member = member.start().await;
    let admin = MemberClient::new(&member.endpoint(), "localhost", None).unwrap();
    admin.enable_auth("root", "secret").await.unwrap();

    let directory = tempfile::tempdir().unwrap();
    let meanwhile = "ctl --user=root:root put key 1; \
        echo secret | ctl --user=root:root user passwd --interactive=false metastore-operator";
    let revision = verified_backup(directory.path(), &member, meanwhile).await;
    assert_eq!(revision, 1, "the first snapshot is kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_is_uploaded_if_the_cluster_becomes_unusable_before_its_hash() {
    let member = MemberBuilder::new(server_under_test()).flag("--bcrypt-cost=4");
    let member = member.start().await;
    // A snapshot at the compact revision can only be compared with a hash from after its download.
    compact(&member, member.client().put("key", "value").await.unwrap()).await;
    let admin = MemberClient::new(&member.endpoint(), "localhost", None).unwrap();
    admin.enable_auth("root", "secret").await.unwrap();

    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let meanwhile = "ctl --user=root:root user delete metastore-operator";
    let settings = backup_settings(dir, &member, meanwhile);
    let report = run_agent(dir, "backup", settings).await.unwrap();

    let report: BackupReport = serde_json::from_str(&report).unwrap();
    assert_eq!((report.revision, report.hash_kv), (2, None));
    assert!(dir.join(report.artifact).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn evicted_backup_aborts_its_upload() {
    let (sender, mut requests) = tokio::sync::mpsc::unbounded_channel();
    let stalled_bucket = async move |method: Method| {
        sender.send(method.clone()).unwrap();
        match method {
            Method::POST => "<Result><UploadId>1</UploadId></Result>".into_response(),
            Method::PUT => std::future::pending().await,
            Method::DELETE => StatusCode::NO_CONTENT.into_response(),
            _ => StatusCode::NOT_FOUND.into_response(),
        }
    };
    let bucket = crate::spawn_server(axum::Router::new().fallback(stalled_bucket)).await;

    // An upload has several parts only if it exceeds 10 MiB after compression.
    let member = MemberBuilder::new(server_under_test()).start().await;
    for key in 0..11 {
        let mut value = vec![0_u8; 1 << 20];
        rand::fill(&mut value[..]);
        member.client().put(key.to_string(), value).await.unwrap();
    }
    let directory = tempfile::tempdir().unwrap();
    let mut settings = backup_settings(directory.path(), &member, ":");
    let changes = json!({
        "store": {"s3": {"bucket": "b", "endpoint": bucket, "region": "region"}},
        "environment": {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"},
    });
    json_patch::merge(&mut settings, &changes);
    settings["store"]["pvc"] = Value::Null;

    let mut command = agent(directory.path(), "backup", &settings);
    let mut backup = command.kill_on_drop(true).spawn().unwrap();
    tokio::select! {
        () = async { while requests.recv().await != Some(Method::PUT) {} } => {}
        status = backup.wait() => panic!("the backup has ended early: {status:?}"),
    }
    let mut kill = tokio::process::Command::new("sh");
    kill.args(["-c", &format!("kill {}", backup.id().unwrap())]);
    assert!(kill.status().await.unwrap().success());

    assert_eq!(backup.wait().await.unwrap().code(), Some(1));
    assert_eq!(requests.try_recv(), Ok(Method::DELETE));
}

#[tokio::test]
async fn line_break_in_a_credential_is_ignored_at_its_end_and_an_error_elsewhere() {
    let empty_bucket = async |headers: HeaderMap| {
        let signature = headers["authorization"].to_str().unwrap();
        if signature.contains("Credential=id/") && signature.contains("/region/") {
            StatusCode::NOT_FOUND
        } else {
            StatusCode::FORBIDDEN
        }
    };
    let endpoint = crate::spawn_server(axum::Router::new().fallback(empty_bucket)).await;
    let directory = tempfile::tempdir().unwrap();
    let s3 = json!({"bucket": "b", "endpoint": endpoint, "region": "region"});
    let store = serde_json::from_value(json!({"s3": s3})).unwrap();

    for (id, expected) in [
        ("id\n", "false"),
        ("id\r\n", "false"),
        ("i\nd", "AWS_ACCESS_KEY_ID has a line break"),
    ] {
        let credentials = [
            ("AWS_ACCESS_KEY_ID", id),
            ("AWS_SECRET_ACCESS_KEY", "secret\n"),
            ("AWS_SESSION_TOKEN", "token\n"),
        ];

        // A Job has them in its environment.
        let environment = BTreeMap::from(credentials);
        let settings = json!({"store": {"s3": s3}, "artifact": "a", "environment": environment});
        let (Ok(message) | Err(message)) = run_agent(directory.path(), "check", settings).await;
        assert!(message.starts_with(expected), "{message}");

        // The plugin passes them.
        let mut location = backup_store::location(&store, "").unwrap();
        location.credentials = &credentials;
        let check = async { backup_store::read_manifest(&*location.open()?, "a").await };
        let message = match check.await {
            Ok(manifest) => manifest.is_some().to_string(),
            Err(error) => error.to_string(),
        };
        assert!(message.starts_with(expected), "{message}");
    }
}

#[tokio::test]
async fn check_fails_if_the_key_of_a_backup_was_replaced() {
    use age::secrecy::ExposeSecret;

    let member = Member::start(server_under_test()).await;
    let directory = tempfile::tempdir().unwrap();
    let key_file = directory.path().join("age.key");
    let agent = async |command: &str, keys: &[&str]| {
        std::fs::write(&key_file, keys.join("\n")).unwrap();
        let settings =
            json!({"artifact": "a.db.zst.age", "endpoint": member.endpoint(), "keyFile": key_file});
        run_agent(directory.path(), command, settings).await
    };
    #[allow(deprecated, reason = "users have X25519 keys")]
    let keys = [(); 2].map(|()| age::x25519::Identity::generate().to_string());
    let [old, new] = keys.each_ref().map(ExposeSecret::expose_secret);

    agent("backup", &[old]).await.unwrap();
    let error = agent("check", &[new]).await.unwrap_err();
    assert!(error.contains("encrypted with another key"), "{error}");
    assert_eq!(agent("check", &[old, new]).await.unwrap(), "true");
}
