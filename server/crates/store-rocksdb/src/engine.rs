//! The [`Engine`] implementation.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use metastore_revision_model::{
    KeyRange, LatestRow, REVISION_KEY_LEN, RecordError, RecordRef, Revision, RevisionRecord,
    prefix_end,
};
use metastore_store::engine::{
    BorrowedVisitor, BoxedView, Direction, Engine, EngineError, EngineSize, LatestVisitor,
    ReadView, RevisionVisitor, Row, RowParts, RowVisitor, Table, ViewVisitor, WriteBatch,
};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, CompactOptions, DB, DBPinnableSlice, ErrorKind,
    FlushOptions, ReadOptions, WriteOptions, properties,
};

use crate::error::{io_error, operation_error};
use crate::open::{self, sync_directory, sync_parent};
use crate::options::{
    LAST_LEVEL, LATEST, READ_AHEAD_BYTES, REVISIONS, RocksDbOptions, family_names, write_options,
};
use crate::reclaim::{Reclaimer, SlowRange, skipped_entries};

/// A long scan is split into segments of this many rows. Each segment uses a new iterator.
///
/// An iterator pins the memtables and SST files that existed when it was created, so a single
/// iterator for a slow scan would keep obsolete files on disk. The next iterator sees a newer
/// state, which [`Engine`] allows. Only the first segment fills the block cache, so that a large
/// scan does not evict the blocks of other reads.
const SCAN_SEGMENT_ROWS: usize = 10_000;

/// How many rows a [`ScanMode::SkipLimited`] scan visits between checks of its skip limit.
const SKIPPED_CHECK_ROWS: usize = 16;

/// A record's overhead in a write batch, across both tables: keys, tags, lengths and metadata
/// varints.
const RECORD_OVERHEAD_BYTES: usize = 160;
/// A write batch's fixed overhead: its header, the applied position and the store's state.
const BATCH_OVERHEAD_BYTES: usize = 256;

/// The block cache of a read-only database, which is mostly scanned.
const READ_ONLY_MEMORY_BYTES: usize = 4 << 20;

/// The first byte of a stored history record for a put.
const PUT_TAG: u8 = 0;
/// The first byte of a stored history record for a tombstone.
const TOMBSTONE_TAG: u8 = 1;

/// The store's tables in one RocksDB database.
///
/// History records, including tombstones, are stored under the 17-byte revision key, so that one
/// point lookup finds a record whether it is a put or a tombstone. The tombstone flag is the first
/// byte of the value.
///
/// ```no_run
/// # use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};
/// let engine = RocksDbEngine::open("data/store".as_ref(), &RocksDbOptions::default()).unwrap();
/// ```
pub struct RocksDbEngine {
    directory: PathBuf,
    /// `None` if the database is read-only.
    reclaimer: Option<Reclaimer>,
    db: Arc<DB>,
    write_options: WriteOptions,
    inline_bytes: usize,
    /// Total bytes written. Memtables allocate whole arena blocks, so their size overstates a
    /// small store.
    written_bytes: AtomicU64,
    /// How many of `written_bytes` have been flushed explicitly.
    flushed_bytes: AtomicU64,
    on_corruption: Box<dyn Fn(&EngineError) + Send + Sync>,
}

#[derive(Clone, Copy)]
enum ScanMode<'a> {
    /// The latest state.
    Latest,
    /// The latest state. The scan aborts after skipping this many tombstones and old versions.
    SkipLimited(u64),
    /// The state of a snapshot.
    Snapshot(&'a rocksdb::Snapshot<'a>),
}

/// Why a scan segment ended.
enum SegmentEnd {
    /// The range is exhausted, or the visitor stopped.
    Done,
    /// There may be more rows after this key.
    RowLimitReached(Vec<u8>),
    /// See [`ScanMode::SkipLimited`].
    SkipLimitReached,
}

/// Receives a raw key and value. `Break` ends the scan.
type RawVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, EngineError> + 'a;

