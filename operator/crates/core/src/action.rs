//! The actions of the operator. Each reconcile pass performs one.

use std::time::Duration;

use metastore_operator_api::{AccessSettings, JobPhase, UndoStatus};

use crate::records::{Alarm, BadTemplate, RestoreRecord};

/// Prefix of the template hash of a member started with `--force-new-cluster`.
pub const FORCE_NEW_CLUSTER_TEMPLATE_PREFIX: &str = "force-new-cluster-";

/// Prefix of the template hash of a member that resets the root password on startup.
pub(crate) const PASSWORD_RESET_TEMPLATE_PREFIX: &str = "password-";

/// Template hash of a member started with `--force-new-cluster`.
///
/// No desired template has this hash, so the member is restarted once more, without the flag. It
/// includes the spec's generation, so that a correction reaches a member that cannot start. The
/// hash of the desired template would not work for this, because it can also change without a
/// change to the spec, for example when a template that was rolled back is retried.
pub fn force_new_cluster_hash(generation: i64) -> String {
    format!("{FORCE_NEW_CLUSTER_TEMPLATE_PREFIX}{generation}")
}

/// Like [`force_new_cluster_hash`], for a member that resets the root password from this version of
/// its Secret.
pub fn password_reset_hash(secret_version: &str, generation: i64) -> String {
    format!("{PASSWORD_RESET_TEMPLATE_PREFIX}{secret_version}-{generation}")
}

/// A single idempotent step. The variant names appear in metric labels and Event reasons.
#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr)]
pub enum Action {
    /// Do nothing, and requeue after this interval.
    Wait(Duration),
    /// Create the `<cluster>-identity` ConfigMap, which holds the operator's durable state. Fails
    /// if it already exists.
    CreateState {
        /// The member that will bootstrap the cluster.
        seed: String,
    },
    /// Recreate the missing identity ConfigMap of a running cluster.
    RecreateState {
        /// The cluster id that the members report.
        cluster_id: u64,
    },
    /// Update the identity ConfigMap.
    UpdateState(StateUpdate),
    /// Apply the shared objects: Services, disruption budgets, configuration and so on.
    ApplySharedObjects,
    /// Issue or renew the certificates that are due, without touching anything else.
    SignCertificates,
    /// Create the StatefulSet of a member.
    CreateMember {
        /// Member name.
        name: String,
        /// How the member starts if its volume is empty.
        start: StartMode,
    },
    /// Rewrite a member's startup configuration without restarting it.
    SetStartMode {
        /// Member name.
        name: String,
        /// How the member starts if its volume is empty.
        start: StartMode,
        /// Member id, once known.
        member_id: Option<u64>,
    },
    /// Update a member to the desired template, which restarts it.
    Roll {
        /// Member name.
        name: String,
    },
    /// Keep a member's Pod at its revision until the next `Roll`, even if someone edits its
    /// StatefulSet.
    Pin {
        /// Member name.
        name: String,
    },
    /// Restart a member as a single-member cluster.
    ForceNewCluster {
        /// Member name.
        name: String,
    },
    /// Set the replicas of a member's StatefulSet.
    Scale {
        /// Member name.
        name: String,
        /// 0 or 1.
        replicas: i32,
    },
    /// Stop a member until it is replaced.
    Fence {
        /// Member name.
        name: String,
    },
    /// Delete the StatefulSet of a removed member.
    DeleteMember {
        /// Member name.
        name: String,
        /// Whether to delete its PVC too, rather than mark it as retired (kept, but never used
        /// again).
        deletes_claim: bool,
    },
    /// Mark a PVC that belongs to no member as retired.
    RetireClaim {
        /// Member name.
        name: String,
    },
    /// Expand a member's volume.
    ExpandVolume {
        /// Member name.
        name: String,
        /// The new size.
        bytes: u64,
    },
    /// Add a new member to the cluster as a learner.
    AddLearner {
        /// Member name.
        name: String,
        /// Its peer URL.
        peer_url: String,
    },
    /// Promote a learner. The server rejects this until the learner has caught up.
    Promote {
        /// Member id.
        id: u64,
        /// Member name.
        name: String,
    },
    /// Transfer leadership.
    MoveLeader {
        /// The current leader.
        from: u64,
        /// The transferee.
        to: u64,
    },
    /// Remove a member from the cluster.
    RemoveMember {
        /// Member id.
        id: u64,
        /// Member name, taken from its peer URL if it has never started.
        name: String,
    },
    /// Update a member's peer URL.
    UpdatePeerUrl {
        /// Member id.
        id: u64,
        /// Member name.
        name: String,
        /// The new URL.
        peer_url: String,
    },
    /// Compact the keyspace, and record that space is being reclaimed.
    CompactForSpace {
        /// The revision to compact at.
        revision: i64,
    },
    /// Defragment one member.
    Defragment {
        /// Member name.
        name: String,
    },
    /// Disarm an alarm.
    Disarm(Alarm),
    /// Create the root and operator users, and enable authentication.
    EnableAuth,
    /// Set the root password from its Secret.
    SetRootPassword,
    /// Restart a member so that it resets the root password from the Secret on startup.
    ResetRootPassword {
        /// Member name.
        name: String,
    },
    /// Disable authentication. Users and roles are kept.
    DisableAuth,
    /// Run one step of a task, or finish it.
    Task {
        /// Task name.
        name: String,
        /// The step to run.
        step: TaskStep,
    },
    /// Start the Job that test-restores the history archive.
    VerifyHistory,
    /// Start the Job that checks a backup store.
    CheckStore {
        /// Name of the MetaStoreBackupStore.
        name: String,
    },
    /// Add or remove the finalizer.
    SetFinalizer {
        /// Whether the finalizer should be present.
        present: bool,
    },
    /// Finalize a deleted cluster: delete its PVCs and identity ConfigMap, then remove the
    /// finalizer.
    DeleteData,
}

