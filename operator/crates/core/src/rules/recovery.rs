//! Recovery from quorum loss, a lost StatefulSet, or a member's corrupt data.

use std::time::Duration;

use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{
    CorruptPolicy, JobPhase, MemberState, MemberStatus, RecoverQuorumTask,
};

use crate::action::{Action, StartMode, StateUpdate, TaskStep, force_new_cluster_hash};
use crate::classify::{ClusterHealth, observed_member};
use crate::member_facts::{is_claim_terminating, is_pod_current};
use crate::observation::{AlarmKind, MemberObservation, MemberPhase, Observation, TaskObservation};
use crate::queries::{
    has_lost_volume, is_under_replacement_limit, list_entry_by_name, may_remove, with_down_reason,
};
use crate::rules::rollout::restart_failed_member;
use crate::rules::tasks::is_overdue;
use crate::step::{Context, Scope, Step};

/// After this long, a quorum loss is no longer treated as transient.
pub(crate) const QUORUM_LOSS_TIMEOUT: Duration = Duration::from_secs(60);

/// Recovers from permanent quorum loss, using the survivor that a user named. All other members are
/// stopped first, so that none can contact the new cluster. Their StatefulSets are deleted only
/// when the survivor is serving, because the survivor's disk may turn out to be lost too, and the
/// user may then name another member.
pub(crate) fn recover_from_survivor(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let survivor = context.persisted.survivor.as_ref()?;
    let finish = || {
        // Finish the task first: an unfinished task would force another recovery when the survivor
        // restarts.
        let result = format!("{survivor} is serving; scaling back up");
        let clear = || Action::UpdateState(StateUpdate::SetSurvivor(None));
        let action = finish_survivor_task(observed, survivor, JobPhase::Succeeded, result);
        Step::act(
            action.unwrap_or_else(clear),
            "the survivor is serving as the only member",
        )
    };
    let step = if is_serving_as_only_member(observed, survivor) {
        retire_members(observed, Some(survivor)).unwrap_or_else(finish)
    } else {
        change_survivor(context, survivor)
            .or_else(|| stop_members(observed, Some(survivor)))
            .unwrap_or_else(|| force_new_cluster_on_survivor(observed, survivor))
    };
    Some(step.member_operation(reasons::QUORUM_LOST, survivor))
}

fn non_survivors<'a>(
    observed: &'a Observation,
    survivor: Option<&str>,
) -> impl Iterator<Item = &'a MemberObservation> {
    observed
        .members
        .iter()
        .filter(move |m| Some(m.name.as_str()) != survivor)
}

/// Stops all members except the survivor. Returns `None` once their Pods are gone.
pub(crate) fn stop_members(observed: &Observation, survivor: Option<&str>) -> Option<Step> {
    if let Some(other) = non_survivors(observed, survivor).find(|m| m.desired_replicas != 0) {
        let volume = if is_claim_terminating(other) {
            "its PVC was deleted, so its volume goes too"
        } else {
            "its volume is kept"
        };
        let why = format!(
            "stopping {} before deleting its StatefulSet; {volume}",
            other.name
        );
        return Some(Step::act(Action::scale(&other.name, 0), why));
    }
    let other = non_survivors(observed, survivor).find(|m| m.pod.is_some())?;
    let why = format!(
        "{} is still running; if its node is lost, delete the Node or the Pod",
        other.name
    );
    Some(Step::hold(Scope::Cluster, why))
}

/// Retires all members except the survivor: deletes their StatefulSets, but keeps their volumes.
/// Returns `None` when done.
pub(crate) fn retire_members(observed: &Observation, survivor: Option<&str>) -> Option<Step> {
    if let Some(other) = non_survivors(observed, survivor).find(|m| !m.is_deleting) {
        let action = Action::DeleteMember {
            name: other.name.clone(),
            // Keep the PVC regardless of the retain policy: it may hold the only copy of some
            // writes.
            deletes_claim: false,
        };
        let why = format!(
            "deleting the StatefulSet of {}; its volume is kept",
            other.name
        );
        return Some(Step::act(action, why));
    }
    let mut claims = observed.orphan_claims.iter();
    let name = claims.find(|name| Some(name.as_str()) != survivor)?;
    let action = Action::RetireClaim { name: name.clone() };
    let why = format!("marking the volume of {name} as retired: it is kept, but no longer used");
    Some(Step::act(action, why))
}

fn is_single_member(observed: &Observation) -> bool {
    matches!(observed.member_list.as_deref(), Some([only]) if !only.is_learner)
}

fn is_serving_as_only_member(observed: &Observation, survivor: &str) -> bool {
    let is_done = |m: &MemberObservation| m.phase == MemberPhase::Running && is_pod_current(m);
    is_single_member(observed) && observed.member(survivor).is_some_and(is_done)
}

/// Switches to a different survivor if a later task names one.
fn change_survivor(context: &Context<'_>, survivor: &str) -> Option<Step> {
    let mut tasks = recovery_tasks(context.observed);
    let (task, request) = tasks.find(|(_, request)| request.survivor != survivor)?;
    Some(begin_recovery(context, task, request))
}

