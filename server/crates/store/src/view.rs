//! Reads the store at a revision, from rows that may be newer.
//!
//! The `latest` table has the newest version of each live key. A row at or below the read revision
//! is used as is. Versions overwritten or deleted since then are in the history index. Readers take
//! no engine snapshot: they read `latest` first and the index second, so whatever a concurrent
//! batch removes from `latest` is found in the index.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_revision_model::{
    KeyRange, LatestRow, RangeEnd, RecordError, Revision, RevisionRecord,
};

use crate::budget::{ReadBudget, SHORT_ROWS};
use crate::encoding::{self, KeyValueRef};
use crate::engine::{
    Direction, EngineError, LatestVisitor, Row, RowParts, RowVisitor, Table, break_if,
};
use crate::history_index;
use crate::shared::Shared;

/// How many keys a scan collects before resolving them. Bounds the memory of a long scan.
const SCAN_CHUNK_KEYS: usize = 1024;
const MULTI_GET_RECORDS: usize = 16;

/// A point lookup costs as much as scanning this many rows.
const ROWS_PER_LOOKUP: usize = 16;
/// Reading this many value bytes costs as much as scanning one row.
const BYTES_PER_ROW: usize = 256;

/// A source of rows: the engine, with or without uncommitted changes on top.
/// The default methods read the committed rows.
pub(crate) trait View {
    fn shared(&self) -> &Shared;

    /// An upper bound on the revision of any deletion that earlier reads of this view may have
    /// observed.
    fn last_deletion(&self) -> i64 {
        self.shared().last_deletion.load(Ordering::Acquire)
    }

    /// The part of a range in which earlier reads of this view may have missed a key deleted after
    /// `revision`.
    fn deletion_span(&self, range: KeyRange, revision: i64) -> Option<KeyRange> {
        let last_deletion = self.last_deletion();
        if last_deletion <= revision {
            return None;
        }
        self.shared()
            .counts
            .read()
            .recent_changes
            .deletion_span(range, revision, last_deletion)
    }

    fn latest(&self, key: &[u8], parts: RowParts) -> Result<Option<LatestRow>, EngineError> {
        self.shared().engine.get_latest(key, parts)
    }

    fn scan(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), ScanError> {
        Ok(self
            .shared()
            .engine
            .scan_latest(range, direction, parts, visit)?)
    }

    /// Visits rows of [`Table::DeletedKeys`].
    fn scan_deleted(
        &self,
        lower: &[u8],
        upper: Option<&[u8]>,
        direction: Direction,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), EngineError> {
        self.shared()
            .engine
            .scan_range(Table::DeletedKeys, lower, upper, direction, visit)
    }

    /// The first row of [`Table::Versions`] at or after each key.
    fn seek_versions(&self, keys: &[Bytes]) -> Result<Vec<Option<Row>>, EngineError> {
        self.shared().engine.seek_rows(Table::Versions, keys)
    }

    fn revisions(
        &self,
        revisions: &[Revision],
    ) -> Result<Vec<Option<(bool, RevisionRecord)>>, EngineError> {
        match revisions {
            [one] => Ok(vec![self.shared().engine.get_revision(*one)?]),
            _ => self.shared().engine.multi_get_revisions(revisions),
        }
    }

    /// Charges the cost of scanning `rows` rows against the budget, if there is one.
    fn charge(&self, rows: usize) -> Result<(), ScanError> {
        match self.budget() {
            Some(budget) if !budget.charge(rows) => Err(ScanError::OverBudget),
            _ => Ok(()),
        }
    }

    /// Records that the read keeps more pairs and bytes in memory.
    fn retain(&self, pairs: usize, bytes: usize) {
        if let Some(budget) = self.budget() {
            budget.retain(pairs, bytes);
        }
    }

    fn budget(&self) -> Option<&ReadBudget<'_>> {
        None
    }
}

impl View for Shared {
    fn shared(&self) -> &Shared {
        self
    }
}

/// The committed rows. A read that exceeds the budget fails with [`ScanError::OverBudget`].
pub(crate) struct BudgetedView<'a> {
    pub shared: &'a Shared,
    pub budget: &'a ReadBudget<'a>,
}

impl View for BudgetedView<'_> {
    fn shared(&self) -> &Shared {
        self.shared
    }

    fn scan(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<(), ScanError> {
        self.charge(ROWS_PER_LOOKUP)?;
        let mut charge_result = Ok(());
        let mut visit = |key: &[u8], row| {
            charge_result = self.charge(1 + key.len() / BYTES_PER_ROW);
            if charge_result.is_ok() {
                visit(key, row)
            } else {
                ControlFlow::Break(())
            }
        };
        let engine = &self.shared.engine;
        if !self.budget.is_short() {
            engine.scan_latest(range, direction, parts, &mut visit)?;
        } else if !engine.try_scan_latest(range, direction, parts, SHORT_ROWS as u64, &mut visit)? {
            return Err(ScanError::OverBudget);
        }
        charge_result
    }

    fn budget(&self) -> Option<&ReadBudget<'_>> {
        Some(self.budget)
    }
}

