//! Decides when to build a snapshot, and how far to purge the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use metastore_proto::LogIndex;
use parking_lot::Mutex;

use crate::apply::{AppliedWatermark, RaftNode};
use crate::catch_up_limit::{CATCH_UP_LOG_BYTES_FACTOR, StorageSpace};
use crate::counters::Counters;
use crate::entry_log::EntryLog;
use crate::leadership::Leadership;
use crate::options::ConsensusOptions;
use crate::recovery::RecoveryGate;
use crate::state_machine::StateMachine;
use crate::transport::Peers;

/// What the application tells the [`SnapshotPolicy`].
pub(crate) struct SnapshotInputs {
    /// Whether to build a snapshot regardless of the number of entries since the last one.
    pub(crate) snapshot_requested: AtomicBool,
    /// What the member has last reported.
    pub(crate) storage_space: Arc<Mutex<StorageSpace>>,
}

impl Default for SnapshotInputs {
    fn default() -> Self {
        Self {
            snapshot_requested: AtomicBool::new(false),
            storage_space: Arc::new(Mutex::new(StorageSpace::UNKNOWN)),
        }
    }
}

/// Keeps the log within its limits.
pub(crate) struct SnapshotPolicy {
    pub(crate) options: ConsensusOptions,
    pub(crate) inputs: Arc<SnapshotInputs>,
    pub(crate) raft: RaftNode,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) applied: Arc<AppliedWatermark>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) recovery: Arc<RecoveryGate>,
    pub(crate) log: Arc<dyn EntryLog>,
    pub(crate) state_machine: Arc<dyn StateMachine>,
    pub(crate) building_snapshot: Arc<AtomicBool>,
    /// [`AppliedWatermark::payload_bytes`] when the last snapshot was triggered.
    pub(crate) applied_bytes_at_last_snapshot: u64,
}

impl SnapshotPolicy {
    /// Starts the snapshot and the purge that are due. Call it at least once per heartbeat
    /// interval.
    pub(crate) async fn tick(&mut self) {
        self.trigger_snapshot().await;
        self.enforce_log_limit().await;
    }

    async fn trigger_snapshot(&mut self) {
        let bytes = self.applied.payload_bytes();
        let new_bytes = bytes.saturating_sub(self.applied_bytes_at_last_snapshot);
        let has_enough_entries =
            self.leadership.entries_since_snapshot() >= self.options.snapshot_entries;
        let is_due = (has_enough_entries && new_bytes >= self.snapshot_threshold_bytes())
            || self.log_needs_snapshot(new_bytes)
            || self.inputs.snapshot_requested.load(Ordering::Relaxed);
        // A new snapshot purges the log, but a follower receiving the previous snapshot needs the
        // entries after it. If the store is corrupt, the previous snapshot and the log may
        // also be the only intact copy of the data.
        let must_defer = (self.counters.is_sending_snapshot()
            && !self.log_exceeds_catch_up_limit())
            || (self.recovery.is_store_corrupt()
                && !self.log_exceeds(CATCH_UP_LOG_BYTES_FACTOR * self.options.log_bytes_max));
        if is_due && !must_defer && !self.building_snapshot.load(Ordering::Acquire) {
            self.applied_bytes_at_last_snapshot = bytes;
            self.inputs
                .snapshot_requested
                .store(false, Ordering::Relaxed);
            // Fails only when the core has stopped.
            let _ = self.raft.trigger().snapshot().await;
        }
    }

    /// How many bytes of commands must be applied between two snapshots. Grows with the snapshot's
    /// size, to limit write amplification.
    fn snapshot_threshold_bytes(&self) -> u64 {
        match self.options.snapshot_log_bytes {
            0 => 0,
            bytes => bytes.max(self.state_machine.snapshot_write_bytes()),
        }
    }

    /// Whether over half of `log_bytes_max` has been logged since the last snapshot. A few large
    /// entries can fill the disk before the entry count triggers a snapshot. Uses the log's
    /// size, because a counter would reset on restart.
    ///
    /// A member that lags in applying may never reach the entry that would make the log fit. It
    /// settles for purging the `new_bytes` that it has applied since the last snapshot.
    fn log_needs_snapshot(&self, new_bytes: u64) -> bool {
        let bytes_max = self.options.log_bytes_max / 2;
        let purge_index = self.log.purge_index_for_size(bytes_max);
        purge_index > self.leadership.snapshot_index()
            && (purge_index <= self.applied.index().map(LogIndex) || new_bytes >= bytes_max)
    }

    /// Whether the log exceeds even the larger limit that applies while a follower is catching up.
    fn log_exceeds_catch_up_limit(&self) -> bool {
        let space = *self.inputs.storage_space.lock();
        self.log_exceeds(space.catch_up_log_bytes_max(self.options.log_bytes_max))
    }

    fn log_exceeds(&self, bytes_max: u64) -> bool {
        let purged = self.log.state().purged.map(|purged| purged.index);
        self.log.purge_index_for_size(bytes_max) > purged
    }

    /// Purges entries retained for slow followers once the log exceeds its size limit.
    async fn enforce_log_limit(&self) {
        let Some(purge_index) = self.log.purge_index_for_size(self.options.log_bytes_max) else {
            return;
        };
        let purged = self.log.state().purged.map_or(0, |purged| purged.index.0);
        let snapshot = self.leadership.snapshot_index().unwrap_or_default();
        let up_to = purge_index.min(snapshot).0;
        if purged < up_to {
            if self.log_exceeds_catch_up_limit() {
                self.peers
                    .abort_replication_before(up_to, self.leadership.role().term);
            }
            // Fails only when the core has stopped.
            let _ = self.raft.trigger().purge_log(up_to).await;
        }
    }
}
