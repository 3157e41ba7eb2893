//! The Ready, Reconciling and Stalled conditions, which Helm and Flux read through kstatus. Every
//! CRD has all three.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::JobPhase;
use metastore_operator_api::conditions::{READY, RECONCILING, STALLED};

/// Whether an object matches its spec.
pub(crate) struct Readiness {
    state: State,
    reason: String,
    message: String,
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum State {
    Ready,
    Reconciling,
    Unknown,
    Stalled,
}

impl Readiness {
    pub(crate) fn ready(reason: &str, message: impl Into<String>) -> Self {
        Self {
            state: State::Ready,
            reason: reason.to_owned(),
            message: message.into(),
        }
    }

    /// The object can become ready without a spec change.
    pub(crate) fn reconciling(reason: &str, message: impl Into<String>) -> Self {
        Self {
            state: State::Reconciling,
            ..Self::ready(reason, message)
        }
    }

    /// The object could not be checked, and the operator is retrying.
    pub(crate) fn unknown(reason: &str, message: impl Into<String>) -> Self {
        Self {
            state: State::Unknown,
            ..Self::ready(reason, message)
        }
    }

    /// Manual intervention is needed. Tools stop waiting and report a failure.
    pub(crate) fn stalled(reason: &str, message: impl Into<String>) -> Self {
        Self {
            state: State::Stalled,
            ..Self::ready(reason, message)
        }
    }

    /// Derives readiness from the phase of a task or backup.
    pub(crate) fn from_phase(phase: JobPhase, message: String) -> Self {
        let state = match phase {
            JobPhase::Pending | JobPhase::Running | JobPhase::Verifying => State::Reconciling,
            JobPhase::Succeeded => State::Ready,
            JobPhase::Failed | JobPhase::Rejected => State::Stalled,
        };
        Self {
            state,
            reason: format!("{phase:?}"),
            message,
        }
    }

    /// Replaces the three conditions, moving them to the end of the list.
    pub(crate) fn write(
        self,
        conditions: &mut Vec<Condition>,
        generation: i64,
        previous: &[Condition],
        now: Timestamp,
    ) {
        let Self {
            state,
            reason,
            message,
        } = self;
        for (kind, status) in [
            (
                READY,
                (state != State::Unknown).then_some(state == State::Ready),
            ),
            (
                RECONCILING,
                Some(matches!(state, State::Reconciling | State::Unknown)),
            ),
            (STALLED, Some(state == State::Stalled)),
        ] {
            let has_message = kind == READY || status == Some(true);
            let message = if has_message {
                message.clone()
            } else {
                String::new()
            };
            conditions.retain(|old| old.type_ != kind);
            conditions.push(condition(
                kind, status, &reason, message, generation, previous, now,
            ));
        }
    }
}

/// Builds a condition, keeping the previous transition time unless its status has changed.
pub(crate) fn condition(
    kind: &str,
    is_true: Option<bool>,
    reason: &str,
    message: String,
    generation: i64,
    previous: &[Condition],
    now: Timestamp,
) -> Condition {
    let status = match is_true {
        Some(true) => "True",
        Some(false) => "False",
        None => "Unknown",
    };
    let last_transition_time = previous
        .iter()
        .find(|previous| previous.type_ == kind && previous.status == status)
        .map_or_else(
            || Time(truncate_to_seconds(now)),
            |previous| previous.last_transition_time.clone(),
        );
    Condition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        observed_generation: Some(generation),
        last_transition_time,
    }
}

/// Truncates to whole seconds, as Kubernetes does, so that a written timestamp equals the one read
/// back.
pub(crate) fn truncate_to_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}
