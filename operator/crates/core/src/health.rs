//! The health of each member.
//!
//! It is computed once in each reconcile pass, and both the rules and the status read it. So they
//! cannot disagree about whether a member is down, or about what it is waiting for.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::{MemberReason, MemberState};

use crate::availability::AvailabilityChange;
use crate::classify::{is_serving, list_entry_of, voters};
use crate::damage::{FAILING_STATES, StorageDamage, damage};
use crate::member_facts::{entered_state_at, is_outdated, is_pod_current};
use crate::observation::{
    AlarmKind, ListedMember, MemberObservation, Observation, PodObservation, good_spec,
};
use crate::quorum::stop_keeps_quorum;
use crate::timeouts::{KUBELET_TIMEOUT, POD_SETUP_TIMEOUT, Timeouts, has_elapsed};
use crate::waiting::WaitingReason;

/// The taints that Kubernetes gives a node whose kubelet is silent, or reports a problem.
const NODE_DOWN_TAINTS: [&str; 2] = [
    "node.kubernetes.io/unreachable",
    "node.kubernetes.io/not-ready",
];

/// The state of a member. The first one that applies wins, so a member is `Failed` only if nothing
/// else explains why it is not serving, and nothing less drastic than a replacement could help.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum HealthState {
    /// It responds, has a leader and intact storage, and its Pod is ready.
    Serving,
    /// Its storage is damaged, but it can still be expected to repair itself.
    Repairing,
    /// It is down and has an outdated template, which may be the cause. It is restarted with the
    /// desired template.
    NeedsTemplate,
    /// It has a new template that has not worked on any member yet, and its timeout has not expired
    /// yet.
    TryingTemplate,
    /// Like `TryingTemplate`, but the timeout has expired. The template is rolled back.
    TemplateFailed,
    /// It has no Pod, or its container cannot start. A replacement would fail the same way.
    CannotStart,
    /// Its Pod is ready. The readiness probe does a quorum read, so the member works, even if the
    /// operator cannot confirm that.
    PodReady,
    /// Its Pod has not yet been replaced by a Pod with the newer template, which may fix the
    /// failure.
    WaitingForNewPod,
    /// The cluster has no quorum, or has only just regained it. No member can serve without one.
    WaitingForQuorum,
    /// It has been down for `unhealthyAfter`. A voter in this state is replaced.
    Failed { since: Timestamp },
    /// It is joining, or has not been down for long.
    #[default]
    NotServing,
}

/// The health of one member.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemberHealth<'a> {
    pub(crate) state: HealthState,
    /// Known damage to its storage.
    pub(crate) damage: Option<StorageDamage<'a>>,
    /// When it stopped serving. `None` if it is repairing itself, or did not count as failing in
    /// the last status.
    pub(crate) failing_since: Option<Timestamp>,
    /// Whether Kubernetes reports that its node is down or unreachable.
    pub(crate) is_node_down: bool,
    /// Whether it may still be loading a large store. No timeout expires while it is loading.
    pub(crate) is_loading: bool,
    /// Whether it has been starting or unhealthy for longer than a learner may take to catch up.
    pub(crate) is_stuck: bool,
}

impl MemberHealth<'_> {
    /// Returns what the status must remember for the next pass.
    pub(crate) fn reason(&self) -> Option<MemberReason> {
        if self.damage.is_some_and(|damage| damage.is_disk_failing) {
            Some(MemberReason::DiskFailing)
        } else if self.is_node_down && self.state != HealthState::Serving {
            Some(MemberReason::NodeDown)
        } else {
            None
        }
    }
}

/// Returns the health of each member, by name.
pub(crate) fn assess_members(
    observed: &Observation,
    timeouts: Timeouts,
    now: Timestamp,
) -> BTreeMap<&str, MemberHealth<'_>> {
    let assessor = Assessor {
        observed,
        timeouts,
        now,
        availability_change: AvailabilityChange::new(observed),
    };
    let is_template_untested = assessor.is_template_untested();

    let members = observed.members.iter();
    let health = members.map(|member| {
        let health = MemberHealth {
            state: assessor.state(member, is_template_untested),
            damage: damage(observed, member),
            failing_since: assessor.failing_since(member),
            is_node_down: assessor.is_node_down(member),
            is_loading: assessor.is_loading(member),
            is_stuck: assessor.is_stuck(member),
        };
        (member.name.as_str(), health)
    });
    health.collect()
}