/// Why a scan failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScanError {
    /// A record or its index row is missing. Either the scan raced with a compaction, or the
    /// history is corrupt.
    #[error("the record of revision {0} is missing from the history")]
    MissingRecord(Revision),
    /// The read needs more work than a [`BudgetedView`] allows.
    #[error("a read needed to scan more data than its limit allows")]
    OverBudget,
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl From<RecordError> for ScanError {
    fn from(error: RecordError) -> Self {
        Self::Engine(error.into())
    }
}

impl ScanError {
    /// Converts the error of a scan that has no budget and cannot have raced with a compaction.
    pub fn into_engine_error(self) -> EngineError {
        match self {
            Self::Engine(error) => error,
            Self::OverBudget => EngineError::Storage(self.to_string()),
            Self::MissingRecord(_) => EngineError::Corrupt(self.to_string()),
        }
    }
}

/// Which data a reader needs for each live key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NeededData {
    /// Only whether the key exists.
    Existence,
    /// The version, revisions and lease, without the key-value pair.
    Metadata,
    /// Metadata, and a key-value pair without value and lease. This matches etcd, which serves
    /// `keys_only` from its index.
    KeyOnlyPair,
    /// Metadata, and the key-value pair if it is inlined in `latest`. Fetch a pair that is not
    /// inlined with [`load_pairs`].
    InlinePair,
    /// Metadata and the stored pair.
    Pair,
}

/// A key that is live at the revision being read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveKey {
    pub create_revision: i64,
    /// The revision at which this version of the key was written.
    pub revision: Revision,
    pub version: i64,
    /// Only valid with [`NeededData::Metadata`] and [`NeededData::Pair`].
    pub lease: i64,
    /// Empty if the key-value pair was not loaded; see [`NeededData`].
    pub key_value: EncodedKeyValue,
}

impl LiveKey {
    /// The value. Empty unless the key-value pair was requested.
    pub fn value(&self) -> Bytes {
        match encoding::fields(&self.key_value) {
            Ok(fields) => self.key_value.0.slice_ref(fields.value),
            Err(_) => Bytes::new(),
        }
    }
}

/// Reads one key at `revision`.
pub(crate) fn get_live(
    view: &impl View,
    key: &[u8],
    revision: i64,
    needed: NeededData,
) -> Result<Option<LiveKey>, ScanError> {
    let mut row = view
        .latest(key, parts(needed))?
        .filter(|row| existed_at(row, revision));
    if row.is_none() && view.last_deletion() > revision {
        // Only the first deletion after `revision` can have removed the key that existed then.
        view.charge(ROWS_PER_LOOKUP)?;
        let lower = history_index::first_after(Table::DeletedKeys, key, revision);
        let upper = history_index::first_after(Table::DeletedKeys, key, i64::MAX);
        let mut first = None;
        view.scan_deleted(&lower, Some(&upper), Direction::Forward, &mut |_, value| {
            first = Some(LatestRow::decode_metadata(value));
            ControlFlow::Break(())
        })?;
        row = first.transpose()?.filter(|row| existed_at(row, revision));
    }
    let Some(row) = row else { return Ok(None) };
    Ok(resolve(view, vec![(key, row)], revision, needed)?.pop())
}

