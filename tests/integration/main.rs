//! Black-box tests of real member processes. Some run third-party clients against both MetaStore
//! and etcd.
//!
//! Tests that are slow or need external tools are marked `#[ignore]`: `make test` leaves them out,
//! and `make test-all` runs them. All tests share one binary, because each additional one would
//! link the whole server again.

mod access;
mod audit;
mod auth;
mod clients;
mod configuration;
mod degraded;
mod differential;
mod formats;
mod gateway;
mod history;
mod input;
mod large_store;
mod list_append;
mod maintenance;
mod metastorectl;
mod mirror;
mod observability;
mod one_direction;
mod process;
mod snapshot;
mod support;
mod tls;
mod tutorials;
mod ui;
mod upgrade;
mod usage;
