//! Executes the steps of a `MetaStoreTask`.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
use futures::future::try_join_all;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use metastore_operator_api::{
    BackupSpec, JobPhase, LocalReference, MetaStoreBackup, MetaStoreTask, RestoreSource, names,
};
use metastore_operator_core::{
    TaskStep, task_start_record, task_status_after, task_status_after_error, task_success_record,
};
use metastore_operator_resources::{JobBuilder, JobOwner, string_map};

use super::{Applier, Progress};
use crate::job_state::delete_lingering_job;
use crate::kubernetes::{
    apply, format_error_chain, is_rejection, merge_annotations, uid_of, write_status,
    write_status_if_unchanged,
};
use crate::long_calls::Outcome;
use crate::member_client::{CallError, KvHash, MemberClient};
use crate::observe::{safety_backup_name, test_restore_job_name, undo_job_name};
use crate::redirect::{redirect, revert};

/// Compares the members' data at one revision.
async fn compare_hashes(clients: BTreeMap<String, MemberClient>, revision: i64) -> Outcome {
    // Query all members concurrently: they compact independently, and the hash depends on the
    // compact revision.
    let hashes = clients.iter().map(|(name, client)| async move {
        let hash = client.hash_kv(revision).await?;
        anyhow::Ok((name, hash))
    });
    let hashes = try_join_all(hashes).await?;
    let compaction_differs =
        |pair: &[(_, KvHash)]| pair[0].1.compact_revision != pair[1].1.compact_revision;
    if hashes.windows(2).any(compaction_differs) {
        bail!("a compaction is in progress; the comparison will be retried");
    }
    let all_equal = hashes.windows(2).all(|pair| pair[0].1 == pair[1].1);
    let phase = if all_equal {
        JobPhase::Succeeded
    } else {
        JobPhase::Failed
    };
    let text = hashes.iter();
    let text: Vec<_> = text
        .map(|(name, hash)| format!("{name} {:08x}", hash.hash))
        .collect();
    let result = format!("at revision {revision}: {}", text.join(", "));
    Ok((phase, result))
}

/// Fails a task if the API server has rejected its only change, or the Job that would make it.
/// Tasks run one at a time, so retrying forever would block all later ones.
fn fail_if_rejected(error: anyhow::Error) -> Outcome {
    // An exhausted ResourceQuota also causes a denial, but a temporary one, so retry. Only the
    // message identifies it, because Kubernetes has no separate status code.
    let is_over_quota = format_error_chain(&error).contains("exceeded quota");
    if is_over_quota || !error.downcast_ref().is_some_and(is_rejection) {
        return Err(error);
    }
    let result = format!("{}; nothing was changed", format_error_chain(&error));
    Ok((JobPhase::Failed, result))
}

