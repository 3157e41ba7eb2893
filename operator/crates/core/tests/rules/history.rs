//! Point-in-time recovery: the history status, test restores and the `undo` task.

use metastore_operator_api::{ClientTlsMode, UndoStatus, UndoTask};
use metastore_operator_core::{HistoryReport, JobReport, VerifyReport};
use serde_json::json;

use super::*;

const DAY: u64 = 24 * 3600;

fn report(lag_seconds: u32) -> HistoryReport {
    HistoryReport {
        from: Some(ago(DAY)),
        until: Some(ago(lag_seconds.into())),
        revision: 100,
        lag_seconds: lag_seconds.into(),
        ..HistoryReport::default()
    }
}

/// A cluster whose history archive is up to date, and has just been verified. The next test restore
/// is running.
fn with_history() -> (ClusterSpec, Observation) {
    let (mut spec, mut observed) = healthy_cluster(3);
    spec.history = serde_json::from_value(json!({"storeRef": {"name": "s"}})).unwrap();
    observed.history.reports = vec![report(3)];
    observed.history.test_restore = JobState::Succeeded(JobReport::Verify(VerifyReport::default()));
    observed.previous_status = decide(&spec, &observed, now()).status;
    observed.history.test_restore = JobState::Running;
    (spec, observed)
}

