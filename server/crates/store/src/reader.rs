//! The read path: serves reads at a revision, concurrently with the apply thread.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::request_op::Request;
use metastore_proto::etcdserverpb::response_op::Response;
use metastore_proto::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseOp, TxnRequest, TxnResponse,
};
use metastore_proto::{EncodedKeyValue, LeaseId};
use metastore_revision_model::{KeyRange, Revision, RevisionRecord};

use crate::applier::{branch, header};
use crate::budget::{ReadBudget, SHORT_ROWS};
use crate::compaction;
use crate::counters::StoreCounterValues;
use crate::encoding;
use crate::engine::{EngineError, ReadView, SharedEngine, Table};
use crate::event::StoredEvent;
use crate::export::StoreRevisions;
use crate::hash;
use crate::lease_rows::{self, LeaseRecord};
use crate::live_keys::count_live;
use crate::pinned::PinnedRevision;
use crate::range;
use crate::response::RevisionEvents;
use crate::shared::Shared;
use crate::txn::{self, StateAt};
use crate::validate;
use crate::view::{BudgetedView, ScanError, View};

/// Scanning a key costs at least as much as checking this many entries of the `KeyChanges` log.
const CHANGES_PER_KEY: usize = 16;
/// How many bytes of rows [`Reader::try_lease_keys`] reads. That is fewer than 1000 keys.
const TRY_LEASE_KEYS_BYTES_MAX: usize = 8 << 10;
/// The maximum number of attempts for a read that races with compactions, which is rare.
const ATTEMPTS_MAX: usize = 100;
/// One multi-get loads the previous values of up to this many events.
const PREVIOUS_GROUP_EVENTS_MAX: usize = 16;

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The request failed with one of etcd's errors.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The engine failed. Fail the request; on the apply thread, the member must stop.
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl From<ReadError> for RequestError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Etcd(error) => error.into(),
            ReadError::Engine(error) => error.into(),
        }
    }
}

/// The size reported for an empty store. It must not be 0, because clients divide by it. etcd never
/// reports 0, since even an empty bbolt file has a few pages.
const EMPTY_STORE_BYTES: u64 = 4096;

/// Serves reads from the committed state. Cheap to clone; any thread may use it.
#[derive(Clone)]
pub struct Reader {
    shared: Arc<Shared>,
}

/// One chunk of a RangeStream.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeChunk {
    /// The next pairs in key order.
    pub kvs: Vec<EncodedKeyValue>,
    /// Whether this is the last chunk. The fields below are set only in the last chunk.
    pub done: bool,
    /// Whether the request's limit truncated the result.
    pub more: bool,
    /// The total number of keys in the range.
    pub count: i64,
    /// The current revision when the stream began, for the header.
    pub revision: i64,
}

/// A range that is read in chunks, all at the same revision.
#[derive(Clone)]
pub struct RangeCursor {
    reader: Reader,
    /// The part of the range that is still unread, pinned to the stream's revision.
    request: RangeRequest,
    current: i64,
    streamed_keys: i64,
    /// The client's limit, or 0 for none.
    limit: i64,
}

/// The result of a history scan.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventScan {
    /// The matching events, grouped by revision.
    pub batches: Vec<RevisionEvents>,
    /// The first revision that the scan did not cover.
    pub next: i64,
    /// Whether the scan stopped because revision `next` is too large. Read that revision with
    /// [`Reader::pin_revision`].
    pub is_next_large: bool,
}

/// The result of HashKV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// The hash. For the same history, it is equal on all members and on etcd.
    pub hash: u32,
    /// The current revision.
    pub revision: i64,
    /// The compact revision at the time of hashing, or -1.
    pub compact_revision: i64,
    /// The last revision included in the hash.
    pub hash_revision: i64,
}

/// The size of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreSize {
    /// The size that the quota applies to: the retained records, each with a fixed overhead, and
    /// the leases. Equal on members that have collected the same garbage. Shrinks on
    /// compaction, without a defragmentation.
    pub logical_bytes: u64,
    /// The bytes that a defragmentation cannot free. At least `logical_bytes`; larger if the
    /// history and its index take more disk space than that, as with small incompressible
    /// values.
    pub used_bytes: u64,
    /// All bytes that the engine occupies. Never reported as less than `used_bytes`, despite
    /// compression.
    pub physical_bytes: u64,
}