impl RocksDbEngine {
    /// Opens the database in `directory`, or creates it if the directory is missing or empty.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] for corruption, [`EngineError::Storage`] if the database is locked,
    /// has another format or was not created by MetaStore, or [`EngineError::Io`].
    /// Retrying does not help; the message tells the administrator what to do.
    pub fn open(directory: &Path, options: &RocksDbOptions) -> Result<Self, EngineError> {
        let settings = options.to_settings();
        let db = Arc::new(open::open(directory, &settings)?);
        let reclaimer = Reclaimer::start(Arc::clone(&db), directory, settings.slack_bytes)?;
        Ok(Self::new(directory, db, Some(reclaimer), options))
    }

    /// Opens a checkpoint with a small cache, without modifying its directory. Writes fail.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if files or tables are damaged or missing, or another
    /// [`EngineError`] if the directory cannot be read.
    pub fn open_read_only(directory: &Path) -> Result<Self, EngineError> {
        let options = RocksDbOptions {
            memory_bytes: READ_ONLY_MEMORY_BYTES,
            ..Default::default()
        };
        let settings = options.to_settings();
        let db = Arc::new(open::open_read_only(directory, &settings)?);
        Ok(Self::new(directory, db, None, &options))
    }

    fn new(
        directory: &Path,
        db: Arc<DB>,
        reclaimer: Option<Reclaimer>,
        options: &RocksDbOptions,
    ) -> Self {
        Self {
            directory: directory.to_owned(),
            reclaimer,
            db,
            write_options: write_options(),
            inline_bytes: options.inline_bytes,
            written_bytes: AtomicU64::new(0),
            flushed_bytes: AtomicU64::new(0),
            on_corruption: Box::new(|_| {}),
        }
    }

    /// Calls `report` whenever an operation finds corruption, before the operation returns the
    /// error.
    #[must_use]
    pub fn on_corruption(mut self, report: impl Fn(&EngineError) + Send + Sync + 'static) -> Self {
        self.on_corruption = Box::new(report);
        self
    }

    /// How many flushes and compactions have failed since the database was opened.
    fn background_errors(&self) -> u64 {
        self.db
            .property_int_value(properties::BACKGROUND_ERRORS)
            .ok()
            .flatten()
            .unwrap_or(0)
    }

    /// The handle of a column family. [`RocksDbEngine::open`] opens all of them.
    fn family(&self, name: &str) -> &ColumnFamily {
        self.db
            .cf_handle(name)
            .expect("a database is opened with all column families")
    }

    fn families(&self) -> impl Iterator<Item = &ColumnFamily> {
        family_names().map(|name| self.family(name))
    }

    fn map_error(&self, action: &str) -> impl Fn(rocksdb::Error) -> EngineError {
        move |error| {
            let error = operation_error(action, &self.directory, &error);
            if error.is_corruption() {
                (self.on_corruption)(&error);
            }
            error
        }
    }

    fn sum_property(&self, name: &rocksdb::properties::PropName) -> Result<u64, EngineError> {
        self.families().try_fold(0, |sum, family| {
            Ok(sum + self.family_property(family, name)?)
        })
    }

    fn family_property(
        &self,
        family: &ColumnFamily,
        name: &rocksdb::properties::PropName,
    ) -> Result<u64, EngineError> {
        let value = self
            .db
            .property_int_value_cf(family, name)
            .map_err(self.map_error("reading a database property"))?;
        Ok(value.unwrap_or(0))
    }

