//! The operator's runtime: controllers, the agent, and all I/O.
//!
//! ```text
//! watch ──► observe ──► decide (metastore-operator-core) ──► apply ──► status
//! ```
//!
//! This crate talks to the Kubernetes API, members and object stores. It makes no decisions about
//! clusters.

pub mod agent;
mod alarm_poll;
mod apply;
mod assignment;
pub mod backup_store;
mod backups;
mod cache;
mod cached_pass;
mod canceller;
mod certificates;
mod context;
mod controller;
mod events;
mod job_state;
mod kubernetes;
mod lease;
mod long_calls;
pub mod manager;
mod member_client;
mod nodes;
mod observe;
pub mod persisted_state;
mod random;
mod reconcile;
mod redirect;
mod schedules;
mod session;
pub mod settings;
pub mod table;
mod telemetry;
mod users;
mod waiting;

pub use kubernetes::format_error_chain;

/// Internals exposed for this crate's integration tests.
#[doc(hidden)]
pub mod testing {
    pub use crate::agent::{
        HashKv, SNAPSHOT_IDLE_TIMEOUT, compare_hashes, download_snapshot, wait_until_reachable,
    };
    pub use crate::backups::{reconcile_backup_once, reconcile_task_once};
    pub use crate::certificates::{
        LeafCertificate, ca_patch, issuer_of, new_ca, observe as observe_certificates, read_ca,
        secret_object, sign, write as write_certificates,
    };
    pub use crate::context::Context;
    pub use crate::controller::{ErrorStreaks, contain};
    pub use crate::job_state::job_state;
    pub use crate::kubernetes::{client_with_timeout, is_superset, write_proxy_secret};
    pub use crate::long_calls::LongCalls;
    pub use crate::manager::{capabilities, check_crds, make_context, missing_field, start_caches};
    pub use crate::member_client::{CallError, MemberClient, TlsFiles, mirror_phase};
    pub use crate::observe::{image_tag, observe_pod, summarize_backups};
    pub use crate::persisted_state::{data as state_data, read as read_state};
    pub use crate::reconcile::{reconcile, reconcile_once, should_write_counters};
    pub use crate::schedules::{may_come_back, reconcile_schedule, reconcile_schedule_once};
    pub use crate::telemetry::Telemetry;
    pub use crate::users::{UserAdmin, reconcile_user, sync_users};
    pub use crate::waiting::last_lines;
}