pub(crate) fn recovery_tasks(
    observed: &Observation,
) -> impl Iterator<Item = (&TaskObservation, &RecoverQuorumTask)> {
    let tasks = observed.tasks.iter();
    tasks.filter_map(|task| Some((task, task.spec.recover_quorum.as_ref()?)))
}

fn force_new_cluster_on_survivor(observed: &Observation, survivor: &str) -> Step {
    let Some(member) = observed.member(survivor) else {
        return Step::act(
            Action::create_member(survivor, StartMode::Run),
            "the survivor has no StatefulSet",
        );
    };

    let is_single_member = is_single_member(observed);
    if is_single_member && member.phase == MemberPhase::Recovering {
        // The survivor's next start must not force a new cluster, since there may be other members
        // by then.
        let id = member.probe.response().map(|response| response.member_id);
        return Step::act(
            Action::set_start_mode(survivor, StartMode::Run, id),
            "the survivor is serving as the only member",
        );
    }

    // The operator writes the member's phase before its Pod template and may crash in between, so
    // check both.
    let is_forced = member.phase == MemberPhase::Recovering
        && member.template_hash == force_new_cluster_hash(observed.generation);
    if !is_single_member && !is_forced {
        let name = survivor.to_owned();
        Step::act(
            Action::ForceNewCluster { name },
            "restarting the survivor as the only member",
        )
    } else if member.desired_replicas == 0 {
        Step::act(Action::scale(survivor, 1), "starting the survivor")
    } else {
        Step::hold(Scope::Cluster, "the survivor is starting")
    }
}

/// Finishes the task that named the survivor. Returns `None` if the task has already finished.
fn finish_survivor_task(
    observed: &Observation,
    survivor: &str,
    phase: JobPhase,
    result: String,
) -> Option<Action> {
    let (task, _) = recovery_tasks(observed).find(|(task, request)| {
        request.survivor == survivor && task.status.phase == JobPhase::Running
    })?;
    Some(Action::finish_task(&task.name, phase, result))
}

/// Recreates the StatefulSet of a member whose volume still exists, or retires the volume if the
/// member was removed. If the member list is unavailable, the StatefulSet is recreated, because
/// that may restore the quorum.
pub(crate) fn recreate_stateful_set(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let pending = context.persisted.pending_member.as_ref();
    let mut claims = observed.orphan_claims.iter();
    let name = claims.find(|name| Some(*name) != pending)?;
    if observed.member_list.is_none() || list_entry_by_name(observed, name).is_some() {
        return Some(Step::act(
            Action::create_member(name, StartMode::Run),
            format!("{name} has a volume but no StatefulSet"),
        ));
    }

    // When the operator removes a member, it deletes or retires the PVC before the StatefulSet. So
    // someone else has probably created this PVC, for example by restoring it, and it must not be
    // deleted.
    let action = Action::RetireClaim { name: name.clone() };
    let why = format!("{name} is not a member; its volume is kept");
    Some(Step::act(action, why))
}

/// Blocks destructive changes while there is no quorum. A user may still name a survivor, and a
/// member that is down may get a newer template, which is how a bad configuration is reverted.
pub(crate) fn recover_quorum(context: &Context<'_>) -> Option<Step> {
    if context.health != ClusterHealth::QuorumLost {
        return None;
    }
    if let Some((task, request)) = recovery_tasks(context.observed).next() {
        return Some(begin_recovery(context, task, request));
    }
    let wait = || Step::hold(Scope::Cluster, quorum_loss_advice(context));
    Some(restart_failed_member(context).unwrap_or_else(wait))
}

fn quorum_loss_advice(context: &Context<'_>) -> String {
    match &context.observed.members[..] {
        // A recovery needs a survivor that runs, so it cannot help here.
        [only] if only.probe.response().is_none() => {
            let problem = format!("the only member, {}, is down", only.name);
            format!(
                "{}. The cluster resumes with its data when the member returns. If its volume is \
                 permanently lost, restore a backup",
                with_down_reason(context, problem, only)
            )
        }
        _ => "the cluster has no quorum: waiting for its members. If too many of them are \
            permanently lost, recover from a surviving member with `kubectl metastore recover`"
            .to_owned(),
    }
}

fn begin_recovery(
    context: &Context<'_>,
    task: &TaskObservation,
    request: &RecoverQuorumTask,
) -> Step {
    if let Some(result) = rejection_reason(context, request) {
        return Step::act(
            Action::finish_task(&task.name, JobPhase::Rejected, result),
            "the task is rejected",
        );
    }
    if is_overdue(context, task) {
        let result = "the recovery could not start within an hour, and has changed nothing";
        let action = Action::finish_task(&task.name, JobPhase::Failed, result.to_owned());
        return Step::act(action, "the task has waited too long");
    }
    if task.status.phase == JobPhase::Pending && may_be_starting(context) {
        let why = "the quorum may still return: waiting a minute before starting the recovery";
        return Step::hold(Scope::Cluster, why);
    }

    let why = format!(
        "the task {} requests a quorum recovery from a surviving member",
        task.name
    );
    if let Some(previous) = &context.persisted.survivor {
        let result = format!("superseded: {why} ({})", request.survivor);
        let action = finish_survivor_task(context.observed, previous, JobPhase::Failed, result);
        if let Some(action) = action {
            return Step::act(action, why);
        }
    }
    if task.status.phase == JobPhase::Pending {
        return Step::act(Action::task(&task.name, TaskStep::Begin), why);
    }
    let change = StateUpdate::SetSurvivor(Some(request.survivor.clone()));
    Step::update_state(change, why).member_operation(reasons::QUORUM_LOST, &request.survivor)
}

