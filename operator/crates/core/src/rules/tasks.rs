//! Tasks and authentication.

use std::time::Duration;

use metastore_operator_api::conditions::{self, reasons};
use metastore_operator_api::{ClusterStatus, JobPhase, MirrorPhase, Phase, TaskSpec};

use crate::action::{Action, StateUpdate, TaskStep};
use crate::classify::{ClusterHealth, observed_member};
use crate::observation::{LoginState, MemberObservation, TaskObservation};
use crate::queries::{
    describe_disconnected_voters, failure_reason, list_entry_by_name, may_remove, pick_transferee,
    prefer_follower,
};
use crate::step::{Context, Scope, Step};

/// How long a member must be down before a task treats it as failed rather than restarting.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// How long a `moveLeader` task waits for the voters to reach each other. DNS responses are usually
/// cached for 30 s.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// How long an undo, a restore or a quorum recovery may wait to start, for example while the
/// cluster is paused. After that, the data may no longer be what the user agreed to lose.
const START_TIMEOUT: Duration = Duration::from_secs(3600);

/// Whether a task that discards data has waited too long to start, and so must not start any more.
pub(crate) fn is_overdue(context: &Context<'_>, task: &TaskObservation) -> bool {
    let has_expired = |created_at| context.has_elapsed(created_at, START_TIMEOUT);
    task.status.phase == JobPhase::Pending && task.created_at.is_some_and(has_expired)
}

/// Enables or disables authentication to match the spec.
pub(crate) fn reconcile_auth(context: &Context<'_>) -> Option<Step> {
    if context.health != ClusterHealth::Healthy || context.observed.is_mirroring() {
        return None;
    }
    match (
        context.spec.auth.is_enabled(),
        context.observed.is_auth_enabled?,
    ) {
        (true, false) => Some(
            Step::act(Action::EnableAuth, "enabling authentication")
                .cluster_operation(reasons::ENABLING_AUTH),
        ),
        (true, true) => match context.observed.login {
            LoginState::OnlyRoot => Some(Step::act(
                Action::EnableAuth,
                "the user that the operator logs in as is missing from the cluster, or has a \
                 different password",
            )),
            // The Accepted condition reports a password that is too long. Trying to set it would
            // fail in every pass, and block all later rules.
            LoginState::RootPasswordChanged if context.observed.is_root_password_too_long => None,
            LoginState::RootPasswordChanged => Some(Step::act(
                Action::SetRootPassword,
                "the root Secret has a new password",
            )),
            LoginState::Unknown | LoginState::Operator | LoginState::Rejected => None,
        },
        (false, true) => Some(
            Step::act(Action::DisableAuth, "disabling authentication")
                .cluster_operation(reasons::DISABLING_AUTH),
        ),
        (false, false) => None,
    }
}

/// Replaces a failed member named by a task, bypassing the limits on automatic replacement. The
/// failed member is removed first, because the servers reject a new member while a voter is down.
/// `run_task` replaces healthy members.
pub(crate) fn replace_failed_on_request(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let list = observed.member_list.as_ref()?;
    let mut tasks = observed.tasks.iter();
    let (task, name) =
        tasks.find_map(|task| Some((task, &task.spec.replace_member.as_ref()?.member)))?;

    let has_started = task.status.phase != JobPhase::Pending;
    let Some(voter) = list_entry_by_name(observed, name) else {
        let members: Vec<_> = list.iter().map(|member| member.name.as_str()).collect();
        let result = format!(
            "there is no member {name}; members are {}",
            members.join(", ")
        );
        return (!has_started).then(|| finish(task, JobPhase::Failed, result));
    };

    let has_failed = || {
        let health = observed_member(observed, voter).map(|member| context.health_of(member));
        let since = health.and_then(|health| health.failing_since);
        // An explicit request replaces a corrupt member without waiting for it to repair itself.
        health.is_some_and(|health| health.damage.is_some())
            || failure_reason(context, voter).is_some()
            || since.is_some_and(|since| context.has_elapsed(since, RESTART_GRACE_PERIOD))
    };
    if context.is_serving(voter) || !has_failed() || !may_remove(context, voter) {
        return None;
    }

    if !has_started {
        return Some(step(task, TaskStep::Begin, "starting"));
    }
    let why = format!("task {}: {name} is not serving", task.name);
    let remove = Action::remove_member(voter.id, name);
    Some(Step::act(remove, why).member_operation(reasons::REPLACING_MEMBER, name))
}

