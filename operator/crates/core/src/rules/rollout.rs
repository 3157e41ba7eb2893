//! Rolling restarts for a new template.

use metastore_operator_api::conditions::reasons;
use metastore_operator_api::names;

use crate::action::{
    Action, FORCE_NEW_CLUSTER_TEMPLATE_PREFIX, PASSWORD_RESET_TEMPLATE_PREFIX, StateUpdate,
};
use crate::classify::{ClusterHealth, voters};
use crate::health::HealthState;
use crate::member_facts::{is_outdated, is_pod_current};
use crate::observation::{AlarmKind, BadTemplate, MemberObservation, MemberPhase, Observation};
use crate::queries::{
    describe_disconnected_voters, desired_voters, is_lagging, prefer_follower, transfer_leadership,
    with_down_reason,
};
use crate::quorum::stop_keeps_quorum;
use crate::rules::storage::needs_higher_quota;
use crate::schedule::is_window_open;
use crate::step::{Context, Scope, Step};

/// Reported while a cluster waits for other clusters to try the template of an upgraded operator.
pub(crate) const ROLLOUT_DEFERRED_MESSAGE: &str =
    "the upgraded operator is restarting other clusters first";

/// Pins a member once its restart is complete, so that only the operator restarts it again.
pub(crate) fn pin_member(context: &Context<'_>) -> Option<Step> {
    let mut members = context.observed.members.iter();
    let name = &members.find(|it| it.needs_pinning && !it.is_deleting)?.name;

    let action = Action::Pin { name: name.clone() };
    let step = Step::act(action, format!("pinning {name} to its Pod template"));

    // The next member may already be restarting, which only the status remembers.
    let operation = context.observed.previous_status.operation.as_ref();
    let rollout = operation.filter(|it| it.operation == reasons::ROLLING_UPDATE);
    Some(match rollout.and_then(|it| it.member.as_ref()) {
        Some(member) => step.member_operation(reasons::ROLLING_UPDATE, member),
        None => step,
    })
}

/// Gives the desired template to a member that is down.
pub(crate) fn update_failed_member(context: &Context<'_>) -> Option<Step> {
    if !has_certificates(context.observed) {
        return None;
    }
    restart_failed_member(context)
}

/// A member that starts without its certificate exits immediately.
pub(crate) fn has_certificates(observed: &Observation) -> bool {
    !observed.certificates.is_enabled || observed.certificates.is_ready
}

/// Restarts outdated members that are serving, one at a time: followers first, and finally the
/// leader, after a leadership transfer.
pub(crate) fn restart_outdated_member(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    if !has_certificates(observed) {
        return None;
    }

    if let Some(member) = restarting_member(context) {
        let name = &member.name;
        let why = with_down_reason(context, format!("{name} is restarting"), member);
        return Some(
            Step::hold(Scope::Members, why).member_operation(reasons::ROLLING_UPDATE, name),
        );
    }

    let outdated = || observed.members.iter().filter(|m| is_outdated(observed, m));
    // One-off recovery templates are replaced right away, before other members are added.
    let is_temporary = outdated().any(has_temporary_template);
    // A full store rejects writes, and raising the quota requires a restart, so ignore the
    // maintenance window.
    let is_full = observed.alarm(AlarmKind::Nospace).is_some() || needs_higher_quota(observed);
    let may_restart =
        is_temporary || is_full || is_window_open(&context.spec.maintenance.window, context.now);
    if !may_restart || context.health != ClusterHealth::Healthy || !can_restart_one_member(observed)
    {
        return None;
    }

    if is_rollout_deferred(observed) && !is_temporary {
        return Some(Step::idle(Scope::NonBlocking, ROLLOUT_DEFERRED_MESSAGE));
    }

    let member = prefer_follower(observed, outdated())?;
    let name = &member.name;
    let step = match member
        .recorded_id
        .and_then(|id| transfer_leadership(context, id))
    {
        Some(action) => match describe_disconnected_voters(context) {
            // Other rules may go on, because one of them may be what reconnects the voters.
            Some(problem) => Step::hold(
                Scope::NonBlocking,
                format!("waiting to restart the leader, because {problem}"),
            ),
            None => Step::act(
                action,
                "transferring leadership before restarting the leader",
            ),
        },
        None => Step::act(
            Action::roll(name),
            format!("{name} has an outdated Pod template or configuration"),
        ),
    };
    Some(step.member_operation(reasons::ROLLING_UPDATE, name))
}

