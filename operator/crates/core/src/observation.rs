//! The observed state of a cluster. An unresponsive member is recorded as a fact, not treated as an
//! error.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{NodeSelector, Taint};
use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::{
    AccessSettings, BackupStore, BackupSummary, ClusterSpec, ClusterStatus, JobPhase, MemberStatus,
    MirrorPhase, MirrorStatus, RestoreSource, TaskSpec, TaskStatus,
};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::action::Action;
use crate::job::JobState;
use crate::managed_users::ManagedUsers;
pub use crate::records::{Alarm, AlarmKind, BadTemplate, RestoreRecord};
use crate::waiting::WaitingReason;

/// Namespace and name of a cluster.
pub type ClusterName = (String, String);

/// Everything observed about one cluster in one reconcile pass.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// Name of the cluster.
    pub cluster: String,
    /// Namespace of the cluster.
    pub namespace: String,
    /// UID of the MetaStoreCluster.
    pub uid: String,
    /// Generation of the spec.
    pub generation: i64,
    /// The MetaStoreCluster is being deleted.
    pub is_deleting: bool,
    /// The MetaStoreCluster has the operator's finalizer.
    pub has_finalizer: bool,
    /// The members will outlive the object, because it is deleted with `--cascade=orphan`.
    pub is_orphaning_members: bool,
    /// The pause annotation is set.
    pub is_paused_by_annotation: bool,
    /// Reason and message if a setting cannot take effect, while the rest of the spec does.
    pub unapplied_setting: Option<(&'static str, String)>,
    /// The backup artifact to bootstrap from, or why it is unavailable. `None` if the spec names
    /// no backup.
    pub bootstrap_artifact: Option<Result<String, BackupUnavailable>>,
    /// The cert-manager API is installed.
    pub has_cert_manager: bool,
    /// The root Secret contains a password.
    pub has_root_password: bool,
    /// That password is longer than members accept.
    pub is_root_password_too_long: bool,
    /// Objects that the operator did not create, but whose names the cluster needs.
    pub name_conflicts: Vec<String>,
    /// Durable operator state. Absent until bootstrapping starts, or if its ConfigMap is lost.
    pub persisted: Option<PersistedState>,
    /// Names of shared objects, such as Services and disruption budgets, that differ from the
    /// desired state.
    pub stale_objects: Vec<String>,
    /// The subset of `stale_objects` that do not exist at all.
    pub missing_objects: Vec<String>,
    /// The state of the certificates.
    pub certificates: CertificatesObservation,
    /// One entry per member StatefulSet, sorted by name.
    pub members: Vec<MemberObservation>,
    /// Members that have a PVC but no StatefulSet, excluding former members whose PVCs were
    /// retained.
    pub orphan_claims: Vec<String>,
    /// Members whose PVCs have lost their labels, and were recognized by their names instead. Only
    /// set while there is no identity ConfigMap.
    pub unlabelled_members: Vec<String>,
    /// The cluster's member list, from a linearizable read made after `members` was observed.
    pub member_list: Option<Vec<ListedMember>>,
    /// Active alarms.
    pub alarms: Vec<Alarm>,
    /// The state of the live migration. `None` if there is none, or it is unknown.
    pub mirror: Option<MirrorStatus>,
    /// Whether the leader has responded that the cluster is not a mirror and has not cut over,
    /// although the spec configures a mirror. That is the case after a restore, for example.
    pub is_not_a_mirror: bool,
    /// Whether authentication is enabled, or `None` if unknown.
    pub is_auth_enabled: Option<bool>,
    /// Which logins the members accept.
    pub login: LoginState,
    /// Resource version of the root password Secret, or empty if it does not exist.
    pub root_secret_version: String,
    /// The effective spec, serialized.
    pub serialized_spec: String,
    /// Reason and message if the effective spec has been rolled back to an older one.
    pub rollback: Option<(String, String)>,
    /// Recently failed actions, which this pass skips.
    pub backed_off: Vec<Action>,
    /// The Kubernetes nodes. Empty if the operator lacks permission to read them, or has not read
    /// them yet.
    pub nodes: Vec<NodeObservation>,
    /// The operator watches only some namespaces, and so has no permission to read nodes and PVs.
    pub are_nodes_hidden: bool,
    /// Namespace of a second operator installation that is trying to manage the cluster, if any.
    pub duplicate_operator: Option<String>,
    /// Restarts caused by an operator upgrade must wait, because other clusters are being rolled.
    pub must_defer_rollout: bool,
    /// The desired member template, serialized. It excludes the quota, which depends on the
    /// volumes.
    pub serialized_template: String,
    /// Hash of the desired template, including the quota.
    pub desired_template_hash: String,
    /// The desired volume size.
    pub desired_storage_bytes: u64,
    /// The quota in bytes.
    pub quota_bytes: u64,
    /// A never-used name for the next member.
    pub next_member_name: String,
    /// The last status written.
    pub previous_status: ClusterStatus,
    /// Unfinished tasks, oldest first.
    pub tasks: Vec<TaskObservation>,
    /// The oldest in-place restore task that has not started restoring, if any.
    pub restore: Option<RestoreObservation>,
    /// Backups of the cluster.
    pub backups: BackupsObservation,
    /// The history archiver Pods and the test restore.
    pub history: HistoryObservation,
    /// The backup stores that the cluster writes to.
    pub stores: Vec<StoreObservation>,
}

