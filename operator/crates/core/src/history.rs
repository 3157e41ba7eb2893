//! The state of a cluster's history archive, derived from the archiver Pods' reports and the test
//! restore.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use metastore_operator_api::HistoryStatus;
use metastore_operator_api::conditions::reasons;

use crate::job::JobState;
use crate::observation::HistoryReport;
use crate::readiness::truncate_to_seconds;
use crate::step::Context;

/// How far the archive may lag, beyond its upload interval, before BackupHealthy becomes false.
const MAX_LAG: Duration = Duration::from_secs(60);
/// How long BackupHealthy stays false after a gap in the archive.
const GAP_WARNING_PERIOD: Duration = Duration::from_secs(24 * 3600);
const GAP_CAUSES: &str =
    "changes were compacted before they were archived, or the cluster has lost writes";
/// Interval between successful test restores. A failed test restore is retried once Kubernetes has
/// removed its Job.
const TEST_RESTORE_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Returns the report of the archiver Pod with the least lag, or `None` if no Pod reports a
/// restorable point in time.
fn freshest_report<'a>(context: &Context<'a>) -> Option<&'a HistoryReport> {
    let reports = context.observed.history.reports.iter();
    let usable = reports.filter(|report| report.from.is_some() && report.until.is_some());
    usable.min_by(|a, b| a.lag_seconds.total_cmp(&b.lag_seconds))
}

/// Whether the archive should be advancing: the cluster is bootstrapped and not hibernated.
fn should_be_archiving(context: &Context<'_>) -> bool {
    !context.spec.hibernated && context.persisted.cluster_id.is_some()
}

/// Whether an archiver Pod reports that the archive is up to date.
pub(crate) fn is_archive_current(context: &Context<'_>) -> bool {
    let interval = context
        .spec
        .history
        .as_ref()
        .and_then(|history| history.interval.parse());
    let limit = MAX_LAG + interval.unwrap_or_default();
    freshest_report(context).is_some_and(|report| report.lag_seconds < limit.as_secs_f64())
}

pub(crate) fn is_test_restore_due(context: &Context<'_>) -> bool {
    let previous = context.observed.previous_status.history.as_ref();
    let last = previous.and_then(|history| history.last_verified.as_ref());
    last.is_none_or(|last| context.has_elapsed(last.0, TEST_RESTORE_INTERVAL))
}

/// Returns the archive's status, keeping the previous values while there is no report from an
/// archiver Pod. `None` if the spec has no `history`.
pub(crate) fn status(context: &Context<'_>) -> Option<HistoryStatus> {
    context.spec.history.as_ref()?;
    let truncate = |time| Time(truncate_to_seconds(time));
    let mut status = context
        .observed
        .previous_status
        .history
        .clone()
        .unwrap_or_default();
    let unknown_since = status.unknown_since.take();
    if let Some(report) = freshest_report(context) {
        status.from = report.from.map(truncate);
        status.until = report.until.map(truncate);
        status.revision = Some(report.revision);
        status.gaps = report.gaps;
        status.last_gap = report.last_gap.map(truncate);
    } else if should_be_archiving(context) {
        status.unknown_since = unknown_since.or(Some(truncate(context.now)));
    }
    match &context.observed.history.test_restore {
        _ if !is_test_restore_due(context) => {}
        JobState::Succeeded(_) => {
            status.last_verified = Some(truncate(context.now));
            status.verification_error = None;
        }
        JobState::Failed(message) => status.verification_error = Some(message.clone()),
        JobState::Missing | JobState::Running | JobState::Waiting(_) => {}
    }
    Some(status)
}

/// Returns the reason and message for the BackupHealthy condition, or `None` if the archive is
/// healthy.
pub(crate) fn health_problem(
    context: &Context<'_>,
    status: &HistoryStatus,
) -> Option<(&'static str, String)> {
    if let Some(problem) = context.observed.history.store_problem() {
        return Some((reasons::STORE_NOT_FOUND, problem));
    }

    if is_behind(context, status) {
        let observed = &context.observed.history;
        let mut errors = observed
            .reports
            .iter()
            .map(|report| &report.error)
            .chain([&observed.problem]);
        let cause = errors.find(|error| !error.is_empty());
        let cause = cause.map_or("the archiver Pod reports no error", String::as_str);
        let message = match &status.until {
            Some(until) => format!(
                "the history archive is behind, and ends at {}: {cause}",
                until.0
            ),
            None => format!("archiving has not started: {cause}"),
        };
        return Some((reasons::HISTORY_BEHIND, message));
    }

    if let Some(error) = &status.verification_error {
        let message = format!("the test restore of the history failed: {error}");
        return Some((reasons::VERIFICATION_FAILED, message));
    }
    let is_overdue = |time: &&Time| context.has_elapsed(time.0, 2 * TEST_RESTORE_INTERVAL);
    if let Some(time) = status.last_verified.as_ref().filter(is_overdue) {
        return Some((
            reasons::BACKUP_OVERDUE,
            format!(
                "the daily test restore is overdue: the history was last verified at {}",
                time.0
            ),
        ));
    }

    let gap = status
        .last_gap
        .as_ref()
        .filter(|gap| !context.has_elapsed(gap.0, GAP_WARNING_PERIOD))?;
    let message = format!(
        "the history archive has a gap before {}: {GAP_CAUSES}",
        gap.0
    );
    Some((reasons::HISTORY_GAP, message))
}

fn is_behind(context: &Context<'_>, status: &HistoryStatus) -> bool {
    let mut conditions = context.observed.previous_status.conditions.iter();
    let was_behind = conditions.any(|condition| condition.reason == reasons::HISTORY_BEHIND);
    match &status.unknown_since {
        // A restarting archiver Pod gets a minute to report again. An archive that was already
        // behind gets no grace period.
        Some(since) => was_behind || context.has_elapsed(since.0, MAX_LAG),
        None => should_be_archiving(context) && !is_archive_current(context),
    }
}
