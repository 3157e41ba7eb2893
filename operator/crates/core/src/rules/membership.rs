//! Membership changes: adding, promoting, replacing and removing members, one at a time.

use std::cmp::Reverse;
use std::time::Duration;

use metastore_operator_api::MemberState;
use metastore_operator_api::conditions::{CERTIFICATES_READY, MEMBERS_SPREAD, reasons};

use crate::action::{Action, StartMode, StateUpdate};
use crate::classify::{ClusterHealth, list_entry_of, listed_name, observed_member, voters};
use crate::member_facts::{entered_state_at, is_claim_terminating};
use crate::observation::{ListedMember, MemberObservation, MemberPhase, Observation};
use crate::queries::{
    corruption_blocks_removal, describe_disconnected_voters, desired_voters, failure_reason,
    has_lost_volume, has_other_storage_class, initial_cluster_for_new_member, is_catching_up,
    is_on_lost_node, is_pending_on_old_storage_class, is_replacement_counted,
    is_under_replacement_limit, list_entry_by_name, may_remove, member_add_reason, peer_url,
    prefer_follower, should_delete_claims, slow_reason, transfer_leadership, with_down_reason,
};
use crate::rules::rollout::has_certificates;
use crate::schedule::is_window_open;
use crate::step::{Context, Scope, Step};
use crate::topology::{
    can_rebalance, domains_with_quorum, has_spare_node, is_stranded, is_volume_stranded,
    voters_in_same_domains,
};

/// With the default `rebalanceAfter`, this caps the backoff between rebalancing attempts at a week.
const MAX_REBALANCE_DOUBLINGS: u32 = 10;
/// Fallback if `slowAfter` is not a valid duration.
const DEFAULT_SLOW_AFTER: Duration = Duration::from_secs(1800);

/// Reserves a name for a new member if the cluster has too few. `start_new_member` then adds and
/// starts it.
pub(crate) fn add_voter(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let members = observed.member_list.as_ref()?.len();
    let desired = desired_voters(context);
    if members >= desired || context.health != ClusterHealth::Healthy {
        return None;
    }
    let change = StateUpdate::SetPendingMember(Some(observed.next_member_name.clone()));
    let why = format!("the member count is {members}, and the spec requires {desired}");
    // Omit the new member's name from the operation: the name changes on every pass until it is
    // recorded, which would churn the status.
    Some(Step::update_state(change, why).cluster_operation(member_add_reason(context)))
}

/// Adds the pending member to the cluster and starts it.
///
/// Its name is recorded before the membership change, so after a crash its StatefulSet is found
/// again and never created twice.
pub(crate) fn start_new_member(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let name = context.persisted.pending_member.as_ref()?;
    let is_needed = observed.member_list.as_ref()?.len() < desired_voters(context);
    let clear_pending = |why| Step::update_state(StateUpdate::SetPendingMember(None), why);

    let step = match (list_entry_by_name(observed, name), observed.member(name)) {
        // The servers reject a new member while a voter is down, so the voter must recover or be
        // replaced first.
        (None, None) if is_needed && context.health != ClusterHealth::Healthy => return None,
        // The leftover PVC may have a different storage class, or hold a removed member's data.
        (None, None) if observed.orphan_claims.contains(name) => clear_pending(
            "a PVC for the new member is left from an earlier attempt: choosing another member \
             name",
        ),
        (None, None) if is_needed => {
            let action = Action::AddLearner {
                name: name.clone(),
                peer_url: peer_url(context, name),
            };
            Step::act(action, "adding the new member to the cluster")
        }
        (None, _) => clear_pending("the new member is no longer needed"),
        (Some(listed), None) if listed.name.is_empty() => {
            let members = initial_cluster_for_new_member(observed);
            let remove = |why| Step::act(Action::remove_member(listed.id, name), why);
            // Creating the StatefulSet may keep failing, say on a ResourceQuota, and must not block
            // other changes.
            if members.len() > desired_voters(context) {
                remove("the new member is no longer needed")
            } else if context.health == ClusterHealth::Degraded {
                remove("the new member has not been created, and an existing member is not serving")
            } else {
                let action = Action::create_member(name, StartMode::Join(members));
                Step::act(action, "the new member is starting")
            }
        }
        (Some(listed), Some(member))
            if listed.name.is_empty() && member.phase != MemberPhase::Running =>
        {
            wait_for_first_start(context, listed, member)?
        }
        // If its StatefulSet is gone, `recreate_stateful_set` and `replace_failed_voter` handle
        // that.
        (Some(_), _) => clear_pending("the new member has started"),
    };
    Some(step.member_operation(member_add_reason(context), name))
}

