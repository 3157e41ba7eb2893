//! `--memory-mlock`: keeps the process's memory from being swapped out.

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};

use crate::run_error::RunError;

const MEMLOCK_HINT: &str = "raise the memlock limit (`ulimit -l unlimited`, LimitMEMLOCK=infinity for systemd, the capability \
    IPC_LOCK for containers), or remove --memory-mlock";

/// Locks all current and future pages. They are locked on first use, so reserved address space
/// costs no memory.
///
/// # Errors
/// [`RunError::Fatal`] if the process may not lock unlimited memory. No finite limit is enough: the
/// first allocation above it would abort the process.
pub fn lock() -> Result<(), RunError> {
    let limit = getrlimit(Resource::Memlock).current;
    let has_ipc_lock =
        capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
    if let (Some(limit), false) = (limit, has_ipc_lock) {
        return Err(RunError::Fatal(format!(
            "cannot lock the memory: this process may lock only {limit} bytes; {MEMLOCK_HINT}"
        )));
    }
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT).map_err(
        |error| RunError::Fatal(format!("cannot lock the memory: {error}; {MEMLOCK_HINT}")),
    )?;
    tracing::info!("locked the memory of this process");
    Ok(())
}
