//! The archiver Deployment, the history status and the `undo` task.

use metastore_operator::testing::{reconcile_backup_once, reconcile_task_once};
use metastore_operator_api::UndoStatus;

use super::lifecycle::three_member_cluster;
use super::plugin::plugin_with_input;
use super::*;

async fn cluster_with_history() -> Harness {
    let harness = three_member_cluster().await;
    let s3 = json!({"bucket": "b", "credentialsSecretRef": {"name": "keys"}});
    harness.insert(
        "metastorebackupstores/s3",
        store_object("s3", &json!({"s3": s3})),
    );
    harness.spec()["history"] = json!({"storeRef": {"name": "s3"}});
    harness.settle().await;
    harness
}

#[tokio::test]
async fn archiver_restarts_when_its_secret_changes_and_is_deleted_when_disabled() {
    let harness = cluster_with_history().await;
    let template = || harness.get("deployments/c-history")["spec"]["template"].clone();
    // The API server drops empty lists.
    let drop_list = json!({"spec": {"template": {"spec": {"imagePullSecrets": null}}}});
    harness.world().webhook = Some(("deployments/c-history", drop_list));
    let before = template()["metadata"].clone();
    let secret = json!({"metadata": {"name": "keys"}, "data": {"AWS_ACCESS_KEY_ID": "bmV3"}});
    harness.insert("secrets/keys", secret);
    harness.settle().await;
    assert_ne!(template()["metadata"], before);
    harness.spec()["history"] = Value::Null;
    harness.settle().await;
    assert!(template().is_null() && harness.get("networkpolicies/c-history").is_null());
    assert!(harness.status()["history"].is_null());
}

#[tokio::test]
async fn a_single_archiver_has_no_anti_affinity() {
    let harness = cluster_with_history().await;
    let deployment = harness.get("deployments/c-history");
    assert_eq!(deployment["spec"]["replicas"], 1);
    assert!(deployment["spec"]["template"]["spec"]["affinity"].is_null());
}

#[tokio::test]
async fn archiver_progress_causes_no_status_write() {
    let harness = cluster_with_history().await;
    let revision = Arc::new(AtomicU64::new(1));
    let respond = move || async move {
        let revision = revision.fetch_add(1, Ordering::Relaxed);
        let until = Timestamp::UNIX_EPOCH + Duration::from_secs(revision);
        axum::Json(json!({
            "from": Timestamp::UNIX_EPOCH, "until": until, "revision": revision, "lagSeconds": 1.5, "gaps": 0,
            "lastGap": null, "error": "",
        }))
    };

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut pod = harness.get("deployments/c-history")["spec"]["template"].clone();
    pod["spec"]["containers"][0]["ports"][0]["containerPort"] =
        json!(listener.local_addr().unwrap().port());
    merge(
        &mut pod,
        json!({"metadata": {"name": "c-history-x"}, "status": {"podIP": "127.0.0.1"}}),
    );
    let router = axum::Router::new().route("/status", axum::routing::get(respond));
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });

    let fields = json!([{"manager": names::FIELD_MANAGER, "subresource": "status", "time": Timestamp::now() + Duration::from_secs(3600)}]);
    harness.world().other_pods.push(pod);
    harness.world().object_mut("metastoreclusters/c")["metadata"]["managedFields"] = fields;

    harness.settle().await;
    let history = &harness.status()["history"];
    assert!(
        history["until"].is_string() && history["lastVerified"].is_string(),
        "{history}"
    );
    assert_eq!(harness.paths("jobs"), ["jobs/c-history-test"]);
}

/// The output is piped to `kubectl apply`. So the plugin must print nothing itself, and must not
/// request a terminal, which would merge stderr into stdout.
#[tokio::test]
async fn plugin_passes_flags_to_show_and_adds_nothing_to_its_output() {
    let harness = cluster_with_history().await;
    let mut pod = harness.get("deployments/c-history")["spec"]["template"].clone();
    pod["spec"]["containers"][0]["args"] = json!(["archive", "--to=s3://b"]);
    let metadata = json!({"name": "archiver", "namespace": "n"});
    merge(
        &mut pod,
        json!({"metadata": metadata, "status": {"phase": "Running"}}),
    );
    harness.world().other_pods.push(pod);

    let arguments = ["show", "c", "incident/7", "--at=5", "--", "--new", "flag"];
    assert_eq!(
        plugin_with_input(&harness, &arguments, "").await.unwrap(),
        "exec --container history --namespace n archiver -- \
         metastore-history show incident/7 --at=5 --new flag --from=s3://b\n"
    );
}

