//! Observes the members' StatefulSets and Pods.

use std::collections::BTreeMap;

use futures::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::{Client, ResourceExt};
use metastore_operator_api::{ClientTlsMode, names};
use metastore_operator_core::{
    MemberObservation, MemberPhase, PodObservation, Probe, RestoreProgress, StorageState,
    WaitingReason,
};
use metastore_operator_resources::{
    CONFIG_FILE, Cluster, MemberStart, SeedRestore, config_file, initial_cluster_for_new_member,
};

use super::Children;
use super::calls::tls_mode;
use super::volumes::observe_claim;
use crate::waiting::{detailed_waiting_reason, last_warning, waiting_reason};

/// Annotation on a StatefulSet: when its member was last defragmented.
pub(crate) const DEFRAGMENTED_ANNOTATION: &str = "metastore.io/defragmented-at";

pub(crate) fn member(
    cluster: &Cluster<'_>,
    set: &StatefulSet,
    pods: &BTreeMap<String, Pod>,
    claims: &BTreeMap<String, PersistentVolumeClaim>,
    config_maps: &BTreeMap<String, ConfigMap>,
) -> MemberObservation {
    let name = set.name_any();
    let annotation = |key: &str| set.annotations().get(key).cloned();
    let phase = annotation(names::PHASE_ANNOTATION).map_or(MemberPhase::Running, |text| {
        text.parse().unwrap_or_default()
    });
    let initial_cluster_for_new_member = match phase {
        MemberPhase::Joining => config_maps
            .get(&name)
            .and_then(|map| map.data.as_ref()?.get(CONFIG_FILE))
            .map(|file| initial_cluster_for_new_member(file))
            .unwrap_or_default(),
        _ => Vec::new(),
    };
    let tls_mode = tls_mode(&name, config_maps);

    MemberObservation {
        desired_replicas: set
            .spec
            .as_ref()
            .and_then(|spec| spec.replicas)
            .unwrap_or(1),
        template_hash: annotation(names::TEMPLATE_HASH_ANNOTATION).unwrap_or_default(),
        phase,
        recorded_id: annotation(names::MEMBER_ID_ANNOTATION)
            .and_then(|id| u64::from_str_radix(&id, 16).ok()),
        is_fenced: annotation(names::FENCED_ANNOTATION).is_some_and(|value| value == "true"),
        // A StatefulSet that is owned by an earlier MetaStoreCluster of the same name is about to
        // be garbage-collected.
        is_deleting: set.metadata.deletion_timestamp.is_some()
            || (!set.owner_references().is_empty()
                && !set
                    .owner_references()
                    .iter()
                    .any(|owner| owner.uid == cluster.uid)),
        initial_cluster_for_new_member,
        has_config_drift: false,
        needs_pinning: false,
        lacks_tls: tls_mode == Some(ClientTlsMode::Disabled),
        requires_tls: tls_mode == Some(ClientTlsMode::Required),
        pod_error: None,
        unresolved_host: None,
        template_applied_at: template_applied_at(set),
        defragmented_at: annotation(DEFRAGMENTED_ANNOTATION).and_then(|time| time.parse().ok()),
        pod: pods.get(&names::pod(&name)).map(observe_pod),
        claim: claims.get(&names::claim(&name)).map(observe_claim),
        probe: Probe::Skipped,
        storage: StorageState::Unknown,
        name,
    }
}

/// Gives a member an outdated template hash if it is restoring with an earlier spec of the backup
/// store, or another line. The user has probably corrected that because the restore fails.
pub(crate) fn mark_outdated_restores(
    members: &mut [MemberObservation],
    sets: &[StatefulSet],
    restore: &SeedRestore,
) {
    let store_hash = restore.store_hash();
    for member in members
        .iter_mut()
        .filter(|member| member.phase == MemberPhase::Bootstrapping)
    {
        let set = sets.iter().find(|set| set.name_any() == member.name);
        let hash = set.and_then(|set| set.annotations().get(names::STORE_HASH_ANNOTATION));
        if hash.is_some_and(|hash| *hash != store_hash) {
            member.template_hash = names::RESTORING_HASH_PREFIX.to_owned();
        }
    }
}

/// Whether a member's config is missing or out of date.
pub(crate) fn has_config_drift(
    cluster: &Cluster<'_>,
    member: &MemberObservation,
    config_maps: &BTreeMap<String, ConfigMap>,
    desired_template_hash: &str,
) -> bool {
    let map = config_maps.get(&member.name);
    let Some(current) = map.and_then(|map| map.data.as_ref()?.get(CONFIG_FILE)) else {
        return true;
    };
    // The config of a joining member is checked separately. A member with an outdated Pod template
    // gets its new config when the rolling update restarts it.
    member.phase == MemberPhase::Running
        && member.template_hash == desired_template_hash
        && config_file(cluster, &member.name, &MemberStart::Run) != *current
}

/// When the operator last wrote the StatefulSet with server-side apply. The operator updates
/// annotations with merge patches, which do not change this time.
fn template_applied_at(set: &StatefulSet) -> Option<Timestamp> {
    let mut entries = set.metadata.managed_fields.iter().flatten();
    let apply_entry = entries.find(|entry| {
        entry.manager.as_deref() == Some(names::FIELD_MANAGER)
            && entry.operation.as_deref() == Some("Apply")
    });
    Some(apply_entry?.time.as_ref()?.0)
}

