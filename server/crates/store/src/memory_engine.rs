//! The in-memory engine.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use metastore_revision_model::{KeyRange, LatestRow, RangeEnd, Revision, RevisionRecord};
use parking_lot::RwLock;

use crate::engine::{
    Direction, Engine, EngineError, EngineSize, LatestVisitor, ReadView, RevisionVisitor, Row,
    RowParts, RowVisitor, Table, ViewVisitor, WriteBatch,
};
use crate::memory_rows::{Rows, record_bytes};
use crate::snapshot_file;

/// Rows that a scan copies per lock acquisition. This bounds a writer's wait to about 50 µs. The visitor runs without
/// the lock, so it may call the engine.
const CHUNK_ROWS_MAX: usize = 1024;
/// The first chunk is small, because most scans need a page or less.
const CHUNK_ROWS_FIRST: usize = 32;
/// An engine that keeps all rows in memory. It persists through the snapshot file that [`Engine::checkpoint`] writes;
/// later changes are replayed from the Raft log.
#[derive(Default)]
pub struct MemoryEngine {
    rows: RwLock<Rows>,
    bytes: AtomicI64,
}

/// A point-in-time view. The auxiliary tables are cloned. The history is shared with the engine: the view sees the
/// records up to `newest` that still existed when the view was opened.
struct MemoryView<'a> {
    engine: &'a MemoryEngine,
    sequence: u64,
    newest: Option<Revision>,
    tables: [BTreeMap<Bytes, Bytes>; Table::ALL.len()],
}

impl MemoryEngine {
    /// An empty engine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Loads the checkpoint that [`Engine::checkpoint`] wrote to `directory`.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if the file is missing or corrupt, [`EngineError::Io`] if it cannot be read.
    pub fn open_checkpoint(directory: &Path) -> Result<Self, EngineError> {
        let rows = snapshot_file::read(directory, |_, _| {})?;
        let bytes = rows.bytes();
        Ok(Self { rows: RwLock::new(rows), bytes: AtomicI64::new(bytes) })
    }

    /// Verifies all checksums of the checkpoint in `directory` and returns one of its rows. `throttle` is called with
    /// the size of each read.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if the file is missing or corrupt, [`EngineError::Io`] if it cannot be read.
    pub fn verify_checkpoint(
        directory: &Path,
        table: Table,
        key: &[u8],
        throttle: &mut dyn FnMut(usize),
    ) -> Result<Option<Bytes>, EngineError> {
        let rows = snapshot_file::read(directory, |rows, bytes| {
            rows.revisions.clear();
            rows.latest.clear();
            for index in Table::ALL.into_iter().filter(|table| table.is_history_index()) {
                rows.tables[index as usize].clear();
            }
            throttle(bytes);
        })?;
        Ok(rows.tables[table as usize].get(key).cloned())
    }

    fn view(&self) -> MemoryView<'_> {
        let mut rows = self.rows.write();
        rows.last_view += 1;
        let sequence = rows.last_view;
        rows.views.insert(sequence);
        MemoryView {
            engine: self,
            sequence,
            newest: rows.revisions.last_key_value().map(|(newest, _)| *newest),
            // The history index is too large to clone under the lock. Loading a snapshot rebuilds it.
            tables: Table::ALL.map(|table| {
                if table.is_history_index() {
                    BTreeMap::new()
                } else {
                    rows.tables[table as usize].clone()
                }
            }),
        }
    }

    /// Calls `copy` with the lock held, then `emit` without it, until either returns false. `copy` gets a row limit.
    fn scan_in_chunks(
        &self,
        mut copy: impl FnMut(&Rows, usize) -> bool,
        mut emit: impl FnMut() -> bool,
    ) {
        let mut chunk_rows = CHUNK_ROWS_FIRST;
        loop {
            let more = copy(&self.rows.read(), chunk_rows);
            if !emit() || !more {
                return;
            }
            chunk_rows = (chunk_rows * 4).min(CHUNK_ROWS_MAX);
        }
    }
}

impl Engine for MemoryEngine {
    fn get_latest(&self, key: &[u8], _: RowParts) -> Result<Option<LatestRow>, EngineError> {
        Ok(self.rows.read().latest.get(key).cloned())
    }

    fn multi_get_latest(
        &self,
        keys: &[Bytes],
        _: RowParts,
    ) -> Result<Vec<Option<LatestRow>>, EngineError> {
        let rows = self.rows.read();
        Ok(keys.iter().map(|key| rows.latest.get(key).cloned()).collect())
    }

