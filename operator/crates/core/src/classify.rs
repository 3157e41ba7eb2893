//! Classifies the health of a cluster, which determines what the operator may do.

use crate::damage::damage;
use crate::observation::{Alarm, AlarmKind, ListedMember, MemberObservation, Observation};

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

impl ClusterHealth {
    pub(crate) fn has_quorum(self) -> bool {
        matches!(self, Self::Healthy | Self::Degraded)
    }
}

/// Classifies an observed cluster.
pub fn classify(observed: &Observation) -> ClusterHealth {
    let Some(persisted) = &observed.persisted else {
        return ClusterHealth::Uninitialized;
    };

    let mut ids = observed.responses().map(|response| response.cluster_id);
    let first_id = ids.next();
    let expected = persisted.cluster_id.or(first_id);
    if first_id
        .into_iter()
        .chain(ids)
        .any(|id| Some(id) != expected)
    {
        return ClusterHealth::SplitBrain;
    }

    let any_pod_ready = observed
        .members
        .iter()
        .filter_map(|member| member.pod.as_ref())
        .any(|pod| pod.is_ready && !pod.is_terminating);
    if first_id.is_none() && any_pod_ready {
        return ClusterHealth::Unreachable;
    }

    if persisted.cluster_id.is_none() {
        return ClusterHealth::Bootstrapping;
    }
    let Some(list) = &observed.member_list else {
        return ClusterHealth::QuorumLost;
    };

    let all_voters_healthy = list.iter().all(|m| m.is_learner || is_serving(observed, m));
    // The member list comes from a linearizable read, so there is a quorum even if the operator
    // reaches only one member.
    if all_voters_healthy {
        ClusterHealth::Healthy
    } else {
        ClusterHealth::Degraded
    }
}

/// Whether a listed member is serving. Rules read this from the member's health.
pub(crate) fn is_serving(observed: &Observation, listed: &ListedMember) -> bool {
    let Some(member) = observed_member(observed, listed) else {
        return false;
    };
    // While the CORRUPT alarm is raised, every member reports that it is not ready, so ignore
    // readiness.
    let check_readiness = observed.alarm(AlarmKind::Corrupt).is_none();
    let is_unavailable = member
        .pod
        .as_ref()
        .is_some_and(|pod| pod.is_terminating || (check_readiness && !pod.is_ready));
    let has_leader = member
        .probe
        .response()
        .is_some_and(|response| response.member_id == listed.id && response.leader_id != 0);
    let is_corrupt = observed.alarms.contains(&Alarm {
        member_id: listed.id,
        kind: AlarmKind::Corrupt,
    });
    has_leader && !is_unavailable && !is_corrupt && damage(observed, member).is_none()
}

pub(crate) fn voters(observed: &Observation) -> Vec<&ListedMember> {
    let list = observed.member_list.iter().flatten();
    list.filter(|listed| !listed.is_learner).collect()
}

/// Finds the StatefulSet of a listed member: by recorded id, then by name, or by peer URL if it has
/// never started.
pub(crate) fn observed_member<'a>(
    observed: &'a Observation,
    listed: &ListedMember,
) -> Option<&'a MemberObservation> {
    observed
        .members
        .iter()
        .find(|member| is_same_member(observed, member, listed))
}

/// Finds the member list entry for a StatefulSet.
pub(crate) fn list_entry_of<'a>(
    observed: &'a Observation,
    member: &MemberObservation,
) -> Option<&'a ListedMember> {
    observed
        .member_list
        .as_ref()?
        .iter()
        .find(|listed| is_same_member(observed, member, listed))
}

fn is_same_member(
    observed: &Observation,
    member: &MemberObservation,
    listed: &ListedMember,
) -> bool {
    if let Some(id) = member.recorded_id {
        return id == listed.id;
    }
    listed_name(observed, listed) == Some(member.name.as_str())
}

/// Returns a member's name, falling back to the one in its peer URL.
pub(crate) fn listed_name<'a>(observed: &Observation, listed: &'a ListedMember) -> Option<&'a str> {
    if !listed.name.is_empty() {
        return Some(&listed.name);
    }
    // http://NAME-0.CLUSTER-peer.…
    let host = listed.peer_urls.first()?.split("://").nth(1)?;
    let suffix = format!("-0.{}-peer.", observed.cluster);
    host.find(&suffix).map(|end| &host[..end])
}
