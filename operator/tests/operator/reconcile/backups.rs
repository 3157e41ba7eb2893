//! Backup stores, schedules, and what a cluster reports about its backups.

use metastore_operator::testing::{reconcile_backup_once, reconcile_schedule_once};

use super::lifecycle::three_member_cluster;
use super::*;

const SCHEDULE: &str = "metastorebackupschedules/nightly";

fn hours_ago(hours: i64) -> Value {
    json!(Time(Timestamp::now() - SignedDuration::from_hours(hours)))
}

fn add_backup(harness: &Harness, name: &str, hours: i64) {
    let condition = |kind| json!({"type": kind, "status": "True", "reason": "", "message": "", "lastTransitionTime": hours_ago(hours)});
    let mut backup = backup_object(name, "c");
    backup["metadata"]["labels"] = json!({(names::SCHEDULE_LABEL): "nightly"});
    backup["status"] = json!({
        "phase": "Succeeded", "observedGeneration": 0, "clusterID": "7777", "schedule": "nightly",
        "artifact": format!("n/c/7777/{name}-1.db"), "finishedAt": hours_ago(hours),
        "conditions": [condition("Complete"), condition("Verified")],
    });
    harness.insert(&format!("metastorebackups/{name}"), backup);
}

/// Adds or resets an old schedule, whose backup `b` has just been verified.
fn add_schedule(harness: &Harness) {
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

#[tokio::test]
async fn restored_cluster_prunes_earlier_backups_once_after_each_backup() {
    let harness = three_member_cluster().await;
    add_schedule(&harness);
    harness.world().object_mut(SCHEDULE)["spec"]["suspend"] = json!(true);
    reconcile_schedule(&harness).await;
    assert_eq!(
        harness.paths("jobs"),
        [""; 0],
        "the cluster was not restored"
    );

    let predecessors = json!([{"id": "a1", "restoredAt": "2026-01-01T00:00:00Z"}]);
    harness.world().object_mut("configmaps/c-identity")["data"]["predecessors"] =
        json!(predecessors.to_string());
    let source = json!({"storeRef": {"name": "backups"}, "artifact": "n/c/a1/old.db"});
    add_task(
        &mut harness.world(),
        "t",
        json!({"restoreInPlace": {"acceptDataLoss": "1", "source": source}}),
    );
    reconcile_schedule(&harness).await;
    let settings = agent_settings(&harness.get("jobs/b-prune"));
    let request = json!({"schedule": "nightly", "clusterId": "7777", "predecessors": predecessors, "referenced": ["n/c/a1/old.db"]});
    assert!(
        is_superset(&settings, &json!({"artifact": "n/c", "prune": request})),
        "{settings}"
    );

    set_job_report(
        &harness,
        &json!({"coveredIds": ["a1"], "remaining": 3, "message": "done"}),
    );
    let earlier = reconcile_schedule(&harness).await["status"]["earlierBackups"].take();
    assert!(
        is_superset(&earlier, &json!({"checkedAfter": "b", "remaining": 3})),
        "{earlier}"
    );
    harness.world().objects.remove("jobs/b-prune");
    reconcile_schedule(&harness).await;
    assert_eq!(harness.paths("jobs"), [""; 0]);

    add_backup(&harness, "next", -1);
    reconcile_schedule(&harness).await;
    assert_eq!(harness.paths("jobs"), ["jobs/next-prune"]);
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

    assert_eq!(
        reconcile_backup(&harness).await["status"]["schedule"],
        "nightly"
    );
    let origin = &agent_settings(&harness.get("jobs/b-backup"))["origin"];
    let expected =
        json!({"schedule": "nightly", "needsVerification": true, "settings": {"replicas": 3}});
    assert!(is_superset(origin, &expected), "{origin}");
    let abandoned_at: Timestamp = serde_json::from_value(origin["abandonedAt"].clone()).unwrap();
    assert!(
        (23..=48).contains(&abandoned_at.duration_since(Timestamp::now()).as_hours()),
        "{origin}"
    );
}

#[tokio::test]
async fn removing_the_schedule_label_pins_the_artifact() {
    let harness = three_member_cluster().await;
    add_backup(&harness, "b", 0);
    reconcile_backup(&harness).await;
    assert_eq!(harness.paths("jobs"), [""; 0]);

    harness.world().object_mut("metastorebackups/b")["metadata"]["labels"] = json!({});
    assert_eq!(
        condition(&reconcile_backup(&harness).await, "Ready"),
        "Unknown Updating"
    );
    assert_eq!(harness.paths("jobs"), ["jobs/b-pin"]);
    let backup = reconcile_backup(&harness).await;
    assert!(
        backup["status"]["schedule"].is_null() && condition(&backup, "Ready").starts_with("True"),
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
    let harness = Harness::new(Server::default()).await;
    let uncompared = json!({"type": "Complete", "status": "True", "reason": "", "message": "", "lastTransitionTime": hours_ago(0)});
    for (change, expires) in [
        (json!({}), true),
        (json!({"spec": {"clusterRef": {"name": "other"}}}), false),
        (json!({"status": {"unconfirmed": true}}), false),
        (json!({"status": {"conditions": [uncompared]}}), false),
    ] {
        add_schedule(&harness);
        add_backup(&harness, "old", 24);
        let settings = json!({"suspend": true, "retention": {"keepLast": 1}});
        merge(&mut harness.world().object_mut(SCHEDULE)["spec"], settings);
        merge(
            harness.world().object_mut("metastorebackups/b"),
            change.clone(),
        );

        reconcile_schedule(&harness).await;
        let annotations = &harness.get("metastorebackups/old")["metadata"]["annotations"];
        assert_eq!(
            annotations[names::EXPIRED_ANNOTATION] == "true",
            expires,
            "{change}"
        );
    }
}
