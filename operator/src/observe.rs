//! Observes a cluster. Only Kubernetes API errors are failures; an unresponsive member is simply
//! recorded as such.

mod backups;
mod calls;
mod dns;
mod history;
mod members;
mod objects;
mod revisions;
mod secrets;
mod stores;
mod tasks;
mod volumes;

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ListParams, ObjectList};
use kube::{Client, ResourceExt};
use metastore_operator_api::{BackupStore, ClusterSpec, MetaStoreCluster, names};
use metastore_operator_core::{
    MAX_PASSWORD_BYTES, MemberObservation, NodeObservation, Observation, PersistedState,
    SpecContext,
};
use metastore_operator_resources::{
    Cluster, SeedRestore, claim_metadata_patch, member_template, template_hash,
};

pub use self::backups::summarize as summarize_backups;
pub(crate) use self::members::DEFRAGMENTED_ANNOTATION;
pub use self::members::{image_tag, observe_pod};
pub(crate) use self::objects::{desired_objects, obsolete_display_name, obsolete_objects};
pub(crate) use self::secrets::{Passwords, missing_passwords};
pub(crate) use self::tasks::{safety_backup_name, test_restore_job_name, undo_job_name};
pub(crate) use self::volumes::{RETIRED_LABEL, is_foreign_claim};
use crate::context::Context;
use crate::kubernetes::child_selector;
use crate::member_client::MemberClient;
use crate::random::{NAME_SUFFIX_LENGTH, random_string};
use crate::session::Session;
use crate::{certificates, persisted_state};

/// Finalizer that lets the operator delete a cluster's data when the cluster is deleted.
pub(crate) const FINALIZER: &str = "metastore.io/delete-data";

/// The observed state of a cluster, with the clients and credentials needed to act on it.
pub(crate) struct ClusterView {
    pub(crate) observation: Observation,
    /// A client for each member that has an IP address, by member name. The clients carry a token
    /// if auth is enabled.
    pub(crate) clients: BTreeMap<String, MemberClient>,
    /// What the next cached pass can reuse.
    pub(crate) session: Session,
    pub(crate) passwords: Passwords,
    /// StatefulSets without an owner reference, which would not be garbage-collected with the
    /// cluster.
    pub(crate) orphaned_stateful_sets: Vec<String>,
    /// The Pods that the client Service does not select.
    pub(crate) pods_out_of_service: Vec<String>,
    /// The backup from which the first member restores its data.
    pub(crate) restore: Option<SeedRestore>,
    /// The backup store of `spec.history`, if both exist.
    pub(crate) history_store: Option<BackupStore>,
    /// The PVCs whose labels or annotations are outdated, with their merge patches.
    pub(crate) claim_patches: Vec<(String, serde_json::Value)>,
}

/// A cluster's child objects. They are read first, because the
/// [`metastore_operator_core::EffectiveSpec`] (the spec that the operator actually applies) depends
/// on them.
pub(crate) struct Children {
    sets: Vec<StatefulSet>,
    pods: BTreeMap<String, Pod>,
    claims: BTreeMap<String, PersistentVolumeClaim>,
    maps: BTreeMap<String, ConfigMap>,
    persisted: Option<PersistedState>,
    /// Members whose PVCs have lost their labels. Only populated if the identity ConfigMap is
    /// missing.
    unlabelled_members: Vec<String>,
}

impl Children {
    pub(crate) async fn read(
        client: &Client,
        namespace: &str,
        cluster: &str,
    ) -> anyhow::Result<Self> {
        let selector = ListParams::default().labels(&child_selector(cluster));
        let sets: Api<StatefulSet> = Api::namespaced(client.clone(), namespace);
        let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
        let maps: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);

        // List StatefulSets before fetching the member list, so that a new member is not mistaken
        // for a removed one.
        let sets = sets.list(&selector).await?.items;
        let name = names::identity(cluster);
        let (pods, claims, config_maps, persisted) = tokio::try_join!(
            pods.list(&selector),
            claims.list(&selector),
            maps.list(&selector),
            maps.get_opt(&name),
        )?;

        let mut claims = by_name(claims);
        volumes::add_unlabelled_claims(client, namespace, &sets, &mut claims).await?;

        let unlabelled_members = match persisted {
            None => volumes::unlabelled_members(client, namespace, cluster).await?,
            Some(_) => Vec::new(),
        };

        Ok(Self {
            unlabelled_members,
            sets,
            pods: by_name(pods),
            claims,
            maps: by_name(config_maps),
            persisted: persisted
                .as_ref()
                .map(persisted_state::read)
                .transpose()?
                .map(normalize_good_spec),
        })
    }

    /// The state on which the effective spec depends.
    pub(crate) fn spec_context(&self) -> SpecContext {
        let is_used = |object: &&PersistentVolumeClaim| {
            let member = object.labels().get(names::MEMBER_LABEL);
            let has_stateful_set = self.sets.iter().any(|set| Some(&set.name_any()) == member);
            !volumes::is_retired(object)
                && (has_stateful_set || object.metadata.deletion_timestamp.is_none())
        };
        let tags = self
            .pods
            .values()
            .filter_map(|object| members::observe_pod(object).image_tag);
        SpecContext {
            persisted: self.persisted.clone(),
            claims: self
                .claims
                .values()
                .filter(is_used)
                .map(volumes::observe_claim)
                .collect(),
            image_tags: tags.collect(),
        }
    }
}

