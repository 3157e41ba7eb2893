//! The write path: executes commands on an in-memory overlay, commits the overlay to the engine,
//! and then *publishes* the new revision, which makes it visible to readers. To bound memory, part
//! of a large deletion is *spilled*: written to the engine before the commit.

mod deletion;

use std::collections::{BTreeMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::request_op::Request as OpRequest;
use metastore_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, LeaseCheckpointRequest, LeaseCheckpointResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest,
};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{Command, LeaseRevokeCommand};
use metastore_proto::{EncodedKeyValue, LeaseId, Term};
use metastore_revision_model::{KeyRange, LatestRow, Revision, RevisionRecord};

use crate::counters::UncommittedCounts;
use crate::encoding::{self, KeyValueRef};
use crate::engine::{EngineError, RowParts, Table};
use crate::event::StoredEvent;
use crate::garbage::record_bytes;
use crate::history_index;
use crate::key_counts::{BlockChanges, KeyCounts, SPLIT_KEYS, count_keys, scan_blocks};
use crate::lease_rows::{self, LEASE_BYTES, LeaseRecord};
use crate::live_keys::count_live;
use crate::metadata_cache::{Metadata, MetadataCache};
use crate::overlay::{ChangedKey, Overlay};
use crate::pinned::PinnedRevision;
use crate::range;
use crate::response::{CommandResponse, CommandResult, Committed, LeaseChange, RevisionEvents};
use crate::shared::{SERVER_META_PREFIX, STATE_ROW, Shared, StoreOptions, StoreState};
use crate::spill;
use crate::validate::LEASE_TTL_MAX_SECONDS;
use crate::view::ScanError;

/// How many bytes of `prev_kv` a command preloads for watchers. Limited because the keys may not be
/// watched at all. The watch hub loads the rest on demand.
const PREV_KV_BYTES_PER_COMMAND: usize = 1 << 20;
/// How many bytes of `prev_kv` a whole batch preloads, unless `deletion_bytes_max` is smaller.
const PREV_KV_BYTES_PER_BATCH: usize = 8 << 20;
/// The size limit of the in-memory log of recent key creations and deletions. A count query may
/// scan that whole log under a lock, which takes about 1 ms.
const KEY_CHANGES_BYTES_MAX: usize = 8 << 20;

/// Executes commands on the apply thread. Deterministic: the result depends only on the state and
/// the command.
pub struct Applier {
    shared: Arc<Shared>,
    /// The store's revisions and size, including the effects of uncommitted commands.
    state: StoreState,
    pub(crate) overlay: Overlay,
    events: Vec<RevisionEvents>,
    lease_changes: Vec<LeaseChange>,
    leases: BTreeMap<i64, LeaseRecord>,
    cache: MetadataCache,
    key_changes_bytes_max: usize,
    /// Memory used by deletions in the overlay. Past `deletion_bytes_max`, they are spilled to the
    /// engine early.
    deletion_bytes: usize,
    deletion_bytes_max: usize,
    /// The key counts after the spilled deletions. `None` means that a count was too small.
    spilled_blocks: BlockChanges,
    /// Negative cache: keys that the prefetch did not find, so that creating them needs no second
    /// lookup.
    negative_cache: HashSet<Bytes>,
    /// The bytes of `prev_kv` preloaded in this batch.
    prev_kv_bytes: usize,
    /// The current command preloads `prev_kv` until `prev_kv_bytes` reaches this; 0 if no watcher
    /// needs it.
    prev_kv_bytes_max: usize,
    /// See [`Committed::counts_rebuilt`].
    counts_rebuilt: bool,
    /// False during [`Self::execute_without_response`].
    pub(crate) needs_response: bool,
    pub(crate) op_counts: UncommittedCounts,
}

/// The changes of the current command. They share one main revision.
pub(crate) struct WriteTxn {
    base_revision: i64,
    changes: i64,
    events: Vec<StoredEvent>,
    /// The lowest and the highest key whose deletion was spilled.
    spilled_bounds: Option<(Bytes, Bytes)>,
}

impl WriteTxn {
    /// The revision that a read inside the command sees and reports in its header.
    pub fn revision(&self) -> i64 {
        self.base_revision + i64::from(self.changes > 0)
    }

    /// The revision that the command's changes get.
    pub fn main(&self) -> i64 {
        self.base_revision + 1
    }

