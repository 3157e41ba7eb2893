//! The location of the Raft log.

use std::path::{Path, PathBuf};

/// The Raft log's directory in `<data-dir>/member`. It is not called `log`, because clean-up jobs
/// and backup filters treat such directories as disposable.
pub const LOG_DIRECTORY: &str = "raft";

/// The directory of a member's Raft log. `wal_directory` is `--wal-dir`.
pub fn log_directory(member_directory: &Path, wal_directory: Option<&Path>) -> PathBuf {
    wal_directory.map_or_else(|| member_directory.join(LOG_DIRECTORY), Path::to_owned)
}
