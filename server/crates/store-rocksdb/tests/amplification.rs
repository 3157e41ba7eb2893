//! Read and space amplification: a request's cost is proportional to its result, and a store's size
//! to its contents. These tests count rows and bytes on both engines. They do not measure time.
#![allow(clippy::unwrap_used)]

mod store;

use std::cell::RefCell;
use std::ops::{ControlFlow, Deref};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use metastore_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, request_op,
};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{Command, LeaseRevokeCommand};
use metastore_proto::{LeaseId, Term};
use metastore_revision_model::{KeyRange, LatestRow, Revision, RevisionRecord};
use metastore_store::ReadBudget;
use metastore_store::engine::{
    BoxedView, Direction, Engine, EngineError, EngineSize, LatestVisitor, ReadView,
    RevisionVisitor, Row, RowParts, RowVisitor, Table, ViewVisitor, WriteBatch,
};
use metastore_store::export::scan_history;
use metastore_store::{CommandResponse, MemoryEngine, SharedEngine, verify};
use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};
use rocksdb::perf::{PerfContext, PerfMetric};
use rocksdb::properties::ESTIMATE_TABLE_READERS_MEM;
use store::{Store, list, put};

type Result<T> = std::result::Result<T, EngineError>;

/// Counts the rows that an engine returns, and the bytes of the records among them.
struct CountingEngine {
    inner: SharedEngine,
    rows: AtomicUsize,
    record_bytes: AtomicUsize,
    seeks: AtomicUsize,
    batch_rows_max: AtomicUsize,
    /// How many more writes succeed.
    writes_left: AtomicUsize,
}

#[derive(Debug)]
struct ReadCost {
    rows: usize,
    record_bytes: usize,
    /// How many of the rows needed a seek in the history index.
    seeks: usize,
    /// The most rows and ranges in one write, apart from new records and `latest`.
    batch_rows_max: usize,
}

impl CountingEngine {
    fn count(&self, rows: usize) {
        self.rows.fetch_add(rows, Ordering::Relaxed);
    }

    fn count_record(&self, record: &RevisionRecord) {
        self.count(1);
        self.record_bytes
            .fetch_add(record.key_value.0.len(), Ordering::Relaxed);
    }

    fn measure<T>(&self, action: impl FnOnce() -> T) -> (T, ReadCost) {
        let take_cost = || ReadCost {
            rows: self.rows.swap(0, Ordering::Relaxed),
            record_bytes: self.record_bytes.swap(0, Ordering::Relaxed),
            seeks: self.seeks.swap(0, Ordering::Relaxed),
            batch_rows_max: self.batch_rows_max.swap(0, Ordering::Relaxed),
        };
        take_cost();
        (action(), take_cost())
    }
}

impl Engine for CountingEngine {
    fn get_latest(&self, key: &[u8], parts: RowParts) -> Result<Option<LatestRow>> {
        self.count(1);
        self.inner.get_latest(key, parts)
    }

    fn multi_get_latest(&self, keys: &[Bytes], parts: RowParts) -> Result<Vec<Option<LatestRow>>> {
        keys.iter().map(|key| self.get_latest(key, parts)).collect()
    }

    fn scan_latest(
        &self,
        range: &KeyRange,
        direction: Direction,
        parts: RowParts,
        visit: &mut LatestVisitor<'_>,
    ) -> Result<()> {
        self.inner
            .scan_latest(range, direction, parts, &mut |key, row| {
                self.count(1);
                visit(key, row)
            })
    }

    fn get_revision(&self, revision: Revision) -> Result<Option<(bool, RevisionRecord)>> {
        Ok(self
            .inner
            .get_revision(revision)?
            .inspect(|(_, record)| self.count_record(record)))
    }

    fn scan_revisions(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<()> {
        self.inner
            .scan_revisions(from, to, &mut |revision, tombstone, record| {
                self.count_record(&record);
                visit(revision, tombstone, record)
            })
    }

    fn scan_revisions_backward(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<()> {
        self.inner
            .scan_revisions_backward(from, to, &mut |revision, tombstone, record| {
                self.count_record(&record);
                visit(revision, tombstone, record)
            })
    }

    fn get_row(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.count(1);
        self.inner.get_row(table, key)
    }

    fn scan_range(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
        direction: Direction,
        visit: &mut RowVisitor<'_>,
    ) -> Result<()> {
        self.inner
            .scan_range(table, lower, upper, direction, &mut |key, value| {
                self.count(1);
                visit(key, value)
            })
    }

    fn seek_rows(&self, table: Table, keys: &[Bytes]) -> Result<Vec<Option<Row>>> {
        self.count(keys.len());
        self.seeks.fetch_add(keys.len(), Ordering::Relaxed);
        self.inner.seek_rows(table, keys)
    }

    fn history_view(&self) -> BoxedView<'_> {
        Box::new(CountingView {
            engine: self,
            inner: self.inner.history_view(),
        })
    }

    fn with_view(&self, read: &mut ViewVisitor<'_>) -> Result<()> {
        self.inner.with_view(&mut |inner| {
            read(&CountingView {
                engine: self,
                inner,
            })
        })
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        if self.writes_left.fetch_sub(1, Ordering::Relaxed) == 0 {
            return Err(EngineError::Storage("an injected failure".into()));
        }
        let rows = batch.rows.len() + batch.delete_ranges.len() + batch.delete_revisions.len();
        self.batch_rows_max.fetch_max(rows, Ordering::Relaxed);
        self.inner.write(batch)
    }

    fn flush(&self) -> Result<()> {
        self.inner.flush()
    }

    fn checkpoint(&self, into: &Path, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.inner.checkpoint(into, table, key)
    }

    fn compact_files(&self) -> Result<()> {
        self.inner.compact_files()
    }

    fn size(&self) -> Result<EngineSize> {
        self.inner.size()
    }

    fn is_persistent(&self) -> bool {
        self.inner.is_persistent()
    }
}

/// Counts the records that a view of a [`CountingEngine`] returns.
struct CountingView<'a, V> {
    engine: &'a CountingEngine,
    inner: V,
}

