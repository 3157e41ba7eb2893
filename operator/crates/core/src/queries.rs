//! Queries over an observation, shared by the rules and the status.

use std::time::Duration;

use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{RetainPolicy, names};

use crate::action::Action;
use crate::classify::{list_entry_of, listed_name, observed_member, voters};
use crate::health::HealthState;
use crate::observation::{
    ListedMember, MemberObservation, Observation, PodObservation, Probe, ProbeResponse,
};
use crate::quorum::removal_keeps_quorum;
use crate::step::Context;
use crate::timeouts::KUBELET_TIMEOUT;

/// Rolling restarts wait while any member has more unapplied entries than this.
const MAX_LAG_ENTRIES: u64 = 10_000;
/// A voter with more unapplied entries than this is slow. The limit exceeds what a cluster commits
/// between the probes of one reconcile pass. At this lag, etcd would send the voter a snapshot.
const SLOW_LAG_ENTRIES: u64 = 50_000;
const _: () = assert!(SLOW_LAG_ENTRIES > MAX_LAG_ENTRIES);
/// A member is slow if its status request, which needs no disk I/O, takes longer than this.
const SLOW_RESPONSE: Duration = Duration::from_secs(1);
/// How much of the leader's log a learner needs before it can be promoted, as in etcd's
/// `isLearnerReady`.
const CAUGHT_UP_PERCENT: u64 = 90;
/// The sliding window of the replacement rate limit.
const REPLACEMENT_WINDOW: Duration = Duration::from_secs(3600);

/// Returns the voters that have a StatefulSet, sorted by name.
pub(crate) fn voting_members(observed: &Observation) -> impl Iterator<Item = &MemberObservation> {
    let is_voter = |member: &&MemberObservation| {
        list_entry_of(observed, member).is_some_and(|listed| !listed.is_learner)
    };
    observed.members.iter().filter(is_voter)
}

/// Returns the member list entry with this name, or `None` if there is none or the list is
/// unavailable.
pub(crate) fn list_entry_by_name<'a>(
    observed: &'a Observation,
    name: &str,
) -> Option<&'a ListedMember> {
    let mut list = observed.member_list.iter().flatten();
    list.find(|listed| listed_name(observed, listed) == Some(name))
}

/// Returns the desired number of voters, plus one while a healthy voter is being replaced.
pub(crate) fn desired_voters(context: &Context<'_>) -> usize {
    let desired = usize::try_from(context.spec.replicas).unwrap_or(1);
    let member_to_replace = context.persisted.member_to_replace.as_ref();
    let is_listed =
        member_to_replace.is_some_and(|name| list_entry_by_name(context.observed, name).is_some());
    desired + usize::from(is_listed)
}

/// Whether this member can be removed: the other healthy voters form a quorum, and no repair
/// depends on it.
pub(crate) fn may_remove(context: &Context<'_>, listed: &ListedMember) -> bool {
    let observed = context.observed;
    let others = voters(observed).into_iter();
    let healthy_others = others.filter(|other| other.id != listed.id && context.is_serving(other));
    (listed.is_learner || removal_keeps_quorum(voters(observed).len(), healthy_others.count()))
        && !corruption_blocks_removal(context, listed)
}

/// Whether `listed` must not be removed because another voter is corrupt. If `listed` is failing
/// too, its removal is blocked only while the corrupt voter can still be expected to repair itself.
/// Otherwise, two failing disks would block each other's replacement.
pub(crate) fn corruption_blocks_removal(context: &Context<'_>, listed: &ListedMember) -> bool {
    let observed = context.observed;
    let has_intact_data = observed_member(observed, listed).is_some_and(|member| {
        member.probe.response().is_some() && context.health_of(member).damage.is_none()
    });
    let others = voters(observed)
        .into_iter()
        .filter(|other| other.id != listed.id);
    others
        .filter_map(|other| observed_member(observed, other))
        .map(|other| context.health_of(other))
        .any(|other| {
            other.state == HealthState::Repairing || (has_intact_data && other.damage.is_some())
        })
}

