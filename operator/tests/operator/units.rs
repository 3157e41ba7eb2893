//! Unit tests of small components.

use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use metastore_operator::testing::{
    Telemetry, capabilities, check_crds, client_with_timeout, image_tag, is_superset, last_lines,
    may_come_back, mirror_phase, missing_field, observe_pod, read_state, state_data,
    summarize_backups,
};
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{
    BackupStore, ClusterStatus, MetaStoreBackup, MetaStoreBackupSchedule, MirrorPhase,
    RestoreSource, names,
};
use metastore_operator_core::{BadTemplate, PersistedState, RestoreRecord};
use metastore_operator_resources::Capabilities;
use metastore_proto::mirror_stage;
use serde_json::json;

#[test]
fn rollback_has_a_mirror_phase() {
    assert_eq!(
        mirror_phase(mirror_stage::ROLLING_BACK),
        Some(MirrorPhase::RollingBack)
    );
    assert_eq!(mirror_phase(""), None);
}

#[test]
fn persisted_state_round_trips_through_its_config_map() {
    let now = Timestamp::from_second(1_700_000_000).unwrap();
    let persisted = PersistedState {
        seed: "a-xyz".into(),
        good_spec_uid: "u".into(),
        compacted_revision: 7,
        live_data_percent: 85,
        is_relocating: true,
        relocation_abandoned_at: Some(now),
        planned_compaction: Some((9, Timestamp::UNIX_EPOCH)),
        started_tasks: vec![("undo".into(), "1".into())],
        succeeded_tasks: vec!["undo".into()],
        rebalance_attempts: Some((2, Timestamp::UNIX_EPOCH)),
        token: "t".into(),
        cluster_id: Some(0xcdf8_1819_4e3a_8c32),
        pending_member: Some("a-new".into()),
        member_to_replace: Some("a-old".into()),
        replacements: vec![("a-b".into(), now), ("a-c".into(), now)],
        survivor: None,
        reclaim_started_at: Some(now),
        restored_from: Some(String::new()),
        lineage: Some(json!({"id": "7"})),
        mirror_uid: "m".into(),
        access: Some(metastore_operator_api::MetaStoreCluster::default().access()),
        good_spec: Some("{}".into()),
        good_template: Some(r#"{"pod": {}}"#.into()),
        bad_template: Some(BadTemplate {
            generation: 7,
            template_hash: "f".into(),
            message: "a-b did not serve".into(),
            first_failure: now,
            last_failure: now,
        }),
        restore: Some(RestoreRecord {
            task: "back".into(),
            cluster_id: 7,
            storage_bytes: 1 << 30,
            source: RestoreSource::from_artifact(BackupStore::default(), "n/a/1/b.db"),
            min_revision: 5,
            is_retiring_members: true,
        }),
        managed_users: metastore_operator_core::ManagedUsers::default()
            .for_cluster("u")
            .with_user("shop", "1", false)
            .unwrap(),
    };

    let map = ConfigMap {
        data: Some(state_data(&persisted)),
        ..ConfigMap::default()
    };
    assert_eq!(read_state(&map).unwrap(), persisted);
    assert_eq!(
        read_state(&ConfigMap::default()).unwrap(),
        PersistedState::default()
    );
}

#[test]
fn malformed_persisted_state_is_an_error() {
    for key in [
        "clusterID",
        "startedTasks",
        "restore",
        "replacements",
        "reclaimStartedAt",
    ] {
        let map = ConfigMap {
            data: Some([(key.into(), "[".into())].into()),
            ..ConfigMap::default()
        };
        let error = read_state(&map).unwrap_err().to_string();
        assert!(error.contains(key), "{error}");
    }
}

/// Two schedules back up to different stores. Only the schedule `far` fails, as it would if its
/// store's credentials had changed.
#[test]
fn failing_schedule_is_not_masked_by_a_healthy_one() {
    let schedule = |name: &str| -> MetaStoreBackupSchedule {
        let object = json!({
            "apiVersion": "metastore.io/v1alpha1",
            "kind": "MetaStoreBackupSchedule",
            "metadata": {"name": name, "creationTimestamp": "2026-12-01T00:00:00Z"},
            "spec": {"clusterRef": {"name": "c"}, "schedule": "0 3 * * *", "storeRef": {"name": "s"}},
        });
        serde_json::from_value(object).unwrap()
    };

    let backup = |schedule: &str, day: u32, is_complete: bool| -> MetaStoreBackup {
        let at = format!("2026-12-{day:02}T03:00:00Z");
        let (phase, kind, status) = if is_complete {
            ("Succeeded", "Verified", "True")
        } else {
            ("Failed", "Complete", "False")
        };
        let object = json!({
            "apiVersion": "metastore.io/v1alpha1",
            "kind": "MetaStoreBackup",
            "metadata": {
                "name": format!("{schedule}-{day}"),
                "creationTimestamp": at,
                "labels": {(names::SCHEDULE_LABEL): schedule},
            },
            "spec": {"clusterRef": {"name": "c"}, "storeRef": {"name": "s"}},
            "status": {"phase": phase, "clusterID": "7", "finishedAt": at, "conditions": [{
                "type": kind, "status": status, "reason": "", "message": "", "lastTransitionTime": at,
            }]},
        });
        serde_json::from_value(object).unwrap()
    };

    let schedules = ["near", "far"].map(schedule);
    let mut backups = vec![
        backup("far", 2, true),
        backup("far", 3, false),
        backup("near", 4, true),
    ];
    let now = "2026-12-04T12:00:00Z".parse().unwrap();

    let summary = summarize_backups(backups.clone(), &schedules, Some("7"), now);
    assert_eq!(summary.last_failed.as_deref(), Some("far-3"));
    assert_eq!(summary.last_verified.unwrap().last_verified, "near-4");
    let due: Timestamp = "2026-12-03T03:00:00Z".parse().unwrap();
    assert_eq!(summary.next_due, Some(due));

    backups.push(backup("far", 4, true));
    let summary = summarize_backups(backups, &schedules, Some("7"), now);
    assert_eq!(summary.last_failed, None);
    assert!(summary.next_due.unwrap() > now);
}

#[test]
fn recreated_backups_are_ordered_by_start_time() {
    let now = "2026-12-04T12:00:00Z";
    let backup = |name: &str, at: &str| -> MetaStoreBackup {
        let object = json!({
            "apiVersion": "metastore.io/v1alpha1",
            "kind": "MetaStoreBackup",
            "metadata": {"name": name, "creationTimestamp": now},
            "spec": {"clusterRef": {"name": "c"}, "storeRef": {"name": "s"}},
            "status": {"phase": "Succeeded", "clusterID": "7", "startedAt": at, "conditions": [{
                "type": "Verified", "status": "True", "reason": "", "message": "", "lastTransitionTime": at,
            }]},
        });
        serde_json::from_value(object).unwrap()
    };
    let backups = vec![
        backup("new", "2026-12-03T03:00:00Z"),
        backup("old", "2026-12-01T03:00:00Z"),
    ];
    let summary = summarize_backups(backups, &[], Some("7"), now.parse().unwrap());
    assert_eq!(summary.last_verified.unwrap().last_verified, "new");
}

#[test]
fn a_verified_backup_that_its_check_cannot_read_is_reported() {
    let now = "2026-12-04T12:00:00Z";
    let condition = |kind: &str, status: &str, reason: &str| json!({"type": kind, "status": status, "reason": reason, "message": "another key", "lastTransitionTime": now});
    for (reason, is_reported) in [("Unknown", false), ("ArtifactUnavailable", true)] {
        let conditions = [
            condition("Verified", "True", ""),
            condition("Stored", "Unknown", reason),
        ];
        let backup = serde_json::from_value(json!({
            "apiVersion": "metastore.io/v1alpha1", "kind": "MetaStoreBackup", "metadata": {"name": "b"},
            "spec": {"clusterRef": {"name": "c"}, "storeRef": {"name": "s"}},
            "status": {"phase": "Succeeded", "clusterID": "7", "conditions": conditions},
        }));
        let summary =
            summarize_backups(vec![backup.unwrap()], &[], Some("7"), now.parse().unwrap());
        assert_eq!(summary.unreadable.is_some(), is_reported);
    }
}

#[test]
fn server_side_defaults_do_not_count_as_drift() {
    let desired = json!({"spec": {"ports": [{"port": 1}], "clusterIP": "None"}});
    let found =
        json!({"spec": {"ports": [{"port": 1, "protocol": "TCP"}], "clusterIP": "None", "x": 1}});
    assert!(is_superset(&found, &desired));
    let other = json!({"spec": {"ports": [{"port": 2, "protocol": "TCP"}], "clusterIP": "None"}});
    assert!(!is_superset(&other, &desired));
    let extra_port = json!({"spec": {"ports": [{"port": 1}, {"port": 2}], "clusterIP": "None"}});
    assert!(!is_superset(&extra_port, &desired));
}

/// The node controller changes only the Ready condition of the Pods on a lost node.
#[test]
fn pod_shows_that_its_node_is_down() {
    let is_marked = |containers_ready: &str, gates: serde_json::Value| {
        let pod = serde_json::json!({
            "spec": {"containers": [], "readinessGates": gates},
            "status": {"conditions": [
                {"type": "Ready", "status": "False"},
                {"type": "ContainersReady", "status": containers_ready},
            ]},
        });
        observe_pod(&serde_json::from_value(pod).unwrap()).is_marked_not_ready
    };

    assert!(is_marked("True", serde_json::json!([])));
    assert!(!is_marked("False", serde_json::json!([])));
    assert!(!is_marked(
        "True",
        serde_json::json!([{"conditionType": "a"}])
    ));
}

#[test]
fn image_tag_is_distinguished_from_ports_and_digests() {
    for (image, tag) in [
        ("metastore:0.2.0", Some("0.2.0")),
        ("registry:5000/a/metastore:v1.2.3", Some("v1.2.3")),
        ("registry:5000/a/metastore", None),
        ("metastore@sha256:0123", None),
        ("metastore:0.2.0@sha256:0123", None),
    ] {
        assert_eq!(image_tag(image), tag, "{image}");
    }
}

#[test]
fn field_missing_from_an_older_crd_is_found_at_any_depth() {
    let object = |fields: serde_json::Value| json!({"type": "object", "properties": fields});
    let desired = object(json!({
        "a": {"type": "array", "items": object(json!({"b": {}, "c": {}}))},
    }));
    let older = object(json!({"a": {"type": "array", "items": object(json!({"b": {}}))}}));
    assert_eq!(missing_field(&desired, &desired), None);
    assert_eq!(missing_field(&older, &desired), None);
    let missing = missing_field(&desired, &older);
    assert_eq!(missing.as_deref(), Some("a.c"));
}

async fn client_for(api_server: axum::Router) -> kube::Client {
    let mut config = kube::Config::new(crate::spawn_server(api_server).await.parse().unwrap());
    config.root_cert = Some(Vec::new());
    client_with_timeout(&config, std::time::Duration::from_secs(20)).unwrap()
}

/// The operator's Role was deleted along with a watched namespace, so requests for that namespace
/// get 403. The operator must still manage the other namespaces.
#[tokio::test]
async fn a_deleted_namespace_does_not_keep_the_operator_from_starting() {
    let router = axum::Router::new().fallback(|uri: axum::http::Uri| async move {
        let code = match uri.path().split('/').nth(5) {
            Some("gone") => 403,
            Some("team") => 200,
            _ => 404,
        };
        let body = json!({
            "kind": "Status", "status": "Failure", "code": code, "message": "", "reason": "", "metadata": {}, "items": [],
        });
        let code = axum::http::StatusCode::from_u16(code).unwrap();
        (code, axum::Json(body))
    });
    let client = client_for(router).await;
    let check = async |namespaces: &[&str]| {
        let namespaces: Vec<_> = namespaces.iter().map(ToString::to_string).collect();
        check_crds(&namespaces, &client).await
    };
    check(&["gone", "team"]).await.unwrap();
    let error = check(&["gone", "without-crds"]).await.unwrap_err();
    assert!(error.to_string().contains("not installed"), "{error}");
}

#[tokio::test]
async fn discovery_error_keeps_the_previous_capability() {
    let fails = axum::routing::get(async || axum::http::StatusCode::INTERNAL_SERVER_ERROR);
    let router = axum::Router::new().route("/apis/cert-manager.io/v1", fails);
    let client = client_for(router).await;
    let found = capabilities(
        &client,
        Capabilities {
            cert_manager: true,
            prometheus: true,
        },
    )
    .await;
    assert_eq!((found.cert_manager, found.prometheus), (true, false));
}

#[tokio::test]
async fn an_api_group_without_the_resource_is_no_capability() {
    for (resources, expected) in [
        (["servicemonitors", "issuers"], false),
        (["podmonitors", "certificates"], true),
    ] {
        let resources = resources.map(
            |name| json!({"name": name, "kind": "", "singularName": "", "namespaced": true, "verbs": []}),
        );
        let list = axum::Json(json!({"groupVersion": "", "resources": resources}));
        let client = client_for(axum::Router::new().fallback(async move || list)).await;
        let found = capabilities(&client, Capabilities::default()).await;
        assert_eq!((found.cert_manager, found.prometheus), (expected, expected));
    }
}

fn condition(kind: &str, status: &str, reason: &str) -> Condition {
    Condition {
        type_: kind.into(),
        status: status.into(),
        reason: reason.into(),
        message: String::new(),
        observed_generation: Some(1),
        last_transition_time: Time(Timestamp::UNIX_EPOCH),
    }
}

fn status_with(conditions: &[Condition]) -> ClusterStatus {
    let backup =
        json!({"lastVerified": "b", "revision": 1, "recoveryPoint": "1970-01-01T00:01:00Z"});
    let status = json!({"replicas": 3, "backup": backup, "conditions": conditions});
    serde_json::from_value(status).unwrap()
}

#[test]
fn cluster_metrics_are_removed_on_deletion_or_hibernation() {
    let telemetry = Telemetry::new().unwrap();
    let series = || {
        let text = telemetry
            .text()
            .replace(r#"metastore_cluster="c",namespace="n""#, "c");
        let lines = text.lines().filter(|line| line.contains("c} "));
        lines
            .map(|line| line.replace("metastore_operator_", ""))
            .collect::<Vec<_>>()
    };
    let behind = condition("BackupHealthy", "False", reasons::HISTORY_BEHIND);
    let status = status_with(&[
        condition("Available", "True", "AsExpected"),
        behind.clone(),
        condition("StorageHealthy", "Unknown", "Unknown"),
    ]);

    telemetry.record_cluster("n", "c", &status, true);
    let mut expected = vec![
        "archive_behind{c} 1",
        r#"cluster_condition{condition="Available",c} 1"#,
        r#"cluster_condition{condition="BackupHealthy",c} 0"#,
        r#"cluster_condition{condition="StorageHealthy",c} -1"#,
        "expected_targets{c} 3",
        "last_backup_timestamp_seconds{c} 60",
    ];
    assert_eq!(series(), expected);

    telemetry.record_cluster("n", "c", &status, false);
    expected.retain(|line| !line.starts_with("expected_targets"));
    assert_eq!(series(), expected);

    telemetry.remove_cluster("n", "c");
    assert_eq!(series(), [""; 0]);

    telemetry.record_cluster("n", "c", &status, true);
    let hibernated = status_with(&[condition("Available", "False", reasons::HIBERNATED), behind]);
    telemetry.record_cluster("n", "c", &hibernated, true);
    assert_eq!(series(), [""; 0]);
}

#[test]
fn dashboard_and_alerts_use_only_exported_metrics() {
    let telemetry = Telemetry::new().unwrap();
    telemetry.record_cluster(
        "n",
        "c",
        &status_with(&[condition("Available", "True", "")]),
        true,
    );
    let name = ("n".to_owned(), "c".to_owned());
    telemetry.record_reconcile(&name, std::time::Duration::ZERO, true);
    telemetry.record_decoding("MetaStoreCluster", &name, false);
    telemetry.record_user(&name, true);
    telemetry.add_watch("MetaStoreCluster");
    telemetry.record_action("Wait", true);
    let metrics = telemetry.text();

    let names = |text: &str| -> std::collections::BTreeSet<String> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words
            .filter(|word| word.starts_with("metastore_operator_"))
            .map(str::to_owned)
            .collect()
    };

    let directory =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts/metastore-operator/files");
    for file in ["dashboard.json", "operator-rules.yaml"] {
        let used = names(&std::fs::read_to_string(directory.join(file)).unwrap());
        assert!(
            !used.is_empty() && used.is_subset(&names(&metrics)),
            "{file}: {used:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn stale_result_is_not_returned_for_a_new_request() {
    let calls = metastore_operator::testing::LongCalls::default();
    let poll = |seconds: u64| {
        calls.poll("defragment".to_owned(), async move {
            tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
            Ok((Default::default(), format!("{seconds} s")))
        })
    };
    assert!(poll(5).await.is_none());
    tokio::time::sleep(std::time::Duration::from_secs(3600)).await;
    assert_eq!(poll(0).await.unwrap().unwrap().1, "0 s");
}

#[test]
fn table_columns_are_measured_in_characters() {
    let table = metastore_operator::table::format(["A", "B"], [["5µs", "x"].map(str::to_owned)]);
    assert_eq!(table, "A     B\n5µs   x\n");
}

#[test]
fn client_tls_is_read_from_the_setting_itself() {
    let serves_tls =
        |file: &str| Some(metastore_operator_resources::client_tls_mode(file)?.is_encrypted());
    let file = |urls: &str| {
        format!("# listen-client-urls: \"https://a\"\nlisten-client-urls: \"{urls}\"\n")
    };

    assert_eq!(serves_tls(&file("http://a")), Some(false));
    assert_eq!(serves_tls(&file("https://a")), Some(true));
    assert_eq!(serves_tls(&file("http://a,https://a")), Some(true));
    assert_eq!(serves_tls("name: \"a\"\n"), None);
}

#[test]
fn errors_back_off_unless_a_member_has_failed_the_request() {
    use metastore_operator::testing::{CallError, ErrorStreaks};

    let streaks = ErrorStreaks::default();
    let [failing, other] = ["a", "b"].map(|name| ("n".to_owned(), name.to_owned()));
    let delay = |object: &(String, String)| {
        let error = anyhow::anyhow!("too many requests");
        streaks.record(object.clone(), &error).as_secs_f64()
    };

    for limit in [1.0, 2.0, 4.0, 8.0, 16.0].into_iter().chain([30.0; 100]) {
        assert!((0.7 * limit..=limit).contains(&delay(&failing)), "{limit}");
    }
    assert!(delay(&other) <= 1.0);

    let no_leader = anyhow::Error::from(CallError::Transient("no leader".into()));
    let retry = streaks.record(failing.clone(), &no_leader.context("removing a member"));
    assert_eq!(retry.as_secs(), 3);

    streaks.end(&failing);
    assert!(delay(&failing) <= 1.0);
}

#[test]
fn a_missing_artifact_may_come_back_for_a_week() {
    let check = |reason: &str, now: &str| {
        let backup = json!({
            "metadata": {},
            "spec": {"clusterRef": {"name": "a"}, "storeRef": {"name": "b"}},
            "status": {"conditions": [{
                "type": "Verified", "status": "False", "reason": reason, "message": "",
                "lastTransitionTime": "2027-01-01T00:00:00Z",
            }]},
        });
        may_come_back(
            &serde_json::from_value(backup).unwrap(),
            now.parse().unwrap(),
        )
    };

    assert!(check("ArtifactUnavailable", "2027-01-07T00:00:00Z"));
    assert!(!check("ArtifactUnavailable", "2027-01-09T00:00:00Z"));
    assert!(!check("Other", "2027-01-02T00:00:00Z"));
}

#[test]
fn a_message_never_starts_in_the_middle_of_a_line() {
    let lines = format!("{}\nfirst\nsecond\n", "x".repeat(400));
    assert_eq!(last_lines(&lines), "first\nsecond");

    let long = last_lines(&format!("old\nfailed {} because", "é".repeat(1000)));
    assert!(long.starts_with("failed ") && long.ends_with(" because"));
    assert_eq!(long.chars().count(), 401);
}