impl Reader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// The main revision of the last write that is visible to readers.
    pub fn revision(&self) -> i64 {
        self.shared.revision()
    }

    /// The revision below which nothing can be read; -1 if the store was never compacted.
    pub fn compact_revision(&self) -> i64 {
        self.shared.compact_revision()
    }

    /// The revision of the last compaction that has physically finished on this member, or -1.
    pub fn finished_compact_revision(&self) -> i64 {
        self.shared
            .finished_compact_revision
            .load(Ordering::Acquire)
    }

    /// The number of live keys at [`Reader::revision`].
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn key_count(&self) -> Result<i64, EngineError> {
        self.count_at(&*self.shared, &KeyRange::all(), self.revision())
            .map_err(ScanError::into_engine_error)
    }

    /// The operation counters since startup.
    pub fn counters(&self) -> StoreCounterValues {
        self.shared.counters.values()
    }

    /// The underlying engine.
    pub fn engine(&self) -> SharedEngine {
        self.shared.engine.clone()
    }

    /// Roughly evenly spaced keys in a range, excluding its start.
    pub(crate) fn block_starts(&self, range: &KeyRange) -> Vec<Bytes> {
        self.shared.counts.read().fences_in(range)
    }

    /// Executes a Range that has passed [`validate::range`].
    ///
    /// # Errors
    /// [`EtcdError::FutureRev`] or [`EtcdError::Compacted`] if the revision is not readable, or
    /// [`ReadError::Engine`].
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
        self.shared.counters.count_ranges(1);
        self.read_at(request.revision, |current, revision| {
            self.range_at(&*self.shared, request, current, revision)
        })
    }

    /// Like [`Reader::range`], but returns `None` if the read exceeds the budget.
    ///
    /// # Errors
    /// [`EtcdError::FutureRev`] or [`EtcdError::Compacted`] if the revision is not readable, or
    /// [`ReadError::Engine`].
    pub fn try_range(
        &self,
        request: &RangeRequest,
        budget: &ReadBudget<'_>,
    ) -> Result<Option<RangeResponse>, ReadError> {
        let view = BudgetedView {
            shared: &self.shared,
            budget,
        };
        let result = self.read_at(request.revision, |current, revision| {
            none_if_over_budget(self.range_at(&view, request, current, revision))
        });
        if !matches!(result, Ok(None)) {
            self.shared.counters.count_ranges(1);
        }
        result
    }

    /// Executes ranges only to learn what they cost, so the metrics do not count them. Returns how
    /// many keys they cover, or `None` if they exceed the budget. Skips ranges at unreadable
    /// revisions.
    ///
    /// # Errors
    /// [`ReadError::Engine`] if a read fails.
    pub fn try_preview(
        &self,
        requests: &[RangeRequest],
        budget: &ReadBudget<'_>,
    ) -> Result<Option<u64>, ReadError> {
        let view = BudgetedView {
            shared: &self.shared,
            budget,
        };
        let mut keys = 0;
        for request in requests {
            let response = self.read_at(request.revision, |current, revision| {
                none_if_over_budget(self.range_at(&view, request, current, revision))
            });
            let response = match response {
                Ok(Some(response)) => response,
                Ok(None) => return Ok(None),
                Err(ReadError::Etcd(_)) => continue,
                Err(error) => return Err(error),
            };

            let is_page = !request.count_only && !range::visits_all_keys(request);
            keys += if is_page {
                response.kvs.len() as u64
            } else {
                response.count.unsigned_abs()
            };
        }
        Ok(Some(keys))
    }

    /// Starts a RangeStream that has passed [`validate::range_stream`], and pins its revision.
    ///
    /// # Errors
    /// [`EtcdError::FutureRev`] or [`EtcdError::Compacted`] if the revision is not readable.
    pub fn range_stream_start(&self, request: &RangeRequest) -> Result<RangeCursor, ReadError> {
        let current = self.revision();
        let revision = resolve_revision(request.revision, current, self.compact_revision())?;
        Ok(RangeCursor {
            reader: self.clone(),
            request: RangeRequest {
                revision,
                ..request.clone()
            },
            current,
            streamed_keys: 0,
            limit: request.limit.max(0),
        })
    }

    /// Executes a transaction for which [`validate::is_read_only`] is true.
    ///
    /// # Errors
    /// [`EtcdError::FutureRev`] or [`EtcdError::Compacted`] for an unreadable revision, or
    /// [`ReadError::Engine`].
    ///
    /// # Panics
    /// If the transaction writes.
    pub fn read_only_txn(&self, request: &TxnRequest) -> Result<TxnResponse, ReadError> {
        self.read_at(0, |current, _| self.txn_at(&*self.shared, request, current))
    }

    /// Like [`Reader::read_only_txn`], but returns `None` if the read exceeds the budget.
    ///
    /// # Errors
    /// [`EtcdError::FutureRev`] or [`EtcdError::Compacted`] for an unreadable revision, or
    /// [`ReadError::Engine`].
    ///
    /// # Panics
    /// If the transaction writes.
    pub fn try_read_only_txn(
        &self,
        request: &TxnRequest,
        budget: &ReadBudget<'_>,
    ) -> Result<Option<TxnResponse>, ReadError> {
        let view = BudgetedView {
            shared: &self.shared,
            budget,
        };
        self.read_at(0, |current, _| {
            none_if_over_budget(self.txn_at(&view, request, current))
        })
    }

    /// Finds a key of more than `bytes_max` that `request` would create if it ran now, and returns
    /// its length. Returns `None` if the read exceeds the budget, and `Some(None)` if there is no
    /// such key.
    ///
    /// # Errors
    /// [`ReadError::Engine`] if a read fails.
    pub fn try_find_long_new_key(
        &self,
        request: &TxnRequest,
        bytes_max: usize,
        budget: &ReadBudget<'_>,
    ) -> Result<Option<Option<usize>>, ReadError> {
        let view = BudgetedView {
            shared: &self.shared,
            budget,
        };
        self.read_at(0, |current, _| {
            let mut state = StateAt {
                view: &view,
                revision: current,
                reads: 0,
            };
            let length = txn::find_long_new_key(&mut state, request, bytes_max);
            none_if_over_budget(length.map_err(AttemptError::from))
        })
    }

    fn txn_at(
        &self,
        view: &impl View,
        request: &TxnRequest,
        current: i64,
    ) -> Result<TxnResponse, AttemptError> {
        assert!(
            validate::is_read_only(request),
            "a transaction that writes is executed by the apply thread"
        );

        let mut state = StateAt {
            view,
            revision: current,
            reads: 0,
        };
        let mut path = txn::TxnPath::new();
        txn::choose_path(&mut state, request, &mut path)?;
        let succeeded = txn::next_branch(&mut path.iter());
        let ops = branch(request, succeeded);

        let ranges = || {
            ops.iter().filter_map(|op| match &op.request {
                Some(Request::RequestRange(range)) => Some(range),
                _ => None,
            })
        };
        for range in ranges() {
            txn::check_range(range, current, self.compact_revision())?;
        }

        let mut responses = Vec::with_capacity(ops.len());
        for range in ranges() {
            let response = self.range_in_txn(view, range, current)?;
            responses.push(ResponseOp {
                response: Some(Response::ResponseRange(response)),
            });
        }

        self.shared
            .counters
            .count_ranges(state.reads + responses.len() as u64);
        Ok(TxnResponse {
            header: header(current),
            succeeded,
            responses,
        })
    }

    /// Reads the events in revisions `from..=to` whose keys match `key_filter`. Stops after the
    /// revision that reaches `max_bytes`, so it always covers at least one revision. Previous
    /// values have a separate limit of about `max_bytes`.
    ///
    /// # Errors
    /// [`EtcdError::Compacted`] if `from` is below the compact revision (cancel the watcher), or
    /// [`ReadError::Engine`].
    pub fn events(
        &self,
        from: i64,
        to: i64,
        max_bytes: usize,
        key_filter: &dyn Fn(&[u8]) -> bool,
        with_previous: bool,
    ) -> Result<EventScan, ReadError> {
        self.events_until_large(from, to, max_bytes, usize::MAX, key_filter, with_previous)
    }

    /// Like [`Reader::events`], but stops before a revision that has several matching events, if
    /// they or their previous values take more than `revision_bytes_max` of memory.
    ///
    /// # Errors
    /// As for [`Reader::events`].
    pub fn events_until_large(
        &self,
        from: i64,
        to: i64,
        max_bytes: usize,
        revision_bytes_max: usize,
        key_filter: &dyn Fn(&[u8]) -> bool,
        with_previous: bool,
    ) -> Result<EventScan, ReadError> {
        let from = from.max(0);
        let to = to.min(self.revision());

        let check_not_compacted = || {
            if from < self.compact_revision() {
                Err(ReadError::Etcd(EtcdError::Compacted))
            } else {
                Ok(())
            }
        };
        check_not_compacted()?;
        if from > to {
            return Ok(EventScan {
                next: from,
                ..EventScan::default()
            });
        }

        let mut collector = EventCollector::new(max_bytes, revision_bytes_max, from);
        let mut result = Ok(ControlFlow::Continue(()));
        let first = Revision::new(from, 0);
        let last = Revision::new(to, i64::MAX);
        self.shared
            .engine
            .scan_revisions(first, last, &mut |revision, tombstone, record| {
                result = collector.add(revision, tombstone, record, key_filter);
                *result.as_ref().unwrap_or(&ControlFlow::Break(()))
            })?;
        result.map(drop)?;

        let mut scan = collector.finish(to);
        hide_superseded(&mut scan, self.compact_revision());
        self.resolve_previous_up_to(&mut scan, max_bytes, revision_bytes_max, with_previous)?;
        // Check again: a concurrent compaction may have removed records from the scan.
        check_not_compacted()?;
        Ok(scan)
    }

    /// Keeps the events of a committed revision readable, whatever is compacted later.
    ///
    /// # Errors
    /// [`EtcdError::Compacted`] if the revision is below the compact revision, or
    /// [`ReadError::Engine`].
    pub fn pin_revision(&self, revision: i64) -> Result<PinnedRevision, ReadError> {
        let mut pinned = PinnedRevision::new(self.engine(), revision);
        // Check after pinning: garbage is only collected up to the published compact revision.
        let compact_revision = self.compact_revision();
        if revision < compact_revision {
            return Err(EtcdError::Compacted.into());
        }
        if revision == compact_revision {
            pinned.hide_compacted()?;
        }
        Ok(pinned)
    }

    /// The key-value pair at [`StoredEvent::previous`], or `None` if it has been compacted.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn previous_key_value(
        &self,
        previous: Revision,
    ) -> Result<Option<EncodedKeyValue>, EngineError> {
        if previous.is_none() {
            return Ok(None);
        }
        let stored = self.shared.engine.get_revision(previous)?;
        Ok(stored.and_then(|(tombstone, record)| (!tombstone).then_some(record.key_value)))
    }

    /// Like [`Self::previous_key_value`], for several revisions in one multi-get.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn previous_key_values(
        &self,
        previous: &[Revision],
    ) -> Result<Vec<Option<EncodedKeyValue>>, EngineError> {
        let records = self
            .shared
            .engine
            .multi_get_revisions(previous)?
            .into_iter();
        Ok(records
            .map(|stored| {
                stored.and_then(|(tombstone, record)| (!tombstone).then_some(record.key_value))
            })
            .collect())
    }

    /// Sets whether the apply thread preloads previous key-value pairs for watchers. Takes effect
    /// with the next command.
    pub fn set_preload_prev_kv(&self, enabled: bool) {
        self.shared
            .preload_prev_kv
            .store(enabled, Ordering::Relaxed);
    }

    /// Computes HashKV at `revision`, or at the current revision for 0. The result describes the
    /// store as it was when the call began: later writes and compactions do not affect it.
    ///
    /// # Errors
    /// [`EtcdError::FutureRev`] or [`EtcdError::Compacted`] if the revision is not readable, or
    /// [`ReadError::Engine`].
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, ReadError> {
        self.hash_kv_until(revision, &|| false)
    }

    /// Like [`Reader::hash_kv`], but stops once `is_cancelled` returns true.
    ///
    /// # Errors
    /// As for [`Reader::hash_kv`]. Ignore the error that follows a cancellation.
    pub fn hash_kv_until(
        &self,
        revision: i64,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<HashKv, ReadError> {
        self.read_history(|view| {
            let StoreRevisions {
                revision: current,
                compact_revision,
                finished_compact_revision,
            } = self.published_revisions(view)?;
            resolve_revision(revision, current, compact_revision)?;
            // As in etcd's `hashByRev`, only 0 means the current revision. A negative one hashes
            // nothing.
            let hash_revision = if revision == 0 { current } else { revision };

            let hash = hash::hash_at(
                hash::History { view, is_cancelled },
                hash_revision,
                compact_revision,
                finished_compact_revision,
                hash::HashPurpose::HashKv,
            )?;
            Ok(HashKv {
                hash,
                revision: current,
                compact_revision,
                hash_revision,
            })
        })
    }

    /// Calls `read` with a consistent view of the history.
    fn read_history<T>(&self, read: impl FnOnce(&dyn ReadView) -> T) -> T {
        read(&*self.shared.engine.history_view())
    }

    /// The latest revisions that a view contains and that readers can see.
    ///
    /// The apply thread writes a batch before it publishes the batch's revisions, so the view may
    /// be one batch ahead. A hash must not report that batch, or a peer would be asked for a
    /// revision that it need not have yet. The view still has the history for the older compact
    /// revision, because garbage is only collected up to the published one.
    fn published_revisions(&self, view: &dyn ReadView) -> Result<StoreRevisions, EngineError> {
        let stored = StoreRevisions::from_view(view)?;

        // The compact revision is published last. Reading it first keeps it at or below `revision`.
        let compact_revision = stored.compact_revision.min(self.compact_revision());
        let revision = stored.revision.min(self.revision());
        Ok(StoreRevisions {
            revision,
            compact_revision,
            ..stored
        })
    }

    /// The hash that etcd computes while compacting from `previous` (-1 for the first compaction)
    /// to `revision`. Call this before that compaction deletes anything.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn compaction_hash(&self, previous: i64, revision: i64) -> Result<u32, EngineError> {
        let finished_revision = self.finished_compact_revision();
        let purpose = hash::HashPurpose::Compaction;
        self.read_history(|view| {
            let history = hash::History {
                view,
                is_cancelled: &|| false,
            };
            hash::hash_at(history, revision, previous, finished_revision, purpose)
        })
    }

    /// Hashes everything that clients can change. Stable across restarts.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn hash(&self) -> Result<u32, EngineError> {
        self.hash_until(&|| false)
    }

    /// Like [`Reader::hash`], but stops once `is_cancelled` returns true.
    ///
    /// # Errors
    /// As for [`Reader::hash`]. Ignore the error that follows a cancellation.
    pub fn hash_until(&self, is_cancelled: &dyn Fn() -> bool) -> Result<u32, EngineError> {
        let mut result = 0;
        self.shared.engine.with_view(&mut |view| {
            let revision = self.published_revisions(view)?.revision;
            result = hash::hash_all(hash::History { view, is_cancelled }, revision)?;
            Ok(())
        })?;
        Ok(result)
    }

    /// Looks up a lease.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn lease(&self, LeaseId(id): LeaseId) -> Result<Option<LeaseRecord>, EngineError> {
        let key = LeaseRecord::row_key(id);
        let row = self.get_row(Table::Lease, &key)?;
        Ok(row.map(|row| LeaseRecord::decode(&key, &row)).transpose()?)
    }

    /// All leases, in no particular order.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn leases(&self) -> Result<Vec<LeaseRecord>, EngineError> {
        let mut leases = Vec::new();
        lease_rows::for_each_lease(&*self.shared.engine, |lease| leases.push(lease))?;
        Ok(leases)
    }

    /// The keys that are attached to a lease, in order.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, EngineError> {
        Ok(self
            .scan_lease_keys(id, usize::MAX)?
            .expect("the scan has no limit"))
    }

    /// Like [`Reader::lease_keys`], for a thread that must not block. Returns `None` if the lease
    /// has many keys.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. Its variants say how to recover.
    pub fn try_lease_keys(&self, id: LeaseId) -> Result<Option<Vec<Bytes>>, EngineError> {
        self.scan_lease_keys(id, TRY_LEASE_KEYS_BYTES_MAX)
    }

    /// The number of keys that are attached to a lease, or `limit` if there are more.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn count_lease_keys(&self, id: LeaseId, limit: usize) -> Result<usize, EngineError> {
        let mut count = 0;
        self.shared
            .engine
            .scan_rows(Table::LeaseKeys, &id.0.to_be_bytes(), &mut |_, _| {
                if count == limit {
                    return ControlFlow::Break(());
                }
                count += 1;
                ControlFlow::Continue(())
            })?;
        Ok(count)
    }

    /// Returns `None` if the lease's rows exceed `bytes_max`.
    fn scan_lease_keys(
        &self,
        LeaseId(id): LeaseId,
        bytes_max: usize,
    ) -> Result<Option<Vec<Bytes>>, EngineError> {
        let prefix = id.to_be_bytes();
        let mut keys = Vec::new();
        let mut bytes = 0;
        // The keys share buffers, to save an allocation per key.
        let mut buffer = BytesMut::with_capacity(TRY_LEASE_KEYS_BYTES_MAX);
        self.shared
            .engine
            .scan_rows(Table::LeaseKeys, &prefix, &mut |row_key, _| {
                bytes += row_key.len();
                if bytes > bytes_max {
                    return ControlFlow::Break(());
                }
                keys.push(lease_rows::attached_key(row_key).map(|key| {
                    buffer.extend_from_slice(key);
                    buffer.split().freeze()
                }));
                ControlFlow::Continue(())
            })?;
        let keys = keys.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok((bytes <= bytes_max).then_some(keys))
    }

    /// Reads a committed row of an auxiliary table.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn get_row(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.shared.engine.get_row(table, key)
    }

    /// The committed rows of an auxiliary table with this key prefix, in order.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn scan_rows(
        &self,
        table: Table,
        prefix: &[u8],
    ) -> Result<Vec<(Bytes, Bytes)>, EngineError> {
        let mut rows = Vec::new();
        let engine = &self.shared.engine;
        engine.scan_rows(table, prefix, &mut |key, value| {
            rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        })?;
        Ok(rows)
    }

    /// The size of the store. Never zero.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails. See its variants for how to recover.
    pub fn size(&self) -> Result<StoreSize, EngineError> {
        let logical_bytes = self.logical_bytes() + EMPTY_STORE_BYTES;
        let sizes = self.shared.engine.size()?;
        let live_bytes =
            sizes.history_bytes.min(logical_bytes) + sizes.index_bytes.min(logical_bytes);
        let used_bytes = live_bytes.max(logical_bytes);
        let physical_bytes = sizes.physical_bytes.max(used_bytes);
        Ok(StoreSize {
            logical_bytes,
            used_bytes,
            physical_bytes,
        })
    }

    /// The logical size. Much cheaper than [`Reader::size`]: two atomic loads.
    pub fn logical_bytes(&self) -> u64 {
        self.shared.logical_bytes()
    }

    /// Deletes about `batch_revisions` compacted records. Returns false when none are left. Meant
    /// for a background thread that throttles the steps.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The member must stop.
    pub fn collect_garbage_step(&self, batch_revisions: usize) -> Result<bool, EngineError> {
        compaction::collect_step(&self.shared, batch_revisions, i64::MAX)
    }

    /// Like [`collect_garbage_step`](Self::collect_garbage_step), but only for compactions up to
    /// `revision`.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The member must stop.
    pub fn collect_garbage_step_up_to(
        &self,
        revision: i64,
        batch_revisions: usize,
    ) -> Result<bool, EngineError> {
        compaction::collect_step(&self.shared, batch_revisions, revision)
    }

    /// Calls `read` with the current revision and the revision to read at. If the revision being
    /// read is compacted meanwhile, the
    /// read is retried, or fails with `Compacted` if the client requested a specific revision.
    fn read_at<T>(
        &self,
        requested: i64,
        mut read: impl FnMut(i64, i64) -> Result<T, AttemptError>,
    ) -> Result<T, ReadError> {
        for _ in 0..ATTEMPTS_MAX {
            let current = self.revision();
            let revision = resolve_revision(requested, current, self.compact_revision())?;
            let result = read(current, revision);
            if self.compact_revision() > revision {
                match requested {
                    ..=0 => continue,
                    _ => return Err(EtcdError::Compacted.into()),
                }
            }
            return match result {
                Ok(value) => Ok(value),
                Err(AttemptError::Etcd(error)) => Err(error.into()),
                Err(AttemptError::Scan(error)) => Err(error.into_engine_error().into()),
            };
        }
        Err(retries_exhausted().into())
    }

    fn range_at(
        &self,
        view: &impl View,
        request: &RangeRequest,
        current: i64,
        revision: i64,
    ) -> Result<RangeResponse, AttemptError> {
        // Fail at once if the read would certainly exceed a short budget.
        let is_short = view.budget().is_some_and(ReadBudget::is_short);
        if is_short && range::visits_all_keys(request) && self.estimate_keys(request) > SHORT_ROWS {
            return Err(ScanError::OverBudget.into());
        }

        let mut counter = |range: &KeyRange| self.count_at(view, range, revision);
        let result = range::execute(view, request, revision, &mut counter).inspect_err(|_| {
            if !is_short && let Some(budget) = view.budget() {
                let limit = usize::try_from(request.limit)
                    .ok()
                    .filter(|limit| *limit > 0);
                budget.expect_pairs(self.estimate_keys(request).min(limit.unwrap_or(usize::MAX)));
            }
        })?;
        Ok(result.into_response(header(current)))
    }

    /// A lower bound on the keys that the range has now. Reads no rows.
    fn estimate_keys(&self, request: &RangeRequest) -> usize {
        if request.range_end.is_empty() {
            return 0;
        }
        let range = KeyRange::new(request.key.clone(), request.range_end.clone());
        usize::try_from(self.shared.counts.read().sum(&range).full_block_keys).unwrap_or(0)
    }

    /// Executes a range in a read-only transaction, at `current` or the older revision that it
    /// requests.
    fn range_in_txn(
        &self,
        view: &impl View,
        request: &RangeRequest,
        current: i64,
    ) -> Result<RangeResponse, AttemptError> {
        let requested = request.revision;
        if requested <= 0 {
            return self.range_at(view, request, current, current);
        }
        let result = self.range_at(view, request, current, requested);
        if requested < self.compact_revision() {
            Err(AttemptError::Etcd(EtcdError::Compacted))
        } else {
            result
        }
    }

    /// Counts the live keys in a range at `revision`. Uses the stored count for each block of keys,
    /// adjusted for later creations and
    /// deletions, or scans the keys if that is cheaper.
    fn count_at(
        &self,
        view: &impl View,
        range: &KeyRange,
        revision: i64,
    ) -> Result<i64, ScanError> {
        if range.is_single() {
            return count_live(view, range, revision);
        }
        // Read the counts and their revision under one lock.
        let (sum, counts_revision, key_delta) = {
            let counts = self.shared.counts.read();
            let sum = counts.sum(range);
            let changes_max = (sum.full_block_keys as usize).saturating_mul(CHANGES_PER_KEY);
            let key_delta =
                counts
                    .recent_changes
                    .net_change(range, revision, counts.revision, changes_max);
            (sum, counts.revision, key_delta)
        };

        let mut count = match key_delta {
            Some(key_delta) if sum.full_block_keys > 0 => sum.full_block_keys - key_delta,
            _ => return count_live(view, range, revision),
        };
        for partial in &sum.partial {
            count += count_live(view, partial, counts_revision)?;
        }
        Ok(count)
    }

    /// Resolves previous values in groups of whole revisions, and truncates the scan after the
    /// group that reaches `max_bytes`. The sizes of the values are unknown in advance, so the
    /// groups start small and double. A revision with several events is a group of its own.
    fn resolve_previous_up_to(
        &self,
        scan: &mut EventScan,
        max_bytes: usize,
        revision_bytes_max: usize,
        with_pairs: bool,
    ) -> Result<(), EngineError> {
        let mut start = 0;
        let mut bytes = 0;
        let mut group_events = 1;
        while start < scan.batches.len() {
            if start > 0 && bytes >= max_bytes {
                scan.truncate(start, false);
                break;
            }
            let rest = &mut scan.batches[start..];
            let candidates = rest.iter().take(group_events);
            let (revisions, bytes_max) =
                match candidates.take_while(|it| it.events.len() <= 1).count() {
                    0 => (1, revision_bytes_max),
                    revisions => (revisions, usize::MAX),
                };
            let group = &mut rest[..revisions];
            let Some(loaded) = self.resolve_previous(group, bytes_max, with_pairs)? else {
                scan.truncate(start, true);
                break;
            };
            bytes += loaded;
            start += revisions;
            group_events = PREVIOUS_GROUP_EVENTS_MAX.min(2 * group_events);
        }
        Ok(())
    }

    /// Resolves [`StoredEvent::previous`] to what a watcher should see: the key's state one main
    /// revision earlier, if that is still readable. Returns the bytes loaded, or `None` as soon as
    /// they exceed `bytes_max`.
    fn resolve_previous(
        &self,
        batches: &mut [RevisionEvents],
        bytes_max: usize,
        with_pairs: bool,
    ) -> Result<Option<usize>, EngineError> {
        let engine = &self.shared.engine;
        let compact_revision = self.compact_revision();
        let mut to_load: Vec<&mut StoredEvent> = Vec::new();
        for event in batches.iter_mut().flat_map(|batch| &mut batch.events) {
            // etcd reads at `main` - 1. If that revision is compacted, it omits `prev_kv`, even if
            // the record exists.
            if event.revision.main - 1 < compact_revision {
                event.previous = Revision::NONE;
            }
            let changed_twice = event.resolve_previous(|at| engine.get_revision(at))?;
            if !event.previous.is_none() && (with_pairs || changed_twice) {
                to_load.push(event);
            }
        }

        let mut bytes = 0;
        for group in to_load.chunks_mut(PREVIOUS_GROUP_EVENTS_MAX) {
            let revisions: Vec<Revision> = group.iter().map(|event| event.previous).collect();
            for (event, record) in group
                .iter_mut()
                .zip(engine.multi_get_revisions(&revisions)?)
            {
                bytes += record.as_ref().map_or(0, |(_, it)| it.key_value.0.len());
                event.set_previous(record);
            }
            if bytes > bytes_max {
                return Ok(None);
            }
        }
        Ok(Some(bytes))
    }
}

