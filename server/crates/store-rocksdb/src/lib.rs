//! The RocksDB engine: the tables of the store as column families of one database.
//!
//! Handles the on-disk layout, memory limits, and the errors for a corrupt or foreign directory. The meaning of the
//! rows is up to `metastore-store`.
//!
//! ```text
//! write ──> memtables (no WAL) ──atomic flush──> files of all column families, one sequence number
//! ```
//!
//! Only the Raft log is synced for a write. A crash loses the memtables, which is always a suffix of whole batches and
//! the same in all column families. The applied position in `meta` tells where to replay the log from.
//!
//! RocksDB is slow to compile, so `build-rocksdb.sh` builds it once for all cargo profiles.

mod engine;
mod error;
mod old_files;
mod open;
mod options;
mod reclaim;

pub use engine::{MemoryUse, RocksDbEngine};
pub use old_files::remove_directory_slowly;
pub use open::verify_checkpoint;
pub use options::RocksDbOptions;
