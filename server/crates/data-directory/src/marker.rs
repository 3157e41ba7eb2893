//! Detects a data directory that was copied over another one.
//!
//! Such a copy overwrites files with the same name and keeps the rest, so the member could serve
//! either store, or a mix. Member and cluster IDs cannot tell the two directories apart, because a
//! restore with the same flags has the same IDs. So each directory has one empty marker file that
//! is renamed at every startup. After one directory is copied over another, there are two markers.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use metastore_raft_log::RealDisk;
use metastore_raft_log::repair::has_segments;
use metastore_telemetry::timestamp::timestamp;

use crate::layout::{LOG_DIRECTORY, is_default_log_directory};

const PREFIX: &str = "marker-";

fn markers(member_directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut markers = Vec::new();
    for entry in fs::read_dir(member_directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) {
            markers.push(entry.path());
        }
    }
    markers.sort();
    Ok(markers)
}

/// Renames the marker, or creates it. The caller must have exclusive use of the directory.
///
/// # Errors
/// An I/O error if the directory cannot be listed or written.
pub fn renew(member_directory: &Path) -> io::Result<()> {
    let time = timestamp(SystemTime::now()).replace(':', "-");
    let path = member_directory.join(format!("{PREFIX}{time}"));
    match markers(member_directory)?.first() {
        Some(marker) => fs::rename(marker, path),
        None => File::create(path).map(drop),
    }
}

/// Whether a directory contains Raft log segments.
///
/// # Errors
/// An I/O error if the directory exists but cannot be listed. Do not assume that it has no log.
pub fn contains_log(directory: &Path) -> io::Result<bool> {
    has_segments(&RealDisk, directory).map_err(|error| io::Error::other(error.full_message()))
}

/// Rejects a directory with files from two stores, or with a Raft log outside of `wal_directory`,
/// which is `--wal-dir`.
///
/// # Errors
/// An I/O error if the files conflict or cannot be listed. Show it to the administrator, and do not
/// start.
pub fn check_single_store(member_directory: &Path, wal_directory: Option<&Path>) -> io::Result<()> {
    if let [first, .., last] = &markers(member_directory)?[..] {
        return Err(io::Error::other(format!(
            "there are two stores, marked by {} and {}: one data directory was copied over another. Move {} away and put one \
             complete directory in its place. If the same member's directory was copied here repeatedly, as rsync does \
             without --delete, and the last copy was complete and the newest, delete all markers except {} instead",
            first.display(),
            last.display(),
            member_directory.display(),
            last.display()
        )));
    }

    wal_directory.map_or(Ok(()), |directory| {
        check_log_location(member_directory, directory)
    })
}

/// Rejects a Raft log inside the data directory of a member that has a separate `--wal-dir`.
///
/// This is what a restore or a migration without `--wal-dir` leaves behind. Any log in the WAL
/// directory is then the one from before the restore. The advice must say so, because replaying
/// that log would apply the discarded writes to the restored store.
fn check_log_location(member_directory: &Path, wal_directory: &Path) -> io::Result<()> {
    let default_log = member_directory.join(LOG_DIRECTORY);
    if !contains_log(&default_log)? || is_default_log_directory(member_directory, wal_directory) {
        return Ok(());
    }

    let (inside, outside) = (default_log.display(), wal_directory.display());
    if !contains_log(wal_directory)? {
        return Err(io::Error::other(format!(
            "the Raft log is in {inside}, but --wal-dir is {outside}: move the files of {inside} \
             into {outside}, or leave out --wal-dir"
        )));
    }
    Err(io::Error::other(format!(
        "there are two logs, {inside} and {outside}, and only one belongs to this store. If the \
         data directory was restored without --wal-dir, {outside} holds the log from before the \
         restore: move its files away, and then move the files of {inside} into it"
    )))
}
