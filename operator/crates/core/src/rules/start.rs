//! Bootstrapping a cluster and starting its members.

use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{JobPhase, names};

use crate::action::{Action, StartMode, StateUpdate};
use crate::classify::list_entry_of;
use crate::observation::{
    MemberObservation, MemberPhase, Observation, RestoreProgress, TaskObservation,
};
use crate::queries::{
    is_on_lost_node, is_pending_on_old_storage_class, should_delete_claims, with_down_reason,
};
use crate::rules::rollout::restart_failed_member;
use crate::step::{Context, Scope, Step};
use crate::topology::is_stranded;

/// Applies Services, disruption budgets, certificates and so on. Only the first member has to wait
/// for them.
pub(crate) fn apply_objects(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    if !observed.stale_objects.is_empty() {
        let why = format!("updating {}", observed.stale_objects.join(", "));
        return Some(Step::act(Action::ApplySharedObjects, why));
    }
    // A member that starts without its certificate exits immediately; a running member keeps its
    // old one.
    let lacks_certificates = observed.certificates.is_enabled && !observed.certificates.is_ready;
    (lacks_certificates && observed.members.is_empty())
        .then(|| Step::hold(Scope::Cluster, "the certificates have not been issued yet"))
}

/// Bootstraps a new cluster only if it has no `<cluster>-identity` ConfigMap, StatefulSet or PVC.
/// Also recreates that ConfigMap if it was lost.
pub(crate) fn bootstrap_cluster(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let Some(persisted) = &observed.persisted else {
        let step = start_orphaned_member(observed);
        return Some(step.unwrap_or_else(|| {
            if observed.members.is_empty() {
                create_state(observed)
            } else {
                recreate_state(context)
            }
        }));
    };
    if persisted.cluster_id.is_some() {
        return None;
    }
    // No client has reached a former seed, because the Service does not exist yet.
    let is_former_seed = |member: &&MemberObservation| {
        member.name != persisted.seed
            && member.phase == MemberPhase::Bootstrapping
            && !member.is_deleting
    };
    if let Some(former) = observed.members.iter().find(is_former_seed) {
        let action = Action::DeleteMember {
            name: former.name.clone(),
            deletes_claim: should_delete_claims(context),
        };
        let step = Step::act(
            action,
            "another member is now bootstrapping the cluster: deleting the member that tried \
             before",
        );
        return Some(step.member_operation(reasons::BOOTSTRAPPING, &persisted.seed));
    }

    let step = match observed.member(&persisted.seed) {
        Some(seed) => start_seed(context, seed),
        None => Step::act(
            Action::create_member(&persisted.seed, StartMode::Bootstrap),
            "bootstrapping the cluster with its first member",
        ),
    };
    Some(step.member_operation(reasons::BOOTSTRAPPING, &persisted.seed))
}

/// Starts members that have a PVC but no StatefulSet, until one reports its cluster id. This cannot
/// bootstrap a second cluster, because each member may only start with its existing data.
fn start_orphaned_member(observed: &Observation) -> Option<Step> {
    let name = observed.orphan_claims.first()?;
    let has_response = observed.responses().next().is_some();
    let is_terminating = observed.members.iter().any(|member| member.is_deleting);
    if has_response || is_terminating || restore_task(observed).is_some() {
        return None;
    }
    let why = format!("the identity ConfigMap is missing: starting {name} to read its cluster id");
    Some(Step::act(Action::create_member(name, StartMode::Run), why))
}

/// Returns the running in-place restore task, if any.
fn restore_task(observed: &Observation) -> Option<&TaskObservation> {
    observed
        .tasks
        .iter()
        .find(|task| task.spec.restore_in_place.is_some() && task.status.phase == JobPhase::Running)
}

fn create_state(observed: &Observation) -> Step {
    if let Some(task) = restore_task(observed) {
        let why = format!(
            "the ConfigMap {} was deleted during a restore. To start with an empty cluster, delete \
             the task {}",
            names::identity(&observed.cluster),
            task.name
        );
        return Step::idle(Scope::Cluster, why);
    }
    if let Some(hint) = unlabelled_claims_hint(observed) {
        return Step::idle(Scope::Cluster, hint);
    }
    let seed = observed.next_member_name.clone();
    Step::act(Action::CreateState { seed }, "there is no cluster yet")
}