    fn get(&self, family: &str, key: &[u8]) -> Result<Option<DBPinnableSlice<'_>>, EngineError> {
        self.db
            .get_pinned_cf(self.family(family), key)
            .map_err(self.map_error("reading"))
    }

    fn multi_get<T>(
        &self,
        family: &str,
        keys: &[impl AsRef<[u8]>],
        options: &ReadOptions,
        decode: impl Fn(&[u8]) -> Result<T, RecordError>,
    ) -> Result<Vec<Option<T>>, EngineError> {
        let sorted = keys.is_sorted_by_key(|key| key.as_ref());
        self.db
            .batched_multi_get_cf_opt(
                self.family(family),
                keys.iter().map(|key| key.as_ref()),
                sorted,
                options,
            )
            .into_iter()
            .map(|result| match result {
                Ok(Some(value)) => Ok(Some(decode(&value)?)),
                Ok(None) => Ok(None),
                Err(error) => Err(self.map_error("reading")(error)),
            })
            .collect()
    }

    fn multi_get_history(
        &self,
        revisions: &[Revision],
        options: &ReadOptions,
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        let keys: Vec<_> = revisions
            .iter()
            .map(|revision| revision_key(*revision))
            .collect();
        self.multi_get(REVISIONS, &keys, options, copy_revision)
    }

    /// Visits the rows of a column family in `lower..upper`. Returns false if the scan aborted at
    /// its skip limit.
    fn scan(
        &self,
        mode: ScanMode<'_>,
        family: &'static str,
        mut lower: Vec<u8>,
        mut upper: Option<Vec<u8>>,
        direction: Direction,
        visit: &mut RawVisitor<'_>,
    ) -> Result<bool, EngineError> {
        // Exports and scans of the history read each block only once, so they do not fill the block
        // cache.
        let fill_cache = !matches!(mode, ScanMode::Snapshot(_)) && family != REVISIONS;
        let mut is_first_segment = true;
        while upper.as_ref().is_none_or(|upper| lower < *upper) {
            let bounds = (&lower[..], upper.as_deref());
            let mut options = ReadOptions::default();
            options.fill_cache(fill_cache && is_first_segment);
            if !is_first_segment && family == REVISIONS && direction == Direction::Forward {
                options.set_readahead_size(READ_AHEAD_BYTES);
            }

            let end = self.scan_segment(mode, options, family, bounds, direction, visit)?;
            match (end, direction) {
                (SegmentEnd::Done, _) => break,
                (SegmentEnd::SkipLimitReached, _) => return Ok(false),
                (SegmentEnd::RowLimitReached(mut last), Direction::Forward) => {
                    last.push(0);
                    lower = last;
                }
                (SegmentEnd::RowLimitReached(last), Direction::Backward) => upper = Some(last),
            }
            is_first_segment = false;
        }
        Ok(true)
    }

    /// Visits at most [`SCAN_SEGMENT_ROWS`] rows.
    fn scan_segment(
        &self,
        mode: ScanMode<'_>,
        mut options: ReadOptions,
        family: &'static str,
        (lower, upper): (&[u8], Option<&[u8]>),
        direction: Direction,
        visit: &mut RawVisitor<'_>,
    ) -> Result<SegmentEnd, EngineError> {
        match mode {
            ScanMode::Latest => {}
            ScanMode::SkipLimited(skipped_max) => {
                options.set_max_skippable_internal_keys(skipped_max)
            }
            ScanMode::Snapshot(snapshot) => options.set_snapshot(snapshot),
        }
        options.set_iterate_lower_bound(lower);
        if let Some(upper) = upper {
            options.set_iterate_upper_bound(upper);
        }

        let skipped_before = skipped_entries();
        let skipped = || skipped_entries().saturating_sub(skipped_before);
        let mut iterator = self.db.raw_iterator_cf_opt(self.family(family), options);
        match direction {
            Direction::Forward => iterator.seek_to_first(),
            Direction::Backward => iterator.seek_to_last(),
        }

        let mut visited_rows = 0;
        let end = loop {
            let Some((key, value)) = iterator.item() else {
                // An invalid iterator has either reached the end or failed.
                match (iterator.status(), mode) {
                    (Ok(()), _) => break SegmentEnd::Done,
                    (Err(error), ScanMode::SkipLimited(_))
                        if error.kind() == ErrorKind::Incomplete =>
                    {
                        break SegmentEnd::SkipLimitReached;
                    }
                    (Err(error), _) => return Err(self.map_error("scanning")(error)),
                }
            };

            visited_rows += 1;
            if visit(key, value)?.is_break() {
                break SegmentEnd::Done;
            }
            if visited_rows == SCAN_SEGMENT_ROWS {
                break SegmentEnd::RowLimitReached(key.to_vec());
            }

            // RocksDB applies `max_skippable_internal_keys` to each iterator step, so check the
            // total here.
            if let ScanMode::SkipLimited(skipped_max) = mode
                && visited_rows.is_multiple_of(SKIPPED_CHECK_ROWS)
                && skipped() > skipped_max + visited_rows as u64
            {
                break SegmentEnd::SkipLimitReached;
            }

            match direction {
                Direction::Forward => iterator.next(),
                Direction::Backward => iterator.prev(),
            }
        };

        // The reclaimer compacts key ranges in which scans skip many entries. Do not report
        // snapshot scans to it, because a compaction cannot remove the entries that a
        // snapshot pins.
        if let Some(reclaimer) = &self.reclaimer
            && !matches!(mode, ScanMode::Snapshot(_))
        {
            let scanned_range = match (iterator.key(), direction) {
                (None, _) => (lower, upper),
                (Some(last), Direction::Forward) => (lower, Some(last)),
                (Some(last), Direction::Backward) => (last, upper),
            };
            reclaimer.record_scan(family, scanned_range, visited_rows as u64, skipped());
        }
        Ok(end)
    }

    /// Visits the history records in `from..=to`.
    fn scan_history(
        &self,
        mode: ScanMode<'_>,
        from: Revision,
        to: Revision,
        direction: Direction,
        mut visit: impl FnMut(Revision, bool, RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        // The upper bound is exclusive, so use the last key's successor.
        let mut upper = revision_key(to).to_vec();
        upper.push(0);
        self.scan(
            mode,
            REVISIONS,
            revision_key(from).to_vec(),
            Some(upper),
            direction,
            &mut |key, stored| {
                let (revision, _) = Revision::from_key(key).ok_or(RecordError {
                    what: "revision key",
                    bytes: key.len(),
                })?;
                let (tombstone, record) = decode_revision(stored)?;
                Ok(visit(revision, tombstone, record))
            },
        )
        .map(drop)
    }

    fn scan_latest_in(
        &self,
        mode: ScanMode<'_>,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<bool, EngineError> {
        if range.is_single() {
            if let Some(row) = self.get_latest(&range.start, parts)? {
                let _ = visit(&range.start, row);
            }
            return Ok(true);
        }
        self.scan(
            mode,
            LATEST,
            range.start.to_vec(),
            range.end_bytes().map(Vec::from),
            direction,
            &mut |key, stored| Ok(visit(key, decode_latest(stored, parts)?)),
        )
    }

    /// The number of entries and of tombstones in a column family's SST files.
    fn file_entries(&self, family: &ColumnFamily) -> Result<(u64, u64), EngineError> {
        let text = self
            .db
            .property_value_cf(family, properties::AGGREGATED_TABLE_PROPERTIES)
            .map_err(self.map_error("reading a database property"))?
            .unwrap_or_default();
        let property = |name: &str| {
            text.split("; ")
                .find_map(|field| field.strip_prefix(name)?.parse::<u64>().ok())
        };
        property("# entries=")
            .zip(property("# deletions="))
            .ok_or_else(|| {
                EngineError::Storage(format!(
                    "cannot read the SST file properties in {}: see the LOG file in that directory",
                    self.directory.display()
                ))
            })
    }

    /// Whether a column family's files contain tombstones, or a significant share of overwritten
    /// rows.
    fn has_garbage(&self, name: &'static str) -> Result<bool, EngineError> {
        let (entries, tombstones) = self.file_entries(self.family(name))?;
        let is_never_overwritten =
            [REVISIONS, Table::Versions.name(), Table::DeletedKeys.name()].contains(&name);
        if tombstones > 0 || is_never_overwritten {
            return Ok(tombstones > 0);
        }

        // The last level has one version of each row, so there are at most as many overwritten rows
        // as there are entries in the upper levels.
        let files = self
            .db
            .live_files()
            .map_err(self.map_error("listing files"))?;
        let upper_level_files = files
            .iter()
            .filter(|file| file.column_family_name == name && file.level < LAST_LEVEL);
        if upper_level_files.map(|file| file.num_entries).sum::<u64>() <= entries / 20 {
            return Ok(false);
        }

        let mut rows = 0;
        self.scan(
            ScanMode::Latest,
            name,
            Vec::new(),
            None,
            Direction::Forward,
            &mut |_, _| {
                rows += 1;
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(entries > rows + rows / 20)
    }

    /// A few tombstones can cover most of the bytes, if the deleted values were large.
    fn last_level_has_tombstones(&self, name: &'static str) -> Result<bool, EngineError> {
        let files = self
            .db
            .live_files()
            .map_err(self.map_error("listing files"))?;
        Ok(files.iter().any(|file| {
            file.column_family_name == name && file.level == LAST_LEVEL && file.num_deletions > 0
        }))
    }

    fn to_rocksdb_batch(&self, batch: WriteBatch) -> rocksdb::WriteBatch {
        let WriteBatch {
            latest,
            put_revisions,
            delete_revisions,
            delete_ranges,
            rows,
        } = batch;
        // Each new key-value pair may be written twice: to `revisions` and inline to `latest`.
        let pairs_bytes: usize = put_revisions
            .iter()
            .map(|(_, _, record)| record.key_value.0.len())
            .sum();
        let mut raw_batch = rocksdb::WriteBatch::with_capacity_bytes(
            2 * pairs_bytes + put_revisions.len() * RECORD_OVERHEAD_BYTES + BATCH_OVERHEAD_BYTES,
        );

        let family = self.family(REVISIONS);
        let mut value = Vec::new();
        for (revision, tombstone, record) in put_revisions {
            value.clear();
            value.push(if tombstone { TOMBSTONE_TAG } else { PUT_TAG });
            record.encode_to(&mut value);
            raw_batch.put_cf(family, revision.to_key(false).as_bytes(), &value);
        }
        for revision in delete_revisions {
            raw_batch.delete_cf(family, revision.to_key(false).as_bytes());
        }

        let family = self.family(LATEST);
        for (key, row) in latest {
            match row {
                Some(row) => {
                    value.clear();
                    row.encode_to(&mut value, self.inline_bytes);
                    raw_batch.put_cf(family, &key, &value);
                }
                None => raw_batch.delete_cf(family, &key),
            }
        }

        for range in delete_ranges {
            // The end is exclusive, so use the last key's successor.
            let end = [&range.last[..], b"\0"].concat();
            raw_batch.delete_range_cf(self.family(range.table.name()), &range.first[..], &end[..]);
        }
        for (table, key, row) in rows {
            let family = self.family(table.name());
            match row {
                Some(row) => raw_batch.put_cf(family, &key, &row),
                None => raw_batch.delete_cf(family, &key),
            }
        }
        raw_batch
    }
}

impl Engine for RocksDbEngine {
    fn get_latest(&self, key: &[u8], parts: RowParts) -> Result<Option<LatestRow>, EngineError> {
        Ok(self
            .get(LATEST, key)?
            .map(|stored| decode_latest(&stored, parts))
            .transpose()?)
    }

    fn multi_get_latest(
        &self,
        keys: &[Bytes],
        parts: RowParts,
    ) -> Result<Vec<Option<LatestRow>>, EngineError> {
        self.multi_get(LATEST, keys, &ReadOptions::default(), |stored| {
            decode_latest(stored, parts)
        })
    }

    fn scan_latest(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), EngineError> {
        self.scan_latest_in(ScanMode::Latest, range, direction, parts, visit)
            .map(drop)
    }

    fn try_scan_latest(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        skipped_max: u64,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<bool, EngineError> {
        self.scan_latest_in(
            ScanMode::SkipLimited(skipped_max),
            range,
            direction,
            parts,
            visit,
        )
    }

    fn get_revision(
        &self,
        revision: Revision,
    ) -> Result<Option<(bool, RevisionRecord)>, EngineError> {
        let stored = self.get(REVISIONS, &revision.to_key(false))?;
        Ok(stored.map(|stored| copy_revision(&stored)).transpose()?)
    }

    fn multi_get_revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        self.multi_get_history(revisions, &ReadOptions::default())
    }

    fn scan_revisions(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<(), EngineError> {
        self.scan_history(
            ScanMode::Latest,
            from,
            to,
            Direction::Forward,
            copying(visit),
        )
    }

    fn scan_revisions_backward(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<(), EngineError> {
        self.scan_history(
            ScanMode::Latest,
            from,
            to,
            Direction::Backward,
            copying(visit),
        )
    }

    fn get_row(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let stored = self.get(table.name(), key)?;
        Ok(stored.map(|stored| Bytes::copy_from_slice(&stored)))
    }

    fn scan_range(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        direction: Direction,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), EngineError> {
        self.scan(
            ScanMode::Latest,
            table.name(),
            lower.to_vec(),
            upper.map(Vec::from),
            direction,
            &mut |key, value| Ok(visit(key, value)),
        )
        .map(drop)
    }

    fn seek_rows(&self, table: Table, keys: &[Bytes]) -> Result<Vec<Option<Row>>, EngineError> {
        let mut iterator = self.db.raw_iterator_cf(self.family(table.name()));
        let mut rows = Vec::with_capacity(keys.len());
        for key in keys {
            iterator.seek(key);
            iterator.status().map_err(self.map_error("reading"))?;
            let row = iterator.item();
            rows.push(
                row.map(|(key, value)| {
                    (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
                }),
            );
        }
        Ok(rows)
    }

    fn write(&self, batch: WriteBatch) -> Result<(), EngineError> {
        if batch.is_empty() {
            return Ok(());
        }
        let Some(reclaimer) = &self.reclaimer else {
            let directory = self.directory.display();
            return Err(EngineError::Storage(format!(
                "the database in {directory} is read-only"
            )));
        };

        let bulk_deletions = SlowRange::from_batch(&batch);
        let batch = self.to_rocksdb_batch(batch);
        let bytes = batch.size_in_bytes() as u64;
        reclaimer.admit_write(bytes)?;
        self.db
            .write_opt(batch, &self.write_options)
            .map_err(self.map_error("writing"))?;
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);

        for range in bulk_deletions.into_iter().flatten() {
            reclaimer.record_deletions(range, Instant::now());
        }
        Ok(())
    }

    fn set_logical_bytes(&self, bytes: u64) {
        if let Some(reclaimer) = &self.reclaimer {
            reclaimer.set_logical_bytes(bytes);
        }
    }

    fn flush(&self) -> Result<(), EngineError> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        let families: Vec<_> = self.families().collect();
        let written = self.written_bytes.load(Ordering::Relaxed);
        self.db
            .flush_cfs_opt(&families, &options)
            .map_err(self.map_error("flushing"))?;
        self.flushed_bytes.fetch_max(written, Ordering::Relaxed);
        Ok(())
    }

    fn with_view(&self, read: &mut ViewVisitor<'_>) -> Result<(), EngineError> {
        read(&*self.history_view())
    }

    fn history_view(&self) -> BoxedView<'_> {
        Box::new(RocksDbView {
            engine: self,
            snapshot: self.db.snapshot(),
        })
    }

    fn checkpoint(
        &self,
        into: &Path,
        table: Table,
        key: &[u8],
    ) -> Result<Option<Bytes>, EngineError> {
        // This flushes all column families atomically, then hard-links the files.
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(into))
            .map_err(self.map_error(&format!("writing a checkpoint to {}", into.display())))?;
        let row = open::read_row(into, table, key)?;
        sync_checkpoint(into)?;
        Ok(row)
    }

    fn compact_files(&self) -> Result<(), EngineError> {
        let errors_before = self.background_errors();
        self.flush()?;

        let mut options = CompactOptions::default();
        // Let automatic compactions continue, so that writes do not stall behind a defragmentation.
        // Compact each table as a whole: upper-level files span all keys, so compacting any
        // subrange would rewrite all the lower levels.
        options.set_exclusive_manual_compaction(false);

        for name in family_names() {
            if !self.has_garbage(name)? {
                continue;
            }
            let family = self.family(name);
            // The bottommost level has nothing to reclaim, unless a trivial move brought tombstones
            // there, or a view kept them and their rows alive.
            for bottommost in [
                BottommostLevelCompaction::Skip,
                BottommostLevelCompaction::ForceOptimized,
            ] {
                options.set_bottommost_level_compaction(bottommost);
                self.db
                    .compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &options);
                let (entries, tombstones) = self.file_entries(family)?;
                if tombstones <= entries / 10 && !self.last_level_has_tombstones(name)? {
                    break;
                }
            }
        }

        // RocksDB's C API does not return compaction errors. They only show up in this counter.
        match self.background_errors() - errors_before {
            0 => Ok(()),
            count => Err(EngineError::Storage(format!(
                "{count} flushes or compactions of the database in {} failed: see its LOG file for the reason",
                self.directory.display()
            ))),
        }
    }

    fn size(&self) -> Result<EngineSize, EngineError> {
        let files = self.sum_property(properties::TOTAL_SST_FILES_SIZE)?;
        let memtables = self.sum_property(properties::CUR_SIZE_ALL_MEM_TABLES)?;
        let written = self.written_bytes.load(Ordering::Relaxed);
        let unflushed = written.saturating_sub(self.flushed_bytes.load(Ordering::Relaxed));
        let history_size = |name| self.family_property(self.family(REVISIONS), name);
        let live_size = properties::ESTIMATE_LIVE_DATA_SIZE;
        Ok(EngineSize {
            physical_bytes: files + memtables.min(unflushed),
            history_bytes: history_size(properties::LIVE_SST_FILES_SIZE)?,
            index_bytes: self
                .sum_property(live_size)?
                .saturating_sub(history_size(live_size)?),
        })
    }

    fn is_persistent(&self) -> bool {
        true
    }
}

