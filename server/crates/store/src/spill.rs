//! Spills large deletions to the engine before their batch commits, so that they need bounded
//! memory.
//!
//! A short request can delete millions of keys. Holding all those deletions in memory could crash
//! every member, and crash it again at each replay of the Raft log.
//!
//! Only deletions of committed versions are spilled. Readers keep reading at the last committed
//! revision, and find the deleted versions in the history index. A crash or a checkpoint can
//! capture spilled deletions without their commit. [`roll_back`] undoes them when the store is
//! opened, and the command is then replayed from the Raft log.
//!
//! The keys stay attached to their leases until the commit, which detaches them with one range
//! deletion for each lease. So there are no attachments to restore.

use std::ops::ControlFlow;

use bytes::Bytes;
use metastore_revision_model::{LatestRow, Revision, RevisionRecord};

use crate::encoding::{self, KeyValueRef};
use crate::engine::{Direction, Engine, EngineError, Table, WriteBatch, try_for_each_revision};
use crate::garbage::record_bytes;
use crate::history_index;
use crate::metadata_cache::Metadata;
use crate::view::ScanError;

/// This row of `meta` exists while the engine has uncommitted deletions. If the row is absent, a
/// record above the committed revision means that the store is corrupt.
pub(crate) const SPILLED_ROW: Bytes = Bytes::from_static(b"store/spilled");

/// Deletions are scanned, spilled and rolled back in chunks of about this much memory.
pub(crate) const CHUNK_BYTES: usize = 4 << 20;

/// Estimates the memory of an uncommitted deletion: its rows in the overlay and in the batch, and
/// its event.
pub(crate) const fn deletion_bytes(key: &[u8]) -> usize {
    1024 + 8 * key.len()
}

/// Adds the deletion of a committed version to a batch. Returns the logical size of its record.
pub(crate) fn add(batch: &mut WriteBatch, key: Bytes, live: Metadata, revision: Revision) -> i64 {
    if batch.is_empty() {
        batch
            .rows
            .push((Table::Meta, SPILLED_ROW, Some(Bytes::new())));
    }
    let key_value = KeyValueRef {
        key: &key,
        ..KeyValueRef::default()
    }
    .encode();
    let record = RevisionRecord {
        previous: live.revision,
        key_value,
    };
    let bytes = record_bytes(&record);
    let row = history_index::row_key(Table::DeletedKeys, &key, revision);
    batch.rows.push((
        Table::DeletedKeys,
        row,
        Some(history_index::row_value(live)),
    ));
    batch.put_revisions.push((revision, true, record));
    batch.latest.push((key, None));
    bytes
}

/// The revision of a key's spilled deletion, if it has one.
pub(crate) fn find(
    engine: &dyn Engine,
    committed_revision: i64,
    key: &[u8],
) -> Result<Option<Revision>, EngineError> {
    let lower = history_index::first_after(Table::DeletedKeys, key, committed_revision);
    let upper = history_index::first_after(Table::DeletedKeys, key, i64::MAX);
    let mut found = None;
    engine.scan_range(
        Table::DeletedKeys,
        &lower,
        Some(&upper),
        Direction::Forward,
        &mut |row, _| {
            found = Some(history_index::revision_of(row));
            ControlFlow::Break(())
        },
    )?;
    Ok(found.transpose()?)
}

/// Calls `visit(key, deletion_revision, previous_revision)` for each spilled deletion in `(after,
/// up_to]`.
pub(crate) fn scan(
    engine: &dyn Engine,
    after: i64,
    up_to: i64,
    mut visit: impl FnMut(Bytes, Revision, Revision) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let from = Revision::new(after + 1, 0);
    let to = Revision::new(up_to, i64::MAX);
    try_for_each_revision(engine, from, to, |revision, tombstone, record| {
        if !tombstone || record.previous.main > after {
            return Err(EngineError::Corrupt(format!(
                "revision {revision} is neither committed nor a spilled deletion"
            )));
        }
        visit(encoding::key(&record.key_value)?, revision, record.previous)
    })
}

/// Undoes all spilled deletions. Each is undone atomically, so this can resume after another crash.
pub(crate) fn roll_back(engine: &dyn Engine, committed_revision: i64) -> Result<(), EngineError> {
    if engine.get_row(Table::Meta, &SPILLED_ROW)?.is_none() {
        return Ok(());
    }

    let mut batch = WriteBatch::default();
    let mut bytes = 0;
    scan(
        engine,
        committed_revision,
        i64::MAX,
        |key, deletion, revision| {
            let Some((
                false,
                RevisionRecord {
                    previous,
                    key_value,
                },
            )) = engine.get_revision(revision)?
            else {
                return Err(ScanError::MissingRecord(revision).into_engine_error());
            };
            bytes += deletion_bytes(&key);

            let KeyValueRef {
                create_revision,
                version,
                lease,
                ..
            } = encoding::fields(&key_value)?;
            // Do not inline the key-value pair: the disk may be nearly full, and replaying the Raft
            // log deletes the key again.
            let tombstone = false;
            let key_value = None;
            let row = LatestRow {
                revision,
                create_revision,
                version,
                lease,
                previous,
                tombstone,
                key_value,
            };

            batch.rows.push((
                Table::DeletedKeys,
                history_index::row_key(Table::DeletedKeys, &key, deletion),
                None,
            ));
            batch.delete_revisions.push(deletion);
            batch.latest.push((key, Some(row)));
            if bytes >= CHUNK_BYTES {
                bytes = 0;
                engine.write(std::mem::take(&mut batch))?;
            }
            Ok(())
        },
    )?;

    batch.rows.push((Table::Meta, SPILLED_ROW, None));
    engine.write(batch)
}
