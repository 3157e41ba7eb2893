//! Deletes obsolete files gradually.
//!
//! Unlinking a large file frees all its blocks at once. That stalls fsyncs of the Raft log, especially with the
//! `discard` mount option.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

/// Bytes truncated per step.
const STEP_BYTES: u64 = 4 << 20;
/// The delay between steps, which lets pending fsyncs of the Raft log complete.
const STEP_DELAY: Duration = Duration::from_millis(5);

/// The subdirectory for the hard links. RocksDB ignores it.
const LINKS_DIRECTORY: &str = "replaced-files";
const SST_EXTENSION: &str = "sst";

/// Hard links to a database's SST files, so that no blocks are freed when RocksDB deletes them.
pub(crate) struct PinnedSstFiles(PathBuf);

impl PinnedSstFiles {
    /// Hard-links every SST file in `directory`.
    ///
    /// # Errors
    /// On an I/O error, or if the file system does not support hard links.
    pub(crate) fn pin(directory: &Path) -> io::Result<Self> {
        let old_files = Self(directory.join(LINKS_DIRECTORY));
        old_files.unlink_all()?;
        let link_result = old_files.link_sst_files(directory);
        if link_result.is_err() {
            // Otherwise the links created so far would leak disk space.
            old_files.unlink_all()?;
        }
        link_result.map(|()| old_files)
    }

    fn link_sst_files(&self, directory: &Path) -> io::Result<()> {
        fs::create_dir(&self.0)?;
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == SST_EXTENSION)
                && let Some(name) = path.file_name()
            {
                match fs::hard_link(&path, self.0.join(name)) {
                    // An automatic compaction has just removed the file.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    result => result?,
                }
            }
        }
        Ok(())
    }

    /// Removes the links that a crashed process left behind.
    pub(crate) fn remove_leftovers(directory: &Path) -> io::Result<()> {
        Self(directory.join(LINKS_DIRECTORY)).unlink_all()
    }

    /// Removes the links, gradually freeing the files that have no other link.
    pub(crate) fn release(self) -> io::Result<()> {
        remove_directory_slowly(&self.0)
    }

    fn unlink_all(&self) -> io::Result<()> {
        match fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// Removes a directory without stalling other fsyncs. Files with no other hard link are truncated in steps of 4 MiB,
/// at about 700 MiB/s. Succeeds if the directory does not exist.
///
/// # Errors
/// Any I/O error. Call it again to remove the rest.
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
        let is_large = metadata.is_file() && metadata.len() > STEP_BYTES;
        let file = is_large.then(|| OpenOptions::new().write(true).open(&path)).transpose()?;
        // Unlink first, so that the file cannot be opened or linked while it is being truncated.
        fs::remove_file(&path)?;
        if let Some(file) = file
            && file.metadata()?.nlink() == 0
        {
            truncate_gradually(&file, metadata.len())?;
        }
    }
    fs::remove_dir(directory)
}

fn truncate_gradually(file: &File, mut bytes: u64) -> io::Result<()> {
    while bytes > STEP_BYTES {
        bytes -= STEP_BYTES;
        file.set_len(bytes)?;
        thread::sleep(STEP_DELAY);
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
    fn hard_linked_files_are_not_truncated() {
        let root = tempfile::tempdir().unwrap();
        let old = root.path().join("old");
        fs::create_dir_all(old.join("inner")).unwrap();
        let content = large_file(&old.join("shared"));
        large_file(&old.join("inner/unshared"));
        let link = root.path().join("kept");
        fs::hard_link(old.join("shared"), &link).unwrap();
        remove_directory_slowly(&old).unwrap();
        assert!(!old.exists());
        assert_eq!(fs::read(&link).unwrap(), content);
        remove_directory_slowly(&old).unwrap();
    }

    #[test]
    fn a_failed_pin_leaves_no_links_behind() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("000007.sst"), "x").unwrap();
        // Hard-linking a directory always fails.
        fs::create_dir(root.path().join("000008.sst")).unwrap();
        assert!(PinnedSstFiles::pin(root.path()).is_err());
        assert!(!root.path().join(LINKS_DIRECTORY).exists());
    }

    #[test]
    fn a_file_is_unlinked_before_it_is_truncated() {
        let root = tempfile::tempdir().unwrap();
        let old = root.path().join("old");
        fs::create_dir(&old).unwrap();
        let path = old.join("table");
        let content = large_file(&path);
        let link = root.path().join("link");
        let removal = thread::spawn(move || remove_directory_slowly(&old));
        // Race the removal: any link that succeeds must see the whole file.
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
    fn sst_files_stay_pinned_until_release() {
        let root = tempfile::tempdir().unwrap();
        let table = root.path().join("000007.sst");
        large_file(&table);
        fs::write(root.path().join("CURRENT"), "").unwrap();
        let old_files = PinnedSstFiles::pin(root.path()).unwrap();
        let names: Vec<_> = fs::read_dir(root.path().join(LINKS_DIRECTORY)).unwrap().collect();
        assert_eq!(names.len(), 1, "only SST files are linked");
        assert_eq!(fs::metadata(&table).unwrap().nlink(), 2);
        fs::remove_file(&table).unwrap();
        old_files.release().unwrap();
        assert!(!root.path().join(LINKS_DIRECTORY).exists());
    }

    #[test]
    fn links_left_by_a_crash_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let table = root.path().join("000007.sst");
        fs::write(&table, "x").unwrap();
        for _ in 0..2 {
            drop(PinnedSstFiles::pin(root.path()).unwrap());
            assert!(
                root.path().join(LINKS_DIRECTORY).exists(),
                "dropping the pin must leave the links, as a crash would"
            );
        }
        PinnedSstFiles::remove_leftovers(root.path()).unwrap();
        assert!(!root.path().join(LINKS_DIRECTORY).exists());
        assert!(table.exists());
    }
}