/// Records why members are pending, using warning Events when the Pod is missing or its status
/// gives no cause.
pub(crate) async fn add_waiting_reasons(
    client: &Client,
    children: &Children,
    members: &mut [MemberObservation],
) {
    let updates = members.iter_mut().map(|member| async move {
        let pod = children.pods.get(&names::pod(&member.name));
        let mut sets = children.sets.iter();
        if let (Some(observed), Some(pod)) = (&mut member.pod, pod) {
            observed.waiting_reason = detailed_waiting_reason(client, pod).await;

            // The scheduler reports only that the PVC is unbound.
            if let Some(WaitingReason::Unscheduled(message)) = &mut observed.waiting_reason
                && member
                    .claim
                    .as_ref()
                    .is_some_and(|it| it.capacity_bytes == 0)
                && let Some(claim) = children.claims.get(&names::claim(&member.name))
                && let Some(warning) = last_warning(client, claim).await
            {
                *message = format!("its PVC cannot be provisioned: {warning}");
            }
        } else if member.desired_replicas != 0
            && let Some(set) = sets.find(|set| set.name_any() == member.name)
        {
            member.pod_error = last_warning(client, set).await;
        }
    });
    join_all(updates.collect::<Vec<_>>()).await;
}

/// Extracts what the rules need to know about a Pod.
pub fn observe_pod(pod: &Pod) -> PodObservation {
    let is_true = |kind: &str| {
        let mut conditions = pod
            .status
            .iter()
            .flat_map(|it| it.conditions.iter().flatten());
        conditions.any(|condition| condition.type_ == kind && condition.status == "True")
    };
    // If the containers are ready but the Pod is not, either a readiness gate is unmet, or the node
    // controller has marked the Pod because its node is down.
    let mut gates = pod
        .spec
        .iter()
        .flat_map(|it| it.readiness_gates.iter().flatten());
    let is_marked_not_ready =
        is_true("ContainersReady") && !is_true("Ready") && gates.next().is_none();

    PodObservation {
        is_ready: is_true("Ready"),
        is_marked_not_ready,
        is_terminating: pod.metadata.deletion_timestamp.is_some(),
        image_tag: pod
            .spec
            .as_ref()
            .and_then(|spec| {
                let mut containers = spec.containers.iter();
                containers.find(|container| container.name == names::SERVER_CONTAINER)
            })
            .and_then(|container| image_tag(container.image.as_deref()?))
            .map(ToOwned::to_owned),
        node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
        started_at: first_start_time(pod).or_else(|| pod.creation_timestamp().map(|time| time.0)),
        running_since: running_server(pod).map(|(since, _)| since),
        template_hash: pod
            .annotations()
            .get(names::TEMPLATE_HASH_ANNOTATION)
            .cloned()
            .unwrap_or_default(),
        waiting_reason: waiting_reason(pod),
        restore: restore_progress(pod),
        node_unresponsive_since: node_unresponsive_since(pod),
    }
}

fn restore_progress(pod: &Pod) -> Option<RestoreProgress> {
    let mut containers = pod
        .status
        .as_ref()?
        .init_container_statuses
        .iter()
        .flatten();
    let restore = containers.find(|container| container.name == names::RESTORE_CONTAINER)?;
    let [current, previous] = [&restore.state, &restore.last_state]
        .map(|state| state.as_ref().and_then(|state| state.terminated.as_ref()));

    let Some(success) = current.filter(|it| it.exit_code == 0) else {
        let failure = current.or(previous).filter(|it| it.exit_code != 0);
        let error = failure.and_then(|it| it.message.clone());
        return Some(RestoreProgress::Pending(error.filter(|it| !it.is_empty())));
    };
    let text = success.message.as_deref().unwrap_or_default();
    let (message, record) = text.split_once('\n').unwrap_or((text, ""));
    Some(RestoreProgress::Done {
        message: message.to_owned(),
        lineage: serde_json::from_str(record).ok(),
    })
}

/// When the server container started. `None` if it is not running or has restarted.
fn first_start_time(pod: &Pod) -> Option<Timestamp> {
    let (started_at, restarts) = running_server(pod)?;
    (restarts == 0).then_some(started_at)
}

/// When the server container last started, and how often it has restarted, if it is running.
fn running_server(pod: &Pod) -> Option<(Timestamp, i32)> {
    let mut containers = pod.status.as_ref()?.container_statuses.iter().flatten();
    let server = containers.find(|container| container.name == names::SERVER_CONTAINER)?;
    let running = server.state.as_ref()?.running.as_ref()?;
    Some((running.started_at.as_ref()?.0, server.restart_count))
}

/// Returns the time from which the kubelet counts as unresponsive: the deletion timestamp of a
/// terminating Pod (which may be in the future), or the scheduling time of a Pod that the kubelet
/// has not started. Only the Pod is used, because the operator may lack permission to read Nodes.
fn node_unresponsive_since(pod: &Pod) -> Option<Timestamp> {
    if let Some(deadline) = &pod.metadata.deletion_timestamp {
        return Some(deadline.0);
    }
    pod.spec.as_ref()?.node_name.as_ref()?;
    let status = pod.status.as_ref();
    if status.is_some_and(|status| status.start_time.is_some()) {
        return None;
    }
    let scheduled_at = status
        .into_iter()
        .flat_map(|status| status.conditions.iter().flatten())
        .find(|condition| condition.type_ == "PodScheduled" && condition.status == "True")
        .and_then(|condition| condition.last_transition_time.clone());
    scheduled_at
        .or_else(|| pod.creation_timestamp())
        .map(|time| time.0)
}

/// Returns an image's tag, or `None` if the image is pinned by digest. A colon before the last
/// slash belongs to a port.
pub fn image_tag(image: &str) -> Option<&str> {
    let (_, tag) = image
        .rsplit_once('/')
        .unwrap_or(("", image))
        .1
        .split_once(':')?;
    (!tag.contains('@') && !image.contains('@')).then_some(tag)
}
