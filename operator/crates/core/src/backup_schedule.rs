//! Reconciles a backup schedule: which backup is due, and which ones have expired.

use std::time::Duration;

use jiff::tz::TimeZone;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{
    ConcurrencyPolicy, JobPhase, ScheduleSpec, ScheduleStatus, StoreCheck,
};

use crate::readiness::Readiness;
use crate::retention::{RetentionCandidate, expired_backups, is_from_the_future};
use crate::schedule::Schedule;

/// Maximum time between reconciles.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);
/// Added to the requeue delay, so that the backup is definitely due by the next pass.
const DUE_MARGIN: Duration = Duration::from_millis(500);

/// Requeue interval while the cluster is missing, or the backup store is not known to work.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
/// Delay before the first retry of a failed backup. It doubles with each further failure.
const MIN_RETRY_DELAY: SignedDuration = SignedDuration::from_mins(1);
const MAX_RETRY_DELAY: SignedDuration = SignedDuration::from_hours(6);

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
    /// Names of backups that must not expire now, because they are being restored.
    pub in_use: Vec<String>,
    /// A condition reason and message if the cluster or the backup store does not exist.
    pub missing: Option<(&'static str, String)>,
    /// The cluster's last check of the backup store. `None` if it has not noticed the store yet.
    pub store_check: Option<StoreCheck>,
}

impl ScheduleObservation {
    /// Returns why the last check could not write to the backup store, if it could not.
    fn store_error(&self) -> Option<&str> {
        let problem = self.store_check.as_ref()?.problem.as_ref()?;
        (problem.reason == reasons::STORE_UNUSABLE).then_some(&problem.message)
    }

    /// Whether a check of the backup store may soon change the schedule's status.
    fn awaits_store_check(&self, now: Timestamp) -> bool {
        let is_new = (self.created_at).is_some_and(|it| it <= now && now < it + RESYNC_INTERVAL);
        let is_checked = (self.store_check.as_ref()).is_some_and(|it| it.checked_at.is_some());
        self.store_error().is_some() || (!is_checked && (is_new || self.store_check.is_some()))
    }

    fn last_successful(&self) -> Option<&RetentionCandidate> {
        let successful = self
            .backups
            .iter()
            .filter(|backup| backup.phase == JobPhase::Succeeded);
        successful
            .map(|backup| &backup.record)
            .max_by_key(|record| record.taken_at)
    }
}

/// A backup created by a schedule.
#[derive(Clone, Debug)]
pub struct ScheduledBackup {
    /// The fields that retention needs.
    pub record: RetentionCandidate,
    /// Whether the running cluster has taken the backup itself. Retention ignores all others,
    /// because they may belong to a cluster that is running elsewhere.
    pub is_own: bool,
    /// Phase of the backup.
    pub phase: JobPhase,
    /// The run-now request that triggered it, or else the last one before it.
    pub run_now: Option<String>,
}

/// The next step for a schedule. Idempotent.
#[derive(Clone, Debug, PartialEq)]
pub struct ScheduleDecision {
    /// Name of a backup to create now, and the run-now request to record in it.
    pub new_backup: Option<(String, Option<String>)>,
    /// Names of backups that no retention rule keeps.
    pub expired: Vec<String>,
    /// The resulting status.
    pub status: ScheduleStatus,
    /// Maximum delay until the next reconcile. `None` waits for the object to change.
    pub requeue_after: Option<Duration>,
}

impl ScheduleDecision {
    /// Amends the status after a part of the decision has failed. If the new backup could not be
    /// created, it stays due.
    pub fn record_failure(
        &mut self,
        observed: &ScheduleObservation,
        is_backup_missing: bool,
        message: String,
        now: Timestamp,
    ) {
        let status = &mut self.status;
        let old = &observed.status;
        if is_backup_missing {
            status
                .last_schedule_time
                .clone_from(&old.last_schedule_time);
            status.last_run_now.clone_from(&old.last_run_now);
        }

        let readiness = Readiness::reconciling(reasons::RECONCILE_FAILED, message);
        let generation = observed.generation;
        readiness.write(&mut status.conditions, generation, &old.conditions, now);
    }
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
            report(
                Readiness::stalled(reasons::INVALID_SPEC, error.to_string()),
                &mut status,
            );
            status.next_schedule_time = None;
            return ScheduleDecision {
                new_backup: None,
                expired: Vec::new(),
                status,
                requeue_after: None,
            };
        }
    };

    let retry = pending_retry(spec, observed, now);
    let retry_at = retry.map(|(_, at)| at);
    let new_backup = match observed.missing {
        Some(_) => None,
        None => due_backup(spec, observed, &cron_schedule, retry_at, &mut status, now),
    };

    let next = cron_schedule
        .next_after(now)
        .into_iter()
        .chain(retry_at.filter(|at| *at > now))
        .min();
    status.next_schedule_time = if spec.suspend { None } else { next.map(Time) };
    status.last_successful = observed.last_successful().map(|record| record.name.clone());

    let readiness = match (&observed.missing, retry) {
        (Some((reason, message)), _) => Readiness::reconciling(reason, message),
        _ if spec.suspend => Readiness::ready(reasons::SUSPENDED, "the schedule is suspended"),
        _ if let Some(error) = observed.store_error() => {
            let message = format!("the backup store {}: {error}", spec.store_ref.name);
            Readiness::reconciling(reasons::STORE_UNUSABLE, message)
        }
        (None, Some((name, _))) => {
            let message = format!(
                "the backup {name} has failed or could not be verified: retrying with a new backup"
            );
            Readiness::reconciling(reasons::BACKUP_FAILED, message)
        }
        (None, None) => Readiness::ready(reasons::AS_EXPECTED, "the schedule is active"),
    };
    report(readiness, &mut status);

    let interval = if observed.missing.is_some() || observed.awaits_store_check(now) {
        POLL_INTERVAL
    } else {
        RESYNC_INTERVAL
    };
    let next = status.next_schedule_time.as_ref();
    let until_next = next.map(|next| next.0.duration_since(now).unsigned_abs() + DUE_MARGIN);
    ScheduleDecision {
        new_backup,
        expired: expired(spec, observed, now),
        requeue_after: Some(until_next.unwrap_or(interval).min(interval)),
        status,
    }
}

