//! In-place restore: replacing a cluster's data with a backup, under the same name.

use metastore_operator_api::conditions::{self, reasons};
use metastore_operator_api::{JobPhase, MirrorPhase, names};

use crate::action::{Action, StateUpdate, TaskStep};
use crate::classify::ClusterHealth;
use crate::health::HealthState;
use crate::job::JobState;
use crate::member_facts::is_pod_current;
use crate::observation::{LoginState, MemberObservation, MemberPhase, Observation, RestoreRecord};
use crate::rules::recovery::{QUORUM_LOSS_TIMEOUT, may_be_starting, retire_members, stop_members};
use crate::rules::tasks::is_overdue;
use crate::step::{Context, Scope, Step};

/// Restores a backup in place: test-restores it, takes a safety backup, deletes all members
/// (keeping their volumes), and bootstraps a new first member (the seed) from the backup.
/// `bootstrap_cluster` starts the seed, and `add_voter` adds the other members.
///
/// Progress is recorded in the `<cluster>-identity` ConfigMap, so the operator can resume after a
/// crash at any point. Until the seed is serving, another task may restart the restore with a
/// different backup.
pub(crate) fn restore_in_place(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    // If the identity ConfigMap is lost mid-restore, `create_state` waits for manual intervention.
    observed.persisted.as_ref()?;
    let step = match &context.persisted.restore {
        Some(record) if record.is_retiring_members => {
            let step = stop_members(observed, None).or_else(|| retire_members(observed, None));
            step.unwrap_or_else(|| {
                if observed.members.is_empty() {
                    let change = StateUpdate::Rebootstrap(observed.next_member_name.clone());
                    let why = "bootstrapping the cluster from the backup";
                    Step::update_state(change, why)
                } else {
                    Step::hold(Scope::Cluster, "the old members are being deleted")
                }
            })
        }
        // The seed must restart with the regular template before the restore is complete.
        Some(_) if observed.members.iter().any(has_restored_but_not_restarted) => return None,
        Some(record) if context.persisted.cluster_id.is_some() && has_seed_restarted(context) => {
            finish(observed, record)
        }
        _ => run_preflight_checks(context)?,
    };
    Some(step.cluster_operation(reasons::RESTORING))
}

/// Whether a member is serving from a Pod without the restore init container.
fn has_seed_restarted(context: &Context<'_>) -> bool {
    let mut members = context.observed.members.iter();
    members.any(|it| is_pod_current(it) && context.health_of(it).state == HealthState::Serving)
}

fn has_restored_but_not_restarted(member: &MemberObservation) -> bool {
    let has_restore_template = member
        .template_hash
        .starts_with(names::RESTORING_HASH_PREFIX);
    has_restore_template && member.phase == MemberPhase::Running
}

