//! A temporary, writable copy of a data directory. Read-only commands use it, because even opening
//! the Raft log or the store writes files.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use metastore_data_directory::layout;
use metastore_raft_log::repair::QUARANTINE_PREFIX;
use tempfile::TempDir;

/// Name prefixes of large files and directories that opening a data directory does not need.
const SKIPPED: [&str; 7] = [
    QUARANTINE_PREFIX,
    "etcd-",
    "incoming",
    "lost+found",
    "reserve",
    "spare",
    "unfinished-",
];
/// Extensions of the files that the engines never modify. They hold most of the data, and are
/// symlinked instead of copied.
const IMMUTABLE: [&str; 3] = ["sst", "blob", "snapshot"];
const WAL_DIRECTORY: &str = "wal-dir";

/// The copy. It is deleted on drop.
pub(super) struct Overlay {
    copy: TempDir,
    original: PathBuf,
    original_wal_directory: Option<PathBuf>,
    /// Keeps the member from starting, and from deleting the symlinked files.
    _lock: Option<File>,
}

impl Overlay {
    /// Copies the data directory of a stopped member to `$TMPDIR`, or else to its parent.
    pub fn create(data_directory: &Path, wal_directory: Option<&Path>) -> io::Result<Self> {
        let member_directory = data_directory.join("member");
        // Two copies of one log would look like two different logs.
        let wal_directory = wal_directory
            .filter(|directory| !layout::is_default_log_directory(&member_directory, directory));
        let lock = lock_shared(&layout::log_directory(&member_directory, wal_directory))?;

        let make_copy = || {
            // A container may have a read-only root file system.
            let next_to_original =
                |error| TempDir::new_in(data_directory.join("..")).map_err(|_| error);
            let copy = TempDir::new().or_else(next_to_original)?;
            copy_tree(&member_directory, &copy.path().join("member"))?;
            if let Some(directory) = wal_directory {
                copy_tree(directory, &copy.path().join(WAL_DIRECTORY))?;
            }
            Ok(copy)
        };
        let copy = make_copy().map_err(|error: io::Error| {
            io::Error::other(format!(
                "cannot copy {} to {}: {error}; this command needs to read the data directory, and \
                 needs room for its Raft log in $TMPDIR",
                data_directory.display(),
                std::env::temp_dir().display()
            ))
        })?;

        Ok(Self {
            copy,
            original: data_directory.to_owned(),
            original_wal_directory: wal_directory.map(Path::to_owned),
            _lock: lock,
        })
    }

    pub fn data_directory(&self) -> &Path {
        self.copy.path()
    }

    pub fn wal_directory(&self) -> Option<PathBuf> {
        self.original_wal_directory
            .as_ref()
            .map(|_| self.copy.path().join(WAL_DIRECTORY))
    }

    /// Replaces the copy's paths in an error message.
    pub fn with_original_paths(&self, text: &str) -> String {
        let wal = self
            .wal_directory()
            .zip(self.original_wal_directory.as_ref());
        let paths = wal
            .into_iter()
            .chain([(self.copy.path().to_owned(), &self.original)]);
        paths.fold(text.to_owned(), |text, (copy, original)| {
            text.replace(&*copy.to_string_lossy(), &original.to_string_lossy())
        })
    }
}

/// Takes the Raft log's lock without creating or writing its file.
pub(super) fn lock_shared(log_directory: &Path) -> io::Result<Option<File>> {
    // A member cannot be running without this file. If it is unreadable, the copy fails.
    let Ok(file) = File::open(log_directory.join("lock")) else {
        return Ok(None);
    };
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(io::Error::other(format!(
            "{} is locked: another process uses this data directory; stop it first",
            log_directory.display()
        ))),
        // No member can run on a file system without locks either, but a backup may be stored
        // there.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(file)),
    }
}

/// Copies a directory, if it exists.
pub(super) fn copy_tree(source: &Path, target: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(source) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    fs::create_dir_all(target)?;

    for entry in entries {
        let entry = entry?;
        let from = entry.path();
        let to = target.join(entry.file_name());
        if SKIPPED
            .iter()
            .any(|prefix| entry.file_name().to_string_lossy().starts_with(prefix))
        {
            continue;
        }
        if from.is_dir() {
            copy_tree(&from, &to)?;
        } else if from
            .extension()
            .is_some_and(|found| IMMUTABLE.iter().any(|name| found == *name))
        {
            std::os::unix::fs::symlink(fs::canonicalize(from)?, to)?;
        } else if from.is_file() {
            // `fs::copy` would keep a read-only mode.
            io::copy(&mut File::open(from)?, &mut File::create(to)?)?;
        }
    }
    Ok(())
}