impl<V: Deref<Target: ReadView>> ReadView for CountingView<'_, V> {
    fn scan_revisions_in(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut RevisionVisitor<'_>,
    ) -> Result<()> {
        self.inner
            .scan_revisions_in(from, to, &mut |revision, tombstone, record| {
                self.engine.count_record(&record);
                visit(revision, tombstone, record)
            })
    }

    fn scan_rows(&self, table: Table, prefix: &[u8], visit: &mut RowVisitor<'_>) -> Result<()> {
        self.inner.scan_rows(table, prefix, visit)
    }
}

fn rocksdb(directory: &Path) -> SharedEngine {
    Arc::new(RocksDbEngine::open(directory, &RocksDbOptions::default()).unwrap())
}

fn on_both_engines(test: impl Fn(&CountingEngine, Store)) {
    on_engine(Arc::new(MemoryEngine::new()), &test);
    on_rocksdb(test);
}

fn on_rocksdb(test: impl Fn(&CountingEngine, Store)) {
    let directory = tempfile::tempdir().unwrap();
    on_engine(rocksdb(directory.path()), test);
}

fn on_engine(inner: SharedEngine, test: impl Fn(&CountingEngine, Store)) {
    println!("on RocksDB: {}", inner.is_persistent());
    let engine = Arc::new(CountingEngine {
        inner,
        rows: 0.into(),
        record_bytes: 0.into(),
        seeks: 0.into(),
        batch_rows_max: 0.into(),
        writes_left: usize::MAX.into(),
    });
    test(&engine, Store::open(engine.clone()));
}

/// How much one of RocksDB's thread-local perf counters grows during `action`.
fn counter_delta(metric: PerfMetric, action: impl FnOnce()) -> u64 {
    let before = PerfContext::default().metric(metric);
    action();
    PerfContext::default().metric(metric) - before
}

fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn incompressible_bytes(length: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    std::iter::repeat_with(next)
        .flatten()
        .take(length)
        .collect()
}

fn sst_files(directory: &Path) -> Vec<(std::ffi::OsString, u64)> {
    let entries = std::fs::read_dir(directory).unwrap().flatten();
    let tables = entries.filter(|entry| {
        entry
            .path()
            .extension()
            .is_some_and(|extension| extension == "sst")
    });
    let mut files: Vec<_> = tables
        .filter_map(|entry| Some((entry.file_name(), entry.metadata().ok()?.len())))
        .collect();
    files.sort();
    files
}

fn file_bytes(directory: &Path) -> u64 {
    sst_files(directory).iter().map(|(_, bytes)| bytes).sum()
}

#[test]
fn compaction_resumed_from_a_checkpoint_removes_deleted_keys() {
    on_both_engines(|engine, mut store| {
        store.put_all("key", 0..1000, b"value");
        store.put_all("key", 0..500, b"value");
        store.delete_prefix("key");
        store.put_all("live", 0..1, b"value");

        let revision = store.reader.revision();
        store.apply([Request::Compaction(CompactionRequest {
            revision,
            physical: false,
        })]);
        for _ in 0..3 {
            assert!(store.reader.collect_garbage_step(300).unwrap());
        }

        let directory = tempfile::tempdir().unwrap();
        let copy = directory.path().join("copy");
        engine.checkpoint(&copy, Table::Meta, b"").unwrap();
        let copy: SharedEngine = if engine.is_persistent() {
            rocksdb(&copy)
        } else {
            Arc::new(MemoryEngine::open_checkpoint(&copy).unwrap())
        };

        // Garbage collection must finish without any further client writes.
        let reader = Store::open(copy.clone()).reader;
        while reader.collect_garbage_step(300).unwrap() {}

        let mut rows = 0;
        let mut count = |_: &[u8], _| {
            rows += 1;
            ControlFlow::Continue(())
        };
        copy.scan_latest(
            &KeyRange::all(),
            Direction::Forward,
            RowParts::All,
            &mut count,
        )
        .unwrap();
        assert_eq!(rows, 1);
        for table in [Table::Versions, Table::DeletedKeys] {
            assert_eq!(reader.scan_rows(table, b"").unwrap(), []);
        }

        copy.compact_files().unwrap();
        let size = copy.size().unwrap();
        assert!(size.physical_bytes < 20_000, "{size:?}");
    });
}

#[test]
fn reads_do_not_visit_deleted_keys_even_before_a_compaction() {
    on_both_engines(|engine, mut store| {
        store.put_all("lock/", 0..1000, b"");
        store.delete_prefix("lock/");
        store.put_all("lock/", 1000..1002, b"");
        let first_page = RangeRequest {
            limit: 1,
            ..list("lock/")
        };
        let (response, cost) = engine.measure(|| store.reader.range(&first_page).unwrap());
        assert_eq!((response.kvs.len(), response.count), (1, 2));
        assert!(cost.rows < 10, "{cost:?}");

        let oldest_key = RangeRequest {
            sort_target: SortTarget::Create.into(),
            sort_order: SortOrder::Ascend.into(),
            ..first_page
        };
        let RangeRequest { key, range_end, .. } = list("lock/");
        let success = [
            request_op::Request::RequestRange(oldest_key),
            request_op::Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                range_end,
                prev_kv: false,
            }),
        ];
        let success = success
            .map(|request| RequestOp {
                request: Some(request),
            })
            .into();
        let txn = Request::Txn(TxnRequest {
            success,
            ..TxnRequest::default()
        });
        let (_, cost) = engine.measure(|| store.apply([txn]));
        assert!(cost.rows < 10, "{cost:?}");
    });
}

