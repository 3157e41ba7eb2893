//! The storage engine interface: ordered tables of rows.
//!
//! All semantics (revisions, versions, leases, compaction) live above this trait, so engines cannot
//! disagree on them.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use metastore_proto::RequestError;
use metastore_revision_model::{
    KeyRange, LatestRow, RecordError, RecordRef, Revision, RevisionRecord, prefix_end,
};

/// The auxiliary tables: all but `latest` (each live key's newest version) and `revisions` (one
/// record per change). Keys and values are opaque bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    /// The count index: first key of a block of adjacent keys → number of live keys in the block.
    KeyCounts,
    /// Lease id → granted TTL and checkpoint.
    Lease,
    /// The keys attached to each lease. Keyed by lease id and key, with empty values.
    LeaseKeys,
    /// Users, roles, the auth revision and whether authentication is enabled.
    Auth,
    /// Members, removed member ids and the cluster version.
    Members,
    /// The active alarms. Keyed by member and alarm type, with empty values.
    Alarms,
    /// Named metadata rows: the applied position, current and compact revisions, logical size,
    /// format version.
    Meta,
    /// Key and revision of an overwrite → the metadata of the version that it replaced.
    Versions,
    /// Key and revision of a deletion → the metadata of the version that it deleted.
    DeletedKeys,
}

impl Table {
    /// Every table, in snapshot order.
    pub const ALL: [Self; 9] = [
        Self::KeyCounts,
        Self::Lease,
        Self::LeaseKeys,
        Self::Auth,
        Self::Members,
        Self::Alarms,
        Self::Meta,
        Self::Versions,
        Self::DeletedKeys,
    ];

    /// The table's name on disk and in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::KeyCounts => "key_counts",
            Self::Lease => "lease",
            Self::LeaseKeys => "lease_keys",
            Self::Auth => "auth",
            Self::Members => "members",
            Self::Alarms => "alarms",
            Self::Meta => "meta",
            Self::Versions => "versions",
            Self::DeletedKeys => "deleted_keys",
        }
    }

    /// Whether the table is part of the history index, which can be rebuilt from `revisions`.
    pub const fn is_history_index(self) -> bool {
        matches!(self, Self::Versions | Self::DeletedKeys)
    }
}

/// The generic advice that ends the message of [`EngineError::Corrupt`].
pub const CORRUPTION_ADVICE: &str = "; unless the damage is repaired automatically, replace this member, or restore a snapshot; keep its data \
    directory until then";

/// A storage engine error. After a failed write the on-disk state is unknown, so the member must
/// stop.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// A stored row could not be decoded. Repair or replace the member.
    #[error(transparent)]
    Decode(#[from] RecordError),
    /// Stored data has a wrong checksum, is missing, or cannot be read from the disk. Repair or
    /// replace the member.
    #[error("storage engine: {0}{CORRUPTION_ADVICE}")]
    Corrupt(String),
    /// The disk or the database library failed. Report the message to the administrator.
    #[error("storage engine: {0}")]
    Storage(String),
    /// A file operation failed. Retry once the cause is fixed.
    #[error("storage engine: {context}: {source}")]
    Io {
        /// The action that failed, and its file.
        context: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
}

impl EngineError {
    /// Whether stored data is lost and must be recovered from another member or a backup.
    pub const fn is_corruption(&self) -> bool {
        matches!(self, Self::Decode(_) | Self::Corrupt(_))
    }
}

/// Reports corruption as `Unavailable`, so that the client retries on another member, which still
/// has the data.
impl From<EngineError> for RequestError {
    fn from(error: EngineError) -> Self {
        if error.is_corruption() {
            Self::Unavailable(error.to_string())
        } else {
            Self::Unknown(error.to_string())
        }
    }
}

/// Direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending keys.
    Forward,
    /// Descending keys.
    Backward,
}

impl Direction {
    /// Whether a scan reaches `left` before `right`.
    pub fn precedes(self, left: &[u8], right: &[u8]) -> bool {
        match self {
            Self::Forward => left < right,
            Self::Backward => left > right,
        }
    }
}

/// Which parts of a row in `latest` a reader needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowParts {
    /// `key_value` is set if the engine inlines it.
    All,
    /// `key_value` may be `None` even if it is inlined.
    Metadata,
}

/// The rows of one atomic write, in apply order.
#[derive(Debug, Default)]
pub struct WriteBatch {
    /// Rows of `latest`; `None` deletes the row. Each row carries its key-value pair. An engine
    /// may drop that pair, because `revisions` stores it too.
    pub latest: Vec<(Bytes, Option<LatestRow>)>,
    /// Records to add to `revisions`, each with its tombstone flag.
    pub put_revisions: Vec<(Revision, bool, RevisionRecord)>,
    /// Records to delete from `revisions`.
    pub delete_revisions: Vec<Revision>,
    /// Ranges to delete from the auxiliary tables.
    pub delete_ranges: Vec<DeletedRange>,
    /// Rows of the auxiliary tables; `None` deletes the row.
    pub rows: Vec<(Table, Bytes, Option<Bytes>)>,
}

