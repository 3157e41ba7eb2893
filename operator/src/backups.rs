//! Controllers for backups, backup schedules and task cleanup.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, future::BoxFuture};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, DeleteParams, ListParams};
use kube::runtime::controller::Action as Requeue;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{Controller, watcher};
use kube::{Client, ResourceExt};
use metastore_operator_api::conditions::{self, reasons};
use metastore_operator_api::{
    BackupSpec, ClusterSpec, MemberRole, MemberState, MetaStoreBackup, MetaStoreBackupSchedule,
    MetaStoreCluster, MetaStoreTask, RestoreSource, names,
};
use metastore_operator_core::retention::RetentionCandidate;
use metastore_operator_core::{
    BackupAction, BackupObservation, BackupSource, JobPurpose, JobState, ScheduleObservation,
    ScheduledBackup, awaited_job, decide_backup, decide_schedule, pending_task_status,
    recreated_backup_status, serialize_backup_outcome, status_after_rejected_job,
};
use metastore_operator_resources::{Cluster, JobBuilder, JobOwner, string_map};

use crate::context::{Context, ReconcileError, error_policy};
use crate::job_state::{delete_lingering_job, job_state};
use crate::kubernetes::{
    apply, child_watch_config, error_text, ignore_not_found, merge_annotations, scoped_api, uid_of,
    write_status, write_status_if_unchanged,
};
use crate::persisted_state;
use crate::reconcile::observe_cluster;

/// Fallback poll interval for a running Job, in case we miss its completion event.
const JOB_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// Requeue interval while the cluster is missing or unhealthy, or this operator replica is on standby.
const WAIT_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn backups_controller(
    context: &Arc<Context>,
    client: &Client,
    namespace: Option<&str>,
) -> BoxFuture<'static, ()> {
    let backups: Api<MetaStoreBackup> = scoped_api(client, namespace);
    Controller::new(backups, watcher::Config::default())
        .watches(scoped_api::<Job>(client, namespace), child_watch_config(), |job| {
            let owner = job.owner_references().first()?.name.clone();
            Some(ObjectRef::new(&owner).within(&job.namespace()?))
        })
        .shutdown_on_signal()
        .run(reconcile_backup, error_policy, context.clone())
        .for_each(|_| async {})
        .boxed()
}

pub(crate) fn schedules_controller(
    context: &Arc<Context>,
    client: &Client,
    namespace: Option<&str>,
) -> BoxFuture<'static, ()> {
    let schedules: Api<MetaStoreBackupSchedule> = scoped_api(client, namespace);
    Controller::new(schedules, watcher::Config::default())
        .watches(
            scoped_api::<MetaStoreBackup>(client, namespace),
            watcher::Config::default(),
            |backup| {
                let name = backup.labels().get(names::SCHEDULE_LABEL)?.clone();
                Some(ObjectRef::new(&name).within(&backup.namespace()?))
            },
        )
        .shutdown_on_signal()
        .run(reconcile_schedule, error_policy, context.clone())
        .for_each(|_| async {})
        .boxed()
}

/// A controller that reports why tasks are pending, and deletes finished ones once their TTL expires.
pub(crate) fn tasks_controller(
    context: &Arc<Context>,
    client: &Client,
    namespace: Option<&str>,
) -> BoxFuture<'static, ()> {
    let api: Api<MetaStoreTask> = scoped_api(client, namespace);
    Controller::new(api, watcher::Config::default())
        .shutdown_on_signal()
        .run(reconcile_task, error_policy, context.clone())
        .for_each(|_| async {})
        .boxed()
}

async fn reconcile_task(
    task: Arc<MetaStoreTask>,
    context: Arc<Context>,
) -> Result<Requeue, ReconcileError> {
    if !context.leadership.is_held() {
        return Ok(Requeue::requeue(WAIT_INTERVAL));
    }
    Ok(reconcile_task_once(&task, &context).await?)
}

