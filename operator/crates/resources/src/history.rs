//! Objects for point-in-time recovery: the archiver Deployment, and the Jobs for test restores and
//! undos.

use k8s_openapi::api::apps::v1::{
    Deployment, DeploymentSpec, DeploymentStrategy, RollingUpdateDeployment,
};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{
    Affinity, Container, PodAffinityTerm, PodAntiAffinity, PodSpec, Probe, Toleration,
};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use k8s_openapi::jiff::SignedDuration;
use metastore_operator_api::{BackupStore, DurationText, HistorySpec, UndoTask, names};
use serde_json::Value;

use crate::config_file::CLIENT_TLS_DIR;
use crate::context::{Cluster, memory_limit};
use crate::jobs::{JobBuilder, JobOwner};
use crate::parts::{
    StringMap, annotate, container_port, http_get, label, label_selector, strings, to_json,
};
use crate::pod::{PodAccess, SCRATCH_DIR};
use crate::shared::{ingress_policy, metrics_rule};

/// How long an archiver Pod tolerates a lost node. With the default of five minutes, a
/// kube-apiserver that uses the cluster would compact revisions before a replacement Pod could
/// archive them.
const LOST_NODE_TOLERATION_SECONDS: i64 = 30;
/// Deadline of an undo Job, so that its Pod cannot start long after the undo was requested.
const UNDO_DEADLINE_SECONDS: i64 = 3600;
/// Below this memory limit, the archiver's cache gets 1/8 of the limit instead of its default size.
const LOW_MEMORY_BYTES: u64 = 1 << 30;
/// Annotation with a hash of the archiver's Secrets, which it only reads at startup. A change
/// restarts its Pods.
const SECRETS_ANNOTATION: &str = "metastore.io/secrets-hash";

/// Returns the archiver's Deployment and NetworkPolicy. `secrets_hash` covers the
/// [`history_secrets`].
pub fn history_objects(cluster: &Cluster<'_>, uses_tls: bool, secrets_hash: &str) -> Vec<Value> {
    let (Some(history), Some(_)) = (&cluster.spec.history, cluster.history_store) else {
        return Vec::new();
    };
    let mut objects = vec![to_json(deployment(
        cluster,
        history,
        uses_tls,
        secrets_hash,
    ))];
    if cluster.spec.network_policy.enabled {
        objects.push(to_json(network_policy(cluster)));
    }
    objects
}

/// Returns the names of the Secrets that the archiver uses.
pub fn history_secrets(cluster: &Cluster<'_>, store: &BackupStore) -> Vec<String> {
    let spec = cluster.spec;
    let secrets = [
        spec.tls
            .client
            .mode()
            .is_encrypted()
            .then(|| cluster.tls_secrets().client),
        spec.auth
            .is_enabled()
            .then(|| names::operator_secret(cluster.name)),
        store.credentials_secret().map(ToOwned::to_owned),
        store.ca_secret().map(ToOwned::to_owned),
        store
            .encryption_key_ref
            .as_ref()
            .map(|key| key.name.clone()),
    ];
    secrets.into_iter().flatten().collect()
}

/// Returns the Job that restores the latest archived revision in scratch space and compares it with
/// the cluster.
pub fn history_test_restore(cluster: &Cluster<'_>, uses_tls: bool) -> Job {
    let Cluster {
        name,
        namespace,
        uid,
        platform,
        ..
    } = *cluster;
    let owner = JobOwner {
        kind: "MetaStoreCluster",
        name,
        uid,
        namespace,
    };
    let builder = JobBuilder {
        owner,
        pods: &cluster.job_pod_settings(),
        platform,
    };
    let access = history_access(cluster, "--from", uses_tls);
    builder.build(
        &names::history_test_restore(name),
        "verify-history",
        Some(name),
        access,
    )
}

impl JobBuilder<'_> {
    /// Builds an undo Job, which is never retried.
    pub fn undo(&self, name: &str, cluster: &Cluster<'_>, undo: &UndoTask, uses_tls: bool) -> Job {
        let mut access = history_access(cluster, "--from", uses_tls);
        let Cluster {
            name: cluster_name,
            namespace,
            ..
        } = cluster;
        let command = format!("kubectl metastore undo -n {namespace} {cluster_name}");
        access.history_flags.extend(undo.arguments());
        access
            .history_flags
            .push(format!("--command-name={command}"));
        let mut job = self.build(name, "undo", Some(cluster.name), access);
        let spec = job.spec.get_or_insert_default();
        spec.backoff_limit = Some(0);
        spec.active_deadline_seconds = Some(UNDO_DEADLINE_SECONDS);
        // If Velero restored the Job or its Pod, Kubernetes would run the undo again.
        for metadata in [
            &mut job.metadata,
            spec.template.metadata.get_or_insert_default(),
        ] {
            label(metadata, "velero.io/exclude-from-backup", "true");
        }
        job
    }
}

/// Gives `metastore-history` access to the cluster and its archive, if any. `flag` is `--from` or
/// `--to`.
fn history_access(cluster: &Cluster<'_>, flag: &str, uses_tls: bool) -> PodAccess {
    let store = cluster.history_store;
    let mut access = PodAccess::new(&cluster.job_pod_settings(), cluster.platform, store);
    if let Some(store) = store {
        access.add_history(
            flag,
            store,
            &format!("{}/{}", cluster.namespace, cluster.name),
        );
    }

    // Connect through the Service, because member names change.
    let endpoint = cluster.service_url(uses_tls);
    access.add_cluster(cluster, &endpoint);
    access.set_env("ETCDCTL_ENDPOINTS", &endpoint);
    if uses_tls {
        for (name, file) in [
            ("CACERT", "ca.crt"),
            ("CERT", "tls.crt"),
            ("KEY", "tls.key"),
        ] {
            access.set_env(
                &format!("ETCDCTL_{name}"),
                &format!("{CLIENT_TLS_DIR}/{file}"),
            );
        }
    }

    if cluster.spec.auth.is_enabled() {
        access.set_env("ETCDCTL_USER", names::OPERATOR_USER);
        access
            .env_vars
            .push(cluster.operator_password_variable("ETCDCTL_PASSWORD"));
    }
    access
}

