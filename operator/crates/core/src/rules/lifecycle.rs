//! Cluster lifecycle: deletion, pausing, hibernation, and states in which nothing may be changed.

use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{JobPhase, RetainPolicy};

use crate::action::{Action, PASSWORD_RESET_TEMPLATE_PREFIX, StateUpdate, password_reset_hash};
use crate::classify::ClusterHealth;
use crate::health::HealthState;
use crate::member_facts::{is_claim_terminating, is_pod_current};
use crate::observation::{LoginState, MemberObservation};
use crate::queries::prefer_follower;
use crate::rules::recovery::recovery_tasks;
use crate::rules::rollout::has_certificates;
use crate::step::{Context, Scope, Step, UNREACHABLE_MESSAGE};
use crate::timeouts::RESTART_TIMEOUT;

/// Deletes the data of a deleted cluster if the policy says so. Only clusters with the `Delete`
/// policy get a finalizer, because a finalizer can block namespace deletion.
pub(crate) fn delete(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let deletes_data = context.spec.deletion.policy == RetainPolicy::Delete;
    let set_finalizer = |present| Action::SetFinalizer { present };

    // A rollback hides the rejection, and may be to the spec of an earlier cluster. Whether existing
    // data matches `bootstrap.restore` is known only once the backup is found.
    let was_never_accepted = context.persisted.good_spec_uid != observed.uid
        && (observed.rollback.is_some() || matches!(observed.bootstrap_artifact, Some(Err(_))));

    Some(match (observed.is_deleting, observed.has_finalizer) {
        (true, true) if observed.is_orphaning_members => Step::act(
            set_finalizer(false),
            "the cluster is being deleted, but its members keep running: keeping its data",
        ),
        (true, true) if deletes_data => Step::act(
            Action::DeleteData,
            "the cluster is being deleted, and deletion.policy is Delete: deleting its data",
        ),
        (true, true) => Step::act(
            set_finalizer(false),
            "the cluster is being deleted, and deletion.policy is Retain: keeping its data",
        ),
        (true, false) => Step::idle(
            Scope::Cluster,
            "the cluster is being deleted; Kubernetes garbage-collects its child objects",
        ),
        // Do not add the finalizer to a cluster whose spec is, or may still be, rejected. The
        // existing volumes may have been retained from an earlier cluster with the same name, and
        // the rejection may advise deleting this object. The finalizer would then delete that
        // earlier cluster's data.
        (false, false) if context.rejection.is_some() || was_never_accepted => return None,
        (false, present) if present != deletes_data => Step::act(
            set_finalizer(deletes_data),
            "the cluster needs the finalizer only while deletion.policy is Delete",
        ),
        (false, _) => return None,
    })
}

/// Blocks all changes while the cluster is paused or its spec is rejected. Certificates are still
/// renewed, because otherwise members would lose contact with each other and with clients.
pub(crate) fn pause(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let why = if context.spec.paused || observed.is_paused_by_annotation {
        "paused".to_owned()
    } else {
        let (_, message) = context.rejection.as_ref()?;
        format!("the spec is rejected: {message}")
    };
    if !observed.members.is_empty() && !observed.certificates.due.is_empty() {
        let due = observed.certificates.due.join(", ");
        return Some(Step::act(
            Action::SignCertificates,
            format!("{why}, but these certificates need renewal: {due}"),
        ));
    }
    Some(Step::idle(Scope::Cluster, why))
}

/// Records the authentication and client TLS settings before they take effect, so that they stay if
/// the next spec leaves them out.
pub(crate) fn record_access(context: &Context<'_>) -> Option<Step> {
    let recorded = context.observed.persisted.as_ref()?.access.as_ref();
    let access = context.spec.access().filter(|it| recorded != Some(it))?;

    Some(Step::update_state(
        StateUpdate::RecordAccess(Box::new(access)),
        "recording the authentication and client TLS settings",
    ))
}

/// Blocks all changes while members belong to different clusters, since a change could affect the
/// wrong cluster.
pub(crate) fn freeze_split_brain(context: &Context<'_>) -> Option<Step> {
    let why = "members report the id of another cluster";
    (context.health == ClusterHealth::SplitBrain)
        .then(|| Step::idle(Scope::Cluster, why).degraded(reasons::SPLIT_BRAIN_SUSPECTED))
}

/// Blocks changes to members while they are ready but unreachable. `apply_objects` runs first,
/// because the cause may be that the operator's client certificate is missing.
pub(crate) fn wait_while_unreachable(context: &Context<'_>) -> Option<Step> {
    (context.health == ClusterHealth::Unreachable)
        .then(|| Step::hold(Scope::Cluster, UNREACHABLE_MESSAGE))
}