/// Waits for a member that has never started, or abandons it. Returns `None` if a voter is down,
/// because replacing the voter must not wait for a member that may never start.
fn wait_for_first_start(
    context: &Context<'_>,
    listed: &ListedMember,
    member: &MemberObservation,
) -> Option<Step> {
    let observed = context.observed;
    let name = &member.name;
    let members = initial_cluster_for_new_member(observed);
    let remove = |why| Step::act(Action::remove_member(listed.id, name), why);
    Some(if members.len() > desired_voters(context) {
        remove("the new member is no longer needed")
    } else if is_pending_on_old_storage_class(context, member) {
        remove(
            "the new member is waiting for a volume whose storage class is no longer in the spec",
        )
    } else if member.phase == MemberPhase::Joining
        && member.initial_cluster_for_new_member != members
    {
        Step::act(
            Action::set_start_mode(name, StartMode::Join(members), None),
            "the member list has changed since the new member was added: updating its \
             initial-cluster setting",
        )
    } else if is_on_lost_node(context, member) {
        remove("the node of the new member is unresponsive: replacing the member")
            .degraded(reasons::NODE_LOST)
    } else if is_stranded(context, member) {
        remove("the volume of the new member is on a drained node: replacing the member")
    } else if context.health_of(member).is_stuck {
        remove("the new member is failing to start").degraded(reasons::LEARNER_STUCK)
    } else if member.template_hash != observed.desired_template_hash {
        Step::act(
            Action::roll(name),
            "the new member is failing to start and has an outdated Pod template or configuration",
        )
    } else if context.health == ClusterHealth::Degraded {
        return None;
    } else {
        Step::hold(
            Scope::Members,
            with_down_reason(context, "the new member is starting", member),
        )
    })
}

/// Deletes StatefulSets that belong to no member, and removes unstarted members that have no
/// StatefulSet.
///
/// The member list comes from a linearizable read made after the StatefulSets were observed, so a
/// StatefulSet without an entry in the list belongs to no member.
pub(crate) fn delete_orphans(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let list = observed.member_list.as_ref()?;
    let mut members = observed.members.iter();
    if let Some(member) = members.find(|m| !m.is_deleting && list_entry_of(observed, m).is_none()) {
        let name = &member.name;
        // Never delete a PVC that was not observed, or one with another cluster's data. A tool such
        // as Velero may have restored the members of an earlier cluster of the same name.
        let is_own_claim = member.claim.as_ref().is_some_and(|claim| {
            claim.cluster_id.is_none() || claim.cluster_id == context.persisted.cluster_id
        });
        let action = Action::DeleteMember {
            name: name.clone(),
            deletes_claim: should_delete_claims(context) && is_own_claim,
        };
        let why = format!("{name} is no longer a member");
        return Some(Step::act(action, why).member_operation(reasons::SCALING_IN, name));
    }
    let unstarted = list
        .iter()
        .find(|listed| listed.name.is_empty() && observed_member(observed, listed).is_none())?;
    Some(Step::act(
        Action::remove_member(unstarted.id, name_or_unknown(observed, unstarted)),
        "an unstarted member has no StatefulSet",
    ))
}

pub(crate) fn name_or_unknown<'a>(observed: &Observation, listed: &'a ListedMember) -> &'a str {
    listed_name(observed, listed).unwrap_or("unknown")
}

