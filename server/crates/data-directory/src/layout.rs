//! The location of the Raft log.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The Raft log's directory in `<data-dir>/member`. It is not called `log`, because clean-up jobs
/// and backup filters treat such directories as disposable.
pub const LOG_DIRECTORY: &str = "raft";

/// The directory of a member's Raft log. `wal_directory` is `--wal-dir`.
pub fn log_directory(member_directory: &Path, wal_directory: Option<&Path>) -> PathBuf {
    wal_directory.map_or_else(|| member_directory.join(LOG_DIRECTORY), Path::to_owned)
}

/// Whether `wal_directory` is just another name for the log's default directory, for example
/// through a symbolic link or a bind mount. False if either directory cannot be read.
pub fn is_default_log_directory(member_directory: &Path, wal_directory: &Path) -> bool {
    let inode = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    inode(wal_directory)
        .is_some_and(|found| Some(found) == inode(&member_directory.join(LOG_DIRECTORY)))
}
