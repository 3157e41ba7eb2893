//! Controllers for backups and task cleanup.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, DeleteParams};
use kube::runtime::controller::Action as Requeue;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{Controller, watcher};
use kube::{Client, ResourceExt};
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{
    BackupStore, ClusterSpec, MemberRole, MemberState, MetaStoreBackup, MetaStoreCluster,
    MetaStoreTask, RestoreSource, names,
};
use metastore_operator_core::{
    BackupAction, BackupObservation, BackupOrigin, BackupSource, BackupUnavailable, JobPurpose,
    JobState, MemberObservation, awaited_job, decide_backup, pending_task_status,
    recreated_backup_status, restore_settings, serialize_backup_outcome, status_after_rejected_job,
};
use metastore_operator_resources::{Cluster, JobBuilder, JobOwner, string_map, to_json};

use crate::context::Context;
use crate::job_state::{delete_lingering_job, job_state};
use crate::kubernetes::{
    apply, child_watch_config, error_text, ignore_not_found, merge_annotations, scoped_api, uid_of,
    write_status, write_status_if_unchanged,
};
use crate::reconcile::observe_cluster;
use crate::schedules::Restores;
use crate::{controller, persisted_state};

/// Fallback poll interval for a running Job, in case we miss its completion event.
const JOB_POLL_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) fn backups_controller(
    context: &Arc<Context>,
    client: &Client,
    namespace: Option<&str>,
) -> BoxFuture<'static, ()> {
    let controller = Controller::new(scoped_api(client, namespace), watcher::Config::default())
        .watches(
            scoped_api::<Job>(client, namespace),
            child_watch_config(),
            |job| {
                let owner = job.owner_references().first()?.name.clone();
                Some(ObjectRef::new(&owner).within(&job.namespace()?))
            },
        );
    controller::run(controller, context, namespace, |backup, context| {
        controller::contain(reconcile_backup_once(backup, context))
    })
}

/// A controller that reports why tasks are pending, and deletes finished ones once their TTL
/// expires.
pub(crate) fn tasks_controller(
    context: &Arc<Context>,
    client: &Client,
    namespace: Option<&str>,
) -> BoxFuture<'static, ()> {
    let controller = Controller::new(scoped_api(client, namespace), watcher::Config::default());
    controller::run(controller, context, namespace, |task, context| {
        controller::contain(reconcile_task_once(task, context))
    })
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
        let cluster = clusters
            .get_opt(name)
            .await?
            .map(|object| object.status.unwrap_or_default());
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

/// Observes a backup and takes the next step.
///
/// # Errors
/// Fails if a Kubernetes API request fails. The controller retries.
pub async fn reconcile_backup_once(
    backup: &MetaStoreBackup,
    context: &Context,
) -> anyhow::Result<Requeue> {
    // Deleting a MetaStoreBackup does not delete its stored snapshot. If it did, deleting a
    // namespace or the CRD would destroy the snapshots too.
    if backup.metadata.deletion_timestamp.is_some() {
        return Ok(Requeue::await_change());
    }

    let now = Timestamp::now();
    let BackupView {
        observation: observed,
        job_inputs,
    } = observe_backup(backup, context, now).await?;
    let api: Api<MetaStoreBackup> = context.api(&observed.namespace);

    let mut decision = decide_backup(&backup.spec, &observed, now);
    let requeue_after = match &decision.action {
        BackupAction::Wait(interval) => *interval,
        BackupAction::Delete => {
            tracing::info!(backup = observed.name, "deleting expired backup");
            let parameters = DeleteParams::background();
            ignore_not_found(api.delete(&observed.name, &parameters).await)?;
            None
        }
        BackupAction::StartJob {
            purpose,
            artifact,
            member,
        } => {
            let start = async {
                // A schedule never expires a backup that is being restored, but a user may.
                if *purpose == JobPurpose::Delete {
                    let restores = Restores::read(context, &observed.namespace).await;
                    let (restores, _) = restores.map_err(|error| error_text(&error))?;
                    if restores.uses(backup) {
                        return Err("a task or a new cluster is restoring this backup".to_owned());
                    }
                }

                // `decide_backup` only starts a Job that `awaited_job` has named.
                let inputs = job_inputs.as_ref().ok_or("the backup needs no Job")?;
                let store = inputs.store.clone().map_err(|error| error.to_string())?;
                let source = RestoreSource::from_artifact(store, artifact);
                let job = build_job(
                    context,
                    backup,
                    &observed,
                    *purpose,
                    &source,
                    inputs.cluster.as_ref(),
                    member,
                );
                apply(&context.client, &job)
                    .await
                    .map_err(|error| error_text(&error))
            };

            let mut delay = JOB_POLL_INTERVAL;
            if let Err(rejection) = start.await {
                (decision.status, delay) =
                    status_after_rejected_job(&backup.spec, &observed, *purpose, &rejection, now);
            }
            Some(delay)
        }
    };

    let outcome = backup.annotations().get(names::OUTCOME_ANNOTATION);
    let new_outcome = serialize_backup_outcome(&decision.status).filter(|new| Some(new) != outcome);
    if !observed.is_expired
        && let Some(new) = new_outcome
    {
        merge_annotations(
            &api,
            &observed.name,
            string_map([(names::OUTCOME_ANNOTATION, &new)]),
        )
        .await?;
    }
    if backup.status.as_ref() != Some(&decision.status) {
        write_status(&api, &observed.name, &decision.status).await?;
    }
    let is_finished = matches!(observed.job, JobState::Succeeded(_) | JobState::Failed(_));
    if is_finished && let Some(inputs) = &job_inputs {
        let job = job_name(&observed.name, inputs.purpose);
        delete_lingering_job(&context.client, &observed.namespace, &job).await?;
    }
    Ok(requeue_after.map_or_else(Requeue::await_change, Requeue::requeue))
}

