//! The objects that the operator creates in Kubernetes, as pure functions of a cluster's spec.
//!
//! Owns the shape of every object: StatefulSets, volume claims, Services, budgets, certificates, Jobs, and the server's
//! configuration file. Does no I/O. Objects are JSON, as they are sent; the tests read them with Kubernetes' own types and
//! compare them with `tests/snapshots`.

mod config_file;
mod context;
mod history;
mod jobs;
mod member;
mod pod;
mod shared;

pub use config_file::{
    CONFIG_FILE, CONFIG_FOLDER, DATA_FOLDER, MemberStart, VOLUME_FOLDER, config_file, join_list,
};
pub use context::{Cluster, Platform, TlsSecrets};
pub use history::{history_objects, history_secrets, history_trial};
pub use jobs::{JobMaker, JobOwner};
pub use member::{
    SeedRestore, claim, config_map, member_template, mount_root_password, stateful_set,
    template_hash,
};
pub use pod::BACKUP_VOLUME_FOLDER;
pub use shared::{Capabilities, peer_names, server_names, shared_objects, unwanted_objects};
