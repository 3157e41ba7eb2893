//! Task status, and the guarantee that a task runs at most once.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::conditions::{self, reasons};
use metastore_operator_api::{ClusterStatus, JobPhase, MetaStoreTask, TaskStatus, names};

use crate::action::{StateUpdate, TaskStep};
use crate::observation::{Observation, PersistedState};
use crate::readiness::{Readiness, condition};
use crate::rules::tasks::task_wait_reason;

/// Whether this object duplicates a task that has already started, and so must not run.
///
/// A task restored from a namespace backup is recognized by its annotation, which holds the
/// original task's UID. A task reapplied from Git is recognized by its name, which is recorded in
/// the identity ConfigMap.
pub fn is_duplicate_task(task: &MetaStoreTask, persisted: Option<&PersistedState>) -> bool {
    let metadata = &task.metadata;
    let annotated_uid = metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(names::ORIGINAL_UID_ANNOTATION));
    let persisted_uid = persisted.and_then(|persisted| recorded_uid(task, persisted));
    let uid = metadata.uid.as_deref().unwrap_or_default();
    annotated_uid
        .into_iter()
        .chain(persisted_uid)
        .any(|original_uid| original_uid != uid)
}

fn recorded_uid<'a>(task: &MetaStoreTask, persisted: &'a PersistedState) -> Option<&'a String> {
    let mut started = persisted.started_tasks.iter();
    started
        .find(|(name, _)| Some(name) == task.metadata.name.as_ref())
        .map(|(_, uid)| uid)
}

/// Returns the start record to write before a task has side effects. `None` if the start is already
/// recorded, or if the task is routine maintenance with a `generateName`: frequent runs would evict
/// the records of other tasks.
///
/// A dry run, or a task that ends without having started, is not recorded, so its name can be
/// reused.
pub fn task_start_record(
    task: &MetaStoreTask,
    step: &TaskStep,
    persisted: &PersistedState,
) -> Option<StateUpdate> {
    let is_dry_run = task.spec.undo.as_ref().is_some_and(|undo| undo.dry_run);
    if is_dry_run || matches!(step, TaskStep::Finish { .. }) {
        return None;
    }
    let name = task.metadata.name.clone()?;
    let spec = &task.spec;
    let is_routine = task.metadata.generate_name.is_some()
        && (spec.defrag.is_some()
            || spec.compact.is_some()
            || spec.move_leader.is_some()
            || spec.verify_consistency.is_some());
    let is_needed = !is_routine && recorded_uid(task, persisted).is_none();
    let uid = task.metadata.uid.clone().unwrap_or_default();
    is_needed.then_some(StateUpdate::TaskStarted { name, uid })
}

/// Returns the success record for a started task, to be written before the task's status. `None` if
/// no new record is needed.
pub fn task_success_record(
    task: &MetaStoreTask,
    step: &TaskStep,
    phase: JobPhase,
    persisted: &PersistedState,
) -> Option<StateUpdate> {
    let has_started = recorded_uid(task, persisted).is_some()
        || task_start_record(task, step, persisted).is_some();
    let is_needed = has_started && phase == JobPhase::Succeeded && !has_succeeded(task, persisted);
    if !is_needed {
        return None;
    }
    task.metadata.name.clone().map(StateUpdate::TaskSucceeded)
}

fn has_succeeded(task: &MetaStoreTask, persisted: &PersistedState) -> bool {
    task.metadata
        .name
        .as_ref()
        .is_some_and(|name| persisted.succeeded_tasks.contains(name))
}

