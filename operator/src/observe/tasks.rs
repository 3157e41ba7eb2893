//! Observes unfinished tasks, including a requested in-place restore.

use kube::ResourceExt;
use kube::api::{Api, ListParams};
use kube::core::DeserializeGuard;
use metastore_operator_api::{JobPhase, MetaStoreBackup, MetaStoreTask, conditions};
use metastore_operator_core::{
    BackupUnavailable, JobPurpose, JobReport, JobState, PersistedState, RestoreObservation,
    TaskObservation, is_duplicate_task,
};
use metastore_operator_resources::{Cluster, claim};

use super::backups::resolve_source;
use crate::context::Context;
use crate::job_state::{job_state, read_job_state};
use crate::kubernetes::{dry_run_error, list_decodable, uid_of};

pub(crate) async fn observe(
    context: &Context,
    cluster: &Cluster<'_>,
    persisted: Option<&PersistedState>,
) -> kube::Result<Vec<TaskObservation>> {
    let api = context.api(cluster.namespace);
    let mut tasks: Vec<_> = list_decodable::<MetaStoreTask>(&api, &ListParams::default())
        .await?
        .into_iter()
        .filter(|task| {
            task.spec.cluster_ref.name == cluster.name && !is_duplicate_task(task, persisted)
        })
        .filter(|task| {
            let phase = task
                .status
                .as_ref()
                .map(|status| status.phase)
                .unwrap_or_default();
            matches!(phase, JobPhase::Pending | JobPhase::Running)
        })
        .collect();
    tasks.sort_by_key(|task| {
        (
            task.creation_timestamp().map(|time| time.0),
            task.name_any(),
        )
    });

    let mut observed = Vec::new();
    for task in tasks {
        let uid = uid_of(&task);
        let job = match task.spec.undo {
            Some(_) => {
                let name = undo_job_name(cluster.name, &uid);
                let report = |text: &str| serde_json::from_str(text).map(JobReport::Undo);
                let client = &context.client;
                read_job_state(client, cluster.namespace, &name, &uid, report, true).await?
            }
            None => JobState::Missing,
        };
        let name = task.name_any();
        observed.push(TaskObservation {
            name,
            uid,
            created_at: task.creation_timestamp().map(|time| time.0),
            status: task.status.unwrap_or_default(),
            spec: task.spec,
            job,
        });
    }
    Ok(observed)
}

pub(crate) fn undo_job_name(cluster: &str, task_uid: &str) -> String {
    format!("{}-undo", safety_backup_name(cluster, task_uid))
}

/// Name of the backup taken before a task discards the current data.
pub(crate) fn safety_backup_name(cluster: &str, task_uid: &str) -> String {
    let uid_chars = task_uid.chars().filter(char::is_ascii_alphanumeric);
    format!("{cluster}-{}", uid_chars.take(8).collect::<String>())
}

pub(crate) fn test_restore_job_name(cluster: &str, task_uid: &str) -> String {
    format!("{}-test", safety_backup_name(cluster, task_uid))
}

pub(crate) async fn observe_restore(
    context: &Context,
    cluster: &Cluster<'_>,
    persisted: Option<&PersistedState>,
    tasks: &[TaskObservation],
) -> kube::Result<Option<RestoreObservation>> {
    let in_progress = persisted.and_then(|persisted| persisted.restore.as_ref());
    let mut tasks = tasks
        .iter()
        .filter(|task| in_progress.is_none_or(|record| record.task != task.name));
    let next = tasks.find_map(|task| Some((task, task.spec.restore_in_place.as_ref()?)));
    let Some((task, request)) = next else {
        return Ok(None);
    };

    let source = resolve_source(
        context,
        cluster.namespace,
        request.backup_ref.as_ref(),
        request.source.as_ref(),
    );
    let backups: Api<DeserializeGuard<MetaStoreBackup>> = context.api(cluster.namespace);
    let backup = backups
        .get_opt(&safety_backup_name(cluster.name, &task.uid))
        .await?;

    let job = test_restore_job_name(cluster.name, &task.uid);
    let client = &context.client;
    let mut task_conditions = task.status.conditions.iter();
    let test_restore = if task_conditions.any(|condition| condition.type_ == conditions::VERIFIED) {
        JobState::Succeeded(JobReport::Verify(Default::default()))
    } else {
        job_state(
            client,
            cluster.namespace,
            &job,
            &task.uid,
            JobPurpose::Verify,
        )
        .await?
    };

    // `acceptDataLoss` confirms only the target. A backup's name need not reveal its cluster, so
    // picking the wrong one from a list is easy.
    let mut source = source.await?;
    if let Some(reference) = &request.backup_ref
        && let Some(DeserializeGuard(Ok(backup))) = backups.get_opt(&reference.name).await?
        && backup.spec.cluster_ref.name != cluster.name
    {
        source = Err(BackupUnavailable::OtherCluster {
            name: reference.name.clone(),
            cluster: backup.spec.cluster_ref.name,
        });
    }

    let claim = claim(cluster, &format!("{}-new", cluster.name));
    Ok(Some(RestoreObservation {
        task: task.name.clone(),
        source,
        test_restore,
        claim_rejection: dry_run_error(client, &claim).await,
        safety_backup: backup.map(|backup| match backup.0 {
            Ok(backup) => backup.status.unwrap_or_default().phase,
            Err(_) => JobPhase::Failed,
        }),
    }))
}
