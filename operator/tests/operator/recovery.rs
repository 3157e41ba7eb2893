//! Loses and recovers a cluster with the real agent, archiver and server. Only the backup store
//! survives.

use std::process::Stdio;
use std::time::Duration;

use metastore_operator::testing::MemberClient;
use metastore_tests::binaries::server_under_test;
use metastore_tests::member::MemberBuilder;
use metastore_tests::{Member, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

use crate::agent::run_agent;

/// An incarnation of the cluster `n/c`.
struct Running {
    member: Member,
    id: String,
    /// What the operator keeps of the restore.
    record: Value,
}

impl Running {
    async fn new(member: Member, record: Value) -> Self {
        let id = member
            .client()
            .status()
            .await
            .unwrap()
            .header
            .unwrap()
            .cluster_id;
        let id = format!("{id:x}");
        Self { member, id, record }
    }

    async fn empty() -> Self {
        Self::new(Member::start(server_under_test()).await, Value::Null).await
    }

    async fn put(&self, value: &str) -> i64 {
        let client = self.member.client();
        client.put("key", value.to_owned()).await.unwrap()
    }

    /// Returns the value of the key, and the cluster's revision.
    async fn get(&self) -> (String, i64) {
        let (pair, revision) = self.member.client().get("key").await.unwrap();
        let value = pair.map(|pair| pair.value.to_vec()).unwrap_or_default();
        (String::from_utf8(value).unwrap(), revision)
    }
}

struct Store(TempDir);

impl Store {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    async fn agent(&self, command: &str, settings: Value) -> Result<String, String> {
        let mut all = json!({"ownBackups": "n/c", "storeUrl": self.0.path()});
        json_patch::merge(&mut all, &settings);
        run_agent(self.0.path(), command, all).await
    }

    async fn back_up(&self, cluster: &Running, name: &str) -> String {
        let artifact = format!("n/c/{}/{name}.db", cluster.id);
        let endpoint = cluster.member.endpoint();
        let origin = json!({"lineage": cluster.record});
        let settings = json!({"artifact": artifact, "endpoint": endpoint, "origin": origin});
        self.agent("backup", settings).await.unwrap();
        artifact
    }

    /// Runs an archiver until it has a snapshot, and then until it has this write.
    async fn archive(&self, cluster: &Running, value: Option<&str>) {
        let history = server_under_test()
            .path()
            .with_file_name("metastore-history");
        let location = self.0.path().join("n/c/history");
        let spool = tempfile::tempdir().unwrap();
        let _archiver = Command::new(&history)
            .args(["archive", "--shared", "--interval=100ms", "--endpoints"])
            .arg(cluster.member.endpoint())
            .args(["--to".as_ref(), location.as_os_str()])
            .args(["--spool-dir".as_ref(), spool.path().as_os_str()])
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();

        let has = async |revision: i64| {
            let mut status = Command::new(&history);
            status.args(["status", "--write-out=json", "--from"]);
            let output = status.arg(&location).output().await.unwrap();
            let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let mut timelines = status["timelines"].as_array().into_iter().flatten();
            let is_archived = timelines.any(|it| {
                it["clusterId"] == cluster.id && it["snapshots"] != 0 && it["revision"] == revision
            });
            is_archived.then_some(()).ok_or(status.to_string())
        };
        let timeout = Duration::from_secs(60);
        let revision = cluster.get().await.1;
        eventually("there is a snapshot", timeout, || has(revision)).await;
        if let Some(value) = value {
            let revision = cluster.put(value).await;
            eventually("the write is archived", timeout, || has(revision)).await;
        }
    }

    /// Restores into a new volume, and starts a member on it.
    async fn restore(&self, mut settings: Value) -> Result<Running, String> {
        let volume = tempfile::tempdir_in(self.0.path()).unwrap().keep();
        let data = volume.join("data");
        settings["dataDirectory"] = json!(data);
        // The cluster ID is derived from the peer URL.
        settings["peerUrl"] = json!(format!(
            "http://localhost:{}",
            metastore_tests::member::free_port()
        ));
        let message = self.agent("restore", settings.clone()).await?;
        let again = self.agent("restore", settings).await;
        assert_eq!(again.as_ref(), Ok(&message), "a restarted container");

        let record: Value = serde_json::from_str(message.lines().last().unwrap()).unwrap();
        let member = MemberBuilder::new(server_under_test()).name("m");
        let cluster = Running::new(member.data_dir(&data).start().await, record).await;
        assert_eq!(cluster.record["id"], cluster.id);
        Ok(cluster)
    }

    async fn recover(&self, line: Option<&str>) -> Result<Running, String> {
        let settings = json!({"artifact": "n/c", "latestOrEmpty": true, "line": line});
        self.restore(settings).await
    }

    async fn check(&self, cluster: &Running, mut settings: Value) -> Result<String, String> {
        let common = json!({"clusterId": cluster.id, "artifact": "n/c", "latestOrEmpty": true});
        json_patch::merge(&mut settings, &common);
        self.agent("check-store", settings).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_that_a_restore_has_replaced_stays_replaced_and_the_revision_only_rises() {
    let store = Store::new();
    let first = Running::empty().await;
    first.put("good").await;
    let artifact = store.back_up(&first, "good").await;
    first.put("damaged").await;
    store.back_up(&first, "safety").await;

    let in_place = json!({"artifact": artifact, "replaces": first.id, "minRevision": 3});
    let second = store.restore(in_place).await.unwrap();
    let served = second.put("never stored").await;

    let (value, revision) = store.recover(None).await.unwrap().get().await;
    assert_eq!(value, "good");
    assert!(
        (served + 1..10_i64.pow(14)).contains(&revision),
        "{revision}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newer_of_a_backup_and_the_archive_is_restored() {
    let store = Store::new();
    let first = Running::empty().await;
    let backed_up = first.put("backed up").await;
    store.back_up(&first, "a").await;
    store.archive(&first, Some("archived")).await;

    let second = store.recover(None).await.unwrap();
    assert_eq!(second.get().await.0, "archived");
    store.archive(&second, Some("archived again")).await;
    second.put("backed up again").await;
    store.back_up(&second, "b").await;
    let third = store.recover(None).await.unwrap();
    assert_eq!(third.get().await.0, "backed up again");

    // A point in time may be in the timeline of an ancestor.
    let settings = json!({"history": "n/c", "at": backed_up.to_string()});
    assert_eq!(
        store.restore(settings).await.unwrap().get().await.0,
        "backed up"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_archive_stops_a_recovery_only_if_it_may_have_the_newest_data() {
    let store = Store::new();
    let cluster = Running::empty().await;
    store.archive(&cluster, Some("archived")).await;
    cluster.put("backed up").await;
    let artifact = store.back_up(&cluster, "a").await;

    // As after the archive's key has been dropped.
    let changes = store.0.path().join("n/c/history/000001/changes");
    for file in std::fs::read_dir(changes).unwrap() {
        std::fs::write(file.unwrap().path(), "age-encryption.org/v1\n").unwrap();
    }
    let error = store.recover(None).await.err().unwrap();
    assert!(error.contains("may have the newest data"), "{error}");

    let file = store.0.path().join(format!("{artifact}.manifest.json"));
    let mut manifest: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    manifest["createdAt"] = json!(k8s_openapi::jiff::Timestamp::now() + Duration::from_hours(1));
    std::fs::write(file, manifest.to_string()).unwrap();
    assert_eq!(
        store.recover(None).await.unwrap().get().await.0,
        "backed up"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_store_need_not_have_the_backup_that_was_restored() {
    let (store, second_store) = (Store::new(), Store::new());
    let first = Running::empty().await;
    first.put("good").await;
    let artifact = store.back_up(&first, "a").await;
    let in_place = json!({"artifact": artifact, "replaces": first.id});
    let second = store.restore(in_place).await.unwrap();

    let settings = json!({"clusterId": second.id, "origin": {"lineage": second.record}});
    let report = second_store.agent("check-store", settings.clone()).await;
    assert_eq!(report.unwrap(), "null");
    let report = second_store.check(&second, settings).await.unwrap();
    assert!(report.contains("is not in the store"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_replacement_is_ignored_until_it_writes_and_then_needs_a_choice() {
    let store = Store::new();
    let original = Running::empty().await;
    store.archive(&original, Some("original")).await;
    let replacement = Running::empty().await;
    store.archive(&replacement, None).await;
    let restored = store.restore(json!({"history": "n/c"})).await.unwrap();
    assert_eq!(restored.get().await.0, "original");
    assert_eq!(store.check(&restored, json!({})).await.unwrap(), "null");

    replacement.put("replacement").await;
    store.back_up(&replacement, "a").await;
    let error = store.recover(None).await.map(drop).unwrap_err();
    let problem = store.check(&restored, json!({})).await.unwrap();
    for text in [&original.id, &replacement.id, "latestOrEmpty.line"] {
        assert!(
            error.contains(text) && problem.contains(text),
            "{error}\n{problem}"
        );
    }
    let chosen = json!({"line": original.id});
    assert_eq!(
        store
            .check(&replacement, chosen.clone())
            .await
            .unwrap()
            .matches("instead")
            .count(),
        1
    );
    assert_eq!(store.check(&restored, chosen).await.unwrap(), "null");

    restored.put("descendant").await;
    store.back_up(&restored, "b").await;
    let recovered = store.recover(Some(&original.id)).await.unwrap();
    assert_eq!(recovered.get().await.0, "descendant");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_cannot_write_its_record_succeeds_and_records_itself_later() {
    let store = Store::new();
    let first = Running::empty().await;
    first.put("first").await;
    let artifact = store.back_up(&first, "a").await;

    // Permissions would not stop root.
    let obstacle = store.0.path().join("n/c/lineage");
    std::fs::write(&obstacle, "").unwrap();
    let drill = store.restore(json!({"artifact": artifact})).await.unwrap();
    let served = drill.put("drill").await;
    let second = store.restore(json!({"artifact": artifact})).await.unwrap();
    assert!(second.get().await.1 > served);
    let settings = json!({"origin": {"lineage": second.record}});
    let error = store.check(&second, settings).await.unwrap_err();
    assert!(error.contains("cannot write"), "{error}");

    std::fs::remove_file(obstacle).unwrap();
    store.back_up(&second, "b").await;
    assert!(
        store
            .0
            .path()
            .join(format!("n/c/lineage/{}.json", second.id))
            .exists()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_of_a_store_notices_a_replaced_key() {
    use age::secrecy::ExposeSecret;

    let store = Store::new();
    let cluster = Running::empty().await;
    let key_file = store.0.path().join("age.key");
    let replace_key = || {
        #[allow(deprecated, reason = "users have X25519 keys")]
        let key = age::x25519::Identity::generate().to_string();
        std::fs::write(&key_file, key.expose_secret()).unwrap();
    };
    let check = async || {
        store
            .check(&cluster, json!({"keyFile": key_file}))
            .await
            .unwrap()
    };

    replace_key();
    assert_eq!(check().await, "null", "an empty store");
    let artifact = format!("n/c/{}/a.db.age", cluster.id);
    let endpoint = cluster.member.endpoint();
    let settings = json!({"artifact": artifact, "endpoint": endpoint, "keyFile": key_file});
    store.agent("backup", settings).await.unwrap();
    assert_eq!(check().await, "null");

    replace_key();
    assert!(check().await.contains("encrypted with another key"));
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_data_keeps_its_authentication_unless_the_settings_disable_it() {
    let store = Store::new();
    let member = MemberBuilder::new(server_under_test()).flag("--bcrypt-cost=4");
    let cluster = Running::new(member.start().await, Value::Null).await;
    let admin = MemberClient::new(&cluster.member.endpoint(), "localhost", None).unwrap();
    admin.enable_auth("root", "secret").await.unwrap();
    let artifact = "n/c/1/a.db";
    let settings = json!({
        "artifact": artifact, "endpoint": cluster.member.endpoint(),
        "environment": {"METASTORE_OPERATOR_PASSWORD": "secret"},
    });
    store.agent("backup", settings).await.unwrap();

    for is_disabled in [false, true] {
        let data = store.0.path().join(is_disabled.to_string());
        let settings =
            json!({"artifact": artifact, "disableAuth": is_disabled, "dataDirectory": data});
        store.agent("restore", settings).await.unwrap();
        let member = MemberBuilder::new(server_under_test()).name("m");
        let member = member.data_dir(&data).start().await;
        assert_eq!(member.client().get("key").await.is_ok(), is_disabled);
    }
}
