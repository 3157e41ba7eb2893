//! Stops a member whose directories are replaced while it runs, for example by a restore.
//!
//! The Raft log and RocksDB create and delete files by path, so they would damage the new
//! directory. A graceful shutdown would damage it too, because it flushes the store. The member
//! therefore exits immediately.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use metastore_raft_log::{Disk, DiskFile, DiskLock, RealDisk};
use parking_lot::Mutex;

/// How often the directories are checked. This bounds the time in which RocksDB's background
/// threads can write to a new directory.
const INTERVAL: Duration = Duration::from_millis(100);

/// Knows which directories the member has opened. As a [`Disk`] for the Raft log, it checks them
/// before each operation that takes a path.
pub struct DirectoryGuard {
    member_path: PathBuf,
    /// Stays open, so that no other directory can get its inode number.
    member_directory: File,
    log_path: PathBuf,
    /// `None` until the log is opened.
    log_directory: Mutex<Option<File>>,
    exit: fn(&str) -> !,
}

#[derive(PartialEq)]
enum Found {
    Same,
    Nothing,
    Another,
}

/// What has become of the `path` at which `directory` was opened.
fn find(path: &Path, directory: &File) -> Found {
    match (fs::metadata(path), directory.metadata()) {
        (Ok(now), Ok(open)) if (now.dev(), now.ino()) != (open.dev(), open.ino()) => Found::Another,
        (Err(error), _) if error.kind() == io::ErrorKind::NotFound => Found::Nothing,
        // Other errors do not show that the directory is gone. If they persist, a write reports
        // them.
        _ => Found::Same,
    }
}

impl DirectoryGuard {
    /// Starts a thread that checks the directories for as long as the process runs. `exit` must
    /// report its message and end the process without writing to the directories.
    ///
    /// # Errors
    /// An I/O error if the member's directory cannot be opened, or the thread cannot be spawned.
    pub fn start(
        member_path: &Path,
        log_path: &Path,
        exit: fn(&str) -> !,
    ) -> io::Result<Arc<Self>> {
        let guard = Arc::new(Self {
            member_path: member_path.to_owned(),
            member_directory: File::open(member_path)?,
            log_path: log_path.to_owned(),
            log_directory: Mutex::new(None),
            exit,
        });

        let watched = Arc::clone(&guard);
        thread::Builder::new()
            .name("directory-guard".to_owned())
            .spawn(move || {
                loop {
                    thread::sleep(INTERVAL);
                    watched.check();
                }
            })?;
        Ok(guard)
    }

    /// Ends the process if a directory was replaced, or if the member's directory is gone. A
    /// member survives the deletion of its log's directory.
    pub fn check(&self) {
        if find(&self.member_path, &self.member_directory) != Found::Same {
            self.exit_because_of(&self.member_path);
        }
        if let Some(directory) = &*self.log_directory.lock()
            && find(&self.log_path, directory) == Found::Another
        {
            self.exit_because_of(&self.log_path);
        }
    }

    fn exit_because_of(&self, path: &Path) -> ! {
        (self.exit)(&format!(
            "{} was moved, deleted or replaced while the member was running; exiting without \
             writing to it. Always stop a member before you change its directories",
            path.display()
        ))
    }

    fn checked_disk(&self) -> RealDisk {
        self.check();
        RealDisk
    }
}

impl Disk for DirectoryGuard {
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.check();

        // Keep the lock, so that a check cannot mistake the new directory for a replacement.
        let mut log_directory = self.log_directory.lock();
        let is_missing = |directory| find(&self.log_path, directory) == Found::Nothing;
        let must_open = log_directory.as_ref().is_none_or(is_missing);
        RealDisk.create_directory(path)?;
        if must_open && path.starts_with(&self.log_path) {
            *log_directory = Some(File::open(&self.log_path)?);
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.checked_disk().list(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.checked_disk().open(path)
    }

    fn file_length(&self, path: &Path) -> io::Result<u64> {
        self.checked_disk().file_length(path)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.checked_disk().create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked_disk().rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.checked_disk().remove(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.checked_disk().sync_directory(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.checked_disk().lock(path)
    }
}