/// Promotes a learner once it has caught up. Removes it if it is lost, stuck or no longer needed.
pub(crate) fn promote_learner(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    // `start_new_member` handles learners that have never started.
    let has_started = |listed: &ListedMember| {
        let member = observed_member(observed, listed);
        !listed.name.is_empty() || member.is_some_and(|m| m.phase == MemberPhase::Running)
    };
    let mut list = observed.member_list.as_ref()?.iter();
    let learner = list.find(|listed| listed.is_learner && has_started(listed))?;

    let name = listed_name(observed, learner)?;
    let remove = |why| Step::act(Action::remove_member(learner.id, name), why);
    let is_intact = |member: &MemberObservation| {
        !member.is_fenced && context.health_of(member).damage.is_none()
    };
    let step = match observed_member(observed, learner) {
        _ if voters(observed).len() >= desired_voters(context) => {
            // The learner may have the only intact copy of the data.
            if corruption_blocks_removal(context, learner) {
                return None;
            }
            remove("the learner is no longer needed")
        }
        None => remove("the learner has lost its StatefulSet"),
        Some(member) if has_lost_volume(member) => remove("the learner has lost its volume"),
        Some(member) if member.is_fenced && member.pod.is_none() => {
            remove("the learner is fenced (stopped until it is replaced)")
        }
        Some(member) if is_on_lost_node(context, member) => {
            remove("the node of the learner is unresponsive: replacing the learner")
                .degraded(reasons::NODE_LOST)
        }
        Some(member) if is_stranded(context, member) => {
            remove("the volume of the learner is on a drained node: replacing the learner")
        }
        Some(member) if context.health_of(member).is_stuck => {
            remove("the learner is not catching up").degraded(reasons::LEARNER_STUCK)
        }
        Some(member) => match member.probe.response() {
            Some(response) if is_intact(member) && is_catching_up(observed, response) => {
                Step::hold(Scope::Members, "the learner is catching up")
            }
            Some(_) if is_intact(member) => {
                let name = name.to_owned();
                let action = Action::Promote {
                    id: learner.id,
                    name,
                };
                Step::act(action, "the learner has caught up: promoting it")
            }
            // A voter is down, and replacing it must not wait for a learner that may never respond.
            _ if context.health == ClusterHealth::Degraded => return None,
            _ => {
                let why = with_down_reason(context, "the learner is not ready", member);
                Step::hold(Scope::Members, why)
            }
        },
    };
    Some(step.member_operation(member_add_reason(context), name))
}

/// Removes a permanently failed voter; `add_voter` then adds a new one.
///
/// The failed voter is removed first, because the servers reject a new member while a voter is
/// down. The remaining healthy voters must form a quorum, and `maxPerHour` limits the rate.
pub(crate) fn replace_failed_voter(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let policy = &context.spec.recovery.member_replacement;
    if !policy.enabled {
        return None;
    }

    let mut removable = voters(observed)
        .into_iter()
        .filter(|voter| may_remove(context, voter))
        .filter(|voter| !may_be_down_for_certificates(context, voter));
    let (voter, why) =
        removable.find_map(|voter| Some((voter, failure_reason(context, voter)?)))?;
    let name = name_or_unknown(observed, voter);

    // Drains bypass the rate limit: a node upgrade is not a failure, and cannot continue until the
    // member is replaced.
    let is_drained = policy.max_per_hour > 0
        && observed_member(observed, voter)
            .is_some_and(|member| is_volume_stranded(observed, member));

    let step = if is_drained || is_replacement_counted(context, name) {
        Step::act(Action::remove_member(voter.id, name), why)
    } else if is_under_replacement_limit(context) {
        let change = StateUpdate::ReplacementStarted(name.to_owned());
        Step::update_state(change, why)
    } else {
        let limit = policy.max_per_hour;
        let why = format!(
            "{name} should be replaced ({why}), but the limit of {limit} per hour is reached \
             (recovery.memberReplacement.maxPerHour)"
        );
        let step = Step::idle(Scope::Members, why);
        return Some(step.degraded(reasons::REPLACEMENT_RATE_LIMITED));
    };
    Some(step.member_operation(reasons::REPLACING_MEMBER, name))
}

