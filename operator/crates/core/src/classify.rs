//! Classifies the health of a cluster, which determines what the operator may do.

use crate::damage::damage;
use crate::observation::{AlarmKind, ListedMember, MemberObservation, Observation};

/// The overall health of a cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ClusterHealth {
    /// The cluster has no `<cluster>-identity` ConfigMap yet.
    Uninitialized,
    /// The first member is not serving yet.
    Bootstrapping,
    /// There is a leader, and every voter is serving.
    Healthy,
    /// There is a quorum, but at least one voter is not serving.
    Degraded,
    /// Quorum is lost, possibly only temporarily.
    QuorumLost,
    /// Pods are ready, but the operator cannot reach any of them.
    Unreachable,
    /// Members report conflicting or unexpected cluster ids. The operator must not change anything.
    SplitBrain,
}

/// Classifies an observed cluster.
pub fn classify(observation: &Observation) -> ClusterHealth {
    let Some(identity) = &observation.identity else {
        return ClusterHealth::Uninitialized;
    };
    let mut ids = observation.responses().map(|response| response.cluster_id);
    let first_id = ids.next();
    let expected = identity.cluster_id.or(first_id);
    if first_id.into_iter().chain(ids).any(|id| Some(id) != expected) {
        return ClusterHealth::SplitBrain;
    }
    let any_pod_ready = observation
        .members
        .iter()
        .filter_map(|member| member.pod.as_ref())
        .any(|pod| pod.is_ready && !pod.is_terminating);
    if first_id.is_none() && any_pod_ready {
        return ClusterHealth::Unreachable;
    }
    if identity.cluster_id.is_none() {
        return ClusterHealth::Bootstrapping;
    }
    let Some(list) = &observation.member_list else {
        return ClusterHealth::QuorumLost;
    };
    let voters: Vec<_> = list.iter().filter(|member| !member.is_learner).collect();
    let healthy = voters.iter().filter(|voter| is_healthy(observation, voter)).count();
    // The member list comes from a linearizable read, so there is a quorum even if the operator reaches only one
    // member.
    if healthy < voters.len() { ClusterHealth::Degraded } else { ClusterHealth::Healthy }
}

/// Whether a listed member is serving.
pub(crate) fn is_healthy(observation: &Observation, listed: &ListedMember) -> bool {
    let Some(member) = observation_of(observation, listed) else {
        return false;
    };
    // While the CORRUPT alarm is raised, every member reports that it is not ready, so ignore readiness.
    let check_readiness = observation.alarm(AlarmKind::Corrupt).is_none();
    let is_unavailable = member
        .pod
        .as_ref()
        .is_some_and(|pod| pod.is_terminating || (check_readiness && !pod.is_ready));
    let is_serving = member
        .probe
        .response()
        .is_some_and(|response| response.member_id == listed.id && response.leader_id != 0);
    let is_corrupt = observation
        .alarms
        .iter()
        .any(|alarm| alarm.kind == AlarmKind::Corrupt && alarm.member_id == listed.id);
    is_serving && !is_unavailable && !is_corrupt && damage(observation, member).is_none()
}

/// Finds the StatefulSet of a listed member: by recorded id, then by name, or by peer URL if it has never started.
pub(crate) fn observation_of<'a>(
    observation: &'a Observation,
    listed: &ListedMember,
) -> Option<&'a MemberObservation> {
    observation.members.iter().find(|member| is_same_member(observation, member, listed))
}

/// Finds the member list entry for a StatefulSet.
pub(crate) fn list_entry_of<'a>(
    observation: &'a Observation,
    member: &MemberObservation,
) -> Option<&'a ListedMember> {
    observation
        .member_list
        .as_ref()?
        .iter()
        .find(|listed| is_same_member(observation, member, listed))
}

fn is_same_member(
    observation: &Observation,
    member: &MemberObservation,
    listed: &ListedMember,
) -> bool {
    if let Some(id) = member.recorded_id {
        return id == listed.id;
    }
    if !listed.name.is_empty() {
        return listed.name == member.name;
    }
    listed_name(observation, listed) == Some(member.name.as_str())
}

/// Returns a member's name, falling back to the one in its peer URL.
pub(crate) fn listed_name<'a>(
    observation: &Observation,
    listed: &'a ListedMember,
) -> Option<&'a str> {
    if !listed.name.is_empty() {
        return Some(&listed.name);
    }
    // http://NAME-0.CLUSTER-peer.…
    let host = listed.peer_urls.first()?.split("://").nth(1)?;
    let suffix = format!("-0.{}-peer.", observation.cluster);
    host.find(&suffix).map(|end| &host[..end])
}
