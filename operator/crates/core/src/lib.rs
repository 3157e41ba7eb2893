//! The operator's decision logic.
//!
//! ```text
//! spec, observation, now ──► classify, health ──► rules ──► decide ──► one action, and the status
//! ```
//!
//! `effective_spec.rs` chooses between the user's spec and the last known good one, and
//! `rejection.rs` validates specs. `classify.rs` computes the health of the cluster, and
//! `health.rs` that of each member. `decide.rs` lists the rules in priority order, and `rules/`
//! implements them. `backup.rs`, `backup_schedule.rs` and `user.rs` make the decisions about
//! backups, schedules and users, and `authority.rs` those about the rotation of a CA.
//!
//! This crate makes every decision about clusters, backup schedules and retention, but performs no
//! I/O. It uses no clock, socket, thread or randomness: the time and fresh names are arguments.
//! That lets a deterministic simulation run it against thousands of failures (`tests/simulation`).
//!
//! *Invariant: every action is a single idempotent step*, so the operator may crash after any of
//! them.

mod access;
mod action;
mod assignment;
mod authority;
mod availability;
mod backoff;
mod backup;
mod backup_schedule;
mod capacity;
mod classify;
mod damage;
mod decide;
mod describe;
mod effective_spec;
mod failure;
mod health;
mod history;
mod issuer_trust;
mod job;
mod managed_users;
mod manifest;
mod member_facts;
mod observation;
mod persisted_state;
mod queries;
mod quorum;
mod readiness;
mod records;
mod rejection;
pub mod retention;
mod rollouts;
mod rules;
pub mod schedule;
mod status;
mod status_change;
mod step;
mod store_check;
mod task_status;
mod timeouts;
mod topology;
mod user;
mod version;
mod waiting;
mod warnings;

pub use action::*;
pub use assignment::{Assignment, Candidate};
pub use authority::*;
pub use backoff::Backoff;
pub use backup::*;
pub use backup_schedule::*;
pub use classify::{ClusterHealth, classify};
pub use damage::{StorageEvent, storage_events};
pub use decide::decide;
pub use effective_spec::{EffectiveSpec, SpecContext, next_tls_mode};
pub use failure::{
    ReconcileFailure, status_after_action, status_after_failed_observation, undecodable_conditions,
};
pub use issuer_trust::{IssuerFacts, IssuerTrust, TrustStep, is_outliving_its_ca};
pub use job::*;
pub use managed_users::{ManagedUsers, TooManyUsers};
pub use manifest::*;
pub use observation::*;
pub use persisted_state::change_state;
pub use quorum::quorum;
pub use rollouts::RolloutLimiter;
pub use rules::storage::needs_reconcile;
pub use rules::tasks::task_wait_reason;
pub use status_change::StatusChange;
pub use step::{Decision, Warning};
pub use task_status::*;
pub use user::*;
pub use waiting::WaitingReason;
pub use warnings::{lost_ca_note, new_warnings};