/// Returns why a task is still Pending, based on its cluster's status. `None` if it will start on
/// the next pass.
pub fn task_wait_reason(spec: &TaskSpec, cluster: &ClusterStatus) -> Option<String> {
    let message_if = |kind: &str, statuses: &[&str]| {
        let mut all = cluster.conditions.iter();
        let condition = all.find(|c| c.type_ == kind && statuses.contains(&c.status.as_str()))?;
        Some(condition.message.clone())
    };

    // A rejected spec stops the operator just as a pause does.
    let pause = if cluster.phase == Phase::Rejected {
        let message = message_if(conditions::ACCEPTED, &["False"]);
        message.map(|message| format!("the cluster's spec is rejected: {message}"))
    } else {
        message_if(conditions::PAUSED, &["True"])
    };

    // These tasks need no quorum.
    if spec.recover_quorum.is_some() || spec.restore_in_place.is_some() {
        return pause;
    }
    let blocker = pause.or_else(|| message_if(conditions::AVAILABLE, &["False", "Unknown"]));

    // An undo needs only a quorum.
    if blocker.is_some() || spec.undo.is_some() {
        return blocker;
    }
    let step = cluster
        .operation
        .as_ref()
        .map(|operation| operation.step.clone());
    step.or_else(|| message_if(conditions::ALL_MEMBERS_READY, &["False"]))
}

/// Runs one step of the oldest unfinished task.
pub(crate) fn run_task(context: &Context<'_>) -> Option<Step> {
    let task = context.observed.tasks.first()?;
    let spec = &task.spec;
    // Handled by `finish_recovery_task`, `restore_in_place` and `run_undo`.
    if spec.recover_quorum.is_some()
        || spec.restore_in_place.is_some()
        || spec.undo.is_some()
        || context.health != ClusterHealth::Healthy
    {
        return None;
    }
    if task.status.phase == JobPhase::Pending {
        return Some(step(task, TaskStep::Begin, "starting"));
    }

    if spec.defrag.is_some() {
        return Some(defragment(context, task));
    }
    if let Some(compact) = &spec.compact {
        let compact = TaskStep::Compact(compact.revision);
        return Some(step(task, compact, "compacting the history"));
    }
    if spec.verify_consistency.is_some() {
        let why = "comparing the members' data";
        return Some(step(task, TaskStep::VerifyConsistency, why));
    }
    if let Some(request) = &spec.move_leader {
        return move_leader(context, task, &request.to);
    }
    if let Some(request) = &spec.replace_member {
        return replace_member(context, task, &request.member);
    }
    run_migration_task(context, task)
}

/// Runs the two tasks that lead out of a broken live migration, although the members are not ready.
///
/// A mirror's members are not ready while their source is unreachable or the mirror is stalled.
/// That is exactly when a user cuts over without the source, or sends the clients back to it.
///
/// The cutover also overtakes older tasks, which would wait for a healthy cluster forever. The
/// revert does not: an older cutover would run afterwards, and fence the etcd that the clients have
/// just returned to.
pub(crate) fn run_urgent_migration_task(context: &Context<'_>) -> Option<Step> {
    if context.health != ClusterHealth::Degraded {
        return None;
    }

    let tasks = &context.observed.tasks;
    let forced_cutover = tasks.iter().find(|task| {
        let cutover = task.spec.cutover.as_ref();
        cutover.is_some_and(|cutover| cutover.accept_data_loss)
    });
    let revert = tasks
        .first()
        .filter(|task| task.spec.revert_service.is_some());
    let task = revert.or(forced_cutover)?;

    if task.status.phase == JobPhase::Pending {
        return Some(step(task, TaskStep::Begin, "starting"));
    }
    run_migration_task(context, task)
}

