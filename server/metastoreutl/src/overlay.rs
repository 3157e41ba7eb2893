//! A writable overlay of a read-only data directory, needed because even opening the Raft log or the store writes
//! files.

use std::path::Path;
use std::{fs, io};

use rustix::fs::{Access, access};
use rustix::io::Errno;

/// Whether a directory exists but cannot be written to, because of its permissions or its mount.
pub(super) fn is_read_only(directory: &Path) -> bool {
    matches!(access(directory, Access::WRITE_OK), Err(Errno::ACCESS | Errno::ROFS))
}

/// Copies a directory tree. RocksDB never modifies its table and blob files, which hold most of the data, so these
/// files are symlinked instead of copied.
pub(super) fn create(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir_all(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let (from, to) = (entry.path(), target.join(entry.file_name()));
        if from.is_dir() {
            create(&from, &to)?;
        } else if from
            .extension()
            .is_some_and(|extension| extension == "sst" || extension == "blob")
        {
            std::os::unix::fs::symlink(fs::canonicalize(from)?, to)?;
        } else if from.is_file() {
            // `fs::copy` would keep the read-only mode.
            io::copy(&mut fs::File::open(from)?, &mut fs::File::create(to)?)?;
        }
    }
    Ok(())
}