/// Returns the reason of the Reconciling condition while a member is being added.
pub(crate) fn member_add_reason(context: &Context<'_>) -> &'static str {
    let previous = &context.observed.previous_status;
    if context.persisted.member_to_replace.is_some() || previous.voters > previous.replicas {
        reasons::REPLACING_MEMBER
    } else {
        reasons::SCALING_OUT
    }
}

/// Returns the desired peer URL of a member.
pub(crate) fn peer_url(context: &Context<'_>, name: &str) -> String {
    let observed = context.observed;
    let scheme = context.spec.tls.peer.mode.schemes()[0];
    let domain = &context.spec.cluster_domain;
    let host = names::member_host(name, &observed.cluster, &observed.namespace, domain);
    format!("{scheme}://{host}:{}", names::PEER_PORT)
}

/// Returns the initial cluster for a new member: the names and peer URLs of all members, including
/// itself.
pub(crate) fn initial_cluster_for_new_member(observed: &Observation) -> Vec<(String, String)> {
    let list = observed.member_list.iter().flatten();
    let mut members: Vec<_> = list
        .filter_map(|listed| {
            let name = listed_name(observed, listed)?;
            Some((name.to_owned(), listed.peer_urls.first()?.clone()))
        })
        .collect();
    members.sort();
    members
}

/// Picks the first of these members that is not the leader, falling back to the leader.
pub(crate) fn prefer_follower<'a>(
    observed: &Observation,
    members: impl Iterator<Item = &'a MemberObservation>,
) -> Option<&'a MemberObservation> {
    let leader = observed.leader_id();
    members.min_by_key(|member| leader.is_some() && member.recorded_id == leader)
}

/// Picks a healthy voter to receive the leadership from `from`, preferring voters that are not
/// slow, then those that run the desired Pod template, then the highest applied index.
///
/// Slow voters come last because a member that receives the leadership while it is slow assumes
/// that this was intended, and does not transfer the leadership away by itself.
pub(crate) fn pick_transferee(context: &Context<'_>, from: u64) -> Option<u64> {
    let observed = context.observed;
    voters(observed)
        .into_iter()
        .filter(|listed| listed.id != from && context.is_serving(listed))
        .max_by_key(|listed| {
            let member = observed_member(observed, listed);
            let response = member.and_then(|member| member.probe.response());
            let is_slow = response.is_some_and(|response| response.is_slow)
                || member.is_some_and(|member| slow_reason(observed, member).is_some());
            (
                !is_slow,
                member.is_some_and(|member| member.template_hash == observed.desired_template_hash),
                response.map(|response| response.raft_applied_index),
                listed.id,
            )
        })
        .map(|listed| listed.id)
}

/// Returns a leadership transfer away from this member, or `None` if it is not the leader or no
/// healthy voter can become the leader.
pub(crate) fn transfer_leadership(context: &Context<'_>, from: u64) -> Option<Action> {
    if context.observed.leader_id() != Some(from) {
        return None;
    }
    let to = pick_transferee(context, from)?;
    Some(Action::MoveLeader { from, to })
}

/// Describes two serving voters that cannot reach each other, if there are any.
///
/// Both can be healthy, because a follower needs only the leader. But if the leader then stops,
/// they cannot elect a new one. This is common just after both have got new Pods: where DNS
/// responses are cached, each dials the other's previous address for another 30 s or so.
pub(crate) fn describe_disconnected_voters(context: &Context<'_>) -> Option<String> {
    let observed = context.observed;
    let mut serving = voters(observed);
    serving.retain(|listed| context.is_serving(listed));

    serving.iter().find_map(|voter| {
        let response = observed_member(observed, voter)?.probe.response()?;
        let peer = serving
            .iter()
            .find(|peer| response.disconnected_peers.contains(&peer.id))?;
        Some(format!(
            "{} cannot reach {}",
            listed_name(observed, voter).unwrap_or("unknown"),
            listed_name(observed, peer).unwrap_or("unknown")
        ))
    })
}