#[test]
fn the_cost_of_a_historical_read_does_not_grow_with_later_versions() {
    const KEYS: usize = 100;
    on_both_engines(|engine, mut store| {
        store.put_all("key", 0..KEYS, &[0; 500]);
        let historical = RangeRequest {
            revision: store.reader.revision(),
            ..list("key")
        };
        let expected = store.reader.range(&historical).unwrap().kvs;
        for _ in 0..30 {
            store.put_all("key", 0..KEYS, &[1; 500]);
        }

        for are_deleted in [false, true] {
            if are_deleted {
                store.delete_prefix("key");
            }
            let read = |request| engine.measure(|| store.reader.range(&request).unwrap());
            let (response, cost) = read(historical.clone());
            assert_eq!(response.kvs, expected);
            assert!(
                cost.rows <= 3 * KEYS && cost.record_bytes < KEYS * 600,
                "{cost:?}"
            );

            let (_, cost) = read(RangeRequest {
                keys_only: true,
                ..historical.clone()
            });
            assert!(cost.rows <= 2 * KEYS && cost.record_bytes == 0, "{cost:?}");

            let (response, cost) = read(RangeRequest {
                limit: 1,
                ..historical.clone()
            });
            assert_eq!(
                (&response.kvs[..], response.count),
                (&expected[..1], KEYS as i64)
            );
            assert!(cost.rows < KEYS + 10 && cost.record_bytes < 600, "{cost:?}");

            let key = put("key", 7, b"").key;
            let (response, cost) = read(RangeRequest {
                key,
                range_end: Bytes::new(),
                ..historical.clone()
            });
            assert_eq!(response.kvs, expected[7..8]);
            assert!(cost.rows <= 4, "{cost:?}");
        }
    });
}

#[test]
fn a_key_that_was_overwritten_once_needs_no_seek() {
    on_both_engines(|engine, mut store| {
        store.put_all("key", 0..100, b"old");
        let historical = RangeRequest {
            revision: store.reader.revision(),
            keys_only: true,
            ..list("key")
        };
        let expected = store.reader.range(&historical).unwrap().kvs;
        store.put_all("key", 0..100, b"new");
        let (response, cost) = engine.measure(|| store.reader.range(&historical).unwrap());
        assert_eq!((response.kvs, cost.rows), (expected, 100));
    });
}

#[test]
fn a_list_of_often_rewritten_keys_reads_each_old_record_once_and_seeks_only_for_stragglers() {
    const KEYS: usize = 2000;
    on_rocksdb(|engine, mut store| {
        store.put_all("key", 0..1, b"old");
        store.put_all("other", 0..KEYS, b"");
        store.put_all("key", 1..KEYS, b"old");
        let historical = RangeRequest {
            revision: store.reader.revision(),
            ..list("key")
        };
        let expected = store.reader.range(&historical).unwrap().kvs;
        for _ in 0..2 {
            store.put_all("key", 0..KEYS, b"new");
        }

        let (response, cost) = engine.measure(|| store.reader.range(&historical).unwrap());
        assert_eq!(response.kvs, expected);
        assert!(cost.seeks == 1 && cost.rows < 2 * KEYS + 20, "{cost:?}");

        // One more key than the limit shows whether there are more.
        for (limit, seeks) in [(126, 127), (127, 0)] {
            let page = RangeRequest {
                key: put("key", KEYS - 128, b"").key,
                limit,
                ..historical.clone()
            };
            let (_, cost) = engine.measure(|| store.reader.range(&page).unwrap());
            assert!(cost.seeks == seeks && cost.rows < 520, "{cost:?}");
        }
    });
}

#[test]
fn a_list_at_an_old_revision_reads_little_of_the_history_of_other_keys() {
    const KEYS: usize = 200;
    on_rocksdb(|engine, mut store| {
        for (records, value_bytes) in [(1000, 0), (10, 64 << 10)] {
            store.put_all("key", 0..KEYS, b"old");
            store.put_all("other", 0..records, &vec![0; value_bytes]);
            let historical = RangeRequest {
                revision: store.reader.revision(),
                keys_only: true,
                ..list("key")
            };
            for _ in 0..2 {
                store.put_all("key", 0..KEYS, b"new");
            }

            let (_, cost) = engine.measure(|| store.reader.range(&historical).unwrap());
            assert!(cost.rows <= 2 * KEYS + KEYS / 2, "{cost:?}");
            assert!(cost.record_bytes < 65 << 10, "{cost:?}");
        }
    });
}

#[test]
fn the_count_at_an_old_revision_reads_neither_the_range_nor_the_history() {
    const KEYS: usize = 3000;
    on_both_engines(|engine, mut store| {
        store.put_all("key", 0..KEYS, b"");
        let historical = RangeRequest {
            revision: store.reader.revision(),
            count_only: true,
            ..list("key")
        };
        store.put_all("other", 0..10, &[0; 64 << 10]);
        store.delete_prefix("key000001");
        for key_numbers in [KEYS..KEYS + 7, 1000..KEYS] {
            store.put_all("key", key_numbers, b"");
            let (response, cost) = engine.measure(|| store.reader.range(&historical).unwrap());
            assert_eq!(response.count, KEYS as i64);
            assert!(cost.rows < 512 && cost.record_bytes == 0, "{cost:?}");
        }
    });
}

#[test]
fn filtered_and_sorted_ranges_load_only_returned_values() {
    on_both_engines(|engine, mut store| {
        store.put_all("pod", 0..200, &[0; 4096]);
        let no_matches = RangeRequest {
            min_mod_revision: 1000,
            ..list("pod")
        };
        let newest = RangeRequest {
            limit: 10,
            sort_target: SortTarget::Mod.into(),
            sort_order: SortOrder::Descend.into(),
            ..list("pod")
        };
        for (request, expected_kvs) in [(no_matches, 0), (newest, 10)] {
            let (response, cost) = engine.measure(|| store.reader.range(&request).unwrap());
            assert_eq!((response.kvs.len(), response.count), (expected_kvs, 200));
            assert!(response.kvs.iter().all(|pair| pair.0.len() > 4096));
            assert!(cost.record_bytes <= expected_kvs * 4200, "{cost:?}");
        }
    });
}

