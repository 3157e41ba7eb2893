//! Reads the store at a revision, from rows that may be newer.
//!
//! The `latest` table has the newest version of each live key. A row at or below the read revision
//! is used as is. Versions overwritten or deleted since then are in the history index. Readers take
//! no engine snapshot: they read `latest` first and the index second, so whatever a concurrent
//! batch removes from `latest` is found in the index.

use std::ops::ControlFlow;

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_revision_model::{KeyRange, LatestRow, RangeEnd, RecordError, Revision};

use crate::encoding::{self, KeyValueRef};
use crate::engine::{Direction, RowParts, Table, break_if};
use crate::history_index;
use crate::undo::{undo_overwrites, undo_single_overwrite};
use crate::view::{BYTES_PER_ROW, ROWS_PER_LOOKUP, ScanError, View};

/// How many keys a scan collects before resolving them. Bounds the memory of a long scan.
const SCAN_CHUNK_KEYS: usize = 1024;
/// A chunk grows to this many keys while most of them have been overwritten repeatedly. One pass
/// over the history then finds more of their old versions. Such rows hold no values.
const OVERWRITTEN_CHUNK_KEYS: usize = 8 * SCAN_CHUNK_KEYS;
/// A chunk does not grow once its keys take this many bytes.
const OVERWRITTEN_CHUNK_KEY_BYTES: usize = 1 << 20;
const MULTI_GET_RECORDS: usize = 16;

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

    let expected_keys = match expected_keys {
        0 => usize::MAX,
        expected_keys => expected_keys,
    };
    let chunk_keys = expected_keys.min(SCAN_CHUNK_KEYS);
    let overwritten_chunk_keys = match needed {
        NeededData::Existence => chunk_keys,
        _ => expected_keys.min(OVERWRITTEN_CHUNK_KEYS),
    };
    let mut rest = Some(range.clone());
    while let Some(range) = rest.take() {
        // The keys of a chunk share one allocation.
        let mut keys = Vec::new();
        let mut rows = Vec::new();
        let mut overwritten = 0;
        let mut chunk_range = range.clone();
        view.scan(&range, direction, parts(needed), &mut |key, mut row| {
            if existed_at(&row, revision) {
                if row.previous.main > revision {
                    overwritten += 1;
                    row.key_value = None;
                }
                rows.push((keys.len()..keys.len() + key.len(), row));
                keys.extend_from_slice(key);
            }
            let may_grow = || {
                2 * overwritten > rows.len()
                    && rows.len() < overwritten_chunk_keys
                    && keys.len() < OVERWRITTEN_CHUNK_KEY_BYTES
            };
            if rows.len() < chunk_keys || may_grow() {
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
        undo_overwrites(view, &mut rows, revision, parts(needed))?;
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