/// Whether a member is about to start or has only just changed its state, as after hibernation.
/// The quorum may then return by itself.
pub(crate) fn may_be_starting(context: &Context<'_>) -> bool {
    let is_recent = |member: &MemberStatus| {
        let since = member.since.as_ref();
        member.state == MemberState::Stopped
            || since.is_some_and(|since| !context.has_elapsed(since.0, QUORUM_LOSS_TIMEOUT))
    };
    let mut members = context.observed.previous_status.members.iter();

    // Hibernation and quorum recovery keep members stopped.
    !context.spec.hibernated && context.persisted.survivor.is_none() && members.any(is_recent)
}

/// Returns why the recovery request is invalid, or `None` if it is valid.
fn rejection_reason(context: &Context<'_>, request: &RecoverQuorumTask) -> Option<String> {
    let name = &request.survivor;
    let cluster_id = context.persisted.cluster_id;
    let cluster_id = cluster_id.map(|id| format!("{id:x}")).unwrap_or_default();
    if request.accept_data_loss != cluster_id {
        return Some(format!(
            "acceptDataLoss must be the id of the cluster, {cluster_id}"
        ));
    }

    let Some(survivor) = context.observed.member(name) else {
        return Some(format!("there is no member {name}"));
    };
    if has_lost_volume(survivor) || is_claim_terminating(survivor) {
        return Some(format!("{name} has no volume"));
    }
    if survivor
        .probe
        .response()
        .is_some_and(|response| response.is_learner)
    {
        return Some(format!(
            "{name} is a learner, and may not have received the data: choose a voter, or restore a \
             backup"
        ));
    }

    let better = better_survivor(context, survivor)?;
    if context
        .observed
        .member(better)
        .is_some_and(is_claim_terminating)
    {
        return Some(format!(
            "{better} has newer data than {name}, but its PVC was deleted, so it cannot restart. \
             Save a snapshot of {better} while it is running, and restore that. To give up its data \
             instead, delete its Pod and try again"
        ));
    }
    if context.health_of(survivor).damage.is_some() {
        return Some(format!(
            "the storage of {name} is damaged: choose {better} as the survivor"
        ));
    }
    Some(format!(
        "{better} is more up to date than {name}: choose {better} as the survivor"
    ))
}

/// Returns the member with the highest commit index, if the requested survivor is behind it or is
/// not responding. Recovering from the requested survivor could then lose data. Learners are
/// skipped because their data may be incomplete. Damaged members are skipped because no peer would
/// be left to repair them.
fn better_survivor<'a>(context: &Context<'a>, survivor: &MemberObservation) -> Option<&'a str> {
    let observed = context.observed;
    let raft_index = |member: &MemberObservation| {
        let response = member.probe.response()?;
        if response.is_learner || context.health_of(member).damage.is_some() {
            return None;
        }
        Some(response.raft_index)
    };
    let best = observed
        .members
        .iter()
        .max_by_key(|member| raft_index(member))?;
    (raft_index(best) > raft_index(survivor)).then_some(best.name.as_str())
}

/// Fences (stops) a corrupt member so that clients cannot read from it, then disarms its alarm.
/// `replace_failed_voter` replaces the member afterwards.
///
/// An alarm for an unknown member id is left alone. A live migration raises such an alarm in its
/// source cluster at cutover, so that the source never accepts writes again.
pub(crate) fn fence_corrupt_member(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    // During a live migration, alarms belong to the source cluster, where the cutover uses CORRUPT
    // to block writes.
    if context.spec.recovery.alarms.corrupt == CorruptPolicy::Manual || observed.is_mirroring() {
        return None;
    }
    let alarms = observed.alarms.iter();
    let mut alarms = alarms.filter(|alarm| alarm.kind == AlarmKind::Corrupt);
    let (alarm, listed) = alarms.find_map(|alarm| {
        let mut list = observed.member_list.iter().flatten();
        Some((alarm, list.find(|listed| listed.id == alarm.member_id)?))
    })?;
    let member = observed_member(observed, listed)?;
    if member.is_fenced && member.pod.is_none() {
        return Some(Step::act(
            Action::Disarm(*alarm),
            "the corrupt member is stopped",
        ));
    }
    if member.is_fenced || !may_remove(context, listed) || !is_under_replacement_limit(context) {
        return None;
    }
    let name = member.name.clone();
    let why = format!("the data of {name} differs from the others'");
    Some(
        Step::act(Action::Fence { name }, why)
            .member_operation(reasons::REPLACING_MEMBER, &member.name),
    )
}
