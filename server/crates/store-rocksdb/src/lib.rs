//! The RocksDB engine: the tables of the store as column families of one database.
//!
//! Handles the on-disk layout, memory limits, and the errors for a directory that is corrupt or
//! belongs to another application. The meaning of the rows is up to `metastore-store`.
//!
//! ```text
//! write ──> memtables (no WAL) ──atomic flush──> files of all column families, one sequence number
//! ```
//!
//! A write syncs only the Raft log. A crash loses the memtables, so all column families roll back
//! to the same batch boundary. The member then replays the Raft log from the applied position
//! stored in the `meta` table.
//!
//! RocksDB is slow to compile, so `build.rs` links a library that all checkouts share.

mod engine;
mod error;
mod open;
mod options;
mod reclaim;

pub use engine::RocksDbEngine;
pub use error::mentions_device_error;
pub use open::verify_checkpoint;
pub use options::RocksDbOptions;
