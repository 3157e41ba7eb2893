//! The in-memory engine.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use metastore_revision_model::{KeyRange, LatestRow, Revision, RevisionRecord};
use parking_lot::RwLock;

use crate::engine::{
    BoxedView, Direction, Engine, EngineError, EngineSize, LatestVisitor, ReadView,
    RevisionVisitor, Row, RowParts, RowVisitor, Table, ViewVisitor, WriteBatch,
};
use crate::memory_rows::{Rows, record_bytes};
use crate::snapshot_file;

/// Rows that a scan copies per lock acquisition. This bounds a writer's wait to about 50 µs. The
/// visitor runs without the lock, so it may call the engine.
const CHUNK_ROWS_MAX: usize = 1024;
/// The first chunk is small, because most scans need a page or less.
const CHUNK_ROWS_FIRST: usize = 32;
/// The view sequence number for reading the current state, which is newer than every view.
const CURRENT_VIEW: u64 = u64::MAX;
/// An engine that keeps all rows in memory. It persists through the snapshot file that
/// [`Engine::checkpoint`] writes; later changes are replayed from the Raft log.
#[derive(Default)]
pub struct MemoryEngine {
    rows: RwLock<Rows>,
    bytes: AtomicI64,
}

/// A point-in-time view. The auxiliary tables are cloned. The history is shared with the engine:
/// the view sees the records up to `newest` that still existed when the view was opened.
struct MemoryView<'a> {
    engine: &'a MemoryEngine,
    sequence: u64,
    newest: Revision,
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
    /// [`EngineError::Corrupt`] if the file is missing or corrupt, [`EngineError::Io`] if it cannot
    /// be read. Do not use the checkpoint.
    pub fn open_checkpoint(directory: &Path) -> Result<Self, EngineError> {
        let rows = snapshot_file::read(directory, |_, _| {})?;
        let bytes = rows.bytes();
        Ok(Self {
            rows: RwLock::new(rows),
            bytes: AtomicI64::new(bytes),
        })
    }

    /// Verifies all checksums of the checkpoint in `directory` and returns the value of `key` in
    /// `table`. `throttle` is called with
    /// the size of each read.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if the file is missing or corrupt, [`EngineError::Io`] if it cannot
    /// be read. Do not use the checkpoint.
    pub fn verify_checkpoint(
        directory: &Path,
        table: Table,
        key: &[u8],
        throttle: &mut crate::Throttle<'_>,
    ) -> Result<Option<Bytes>, EngineError> {
        // The file is read to its end in any case. It is no larger than the member's memory.
        let mut throttled = Ok(());
        let rows = snapshot_file::read(directory, |rows, bytes| {
            rows.revisions.clear();
            rows.latest.clear();
            for index in Table::ALL
                .into_iter()
                .filter(|table| table.is_history_index())
            {
                rows.tables[index as usize].clear();
            }
            if throttled.is_ok() {
                throttled = throttle(bytes);
            }
        })?;
        throttled?;
        Ok(rows.tables[table as usize].get(key).cloned())
    }

    /// Opens a view of the history, and of the auxiliary tables for which `is_needed` is true.
    fn view(&self, is_needed: fn(Table) -> bool) -> MemoryView<'_> {
        let mut rows = self.rows.write();
        rows.last_view += 1;
        let sequence = rows.last_view;
        let newest = rows
            .revisions
            .last_key_value()
            .map_or(Revision::NONE, |(newest, _)| *newest);
        rows.views.insert(sequence, newest);
        MemoryView {
            engine: self,
            sequence,
            newest,
            // The history index is too large to clone under the lock. Loading a snapshot rebuilds
            // it.
            tables: Table::ALL.map(|table| {
                if table.is_history_index() || !is_needed(table) {
                    BTreeMap::new()
                } else {
                    rows.tables[table as usize].clone()
                }
            }),
        }
    }

    /// Visits the rows of a table between two bounds, copying them in chunks.
    fn scan_table<V: Clone>(
        &self,
        table: impl Fn(&Rows) -> &BTreeMap<Bytes, V>,
        (mut start, mut end): (Bound<Bytes>, Bound<Bytes>),
        direction: Direction,
        mut visit: impl FnMut(&[u8], V) -> ControlFlow<()>,
    ) {
        let mut chunk: Vec<(Bytes, V)> = Vec::new();
        for chunk_rows in chunk_sizes() {
            {
                let rows = self.rows.read();
                let in_range = table(&rows).range((start.clone(), end.clone()));
                let copies = in_range.map(|(key, value)| (key.clone(), value.clone()));
                match direction {
                    Direction::Forward => chunk.extend(copies.take(chunk_rows)),
                    Direction::Backward => chunk.extend(copies.rev().take(chunk_rows)),
                }
            }

            let resume_after = chunk.get(chunk_rows - 1).map(|(key, _)| key.clone());
            if chunk
                .drain(..)
                .any(|(key, value)| visit(&key, value).is_break())
            {
                return;
            }

            match (resume_after, direction) {
                (None, _) => return,
                (Some(key), Direction::Forward) => start = Bound::Excluded(key),
                (Some(key), Direction::Backward) => end = Bound::Excluded(key),
            }
        }
    }

    /// Visits the records in a revision range that are visible to `view` (a sequence number),
    /// copying them in chunks.
    fn scan_history(
        &self,
        view: u64,
        mut from: Bound<Revision>,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) {
        let mut chunk = Vec::new();
        for chunk_rows in chunk_sizes() {
            let last = self
                .rows
                .read()
                .copy_records(view, from, to, chunk_rows, &mut chunk);
            if chunk
                .drain(..)
                .any(|(at, tombstone, record)| visit(at, tombstone, record).is_break())
            {
                return;
            }
            let Some(last) = last else { return };
            from = Bound::Excluded(last);
        }
    }
}

