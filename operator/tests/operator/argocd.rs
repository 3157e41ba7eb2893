//! Runs the health check of `examples/kubernetes/argocd-health.yaml` with Lua 5.1, on every kind.
//! The statuses come from the operator's own logic.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{JobPhase, MetaStoreTask, MetaStoreUser, definitions};
use metastore_operator_core::{
    BackupObservation, ClaimObservation, JobState, ListedMember, MemberObservation, Observation,
    PersistedState, PodObservation, Probe, ProbeResponse, ReconcileFailure, ScheduleObservation,
    TaskStep, decide, decide_backup, decide_schedule, pending_task_status,
    status_after_failed_observation, task_status_after, undecodable_conditions, user_status,
};
use serde_json::{Value, from_value, json};

const GENERATION: i64 = 2;
const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

/// A status, and the health that Argo CD should show for it.
type Case = (Value, &'static str);

fn health_script() -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let text = std::fs::read_to_string(root.join("examples/kubernetes/argocd-health.yaml"));
    let patch: Value = serde_saphyr::from_str(&text.unwrap()).unwrap();
    let text = patch["data"]["resource.customizations"].as_str().unwrap();
    let customizations: Value = serde_saphyr::from_str(text).unwrap();
    let script = &customizations["metastore.io/*"]["health.lua"];
    script.as_str().unwrap().to_owned()
}

fn to_lua(value: &Value) -> String {
    let table = |fields: Vec<String>| format!("{{{}}}", fields.join(", "));
    match value {
        Value::Null => "nil".to_owned(),
        Value::Array(items) => table(items.iter().map(to_lua).collect()),
        Value::Object(fields) => {
            let field = |(key, value): (&String, &Value)| format!("[{key:?}] = {}", to_lua(value));
            table(fields.iter().map(field).collect())
        }
        _ => value.to_string(),
    }
}

/// Runs the script as Argo CD does by default: with the global `obj`, and without libraries such as
/// `string`.
fn health(lua: &Path, kind: &str, generation: i64, status: &Value) -> String {
    let object = json!({"kind": kind, "metadata": {"generation": generation}, "status": status});
    let program = format!(
        "local check = function()\n{}\nend
         getmetatable('').__index = nil
         setfenv(check, {{obj = {}, ipairs = ipairs, pairs = pairs, table = table}})
         io.write(check().status)",
        health_script(),
        to_lua(&object)
    );

    let output = Command::new(lua).args(["-e", &program]).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    String::from_utf8(output.stdout).unwrap()
}

fn serving_cluster() -> Observation {
    let member = MemberObservation {
        name: "m".into(),
        desired_replicas: 1,
        recorded_id: Some(1),
        pod: Some(PodObservation {
            is_ready: true,
            ..PodObservation::default()
        }),
        claim: Some(ClaimObservation::default()),
        probe: Probe::Responded(ProbeResponse {
            member_id: 1,
            cluster_id: 7,
            leader_id: 1,
            ..ProbeResponse::default()
        }),
        ..MemberObservation::default()
    };

    Observation {
        generation: GENERATION,
        persisted: Some(PersistedState {
            cluster_id: Some(7),
            ..PersistedState::default()
        }),
        members: vec![member],
        member_list: Some(vec![ListedMember {
            id: 1,
            name: "m".into(),
            ..ListedMember::default()
        }]),
        quota_bytes: 1 << 30,
        ..Observation::default()
    }
}

fn cluster_cases() -> Vec<Case> {
    let status = |mut spec: Value, change: fn(&mut Observation)| {
        spec["replicas"] = json!(1);
        let mut observed = serving_cluster();
        change(&mut observed);
        decide(&from_value(spec).unwrap(), &observed, NOW).status
    };
    let stop = |observed: &mut Observation| {
        observed.members[0].desired_replicas = 0;
        observed.members[0].pod = None;
        observed.members[0].probe = Probe::Skipped;
        observed.member_list = None;
    };
    let roll_back = |observed: &mut Observation| {
        observed.rollback = Some((reasons::ROLLED_BACK.into(), "a bad image".into()));
    };
    let serving = status(json!({}), |_| {});
    let failure = ReconcileFailure {
        message: "a timeout".into(),
        forbidden: None,
    };

    let cases = [
        (status(json!({}), |it| it.persisted = None), "Progressing"),
        (status(json!({}), |it| it.member_list = None), "Progressing"),
        (
            status(json!({}), |it| it.desired_template_hash = "new".into()),
            "Progressing",
        ),
        (status(json!({}), roll_back), "Degraded"),
        (status(json!({"paused": true}), |_| {}), "Suspended"),
        (status(json!({"hibernated": true}), |_| {}), "Progressing"),
        (status(json!({"hibernated": true}), stop), "Suspended"),
        (
            status_after_failed_observation(&serving, &failure, NOW),
            "Progressing",
        ),
        (serving, "Healthy"),
    ];
    cases.map(|(status, health)| (json!(status), health)).into()
}

const PHASES: [(JobPhase, &str); 6] = [
    (JobPhase::Pending, "Progressing"),
    (JobPhase::Running, "Progressing"),
    (JobPhase::Verifying, "Progressing"),
    (JobPhase::Succeeded, "Healthy"),
    (JobPhase::Failed, "Degraded"),
    (JobPhase::Rejected, "Degraded"),
];

