//! Placeholders for etcd's files in a MetaStore data directory.
//!
//! They make etcd refuse to start rather than form an empty cluster, and make tools treat the
//! member as initialized.
//!
//! `member/wal` and `--wal-dir` get an empty `.wal` file, so etcd concludes that a WAL exists,
//! finds no valid segment, and exits. `member/snap/db` has to meet three needs: etcd must refuse to
//! start, a backup script's `cp` must fail, and k0s and RKE2 must see a member that has joined.
//! (Their source code looks for these paths, and k0s requires a file that is not a directory.) Only
//! a socket meets all three:
//!
//! | If `db` is | What goes wrong |
//! |---|---|
//! | a small file, even with mode 000 | `cp` succeeds as root |
//! | a directory (the fallback without sockets) | k0s sees a member that has not joined |
//! | a FIFO | `cp` hangs |
//! | a dangling symlink | etcd creates its target, and k0s sees a member that has not joined |
//! | a real etcd database | keeping it up to date doubles the writes |

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use metastore_raft_log::{Disk as _, RealDisk};
use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::error::{ImportError, io_error};

pub(crate) const SNAPSHOT_DIR: &str = "snap";
pub(crate) const LOG_DIR: &str = "wal";
pub(crate) const DATABASE: &str = "db";
/// Where etcd's WAL is kept after an import.
pub(crate) const BACKUP_LOG_DIR: &str = "etcd-wal";
const BACKUP_SNAPSHOT_DIR: &str = "etcd-snap";
/// Given any `*.wal` file, etcd assumes that a WAL exists and then fails to open it. MetaStore
/// ignores dotfiles.
const LOG_PLACEHOLDER: &str = ".this-directory-belongs-to-metastore.wal";

/// Creates the placeholders that are missing. `wal_directory` is `--wal-dir`.
///
/// # Errors
/// [`ImportError::Io`] if a placeholder cannot be created.
pub fn create(member_directory: &Path, wal_directory: Option<&Path>) -> Result<(), ImportError> {
    // etcd deletes a WAL directory that contains no `*.wal` file.
    for directory in [&*member_directory.join(LOG_DIR)]
        .into_iter()
        .chain(wal_directory)
    {
        create_if_missing(directory, LOG_PLACEHOLDER, |path| {
            File::create(path).map(drop)
        })?;
    }
    // Use a socket file: tools see an existing non-directory, but etcd cannot open it, even as
    // root.
    create_if_missing(&member_directory.join(SNAPSHOT_DIR), DATABASE, |path| {
        mknodat(CWD, path, FileType::Socket, Mode::RUSR | Mode::WUSR, 0)
            // Some file systems do not support socket files.
            .or_else(|_| fs::create_dir(path))
    })
}

fn create_if_missing(
    directory: &Path,
    name: &str,
    create: impl FnOnce(&Path) -> io::Result<()>,
) -> Result<(), ImportError> {
    let path = directory.join(name);
    if path.exists() {
        return Ok(());
    }
    RealDisk
        .create_directory(directory)
        .and_then(|()| create(&path))
        .and_then(|()| RealDisk.sync_directory(directory))
        .map_err(io_error("create", &path))
}

/// Whether a file is a segment of etcd's log.
pub(crate) fn is_etcd_log(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "wal") && !path.ends_with(LOG_PLACEHOLDER)
}

/// The segments of etcd's log in a directory.
pub(crate) fn etcd_log_files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|path| is_etcd_log(path))
        .collect()
}

/// Moves etcd's files, if any, to where etcd will not find them.
pub(crate) fn move_etcd_files_aside(
    member_directory: &Path,
    wal_directory: Option<&Path>,
) -> Result<(), ImportError> {
    if let Some(directory) = wal_directory {
        move_etcd_log_aside(directory)?;
    }
    let log = member_directory.join(LOG_DIR);
    if !etcd_log_files(&log).is_empty() {
        rename_to_unique_name(&log, BACKUP_LOG_DIR)?;
    }
    let snapshots = member_directory.join(SNAPSHOT_DIR);
    if snapshots.join(DATABASE).is_file() {
        let backup = rename_to_unique_name(&snapshots, BACKUP_SNAPSHOT_DIR)?;
        tracing::info!(
            path = %backup.display(),
            "moved etcd's files aside; delete them once the member is healthy"
        );
    }
    Ok(())
}

/// Moves etcd's log files into a subdirectory.
pub(crate) fn move_etcd_log_aside(directory: &Path) -> Result<(), ImportError> {
    let backup = directory.join(BACKUP_LOG_DIR);
    for path in etcd_log_files(directory) {
        RealDisk
            .create_directory(&backup)
            .map_err(io_error("create", &backup))?;
        let target = backup.join(path.file_name().unwrap_or_default());
        metastore_disk::durable_rename(&path, &target).map_err(io_error("move", &path))?;
    }
    Ok(())
}

/// Renames a directory, adding a number if an earlier import has used the name.
fn rename_to_unique_name(directory: &Path, name: &str) -> Result<PathBuf, ImportError> {
    let mut target = directory.with_file_name(name);
    let mut number = 1;
    while target.exists() {
        number += 1;
        target.set_file_name(format!("{name}-{number}"));
    }
    metastore_disk::durable_rename(directory, &target).map_err(io_error("move", directory))?;
    Ok(target)
}