impl WriteBatch {
    /// Whether the batch changes nothing.
    pub fn is_empty(&self) -> bool {
        self.latest.is_empty()
            && self.put_revisions.is_empty()
            && self.delete_revisions.is_empty()
            && self.delete_ranges.is_empty()
            && self.rows.is_empty()
    }
}

/// The deletion of the rows of an auxiliary table in `first..=last`, which must not be empty.
#[derive(Clone, Debug)]
pub struct DeletedRange {
    /// The table.
    pub table: Table,
    /// The first row key.
    pub first: Bytes,
    /// The last row key.
    pub last: Bytes,
    /// About how many rows the range has. An engine can use this to plan its compactions.
    pub rows: u64,
}

/// Sizes of the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineSize {
    /// Bytes that the engine occupies on disk, or in memory if it has no files.
    pub physical_bytes: u64,
    /// The part of `physical_bytes` that holds the history, including deleted records.
    pub history_bytes: u64,
    /// The part of `physical_bytes` that holds live rows of the other tables. The logical size
    /// excludes these.
    pub index_bytes: u64,
}

/// Key and value of a row of a [`Table`].
pub type Row = (Bytes, Bytes);

/// Receives the key and row in a scan of `latest`. `Break` ends the scan.
pub type LatestVisitor<'a> = dyn FnMut(&[u8], LatestRow) -> ControlFlow<()> + 'a;
/// Receives the revision, tombstone flag and record in a scan of `revisions`.
pub type RevisionVisitor<'a> = dyn FnMut(Revision, bool, RevisionRecord) -> ControlFlow<()> + 'a;
/// Like [`RevisionVisitor`], for records that are only valid during the call.
pub type BorrowedVisitor<'a> = dyn FnMut(Revision, bool, RecordRef<'_>) -> ControlFlow<()> + 'a;
/// Receives the key and value in a scan of an auxiliary table.
pub type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Receives a [`ReadView`].
pub type ViewVisitor<'a> = dyn FnMut(&dyn ReadView) -> Result<(), EngineError> + 'a;

/// A [`ReadView`] that can be kept, and shared between threads.
pub type BoxedView<'a> = Box<dyn ReadView + Send + Sync + 'a>;

/// Returns `Break` if `is_done`, which ends a scan, and `Continue` otherwise.
#[inline]
pub const fn break_if(is_done: bool) -> ControlFlow<()> {
    if is_done {
        ControlFlow::Break(())
    } else {
        ControlFlow::Continue(())
    }
}