fn unlabelled_claims_hint(observed: &Observation) -> Option<String> {
    let commands = observed.unlabelled_members.iter().map(|name| {
        format!(
            "kubectl label pvc {claim} --namespace {namespace} {managed_by}={manager} \
             {cluster_label}={cluster} {member_label}={name}",
            claim = names::claim(name),
            namespace = observed.namespace,
            managed_by = names::MANAGED_BY_LABEL,
            manager = names::MANAGED_BY,
            cluster_label = names::CLUSTER_LABEL,
            cluster = observed.cluster,
            member_label = names::MEMBER_LABEL,
        )
    });
    let commands = commands.collect::<Vec<_>>().join(" && ");
    (!commands.is_empty()).then(|| {
        format!(
            "found volume claims without labels. If they belong to this cluster, run: \
            {commands}. If not, delete them"
        )
    })
}

/// Recreates the identity ConfigMap from the members, if they agree on the cluster id.
fn recreate_state(context: &Context<'_>) -> Step {
    let observed = context.observed;
    if observed.members.iter().any(|member| member.is_deleting) {
        let why = "members of an earlier cluster of this name are being deleted";
        return Step::hold(Scope::Cluster, why);
    }

    let mut ids: Vec<_> = observed
        .responses()
        .map(|response| response.cluster_id)
        .collect();
    ids.dedup();

    let why = match ids.as_slice() {
        [id] => {
            return Step::act(
                Action::RecreateState { cluster_id: *id },
                "the identity ConfigMap is missing: recreating it with the members' cluster id",
            );
        }
        [] => {
            let mut members = observed.members.iter();
            let stopped = members.find(|m| m.desired_replicas == 0 && !m.is_fenced);
            if !context.spec.hibernated
                && let Some(member) = stopped
            {
                let why = "the identity ConfigMap is missing: starting this member to read the \
                    cluster id";
                return Step::act(Action::scale(&member.name, 1), why);
            }
            // The running members cannot reach a quorum without the members on the unlabelled PVCs.
            if let Some(hint) = unlabelled_claims_hint(observed) {
                return Step::idle(Scope::Cluster, hint);
            }
            // The user may have fixed a spec that kept all members from starting.
            if let Some(step) = restart_failed_member(context) {
                return step;
            }
            let why = "the identity ConfigMap is missing, and no member reports a cluster id";
            observed.members.first().map_or_else(
                || why.to_owned(),
                |first| with_down_reason(context, why, first),
            )
        }
        _ => "the identity ConfigMap is missing, and the members report different cluster ids"
            .to_owned(),
    };
    Step::hold(Scope::Cluster, why)
}

/// Starts the seed (the first member), and records the cluster id once it is serving.
fn start_seed(context: &Context<'_>, seed: &MemberObservation) -> Step {
    let observed = context.observed;
    let name = &seed.name;
    let response = seed
        .probe
        .response()
        .filter(|response| response.leader_id != 0);
    let is_bootstrapping = seed.phase == MemberPhase::Bootstrapping;

    // The Pod's status, which has the record of the restore, can lag behind the member.
    let restore = seed.pod.as_ref().and_then(|pod| pod.restore.as_ref());
    let is_restoring = matches!(restore, Some(RestoreProgress::Pending(_)));

    if let (Some(response), Some(_), false) = (response, &observed.member_list, is_restoring) {
        // Recording the id marks the cluster as bootstrapped, so first make sure the seed cannot
        // bootstrap again.
        return if is_bootstrapping {
            Step::act(
                Action::set_start_mode(name, StartMode::Run, Some(response.member_id)),
                "the first member is serving: configuring it to start only with existing data",
            )
        } else {
            Step::update_state(
                StateUpdate::RecordClusterId(response.cluster_id),
                "the first member is serving",
            )
        };
    }

    if is_bootstrapping && is_pending_on_old_storage_class(context, seed) {
        let action = Action::DeleteMember {
            name: name.clone(),
            deletes_claim: true,
        };
        let why =
            "the first member is waiting for a volume whose storage class is no longer in the spec";
        return Step::act(action, why);
    }
    if is_bootstrapping && has_lost_its_node(context, seed) {
        let change = StateUpdate::ReplaceSeed(observed.next_member_name.clone());
        let why =
            "the node of the first member was lost before it became ready: replacing the member";
        return Step::update_state(change, why).degraded(reasons::NODE_LOST);
    }

    if seed.desired_replicas == 0 && !context.spec.hibernated {
        Step::act(Action::scale(name, 1), "starting the first member")
    } else if seed.has_config_drift && is_bootstrapping {
        Step::act(
            Action::set_start_mode(name, StartMode::Bootstrap, None),
            "the configuration of the first member is missing",
        )
    } else if without_restoring_prefix(&seed.template_hash) != observed.desired_template_hash {
        Step::act(
            Action::roll(name),
            "the first member is not serving yet and has an outdated Pod template or configuration",
        )
    } else if let Some(RestoreProgress::Pending(Some(error))) = restore {
        Step::hold(Scope::Cluster, format!("the restore has failed: {error}"))
    } else {
        let why = with_down_reason(context, "the first member is not serving yet", seed);
        Step::hold(Scope::Cluster, why)
    }
}

