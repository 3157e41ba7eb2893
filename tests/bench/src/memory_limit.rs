//! A limit of the memory of a process, the cache of its files included: a group of processes of the Linux kernel.

use std::fs;
use std::io::Error;
use std::path::{Path, PathBuf};

/// Where the kernel shows its groups.
const GROUPS: &str = "/sys/fs/cgroup";

/// A group with a limit. Dropping it removes it, when its processes have ended.
pub struct MemoryLimit(PathBuf);

impl MemoryLimit {
    /// Makes a group with this name, apart from those of other runs.
    ///
    /// # Errors
    /// When the kernel refuses it: that needs root.
    pub fn new(name: &str, bytes: u64) -> Result<Self, Error> {
        let groups = Path::new(GROUPS);
        // The older kind of groups has a folder for memory.
        let older = groups.join("memory");
        let (parent, limit) = if older.exists() {
            (older.as_path(), "memory.limit_in_bytes")
        } else {
            fs::write(groups.join("cgroup.subtree_control"), "+memory").map_err(explain)?;
            (groups, "memory.max")
        };
        let group = parent.join(format!("metastore-bench-{}-{name}", std::process::id()));
        fs::create_dir_all(&group).map_err(explain)?;
        fs::write(group.join(limit), bytes.to_string()).map_err(explain)?;
        Ok(Self(group))
    }

    /// Puts a process under the limit.
    ///
    /// # Errors
    /// When it has ended.
    pub fn add(&self, pid: u32) -> Result<(), Error> {
        fs::write(self.0.join("cgroup.procs"), pid.to_string())
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // The kernel refuses it while a killed process is still ending; an empty group does no harm.
        let _ = fs::remove_dir(&self.0);
    }
}

fn explain(error: Error) -> Error {
    Error::new(error.kind(), format!("limiting the memory of a server, which needs root: {error}"))
}
