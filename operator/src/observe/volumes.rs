//! Observes the members' PVCs.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};
use metastore_operator_api::{names, quantity_units};
use metastore_operator_core::{ClaimObservation, MemberObservation, NodeObservation};

use crate::random::{ALPHABET, NAME_SUFFIX_LENGTH};

/// Label on PVCs whose member has left the cluster.
pub(crate) const RETIRED_LABEL: &str = "metastore.io/retired";

pub(crate) fn is_retired(claim: &PersistentVolumeClaim) -> bool {
    claim.labels().contains_key(RETIRED_LABEL)
}

/// Whether a PVC with a cluster's labels is a copy of a member's PVC under another name, or holds
/// the data of a cluster with another ID.
pub(crate) fn is_foreign_claim(claim: &PersistentVolumeClaim, cluster_id: Option<u64>) -> bool {
    let member = claim.labels().get(names::MEMBER_LABEL);
    let is_copy = member.is_some_and(|member| claim.name_any() != names::claim(member));
    let recorded_id = observe_claim(claim).cluster_id;

    is_copy || recorded_id.is_some_and(|id| Some(id) != cluster_id)
}

pub(crate) fn observe_claim(claim: &PersistentVolumeClaim) -> ClaimObservation {
    let requested = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    let capacity = claim
        .status
        .as_ref()
        .and_then(|status| status.capacity.as_ref()?.get("storage"));
    let phase = claim
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());

    ClaimObservation {
        requested_bytes: requested.and_then(|q| quantity_units(&q.0)).unwrap_or(0),
        capacity_bytes: capacity.and_then(|q| quantity_units(&q.0)).unwrap_or(0),
        waiting_reason: claim
            .status
            .as_ref()
            .and_then(|status| status.conditions.as_ref())
            .and_then(|all| all.iter().find(|c| c.status == "True")?.message.clone())
            .filter(|message| !message.is_empty()),
        storage_class: claim
            .spec
            .as_ref()
            .and_then(|spec| spec.storage_class_name.clone()),
        has_default_class: claim
            .annotations()
            .contains_key(names::DEFAULT_CLASS_ANNOTATION),
        cluster_id: (claim.annotations().get(names::CLUSTER_ID_ANNOTATION))
            .and_then(|id| u64::from_str_radix(id, 16).ok()),
        requires_peer_tls: claim.annotations().contains_key(names::PEER_TLS_ANNOTATION),
        access: (claim.annotations().get(names::ACCESS_ANNOTATION))
            .and_then(|text| serde_json::from_str(text).ok()),
        node_affinity: None,
        is_lost: phase == Some("Lost"),
        is_deleting: claim.metadata.deletion_timestamp.is_some(),
    }
}

/// Reads the PV's node affinity for each member whose Pod is unscheduled or on a cordoned node. In
/// a single-member cluster, the affinity is always read: it determines whether the member needs a
/// PodDisruptionBudget, which must exist before a drain begins.
pub(crate) async fn read_node_affinity(
    client: &Client,
    replicas: i32,
    nodes: &[NodeObservation],
    claims: &BTreeMap<String, PersistentVolumeClaim>,
    members: &mut [MemberObservation],
) -> kube::Result<()> {
    // An operator without permission to read nodes cannot read PersistentVolumes either.
    if nodes.is_empty() {
        return Ok(());
    }

    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    for member in members {
        let Some(claim) = &mut member.claim else {
            continue;
        };
        let must_move = member.pod.as_ref().is_some_and(|pod| {
            !nodes
                .iter()
                .any(|node| Some(&node.name) == pod.node.as_ref() && !node.is_cordoned)
        });
        if !must_move && replicas > 1 {
            continue;
        }

        let spec = claims
            .get(&names::claim(&member.name))
            .and_then(|object| object.spec.as_ref());
        let Some(name) = spec.and_then(|spec| spec.volume_name.as_ref()) else {
            continue;
        };
        claim.node_affinity = match volumes.get(name).await {
            Ok(volume) => volume.spec.and_then(|spec| spec.node_affinity?.required),
            // A custom ClusterRole may not allow reading PVs. Keep managing the members anyway.
            Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) => None,
            Err(error) => return Err(error),
        };
    }
    Ok(())
}

/// Adds the members' PVCs that a list by label has missed. A Pod mounts its PVC by name, so a PVC
/// that has lost its labels still holds the member's data.
pub(crate) async fn add_unlabelled_claims(
    client: &Client,
    namespace: &str,
    sets: &[StatefulSet],
    claims: &mut BTreeMap<String, PersistentVolumeClaim>,
) -> kube::Result<()> {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
    for set in sets {
        let name = names::claim(&set.name_any());
        if claims.contains_key(&name) {
            continue;
        }

        // The operator's role may list PVCs, but not get them.
        let params = ListParams::default().fields(&format!("metadata.name={name}"));
        let mut found = api.list(&params).await?.into_iter();
        claims.extend(found.find(|it| it.name_any() == name).map(|it| (name, it)));
    }
    Ok(())
}

/// Infers member names from PVCs that have lost their labels. This prevents bootstrapping an empty
/// cluster while the old data still exists.
pub(crate) async fn unlabelled_members(
    client: &Client,
    namespace: &str,
    cluster: &str,
) -> kube::Result<Vec<String>> {
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
    let claims = claims.list(&ListParams::default()).await?;
    let is_unlabelled =
        |claim: &&PersistentVolumeClaim| !claim.labels().contains_key(names::CLUSTER_LABEL);
    let claims = claims.iter().filter(is_unlabelled);
    let members = claims.filter_map(|claim| {
        let name = claim.name_any();
        let suffix = name.strip_prefix(cluster)?.strip_prefix('-')?;
        let suffix = suffix.strip_suffix("-data")?;
        let is_generated =
            suffix.len() == NAME_SUFFIX_LENGTH && suffix.bytes().all(|b| ALPHABET.contains(&b));
        is_generated.then(|| format!("{cluster}-{suffix}"))
    });
    Ok(members.collect())
}
