//! `MetaStoreBackup`: one backup, an immutable record.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::pods::JobPodSettings;
use crate::shared::LocalReference;

/// A backup of a cluster. Its data is in a snapshot file, called the artifact, in a backup store.
/// Deleting this object, its namespace or the CRD does not delete the artifact. The operator
/// deletes both the artifact and this object when the schedule's retention rules no longer cover
/// the backup, or when you set the annotation `metastore.io/expired: "true"`.
#[derive(CustomResource, KubeSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[kube(
    group = "metastore.io",
    version = "v1alpha1",
    kind = "MetaStoreBackup",
    plural = "metastorebackups",
    shortname = "msb",
    category = "metastore",
    namespaced,
    status = "BackupStatus",
    derive = "PartialEq",
    crates(kube_core = "::kube_core"),
    doc = "One backup of a MetaStoreCluster. It may outlive the cluster. Deleting this object does not delete its artifact, the snapshot file in the backup store.",
    printcolumn(
        name = "Cluster",
        type_ = "string",
        json_path = ".spec.clusterRef.name"
    ),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Revision", type_ = "integer", json_path = ".status.revision"),
    printcolumn(name = "Bytes", type_ = "integer", json_path = ".status.sizeBytes"),
    printcolumn(
        name = "Verified",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Verified\")].status"
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self == oldSelf").message("a backup is an immutable record"))]
#[serde(rename_all = "camelCase")]
pub struct BackupSpec {
    /// The cluster, in the same namespace. Immutable.
    pub cluster_ref: LocalReference,
    /// The MetaStoreBackupStore, in the same namespace. Immutable.
    pub store_ref: LocalReference,
    /// Whether the backup is test-restored and compared with the live data. Immutable.
    #[serde(default = "default_verify")]
    pub verify: bool,
}

pub(crate) fn default_verify() -> bool {
    true
}

/// Status of a backup.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[serde(rename_all = "camelCase")]
pub struct BackupStatus {
    /// The generation of the spec that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// One-word summary.
    #[serde(default)]
    pub phase: JobPhase,
    /// Path of the artifact relative to the backup store's prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub artifact: Option<String>,
    /// Size of the artifact in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size_bytes: Option<i64>,
    /// SHA-256 checksum of the artifact.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// Revision of the data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// HashKV at that revision, as the server computed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash_kv: Option<u32>,
    /// Cluster ID in hexadecimal.
    #[serde(rename = "clusterID", skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// MetaStore version of the member that the backup was taken from. Absent if its image is
    /// pinned by digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_version: Option<String>,
    /// True if this object was recreated, for example by Velero, and the operator has not yet
    /// confirmed that its artifact is in the backup store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// Pod settings copied from the cluster, so that the artifact can still be deleted after the
    /// cluster is gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pods: Option<JobPodSettings>,
    /// When the backup started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// When the upload completed or failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Time>,
    /// Duration of the test restore in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_seconds: Option<i64>,
    /// When the operator last checked that the artifact of a verified backup still exists. The
    /// first check runs two hours after the backup, and the interval then grows to one day. Absent
    /// until the first check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked_at: Option<Time>,
    /// When deleting the artifact of an expired backup will be retried. Only set after a failed
    /// attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_retry_at: Option<Time>,
    /// The conditions Ready, Reconciling, Stalled, Complete, Verified and Stored.
    /// The Deleted condition is False while the artifact of an expired backup cannot be deleted.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

impl BackupStatus {
    /// Whether the condition of type `kind` has the given status.
    pub fn has_condition(&self, kind: &str, status: &str) -> bool {
        self.conditions
            .iter()
            .any(|c| c.type_ == kind && c.status == status)
    }
}

/// Phase of a backup or a task.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum JobPhase {
    /// Not started.
    #[default]
    Pending,
    /// In progress.
    Running,
    /// The artifact is stored and is being verified.
    Verifying,
    /// Done.
    Succeeded,
    /// Failed.
    Failed,
    /// Rejected before it started.
    Rejected,
}

impl MetaStoreBackup {
    /// Whether retention or a user has marked the backup for deletion.
    pub fn is_expired(&self) -> bool {
        let annotations = self.metadata.annotations.as_ref();
        let annotation = annotations.and_then(|all| all.get(crate::names::EXPIRED_ANNOTATION));
        annotation.is_some_and(|value| value == "true")
    }
}