    fn scan_latest(
        &self,
        range: &KeyRange,
        direction: Direction,
        _: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), EngineError> {
        if range.is_empty() {
            return Ok(());
        }
        let mut start = Bound::Included(range.start.clone());
        let mut end = match &range.end {
            RangeEnd::Single => Bound::Included(range.start.clone()),
            RangeEnd::Open => Bound::Unbounded,
            RangeEnd::Before(end) => Bound::Excluded(end.clone()),
        };
        let chunk = std::cell::RefCell::new(Vec::new());
        self.scan_in_chunks(
            |rows, chunk_rows| {
                let mut chunk = chunk.borrow_mut();
                let in_range = rows.latest.range((start.clone(), end.clone()));
                let copied = |(key, row): (&Bytes, &LatestRow)| (key.clone(), row.clone());
                match direction {
                    Direction::Forward => chunk.extend(in_range.take(chunk_rows).map(copied)),
                    Direction::Backward => {
                        chunk.extend(in_range.rev().take(chunk_rows).map(copied))
                    }
                }
                let last: Option<&(Bytes, LatestRow)> = chunk.last();
                let Some((last, _)) = last else { return false };
                match direction {
                    Direction::Forward => start = Bound::Excluded(last.clone()),
                    Direction::Backward => end = Bound::Excluded(last.clone()),
                }
                // A single-key range is exhausted after one row.
                chunk.len() == chunk_rows && !matches!(range.end, RangeEnd::Single)
            },
            || {
                let mut chunk = chunk.take().into_iter();
                chunk.all(|(key, row)| visit(&key, row).is_continue())
            },
        );
        Ok(())
    }

    fn get_revision(
        &self,
        revision: Revision,
    ) -> Result<Option<(bool, RevisionRecord)>, EngineError> {
        Ok(self.rows.read().revision(revision))
    }