#[test]
fn a_compaction_reads_recently_superseded_records_once() {
    on_both_engines(|engine, mut store| {
        for _ in 0..10 {
            store.put_all("key", 0..100, b"value");
        }
        let (_, cost) = engine.measure(|| store.compact_at(store.reader.revision()));
        assert!((1000..1100).contains(&cost.rows), "{cost:?}");
    });
}

#[test]
fn a_compaction_step_makes_small_writes_and_resumes_after_any_of_them() {
    // The step deletes 150 index rows and 200 records, and then stores that it has finished.
    const WRITES: usize = 3 + 4 + 1;
    for writes in 0..=WRITES {
        on_both_engines(|engine, mut store| {
            for _ in 0..2 {
                store.put_all("key", 0..100, b"value");
            }
            store.apply((0..50).map(|number| {
                Request::DeleteRange(DeleteRangeRequest {
                    key: put("key", 2 * number, b"").key,
                    ..DeleteRangeRequest::default()
                })
            }));
            store.put_all("later", 0..1, b"value");
            store.apply([Request::Compaction(CompactionRequest {
                revision: store.reader.revision(),
                physical: false,
            })]);
            let hash = store.reader.hash_kv(0).unwrap();

            engine.writes_left.store(writes, Ordering::Relaxed);
            let (result, cost) = engine.measure(|| store.reader.collect_garbage_step(1000));
            engine.writes_left.store(usize::MAX, Ordering::Relaxed);
            assert_eq!(result.ok(), (writes == WRITES).then_some(false));
            assert!(cost.batch_rows_max <= 65, "{cost:?}");
            verify(engine, &mut |_| Ok(())).unwrap();

            let reader = Store::open(store.reader.engine()).reader;
            assert_eq!(reader.hash_kv(0).unwrap(), hash);
            while reader.collect_garbage_step(1000).unwrap() {}
            for table in [Table::Versions, Table::DeletedKeys] {
                assert_eq!(reader.scan_rows(table, b"").unwrap(), []);
            }
            let (_, remaining) = engine.measure(|| reader.hash().unwrap());
            assert_eq!(remaining.rows, 51);
            assert_eq!(
                reader.logical_bytes(),
                remaining.record_bytes as u64 + 51 * 64
            );
        });
    }
}

#[test]
fn closing_a_view_rewrites_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let engine = rocksdb(directory.path());
    let mut store = Store::open(engine.clone());
    store.put_all("key", 0..10, b"flushed");
    engine.flush().unwrap();
    store.put_all("later", 0..10, b"not flushed");

    let sst_files = || {
        let entries = std::fs::read_dir(directory.path()).unwrap();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "sst"));
        paths.sort();
        paths
    };
    let before = sst_files();

    // A compaction would begin at once, in the background.
    engine.with_view(&mut |_| Ok(())).unwrap();
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(sst_files(), before);
}

#[test]
fn hash_kv_scans_the_history_once() {
    on_both_engines(|engine, mut store| {
        store.put_all("key", 0..100, b"value");
        let (_, cost) = engine.measure(|| store.reader.hash_kv(0).unwrap());
        assert_eq!(cost.rows, 100);

        store.compact_at(store.reader.revision());
        store.put_all("key", 0..100, b"value");
        let (_, cost) = engine.measure(|| store.reader.hash_kv(0).unwrap());
        // Only the record at the compact revision is read twice.
        assert_eq!(cost.rows, 201);
    });
}

#[test]
fn hash_kv_is_not_affected_by_compactions_while_it_reads() {
    on_both_engines(|_, mut store| {
        store.put_all("key", 0..60, b"first");
        store.put_all("key", 0..20, b"second");
        // This compaction's garbage has not been collected when the hash begins.
        store.apply([Request::Compaction(CompactionRequest {
            revision: store.reader.revision() - 10,
            physical: false,
        })]);
        store.put_all("key", 30..40, b"third");

        let reader = store.reader.clone();
        let expected = reader.hash_kv(0).unwrap();

        // When the hash has read its first record, all records are replaced and deleted.
        let store = RefCell::new(Some(store));
        let replace_history = || {
            if let Some(mut store) = store.take() {
                store.put_all("key", 0..60, b"later");
                store.compact_at(reader.revision());
            }
            false
        };
        assert_eq!(reader.hash_kv_until(0, &replace_history).unwrap(), expected);
        assert!(reader.compact_revision() > expected.revision);
    });
}

#[test]
fn a_large_delete_does_not_load_all_values_for_watchers() {
    on_both_engines(|engine, mut store| {
        store.put_all("pod", 0..100, &[0; 64 << 10]);
        store.reader.set_preload_prev_kv(true);
        let (committed, cost) = engine.measure(|| store.delete_prefix("pod"));
        assert!(cost.record_bytes < 1200 << 10, "{cost:?}");
        let events = &committed.events[0].events;
        assert!(events[0].previous_key_value.is_some());
        assert!(
            store
                .reader
                .previous_key_value(events[99].previous)
                .unwrap()
                .is_some()
        );
    });
}

#[test]
fn a_batch_preloads_a_bounded_amount_of_previous_values() {
    on_both_engines(|engine, mut store| {
        store.put_all("pod", 0..200, &[0; 64 << 10]);
        store.reader.set_preload_prev_kv(true);
        let ((), cost) = engine.measure(|| store.put_all("pod", 0..200, b""));
        assert!((8 << 20..9 << 20).contains(&cost.record_bytes), "{cost:?}");
        let next_batch = store.delete_prefix("pod");
        assert!(
            next_batch.events[0]
                .events
                .iter()
                .all(|event| event.previous_key_value.is_some())
        );
    });
}