struct Assessor<'a> {
    observed: &'a Observation,
    timeouts: Timeouts,
    now: Timestamp,
    availability_change: AvailabilityChange,
}

impl Assessor<'_> {
    fn state(&self, member: &MemberObservation, is_template_untested: bool) -> HealthState {
        let observed = self.observed;
        if list_entry_of(observed, member).is_some_and(|listed| is_serving(observed, listed)) {
            return HealthState::Serving;
        }
        if self.can_repair_itself(member) {
            return HealthState::Repairing;
        }
        if self.needs_template(member) {
            return HealthState::NeedsTemplate;
        }

        let pod = member.pod.as_ref();
        let is_node_responsive = pod.is_none_or(|pod| pod.node_unresponsive_since.is_none())
            && !self.is_node_down(member);
        if is_template_untested && self.has_desired_template(member) {
            if self.has_learner_failed(member) {
                return HealthState::TemplateFailed;
            }
            if is_node_responsive {
                return self.state_with_untested_template(member);
            }
        }

        let cannot_start = |pod: &PodObservation| {
            (pod.waiting_reason.as_ref()).is_some_and(WaitingReason::is_start_failure)
        };
        let Some(pod) = pod.filter(|pod| !cannot_start(pod)) else {
            return HealthState::CannotStart;
        };
        if pod.is_ready {
            return HealthState::PodReady;
        }
        if pod.template_hash != member.template_hash && !self.is_stuck_terminating(pod) {
            return HealthState::WaitingForNewPod;
        }
        if observed.member_list.is_none()
            || self.availability_change == AvailabilityChange::QuorumHasJustReturned
        {
            return HealthState::WaitingForQuorum;
        }

        match self.timed_out_since(member) {
            Some(since) => HealthState::Failed { since },
            None => HealthState::NotServing,
        }
    }

    fn state_with_untested_template(&self, member: &MemberObservation) -> HealthState {
        // The time during which the member's node was down must not count against the template.
        // This pass resets the member's `since` in the status, which restarts the timeout.
        let previous = self.observed.previous_member_status(&member.name);
        if previous.is_some_and(|it| it.reason == Some(MemberReason::NodeDown)) {
            return HealthState::TryingTemplate;
        }

        let pod = member.pod.as_ref();
        let is_in_setup = |pod: &PodObservation| {
            pod.node.is_none() || (pod.waiting_reason.as_ref()).is_some_and(WaitingReason::is_setup)
        };
        let timeout = if pod.is_some_and(is_in_setup) {
            POD_SETUP_TIMEOUT
        } else {
            self.timeouts.restart
        };

        let since = self.failing_since(member);
        if pod.is_none_or(|pod| !pod.is_ready && is_pod_current(member))
            && since.is_some_and(|since| has_elapsed(self.now, since, timeout))
            && !self.is_loading(member)
        {
            HealthState::TemplateFailed
        } else {
            HealthState::TryingTemplate
        }
    }

    /// Whether the member is a learner that has failed in a way that its template can explain.
    ///
    /// If the first member with a new template loses its node, the operator does not blame the
    /// template, and replaces the member. The learner is then the second member to try the
    /// template. If the learner's node goes down too, the template is the likely cause, for example
    /// because it lets the Pod exhaust the node's memory. Without a rollback, each further
    /// replacement would take down another node.
    fn has_learner_failed(&self, member: &MemberObservation) -> bool {
        let is_learner = list_entry_of(self.observed, member).is_some_and(|it| it.is_learner);
        if !is_learner || !is_pod_current(member) {
            return false;
        }
        let Some(pod) = &member.pod else {
            return false;
        };
        if self.is_node_down(member) {
            return self.has_lost_a_voter();
        }

        // A running learner may be receiving a snapshot. A learner that is waiting for a node or a
        // volume is no evidence against the template, because such waits are common after a node
        // has been lost.
        match &pod.waiting_reason {
            None => pod.running_since.is_some() && self.is_stuck(member),
            Some(WaitingReason::Unscheduled(_)) => false,
            Some(reason) if reason.is_setup() => false,
            Some(_) => {
                let added_at =
                    entered_state_at(self.observed, &member.name, &[MemberState::Starting]);
                let since = added_at.max(pod.started_at).max(member.template_applied_at);
                since.is_some_and(|since| has_elapsed(self.now, since, self.timeouts.restart))
            }
        }
    }

    /// Whether the cluster has fewer voters than with the last good spec. Otherwise a learner is
    /// not a replacement, but comes from a scale-out or a relocation.
    fn has_lost_a_voter(&self) -> bool {
        let good = self.observed.persisted.as_ref().and_then(good_spec);
        let replicas = good.and_then(|spec| usize::try_from(spec.replicas).ok());
        replicas.is_some_and(|replicas| voters(self.observed).len() < replicas)
    }

    fn has_desired_template(&self, member: &MemberObservation) -> bool {
        member.template_hash == self.observed.desired_template_hash
    }

    /// Whether the desired template is new, and has not worked on any member yet. A failure may
    /// then be caused by the template rather than by the member.
    fn is_template_untested(&self) -> bool {
        let observed = self.observed;
        let persisted = observed.persisted.as_ref();
        let good = persisted.and_then(|persisted| persisted.good_template.as_ref());
        let mut members = observed.members.iter();

        observed.rollback.is_none()
            && good.is_some_and(|good| *good != observed.serialized_template)
            && !members.any(|it| self.has_desired_template(it) && self.does_template_work(it))
    }

    /// Whether the member's template appears to work, which normally means that the member
    /// responds.
    ///
    /// A bad template can also cut a voter off from its peers, while the voter still responds to
    /// the operator. Its template counts as broken only once the voter has been down long enough to
    /// be replaced, and only if the other voters have a quorum without it.
    fn does_template_work(&self, member: &MemberObservation) -> bool {
        let observed = self.observed;
        let is_cut_off = |listed: &ListedMember| {
            !listed.is_learner
                && member.pod.as_ref().is_some_and(|pod| !pod.is_ready)
                && damage(observed, member).is_none()
                && observed.alarm(AlarmKind::Corrupt).is_none()
                && self.has_quorum_without(listed)
                && self.timed_out_since(member).is_some()
        };

        member.probe.response().is_some()
            && !list_entry_of(observed, member).is_some_and(is_cut_off)
    }

    fn has_quorum_without(&self, listed: &ListedMember) -> bool {
        let voters = voters(self.observed);
        let others = voters.iter().filter(|other| other.id != listed.id);
        let serving = others.filter(|other| is_serving(self.observed, other));
        stop_keeps_quorum(voters.len(), serving.count())
    }

    /// Whether the member is down and has an outdated template. A member without a Pod counts as
    /// down: the old template may be why Kubernetes cannot create the Pod.
    fn needs_template(&self, member: &MemberObservation) -> bool {
        // A learner is never ready, and one missed probe does not show that it is down.
        let is_learner = list_entry_of(self.observed, member).is_some_and(|it| it.is_learner);
        let has_long_been_silent = || {
            let since = self.running_since(member);
            since.is_some_and(|at| has_elapsed(self.now, at, self.timeouts.restart))
        };
        let is_down = |pod: &PodObservation| {
            !pod.is_ready && (!is_learner || pod.waiting_reason.is_some() || has_long_been_silent())
        };

        is_outdated(self.observed, member)
            && member.desired_replicas != 0
            && !self.does_template_work(member)
            && (member.pod.as_ref()).is_none_or(|pod| is_down(pod) && is_pod_current(member))
    }

    /// Whether the member's node is down. Kubernetes notices this within a minute, but evicts the
    /// Pod only five minutes later. The Pod's conditions are checked as well as the node's taints,
    /// because the operator may lack permission to read Nodes.
    fn is_node_down(&self, member: &MemberObservation) -> bool {
        member.pod.as_ref().is_some_and(|pod| {
            let mut nodes = self.observed.nodes.iter();
            let node = nodes.find(|node| Some(&node.name) == pod.node.as_ref());
            let mut taints = node.into_iter().flat_map(|node| &node.taints);

            pod.is_marked_not_ready || taints.any(|it| NODE_DOWN_TAINTS.contains(&it.key.as_str()))
        })
    }

    /// A Pod on a lost node terminates forever.
    fn is_stuck_terminating(&self, pod: &PodObservation) -> bool {
        let deadline = pod.node_unresponsive_since;
        pod.is_terminating && deadline.is_some_and(|at| has_elapsed(self.now, at, KUBELET_TIMEOUT))
    }

    fn can_repair_itself(&self, member: &MemberObservation) -> bool {
        if damage(self.observed, member).is_none_or(|damage| damage.is_disk_failing) {
            return false;
        }
        entered_state_at(self.observed, &member.name, &FAILING_STATES).is_none_or(|since| {
            !self.has_elapsed_since_outage(since, self.catch_up_timeout(member))
        })
    }

    fn is_stuck(&self, member: &MemberObservation) -> bool {
        let states = [MemberState::Starting, MemberState::Unhealthy];
        // A new template may fix the problem, and no member can catch up during an outage.
        entered_state_at(self.observed, &member.name, &states).is_some_and(|since| {
            let since = member.template_applied_at.map_or(since, |at| at.max(since));
            self.has_elapsed_since_outage(since, self.catch_up_timeout(member))
        })
    }

    /// Returns how long the member may take to catch up. Only a running member can be receiving a
    /// snapshot, so only its timeout grows with the size of the store.
    fn catch_up_timeout(&self, member: &MemberObservation) -> Duration {
        match self.running_since(member) {
            Some(_) => self.timeouts.copy,
            None => self.timeouts.catch_up,
        }
    }

    /// Whether the member has started so recently that it may still be reading its store. This does
    /// not depend on the probe, because the member responds a little before its Pod is ready.
    fn is_loading(&self, member: &MemberObservation) -> bool {
        let load = self.timeouts.load;
        let is_recent = |since: Timestamp, limit| !has_elapsed(self.now, since, limit);
        // Limit the total time too. Otherwise, a member that keeps crashing before it has loaded
        // its store would count as loading forever.
        let total = load.saturating_add(self.timeouts.unhealthy_after);

        !load.is_zero()
            && member.pod.as_ref().is_some_and(|pod| !pod.is_ready)
            && damage(self.observed, member).is_none()
            && self
                .running_since(member)
                .is_some_and(|at| is_recent(at, load))
            && self
                .failing_since(member)
                .is_none_or(|at| is_recent(at, total))
    }

    /// Returns when the member's process started, if it is known to be running. The status of a Pod
    /// on a lost node is stale.
    fn running_since(&self, member: &MemberObservation) -> Option<Timestamp> {
        let pod = member.pod.as_ref()?;
        if pod.is_terminating || self.is_node_down(member) {
            return None;
        }
        pod.running_since
    }

    /// Returns when the member stopped serving. A new template resets this time, because it may fix
    /// the failure. A new Pod also resets it, because its node may need to pull the image.
    fn failing_since(&self, member: &MemberObservation) -> Option<Timestamp> {
        let states: &[MemberState] = match damage(self.observed, member) {
            Some(_) if self.can_repair_itself(member) => return None,
            Some(_) => &FAILING_STATES,
            None => &[MemberState::Unhealthy],
        };
        let since = entered_state_at(self.observed, &member.name, states)?;

        let started_at = member.pod.as_ref().and_then(|pod| pod.started_at);
        let started_at = started_at.max(member.template_applied_at);
        Some(started_at.map_or(since, |at| at.max(since)))
    }

    /// Returns when the member stopped serving, if it has been down for `unhealthyAfter`.
    fn timed_out_since(&self, member: &MemberObservation) -> Option<Timestamp> {
        if self.is_loading(member) {
            return None;
        }
        self.failing_since(member)
            .filter(|since| self.has_elapsed_since_outage(*since, self.timeouts.unhealthy_after))
    }

    /// Whether `timeout` has passed since `since`, and since the cluster's last outage. No member
    /// can serve or repair itself without a quorum, and they do not all recover at the same moment.
    fn has_elapsed_since_outage(&self, since: Timestamp, timeout: Duration) -> bool {
        match self.availability_change {
            AvailabilityChange::Never => has_elapsed(self.now, since, timeout),
            AvailabilityChange::At(at) => has_elapsed(self.now, since.max(at), timeout),
            AvailabilityChange::QuorumHasJustReturned => false,
        }
    }
}