/// The observed state of a backup, with the objects needed to start its Job.
struct BackupView {
    observation: BackupObservation,
    /// `None` if the next step depends on no Job. Neither the store nor the cluster is read then.
    job_inputs: Option<JobInputs>,
}

/// What is needed to start the Job that the next step of a backup depends on.
struct JobInputs {
    purpose: JobPurpose,
    store: Result<BackupStore, BackupUnavailable>,
    /// `None` if the cluster does not exist.
    cluster: Option<SourceCluster>,
}

/// The cluster that a backup is taken from.
struct SourceCluster {
    object: MetaStoreCluster,
    /// The effective spec if the Job has yet to be started, and otherwise the object's spec.
    spec: ClusterSpec,
    /// Only observed if the Job has yet to be started.
    members: Vec<MemberObservation>,
    /// The record of the cluster's restore. Only observed if the Job has yet to be started.
    lineage: Option<serde_json::Value>,
}

impl SourceCluster {
    async fn observe(
        context: &Context,
        object: MetaStoreCluster,
        job: &JobState,
    ) -> anyhow::Result<Self> {
        if *job != JobState::Missing {
            return Ok(Self {
                spec: object.spec.clone(),
                object,
                members: Vec::new(),
                lineage: None,
            });
        }

        // Use the spec that the operator actually applies, since the latest spec may have been
        // rejected or rolled back.
        let (effective, view) = observe_cluster(context, &object, Timestamp::now()).await?;
        Ok(Self {
            object,
            spec: effective.spec,
            members: view.observation.members,
            lineage: view.observation.persisted.and_then(|it| it.lineage),
        })
    }

    /// Returns the cluster in the form that the builders of Kubernetes objects take.
    fn builder_input<'a>(&'a self, context: &'a Context, namespace: &'a str) -> Cluster<'a> {
        let metadata = &self.object.metadata;
        Cluster {
            name: metadata.name.as_deref().unwrap_or_default(),
            namespace,
            uid: metadata.uid.as_deref().unwrap_or_default(),
            spec: &self.spec,
            smallest_volume_bytes: None,
            good_template: None,
            history_store: None,
            platform: &context.platform,
        }
    }

    /// Whether a Job must connect to this member with TLS. While TLS is being enabled, the spec is
    /// ahead of the members.
    fn uses_tls(&self, member: &str) -> bool {
        let member = self.members.iter().find(|it| it.name == member);
        self.spec.tls.client.mode().is_encrypted() && !member.is_some_and(|member| member.lacks_tls)
    }
}

async fn observe_backup(
    backup: &MetaStoreBackup,
    context: &Context,
    now: Timestamp,
) -> anyhow::Result<BackupView> {
    let name = backup.name_any();
    let namespace = backup.namespace().unwrap_or_default();

    let outcome = backup.annotations().get(names::OUTCOME_ANNOTATION);
    let status_from_annotation =
        || recreated_backup_status(outcome?, &namespace, &name, Timestamp::now());
    // Ignore the CRD's default status, which has an `observedGeneration` of -1.
    let stored_status = backup
        .status
        .clone()
        .filter(|status| status.observed_generation != Some(-1));
    let status = stored_status
        .or_else(status_from_annotation)
        .unwrap_or_default();
    let is_expired = backup.is_expired();

    let mut observation = BackupObservation {
        name,
        namespace,
        uid: uid_of(backup),
        generation: backup.metadata.generation.unwrap_or(0),
        status,
        is_expired,
        artifact_suffix: "",
        source: Err((reasons::UNKNOWN, "the cluster has not been read".to_owned())),
        job: JobState::Missing,
    };
    let job_inputs = match awaited_job(&observation.status, is_expired, now) {
        Some(purpose) => Some(observe_job(backup, context, purpose, &mut observation).await?),
        None => None,
    };
    Ok(BackupView {
        observation,
        job_inputs,
    })
}

