//! Backpressure on proposals when the disk or the followers fall behind.
//!
//! Appending to the Raft log never blocks, and the member exits if the log's write queue grows too
//! large. So the leader makes proposals wait before they enter the Raft core. As in etcd, clients
//! first see higher latency, and then `request timed out`.
//!
//! This limit covers the proposals of all members. The `throttle` module of `metastore-api` limits
//! each member's client writes earlier, and fairly.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::entry_log::EntryLog;

/// Memory per proposal besides its command: the entry, the response and their queue slots.
const PROPOSAL_OVERHEAD_BYTES: usize = 512;
/// How often to check whether the log has caught up.
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Minimum interval between slow-disk warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Admits proposals in FIFO order.
pub(crate) struct ProposalLimiter {
    log: Arc<dyn EntryLog>,
    bytes_max: usize,
    /// The bytes that further proposals may still take. A proposal releases its bytes when it
    /// completes, and not when its client cancels it, because the Raft core still holds the
    /// command.
    budget: Arc<Semaphore>,
    /// Held by the first waiting proposal, so that only one polls the log. Stores the time of the
    /// last warning.
    head_of_line: Mutex<Option<Instant>>,
}

impl ProposalLimiter {
    /// `bytes_max`: see
    /// [`ConsensusOptions::in_flight_bytes_max`](crate::ConsensusOptions::in_flight_bytes_max).
    pub(crate) fn new(log: Arc<dyn EntryLog>, bytes_max: usize) -> Self {
        let bytes_max = bytes_max.clamp(1, u32::MAX as usize);
        Self {
            log,
            bytes_max,
            budget: Arc::new(Semaphore::new(bytes_max)),
            head_of_line: Mutex::default(),
        }
    }

    /// Waits until a command of this size may enter the Raft core. Hold the permit until the
    /// command completes.
    pub(crate) async fn acquire(&self, command_bytes: usize) -> OwnedSemaphorePermit {
        // A command that exceeds the budget takes all of it, so no other proposal runs
        // concurrently.
        let bytes = (command_bytes + PROPOSAL_OVERHEAD_BYTES).min(self.bytes_max) as u32;
        if !self.disk_is_behind()
            && let Ok(permit) = self.budget.clone().try_acquire_many_owned(bytes)
        {
            return permit;
        }
        // Boxed to keep this rare path out of every proposal's future.
        Box::pin(self.wait(bytes)).await
    }

    async fn wait(&self, bytes: u32) -> OwnedSemaphorePermit {
        let mut last_warning = self.head_of_line.lock().await;
        while self.disk_is_behind() {
            if last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
                *last_warning = Some(Instant::now());
                tracing::warn!(
                    queued_bytes = self.log.queued_bytes(),
                    "the log disk cannot keep up, so writes are throttled: check for other \
                     processes using the disk, or use a faster disk"
                );
            }
            tokio::time::sleep(LOG_POLL_INTERVAL).await;
        }
        let permit = self.budget.clone().acquire_many_owned(bytes).await;
        permit.expect("the semaphore is never closed")
    }

    fn disk_is_behind(&self) -> bool {
        self.log.queued_bytes() > self.bytes_max
    }
}