/// A cluster in which every undo Job reports the same plan.
async fn cluster_with_undo_plan() -> Harness {
    let harness = three_member_cluster().await;
    let plan = UndoStatus {
        revision: 77,
        planned_at: 80,
        create: 3,
        text: "the plan".into(),
        ..UndoStatus::default()
    };
    let state = json!({"terminated": {"exitCode": 0, "message": json!(plan).to_string()}});
    let agent = json!({"name": "agent", "state": state, "image": "", "imageID": "", "ready": false, "restartCount": 0});
    let pod = json!({"metadata": {"name": "undo"}, "status": {"containerStatuses": [agent]}});
    harness.world().other_pods.push(pod);
    harness
}

#[tokio::test]
async fn plugin_applies_an_undo_plan_only_after_confirmation() {
    let harness = cluster_with_undo_plan().await;
    let applied_undos = || {
        let specs = harness
            .paths("metastoretasks")
            .into_iter()
            .map(|path| harness.get(&path)["spec"]["undo"].clone());
        specs
            .filter(|undo| undo["dryRun"] == false)
            .collect::<Vec<_>>()
    };

    assert_eq!(
        plugin_with_input(&harness, &["undo", "c", "prefix=a"], "no\n").await,
        None
    );
    let arguments = ["undo", "c", "prefix=a", "--dry-run", "--yes"];
    assert!(
        plugin_with_input(&harness, &arguments, "")
            .await
            .unwrap()
            .contains("the plan")
    );
    assert!(applied_undos().is_empty());

    plugin_with_input(
        &harness,
        &["undo", "c", "prefix=a", "--dry-run", "--at=2h"],
        "",
    )
    .await
    .unwrap();
    let restore_point_of = |path: &String| {
        harness.get(path)["spec"]["undo"]["at"]
            .as_str()?
            .parse::<Timestamp>()
            .ok()
    };
    let restore_point = harness
        .paths("metastoretasks")
        .iter()
        .find_map(restore_point_of)
        .unwrap();
    assert_eq!(Timestamp::now().duration_since(restore_point).as_hours(), 2);

    plugin_with_input(&harness, &["undo", "c", "prefix=a", "--exact"], "yes\n")
        .await
        .unwrap();
    let [undo] = applied_undos().try_into().unwrap();
    assert!(
        is_superset(&undo, &json!({"plannedAt": 80, "exact": true})),
        "{undo}"
    );
    assert!(undo["expiresAt"].is_string(), "{undo}");
}

#[tokio::test]
async fn operator_crashing_after_each_write_creates_one_undo_job() {
    let harness = cluster_with_undo_plan().await;
    add_task(
        &mut harness.world(),
        "u",
        json!({"undo": {"target": "key=a"}}),
    );
    *harness.server.crash_policy.lock() = CrashPolicy::AfterEachWrite;
    harness.settle().await;
    let status = &harness.get("metastoretasks/u")["status"];
    assert!(
        is_superset(
            status,
            &json!({"phase": "Succeeded", "undo": {"text": "the plan"}})
        ),
        "{status}"
    );
    let calls = [
        harness.server.changes.lock().clone(),
        harness.server.noop_calls.lock().clone(),
    ]
    .concat();
    assert_eq!(
        calls.iter().filter(|call| call.contains("jobs/")).count(),
        1,
        "{calls:?}"
    );
}

/// Gives the object a new UID and resets its status, as restoring its namespace with Velero would.
/// Deletes all Jobs.
pub(super) fn recreate(harness: &Harness, path: &str) -> Value {
    let mut world = harness.world();
    world.objects.retain(|path, _| !path.starts_with("jobs/"));
    let object = world.object_mut(path);
    object["status"] = json!({"observedGeneration": -1});
    object["metadata"]["uid"] = json!("2");
    object.clone()
}

