//! Durable renames and directory syncs.
//!
//! Syncing a file makes its contents durable, but not its name. That takes a sync of its directory.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Makes the creations, renames and removals in `directory` durable.
///
/// # Errors
/// An I/O error if the directory cannot be opened or synced. The changes may then be lost in a
/// power failure.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Makes the name of a new file or directory durable.
///
/// # Errors
/// As for [`sync_directory`].
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(parent(path))
}

/// Renames a file or directory durably. Its contents must have been synced before.
///
/// # Errors
/// The error of the rename, after which nothing has changed, or that of [`sync_directory`].
pub fn durable_rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)?;
    if parent(from) == parent(to) {
        return Ok(());
    }
    sync_parent(from)
}

/// The parent of a bare file name is the empty path, which cannot be opened.
fn parent(path: &Path) -> &Path {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_name_is_in_the_working_directory() {
        assert_eq!(parent(Path::new("snapshot.db")), Path::new("."));
        assert_eq!(
            parent(Path::new("backups/snapshot.db")),
            Path::new("backups")
        );
        sync_parent(Path::new("snapshot.db")).unwrap();
    }

    #[test]
    fn a_file_moves_between_directories() {
        let directory = tempfile::tempdir().unwrap();
        let from = directory.path().join("inner/from");
        let to = directory.path().join("to");
        fs::create_dir(parent(&from)).unwrap();
        fs::write(&from, "contents").unwrap();

        durable_rename(&from, &to).unwrap();
        assert_eq!(fs::read_to_string(&to).unwrap(), "contents");
        let error = durable_rename(&from, &to).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
