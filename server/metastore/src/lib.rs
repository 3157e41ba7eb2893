//! The `metastore` server: wires a member's components together and runs it.
//!
//! [`start`] has the startup sequence, [`assemble`] builds the components from the configuration,
//! and `routes` passes each request to its handler.

mod address_claim;
pub mod assemble;
mod client_threads;
mod discovery;
mod early_connections;
mod endpoints;
pub mod exit;
mod first_start;
mod listeners;
pub mod memory_budget;
mod memory_lock;
mod mirror;
mod routes;
pub mod run_error;
pub mod start;
