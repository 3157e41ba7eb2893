//! Backup stores, schedules, and what a cluster reports about its backups.

use metastore_operator::testing::{reconcile_backup_once, reconcile_schedule_once};

use super::lifecycle::three_member_cluster;
use super::*;

const SCHEDULE: &str = "metastorebackupschedules/nightly";

fn hours_ago(hours: i64) -> Value {
    json!(Time(Timestamp::now() - SignedDuration::from_hours(hours)))
}

pub(super) fn add_backup(harness: &Harness, name: &str, hours: i64) {
    let condition = |kind| json!({"type": kind, "status": "True", "reason": "", "message": "", "lastTransitionTime": hours_ago(hours)});
    let mut backup = backup_object(name, "c");
    backup["metadata"]["uid"] = json!("1");
    backup["metadata"]["labels"] = json!({(names::SCHEDULE_LABEL): "nightly"});
    backup["status"] = json!({
        "phase": "Succeeded", "observedGeneration": 0, "clusterID": "7777",
        "artifact": format!("n/c/7777/{name}-1.db"), "finishedAt": hours_ago(hours),
        "conditions": [condition("Complete"), condition("Verified")],
    });
    harness.insert(&format!("metastorebackups/{name}"), backup);
}

/// Adds or resets an old schedule, whose backup `b` has just been verified.
pub(super) fn add_schedule(harness: &Harness) {
    let schedule = json!({
        "apiVersion": "metastore.io/v1alpha1",
        "kind": "MetaStoreBackupSchedule",
        "metadata": {"name": "nightly", "namespace": "n", "uid": "s", "creationTimestamp": hours_ago(100)},
        "spec": {"clusterRef": {"name": "c"}, "storeRef": {"name": "backups"}, "schedule": "@daily"},
    });
    harness.insert(SCHEDULE, schedule);
    add_backup(harness, "b", 0);
}

async fn reconcile_schedule(harness: &Harness) -> Value {
    let schedule = serde_json::from_value(harness.get(SCHEDULE)).unwrap();
    reconcile_schedule_once(&schedule, &harness.context)
        .await
        .unwrap();
    harness.get(SCHEDULE)
}

async fn reconcile_backup(harness: &Harness) -> Value {
    let backup = serde_json::from_value(harness.get("metastorebackups/b")).unwrap();
    reconcile_backup_once(&backup, &harness.context)
        .await
        .unwrap();
    harness.get("metastorebackups/b")
}

/// Makes every Job report this termination message.
fn set_job_report(harness: &Harness, report: &Value) {
    let state = json!({"terminated": {"exitCode": 0, "message": report.to_string()}});
    let agent = json!({"name": "agent", "state": state, "image": "", "imageID": "", "ready": false, "restartCount": 0});
    let pod = json!({"metadata": {"name": "job"}, "status": {"containerStatuses": [agent]}});
    harness.world().other_pods = vec![pod];
}

fn agent_settings(job: &Value) -> Value {
    let variables = job["spec"]["template"]["spec"]["containers"][0]["env"]
        .as_array()
        .unwrap();
    let settings = variables
        .iter()
        .find(|it| it["name"] == "METASTORE_AGENT_SETTINGS")
        .unwrap();
    serde_json::from_str(settings["value"].as_str().unwrap()).unwrap()
}

/// The members get TLS when they restart, which may be days after the spec has changed.
#[tokio::test]
async fn backup_uses_plaintext_until_the_members_serve_tls() {
    let harness = three_member_cluster().await;
    harness.spec()["paused"] = json!(true);
    harness.spec()["tls"] = json!({"client": {"mode": "Permissive"}, "issuer": {"operatorCA": {}}});
    harness.settle().await;
    let status = &harness.get("metastoreclusters/c")["status"];
    assert_eq!(status["endpoint"], "http://c.n.svc:2379");

    harness.insert("metastorebackups/b", backup_object("b", "c"));
    reconcile_backup(&harness).await;
    let endpoint = &agent_settings(&harness.get("jobs/b-backup"))["endpoint"];
    assert!(
        endpoint.as_str().unwrap().starts_with("http://c-"),
        "{endpoint}"
    );
}