/// A view backed by a RocksDB snapshot.
struct RocksDbView<'a> {
    engine: &'a RocksDbEngine,
    snapshot: rocksdb::Snapshot<'a>,
}

impl ReadView for RocksDbView<'_> {
    fn scan_revisions_in(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<(), EngineError> {
        self.scan_borrowed(from, to, &mut copying(visit))
    }

    fn scan_borrowed(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut BorrowedVisitor<'_>,
    ) -> Result<(), EngineError> {
        let mode = ScanMode::Snapshot(&self.snapshot);
        self.engine
            .scan_history(mode, from, to, Direction::Forward, visit)
    }

    fn multi_get_revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot);
        self.engine.multi_get_history(revisions, &options)
    }

    fn scan_rows(
        &self,
        table: Table,
        prefix: &[u8],
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), EngineError> {
        self.engine
            .scan(
                ScanMode::Snapshot(&self.snapshot),
                table.name(),
                prefix.to_vec(),
                Some(prefix_end(prefix).to_vec()).filter(|end| end[..] != *b"\0"),
                Direction::Forward,
                &mut |key, value| Ok(visit(key, value)),
            )
            .map(drop)
    }
}

/// Adapts a visitor that may keep the records.
fn copying(
    visit: &mut RevisionVisitor<'_>,
) -> impl FnMut(Revision, bool, RecordRef<'_>) -> ControlFlow<()> {
    |revision, tombstone, record| visit(revision, tombstone, record.into())
}

