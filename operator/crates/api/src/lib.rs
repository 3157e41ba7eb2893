//! The custom resources of the MetaStore operator: types, defaults, validation rules, names.
//!
//! Defines the specs that users write and the statuses that the operator reports. Does no I/O. The
//! `crdgen` binary (`make fix`) generates the files in `crds/`, and a test fails when they are
//! stale.
//!
//! * [`MetaStoreCluster`]: the desired state of a cluster.
//! * [`MetaStoreBackupStore`]: where backups and history archives are kept.
//! * [`MetaStoreBackup`]: one backup, an immutable record.
//! * [`MetaStoreBackupSchedule`]: periodic backups and their retention.
//! * [`MetaStoreTask`]: a one-off operation.
//! * [`MetaStoreUser`]: a user of a cluster.
//! * [`conditions`], [`names`]: stable strings that automation may rely on.
//!
//! ```
//! let spec: metastore_operator_api::ClusterSpec = serde_json::from_str("{}")?;
//! assert_eq!(spec.replicas, 3);
//! # Ok::<(), serde_json::Error>(())
//! ```

// False positive: clippy mistakes the repeated `type_` of different print columns for a duplicated
// attribute.
#![allow(clippy::duplicated_attributes)]

mod access;
mod backup;
mod cluster;
mod cluster_status;
pub mod conditions;
mod definitions;
pub mod extra_config;
mod formats;
mod history;
pub mod names;
mod pods;
mod scalars;
mod schedule;
mod security;
mod shared;
mod store;
mod store_check;
mod task;
mod user;

pub use backup::*;
pub use cluster::*;
pub use cluster_status::*;
pub use definitions::*;
pub use history::*;
pub use pods::*;
pub use scalars::*;
pub use schedule::*;
pub use security::*;
pub use shared::*;
pub use store::*;
pub use store_check::{StoreCheck, StoreProblem};
pub use task::*;
pub use user::*;

/// The API group of every kind.
pub const GROUP: &str = "metastore.io";
/// The only API version, both served and stored.
pub const VERSION: &str = "v1alpha1";