impl Action {
    pub(crate) fn create_member(name: &str, start: StartMode) -> Self {
        Self::CreateMember {
            name: name.to_owned(),
            start,
        }
    }

    pub(crate) fn set_start_mode(name: &str, start: StartMode, member_id: Option<u64>) -> Self {
        Self::SetStartMode {
            name: name.to_owned(),
            start,
            member_id,
        }
    }

    pub(crate) fn roll(name: &str) -> Self {
        Self::Roll {
            name: name.to_owned(),
        }
    }

    pub(crate) fn scale(name: &str, replicas: i32) -> Self {
        Self::Scale {
            name: name.to_owned(),
            replicas,
        }
    }

    pub(crate) fn remove_member(id: u64, name: &str) -> Self {
        Self::RemoveMember {
            id,
            name: name.to_owned(),
        }
    }

    pub(crate) fn defragment(name: &str) -> Self {
        Self::Defragment {
            name: name.to_owned(),
        }
    }

    pub(crate) fn task(name: &str, step: TaskStep) -> Self {
        Self::Task {
            name: name.to_owned(),
            step,
        }
    }

    pub(crate) fn finish_task(name: &str, phase: JobPhase, result: impl Into<String>) -> Self {
        let result = result.into();
        Self::task(name, TaskStep::Finish { phase, result })
    }

    /// Whether failures are retried with exponential backoff. Availability does not depend on these
    /// actions. Each of them is either expensive for a member, or may keep being rejected by an
    /// admission webhook.
    pub fn backs_off_on_failure(&self) -> bool {
        matches!(
            self,
            Self::ApplySharedObjects
                | Self::Pin { .. }
                | Self::ExpandVolume { .. }
                | Self::VerifyHistory
                | Self::CheckStore { .. }
                | Self::CompactForSpace { .. }
                | Self::Defragment { .. }
                | Self::Task {
                    step: TaskStep::Defragment(_)
                        | TaskStep::Compact(_)
                        | TaskStep::StartUndo
                        | TaskStep::VerifyConsistency,
                    ..
                }
        )
    }

    /// Whether both actions attempt the same work. A compaction's revision may differ between
    /// attempts.
    pub(crate) fn is_retry_of(&self, other: &Self) -> bool {
        self == other
            || matches!(
                (self, other),
                (Self::CompactForSpace { .. }, Self::CompactForSpace { .. })
            )
    }

    /// Whether the action is destructive, so the operator must first confirm that it still holds
    /// the leader Lease.
    pub fn is_destructive(&self) -> bool {
        match self {
            Self::Roll { .. }
            | Self::ForceNewCluster { .. }
            | Self::ResetRootPassword { .. }
            | Self::Scale { replicas: 0, .. }
            | Self::Fence { .. }
            | Self::DeleteMember { .. }
            | Self::RetireClaim { .. }
            | Self::RemoveMember { .. }
            | Self::MoveLeader { .. }
            | Self::CompactForSpace { .. }
            | Self::Defragment { .. }
            | Self::Disarm(_)
            | Self::DeleteData
            | Self::DisableAuth
            | Self::UpdateState(
                StateUpdate::RestoreStarted(_) | StateUpdate::Rebootstrap(_) | StateUpdate::ReplaceSeed(_),
            )
            // Bootstrapping is the most dangerous action of all: it creates an empty cluster.
            | Self::CreateMember { start: StartMode::Bootstrap, .. }
            | Self::CreateState { .. } => true,
            Self::Task { step, .. } => !matches!(step, TaskStep::Finish { .. } | TaskStep::FinishUndo { .. } | TaskStep::Begin | TaskStep::ReportProgress(_)),
            Self::Wait(_)
            | Self::RecreateState { .. }
            | Self::UpdateState(_)
            | Self::ApplySharedObjects
            | Self::SignCertificates
            | Self::CreateMember { .. }
            | Self::SetStartMode { .. }
            | Self::Pin { .. }
            | Self::Scale { .. }
            | Self::ExpandVolume { .. }
            | Self::AddLearner { .. }
            | Self::Promote { .. }
            | Self::UpdatePeerUrl { .. }
            | Self::EnableAuth
            | Self::SetRootPassword
            | Self::VerifyHistory
            | Self::CheckStore { .. }
            | Self::SetFinalizer { .. } => false,
        }
    }
}

