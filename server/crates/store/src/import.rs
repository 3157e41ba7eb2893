//! Imports data from another format into an empty engine.
//!
//! The input provides the history and the leases. Everything else is derived: each key's latest
//! row, the lease attachments, the key counts and the sizes.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_revision_model::{KeyRange, LatestRow, Revision, RevisionRecord};

use crate::encoding;
use crate::engine::{EngineError, RowParts, SharedEngine, Table, WriteBatch};
use crate::export::StoreRevisions;
use crate::garbage::record_bytes;
use crate::history_index;
use crate::key_counts::{KeyCounts, scan_blocks};
use crate::lease_rows::{self, LEASE_BYTES, LeaseRecord};
use crate::metadata_cache::Metadata;
use crate::shared::{GC_PROGRESS_ROW, GcProgress, STATE_ROW, StoreState};

/// The number of records per multi-get and write batch.
const BATCH_RECORDS: usize = 4096;
/// A batch is also written once its pairs reach this size.
const BATCH_BYTES: usize = 4 << 20;

/// Fills an empty engine.
pub struct Importer {
    engine: SharedEngine,
    /// Changes up to this revision need no row in the history index.
    compact_revision: i64,
    leases: HashSet<i64>,
    /// How many live keys name a lease that does not exist.
    unattached_keys: i64,
    /// The first revision that replaces a version which is still in the input.
    first_replacement: Option<i64>,
    last_revision: Revision,
    pending_records: Vec<(Revision, bool, EncodedKeyValue)>,
    pending_bytes: usize,
    rows: Vec<(Table, Bytes, Option<Bytes>)>,
    bytes_added: i64,
}

impl Importer {
    /// Creates an importer for an empty `engine`. `compact_revision` is -1 if the input was never
    /// compacted.
    pub fn new(engine: SharedEngine, compact_revision: i64) -> Self {
        Self {
            engine,
            compact_revision,
            leases: HashSet::new(),
            unattached_keys: 0,
            first_replacement: None,
            last_revision: Revision::NONE,
            pending_records: Vec::new(),
            pending_bytes: 0,
            rows: Vec::new(),
            bytes_added: 0,
        }
    }

    /// Adds a lease. All leases must come before the first record.
    pub fn lease(&mut self, lease: LeaseRecord) {
        self.leases.insert(lease.id);
        self.bytes_added += LEASE_BYTES;
        let row = LeaseRecord::row_key(lease.id);
        self.rows.push((Table::Lease, row, Some(lease.encode())));
    }

    /// Adds a row to a table that the store does not interpret, such as [`Table::Auth`].
    pub fn row(&mut self, table: Table, key: Bytes, value: Bytes) {
        self.rows.push((table, key, Some(value)));
    }

    /// Adds the next history record. A record without a key is a placeholder, which etcd's tools
    /// write to bump the revision.
    ///
    /// # Errors
    /// [`EngineError`] if the record is out of order or malformed, or the engine fails. Discard the
    /// engine.
    pub fn record(
        &mut self,
        revision: Revision,
        tombstone: bool,
        key_value: Bytes,
    ) -> Result<(), EngineError> {
        if revision <= self.last_revision {
            return Err(EngineError::Storage(format!(
                "revision {revision} follows revision {} in the imported data: the input is damaged",
                self.last_revision
            )));
        }
        // Never split a revision across batches: if a key is deleted and recreated in one revision,
        // the new record points to the tombstone.
        let is_full =
            self.pending_records.len() >= BATCH_RECORDS || self.pending_bytes >= BATCH_BYTES;
        if is_full && revision.main != self.last_revision.main {
            self.write_batch()?;
        }
        self.last_revision = revision;
        self.pending_bytes += key_value.len();
        self.pending_records
            .push((revision, tombstone, EncodedKeyValue(key_value)));
        Ok(())
    }

