//! Garbage collection of compacted records.
//!
//! Compacting from revision C₀ to C₁ reads only the records in [C₀, C₁]. Each record after C₀
//! supersedes the record that its `previous` field points to. The superseded records are deleted,
//! and so are the tombstones below C₁. A tombstone exactly at C₁ stays until the next compaction,
//! because a watch may start at C₁ and must see the deletion (etcd #19179). Records are deleted in
//! ascending order, so a superseded record never outlives its successor.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use metastore_revision_model::Revision;

use crate::encoding;
use crate::engine::{EngineError, Table, WriteBatch};
use crate::garbage::{CompactionWindow, RecentSizes, record_bytes};
use crate::history_index;
use crate::shared::{GC_PROGRESS_ROW, GcProgress, Shared};

/// How many records one [`collect_step`] may read for each record that it may delete. A read costs
/// about a tenth of a delete, and after a bulk load most records supersede nothing.
const READS_PER_DELETE: usize = 10;
/// The most key bytes in one step. A key can be as large as a request.
const KEY_BYTES_MAX: usize = 1 << 20;
/// A step ends after scanning this many bytes of records, so that the thread can stop soon.
const SCANNED_BYTES_MAX: usize = 16 << 20;
/// The most rows that one write deletes. A put may have to wait for one such write.
const WRITE_ROWS_MAX: usize = 64;
/// How many dead records are loaded at once. Each can be as large as a request.
const LOADED_RECORDS_MAX: usize = 16;

/// Deletes at most `batch_revisions` records that compactions up to `revision_max` have made
/// obsolete. Returns whether any garbage remains, including that of compactions above
/// `revision_max`.
pub(crate) fn collect_step(
    shared: &Shared,
    batch_revisions: usize,
    revision_max: i64,
) -> Result<bool, EngineError> {
    let mut garbage = shared.garbage.lock();
    let finished_revision = shared.finished_compact_revision.load(Ordering::Acquire);
    // After an error, the window is scanned from its start again, as after a crash.
    let mut window = match garbage.window.take() {
        Some(window) => window,
        None => {
            let to = shared.compact_revision().min(revision_max);
            if to <= finished_revision {
                return Ok(shared.compact_revision() > finished_revision);
            }
            let sizes = RecentSizes::new(garbage.sizes_bytes_max);
            CompactionWindow {
                from: finished_revision,
                to,
                next: Revision::new(finished_revision.max(0), 0),
                sizes,
            }
        }
    };

    let batch = scan_window(shared, &mut window, batch_revisions.max(1))?;
    let next = batch.next;
    delete_garbage(shared, batch, &window)?;
    match next {
        Some(next) => garbage.window = Some(CompactionWindow { next, ..window }),
        None => shared
            .finished_compact_revision
            .store(window.to, Ordering::Release),
    }
    Ok(next.is_some() || shared.compact_revision() > window.to)
}

/// Deletes a batch in several small writes. A crash may fall between any two of them. The index
/// rows go first, because only their records lead the next attempt to them.
fn delete_garbage(
    shared: &Shared,
    batch: GarbageBatch,
    window: &CompactionWindow,
) -> Result<(), EngineError> {
    for rows in batch.index_rows.chunks(WRITE_ROWS_MAX) {
        shared.engine.write(WriteBatch {
            rows: rows.to_vec(),
            ..WriteBatch::default()
        })?;
    }
    for records in batch.dead_records.chunks(WRITE_ROWS_MAX) {
        delete_records(shared, records, window.from)?;
    }
    if batch.next.is_none() {
        delete_records(shared, &[], window.to)?;
    }
    Ok(())
}

/// Deletes records, and stores the progress in the same write.
fn delete_records(
    shared: &Shared,
    records: &[(Revision, i64)],
    finished_revision: i64,
) -> Result<(), EngineError> {
    let bytes: i64 = records.iter().map(|(_, bytes)| bytes).sum();
    let bytes_removed = shared.bytes_removed.load(Ordering::Relaxed) + bytes;
    let progress = GcProgress {
        finished_revision,
        bytes_removed,
    };
    shared.engine.write(WriteBatch {
        delete_revisions: records.iter().map(|(revision, _)| *revision).collect(),
        rows: vec![(Table::Meta, GC_PROGRESS_ROW, Some(progress.encode()))],
        ..WriteBatch::default()
    })?;
    shared.bytes_removed.store(bytes_removed, Ordering::Relaxed);
    shared.report_size();
    shared.counters.count_collected(records.len());
    Ok(())
}

#[derive(Default)]
struct GarbageBatch {
    /// The records to delete, with their logical sizes.
    dead_records: Vec<(Revision, i64)>,
    /// The history index rows of the scanned changes, to be deleted.
    index_rows: Vec<(Table, Bytes, Option<Bytes>)>,
    /// Where the next step begins; `None` at the end of the window.
    next: Option<Revision>,
}

impl GarbageBatch {
    fn add_dead(&mut self, revision: Revision, bytes: i64) {
        self.dead_records.push((revision, bytes));
    }
}

fn scan_window(
    shared: &Shared,
    window: &mut CompactionWindow,
    dead_max: usize,
) -> Result<GarbageBatch, EngineError> {
    let mut batch = GarbageBatch::default();
    let mut superseded = Vec::new();
    let mut record_count = 0;
    let mut key_bytes = 0;
    let mut scanned_bytes = 0;
    let mut failure = None;
    let to = Revision::new(window.to, i64::MAX);

    shared
        .engine
        .scan_revisions(window.next, to, &mut |revision, tombstone, record| {
            let dead_records = batch.dead_records.len() + superseded.len();
            if dead_records >= dead_max
                || record_count == dead_max.saturating_mul(READS_PER_DELETE)
                || key_bytes >= KEY_BYTES_MAX
                || scanned_bytes >= SCANNED_BYTES_MAX
            {
                batch.next = Some(revision);
                return ControlFlow::Break(());
            }
            record_count += 1;
            scanned_bytes += record.key_value.0.len();

            if !tombstone {
                window.sizes.push(revision, &record);
            } else if revision.main < window.to {
                batch.add_dead(revision, record_bytes(&record));
            }

            if revision.main > window.from && !record.previous.is_none() {
                match window.sizes.get(record.previous) {
                    Some(bytes) => batch.add_dead(record.previous, bytes),
                    None => superseded.push(record.previous),
                }
                match encoding::fields(&record.key_value) {
                    Ok(fields) => {
                        let table = history_index::table(tombstone);
                        let row = history_index::row_key(table, fields.key, revision);
                        key_bytes += row.len();
                        batch.index_rows.push((table, row, None));
                    }
                    Err(error) => {
                        failure = Some(error);
                        return ControlFlow::Break(());
                    }
                }
            }
            ControlFlow::Continue(())
        })?;
    if let Some(error) = failure {
        return Err(error.into());
    }

    // Load the superseded records whose sizes were not in `window.sizes`. Some may already be
    // deleted, because after a crash the collector scans the compaction window again from its
    // start.
    superseded.sort_unstable();
    for revisions in superseded.chunks(LOADED_RECORDS_MAX) {
        let stored = shared.engine.multi_get_revisions(revisions)?;
        for (revision, stored) in revisions.iter().zip(stored) {
            // Tombstones below the compact revision are deleted when the scan reaches them.
            if let Some((false, record)) = stored {
                batch.add_dead(*revision, record_bytes(&record));
            }
        }
    }

    // A record must not outlive its successor, and a memtable inserts sorted rows faster.
    batch.dead_records.sort_unstable();
    batch.index_rows.sort_unstable();
    Ok(batch)
}
