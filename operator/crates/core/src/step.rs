//! The input and output of a rule.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{ClusterSpec, ClusterStatus};

use crate::action::{Action, StateUpdate, TaskStep};
use crate::classify::{ClusterHealth, classify, observed_member};
use crate::health::{HealthState, MemberHealth, assess_members};
use crate::observation::{ListedMember, MemberObservation, Observation, PersistedState};
use crate::rejection::spec_rejection;
use crate::timeouts::{Timeouts, has_elapsed};

/// Requeue interval while an operation is in progress.
const BUSY_INTERVAL: Duration = Duration::from_secs(2);
/// Requeue interval while waiting for a user action or a timeout.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// Reported while the Pods are ready but no member responds to the operator.
pub(crate) const UNREACHABLE_MESSAGE: &str = "members are ready, but the operator cannot reach \
    any: check its network access and certificate";

/// The next action, and the new status.
#[derive(Clone, Debug, PartialEq)]
pub struct Decision {
    /// The action to perform.
    pub action: Action,
    /// Human-readable reason for the action.
    pub why: String,
    /// The cluster's status, whether or not the action succeeds.
    pub status: ClusterStatus,
    /// Maximum delay until the next reconcile.
    pub requeue_after: Duration,
    /// Whether another needed action was skipped because it is backing off.
    pub in_backoff: bool,
    /// The Event to publish with the action, if the action handles a failure.
    pub warning: Option<Warning>,
}

/// The reason and the message of a Warning Event.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Warning {
    /// A condition reason, or one of the reasons that are only used in Events.
    pub reason: String,
    /// What is wrong.
    pub note: String,
}

/// The input of every rule.
pub(crate) struct Context<'a> {
    pub(crate) spec: &'a ClusterSpec,
    pub(crate) observed: &'a Observation,
    /// Empty until the cluster has an identity ConfigMap (the operator's persistent state). Rules
    /// after `bootstrap_cluster` run only if that ConfigMap exists.
    pub(crate) persisted: &'a PersistedState,
    pub(crate) now: Timestamp,
    pub(crate) timeouts: Timeouts,
    pub(crate) health: ClusterHealth,
    member_health: BTreeMap<&'a str, MemberHealth<'a>>,
    /// Reason and message if the spec is rejected.
    pub(crate) rejection: Option<(String, String)>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(spec: &'a ClusterSpec, observed: &'a Observation, now: Timestamp) -> Self {
        static EMPTY: LazyLock<PersistedState> = LazyLock::new(PersistedState::default);
        let timeouts = Timeouts::new(spec, observed);
        Self {
            spec,
            observed,
            persisted: observed.persisted.as_ref().unwrap_or(&EMPTY),
            now,
            timeouts,
            health: classify(observed),
            member_health: assess_members(observed, timeouts, now),
            rejection: spec_rejection(spec, observed),
        }
    }

    /// Whether `limit` has elapsed since `since`. False if the clock has jumped back before
    /// `since`.
    pub(crate) fn has_elapsed(&self, since: Timestamp, limit: Duration) -> bool {
        has_elapsed(self.now, since, limit)
    }

    /// Returns the health of one of the observed members.
    pub(crate) fn health_of(&self, member: &MemberObservation) -> MemberHealth<'a> {
        let health = self.member_health.get(member.name.as_str());
        health.copied().unwrap_or_default()
    }

    /// Returns the first member that is in this state.
    pub(crate) fn find_member(&self, state: HealthState) -> Option<&'a MemberObservation> {
        let mut members = self.observed.members.iter();
        members.find(|member| self.health_of(member).state == state)
    }

    /// Whether the member with this entry in the member list is serving.
    pub(crate) fn is_serving(&self, listed: &ListedMember) -> bool {
        observed_member(self.observed, listed).is_some_and(|member| {
            self.health_of(member).state == HealthState::Serving
                && member
                    .probe
                    .response()
                    .is_some_and(|it| it.member_id == listed.id)
        })
    }
}

/// The part of a cluster that a rule changes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Scope {
    /// The whole cluster.
    Cluster,
    /// Services, disruption budgets, certificates and other shared objects.
    Objects,
    /// Membership, restarts, and maintenance of member data.
    ///
    /// Restarts belong here because a new member that fails to start may have a bad template, which
    /// must not spread to the others. Restarting the leader would also abort a snapshot that it
    /// is sending to a learner.
    Members,
    /// Restarts of members that are already down. A rule that is waiting for a membership change
    /// does not block these restarts, because the old template may be the reason why the member is
    /// down and why that change cannot finish.
    FailedMembers,
    /// Volume sizes.
    Volumes,
    /// Compactions and the NOSPACE alarm.
    Space,
    /// Jobs that access the cluster as ordinary clients.
    Jobs,
    /// No part of the cluster: a hold with this scope blocks no changes.
    NonBlocking,
}