fn by_name<K: ResourceExt + Clone>(list: ObjectList<K>) -> BTreeMap<String, K> {
    let objects = list.items.into_iter();
    objects.map(|object| (object.name_any(), object)).collect()
}

/// Completes the observation by probing the members and reading all other related objects.
pub(crate) async fn observe(
    context: &Context,
    object: &MetaStoreCluster,
    cluster: &Cluster<'_>,
    children: &Children,
    now: Timestamp,
) -> kube::Result<ClusterView> {
    let client = &context.client;
    let Children {
        sets,
        pods,
        claims,
        maps: config_maps,
        persisted,
        unlabelled_members,
    } = children;
    let serialized_template = member_template(cluster);
    let desired_template_hash = template_hash(cluster);
    let (mut members, nodes) =
        observe_members(context, cluster, children, &desired_template_hash).await?;
    let orphan_claims = orphan_claims(claims, &members);

    let tls = certificates::client_files(client, cluster).await?;
    let certificates = certificates::observe(client, cluster, now).await?;
    let mut clients =
        calls::member_clients(context, cluster, &members, pods, config_maps, tls.as_ref());
    let passwords = Passwords::read(context, cluster).await?;
    let (is_auth_enabled, login) =
        calls::resume_or_log_in(context, cluster, &passwords, &mut clients).await;
    calls::probe(&mut members, &clients).await;
    dns::add_unresolved_hosts(cluster, &mut members, &clients).await;
    let (list, alarms) = calls::list_members_and_alarms(&members, &clients).await;
    let mirror = calls::mirror_status(cluster, &members, &clients).await;
    let tasks = tasks::observe(context, cluster, persisted.as_ref()).await?;
    let bootstrap_restore = backups::seed_restore(context, cluster).await?;

    let mut observation = Observation {
        cluster: cluster.name.to_owned(),
        namespace: cluster.namespace.to_owned(),
        uid: cluster.uid.to_owned(),
        generation: object.metadata.generation.unwrap_or(0),
        is_deleting: object.metadata.deletion_timestamp.is_some(),
        has_finalizer: object.finalizers().iter().any(|name| name == FINALIZER),
        // The garbage collector removes the owner references, and then its finalizer. The object was
        // read before the StatefulSets, so one of the two signs is always visible.
        is_orphaning_members: object.finalizers().iter().any(|name| name == "orphan")
            || !orphaned_stateful_sets(sets).is_empty(),
        is_paused_by_annotation: object
            .annotations()
            .get(names::PAUSED_ANNOTATION)
            .is_some_and(|value| value == "true"),
        restore: tasks::observe_restore(context, cluster, persisted.as_ref(), &tasks).await?,
        persisted: persisted.clone(),
        certificates,
        nodes,
        are_nodes_hidden: context.nodes.are_hidden,
        orphan_claims,
        unlabelled_members: unlabelled_members.clone(),
        member_list: list,
        alarms,
        is_not_a_mirror: mirror == Some(None),
        mirror: mirror.flatten(),
        is_auth_enabled,
        login,
        root_secret_version: passwords.root_secret_version.clone(),
        has_root_password: passwords.desired_root.is_some(),
        is_root_password_too_long: (passwords.desired_root.as_ref())
            .is_some_and(|password| password.len() > MAX_PASSWORD_BYTES),
        has_cert_manager: context.capabilities().cert_manager,
        bootstrap_artifact: bootstrap_restore.as_ref().map(|restore| {
            let artifact = restore
                .as_ref()
                .map(|restore| restore.source.display_name());
            artifact.map_err(Clone::clone)
        }),

        serialized_template,
        desired_template_hash,
        serialized_spec: serialized_spec(cluster)?,
        desired_storage_bytes: cluster.spec.storage.size.units().unwrap_or(0),
        quota_bytes: cluster.quota_bytes(),
        next_member_name: format!("{}-{}", cluster.name, random_string(NAME_SUFFIX_LENGTH)),
        previous_status: object.status.clone().unwrap_or_default(),
        tasks,
        backups: backups::observe(context, cluster, persisted.as_ref(), now).await?,
        history: history::observe(client, cluster, pods).await?,
        members,
        ..Observation::default()
    };

    observation.stores = stores::observe(context, cluster, &observation).await?;

    let in_place = persisted.as_ref().and_then(in_place_restore);
    let restore = in_place.or(bootstrap_restore.and_then(Result::ok));
    if let Some(restore) = &restore {
        members::mark_outdated_restores(&mut observation.members, sets, restore);
    }

    let mut view = ClusterView {
        pods_out_of_service: pods
            .iter()
            .filter(|(_, pod)| !pod.labels().contains_key(names::SERVING_LABEL))
            .map(|(name, _)| name.clone())
            .collect(),
        claim_patches: claim_patches(cluster, claims, &observation.members),
        session: Session::new(&observation, &clients, &passwords),
        observation,
        passwords,
        clients,
        orphaned_stateful_sets: orphaned_stateful_sets(sets),
        history_store: cluster.history_store.cloned(),
        restore,
    };
    add_stale_objects(context, cluster, &mut view).await?;
    Ok(view)
}

