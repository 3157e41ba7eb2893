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
    let is_last = batch.next.is_none();
    let bytes_removed = shared.bytes_removed.load(Ordering::Relaxed) + batch.bytes;
    let progress = GcProgress {
        finished_revision: if is_last {
            window.to
        } else {
            finished_revision
        },
        bytes_removed,
    };

    let record_count = batch.dead_records.len();
    if is_last || !batch.dead_records.is_empty() || !batch.index_rows.is_empty() {
        let mut rows = batch.index_rows;
        rows.push((Table::Meta, GC_PROGRESS_ROW, Some(progress.encode())));
        shared.engine.write(WriteBatch {
            delete_revisions: batch.dead_records,
            rows,
            ..WriteBatch::default()
        })?;
        shared.bytes_removed.store(bytes_removed, Ordering::Relaxed);
        shared.report_size();
        shared.counters.count_collected(record_count);
    }

    match batch.next {
        Some(next) => garbage.window = Some(CompactionWindow { next, ..window }),
        None => {
            shared
                .finished_compact_revision
                .store(progress.finished_revision, Ordering::Release);
        }
    }
    Ok(!is_last || shared.compact_revision() > progress.finished_revision)
}

#[derive(Default)]
struct GarbageBatch {
    dead_records: Vec<Revision>,
    /// The history index rows of the scanned changes, to be deleted.
    index_rows: Vec<(Table, Bytes, Option<Bytes>)>,
    bytes: i64,
    /// Where the next step begins; `None` at the end of the window.
    next: Option<Revision>,
}

impl GarbageBatch {
    fn add_dead(&mut self, revision: Revision, bytes: i64) {
        self.bytes += bytes;
        self.dead_records.push(revision);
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
    let mut failure = None;
    let to = Revision::new(window.to, i64::MAX);

    shared
        .engine
        .scan_revisions(window.next, to, &mut |revision, tombstone, record| {
            let dead_records = batch.dead_records.len() + superseded.len();
            if dead_records >= dead_max
                || record_count == dead_max.saturating_mul(READS_PER_DELETE)
                || key_bytes >= KEY_BYTES_MAX
            {
                batch.next = Some(revision);
                return ControlFlow::Break(());
            }
            record_count += 1;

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

    // A memtable inserts sorted rows faster.
    batch.dead_records.sort_unstable();
    batch.index_rows.sort_unstable();
    Ok(batch)
}
