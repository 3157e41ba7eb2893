//! Limits a process's memory, including its page cache, with a cgroup.

use std::fs;
use std::io::Error;
use std::path::{Path, PathBuf};

const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// A cgroup with a memory limit. Removed on drop if its processes have exited.
pub struct MemoryLimit(PathBuf);

impl MemoryLimit {
    /// Creates a cgroup that is unique to this run.
    ///
    /// # Errors
    /// An I/O error if the cgroup cannot be created. Run as root.
    pub fn new(name: &str, bytes: u64) -> Result<Self, Error> {
        let root = Path::new(CGROUP_ROOT);
        // cgroup v1 has a separate hierarchy for memory.
        let v1_root = root.join("memory");
        let (parent, limit_file) = if v1_root.exists() {
            (v1_root.as_path(), "memory.limit_in_bytes")
        } else {
            fs::write(root.join("cgroup.subtree_control"), "+memory").map_err(add_context)?;
            (root, "memory.max")
        };
        let cgroup = parent.join(format!("metastore-bench-{}-{name}", std::process::id()));
        fs::create_dir_all(&cgroup).map_err(add_context)?;
        fs::write(cgroup.join(limit_file), bytes.to_string()).map_err(add_context)?;
        Ok(Self(cgroup))
    }

    /// Moves a process into the cgroup.
    ///
    /// # Errors
    /// An I/O error if the process has exited. Abort the measurement.
    pub fn add(&self, pid: u32) -> Result<(), Error> {
        fs::write(self.0.join("cgroup.procs"), pid.to_string())
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        // This fails while a killed process is still exiting. An empty cgroup is harmless.
        let _ = fs::remove_dir(&self.0);
    }
}

fn add_context(error: Error) -> Error {
    Error::new(error.kind(), format!("cannot set a cgroup memory limit (requires root): {error}"))
}
