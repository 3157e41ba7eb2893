//! Rolls rows of `latest` back to the versions that their keys had at an older revision.
//!
//! There are three ways to find such a version, from the cheapest to the most general: the row's
//! link to its previous version, the records just before the revision, and a seek in the history
//! index.

use std::collections::HashMap;

use metastore_revision_model::{LatestRow, RecordError, Revision, RevisionRecord};

use crate::encoding;
use crate::engine::{RowParts, Table, break_if};
use crate::history_index;
use crate::view::{BYTES_PER_ROW, ROWS_PER_LOOKUP, ScanError, View};

/// Fewer rows are not worth a scan of the history, whose first record may be a large one.
const SCAN_ROWS_MIN: usize = 128;
/// Scanning a record costs as much as this many rows, apart from its bytes.
const ROWS_PER_RECORD: usize = 2;
/// How many bytes of pairs a scan of the history keeps. Any others are loaded when they are needed.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// Rolls back a row that was overwritten exactly once since `revision`, the common case in a
/// paginated list. This needs no seek, but cannot recover the lease.
pub(crate) fn undo_single_overwrite(row: &mut LatestRow, revision: i64) {
    if row.revision.main > revision && !row.previous.is_none() && row.previous.main <= revision {
        row.revision = std::mem::replace(&mut row.previous, Revision::NONE);
        row.version -= 1;
        row.lease = 0;
        row.key_value = None;
    }
}

/// Replaces each row that is newer than `revision` with its version at `revision`. Costs at most
/// about one seek per row. With [`RowParts::All`], the pairs that are read on the way are kept.
pub(crate) fn undo_overwrites(
    view: &impl View,
    rows: &mut Vec<(&[u8], LatestRow)>,
    revision: i64,
    parts: RowParts,
) -> Result<(), ScanError> {
    let is_newer = |row: &LatestRow| row.revision.main > revision;
    let newer_rows = rows.iter().filter(|(_, row)| is_newer(row)).count();
    if newer_rows == 0 {
        return Ok(());
    }

    view.charge(newer_rows * ROWS_PER_LOOKUP)?;
    // In memory, a seek costs no more than a record.
    if newer_rows >= SCAN_ROWS_MIN && view.shared().engine.is_persistent() {
        undo_from_records(view, rows, newer_rows, revision, parts)?;
    }

    let newer = rows.iter().filter(|(_, row)| is_newer(row));
    let seek_keys: Vec<_> = newer
        .map(|(key, _)| history_index::first_after(Table::Versions, key, revision))
        .collect();
    if seek_keys.is_empty() {
        return Ok(());
    }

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

/// Rolls back the rows whose keys were written shortly before `revision`. `newer_rows` is the
/// number of rows above that revision.
///
/// A key that has been overwritten often since `revision` probably was before it too, like the
/// Lease of a node. A backward scan from `revision` then soon reaches its record, which is cheaper
/// than a seek. The scan may only spend what it has saved, plus one row's cost for each key. So if
/// the guess is wrong, it adds a sixteenth to the cost of the seeks, however long the history is.
fn undo_from_records(
    view: &impl View,
    rows: &mut [(&[u8], LatestRow)],
    newer_rows: usize,
    revision: i64,
    parts: RowParts,
) -> Result<(), ScanError> {
    let shared = view.shared();
    // Below the compact revision, the engine would step over any number of deleted records.
    let from = Revision::new(shared.compact_revision() + 1, 0);
    // The engine does not have the records of the batch that is being executed.
    if revision < from.main || revision > shared.revision() {
        return Ok(());
    }

    let mut pending = HashMap::with_capacity(newer_rows);
    let newer = rows
        .iter_mut()
        .filter(|(_, row)| row.revision.main > revision);
    pending.extend(newer.map(|(key, row)| (*key, row)));
    let mut credit = newer_rows;
    let mut kept_bytes = 0;

    let mut visit = |at, tombstone: bool, record: RevisionRecord| -> Result<bool, RecordError> {
        let bytes = record.key_value.0.len();
        let fields = encoding::fields(&record.key_value)?;
        if let Some(row) = pending.remove(fields.key)
            && !tombstone
        {
            *row = LatestRow {
                revision: at,
                create_revision: fields.create_revision,
                version: fields.version,
                lease: fields.lease,
                previous: record.previous,
                tombstone,
                key_value: None,
            };
            credit += ROWS_PER_LOOKUP;
            if parts == RowParts::All && kept_bytes + bytes <= KEPT_BYTES_MAX {
                row.key_value = Some(record.key_value);
                kept_bytes += bytes;
                credit += ROWS_PER_LOOKUP;
            }
        }
        credit = credit.saturating_sub(ROWS_PER_RECORD + bytes / BYTES_PER_ROW);
        // Do not spend all savings on the search for a few stragglers.
        credit = credit.min(pending.len() * ROWS_PER_LOOKUP);
        Ok(credit == 0)
    };

    let mut result = Ok(());
    let to = Revision::new(revision, i64::MAX);
    shared
        .engine
        .scan_revisions_backward(from, to, &mut |at, tombstone, record| {
            let is_done = visit(at, tombstone, record);
            let flow = break_if(is_done != Ok(false));
            result = is_done.map(drop);
            flow
        })?;
    Ok(result?)
}
