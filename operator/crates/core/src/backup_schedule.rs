//! Reconciles a backup schedule: which backup is due, and which ones have expired.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{ConcurrencyPolicy, JobPhase, ScheduleSpec, ScheduleStatus};

use crate::readiness::Readiness;
use crate::retention::{RetentionCandidate, expired_backups};
use crate::schedule::Schedule;

/// Maximum time between reconciles.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);
/// Added to the requeue delay, so that the backup is definitely due by the next pass.
const DUE_MARGIN: Duration = Duration::from_millis(500);

/// The observed state of a schedule.
#[derive(Clone, Debug, Default)]
pub struct ScheduleObservation {
    /// Object name.
    pub name: String,
    /// The object's `metadata.generation`.
    pub generation: i64,
    /// When the schedule was created.
    pub created_at: Option<Timestamp>,
    /// Value of the annotation that requests an immediate backup.
    pub run_now: Option<String>,
    /// The current status.
    pub status: ScheduleStatus,
    /// The backups that the schedule has created.
    pub backups: Vec<ScheduledBackup>,
    /// Names of backups that are being restored, and so must not expire.
    pub in_use: Vec<String>,
}

/// A backup created by a schedule.
#[derive(Clone, Debug)]
pub struct ScheduledBackup {
    /// The fields that retention needs.
    pub record: RetentionCandidate,
    /// Phase of the backup.
    pub phase: JobPhase,
    /// The run-now request that triggered it, if any.
    pub run_now: Option<String>,
}

/// The next step for a schedule. Idempotent.
#[derive(Clone, Debug, PartialEq)]
pub struct ScheduleDecision {
    /// Name of a backup to create now, and the run-now request that triggered it.
    pub new_backup: Option<(String, Option<String>)>,
    /// Names of backups that no retention rule keeps.
    pub expired: Vec<String>,
    /// The resulting status.
    pub status: ScheduleStatus,
    /// Maximum delay until the next reconcile. `None` waits for the object to change.
    pub requeue_after: Option<Duration>,
}

/// Decides the next step for a schedule. A pure function.
pub fn decide_schedule(
    spec: &ScheduleSpec,
    observed: &ScheduleObservation,
    now: Timestamp,
) -> ScheduleDecision {
    let mut status = observed.status.clone();
    status.observed_generation = Some(observed.generation);
    let report = |readiness: Readiness, status: &mut ScheduleStatus| {
        let previous = &observed.status.conditions;
        readiness.write(&mut status.conditions, observed.generation, previous, now);
    };
    let cron_schedule = match Schedule::parse(&spec.schedule, &spec.time_zone) {
        Ok(cron_schedule) => cron_schedule,
        Err(error) => {
            report(Readiness::stalled(reasons::INVALID_SPEC, error.to_string()), &mut status);
            status.next_schedule_time = None;
            return ScheduleDecision {
                new_backup: None,
                expired: Vec::new(),
                status,
                requeue_after: None,
            };
        }
    };
    let new_backup = due_backup(spec, observed, &cron_schedule, &mut status, now);
    status.next_schedule_time =
        if spec.suspend { None } else { cron_schedule.next_after(now).map(Time) };
    let complete = observed.backups.iter().filter(|b| b.record.is_complete);
    let newest = complete.max_by_key(|backup| backup.record.taken_at);
    status.last_successful = newest.map(|backup| backup.record.name.clone());
    if spec.suspend {
        report(Readiness::ready(reasons::SUSPENDED, "the schedule is suspended"), &mut status);
    } else {
        report(Readiness::ready(reasons::AS_EXPECTED, "the schedule is active"), &mut status);
    }
    let is_finished =
        |backup: &&ScheduledBackup| matches!(backup.phase, JobPhase::Succeeded | JobPhase::Failed);
    let finished = observed.backups.iter().filter(is_finished);
    let finished: Vec<_> = finished.map(|backup| backup.record.clone()).collect();
    let time_zone = TimeZone::get(&spec.time_zone).unwrap_or(TimeZone::UTC);
    let next = status.next_schedule_time.as_ref();
    let until_next = next.map(|next| next.0.duration_since(now).unsigned_abs() + DUE_MARGIN);
    ScheduleDecision {
        new_backup,
        expired: expired_backups(&finished, &spec.retention, &time_zone)
            .into_iter()
            .filter(|name| !observed.in_use.contains(name))
            .collect(),
        requeue_after: Some(until_next.unwrap_or(RESYNC_INTERVAL).min(RESYNC_INTERVAL)),
        status,
    }
}

/// Returns the backup that is due or was requested, if any.
fn due_backup(
    spec: &ScheduleSpec,
    observed: &ScheduleObservation,
    cron_schedule: &Schedule,
    status: &mut ScheduleStatus,
    now: Timestamp,
) -> Option<(String, Option<String>)> {
    let mut is_run_now = observed.run_now.is_some() && observed.run_now != status.last_run_now;
    // An operator that just crashed may already have created the requested backup.
    if is_run_now && observed.backups.iter().any(|b| b.run_now == observed.run_now) {
        is_run_now = false;
        status.last_run_now.clone_from(&observed.run_now);
    }
    // Clock skew can put the last schedule time in the future, which would block backups until then.
    if let Some(last) = &mut status.last_schedule_time {
        last.0 = last.0.min(now);
    }
    let last = status.last_schedule_time.as_ref().map(|time| time.0);
    let base = last.or(observed.created_at).unwrap_or(now);
    let due = cron_schedule.next_after(base).filter(|due| *due <= now);
    let is_first = spec.immediate && last.is_none() && observed.backups.is_empty();
    if !is_run_now && (spec.suspend || (!is_first && due.is_none())) {
        return None;
    }
    let is_unfinished =
        |phase| matches!(phase, JobPhase::Pending | JobPhase::Running | JobPhase::Verifying);
    let is_busy = observed.backups.iter().any(|backup| is_unfinished(backup.phase));
    let must_wait = is_busy && spec.concurrency_policy == ConcurrencyPolicy::Forbid;
    // If an unfinished backup blocks the new one, a scheduled run is dropped, whereas a run-now request stays pending.
    if due.is_some() || !must_wait {
        status.last_schedule_time = Some(Time(now));
    }
    if must_wait {
        return None;
    }
    // Name the backup after its due time, so that a retry after a crash creates no duplicate.
    let timestamp = due.filter(|_| !is_run_now).unwrap_or(now);
    let name = format!("{}-{}", observed.name, timestamp.strftime("%Y%m%d%H%M%S"));
    status.last_run_now.clone_from(&observed.run_now);
    Some((name, observed.run_now.clone().filter(|_| is_run_now)))
}
