//! Observes the Jobs of backups, restores and undos.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, Pod};
use kube::api::{Api, DeleteParams, ListParams};
use kube::{Client, ResourceExt};
use metastore_operator_api::names;
use metastore_operator_core::{JobPurpose, JobReport, JobState};

use crate::kubernetes::ignore_not_found;
use crate::waiting::{detailed_waiting_reason, last_warning};

/// Returns the state of a Job, including the report in its latest termination message. A Job that
/// belongs to another owner, such as a deleted object with the same name, counts as running until
/// it is garbage-collected.
///
/// # Errors
/// Returns the `kube::Error` if the Job or its Pods cannot be read; retry later. A missing Job is
/// not an error.
pub async fn job_state(
    client: &Client,
    namespace: &str,
    name: &str,
    owner_uid: &str,
    purpose: JobPurpose,
) -> kube::Result<JobState> {
    let read_report = |text: &str| match purpose {
        JobPurpose::Backup => serde_json::from_str(text).map(JobReport::Backup),
        JobPurpose::Verify => serde_json::from_str(text).map(JobReport::Verify),
        JobPurpose::Check => serde_json::from_str(text).map(JobReport::Check),
        JobPurpose::Delete => Ok(JobReport::Done),
    };
    read_job_state(client, namespace, name, owner_uid, read_report, true).await
}

/// Calls [`read_job_state`] without explaining a wait. That needs no Events, which no cache has.
pub(crate) async fn read_job_outcome(
    client: &Client,
    namespace: &str,
    name: &str,
    owner_uid: &str,
    read_report: impl FnOnce(&str) -> serde_json::Result<JobReport>,
) -> kube::Result<JobState> {
    read_job_state(client, namespace, name, owner_uid, read_report, false).await
}

/// Like [`job_state`], but parses the termination message with `read_report`. Unless
/// `explains_waiting` is set, a Job that is waiting counts as running.
pub(crate) async fn read_job_state(
    client: &Client,
    namespace: &str,
    name: &str,
    owner_uid: &str,
    read_report: impl FnOnce(&str) -> serde_json::Result<JobReport>,
    explains_waiting: bool,
) -> kube::Result<JobState> {
    let api: Api<Job> = Api::namespaced(client.clone(), namespace);
    let Some(job) = api.get_opt(name).await? else {
        return Ok(JobState::Missing);
    };
    if !job
        .owner_references()
        .iter()
        .any(|reference| reference.uid == owner_uid)
    {
        return Ok(JobState::Running);
    }

    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let selector = ListParams::default().labels(&format!(
        "{}={},batch.kubernetes.io/job-name={name}",
        names::MANAGED_BY_LABEL,
        names::MANAGED_BY
    ));
    let pods = pods.list(&selector).await?.items;
    let status = job.status.clone().unwrap_or_default();
    let condition = |kind: &str| {
        let mut conditions = status.conditions.iter().flatten();
        conditions.find(|condition| condition.type_ == kind && condition.status == "True")
    };
    let no_message = || format!("the Job {name} left no termination message; check its Pods");

    let is_complete = condition("Complete").is_some() || status.succeeded.unwrap_or(0) > 0;
    if is_complete || pods.iter().any(|pod| is_kept_running_by_sidecar(pod, true)) {
        let text = last_message(&pods, true).unwrap_or_else(no_message);
        return Ok(JobState::Succeeded(
            read_report(&text).unwrap_or(JobReport::Lost(text)),
        ));
    }

    let failure = condition("Failed");
    if failure.is_some()
        || pods
            .iter()
            .any(|pod| is_kept_running_by_sidecar(pod, false))
    {
        // Fall back to the Job's condition, because Kubernetes deletes the Pods of a Job that
        // exceeds its deadline.
        let cause = failure.and_then(|condition| condition.message.clone());
        let text = last_message(&pods, false).or(cause);
        return Ok(JobState::Failed(text.unwrap_or_else(no_message)));
    }

    if !explains_waiting {
        return Ok(JobState::Running);
    }
    let newest = pods
        .iter()
        .max_by_key(|pod| pod.creation_timestamp().map(|time| time.0));
    let cause = match newest {
        Some(pod) => detailed_waiting_reason(client, pod)
            .await
            .filter(|reason| !reason.is_routine())
            .map(|reason| reason.to_string()),
        None => last_warning(client, &job).await,
    };
    Ok(cause.map_or(JobState::Running, JobState::Waiting))
}

/// Returns the agent container's terminated state, if it has exited. The Pod may also have injected
/// sidecars.
fn agent_termination(pod: &Pod) -> Option<&ContainerStateTerminated> {
    let mut containers = pod.status.as_ref()?.container_statuses.iter().flatten();
    let agent = containers.find(|container| container.name == names::AGENT_CONTAINER)?;
    agent.state.as_ref()?.terminated.as_ref()
}

/// Whether the agent (the Job's main container) has exited with the given outcome while a sidecar
/// keeps the Pod running. The sidecars of older service meshes never exit, so the Job would never
/// finish.
fn is_kept_running_by_sidecar(pod: &Pod, has_succeeded: bool) -> bool {
    // Don't rely on the Pod's phase: every Pod stays Running briefly after its last container
    // exits.
    let mut containers = pod
        .status
        .iter()
        .flat_map(|status| status.container_statuses.iter().flatten());
    let sidecar_is_running = containers.any(|container| {
        container
            .state
            .as_ref()
            .is_some_and(|state| state.running.is_some())
    });
    sidecar_is_running
        && agent_termination(pod)
            .is_some_and(|termination| (termination.exit_code == 0) == has_succeeded)
}

fn last_message(pods: &[Pod], succeeded: bool) -> Option<String> {
    let terminations = pods.iter().filter_map(agent_termination);
    let matching = terminations.filter(|termination| (termination.exit_code == 0) == succeeded);
    let messages = matching.filter_map(|termination| {
        let finished_at = termination.finished_at.as_ref().map(|time| time.0);
        Some((finished_at, termination.message.clone()?))
    });
    messages.max().map(|(_, message)| message)
}

/// Deletes a Job that is still active only because of a sidecar. Otherwise it would hold its
/// scratch volume until its deadline.
pub(crate) async fn delete_lingering_job(
    client: &Client,
    namespace: &str,
    name: &str,
) -> kube::Result<()> {
    let api: Api<Job> = Api::namespaced(client.clone(), namespace);
    let job = api.get_opt(name).await?;
    let status = job.and_then(|job| job.status);
    if status.is_some_and(|status| status.active.unwrap_or(0) > 0) {
        ignore_not_found(api.delete(name, &DeleteParams::background()).await)?;
    }
    Ok(())
}