#[tokio::test]
async fn backups_are_healthy_only_with_a_working_schedule_and_a_verified_backup() {
    let harness = three_member_cluster().await;
    let old = json!({"status": {"finishedAt": hours_ago(50)}});
    let none = || json!({});
    for (schedule, backup, expected) in [
        (none(), none(), "True AsExpected"),
        (
            json!({"timeZone": "Europe/Munich"}),
            none(),
            "False InvalidSchedule",
        ),
        (
            json!({"schedule": "0 0 30 2 *"}),
            none(),
            "False InvalidSchedule",
        ),
        (
            json!({"storeRef": {"name": "typo"}}),
            none(),
            "False StoreNotFound",
        ),
        (none(), old.clone(), "False BackupOverdue"),
        (json!({"suspend": true}), old, "False BackupOverdue"),
        (
            none(),
            json!({"status": {"conditions": []}}),
            "False BackupOverdue",
        ),
        (
            none(),
            json!({"status": {"unconfirmed": true}}),
            "False BackupOverdue",
        ),
        (
            none(),
            json!({"status": {"clusterID": "1"}}),
            "Unknown NotVerified",
        ),
        (
            json!({"verify": false}),
            json!({"status": {"conditions": []}}),
            "Unknown NotVerified",
        ),
    ] {
        add_schedule(&harness);
        merge(
            &mut harness.world().object_mut(SCHEDULE)["spec"],
            schedule.clone(),
        );
        merge(
            harness.world().object_mut("metastorebackups/b"),
            backup.clone(),
        );

        harness.pass().await;
        assert_eq!(
            harness.condition("BackupHealthy"),
            expected,
            "{schedule} {backup}"
        );
    }
}

#[tokio::test]
async fn an_undecodable_store_is_not_reported_as_missing() {
    let harness = three_member_cluster().await;
    add_schedule(&harness);
    let name = harness.get(SCHEDULE)["spec"]["storeRef"]["name"].take();
    let store = format!("metastorebackupstores/{}", name.as_str().unwrap());
    harness.world().object_mut(&store)["spec"] = json!({"s3": 7});

    harness.pass().await;
    assert_eq!(harness.condition("BackupHealthy"), "False InvalidSpec");
}

#[tokio::test]
async fn schedule_creates_no_backup_without_its_cluster_and_store() {
    let harness = Harness::new(Server::default()).await;
    for (change, expected, backups) in [
        (
            json!({"clusterRef": {"name": "typo"}}),
            "False ClusterNotFound",
            1,
        ),
        (
            json!({"storeRef": {"name": "typo"}}),
            "False StoreNotFound",
            1,
        ),
        (json!({}), "True AsExpected", 2),
    ] {
        add_schedule(&harness);
        merge(&mut harness.world().object_mut(SCHEDULE)["spec"], change);
        assert_eq!(
            condition(&reconcile_schedule(&harness).await, "Ready"),
            expected
        );
        assert_eq!(harness.paths("metastorebackups").len(), backups);
    }
}

/// Applies `keepLast: 1`, and returns the backups that have expired.
async fn expired_backups(harness: &Harness) -> Vec<String> {
    let settings = json!({"suspend": true, "retention": {"keepLast": 1}});
    merge(&mut harness.world().object_mut(SCHEDULE)["spec"], settings);
    reconcile_schedule(harness).await;

    let mut paths = harness.paths("metastorebackups");
    paths.retain(|path| {
        harness.get(path)["metadata"]["annotations"][names::EXPIRED_ANNOTATION] == "true"
    });
    paths
}

/// In each case, the two oldest backups have the namespace, cluster name and schedule of the
/// running cluster. Their cluster may be the original of a drill, whose backups are failing.
#[tokio::test]
async fn a_cluster_prunes_only_the_backups_that_it_has_taken_itself() {
    let harness = three_member_cluster().await;
    for (case, change) in [
        (
            "a copy from volume snapshots, with recreated objects",
            json!({"metadata": {"uid": "2"}}),
        ),
        ("a restore", json!({"status": {"clusterID": "a1"}})),
        ("excluded by hand", json!({"metadata": {"labels": null}})),
    ] {
        add_schedule(&harness);
        add_backup(&harness, "own", 24);
        for (name, hours) in [("foreign", 72), ("oldest", 96)] {
            add_backup(&harness, name, hours);
            let path = format!("metastorebackups/{name}");
            merge(harness.world().object_mut(&path), change.clone());
        }

        assert_eq!(
            expired_backups(&harness).await,
            ["metastorebackups/own"],
            "{case}"
        );
        // Only a Job could delete files that have no backup object.
        assert_eq!(harness.paths("jobs"), [""; 0], "{case}");
    }
}

