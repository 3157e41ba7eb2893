//! The snapshot that a running member fetches from the leader to replace its damaged store.
//!
//! It lives in `<data-dir>/member/replacement/` until the member restarts. It then becomes the
//! member's own snapshot, from which the store is rebuilt.

use std::path::{Path, PathBuf};
use std::{fs, io};

use metastore_consensus::state_machine::{AppliedState, LogPosition};
use metastore_raft_log::{Disk, RealDisk};
use metastore_store::EngineError;

use crate::engines::{
    COMPLETE_MARKER, EngineDirectory, decode_marker, io_error, remove_directory, sync_directory,
    write_marker,
};

const DIRECTORY_NAME: &str = "replacement";

impl EngineDirectory {
    /// Returns an empty directory for a replacement. An earlier replacement is deleted.
    pub fn replacement_directory(&self) -> Result<PathBuf, EngineError> {
        self.remove_replacement()?;
        let path = self.root.join(DIRECTORY_NAME);
        fs::create_dir(&path).map_err(io_error(format!("create {}", path.display())))?;
        sync_directory(&self.root)?;
        Ok(path)
    }

    /// Marks the replacement as complete. Its files must be synced and verified.
    pub fn complete_replacement(&self, applied: &AppliedState) -> Result<(), EngineError> {
        write_marker(&self.root.join(DIRECTORY_NAME), applied)
    }

    /// Deletes the replacement, if there is one.
    pub fn remove_replacement(&self) -> Result<(), EngineError> {
        remove(&self.root)
    }

    /// Whether the replacement is complete and intact, and a log that was purged up to `purged`
    /// continues it.
    pub(crate) fn has_replacement(&self, purged: Option<LogPosition>) -> bool {
        let directory = self.root.join(DIRECTORY_NAME);
        let marker = fs::read(directory.join(COMPLETE_MARKER)).ok();
        marker.and_then(|bytes| decode_marker(&bytes)).is_some_and(|applied| {
            applied.position >= purged
                && self.verify(&directory, &mut |_| {}).is_ok_and(|actual| actual == applied)
        })
    }
}

pub(crate) fn exists(member_directory: &Path) -> io::Result<bool> {
    member_directory.join(DIRECTORY_NAME).try_exists()
}

pub(crate) fn remove(member_directory: &Path) -> Result<(), EngineError> {
    remove_directory(&member_directory.join(DIRECTORY_NAME))
}

/// Makes the replacement the member's snapshot. The member must have no other.
pub(crate) fn move_into_place(member_directory: &Path) -> io::Result<()> {
    let snapshots = member_directory.join("snapshot");
    // A snapshot's position is read from its marker, so any number will do as its name.
    fs::rename(member_directory.join(DIRECTORY_NAME), snapshots.join("0"))?;
    RealDisk.sync_directory(&snapshots)?;
    RealDisk.sync_directory(member_directory)
}
