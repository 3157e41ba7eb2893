//! The location of the Raft log, and the rejection of layouts from before the first release.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// The Raft log's directory in `<data-dir>/member`. It is not called `log`, because clean-up jobs
/// and backup filters treat such directories as disposable.
pub const LOG_DIRECTORY: &str = "raft";

/// The directory of a member's Raft log. `wal_directory` is `--wal-dir`.
pub fn log_directory(member_directory: &Path, wal_directory: Option<&Path>) -> PathBuf {
    wal_directory.map_or_else(|| member_directory.join(LOG_DIRECTORY), Path::to_owned)
}

/// Rejects a directory from a development build, whose segments were called `<sequence>.log`.
/// Call it before any write: the member would otherwise conclude that it has lost its log.
///
/// # Errors
/// An I/O error with advice for the administrator. Do not use the directory.
pub fn check_format(member_directory: &Path, wal_directory: Option<&Path>) -> io::Result<()> {
    let is_old_segment = |path: &PathBuf| {
        let sequence = path
            .file_name()
            .and_then(|name| name.to_str()?.strip_suffix(".log"));
        sequence.is_some_and(|digits| digits.len() == 16 && u64::from_str_radix(digits, 16).is_ok())
    };

    let directories = [
        member_directory.join("log"),
        log_directory(member_directory, wal_directory),
    ];
    let entries = directories
        .iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    match entries.map(|entry| entry.path()).find(is_old_segment) {
        None => Ok(()),
        Some(segment) => Err(io::Error::other(format!(
            "{} was written by a development build, whose format this version cannot read; nothing \
             was changed. Save a snapshot with that build, and restore it into a new directory",
            segment.display()
        ))),
    }
}
