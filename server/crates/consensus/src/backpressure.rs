//! Lets proposals wait when the disk or the other members do not keep up.
//!
//! The log never blocks its caller, and ends the member when far too much waits for the disk. So proposals wait
//! before they enter the core, as they do in etcd: a client sees a slow response, and `request timed out` when it
//! takes too long.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::entry_log::EntryLog;

/// Memory of a proposal beside its command: the entry, the response, their places in queues.
const PROPOSAL_OVERHEAD_BYTES: usize = 512;
/// Pause before the log is asked again whether it has caught up.
const LOG_PAUSE: Duration = Duration::from_millis(10);
/// How often the log reports that the disk is too slow.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Where proposals wait in order.
pub(crate) struct ProposalGate {
    log: Arc<dyn EntryLog>,
    bytes_max: usize,
    /// Bytes that further proposals may take. A proposal gives them back with its response, not when its client
    /// gives up: the core still has the command.
    room: Arc<Semaphore>,
    /// Held by the proposal that is next when there is no room, so that one asks the log and not thousands. Holds
    /// the time of the last warning.
    turn: Mutex<Option<Instant>>,
}

impl ProposalGate {
    /// `bytes_max`: see [`ConsensusOptions::in_flight_bytes_max`](crate::ConsensusOptions::in_flight_bytes_max).
    pub(crate) fn new(log: Arc<dyn EntryLog>, bytes_max: usize) -> Self {
        let bytes_max = bytes_max.clamp(1, u32::MAX as usize);
        Self { log, bytes_max, room: Arc::new(Semaphore::new(bytes_max)), turn: Mutex::default() }
    }

    /// Waits until a command of so many bytes may enter the core. What it returns is kept until the command has
    /// its response.
    pub(crate) async fn enter(&self, command_bytes: usize) -> OwnedSemaphorePermit {
        // A command that is larger than all the room goes alone.
        let bytes = (command_bytes + PROPOSAL_OVERHEAD_BYTES).min(self.bytes_max) as u32;
        if !self.disk_is_behind()
            && let Ok(reserved) = self.room.clone().try_acquire_many_owned(bytes)
        {
            return reserved;
        }
        // Rare, so it takes no place in the future of each proposal.
        Box::pin(self.wait(bytes)).await
    }

    async fn wait(&self, bytes: u32) -> OwnedSemaphorePermit {
        let mut last_warning = self.turn.lock().await;
        while self.disk_is_behind() {
            if last_warning.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
                *last_warning = Some(Instant::now());
                tracing::warn!(
                    queued_bytes = self.log.queued_bytes(),
                    "the disk of the log does not keep up, so writes wait: look for other programs that use it, or \
                     use a faster one"
                );
            }
            tokio::time::sleep(LOG_PAUSE).await;
        }
        let room = self.room.clone().acquire_many_owned(bytes).await;
        room.expect("the semaphore is never closed")
    }

    fn disk_is_behind(&self) -> bool {
        self.log.queued_bytes() > self.bytes_max
    }
}