/// Visits every key in the range that is live at `revision`, in order. `expected_keys` is how many
/// keys the visitor is likely to take, or 0 for all.
pub(crate) fn scan_live(
    view: &impl View,
    range: &KeyRange,
    direction: Direction,
    revision: i64,
    needed: NeededData,
    expected_keys: usize,
    visit: &mut dyn FnMut(LiveKey) -> ControlFlow<()>,
) -> Result<(), ScanError> {
    if range.is_single() {
        if let Some(live) = get_live(view, &range.start, revision, needed)? {
            let _ = visit(live);
        }
        return Ok(());
    }

    let chunk_keys = match expected_keys {
        0 => SCAN_CHUNK_KEYS,
        expected_keys => expected_keys.min(SCAN_CHUNK_KEYS),
    };
    let mut rest = Some(range.clone());
    while let Some(range) = rest.take() {
        // The keys of a chunk share one allocation.
        let mut keys = Vec::new();
        let mut rows = Vec::new();
        let mut chunk_range = range.clone();
        view.scan(&range, direction, parts(needed), &mut |key, row| {
            if existed_at(&row, revision) {
                rows.push((keys.len()..keys.len() + key.len(), row));
                keys.extend_from_slice(key);
            }
            if rows.len() < chunk_keys {
                return ControlFlow::Continue(());
            }
            let (up_to, after) = split_after(&range, direction, key);
            chunk_range = up_to;
            rest = Some(after);
            ControlFlow::Break(())
        })?;

        let mut latest = rows
            .into_iter()
            .map(|(key, row)| (&keys[key], row))
            .peekable();
        let mut deletion_range = view.deletion_span(chunk_range, revision);
        loop {
            let mut deleted = Vec::new();
            if let Some(range) = deletion_range.take() {
                deleted = deleted_since(view, &range, direction, revision, chunk_keys)?;
                let last = deleted.get(chunk_keys - 1);
                deletion_range = last.map(|(key, _)| split_after(&range, direction, key).1);
            }

            let mut merged = Vec::with_capacity(latest.len() + deleted.len());
            for (key, row) in &deleted {
                while let Some(before) =
                    latest.next_if(|(candidate, _)| direction.precedes(candidate, key))
                {
                    merged.push(before);
                }
                // A key that was deleted between the two scans is in both.
                latest.next_if(|(candidate, _)| *candidate == &key[..]);
                merged.push((&key[..], row.clone()));
            }
            if deletion_range.is_none() {
                latest.by_ref().for_each(|row| merged.push(row));
            }

            let live = resolve(view, merged, revision, needed)?;
            if live.into_iter().try_for_each(&mut *visit).is_break() {
                return Ok(());
            }
            if deletion_range.is_none() {
                break;
            }
        }
    }
    Ok(())
}

/// Up to `keys_max` keys in a range that were live at `revision` and have been deleted since, with
/// their last versions.
fn deleted_since(
    view: &impl View,
    range: &KeyRange,
    direction: Direction,
    revision: i64,
    keys_max: usize,
) -> Result<Vec<(Bytes, LatestRow)>, ScanError> {
    // The range may contain any number of earlier deletions, so the cost is unbounded.
    view.charge(usize::MAX)?;

    let decode = |row_key: &[u8], value: &[u8]| -> Result<_, RecordError> {
        let row = LatestRow::decode_metadata(value)?;
        if history_index::revision_of(row_key)?.main <= revision || !existed_at(&row, revision) {
            return Ok(None);
        }
        Ok(Some((history_index::key_of(row_key)?, row)))
    };

    let (lower, upper) = history_index::bounds(range);
    let mut deleted_keys = Vec::new();
    let mut result = Ok(());
    view.scan_deleted(
        &lower,
        upper.as_deref(),
        direction,
        &mut |row_key, value| {
            result = decode(row_key, value).map(|deleted| deleted_keys.extend(deleted));
            break_if(result.is_err() || deleted_keys.len() >= keys_max)
        },
    )?;
    result?;
    Ok(deleted_keys)
}

/// Counts the keys in the range that are live at `revision`, by scanning.
pub(crate) fn count_live(
    view: &impl View,
    range: &KeyRange,
    revision: i64,
) -> Result<i64, ScanError> {
    let mut count = 0;
    scan_live(
        view,
        range,
        Direction::Forward,
        revision,
        NeededData::Existence,
        0,
        &mut |_| {
            count += 1;
            ControlFlow::Continue(())
        },
    )?;
    Ok(count)
}

/// Splits a range into the part scanned so far, up to and including `key`, and the rest.
fn split_after(range: &KeyRange, direction: Direction, key: &[u8]) -> (KeyRange, KeyRange) {
    let boundary = match direction {
        Direction::Forward => Bytes::from([key, b"\0"].concat()),
        Direction::Backward => Bytes::copy_from_slice(key),
    };
    let below = KeyRange {
        start: range.start.clone(),
        end: RangeEnd::Before(boundary.clone()),
    };
    let above = KeyRange {
        start: boundary,
        end: range.end.clone(),
    };
    match direction {
        Direction::Forward => (below, above),
        Direction::Backward => (above, below),
    }
}

fn parts(needed: NeededData) -> RowParts {
    match needed {
        NeededData::InlinePair | NeededData::Pair => RowParts::All,
        NeededData::Existence | NeededData::Metadata | NeededData::KeyOnlyPair => {
            RowParts::Metadata
        }
    }
}

/// Whether the row is live and its key was created at or before `revision`.
fn existed_at(row: &LatestRow, revision: i64) -> bool {
    !row.tombstone && row.create_revision.min(row.revision.main) <= revision
}