/// Updates the status of a task that is pending, or that duplicates a task that has already run.
/// Deletes a finished task after its TTL.
///
/// # Errors
/// Fails if a Kubernetes API request fails. The controller retries.
pub async fn reconcile_task_once(
    task: &MetaStoreTask,
    context: &Context,
) -> anyhow::Result<Requeue> {
    let namespace = task.namespace().unwrap_or_default();
    let api: Api<MetaStoreTask> = context.api(&namespace);
    let clusters: Api<MetaStoreCluster> = context.api(&namespace);
    let status = task.status.clone().unwrap_or_default();
    let Some(finished_at) = &status.finished_at else {
        let name = &task.spec.cluster_ref.name;
        let cluster = clusters.get_opt(name).await?.map(|object| object.status.unwrap_or_default());
        let maps: Api<ConfigMap> = context.api(&namespace);
        let persisted = maps.get_opt(&names::identity(name)).await?;
        let persisted = persisted.as_ref().map(persisted_state::read).transpose()?;
        let new = pending_task_status(task, cluster.as_ref(), persisted.as_ref(), Timestamp::now());
        if let Some(new) = new.filter(|new| *new != status) {
            // The cluster controller may have started the task by now. Don't reset it to Pending.
            let version = task.resource_version();
            write_status_if_unchanged(&api, &task.name_any(), version, &new).await?;
        }
        return Ok(Requeue::requeue(Duration::from_secs(60)));
    };
    if task.spec.is_exempt_from_ttl() {
        return Ok(Requeue::await_change());
    }
    let age = Timestamp::now().duration_since(finished_at.0).as_secs();
    let remaining_seconds = task.spec.ttl_seconds_after_finished - age;
    if remaining_seconds > 0 {
        return Ok(Requeue::requeue(Duration::from_secs(
            u64::try_from(remaining_seconds).unwrap_or(1),
        )));
    }
    ignore_not_found(api.delete(&task.name_any(), &DeleteParams::default()).await)?;
    Ok(Requeue::await_change())
}

async fn reconcile_backup(
    backup: Arc<MetaStoreBackup>,
    context: Arc<Context>,
) -> Result<Requeue, ReconcileError> {
    if !context.leadership.is_held() {
        return Ok(Requeue::requeue(WAIT_INTERVAL));
    }
    Ok(reconcile_backup_once(&backup, &context).await?)
}

/// Observes a backup and takes the next step.
///
/// # Errors
/// Fails if a Kubernetes API request fails. The controller retries.
pub async fn reconcile_backup_once(
    backup: &MetaStoreBackup,
    context: &Context,
) -> anyhow::Result<Requeue> {
    // Deleting a MetaStoreBackup does not delete its stored snapshot. If it did, deleting a namespace or the CRD would
    // destroy the snapshots too.
    if backup.metadata.deletion_timestamp.is_some() {
        return Ok(Requeue::await_change());
    }
    let name = backup.name_any();
    let namespace = backup.namespace().unwrap_or_default();
    let api: Api<MetaStoreBackup> = context.api(&namespace);
    let clusters: Api<MetaStoreCluster> = context.api(&namespace);
    let outcome = backup.annotations().get(names::OUTCOME_ANNOTATION);
    let status_from_annotation =
        || recreated_backup_status(outcome?, &namespace, &name, Timestamp::now());
    // Ignore the CRD's default status, which has an `observedGeneration` of -1.
    let stored_status =
        backup.status.clone().filter(|status| status.observed_generation != Some(-1));
    let status = stored_status.or_else(status_from_annotation).unwrap_or_default();
    let is_expired = backup.annotations().get(names::EXPIRED_ANNOTATION);
    let is_expired = is_expired.is_some_and(|value| value == "true");
    let awaited_purpose = awaited_job(&status, is_expired);
    let cluster = match awaited_purpose {
        Some(_) => clusters.get_opt(&backup.spec.cluster_ref.name).await?,
        None => None,
    };
    let uid = uid_of(backup);
    let job = match awaited_purpose {
        Some(purpose) => {
            let job = job_name(&name, purpose);
            job_state(&context.client, &namespace, &job, &uid, purpose).await?
        }
        None => JobState::Missing,
    };
    let spec = match (&cluster, &job) {
        // Use the spec that the operator actually applies, since the latest spec may have been rejected or rolled back.
        (Some(object), JobState::Missing) => {
            Some(observe_cluster(context, object, Timestamp::now()).await?.0.spec)
        }
        (cluster, _) => cluster.as_ref().map(|object| object.spec.clone()),
    };
    let observed = BackupObservation {
        generation: backup.metadata.generation.unwrap_or(0),
        is_expired,
        source: select_source_member(
            &backup.spec.cluster_ref.name,
            cluster.as_ref().zip(spec.as_ref()),
        ),
        job,
        status,
        name,
        namespace,
        uid: uid.clone(),
    };
    let mut decision = decide_backup(&backup.spec, &observed, Timestamp::now());
    let requeue_after = match &decision.action {
        BackupAction::Wait(interval) => *interval,
        BackupAction::Delete => {
            tracing::info!(backup = observed.name, "deleting expired backup");
            let parameters = DeleteParams::background();
            ignore_not_found(api.delete(&observed.name, &parameters).await)?;
            None
        }
        BackupAction::StartJob { purpose, artifact, member } => {
            let cluster_uid = cluster.as_ref().map(uid_of).unwrap_or_default();
            let cluster = spec.as_ref().map(|spec| Cluster {
                name: &backup.spec.cluster_ref.name,
                namespace: &observed.namespace,
                uid: &cluster_uid,
                spec,
                smallest_volume_bytes: None,
                good_template: None,
                platform: &context.platform,
            });
            let pods = match &cluster {
                Some(cluster) => cluster.job_pod_settings(),
                None => observed.status.pods.clone().unwrap_or_default(),
            };
            let builder = JobBuilder {
                owner: JobOwner {
                    kind: "MetaStoreBackup",
                    name: &observed.name,
                    uid: &uid,
                    namespace: &observed.namespace,
                },
                pods: &pods,
                platform: &context.platform,
            };
            let artifact = RestoreSource::from_artifact(backup.spec.store.clone(), artifact);
            let job = job_name(&observed.name, *purpose);
            let job = match (purpose, &cluster) {
                (JobPurpose::Backup, Some(cluster)) => {
                    builder.backup(&job, &artifact, cluster, member)
                }
                (JobPurpose::Backup, None) => return Ok(Requeue::requeue(WAIT_INTERVAL)),
                (JobPurpose::Verify, _) => builder.verify(&job, &artifact),
                (JobPurpose::Delete, _) => builder.delete(&job, &artifact),
            };
            let mut delay = JOB_POLL_INTERVAL;
            if let Err(error) = apply(&context.client, &job).await {
                let (rejection, now) = (error_text(&error), Timestamp::now());
                (decision.status, delay) =
                    status_after_rejected_job(&backup.spec, &observed, *purpose, &rejection, now);
            }
            Some(delay)
        }
    };
    let new_outcome = serialize_backup_outcome(&decision.status).filter(|new| Some(new) != outcome);
    if let Some(new) = new_outcome.filter(|_| !is_expired) {
        merge_annotations(&api, &observed.name, string_map([(names::OUTCOME_ANNOTATION, &new)]))
            .await?;
    }
    if backup.status.as_ref() != Some(&decision.status) {
        write_status(&api, &observed.name, &decision.status).await?;
    }
    let is_finished = matches!(observed.job, JobState::Succeeded(_) | JobState::Failed(_));
    if let Some(purpose) = awaited_purpose.filter(|_| is_finished) {
        let job = job_name(&observed.name, purpose);
        delete_lingering_job(&context.client, &observed.namespace, &job).await?;
    }
    Ok(requeue_after.map_or_else(Requeue::await_change, Requeue::requeue))
}