#[test]
fn an_event_scan_loads_a_bounded_amount_of_previous_values() {
    on_both_engines(|engine, mut store| {
        store.put_all("pod", 0..100, &[0; 64 << 10]);
        let mut next = store.reader.revision() + 1;
        store.put_all("pod", 0..100, b"");
        let mut prev_kv_count = 0;
        while next <= store.reader.revision() {
            let read = || {
                store
                    .reader
                    .events(next, i64::MAX, 256 << 10, &|_| true, true)
                    .unwrap()
            };
            let (scan, cost) = engine.measure(read);
            assert!(cost.record_bytes < 512 << 10, "{cost:?}");
            let events = scan.batches.iter().flat_map(|batch| &batch.events);
            prev_kv_count += events
                .filter(|event| event.previous_key_value.is_some())
                .count();
            next = scan.next;
        }
        assert_eq!(prev_kv_count, 100);
    });
}

#[test]
fn a_large_delete_is_spilled_and_stays_atomic_for_reads_exports_and_checkpoints() {
    const KEYS: usize = 1500;
    let directory = tempfile::tempdir().unwrap();
    let engine = rocksdb(&directory.path().join("store"));
    let mut store = Store::open(engine.clone());
    let prefix = "k".repeat(4000);
    store.put_all(&prefix, 0..KEYS, b"value");
    let state = |store: &Store| {
        let mut exported_records = 0;
        let mut count = |_, _, _| {
            exported_records += 1;
            ControlFlow::Continue(())
        };
        let reader = &store.reader;
        reader
            .engine()
            .with_view(&mut |view| scan_history(view, &mut count))
            .unwrap();
        let keys = reader.range(&list(&prefix)).unwrap();
        (
            keys,
            exported_records,
            reader.key_count().unwrap(),
            reader.hash().unwrap(),
            reader.logical_bytes(),
        )
    };
    let deleted_rows = |store: &Store| {
        store
            .reader
            .scan_rows(Table::DeletedKeys, b"")
            .unwrap()
            .len()
    };
    let before = state(&store);
    let RangeRequest { key, range_end, .. } = list(&prefix);
    store.execute(Request::DeleteRange(DeleteRangeRequest {
        key,
        range_end,
        prev_kv: false,
    }));
    assert!(
        deleted_rows(&store) > KEYS / 2,
        "most deletions are spilled"
    );
    assert!(state(&store) == before);

    // A checkpoint taken before the commit simulates a crash.
    engine
        .checkpoint(&directory.path().join("copy"), Table::Meta, b"")
        .unwrap();
    let mut copy = Store::open(rocksdb(&directory.path().join("copy")));
    assert_eq!(deleted_rows(&copy), 0);
    assert!(state(&copy) == before);

    assert!(store.apply([]).events[0].events.len() < KEYS / 2);
    copy.delete_prefix(&prefix);
    assert_eq!(
        (deleted_rows(&store), store.reader.key_count().unwrap()),
        (KEYS, 0)
    );
    assert_eq!(state(&copy), state(&store));
    assert_eq!(state(&Store::open(engine)), state(&store));
}

#[test]
fn spilled_deletions_are_counted_without_being_read_again_unless_the_counts_are_wrong() {
    const KEYS: usize = 1000;
    on_rocksdb(|engine, mut store| {
        let prefix = "k".repeat(4000);
        store.put_all("other", 0..10, b"");
        store.put_all(&prefix, 0..KEYS, b"");
        let (committed, cost) = engine.measure(|| store.delete_prefix(&prefix));
        assert!(committed.events[0].omitted.is_some() && !committed.counts_rebuilt);
        assert_eq!(
            (cost.record_bytes, store.reader.key_count().unwrap()),
            (0, 10)
        );

        // Make the count of the last block too small. Its keys are spilled.
        store.put_all(&prefix, 0..KEYS, b"");
        store.apply([]);
        let mut blocks = store.reader.scan_rows(Table::KeyCounts, b"").unwrap();
        let (fence, _) = blocks.pop().unwrap();
        let wrong_count = WriteBatch {
            rows: vec![(Table::KeyCounts, fence, Some(vec![0; 8].into()))],
            ..WriteBatch::default()
        };
        engine.write(wrong_count).unwrap();

        let mut store = Store::open(store.reader.engine());
        assert!(store.delete_prefix(&prefix).counts_rebuilt);
        assert_eq!(verify(engine, &mut |_| Ok(())).unwrap().keys, 10);
    });
}

#[test]
fn a_large_deletion_of_leased_keys_writes_bounded_batches() {
    const KEYS: usize = 3000;
    on_rocksdb(|engine, mut store| {
        // About 500 deletions of such keys fit in memory, and 130 in a chunk.
        let prefix = "k".repeat(4000);
        let RangeRequest { key, range_end, .. } = list(&prefix);
        let delete = Request::DeleteRange(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        });
        let revoke = Request::LeaseRevoke(LeaseRevokeCommand {
            id: 1,
            expired_in_term: 0,
        });
        store.apply([1, 2, 3].map(|id| Request::LeaseGrant(LeaseGrantRequest { id, ttl: 100 })));

        for (request, leases) in [(delete, 3), (revoke, 1)] {
            store.apply((0..KEYS).map(|number| {
                Request::Put(PutRequest {
                    lease: 1 + number as i64 % leases,
                    ..put(&prefix, number, b"")
                })
            }));
            let (_, cost) = engine.measure(|| store.apply([request]));
            assert!(cost.batch_rows_max < 1200, "{cost:?}");
            assert_eq!(store.reader.key_count().unwrap(), 0);
            assert!(
                store
                    .reader
                    .scan_rows(Table::LeaseKeys, b"")
                    .unwrap()
                    .is_empty()
            );
        }
    });
}