/// Whether missing, broken or expired certificates may be all that keeps a member down. Its volume
/// is then intact, and a replacement would fail too. Once the certificates are repaired, the member
/// gets `unhealthyAfter` again, because the kubelet needs time to update the files and restart it.
pub(crate) fn may_be_down_for_certificates(context: &Context<'_>, voter: &ListedMember) -> bool {
    let observed = context.observed;
    if !observed.certificates.is_enabled {
        return false;
    }

    let previous = &observed.previous_status;
    let previous_expiry = (previous.certificates.as_ref()).and_then(|it| it.next_expiry.as_ref());
    let expiries = [
        observed.certificates.next_expiry,
        previous_expiry.map(|time| time.0),
    ];
    let has_expired = expiries.into_iter().flatten().any(|it| it <= context.now);
    if has_expired || !has_certificates(observed) {
        return true;
    }

    let mut all = previous.conditions.iter();
    let Some(ready) = all.find(|it| it.type_ == CERTIFICATES_READY) else {
        return false;
    };
    if ready.status != "True" {
        return [reasons::ISSUING, reasons::NAME_CONFLICT].contains(&ready.reason.as_str());
    }
    let repaired_at = ready.last_transition_time.0;
    let member = observed_member(observed, voter);
    let failing_since = member.and_then(|member| context.health_of(member).failing_since);
    failing_since.is_some_and(|since| since < repaired_at)
        && !context.has_elapsed(repaired_at, context.timeouts.unhealthy_after)
}

/// Whether all members are serving and no membership change is in progress.
fn is_membership_stable(context: &Context<'_>) -> bool {
    context.health == ClusterHealth::Healthy
        && voters(context.observed).len() == desired_voters(context)
        && context.persisted.member_to_replace.is_none()
        && context.persisted.pending_member.is_none()
}

/// Replaces members whose PVCs were deleted, one at a time. Kubernetes keeps such a volume until
/// its Pod terminates, so the new member is added first, while the data can still be copied.
pub(crate) fn replace_for_deleted_claim(context: &Context<'_>) -> Option<Step> {
    if !is_membership_stable(context) {
        return None;
    }

    let observed = context.observed;
    let leaving = observed.members.iter().filter(|m| is_claim_terminating(m));
    let name = &prefer_follower(observed, leaving)?.name;
    let change = StateUpdate::SetMemberToReplace(Some(name.clone()));
    let why =
        format!("the volume of {name} will be deleted with its Pod: adding a new member first");
    Some(Step::replace_member(name, change, why))
}

/// Replaces a member whose volume is pinned to a cordoned node, without waiting for the drain to
/// evict its Pod. The new member is added first.
pub(crate) fn replace_for_cordoned_node(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    if !may_relocate(context) || !is_membership_stable(context) || !has_spare_node(context) {
        return None;
    }
    let stranded = observed
        .members
        .iter()
        .filter(|m| is_volume_stranded(observed, m));
    let name = &prefer_follower(observed, stranded)?.name;
    let change = StateUpdate::Relocate(name.clone());
    let why = format!("the volume of {name} is pinned to a cordoned node: adding a new member");
    Some(Step::replace_member(name, change, why))
}

/// Whether members may be moved to other nodes. False for a while after an abandoned attempt, so
/// that tasks and restarts can run.
fn may_relocate(context: &Context<'_>) -> bool {
    let policy = &context.spec.recovery.member_replacement;
    let abandoned_at = context.persisted.relocation_abandoned_at;
    policy.enabled
        && policy.max_per_hour > 0
        && abandoned_at.is_none_or(|at| context.has_elapsed(at, context.timeouts.catch_up))
}