/// Returns why a member is not serving, as reported by Kubernetes or by the member, if known.
pub(crate) fn down_reason(context: &Context<'_>, member: &MemberObservation) -> Option<String> {
    if let Some(damage) = context.health_of(member).damage {
        return Some(damage.message.to_owned());
    }
    let is_node_unresponsive = |pod: &PodObservation| {
        pod.node_unresponsive_since
            .is_some_and(|since| context.has_elapsed(since, KUBELET_TIMEOUT))
    };
    let reason = match (&member.probe, &member.pod) {
        (_, Some(pod)) if is_node_unresponsive(pod) => Some(format!(
            "its node {} is unresponsive",
            pod.node.as_deref().unwrap_or("(unknown)")
        )),
        (_, Some(pod)) if context.health_of(member).is_node_down => Some(format!(
            "its node {} is down or unreachable",
            pod.node.as_deref().unwrap_or("(unknown)")
        )),
        (_, Some(pod)) if pod.waiting_reason.is_some() => {
            pod.waiting_reason.as_ref().map(ToString::to_string)
        }
        (_, None) => Some(match &member.pod_error {
            Some(rejection) => rejection.clone(),
            None => "it has no Pod".into(),
        }),
        (Probe::Failed(why), _) => Some(why.clone()),
        (Probe::Responded(response), _) if response.leader_id == 0 => {
            Some("it has no leader".into())
        }
        (_, Some(pod)) if !pod.is_ready => Some("its Pod is not ready".into()),
        _ => None,
    };
    match &member.unresolved_host {
        Some(host) => Some(format!("{}, and DNS cannot resolve {host}", reason?)),
        None => reason,
    }
}

/// Appends the reason why the member is down, if known, to a status message.
pub(crate) fn with_down_reason(
    context: &Context<'_>,
    message: impl core::fmt::Display,
    member: &MemberObservation,
) -> String {
    match down_reason(context, member) {
        Some(why) => format!("{message}: {why}"),
        None => message.to_string(),
    }
}

pub(crate) fn has_lost_volume(member: &MemberObservation) -> bool {
    member.claim.as_ref().is_none_or(|claim| claim.is_lost)
}

/// Whether the PVC is unbound and has a different storage class from the spec. A PVC's class is
/// immutable.
pub(crate) fn is_pending_on_old_storage_class(
    context: &Context<'_>,
    member: &MemberObservation,
) -> bool {
    let claim = member.claim.as_ref();
    let claim = claim.filter(|claim| claim.capacity_bytes == 0 && !claim.is_deleting);
    claim.is_some_and(|claim| match &context.spec.storage.storage_class_name {
        Some(desired) => claim.storage_class.as_ref() != Some(desired),
        None => claim.storage_class.is_some() && !claim.has_default_class,
    })
}

/// Whether the member must be replaced to get a volume of the spec's storage class.
pub(crate) fn has_other_storage_class(context: &Context<'_>, member: &MemberObservation) -> bool {
    let class = member
        .claim
        .as_ref()
        .and_then(|claim| claim.storage_class.as_ref());
    let desired = context.spec.storage.storage_class_name.as_ref();
    class
        .zip(desired)
        .is_some_and(|(class, desired)| class != desired)
}

/// Returns how many entries the member has yet to apply to catch up, or 0 if it is not responding.
fn lag_entries(observed: &Observation, member: &MemberObservation) -> u64 {
    let highest_commit_index = observed
        .responses()
        .map(|response| response.raft_index)
        .max();
    member.probe.response().map_or(0, |response| {
        let highest_commit_index = highest_commit_index.unwrap_or(0);
        highest_commit_index.saturating_sub(response.raft_applied_index)
    })
}