/// Resets the root password from its Secret when the members reject both root and the operator. The
/// valid passwords are lost and the member list cannot be read, so one member is restarted to set
/// the password.
pub(crate) fn reset_root_password(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let version = &observed.root_secret_version;
    let reset_hash = password_reset_hash(version, observed.generation);

    // While a single-member cluster is restarting, logins fail with connection errors, so assume
    // that the operator is still locked out.
    let is_starting = |member: &MemberObservation| {
        let started_at = member.pod.as_ref().and_then(|pod| pod.started_at);
        let started_at = started_at.max(member.template_applied_at);
        started_at.is_some_and(|at| !context.has_elapsed(at, RESTART_TIMEOUT))
            || context.health_of(member).is_loading
    };

    // After a change to the spec, the reset stays on the same member, because restarting a second
    // member could lose the quorum. After a change to the Secret, another member may be restarted,
    // but only after the first member has had time to start.
    let restarting_member = observed.members.iter().find(|member| {
        let hash = &member.template_hash;
        let is_ready =
            is_pod_current(member) && member.pod.as_ref().is_some_and(|pod| pod.is_ready);
        hash.starts_with(&format!("{PASSWORD_RESET_TEMPLATE_PREFIX}{version}-"))
            || hash.starts_with(PASSWORD_RESET_TEMPLATE_PREFIX) && !is_ready && is_starting(member)
    });

    // Even if all passwords are rejected, the operator may be able to list members with its client
    // certificate. That still counts as a lockout, except during a live migration, where the
    // source cluster controls the passwords.
    let is_locked_out = observed.login == LoginState::Rejected
        && (observed.member_list.is_none() || !observed.is_mirroring());
    if !(is_locked_out
        || observed.member_list.is_none() && restarting_member.is_some_and(is_starting))
    {
        return None;
    }

    let step = if let Some(restarting_member) = restarting_member {
        let name = restarting_member.name.clone();
        let why = format!(
            "the members reject all logins: {name} is restarting to reset the root password from \
             its Secret"
        );
        if restarting_member.template_hash != reset_hash
            && context.health_of(restarting_member).state == HealthState::NeedsTemplate
        {
            Step::act(Action::ResetRootPassword { name }, why)
        } else {
            Step::hold(Scope::Cluster, why)
        }
    } else if context.find_member(HealthState::Repairing).is_some() {
        let why = "the members reject all logins: a member will restart once the storage repair \
            has finished";
        Step::hold(Scope::Cluster, why)
    } else if !has_certificates(observed) {
        let why = "the members reject all logins: a member will restart once its certificates are \
            usable";
        Step::hold(Scope::Cluster, why)
    } else {
        let is_ready = |m: &&MemberObservation| m.pod.as_ref().is_some_and(|pod| pod.is_ready);
        let (doomed, restartable): (Vec<_>, Vec<_>) = (observed.members.iter())
            .filter(is_ready)
            .partition(|member| is_claim_terminating(member));

        if let Some(member) = prefer_follower(observed, restartable.into_iter()) {
            let name = member.name.clone();
            let why = "the members reject all logins: restarting a member to reset the root \
                password from its Secret";
            Step::act(Action::ResetRootPassword { name }, why)
        } else if doomed.is_empty() {
            return None;
        } else {
            let why = "the members reject all logins, and their PVCs were deleted, so a restart \
                would lose their data. Do not delete the Pods. Put the previous password back into \
                the root Secret, and the operator will move the data to new volumes";
            Step::hold(Scope::Cluster, why)
        }
    };
    Some(step.degraded(reasons::PASSWORD_REJECTED))
}

/// Stops all members, the leader last, and keeps their volumes. A member whose volume would be
/// deleted with its Pod is replaced first.
pub(crate) fn hibernate(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let running = || observed.members.iter().filter(|m| m.desired_replicas != 0);
    if !context.spec.hibernated || running().any(is_claim_terminating) {
        return None;
    }

    // Reject a pending `recoverQuorum` task. Otherwise, it would mistake the members' next start
    // for a lost quorum.
    let mut tasks = recovery_tasks(observed);
    if let Some((task, _)) = tasks.find(|(task, _)| task.status.phase == JobPhase::Pending) {
        let result = "the cluster is hibernated: set spec.hibernated to false first".to_owned();
        let action = Action::finish_task(&task.name, JobPhase::Rejected, result);
        return Some(Step::act(action, "the task is rejected"));
    }

    Some(match prefer_follower(observed, running()) {
        Some(member) => Step::act(Action::scale(&member.name, 0), "hibernating the cluster"),
        None => Step::idle(Scope::Cluster, "the cluster is hibernated"),
    })
}

/// Scales each member to one replica, or to zero if it is fenced (stopped until it is replaced).
/// This ends hibernation, and reverts external changes to the replica count.
pub(crate) fn scale_members(context: &Context<'_>) -> Option<Step> {
    let mut members = context.observed.members.iter();
    let member =
        members.find(|m| m.desired_replicas != i32::from(!m.is_fenced) && !m.is_deleting)?;
    let name = &member.name;
    Some(if member.is_fenced {
        Step::act(
            Action::scale(name, 0),
            format!("{name} is fenced (stopped until it is replaced)"),
        )
    } else {
        Step::act(
            Action::scale(name, 1),
            format!("scaling {name} to one replica"),
        )
    })
}