/// An update to the identity ConfigMap.
#[derive(Clone, Debug, PartialEq)]
pub enum StateUpdate {
    /// The member that bootstrapped the cluster is serving: record its cluster id, and mark the
    /// effective spec as known good.
    RecordClusterId(u64),
    /// The node of the first member was lost before that member served. The member with this name
    /// bootstraps the cluster instead.
    ReplaceSeed(String),
    /// Set or clear the name of the member that is about to be added.
    SetPendingMember(Option<String>),
    /// Set or clear the name of a healthy member that is about to be replaced.
    SetMemberToReplace(Option<String>),
    /// Replace this member because its node is cordoned.
    Relocate(String),
    /// Give up moving a member to another node, because its replacement is stuck.
    RelocationAbandoned,
    /// Count the replacement of this member against the rate limit.
    ReplacementStarted(String),
    /// Set or clear the surviving member from which a quorum recovery rebuilds the cluster.
    SetSurvivor(Option<String>),
    /// Schedule or cancel an early compaction at this revision.
    PlanCompaction(Option<i64>),
    /// The keyspace was compacted at this revision.
    Compacted(i64),
    /// Quota usage has fallen to this percentage since the last compaction.
    UsageDropped(u64),
    /// A task is about to have its first side effect.
    TaskStarted {
        /// Task name.
        name: String,
        /// UID of the task object.
        uid: String,
    },
    /// The task with this name has succeeded.
    TaskSucceeded(String),
    /// Replace this member so that no node or zone holds a quorum. `None` ends the rebalancing.
    Rebalance(Option<String>),
    /// Space reclamation has finished.
    ReclaimFinished,
    /// The cluster is about to get these authentication and client TLS settings.
    RecordAccess(Box<AccessSettings>),
    /// Mark the effective spec as known good. This variant does not carry the spec, because actions
    /// are logged, and users put secrets in environment variables.
    RecordGoodSpec,
    /// A member stopped serving with this template.
    BadTemplate(BadTemplate),
    /// An in-place restore has started: all members will be deleted, and their PVCs marked as
    /// retired.
    RestoreStarted(Box<RestoreRecord>),
    /// The old members are gone: this member bootstraps the cluster from the backup.
    Rebootstrap(String),
    /// The restored cluster is serving.
    RestoreFinished,
}

/// How a member starts if its volume is empty.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum StartMode {
    /// Bootstrap a single-member cluster.
    Bootstrap,
    /// Join the members with these names and peer URLs.
    Join(Vec<(String, String)>),
    /// Refuse to start without existing data.
    Run,
}

/// A step of a task.
#[derive(Clone, Debug, PartialEq)]
pub enum TaskStep {
    /// Mark the task as running.
    Begin,
    /// Defragment a member, and record the task's progress.
    Defragment(String),
    /// Compact at this revision; 0 for the current one.
    Compact(i64),
    /// Transfer leadership.
    MoveLeader {
        /// The current leader.
        from: u64,
        /// The transferee.
        to: u64,
    },
    /// Compare the members' data.
    VerifyConsistency,
    /// Point this Service at the cluster.
    RedirectService(String),
    /// Point this Service back at its original backends.
    RevertService(String),
    /// Cut over from the source cluster.
    CutOver,
    /// Test-restore the backup in scratch space.
    TestRestore,
    /// Back up the current data before it is discarded.
    SafetyBackup,
    /// Start the undo Job.
    StartUndo,
    /// Record that the task is running, and what it is waiting for.
    ReportProgress(Option<String>),
    /// Record the result of an undo.
    FinishUndo {
        /// Succeeded or Failed.
        phase: JobPhase,
        /// Human-readable result.
        result: String,
        /// The Job's report.
        report: UndoStatus,
    },
    /// Record the result.
    Finish {
        /// Succeeded, Failed or Rejected.
        phase: JobPhase,
        /// Human-readable result.
        result: String,
    },
}
