//! Manifests, the files in a backup store that describe its backups. If the Kubernetes cluster is
//! lost, they are the only remaining record of the backups.

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::ClusterSpec;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::job::BackupReport;

/// The file beside an artifact. It is not encrypted.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// The artifact and its data.
    #[serde(flatten)]
    pub report: BackupReport,
    /// The cluster and the schedule.
    #[serde(flatten)]
    pub origin: BackupOrigin,
    /// Whether a test restore has matched the live data.
    #[serde(default)]
    pub is_verified: bool,
}

/// Where a backup comes from.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupOrigin {
    /// The schedule that took the backup. `None` for a manual backup.
    pub schedule: Option<String>,
    /// The [`restore_settings`] of the cluster.
    pub settings: Value,
    /// Whether an in-place restore took the backup, of the data that it was about to replace.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_safety_backup: bool,
    /// The record of the restore that created the cluster. `None` if it was not restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Value>,
}

/// A complete backup in a backup store.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredBackup {
    /// Where the artifact is now, relative to the store's prefix.
    pub artifact: String,
    /// When the snapshot was taken.
    pub taken_at: Timestamp,
    /// Its manifest.
    pub manifest: Manifest,
}

/// Returns the parts of a spec without which the data would not fit, or would be unprotected. They
/// hold no secrets.
pub fn restore_settings(spec: &ClusterSpec) -> Value {
    json!({
        "replicas": spec.replicas,
        "storage": {"size": spec.storage.size},
        "config": {"quota": spec.config.quota, "compaction": spec.config.compaction},
        "pods": {"resources": spec.pods.resources},
        "tls": spec.tls,
        "auth": spec.auth,
        "networkPolicy": spec.network_policy,
    })
}
