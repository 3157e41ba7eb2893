//! The status of a cluster after an action or an observation has failed.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::ClusterStatus;
use metastore_operator_api::conditions::{self, reasons};

use crate::action::Action;
use crate::readiness::{Readiness, condition};
use crate::step::Decision;

/// Longer errors are truncated.
const MAX_MESSAGE_CHARS: usize = 1000;

/// An error from Kubernetes or from a member.
#[derive(Clone, Debug)]
pub struct ReconcileFailure {
    /// The error with its causes.
    pub message: String,
    /// The API server's message, if its response was 403.
    pub forbidden: Option<String>,
}

/// Returns the status after attempting the action. An error is reported until the action succeeds
/// or is not needed.
pub fn status_after_action(
    decision: &Decision,
    previous: &ClusterStatus,
    failure: Option<&ReconcileFailure>,
    now: Timestamp,
) -> ClusterStatus {
    let mut status = decision.status.clone();
    let old = previous.conditions.as_slice();
    let mut forbidden = old.iter().find_map(Forbidden::from_condition);

    match failure {
        Some(failure) => {
            // A promotion is expected to fail until the learner has caught up, so do not report it.
            if !matches!(decision.action, Action::Promote { .. }) {
                let message = format!("{}: {}", decision.why, failure.message);
                set_progress_error(&mut status, reasons::RECONCILE_FAILED, message);
            }
            forbidden = failure
                .forbidden
                .as_deref()
                .map(Forbidden::from_response)
                .or(forbidden);
        }
        None if decision.in_backoff => {
            let error = old
                .iter()
                .find(|old| old.reason == reasons::RECONCILE_FAILED);
            if forbidden.is_none()
                && let Some(error) = error
            {
                set_progress_error(
                    &mut status,
                    reasons::RECONCILE_FAILED,
                    error.message.clone(),
                );
            }
        }
        None => forbidden = None,
    }

    if let Some(forbidden) = forbidden {
        set_forbidden(&mut status, forbidden, old, now);
    }
    status
}

/// Returns the previous status, amended with the reason why the observation failed.
pub fn status_after_failed_observation(
    previous: &ClusterStatus,
    failure: &ReconcileFailure,
    now: Timestamp,
) -> ClusterStatus {
    let mut status = previous.clone();
    let old = previous.conditions.as_slice();
    let generation = status.observed_generation.unwrap_or(0);
    let reason = reasons::OBSERVATION_FAILED;
    let message: String = failure.message.chars().take(MAX_MESSAGE_CHARS).collect();

    // Without an observation, the conditions that were True become Unknown.
    let is_observed = |kind: &str| {
        ![
            conditions::ACCEPTED,
            conditions::PAUSED,
            conditions::RECONCILING,
            conditions::STALLED,
        ]
        .contains(&kind)
    };
    for healthy in status
        .conditions
        .iter_mut()
        .filter(|c| c.status == "True" && is_observed(&c.type_))
    {
        let message = "the operator cannot observe the cluster".to_owned();
        *healthy = condition(&healthy.type_, None, reason, message, generation, old, now);
    }

    if let Some(message) = &failure.forbidden {
        set_forbidden(&mut status, Forbidden::from_response(message), old, now);
    } else if old
        .iter()
        .any(|c| c.type_ == conditions::READY && c.status == "False")
    {
        set_progress_error(&mut status, reason, message);
    } else {
        Readiness::unknown(reason, message).write(&mut status.conditions, generation, old, now);
    }
    status
}

/// Returns the conditions of an object that the operator cannot decode. `others` are the conditions
/// that its kind always has.
pub fn undecodable_conditions(
    others: &[&str],
    error: &str,
    generation: i64,
    now: Timestamp,
) -> Vec<Condition> {
    let reason = reasons::UNDECODABLE;
    let error: String = error.chars().take(MAX_MESSAGE_CHARS).collect();
    let message = format!("the operator cannot decode this object, and skips it: {error}");

    let draft = |kind: &&str| {
        let is_true = (*kind == conditions::ACCEPTED).then_some(false);
        condition(kind, is_true, reason, message.clone(), generation, &[], now)
    };
    let mut all = others.iter().map(draft).collect();
    Readiness::stalled(reason, message).write(&mut all, generation, &[], now);
    all
}

/// Reports an error in the Reconciling condition, without changing the condition's status or
/// timestamp.
fn set_progress_error(status: &mut ClusterStatus, reason: &str, message: String) {
    let is_reconciling = |condition: &&mut Condition| condition.type_ == conditions::RECONCILING;
    if let Some(condition) = status.conditions.iter_mut().find(is_reconciling) {
        condition.reason = reason.to_owned();
        condition.message = message.chars().take(MAX_MESSAGE_CHARS).collect();
    }
}

/// A 403 response, as reported in the Accepted condition.
struct Forbidden {
    reason: &'static str,
    message: String,
}

impl Forbidden {
    /// RBAC and admission return the same status code, so only the API server's message tells them
    /// apart.
    fn from_response(message: &str) -> Self {
        let is_rbac = message.contains("User ") && message.contains(" cannot ");
        let reason = if is_rbac {
            reasons::FORBIDDEN_BY_RBAC
        } else {
            reasons::FORBIDDEN_BY_ADMISSION
        };
        Self {
            reason,
            message: format!("the API server denied the request: {message}"),
        }
    }

    fn from_condition(condition: &Condition) -> Option<Self> {
        let reason = [reasons::FORBIDDEN_BY_RBAC, reasons::FORBIDDEN_BY_ADMISSION]
            .into_iter()
            .find(|reason| {
                condition.type_ == conditions::ACCEPTED && condition.reason == *reason
            })?;
        Some(Self {
            reason,
            message: condition.message.clone(),
        })
    }
}

fn set_forbidden(
    status: &mut ClusterStatus,
    forbidden: Forbidden,
    old: &[Condition],
    now: Timestamp,
) {
    let Forbidden { reason, message } = forbidden;
    let generation = status.observed_generation.unwrap_or(0);
    let kind = conditions::ACCEPTED;
    let accepted = condition(
        kind,
        Some(false),
        reason,
        message.clone(),
        generation,
        old,
        now,
    );
    match status
        .conditions
        .iter_mut()
        .find(|existing| existing.type_ == kind)
    {
        Some(existing) => *existing = accepted,
        None => status.conditions.push(accepted),
    }
    Readiness::stalled(reason, message).write(&mut status.conditions, generation, old, now);
}
