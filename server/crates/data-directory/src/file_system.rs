//! Checks that a file system supports the operations that a member needs.
//!
//! Some are first used hours after startup, such as the hard links of a snapshot.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::Errno;

use crate::engines::EngineKind;

/// The log ignores names that start with a dot, in case a crash leaves this directory behind.
const PROBE: &str = ".probe";
const RENAMED_PROBE: &str = ".probe-renamed";

/// How file systems say that they lack an operation.
const UNSUPPORTED: [Errno; 5] = [
    Errno::NOSYS,
    Errno::NOTSUP,
    Errno::INVAL,
    Errno::PERM,
    Errno::NOLCK,
];

/// Tries each operation in `<data-dir>/member`, and in `--wal-dir` if that exists.
///
/// # Errors
/// An I/O error that names the missing operation. Do not start the member. Other failures, such as
/// a full disk, are left to the code that can handle them.
pub fn check(
    member_directory: &Path,
    wal_directory: Option<&Path>,
    engine: EngineKind,
) -> io::Result<()> {
    check_directory(member_directory, engine == EngineKind::RocksDb)?;
    wal_directory.map_or(Ok(()), |directory| check_directory(directory, false))
}

fn check_directory(directory: &Path, has_rocksdb: bool) -> io::Result<()> {
    let clean_up = || {
        for name in [PROBE, RENAMED_PROBE] {
            let _ = fs::remove_dir_all(directory.join(name));
        }
    };
    clean_up();
    let result = probe(directory, has_rocksdb);
    clean_up();

    match result {
        Err((operation, error))
            if Errno::from_io_error(&error).is_some_and(|errno| UNSUPPORTED.contains(&errno)) =>
        {
            Err(io::Error::other(format!(
                "the file system of {} does not support {operation} ({error}): use a local file \
                 system such as ext4 or XFS",
                directory.display()
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the first operation that fails.
fn probe(directory: &Path, has_rocksdb: bool) -> Result<(), (&'static str, io::Error)> {
    let attempt = |operation, result: io::Result<()>| result.map_err(|error| (operation, error));
    let probe = directory.join(PROBE);
    let path = probe.join("file");
    let Ok(file) = fs::create_dir(&probe).and_then(|()| File::create(&path)) else {
        return Ok(());
    };

    let lock = FlockOperation::NonBlockingLockExclusive;
    attempt("file locks", flock(&file, lock).map_err(Into::into))?;
    attempt(
        "file locks",
        flock(&file, FlockOperation::Unlock).map_err(Into::into),
    )?;
    let overwrite = file
        .write_all_at(b"ab", 0)
        .and_then(|()| file.write_all_at(b"c", 0));
    attempt("writing in place", overwrite)?;
    if has_rocksdb {
        attempt("file locks", fcntl_lock(&file, lock).map_err(Into::into))?;
        match fs::hard_link(&path, probe.join("link")) {
            // On this error only, RocksDB copies the files instead.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTSUP) => tracing::warn!(
                "the file system has no hard links, so each snapshot and scrub copies the store"
            ),
            result => attempt("hard links", result)?,
        }
    }
    drop(file);

    attempt(
        "syncing directories",
        metastore_disk::sync_directory(&probe),
    )?;
    attempt(
        "renaming directories",
        fs::rename(&probe, directory.join(RENAMED_PROBE)),
    )
}