#[tokio::test]
async fn restored_or_reapplied_task_does_not_run_again() {
    let harness = cluster_with_undo_plan().await;
    add_task(
        &mut harness.world(),
        "u",
        json!({"undo": {"target": "key=a"}}),
    );
    harness.settle().await;
    assert_eq!(
        harness.get("metastoretasks/u")["status"]["phase"],
        "Succeeded"
    );

    let identity = harness.get("configmaps/c-identity");
    // In the first iteration, only the task's annotation records the earlier run. In the second,
    // only the identity ConfigMap does, as when a manifest is reapplied from Git.
    harness.world().object_mut("configmaps/c-identity")["data"]["startedTasks"] = json!("[]");
    for _ in 0..2 {
        let task = serde_json::from_value(recreate(&harness, "metastoretasks/u")).unwrap();
        harness.settle().await;
        assert_eq!(harness.paths("jobs"), [""; 0]);
        reconcile_task_once(&task, &harness.context).await.unwrap();
        let status = &harness.get("metastoretasks/u")["status"];
        assert_eq!(status["phase"], "Rejected");
        assert!(is_superset(
            &status["conditions"][1],
            &json!({"type": "Ready", "status": "True"})
        ));

        let mut world = harness.world();
        *world.object_mut("configmaps/c-identity") = identity.clone();
        world.object_mut("metastoretasks/u")["metadata"]["annotations"] = json!({});
    }
}

/// The task was deleted while it ran, so its outcome is unknown.
#[tokio::test]
async fn recreated_unfinished_task_is_stalled() {
    let harness = cluster_with_undo_plan().await;
    add_task(
        &mut harness.world(),
        "t",
        json!({"undo": {"target": "key=a"}}),
    );
    harness.pass().await;
    assert_eq!(
        harness.get("metastoretasks/t")["status"]["phase"],
        "Running"
    );

    let task = serde_json::from_value(recreate(&harness, "metastoretasks/t")).unwrap();
    reconcile_task_once(&task, &harness.context).await.unwrap();
    assert_eq!(
        condition(&harness.get("metastoretasks/t"), "Stalled"),
        "True AlreadyStarted"
    );
}

#[tokio::test]
async fn archiver_keeps_running_while_its_store_is_missing() {
    let harness = cluster_with_history().await;
    let before = harness.get("deployments/c-history");
    harness.world().objects.remove("metastorebackupstores/s3");
    harness.settle().await;
    assert!(before.is_object() && harness.get("deployments/c-history") == before);
    assert_eq!(harness.condition("BackupHealthy"), "False StoreNotFound");
}

#[tokio::test]
async fn recreated_failed_task_is_stalled() {
    // The task fails because its undo Job leaves no termination message.
    let harness = three_member_cluster().await;
    add_task(
        &mut harness.world(),
        "t",
        json!({"undo": {"target": "key=a"}}),
    );
    *harness.server.crash_policy.lock() = CrashPolicy::AfterEachWrite;
    harness.settle().await;
    assert_eq!(harness.get("metastoretasks/t")["status"]["phase"], "Failed");
    *harness.server.crash_policy.lock() = CrashPolicy::None;
    let task = serde_json::from_value(recreate(&harness, "metastoretasks/t")).unwrap();
    reconcile_task_once(&task, &harness.context).await.unwrap();
    let status = &harness.get("metastoretasks/t")["status"];
    let stalled = json!({"type": "Stalled", "status": "True", "reason": "AlreadyStarted"});
    assert!(is_superset(&status["conditions"][3], &stalled), "{status}");
}

#[tokio::test]
async fn recreated_backup_keeps_its_artifact_only_if_namespace_and_name_match() {
    let harness = three_member_cluster().await;
    for (artifact, phase, job) in [
        ("n/c/7777/b-1.db", "Succeeded", Some("jobs/b-check")),
        ("other/c/7777/b-1.db", "Rejected", None),
        ("n/c/7777/b-old-1.db", "Running", Some("jobs/b-backup")),
    ] {
        let mut backup = backup_object("b", "c");
        backup["metadata"]["uid"] = json!("1");
        backup["status"] = json!({"phase": "Succeeded", "artifact": artifact, "clusterID": "7777"});
        harness.insert("metastorebackups/b", backup.clone());
        reconcile_backup_once(&serde_json::from_value(backup).unwrap(), &harness.context)
            .await
            .unwrap();
        let backup = serde_json::from_value(recreate(&harness, "metastorebackups/b")).unwrap();
        reconcile_backup_once(&backup, &harness.context)
            .await
            .unwrap();
        let status = &harness.get("metastorebackups/b")["status"];
        assert_eq!(status["phase"], phase);
        assert_eq!(status["artifact"] == artifact, phase == "Succeeded");
        assert_eq!(harness.paths("jobs"), Vec::from_iter(job));
    }
}