impl Observation {
    /// Returns the member with this name, or `None` if it has no StatefulSet.
    pub fn member(&self, name: &str) -> Option<&MemberObservation> {
        self.members.iter().find(|member| member.name == name)
    }

    pub(crate) fn previous_member_status(&self, name: &str) -> Option<&MemberStatus> {
        self.previous_status
            .members
            .iter()
            .find(|member| member.name == name)
    }

    /// Returns the probe responses of all members that responded.
    pub fn responses(&self) -> impl Iterator<Item = &ProbeResponse> {
        self.members
            .iter()
            .filter_map(|member| member.probe.response())
    }

    fn is_bootstrapped(&self) -> bool {
        self.persisted
            .as_ref()
            .is_some_and(|persisted| persisted.cluster_id.is_some())
    }

    /// Whether clients may be routed to the members: only when the cluster is bootstrapped, and
    /// authentication is enabled if the spec requires it.
    pub fn may_serve_clients(&self, spec: &ClusterSpec) -> bool {
        self.is_bootstrapped() && !(spec.auth.is_enabled() && self.is_auth_enabled == Some(false))
    }

    /// Whether Pods should use TLS to call the Service. While TLS is being enabled, some backends
    /// still lack it.
    pub fn service_uses_tls(&self, spec: &ClusterSpec) -> bool {
        spec.tls.client.mode().is_encrypted() && !self.members.iter().any(|member| member.lacks_tls)
    }

    /// Whether the root password can be changed: none is set yet, the operator's user can set it,
    /// or the members reject all logins, in which case a member resets it on startup.
    pub fn can_set_root_password(&self) -> bool {
        !self.is_bootstrapped()
            || self.is_auth_enabled == Some(false)
            || matches!(self.login, LoginState::Operator | LoginState::Rejected)
    }

    /// Whether the cluster is mirroring a source cluster, which then controls alarms, users and the
    /// quota.
    pub fn is_mirroring(&self) -> bool {
        self.responses().any(|response| response.is_mirroring)
    }

    /// Returns the mirror status that the leader reports, or else the last one that still holds.
    pub fn last_known_mirror(&self) -> Option<&MirrorStatus> {
        let previous = self.previous_status.mirror.as_ref();
        let previous =
            previous.filter(|it| !self.is_not_a_mirror || it.phase == MirrorPhase::Authoritative);
        self.mirror.as_ref().or(previous)
    }

    /// Returns the first active alarm of this kind.
    pub fn alarm(&self, kind: AlarmKind) -> Option<&Alarm> {
        self.alarms.iter().find(|alarm| alarm.kind == kind)
    }

