//! Simple facts about a member, which both its health and the rules depend on.

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::MemberState;

use crate::observation::{MemberObservation, MemberPhase, Observation, PodObservation};

/// Whether the member needs a template update. False if restarting it would lose its data.
pub(crate) fn is_outdated(observed: &Observation, member: &MemberObservation) -> bool {
    member.template_hash != observed.desired_template_hash
        && !member.is_deleting
        && !is_claim_terminating(member)
        && member.phase != MemberPhase::Recovering
}

/// Whether the Pod is running its StatefulSet's current template.
pub(crate) fn is_pod_current(member: &MemberObservation) -> bool {
    let is_current =
        |pod: &PodObservation| !pod.is_terminating && pod.template_hash == member.template_hash;
    member.desired_replicas == 0 || member.pod.as_ref().is_some_and(is_current)
}

/// Whether the member's PVC was deleted. Kubernetes keeps the volume until the Pod terminates.
pub(crate) fn is_claim_terminating(member: &MemberObservation) -> bool {
    member.claim.as_ref().is_some_and(|claim| claim.is_deleting)
}

/// Returns when a member entered its last reported state, if that is one of `states`.
pub(crate) fn entered_state_at(
    observed: &Observation,
    name: &str,
    states: &[MemberState],
) -> Option<Timestamp> {
    let member = observed.previous_member_status(name)?;
    let since = member.since.as_ref()?;
    states.contains(&member.state).then_some(since.0)
}
