//! Why Pods do not run, in the words of Kubernetes.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use k8s_openapi::api::events::v1::Event;
use kube::Client;
use kube::api::{Api, ListParams};

/// Characters of a container's last output in the status.
const MESSAGE_CHARS_MAX: usize = 400;
/// Kubernetes reports no more while it prepares a container; what fails then is only in Events.
const IN_PREPARATION: [&str; 2] = ["ContainerCreating", "PodInitializing"];

/// Whether Kubernetes only reports that it prepares the Pod, as for each new one.
pub(crate) fn is_in_preparation(reason: &str) -> bool {
    IN_PREPARATION.contains(&reason)
}

/// Returns the reason for which a Pod waits. `None`: its containers run, or nothing is known yet.
pub(crate) fn waiting_reason(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let conditions = status.conditions.iter().flatten();
    let mut unscheduled = conditions.filter(|c| c.type_ == "PodScheduled" && c.status == "False");
    if let Some(condition) = unscheduled.next() {
        return condition.message.clone().or(condition.reason.clone());
    }
    let first = status.init_container_statuses.iter().flatten();
    let then = status.container_statuses.iter().flatten();
    first.chain(then).find_map(why_waiting)
}

/// As [`waiting_reason`], with what Kubernetes reports in an Event while it prepares the Pod, such as about a volume that is
/// not there.
pub(crate) async fn whole_waiting_reason(client: &Client, pod: &Pod) -> Option<String> {
    let reason = waiting_reason(pod)?;
    if !is_in_preparation(&reason) {
        return Some(reason);
    }
    Some(match last_warning(client, pod).await {
        Some(warning) => format!("{reason}: {warning}"),
        None => reason,
    })
}

/// Why a container does not run. Its last output is more useful than the fact that it is restarted.
fn why_waiting(container: &ContainerStatus) -> Option<String> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.clone()?;
    let ended = container.last_state.as_ref();
    let ended = ended.and_then(|state| state.terminated.as_ref());
    // Such as OOMKilled: then its last words are in the middle of something else.
    let cause = ended.and_then(|end| end.reason.as_deref()).filter(|reason| *reason != "Error");
    let said = cause.or(ended.and_then(|end| end.message.as_deref()));
    let said = said.filter(|text| !text.is_empty());
    let Some(text) = said.or(waiting.message.as_deref()) else {
        return Some(reason);
    };
    let length = text.chars().count();
    let end: String = text.chars().skip(length.saturating_sub(MESSAGE_CHARS_MAX)).collect();
    Some(format!("{reason}: {}", end.trim()))
}

/// The last warning of Kubernetes about an object, such as that a quota forbids the Pods of a Job. `None`: there is none, or it
/// cannot be read, which must not keep the operator from its work.
pub(crate) async fn last_warning<K>(client: &Client, object: &K) -> Option<String>
where
    K: kube::Resource,
{
    let metadata = object.meta();
    let events: Api<Event> = Api::namespaced(client.clone(), metadata.namespace.as_ref()?);
    let about = format!("regarding.uid={},type=Warning", metadata.uid.as_ref()?);
    let found = events.list(&ListParams::default().fields(&about)).await;
    let found = found.inspect_err(|error| tracing::debug!(%error, "Events cannot be read"));
    let time = |event: &Event| {
        let of_series = event.series.as_ref().map(|series| series.last_observed_time.0);
        let last = event.deprecated_last_timestamp.as_ref().map(|time| time.0);
        let first = event.event_time.as_ref().map(|time| time.0);
        of_series.max(last).max(first)
    };
    let all = found.ok()?.items.into_iter();
    // A Pod shows itself whether it has a node. This is from before it had one.
    let newest =
        all.filter(|event| event.reason.as_deref() != Some("FailedScheduling")).max_by_key(time)?;
    newest.note
}