/// Cancels a relocation if it is no longer needed or the new member is stuck. The learner is then
/// surplus, so `start_new_member` or `promote_learner` removes it.
pub(crate) fn cancel_relocation(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let persisted = context.persisted;
    if !persisted.is_relocating {
        return None;
    }
    let name = persisted.member_to_replace.as_ref()?;
    list_entry_by_name(observed, name)?;

    // Once the new member has been promoted, it is too late to cancel: the old member is removed
    // instead.
    if voters(observed).len() >= desired_voters(context) {
        return None;
    }

    let learners = observed
        .member_list
        .iter()
        .flatten()
        .filter(|listed| listed.is_learner);
    if learners
        .filter_map(|m| observed_member(observed, m))
        .any(|m| context.health_of(m).is_stuck)
    {
        let why = format!("the replacement of {name} is stuck: keeping {name} for now");
        let step = Step::update_state(StateUpdate::RelocationAbandoned, why);
        return Some(step.degraded(reasons::LEARNER_STUCK));
    }

    // Placement is unknown while the Pod is being recreated, and until a restarted operator has
    // listed the nodes.
    let member = observed
        .member(name)
        .filter(|m| m.pod.is_some() && !observed.nodes.is_empty())?;

    let shares_domain_with_quorum = domains_with_quorum(context).iter().any(|domain| {
        domain.members.iter().any(|m| m.name == *name) && can_rebalance(context, domain)
    });
    let is_needed = shares_domain_with_quorum
        || (is_volume_stranded(observed, member) && has_spare_node(context));
    if is_needed && may_relocate(context) {
        return None;
    }

    let cancel = Action::UpdateState(StateUpdate::SetMemberToReplace(None));
    let why = format!("{name} no longer needs to move, or no node is available");
    Some(Step::act(cancel, why))
}

/// Replaces a member in a node or zone that hosts a quorum. Unlike eviction, this works with any
/// kind of volume and never reduces redundancy. The scheduler may pick the same domain again, so
/// attempts back off exponentially.
pub(crate) fn rebalance(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    if !is_membership_stable(context) {
        return None;
    }

    let domains = domains_with_quorum(context);
    let attempts = context.persisted.rebalance_attempts;
    if domains.is_empty() {
        let reset = Action::UpdateState(StateUpdate::Rebalance(None));
        return attempts
            .map(|_| Step::act(reset, "no single node or zone hosts a quorum any more"));
    }

    let delay = context
        .spec
        .pods
        .rebalance_after
        .parse()
        .filter(|delay| !delay.is_zero())?;
    let mut previous = observed.previous_status.conditions.iter();
    let spread_condition = previous.find(|c| c.type_ == MEMBERS_SPREAD && c.status == "False")?;
    let is_due = context.has_elapsed(spread_condition.last_transition_time.0, delay)
        && attempts.is_none_or(|(count, at)| {
            context.has_elapsed(
                at,
                delay.saturating_mul(1 << count.min(MAX_REBALANCE_DOUBLINGS)),
            )
        })
        && is_window_open(&context.spec.maintenance.window, context.now);
    if !is_due || !may_relocate(context) {
        return None;
    }

    let domain = domains
        .iter()
        .find(|domain| can_rebalance(context, domain))?;
    let name = &prefer_follower(observed, domain.members.iter().copied())?.name;
    let change = StateUpdate::Rebalance(Some(name.clone()));
    let why = format!(
        "{} hosts a quorum of the members: replacing {name} with a member elsewhere",
        domain.value
    );
    Some(Step::replace_member(name, change, why))
}

/// Replaces a voter that has been slow for a long time, adding the new one first. Only acts on an
/// otherwise stable cluster with a single slow voter: if several are slow, the cause lies
/// elsewhere.
pub(crate) fn replace_slow_voter(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let policy = &context.spec.recovery.member_replacement;
    let limit = policy.slow_after.or(DEFAULT_SLOW_AFTER);
    if !policy.enabled
        || limit.is_zero()
        || voters(observed).len() < 3
        || !is_membership_stable(context)
    {
        return None;
    }

    let mut slow = observed
        .members
        .iter()
        .filter(|m| slow_reason(observed, m).is_some());
    let (member, None) = (slow.next()?, slow.next()) else {
        return None;
    };

    let name = &member.name;
    let since = entered_state_at(observed, name, &[MemberState::Slow])?;
    if !context.has_elapsed(since, limit) {
        return None;
    }

    let change = if is_replacement_counted(context, name) {
        StateUpdate::SetMemberToReplace(Some(name.clone()))
    } else if is_under_replacement_limit(context) {
        StateUpdate::ReplacementStarted(name.clone())
    } else {
        return None;
    };
    let why = format!("{name} has been slow since {since}: adding a new member first");
    Some(Step::replace_member(name, change, why))
}

