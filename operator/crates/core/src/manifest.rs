//! What a backup store says about its backups. After the loss of a Kubernetes cluster, nothing else
//! is left.

use jiff::Timestamp;
use metastore_operator_api::ClusterSpec;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::job::BackupReport;

/// Limits the size of a [`RestoreReport`], which must fit into a termination message.
const MAX_PREDECESSORS: usize = 16;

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
    /// The schedule whose retention may delete the backup. `None` keeps it forever.
    pub schedule: Option<String>,
    /// When the schedule will have missed two backups, if none follows this one. Until then, the
    /// cluster counts as running.
    pub abandoned_at: Option<Timestamp>,
    /// Whether a verification was requested.
    pub needs_verification: bool,
    /// The clusters that the data was restored from, oldest first.
    pub predecessors: Vec<Predecessor>,
    /// The [`restore_settings`] of the cluster.
    pub settings: Value,
}

/// A cluster whose backup was restored into another one.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Predecessor {
    /// Cluster ID in hexadecimal.
    pub id: String,
    /// When its backup was restored. A later backup shows that it was copied, not replaced.
    pub restored_at: Timestamp,
}

/// Report of the container that restores a backup for the first member.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreReport {
    /// Human-readable result.
    pub message: String,
    /// The predecessors of the new cluster, oldest first.
    pub predecessors: Vec<Predecessor>,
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

impl StoredBackup {
    /// Returns the ID of the cluster, which is the name of the artifact's directory.
    pub fn cluster_id(&self) -> &str {
        self.artifact.rsplit('/').nth(1).unwrap_or_default()
    }
}

impl Manifest {
    /// Returns the predecessors of a cluster that is restored from this backup.
    pub fn predecessors_after_restore(&self, now: Timestamp) -> Vec<Predecessor> {
        let mut all = self.origin.predecessors.clone();
        let id = self.report.artifact.rsplit('/').nth(1);
        let id = id.filter(|id| u64::from_str_radix(id, 16).is_ok());
        all.extend(id.map(|id| Predecessor {
            id: id.to_owned(),
            restored_at: now,
        }));

        all.split_off(all.len().saturating_sub(MAX_PREDECESSORS))
    }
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
