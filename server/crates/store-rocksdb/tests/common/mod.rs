//! A model of the engine built on ordered maps, and shared test helpers.
#![allow(dead_code, reason = "each test binary uses a part of it")]
#![allow(missing_docs, reason = "test code")]

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};
use std::path::Path;

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_revision_model::{KeyRange, LatestRow, Revision, RevisionRecord};
use metastore_store::engine::{Direction, Engine, RowParts, Table, WriteBatch, break_if};
use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};

/// The inlining threshold in these tests.
pub const INLINE_BYTES: usize = 32;

/// Options with minimal memory, so that a few thousand rows trigger flushes and compactions.
pub fn small_options() -> RocksDbOptions {
    RocksDbOptions {
        memory_bytes: 0,
        inline_bytes: INLINE_BYTES,
        ..RocksDbOptions::default()
    }
}

pub fn open(directory: &Path) -> RocksDbEngine {
    RocksDbEngine::open(directory, &small_options()).expect("the database opens")
}

/// Opens an empty engine. Keep the directory for as long as the engine is used.
pub fn temporary_engine() -> (tempfile::TempDir, RocksDbEngine) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = open(directory.path());
    (directory, engine)
}

/// The expected content of the engine.
#[derive(Clone, Debug, Default)]
pub struct Model {
    pub latest: BTreeMap<Bytes, LatestRow>,
    pub revisions: BTreeMap<Revision, (bool, RevisionRecord)>,
    pub rows: BTreeMap<(Table, Bytes), Bytes>,
}

impl Model {
    pub fn apply(&mut self, batch: &WriteBatch) {
        for (revision, tombstone, record) in &batch.put_revisions {
            self.revisions
                .insert(*revision, (*tombstone, record.clone()));
        }
        for revision in &batch.delete_revisions {
            self.revisions.remove(revision);
        }
        for (key, row) in &batch.latest {
            match row {
                Some(row) => self.latest.insert(key.clone(), as_stored(row.clone())),
                None => self.latest.remove(key),
            };
        }
        for range in &batch.delete_ranges {
            self.rows.retain(|(table, key), _| {
                *table != range.table || *key < range.first || *key > range.last
            });
        }
        for (table, key, value) in &batch.rows {
            match value {
                Some(value) => self.rows.insert((*table, key.clone()), value.clone()),
                None => self.rows.remove(&(*table, key.clone())),
            };
        }
    }

    /// Scans every table of the engine and compares it with the model.
    pub fn assert_equals(&self, engine: &dyn Engine) {
        let all = KeyRange::new(Bytes::new(), Bytes::from_static(b"\0"));
        assert_eq!(
            scan_latest(engine, &all, Direction::Forward, usize::MAX),
            self.scan_latest(&all, Direction::Forward, usize::MAX),
            "latest"
        );
        let from = Revision::NONE;
        let to = Revision::new(i64::MAX, i64::MAX);
        assert_eq!(
            scan_revisions(engine, from, to),
            self.scan_revisions(from, to),
            "revisions"
        );
        for table in Table::ALL {
            assert_eq!(
                scan_rows(engine, table, b""),
                self.scan_rows(table, b""),
                "{table:?}"
            );
        }
    }

    pub fn scan_latest(
        &self,
        range: &KeyRange,
        direction: Direction,
        limit: usize,
    ) -> Vec<(Bytes, LatestRow)> {
        let rows = self
            .latest
            .clone()
            .into_iter()
            .filter(|(key, _)| range.contains(key));
        match direction {
            Direction::Forward => rows.take(limit).collect(),
            Direction::Backward => rows.rev().take(limit).collect(),
        }
    }

    pub fn scan_revisions(
        &self,
        from: Revision,
        to: Revision,
    ) -> Vec<(Revision, bool, RevisionRecord)> {
        self.revisions
            .iter()
            .filter(|(revision, _)| **revision >= from && **revision <= to)
            .map(|(revision, (tombstone, record))| (*revision, *tombstone, record.clone()))
            .collect()
    }

    pub fn scan_rows(&self, table: Table, prefix: &[u8]) -> Vec<(Bytes, Bytes)> {
        self.rows
            .iter()
            .filter(|((row_table, key), _)| *row_table == table && key.starts_with(prefix))
            .map(|((_, key), value)| (key.clone(), value.clone()))
            .collect()
    }
}

