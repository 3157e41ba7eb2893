//! Disk usage. A member exits if its disk fills up.

use std::path::Path;

use rustix::fs::statvfs;

use crate::Member;

/// Disk space available to unprivileged processes, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSpace {
    pub(crate) free: u64,
    pub(crate) total: u64,
}

impl Member {
    /// The free bytes on the store's disk. `None` if `statvfs` fails.
    pub(crate) fn free_store_bytes(&self) -> Option<u64> {
        let disk = statvfs(self.options.directories.first()?).ok()?;
        Some(disk.f_bavail * disk.f_frsize)
    }

    /// Returns the space on the store disk or the Raft log disk, whichever has less free space.
    /// `None` if `statvfs` fails.
    pub(crate) fn disk_space(&self) -> Option<DiskSpace> {
        let disks = self.options.directories.iter();
        let spaces = disks.filter_map(|directory| {
            let disk = statvfs(directory).ok()?;
            let used = disk.f_blocks - disk.f_bfree;
            Some(DiskSpace {
                free: disk.f_bavail * disk.f_frsize,
                total: (used + disk.f_bavail) * disk.f_frsize,
            })
        });
        spaces.min_by_key(|space| space.free)
    }
}

/// The size of a file, or of all files under a directory.
pub(crate) fn file_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| file_bytes(&entry.path()))
            .sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.len()),
    }
}