impl std::fmt::Debug for RocksDbEngine {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("RocksDbEngine")
            .field("directory", &self.directory)
            .field("inline_bytes", &self.inline_bytes)
            .finish_non_exhaustive()
    }
}

fn decode_latest(stored: &[u8], parts: RowParts) -> Result<LatestRow, RecordError> {
    match parts {
        RowParts::All => LatestRow::decode(stored),
        RowParts::Metadata => LatestRow::decode_metadata(stored),
    }
}

fn copy_revision(stored: &[u8]) -> Result<(bool, RevisionRecord), RecordError> {
    decode_revision(stored).map(|(tombstone, record)| (tombstone, record.into()))
}

fn decode_revision(stored: &[u8]) -> Result<(bool, RecordRef<'_>), RecordError> {
    let (tombstone, record) = match stored.split_first() {
        Some((&PUT_TAG, record)) => (false, record),
        Some((&TOMBSTONE_TAG, record)) => (true, record),
        _ => {
            return Err(RecordError {
                what: "revision record",
                bytes: stored.len(),
            });
        }
    };
    Ok((tombstone, RecordRef::decode(record)?))
}

fn revision_key(revision: Revision) -> [u8; REVISION_KEY_LEN] {
    revision
        .to_key(false)
        .as_bytes()
        .try_into()
        .expect("non-tombstone keys are 17 bytes")
}

/// Syncs a checkpoint's files, its directory and the parent directory.
fn sync_checkpoint(directory: &Path) -> Result<(), EngineError> {
    let to_error = |error| io_error("syncing the checkpoint in", directory, error);
    for entry in fs::read_dir(directory).map_err(to_error)? {
        let path = entry.map_err(to_error)?.path();
        fs::File::open(&path)
            .and_then(|file| file.sync_all())
            .map_err(|error| io_error("syncing", &path, error))?;
    }
    sync_directory(directory)?;
    sync_parent(directory)
}