fn backup_cases() -> Vec<Case> {
    let spec = json!({"clusterRef": {"name": "c"}, "storeRef": {"name": "s"}});
    let spec = from_value(spec).unwrap();
    let case = |(phase, health): (JobPhase, &'static str)| {
        let observed = BackupObservation {
            name: "b".into(),
            namespace: "n".into(),
            uid: "uid".into(),
            generation: GENERATION,
            status: from_value(json!({"phase": phase})).unwrap(),
            is_expired: false,
            artifact_suffix: ".db",
            source: Err((reasons::STORE_NOT_FOUND, String::new())),
            job: JobState::Running,
        };
        (json!(decide_backup(&spec, &observed, NOW).status), health)
    };
    PHASES.map(case).into()
}

fn task_cases() -> Vec<Case> {
    let spec = json!({"clusterRef": {"name": "c"}, "defrag": {}});
    let mut task = MetaStoreTask::new("t", from_value(spec).unwrap());
    task.metadata.generation = Some(GENERATION);
    let mut cases = Vec::from(PHASES.map(|(phase, health)| {
        let outcome = Some((phase, String::new()));
        let observed = serving_cluster();
        let status = task_status_after(&task, &TaskStep::Begin, outcome, &observed, NOW);
        (json!(status), health)
    }));

    // A task that is applied from Git again, after it has already run.
    for (succeeded_tasks, health) in [(vec!["t".into()], "Healthy"), (vec![], "Degraded")] {
        let persisted = PersistedState {
            started_tasks: vec![("t".into(), "an earlier UID".into())],
            succeeded_tasks,
            ..PersistedState::default()
        };
        let status = pending_task_status(&task, None, Some(&persisted), NOW);
        cases.push((json!(status), health));
    }
    cases
}

fn schedule_cases() -> Vec<Case> {
    let status = |schedule: &str, suspend: bool, is_store_missing: bool| {
        let spec = json!({
            "clusterRef": {"name": "c"},
            "storeRef": {"name": "s"},
            "schedule": schedule,
            "suspend": suspend,
        });
        let observed = ScheduleObservation {
            generation: GENERATION,
            missing: is_store_missing.then(|| (reasons::STORE_NOT_FOUND, String::new())),
            ..ScheduleObservation::default()
        };
        json!(decide_schedule(&from_value(spec).unwrap(), &observed, NOW).status)
    };

    vec![
        (status("0 3 * * *", false, false), "Healthy"),
        (status("0 3 * * *", true, false), "Suspended"),
        (status("0 3 * * *", false, true), "Progressing"),
        (status("61 * * * *", false, false), "Degraded"),
    ]
}

fn user_cases() -> Vec<Case> {
    let spec = json!({"clusterRef": {"name": "c"}});
    let mut user = MetaStoreUser::new("u", from_value(spec).unwrap());
    user.metadata.generation = Some(GENERATION);
    let status = |outcome| json!(user_status(&user, None, outcome, NOW));
    let failed = |reason| status(Err((reason, String::new())));

    vec![
        (status(Ok(None)), "Healthy"),
        (failed(reasons::SECRET_NOT_FOUND), "Progressing"),
        (failed(reasons::RECONCILE_FAILED), "Progressing"),
        (failed(reasons::NAME_CONFLICT), "Degraded"),
    ]
}

#[test]
#[ignore = "needs external tools"]
fn argo_cd_shows_the_health_of_every_kind_in_every_state() {
    let lua = metastore_tests::binaries::lua();
    let mut untested: BTreeSet<_> = definitions()
        .into_iter()
        .map(|it| {
            json!(it)["spec"]["names"]["kind"]
                .as_str()
                .unwrap()
                .to_owned()
        })
        .collect();

    untested.remove("MetaStoreBackupStore");
    assert_eq!(
        health(&lua, "MetaStoreBackupStore", 1, &Value::Null),
        "Healthy"
    );

    for (kind, mut cases) in [
        ("MetaStoreCluster", cluster_cases()),
        ("MetaStoreBackup", backup_cases()),
        ("MetaStoreBackupSchedule", schedule_cases()),
        ("MetaStoreTask", task_cases()),
        ("MetaStoreUser", user_cases()),
    ] {
        untested.remove(kind);
        let conditions = undecodable_conditions(&[], "an error", GENERATION, NOW);
        cases.extend([
            (Value::Null, "Progressing"),
            // The default of the CRDs, until the operator has seen the object.
            (json!({"observedGeneration": -1}), "Progressing"),
            (
                json!({"observedGeneration": GENERATION, "conditions": conditions}),
                "Degraded",
            ),
        ]);

        for (status, expected) in cases {
            let actual = health(&lua, kind, GENERATION, &status);
            assert_eq!(actual, expected, "{kind}: {status:#}");
            let after_an_edit = health(&lua, kind, GENERATION + 1, &status);
            assert_eq!(after_an_edit, "Progressing", "{kind}: {status:#}");
        }
    }
    assert!(untested.is_empty(), "{untested:?}");
}