fn job_name(backup: &str, purpose: JobPurpose) -> String {
    format!("{backup}-{}", purpose.as_str())
}

fn select_source_member(
    name: &str,
    cluster: Option<(&MetaStoreCluster, &ClusterSpec)>,
) -> Result<BackupSource, (&'static str, String)> {
    let Some((cluster, spec)) = cluster else {
        let message = format!("there is no MetaStoreCluster {name}");
        return Err((reasons::UNKNOWN, message));
    };
    let status = cluster.status.as_ref();
    let members = status.into_iter().flat_map(|status| &status.members);
    // Prefer a follower, to keep load off the leader.
    let member = members
        .filter(|member| member.state == MemberState::Ready && member.role != MemberRole::Learner)
        .min_by_key(|member| (member.role == MemberRole::Leader, member.name.clone()));
    let cluster_id = status.and_then(|status| status.cluster_id.clone());
    let (Some(member), Some(cluster_id)) = (member, cluster_id) else {
        return Err((reasons::QUORUM_LOST, format!("no member of {name} is ready")));
    };
    Ok(BackupSource {
        member: member.name.clone(),
        version: member.version.clone(),
        cluster_id,
        pods: spec.job_pod_settings(),
    })
}

async fn reconcile_schedule(
    schedule: Arc<MetaStoreBackupSchedule>,
    context: Arc<Context>,
) -> Result<Requeue, ReconcileError> {
    if !context.leadership.is_held() {
        return Ok(Requeue::requeue(WAIT_INTERVAL));
    }
    Ok(reconcile_schedule_once(&schedule, &context).await?)
}

