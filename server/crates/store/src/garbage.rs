//! The garbage collector's progress, and the logical size of records.

use metastore_revision_model::{Revision, RevisionRecord};

/// A record's overhead on top of its pair: its key in `revisions`, its row in `latest`, and the engine's own bytes.
/// Counts towards the quota.
const RECORD_OVERHEAD_BYTES: i64 = 64;

/// The logical size of a record.
pub(crate) fn record_bytes(record: &RevisionRecord) -> i64 {
    record.key_value.0.len() as i64 + RECORD_OVERHEAD_BYTES
}

/// The compaction in progress, if any.
#[derive(Default)]
pub(crate) struct GcState {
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
}