impl EventScan {
    /// Ends the scan before the batch at `index`.
    fn truncate(&mut self, index: usize, is_large: bool) {
        self.next = self.batches[index].revision;
        self.is_next_large = is_large;
        self.batches.truncate(index);
    }
}

impl RangeCursor {
    /// Reads the next chunk of up to `limit_keys` pairs, and at least one if any remain. The caller
    /// tunes the limit to its message size. Returns `None`, and does not advance, if the read
    /// exceeds the budget.
    ///
    /// # Errors
    /// [`EtcdError::Compacted`] if the stream's revision was compacted, or [`ReadError::Engine`].
    /// End the stream.
    pub fn next_chunk(
        &mut self,
        limit_keys: usize,
        budget: &ReadBudget<'_>,
    ) -> Result<Option<RangeChunk>, ReadError> {
        let current = self.current;
        if self.request.count_only {
            let response = self.reader.try_range(&self.request, budget)?;
            return Ok(response.map(|response| RangeChunk {
                done: true,
                count: response.count,
                revision: current,
                ..RangeChunk::default()
            }));
        }
        let limit_left = match self.limit {
            0 => i64::MAX,
            limit => limit - self.streamed_keys,
        };
        let chunk_limit = i64::try_from(limit_keys.max(1)).unwrap_or(i64::MAX);
        self.request.limit = chunk_limit.min(limit_left);
        let view = BudgetedView {
            shared: &self.reader.shared,
            budget,
        };
        let chunk = self.reader.read_at(self.request.revision, |_, revision| {
            none_if_over_budget(self.read_chunk(&view, revision, chunk_limit >= limit_left))
        })?;
        let Some((result, remaining)) = chunk else {
            return Ok(None);
        };

        self.reader.shared.counters.count_ranges(1);
        self.streamed_keys += result.key_values.len() as i64;
        let done = !result.more || self.streamed_keys == self.limit;
        if !done {
            self.request.key = next_key(&result)?.unwrap_or_default();
        }
        Ok(Some(RangeChunk {
            done,
            more: done && result.more,
            count: if done {
                self.streamed_keys + remaining
            } else {
                0
            },
            revision: if done { current } else { 0 },
            kvs: result.key_values,
        }))
    }

