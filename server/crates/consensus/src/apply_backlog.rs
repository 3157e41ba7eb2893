//! Bounds the memory and the disk space that a follower's unapplied entries take.
//!
//! The leader does not know how far a follower has applied. It commits as fast as a quorum stores
//! entries, and only applied entries can be purged from the log.

use std::sync::Arc;

use metastore_proto::LogIndex;
use parking_lot::Mutex;

use crate::apply::AppliedWatermark;
use crate::catch_up_limit::StorageSpace;
use crate::entry_log::EntryLog;
use crate::leadership::Leadership;

/// A follower with this many committed entries to apply ignores the leader's commit index, which
/// later requests repeat. It keeps storing and acknowledging entries, so a quorum that needs it
/// continues, and its backlog grows on disk instead of in memory. The limit is above the backlog at
/// which a member rejects its own clients' writes.
const UNAPPLIED_ENTRIES_MAX: u64 = 10_000;

pub(crate) struct ApplyBacklog {
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) applied: Arc<AppliedWatermark>,
    pub(crate) log: Arc<dyn EntryLog>,
    /// The log's usual size limit.
    pub(crate) log_bytes_max: u64,
    pub(crate) storage_space: Arc<Mutex<StorageSpace>>,
}

impl ApplyBacklog {
    /// Whether there is memory for more committed entries.
    pub(crate) fn accepts_commits(&self) -> bool {
        self.leadership.unapplied_entries() < UNAPPLIED_ENTRIES_MAX
    }

    /// Whether there is disk space for more entries.
    pub(crate) fn accepts_entries(&self) -> bool {
        self.blocking_index().is_none()
    }

    /// Waits until there is disk space for more entries.
    pub(crate) async fn wait_for_space(&self) {
        while let Some(index) = self.blocking_index() {
            self.applied.wait(index).await;
        }
    }

    /// The entry that must be applied before the log may grow. It is always a committed one,
    /// because committing any other may take further entries from the leader.
    fn blocking_index(&self) -> Option<u64> {
        // A quorum may need this member, so it keeps as much as a leader would keep for it.
        let space = *self.storage_space.lock();
        let bytes_max = space.catch_up_log_bytes_max(self.log_bytes_max);
        let LogIndex(excess) = self.log.purge_index_for_size(bytes_max)?;
        let index = excess.min(self.leadership.committed()?.index.0);
        (Some(index) > self.applied.index()).then_some(index)
    }
}