    fn write_batch(&mut self) -> Result<(), EngineError> {
        let pending_records = std::mem::take(&mut self.pending_records);
        self.pending_bytes = 0;
        let mut latest = self.latest_rows(&pending_records)?;
        let mut batch = WriteBatch {
            rows: std::mem::take(&mut self.rows),
            ..WriteBatch::default()
        };

        for (revision, tombstone, key_value) in pending_records {
            let fields = encoding::fields(&key_value)?;
            let mut previous = Revision::NONE;
            if !fields.key.is_empty() {
                let key = encoding::key(&key_value)?;
                let before = latest.get(&key).and_then(Option::as_ref);
                let metadata = before.map(Metadata::from);
                previous = Metadata::predecessor(metadata, revision.main);
                let replaced = metadata.filter(|before| !before.tombstone);
                self.first_replacement = self.first_replacement.or(replaced.map(|_| revision.main));
                if let Some(replaced) = replaced
                    && revision.main > self.compact_revision
                {
                    let table = history_index::table(tombstone);
                    batch.rows.push((
                        table,
                        history_index::row_key(table, &key, revision),
                        Some(history_index::row_value(replaced)),
                    ));
                }

                let lease = if tombstone { 0 } else { fields.lease };
                self.change_lease(&mut batch.rows, &key, before, lease);
                let row = LatestRow {
                    revision,
                    create_revision: fields.create_revision,
                    version: fields.version,
                    lease,
                    previous,
                    tombstone,
                    key_value: (!tombstone).then(|| key_value.clone()),
                };
                latest.insert(key, Some(row));
            }

            let record = RevisionRecord {
                previous,
                key_value,
            };
            self.bytes_added += record_bytes(&record);
            batch.put_revisions.push((revision, tombstone, record));
        }

        let drop_tombstone = |row: Option<LatestRow>| row.filter(|row| !row.tombstone);
        batch.latest = latest
            .into_iter()
            .map(|(key, row)| (key, drop_tombstone(row)))
            .collect();
        self.engine.write(batch)
    }

    fn latest_rows(
        &self,
        pending_records: &[(Revision, bool, EncodedKeyValue)],
    ) -> Result<BTreeMap<Bytes, Option<LatestRow>>, EngineError> {
        let mut keys = Vec::with_capacity(pending_records.len());
        for (_, _, key_value) in pending_records {
            let key = encoding::key(key_value)?;
            if !key.is_empty() {
                keys.push(key);
            }
        }
        keys.sort_unstable();
        keys.dedup();
        let rows = self.engine.multi_get_latest(&keys, RowParts::Metadata)?;
        Ok(keys.into_iter().zip(rows).collect())
    }

    /// Moves `key` from its previous lease to `lease`. Skips attachments to missing leases, as
    /// etcd's `store.restore` does at startup.
    fn change_lease(
        &mut self,
        rows: &mut Vec<(Table, Bytes, Option<Bytes>)>,
        key: &[u8],
        before: Option<&LatestRow>,
        lease: i64,
    ) {
        let from = before.map_or(0, |row| row.lease);
        if from == lease {
            return;
        }
        if self.leases.contains(&from) {
            rows.push((
                Table::LeaseKeys,
                lease_rows::attachment_row_key(from, key),
                None,
            ));
        } else if from != 0 {
            self.unattached_keys -= 1;
        }
        if self.leases.contains(&lease) {
            let row = lease_rows::attachment_row_key(lease, key);
            rows.push((Table::LeaseKeys, row, Some(Bytes::new())));
        } else if lease != 0 {
            self.unattached_keys += 1;
        }
    }

    /// Writes the last batch and flushes the engine.
    ///
    /// # Errors
    /// [`EngineError`] if `revisions` contradicts the records, or the engine fails. Discard the
    /// engine.
    pub fn finish(mut self, revisions: StoreRevisions) -> Result<SharedEngine, EngineError> {
        let StoreRevisions {
            revision,
            compact_revision,
            finished_compact_revision,
        } = revisions;
        if self.last_revision.main > revision || compact_revision != self.compact_revision {
            return Err(EngineError::Storage(format!(
                "the import is inconsistent: its last record has revision {}, but its header has revision \
                 {revision} and compact revision {compact_revision}",
                self.last_revision
            )));
        }

        self.write_batch()?;
        let state = StoreState {
            revision,
            compact_revision,
            bytes_added: self.bytes_added,
        };
        // If the input's compaction has left replaced versions behind, mark the compaction as
        // unfinished, so that the garbage collector deletes them.
        let collected = self
            .first_replacement
            .map_or(i64::MAX, |revision| revision - 1);
        let finished_revision = finished_compact_revision.min(collected);
        let gc_progress = GcProgress {
            finished_revision,
            bytes_removed: 0,
        };

        let mut batch = WriteBatch::default();
        batch
            .rows
            .push((Table::Meta, STATE_ROW, Some(state.encode())));
        batch
            .rows
            .push((Table::Meta, GC_PROGRESS_ROW, Some(gc_progress.encode())));
        if self.unattached_keys > 0 {
            let row = lease_rows::encode_unattached(revision);
            batch
                .rows
                .push((Table::Meta, lease_rows::UNATTACHED_ROW, Some(row)));
        }
        for (fence, count) in scan_blocks(&*self.engine, &KeyRange::all(), Bytes::new())? {
            batch
                .rows
                .push((Table::KeyCounts, fence, Some(KeyCounts::encode(count))));
        }

        self.engine.write(batch)?;
        self.engine.flush()?;
        Ok(self.engine)
    }
}