#[test]
fn a_lease_that_is_revoked_after_spilled_deletions_loses_exactly_its_remaining_keys() {
    const KEYS: usize = 1000;
    on_rocksdb(|engine, mut store| {
        let prefix = "k".repeat(4000);
        let key = |number| put(&prefix, number, b"").key;
        let attach = |number| {
            Request::Put(PutRequest {
                lease: 1,
                ..put(&prefix, number, b"")
            })
        };
        let delete = |from, to| {
            Request::DeleteRange(DeleteRangeRequest {
                key: key(from),
                range_end: key(to),
                prev_kv: false,
            })
        };
        store.apply([Request::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 100 })]);
        store.apply((0..2 * KEYS).map(attach));

        // The first deletion fills the overlay, and the third covers the second.
        for request in [
            delete(0, 600),
            delete(700, 710),
            delete(650, KEYS),
            attach(705),
        ] {
            store.execute(request);
        }
        let remaining: Vec<_> = (600..650)
            .chain([705])
            .chain(KEYS..2 * KEYS)
            .map(key)
            .collect();
        assert!(store.applier.lease_keys(LeaseId(1)).unwrap() == remaining);
        verify(engine, &mut |_| Ok(())).unwrap();

        let revoke = Command {
            request: Some(Request::LeaseRevoke(LeaseRevokeCommand {
                id: 1,
                expired_in_term: 0,
            })),
            ..Command::default()
        };
        let response = store.applier.execute(&revoke, Term(1)).unwrap();
        let Ok(CommandResponse::LeaseRevoke(_, revoked)) = response else {
            panic!("{response:?}");
        };
        assert_eq!(revoked.count, remaining.len());
        assert!(revoked.first == remaining[..100] && revoked.last == key(2 * KEYS - 1));

        let grant = Request::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 100 });
        store.apply([grant, attach(1500)]);
        assert!(store.reader.lease_keys(LeaseId(1)).unwrap() == [key(1500)]);
        assert_eq!(verify(engine, &mut |_| Ok(())).unwrap().attached_keys, 1);
    });
}

#[test]
fn a_long_read_stops_promptly_and_estimates_its_size() {
    on_both_engines(|engine, mut store| {
        store.put_all("small", 0..20_000, &[0; 100]);
        store.put_all("large", 0..200, &[0; 64 << 10]);

        for prefix in ["small", "large"] {
            let whole = ReadBudget::long(&|_| true);
            assert!(
                store
                    .reader
                    .try_range(&list(prefix), &whole)
                    .unwrap()
                    .is_some()
            );

            let limited = ReadBudget::long(&|bytes| bytes < 100_000);
            let (response, cost) =
                engine.measure(|| store.reader.try_range(&list(prefix), &limited));
            assert!(response.unwrap().is_none());
            assert!(cost.rows < 2100 && cost.record_bytes < 2 << 20, "{cost:?}");
            let percent = 100 * limited.expected_bytes() / whole.retained_bytes();
            assert!((80..120).contains(&percent), "{prefix}: {percent} %");
        }

        let (hash, cost) = engine.measure(|| store.reader.hash_kv_until(0, &|| true));
        assert!(hash.is_err() && cost.rows < 10, "{cost:?}");
    });
}

#[test]
fn try_range_aborts_when_over_budget() {
    on_both_engines(|engine, mut store| {
        store.put_all("key", 0..6000, b"");
        store.put_all("large", 0..100, &[0; 128 << 10]);
        let revision = store.reader.revision();
        store.put_all("key", 0..2000, b"");
        store.put_all("large", 0..100, b"");

        let read = |request| {
            engine.measure(|| {
                store
                    .reader
                    .try_range(&request, &ReadBudget::short())
                    .unwrap()
            })
        };

        assert!(
            read(RangeRequest {
                limit: 1000,
                ..list("key")
            })
            .0
            .is_some()
        );

        for request in [
            RangeRequest {
                limit: 1000,
                revision,
                ..list("key")
            },
            RangeRequest {
                limit: 100,
                revision,
                ..list("large")
            },
        ] {
            let (response, cost) = read(request);
            assert!(response.is_none(), "{cost:?}");
            assert!(cost.rows < 4200 && cost.record_bytes < 3 << 20, "{cost:?}");
        }

        let get = RangeRequest {
            key: put("large", 0, b"").key,
            revision,
            ..RangeRequest::default()
        };
        let get = RequestOp {
            request: Some(request_op::Request::RequestRange(get)),
        };
        let txn = TxnRequest {
            success: vec![get; 50],
            ..TxnRequest::default()
        };
        assert!(
            store
                .reader
                .try_read_only_txn(&txn, &ReadBudget::short())
                .unwrap()
                .is_none()
        );
    });
}

#[test]
fn try_lease_keys_aborts_for_a_lease_with_many_keys() {
    on_both_engines(|engine, mut store| {
        for (lease, numbers) in [(1, 0..3), (2, 3..3000)] {
            store.apply([Request::LeaseGrant(LeaseGrantRequest {
                id: lease,
                ttl: 100,
            })]);
            store.apply(numbers.map(|n| {
                Request::Put(PutRequest {
                    lease,
                    ..put("key", n, b"")
                })
            }));
        }
        let read = |id| engine.measure(|| store.reader.try_lease_keys(LeaseId(id)).unwrap());
        assert_eq!(
            read(1).0,
            Some(store.reader.lease_keys(LeaseId(1)).unwrap())
        );
        let (keys, cost) = read(2);
        assert!(keys.is_none() && cost.rows < 1000, "{cost:?}");
    });
}

