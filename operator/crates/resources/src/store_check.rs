//! The Job that checks a backup store for a cluster.

use k8s_openapi::api::batch::v1::Job;
use metastore_operator_api::BackupStore;
use serde_json::{Value, json};

use crate::context::Cluster;
use crate::jobs::{JobBuilder, JobOwner};
use crate::pod::PodAccess;

/// Long enough for the retries of a store that does not respond.
const DEADLINE_SECONDS: i64 = 900;
/// A failing check is repeated every few minutes, and its Pods must not pile up.
const TTL_SECONDS: i32 = 600;

/// Returns the names of the Secrets that a store refers to.
pub fn store_secrets(store: &BackupStore) -> impl Iterator<Item = &str> {
    let key = store.encryption_key_ref.as_ref();
    let key = key.map(|key| key.name.as_str());
    [store.credentials_secret(), store.ca_secret(), key]
        .into_iter()
        .flatten()
}

/// Builds the Job with this name for a store, which `latestOrEmpty` may restore from. `lineage` is the record of the restore
/// that created the cluster with this ID, if any.
pub fn store_check_job(
    cluster: &Cluster<'_>,
    name: &str,
    (store, is_recovery_source): (&BackupStore, bool),
    cluster_id: u64,
    lineage: Option<&Value>,
) -> Job {
    let mut pods = cluster.job_pod_settings();
    // The check downloads no data.
    pods.scratch = None;

    let directory = format!("{}/{}", cluster.namespace, cluster.name);
    let mut access = PodAccess::new(&pods, cluster.platform, Some(store));
    access.settings["ownBackups"] = json!(directory);
    access.settings["clusterId"] = json!(format!("{cluster_id:x}"));
    access.settings["origin"] = json!({"lineage": lineage});
    let latest = cluster.spec.bootstrap.latest_or_empty();
    if let Some(latest) = latest.filter(|_| is_recovery_source) {
        access.settings["latestOrEmpty"] = json!(true);
        access.settings["artifact"] = json!(latest.cluster.as_ref().unwrap_or(&directory));
        access.settings["line"] = json!(latest.line);
    }

    let builder = JobBuilder {
        owner: JobOwner {
            kind: "MetaStoreCluster",
            name: cluster.name,
            uid: cluster.uid,
            namespace: cluster.namespace,
        },
        pods: &pods,
        platform: cluster.platform,
    };
    let mut job = builder.build(name, "check-store", Some(cluster.name), access);
    let spec = job.spec.get_or_insert_default();
    spec.active_deadline_seconds = Some(DEADLINE_SECONDS);
    spec.ttl_seconds_after_finished = Some(TTL_SECONDS);
    job
}