#[tokio::test]
async fn backup_from_a_clock_that_was_ahead_displaces_no_other() {
    let harness = three_member_cluster().await;
    add_schedule(&harness);
    add_backup(&harness, "future", -1000);
    add_backup(&harness, "old", 24);

    assert_eq!(expired_backups(&harness).await, ["metastorebackups/old"]);
    harness.settle().await;
    assert!(!harness.status().to_string().contains("future"));
}

#[tokio::test]
async fn expired_backup_is_not_restored() {
    let harness = three_member_cluster().await;
    add_schedule(&harness);
    add_backup(&harness, "old", 24);
    assert_eq!(expired_backups(&harness).await, ["metastorebackups/old"]);

    let restore = json!({"backupRef": {"name": "old"}, "acceptDataLoss": "7777"});
    add_task(
        &mut harness.world(),
        "t",
        json!({"restoreInPlace": restore}),
    );
    harness.settle().await;

    let status = harness.get("metastoretasks/t")["status"].to_string();
    assert!(status.contains("the backup old has expired"), "{status}");
}

#[tokio::test]
async fn no_backup_expires_while_the_cluster_is_gone() {
    let harness = three_member_cluster().await;
    add_schedule(&harness);
    add_backup(&harness, "old", 24);
    harness.world().objects.remove("metastoreclusters/c");
    assert_eq!(expired_backups(&harness).await, [""; 0]);
}

#[tokio::test]
async fn scheduled_backup_records_its_origin() {
    let harness = three_member_cluster().await;
    add_schedule(&harness);
    reconcile_schedule(&harness).await;
    let mut backup = harness.get(&harness.paths("metastorebackups")[1]);
    merge(
        &mut backup,
        json!({"status": null, "metadata": {"name": "b", "uid": "b"}}),
    );
    harness.insert("metastorebackups/b", backup);

    let backup = reconcile_backup(&harness).await;
    let origin = &agent_settings(&harness.get("jobs/b-backup"))["origin"];
    let expected = json!({"schedule": "nightly", "settings": {"replicas": 3}});
    assert!(is_superset(origin, &expected), "{origin}");

    let annotation = &backup["metadata"]["annotations"][names::ABANDONED_AT_ANNOTATION];
    let abandoned_at: Timestamp = serde_json::from_value(annotation.clone()).unwrap();
    assert!(
        (23..=48).contains(&abandoned_at.duration_since(Timestamp::now()).as_hours()),
        "{backup}"
    );
}

#[tokio::test]
async fn recreated_backup_is_ready_only_once_its_artifact_is_found() {
    let harness = three_member_cluster().await;
    for (report, phase, ready) in [
        (json!(true), "Succeeded", "True"),
        (json!(false), "Rejected", "False"),
        (json!("garbage"), "Succeeded", "Unknown"),
    ] {
        add_backup(&harness, "b", 0);
        reconcile_backup(&harness).await;
        super::history::recreate(&harness, "metastorebackups/b");
        assert_eq!(
            condition(&reconcile_backup(&harness).await, "Ready"),
            "Unknown Recreated"
        );

        set_job_report(&harness, &report);
        let backup = reconcile_backup(&harness).await;
        assert_eq!(backup["status"]["phase"], phase);
        assert!(condition(&backup, "Ready").starts_with(ready), "{backup}");
    }
}