/// Whether the member is too far behind for a rolling restart to proceed.
pub(crate) fn is_lagging(observed: &Observation, member: &MemberObservation) -> bool {
    lag_entries(observed, member) > MAX_LAG_ENTRIES
}

/// Whether the learner is so far behind that the leader would reject its promotion.
pub(crate) fn is_catching_up(observed: &Observation, learner: &ProbeResponse) -> bool {
    let mut responses = observed.responses();
    let leader = responses.find(|response| response.member_id == response.leader_id);
    leader.is_some_and(|leader| learner.raft_index * 100 < leader.raft_index * CAUGHT_UP_PERCENT)
}

/// Returns why a serving voter is slow, if it is. The text goes into the status, so it must not
/// vary between passes.
pub(crate) fn slow_reason(
    observed: &Observation,
    member: &MemberObservation,
) -> Option<&'static str> {
    let response = member
        .probe
        .response()
        .filter(|response| !response.is_learner)?;
    if lag_entries(observed, member) > SLOW_LAG_ENTRIES {
        Some("it is far behind the others")
    } else if response.response_time > SLOW_RESPONSE {
        Some("it is responding slowly")
    } else {
        None
    }
}

/// Returns why a voter is considered permanently failed, or `None` if it is healthy or may recover.
pub(crate) fn failure_reason(context: &Context<'_>, voter: &ListedMember) -> Option<String> {
    let observed = context.observed;
    if context.is_serving(voter) {
        return None;
    }

    let name = listed_name(observed, voter).unwrap_or("a member");
    let Some(member) = observed_member(observed, voter) else {
        // If it still had a volume, `recreate_stateful_set` would have recreated its StatefulSet.
        return Some(format!("{name} has neither a StatefulSet nor a volume"));
    };
    if member.is_fenced {
        return Some(format!("{name} is fenced (stopped until it is replaced)"));
    }
    if has_lost_volume(member) {
        return Some(format!("the volume of {name} is gone"));
    }

    match context.health_of(member).state {
        HealthState::Failed { since } => Some(format!("{name} has been unhealthy since {since}")),
        _ => None,
    }
}

/// Whether a learner, or a first member that has not served, is on a lost node.
///
/// Kubernetes does not reschedule the Pods of such a node. Abandoning the learner is safe: it does
/// not count towards the quorum, and its name and volume are never reused, even if the node comes
/// back.
pub(crate) fn is_on_lost_node(context: &Context<'_>, member: &MemberObservation) -> bool {
    let pod = member.pod.as_ref();
    member.probe.response().is_none()
        && pod
            .and_then(|pod| pod.node_unresponsive_since)
            .is_some_and(|since| context.has_elapsed(since, context.timeouts.unhealthy_after))
}

/// Returns the members whose replacement started within the last hour.
fn recent_replacements<'a>(context: &'a Context<'_>) -> impl Iterator<Item = &'a str> {
    let all = context.persisted.replacements.iter();
    all.filter(|(_, at)| !context.has_elapsed(*at, REPLACEMENT_WINDOW))
        .map(|(name, _)| name.as_str())
}

/// Whether this member's replacement has already been counted against the rate limit.
pub(crate) fn is_replacement_counted(context: &Context<'_>, name: &str) -> bool {
    recent_replacements(context).any(|replaced| replaced == name)
}

pub(crate) fn is_under_replacement_limit(context: &Context<'_>) -> bool {
    let limit = context.spec.recovery.member_replacement.max_per_hour;
    recent_replacements(context).count() < usize::try_from(limit).unwrap_or(usize::MAX)
}

/// Whether the volumes of removed members are deleted.
pub(crate) fn should_delete_claims(context: &Context<'_>) -> bool {
    context.spec.storage.retain.when_replaced == RetainPolicy::Delete
}
