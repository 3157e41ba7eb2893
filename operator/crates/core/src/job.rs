//! Backup Jobs: their purposes, states and reports.

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::{StoreProblem, UndoStatus};
use serde::{Deserialize, Serialize};

/// Purpose of a backup's Job.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum JobPurpose {
    /// Reads the data from a member and uploads it.
    Backup,
    /// Test-restores an artifact and checks the result.
    Verify,
    /// Deletes an artifact.
    Delete,
    /// Looks for the artifact of a verified or recreated backup.
    Check,
}

impl JobPurpose {
    /// Returns the suffix of the Job's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Verify => "verify",
            Self::Delete => "delete",
            Self::Check => "check",
        }
    }
}

/// The state of a Job.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum JobState {
    /// The Job does not exist.
    #[default]
    Missing,
    /// The Job has not finished.
    Running,
    /// The Job is blocked, with the reason that Kubernetes gives.
    Waiting(String),
    /// The Job succeeded, with its report.
    Succeeded(JobReport),
    /// The Job failed, with the last output of its Pod.
    Failed(String),
}

/// Report of a Job.
#[derive(Clone, Debug, PartialEq)]
pub enum JobReport {
    /// From [`JobPurpose::Backup`].
    Backup(BackupReport),
    /// From [`JobPurpose::Verify`].
    Verify(VerifyReport),
    /// From [`JobPurpose::Delete`].
    Done,
    /// From [`JobPurpose::Check`]: whether the artifact exists.
    Check(bool),
    /// From the check of a backup store: what would stop a recovery, if anything.
    Store(Option<StoreProblem>),
    /// From an undo Job.
    Undo(UndoStatus),
    /// The report was lost with the Pod. Holds a diagnostic message.
    Lost(String),
}

/// Report of a backup Job, which is also part of the manifest.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupReport {
    /// Artifact path, relative to the backup store's prefix.
    pub artifact: String,
    /// Name of the cluster.
    pub cluster: String,
    /// Size of the artifact.
    pub size_bytes: u64,
    /// Checksum of the artifact.
    pub sha256: String,
    /// Revision of the data.
    pub revision: i64,
    /// The server's HashKV at that revision. Absent if the request failed, for example after a
    /// compaction.
    pub hash_kv: Option<u32>,
    /// The compact revision when the data was hashed. The hash depends on it.
    pub compact_revision: Option<i64>,
    /// When the snapshot was taken. The file's timestamp is unreliable, because copying the file
    /// changes it. Absent in a manifest that was written by hand, for a snapshot of etcd.
    pub created_at: Option<Timestamp>,
}

/// Report of a verification.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VerifyReport {
    /// How long the restore took.
    pub restore_seconds: i64,
    /// Whether the restored data was compared with the live data. A mismatch fails the Job.
    pub is_compared: bool,
    /// Human-readable result of the verification.
    pub message: String,
}
