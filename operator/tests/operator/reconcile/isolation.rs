//! An object that the operator cannot decode or reconcile affects no other object.

use std::process::Stdio;

use metastore_operator::testing::{contain, reconcile_backup_once, reconcile_schedule_once};
use metastore_tests::eventually;
use metastore_tests::member::free_port;
use tokio::process::Command;

use super::backups::{add_backup, add_schedule};
use super::lifecycle::{converge, has_voters, three_member_cluster};
use super::*;

const KINDS: [(&str, &str); 5] = [
    ("MetaStoreCluster", "metastoreclusters"),
    ("MetaStoreBackup", "metastorebackups"),
    ("MetaStoreBackupSchedule", "metastorebackupschedules"),
    ("MetaStoreTask", "metastoretasks"),
    ("MetaStoreUser", "metastoreusers"),
];

/// Adds an undecodable object of each kind. The cluster's affinity lacks a list.
fn add_undecodable_objects(harness: &Harness) {
    let rules = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"topologyKey": "a"}});
    for (kind, plural) in KINDS {
        let object = json!({
            "apiVersion": "metastore.io/v1alpha1",
            "kind": kind,
            "metadata": {"name": "bad", "namespace": "n", "uid": "bad", "generation": 1},
            "spec": {"clusterRef": "c", "pods": {"affinity": {"podAntiAffinity": rules}}},
        });
        harness.insert(&format!("{plural}/bad"), object);
    }
}

#[tokio::test]
async fn cluster_is_reconciled_beside_undecodable_objects() {
    let harness = three_member_cluster().await;
    add_undecodable_objects(&harness);
    harness.spec()["replicas"] = json!(1);
    converge(&harness, "undecodable objects", |world| {
        has_voters(world, 1)
    })
    .await;
}

fn deny_writes(harness: &Harness, path: &'static str) {
    harness.server.faults.lock().denied_paths.push(path);
}

#[track_caller]
fn assert_reports(harness: &Harness, path: &str, text: &str) {
    let object = harness.get(path);
    assert!(!condition(&object, "Ready").starts_with("True"), "{object}");
    assert!(object["status"].to_string().contains(text), "{object}");
}

/// Each bad object can be decoded, but a member or the API server rejects what it asks for. Its
/// name sorts before those of the healthy objects, so it is processed first.
#[tokio::test]
async fn one_bad_object_of_each_kind_affects_only_itself() {
    let fixture = super::users::Fixture::with_harness(three_member_cluster().await).await;
    let harness = &fixture.harness;

    fixture.add_user("bad", json!({}));
    fixture.choose_password("bad", &"a".repeat(73));
    fixture.sync().await;
    assert_reports(harness, "metastoreusers/bad", "72 bytes");
    let healthy = harness.get("metastoreusers/orders");
    assert_eq!(condition(&healthy, "Ready"), "True AsExpected");

    bad_cluster_affects_only_itself(harness).await;
    bad_tasks_affect_only_themselves(harness).await;
    bad_backup_and_schedule_affect_only_themselves(harness).await;
}

/// The cluster `c` stays healthy, and runs the tasks of the next step.
async fn bad_cluster_affects_only_itself(harness: &Harness) {
    let mut cluster = harness.get("metastoreclusters/c");
    cluster["metadata"] = json!({"name": "bad", "namespace": "n", "uid": "bad", "generation": 1});
    cluster["status"] = Value::Null;
    harness.insert("metastoreclusters/bad", cluster.clone());
    let identity = json!({"metadata": {"name": "bad-identity"}, "data": {"clusterID": "?", "seed": "s", "token": "t"}});
    harness.insert("configmaps/bad-identity", identity);

    let cluster = serde_json::from_value(cluster).unwrap();
    let outcome = Box::pin(reconcile_once(&cluster, &harness.context)).await;
    outcome.unwrap_err();
    assert_reports(harness, "metastoreclusters/bad", "malformed value");
}

async fn bad_tasks_affect_only_themselves(harness: &Harness) {
    let restore = json!({"restoreInPlace": {
        "acceptDataLoss": "7777",
        "source": {"storeRef": {"name": "backups"}, "artifact": "n/c/1/a.db"},
    }});
    add_task(&mut harness.world(), "bad", json!({"defrag": {}}));
    add_task(&mut harness.world(), "badjob", restore);
    add_task(&mut harness.world(), "healthy", json!({"defrag": {}}));
    deny_writes(harness, "/metastoretasks/bad");
    deny_writes(harness, "/jobs/c-badjob-test");

    converge(harness, "the healthy task runs", |world| {
        world.object("metastoretasks/healthy")["status"]["phase"] == "Succeeded"
    })
    .await;
    for path in ["metastoretasks/bad", "metastoretasks/badjob"] {
        assert_reports(harness, path, "rejected with 422");
    }
}