/// Runs the preflight checks. Nothing is discarded until the backup is known to be restorable.
fn run_preflight_checks(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let restore = observed.restore.as_ref()?;
    let task = observed
        .tasks
        .iter()
        .find(|task| task.name == restore.task)?;
    let request = task.spec.restore_in_place.as_ref()?;
    let finish_task = |phase, result: String| {
        let why = "the task cannot run; nothing was changed";
        Some(Step::act(
            Action::finish_task(&task.name, phase, result),
            why,
        ))
    };

    let record = context.persisted.restore.as_ref();
    let cluster_id = context
        .persisted
        .cluster_id
        .or(record.map(|record| record.cluster_id));
    let cluster_id = cluster_id?;
    if request.accept_data_loss != format!("{cluster_id:x}") {
        let result = format!("acceptDataLoss must be the id of the cluster, {cluster_id:x}");
        return finish_task(JobPhase::Rejected, result);
    }

    if is_overdue(context, task) {
        let result = "the restore could not start within an hour, and has changed nothing";
        return finish_task(JobPhase::Failed, result.to_owned());
    }

    // The restored cluster would accept writes of its own, while its source does too.
    let mirror = observed.last_known_mirror();
    if record.is_none()
        && (observed.is_mirroring()
            || mirror.is_some_and(|mirror| mirror.phase != MirrorPhase::Authoritative))
    {
        let result = "this cluster is a mirror, and a restore would make it a second writable \
            cluster beside its source. Cut over first, or restore into a new cluster if the \
            source is lost";
        return finish_task(JobPhase::Rejected, result.to_owned());
    }
    let is_configured_as_mirror = context.spec.bootstrap.mirror.is_some();
    if record.is_none() && is_configured_as_mirror && mirror.is_none() && !observed.is_not_a_mirror
    {
        let result = "it is unknown whether this mirror has cut over. If it has, create the \
            MetaStoreCluster again without bootstrap.mirror, or restore into a new cluster";
        return finish_task(JobPhase::Rejected, result.to_owned());
    }

    let source = match &restore.source {
        Ok(source) => source,
        Err(error) => return finish_task(JobPhase::Rejected, error.to_string()),
    };

    let act = |step, why: &str| Some(Step::act(Action::task(&task.name, step), why));
    if task.status.phase == JobPhase::Pending {
        return act(TaskStep::Begin, "a task requests an in-place restore");
    }

    // Keep managing the cluster in the meantime.
    let hold = |why: &str| Some(Step::hold(Scope::NonBlocking, why));
    match &restore.test_restore {
        JobState::Missing => return act(TaskStep::TestRestore, "test-restoring the backup"),
        JobState::Running => return hold("test-restoring the backup"),
        JobState::Waiting(why) => return hold(&format!("the test restore is waiting: {why}")),
        JobState::Failed(message) => {
            let result = format!("the backup cannot be restored: {message}");
            return finish_task(JobPhase::Failed, result);
        }
        JobState::Succeeded(_) => {}
    }

    if let Some(rejection) = &restore.claim_rejection {
        return hold(&format!(
            "the restore needs a new volume in addition to the old ones: {rejection}"
        ));
    }

    let is_serving = context.health.has_quorum();
    match restore.safety_backup {
        _ if !request.safety_backup => {}
        Some(JobPhase::Succeeded) => {}
        // Neither an election nor a partition between the operator and the members counts as quorum
        // loss.
        _ if !is_serving && !is_quorum_loss_persistent(context) => {
            return hold(
                "the current data cannot be backed up yet; to skip this backup, create a task with \
                 safetyBackup: false",
            );
        }
        _ if !is_serving => {}
        None => return act(TaskStep::SafetyBackup, "backing up the current data first"),
        Some(JobPhase::Failed | JobPhase::Rejected) => {
            let result = "the current data could not be backed up; to skip this backup, create a \
                task with safetyBackup: false";
            return finish_task(JobPhase::Failed, result.to_owned());
        }
        Some(_) => return hold("backing up the current data first"),
    }

    if let Some(record) = record.filter(|record| is_task_unfinished(observed, record)) {
        let result = format!("the task {} restores another backup instead", task.name);
        let action = Action::finish_task(&record.task, JobPhase::Failed, result);
        return Some(Step::act(action, "restoring another backup instead"));
    }

    let newest = newest_known_revision(observed);
    let change = StateUpdate::RestoreStarted(Box::new(RestoreRecord {
        task: task.name.clone(),
        cluster_id,
        storage_bytes: observed.desired_storage_bytes,
        source: source.clone(),
        min_revision: newest.max(record.map_or(0, |r| r.min_revision)),
        is_retiring_members: true,
    }));
    let why = "the backup is verified: deleting the old members, but keeping their volumes";
    Some(Step::update_state(change, why))
}

/// Returns the newest revision that a member, the previous status or a backup reports.
fn newest_known_revision(observed: &Observation) -> i64 {
    let live_revisions = observed.responses().map(|response| response.revision);
    let status_revisions = observed
        .previous_status
        .members
        .iter()
        .filter_map(|m| m.revision);
    let backup_revision = [observed.backups.last_revision];
    live_revisions
        .chain(status_revisions)
        .chain(backup_revision)
        .max()
        .unwrap_or(0)
}

/// Whether the cluster is hibernated or has lacked a quorum for at least `QUORUM_LOSS_TIMEOUT`.
fn is_quorum_loss_persistent(context: &Context<'_>) -> bool {
    if context.health == ClusterHealth::Unreachable
        || context.observed.login == LoginState::Rejected
        || may_be_starting(context)
    {
        return false;
    }
    let mut conditions = context.observed.previous_status.conditions.iter();
    conditions.any(|condition| {
        let since = condition.last_transition_time.0;
        condition.type_ == conditions::AVAILABLE
            && condition.status == "False"
            && context.has_elapsed(since, QUORUM_LOSS_TIMEOUT)
    })
}

fn is_task_unfinished(observed: &Observation, record: &RestoreRecord) -> bool {
    observed.tasks.iter().any(|task| task.name == record.task)
}

/// Finishes the task before clearing the `RestoreRecord`, since an unfinished task would start
/// over.
fn finish(observed: &Observation, record: &RestoreRecord) -> Step {
    let action = if is_task_unfinished(observed, record) {
        let artifact = record.source.display_name();
        let result = format!("{artifact} is restored; scaling back up");
        Action::finish_task(&record.task, JobPhase::Succeeded, result)
    } else {
        Action::UpdateState(StateUpdate::RestoreFinished)
    };
    Step::act(action, "the restored cluster is serving")
}
