//! Checks the backup stores that a cluster writes to, so that wrong credentials, a replaced key or
//! a second line show long before a backup or a recovery needs the store.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{StoreCheck, StoreProblem};

use crate::action::Action;
use crate::job::{JobReport, JobState};
use crate::observation::StoreObservation;
use crate::readiness::truncate_to_seconds;
use crate::step::{Context, Step};

/// Credentials can be revoked, and a drill can begin a second line, without any change here.
const CHECK_INTERVAL: Duration = Duration::from_hours(6);
const RETRY_INTERVAL: Duration = Duration::from_mins(10);

/// Starts the Job that checks a store, if that is due.
pub(crate) fn check_store(context: &Context<'_>) -> Option<Step> {
    // This step would restart the deadline of an operation in progress.
    if context.observed.previous_status.operation.is_some() {
        return None;
    }
    let mut stores = context.observed.stores.iter();
    let store = stores.find(|store| {
        store.job == JobState::Missing && store.missing_secret.is_none() && is_due(context, store)
    })?;
    let name = store.name.clone();
    let why = format!("checking the backup store {name}");
    Some(Step::act(Action::CheckStore { name }, why))
}

fn previous<'a>(context: &Context<'a>, store: &StoreObservation) -> Option<&'a StoreCheck> {
    let mut checks = context.observed.previous_status.stores.iter();
    checks.find(|check| check.name == store.name)
}

fn is_due(context: &Context<'_>, store: &StoreObservation) -> bool {
    let check = previous(context, store).filter(|it| it.settings_hash == store.settings_hash);
    let Some((check, Time(checked_at))) = check.and_then(|it| Some((it, it.checked_at.clone()?)))
    else {
        return true;
    };
    if check.problem.is_none() {
        return context.has_elapsed(checked_at, CHECK_INTERVAL);
    }
    // A new backup solves most problems.
    let backup = context.observed.backups.last_verified.as_ref();
    backup.is_some_and(|it| checked_at < it.recovery_point.0 && it.recovery_point.0 < context.now)
        || context.has_elapsed(checked_at, RETRY_INTERVAL)
}

/// Returns the latest result for each store. It stands until the next check has finished.
pub(crate) fn status(context: &Context<'_>) -> Vec<StoreCheck> {
    let stores = context.observed.stores.iter();
    stores.map(|store| result(context, store)).collect()
}

fn result(context: &Context<'_>, store: &StoreObservation) -> StoreCheck {
    let mut check = previous(context, store).cloned().unwrap_or_default();
    check.name.clone_from(&store.name);
    let unusable = |message: String| {
        let reason = reasons::STORE_UNUSABLE.to_owned();
        Some(StoreProblem { reason, message })
    };

    if let Some(secret) = &store.missing_secret {
        check.problem = unusable(format!("there is no Secret {secret}"));
        check.settings_hash.clone_from(&store.settings_hash);
        return check;
    }
    match &store.job {
        JobState::Missing | JobState::Running | JobState::Waiting(_) => return check,
        JobState::Failed(message) => check.problem = unusable(message.clone()),
        JobState::Succeeded(JobReport::Store(problem)) => check.problem.clone_from(problem),
        JobState::Succeeded(_) => {}
    }
    check.checked_at = Some(Time(truncate_to_seconds(context.now)));
    check.settings_hash.clone_from(&store.settings_hash);
    check
}

/// Returns a message if `latestOrEmpty` would not look where the newest data goes that outlives the
/// namespace: to the archive if that is in a bucket, and otherwise to the stores of the schedules.
pub(crate) fn other_recovery_store(context: &Context<'_>) -> Option<String> {
    let source = &context.spec.bootstrap.latest_or_empty()?.store_ref.name;
    let history = context.spec.history.as_ref();
    let is_archive = |name: &String| history.is_some_and(|it| it.store_ref.name == *name);
    let rank = |store: &StoreObservation| {
        let is_bucket = store.spec.pvc.is_none();
        (
            is_bucket,
            is_bucket && is_archive(&store.name),
            store.is_recovery_source,
        )
    };
    let best = context.observed.stores.iter().max_by_key(|it| rank(it))?;
    let name = &best.name;
    (!best.is_recovery_source).then(|| {
        format!(
            "a recovery would read the backup store {source}, but the newest data goes to {name}: \
             set spec.bootstrap.restore.latestOrEmpty.storeRef.name to {name}"
        )
    })
}

/// Returns the reason and message for the BackupHealthy condition, or `None` if no store has a
/// problem.
pub(crate) fn health_problem(checks: &[StoreCheck]) -> Option<(&str, String)> {
    checks.iter().find_map(|check| {
        let StoreProblem { reason, message } = check.problem.as_ref()?;
        let message = format!("the backup store {}: {message}", check.name);
        Some((reason.as_str(), message))
    })
}