/// Runs a live migration task: redirects or reverts a Service, or cuts over.
fn run_migration_task(context: &Context<'_>, task: &TaskObservation) -> Option<Step> {
    let observed = context.observed;
    let spec = &task.spec;
    let is_configured = context.spec.bootstrap.mirror.is_some() || observed.is_mirroring();
    if !is_configured || observed.is_not_a_mirror {
        return Some(finish(
            task,
            JobPhase::Failed,
            "this cluster is not mirroring another one",
        ));
    }

    // The operator cannot log in, and would disable authentication after the cutover if it could.
    let lacks_password = observed.is_auth_enabled == Some(true) && !context.spec.auth.is_enabled();
    if lacks_password && (spec.revert_service.is_none() || observed.mirror.is_none()) {
        let why = "the source cluster uses authentication: set auth.enabled, and name its root \
            password in auth.rootSecretRef";
        return Some(finish(task, JobPhase::Failed, why));
    }

    // A rollback may still be aborted, so wait until it is known which cluster is authoritative.
    let mirror = observed
        .mirror
        .as_ref()
        .filter(|mirror| mirror.phase != MirrorPhase::RollingBack)?;
    let is_authoritative = mirror.phase == MirrorPhase::Authoritative;

    // The volumes may be left from a rehearsal, and have nothing to do with today's source.
    if is_authoritative && context.persisted.mirror_uid != observed.uid {
        let why = "this MetaStoreCluster has no record of mirroring its source: it has the data of \
            an earlier one with the same name, which had already cut over. If that was a \
            rehearsal, choose another name for the real migration. If it was the real migration, \
            edit the Service by hand";
        return Some(finish(task, JobPhase::Failed, why));
    }

    if let Some(request) = &spec.redirect_service {
        if !is_authoritative && let Some(problem) = &mirror.message {
            let why = format!("cannot redirect clients to this cluster: {problem}");
            return Some(finish(task, JobPhase::Failed, why));
        }
        if !is_authoritative && mirror.lag_revisions.is_none() {
            let why =
                "cannot redirect clients to this cluster: the source cluster is not responding";
            return Some(finish(task, JobPhase::Failed, why));
        }
        let redirect = TaskStep::RedirectService(request.service.clone());
        return Some(step(task, redirect, "redirecting the Service"));
    }

    if let Some(request) = &spec.revert_service {
        // Whether etcd is still usable depends on how the cutover ends.
        if mirror.phase == MirrorPhase::CuttingOver {
            return None;
        }
        if is_authoritative {
            let why =
                "cannot revert the Service: the cutover is complete, and etcd's data is stale";
            return Some(finish(task, JobPhase::Failed, why));
        }
        let revert = TaskStep::RevertService(request.service.clone());
        return Some(step(task, revert, "reverting the Service"));
    }

    if is_authoritative {
        let last = mirror.last_revision.unwrap_or(0);
        let result = format!(
            "this cluster is authoritative from revision {} on",
            last + 1
        );
        return Some(finish(task, JobPhase::Succeeded, result));
    }
    if context.spec.auth.is_enabled() && observed.is_auth_enabled == Some(false) {
        let why = "auth.enabled is set, but the source cluster has no users: its clients would be \
            locked out after the cutover";
        return Some(finish(task, JobPhase::Failed, why));
    }
    Some(step(task, TaskStep::CutOver, "cutting over"))
}

fn step(task: &TaskObservation, step: TaskStep, why: &str) -> Step {
    let name = &task.name;
    Step::act(Action::task(name, step), format!("task {name}: {why}"))
}

fn finish(task: &TaskObservation, phase: JobPhase, result: impl Into<String>) -> Step {
    let result = result.into();
    step(task, TaskStep::Finish { phase, result }, "finished")
}

