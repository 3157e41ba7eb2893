//! `MetaStoreBackup`: one backup, an immutable record.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ResourceRequirements, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::scalars::QuantityText;
use crate::shared::LocalReference;

/// A backup of a cluster. Deleting this object, its namespace or the CRD leaves the artifact (the snapshot file) in the
/// backup store. The operator deletes both artifact and object when the schedule's retention rules no longer cover the
/// backup, or when you set the annotation `metastore.io/expired: "true"`.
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
    doc = "One backup of a MetaStoreCluster. It may outlive the cluster, and its artifact outlives this object.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.clusterRef.name"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Revision", type_ = "integer", json_path = ".status.revision"),
    printcolumn(name = "Bytes", type_ = "integer", json_path = ".status.sizeBytes"),
    printcolumn(
        name = "Verified",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Verified\")].status"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self == oldSelf").message("a backup is an immutable record"))]
#[serde(rename_all = "camelCase")]
pub struct BackupSpec {
    /// The cluster, in the same namespace. Immutable.
    pub cluster_ref: LocalReference,
    /// Where the backup is stored. Immutable.
    pub store: BackupStore,
    /// Whether the backup is test-restored and compared with the live data. Immutable.
    #[serde(default = "default_verify")]
    pub verify: bool,
}

/// Settings for a cluster's backup Pods, derived from its spec.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JobPodSettings {
    /// Service account. Defaults to the cluster's, or to `default` once the cluster is deleted.
    pub service_account_name: String,
    /// Additional labels.
    pub labels: BTreeMap<String, String>,
    /// Additional annotations.
    pub annotations: BTreeMap<String, String>,
    /// CPU and memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
    /// Node selector.
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations.
    pub tolerations: Vec<Toleration>,
    /// Names of image pull Secrets.
    pub pull_secrets: Vec<String>,
    /// A volume for temporary data. Defaults to the node's disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scratch: Option<ScratchSpec>,
}

/// An ephemeral volume that is deleted with its Pod.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ScratchSpec {
    /// Volume size. Verification needs room for the snapshot and the restored data: twice the largest database.
    pub size: QuantityText,
    /// Storage class. If unset, the Kubernetes default is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub storage_class_name: Option<String>,
}

pub(crate) fn default_verify() -> bool {
    true
}

/// A backup store. Set exactly one of `s3`, `gcs`, `azure` and `pvc`.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("[has(self.s3), has(self.gcs), has(self.azure), has(self.pvc)].filter(x, x).size() == 1").message("exactly one of s3, gcs, azure and pvc must be set"))]
#[serde(default = "BackupStore::default", rename_all = "camelCase")]
pub struct BackupStore {
    /// Amazon S3 and compatible stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Store>,
    /// Google Cloud Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gcs: Option<GcsStore>,
    /// Azure Blob Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub azure: Option<AzureStore>,
    /// A PersistentVolumeClaim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pvc: Option<PvcStore>,
    /// How artifacts are compressed.
    pub compression: Compression,
    /// Secret with the output of `age-keygen` under the key `age.key`. Artifacts are encrypted with it and cannot be
    /// restored without it, so keep a copy elsewhere. If unset, artifacts are not encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption_key_ref: Option<LocalReference>,
}

impl BackupStore {
    /// Returns the name of the credentials Secret, or `None` if none is needed or the Pod's identity is used.
    pub fn credentials_secret(&self) -> Option<&str> {
        let s3 = self.s3.as_ref().map(|s3| &s3.credentials_secret_ref);
        let gcs = self.gcs.as_ref().map(|gcs| &gcs.credentials_secret_ref);
        let azure = self.azure.as_ref().map(|azure| &azure.credentials_secret_ref);
        Some(&s3.or(gcs).or(azure)?.as_ref()?.name)
    }

    /// Returns the file name suffix of artifacts, which determines how they are decoded.
    pub fn artifact_suffix(&self) -> &'static str {
        match (self.compression, &self.encryption_key_ref) {
            (Compression::Zstd, None) => ".db.zst",
            (Compression::Zstd, Some(_)) => ".db.zst.age",
            (Compression::Off, None) => ".db",
            (Compression::Off, Some(_)) => ".db.age",
        }
    }
}

/// How artifacts are compressed.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum Compression {
    /// Zstandard. `zstd --decompress` yields a file that etcd's tools can read.
    #[default]
    Zstd,
    /// No compression.
    Off,
}

/// Amazon S3 and compatible stores.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct S3Store {
    /// The bucket.
    #[schemars(length(min = 1, max = 255))]
    pub bucket: String,
    /// Key prefix in the bucket. Defaults to the root.
    #[serde(default)]
    #[schemars(length(max = 512))]
    pub prefix: String,
    /// Endpoint URL. Defaults to Amazon S3.
    #[serde(default)]
    #[schemars(length(max = 512))]
    pub endpoint: String,
    /// Region. Defaults to `us-east-1`.
    #[serde(default)]
    #[schemars(length(max = 64))]
    pub region: String,
    /// Secret with `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. If unset, the Pod's identity is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<LocalReference>,
}

/// Google Cloud Storage.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct GcsStore {
    /// The bucket.
    #[schemars(length(min = 1, max = 255))]
    pub bucket: String,
    /// Key prefix in the bucket. Defaults to the root.
    #[serde(default)]
    #[schemars(length(max = 512))]
    pub prefix: String,
    /// Secret with `GOOGLE_SERVICE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<LocalReference>,
}

/// Azure Blob Storage.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AzureStore {
    /// The storage account.
    #[schemars(length(min = 1, max = 63))]
    pub account: String,
    /// The container.
    #[schemars(length(min = 1, max = 63))]
    pub container: String,
    /// Key prefix in the container. Defaults to the root.
    #[serde(default)]
    #[schemars(length(max = 512))]
    pub prefix: String,
    /// Endpoint URL. Defaults to Azure's.
    #[serde(default)]
    #[schemars(length(max = 512))]
    pub endpoint: String,
    /// Secret with `AZURE_STORAGE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<LocalReference>,
}

/// A PersistentVolumeClaim.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PvcStore {
    /// Name of the PVC, in the same namespace.
    #[schemars(length(min = 1, max = 253))]
    pub claim_name: String,
    /// Directory in the volume. Defaults to the root.
    #[serde(default)]
    #[schemars(length(max = 512))]
    pub prefix: String,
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
    /// Size of the artifact.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size_bytes: Option<i64>,
    /// Checksum of the artifact.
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
    /// Server version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_version: Option<String>,
    /// Pod settings copied from the cluster, so that the artifact can still be deleted after the cluster is gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pods: Option<JobPodSettings>,
    /// When the backup started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// When the backup completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Time>,
    /// Duration of the test restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_seconds: Option<i64>,
    /// When deleting the artifact of an expired backup will be retried. Only set after a failed attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_retry_at: Option<Time>,
    /// The conditions Ready, Reconciling, Stalled, Complete and Verified.
    /// The Deleted condition is False while the artifact of an expired backup cannot be deleted.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

impl BackupStatus {
    /// Whether the condition of type `kind` has the given status.
    pub fn has_condition(&self, kind: &str, status: &str) -> bool {
        self.conditions.iter().any(|c| c.type_ == kind && c.status == status)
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
