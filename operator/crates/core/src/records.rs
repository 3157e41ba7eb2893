//! Records shared by observations and actions.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::RestoreSource;
use serde::{Deserialize, Serialize};

/// A Pod template that was rolled back. The rollout is retried when the spec or the template
/// changes. If an operator upgrade introduced the template, the rollout is also retried
/// periodically.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BadTemplate {
    /// Generation of the spec. It restarts at 1 if the MetaStoreCluster is recreated, so the hash
    /// is compared too.
    pub generation: i64,
    /// Hash of the template.
    pub template_hash: String,
    /// Which member failed to serve, and why.
    pub message: String,
    /// When the template was first rolled back.
    pub first_failure: Timestamp,
    /// When the template was last rolled back.
    pub last_failure: Timestamp,
}

impl BadTemplate {
    /// Minimum delay before a template from an operator upgrade is retried, in this or any other
    /// cluster.
    const RETRY_INTERVAL: SignedDuration = SignedDuration::from_hours(1);

    /// Whether the operator should retry a template that came with an operator upgrade, in case the
    /// cause was transient, such as a registry outage. Retries back off, because each one takes
    /// a member down for minutes.
    pub fn is_retry_due(&self, now: Timestamp) -> bool {
        let delay = self.last_failure.duration_since(self.first_failure);
        now.duration_since(self.last_failure) >= delay.max(Self::RETRY_INTERVAL)
    }

    /// Whether rollouts in other clusters are still on hold, since the template may break them too.
    pub fn blocks_other_rollouts(&self, now: Timestamp) -> bool {
        now.duration_since(self.last_failure) < Self::RETRY_INTERVAL
    }
}

/// An in-place restore in progress.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreRecord {
    /// Name of the task that requested it.
    pub task: String,
    /// The cluster whose data is being discarded.
    pub cluster_id: u64,
    /// The old cluster's volume size: the minimum for the new volumes.
    pub storage_bytes: u64,
    /// The backup to restore.
    pub source: RestoreSource,
    /// The newest revision that the operator has seen. The restored cluster starts well above it.
    pub min_revision: i64,
    /// Whether the old members are still being stopped and deleted. Their volumes are kept.
    pub is_retiring_members: bool,
}

/// An alarm.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Alarm {
    /// The member that raised it.
    pub member_id: u64,
    /// Its kind.
    pub kind: AlarmKind,
}

/// Kind of an alarm.
#[derive(Clone, Copy, Debug, Eq, PartialEq, strum::Display)]
#[strum(serialize_all = "UPPERCASE")]
pub enum AlarmKind {
    /// The storage quota is exhausted.
    Nospace,
    /// A member's data is inconsistent with the others'.
    Corrupt,
}