async fn bad_backup_and_schedule_affect_only_themselves(harness: &Harness) {
    const SCHEDULE: &str = "metastorebackupschedules/nightly";
    let reconcile_schedule = async || {
        let schedule = serde_json::from_value(harness.get(SCHEDULE)).unwrap();
        reconcile_schedule_once(&schedule, &harness.context).await
    };
    let is_expired = |name: &str| {
        let backup = harness.get(&format!("metastorebackups/{name}"));
        backup["metadata"]["annotations"][names::EXPIRED_ANNOTATION] == "true"
    };

    deny_writes(harness, "/jobs/bad-backup");
    for name in ["bad", "healthy"] {
        let backup = backup_object(name, "c");
        harness.insert(&format!("metastorebackups/{name}"), backup.clone());
        let backup = serde_json::from_value(backup).unwrap();
        let outcome = Box::pin(reconcile_backup_once(&backup, &harness.context)).await;
        outcome.unwrap();
    }
    assert_reports(harness, "metastorebackups/bad", "rejected with 422");
    assert!(!harness.get("jobs/healthy-backup").is_null());

    // One backup cannot be marked as expired. Another is named by a cluster that cannot be decoded.
    add_schedule(harness);
    let retention = json!({"keepLast": 1, "daily": 0, "weekly": 0, "monthly": 0});
    harness.world().object_mut(SCHEDULE)["spec"]["retention"] = retention;
    for (name, hours) in [("new", 30), ("old", 31), ("older", 32), ("restoring", 33)] {
        add_backup(harness, name, hours);
    }
    let restore = json!({"restore": {"backupRef": {"name": "restoring"}}});
    harness.world().object_mut("metastoreclusters/bad")["spec"] =
        json!({"replicas": "three", "bootstrap": restore});
    deny_writes(harness, "/metastorebackups/old");

    // The schedule cannot create the backup that is due either.
    harness.server.faults.lock().always_reject = Some(("PATCH", "/metastorebackups/nightly-", 403));
    reconcile_schedule().await.unwrap_err();
    assert_reports(harness, SCHEDULE, "rejected with 403");
    let expired = ["b", "new", "old", "older", "restoring"].map(is_expired);
    assert_eq!(expired, [false, true, false, true, false]);

    // The backup is still due.
    harness.server.faults.lock().always_reject = None;
    reconcile_schedule().await.unwrap_err();
    assert_reports(harness, SCHEDULE, "the backup old");
    let backups = harness.paths("metastorebackups");
    assert!(backups.iter().any(|path| path.contains("nightly-")));
}

/// Runs the real operator, because only its controllers list clusters.
#[tokio::test]
async fn operator_starts_beside_undecodable_objects_and_reports_them() {
    let harness = Harness::new(Server::default()).await;
    add_undecodable_objects(&harness);
    let user = json!({
        "apiVersion": "metastore.io/v1alpha1",
        "kind": "MetaStoreUser",
        "metadata": {"name": "lonely", "namespace": "n", "uid": "lonely", "generation": 1},
        "spec": {"clusterRef": {"name": "bad"}},
    });
    harness.insert("metastoreusers/lonely", user);

    let dir = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let _operator = Command::new(env!("CARGO_BIN_EXE_metastore-operator"))
        .args(["--namespaces=n", "--listen", &address])
        .env("KUBECONFIG", harness.write_kubeconfig(dir.path()))
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let get = async |path: &str| {
        let output = Command::new("curl")
            .args(["-s", &format!("http://{address}{path}")])
            .output();
        String::from_utf8(output.await.unwrap().stdout).unwrap()
    };

    eventually(
        "the other cluster gets a member",
        Duration::from_secs(60),
        || async {
            let is_done = !harness.paths("statefulsets").is_empty();
            is_done
                .then_some(())
                .ok_or_else(|| harness.status().to_string())
        },
    )
    .await;
    for (kind, plural) in KINDS {
        eventually(
            "the object is reported",
            Duration::from_secs(60),
            || async {
                let object = harness.get(&format!("{plural}/bad"));
                let is_done = condition(&object, "Stalled") == "True Undecodable";
                is_done.then_some(()).ok_or_else(|| object.to_string())
            },
        )
        .await;
        let series = format!(r#"undecodable_objects{{kind="{kind}",name="bad",namespace="n"}} 1"#);
        assert!(get("/metrics").await.contains(&series), "{series}");
    }
    eventually("the user is unready", Duration::from_secs(60), || async {
        let metrics = get("/metrics").await;
        let has_series = metrics.contains(r#"unready_users{name="lonely",namespace="n"} 1"#);
        has_series.then_some(()).ok_or(metrics)
    })
    .await;
    assert_eq!([get("/readyz").await, get("/healthz").await], ["ok\n"; 2]);
}

#[tokio::test(start_paused = true)]
async fn panic_or_hang_becomes_an_error() {
    let error = contain(async { panic!("a planted bug") })
        .await
        .unwrap_err();
    assert!(error.to_string().contains("panicked"), "{error}");
    let error = contain(std::future::pending()).await.unwrap_err();
    assert!(error.to_string().contains("cancelled"), "{error}");
}