    /// Returns the leader's id, or `None` if no member reports one or they disagree.
    pub fn leader_id(&self) -> Option<u64> {
        let mut leaders = self
            .responses()
            .map(|response| response.leader_id)
            .filter(|id| *id != 0);
        let first = leaders.next()?;
        leaders.all(|id| id == first).then_some(first)
    }

    /// Returns the leader's name, or `None` if its id is unknown or not yet recorded on its
    /// StatefulSet.
    pub fn leader_name(&self) -> Option<String> {
        let leader = self.leader_id()?;
        let mut members = self.members.iter();
        let member = members.find(|member| member.recorded_id == Some(leader))?;
        Some(member.name.clone())
    }
}

/// The operator's durable state for a cluster, stored in the ConfigMap `<cluster>-identity`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PersistedState {
    /// The seed: the member that bootstrapped the cluster.
    pub seed: String,
    /// The initial cluster token, which makes the cluster id unique.
    pub token: String,
    /// The cluster id, once the seed has started serving.
    pub cluster_id: Option<u64>,
    /// The member being added. Recorded before the membership change.
    pub pending_member: Option<String>,
    /// A healthy member to be replaced. Its replacement is added first.
    pub member_to_replace: Option<String>,
    /// `member_to_replace` is only being relocated to another node, so the replacement can be
    /// cancelled.
    pub is_relocating: bool,
    /// When a relocation was last abandoned.
    pub relocation_abandoned_at: Option<Timestamp>,
    /// Which members were replaced, and when; newest last.
    pub replacements: Vec<(String, Timestamp)>,
    /// During a quorum recovery, the surviving member from which the cluster is rebuilt.
    pub survivor: Option<String>,
    /// When space was last reclaimed because of a NOSPACE alarm.
    pub reclaim_started_at: Option<Timestamp>,

    /// The revision of the operator's last compaction.
    pub compacted_revision: i64,
    /// The lowest quota usage in percent since the operator's last compaction: an estimate of the
    /// live data.
    pub live_data_percent: u64,
    /// The target revision of the next compaction to free space, and when that compaction was
    /// planned.
    pub planned_compaction: Option<(i64, Timestamp)>,
    /// Names and UIDs of started tasks, newest last. A task that reuses one of these names does
    /// not run.
    pub started_tasks: Vec<(String, String)>,
    /// Names of the started tasks that have succeeded.
    pub succeeded_tasks: Vec<String>,
    /// The number of unsuccessful rebalancing attempts, and the time of the last one.
    pub rebalance_attempts: Option<(u32, Timestamp)>,
    /// The backup that the cluster was bootstrapped from: an empty string if there was none,
    /// `None` if unknown.
    pub restored_from: Option<String>,
    /// The record of the restore that gave the cluster its ID, if there was one. Jobs write it to
    /// each backup store that the cluster uses.
    pub lineage: Option<serde_json::Value>,
    /// UID of the MetaStoreCluster that `good_spec` is from. The data matches its `bootstrap`.
    pub good_spec_uid: String,
    /// UID of the last MetaStoreCluster under which the members were seen mirroring.
    pub mirror_uid: String,
    /// The authentication and client TLS settings that the cluster has. Unlike `good_spec`, they
    /// are recorded before any member gets them.
    pub access: Option<AccessSettings>,
    /// The last known good spec, serialized: all members were serving with it.
    pub good_spec: Option<String>,
    /// The last known good member template, serialized.
    pub good_template: Option<String>,
    /// A template whose rollout made a member stop serving. `good_template` is used instead.
    pub bad_template: Option<BadTemplate>,
    /// The in-place restore in progress.
    pub restore: Option<RestoreRecord>,
    /// The users that the operator may delete.
    pub managed_users: ManagedUsers,
}

/// Returns the last known good spec, if there is one.
pub(crate) fn good_spec(persisted: &PersistedState) -> Option<ClusterSpec> {
    serde_json::from_str(persisted.good_spec.as_ref()?).ok()
}