fn labels(cluster: &Cluster<'_>) -> StringMap {
    cluster
        .labels()
        .into_iter()
        .chain(cluster.archiver_selector())
        .collect()
}

fn metadata(cluster: &Cluster<'_>) -> ObjectMeta {
    let labels = Some(labels(cluster));
    ObjectMeta {
        labels,
        ..cluster.metadata(&names::history(cluster.name))
    }
}

/// The CRD accepts durations that the archiver does not, such as `1.5h30m`, so normalise them.
fn archiver_duration(text: &DurationText) -> String {
    let duration = text
        .parse()
        .and_then(|it| SignedDuration::try_from(it).ok());
    duration.map_or_else(|| text.0.clone(), |duration| format!("{duration:#}"))
}

fn deployment(
    cluster: &Cluster<'_>,
    history: &HistorySpec,
    uses_tls: bool,
    secrets_hash: &str,
) -> Deployment {
    let access = history_access(cluster, "--to", uses_tls);
    let mut arguments = vec![
        "archive".to_owned(),
        format!("--retention={}", archiver_duration(&history.retention)),
        format!("--interval={}", archiver_duration(&history.interval)),
        format!("--scratch-dir={SCRATCH_DIR}"),
        format!("--spool-dir={SCRATCH_DIR}/spool"),
        format!("--listen=0.0.0.0:{}", names::METRICS_PORT),
        "--log-format=json".to_owned(),
    ];

    let pods = cluster.job_pod_settings();
    let labels = labels(cluster);
    let small_limit = pods
        .resources
        .as_ref()
        .and_then(memory_limit)
        .filter(|bytes| *bytes < LOW_MEMORY_BYTES);
    let cache_bytes = history.cache_size.as_ref().and_then(|size| size.units());
    if let Some(bytes) = cache_bytes.or(small_limit.map(|bytes| bytes / 8)) {
        arguments.push(format!("--cache-bytes={bytes}"));
    }
    arguments.extend(
        history
            .shorten_retention
            .then(|| "--shorten-retention".to_owned()),
    );
    arguments.extend(access.history_flags.iter().cloned());

    let container = Container {
        name: names::HISTORY.into(),
        command: strings(["metastore-history"]),
        args: Some(arguments),
        ports: Some(vec![container_port("metrics", names::METRICS_PORT)]),
        liveness_probe: Some(Probe {
            http_get: Some(http_get("/healthz", names::METRICS_PORT)),
            timeout_seconds: Some(5),
            failure_threshold: Some(6),
            ..Default::default()
        }),
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        ..Default::default()
    };

    let selector = label_selector(cluster.archiver_selector());
    let pod = archiver_placement(&selector, history.replicas);
    let mut template = access.into_template(&pods, cluster.platform, labels, container, pod);
    annotate(
        template.metadata.get_or_insert_default(),
        SECRETS_ANNOTATION,
        secrets_hash,
    );

    // A ResourceQuota may forbid a surge Pod, and `Recreate` would wait for a Pod on a lost node.
    // `maxUnavailable` is 100% so that an unschedulable standby cannot block the update of the
    // active Pod.
    let strategy = DeploymentStrategy {
        type_: Some("RollingUpdate".into()),
        rolling_update: Some(RollingUpdateDeployment {
            max_surge: Some(IntOrString::Int(0)),
            max_unavailable: Some(IntOrString::String("100%".into())),
        }),
    };

    let spec = DeploymentSpec {
        replicas: Some(if cluster.spec.hibernated {
            0
        } else {
            history.replicas
        }),
        strategy: Some(strategy),
        revision_history_limit: Some(2),
        selector,
        template,
        ..Default::default()
    };
    Deployment {
        metadata: metadata(cluster),
        spec: Some(spec),
        status: None,
    }
}

/// Keeps the archiver's Pods on different nodes, and moves them off a lost node quickly.
fn archiver_placement(selector: &LabelSelector, replicas: i32) -> PodSpec {
    let tolerate = |key: &str| Toleration {
        key: Some(key.to_owned()),
        operator: Some("Exists".into()),
        effect: Some("NoExecute".into()),
        toleration_seconds: Some(LOST_NODE_TOLERATION_SECONDS),
        value: None,
    };
    let lost_node_taints = [
        "node.kubernetes.io/not-ready",
        "node.kubernetes.io/unreachable",
    ];
    let same_node = PodAffinityTerm {
        label_selector: Some(selector.clone()),
        topology_key: "kubernetes.io/hostname".into(),
        ..Default::default()
    };
    let pod_anti_affinity = Some(PodAntiAffinity {
        required_during_scheduling_ignored_during_execution: Some(vec![same_node]),
        ..Default::default()
    });

    PodSpec {
        tolerations: Some(lost_node_taints.map(tolerate).into()),
        // GKE Autopilot rejects anti-affinity for small Pods, and a single one does not need it.
        affinity: (replicas > 1).then(|| Affinity {
            pod_anti_affinity,
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Opens the status and metrics port, with the same rule as for members.
fn network_policy(cluster: &Cluster<'_>) -> NetworkPolicy {
    ingress_policy(
        metadata(cluster),
        cluster.archiver_selector(),
        vec![metrics_rule(cluster)],
    )
}
