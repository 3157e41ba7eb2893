//! The values of the Available condition.
//!
//! The operator also uses this condition to remember the last outage, because it does not replace
//! members soon after an outage. To keep both uses consistent, the status sets the condition only
//! through [`Availability`]. If you add a variant, the compiler makes you decide in
//! [`Availability::is_outage`] whether it counts as an outage.

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::conditions::{self, reasons};
use strum::IntoEnumIterator;

use crate::observation::{AlarmKind, Observation};

/// Whether a cluster serves its clients, or else why not.
#[derive(Clone, Copy, Debug, Eq, PartialEq, strum::EnumIter)]
pub(crate) enum Availability {
    Available,
    Hibernated,
    Bootstrapping,
    /// There is a quorum, but no Pod is ready.
    MembersNotReady,
    Unreachable,
    SplitBrain,
    NoLeader,
    QuorumLost,
}

impl Availability {
    /// Returns the condition's status (`None` for Unknown) and reason.
    pub(crate) fn to_condition(self) -> (Option<bool>, &'static str) {
        match self {
            Self::Available => (Some(true), reasons::AS_EXPECTED),
            Self::Hibernated => (Some(false), reasons::HIBERNATED),
            Self::Bootstrapping => (Some(false), reasons::BOOTSTRAPPING),
            Self::MembersNotReady => (Some(false), reasons::MEMBERS_NOT_READY),
            Self::Unreachable => (None, reasons::UNREACHABLE),
            Self::SplitBrain => (None, reasons::SPLIT_BRAIN_SUSPECTED),
            Self::NoLeader => (Some(false), reasons::NO_LEADER),
            Self::QuorumLost => (Some(false), reasons::QUORUM_LOST),
        }
    }

    /// Whether all members count as unhealthy in this state, through no fault of their own.
    fn is_outage(self, observed: &Observation) -> bool {
        match self {
            Self::QuorumLost | Self::NoLeader | Self::Unreachable | Self::SplitBrain => true,
            // The CORRUPT alarm keeps all members unready until the corrupt one is gone.
            Self::MembersNotReady => observed.alarm(AlarmKind::Corrupt).is_none(),
            // During hibernation and bootstrapping, members are Stopped or Starting, and neither
            // state counts as a failure.
            Self::Available | Self::Hibernated | Self::Bootstrapping => false,
        }
    }
}

/// When the cluster's availability last changed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum AvailabilityChange {
    /// There is no status yet.
    Never,
    At(Timestamp),
    /// The last status reports an outage, but this pass has found a quorum.
    QuorumHasJustReturned,
}

impl AvailabilityChange {
    pub(crate) fn new(observed: &Observation) -> Self {
        let mut conditions = observed.previous_status.conditions.iter();
        let Some(condition) = conditions.find(|it| it.type_ == conditions::AVAILABLE) else {
            return Self::Never;
        };

        // `None` after a pass that could not observe the cluster.
        let previous = Availability::iter().find(|it| it.to_condition().1 == condition.reason);
        if previous.is_some_and(|it| it.is_outage(observed)) && observed.member_list.is_some() {
            Self::QuorumHasJustReturned
        } else {
            Self::At(condition.last_transition_time.0)
        }
    }
}