impl BadTemplate {
    /// Whether this is the currently desired template.
    pub fn matches_desired(&self, observed: &Observation) -> bool {
        self.generation == observed.generation && self.template_hash == Self::hash(observed)
    }

    /// Hashes the desired template without the quota, which changes when the volumes grow.
    pub fn hash(observed: &Observation) -> String {
        let digest = Sha256::digest(&observed.serialized_template);
        digest
            .iter()
            .take(8)
            .map(|byte| format!("{byte:02x}"))
            .collect()
    }
}

/// Why the backup that a spec or task refers to cannot be restored.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BackupUnavailable {
    /// Neither `backupRef` nor `source` is set.
    #[error("no backup is specified")]
    Unspecified,
    /// The named MetaStoreBackup does not exist.
    #[error("there is no MetaStoreBackup {0}")]
    NotFound(String),
    /// The named MetaStoreBackup has no artifact.
    #[error("the backup {0} is not complete")]
    Incomplete(String),
    /// The named MetaStoreBackup is marked as expired, so its artifact may disappear at any time.
    #[error("the backup {0} has expired, and is being deleted")]
    Expired(String),
    /// An in-place restore names a MetaStoreBackup of another cluster.
    #[error(
        "the backup {name} is of another cluster, {cluster}. To restore it here anyway, name its \
         store and artifact in `source` instead of using `backupRef`"
    )]
    OtherCluster {
        /// Name of the backup.
        name: String,
        /// The cluster that it was taken from.
        cluster: String,
    },
    /// The named MetaStoreBackupStore does not exist.
    #[error("there is no MetaStoreBackupStore {0}")]
    StoreNotFound(String),
    /// The named MetaStoreBackupStore exists, but the operator cannot read its spec.
    #[error("the MetaStoreBackupStore {name} cannot be decoded: {error}")]
    StoreUndecodable {
        /// Name of the store.
        name: String,
        /// The decoder's message.
        error: String,
    },
}

impl BackupUnavailable {
    /// Returns the reason for a condition that reports this.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::StoreNotFound(_) => metastore_operator_api::conditions::reasons::STORE_NOT_FOUND,
            _ => metastore_operator_api::conditions::reasons::INVALID_SPEC,
        }
    }
}

/// The observed state of an in-place restore task.
#[derive(Clone, Debug)]
pub struct RestoreObservation {
    /// Name of the task.
    pub task: String,
    /// The backup to restore, or why it cannot be restored.
    pub source: Result<RestoreSource, BackupUnavailable>,
    /// The test restore Job.
    pub test_restore: JobState,
    /// Why the API server would reject the new seed's PVC, if it would.
    pub claim_rejection: Option<String>,
    /// Phase of the safety backup of the current data, or `None` if it does not exist yet.
    pub safety_backup: Option<JobPhase>,
}

/// Which logins the members accept.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum LoginState {
    /// Unknown, or authentication is disabled.
    #[default]
    Unknown,
    /// The operator's user is accepted.
    Operator,
    /// The operator's user is accepted, but the root Secret has a new password that has not been
    /// applied yet.
    RootPasswordChanged,
    /// Only root is accepted: the operator's user is missing or has a different password.
    OnlyRoot,
    /// Both root and the operator's user are rejected.
    Rejected,
}

