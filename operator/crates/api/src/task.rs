//! `MetaStoreTask`: a one-off operation.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backup::JobPhase;
use crate::cluster::RestoreSourceSpec;
use crate::formats;
use crate::history::{UndoStatus, UndoTask};
use crate::scalars::DurationText;
use crate::shared::LocalReference;

/// A one-off operation on a cluster. Set exactly one field besides `clusterRef` and
/// `ttlSecondsAfterFinished`.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[kube(
    group = "metastore.io",
    version = "v1alpha1",
    kind = "MetaStoreTask",
    plural = "metastoretasks",
    shortname = "mst",
    category = "metastore",
    namespaced,
    status = "TaskStatus",
    derive = "PartialEq",
    crates(kube_core = "::kube_core"),
    doc = "A one-off operation on a MetaStoreCluster, and the record of its outcome.",
    printcolumn(
        name = "Cluster",
        type_ = "string",
        json_path = ".spec.clusterRef.name"
    ),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Result", type_ = "string", json_path = ".status.result"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("[has(self.defrag), has(self.compact), has(self.moveLeader), has(self.replaceMember), has(self.recoverQuorum), has(self.restoreInPlace), has(self.verifyConsistency), has(self.redirectService), has(self.revertService), has(self.cutover), has(self.undo)].filter(x, x).size() == 1").message("exactly one of defrag, compact, moveLeader, replaceMember, recoverQuorum, restoreInPlace, verifyConsistency, redirectService, revertService, cutover and undo must be set"))]
#[x_kube(validation = Rule::new("self == oldSelf").message("a task is immutable; create a new one"))]
#[serde(rename_all = "camelCase")]
pub struct TaskSpec {
    /// The cluster, in the same namespace.
    pub cluster_ref: LocalReference,
    /// Defragments the members one at a time, the leader last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub defrag: Option<DefragTask>,
    /// Compacts the revision history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compact: Option<CompactTask>,
    /// Transfers leadership to another member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub move_leader: Option<MoveLeaderTask>,
    /// Replaces a member with a new one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replace_member: Option<ReplaceMemberTask>,
    /// Recovers from permanent quorum loss using one surviving member. Writes that this member has
    /// not received are lost. The task waits until no member's state has changed for a minute. It
    /// is rejected if the cluster has a quorum or is hibernated, or if another voter with intact
    /// storage is more up to date than the survivor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recover_quorum: Option<RecoverQuorumTask>,
    /// Restores a backup into this cluster. Names, addresses, certificates and the root password
    /// are preserved. Writes made after the backup are lost, but the old volumes are retained.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_in_place: Option<RestoreInPlaceTask>,
    /// Compares the data of all members at the same revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify_consistency: Option<VerifyConsistencyTask>,
    /// Points a Service of the source etcd at this cluster. Open connections stay on etcd until
    /// its Pods restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redirect_service: Option<ServiceTask>,
    /// Reverts `redirectService`, pointing the Service back at etcd. Rejected after the cutover,
    /// because etcd's data is then stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revert_service: Option<ServiceTask>,
    /// Cuts over from the source etcd, briefly pausing writes. If a check fails, the task fails
    /// and etcd remains authoritative.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cutover: Option<CutoverTask>,
    /// Restores deleted or changed keys in the running cluster. Without `spec.history`, only
    /// uncompacted changes can be undone. Requires a quorum, but does not wait for other
    /// tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoTask>,
    /// Seconds until a finished task is deleted. Tasks with `restoreInPlace`, `recoverQuorum`,
    /// `cutover`, or `undo` without `dryRun` are kept until you delete them.
    #[serde(default = "default_ttl_seconds")]
    #[schemars(range(min = 0))]
    pub ttl_seconds_after_finished: i64,
}

impl TaskSpec {
    /// Whether the task is kept as a record, because it changes data or switches the authoritative
    /// cluster.
    pub fn is_exempt_from_ttl(&self) -> bool {
        self.restore_in_place.is_some()
            || self.recover_quorum.is_some()
            || self.cutover.is_some()
            || self.undo.as_ref().is_some_and(|undo| !undo.dry_run)
    }
}

fn default_ttl_seconds() -> i64 {
    86400
}

/// Defragments the members. It has no settings.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct DefragTask {}

/// Compacts the revision history.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CompactTask {
    /// The revision to compact to. 0 means the current revision.
    #[schemars(range(min = 0))]
    pub revision: i64,
}

/// Transfers leadership to another member.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MoveLeaderTask {
    /// Name of the new leader. Defaults to any healthy follower.
    #[schemars(length(max = 253))]
    pub to: String,
}

/// Replaces a member with a new one.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplaceMemberTask {
    /// Name of the member to replace.
    #[schemars(length(min = 1, max = 253))]
    pub member: String,
}

/// A Service of the source etcd.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceTask {
    /// Name of the Service, in the same namespace. It must not be headless or created by the
    /// operator.
    #[schemars(regex(pattern = formats::NAME), length(max = 63))]
    pub service: String,
}

/// Cuts over from the source etcd.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CutoverTask {
    /// Maximum time that writes may be paused. If it is exceeded, the cutover is aborted.
    #[serde(default = "default_max_pause")]
    pub max_pause: DurationText,
    /// Proceeds even if clients are still writing directly to etcd. They will get errors.
    #[serde(default)]
    pub accept_direct_writers: bool,
    /// Proceeds without the writes that have not been mirrored yet, which are then lost. Use this
    /// only if the source etcd is lost.
    #[serde(default)]
    pub accept_data_loss: bool,
}

fn default_max_pause() -> DurationText {
    "2s".into()
}

/// Recovers from quorum loss using one surviving member.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoverQuorumTask {
    /// The cluster ID from `status.clusterID`, to confirm that you accept data loss.
    #[schemars(length(min = 1, max = 32))]
    pub accept_data_loss: String,
    /// Name of the surviving member.
    #[schemars(length(min = 1, max = 253))]
    pub survivor: String,
}

/// Restores a backup into the existing cluster.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("has(self.backupRef) != has(self.source)").message("exactly one of backupRef and source must be set"))]
#[serde(rename_all = "camelCase")]
pub struct RestoreInPlaceTask {
    /// The cluster ID from `status.clusterID`, to confirm that you accept losing the writes made
    /// after the backup.
    #[schemars(length(min = 1, max = 32))]
    pub accept_data_loss: String,
    /// A completed MetaStoreBackup of this cluster. For a backup of another cluster, use `source`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_ref: Option<LocalReference>,
    /// An artifact (a backup's snapshot file) or a history archive in a backup store. No
    /// MetaStoreBackup is needed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<RestoreSourceSpec>,
    /// Backs up the current data to the same backup store first. This is skipped if the cluster
    /// has no quorum or is hibernated.
    #[serde(default = "default_safety_backup")]
    pub safety_backup: bool,
}

fn default_safety_backup() -> bool {
    true
}

/// Compares the members' data. It has no settings.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct VerifyConsistencyTask {}

/// Status of a task.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[serde(rename_all = "camelCase")]
pub struct TaskStatus {
    /// The generation of the spec that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Phase of the task.
    #[serde(default)]
    pub phase: JobPhase,
    /// Members already processed. For `moveLeader`, the leader when the task started.
    #[serde(default)]
    pub completed_members: Vec<String>,
    /// Human-readable result or, while the task is Pending, what it is waiting for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// Plan and outcome of `undo`, once its Job has reported them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<UndoStatus>,
    /// When the task started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// When the task finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Time>,
    /// The conditions Ready, Reconciling, Stalled and, once finished, Complete. A test restore
    /// adds Verified.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}
