//! The garbage collector's progress, and the logical size of records.

use std::collections::VecDeque;

use metastore_revision_model::{Revision, RevisionRecord};

/// A record's overhead on top of its key-value pair: its key in `revisions`, its row in `latest`,
/// and the engine's own bytes. Counts towards the quota.
const RECORD_OVERHEAD_BYTES: i64 = 64;

/// The logical size of a record.
pub(crate) fn record_bytes(record: &RevisionRecord) -> i64 {
    record.key_value.0.len() as i64 + RECORD_OVERHEAD_BYTES
}

/// The compaction in progress, if any.
pub(crate) struct GcState {
    /// The memory limit of [`RecentSizes`].
    pub sizes_bytes_max: usize,
    pub window: Option<CompactionWindow>,
}

/// The range of revisions that one compaction scans.
pub(crate) struct CompactionWindow {
    /// The revision of the last finished compaction.
    pub from: i64,
    /// The compact revision that this compaction advances to.
    pub to: i64,
    /// The record at which the next step begins.
    pub next: Revision,
    pub sizes: RecentSizes,
}

/// The logical sizes of the puts that a compaction scanned recently. Most records are superseded
/// soon after they were written, so the compaction can usually subtract a superseded record's size
/// without reading the record again.
pub(crate) struct RecentSizes {
    sizes: VecDeque<(Revision, i64)>,
    len_max: usize,
}

impl RecentSizes {
    pub fn new(bytes_max: usize) -> Self {
        let len_max = bytes_max / size_of::<(Revision, i64)>();
        // Round down to a power of two, so that the deque's capacity, which grows by doubling,
        // stays within the limit.
        Self {
            sizes: VecDeque::new(),
            len_max: 1 << len_max.max(1).ilog2(),
        }
    }

    /// Adds a record. Revisions must increase.
    pub fn push(&mut self, revision: Revision, record: &RevisionRecord) {
        if self.sizes.len() == self.len_max {
            self.sizes.pop_front();
        }
        self.sizes.push_back((revision, record_bytes(record)));
    }

    pub fn get(&self, revision: Revision) -> Option<i64> {
        let index = self
            .sizes
            .binary_search_by_key(&revision, |(at, _)| *at)
            .ok()?;
        Some(self.sizes[index].1)
    }
}