/// Returns the member that was just updated to the desired template and is not ready yet.
fn restarting_member<'a>(context: &Context<'a>) -> Option<&'a MemberObservation> {
    let observed = context.observed;
    let limit = context.timeouts.restart;
    let is_restarting = |m: &&MemberObservation| {
        let pod = m.pod.as_ref();
        let started_at = pod.and_then(|pod| pod.started_at);
        m.template_hash == observed.desired_template_hash
            && m.phase == MemberPhase::Running
            && m.desired_replicas != 0
            && !pod.is_some_and(|pod| pod.is_ready && !pod.is_terminating)
            && (started_at.is_none_or(|at| !context.has_elapsed(at, limit))
                || context.health_of(m).is_loading)
            && pod.is_none_or(|pod| pod.node_unresponsive_since.is_none())
    };
    let is_rollout = observed
        .previous_status
        .operation
        .as_ref()
        .is_some_and(|o| o.operation == reasons::ROLLING_UPDATE);
    if !is_rollout {
        return None;
    }
    observed.members.iter().find(is_restarting)
}

/// Whether the member has a one-off template that forces a new cluster, restores a backup or resets
/// the password.
fn has_temporary_template(member: &MemberObservation) -> bool {
    let hash = &member.template_hash;
    let prefixes = [
        names::RESTORING_HASH_PREFIX,
        PASSWORD_RESET_TEMPLATE_PREFIX,
        FORCE_NEW_CLUSTER_TEMPLATE_PREFIX,
    ];
    prefixes.iter().any(|prefix| hash.starts_with(prefix))
}

/// Whether the pending restarts are caused by an operator upgrade rather than by a spec change.
pub fn is_operator_upgrade_rollout(observed: &Observation) -> bool {
    let Some(persisted) = &observed.persisted else {
        return false;
    };
    let good_template = persisted.good_template.as_ref();
    let is_outdated =
        |m: &MemberObservation| is_outdated(observed, m) && !has_temporary_template(m);
    persisted.good_spec.as_ref() == Some(&observed.serialized_spec)
        && good_template.is_none_or(|good_template| *good_template != observed.serialized_template)
        && observed.members.iter().any(is_outdated)
}

/// Whether members keep their outdated template while other clusters try the new one.
pub(crate) fn is_rollout_deferred(observed: &Observation) -> bool {
    observed.must_defer_rollout && is_operator_upgrade_rollout(observed)
}

/// Records the spec and template once all members are serving with them, as the target for later
/// rollbacks.
pub(crate) fn record_good_spec(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let is_updated = |member: &MemberObservation| {
        member.template_hash == observed.desired_template_hash && is_pod_current(member)
    };
    let is_good = context.health == ClusterHealth::Healthy
        && observed.rollback.is_none()
        && voters(observed).len() == desired_voters(context)
        && observed.members.iter().all(is_updated);
    let persisted = context.persisted;
    let is_recorded = persisted.good_spec.as_ref() == Some(&observed.serialized_spec)
        && persisted.good_template.as_ref() == Some(&observed.serialized_template)
        && persisted.good_spec_uid == observed.uid
        && persisted.bad_template.is_none();
    if !is_good || is_recorded {
        return None;
    }
    Some(Step::update_state(
        StateUpdate::RecordGoodSpec,
        "all members are serving with this spec",
    ))
}

/// Rolls back to the last known good template if the first member to get a new template stops
/// serving. The member keeps its data: a bad image, flag or limit is no reason to replace a member,
/// whether the mistake came from the user or from an operator upgrade.
pub(crate) fn roll_back_bad_template(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let member = context.find_member(HealthState::TemplateFailed)?;
    let name = &member.name;
    let previous = context.persisted.bad_template.as_ref();
    let previous = previous.filter(|bad| bad.matches_desired(observed));

    let change = StateUpdate::BadTemplate(BadTemplate {
        generation: observed.generation,
        template_hash: BadTemplate::hash(observed),
        first_failure: previous.map_or(context.now, |bad| bad.first_failure),
        last_failure: context.now,
        message: with_down_reason(
            context,
            format!("{name} did not become ready with the new Pod template or configuration"),
            member,
        ),
    });
    let why =
        format!("{name} is not serving with the new Pod template or configuration: rolling back");
    Some(Step::update_state(change, why).member_operation(reasons::ROLLING_UPDATE, name))
}

/// Whether all Pods match their StatefulSets and all members have caught up, so that one can
/// restart.
fn can_restart_one_member(observed: &Observation) -> bool {
    let voters = voters(observed).len();
    let is_steady =
        |member: &MemberObservation| is_pod_current(member) && !is_lagging(observed, member);
    observed.members.iter().all(is_steady)
        && (voters == 1 || stop_keeps_quorum(voters, voters.saturating_sub(1)))
}

/// Restarts a member that is down and has an outdated template. Since the member is already down,
/// the restart does not reduce availability. Rolling back a bad template relies on this rule.
pub(crate) fn restart_failed_member(context: &Context<'_>) -> Option<Step> {
    let member = context.find_member(HealthState::NeedsTemplate)?;
    let name = &member.name;
    let why = format!("{name} is not serving and has an outdated Pod template or configuration");
    Some(Step::act(Action::roll(name), why).member_operation(reasons::ROLLING_UPDATE, name))
}
