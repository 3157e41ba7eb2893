//! Runs the commands of the operator's point-in-time recovery containers, with a real member and
//! the real `metastore-history`.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use age::secrecy::ExposeSecret;
use k8s_openapi::api::batch::v1::Job;
use metastore_operator::testing::MemberClient;
use metastore_operator_api::{BackupStore, ClusterSpec, RestoreSource, UndoStatus};
use metastore_operator_core::{HistoryReport, VerifyReport};
use metastore_operator_resources::{
    Cluster, JobBuilder, JobOwner, PlatformSettings, history_objects, history_test_restore,
};
use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::server_under_test;
use metastore_tests::member::free_port;
use metastore_tests::{Member, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::{Child, Command};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Contains `$$` to test escaping: Kubernetes expands `$$` to `$` in container arguments and
/// environment variables.
const PREFIX: &str = "shop$$/";

/// A fake node that maps container paths to a temporary directory and Service addresses to a local
/// member.
struct Node {
    dir: TempDir,
    member: Member,
    archiver_port: u16,
    spec: ClusterSpec,
    store: BackupStore,
    platform: PlatformSettings,
}

impl Node {
    async fn start(spec: Value) -> Self {
        let dir = tempfile::tempdir().unwrap();
        for name in ["backups", "key"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        #[allow(deprecated, reason = "users have X25519 keys")]
        let key = age::x25519::Identity::generate().to_string();
        fs::write(dir.path().join("key/age.key"), key.expose_secret()).unwrap();
        let platform = PlatformSettings::default();
        let member = Member::start(server_under_test()).await;
        let spec = serde_json::from_value(spec).unwrap();
        let store =
            json!({"pvc": {"claimName": "b", "prefix": "p"}, "encryptionKeyRef": {"name": "k"}});
        let store = serde_json::from_value(store).unwrap();
        Self {
            dir,
            member,
            archiver_port: free_port(),
            spec,
            store,
            platform,
        }
    }

    fn cluster(&self) -> Cluster<'_> {
        let Self {
            spec,
            store,
            platform,
            ..
        } = self;
        Cluster {
            name: "c",
            namespace: "n",
            uid: "1",
            spec,
            smallest_volume_bytes: None,
            good_template: None,
            history_store: spec.history.as_ref().map(|_| store),
            platform,
        }
    }

    /// Builds the command for the container of a Job or Deployment, with its own scratch directory.
    fn command(&self, object: &Value) -> Command {
        let dir = self.dir.path();
        let scratch = tempfile::tempdir_in(dir).unwrap().keep();
        let text = object["spec"]["template"]["spec"]["containers"][0].to_string();
        let text = text
            .replace("$$", "$")
            .replace("/backups", dir.join("backups").to_str().unwrap())
            .replace(
                "/etc/metastore/backup-key",
                dir.join("key").to_str().unwrap(),
            )
            .replace("\"/scratch", &format!("\"{}", scratch.display()))
            .replace("=/scratch", &format!("={}", scratch.display()))
            .replace("http://c.n.svc:2379", &self.member.endpoint())
            .replace("0.0.0.0:2381", &format!("127.0.0.1:{}", self.archiver_port));
        let container: Value = serde_json::from_str(&text).unwrap();

        let mut command = Command::new(container["command"][0].as_str().unwrap());
        command.args(
            container["args"]
                .as_array()
                .unwrap()
                .iter()
                .map(|arg| arg.as_str().unwrap()),
        );
        for variable in container["env"].as_array().unwrap() {
            let value = variable["value"].as_str().unwrap_or("password");
            command.env(variable["name"].as_str().unwrap(), value);
        }

        command.env("PATH", server_under_test().path().parent().unwrap());
        command.env("METASTORE_BACKUP_DIRECTORY", dir.join("backups"));
        command.env("METASTORE_TERMINATION_LOG", dir.join("message"));
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs a Job and returns its termination message, as `Err` if it failed.
    async fn run(&self, job: &Value) -> Result<String, String> {
        let output = self.command(job).output().await.unwrap();
        let message = fs::read_to_string(self.dir.path().join("message")).unwrap();
        if output.status.success() {
            Ok(message)
        } else {
            Err(message)
        }
    }

    fn job(&self, make: impl FnOnce(&JobBuilder<'_>) -> Job) -> Value {
        let owner = JobOwner {
            kind: "MetaStoreTask",
            name: "t",
            uid: "2",
            namespace: "n",
        };
        json!(make(&JobBuilder {
            owner,
            pods: &self.cluster().job_pod_settings(),
            platform: &self.platform
        }))
    }

    async fn undo(&self, undo: Value) -> Result<UndoStatus, String> {
        let undo = serde_json::from_value(undo).unwrap();
        let job = self.job(|builder| builder.undo("u", &self.cluster(), &undo, false));
        Ok(serde_json::from_str(&self.run(&job).await?).unwrap())
    }

    fn start_archiver(&self) -> Child {
        self.command(&history_objects(&self.cluster(), false, "")[0])
            .spawn()
            .unwrap()
    }

    async fn wait_until_archived(&self, revision: i64) {
        eventually("the revision is archived", TIMEOUT, || async {
            let url = format!("http://127.0.0.1:{}/status", self.archiver_port);
            let body = Command::new("curl")
                .args(["-s", &url])
                .output()
                .await
                .unwrap()
                .stdout;
            match serde_json::from_slice::<HistoryReport>(&body) {
                Ok(report) if report.from.is_some() && report.revision >= revision => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }

    /// Puts and deletes three keys. Returns the revision before the deletion.
    async fn put_and_delete_keys(&self) -> i64 {
        let client = self.member.client();
        let mut revision = 0;
        for name in ["a", "b", "c"] {
            revision = client.put(format!("{PREFIX}{name}"), name).await.unwrap();
        }
        let all = pb::DeleteRangeRequest {
            key: PREFIX.into(),
            range_end: "t".into(),
            prev_kv: false,
        };
        client.kv.clone().delete_range(all).await.unwrap();
        revision
    }

    /// Compacts the entire history and returns the current revision.
    async fn compact(&self) -> i64 {
        let client = self.member.client();
        let revision = client.put("other", "1").await.unwrap();
        client
            .kv
            .clone()
            .compact(pb::CompactionRequest {
                revision,
                physical: true,
            })
            .await
            .unwrap();
        client.put("other", "2").await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_without_an_archive_is_limited_by_the_last_compaction() {
    let node = Node::start(json!({})).await;
    let revision = node.put_and_delete_keys().await;
    let target = format!("prefix={PREFIX}");
    let plan = node
        .undo(json!({"target": target, "dryRun": true}))
        .await
        .unwrap();
    assert_eq!(
        (plan.revision, plan.create, plan.written),
        (revision, 3, 0),
        "{plan:?}"
    );
    node.compact().await;
    let error = node
        .undo(json!({"target": target, "at": revision.to_string()}))
        .await
        .unwrap_err();
    assert!(error.contains("compacted"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn archived_history_supports_verify_restore_and_undo() {
    let mut node =
        Node::start(json!({"history": {"storeRef": {"name": "s"}, "interval": "1s"}})).await;
    let _archiver = node.start_archiver();
    node.wait_until_archived(1).await;
    let revision = node.put_and_delete_keys().await;
    node.wait_until_archived(revision + 1).await;
    let verify = async |node: &Node| {
        let message = node
            .run(&json!(history_test_restore(&node.cluster(), false)))
            .await
            .unwrap();
        let report: VerifyReport = serde_json::from_str(&message).unwrap();
        assert!(
            report.message.contains("matches the live data"),
            "{message}"
        );
    };
    verify(&node).await;
    node.compact().await;
    verify(&node).await;

    let restore = async |at: &str| {
        let source = json!({"store": node.store, "history": "n/c", "at": at});
        let source: RestoreSource = serde_json::from_value(source).unwrap();
        node.run(&node.job(|builder| builder.for_artifact("t", "test-restore", &source)))
            .await
    };
    restore(&revision.to_string()).await.unwrap();
    for restore_point in ["2001-01-01T00:00:00Z", "2201-01-01T00:00:00Z", "1000"] {
        restore(restore_point).await.expect_err(restore_point);
    }

    let admin = MemberClient::new(&node.member.endpoint(), "localhost", None).unwrap();
    admin.enable_auth("root", "password").await.unwrap();
    node.spec.auth.enabled = Some(true);
    let target = format!("prefix={PREFIX}");
    let plan = node
        .undo(json!({"target": target, "dryRun": true}))
        .await
        .unwrap();
    assert_eq!((plan.revision, plan.create), (revision, 3), "{plan:?}");
    let undo = json!({"target": target, "at": revision.to_string()});
    let done = node.undo(undo).await.unwrap();
    assert_eq!((done.written, done.not_written), (3, 0), "{done:?}");
    let (_, revert) = done
        .text
        .trim_end()
        .split_once("kubectl metastore undo -n n c ")
        .unwrap();
    let undo = json!({"target": revert, "overwrite": true, "withLeases": true});
    let reverted = node.undo(undo).await.unwrap();
    assert_eq!((reverted.delete, reverted.written), (3, 3), "{reverted:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_of_a_quiet_cluster_is_verified() {
    let node = Node::start(json!({"history": {"storeRef": {"name": "s"}, "interval": "1s"}})).await;
    let _archiver = node.start_archiver();
    let verify = async |revision: i64| {
        node.wait_until_archived(revision).await;
        let job = json!(history_test_restore(&node.cluster(), false));
        let message = node.run(&job).await.unwrap();
        assert!(message.contains("matches the live data"), "{message}");
    };
    verify(1).await;

    let revision = node.put_and_delete_keys().await + 1;
    node.wait_until_archived(revision).await;
    let request = pb::CompactionRequest {
        revision,
        physical: true,
    };
    node.member
        .client()
        .kv
        .clone()
        .compact(request)
        .await
        .unwrap();
    verify(revision).await;
}
