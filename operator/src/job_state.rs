//! How the Jobs of backups and restores stand.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, Pod};
use kube::api::{Api, DeleteParams, ListParams};
use kube::{Client, ResourceExt};
use metastore_operator_api::names;
use metastore_operator_core::{JobPurpose, JobReport, JobState};

use crate::kubernetes::ignore_missing;
use crate::waiting::{is_in_preparation, last_warning, whole_waiting_reason};

/// How a Job stands, with what its last Pod left. One of an earlier object of this name counts as running: Kubernetes is
/// about to remove it.
///
/// # Errors
/// When the API server does not return it.
pub async fn job_state(
    client: &Client,
    namespace: &str,
    name: &str,
    owner: &str,
    purpose: JobPurpose,
) -> kube::Result<JobState> {
    state(client, namespace, name, owner, |text| match purpose {
        JobPurpose::Backup => serde_json::from_str(text).map(JobReport::Backup),
        JobPurpose::Verify => serde_json::from_str(text).map(JobReport::Verify),
        JobPurpose::Delete => Ok(JobReport::Deleted),
    })
    .await
}

/// As [`job_state`], for the Job of an undo.
pub(crate) async fn undo_state(
    client: &Client,
    namespace: &str,
    name: &str,
    owner: &str,
) -> kube::Result<JobState> {
    state(client, namespace, name, owner, |text| serde_json::from_str(text).map(JobReport::Undo))
        .await
}

async fn state(
    client: &Client,
    namespace: &str,
    name: &str,
    owner: &str,
    read_report: impl FnOnce(&str) -> serde_json::Result<JobReport>,
) -> kube::Result<JobState> {
    let api: Api<Job> = Api::namespaced(client.clone(), namespace);
    let Some(job) = api.get_opt(name).await? else {
        return Ok(JobState::Missing);
    };
    if !job.owner_references().iter().any(|found| found.uid == owner) {
        return Ok(JobState::Running);
    }
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let selector = ListParams::default().labels(&format!("batch.kubernetes.io/job-name={name}"));
    let pods = pods.list(&selector).await?.items;
    let status = job.status.clone().unwrap_or_default();
    let condition = |kind: &str| {
        let mut conditions = status.conditions.iter().flatten();
        conditions.find(|condition| condition.type_ == kind && condition.status == "True")
    };
    let lost = || format!("the Job {name} left no message; see its Pods");
    let is_complete = condition("Complete").is_some() || status.succeeded.unwrap_or(0) > 0;
    if is_complete || pods.iter().any(|pod| is_held_open(pod, true)) {
        let text = last_message(&pods, true).unwrap_or_else(lost);
        return Ok(JobState::Succeeded(read_report(&text).unwrap_or(JobReport::Lost(text))));
    }
    let failure = condition("Failed");
    if failure.is_some() || pods.iter().any(|pod| is_held_open(pod, false)) {
        // Such as a deadline, with which Kubernetes deletes the Pods.
        let cause = failure.and_then(|condition| condition.message.clone());
        let text = last_message(&pods, false).or(cause);
        return Ok(JobState::Failed(text.unwrap_or_else(lost)));
    }
    let newest = pods.iter().max_by_key(|pod| pod.creation_timestamp().map(|time| time.0));
    let cause = match newest {
        Some(pod) => whole_waiting_reason(client, pod).await,
        None => last_warning(client, &job).await,
    };
    let cause = cause.filter(|cause| !is_in_preparation(cause));
    Ok(cause.map_or(JobState::Running, JobState::Waiting))
}

/// How the agent of a Pod has ended. `None`: it has not. Others may have put containers beside it.
fn end_of_agent(pod: &Pod) -> Option<&ContainerStateTerminated> {
    let mut containers = pod.status.as_ref()?.container_statuses.iter().flatten();
    let agent = containers.find(|container| container.name == names::AGENT_CONTAINER)?;
    agent.state.as_ref()?.terminated.as_ref()
}

/// Whether the agent has ended so, while another container keeps its Pod running. The sidecars of older service meshes never
/// end, and the Job would not, either.
fn is_held_open(pod: &Pod, has_succeeded: bool) -> bool {
    // Not by the phase: each Pod stays Running for a moment after its last container.
    let mut containers =
        pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let another_runs =
        containers.any(|one| one.state.as_ref().is_some_and(|state| state.running.is_some()));
    let end = end_of_agent(pod).filter(|_| another_runs);
    end.is_some_and(|end| (end.exit_code == 0) == has_succeeded)
}

fn last_message(pods: &[Pod], of_success: bool) -> Option<String> {
    let ends = pods.iter().filter_map(end_of_agent);
    let wanted = ends.filter(|end| (end.exit_code == 0) == of_success);
    let messages = wanted.filter_map(|end| {
        let finished_at = end.finished_at.as_ref().map(|time| time.0);
        Some((finished_at, end.message.clone()?))
    });
    messages.max().map(|(_, message)| message)
}

/// Deletes a Job whose work is done and noted, if a sidecar keeps it running: its scratch volume would stay until the deadline.
pub(crate) async fn end_held_job(client: &Client, namespace: &str, name: &str) -> kube::Result<()> {
    let api: Api<Job> = Api::namespaced(client.clone(), namespace);
    let job = api.get_opt(name).await?;
    let status = job.and_then(|job| job.status);
    if status.is_some_and(|status| status.active.unwrap_or(0) > 0) {
        ignore_missing(api.delete(name, &DeleteParams::background()).await)?;
    }
    Ok(())
}
