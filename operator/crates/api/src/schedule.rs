//! `MetaStoreBackupSchedule`: periodic backups and their retention.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backup::default_verify;
use crate::formats;
use crate::shared::{LocalReference, default_time_zone};

/// Periodic backups and their retention.
#[derive(CustomResource, KubeSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[kube(
    group = "metastore.io",
    version = "v1alpha1",
    kind = "MetaStoreBackupSchedule",
    plural = "metastorebackupschedules",
    shortname = "msbs",
    category = "metastore",
    namespaced,
    status = "ScheduleStatus",
    derive = "PartialEq",
    crates(kube_core = "::kube_core"),
    doc = "Periodic backups of a MetaStoreCluster, and their retention.",
    printcolumn(
        name = "Cluster",
        type_ = "string",
        json_path = ".spec.clusterRef.name"
    ),
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Suspend", type_ = "boolean", json_path = ".spec.suspend"),
    printcolumn(name = "Last", type_ = "string", json_path = ".status.lastSuccessful"),
    printcolumn(
        name = "Next",
        type_ = "string",
        json_path = ".status.nextScheduleTime"
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.clusterRef == oldSelf.clusterRef").message("clusterRef is immutable").field_path(".clusterRef"))]
#[serde(rename_all = "camelCase")]
pub struct ScheduleSpec {
    /// The cluster, in the same namespace. Immutable.
    pub cluster_ref: LocalReference,
    /// The schedule, as a five-field cron expression or a name such as `@daily`. A failed backup
    /// is retried after a minute, with a backoff of up to six hours. Mutable.
    #[schemars(schema_with = "formats::cron")]
    pub schedule: String,
    /// Time zone of the schedule, such as `Europe/Berlin`. Mutable.
    #[serde(default = "default_time_zone")]
    #[schemars(schema_with = "formats::time_zone")]
    pub time_zone: String,
    /// Suspends new backups. Mutable.
    #[serde(default)]
    pub suspend: bool,
    /// Takes the first backup immediately.
    #[serde(default)]
    pub immediate: bool,
    /// Whether a backup may start while the previous one is still running.
    #[serde(default)]
    pub concurrency_policy: ConcurrencyPolicy,
    /// The MetaStoreBackupStore, in the same namespace. Mutable: a change applies to new backups.
    pub store_ref: LocalReference,
    /// Whether backups are test-restored and compared with the live data. If not, the cluster's
    /// BackupHealthy condition is never True.
    #[serde(default = "default_verify")]
    pub verify: bool,
    /// Retention policy.
    #[serde(default)]
    pub retention: RetentionSpec,
}

/// Whether a backup may start while the previous one is still running.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum ConcurrencyPolicy {
    /// Skip the new one.
    #[default]
    Forbid,
    /// Run both.
    Allow,
}

/// Retention policy. Each count keeps the latest backup from that many distinct hours, days, weeks
/// or months. Backups not covered by any rule are deleted with their artifacts. The latest
/// completed backup is always kept. To keep another one indefinitely, remove its
/// `metastore.io/schedule` label. The rules apply only to backups that the running cluster has
/// taken itself. They do not apply to backups from before a restore, or to backups whose
/// MetaStoreBackup was recreated.
#[derive(JsonSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RetentionSpec {
    /// Number of most recent backups to keep.
    #[schemars(range(min = 0, max = 10000))]
    pub keep_last: u32,
    /// Number of hourly backups to keep.
    #[schemars(range(min = 0, max = 10000))]
    pub hourly: u32,
    /// Number of daily backups to keep.
    #[schemars(range(min = 0, max = 10000))]
    pub daily: u32,
    /// Number of weekly backups to keep.
    #[schemars(range(min = 0, max = 10000))]
    pub weekly: u32,
    /// Number of monthly backups to keep.
    #[schemars(range(min = 0, max = 10000))]
    pub monthly: u32,
}

impl Default for RetentionSpec {
    fn default() -> Self {
        Self {
            keep_last: 7,
            hourly: 0,
            daily: 0,
            weekly: 0,
            monthly: 0,
        }
    }
}

/// Status of a schedule.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[serde(rename_all = "camelCase")]
pub struct ScheduleStatus {
    /// The generation of the spec that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// When the last backup was due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_schedule_time: Option<Time>,
    /// When the next backup is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_schedule_time: Option<Time>,
    /// Last handled value of the annotation `metastore.io/run-now`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_run_now: Option<String>,
    /// Name of the last backup that succeeded, including its verification.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_successful: Option<String>,
    /// The conditions Ready, Reconciling and Stalled.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}
