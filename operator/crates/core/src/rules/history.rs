//! Undo Jobs and the daily test restore of the history archive. Neither waits for membership
//! changes or restarts.

use metastore_operator_api::{JobPhase, UndoStatus, UndoTask};

use crate::action::{Action, TaskStep};
use crate::classify::ClusterHealth;
use crate::history::{is_archive_current, is_test_restore_due};
use crate::job::{JobReport, JobState};
use crate::observation::TaskObservation;
use crate::rules::tasks::is_overdue;
use crate::step::{Context, Step};

/// Runs one step of an undo. Completion of the undo Job triggers the next reconcile.
pub(crate) fn run_undo(context: &Context<'_>) -> Option<Step> {
    context.observed.tasks.iter().find_map(|task| {
        let (step, why) = undo_step(context, task, task.spec.undo.as_ref()?)?;
        Some(Step::act(
            Action::task(&task.name, step),
            format!("task {}: {why}", task.name),
        ))
    })
}

fn undo_step(
    context: &Context<'_>,
    task: &TaskObservation,
    undo: &UndoTask,
) -> Option<(TaskStep, &'static str)> {
    let fail = |result| {
        Some((
            TaskStep::Finish {
                phase: JobPhase::Failed,
                result,
            },
            "the undo has failed",
        ))
    };
    let is_pending = task.status.phase == JobPhase::Pending;
    let report_progress = |result: Option<String>| {
        let has_changed = is_pending || task.status.result != result;
        has_changed.then_some((TaskStep::ReportProgress(result), "reporting progress"))
    };

    let is_expired = undo
        .expires_at
        .as_ref()
        .is_some_and(|time| context.now >= time.0);

    match &task.job {
        JobState::Missing if is_pending && is_expired => {
            fail("the undo expired before it could start, and has written nothing".into())
        }
        JobState::Missing if is_overdue(context, task) => {
            fail("the undo could not start within an hour, and has written nothing".into())
        }
        JobState::Missing if is_pending && context.observed.history.missing_store.is_some() => {
            fail("the archive's MetaStoreBackupStore does not exist; nothing was written".into())
        }
        JobState::Missing if is_pending => {
            let has_quorum = context.health.has_quorum();
            let is_serving = has_quorum && context.observed.may_serve_clients(context.spec);
            is_serving.then_some((TaskStep::StartUndo, "starting its Job"))
        }
        // A second Job could resurrect keys that clients have deleted since the first Job ran.
        JobState::Missing => fail(
            "the undo Job is gone, and may have written keys; to see what is left to undo, do a \
             dry run that sets `at`"
                .into(),
        ),
        JobState::Running => report_progress(None),
        JobState::Waiting(why) => report_progress(Some(format!("waiting: {why}"))),
        JobState::Failed(message) => fail(message.clone()),
        JobState::Succeeded(JobReport::Undo(report)) => {
            Some((finish_step(undo, report), "finished"))
        }
        JobState::Succeeded(_) => fail(
            "the undo Job succeeded, but the report was lost; to see what is left to undo, do \
                a dry run"
                .into(),
        ),
    }
}

fn finish_step(undo: &UndoTask, report: &UndoStatus) -> TaskStep {
    let UndoStatus {
        revision,
        create,
        change,
        delete,
        written,
        not_written,
        ..
    } = report;

    let (phase, result) = if undo.dry_run {
        let omitted = if *not_written > 0 {
            format!(", and omit {not_written}")
        } else {
            String::new()
        };
        (
            JobPhase::Succeeded,
            format!("would create {create}, change {change} and delete {delete} keys{omitted}"),
        )
    } else if *not_written > 0 {
        (
            JobPhase::Failed,
            format!("wrote {written} keys, and could not write {not_written}"),
        )
    } else {
        (JobPhase::Succeeded, format!("wrote {written} keys"))
    };

    let result = format!("{result}, as of revision {revision}");
    TaskStep::FinishUndo {
        phase,
        result,
        report: report.clone(),
    }
}

/// Test-restores the history archive once a day. The result is reported in the status.
pub(crate) fn verify_history(context: &Context<'_>) -> Option<Step> {
    let is_due =
        context.observed.history.test_restore == JobState::Missing && is_test_restore_due(context);
    let has_store = context.observed.history.missing_store.is_none();
    let is_healthy = context.health == ClusterHealth::Healthy;
    if !is_due || !has_store || !is_healthy || !is_archive_current(context) {
        return None;
    }
    Some(Step::act(
        Action::VerifyHistory,
        "test-restoring the history",
    ))
}