/// Reconciles at `now() + seconds` and stores the status. Returns the BackupHealthy condition as
/// one line.
fn backup_health(spec: &ClusterSpec, observed: &mut Observation, seconds: u64) -> String {
    observed.previous_status = decide(spec, observed, now() + Duration::from_secs(seconds)).status;
    let c = condition(&observed.previous_status, conditions::BACKUP_HEALTHY);
    format!("{} {}: {}", c.status, c.reason, c.message)
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

#[test]
fn history_is_behind_when_every_archiver_lags_by_over_a_minute() {
    let (mut spec, mut observed) = with_history();
    assert_contains(&backup_health(&spec, &mut observed, 0), &["True"]);
    assert_eq!(
        observed.previous_status.history.as_ref().unwrap().revision,
        Some(100)
    );
    observed.history.reports = vec![HistoryReport {
        error: "403 Forbidden".into(),
        ..report(66)
    }];
    assert_contains(
        &backup_health(&spec, &mut observed, 0),
        &["False HistoryBehind", "403 Forbidden"],
    );
    observed.history.reports.push(report(20));
    assert_contains(&backup_health(&spec, &mut observed, 0), &["True"]);
    spec.history = None;
    assert_contains(&backup_health(&spec, &mut observed, 0), &["NoSchedule"]);
    assert_eq!(observed.previous_status.history, None);
}

#[test]
fn unresponsive_archiver_gets_a_grace_period_that_restarts_do_not_reset() {
    let (spec, mut observed) = with_history();
    backup_health(&spec, &mut observed, 0);
    observed.history.reports.clear();
    observed.history.problem = "exceeded quota".into();
    assert_contains(&backup_health(&spec, &mut observed, 500), &["True"]);
    assert_contains(&backup_health(&spec, &mut observed, 559), &["True"]);
    assert_contains(
        &backup_health(&spec, &mut observed, 560),
        &["HistoryBehind", "ends at", "exceeded quota"],
    );

    let (spec, mut observed) = with_history();
    observed.history.reports = vec![report(100)];
    backup_health(&spec, &mut observed, 0);
    observed.history.reports = vec![HistoryReport::default()];
    assert_contains(&backup_health(&spec, &mut observed, 1), &["HistoryBehind"]);
}

#[test]
fn the_history_of_a_hibernating_cluster_is_not_behind() {
    let (mut spec, mut observed) = with_history();
    backup_health(&spec, &mut observed, 0);
    spec.hibernated = true;
    observed.history.reports.clear();
    backup_health(&spec, &mut observed, 1);
    assert_contains(&backup_health(&spec, &mut observed, DAY), &["True"]);
    spec.hibernated = false;
    assert_contains(&backup_health(&spec, &mut observed, DAY + 1), &["True"]);
}

#[test]
fn gap_in_the_archive_is_reported_for_a_day() {
    let (spec, mut observed) = with_history();
    observed.history.reports = vec![HistoryReport {
        gaps: 1,
        last_gap: Some(now()),
        ..report(3)
    }];
    assert_contains(
        &backup_health(&spec, &mut observed, DAY - 1),
        &["False HistoryGap"],
    );
    assert_contains(&backup_health(&spec, &mut observed, DAY), &["True"]);
    assert_eq!(observed.previous_status.history.unwrap().gaps, 1);
}

#[test]
fn test_restore_runs_daily_and_failure_is_reported_until_the_next_success() {
    let (spec, mut observed) = with_history();
    let is_due = |observed: &Observation, seconds| {
        decide(&spec, observed, now() + Duration::from_secs(seconds)).action
            == Action::VerifyHistory
    };

    observed.previous_status.history = None;
    assert_contains(
        &backup_health(&spec, &mut observed, 0),
        &["Unknown NotVerified"],
    );

    observed.history.test_restore = JobState::Failed("the data differs".into());
    assert_contains(
        &backup_health(&spec, &mut observed, 0),
        &["False VerificationFailed", "the data differs"],
    );
    assert!(!is_due(&observed, 0));

    observed.history.test_restore = JobState::Missing;
    assert_contains(
        &backup_health(&spec, &mut observed, 0),
        &["False VerificationFailed"],
    );
    assert!(is_due(&observed, 0));

    observed.history.test_restore = JobState::Succeeded(JobReport::Verify(VerifyReport::default()));
    assert_contains(&backup_health(&spec, &mut observed, 0), &["True"]);
    backup_health(&spec, &mut observed, 100);
    assert_eq!(
        observed
            .previous_status
            .history
            .clone()
            .unwrap()
            .last_verified
            .unwrap()
            .0,
        now()
    );

    observed.history.test_restore = JobState::Missing;
    assert!(!is_due(&observed, DAY - 1) && is_due(&observed, DAY));
    observed.history.reports = vec![report(100)];
    assert!(
        !is_due(&observed, DAY),
        "the revision to compare is not archived yet"
    );
}

#[test]
fn archive_is_unhealthy_if_its_test_restore_never_finishes() {
    let (spec, mut observed) = with_history();
    assert_contains(&backup_health(&spec, &mut observed, 2 * DAY - 1), &["True"]);
    assert_contains(
        &backup_health(&spec, &mut observed, 2 * DAY),
        &["False BackupOverdue"],
    );
}

#[test]
fn client_pods_use_tls_once_all_members_serve_tls() {
    let (mut spec, mut observed) = healthy_cluster(3);
    assert!(!observed.service_uses_tls(&spec));
    spec.tls.client.mode = Some(ClientTlsMode::Permissive);
    assert!(observed.service_uses_tls(&spec));
    observed.members[2].lacks_tls = true;
    assert!(!observed.service_uses_tls(&spec));
}

fn undo_task() -> TaskObservation {
    let undo = UndoTask {
        target: "prefix=a".into(),
        ..UndoTask::default()
    };
    task(TaskSpec {
        undo: Some(undo),
        ..TaskSpec::default()
    })
}

fn undo_step(spec: &ClusterSpec, observed: &Observation) -> Option<TaskStep> {
    match next_action(spec, observed) {
        Action::Task { name, step } if name == "t" => Some(step),
        _ => None,
    }
}

#[test]
fn undo_needs_only_a_quorum() {
    let (spec, mut observed) = healthy_cluster(3);
    let defrag = task(TaskSpec {
        defrag: Some(DefragTask {}),
        ..TaskSpec::default()
    });
    observed.tasks = vec![
        TaskObservation {
            name: "older".into(),
            ..defrag
        },
        undo_task(),
    ];
    observed.desired_template_hash = "newer".into();
    fail_member(&mut observed, 3);
    assert_eq!(undo_step(&spec, &observed), Some(TaskStep::StartUndo));
    assert_eq!(
        task_wait_reason(&undo_task().spec, &decide(&spec, &observed, now()).status),
        None
    );
    fail_member(&mut observed, 2);
    observed.member_list = None;
    assert_eq!(undo_step(&spec, &observed), None);
    assert!(task_wait_reason(&undo_task().spec, &decide(&spec, &observed, now()).status).is_some());
}

#[test]
fn undo_fails_after_pending_for_an_hour() {
    let (spec, mut observed) = healthy_cluster(3);
    observed.tasks = vec![TaskObservation {
        created_at: Some(ago(3601)),
        ..undo_task()
    }];
    let step = undo_step(&spec, &observed);
    assert!(
        matches!(
            step,
            Some(TaskStep::Finish {
                phase: JobPhase::Failed,
                ..
            })
        ),
        "{step:?}"
    );
}

#[test]
fn undo_runs_one_job_and_reports_its_result() {
    let step = |phase, job| {
        let (spec, mut observed) = healthy_cluster(3);
        let status = TaskStatus {
            phase,
            ..TaskStatus::default()
        };
        observed.tasks = vec![TaskObservation {
            job,
            status,
            ..undo_task()
        }];
        undo_step(&spec, &observed)
    };

    let outcome = |job| match step(JobPhase::Running, job) {
        Some(TaskStep::Finish { phase, result } | TaskStep::FinishUndo { phase, result, .. }) => {
            format!("{phase:?}: {result}")
        }
        other => panic!("{other:?}"),
    };

    let report = |not_written| {
        let report = UndoStatus {
            revision: 9,
            written: 2,
            not_written,
            ..UndoStatus::default()
        };
        JobState::Succeeded(JobReport::Undo(report))
    };

    assert_eq!(
        step(JobPhase::Pending, JobState::Running),
        Some(TaskStep::ReportProgress(None))
    );
    assert_eq!(step(JobPhase::Running, JobState::Running), None);
    let waiting = step(JobPhase::Running, JobState::Waiting("a quota".into()));
    assert_eq!(
        waiting,
        Some(TaskStep::ReportProgress(Some("waiting: a quota".into())))
    );

    assert_contains(
        &outcome(JobState::Missing),
        &["Failed: the undo Job is gone"],
    );
    assert_eq!(
        outcome(JobState::Failed("compacted".into())),
        "Failed: compacted"
    );
    assert_eq!(
        outcome(report(0)),
        "Succeeded: wrote 2 keys, as of revision 9"
    );
    assert_contains(&outcome(report(1)), &["Failed", "could not write 1"]);
    assert!(undo_task().spec.is_exempt_from_ttl());
}

#[test]
fn an_undo_does_not_start_after_it_has_expired() {
    let (spec, mut observed) = healthy_cluster(3);
    let mut task = undo_task();
    task.spec.undo.as_mut().unwrap().expires_at = Some(Time(now()));
    observed.tasks = vec![task];
    let step = |now| task_step(decide(&spec, &observed, now).action);
    assert_eq!(step(ago(1)), TaskStep::StartUndo);
    assert!(matches!(
        step(now()),
        TaskStep::Finish {
            phase: JobPhase::Failed,
            ..
        }
    ));
}