#[test]
fn a_historical_read_does_not_visit_deletions_before_its_revision() {
    on_both_engines(|engine, mut store| {
        store.put_all("lock/", 0..1002, b"");
        store.delete_prefix("lock/00000");
        store.put_all("other", 0..1, b"");
        let request = RangeRequest {
            revision: store.reader.revision(),
            ..list("lock/")
        };
        let expected = store.reader.range(&request).unwrap().kvs;
        assert_eq!(expected.len(), 2);
        for deleted_prefix in ["other", "lock/00001001", "lock/00001000"] {
            store.delete_prefix(deleted_prefix);
            let (response, cost) = engine.measure(|| store.reader.range(&request).unwrap());
            assert_eq!(response.kvs, expected);
            assert!(cost.rows < 10, "{deleted_prefix}: {cost:?}");
        }
    });
}

#[test]
fn tombstones_that_slow_scans_are_compacted_without_client_writes() {
    const KEYS: usize = 5000;
    let directory = tempfile::tempdir().unwrap();
    let mut store = Store::open(rocksdb(directory.path()));
    store.apply([Request::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 100 })]);
    store.apply((0..KEYS).map(|n| {
        Request::Put(PutRequest {
            lease: 1,
            ..put("lock/", n, b"")
        })
    }));
    store.delete_prefix("lock/");

    let reader = store.reader;
    let first_page = RangeRequest {
        limit: 1,
        ..list("lock/")
    };
    let scans: [&dyn Fn(); 2] = [
        &|| assert_eq!(reader.range(&first_page).unwrap().count, 0),
        &|| assert!(reader.lease_keys(LeaseId(1)).unwrap().is_empty()),
    ];

    assert_eq!(
        reader.try_range(&first_page, &ReadBudget::short()).unwrap(),
        None,
        "tombstones count against the budget"
    );
    for scan in scans {
        let skipped = || counter_delta(PerfMetric::InternalDeleteSkippedCount, scan);
        assert_eq!(skipped(), KEYS as u64);
        eventually("the scan skips nothing", || skipped() == 0);
    }
}

#[test]
fn small_values_are_read_without_their_large_neighbours() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = Store::open(rocksdb(directory.path()));
    let large = incompressible_bytes(256 << 10);
    for number in 0..20 {
        store.put_all("small", number..number + 1, &large[..2048]);
        store.put_all("large", number..number + 1, &large);
    }
    store.reader.engine().flush().unwrap();
    let read = || assert_eq!(store.reader.range(&list("small")).unwrap().kvs.len(), 20);
    // A scan of the history must not fill the cache.
    store.reader.hash_kv(0).unwrap();
    let bytes = counter_delta(PerfMetric::BlockReadByte, read);
    assert!((20 * 2048..20 * 4096).contains(&bytes), "{bytes}");
    assert_eq!(
        counter_delta(PerfMetric::BlockReadByte, read),
        0,
        "the blocks are cached"
    );
}

#[test]
fn the_space_of_compacted_large_values_is_reclaimed_automatically() {
    const MEMORY_BYTES: usize = 16 << 20;
    let directory = tempfile::tempdir().unwrap();
    let options = RocksDbOptions {
        memory_bytes: MEMORY_BYTES,
        ..RocksDbOptions::default()
    };
    let mut store = Store::open(Arc::new(
        RocksDbEngine::open(directory.path(), &options).unwrap(),
    ));
    let value = incompressible_bytes(1 << 20);
    for _ in 0..40 {
        store.put_all("key", 0..1, &value);
    }
    store.reader.engine().flush().unwrap();
    assert!(file_bytes(directory.path()) > 40 << 20);
    store.compact_at(store.reader.revision());
    eventually("the files shrink", || {
        file_bytes(directory.path()) < MEMORY_BYTES as u64
    });
}

#[test]
fn defragmentation_frees_what_a_view_had_kept_alive() {
    let directory = tempfile::tempdir().unwrap();
    let engine = rocksdb(directory.path());
    let mut store = Store::open(engine.clone());
    store.put_all("small", 0..1000, b"value");
    store.put_all("large", 0..10, &incompressible_bytes(100_000));
    engine.flush().unwrap();

    // The few tombstones reach the last level, together with the values that they cover.
    let mut delete_large_values = |_: &dyn ReadView| {
        store.delete_prefix("large");
        store.put_all("later", 0..1, b"value");
        store.compact_at(store.reader.revision());
        engine.compact_files()
    };
    engine.with_view(&mut delete_large_values).unwrap();

    engine.compact_files().unwrap();
    let size = engine.size().unwrap();
    assert!(size.physical_bytes < 300_000, "{size:?}");
}

#[test]
fn defragmentation_skips_clean_tables_and_the_size_covers_all_files() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = Store::open(rocksdb(directory.path()));
    let engine = store.reader.engine();
    let values = incompressible_bytes(1000 * 500);
    let put_all = |store: &mut Store| {
        let puts = values.chunks(500).enumerate();
        store.apply(puts.map(|(number, value)| Request::Put(put("key", number, value))));
        engine.flush().unwrap();
    };
    put_all(&mut store);
    let files = sst_files(directory.path());
    engine.compact_files().unwrap();
    assert_eq!(sst_files(directory.path()), files);
    let size = store.reader.size().unwrap();
    assert!(
        size.physical_bytes >= file_bytes(directory.path()),
        "{size:?}"
    );
    assert!(size.used_bytes * 10 > size.physical_bytes * 9, "{size:?}");

    put_all(&mut store);
    store.compact_at(store.reader.revision());
    engine.compact_files().unwrap();
    let after = store.reader.size().unwrap();
    assert!(
        after.physical_bytes * 10 < size.physical_bytes * 11,
        "{size:?} {after:?}"
    );
}