impl Applier<'_> {
    pub(crate) async fn run_task_step(
        &self,
        name: &str,
        step: &TaskStep,
    ) -> anyhow::Result<Progress> {
        let api = self.api::<MetaStoreTask>();
        let outcome = self.try_task_step(api.get(name).await?, step).await;

        // If this fails too, the cluster's status still has the error.
        if let Err(error) = &outcome {
            let _ = self.report_task_error(name, error).await;
        }
        outcome
    }

    async fn report_task_error(&self, name: &str, error: &anyhow::Error) -> kube::Result<()> {
        let api = self.api::<MetaStoreTask>();
        let task = api.get(name).await?;
        let status = task_status_after_error(&task, &format_error_chain(error), self.now);
        if status.phase != JobPhase::Running || task.status.as_ref() == Some(&status) {
            return Ok(());
        }
        write_status_if_unchanged(&api, name, task.resource_version(), &status).await
    }

    async fn try_task_step(
        &self,
        task: MetaStoreTask,
        step: &TaskStep,
    ) -> anyhow::Result<Progress> {
        let api = self.api::<MetaStoreTask>();
        let name = &task.name_any();

        // Mark the task as started before its first step takes effect.
        if !task
            .annotations()
            .contains_key(names::ORIGINAL_UID_ANNOTATION)
        {
            let annotations = string_map([(names::ORIGINAL_UID_ANNOTATION, &uid_of(&task))]);
            if let Err(error) = merge_annotations(&api, name, annotations).await {
                let phase = task.status.as_ref().map(|status| status.phase);
                if phase.unwrap_or_default() != JobPhase::Pending {
                    return Err(error.into());
                }

                let result = Some(fail_if_rejected(error.into())?);
                let observed = &self.observed.observation;
                let status = task_status_after(&task, step, result, observed, self.now);
                write_status(&api, name, &status).await?;
                return Ok(Progress::Done);
            }
        }
        if let Some(record) = task_start_record(&task, step, self.persisted()?) {
            self.update_state(&record).await?;
        }

        // Identify long-running calls by the task's UID, since an earlier task may have had the
        // same name.
        let call_name = format!("task {}", uid_of(&task));
        let mut result = None;
        match step {
            TaskStep::Defragment(member) => {
                // The operator may have been killed after defragmenting the member but before
                // updating the task.
                let is_done = self.was_defragmented_since_start(member, &task);
                if !is_done && self.defragment(member).await? == Progress::InProgress {
                    return Ok(Progress::InProgress);
                }
            }
            TaskStep::Compact(revision) => {
                let newest = self.newest_revision();
                let revision = if *revision == 0 { newest } else { *revision };
                let Some(outcome) = self.compact(&call_name, revision).await? else {
                    return Ok(Progress::InProgress);
                };
                result = Some(outcome?);
            }
            TaskStep::MoveLeader { from, to } => {
                self.client_by_id(*from)?.move_leader(*to).await?;
                result = Some((JobPhase::Succeeded, format!("{to:x} is now the leader")));
            }
            TaskStep::VerifyConsistency => {
                let responses = self.observed.observation.responses();
                // The newest revision that all members have.
                let revision = responses.map(|response| response.revision).min();
                let revision = revision.ok_or_else(|| anyhow!("no member is responding"))?;
                let call = compare_hashes(self.observed.clients.clone(), revision);
                let Some(outcome) = self.long_call(&call_name, call).await else {
                    return Ok(Progress::InProgress);
                };
                result = Some(outcome?);
            }
            TaskStep::RedirectService(service) => {
                let source_id = self.leader()?.source_cluster_id().await?;
                let (services, clusters, secrets) = (&self.api(), &self.api(), &self.api());
                let outcome = redirect(
                    services,
                    clusters,
                    secrets,
                    self.cluster,
                    source_id,
                    service,
                )
                .await;
                result = Some(outcome.or_else(|error| fail_if_rejected(error.into()))?);
            }
            TaskStep::RevertService(service) => {
                let outcome = revert(&self.api(), self.cluster, service).await;
                result = Some(outcome.or_else(|error| fail_if_rejected(error.into()))?);
            }
            TaskStep::CutOver => {
                let Some(outcome) = self.cut_over(&call_name, &task).await? else {
                    return Ok(Progress::InProgress);
                };
                result = Some(outcome?);
            }
            TaskStep::TestRestore => {
                let error = self.start_test_restore(&task).await.err();
                result = error.map(fail_if_rejected).transpose()?;
            }
            TaskStep::StartUndo => {
                let error = self.start_undo(&task).await.err();
                result = error.map(fail_if_rejected).transpose()?;
            }
            TaskStep::Begin
            | TaskStep::SafetyBackup
            | TaskStep::ReportProgress(_)
            | TaskStep::FinishUndo { .. }
            | TaskStep::Finish { .. } => {}
        }

        let status = task_status_after(&task, step, result, &self.observed.observation, self.now);
        if let Some(record) = task_success_record(&task, step, status.phase, self.persisted()?) {
            self.update_state(&record).await?;
        }
        write_status(&api, name, &status).await?;

        // Delete the test restore Job only after the task status has recorded its result.
        if *step == TaskStep::SafetyBackup {
            self.clean_up_test_restore(&uid_of(&task)).await?;
            self.start_safety_backup(&task).await?;
        }
        if task.spec.undo.is_some() && status.finished_at.is_some() {
            let job = undo_job_name(self.cluster.name, &uid_of(&task));
            delete_lingering_job(&self.context.client, self.cluster.namespace, &job).await?;
        }
        Ok(Progress::Done)
    }

    /// Whether the member has been defragmented since the task started.
    fn was_defragmented_since_start(&self, member: &str, task: &MetaStoreTask) -> bool {
        let start = task
            .status
            .as_ref()
            .and_then(|status| status.started_at.as_ref());
        let done_at = self
            .member(member)
            .and_then(|observed| observed.defragmented_at);
        done_at.is_some_and(|at| start.is_some_and(|start| at >= start.0))
    }

    /// Starts or polls the cutover. Returns `None` while it is in flight.
    async fn cut_over(
        &self,
        call_name: &str,
        task: &MetaStoreTask,
    ) -> anyhow::Result<Option<Outcome>> {
        let cutover = task.spec.cutover.clone().unwrap_or_default();
        let leader = self.leader()?.clone();
        let call = async move {
            match leader.cut_over(&cutover).await {
                Ok(pause) => {
                    let result = format!("cutover complete; writes were paused for {pause:?}");
                    Ok((JobPhase::Succeeded, result))
                }
                Err(CallError::Rejected(text)) => Ok((JobPhase::Failed, text)),
                Err(error) => Err(error.into()),
            }
        };
        Ok(self.long_call(call_name, call).await)
    }

    fn restore_source(&self) -> anyhow::Result<&RestoreSource> {
        let restore = self.observed.observation.restore.as_ref();
        let source = restore
            .ok_or_else(|| anyhow!("the task no longer exists"))?
            .source
            .as_ref();
        source.map_err(|error| error.clone().into())
    }

    async fn start_test_restore(&self, task: &MetaStoreTask) -> anyhow::Result<()> {
        let source = self.restore_source()?;
        let name = test_restore_job_name(self.cluster.name, &uid_of(task));
        self.start_job(task, |builder| {
            builder.for_artifact(&name, "test-restore", source)
        })
        .await
    }

    async fn start_undo(&self, task: &MetaStoreTask) -> anyhow::Result<()> {
        let undo = task
            .spec
            .undo
            .as_ref()
            .ok_or_else(|| anyhow!("the task no longer exists"))?;
        let name = undo_job_name(self.cluster.name, &uid_of(task));
        let uses_tls = self
            .observed
            .observation
            .service_uses_tls(self.cluster.spec);
        self.start_job(task, |builder| {
            builder.undo(&name, self.cluster, undo, uses_tls)
        })
        .await
    }

    /// Starts a Job owned by the task.
    async fn start_job(
        &self,
        task: &MetaStoreTask,
        build: impl FnOnce(&JobBuilder<'_>) -> Job,
    ) -> anyhow::Result<()> {
        let job = build(&JobBuilder {
            owner: JobOwner {
                kind: "MetaStoreTask",
                name: &task.name_any(),
                uid: &uid_of(task),
                namespace: self.cluster.namespace,
            },
            pods: &self.cluster.job_pod_settings(),
            platform: &self.context.platform,
        });
        apply(&self.context.client, &job).await?;
        Ok(())
    }

    pub(crate) async fn clean_up_test_restore(&self, task_uid: &str) -> kube::Result<()> {
        let job = test_restore_job_name(self.cluster.name, task_uid);
        delete_lingering_job(&self.context.client, self.cluster.namespace, &job).await
    }

    async fn start_safety_backup(&self, task: &MetaStoreTask) -> anyhow::Result<()> {
        let name = safety_backup_name(self.cluster.name, &uid_of(task));
        let store_ref = self.restore_store_ref(task).await?;
        let spec = BackupSpec {
            cluster_ref: task.spec.cluster_ref.clone(),
            store_ref,
            verify: false,
        };
        let mut object = MetaStoreBackup::new(&name, spec);
        object.metadata.namespace = task.namespace();
        object.metadata.labels = Some(string_map([
            (names::CLUSTER_LABEL, self.cluster.name),
            (names::PURPOSE_LABEL, names::SAFETY_BACKUP),
        ]));
        apply(&self.context.client, &object).await?;
        Ok(())
    }

    /// Returns the backup store that a task restores from.
    async fn restore_store_ref(&self, task: &MetaStoreTask) -> anyhow::Result<LocalReference> {
        let request = task.spec.restore_in_place.as_ref();
        match request.map(|request| (&request.source, &request.backup_ref)) {
            Some((Some(source), _)) => Ok(source.store_ref.clone()),
            Some((None, Some(backup))) => Ok(self
                .api::<MetaStoreBackup>()
                .get(&backup.name)
                .await?
                .spec
                .store_ref),
            _ => bail!("the task names no backup"),
        }
    }

    fn newest_revision(&self) -> i64 {
        let responses = self.observed.observation.responses();
        let revisions = responses.map(|response| response.revision);
        revisions.max().unwrap_or(0)
    }
}
