//! Condition types and reasons. They are part of the API: scripts match on them.

/// The whole spec is in effect, and the objects that it references are usable.
pub const ACCEPTED: &str = "Accepted";
/// The cluster is serving linearizable reads and writes.
pub const AVAILABLE: &str = "Available";
/// The cluster has as many members as its spec, and each of them is serving.
pub const ALL_MEMBERS_READY: &str = "AllMembersReady";
/// Every member runs the desired template.
pub const ALL_MEMBERS_UPDATED: &str = "AllMembersUpdated";
/// All responding members report the original cluster ID.
pub const CLUSTER_ID_CONSISTENT: &str = "ClusterIDConsistent";
/// No storage is corrupt, no alarm is active, and the database is not near its quota.
pub const STORAGE_HEALTHY: &str = "StorageHealthy";
/// The newest verified backup is not overdue, and the history archive is up to date.
pub const BACKUP_HEALTHY: &str = "BackupHealthy";
/// TLS handshakes succeed and no certificate expires soon.
pub const CERTIFICATES_READY: &str = "CertificatesReady";
/// Reconciliation is paused.
pub const PAUSED: &str = "Paused";
/// Backups: the artifact and its manifest are in the backup store. Tasks: the task has succeeded.
pub const COMPLETE: &str = "Complete";
/// Backups: a test restore produced the same hash as the live data. In-place restores: the test
/// restore succeeded.
pub const VERIFIED: &str = "Verified";
/// Verified backups only: the last check found the artifact in the backup store. Unknown if the
/// store could not be read.
pub const STORED: &str = "Stored";
/// Expired backups only: False while the artifact cannot be deleted. Never True: once the artifact
/// is gone, the `MetaStoreBackup` is deleted too.
pub const DELETED: &str = "Deleted";
/// No single node or zone hosts a quorum of the members.
pub const MEMBERS_SPREAD: &str = "MembersSpread";
/// On every custom resource: the object matches its spec.
pub const READY: &str = "Ready";
/// On every custom resource: not ready yet, but expected to converge without a spec change.
pub const RECONCILING: &str = "Reconciling";
/// On every custom resource: failed, and needs manual intervention.
pub const STALLED: &str = "Stalled";

/// All conditions of a cluster, in display order. They are always present.
pub const CLUSTER_CONDITIONS: [&str; 13] = [
    ACCEPTED,
    AVAILABLE,
    ALL_MEMBERS_READY,
    ALL_MEMBERS_UPDATED,
    CLUSTER_ID_CONSISTENT,
    STORAGE_HEALTHY,
    BACKUP_HEALTHY,
    CERTIFICATES_READY,
    MEMBERS_SPREAD,
    PAUSED,
    READY,
    RECONCILING,
    STALLED,
];