#[test]
fn deletions_of_ranges_with_one_long_key_each_are_spilled() {
    const KEYS: usize = 64;
    let directory = tempfile::tempdir().unwrap();
    let mut store = Store::open(rocksdb(directory.path()));
    let prefix = |number| format!("{number:03}/");
    for number in 0..KEYS {
        store.put_all(&(prefix(number) + &"k".repeat(128 << 10)), 0..1, b"");
    }

    let committed = store.apply((0..KEYS).map(|number| {
        let RangeRequest { key, range_end, .. } = list(&prefix(number));
        Request::DeleteRange(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        })
    }));

    let spilled = committed.events.iter().filter(|it| it.omitted.is_some());
    assert!(spilled.count() > KEYS / 2);
    assert_eq!(store.reader.range(&list("0")).unwrap().count, 0);
}

/// RocksDB holds the indexes of its files in memory.
#[test]
fn the_history_of_a_long_key_has_a_small_index() {
    const KEY_BYTES: usize = 64 << 10;
    let directory = tempfile::tempdir().unwrap();
    let engine = rocksdb(directory.path());
    let mut store = Store::open(engine.clone());
    let key = "k".repeat(KEY_BYTES);
    for _ in 0..50 {
        store.put_all(&key, 0..1, b"");
        store.put_all(&key, 0..1, b"");
        store.delete_prefix("k");
    }
    engine.flush().unwrap();

    let tables = [Table::Versions, Table::DeletedKeys].map(Table::name);
    let options = rocksdb::Options::default();
    let database = rocksdb::DB::open_cf_for_read_only(&options, directory.path(), tables, false);
    let database = database.unwrap();
    for table in tables {
        let family = database.cf_handle(table).unwrap();
        let bytes = database.property_int_value_cf(&family, ESTIMATE_TABLE_READERS_MEM);
        let bytes = bytes.unwrap().unwrap() as usize;
        assert!((1..5 * KEY_BYTES).contains(&bytes), "{table}: {bytes}");
    }
}

/// Keys that differ only at their end cannot be shortened in an index.
#[test]
fn long_keys_with_a_common_prefix_have_a_small_index() {
    const KEY_BYTES: usize = 64 << 10;
    let directory = tempfile::tempdir().unwrap();
    let engine = rocksdb(directory.path());
    let mut store = Store::open(engine.clone());
    store.put_all(&"k".repeat(KEY_BYTES), 0..50, b"");
    engine.flush().unwrap();

    let options = rocksdb::Options::default();
    let database =
        rocksdb::DB::open_cf_for_read_only(&options, directory.path(), ["latest"], false);
    let database = database.unwrap();
    let family = database.cf_handle("latest").unwrap();
    let bytes = database.property_int_value_cf(&family, ESTIMATE_TABLE_READERS_MEM);
    let bytes = bytes.unwrap().unwrap() as usize;
    assert!((1..5 * KEY_BYTES).contains(&bytes), "{bytes}");
}

/// RocksDB holds the first and last key of each file in memory.
#[test]
fn repeated_deletions_of_a_key_leave_few_files() {
    let directory = tempfile::tempdir().unwrap();
    let engine = rocksdb(directory.path());
    let mut store = Store::open(engine.clone());
    for _ in 0..48 {
        store.put_all("key", 0..1, b"");
        store.delete_prefix("k");
        engine.flush().unwrap();
    }
    drop((store, engine));

    let tables = [Table::DeletedKeys.name()];
    let options = rocksdb::Options::default();
    let database = rocksdb::DB::open_cf_for_read_only(&options, directory.path(), tables, false);
    let mut files = database.unwrap().live_files().unwrap();
    files.retain(|file| file.column_family_name == tables[0]);
    assert!((1..24).contains(&files.len()), "{}", files.len());
}

#[test]
fn a_step_of_a_compaction_holds_few_long_keys() {
    on_both_engines(|engine, mut store| {
        for _ in 0..32 {
            store.put_all(&"k".repeat(256 << 10), 0..1, b"");
            store.delete_prefix("k");
        }
        let revision = store.reader.revision();
        store.apply([Request::Compaction(CompactionRequest {
            revision,
            physical: false,
        })]);

        let step = || store.reader.collect_garbage_step(1000).unwrap();
        let (has_more, cost) = engine.measure(step);
        assert!(has_more && cost.record_bytes < 4 << 20, "{cost:?}");

        while step() {}
        let deletions = store.reader.scan_rows(Table::DeletedKeys, b"").unwrap();
        assert_eq!(deletions.len(), 0);
    });
}

#[test]
fn a_step_of_a_compaction_scans_few_large_values() {
    on_both_engines(|engine, mut store| {
        store.put_all("key", 0..20, &vec![0; 1 << 20]);
        store.apply([Request::Compaction(CompactionRequest {
            revision: store.reader.revision(),
            physical: false,
        })]);

        let step = || store.reader.collect_garbage_step(1000).unwrap();
        let (has_more, cost) = engine.measure(step);
        assert!(has_more && cost.record_bytes < 18 << 20, "{cost:?}");
        assert!(!step());
    });
}

#[test]
fn a_transaction_that_copies_more_than_its_limit_has_no_effect() {
    on_both_engines(|_, mut store| {
        store.put_all("key", 0..4, &[7; 1000]);
        let mut copy = |keys: usize| {
            let puts = (0..keys).map(|number| RequestOp {
                request: Some(request_op::Request::RequestPut(PutRequest {
                    ignore_value: true,
                    ..put("key", number, b"")
                })),
            });
            let command = Command {
                copied_bytes_max: 3500,
                request: Some(Request::Txn(TxnRequest {
                    success: puts.collect(),
                    ..TxnRequest::default()
                })),
                ..Command::default()
            };
            let result = store.applier.execute(&command, Term(1)).unwrap();
            (result.err(), store.applier.revision())
        };

        assert_eq!(copy(4), (Some(EtcdError::RequestTooLarge), 5));
        assert_eq!(copy(3), (None, 6));
    });
}
