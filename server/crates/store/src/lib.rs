//! The MVCC key-value store on top of a storage engine trait, and the in-memory engine.
//!
//! Implements revisions, versions, lease attachments, transactions, compaction and hashes, without
//! consensus, network or clock. One thread writes ([`Applier`]), and any thread reads ([`Reader`]).
//!
//! ```text
//! Command ─► Applier::execute ─► overlay (uncommitted rows) ─► Applier::commit ─► Engine::write
//!                 ▲                                                  │ publishes the revision
//!                 └── metadata cache ◄── Engine                      ▼
//! read at revision R ─► Reader::range ─► `latest`, or the history index for keys changed after R
//! ```
//!
//! A *pair* is an `mvccpb.KeyValue`. The `revisions` table has one *record* per change, and
//! `latest` has the newest version of each live key. An engine only stores rows, so all engines
//! have the same semantics. In this crate, *committed* means written to the engine by
//! [`Applier::commit`], not committed by Raft.
//!
//! ```
//! # use metastore_store::{MemoryEngine, StoreOptions, open};
//! let engine = std::sync::Arc::new(MemoryEngine::new());
//! let (applier, reader) = open(engine, StoreOptions::default()).unwrap();
//! assert_eq!(reader.revision(), 1);
//! ```

mod applier;
mod browse;
mod budget;
mod compaction;
mod counters;
mod encoding;
pub mod engine;
mod event;
pub mod export;
mod garbage;
mod hash;
mod history_index;
mod import;
mod key_changes;
mod key_counts;
mod lease_rows;
mod live_keys;
mod memory_engine;
mod memory_rows;
mod metadata_cache;
mod mirror;
mod open;
mod overlay;
mod pinned;
mod range;
mod reader;
#[cfg(feature = "reference-model")]
pub mod reference_model;
mod response;
mod revision_set;
mod shared;
mod snapshot_file;
mod spill;
mod txn;
mod undo;
pub mod validate;
mod verify;
mod view;

pub use applier::Applier;
pub use browse::{KeyPage, KeySize, PrefixStats};
pub use budget::ReadBudget;
pub use counters::{StoreCounterValues, StoreCounters};
pub use engine::{Engine, EngineError, SharedEngine, Table};
pub use event::StoredEvent;
pub use import::Importer;
pub use lease_rows::LeaseRecord;
pub use memory_engine::MemoryEngine;
pub use mirror::MirrorError;
pub use open::open;
pub use pinned::{EventPage, PinnedRevision, Selection};
pub use reader::{EventScan, HashKv, RangeChunk, RangeCursor, ReadError, Reader, StoreSize};
pub use response::{
    CommandResponse, CommandResult, Committed, LeaseChange, RevisionEvents, RevokedKeys,
};
pub use shared::StoreOptions;
pub use verify::{Throttle, Verified, verify};
