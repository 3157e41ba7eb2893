//! The handlers of all etcd RPCs, and the plain HTTP endpoints.
//!
//! ```text
//! connection ─────┐                 ┌─ key_value, lease, watch, auth …   ─► keyspace
//! gateway ────────┼─► routes ─► admission
//! lock, election ─┘                 └─ cluster, maintenance              ─► member
//! ```
//!
//! Each row of [`routes`] lists a route's access rules and handler. Handlers are stateless: they
//! validate in the same order as etcd and then call the keyspace or the member.

mod admission;
mod archiver;
mod audit;
mod auth;
mod cluster;
mod concurrency;
mod early_progress;
mod election;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod health;
pub mod http_endpoints;
mod key_length;
mod key_value;
mod large_response;
mod lease;
mod lock;
mod maintenance;
mod mirror;
mod policy;
pub mod routes;
mod services;
mod snapshot;
mod state_limits;
mod throttle;
mod watch;

pub use audit::Audit;
pub use services::{Services, ServicesOptions};
pub use throttle::ThrottleOptions;

/// Internals exposed for this crate's tests.
#[doc(hidden)]
pub mod testing {
    pub use crate::concurrency::{to_clientv3_status, waiter_key};
    pub use crate::key_value::{put, range, txn};
    pub use crate::policy::credentials;
}
