//! The objects that the operator creates in Kubernetes, as pure functions of a cluster's spec.
//!
//! Defines every StatefulSet, PVC, Service, PodDisruptionBudget, Certificate and Job, and the
//! server's configuration file. Does no I/O. Functions that return several kinds of object return
//! JSON instead of k8s-openapi types.
//!
//! ```no_run
//! # use metastore_operator_resources::{Cluster, stateful_set};
//! # fn example(cluster: &Cluster<'_>) {
//! let set = stateful_set(cluster, "main-a1b2c", "running", 1, None);
//! # }
//! ```

mod client_environment;
mod config_file;
mod context;
mod history;
mod jobs;
mod member;
mod monitoring;
mod parts;
mod pod;
mod proxy;
mod shared;
mod store_check;
mod third_party;

pub use client_environment::client_environment;
pub use config_file::{
    CONFIG_DIR, CONFIG_FILE, DATA_DIR, MemberStart, VOLUME_DIR, client_tls_mode, config_file,
    initial_cluster_for_new_member,
};
pub use context::{Capabilities, Cluster, PlatformSettings};
pub use history::{history_objects, history_secrets, history_test_restore};
pub use jobs::{JobBuilder, JobOwner};
pub use member::{
    MIN_NODES, SeedRestore, claim, claim_metadata_patch, config_map, member_template,
    mount_root_password, require_three_nodes, set_template_hash, stateful_set, template_hash,
    update_strategy,
};
pub use monitoring::has_pod_monitor;
pub use parts::{StringMap, annotate, storage_request, string_map, to_json};
pub use pod::BACKUP_VOLUME_DIR;
pub use proxy::{PROXY_SECRET, proxy_secret_entries};
pub use shared::{
    obsolete_objects, peer_alt_names, server_alt_names, shared_objects, user_certificate,
};
pub use store_check::{store_check_job, store_secrets};