fn chunk_sizes() -> impl Iterator<Item = usize> {
    std::iter::successors(Some(CHUNK_ROWS_FIRST), |rows| {
        Some(CHUNK_ROWS_MAX.min(rows * 4))
    })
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
        Ok(keys
            .iter()
            .map(|key| rows.latest.get(key).cloned())
            .collect())
    }

    fn scan_latest(
        &self,
        range: &KeyRange,
        direction: Direction,
        _: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), EngineError> {
        if !range.is_empty() {
            self.scan_table(|rows| &rows.latest, range.to_bounds(), direction, visit);
        }
        Ok(())
    }

    fn get_revision(
        &self,
        revision: Revision,
    ) -> Result<Option<(bool, RevisionRecord)>, EngineError> {
        Ok(self.rows.read().get_revision(revision))
    }

    fn multi_get_revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        let mut records = Vec::with_capacity(revisions.len());
        for chunk in revisions.chunks(CHUNK_ROWS_MAX) {
            let rows = self.rows.read();
            records.extend(chunk.iter().map(|revision| rows.get_revision(*revision)));
        }
        Ok(records)
    }

    fn scan_revisions(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<(), EngineError> {
        if from <= to {
            self.scan_history(CURRENT_VIEW, Bound::Included(from), to, visit);
        }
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
        let start = Bound::Included(Bytes::copy_from_slice(lower));
        let end = upper
            .map(Bytes::copy_from_slice)
            .map_or(Bound::Unbounded, Bound::Excluded);
        let visit = |key: &[u8], value: Bytes| visit(key, &value);
        self.scan_table(
            |rows| &rows.tables[table as usize],
            (start, end),
            direction,
            visit,
        );
        Ok(())
    }

    fn seek_rows(&self, table: Table, keys: &[Bytes]) -> Result<Vec<Option<Row>>, EngineError> {
        let rows = self.rows.read();
        let seek = |key: &Bytes| {
            let (key, value) = rows.tables[table as usize]
                .range::<Bytes, _>(key..)
                .next()?;
            Some((key.clone(), value.clone()))
        };
        Ok(keys.iter().map(seek).collect())
    }

    fn write(&self, batch: WriteBatch) -> Result<(), EngineError> {
        let WriteBatch {
            latest,
            put_revisions,
            delete_revisions,
            delete_ranges,
            rows: table_rows,
        } = batch;
        let mut size_delta = 0;
        let mut freed_records = Vec::new();
        {
            let mut rows = self.rows.write();
            for (key, row) in latest {
                size_delta += rows.set_latest(key, row);
            }
            for (revision, tombstone, record) in put_revisions {
                size_delta += record_bytes(&record);
                rows.revisions.insert(revision, (tombstone, record));
            }
            for revision in delete_revisions {
                freed_records.extend(rows.delete_revision(revision));
            }
            for range in delete_ranges {
                size_delta += rows.delete_range(range);
            }
            for (table, key, value) in table_rows {
                size_delta += rows.set_row(table, key, value);
            }
        }
        // Drop the records outside the lock: freeing memory is the slowest part.
        size_delta -= freed_records.iter().map(record_bytes).sum::<i64>();
        self.bytes.fetch_add(size_delta, Ordering::Relaxed);
        Ok(())
    }

    fn flush(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn with_view(&self, read: &mut ViewVisitor<'_>) -> Result<(), EngineError> {
        read(&self.view(|_| true))
    }

    fn history_view(&self) -> BoxedView<'_> {
        Box::new(self.view(|table| table == Table::Meta))
    }

    fn checkpoint(
        &self,
        into: &Path,
        table: Table,
        key: &[u8],
    ) -> Result<Option<Bytes>, EngineError> {
        let view = self.view(|_| true);
        snapshot_file::write(into, &view.tables, |from, chunk| {
            self.rows
                .read()
                .copy_records(view.sequence, from, view.newest, CHUNK_ROWS_MAX, chunk)
        })?;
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

impl ReadView for MemoryView<'_> {
    fn scan_revisions_in(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<(), EngineError> {
        let to = to.min(self.newest);
        if from <= to {
            self.engine
                .scan_history(self.sequence, Bound::Included(from), to, visit);
        }
        Ok(())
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
        let mut freed_records = Vec::new();
        {
            let mut rows = self.engine.rows.write();
            rows.views.remove(&self.sequence);
            let oldest_view = rows.views.keys().next().copied().unwrap_or(u64::MAX);
            if oldest_view < self.sequence {
                // That view still needs every deferred record.
                return;
            }
            let Rows {
                deferred_deletes,
                revisions,
                ..
            } = &mut *rows;
            for (revision, _) in
                deferred_deletes.extract_if(|_, last_view| *last_view < oldest_view)
            {
                freed_records.extend(revisions.remove(&revision).map(|(_, record)| record));
            }
        }
        let bytes = freed_records.iter().map(record_bytes).sum::<i64>();
        self.engine.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}