/// Finishes a recovery task once there is a quorum. Until then, `recover_quorum` handles the task.
pub(crate) fn finish_recovery_task(context: &Context<'_>) -> Option<Step> {
    if !context.health.has_quorum() {
        return None;
    }
    let task = context
        .observed
        .tasks
        .iter()
        .find(|task| task.spec.recover_quorum.is_some())?;
    Some(match task.status.phase {
        JobPhase::Running => finish(
            task,
            JobPhase::Succeeded,
            "the cluster is serving again; scaling back up",
        ),
        _ => finish(
            task,
            JobPhase::Rejected,
            "the cluster has a quorum: there is nothing to recover",
        ),
    })
}

fn defragment(context: &Context<'_>, task: &TaskObservation) -> Step {
    let observed = context.observed;
    let completed = &task.status.completed_members;
    let remaining = observed
        .members
        .iter()
        .filter(|m| !completed.contains(&m.name));
    if let Some(member) = prefer_follower(observed, remaining) {
        return step(
            task,
            TaskStep::Defragment(member.name.clone()),
            "defragmenting",
        );
    }
    let name_and_size = |member: &MemberObservation| match member.probe.response() {
        Some(status) => format!("{} ({}Ki)", member.name, status.db_size_bytes >> 10),
        None => member.name.clone(),
    };
    let sizes: Vec<_> = observed.members.iter().map(name_and_size).collect();
    finish(
        task,
        JobPhase::Succeeded,
        format!("defragmented {}", sizes.join(", ")),
    )
}

/// Runs a `moveLeader` task. An empty `to` means any healthy follower.
fn move_leader(context: &Context<'_>, task: &TaskObservation, to: &str) -> Option<Step> {
    let observed = context.observed;
    let from = observed.leader_id()?;
    let (transferee, failure) = if to.is_empty() {
        // `completed_members` holds the member that was leader when the task started.
        if let (Some(previous), Some(leader)) = (
            task.status.completed_members.first(),
            observed.leader_name(),
        ) && *previous != leader
        {
            return Some(finish(
                task,
                JobPhase::Succeeded,
                format!("{leader} is the leader"),
            ));
        }
        let failure = "there is no other member".to_owned();
        (pick_transferee(context, from), failure)
    } else {
        let id = observed.member(to).and_then(|member| member.recorded_id);
        (id, format!("there is no member {to}"))
    };

    Some(match transferee {
        None => finish(task, JobPhase::Failed, failure),
        Some(transferee) if transferee == from => {
            finish(task, JobPhase::Succeeded, format!("{to} is the leader"))
        }
        Some(to) => wait_for_connected_voters(context, task).unwrap_or_else(|| {
            let transfer = TaskStep::MoveLeader { from, to };
            step(task, transfer, "transferring leadership")
        }),
    })
}

/// Delays a `moveLeader` task while two voters cannot reach each other: if one of them became the
/// leader, the other would stop serving. The task fails after a timeout, because it blocks all
/// later tasks.
fn wait_for_connected_voters(context: &Context<'_>, task: &TaskObservation) -> Option<Step> {
    let problem = describe_disconnected_voters(context)?;

    let started_at = task.status.started_at.as_ref();
    if started_at.is_none_or(|at| context.has_elapsed(at.0, RECONNECT_TIMEOUT)) {
        let result = format!("did not transfer leadership, because {problem}");
        return Some(finish(task, JobPhase::Failed, result));
    }

    let name = &task.name;
    let why = format!("task {name}: waiting to transfer leadership, because {problem}");
    Some(Step::hold(Scope::Members, why))
}

/// Marks a member, so that `add_voter` and `remove_surplus_voter` replace it. Succeeds once the
/// member is gone.
fn replace_member(context: &Context<'_>, task: &TaskObservation, member: &str) -> Option<Step> {
    if context.observed.member(member).is_none() {
        let result = format!("{member} was replaced");
        return Some(finish(task, JobPhase::Succeeded, result));
    }
    if context.persisted.member_to_replace.as_deref() == Some(member) {
        return None;
    }
    let change = StateUpdate::SetMemberToReplace(Some(member.to_owned()));
    let why = format!("task {}: adding a new member first", task.name);
    Some(Step::replace_member(member, change, why))
}
