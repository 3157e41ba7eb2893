//! The history archive of a cluster: its settings, its status, and the `undo` task.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube_derive::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::scalars::{DurationText, QuantityText};
use crate::shared::LocalReference;

/// A revision, or a time in RFC 3339.
pub(crate) const RESTORE_POINT_PATTERN: &str =
    r"^([0-9]+|[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+(Z|[-+][0-9]{2}:[0-9]{2}))$";

/// The history archive, for point-in-time recovery.
#[derive(KubeSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.retention.matches('^[1-9][0-9]*d') || duration(self.retention) >= duration('1h')").message("retention must be at least 1h").field_path(".retention"))]
#[x_kube(validation = Rule::new("duration(self.interval) >= duration('1s') && duration(self.interval) <= duration('1m')").message("interval must be between 1s and 1m").field_path(".interval"))]
#[serde(rename_all = "camelCase")]
pub struct HistorySpec {
    /// The MetaStoreBackupStore. The archive is under `<prefix>/<namespace>/<cluster>/history`,
    /// always compressed. With `pvc`, several Pods mount the PVC at once, so it must be
    /// ReadWriteMany or bound to a local PV. Changing this field starts a new archive.
    pub store_ref: LocalReference,
    /// How long changes are retained. At least `1h`.
    #[serde(default = "default_retention")]
    pub retention: DurationText,
    /// Allows a `retention` shorter than the one recorded in the archive. Files older than the new
    /// retention are then deleted immediately.
    #[serde(default)]
    pub shorten_retention: bool,
    /// Upload interval, from `1s` to `1m`. If the volumes of all members are lost, the changes
    /// since the last upload are lost too.
    #[serde(default = "default_interval")]
    pub interval: DurationText,
    /// Number of archiver Pods: 1, or 2 for a standby on another node.
    #[serde(default = "default_replicas")]
    #[schemars(range(min = 1, max = 2))]
    pub replicas: i32,
    /// Size of the archiver's cache of current values. Load on the members is lower while all keys
    /// fit in the cache. Defaults to 128Mi or 1/8 of the Pod's memory limit, whichever is less. `0`
    /// disables the cache.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_size: Option<QuantityText>,
}

fn default_retention() -> DurationText {
    "30d".into()
}

fn default_interval() -> DurationText {
    "5s".into()
}

fn default_replicas() -> i32 {
    1
}

/// State of the history archive, as last reported by the archiver.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HistoryStatus {
    /// The earliest restorable time, if there is one yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Time>,
    /// All changes up to this time are archived. Updated about once a minute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Time>,
    /// The latest archived revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// Number of gaps in the archive. A gap arises when unarchived changes are compacted. A
    /// restore makes none.
    pub gaps: i64,
    /// When the last gap ended, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_gap: Option<Time>,
    /// When the daily test restore last succeeded, if ever.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_verified: Option<Time>,
    /// Why the last test restore failed, if it did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verification_error: Option<String>,
    /// When the archiver Pods stopped reporting a restorable point in time. Unset while at least
    /// one Pod reports such a point.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown_since: Option<Time>,
}

/// Restores deleted or changed keys in the running cluster. The task fails if it cannot start
/// within an hour.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.dryRun || has(self.expiresAt)").message("expiresAt must be set, unless dryRun is true").field_path(".expiresAt"))]
#[serde(rename_all = "camelCase")]
pub struct UndoTask {
    /// What to undo: `incident/ID`, `key=KEY`, `prefix=PREFIX`, or `revert=REVISIONS`. An incident
    /// is a group of related deletions or bulk edits, as `kubectl metastore incidents` lists it.
    /// `revert` takes the revisions that an earlier undo wrote, and reverts that undo. Keys that
    /// hold Kubernetes objects cannot be undone.
    #[schemars(
        regex(pattern = r"^(incident/.|key=.|prefix=|revert=[0-9])"),
        length(max = 4096)
    )]
    pub target: String,
    /// Deadline for starting, so that a stale manifest cannot undo newer changes. Required except
    /// for a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
    /// The point to restore values from: a quoted revision or, with `spec.history`, a time such as
    /// `2026-12-20T12:00:00Z`. Defaults to just before the changes that are being undone.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = RESTORE_POINT_PATTERN), length(max = 64))]
    pub at: Option<String>,
    /// Also reverts existing keys to their values at the restore point. Nothing is deleted.
    #[serde(default)]
    pub overwrite: bool,
    /// Also writes and deletes keys attached to leases, such as locks.
    #[serde(default)]
    pub with_leases: bool,
    /// Also changes and deletes keys to match the restore point exactly. By default, the undo
    /// writes only the keys that are missing and the keys that the incident edited.
    #[serde(default)]
    pub exact: bool,
    /// Only reports the plan in `status.undo`, without writing any keys.
    #[serde(default)]
    pub dry_run: bool,
    /// Set this to `status.undo.plannedAt` of a dry run, so that the undo reverts the same changes
    /// and skips keys that were written after the dry run. If unset, it skips only keys that
    /// clients write while the task is running.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub planned_at: Option<i64>,
}

impl UndoTask {
    /// Returns the arguments of `metastore-history undo`.
    pub fn arguments(&self) -> Vec<String> {
        let mode = if self.dry_run { "--dry-run" } else { "--yes" };
        let mut arguments = vec![self.target.clone(), mode.to_owned()];
        if let Some(at) = &self.at {
            arguments.push(format!("--at={at}"));
        }
        if let Some(revision) = self.planned_at {
            arguments.push(format!("--planned-at={revision}"));
        }

        for (flag, is_set) in [
            ("--overwrite", self.overwrite),
            ("--with-leases", self.with_leases),
            ("--exact", self.exact),
        ] {
            if is_set {
                arguments.push(flag.to_owned());
            }
        }
        arguments
    }
}

/// The plan of an undo, and its outcome.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct UndoStatus {
    /// The revision that values are restored from.
    pub revision: i64,
    /// The revision of the cluster when the plan was made.
    pub planned_at: i64,
    /// Number of keys that the plan creates.
    pub create: i64,
    /// Number of keys that the plan changes.
    pub change: i64,
    /// Number of keys that the plan deletes.
    pub delete: i64,
    /// Number of keys that were written.
    pub written: i64,
    /// Number of keys that the plan omits for safety, or that could not be written. `text` has the
    /// reasons.
    pub not_written: i64,
    /// Human-readable plan and outcome.
    pub text: String,
}
