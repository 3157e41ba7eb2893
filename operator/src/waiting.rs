//! Finds out from Kubernetes why a Pod is not running.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use k8s_openapi::api::events::v1::Event;
use kube::Client;
use kube::api::{Api, ListParams};
use metastore_operator_core::WaitingReason;

/// Maximum length of container output that is copied into the status.
const MAX_MESSAGE_CHARS: usize = 400;

/// Returns why a Pod is waiting. `None` if its containers are running or nothing is known yet.
pub(crate) fn waiting_reason(pod: &Pod) -> Option<WaitingReason> {
    let status = pod.status.as_ref()?;
    let conditions = status.conditions.iter().flatten();
    let mut unscheduled = conditions.filter(|c| c.type_ == "PodScheduled" && c.status == "False");
    if let Some(condition) = unscheduled.next() {
        let message = condition.message.clone().or(condition.reason.clone());
        return message.map(WaitingReason::Unscheduled);
    }
    let init_containers = status.init_container_statuses.iter().flatten();
    let containers = status.container_statuses.iter().flatten();
    init_containers
        .chain(containers)
        .find_map(container_waiting_reason)
}

/// Like [`waiting_reason`], but during container setup also has the latest warning Event, such as
/// a failed mount. Failures in that phase show up only in Events.
pub(crate) async fn detailed_waiting_reason(client: &Client, pod: &Pod) -> Option<WaitingReason> {
    let mut reason = waiting_reason(pod)?;
    if reason.is_routine()
        && let WaitingReason::Container { message, .. } = &mut reason
    {
        *message = last_warning(client, pod).await;
    }
    Some(reason)
}

/// Returns why a container is not running. Its last output is more useful than a bare
/// `CrashLoopBackOff`.
fn container_waiting_reason(container: &ContainerStatus) -> Option<WaitingReason> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.clone()?;
    let terminated = container.last_state.as_ref();
    let terminated = terminated.and_then(|state| state.terminated.as_ref());
    // With a reason such as OOMKilled, the last output is unrelated to the cause.
    let cause = terminated
        .and_then(|exit| exit.reason.as_deref())
        .filter(|reason| *reason != "Error");
    let output = cause.or(terminated.and_then(|exit| exit.message.as_deref()));
    let output = output.filter(|text| !text.is_empty());
    let message = output.or(waiting.message.as_deref()).map(last_lines);
    Some(WaitingReason::Container { reason, message })
}

/// Returns as many whole lines from the end of `output` as fit into a message. If even the last line
/// does not fit, its middle is left out: a log line starts with what failed, and ends with why.
pub fn last_lines(output: &str) -> String {
    let mut tail = output.trim();
    while tail.chars().count() > MAX_MESSAGE_CHARS {
        let Some((_, rest)) = tail.split_once('\n') else {
            let chars: Vec<char> = tail.chars().collect();
            let start = &chars[..MAX_MESSAGE_CHARS / 2];
            let end = &chars[chars.len() - MAX_MESSAGE_CHARS / 2..];
            return start.iter().chain(&['…']).chain(end).collect();
        };
        tail = rest;
    }
    tail.to_owned()
}

/// Returns the latest warning Event for an object, such as a ResourceQuota rejecting a Job's Pods.
/// This is best effort: returns `None` if there is no warning or Events cannot be listed.
pub(crate) async fn last_warning<K>(client: &Client, object: &K) -> Option<String>
where
    K: kube::Resource,
{
    let metadata = object.meta();
    let api: Api<Event> = Api::namespaced(client.clone(), metadata.namespace.as_ref()?);
    let selector = format!("regarding.uid={},type=Warning", metadata.uid.as_ref()?);
    let result = api.list(&ListParams::default().fields(&selector)).await;
    let result = result.inspect_err(|error| tracing::debug!(%error, "failed to list Events"));
    let time = |event: &Event| {
        let last_observed = event
            .series
            .as_ref()
            .map(|series| series.last_observed_time.0);
        let last = event.deprecated_last_timestamp.as_ref().map(|time| time.0);
        let first = event.event_time.as_ref().map(|time| time.0);
        last_observed.max(last).max(first)
    };
    let events = result.ok()?.items.into_iter();
    // Scheduling failures show in the Pod's own status, so these Events are redundant or outdated.
    let newest = events
        .filter(|e| e.reason.as_deref() != Some("FailedScheduling"))
        .max_by_key(time)?;
    newest.note
}