    fn multi_get_revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        let mut records = Vec::with_capacity(revisions.len());
        for chunk in revisions.chunks(CHUNK_ROWS_MAX) {
            let rows = self.rows.read();
            records.extend(chunk.iter().map(|revision| rows.revision(*revision)));
        }
        Ok(records)
    }

    fn scan_revisions(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<(), EngineError> {
        if from > to {
            return Ok(());
        }
        let mut from = Bound::Included(from);
        let chunk = std::cell::RefCell::new(Vec::new());
        self.scan_in_chunks(
            |rows, chunk_rows| {
                let mut chunk = chunk.borrow_mut();
                let in_range = rows.revisions.range((from, Bound::Included(to)));
                let mut last = None;
                let mut taken = 0;
                for (revision, (tombstone, record)) in in_range.take(chunk_rows) {
                    last = Some(*revision);
                    taken += 1;
                    if !rows.is_deleted(*revision) {
                        chunk.push((*revision, *tombstone, record.clone()));
                    }
                }
                let Some(last) = last else { return false };
                from = Bound::Excluded(last);
                // Stop at `to`: the remaining range would be empty.
                taken == chunk_rows && last < to
            },
            || {
                let mut chunk = chunk.take().into_iter();
                chunk.all(|(revision, tombstone, record)| {
                    visit(revision, tombstone, record).is_continue()
                })
            },
        );
        Ok(())
    }

    fn get_row(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.rows.read().tables[table as usize].get(key).cloned())
    }

    fn scan_range(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        direction: Direction,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), EngineError> {
        if upper.is_some_and(|upper| upper <= lower) {
            return Ok(());
        }
        let mut start = Bound::Included(Bytes::copy_from_slice(lower));
        let mut end =
            upper.map_or(Bound::Unbounded, |upper| Bound::Excluded(Bytes::copy_from_slice(upper)));
        let chunk = std::cell::RefCell::new(Vec::new());
        self.scan_in_chunks(
            |rows, chunk_rows| {
                let mut chunk = chunk.borrow_mut();
                let in_range = rows.tables[table as usize].range((start.clone(), end.clone()));
                let copied = |(key, value): (&Bytes, &Bytes)| (key.clone(), value.clone());
                match direction {
                    Direction::Forward => chunk.extend(in_range.take(chunk_rows).map(copied)),
                    Direction::Backward => {
                        chunk.extend(in_range.rev().take(chunk_rows).map(copied))
                    }
                }
                let last: Option<&Row> = chunk.last();
                let Some((last, _)) = last else { return false };
                match direction {
                    Direction::Forward => start = Bound::Excluded(last.clone()),
                    Direction::Backward => end = Bound::Excluded(last.clone()),
                }
                chunk.len() == chunk_rows
            },
            || {
                let mut chunk = chunk.take().into_iter();
                chunk.all(|(key, value)| visit(&key, &value).is_continue())
            },
        );
        Ok(())
    }

    fn seek_rows(&self, table: Table, keys: &[Bytes]) -> Result<Vec<Option<Row>>, EngineError> {
        let rows = self.rows.read();
        let seek = |key: &Bytes| {
            let (key, value) = rows.tables[table as usize].range::<Bytes, _>(key..).next()?;
            Some((key.clone(), value.clone()))
        };
        Ok(keys.iter().map(seek).collect())
    }

    fn write(&self, batch: WriteBatch) -> Result<(), EngineError> {
        let WriteBatch { latest, put_revisions, delete_revisions, rows: table_rows } = batch;
        let mut size_delta = 0;
        let mut freed = Vec::new();
        {
            let mut rows = self.rows.write();
            for (key, row) in latest {
                size_delta += rows.set_latest(key, row);
            }
            for (revision, tombstone, record) in put_revisions {
                size_delta += record_bytes(&record);
                rows.revisions.insert(revision, (tombstone, record));
            }
            for (revision, _) in delete_revisions {
                freed.extend(rows.delete_revision(revision));
            }
            for (table, key, value) in table_rows {
                size_delta += rows.set_row(table, key, value);
            }
        }
        // Drop the records outside the lock: freeing memory is the slowest part.
        size_delta -= freed.iter().map(record_bytes).sum::<i64>();
        self.bytes.fetch_add(size_delta, Ordering::Relaxed);
        Ok(())
    }

    fn flush(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn with_view(&self, read: &mut ViewVisitor<'_>) -> Result<(), EngineError> {
        read(&self.view())
    }

    fn checkpoint(
        &self,
        into: &Path,
        table: Table,
        key: &[u8],
    ) -> Result<Option<Bytes>, EngineError> {
        let view = self.view();
        snapshot_file::write(into, &view.tables, |from, chunk| view.next_records(from, chunk))?;
        Ok(view.tables[table as usize].get(key).cloned())
    }

    fn compact_files(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn size(&self) -> Result<EngineSize, EngineError> {
        let bytes = self.bytes.load(Ordering::Relaxed);
        Ok(EngineSize {
            physical_bytes: u64::try_from(bytes).unwrap_or(0),
            ..EngineSize::default()
        })
    }

    fn is_persistent(&self) -> bool {
        false
    }
}

impl MemoryView<'_> {
    /// Appends the next records to `chunk`. Returns the last revision scanned if there may be more.
    fn next_records(
        &self,
        from: Bound<Revision>,
        chunk: &mut Vec<(Revision, bool, RevisionRecord)>,
    ) -> Option<Revision> {
        let newest = self.newest?;
        let rows = self.engine.rows.read();
        let in_range = rows.revisions.range((from, Bound::Included(newest)));
        let mut last = None;
        for (revision, (tombstone, record)) in in_range.take(CHUNK_ROWS_MAX) {
            last = Some(*revision);
            let deferred = rows.deferred_deletes.get(revision);
            if deferred.is_none_or(|last_view| *last_view >= self.sequence) {
                chunk.push((*revision, *tombstone, record.clone()));
            }
        }
        last.filter(|last| *last < newest)
    }
}

impl ReadView for MemoryView<'_> {
    fn scan_revisions(&self, visit: &mut RevisionVisitor<'_>) -> Result<(), EngineError> {
        let mut from = Bound::Unbounded;
        let mut chunk = Vec::new();
        loop {
            let last = self.next_records(from, &mut chunk);
            for (revision, tombstone, record) in chunk.drain(..) {
                if visit(revision, tombstone, record).is_break() {
                    return Ok(());
                }
            }
            match last {
                Some(last) => from = Bound::Excluded(last),
                None => return Ok(()),
            }
        }
    }

    fn scan_rows(
        &self,
        table: Table,
        prefix: &[u8],
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), EngineError> {
        let start = Bytes::copy_from_slice(prefix);
        let mut rows = self.tables[table as usize]
            .range(start..)
            .take_while(|(key, _)| key.starts_with(prefix));
        let _ = rows.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}

impl Drop for MemoryView<'_> {
    fn drop(&mut self) {
        let mut freed = Vec::new();
        {
            let mut rows = self.engine.rows.write();
            rows.views.remove(&self.sequence);
            let oldest = rows.views.first().copied().unwrap_or(u64::MAX);
            let unreferenced: Vec<Revision> = rows
                .deferred_deletes
                .iter()
                .filter(|(_, last_view)| **last_view < oldest)
                .map(|(revision, _)| *revision)
                .collect();
            for revision in unreferenced {
                rows.deferred_deletes.remove(&revision);
                freed.extend(rows.revisions.remove(&revision).map(|(_, record)| record));
            }
        }
        let bytes = freed.iter().map(record_bytes).sum::<i64>();
        self.engine.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}
