//! Every RPC of etcd, and the pages of plain HTTP that its clients use.
//!
//! ```text
//! connection ─┐                 ┌─ key_value, lease, watch, auth …   ─► keyspace
//! gateway ────┼─► methods ─► admission
//! lock, …  ───┘   (the table)   └─ cluster, maintenance              ─► member
//! ```
//!
//! A row of [`methods`] names the checks that a call must pass and the function that handles it. The functions
//! validate in etcd's order, ask the keyspace or the member, and keep nothing.

mod admission;
mod auth;
mod cluster;
mod concurrency;
mod early_progress;
mod election;
mod follow;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod health;
mod keeper;
mod key_value;
mod lease;
mod lock;
mod maintenance;
mod methods;
pub mod pages;
mod services;
mod snapshot;
mod watch;

pub use services::{Services, ServicesOptions};

/// Inner parts for the tests of this crate.
#[doc(hidden)]
pub mod testing {
    pub use crate::admission::credentials;
    pub use crate::concurrency::{client_status, waiter_key};
    pub use crate::key_value::{put, range, txn};
    pub use crate::methods::answered;
}
