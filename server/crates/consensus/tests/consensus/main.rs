//! In-process clusters over real TCP, and unit tests.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod backpressure;
mod cluster;
mod completion;
mod conformance;
mod failures;
mod invariants;
mod membership;
mod messages;
mod network;
mod one_member;
mod simulated;
mod slow_storage;
mod snapshots;
mod state_machine;
mod three_members;