/// A member, as reported by Kubernetes and by the member itself.
#[derive(Clone, Debug, Default)]
pub struct MemberObservation {
    /// Name of the StatefulSet.
    pub name: String,
    /// The StatefulSet's desired replicas: 0 or 1.
    pub desired_replicas: i32,
    /// Hash of the StatefulSet's template.
    pub template_hash: String,
    /// The member's lifecycle phase.
    pub phase: MemberPhase,
    /// The member id recorded on the StatefulSet.
    pub recorded_id: Option<u64>,
    /// The member is kept at zero replicas until it is replaced.
    pub is_fenced: bool,
    /// The StatefulSet is being deleted.
    pub is_deleting: bool,
    /// Names and peer URLs of its initial cluster. Empty unless it is joining.
    pub initial_cluster_for_new_member: Vec<(String, String)>,
    /// The member's ConfigMap is missing or was modified externally.
    pub has_config_drift: bool,
    /// Its StatefulSet has finished its rollout, but would still restart the Pod at once if someone
    /// edited the template.
    pub needs_pinning: bool,
    /// The member is configured without client TLS.
    pub lacks_tls: bool,
    /// The member is configured to accept only clients that use TLS.
    pub requires_tls: bool,
    /// When the member was last defragmented.
    pub defragmented_at: Option<Timestamp>,
    /// When its StatefulSet's template was last set, if known.
    pub template_applied_at: Option<Timestamp>,
    /// Its Pod.
    pub pod: Option<PodObservation>,
    /// Why its Pod could not be created, if Kubernetes reports a reason.
    pub pod_error: Option<String>,
    /// Its host name, if the member is not serving and DNS cannot resolve that name.
    pub unresolved_host: Option<String>,
    /// Its PVC.
    pub claim: Option<ClaimObservation>,
    /// The result of the status request to the member.
    pub probe: Probe,
    /// The state of its storage. A peer relays this while the member's client port is closed.
    pub storage: StorageState,
}

/// The storage state that a member reports.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum StorageState {
    /// There is no report.
    #[default]
    Unknown,
    /// No known damage.
    Intact,
    /// Corrupt, and the repair has not started. Holds the member's message.
    Corrupt(String),
    /// Corrupt, and the member has given up on repairs. Holds the member's message.
    DiskFailing(String),
    /// Being repaired. Holds the member's message.
    Repairing(String),
}

/// The lifecycle phase of a member, stored in an annotation. The default is the most restrictive
/// phase.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum MemberPhase {
    /// The member may bootstrap the cluster.
    Bootstrapping,
    /// The member may join the cluster.
    Joining,
    /// The member has joined, and may only start with its existing data.
    #[default]
    Running,
    /// The member is being forced into a single-member cluster after quorum loss.
    Recovering,
}

/// A Pod.
#[derive(Clone, Debug, Default)]
pub struct PodObservation {
    /// The Pod is Ready.
    pub is_ready: bool,
    /// Kubernetes has marked the Pod as not ready, although its kubelet last reported it as ready.
    /// That happens when its node is down or unreachable.
    pub is_marked_not_ready: bool,
    /// It is being deleted.
    pub is_terminating: bool,
    /// Its node, or `None` if it is not scheduled yet.
    pub node: Option<String>,
    /// When the server first started or, until then, when the Pod was created.
    pub started_at: Option<Timestamp>,
    /// When the server's container last started, or `None` if it is not running.
    pub running_since: Option<Timestamp>,
    /// The server's image tag, or `None` if the image is pinned by digest.
    pub image_tag: Option<String>,
    /// Hash of the template it runs.
    pub template_hash: String,
    /// Why the Pod is not running, if Kubernetes reports a reason.
    pub waiting_reason: Option<WaitingReason>,
    /// The state of the init container that restores a backup, if the Pod has one.
    pub restore: Option<RestoreProgress>,
    /// The deadline for the kubelet to start or terminate the Pod, which may be in the future.
    /// Once the deadline has passed, the node counts as unresponsive.
    pub node_unresponsive_since: Option<Timestamp>,
}

/// The state of the init container that restores a backup.
#[derive(Clone, Debug, PartialEq)]
pub enum RestoreProgress {
    /// It has not succeeded yet. Holds the error of its last attempt, if any.
    Pending(Option<String>),
    /// It has succeeded.
    Done {
        /// What it has restored.
        message: String,
        /// The record of the restore. `None` if it has restored nothing.
        lineage: Option<serde_json::Value>,
    },
}