    /// Reads the pairs and, if this chunk reaches the limit (`is_last`), counts the keys after
    /// them.
    fn read_chunk(
        &self,
        view: &impl View,
        revision: i64,
        is_last: bool,
    ) -> Result<(range::RangeResult, i64), AttemptError> {
        // Skip counting the whole range: `next_chunk` computes the total as the streamed plus the
        // remaining keys.
        let result = range::execute(view, &self.request, revision, &mut |_| Ok(0))?;
        let mut remaining = 0;
        if is_last
            && result.more
            && let Some(key) = next_key(&result)?
        {
            let rest = KeyRange::new(key, self.request.range_end.clone());
            if !rest.is_empty() {
                self.reader.shared.counters.count_ranges(1);
                remaining = self.reader.count_at(view, &rest, revision)?;
            }
        }
        Ok((result, remaining))
    }
}

/// If the transaction at the compact revision changed a key more than once, hides all but that
/// key's last change. Whether the
/// earlier changes are still stored depends on the garbage collector's progress, which must not be
/// observable.
fn hide_superseded(scan: &mut EventScan, compact_revision: i64) {
    let Some(batch) = scan.batches.first_mut() else {
        return;
    };
    if batch.revision == compact_revision {
        let superseded: HashSet<Revision> = batch.events.iter().map(|e| e.previous).collect();
        batch
            .events
            .retain(|event| !superseded.contains(&event.revision));
    }
}