#[tokio::test]
async fn backups_are_overdue_after_their_schedule_was_deleted() {
    let harness = three_member_cluster().await;
    for (hours, expected) in [(-1, "Unknown NoSchedule"), (2, "False BackupOverdue")] {
        add_backup(&harness, "b", 40);
        let annotations = json!({(names::ABANDONED_AT_ANNOTATION): hours_ago(hours)});
        harness.world().object_mut("metastorebackups/b")["metadata"]["annotations"] = annotations;
        harness.pass().await;
        assert_eq!(harness.condition("BackupHealthy"), expected);
    }
}

#[tokio::test]
async fn only_a_good_backup_of_the_same_cluster_displaces_an_older_one() {
    let harness = three_member_cluster().await;
    let uncompared = json!({"type": "Complete", "status": "True", "reason": "", "message": "", "lastTransitionTime": hours_ago(0)});
    for (change, expires) in [
        (json!({}), true),
        (json!({"spec": {"clusterRef": {"name": "other"}}}), false),
        (json!({"status": {"clusterID": "a1"}}), false),
        (
            json!({"metadata": {"uid": "2"}, "status": {"unconfirmed": true}}),
            false,
        ),
        (json!({"status": {"conditions": [uncompared]}}), false),
    ] {
        add_schedule(&harness);
        add_backup(&harness, "old", 24);
        merge(
            harness.world().object_mut("metastorebackups/b"),
            change.clone(),
        );

        let expected: &[&str] = if expires {
            &["metastorebackups/old"]
        } else {
            &[]
        };
        assert_eq!(expired_backups(&harness).await, expected, "{change}");
    }
}

#[tokio::test]
async fn backup_is_not_verified_while_its_artifact_is_gone() {
    let harness = three_member_cluster().await;
    add_schedule(&harness);
    for (report, stored, verified, healthy) in [
        (json!("garbage"), "Unknown", "True", "True"),
        (json!(false), "False", "False", "False"),
        (json!("garbage"), "Unknown", "False", "False"),
        (json!(true), "True", "True", "True"),
    ] {
        harness.world().object_mut("metastorebackups/b")["status"]["checkedAt"] = hours_ago(3);
        harness.world().objects.remove("jobs/b-check");
        reconcile_backup(&harness).await;
        set_job_report(&harness, &report);
        let backup = reconcile_backup(&harness).await;
        assert!(condition(&backup, "Stored").starts_with(stored), "{backup}");
        assert!(
            condition(&backup, "Verified").starts_with(verified),
            "{backup}"
        );

        harness.pass().await;
        assert!(
            harness.condition("BackupHealthy").starts_with(healthy),
            "{report}"
        );
    }
    assert_eq!(
        harness.world().warnings,
        [
            "VerificationFailed: the backup b failed its verification, or its artifact is gone: see its status"
        ]
    );
}

#[tokio::test]
async fn backup_of_another_cluster_is_not_restored_by_name() {
    let harness = three_member_cluster().await;
    add_backup(&harness, "b", 0);
    harness.world().object_mut("metastorebackups/b")["spec"]["clusterRef"]["name"] = json!("other");

    let restore = json!({"backupRef": {"name": "b"}, "acceptDataLoss": "7777"});
    add_task(
        &mut harness.world(),
        "t",
        json!({"restoreInPlace": restore}),
    );
    harness.settle().await;

    let status = harness.get("metastoretasks/t")["status"].to_string();
    assert!(status.contains("is of another cluster, other"), "{status}");
}

#[tokio::test]
async fn backup_that_is_expired_by_hand_outlasts_its_restore() {
    let harness = three_member_cluster().await;
    add_backup(&harness, "b", 0);
    let restore = json!({"backupRef": {"name": "b"}, "acceptDataLoss": "7777"});
    add_task(
        &mut harness.world(),
        "t",
        json!({"restoreInPlace": restore}),
    );
    harness.world().object_mut("metastorebackups/b")["metadata"]["annotations"] =
        json!({(names::EXPIRED_ANNOTATION): "true"});

    let backup = reconcile_backup(&harness).await;
    assert_eq!(condition(&backup, "Deleted"), "False JobPending");
    assert_eq!(harness.paths("jobs"), [""; 0]);

    harness.world().objects.remove("metastoretasks/t");
    reconcile_backup(&harness).await;
    assert_eq!(harness.paths("jobs"), ["jobs/b-delete"]);
}