/// A PVC.
#[derive(Clone, Debug, Default)]
pub struct ClaimObservation {
    /// The requested size.
    pub requested_bytes: u64,
    /// The actual size, or 0 if the PVC is not bound.
    pub capacity_bytes: u64,
    /// Why its expansion is pending, if Kubernetes reports a reason.
    pub waiting_reason: Option<String>,
    /// Its storage class.
    pub storage_class: Option<String>,
    /// The class is the Kubernetes default, because the spec named none.
    pub has_default_class: bool,
    /// The ID of the cluster whose data it holds, or `None` if its member has never started.
    pub cluster_id: Option<u64>,
    /// The member that uses this PVC has run in the peer TLS mode `Required`.
    pub requires_peer_tls: bool,
    /// The cluster's authentication and client TLS settings, as recorded on the PVC.
    pub access: Option<AccessSettings>,
    /// The volume's node affinity, if any and known. It is fetched only in a single-member
    /// cluster, or while the Pod is unscheduled or on a cordoned node.
    pub node_affinity: Option<NodeSelector>,
    /// Its volume is permanently lost.
    pub is_lost: bool,
    /// It is being deleted.
    pub is_deleting: bool,
}

/// The result of a status request to a member.
#[derive(Clone, Debug, Default)]
pub enum Probe {
    /// The member was not probed, because it has no address.
    #[default]
    Skipped,
    /// The request timed out or failed, with this error.
    Failed(String),
    /// The member responded.
    Responded(ProbeResponse),
}

impl Probe {
    /// The response, if there is one.
    pub fn response(&self) -> Option<&ProbeResponse> {
        match self {
            Self::Responded(response) => Some(response),
            Self::Skipped | Self::Failed(_) => None,
        }
    }
}

/// A member's status.
#[derive(Clone, Debug, Default)]
pub struct ProbeResponse {
    /// The latency of the request.
    pub response_time: Duration,
    /// Member id.
    pub member_id: u64,
    /// Cluster id.
    pub cluster_id: u64,
    /// The leader that it reports; 0 for none.
    pub leader_id: u64,
    /// Whether it is a learner.
    pub is_learner: bool,
    /// Whether the member reports that it is much slower than its peers.
    pub is_slow: bool,
    /// The IDs of the members that do not respond to this member's pings.
    pub disconnected_peers: Vec<u64>,

    /// Storage version.
    pub storage_version: String,
    /// Current revision.
    pub revision: i64,
    /// The Raft commit index.
    pub raft_index: u64,
    /// Index of the last applied entry.
    pub raft_applied_index: u64,
    /// Database size.
    pub db_size_bytes: i64,
    /// The part of the database that is in use.
    pub db_in_use_bytes: i64,
    /// The quota it is running with. Zero or less if it has none or does not report it.
    pub db_quota_bytes: i64,
    /// The bytes that count towards the quota.
    pub quota_used_bytes: i64,
    /// Whether it is mirroring a source cluster, which then controls alarms, users and the quota.
    pub is_mirroring: bool,
    /// The cluster's alarms, as of the last applied entry.
    pub alarms: Vec<Alarm>,
}

/// An entry in the cluster's member list.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ListedMember {
    /// Member id.
    pub id: u64,
    /// Member name. Empty until its first start.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// Whether it is a learner.
    pub is_learner: bool,
}

/// A Kubernetes node.
#[derive(Clone, Debug, Default)]
pub struct NodeObservation {
    /// Its name.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// It is marked as unschedulable, or an autoscaler is removing it.
    pub is_cordoned: bool,
    /// Its taints. Kubernetes also taints a node that is not ready.
    pub taints: Vec<Taint>,
}

/// The observed state of a cluster's certificates.
#[derive(Clone, Debug, Default)]
pub struct CertificatesObservation {
    /// Client or peer TLS is enabled.
    pub is_enabled: bool,
    /// All certificates have been issued.
    pub is_ready: bool,
    /// Reason and message of a problem, if any.
    pub problem: Option<(String, String)>,
    /// The earliest expiry.
    pub next_expiry: Option<Timestamp>,
    /// Secrets that the operator must write, because a certificate is missing, expires soon or
    /// lacks a required SAN.
    pub due: Vec<String>,
    /// The Secrets of the CAs that must sign those certificates, but do not exist.
    pub missing_cas: Vec<String>,
}