/// Observes a schedule, creates a backup if one is due, and expires old ones.
///
/// # Errors
/// Fails if a Kubernetes API request fails. The controller retries.
pub async fn reconcile_schedule_once(
    schedule: &MetaStoreBackupSchedule,
    context: &Context,
) -> anyhow::Result<Requeue> {
    if schedule.metadata.deletion_timestamp.is_some() {
        return Ok(Requeue::await_change());
    }
    let name = schedule.name_any();
    let namespace = schedule.namespace().unwrap_or_default();
    let backups: Api<MetaStoreBackup> = context.api(&namespace);
    let selector = ListParams::default().labels(&format!("{}={name}", names::SCHEDULE_LABEL));
    let schedule_backups = backups.list(&selector).await?.items;
    let tasks: Api<MetaStoreTask> = context.api(&namespace);
    let tasks = tasks.list(&ListParams::default()).await?;
    let restores = tasks.iter().filter(|task| !is_finished(task));
    let restores =
        restores.filter_map(|task| task.spec.restore_in_place.as_ref()?.backup_ref.as_ref());
    let clusters: Api<MetaStoreCluster> = context.api(&namespace);
    let clusters = clusters.list(&ListParams::default()).await?;
    let new_clusters = clusters.iter().filter(|cluster| !is_bootstrapped(cluster));
    let bootstraps = new_clusters.filter_map(|cluster| {
        let restore = cluster.spec.bootstrap.restore.as_ref()?;
        restore.backup_ref.as_ref()
    });
    let observed = ScheduleObservation {
        in_use: restores.chain(bootstraps).map(|backup| backup.name.clone()).collect(),
        generation: schedule.metadata.generation.unwrap_or(0),
        created_at: schedule.creation_timestamp().map(|time| time.0),
        run_now: schedule.annotations().get(names::RUN_NOW_ANNOTATION).cloned(),
        status: schedule.status.clone().unwrap_or_default(),
        backups: schedule_backups.iter().map(scheduled_backup).collect(),
        name,
    };
    let decision = decide_schedule(&schedule.spec, &observed, Timestamp::now());
    if let Some((name, run_now)) = &decision.new_backup {
        let object = new_backup(schedule, &namespace, name, run_now.as_deref());
        apply(&context.client, &object).await?;
    }
    // Skip no-op writes, which would needlessly wake this controller.
    if schedule.status.as_ref() != Some(&decision.status) {
        let api: Api<MetaStoreBackupSchedule> = context.api(&namespace);
        write_status(&api, &observed.name, &decision.status).await?;
    }
    for name in &decision.expired {
        if !context.leadership.is_held() {
            break;
        }
        let annotations = string_map([(names::EXPIRED_ANNOTATION, "true")]);
        ignore_not_found(merge_annotations(&backups, name, annotations).await)?;
    }
    let requeue_after = decision.requeue_after;
    Ok(requeue_after.map_or_else(Requeue::await_change, Requeue::requeue))
}

fn is_finished(task: &MetaStoreTask) -> bool {
    let status = task.status.as_ref();
    status.is_some_and(|status| status.finished_at.is_some())
}

fn is_bootstrapped(cluster: &MetaStoreCluster) -> bool {
    let status = cluster.status.as_ref();
    status.is_some_and(|status| status.cluster_id.is_some())
}

fn new_backup(
    schedule: &MetaStoreBackupSchedule,
    namespace: &str,
    name: &str,
    run_now: Option<&str>,
) -> MetaStoreBackup {
    let spec = schedule.spec.clone();
    let labels = string_map([
        (names::SCHEDULE_LABEL, &schedule.name_any()),
        (names::CLUSTER_LABEL, &spec.cluster_ref.name),
    ]);
    let spec = BackupSpec { cluster_ref: spec.cluster_ref, store: spec.store, verify: spec.verify };
    let mut object = MetaStoreBackup::new(name, spec);
    object.metadata.namespace = Some(namespace.to_owned());
    object.metadata.labels = Some(labels);
    object.metadata.annotations =
        run_now.map(|run_now| string_map([(names::RUN_NOW_ANNOTATION, run_now)]));
    object
}

fn scheduled_backup(backup: &MetaStoreBackup) -> ScheduledBackup {
    let status = backup.status.clone().unwrap_or_default();
    let is_stored = status.has_condition(conditions::COMPLETE, "True");
    let taken_at = status.finished_at.as_ref().map(|time| time.0);
    let created_at = backup.creation_timestamp().map(|time| time.0);
    ScheduledBackup {
        record: RetentionCandidate {
            name: backup.name_any(),
            taken_at: taken_at.or(created_at).unwrap_or(Timestamp::UNIX_EPOCH),
            is_complete: is_stored && !status.has_condition(conditions::VERIFIED, "False"),
            has_failed_verification: is_stored
                && status.has_condition(conditions::VERIFIED, "False"),
            is_verified: status.has_condition(conditions::VERIFIED, "True"),
            cluster_id: status.cluster_id.clone().unwrap_or_default(),
        },
        phase: status.phase,
        run_now: backup.annotations().get(names::RUN_NOW_ANNOTATION).cloned(),
    }
}