/// Returns each key's state at `revision`, given a row that may be newer. The keys must have
/// existed at `revision`.
fn resolve(
    view: &impl View,
    mut rows: Vec<(&[u8], LatestRow)>,
    revision: i64,
    needed: NeededData,
) -> Result<Vec<LiveKey>, ScanError> {
    if matches!(needed, NeededData::KeyOnlyPair | NeededData::InlinePair) {
        rows.iter_mut()
            .for_each(|(_, row)| undo_single_overwrite(row, revision));
    }
    if needed != NeededData::Existence {
        undo_overwrites(view, &mut rows, revision)?;
    }

    let live_key = |(key, row): (&[u8], LatestRow)| {
        let LatestRow {
            revision,
            create_revision,
            version,
            lease,
            key_value,
            ..
        } = row;
        let key_value = match needed {
            NeededData::Existence | NeededData::Metadata => EncodedKeyValue::default(),
            NeededData::KeyOnlyPair => {
                let mod_revision = revision.main;
                KeyValueRef {
                    key,
                    create_revision,
                    mod_revision,
                    version,
                    value: &[],
                    lease: 0,
                }
                .encode()
            }
            NeededData::InlinePair | NeededData::Pair => key_value.unwrap_or_default(),
        };
        LiveKey {
            create_revision,
            revision,
            version,
            lease,
            key_value,
        }
    };

    let mut live: Vec<LiveKey> = rows.into_iter().map(live_key).collect();
    if needed == NeededData::Pair {
        let missing = live
            .iter()
            .enumerate()
            .filter(|(_, live)| live.key_value.0.is_empty());
        let missing: Vec<_> = missing
            .map(|(index, live)| (index, live.revision))
            .collect();
        load_pairs(view, &missing, |index, pair| live[index].key_value = pair)?;
    }
    Ok(live)
}

/// Rolls back a row that was overwritten exactly once since `revision`, the common case in a
/// paginated list. This needs no seek, but cannot recover the lease.
fn undo_single_overwrite(row: &mut LatestRow, revision: i64) {
    if row.revision.main > revision && !row.previous.is_none() && row.previous.main <= revision {
        row.revision = std::mem::replace(&mut row.previous, Revision::NONE);
        row.version -= 1;
        row.lease = 0;
        row.key_value = None;
    }
}

/// Replaces each row that is newer than `revision` with its version at `revision`. Costs one seek
/// per row.
fn undo_overwrites(
    view: &impl View,
    rows: &mut Vec<(&[u8], LatestRow)>,
    revision: i64,
) -> Result<(), ScanError> {
    let is_newer = |row: &LatestRow| row.revision.main > revision;
    let newer = rows.iter().filter(|(_, row)| is_newer(row));
    let seek_keys: Vec<_> = newer
        .map(|(key, _)| history_index::first_after(Table::Versions, key, revision))
        .collect();
    if seek_keys.is_empty() {
        return Ok(());
    }

    view.charge(seek_keys.len() * ROWS_PER_LOOKUP)?;
    let versions = seek_keys.iter().zip(view.seek_versions(&seek_keys)?);
    let newer = rows
        .iter_mut()
        .map(|(_, row)| row)
        .filter(|row| is_newer(row));
    for (row, (seek_key, version)) in newer.zip(versions) {
        match version.filter(|(row_key, _)| history_index::is_same_key(row_key, seek_key)) {
            Some((_, value)) => *row = LatestRow::decode_metadata(&value)?,
            None if row.previous.is_none() => {}
            None => return Err(ScanError::MissingRecord(row.previous)),
        }
    }

    // Drop keys with no stored version at `revision`. This happens if an imported history begins
    // after a key's creation.
    rows.retain(|(_, row)| !is_newer(row));
    Ok(())
}

/// Loads the key-value pair for each (index, revision) and passes it to `on_pair` with its index.
pub(crate) fn load_pairs(
    view: &impl View,
    lookups: &[(usize, Revision)],
    mut on_pair: impl FnMut(usize, EncodedKeyValue),
) -> Result<(), ScanError> {
    view.charge(lookups.len() * ROWS_PER_LOOKUP)?;
    let mut loaded = 0;
    let mut bytes = 0;
    for chunk in lookups.chunks(MULTI_GET_RECORDS) {
        // Sizes are known only after a read, so charge for the previous chunk.
        let chunk_bytes = std::mem::take(&mut bytes);
        view.charge(chunk_bytes / BYTES_PER_ROW).inspect_err(|_| {
            if let Some(budget) = view.budget() {
                budget.expect_more(chunk_bytes / MULTI_GET_RECORDS * (lookups.len() - loaded));
            }
        })?;

        let revisions: Vec<Revision> = chunk.iter().map(|(_, revision)| *revision).collect();
        for ((index, revision), record) in chunk.iter().zip(view.revisions(&revisions)?) {
            let (_, record) = record.ok_or(ScanError::MissingRecord(*revision))?;
            bytes += record.key_value.0.len();
            on_pair(*index, record.key_value);
        }
        view.retain(0, bytes);
        loaded += chunk.len();
    }

    // This read is complete, so ignore a budget overrun. The next read in the same transaction will
    // fail instead.
    let _ = view.charge(bytes / BYTES_PER_ROW);
    Ok(())
}
