//! The readiness that Helm and Flux derive from a cluster's status.

use metastore_operator_api::{MetaStoreTask, UndoTask};
use metastore_operator_core::{
    ReconcileFailure, status_after_action, status_after_failed_observation, task_start_record,
};

use super::*;

/// Returns the kstatus condition that is true, with its reason.
fn kstatus(status: &ClusterStatus) -> String {
    let is_summary = |kind: &str| ["Ready", "Reconciling", "Stalled"].contains(&kind);
    let all = status
        .conditions
        .iter()
        .filter(|c| is_summary(&c.type_) && c.status == "True");
    all.map(|c| format!("{} {}", c.type_, c.reason))
        .collect::<Vec<_>>()
        .join(", ")
}

fn roll_back(observed: &mut Observation, reason: &str) {
    observed.rollback = Some((reason.into(), "an error".into()));
}

fn change_template(observed: &mut Observation) {
    observed.desired_template_hash = "new".into();
    observed.serialized_spec = "new".into();
}

#[test]
fn kstatus_reflects_the_cluster_state() {
    type Change = fn(&mut ClusterSpec, &mut Observation);
    let cases: &[(Change, &str)] = &[
        (|_, _| {}, "Ready AsExpected"),
        (
            |_, observed| *observed = Observation::default(),
            "Reconciling Bootstrapping",
        ),
        (|spec, _| spec.replicas = 5, "Reconciling ScalingOut"),
        (
            |_, observed| change_template(observed),
            "Reconciling RollingUpdate",
        ),
        (
            |_, observed| fail_member(observed, 3),
            "Reconciling MemberDown",
        ),
        (
            |_, observed| observed.stale_objects = vec!["Service/c".into()],
            "Reconciling Updating",
        ),
        (
            |_, observed| observed.missing_objects = vec!["Service/c".into()],
            "Reconciling Bootstrapping",
        ),
        (|spec, _| spec.hibernated = true, "Reconciling Hibernated"),
        (
            |spec, observed| {
                spec.hibernated = true;
                for member in &mut observed.members {
                    member.desired_replicas = 0;
                    member.pod = None;
                }
            },
            "Ready Hibernated",
        ),
        (
            |spec, observed| {
                spec.maintenance.window = Some(one_hour_window("0 2 * * *"));
                change_template(observed);
            },
            "Ready UpdateDeferred",
        ),
        (
            |spec, _| spec.tls.peer.mode = TlsMode::Preferred,
            "Reconciling Updating",
        ),
        (
            |_, observed| {
                observed.alarms = vec![Alarm {
                    member_id: 1,
                    kind: AlarmKind::Nospace,
                }]
            },
            "Reconciling NoSpace",
        ),
        (
            |_, observed| observed.backups.last_failed = Some("b".into()),
            "Ready AsExpected",
        ),
        (
            |_, observed| observed.name_conflicts = vec!["Service/c".into()],
            "Stalled NameConflict",
        ),
        (
            |_, observed| roll_back(observed, "RolledBack"),
            "Stalled RolledBack",
        ),
        (
            |_, observed| roll_back(observed, "OperatorRolledBack"),
            "Ready AsExpected",
        ),
        (
            |_, observed| roll_back(observed, "SecretNotFound"),
            "Reconciling SecretNotFound",
        ),
        (
            |_, observed| observed.persisted.as_mut().unwrap().cluster_id = Some(8),
            "Stalled SplitBrainSuspected",
        ),
    ];

    for (number, (change, expected)) in cases.iter().enumerate() {
        let (mut spec, mut observed) = healthy_cluster(3);
        change(&mut spec, &mut observed);
        assert_eq!(
            kstatus(&decide(&spec, &observed, now()).status),
            *expected,
            "case {number}"
        );
    }
}

#[test]
fn cluster_is_stalled_after_the_progress_deadline_or_an_admission_denial() {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.replicas = 5;
    let decision = decide(&spec, &observed, now());
    let forbidden = Some("exceeded quota".to_owned());
    let failure = ReconcileFailure {
        message: "403".into(),
        forbidden,
    };
    let status = status_after_action(&decision, &observed.previous_status, Some(&failure), now());
    assert_eq!(kstatus(&status), "Stalled ForbiddenByAdmission");
    let backing_off = Decision {
        in_backoff: true,
        ..decision.clone()
    };
    let status_in_backoff = status_after_action(&backing_off, &status, None, now());
    assert_eq!(kstatus(&status_in_backoff), "Stalled ForbiddenByAdmission");
    assert_eq!(
        kstatus(&status_after_action(&decision, &status, None, now())),
        "Reconciling ScalingOut"
    );
    observed.previous_status = decision.status;
    let after_deadline = decide(&spec, &observed, now() + Duration::from_secs(601));
    assert_eq!(
        kstatus(&after_deadline.status),
        "Stalled ProgressDeadlineExceeded"
    );
}

#[test]
fn cluster_is_available_while_its_service_has_a_ready_endpoint() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.stale_objects = vec!["Service/c".into()];
    assert_eq!(
        condition_of(&decide(&spec, &observed, now()), "Available").0,
        "True"
    );
    for member in &mut observed.members {
        member.pod.as_mut().unwrap().is_ready = false;
    }
    assert_eq!(
        condition_of(&decide(&spec, &observed, now()), "Available").0,
        "False"
    );
}