    /// Allocates the revision of the next change.
    fn next_revision(&mut self) -> Revision {
        self.changes += 1;
        Revision::new(self.main(), self.changes - 1)
    }
}

pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..ResponseHeader::default()
    })
}

impl Applier {
    pub(crate) fn new(
        shared: Arc<Shared>,
        state: StoreState,
        leases: BTreeMap<i64, LeaseRecord>,
        options: &StoreOptions,
    ) -> Self {
        Self {
            overlay: Overlay::new(shared.clone()),
            shared,
            state,
            events: Vec::new(),
            lease_changes: Vec::new(),
            leases,
            cache: MetadataCache::new(options.metadata_cache_bytes),
            key_changes_bytes_max: (options.metadata_cache_bytes / 4).min(KEY_CHANGES_BYTES_MAX),
            deletion_bytes: 0,
            deletion_bytes_max: options.deletion_bytes_max,
            spilled_blocks: BlockChanges::new(),
            negative_cache: HashSet::new(),
            prev_kv_bytes: 0,
            prev_kv_bytes_max: 0,
            counts_rebuilt: false,
            needs_response: true,
            op_counts: UncommittedCounts::default(),
        }
    }

    /// Prefetches the metadata of the keys in `commands` with one multi-get. Purely an
    /// optimization.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The member must stop.
    pub fn prefetch<'a>(
        &mut self,
        commands: impl Iterator<Item = &'a Command>,
    ) -> Result<(), EngineError> {
        if !self.shared.engine.is_persistent() {
            // Prefetching gains nothing for an in-memory engine.
            return Ok(());
        }

        let mut keys = HashSet::new();
        for command in commands {
            match &command.request {
                Some(Request::Put(put)) => self.add_uncached_key(&mut keys, &put.key),
                Some(Request::DeleteRange(delete)) if delete.range_end.is_empty() => {
                    self.add_uncached_key(&mut keys, &delete.key);
                }
                Some(Request::Txn(txn)) => self.add_uncached_txn_keys(&mut keys, txn),
                Some(Request::MirrorBatch(batch)) => {
                    for pair in batch.events.iter().filter_map(|event| event.kv.as_ref()) {
                        self.add_uncached_key(&mut keys, &encoding::key(pair)?);
                    }
                }
                _ => {}
            }
        }

        if keys.is_empty() {
            return Ok(());
        }
        // Sorted lookups have better locality.
        let mut keys: Vec<Bytes> = keys.into_iter().collect();
        keys.sort_unstable();
        let rows = self
            .shared
            .engine
            .multi_get_latest(&keys, RowParts::Metadata)?;
        for (key, row) in keys.into_iter().zip(rows) {
            match row {
                Some(row) => self.cache.insert(&key, Metadata::from(&row)),
                None => {
                    self.negative_cache.insert(key);
                }
            }
        }
        Ok(())
    }

    fn add_uncached_txn_keys(&self, keys: &mut HashSet<Bytes>, txn: &TxnRequest) {
        for compare in &txn.compare {
            if compare.range_end.is_empty() {
                self.add_uncached_key(keys, &compare.key);
            }
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(OpRequest::RequestPut(put)) => self.add_uncached_key(keys, &put.key),
                Some(OpRequest::RequestDeleteRange(delete)) if delete.range_end.is_empty() => {
                    self.add_uncached_key(keys, &delete.key);
                }
                Some(OpRequest::RequestTxn(nested)) => self.add_uncached_txn_keys(keys, nested),
                _ => {}
            }
        }
    }

    fn add_uncached_key(&self, keys: &mut HashSet<Bytes>, key: &Bytes) {
        if !self.cache.contains(key) && !self.overlay.keys.contains_key(key) {
            keys.insert(key.clone());
        }
    }

    /// Executes a command on top of all earlier ones. `term` is the term of its log entry.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The member must stop, since the command may be
    /// partially applied. Errors for the client are in the inner result.
    ///
    /// # Panics
    /// If the command is not a key-value, compaction or lease command.
    pub fn execute(&mut self, command: &Command, term: Term) -> Result<CommandResult, EngineError> {
        let preload = self.shared.preload_prev_kv.load(Ordering::Relaxed);
        let batch_max = self
            .deletion_bytes_max
            .clamp(PREV_KV_BYTES_PER_COMMAND, PREV_KV_BYTES_PER_BATCH);
        let command_max = self.prev_kv_bytes + PREV_KV_BYTES_PER_COMMAND;
        self.prev_kv_bytes_max = if preload {
            command_max.min(batch_max)
        } else {
            0
        };
        let result = match &command.request {
            Some(Request::Put(put)) => self.execute_put(put),
            Some(Request::DeleteRange(delete)) => self.execute_delete_range(delete),
            Some(Request::Txn(txn)) => self.execute_txn(txn, command.copied_bytes_max),
            Some(Request::Compaction(compaction)) => Ok(self.execute_compaction(compaction)),
            Some(Request::LeaseGrant(grant)) => Ok(self.execute_lease_grant(grant)),
            Some(Request::LeaseRevoke(revoke)) => self.execute_lease_revoke(revoke, term),
            Some(Request::LeaseCheckpoint(request)) => Ok(self.execute_lease_checkpoint(request)),
            _ => panic!("not a store command: the server must execute it"),
        };
        self.op_counts.finish_command();
        result
    }

    /// Like [`execute`](Self::execute), with the same checks, writes and metrics, but skips the
    /// unbounded reads that only serve the response. The result lacks ranges and `prev_kvs`, so
    /// it must not be sent to a client.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The member must stop, since the command may be
    /// partially applied.
    pub fn execute_without_response(
        &mut self,
        command: &Command,
        term: Term,
    ) -> Result<CommandResult, EngineError> {
        self.needs_response = false;
        let result = self.execute(command, term);
        self.needs_response = true;
        result
    }

    /// Adds a row of an auxiliary table to the next batch. In `meta`, the key must start with
    /// `server/`.
    pub fn put_row(&mut self, table: Table, key: Bytes, value: Bytes) {
        assert_server_owned(table, &key);
        self.overlay.set_row(table, key, Some(value));
    }

    /// Deletes a row of an auxiliary table in the next batch.
    pub fn delete_row(&mut self, table: Table, key: Bytes) {
        assert_server_owned(table, &key);
        self.overlay.set_row(table, key, None);
    }

    /// Returns the rows of an auxiliary table with this key prefix, in order, including uncommitted
    /// changes. For [`Table::LeaseKeys`], use [`Self::lease_keys`].
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The member must stop.
    pub fn scan_rows(
        &self,
        table: Table,
        prefix: &[u8],
    ) -> Result<Vec<(Bytes, Bytes)>, EngineError> {
        self.overlay.scan_rows(table, prefix)
    }

    /// The main revision of the last write, committed or not.
    pub fn revision(&self) -> i64 {
        self.state.revision
    }

    /// The compact revision, committed or not; -1 if the store was never compacted.
    pub fn compact_revision(&self) -> i64 {
        self.state.compact_revision
    }

    /// Looks up a lease, including uncommitted grants and revocations.
    pub fn lease(&self, LeaseId(id): LeaseId) -> Option<LeaseRecord> {
        self.leases.get(&id).copied()
    }

    /// The keys attached to a lease, in order, including uncommitted changes.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The member must stop.
    pub fn lease_keys(&self, LeaseId(id): LeaseId) -> Result<Vec<Bytes>, EngineError> {
        let mut keys = Vec::new();
        self.overlay.scan_lease_keys(id, b"", &mut |key| {
            keys.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        })?;
        Ok(keys)
    }

    /// Writes everything since the last commit as one batch, then publishes it to readers.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The member must stop.
    pub fn commit(&mut self) -> Result<Committed, EngineError> {
        let changes = self.write()?;
        self.publish(changes)
    }

    /// Like [`commit`](Self::commit), and [pins](RevisionEvents::pinned) the revisions that may be
    /// too large to send to watchers from memory.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The member must stop.
    pub fn commit_and_pin(&mut self) -> Result<Committed, EngineError> {
        let changes = self.write()?;

        // Pin before publishing. This batch may also hold a compaction, whose garbage can be
        // collected from then on.
        let mut first = None;
        for events in &mut self.events {
            if events.events.len() > 1 || events.omitted.is_some() {
                let pin = || PinnedRevision::new(self.shared.engine.clone(), events.revision);
                events.pinned = Some(first.get_or_insert_with(pin).with_revision(events.revision));
            }
        }
        self.publish(changes)
    }

    /// The first half of [`commit`](Self::commit): writes the batch, while readers stay at the
    /// previous revision.
    pub(crate) fn write(&mut self) -> Result<BlockChanges, EngineError> {
        self.negative_cache.clear();
        self.deletion_bytes = 0;
        self.prev_kv_bytes = 0;
        self.op_counts.publish(&self.shared.counters);

        let changes = match self.block_changes() {
            Some(changes) => changes,
            None => {
                self.rebuild_key_counts()?;
                self.block_changes().ok_or_else(|| {
                    EngineError::Corrupt("the key counts are inconsistent even after a rebuild: a key being deleted is not in the store".to_owned())
                })?
            }
        };
        self.store_blocks(&changes);

        let compact_revision_changed =
            self.state.compact_revision != self.shared.compact_revision();
        let size_changed =
            self.state.bytes_added != self.shared.bytes_added.load(Ordering::Relaxed);
        if self.state.revision != self.overlay.committed_revision
            || compact_revision_changed
            || size_changed
        {
            let state = self.state.encode();
            self.overlay.set_row(Table::Meta, STATE_ROW, Some(state));
        }

        let batch = self.overlay.take_batch();
        {
            // Add the deletions to `recent_changes` before the write removes the keys from
            // `latest`. A concurrent scan then knows in which part of the history index
            // to look for those keys.
            let mut counts = self.shared.counts.write();
            for events in &self.events {
                counts
                    .recent_changes
                    .push(events, self.key_changes_bytes_max);
            }
        }

        self.shared
            .last_deletion
            .store(self.overlay.last_deletion, Ordering::Release);
        if !batch.is_empty() {
            self.shared.engine.write(batch)?;
        }
        Ok(changes)
    }

    /// The updated per-block key counts, or `None` if the existing counts are inconsistent.
    fn block_changes(&mut self) -> Option<BlockChanges> {
        let counts = self.shared.counts.read();
        let mut changes = std::mem::take(&mut self.spilled_blocks);
        let mut is_valid = changes.values().all(Option::is_some);
        for (key, changed) in &self.overlay.keys {
            let is_live = !changed.row.tombstone;
            if is_live != changed.was_live {
                is_valid &= counts.count_change(&mut changes, key, is_live);
            }
        }
        is_valid.then(|| {
            counts.merge_small_blocks(&mut changes);
            changes
        })
    }

    fn store_blocks(&mut self, changes: &BlockChanges) {
        for (fence, count) in changes {
            let row = count.map(KeyCounts::encode);
            self.overlay.set_row(Table::KeyCounts, fence.clone(), row);
        }
    }

    /// Rebuilds key counts that disagree with the keys. The counts are only an index, so no data is
    /// lost and other members are unaffected.
    ///
    /// Readers switch to the new counts atomically. The rows are written with the next batch; after
    /// a crash before then, the rebuild is repeated.
    pub(crate) fn rebuild_key_counts(&mut self) -> Result<(), EngineError> {
        // Only this thread writes keys, so the engine matches the published revision except for
        // spilled deletions.
        let mut rebuilt_counts = count_keys(&self.shared.engine, self.shared.revision())?;
        spill::scan(
            &*self.shared.engine,
            self.shared.revision(),
            i64::MAX,
            |key, _, _| {
                let (fence, count) = rebuilt_counts.block_of(&key);
                self.spilled_blocks
                    .entry(fence.clone())
                    .or_insert(Some(count));
                rebuilt_counts.set(fence.clone(), count + 1);
                Ok(())
            },
        )?;
        let changes = self.shared.counts.read().changes_to(&rebuilt_counts);
        if !changes.is_empty() {
            self.store_blocks(&changes);
            *self.shared.counts.write() = rebuilt_counts;
            self.counts_rebuilt = true;
        }
        Ok(())
    }

    /// The second half of [`commit`](Self::commit).
    pub(crate) fn publish(&mut self, changes: BlockChanges) -> Result<Committed, EngineError> {
        let published = self.shared.revision();
        assert!(
            self.state.revision >= published,
            "the revision regressed from {published} to {}",
            self.state.revision
        );

        let StoreState {
            revision,
            compact_revision,
            bytes_added,
        } = self.state;
        let oversized_blocks: Vec<Bytes> = changes
            .iter()
            .filter(|(_, count)| count.is_some_and(|count| count >= SPLIT_KEYS))
            .map(|(fence, _)| fence.clone())
            .collect();

        {
            // Update counts and revision together, so that a range's `kvs` and `count` are from the
            // same revision.
            let mut counts = self.shared.counts.write();
            counts.apply(changes);
            counts.revision = revision;
            self.shared.revision.store(revision, Ordering::Release);
        }
        self.overlay.committed_revision = revision;
        self.shared
            .bytes_added
            .store(bytes_added, Ordering::Relaxed);
        self.shared.report_size();
        self.shared
            .compact_revision
            .store(compact_revision, Ordering::Release);

        for fence in oversized_blocks {
            if !self.split_block(fence)? {
                // The rebuild replaces all blocks, so nothing is left to split.
                self.rebuild_key_counts()?;
                break;
            }
        }

        Ok(Committed {
            revision,
            counts_rebuilt: std::mem::take(&mut self.counts_rebuilt),
            events: std::mem::take(&mut self.events),
            lease_changes: std::mem::take(&mut self.lease_changes),
        })
    }

    /// Splits a block of the count index into blocks of the standard size. The rows are written
    /// with the next batch; until then, the stored unsplit block is still correct. Returns
    /// false and changes nothing if the block's count is wrong.
    fn split_block(&mut self, fence: Bytes) -> Result<bool, EngineError> {
        let (range, expected) = {
            let counts = self.shared.counts.read();
            (counts.range_of(&fence), counts.count_of(&fence))
        };
        let blocks = scan_blocks(&*self.shared.engine, &range, fence)?;
        if Some(blocks.iter().map(|(_, count)| count).sum::<u64>()) != expected {
            return Ok(false);
        }
        let changes: BlockChanges = blocks
            .into_iter()
            .map(|(fence, count)| (fence, Some(count)))
            .collect();
        self.store_blocks(&changes);
        self.shared.counts.write().apply(changes);
        Ok(true)
    }

    // ---- key writes -------------------------------------------------------------------------

    pub(crate) fn begin(&self) -> WriteTxn {
        WriteTxn {
            base_revision: self.state.revision,
            changes: 0,
            events: Vec::new(),
            spilled_bounds: None,
        }
    }

    /// Advances the revision if anything was written, and returns the revision after the command.
    pub(crate) fn finish(&mut self, write: WriteTxn) -> i64 {
        let revision = write.revision();
        if write.changes > 0 {
            let omitted = write.spilled_bounds.map(|(lowest, highest)| {
                Box::new(KeyRange::new(lowest, [&highest[..], b"\0"].concat().into()))
            });
            self.state.revision = revision;
            self.events.push(RevisionEvents {
                revision,
                events: write.events,
                omitted,
                pinned: None,
            });
        }
        revision
    }

    fn execute_put(&mut self, put: &PutRequest) -> Result<CommandResult, EngineError> {
        if let Err(error) = self.check_put(put)? {
            return Ok(Err(error));
        }
        let mut write = self.begin();
        let response = self.put(&mut write, put)?;
        self.finish(write);
        Ok(Ok(CommandResponse::Put(response)))
    }

    /// Checks a put against the current state.
    pub(crate) fn check_put(
        &mut self,
        put: &PutRequest,
    ) -> Result<Result<(), EtcdError>, EngineError> {
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Ok(Err(EtcdError::LeaseNotFound));
        }
        if put.ignore_value || put.ignore_lease || put.prev_kv {
            self.op_counts.ranges += 1;
        }
        if (put.ignore_value || put.ignore_lease) && self.live_metadata(&put.key)?.is_none() {
            return Ok(Err(EtcdError::KeyNotFound));
        }
        Ok(Ok(()))
    }

    /// Writes a key. The caller must have called `check_put`.
    pub(crate) fn put(
        &mut self,
        write: &mut WriteTxn,
        put: &PutRequest,
    ) -> Result<PutResponse, EngineError> {
        let before = self.metadata(&put.key)?;
        let live = before.filter(|metadata| !metadata.tombstone);
        let needs_previous = put.prev_kv && self.needs_response;
        let previous_pair = match live {
            Some(live) if needs_previous || put.ignore_value => Some(self.pair_at(live.revision)?),
            _ => None,
        };
        let old_value = match &previous_pair {
            Some(pair) if put.ignore_value => encoding::fields(pair)?.value,
            _ => &[],
        };
        let value = if put.ignore_value {
            old_value
        } else {
            &put.value[..]
        };

        self.op_counts.puts += 1;
        self.op_counts.put_bytes += (put.key.len() + value.len()) as u64;
        let lease = if put.ignore_lease {
            live.map_or(0, |live| live.lease)
        } else {
            put.lease
        };

        let revision = write.next_revision();
        let version = live.map_or(1, |live| live.version + 1);
        let create_revision = live.map_or(revision.main, |live| live.create_revision);
        let pair = KeyValueRef {
            key: &put.key,
            create_revision,
            mod_revision: revision.main,
            version,
            value,
            lease,
        }
        .encode();
        // Slice the key from the key-value pair, so that they share one allocation and do not pin
        // the command's buffer.
        let key = encoding::key(&pair)?;
        self.change_lease(&key, live.map_or(0, |live| live.lease), lease);

        let previous = Metadata::predecessor(before, revision.main);
        let row = LatestRow {
            revision,
            create_revision,
            version,
            lease,
            previous,
            tombstone: false,
            key_value: Some(pair.clone()),
        };

        let event = StoredEvent {
            key: key.clone(),
            revision,
            tombstone: false,
            created: version == 1,
            key_value: pair.clone(),
            previous: match version {
                1 => Revision::NONE,
                _ => self.prev_kv_revision(previous, revision.main)?,
            },
            previous_key_value: None,
        };

        self.record_change(write, key, row, pair, event, previous_pair.as_ref(), live)?;
        Ok(PutResponse {
            header: header(write.main()),
            prev_kv: if needs_previous { previous_pair } else { None },
        })
    }

    /// Records a change in the overlay, the cache and the events.
    #[allow(clippy::too_many_arguments)]
    fn record_change(
        &mut self,
        write: &mut WriteTxn,
        key: Bytes,
        row: LatestRow,
        pair: EncodedKeyValue,
        mut event: StoredEvent,
        previous_pair: Option<&EncodedKeyValue>,
        live: Option<Metadata>,
    ) -> Result<(), EngineError> {
        let revision = row.revision;
        let tombstone = row.tombstone;

        if !event.previous.is_none() {
            let previous_is_live = live.is_some_and(|live| live.revision == event.previous);
            event.previous_key_value = match previous_pair {
                Some(pair) if previous_is_live => Some(pair.clone()),
                _ if self.prev_kv_bytes < self.prev_kv_bytes_max => {
                    let pair = self.pair_at(event.previous)?;
                    self.prev_kv_bytes += pair.0.len();
                    Some(pair)
                }
                _ => None,
            };
        }

        let record = RevisionRecord {
            previous: row.previous,
            key_value: pair,
        };
        if let Some(replaced) = live {
            let table = history_index::table(tombstone);
            self.overlay.set_row(
                table,
                history_index::row_key(table, &key, revision),
                Some(history_index::row_value(replaced)),
            );
        }
        if tombstone {
            self.overlay.last_deletion = revision.main;
        }

        self.state.bytes_added += record_bytes(&record);
        self.cache.insert(&key, Metadata::from(&row));
        match self.overlay.keys.get_mut(&key) {
            Some(changed) => changed.row = row,
            None => {
                let was_live = live.is_some();
                self.overlay.keys.insert(key, ChangedKey { row, was_live });
            }
        }

        debug_assert!(
            self.overlay
                .history
                .last()
                .is_none_or(|(last, _, _)| *last < revision),
            "revisions must increase"
        );
        self.overlay.history.push((revision, tombstone, record));
        write.events.push(event);
        Ok(())
    }

    /// The revision of a watch's `prev_kv`: the key's state at `main` - 1. This is not the
    /// immediate predecessor if a transaction changed the key twice.
    fn prev_kv_revision(&self, mut previous: Revision, main: i64) -> Result<Revision, EngineError> {
        if previous.main != main {
            // The common case. The caller has already checked for a tombstone.
            return Ok(previous);
        }
        while previous.main == main {
            previous = self.record_at(previous)?.1.previous;
        }
        // Only a tombstone before `main` means that the key did not exist. A tombstone in the same
        // transaction links to the version that it deleted.
        if !previous.is_none() && self.record_at(previous)?.0 {
            return Ok(Revision::NONE);
        }
        Ok(previous)
    }

    fn change_lease(&mut self, key: &[u8], from: i64, to: i64) {
        if from == to {
            return;
        }
        if from != 0 {
            let row = lease_rows::attachment_row_key(from, key);
            self.overlay.set_row(Table::LeaseKeys, row, None);
        }
        if to != 0 {
            let row = lease_rows::attachment_row_key(to, key);
            self.overlay
                .set_row(Table::LeaseKeys, row, Some(Bytes::new()));
        }
    }

    /// Detaches a key from a lease that does not exist in this store. The stored pair keeps the
    /// lease id.
    pub(crate) fn detach(&mut self, key: &[u8], lease: i64) {
        self.change_lease(key, lease, 0);
        let revision = lease_rows::encode_unattached(self.state.revision + 1);
        self.overlay
            .set_row(Table::Meta, lease_rows::UNATTACHED_ROW, Some(revision));
    }

    // ---- reads of the current state ---------------------------------------------------------

    /// A key's latest metadata, from the cache if possible.
    pub(crate) fn metadata(&mut self, key: &[u8]) -> Result<Option<Metadata>, EngineError> {
        if let Some(changed) = self.overlay.keys.get(key) {
            return Ok(Some(Metadata::from(&changed.row)));
        }
        if let Some(cached) = self.cache.get(key) {
            return Ok(Some(cached));
        }
        if !self.negative_cache.is_empty() && self.negative_cache.contains(key) {
            return Ok(None);
        }
        let row = self.shared.engine.get_latest(key, RowParts::Metadata)?;
        let mut metadata = row.as_ref().map(Metadata::from);
        if metadata.is_none() && self.overlay.has_spilled {
            let deletion = spill::find(&*self.shared.engine, self.overlay.committed_revision, key)?;
            metadata = deletion.map(Metadata::deleted);
        }
        if let Some(metadata) = metadata {
            self.cache.insert(key, metadata);
        }
        Ok(metadata)
    }

    pub(crate) fn live_metadata(&mut self, key: &[u8]) -> Result<Option<Metadata>, EngineError> {
        Ok(self.metadata(key)?.filter(|metadata| !metadata.tombstone))
    }

    /// The key-value pair written at `revision`, which must not have been compacted.
    pub(crate) fn pair_at(&self, revision: Revision) -> Result<EncodedKeyValue, EngineError> {
        Ok(self.record_at(revision)?.1.key_value)
    }

    fn record_at(&self, revision: Revision) -> Result<(bool, RevisionRecord), EngineError> {
        self.overlay
            .get_revision(revision)?
            .ok_or_else(|| ScanError::MissingRecord(revision).into_engine_error())
    }

    /// Executes a range inside a transaction, which has already checked its revision.
    pub(crate) fn range(
        &self,
        write: &WriteTxn,
        request: &RangeRequest,
    ) -> Result<RangeResponse, EngineError> {
        let current = write.revision();
        let (revision, is_current) = match request.revision {
            ..=0 => (current, true),
            requested => (requested, requested == current),
        };
        let mut count = |range: &KeyRange| {
            if is_current {
                self.count(range)
            } else {
                count_live(&self.overlay, range, revision)
            }
        };
        let result = range::execute(&self.overlay, request, revision, &mut count)
            .map_err(ScanError::into_engine_error)?;
        Ok(result.into_response(header(current)))
    }

    /// Counts the live keys in a range, including uncommitted changes.
    fn count(&self, range: &KeyRange) -> Result<i64, ScanError> {
        if range.is_single() || self.overlay.has_spilled {
            return count_live(&self.overlay, range, i64::MAX);
        }
        let sum = self.shared.counts.read().sum(range);
        let mut count = sum.full_block_keys + self.overlay.live_key_delta(range);
        for partial in &sum.partial {
            count += count_live(&*self.shared, partial, i64::MAX)?;
        }
        Ok(count)
    }

    // ---- compaction and leases --------------------------------------------------------------

    pub(crate) fn execute_compaction(&mut self, compaction: &CompactionRequest) -> CommandResult {
        if compaction.revision <= self.state.compact_revision {
            return Err(EtcdError::Compacted);
        }
        if compaction.revision > self.state.revision {
            return Err(EtcdError::FutureRev);
        }
        self.state.compact_revision = compaction.revision;
        // etcd reads a key to get the revision for the header, and counts that as a range in its
        // metrics.
        self.op_counts.ranges += 1;
        Ok(CommandResponse::Compaction(CompactionResponse {
            header: header(self.state.revision),
        }))
    }

    pub(crate) fn execute_lease_grant(&mut self, grant: &LeaseGrantRequest) -> CommandResult {
        if grant.id == 0 {
            return Err(EtcdError::LeaseNotFound);
        }
        if grant.ttl > LEASE_TTL_MAX_SECONDS {
            return Err(EtcdError::LeaseTTLTooLarge);
        }
        if self.leases.contains_key(&grant.id) {
            return Err(EtcdError::LeaseExist);
        }
        self.state.bytes_added += LEASE_BYTES;
        self.set_lease(LeaseRecord {
            id: grant.id,
            granted_ttl: grant.ttl,
            remaining_ttl: 0,
        });
        self.lease_changes.push(LeaseChange::Granted {
            id: LeaseId(grant.id),
            ttl: grant.ttl,
        });
        Ok(CommandResponse::LeaseGrant(LeaseGrantResponse {
            header: header(self.state.revision),
            id: grant.id,
            ttl: grant.ttl,
            error: String::new(),
        }))
    }

    pub(crate) fn execute_lease_revoke(
        &mut self,
        revoke: &LeaseRevokeCommand,
        term: Term,
    ) -> Result<CommandResult, EngineError> {
        // A deposed leader may have seen the lease expire although the new leader renewed it (etcd
        // #15247).
        if revoke.expired_in_term != 0 && revoke.expired_in_term != term.0 {
            return Ok(Err(EtcdError::LeaderChanged));
        }
        if self.leases.remove(&revoke.id).is_none() {
            return Ok(Err(EtcdError::LeaseNotFound));
        }

        let mut write = self.begin();
        let revoked = self.delete_lease_keys(&mut write, revoke.id)?;

        let row = LeaseRecord::row_key(revoke.id);
        self.overlay.set_row(Table::Lease, row, None);
        self.state.bytes_added -= LEASE_BYTES;
        self.lease_changes.push(LeaseChange::Revoked {
            id: LeaseId(revoke.id),
        });

        let revision = self.finish(write);
        let response = LeaseRevokeResponse {
            header: header(revision),
        };
        Ok(Ok(CommandResponse::LeaseRevoke(response, revoked)))
    }

    fn execute_lease_checkpoint(&mut self, request: &LeaseCheckpointRequest) -> CommandResult {
        for checkpoint in &request.checkpoints {
            // As in etcd's `lessor.Checkpoint`, ignore a lease that has been revoked in the
            // meantime.
            let Some(lease) = self.leases.get(&checkpoint.id) else {
                continue;
            };
            let remaining_ttl = checkpoint.remaining_ttl;
            self.set_lease(LeaseRecord {
                remaining_ttl,
                ..*lease
            });
            self.lease_changes.push(LeaseChange::Checkpointed {
                id: LeaseId(checkpoint.id),
                remaining_ttl,
            });
        }
        Ok(CommandResponse::LeaseCheckpoint(LeaseCheckpointResponse {
            header: header(self.state.revision),
        }))
    }

    fn set_lease(&mut self, lease: LeaseRecord) {
        self.leases.insert(lease.id, lease);
        let row = LeaseRecord::row_key(lease.id);
        self.overlay
            .set_row(Table::Lease, row, Some(lease.encode()));
    }
}

fn assert_server_owned(table: Table, key: &[u8]) {
    let is_server_owned = match table {
        Table::Auth | Table::Members | Table::Alarms => true,
        Table::Meta => key.starts_with(SERVER_META_PREFIX),
        Table::KeyCounts
        | Table::Lease
        | Table::LeaseKeys
        | Table::Versions
        | Table::DeletedKeys => false,
    };
    assert!(
        is_server_owned,
        "only commands may write the store's own rows in {}",
        table.name()
    );
}

/// The operations of a transaction's chosen branch.
pub(crate) fn branch(txn: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded {
        &txn.success
    } else {
        &txn.failure
    }
}
