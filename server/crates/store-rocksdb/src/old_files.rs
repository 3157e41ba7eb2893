//! Removes obsolete files little by little.
//!
//! Removing a large file frees all of its blocks at once. The syncs of the Raft log wait for that, and with the mount
//! option `discard` also for the device.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

/// Bytes that are given back at once.
const STEP_BYTES: u64 = 4 << 20;
/// Between two steps the log can be synced.
const PAUSE: Duration = Duration::from_millis(5);

/// The directory of the second names, in that of the database, which RocksDB does not look into.
const NAME: &str = "replaced-files";
const TABLE_SUFFIX: &str = "sst";

/// Second names of the files of a database, so that RocksDB, when it is done with them, frees nothing.
pub(crate) struct OldFiles(PathBuf);

impl OldFiles {
    /// Links every table of the database in `directory`.
    ///
    /// # Errors
    /// The file system fails, or has no links.
    pub(crate) fn hold(directory: &Path) -> io::Result<Self> {
        let held = Self(directory.join(NAME));
        held.forget()?;
        let linked = held.link_tables_of(directory);
        if linked.is_err() {
            // Those that have a second name already would stay on the disk.
            held.forget()?;
        }
        linked.map(|()| held)
    }

    fn link_tables_of(&self, directory: &Path) -> io::Result<()> {
        fs::create_dir(&self.0)?;
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if path.extension().is_some_and(|it| it == TABLE_SUFFIX)
                && let Some(name) = path.file_name()
            {
                match fs::hard_link(&path, self.0.join(name)) {
                    // An automatic compaction has just removed it.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    result => result?,
                }
            }
        }
        Ok(())
    }

    /// Removes what a process left that ended meanwhile.
    pub(crate) fn remove_leftovers(directory: &Path) -> io::Result<()> {
        Self(directory.join(NAME)).forget()
    }

    /// Removes the names, and the files that have no other one little by little.
    pub(crate) fn release(self) -> io::Result<()> {
        remove_directory_slowly(&self.0)
    }

    fn forget(&self) -> io::Result<()> {
        match fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// Removes a directory. Files that have no other name are given back in steps of 4 MiB with pauses, so that
/// syncs of other files go on beside it: about a second for each 700 MiB. No error when there is none.
///
/// # Errors
/// The file system's. Call again to remove the rest.
pub fn remove_directory_slowly(directory: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            remove_directory_slowly(&path)?;
            continue;
        }
        let metadata = entry.metadata()?;
        let large = metadata.is_file() && metadata.len() > STEP_BYTES;
        let file = large.then(|| OpenOptions::new().write(true).open(&path)).transpose()?;
        // The name goes first, so that the file cannot be opened or linked while it is truncated.
        fs::remove_file(&path)?;
        if let Some(file) = file
            && file.metadata()?.nlink() == 0
        {
            shrink(&file, metadata.len())?;
        }
    }
    fs::remove_dir(directory)
}

fn shrink(file: &File, mut bytes: u64) -> io::Result<()> {
    while bytes > STEP_BYTES {
        bytes -= STEP_BYTES;
        file.set_len(bytes)?;
        thread::sleep(PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn large_file(path: &Path) -> Vec<u8> {
        let content = vec![7; 2 * usize::try_from(STEP_BYTES).unwrap() + 1];
        fs::write(path, &content).unwrap();
        content
    }

    #[test]
    fn files_with_another_name_keep_their_content() {
        let root = tempfile::tempdir().unwrap();
        let old = root.path().join("old");
        fs::create_dir_all(old.join("inner")).unwrap();
        let content = large_file(&old.join("shared"));
        large_file(&old.join("inner/alone"));
        let kept = root.path().join("kept");
        fs::hard_link(old.join("shared"), &kept).unwrap();
        remove_directory_slowly(&old).unwrap();
        assert!(!old.exists());
        assert_eq!(fs::read(&kept).unwrap(), content);
        remove_directory_slowly(&old).unwrap();
    }

    #[test]
    fn a_table_that_cannot_be_held_leaves_no_second_name_of_the_others() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("000007.sst"), "x").unwrap();
        // No file system links directories.
        fs::create_dir(root.path().join("000008.sst")).unwrap();
        assert!(OldFiles::hold(root.path()).is_err());
        assert!(!root.path().join(NAME).exists());
    }

    #[test]
    fn a_file_that_is_being_cut_has_no_name() {
        let root = tempfile::tempdir().unwrap();
        let old = root.path().join("old");
        fs::create_dir(&old).unwrap();
        let path = old.join("table");
        let content = large_file(&path);
        let link = root.path().join("link");
        let removal = thread::spawn(move || remove_directory_slowly(&old));
        // Links the file as often as it can: each link has all of it, or there is none.
        while !removal.is_finished() {
            if fs::hard_link(&path, &link).is_ok() {
                let length = fs::metadata(&link).unwrap().len();
                assert_eq!(length, content.len() as u64);
                fs::remove_file(&link).unwrap();
            }
        }
        removal.join().unwrap().unwrap();
    }

    #[test]
    fn tables_are_held_while_the_database_removes_them() {
        let root = tempfile::tempdir().unwrap();
        let table = root.path().join("000007.sst");
        large_file(&table);
        fs::write(root.path().join("CURRENT"), "").unwrap();
        let held = OldFiles::hold(root.path()).unwrap();
        let names: Vec<_> = fs::read_dir(root.path().join(NAME)).unwrap().collect();
        assert_eq!(names.len(), 1, "only tables are held");
        assert_eq!(fs::metadata(&table).unwrap().nlink(), 2);
        fs::remove_file(&table).unwrap();
        held.release().unwrap();
        assert!(!root.path().join(NAME).exists());
    }

    #[test]
    fn names_that_a_crash_left_are_removed_and_do_not_disturb_the_next_ones() {
        let root = tempfile::tempdir().unwrap();
        let table = root.path().join("000007.sst");
        fs::write(&table, "x").unwrap();
        for _ in 0..2 {
            drop(OldFiles::hold(root.path()).unwrap());
            assert!(root.path().join(NAME).exists(), "as after a crash");
        }
        OldFiles::remove_leftovers(root.path()).unwrap();
        assert!(!root.path().join(NAME).exists());
        assert!(table.exists());
    }
}