#[test]
fn in_place_restore_finishes_only_after_the_seed_restarts() {
    let (spec, mut observed) = healthy_cluster(1);
    observed.persisted.as_mut().unwrap().restore = Some(RestoreRecord {
        task: "restore".into(),
        cluster_id: 6,
        storage_bytes: 0,
        source: RestoreSource::default(),
        min_revision: 0,
        is_retiring_members: false,
    });
    let finish_restore = Action::UpdateState(StateUpdate::RestoreFinished);
    assert_eq!(next_action(&spec, &observed), finish_restore);
    observed.members[0].pod.as_mut().unwrap().template_hash = "restoring-hash".into();
    assert_ne!(next_action(&spec, &observed), finish_restore);
}

#[test]
fn latest_or_empty_accepts_the_data_of_an_earlier_cluster() {
    let (mut spec, mut observed) = healthy_cluster(3);
    let latest = serde_json::json!({"restore": {"latestOrEmpty": {"storeRef": {"name": "s"}}}});
    spec.bootstrap = serde_json::from_value(latest).unwrap();
    observed.bootstrap_artifact = Some(Ok("n/c".into()));
    observed.persisted.as_mut().unwrap().good_spec = None;
    observed.persisted.as_mut().unwrap().restored_from = Some(String::new());
    assert_eq!(
        kstatus(&decide(&spec, &observed, now()).status),
        "Ready AsExpected"
    );
}

#[test]
fn a_cluster_that_cannot_be_observed_is_not_reported_as_ready() {
    let (spec, observed) = healthy_cluster(3);
    let failure = ReconcileFailure {
        message: "503".into(),
        forbidden: None,
    };
    let ready = decide(&spec, &observed, now()).status;
    let status = status_after_failed_observation(&ready, &failure, now());
    assert_eq!(kstatus(&status), "Reconciling ObservationFailed");
    assert!(
        status
            .conditions
            .iter()
            .any(|c| c.type_ == "Ready" && c.status == "Unknown")
    );
}

#[test]
fn removing_bootstrap_restore_is_rejected_until_the_seed_has_its_data() {
    let (spec, mut observed) = healthy_cluster(1);
    let persisted = observed.persisted.as_mut().unwrap();
    persisted.cluster_id = None;
    persisted.restored_from = Some("n/c/7/b.db".into());
    observed.members[0].phase = MemberPhase::Bootstrapping;
    assert_eq!(
        condition_of(&decide(&spec, &observed, now()), "Accepted").0,
        "True"
    );
    fail_member(&mut observed, 1);
    observed.member_list = None;
    observed.desired_template_hash = "new".into();
    let decision = assert_waits(&spec, &observed);
    assert_eq!(kstatus(&decision.status), "Stalled InvalidSpec");
}

/// The operator records the names of started tasks, so that a recreated task does not run twice. If
/// the operator also recorded unstarted tasks and dry runs, a corrected task with the same name
/// would be reported as ready without having run.
#[test]
fn unstarted_tasks_and_dry_runs_are_not_recorded_as_started() {
    let is_recorded = |dry_run, step| {
        let undo = Some(UndoTask {
            dry_run,
            ..UndoTask::default()
        });
        let task = MetaStoreTask::new(
            "t",
            TaskSpec {
                undo,
                ..TaskSpec::default()
            },
        );
        task_start_record(&task, &step, &PersistedState::default()).is_some()
    };
    assert!(is_recorded(false, TaskStep::StartUndo));
    assert!(!is_recorded(true, TaskStep::StartUndo));
    assert!(!is_recorded(
        false,
        TaskStep::Finish {
            phase: JobPhase::Failed,
            result: String::new()
        }
    ));
}

/// A task that was exported to Git has both a name and a `generateName`, so even a task with a
/// generated name can be recreated under the same name.
#[test]
fn generated_names_are_recorded_except_for_routine_maintenance() {
    let is_recorded = |spec| {
        let mut task = MetaStoreTask::new("t-x7k2p", spec);
        task.metadata.generate_name = Some("t-".into());
        task_start_record(&task, &TaskStep::StartUndo, &PersistedState::default()).is_some()
    };
    assert!(is_recorded(TaskSpec {
        undo: Some(UndoTask::default()),
        ..TaskSpec::default()
    }));
    assert!(!is_recorded(TaskSpec {
        defrag: Some(DefragTask::default()),
        ..TaskSpec::default()
    }));
}

#[test]
fn a_certificate_is_unhealthy_only_when_its_renewal_is_overdue() {
    for (duration, hours_left, expected) in [
        ("2160h", 169, "True"),
        ("2160h", 167, "False"),
        ("24h", 8, "True"),
        ("24h", 3, "False"),
    ] {
        let (mut spec, mut observed) = healthy_cluster(3);
        spec.tls.duration = duration.into();
        observed.certificates.is_enabled = true;
        observed.certificates.is_ready = true;
        observed.certificates.next_expiry = Some(now() + Duration::from_secs(hours_left * 3600));
        let (status, _) = condition_of(
            &decide(&spec, &observed, now()),
            conditions::CERTIFICATES_READY,
        );
        assert_eq!(status, expected, "{hours_left} h of {duration}");
    }
}