/// Replaces members whose storage class differs from the spec, one at a time, since a volume's
/// class is immutable. The new member is added first, so nothing is lost if the class cannot
/// provision a volume.
pub(crate) fn replace_for_storage_class(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;

    let may_start = is_membership_stable(context)
        && is_window_open(&context.spec.maintenance.window, context.now);
    if !may_start {
        return None;
    }

    let candidates = observed
        .members
        .iter()
        .filter(|m| has_other_storage_class(context, m));
    let name = &prefer_follower(observed, candidates)?.name;
    let change = StateUpdate::SetMemberToReplace(Some(name.clone()));
    let why =
        format!("the volume of {name} has a different storage class: adding a new member first");
    Some(Step::replace_member(name, change, why))
}

/// Marks a replacement as finished once the old member has left the cluster.
pub(crate) fn finish_replacement(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let name = context.persisted.member_to_replace.as_ref()?;
    let has_left = observed.member_list.is_some() && list_entry_by_name(observed, name).is_none();
    let change = StateUpdate::SetMemberToReplace(None);
    has_left.then(|| Step::update_state(change, format!("{name} was replaced")))
}

/// Corrects a stale peer URL, which occurs when the MetaStoreCluster is recreated over the same
/// volumes with a different `clusterDomain`. Restarting members connect to the URLs in the member
/// list.
pub(crate) fn update_peer_url(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    if context.health != ClusterHealth::Healthy {
        return None;
    }
    let (listed, peer_url) = observed.member_list.as_ref()?.iter().find_map(|listed| {
        let desired = peer_url(context, &listed.name);
        let is_stale = !listed.name.is_empty() && listed.peer_urls != [desired.as_str()];
        (is_stale && observed_member(observed, listed).is_some()).then_some((listed, desired))
    })?;
    let name = listed.name.clone();
    let why = format!("the peer URL of {name} is outdated");
    let id = listed.id;
    Some(Step::act(Action::UpdatePeerUrl { id, name, peer_url }, why))
}

/// Removes a voter while there are too many. If that voter is the leader, leadership is transferred
/// first.
pub(crate) fn remove_surplus_voter(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let voters = voters(observed).len();
    let desired = context.spec.replicas;
    // A member that is being replaced stays until its replacement has been promoted.
    if voters <= usize::try_from(desired).unwrap_or(1) || voters < desired_voters(context) {
        return None;
    }
    let voter = surplus_voter(context)?;
    let name = name_or_unknown(observed, voter);
    let step = if !may_remove(context, voter) {
        let why = "a voter must be removed, but too few of the other voters are healthy, or one of \
            them has corrupt storage";
        Step::hold(Scope::Members, why)
    } else if let Some(action) = transfer_leadership(context, voter.id) {
        match describe_disconnected_voters(context) {
            Some(problem) => Step::hold(
                Scope::Members,
                format!("waiting to remove the leader, because {problem}"),
            ),
            None => Step::act(action, "transferring leadership before removing the leader"),
        }
    } else {
        let why = format!("there are {voters} voters, and the spec requires {desired}");
        Step::act(Action::remove_member(voter.id, name), why)
    };
    Some(step.member_operation(reasons::SCALING_IN, name))
}

/// Picks the voter to remove. In order of preference: the one being replaced, an unhealthy one, one
/// whose PVC is being deleted, one in the most crowded zone and node, a follower, one with an
/// outdated template.
fn surplus_voter<'a>(context: &Context<'a>) -> Option<&'a ListedMember> {
    let observed = context.observed;
    let leader = observed.leader_id();
    let member_to_replace = context.persisted.member_to_replace.as_deref();

    voters(observed).into_iter().min_by_key(|voter| {
        let member = observed_member(observed, voter);
        let name = listed_name(observed, voter);

        (
            member_to_replace.is_none() || name != member_to_replace,
            context.is_serving(voter),
            !member.is_some_and(is_claim_terminating),
            Reverse(member.map(|member| voters_in_same_domains(context, member))),
            Some(voter.id) == leader,
            member.is_none_or(|member| member.template_hash == observed.desired_template_hash),
            name.map(ToOwned::to_owned),
        )
    })
}
