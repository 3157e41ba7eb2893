//! A minimal file system abstraction, so that tests can simulate the disk.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// A file system.
///
/// Directory operations (create, rename, remove) are durable only after [`Disk::sync_directory`],
/// and file contents only after [`DiskFile::sync_data`].
pub trait Disk: Send + Sync {
    /// Durably creates a directory and its parents. Idempotent.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// Names of the files and directories in a directory, in any order.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file without the need to write to it.
    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }
    /// The length of the file that a path currently names, in bytes.
    fn file_length(&self, path: &Path) -> io::Result<u64> {
        self.open(path)?.length()
    }
    /// Creates a file, truncating an existing one.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file, replacing the target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes a directory's entries durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
    /// Takes an exclusive lock on a file, creating it if needed. The lock is released when the
    /// guard is dropped or the process exits.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds the lock. Do not use the directory that the lock
    /// protects.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;
    /// A number that no client can predict, for the salt of a segment. A simulation overrides
    /// this, so that it can be replayed.
    fn random(&self) -> u64 {
        rand::random()
    }
}

/// Holds a lock until it is dropped.
pub trait DiskLock: Send + Sync {}

/// An open file.
pub trait DiskFile: Send + Sync {
    /// Length in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Fills the buffer from `offset`. Fails at EOF.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes the whole buffer at `offset`, extending the file when needed.
    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the content durable (`fdatasync`).
    fn sync_data(&self) -> io::Result<()>;
    /// Drops the file's clean pages from the page cache, so that the next read comes from the disk.
    fn drop_cache(&self) {}
    /// Compares the inode of this file with that of the file which `path` names now.
    fn compare_inode(&self, _path: &Path) -> io::Result<InodeMatch> {
        Ok(InodeMatch::Same)
    }
}

/// The result of [`DiskFile::compare_inode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InodeMatch {
    /// The device and inode numbers are equal.
    Same,
    /// The numbers differ. That alone proves nothing: on some FUSE and SMB mounts, a file's number
    /// changes when it is renamed or looked up again.
    Different,
    /// The numbers differ, and only the open file has no links.
    Unlinked,
}

/// The log contains all client data and parts of auth tokens, so only its owner may read it, as in
/// etcd.
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The real file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            return Ok(());
        }
        let parent = path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty());
        if let Some(parent) = parent {
            self.create_directory(parent)?;
        }
        match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        metastore_disk::sync_parent(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        fs::read_dir(path)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Arc::new(RealFile(file)))
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile(File::open(path)?)))
    }

    fn file_length(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .mode(FILE_MODE)
            .truncate(true)
            .open(path)?;
        Ok(Arc::new(RealFile(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        metastore_disk::sync_directory(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .mode(FILE_MODE)
            .truncate(false)
            .open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock(file))),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

/// Closing the file releases the lock.
struct RealLock(#[expect(dead_code, reason = "held, not used")] File);

impl DiskLock for RealLock {}

struct RealFile(File);

impl DiskFile for RealFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(buffer, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn drop_cache(&self) {
        // Advisory: on failure, the read is served from the page cache.
        let _ = rustix::fs::fadvise(&self.0, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn compare_inode(&self, path: &Path) -> io::Result<InodeMatch> {
        let open = self.0.metadata()?;
        let named = fs::metadata(path)?;
        Ok(if (open.dev(), open.ino()) == (named.dev(), named.ino()) {
            InodeMatch::Same
        } else if open.nlink() == 0 && named.nlink() > 0 {
            InodeMatch::Unlinked
        } else {
            InodeMatch::Different
        })
    }
}