/// Visits the live keys of a range, ascending.
pub(crate) fn scan_keys(
    engine: &dyn Engine,
    range: &KeyRange,
    mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> Result<(), EngineError> {
    engine.scan_latest(
        range,
        Direction::Forward,
        RowParts::Metadata,
        &mut |key, _| visit(key),
    )
}

/// Like [`Engine::scan_revisions`], with a visitor that can fail. Stops at the first error and
/// returns it.
pub(crate) fn try_for_each_revision(
    engine: &dyn Engine,
    from: Revision,
    to: Revision,
    mut visit: impl FnMut(Revision, bool, RevisionRecord) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let mut result = Ok(());
    engine.scan_revisions(from, to, &mut |revision, tombstone, record| {
        result = visit(revision, tombstone, record);
        break_if(result.is_err())
    })?;
    result
}

/// A consistent point-in-time view that later writes do not affect. Used for exports and hashes.
pub trait ReadView {
    /// Visits all records, ascending. [`crate::export::scan_history`] leaves out the uncommitted
    /// ones.
    fn scan_revisions(&self, visit: &mut RevisionVisitor<'_>) -> Result<(), EngineError> {
        self.scan_revisions_in(Revision::NONE, Revision::new(i64::MAX, i64::MAX), visit)
    }

    /// Visits the records in `from..=to`, ascending.
    fn scan_revisions_in(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<(), EngineError>;

    /// Like [`ReadView::scan_revisions_in`], but an engine need not copy the records.
    fn scan_borrowed(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut BorrowedVisitor<'_>,
    ) -> Result<(), EngineError> {
        self.scan_revisions_in(from, to, &mut |revision, tombstone, record| {
            let record = RecordRef {
                previous: record.previous,
                key_value: &record.key_value.0,
            };
            visit(revision, tombstone, record)
        })
    }

    /// Reads several records, in the order of `revisions`. The default scans for each of them.
    fn multi_get_revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        let get = |revision: &Revision| {
            let mut found = None;
            self.scan_revisions_in(*revision, *revision, &mut |_, tombstone, record| {
                found = Some((tombstone, record));
                ControlFlow::Break(())
            })?;
            Ok(found)
        };
        revisions.iter().map(get).collect()
    }

    /// Visits the rows of an auxiliary table with this key prefix, ascending. A view may omit the
    /// history index.
    fn scan_rows(
        &self,
        table: Table,
        prefix: &[u8],
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), EngineError>;
}

/// An ordered store of rows.
///
/// One thread writes the changes of commands through [`Engine::write`]. A background thread may
/// concurrently write batches that contain only `delete_revisions`, deletions from the history
/// index, and [`Table::Meta`] rows that no command touches.
///
/// Any thread may read at any time. A scan returns everything written before it began, and never
/// misses a row that is overwritten concurrently. It may also return newer rows; readers then find
/// the older version in the history index.
pub trait Engine: Send + Sync + 'static {
    /// The newest row of a key; `None` when the key is not live.
    fn get_latest(&self, key: &[u8], parts: RowParts) -> Result<Option<LatestRow>, EngineError>;

    /// The newest rows of several keys, in the order of the keys.
    fn multi_get_latest(
        &self,
        keys: &[Bytes],
        parts: RowParts,
    ) -> Result<Vec<Option<LatestRow>>, EngineError>;

    /// Visits the newest rows of a range in key order.
    fn scan_latest(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), EngineError>;

    /// Like [`Engine::scan_latest`], but gives up and returns false rather than skip more than
    /// `skipped_max` deleted rows. The default implementation suits engines that delete rows
    /// immediately.
    fn try_scan_latest(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        _skipped_max: u64,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<bool, EngineError> {
        self.scan_latest(range, direction, parts, visit)
            .map(|()| true)
    }

    /// Reads a history record and its tombstone flag. `None` if it never existed or has been
    /// compacted.
    fn get_revision(
        &self,
        revision: Revision,
    ) -> Result<Option<(bool, RevisionRecord)>, EngineError>;

    /// Reads several records, in the order of `revisions`. The default reads them one by one.
    fn multi_get_revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        revisions
            .iter()
            .map(|revision| self.get_revision(*revision))
            .collect()
    }

    /// Visits the history records in `from..=to`, ascending.
    fn scan_revisions(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<(), EngineError>;

    /// Visits the history records in `from..=to`, descending. This is only a shortcut past
    /// [`Engine::seek_rows`], so an engine may stop early. The default visits nothing.
    fn scan_revisions_backward(
        &self,
        _from: Revision,
        _to: Revision,
        _visit: &mut RevisionVisitor<'_>,
    ) -> Result<(), EngineError> {
        Ok(())
    }

    /// Reads a row of an auxiliary table.
    fn get_row(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Visits the rows of an auxiliary table with this key prefix, ascending.
    fn scan_rows(
        &self,
        table: Table,
        prefix: &[u8],
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), EngineError> {
        let upper = Some(prefix_end(prefix)).filter(|end| end[..] != *b"\0");
        self.scan_range(table, prefix, upper.as_deref(), Direction::Forward, visit)
    }

    /// Visits the rows of an auxiliary table in `lower..upper`.
    fn scan_range(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        direction: Direction,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), EngineError>;

    /// For each key, seeks to the first row of an auxiliary table at or after it.
    fn seek_rows(&self, table: Table, keys: &[Bytes]) -> Result<Vec<Option<Row>>, EngineError>;

    /// Calls `read` with a consistent view between two batches. Writers are not blocked, but the
    /// rows that they delete are retained until `read` returns.
    fn with_view(&self, read: &mut ViewVisitor<'_>) -> Result<(), EngineError>;

    /// Opens a view like that of [`Engine::with_view`], which may omit all auxiliary tables except
    /// [`Table::Meta`]. That is cheaper for an engine that has to copy them.
    fn history_view(&self) -> BoxedView<'_>;

    /// Applies a batch atomically. It need not be durable when this returns.
    fn write(&self, batch: WriteBatch) -> Result<(), EngineError>;

    /// Makes all completed writes durable. A no-op for the memory engine, which persists only
    /// through checkpoints.
    fn flush(&self) -> Result<(), EngineError>;

    /// Writes a durable, consistent copy of the state into the new directory `into`, without
    /// blocking writers. Returns the value that `key` in `table` has in the copy. Callers use
    /// this to learn the copy's applied position.
    fn checkpoint(
        &self,
        into: &Path,
        table: Table,
        key: &[u8],
    ) -> Result<Option<Bytes>, EngineError>;

    /// Reclaims the space of deleted rows, while reads and writes continue. Blocks until
    /// done. A no-op for engines that delete rows immediately.
    fn compact_files(&self) -> Result<(), EngineError>;

    /// Reports the store's logical size, which an engine can use to bound its space amplification.
    fn set_logical_bytes(&self, _bytes: u64) {}

    /// The size of the database.
    fn size(&self) -> Result<EngineSize, EngineError>;

    /// Whether the engine stores its rows on disk. If not, it must be restored from a checkpoint
    /// after a restart.
    fn is_persistent(&self) -> bool;
}

/// A shared handle to an engine.
pub type SharedEngine = Arc<dyn Engine>;