/// Returns the status of a task that has not started. `cluster` is `None` if the cluster does not
/// exist.
pub fn pending_task_status(
    task: &MetaStoreTask,
    cluster: Option<&ClusterStatus>,
    persisted: Option<&PersistedState>,
    now: Timestamp,
) -> Option<TaskStatus> {
    let mut status = task.status.clone().unwrap_or_default();
    if is_duplicate_task(task, persisted) {
        let (result, readiness) = if persisted
            .is_some_and(|persisted| has_succeeded(task, persisted))
        {
            let result =
                "a task with this name has already succeeded; use another name to run it again";
            // There is nothing left to do, so a deployment that includes this task must not fail.
            (result, Readiness::ready(reasons::ALREADY_STARTED, result))
        } else {
            let result = "this task has already started, and is not known to have succeeded; check \
                its effect, and create a task with another name to run it again";
            (result, Readiness::stalled(reasons::ALREADY_STARTED, result))
        };
        status.phase = JobPhase::Rejected;
        status.result = Some(result.to_owned());
        return Some(with_conditions(task, status, readiness, now));
    }

    let why = match cluster {
        _ if status.phase != JobPhase::Pending => return None,
        None => format!(
            "there is no MetaStoreCluster {}",
            task.spec.cluster_ref.name
        ),
        Some(cluster) => task_wait_reason(&task.spec, cluster)?,
    };
    let result = format!("waiting: {why}");
    status.result = Some(result.clone());
    Some(with_conditions(
        task,
        status,
        Readiness::from_phase(JobPhase::Pending, result),
        now,
    ))
}

/// Returns the status of a task after a step. `outcome` is set if executing the step finished the
/// task.
pub fn task_status_after(
    task: &MetaStoreTask,
    step: &TaskStep,
    outcome: Option<(JobPhase, String)>,
    observed: &Observation,
    now: Timestamp,
) -> TaskStatus {
    let mut status = task.status.clone().unwrap_or_default();
    status.started_at.get_or_insert(Time(now));
    (status.phase, status.result) = match (step, outcome) {
        (_, Some((phase, result))) => (phase, Some(result)),
        (TaskStep::Finish { phase, result } | TaskStep::FinishUndo { phase, result, .. }, None) => {
            (*phase, Some(result.clone()))
        }
        (TaskStep::ReportProgress(result), None) => (JobPhase::Running, result.clone()),
        _ => (JobPhase::Running, None),
    };

    match step {
        // Record the initial leader, so that an operator crash cannot cause a second leadership
        // transfer.
        TaskStep::Begin if task.spec.move_leader.is_some() => {
            status.completed_members = observed.leader_name().into_iter().collect();
        }
        TaskStep::Defragment(member) => status.completed_members.push(member.clone()),
        TaskStep::FinishUndo { report, .. } => status.undo = Some(report.clone()),
        // Record the test restore's result now, because the test restore Job may be deleted to make
        // room in the ResourceQuota for the backup Job.
        TaskStep::SafetyBackup => {
            let kind = conditions::VERIFIED;
            let message = "the test restore has succeeded".into();
            let generation = task.metadata.generation.unwrap_or(0);
            let reason = reasons::AS_EXPECTED;
            let old = &status.conditions;
            status.conditions = vec![condition(
                kind,
                Some(true),
                reason,
                message,
                generation,
                old,
                now,
            )];
        }
        _ => {}
    }

    let readiness = Readiness::from_phase(status.phase, status.result.clone().unwrap_or_default());
    with_conditions(task, status, readiness, now)
}

/// Returns the status of a running task whose step has failed, and will be retried.
pub fn task_status_after_error(task: &MetaStoreTask, error: &str, now: Timestamp) -> TaskStatus {
    let mut status = task.status.clone().unwrap_or_default();
    let result = format!("retrying: {error}");
    status.result = Some(result.clone());

    let readiness = Readiness::from_phase(status.phase, result);
    with_conditions(task, status, readiness, now)
}

fn with_conditions(
    task: &MetaStoreTask,
    mut status: TaskStatus,
    readiness: Readiness,
    now: Timestamp,
) -> TaskStatus {
    let generation = task.metadata.generation.unwrap_or(0);
    let old = task.status.as_ref().map_or(&[][..], |old| &old.conditions);
    status.observed_generation = Some(generation);

    if !matches!(status.phase, JobPhase::Pending | JobPhase::Running) {
        let is_true = status.phase == JobPhase::Succeeded;
        let reason = format!("{:?}", status.phase);
        let kind = conditions::COMPLETE;
        let message = status.result.clone().unwrap_or_default();
        status.finished_at = Some(Time(now));
        status.conditions = vec![condition(
            kind,
            Some(is_true),
            &reason,
            message,
            generation,
            old,
            now,
        )];
    }

    readiness.write(&mut status.conditions, generation, old, now);
    status
}