/// Reads the cluster, the store and the Job with this purpose, and completes `observed` with them.
async fn observe_job(
    backup: &MetaStoreBackup,
    context: &Context,
    purpose: JobPurpose,
    observed: &mut BackupObservation,
) -> anyhow::Result<JobInputs> {
    let namespace = &observed.namespace;
    let cluster_name = &backup.spec.cluster_ref.name;
    let store_name = &backup.spec.store_ref.name;

    let clusters: Api<MetaStoreCluster> = context.api(namespace);
    let object = clusters.get_opt(cluster_name).await?;
    let store = context.backup_store(namespace, store_name).await?;
    let job = job_name(&observed.name, purpose);
    observed.job = job_state(&context.client, namespace, &job, &observed.uid, purpose).await?;
    let cluster = match object {
        Some(object) => Some(SourceCluster::observe(context, object, &observed.job).await?),
        None => None,
    };

    match &store {
        Ok(store) => {
            observed.artifact_suffix = store.artifact_suffix();
            observed.source = select_source_member(cluster_name, cluster.as_ref());
        }
        Err(error) => observed.source = Err((error.reason(), error.to_string())),
    }
    Ok(JobInputs {
        purpose,
        store,
        cluster,
    })
}

/// Builds a Job for a backup. `cluster` is `None` if the cluster has been deleted. The Jobs that
/// verify, check or delete an artifact then use the Pod settings in the backup's status.
fn build_job(
    context: &Context,
    backup: &MetaStoreBackup,
    observed: &BackupObservation,
    purpose: JobPurpose,
    source: &RestoreSource,
    cluster: Option<&SourceCluster>,
    member: &str,
) -> Job {
    let BackupObservation {
        name,
        namespace,
        uid,
        ..
    } = observed;
    let platform = &context.platform;

    let mut pods = match cluster {
        Some(cluster) => cluster.builder_input(context, namespace).job_pod_settings(),
        None => observed.status.pods.clone().unwrap_or_default(),
    };
    // A check does not download the artifact, so it needs no large scratch volume.
    if purpose == JobPurpose::Check {
        pods.scratch = None;
    }
    let owner = JobOwner {
        kind: "MetaStoreBackup",
        name,
        uid,
        namespace,
    };
    let builder = JobBuilder {
        owner,
        pods: &pods,
        platform,
    };

    let job = job_name(name, purpose);
    match cluster {
        Some(cluster) if purpose == JobPurpose::Backup => {
            let origin = BackupOrigin {
                schedule: backup.labels().get(names::SCHEDULE_LABEL).cloned(),
                settings: restore_settings(&cluster.spec),
                is_safety_backup: (backup.labels().get(names::PURPOSE_LABEL))
                    .is_some_and(|purpose| purpose == names::SAFETY_BACKUP),
                lineage: cluster.lineage.clone(),
            };
            let uses_tls = cluster.uses_tls(member);
            let cluster = cluster.builder_input(context, namespace);
            let endpoint = cluster.client_url(member, uses_tls);
            builder.backup(&job, source, &cluster, &endpoint, to_json(origin))
        }
        _ => builder.for_artifact(&job, purpose.as_str(), source),
    }
}

fn job_name(backup: &str, purpose: JobPurpose) -> String {
    format!("{backup}-{}", purpose.as_str())
}

fn select_source_member(
    name: &str,
    cluster: Option<&SourceCluster>,
) -> Result<BackupSource, (&'static str, String)> {
    let Some(cluster) = cluster else {
        let message = format!("there is no MetaStoreCluster {name}");
        return Err((reasons::CLUSTER_NOT_FOUND, message));
    };
    let status = cluster.object.status.as_ref();
    let members = status.into_iter().flat_map(|status| &status.members);
    // Prefer a follower, to keep load off the leader.
    let member = members
        .filter(|member| member.state == MemberState::Ready && member.role != MemberRole::Learner)
        .min_by_key(|member| (member.role == MemberRole::Leader, member.name.clone()));
    let cluster_id = status.and_then(|status| status.cluster_id.clone());
    let (Some(member), Some(cluster_id)) = (member, cluster_id) else {
        return Err((
            reasons::QUORUM_LOST,
            format!("no member of {name} is ready"),
        ));
    };
    Ok(BackupSource {
        member: member.name.clone(),
        version: member.version.clone(),
        cluster_id,
        pods: cluster.spec.job_pod_settings(),
    })
}