fn finished_backups(
    observed: &ScheduleObservation,
    now: Timestamp,
) -> impl Iterator<Item = &ScheduledBackup> {
    observed.backups.iter().filter(move |backup| {
        matches!(backup.phase, JobPhase::Succeeded | JobPhase::Failed)
            && !is_from_the_future(backup.record.taken_at, now)
    })
}

fn expired(spec: &ScheduleSpec, observed: &ScheduleObservation, now: Timestamp) -> Vec<String> {
    let finished = finished_backups(observed, now);
    let own = finished.filter(|backup| backup.is_own);
    let candidates: Vec<_> = own.map(|backup| backup.record.clone()).collect();

    let time_zone = TimeZone::get(&spec.time_zone).unwrap_or(TimeZone::UTC);
    let mut expired = expired_backups(&candidates, &spec.retention, &time_zone);
    expired.retain(|name| !observed.in_use.contains(name));
    expired
}

/// If the last finished backup has failed or could not be verified, returns its name and when to
/// try again.
fn pending_retry<'a>(
    spec: &ScheduleSpec,
    observed: &'a ScheduleObservation,
    now: Timestamp,
) -> Option<(&'a str, Timestamp)> {
    let mut finished: Vec<_> = finished_backups(observed, now).collect();
    finished.sort_by_key(|backup| std::cmp::Reverse(backup.record.taken_at));
    let has_failed = |backup: &&&ScheduledBackup| {
        backup.phase == JobPhase::Failed || (spec.verify && !backup.record.is_verified)
    };
    let failures = finished.iter().take_while(has_failed).count();

    let doublings = u32::try_from(failures.checked_sub(1)?).unwrap_or(u32::MAX);
    let delay = MIN_RETRY_DELAY
        .saturating_mul(2_i32.saturating_pow(doublings))
        .min(MAX_RETRY_DELAY);
    let last = &finished.first()?.record;
    Some((&last.name, last.taken_at.checked_add(delay).ok()?))
}

/// Returns the backup that is due or was requested, if any.
fn due_backup(
    spec: &ScheduleSpec,
    observed: &ScheduleObservation,
    cron_schedule: &Schedule,
    retry_at: Option<Timestamp>,
    status: &mut ScheduleStatus,
    now: Timestamp,
) -> Option<(String, Option<String>)> {
    let mut is_run_now = observed.run_now.is_some() && observed.run_now != status.last_run_now;
    // An operator that just crashed, or an earlier schedule of this name, may already have handled
    // the request.
    if is_run_now
        && observed
            .backups
            .iter()
            .any(|b| b.run_now == observed.run_now)
    {
        is_run_now = false;
        status.last_run_now.clone_from(&observed.run_now);
    }

    // Clock skew can put the last schedule time in the future, which would block backups until
    // then.
    if let Some(last) = &mut status.last_schedule_time {
        last.0 = last.0.min(now);
    }

    let last = status.last_schedule_time.as_ref().map(|time| time.0);
    let base = last.or(observed.created_at).unwrap_or(now);
    let is_unfinished = |phase| {
        matches!(
            phase,
            JobPhase::Pending | JobPhase::Running | JobPhase::Verifying
        )
    };
    let is_busy = observed
        .backups
        .iter()
        .any(|backup| is_unfinished(backup.phase));
    let is_due = |due: &Timestamp| *due <= now;
    let due = cron_schedule
        .next_after(base)
        .filter(is_due)
        .or(retry_at.filter(|at| is_due(at) && !is_busy));

    let is_first = spec.immediate && last.is_none() && observed.backups.is_empty();
    if !is_run_now && (spec.suspend || (!is_first && due.is_none())) {
        return None;
    }

    let must_wait = is_busy && spec.concurrency_policy == ConcurrencyPolicy::Forbid;
    // If an unfinished backup blocks the new one, a scheduled run is dropped, whereas a run-now
    // request stays pending.
    if due.is_some() || !must_wait {
        status.last_schedule_time = Some(Time(now));
    }
    if must_wait {
        return None;
    }

    // Name the backup after its due time, so that a retry after a crash creates no duplicate.
    let timestamp = if is_run_now { now } else { due.unwrap_or(now) };
    let name = format!("{}-{}", observed.name, timestamp.strftime("%Y%m%d%H%M%S"));
    status.last_run_now.clone_from(&observed.run_now);
    // Every backup records the last request, so that a recreated schedule finds it handled even
    // after the requested backup has expired.
    Some((name, observed.run_now.clone()))
}