/// A task.
#[derive(Clone, Debug, Default)]
pub struct TaskObservation {
    /// Its name.
    pub name: String,
    /// UID of the task object.
    pub uid: String,
    /// Its spec.
    pub spec: TaskSpec,
    /// Its status.
    pub status: TaskStatus,
    /// Its creation time, if Kubernetes reports it.
    pub created_at: Option<Timestamp>,
    /// The Job, for an undo task.
    pub job: JobState,
}

/// Backups of the cluster.
#[derive(Clone, Debug, Default)]
pub struct BackupsObservation {
    /// The cluster has a schedule. Suspended schedules count only if there is no other.
    pub has_schedule: bool,
    /// The names of the backup stores of the active schedules.
    pub schedule_stores: Vec<String>,
    /// Reason and message if a schedule cannot run.
    pub schedule_problem: Option<(&'static str, String)>,
    /// The earliest time at which any schedule is due, counting from its last good backup or its
    /// creation. May be in the past.
    pub next_due: Option<Timestamp>,
    /// The revision of the last complete backup, or 0.
    pub last_revision: i64,
    /// The last verified backup with the cluster's current ID.
    pub last_verified: Option<BackupSummary>,
    /// Why the last check could not read `last_verified`, if it could not.
    pub unreadable: Option<String>,
    /// When the first backup after `last_verified` is due. May be in the past.
    pub last_verified_until: Option<Timestamp>,
    /// Name of a failed backup, if it is the newest one of its schedule.
    pub last_failed: Option<String>,
    /// Name of a backup whose verification failed, if it is the newest one of its schedule.
    pub verification_failed: Option<String>,
}

/// A backup store that the cluster writes to.
#[derive(Clone, Debug, Default)]
pub struct StoreObservation {
    /// Name of the MetaStoreBackupStore.
    pub name: String,
    /// Its spec.
    pub spec: BackupStore,
    /// Whether `latestOrEmpty` restores from this store's files.
    pub is_recovery_source: bool,
    /// A Secret that it refers to, and that does not exist.
    pub missing_secret: Option<String>,
    /// Hash of everything that the result of a check depends on in Kubernetes.
    pub settings_hash: String,
    /// Name of the Job for the next check.
    pub job_name: String,
    /// The state of that Job.
    pub job: JobState,
}

/// The history archiver Pods and the test restore.
#[derive(Clone, Debug, Default)]
pub struct HistoryObservation {
    /// The name of the archive's MetaStoreBackupStore, if that does not exist.
    pub missing_store: Option<String>,
    /// Why that store cannot be used, if known.
    pub store_error: Option<BackupUnavailable>,
    /// The Pods' status reports.
    pub reports: Vec<HistoryReport>,
    /// Why a Pod is missing or not responding. Empty if all of them respond.
    pub problem: String,
    /// Hash of the Secrets that the Pods use.
    pub secrets_hash: String,
    /// The test restore Job.
    pub test_restore: JobState,
}

impl HistoryObservation {
    /// Returns why the archive's MetaStoreBackupStore cannot be used, if it cannot.
    pub(crate) fn store_problem(&self) -> Option<String> {
        let not_found = BackupUnavailable::StoreNotFound(self.missing_store.clone()?);
        Some(self.store_error.as_ref().unwrap_or(&not_found).to_string())
    }
}

/// The response of `metastore-history archive` to `GET /status`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HistoryReport {
    /// The earliest restorable point in time, or `None` if there is no snapshot yet.
    pub from: Option<Timestamp>,
    /// Every change up to this time has been archived.
    pub until: Option<Timestamp>,
    /// The newest archived revision.
    pub revision: i64,
    /// Age of `until`, according to the Pod's clock.
    pub lag_seconds: f64,
    /// Number of gaps in the archive.
    pub gaps: i64,
    /// When the last gap ended.
    pub last_gap: Option<Timestamp>,
    /// The last error, or empty.
    pub error: String,
}