/// Whether the seed can be replaced because its node is lost or drained. This requires that the
/// cluster has no other member or PVC.
fn has_lost_its_node(context: &Context<'_>, seed: &MemberObservation) -> bool {
    let observed = context.observed;
    let policy = &context.spec.recovery.member_replacement;

    // During an in-place restore the Service exists, so the seed may have acknowledged writes.
    context.persisted.restore.is_none()
        && policy.enabled
        && policy.max_per_hour > 0
        && observed.members.len() == 1
        && observed.orphan_claims.is_empty()
        && (is_on_lost_node(context, seed) || is_stranded(context, seed))
}

/// Strips the prefix that marks a template as restoring a backup.
fn without_restoring_prefix(hash: &str) -> &str {
    hash.strip_prefix(names::RESTORING_HASH_PREFIX)
        .unwrap_or(hash)
}

/// Once a member has started, configures it to refuse to start without its data. A member that
/// loses its data is then replaced, and never joins twice.
pub(crate) fn prevent_rejoin(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let (member, id) = observed
        .members
        .iter()
        .filter(|member| member.phase != MemberPhase::Running || member.recorded_id.is_none())
        .filter(|member| !member.is_deleting)
        .find_map(|member| Some((member, started_member_id(observed, member)?)))?;
    let name = &member.name;
    Some(Step::act(
        Action::set_start_mode(name, StartMode::Run, Some(id)),
        format!("{name} has joined the cluster: configuring it to start only with existing data"),
    ))
}

/// Returns the id of a member that is known to have started at least once.
///
/// The member list shows that a member has started, even if the member has lost its volume and will
/// never respond again. Without a quorum to read the list, the member's own response is enough.
fn started_member_id(observed: &Observation, member: &MemberObservation) -> Option<u64> {
    let reported_id = member.probe.response().map(|response| response.member_id);
    let reported_id = reported_id.filter(|id| *id != 0);
    if observed.member_list.is_none() {
        return reported_id;
    }
    let listed = list_entry_of(observed, member)?;
    let has_started = reported_id.map_or(!listed.name.is_empty(), |id| id == listed.id);
    has_started.then_some(listed.id)
}

/// Rewrites a member's missing or modified configuration, without which it could not restart.
///
/// Skips joining members, which `start_new_member` handles, and removed members, whose
/// configuration `delete_orphans` may have deleted just before a crash.
pub(crate) fn fix_config_drift(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let has_left = |member: &MemberObservation| {
        observed.member_list.is_some() && list_entry_of(observed, member).is_none()
    };
    let member = observed.members.iter().find(|member| {
        member.has_config_drift
            && member.phase == MemberPhase::Running
            && !member.is_deleting
            && !has_left(member)
    })?;
    let name = &member.name;
    Some(Step::act(
        Action::set_start_mode(name, StartMode::Run, member.recorded_id),
        format!("the configuration of {name} is missing or was changed"),
    ))
}
