//! A segmented write-ahead log with group commit. Entries, votes, truncations and purges are
//! persisted in order.
//!
//! This crate manages the segment files, the writer thread and a cache of recent entries. Payloads
//! are opaque, and it does not depend on consensus or the network.
//!
//! ```text
//!  append, save_vote, truncate_after, purge
//!        │ updates state and cache               read ──► cache ──► sparse index ──► segment files
//!        ▼
//!      queue ──► writer: take all ─► encode ─► one write ─► one fdatasync ─► completions ─► repeat
//! ```
//!
//! # Guarantees
//!
//! * A request that completed successfully survives any crash, and so does every earlier request.
//!   After a crash, the log reflects a *prefix* of the requests, possibly ending partway through an
//!   append.
//! * Votes and entries become durable in submission order.
//! * Data corrupted after it was acknowledged is never returned. Damage that is followed by a valid
//!   later write is reported as corruption, not as a torn write. [`RaftLog::has_lost_tail`] reports
//!   damage to the last write, unless a power failure also lost the `end` file, which records how
//!   far the log was synced.
//! * No payload is ever taken for a record, whatever it contains.
//! * The first I/O error is permanent. A failed `fdatasync` is never retried, because the kernel
//!   may have dropped the dirty pages.
//!
//! # Limits
//!
//! The request queue holds up to [`LogOptions::queue_bytes_max`], and the entry cache up to
//! [`LogOptions::cache_bytes`]. One group commit writes up to 8 MiB, or a single larger record.
//!
//! The file format is described in [`segment`] and [`record`].

mod cache;
mod directory;
mod disk;
mod error;
mod index;
mod log;
mod reader;
pub mod record;
mod recovery;
pub mod repair;
pub mod salvage;
pub mod segment;
mod shared;
#[cfg(feature = "simulation")]
pub mod simulation;
mod synced_end;
mod tail;
mod types;
mod writer;

pub use disk::{Disk, DiskFile, DiskLock, InodeMatch, RealDisk};
pub use error::{CORRUPTION_ADVICE, LogError};
pub use log::RaftLog;
pub use metastore_proto::{LogIndex, MemberId, Term};
pub use tail::Tail;
pub use types::{Completion, LogEntry, LogIdentity, LogOptions, LogPosition, LogState, Observer};