/// Returns the members as Kubernetes sees them, sorted by name, and the nodes.
async fn observe_members(
    context: &Context,
    cluster: &Cluster<'_>,
    children: &Children,
    desired_template_hash: &str,
) -> kube::Result<(Vec<MemberObservation>, Vec<NodeObservation>)> {
    let client = &context.client;
    let Children {
        sets,
        pods,
        claims,
        maps: config_maps,
        ..
    } = children;
    let observe_member = |set: &StatefulSet| {
        let mut member = members::member(cluster, set, pods, claims, config_maps);
        let pod = pods.get(&names::pod(&member.name));
        revisions::add_revisions(&mut member, set, pod, desired_template_hash);
        member
    };
    let mut members: Vec<_> = sets.iter().map(observe_member).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members::add_waiting_reasons(client, children, &mut members).await;

    let nodes = context.nodes.observe();
    volumes::read_node_affinity(client, cluster.spec.replicas, &nodes, claims, &mut members)
        .await?;

    for member in &mut members {
        member.has_config_drift =
            members::has_config_drift(cluster, member, config_maps, desired_template_hash);
    }
    Ok((members, nodes))
}

/// Records in the observation which objects are outdated or missing, and which names conflict.
async fn add_stale_objects(
    context: &Context,
    cluster: &Cluster<'_>,
    view: &mut ClusterView,
) -> kube::Result<()> {
    let objects::ObjectDrift {
        mut stale,
        missing,
        foreign,
    } = objects::drift(context, cluster, &view.observation, &view.passwords).await?;
    let orphans = view.orphaned_stateful_sets.iter();
    stale.extend(orphans.map(|name| format!("StatefulSet/{name} (orphaned)")));
    stale.extend(
        view.claim_patches
            .iter()
            .map(|(name, _)| format!("PersistentVolumeClaim/{name}")),
    );

    view.observation.stale_objects = stale;
    view.observation.missing_objects = missing;
    view.observation.name_conflicts = foreign;
    Ok(())
}

/// StatefulSets lose their owner reference when the MetaStoreCluster is deleted with
/// `--cascade=orphan`.
fn orphaned_stateful_sets(sets: &[StatefulSet]) -> Vec<String> {
    let orphans = sets.iter().filter(|set| set.owner_references().is_empty());
    orphans.map(ResourceExt::name_any).collect()
}

/// Returns the names of members that have a PVC that is not retired, but no StatefulSet.
fn orphan_claims(
    claims: &BTreeMap<String, PersistentVolumeClaim>,
    members: &[MemberObservation],
) -> Vec<String> {
    claims
        .values()
        .filter(|claim| claim.metadata.deletion_timestamp.is_none())
        .filter(|claim| !volumes::is_retired(claim))
        .filter_map(|claim| {
            // A copy of a member's PVC has the same labels, but another name.
            let member = claim.labels().get(names::MEMBER_LABEL)?;
            (claim.name_any() == names::claim(member)).then(|| member.clone())
        })
        .filter(|name| !members.iter().any(|member| &member.name == name))
        .collect()
}

/// Returns the name of each PVC whose metadata is outdated, and the patch that updates it.
fn claim_patches(
    cluster: &Cluster<'_>,
    claims: &BTreeMap<String, PersistentVolumeClaim>,
    members: &[MemberObservation],
) -> Vec<(String, serde_json::Value)> {
    let claim_patch = |member: &MemberObservation| {
        let claim = claims.get(&names::claim(&member.name))?;
        Some((
            claim.name_any(),
            claim_metadata_patch(cluster, &member.name, &claim.metadata)?,
        ))
    };
    members.iter().filter_map(claim_patch).collect()
}

fn in_place_restore(persisted: &PersistedState) -> Option<SeedRestore> {
    let record = persisted.restore.as_ref()?;
    Some(SeedRestore {
        source: record.source.clone(),
        bump_revision: None,
        replaces: Some(record.cluster_id),
        min_revision: record.min_revision,
        is_latest_or_empty: false,
    })
}

/// Serializes the spec with its version resolved, so that a newer operator knows which version the
/// members ran.
fn serialized_spec(cluster: &Cluster<'_>) -> kube::Result<String> {
    let version = Some(cluster.server_version().to_owned());
    let spec = ClusterSpec {
        version,
        ..cluster.spec.clone()
    };
    serde_json::to_string(&spec).map_err(kube::Error::SerdeError)
}

/// Re-serializes the last known good spec, so that it can be compared as text with the current
/// spec. An older operator may have written it with fewer fields.
fn normalize_good_spec(mut persisted: PersistedState) -> PersistedState {
    let rewrite = |text: String| {
        let spec: ClusterSpec = serde_json::from_str(&text).ok()?;
        serde_json::to_string(&spec).ok()
    };
    persisted.good_spec = persisted.good_spec.and_then(rewrite);
    persisted
}
