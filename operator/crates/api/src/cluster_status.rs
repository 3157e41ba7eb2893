//! The status of a `MetaStoreCluster`. It is only a cache: all of it can be rebuilt.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube_derive::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::history::HistoryStatus;
use crate::security::AccessSettings;
use crate::store_check::StoreCheck;

/// The last observed state.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[serde(rename_all = "camelCase")]
pub struct ClusterStatus {
    /// The generation of the spec that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// One-word summary for humans. Automation should use the conditions. `Degraded` means that
    /// there is a quorum, but a voter is not serving or an alarm is active. `Unavailable` means
    /// that there is no quorum. `Frozen` means that the operator makes no changes, because members
    /// report an unexpected cluster ID, or because it cannot reach any of their ready Pods.
    /// `Rejected` means that the spec is invalid.
    #[serde(default)]
    pub phase: Phase,
    /// Ready members out of desired members, such as `2/3`.
    #[serde(default)]
    pub ready: String,
    /// Cluster ID in hexadecimal, as etcdctl prints it.
    #[serde(rename = "clusterID", skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Name of the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The oldest MetaStore version that a member runs. Absent if the image is pinned by digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Storage version reported by the members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_version: Option<String>,
    /// Number of existing members, for the scale subresource.
    #[serde(default)]
    pub replicas: i32,
    /// Number of ready members.
    #[serde(default)]
    pub ready_replicas: i32,
    /// Number of voting members.
    #[serde(default)]
    pub voters: i32,
    /// Number of learners.
    #[serde(default)]
    pub learners: i32,
    /// Label selector for the member Pods, for the scale subresource.
    #[serde(default)]
    pub selector: String,
    /// The members by name.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub members: Vec<MemberStatus>,
    /// The operation in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationStatus>,
    /// State of the live migration from etcd, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorStatus>,
    /// Database size and quota, as last reported by the members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<CapacityStatus>,
    /// Active alarms.
    #[serde(default)]
    pub alarms: Vec<String>,
    /// The newest verified backup of this cluster, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupSummary>,
    /// State of the history archive. Only present if `spec.history` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<HistoryStatus>,
    /// The backup stores of the history archive and of the active schedules. Each is checked at
    /// first use, whenever it or its Secrets change, and every six hours.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub stores: Vec<StoreCheck>,
    /// The authentication and client TLS settings that are in effect, including those that the spec
    /// leaves out. While `AllMembersUpdated` is False, some members may still have the previous
    /// ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<AccessSettings>,
    /// Certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificates: Option<CertificatesStatus>,
    /// URL of the client Service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The conditions, by type, that report an outage which has lasted longer than a normal
    /// election or restart. The operator emits a Warning Event when it adds a condition to this
    /// list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lasting_outages: Vec<String>,
    /// The conditions. All of them are always present.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// One-word summary.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum Phase {
    /// Nothing is known yet.
    #[default]
    Pending,
    /// The first member is starting.
    Bootstrapping,
    /// The cluster is healthy.
    Running,
    /// Members are being added, removed or restarted.
    Updating,
    /// There is a quorum, but a voter is not serving or an alarm is active.
    Degraded,
    /// There is no quorum.
    Unavailable,
    /// All members are intentionally stopped.
    Hibernated,
    /// Reconciliation is paused.
    Paused,
    /// The operator makes no changes, because members report an unexpected cluster ID, or because
    /// their Pods are ready but it cannot reach any of them.
    Frozen,
    /// The spec is invalid.
    Rejected,
}

/// One member.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// Name of the member and of its StatefulSet.
    pub name: String,
    /// Member ID in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Raft role.
    #[serde(default)]
    pub role: MemberRole,
    /// Health state.
    #[serde(default)]
    pub state: MemberState,
    /// The cause of the member's state. Only set for causes that the operator handles specially.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<MemberReason>,
    /// When the member entered this state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// MetaStore version. Absent if the image is pinned by digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Node that the member runs on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Last reported revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// Number of Raft log entries not yet applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raft_lag: Option<u64>,
    /// Last reported database size in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub db_size_bytes: Option<i64>,
    /// Database bytes in use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub db_in_use_bytes: Option<i64>,
    /// Why the member is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// Role of a member.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum MemberRole {
    /// Not known.
    #[default]
    Unknown,
    /// The leader.
    Leader,
    /// A voter other than the leader.
    Follower,
    /// A non-voting member.
    Learner,
}

/// State of a member.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum MemberState {
    /// Not known.
    #[default]
    Unknown,
    /// The Pod is starting.
    Starting,
    /// Serving requests.
    Ready,
    /// Serving, but lagging far behind or responding slowly.
    Slow,
    /// Not responding, or reporting a problem.
    Unhealthy,
    /// The storage is corrupt, and repair has not started.
    Corrupt,
    /// Rebuilding its storage from the other members.
    Repairing,
    /// Intentionally stopped.
    Stopped,
    /// Stopped until it is replaced, because its data differs from that of the other members.
    Fenced,
}

/// The cause of a member's state.
#[derive(JsonSchema, Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum MemberReason {
    /// The member has given up on repairing its storage, because it needed too many repairs.
    DiskFailing,
    /// The member's node is down or unreachable.
    NodeDown,
}

/// The operation in progress.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OperationStatus {
    /// Type of the operation. Matches the `reason` of the Reconciling condition.
    #[serde(rename = "type")]
    pub operation: String,
    /// The current step.
    #[serde(default)]
    pub step: String,
    /// The affected member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// When the operation started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
}

/// State of a live migration.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MirrorStatus {
    /// Which cluster is authoritative.
    pub phase: MirrorPhase,
    /// Number of revisions by which this cluster lags the source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_revisions: Option<i64>,
    /// Revision up to which both histories were last verified to match.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compared_revision: Option<i64>,
    /// Number of recent writes that went directly to the source, bypassing this cluster. 0 if
    /// there were none in the last minute.
    pub direct_writes: i64,
    /// Final revision of the source. Only set after the cutover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_revision: Option<i64>,
    /// Why the mirror is falling behind, and which members have a problem with the source's
    /// endpoints. Absent if there is no problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// Which cluster is authoritative.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum MirrorPhase {
    /// The source cluster is authoritative.
    #[default]
    Mirroring,
    /// The cutover is in progress, and writes are paused.
    CuttingOver,
    /// This cluster is authoritative.
    Authoritative,
    /// A rollback to etcd is in progress, and writes are paused.
    RollingBack,
}

/// Database size and quota.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CapacityStatus {
    /// The quota that is in effect, in bytes.
    pub quota_bytes: i64,
    /// Bytes that count towards the quota.
    pub quota_used_bytes: i64,
    /// Size of the largest member database, in human-readable form.
    #[serde(rename = "maxDBSize")]
    pub max_db_size: String,
    /// Percentage of the quota in use.
    pub quota_used_percent: i64,
}

/// The newest verified backup of a cluster.
#[derive(JsonSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupSummary {
    /// Name of the backup.
    pub last_verified: String,
    /// Revision of the backup.
    pub revision: i64,
    /// When the backup finished.
    pub recovery_point: Time,
}

/// Certificates.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificatesStatus {
    /// The earliest expiry time of any certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_expiry: Option<Time>,
}
