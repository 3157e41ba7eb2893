//! The snapshot that a running member fetches from the leader to replace its damaged store.
//!
//! It is received in `<data-dir>/member/unfinished-replacement/`, and renamed to `replacement/`
//! once it is verified. At the next start it becomes the member's own snapshot, from which the
//! store is rebuilt.

use std::path::{Path, PathBuf};
use std::{fs, io};

use metastore_consensus::state_machine::AppliedState;
use metastore_raft_log::{Disk, RealDisk};
use metastore_store::EngineError;

use crate::engines::{
    COMPLETE_MARKER, EngineDirectory, decode_marker, io_error, remove_directory, sync_directory,
    write_marker,
};

pub(crate) const DIRECTORY_NAME: &str = "replacement";
const UNFINISHED_NAME: &str = "unfinished-replacement";

impl EngineDirectory {
    /// Returns an empty directory in which to receive a replacement.
    pub fn unfinished_replacement(&self) -> Result<PathBuf, EngineError> {
        self.remove_replacement()?;
        let path = self.root.join(UNFINISHED_NAME);
        fs::create_dir(&path).map_err(io_error(format!("create {}", path.display())))?;
        Ok(path)
    }

    /// Completes the received replacement. Its files must be synced and verified.
    pub fn complete_replacement(&self, applied: &AppliedState) -> Result<(), EngineError> {
        let unfinished = self.root.join(UNFINISHED_NAME);
        write_marker(&unfinished, applied)?;
        fs::rename(&unfinished, self.root.join(DIRECTORY_NAME))
            .map_err(io_error(format!("complete {}", unfinished.display())))?;
        sync_directory(&self.root)
    }

    /// Deletes the replacement, whether it is complete or not.
    pub fn remove_replacement(&self) -> Result<(), EngineError> {
        remove(&self.root)
    }

    /// The state of the complete replacement, if there is one.
    ///
    /// # Errors
    /// There is a replacement, but its marker is unreadable or damaged. Fetch another.
    pub fn replacement(&self) -> io::Result<Option<AppliedState>> {
        if !exists(&self.root)? {
            return Ok(None);
        }

        let marker = fs::read(self.root.join(DIRECTORY_NAME).join(COMPLETE_MARKER))?;
        decode_marker(&marker)
            .map(Some)
            .ok_or_else(|| io::Error::other("its marker is damaged"))
    }
}

pub(crate) fn exists(member_directory: &Path) -> io::Result<bool> {
    member_directory.join(DIRECTORY_NAME).try_exists()
}

pub(crate) fn remove(member_directory: &Path) -> Result<(), EngineError> {
    // Rename it first, so that a crash cannot leave a part of it that looks complete.
    remove_unfinished(member_directory)?;
    let complete = member_directory.join(DIRECTORY_NAME);
    match fs::rename(&complete, member_directory.join(UNFINISHED_NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io_error(format!("remove {}", complete.display()))(error)),
        Ok(()) => remove_unfinished(member_directory),
    }
}

pub(crate) fn remove_unfinished(member_directory: &Path) -> Result<(), EngineError> {
    remove_directory(&member_directory.join(UNFINISHED_NAME))
}

/// Makes the replacement the member's snapshot. The member must have no other.
pub(crate) fn move_into_place(member_directory: &Path) -> io::Result<()> {
    let snapshots = member_directory.join("snapshot");
    // A snapshot's position is read from its marker, so any number will do as its name.
    fs::rename(member_directory.join(DIRECTORY_NAME), snapshots.join("0"))?;
    RealDisk.sync_directory(&snapshots)?;
    RealDisk.sync_directory(member_directory)
}
