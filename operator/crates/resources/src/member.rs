//! A member's StatefulSet, PVC and ConfigMap.

use k8s_openapi::DeepMerge;
use k8s_openapi::api::apps::v1::{
    RollingUpdateStatefulSetStrategy, StatefulSet, StatefulSetSpec, StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{
    Affinity, ConfigMap, ConfigMapVolumeSource, Container, HTTPGetAction, PersistentVolumeClaim,
    PodAffinityTerm, PodSpec, PodTemplateSpec, Probe, TopologySpreadConstraint, Volume,
    VolumeMount, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use metastore_operator_api::{RestoreSource, Spread, TlsMode, names};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::config_file::{
    CONFIG_DIR, CONFIG_FILE, DATA_DIR, MIRROR_PASSWORD_DIR, MIRROR_TLS_DIR, MemberStart,
    PEER_TLS_DIR, QUOTA_KEY, ROOT_PASSWORD_DIR, SERVER_TLS_DIR, VOLUME_DIR, config_file,
    member_config,
};
use crate::context::{Cluster, MEMBER_PLACEHOLDER};
use crate::parts::{
    StringMap, add_metadata, annotate, claim_spec, claim_volume, container_port, empty_dir_volume,
    env_var, http_get, label, label_selector, mount, non_empty, read_only_mount, references,
    secret_volume, string_map, strings, volume,
};
use crate::pod::{PodAccess, container_security, pod_metadata, pod_security, pull_policy};

/// Time for a leadership transfer and a clean shutdown. The server normally exits much sooner.
const TERMINATION_GRACE_SECONDS: i64 = 60;

/// On fewer nodes, one of them hosts a quorum.
pub const MIN_NODES: i32 = 3;

/// The largest affinity weight that Kubernetes accepts.
const MAX_AFFINITY_WEIGHT: i32 = 100;

/// The backup that the first member (the seed) restores.
#[derive(Clone, Debug, PartialEq)]
pub struct SeedRestore {
    /// Location of the backup.
    pub source: RestoreSource,
    /// The amount to add to the restored revision, as with `etcdutl snapshot restore
    /// --bump-revision`. If `None`, the agent derives the revision from the clock.
    pub bump_revision: Option<i64>,
    /// Lower bound for a revision that is derived from the clock.
    pub min_revision: i64,
    /// The ID of the cluster that an in-place restore has stopped.
    pub replaces: Option<u64>,
    /// If set, the source names a cluster's directory. The member restores the newest data in that
    /// directory, or starts empty if there is none.
    pub is_latest_or_empty: bool,
}

impl SeedRestore {
    /// Changes with the settings that can be corrected while a restore fails, which the member's
    /// template hash does not cover.
    pub fn store_hash(&self) -> String {
        let RestoreSource {
            store,
            line,
            artifact,
            ..
        } = &self.source;
        let directory = artifact.as_ref().filter(|_| self.is_latest_or_empty);
        short_hash(&json!([store, line, directory, self.bump_revision]).to_string())
    }
}

/// Builds the StatefulSet of a member.
pub fn stateful_set(
    cluster: &Cluster<'_>,
    member: &str,
    phase: &str,
    replicas: i32,
    restore: Option<&SeedRestore>,
) -> StatefulSet {
    let mut hash = template_hash(cluster);
    if restore.is_some() {
        // A different hash makes the member restart after the restore, so that its Pod no longer
        // has the backup store's PVC and credentials.
        hash.insert_str(0, names::RESTORING_HASH_PREFIX);
    }

    let mut template = member_pod(cluster, member);
    if let Some(restore) = restore {
        add_restore(
            cluster,
            member,
            restore,
            template.spec.get_or_insert_default(),
        );
    }

    let mut metadata = member_metadata(cluster, member);
    annotate(&mut metadata, names::PHASE_ANNOTATION, phase);
    if let Some(restore) = restore {
        annotate(
            &mut metadata,
            names::STORE_HASH_ANNOTATION,
            &restore.store_hash(),
        );
    }

    let selector = string_map([
        (names::CLUSTER_LABEL, cluster.name),
        (names::MEMBER_LABEL, member),
    ]);
    let spec = StatefulSetSpec {
        replicas: Some(replicas),
        service_name: Some(names::peer_service(cluster.name)),
        // With OrderedReady, a Pod that never becomes ready would block the rollout of a corrected
        // template.
        pod_management_policy: Some("Parallel".into()),
        update_strategy: Some(update_strategy(false)),
        revision_history_limit: Some(2),
        selector: label_selector(selector),
        template,
        ..Default::default()
    };

    let mut set = StatefulSet {
        metadata,
        spec: Some(spec),
        status: None,
    };
    set_template_hash(&mut set, &hash);
    set
}

/// Returns the update strategy of a member's StatefulSet. While it is *pinned*, Kubernetes keeps the
/// Pod at its current revision, whatever happens to the template.
///
/// Each member has its own StatefulSet, so `kubectl rollout restart` or `kubectl set image` would
/// otherwise stop all members at once. The operator unpins only the member that it restarts.
pub fn update_strategy(is_pinned: bool) -> StatefulSetUpdateStrategy {
    StatefulSetUpdateStrategy {
        type_: Some("RollingUpdate".into()),
        rolling_update: Some(RollingUpdateStatefulSetStrategy {
            partition: Some(i32::from(is_pinned)),
            max_unavailable: None,
        }),
    }
}

/// With `spread: Required`, keeps a member pending instead of letting it share a node while there
/// are fewer than three nodes. `maxSkew` alone compares only the nodes that exist.
///
/// This is not part of the member template, because it depends on the number of members, and
/// scaling must restart none of them.
pub fn require_three_nodes(cluster: &Cluster<'_>, set: &mut StatefulSet) {
    if cluster.spec.pods.spread != Spread::Required || cluster.spec.replicas < MIN_NODES {
        return;
    }

    let pod = set.spec.as_mut().and_then(|it| it.template.spec.as_mut());
    let constraints = pod.and_then(|pod| pod.topology_spread_constraints.as_mut());
    for constraint in constraints.into_iter().flatten() {
        if constraint.topology_key == "kubernetes.io/hostname"
            && constraint.when_unsatisfiable == "DoNotSchedule"
        {
            constraint.min_domains.get_or_insert(MIN_NODES);
        }
    }
}

/// Sets the template hash of a StatefulSet and of its Pod.
pub fn set_template_hash(set: &mut StatefulSet, hash: &str) {
    let pod = set
        .spec
        .get_or_insert_default()
        .template
        .metadata
        .get_or_insert_default();
    annotate(pod, names::TEMPLATE_HASH_ANNOTATION, hash);
    annotate(&mut set.metadata, names::TEMPLATE_HASH_ANNOTATION, hash);
}

fn member_metadata(cluster: &Cluster<'_>, member: &str) -> ObjectMeta {
    ObjectMeta {
        labels: Some(cluster.member_labels(member)),
        ..cluster.metadata(member)
    }
}

/// Serializes the member template: the Pod template and the config, without the quota and bootstrap
/// settings.
///
/// The template is the same for all members except for the name. The operator records it while all
/// members are healthy, and rolls back to it if a new spec or operator version turns out to be bad.
pub fn member_template(cluster: &Cluster<'_>) -> String {
    let mut config = member_config(cluster, MEMBER_PLACEHOLDER);
    config.remove(QUOTA_KEY);
    json!({"pod": member_pod(cluster, MEMBER_PLACEHOLDER), "config": config}).to_string()
}

/// Hashes the desired template and the storage quota. The hash is the same for all members.
pub fn template_hash(cluster: &Cluster<'_>) -> String {
    let template = member_template(cluster);
    short_hash(&format!("{template}\n{}", cluster.quota_bytes()))
}

fn short_hash(text: &str) -> String {
    let digest = Sha256::digest(text.as_bytes());
    let digits = digest.iter().take(8).map(|byte| format!("{byte:02x}"));
    digits.collect()
}

fn member_pod(cluster: &Cluster<'_>, member: &str) -> PodTemplateSpec {
    let last_good = cluster.good_template_part("pod", member);
    last_good.unwrap_or_else(|| pod_template_from_spec(cluster, member))
}

fn pod_template_from_spec(cluster: &Cluster<'_>, member: &str) -> PodTemplateSpec {
    let pods = &cluster.spec.pods;
    let mut own_labels = cluster.member_labels(member);
    own_labels.insert(names::SERVING_LABEL.to_owned(), "true".to_owned());

    let mut template = PodTemplateSpec {
        metadata: Some(pod_metadata(
            &pods.labels,
            own_labels.clone(),
            &pods.annotations,
        )),
        spec: Some(pod_spec(cluster, member)),
    };
    if let Some(overlay) = &pods.overlay {
        template.merge_from(overlay.clone());
        // An overlay cannot change the labels by which the operator finds Pods.
        template
            .metadata
            .get_or_insert_default()
            .labels
            .get_or_insert_default()
            .extend(own_labels);
    }
    template
}

/// The mounts that the server and the restore container share.
fn base_mounts() -> Vec<VolumeMount> {
    vec![
        mount("data", VOLUME_DIR),
        read_only_mount("config", CONFIG_DIR),
        mount("tmp", "/tmp"),
    ]
}

fn pod_spec(cluster: &Cluster<'_>, member: &str) -> PodSpec {
    let spec = cluster.spec;
    let config = ConfigMapVolumeSource {
        name: member.to_owned(),
        ..Default::default()
    };
    let mut volumes = vec![
        claim_volume("data", names::claim(member)),
        Volume {
            config_map: Some(config),
            ..volume("config")
        },
        empty_dir_volume("tmp"),
    ];
    let mut mounts = base_mounts();

    let secrets = cluster.tls_secrets();
    for (is_encrypted, name, secret, dir) in [
        (
            spec.tls.client.mode().is_encrypted(),
            "server-tls",
            secrets.server,
            SERVER_TLS_DIR,
        ),
        (
            spec.tls.peer.mode.is_encrypted(),
            "peer-tls",
            secrets.peer,
            PEER_TLS_DIR,
        ),
    ] {
        if is_encrypted {
            volumes.push(secret_volume(name, &secret, false));
            mounts.push(read_only_mount(name, dir));
        }
    }

    if let Some(mirror) = &spec.bootstrap.mirror {
        let tls = mirror
            .tls_secret_ref
            .as_ref()
            .map(|secret| secret.name.clone());
        let root = spec.auth.is_enabled().then(|| cluster.root_secret());
        for (name, secret, dir) in [
            ("mirror-tls", tls, MIRROR_TLS_DIR),
            ("mirror-root", root, MIRROR_PASSWORD_DIR),
        ] {
            let Some(secret) = secret else { continue };
            // The Secret is optional: it is unused after the cutover and may be deleted along with
            // the old cluster.
            volumes.push(secret_volume(name, &secret, true));
            mounts.push(read_only_mount(name, dir));
        }
    }

    let pods = &spec.pods;
    let mut pod = PodSpec {
        service_account_name: Some(cluster.service_account().to_owned()),
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        termination_grace_period_seconds: Some(TERMINATION_GRACE_SECONDS),
        security_context: Some(pod_security(cluster.platform)),
        containers: vec![server_container(cluster, mounts)],
        volumes: Some(volumes),
        image_pull_secrets: non_empty(&references(&spec.image.pull_secrets)),
        affinity: pods.affinity.clone(),
        priority_class_name: non_empty(&pods.priority_class_name),
        node_selector: non_empty(&pods.node_selector),
        tolerations: non_empty(&pods.tolerations),
        ..Default::default()
    };
    add_spread_rules(cluster, &mut pod);
    pod
}

fn server_container(cluster: &Cluster<'_>, mounts: Vec<VolumeMount>) -> Container {
    let spec = cluster.spec;
    let environment = spec.config.extra_environment.iter();
    let probe = |path: &str, period_seconds: i32, failures: i32| Probe {
        http_get: Some(HTTPGetAction {
            scheme: Some("HTTP".into()),
            ..http_get(path, names::METRICS_PORT)
        }),
        period_seconds: Some(period_seconds),
        timeout_seconds: Some(5),
        failure_threshold: Some(failures),
        ..Default::default()
    };

    Container {
        name: names::SERVER_CONTAINER.into(),
        image: Some(cluster.server_image()),
        image_pull_policy: Some(pull_policy(spec.image.pull_policy).into()),
        command: strings(["metastore"]),
        args: Some(vec![format!("--config-file={CONFIG_DIR}/{CONFIG_FILE}")]),
        env: Some(
            environment
                .map(|(name, value)| env_var(name, value))
                .collect(),
        ),
        ports: Some(vec![
            container_port("client", names::CLIENT_PORT),
            container_port("peer", names::PEER_PORT),
            container_port("metrics", names::METRICS_PORT),
        ]),
        // Replaying a large WAL or installing a snapshot can be slow, so allow 12 hours.
        startup_probe: Some(probe("/livez", 2, 21_600)),
        liveness_probe: Some(probe("/livez", 10, 6)),
        // Ready means that the member can serve linearizable reads.
        readiness_probe: Some(probe("/readyz", 5, 2)),
        security_context: Some(container_security()),
        // Puts the reason for a crash into the Pod status, which the operator copies to the cluster
        // status.
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        volume_mounts: Some(mounts),
        resources: non_empty(&spec.pods.resources),
        ..Default::default()
    }
}

fn add_spread_rules(cluster: &Cluster<'_>, pod: &mut PodSpec) {
    let pods = &cluster.spec.pods;
    match pods.spread {
        Spread::Off => {}
        // Avoid soft topology spread constraints: the scheduler ignores all of them if a node lacks
        // one of the labels (kubernetes #102136), and nodes outside clouds rarely have a
        // zone.
        Spread::Preferred => add_anti_affinity(cluster, pod.affinity.get_or_insert_default()),
        Spread::Required => {
            let constraint = |key: &String| TopologySpreadConstraint {
                max_skew: 1,
                topology_key: key.clone(),
                when_unsatisfiable: "DoNotSchedule".into(),
                label_selector: Some(label_selector(cluster.selector())),
                ..Default::default()
            };
            let keys = &pods.topology_keys;
            pod.topology_spread_constraints = Some(keys.iter().map(constraint).collect());
        }
    }
}

/// Adds one preferred anti-affinity term per topology key. The penalties add up, so another zone
/// beats another node in the same zone, which beats the same node. Preferences from the spec are
/// kept.
fn add_anti_affinity(cluster: &Cluster<'_>, affinity: &mut Affinity) {
    let selector = label_selector(cluster.selector());
    let term = |key: &String| WeightedPodAffinityTerm {
        weight: MAX_AFFINITY_WEIGHT,
        pod_affinity_term: PodAffinityTerm {
            label_selector: Some(selector.clone()),
            topology_key: key.clone(),
            ..PodAffinityTerm::default()
        },
    };
    let terms = cluster.spec.pods.topology_keys.iter().map(term);
    affinity
        .pod_anti_affinity
        .get_or_insert_default()
        .preferred_during_scheduling_ignored_during_execution
        .get_or_insert_default()
        .extend(terms);
}

/// Adds an init container that restores a backup into the first member's volume. It does nothing if
/// the volume has data, so restarts are safe. The container gets the same resources and scratch
/// volume as the Job that verifies backups. It needs the scratch volume because the member's volume
/// may be too small for both the downloaded snapshot and the restored data.
fn add_restore(cluster: &Cluster<'_>, member: &str, restore: &SeedRestore, pod: &mut PodSpec) {
    let job_settings = cluster.job_pod_settings();
    let mut access = PodAccess::for_source(&job_settings, cluster.platform, &restore.source);
    for (key, value) in [
        ("dataDirectory", json!(DATA_DIR)),
        ("name", json!(member)),
        ("peerUrl", json!(cluster.peer_url(member))),
        ("configFile", json!(format!("{CONFIG_DIR}/{CONFIG_FILE}"))),
        ("bumpRevision", json!(restore.bump_revision)),
        ("minRevision", json!(restore.min_revision)),
        (
            "replaces",
            json!(restore.replaces.map(|id| format!("{id:x}"))),
        ),
        (
            "ownBackups",
            json!(format!("{}/{}", cluster.namespace, cluster.name)),
        ),
        ("disableAuth", json!(!cluster.spec.auth.is_enabled())),
    ] {
        access.settings[key] = value;
    }
    if restore.is_latest_or_empty {
        access.settings["latestOrEmpty"] = json!(true);
    }
    // Even a restore of a backup reads how far the archive reaches, to record what it replaces.
    if restore.source.history.is_none() {
        access.add_archives(&restore.source);
    }
    access.add_settings_variable();

    let PodAccess {
        mut env_vars,
        env_from,
        mut mounts,
        volumes,
        ..
    } = access;
    if cluster.spec.auth.is_enabled() {
        env_vars.push(cluster.root_password_variable());
    }
    mounts.extend(base_mounts());

    let container = Container {
        name: names::RESTORE_CONTAINER.into(),
        image: Some(cluster.platform.operator_image.clone()),
        image_pull_policy: Some(pull_policy(cluster.spec.image.pull_policy).into()),
        command: strings(["metastore-operator"]),
        args: strings(["agent", "restore"]),
        env: Some(env_vars),
        env_from: Some(env_from),
        security_context: Some(container_security()),
        volume_mounts: Some(mounts),
        // A ResourceQuota rejects a Pod if any of its containers has no requests or limits.
        resources: job_settings.resources,
        ..Default::default()
    };

    // The user's init containers run first, since they may prepare the volume.
    pod.init_containers.get_or_insert_default().push(container);
    pod.volumes.get_or_insert_default().extend(volumes);
}

/// Mounts the root password Secret into a StatefulSet's server container.
pub fn mount_root_password(cluster: &Cluster<'_>, set: &mut StatefulSet) {
    let pod = set
        .spec
        .get_or_insert_default()
        .template
        .spec
        .get_or_insert_default();
    let name = "root-password";
    pod.volumes
        .get_or_insert_default()
        .push(secret_volume(name, &cluster.root_secret(), false));
    for server in pod
        .containers
        .iter_mut()
        .filter(|container| container.name == names::SERVER_CONTAINER)
    {
        server
            .volume_mounts
            .get_or_insert_default()
            .push(read_only_mount(name, ROOT_PASSWORD_DIR));
    }
}

/// Builds a member's PVC. It has no owner reference, so it is only ever deleted deliberately.
pub fn claim(cluster: &Cluster<'_>, member: &str) -> PersistentVolumeClaim {
    let storage = &cluster.spec.storage;
    let mut metadata = custom_claim_metadata(cluster, member);
    if cluster.spec.tls.peer.mode == TlsMode::Required {
        annotate(&mut metadata, names::PEER_TLS_ANNOTATION, "true");
    }
    if storage.storage_class_name.is_none() {
        annotate(&mut metadata, names::DEFAULT_CLASS_ANNOTATION, "true");
    }
    let spec = claim_spec(&storage.size, storage.storage_class_name.clone());
    PersistentVolumeClaim {
        metadata,
        spec: Some(spec),
        status: None,
    }
}

/// A PVC's metadata with the labels and annotations of `spec.storage`, a record of them, and the
/// cluster's access settings.
fn custom_claim_metadata(cluster: &Cluster<'_>, member: &str) -> ObjectMeta {
    let storage = &cluster.spec.storage;
    let mut metadata = cluster.retained_metadata(&names::claim(member));
    add_metadata(&mut metadata, &storage.labels, &storage.annotations);
    label(&mut metadata, names::MEMBER_LABEL, member);
    if let Some(access) = cluster.spec.access() {
        let text = json!(access).to_string();
        annotate(&mut metadata, names::ACCESS_ANNOTATION, &text);
    }

    let mut custom = ObjectMeta::default();
    add_metadata(&mut custom, &storage.labels, &storage.annotations);
    if custom != ObjectMeta::default() {
        annotate(
            &mut metadata,
            names::CUSTOM_METADATA_ANNOTATION,
            &json!(custom).to_string(),
        );
    }
    metadata
}

/// Returns the merge patch that updates the labels and annotations of a PVC, or `None` if they are
/// up to date. It removes only those that an earlier spec has set, and restores the labels by which
/// the operator finds the PVC.
pub fn claim_metadata_patch(
    cluster: &Cluster<'_>,
    member: &str,
    live: &ObjectMeta,
) -> Option<Value> {
    let annotation =
        |metadata: &ObjectMeta, key: &str| metadata.annotations.as_ref()?.get(key).cloned();
    let record = |metadata: &ObjectMeta| annotation(metadata, names::CUSTOM_METADATA_ANNOTATION);
    let access = |metadata: &ObjectMeta| annotation(metadata, names::ACCESS_ANNOTATION);
    let desired = custom_claim_metadata(cluster, member);
    let has_label = |key: &str| {
        let value = |metadata: &ObjectMeta| metadata.labels.as_ref()?.get(key).cloned();
        value(live) == value(&desired)
    };
    let keys = [
        names::MANAGED_BY_LABEL,
        names::CLUSTER_LABEL,
        names::MEMBER_LABEL,
    ];
    if record(live) == record(&desired)
        && access(live) == access(&desired)
        && keys.into_iter().all(has_label)
    {
        return None;
    }

    let previous = record(live).and_then(|text| serde_json::from_str::<ObjectMeta>(&text).ok());
    let mut previous = previous.unwrap_or_default();
    annotate(&mut previous, names::CUSTOM_METADATA_ANNOTATION, "");
    let changes = |previous: Option<StringMap>, desired: Option<StringMap>| {
        let removed = previous
            .into_iter()
            .flatten()
            .map(|(key, _)| (key, Value::Null));
        let set = desired
            .into_iter()
            .flatten()
            .map(|(key, value)| (key, Value::from(value)));
        removed.chain(set).collect::<Value>()
    };

    let labels = changes(previous.labels, desired.labels);
    let annotations = changes(previous.annotations, desired.annotations);
    Some(json!({"metadata": {"labels": labels, "annotations": annotations}}))
}

/// Builds the ConfigMap with a member's config file. It is mounted as a directory, so updates reach
/// a running Pod, and a restarted container sees the current bootstrap settings.
pub fn config_map(cluster: &Cluster<'_>, member: &str, start: &MemberStart) -> ConfigMap {
    ConfigMap {
        metadata: member_metadata(cluster, member),
        data: Some(string_map([(
            CONFIG_FILE,
            &config_file(cluster, member, start),
        )])),
        ..Default::default()
    }
}
