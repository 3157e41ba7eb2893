//! Keeps a data directory usable by its owner after root has worked in it.
//!
//! RocksDB replaces several files whenever it opens a database. If an administrator starts a member
//! once as root, the service user could otherwise no longer read them.

use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid, chownat, openat, stat, statat};

/// The user and group that own a member's directory.
#[derive(Clone, Copy, Debug)]
pub struct Owner(Uid, Gid);

impl Owner {
    /// Returns the owner of `<data-dir>/member` if this process runs as root, and the owner is not root.
    pub fn other_than_root(member_directory: &Path) -> Option<Self> {
        let directory = stat(member_directory).ok()?;
        let is_other = rustix::process::geteuid().is_root() && directory.st_uid != 0;
        is_other.then(|| Self(Uid::from_raw(directory.st_uid), Gid::from_raw(directory.st_gid)))
    }

    /// Gives root's files in the member's directory and in `--wal-dir` to the owner. Best effort:
    /// files come and go, and root may lack the capability.
    pub fn restore(self, member_directory: &Path, wal_directory: Option<&Path>) {
        for path in [member_directory].into_iter().chain(wal_directory) {
            if let Ok(directory) = std::fs::File::open(path) {
                self.restore_in(directory.as_fd());
            }
        }
    }

    /// Never follows a symlink, so that the owner cannot redirect root to other files.
    fn restore_in(self, directory: BorrowedFd<'_>) {
        let entries = Dir::read_from(directory).into_iter().flatten().map_while(Result::ok);
        for entry in
            entries.filter(|entry| ![c".", c"..", c"lost+found"].contains(&entry.file_name()))
        {
            let name = entry.file_name();
            let Ok(file) = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) else {
                continue;
            };
            if file.st_uid == 0 {
                let _ =
                    chownat(directory, name, Some(self.0), Some(self.1), AtFlags::SYMLINK_NOFOLLOW);
            }

            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            if FileType::from_raw_mode(file.st_mode) == FileType::Directory
                && let Ok(child) = openat(directory, name, flags, Mode::empty())
            {
                self.restore_in(child.as_fd());
            }
        }
    }
}
