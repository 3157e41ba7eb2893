//! `--memory-mlock`: keeps the process's memory from being swapped out.

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};

const MEMLOCK_HINT: &str = "raise the memlock limit (`ulimit -l unlimited`, LimitMEMLOCK=infinity for systemd, the capability \
    IPC_LOCK for containers), or remove --memory-mlock";

/// Locks all current and future pages. They are locked on first use, so reserved address space
/// costs no memory.
///
/// This needs the right to lock unlimited memory, because the first allocation above a finite limit
/// would abort the process. With a finite limit, the member logs a warning and runs without the
/// lock. It must not refuse to start, because etcd starts as long as its database fits into the
/// limit.
pub fn lock_or_warn() {
    let limit = getrlimit(Resource::Memlock).current;
    let has_ipc_lock =
        capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
    let result = match limit {
        Some(limit) if !has_ipc_lock => Err(format!("this process may lock only {limit} bytes")),
        _ => mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
            .map_err(|error| error.to_string()),
    };

    match result {
        Ok(()) => tracing::info!("locked the memory of this process"),
        Err(error) => tracing::warn!(
            error,
            "cannot lock the memory, so it may be swapped out: {MEMLOCK_HINT}"
        ),
    }
}