/// Result of a rule. A rule that has nothing to do returns `None`.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Perform the action now.
    Act { action: Action, why: Explanation },
    /// Wait. Later rules that change `scope` are skipped; the others may act meanwhile.
    Hold {
        scope: Scope,
        why: Explanation,
        /// Requeue interval.
        interval: Duration,
        /// Whether the rule's action is backing off after a failure.
        in_backoff: bool,
    },
}

/// The reason for a step, as shown in the status.
#[derive(Clone, Debug)]
pub(crate) struct Explanation {
    pub(crate) text: String,
    /// Reason of the Reconciling condition, and the affected member. `None` if the step is not
    /// part of an operation.
    pub(crate) operation: Option<(&'static str, Option<String>)>,
    /// Why AllMembersReady is false. If `None`, that is derived from the members.
    pub(crate) degraded: Option<&'static str>,
}

impl Explanation {
    fn new(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            operation: None,
            degraded: None,
        }
    }
}

impl Step {
    pub(crate) fn act(action: Action, why: impl Into<String>) -> Self {
        let why = Explanation::new(why);
        Self::Act { action, why }
    }

    pub(crate) fn update_state(change: StateUpdate, why: impl Into<String>) -> Self {
        Self::act(Action::UpdateState(change), why)
    }

    /// Records a change that starts the replacement of a member.
    pub(crate) fn replace_member(name: &str, change: StateUpdate, why: String) -> Self {
        Self::update_state(change, why).member_operation(reasons::REPLACING_MEMBER, name)
    }

    /// Waits for something that is in progress.
    pub(crate) fn hold(scope: Scope, why: impl Into<String>) -> Self {
        Self::Hold {
            scope,
            why: Explanation::new(why),
            interval: BUSY_INTERVAL,
            in_backoff: false,
        }
    }

    /// Waits for a user action or a timeout, with a longer requeue interval than `hold`.
    pub(crate) fn idle(scope: Scope, why: impl Into<String>) -> Self {
        Self::Hold {
            scope,
            why: Explanation::new(why),
            interval: IDLE_INTERVAL,
            in_backoff: false,
        }
    }

    /// Marks the step as part of an operation on one member.
    pub(crate) fn member_operation(mut self, operation: &'static str, member: &str) -> Self {
        self.why_mut().operation = Some((operation, Some(member.to_owned())));
        self
    }

    /// Marks the step as part of an operation on the whole cluster.
    pub(crate) fn cluster_operation(mut self, operation: &'static str) -> Self {
        self.why_mut().operation = Some((operation, None));
        self
    }

    /// Marks the step as part of the first operation that one of these steps belongs to, if any.
    pub(crate) fn continuing(mut self, steps: &[Self]) -> Self {
        let mut operations = steps.iter().filter_map(|step| match step {
            Self::Act { why, .. } | Self::Hold { why, .. } => why.operation.clone(),
        });
        if let Some(operation) = operations.next() {
            self.why_mut().operation = Some(operation);
        }
        self
    }

    /// Marks the cluster as degraded for a reason that the member states do not show.
    pub(crate) fn degraded(mut self, reason: &'static str) -> Self {
        self.why_mut().degraded = Some(reason);
        self
    }

    /// Whether this step blocks rules that change `rule_scope`.
    ///
    /// Cluster-wide rules are only blocked by a cluster-wide hold, because the rule that protects a
    /// cluster without a quorum must always run.
    pub(crate) fn blocks(&self, rule_scope: Scope) -> bool {
        matches!(self, Self::Hold { scope, .. } if *scope == Scope::Cluster || *scope == rule_scope)
    }

    /// Turns the action into a hold if it is backing off. `rule_scope` is what the rule changes.
    pub(crate) fn hold_if_backed_off(self, rule_scope: Scope, backed_off: &[Action]) -> Self {
        match self {
            Self::Act { action, why } if backed_off.iter().any(|old| action.is_retry_of(old)) => {
                Self::Hold {
                    // A failed PVC expansion must not block compaction, which may still clear a
                    // NOSPACE alarm.
                    scope: match action {
                        Action::ExpandVolume { .. } => Scope::Volumes,
                        // Keep managing the members until the restore can start.
                        Action::Task {
                            step: TaskStep::TestRestore | TaskStep::SafetyBackup,
                            ..
                        } => Scope::NonBlocking,
                        _ => rule_scope,
                    },
                    why,
                    interval: BUSY_INTERVAL,
                    in_backoff: true,
                }
            }
            step => step,
        }
    }

    pub(crate) fn in_backoff(&self) -> bool {
        matches!(
            self,
            Self::Hold {
                in_backoff: true,
                ..
            }
        )
    }

    fn why_mut(&mut self) -> &mut Explanation {
        match self {
            Self::Act { why, .. } | Self::Hold { why, .. } => why,
        }
    }
}
