//! Layout of a member's data directory.
//!
//! ```text
//! <data-dir>/member/identity.json   member and cluster IDs        identity, ids
//! <data-dir>/member/health.json     corruption and repairs        health
//! <data-dir>/member/damaged-<n>/    quarantined files             repair
//! <data-dir>/member/raft/           the Raft log                  layout
//! <data-dir>/member/store/          the engine's generations      engines
//! <data-dir>/member/snapshot/       snapshots for followers       engines
//! <data-dir>/member/marker-<time>   detects mixed-in files        marker
//! rows of the engine                applied index, member list    applied_position, members
//!                                   the terms so far              term_history
//!                                   the restored revision         lineage
//! ```
//!
//! The last column names the modules. A generation is a numbered directory with one RocksDB
//! database. This crate defines the formats, and the `member` crate applies Raft commands.

pub mod applied_position;
pub mod copies;
pub mod engines;
pub mod file_system;
pub mod guard;
pub mod health;
pub mod identity;
pub mod ids;
pub mod layout;
pub mod lineage;
pub mod log_limits;
pub mod marker;
pub mod members;
mod metadata_file;
pub mod repair;
pub mod repair_rule;
pub mod term_history;
