//! The simulated disk for a member's engine and snapshots. The files are real, but only synced data
//! is sure to survive a power failure.
//!
//! Syncs are tracked by interposing libc's `fsync`, so neither the server nor the engines know
//! about the simulation.

#![allow(unsafe_code, reason = "interposes libc functions")]

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

/// Identifies a file or directory. tmpfs never reuses inode numbers.
type Inode = u64;

/// The contents of a directory tree.
#[derive(Clone, Default)]
pub(crate) struct Contents {
    root: Inode,
    files: HashMap<Inode, Vec<u8>>,
    directories: HashMap<Inode, Vec<Entry>>,
}

#[derive(Clone)]
struct Entry {
    name: OsString,
    inode: Inode,
    is_directory: bool,
}

/// The synced contents of each disk, by its root directory.
static SYNCED: Mutex<BTreeMap<PathBuf, Contents>> = Mutex::new(BTreeMap::new());

impl Contents {
    /// Records a file's contents or a directory's entries. Does nothing if `path` no longer exists.
    fn capture(&mut self, path: &Path) -> io::Result<()> {
        match self.try_capture(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn try_capture(&mut self, path: &Path) -> io::Result<()> {
        let metadata = fs::metadata(path)?;
        if metadata.is_dir() {
            let entries = fs::read_dir(path)?.map(|entry| {
                let entry = entry?;
                let metadata = entry.metadata()?;
                Ok(Entry {
                    name: entry.file_name(),
                    inode: metadata.ino(),
                    is_directory: metadata.is_dir(),
                })
            });
            // A background thread may delete obsolete files concurrently.
            let is_gone = |entry: &io::Result<Entry>| {
                entry
                    .as_ref()
                    .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
            };
            let entries = entries
                .filter(|entry| !is_gone(entry))
                .collect::<io::Result<_>>()?;
            self.directories.insert(metadata.ino(), entries);
        } else {
            self.files.insert(metadata.ino(), fs::read(path)?);
        }
        Ok(())
    }

    fn capture_tree(&mut self, path: &Path) -> io::Result<()> {
        self.capture(path)?;
        for entry in fs::read_dir(path).into_iter().flatten() {
            self.capture_tree(&entry?.path())?;
        }
        Ok(())
    }
}

/// A member's data directory. Each process gets a new path, so that leftover threads of the
/// previous process cannot modify the new process's files.
pub(crate) struct StoreDisk {
    parent: PathBuf,
    restarts: u64,
}

impl StoreDisk {
    /// Creates a disk in `parent` with an empty data directory.
    pub(crate) fn new(parent: PathBuf) -> io::Result<Self> {
        let disk = Self {
            parent,
            restarts: 0,
        };
        fs::create_dir_all(disk.directory().join("member"))?;
        disk.mark_synced()?;
        Ok(disk)
    }

    /// The data directory of the member's current process.
    pub(crate) fn directory(&self) -> PathBuf {
        self.parent.join(self.restarts.to_string())
    }

    pub(crate) fn mark_synced(&self) -> io::Result<()> {
        let contents = self.contents()?;
        SYNCED.lock().insert(self.directory(), contents);
        Ok(())
    }

    pub(crate) fn contents(&self) -> io::Result<Contents> {
        let root = fs::metadata(self.directory())?.ino();
        let mut contents = Contents {
            root,
            ..Contents::default()
        };
        contents.capture_tree(&self.directory())?;
        Ok(contents)
    }

    /// The contents after a power failure: everything synced, either all or none of the unsynced
    /// directory entries, and a random subset of the unsynced files.
    pub(crate) fn contents_after_power_failure(&self, random: &mut StdRng) -> io::Result<Contents> {
        // The lock stops a background compaction at its next sync, so the files are a consistent
        // snapshot.
        let synced = SYNCED.lock();
        let mut written = Contents::default();
        written.capture_tree(&self.directory())?;
        let mut surviving = synced[&self.directory()].clone();
        if random.random_bool(0.5) {
            surviving.directories = written.directories;
        }
        // Use one random number for all files, because background deletions make the file count
        // nondeterministic.
        let salt: u64 = random.random();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let survives = |content: &[u8]| hasher.hash_one((salt, content)).is_multiple_of(2);
        surviving.files.extend(
            written
                .files
                .into_iter()
                .filter(|(_, content)| survives(content)),
        );
        Ok(surviving)
    }

    /// Prepares the data directory for a restart. `surviving` replaces its contents; `None`
    /// preserves them.
    pub(crate) fn prepare_restart(&mut self, surviving: Option<&Contents>) -> io::Result<()> {
        let old = self.directory();
        SYNCED.lock().remove(&old);
        self.restarts += 1;
        match surviving {
            None => fs::rename(old, self.directory())?,
            Some(surviving) => {
                write_tree(surviving, surviving.root, &self.directory())?;
                fs::remove_dir_all(old)?;
            }
        }
        self.mark_synced()
    }
}

/// Recreates a directory tree. Files and directories that were never synced come back empty.
fn write_tree(contents: &Contents, directory: Inode, path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    for entry in contents.directories.get(&directory).into_iter().flatten() {
        let path = path.join(&entry.name);
        if entry.is_directory {
            write_tree(contents, entry.inode, &path)?;
        } else {
            let content = contents.files.get(&entry.inode);
            fs::write(path, content.map_or(&[][..], Vec::as_slice))?;
        }
    }
    Ok(())
}

impl Drop for StoreDisk {
    fn drop(&mut self) {
        SYNCED.lock().remove(&self.directory());
    }
}

/// If the file is on a simulated disk, records its contents as synced. Otherwise calls the real
/// `fsync`.
fn sync(descriptor: i32) -> io::Result<()> {
    let path = fs::read_link(format!("/proc/self/fd/{descriptor}"))?;
    let mut disks = SYNCED.lock();
    match disks
        .iter_mut()
        .find(|(directory, _)| path.starts_with(directory))
    {
        Some((_, contents)) => contents.capture(&path),
        None => {
            // SAFETY: the caller has the file open.
            let file = unsafe { BorrowedFd::borrow_raw(descriptor) };
            Ok(rustix::fs::fsync(file)?)
        }
    }
}

/// Replaces libc's `fsync`.
#[unsafe(no_mangle)]
extern "C" fn fsync(descriptor: i32) -> i32 {
    if sync(descriptor).is_ok() { 0 } else { -1 }
}

/// Replaces libc's `fdatasync`.
#[unsafe(no_mangle)]
extern "C" fn fdatasync(descriptor: i32) -> i32 {
    fsync(descriptor)
}
