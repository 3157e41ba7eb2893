//! The results of checking the backup stores that a cluster writes to.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The last check of a backup store.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreCheck {
    /// Name of the MetaStoreBackupStore.
    pub name: String,
    /// When the store was last checked. Absent until the first check has finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked_at: Option<Time>,
    /// Identifies the settings and the versions of the Secrets that were checked.
    #[serde(default)]
    pub settings_hash: String,
    /// What would stop a backup or a recovery. Absent if nothing would.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<StoreProblem>,
}

/// A problem with a backup store.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct StoreProblem {
    /// The reason of the BackupHealthy condition.
    pub reason: String,
    /// What is wrong.
    pub message: String,
}