/// The successor of the result's last key.
fn next_key(result: &range::RangeResult) -> Result<Option<Bytes>, EngineError> {
    let Some(last) = result.key_values.last() else {
        return Ok(None);
    };
    let key = encoding::fields(last)?.key;
    Ok(Some([key, b"\0"].concat().into()))
}

#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    #[error(transparent)]
    Scan(#[from] ScanError),
}

impl From<EngineError> for AttemptError {
    fn from(error: EngineError) -> Self {
        Self::Scan(error.into())
    }
}

/// Maps an `OverBudget` error to `Ok(None)`.
fn none_if_over_budget<T>(result: Result<T, AttemptError>) -> Result<Option<T>, AttemptError> {
    match result {
        Err(AttemptError::Scan(ScanError::OverBudget)) => Ok(None),
        result => result.map(Some),
    }
}

fn resolve_revision(requested: i64, current: i64, compact_revision: i64) -> Result<i64, EtcdError> {
    match requested {
        ..=0 => Ok(current),
        requested if requested > current => Err(EtcdError::FutureRev),
        requested if requested < compact_revision => Err(EtcdError::Compacted),
        requested => Ok(requested),
    }
}

fn retries_exhausted() -> EngineError {
    EngineError::Storage(format!(
        "a read raced with a compaction {ATTEMPTS_MAX} times in a row"
    ))
}