/// Stable, machine-readable reasons.
pub mod reasons {
    /// The condition is in its normal state.
    pub const AS_EXPECTED: &str = "AsExpected";
    /// Not known yet.
    pub const UNKNOWN: &str = "Unknown";
    /// The spec has an invalid value that the schema cannot catch.
    pub const INVALID_SPEC: &str = "InvalidSpec";
    /// A referenced Secret is missing or lacks a key.
    pub const SECRET_NOT_FOUND: &str = "SecretNotFound";
    /// A referenced MetaStoreBackupStore does not exist.
    pub const STORE_NOT_FOUND: &str = "StoreNotFound";
    /// A referenced MetaStoreCluster does not exist.
    pub const CLUSTER_NOT_FOUND: &str = "ClusterNotFound";
    /// The operator cannot decode the object, and skips it.
    pub const UNDECODABLE: &str = "Undecodable";
    /// The spec would lower the quota to less than the data needs.
    pub const QUOTA_BELOW_DATA: &str = "QuotaBelowData";
    /// `storage.size` is smaller than the volumes.
    pub const VOLUMES_CANNOT_SHRINK: &str = "VolumesCannotShrink";
    /// There is no upgrade path from the running version to `spec.version`.
    pub const UNSUPPORTED_VERSION_CHANGE: &str = "UnsupportedVersionChange";
    /// The operator lacks a permission.
    pub const FORBIDDEN_BY_RBAC: &str = "ForbiddenByRBAC";
    /// An admission controller denied one of the operator's requests, for example because of a
    /// ResourceQuota.
    pub const FORBIDDEN_BY_ADMISSION: &str = "ForbiddenByAdmission";
    /// The spec requires cert-manager, which is not installed.
    pub const CERT_MANAGER_MISSING: &str = "CertManagerMissing";
    /// Fewer than a quorum of the voters respond.
    pub const QUORUM_LOST: &str = "QuorumLost";
    /// A quorum responds, but its members do not agree on a leader.
    pub const NO_LEADER: &str = "NoLeader";
    /// The members reject the root password from the Secret.
    pub const PASSWORD_REJECTED: &str = "PasswordRejected";
    /// A member failed to start with the new spec, so the previous spec is in effect.
    pub const ROLLED_BACK: &str = "RolledBack";
    /// A member failed to start with a newer operator's image or template, so the previous image
    /// and template are kept.
    pub const OPERATOR_ROLLED_BACK: &str = "OperatorRolledBack";
    /// An object not owned by the operator has a name that the cluster needs.
    pub const NAME_CONFLICT: &str = "NameConflict";
    /// The first member is not serving yet.
    pub const BOOTSTRAPPING: &str = "Bootstrapping";
    /// `spec.hibernated` is set.
    pub const HIBERNATED: &str = "Hibernated";
    /// Pods are ready, but the operator cannot reach any of them.
    pub const UNREACHABLE: &str = "Unreachable";
    /// A member is being added.
    pub const SCALING_OUT: &str = "ScalingOut";
    /// A member is being removed.
    pub const SCALING_IN: &str = "ScalingIn";
    /// Members are restarting with a new template, one at a time.
    pub const ROLLING_UPDATE: &str = "RollingUpdate";
    /// A member is being replaced.
    pub const REPLACING_MEMBER: &str = "ReplacingMember";
    /// The cluster is being restored from a backup.
    pub const RESTORING: &str = "Restoring";
    /// A volume is being expanded.
    pub const EXPANDING_STORAGE: &str = "ExpandingStorage";
    /// Space is being reclaimed, after an alarm or on schedule.
    pub const RECLAIMING_SPACE: &str = "ReclaimingSpace";
    /// Authentication is being enabled.
    pub const ENABLING_AUTH: &str = "EnablingAuth";
    /// Authentication is being disabled.
    pub const DISABLING_AUTH: &str = "DisablingAuth";
    /// The operation exceeded `spec.progressDeadline`, but continues.
    pub const PROGRESS_DEADLINE_EXCEEDED: &str = "ProgressDeadlineExceeded";
    /// The current step failed in Kubernetes or on a member, and will be retried.
    pub const RECONCILE_FAILED: &str = "ReconcileFailed";
    /// A read from the Kubernetes API failed, so no action is taken. The read will be retried.
    pub const OBSERVATION_FAILED: &str = "ObservationFailed";
    /// A member is not responding.
    pub const MEMBER_DOWN: &str = "MemberDown";
    /// Events only: a member has failed permanently, and is being removed.
    pub const MEMBER_FAILED: &str = "MemberFailed";
    /// Events only: the Secret of a CA is gone, so the operator creates another CA.
    pub const CA_REGENERATED: &str = "CARegenerated";
    /// Events only: the operator disables authentication, because `auth.enabled` is false.
    pub const AUTH_DISABLED: &str = "AuthDisabled";
    /// Events only: a task has failed, or was rejected.
    pub const TASK_FAILED: &str = "TaskFailed";
    /// A member has been slow for longer than `unhealthyAfter`.
    pub const MEMBER_SLOW: &str = "MemberSlow";
    /// A learner's node is unresponsive, so the learner is being replaced.
    pub const NODE_LOST: &str = "NodeLost";
    /// A second operator installation is watching the cluster, without making changes.
    pub const DUPLICATE_OPERATOR: &str = "DuplicateOperator";
    /// A learner is not catching up.
    pub const LEARNER_STUCK: &str = "LearnerStuck";
    /// The store is full: the NOSPACE alarm is active, or the next write raises it.
    pub const NOSPACE: &str = "NoSpace";
    /// The CORRUPT alarm is active: a member's data has diverged.
    pub const CORRUPT: &str = "Corrupt";
    /// A member has detected storage corruption, and has not started the repair.
    pub const STORAGE_CORRUPT: &str = "StorageCorrupt";
    /// A member is rebuilding its storage from the other members.
    pub const STORAGE_REPAIRING: &str = "StorageRepairing";
    /// Events only: the first member has restored a backup, or found none and started empty.
    pub const BOOTSTRAPPED: &str = "Bootstrapped";
    /// Events only: a member's storage has been repaired.
    pub const STORAGE_REPAIRED: &str = "StorageRepaired";
    /// A member needs replacing, but the hourly limit has been reached.
    pub const REPLACEMENT_RATE_LIMITED: &str = "ReplacementRateLimited";
    /// Members report different cluster IDs, or the ID of another cluster.
    pub const SPLIT_BRAIN_SUSPECTED: &str = "SplitBrainSuspected";
    /// The store exceeds 90% of its quota.
    pub const NEAR_QUOTA: &str = "NearQuota";
    /// The PVC of a running member was deleted.
    pub const CLAIM_DELETED: &str = "ClaimDeleted";
    /// A requested volume expansion has not completed.
    pub const RESIZE_PENDING: &str = "ResizePending";
    /// There is no backup schedule.
    pub const NO_SCHEDULE: &str = "NoSchedule";
    /// A backup schedule can never run.
    pub const INVALID_SCHEDULE: &str = "InvalidSchedule";
    /// No backup of this cluster has been verified.
    pub const NOT_VERIFIED: &str = "NotVerified";
    /// A backup object was recreated, and its artifact has not been found in the backup store yet.
    pub const RECREATED: &str = "Recreated";
    /// The artifact of a backup is gone or unreadable.
    pub const ARTIFACT_UNAVAILABLE: &str = "ArtifactUnavailable";
    /// The newest verified backup is too old.
    pub const BACKUP_OVERDUE: &str = "BackupOverdue";
    /// The last backup could not be restored, or its data does not match.
    pub const VERIFICATION_FAILED: &str = "VerificationFailed";
    /// The test restore of a backup succeeded, but there was no comparable hash of the live data.
    pub const NOT_COMPARED: &str = "NotCompared";
    /// The artifact of an expired backup cannot be deleted. The operator retries with backoff.
    pub const DELETION_FAILED: &str = "DeletionFailed";
    /// The Job of a backup is pending.
    pub const JOB_PENDING: &str = "JobPending";
    /// The last check could not write to a backup store, for example because of its credentials.
    pub const STORE_UNUSABLE: &str = "StoreUnusable";
    /// The backup store has several lines, and `latestOrEmpty` would not choose this cluster's.
    pub const SEVERAL_LINES: &str = "SeveralLines";
    /// The cluster's newest data goes to another backup store than that of `latestOrEmpty`.
    pub const OTHER_RECOVERY_STORE: &str = "OtherRecoveryStore";
    /// The last backup failed.
    pub const BACKUP_FAILED: &str = "BackupFailed";
    /// The history archive lags the cluster by more than a minute.
    pub const HISTORY_BEHIND: &str = "HistoryBehind";
    /// Within the last day, changes were compacted before they were archived, or the cluster has
    /// lost writes.
    pub const HISTORY_GAP: &str = "HistoryGap";
    /// TLS is off.
    pub const DISABLED: &str = "Disabled";
    /// A certificate expires soon and was not renewed.
    pub const RENEWAL_FAILED: &str = "RenewalFailed";
    /// A certificate has not been issued yet.
    pub const ISSUING: &str = "Issuing";
    /// The operator cannot issue a certificate for a user with the cluster's TLS settings.
    pub const CERTIFICATE_UNAVAILABLE: &str = "CertificateUnavailable";
    /// A user already exists, and the operator does not know its password.
    pub const PASSWORD_REQUIRED: &str = "PasswordRequired";
    /// Events only: a recovered user's generated password was lost, and the user has a new one.
    pub const PASSWORD_REGENERATED: &str = "PasswordRegenerated";
    /// Events only: the password of an existing user was replaced with the one in its Secret.
    pub const PASSWORD_REPLACED: &str = "PasswordReplaced";
    /// Events only: the cluster has users that were created for another cluster and came with its
    /// data, and no MetaStoreUser manages them.
    pub const UNMANAGED_USERS: &str = "UnmanagedUsers";
    /// Paused by `spec.paused`.
    pub const SPEC: &str = "Spec";
    /// Paused by the annotation `metastore.io/paused`.
    pub const ANNOTATION: &str = "Annotation";
    /// One node holds a quorum.
    pub const QUORUM_ON_ONE_NODE: &str = "QuorumOnOneNode";
    /// One zone, or another domain of `pods.topologyKeys`, holds a quorum.
    pub const QUORUM_IN_ONE_ZONE: &str = "QuorumInOneZone";
    /// The rolling restart is deferred to the next maintenance window.
    pub const UPDATE_DEFERRED: &str = "UpdateDeferred";
    /// Services, certificates or settings are being updated.
    pub const UPDATING: &str = "Updating";
    /// A schedule is suspended.
    pub const SUSPENDED: &str = "Suspended";
    /// A task with this name has already started, so this one does not run.
    pub const ALREADY_STARTED: &str = "AlreadyStarted";
    /// Members are not ready.
    pub const MEMBERS_NOT_READY: &str = "MembersNotReady";
    /// Members run an older template.
    pub const MEMBERS_OUTDATED: &str = "MembersOutdated";
}