fn as_stored(mut row: LatestRow) -> LatestRow {
    row.key_value = row
        .key_value
        .filter(|key_value| key_value.0.len() <= INLINE_BYTES);
    row
}

pub fn scan_latest(
    engine: &dyn Engine,
    range: &KeyRange,
    direction: Direction,
    limit: usize,
) -> Vec<(Bytes, LatestRow)> {
    let mut scanned = Vec::new();
    engine
        .scan_latest(range, direction, RowParts::All, &mut |key, row| {
            scanned.push((Bytes::copy_from_slice(key), row));
            break_if(scanned.len() == limit)
        })
        .expect("the scan succeeds");
    scanned
}

pub fn scan_revisions(
    engine: &dyn Engine,
    from: Revision,
    to: Revision,
) -> Vec<(Revision, bool, RevisionRecord)> {
    let mut scanned = Vec::new();
    engine
        .scan_revisions(from, to, &mut |revision, tombstone, record| {
            scanned.push((revision, tombstone, record));
            ControlFlow::Continue(())
        })
        .expect("the scan succeeds");
    scanned
}

pub fn scan_rows(engine: &dyn Engine, table: Table, prefix: &[u8]) -> Vec<(Bytes, Bytes)> {
    let mut scanned = Vec::new();
    engine
        .scan_rows(table, prefix, &mut |key, value| {
            scanned.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        })
        .expect("the scan succeeds");
    scanned
}

pub fn latest_row(revision: Revision, value: &[u8]) -> LatestRow {
    LatestRow {
        revision,
        create_revision: revision.main,
        version: 1,
        lease: 0,
        previous: Revision::NONE,
        tombstone: false,
        key_value: Some(EncodedKeyValue(Bytes::copy_from_slice(value))),
    }
}

pub fn record(previous: Revision, value: &[u8]) -> RevisionRecord {
    RevisionRecord {
        previous,
        key_value: EncodedKeyValue(Bytes::copy_from_slice(value)),
    }
}

/// The row of each table that holds the number of the last batch.
pub const COUNTER: &[u8] = b"counter";

/// A deterministic batch that touches every table.
pub fn numbered_batch(number: i64) -> WriteBatch {
    let mut batch = WriteBatch::default();
    let changes = 1 + number % 3;
    for sub in 0..changes {
        let revision = Revision::new(number, sub);
        // Fibonacci hashing gives pseudo-random keys and value lengths.
        let hash = (number * 8 + sub) as u64;
        let hash = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let key = Bytes::from(format!("key-{}", hash % 200));
        let value = vec![b'v'; (hash % 700) as usize];
        let tombstone = hash.is_multiple_of(7);
        batch
            .put_revisions
            .push((revision, tombstone, record(Revision::NONE, &value)));
        let row = (!hash.is_multiple_of(11)).then(|| latest_row(revision, &value));
        batch.latest.push((key, row));
    }
    // Delete most old records, but keep every fifth.
    let old = number - 50;
    if old > 0 && old % 5 != 0 {
        batch.delete_revisions.push(Revision::new(old, 0));
    }
    for table in Table::ALL {
        let value = Some(Bytes::copy_from_slice(&number.to_be_bytes()));
        batch.rows.push((table, Bytes::from_static(COUNTER), value));
    }
    batch
}

pub fn write_numbered_batches(engine: &dyn Engine, numbers: RangeInclusive<i64>) {
    for number in numbers {
        engine
            .write(numbered_batch(number))
            .expect("the batch is written");
    }
}

pub fn decode_counter(row: Option<Bytes>) -> i64 {
    row.map_or(0, |row| {
        i64::from_be_bytes(row.as_ref().try_into().expect("eight bytes"))
    })
}

/// The number of the last batch that the engine holds; asserts that all tables agree.
pub fn last_batch_number(engine: &dyn Engine) -> i64 {
    let counters = Table::ALL
        .map(|table| decode_counter(engine.get_row(table, COUNTER).expect("read the row")));
    assert!(
        counters.iter().all(|counter| *counter == counters[0]),
        "the tables hold different batches: {counters:?}"
    );
    counters[0]
}

/// The expected content after the batches 1 to `last`.
pub fn numbered_model(last: i64) -> Model {
    let mut model = Model::default();
    for number in 1..=last {
        model.apply(&numbered_batch(number));
    }
    model
}