/// Groups records into whole revisions.
struct EventCollector {
    batches: Vec<RevisionEvents>,
    bytes: usize,
    max_bytes: usize,
    /// The revision of the last record.
    current: i64,
    /// The memory of that revision's events.
    revision_bytes: usize,
    revision_bytes_max: usize,
    /// The first revision not covered, once a limit is reached.
    stopped_at: Option<i64>,
    is_next_large: bool,
}

impl EventCollector {
    fn new(max_bytes: usize, revision_bytes_max: usize, from: i64) -> Self {
        Self {
            batches: Vec::new(),
            bytes: 0,
            max_bytes,
            current: from,
            revision_bytes: 0,
            revision_bytes_max,
            stopped_at: None,
            is_next_large: false,
        }
    }

    fn add(
        &mut self,
        revision: Revision,
        tombstone: bool,
        record: RevisionRecord,
        key_filter: &dyn Fn(&[u8]) -> bool,
    ) -> Result<ControlFlow<()>, EngineError> {
        if revision.main != self.current {
            if self.bytes >= self.max_bytes && !self.batches.is_empty() {
                self.stopped_at = Some(revision.main);
                return Ok(ControlFlow::Break(()));
            }
            self.current = revision.main;
            self.revision_bytes = 0;
        }

        let fields = encoding::fields(&record.key_value)?;
        if !key_filter(fields.key) {
            return Ok(ControlFlow::Continue(()));
        }

        self.bytes += record.key_value.0.len();
        let event = StoredEvent::from_record(revision, tombstone, &record, &fields)?;
        self.revision_bytes += event.memory_bytes();

        match self.batches.last_mut() {
            Some(batch) if batch.revision == revision.main => {
                if self.revision_bytes > self.revision_bytes_max {
                    self.batches.pop();
                    self.stopped_at = Some(revision.main);
                    self.is_next_large = true;
                    return Ok(ControlFlow::Break(()));
                }
                batch.events.push(event);
            }
            _ => self.batches.push(RevisionEvents {
                revision: revision.main,
                events: vec![event],
                omitted: None,
                pinned: None,
            }),
        }
        Ok(ControlFlow::Continue(()))
    }

    fn finish(self, to: i64) -> EventScan {
        EventScan {
            batches: self.batches,
            next: self.stopped_at.unwrap_or(to + 1),
            is_next_large: self.is_next_large,
        }
    }
}
