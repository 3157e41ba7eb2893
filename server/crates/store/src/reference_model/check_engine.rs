//! Differential testing of an engine against the reference model.

use std::ops::ControlFlow;

use bytes::Bytes;
use metastore_proto::etcdserverpb::request_op::Request as OpRequest;
use metastore_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use metastore_proto::internal::Command;
use metastore_proto::internal::command::Request;
use metastore_proto::{EncodedKeyValue, LeaseId, Term};
use metastore_revision_model::{KeyRange, Revision};

use super::{KeyDistribution, RandomCommands, ReferenceModel};
use crate::ReadBudget;
use crate::engine::{Direction, RowParts, SharedEngine, Table, WriteBatch};
use crate::response::{Committed, RevisionEvents};
use crate::{Applier, ReadError, Reader};
use crate::{StoreOptions, encoding, history_index, open, verify};

const BATCH_COMMANDS_MAX: u64 = 6;

/// Runs `steps` rounds of random commands and reads on an empty engine and on the model. Compares
/// responses, events, leases, HashKV, and the state after reopening.
///
/// # Panics
/// At the first difference.
pub fn check_engine(engine: SharedEngine, seed: u64, distribution: KeyDistribution, steps: usize) {
    let mut random = RandomCommands::new(seed, distribution);
    // Vary the cache size: disabled, small enough to force evictions, or large.
    let options = StoreOptions {
        metadata_cache_bytes: [0, 3000, 32 << 20][random.below(3) as usize],
        deletion_bytes_max: [0, 3000, 32 << 20][(seed % 3) as usize],
        ..StoreOptions::default()
    };

    let (applier, reader) = open(engine.clone(), options.clone()).expect("the engine is empty");
    let mut run = DifferentialTest {
        random,
        model: ReferenceModel::new(),
        applier,
        reader,
        preload_prev_kv: false,
    };

    for step in 0..steps {
        run.step();
        if step % 8 == 0 {
            verify(&*engine, &mut |_| Ok(())).expect("the store is consistent");
        }
        if run.random.one_in(30) {
            run.execute_without_commit();
            verify(&*engine, &mut |_| Ok(()))
                .expect("the store is consistent with spilled deletions");
            let (applier, reader) =
                open(engine.clone(), options.clone()).expect("the store reopens");
            run.applier = applier;
            run.reader = reader;
            run.reader.set_preload_prev_kv(run.preload_prev_kv);
        }
    }

    run.check_after_gc();
}

/// Checks that a batch that is written to the engine but not yet published to readers is invisible,
/// even if the batch deletes a key, compacts to that deletion and recreates the key.
///
/// # Panics
/// If the key is missing.
pub fn check_read_before_publication(engine: SharedEngine) {
    let (mut applier, reader) =
        open(engine, StoreOptions::default()).expect("an empty store opens");
    execute(&mut applier, put("k", "old"));
    applier.commit().expect("the engine works");
    let published = reader.revision();

    execute(&mut applier, delete("k"));
    let compaction = CompactionRequest {
        revision: applier.revision(),
        physical: false,
    };
    execute(&mut applier, Request::Compaction(compaction));
    execute(&mut applier, put("k", "new"));
    let changes = applier.write().expect("the engine works");
    for revision in [0, published] {
        let request = RangeRequest {
            key: "k".into(),
            revision,
            ..RangeRequest::default()
        };
        let response = reader.range(&request).expect("nothing is compacted yet");
        let values: Vec<Bytes> = response
            .kvs
            .iter()
            .map(|pair| pair.decode().expect("a stored pair").value)
            .collect();
        assert_eq!(values, ["old"], "read at revision {revision}");
    }
    let range_with_key = RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        ..RangeRequest::default()
    };
    assert_eq!(
        reader
            .range(&range_with_key)
            .expect("the engine works")
            .kvs
            .len(),
        1
    );
    let range_without_key = RangeRequest {
        key: "l".into(),
        ..range_with_key
    };
    let response = reader
        .try_range(&range_without_key, &ReadBudget::short())
        .expect("the engine works");
    assert!(
        response.is_some(),
        "a deletion outside the range must not use up the budget"
    );
    applier.publish(changes).expect("the engine works");
}

/// Checks that wrong key counts are not fatal: whether too large, too small or malformed, they are
/// rebuilt, and readers see correct counts from then on.
///
/// # Panics
/// If a count stays wrong, or the rebuild is not reported.
pub fn check_key_count_rebuild(engine: SharedEngine) {
    const KEYS: usize = 3000;
    let key = |number: usize| format!("key-{number:05}");
    let (mut applier, _) =
        open(engine.clone(), StoreOptions::default()).expect("an empty store opens");
    for number in 0..KEYS {
        execute(&mut applier, put(key(number), "value"));
    }
    assert!(!applier.commit().expect("the engine works").counts_rebuilt);
    applier.commit().expect("the engine works");

    let mut live_keys = KEYS as i64;
    for corrupt_count in [&[0; 8][..], &[0, 0, 0, 0, 0, 0, 9, 0], b"?"] {
        let mut batch = WriteBatch::default();
        engine
            .scan_rows(Table::KeyCounts, b"", &mut |fence, _| {
                let fence = Bytes::copy_from_slice(fence);
                let row = Some(Bytes::copy_from_slice(corrupt_count));
                batch.rows.push((Table::KeyCounts, fence, row));
                ControlFlow::Continue(())
            })
            .expect("the engine works");
        engine.write(batch).expect("the engine works");
        let options = StoreOptions::default();
        let (mut applier, reader) = open(engine.clone(), options.clone()).expect("store reopens");
        let mut counts_rebuilt = false;
        // The store notices that a count is too small when it deletes keys, and too large when it
        // splits the counted block of keys.
        for number in 0..KEYS / 2 {
            execute(&mut applier, delete(key(number)));
            execute(
                &mut applier,
                put(format!("{}-{live_keys}", key(number)), "value"),
            );
            execute(
                &mut applier,
                put(format!("{}-{live_keys}+", key(number)), "value"),
            );
            live_keys += 1;
            if number % 100 == 0 {
                counts_rebuilt |= applier.commit().expect("the engine works").counts_rebuilt;
            }
        }
        counts_rebuilt |= applier.commit().expect("the engine works").counts_rebuilt;
        assert!(counts_rebuilt, "{corrupt_count:?}");
        assert_eq!(count_all(&reader), live_keys, "{corrupt_count:?}");
        applier.commit().expect("the engine works");
        let (mut applier, reader) = open(engine.clone(), options).expect("store reopens");
        assert_eq!(
            count_all(&reader),
            live_keys,
            "{corrupt_count:?} after reopening"
        );
        for number in 0..KEYS / 2 {
            execute(&mut applier, put(key(number), "value"));
            live_keys += 1;
        }
        assert!(!applier.commit().expect("the engine works").counts_rebuilt);
    }
}

/// Checks reads at old revisions of a key with a long history, before and after compactions.
///
/// # Panics
/// At the first wrong response.
pub fn check_historical_reads(engine: SharedEngine, seed: u64) {
    let mut random = RandomCommands::new(seed, KeyDistribution::Narrow);
    let (mut applier, reader) =
        open(engine.clone(), StoreOptions::default()).expect("an empty store opens");
    // The key's mod revision at each revision, or 0 if it does not exist.
    let mut mod_revisions = vec![0, 0];

    for round in 1..=4 {
        for _ in 0..2000 {
            let old_revision = *mod_revisions.last().expect("never empty");
            let revision = mod_revisions.len() as i64;
            let request = match random.below(20) {
                0 if old_revision != 0 => {
                    mod_revisions.push(0);
                    delete("k")
                }
                1..10 => {
                    mod_revisions.push(old_revision);
                    put("k\0", "other")
                }
                _ => {
                    mod_revisions.push(revision);
                    put("k", "value")
                }
            };
            execute(&mut applier, request);
            assert_eq!(applier.revision(), revision);
            if random.one_in(10) {
                applier.commit().expect("the engine works");
            }
        }

        let compaction = CompactionRequest {
            revision: applier.revision() - 3000 / round,
            physical: false,
        };
        if compaction.revision > 0 {
            execute(&mut applier, Request::Compaction(compaction));
        }
        applier.commit().expect("the engine works");
        while reader.collect_garbage_step(300).expect("the engine works") {}
        check_history_index(&reader);

        for revision in reader.compact_revision().max(1)..=reader.revision() {
            let request = RangeRequest {
                key: "k".into(),
                revision,
                ..RangeRequest::default()
            };
            let response = reader.range(&request).expect("read succeeds");
            let actual = response
                .kvs
                .first()
                .map_or(0, |pair| pair.decode().expect("a stored pair").mod_revision);
            assert_eq!(
                actual, mod_revisions[revision as usize],
                "at revision {revision}"
            );
        }
    }
}

/// Checks that, after garbage collection, the history index has exactly one row per overwrite and
/// deletion after the compact revision, and that the `latest` table has only live keys.
fn check_history_index(reader: &Reader) {
    let engine = reader.engine();
    let mut expected = Vec::new();
    let from = Revision::new(reader.compact_revision() + 1, 0);
    let to = Revision::new(i64::MAX, 0);
    engine
        .scan_revisions(from, to, &mut |revision, tombstone, record| {
            let fields = encoding::fields(&record.key_value).expect("a stored pair");
            if fields.version != 1 {
                let table = history_index::table(tombstone);
                let row = history_index::row_key(table, fields.key, revision);
                expected.push((table, row));
            }
            ControlFlow::Continue(())
        })
        .expect("the engine works");
    expected.sort();

    let mut actual = Vec::new();
    for table in [Table::Versions, Table::DeletedKeys] {
        let rows = reader.scan_rows(table, b"").expect("the engine works");
        actual.extend(rows.into_iter().map(|(row, _)| (table, row)));
    }
    assert_eq!(actual, expected);

    let mut rows = 0;
    engine
        .scan_latest(
            &KeyRange::all(),
            Direction::Forward,
            RowParts::Metadata,
            &mut |_, _| {
                rows += 1;
                ControlFlow::Continue(())
            },
        )
        .expect("the engine works");
    assert_eq!(rows, reader.key_count().expect("the engine works"));
}

/// Executes a request, and panics if it fails.
pub fn execute(applier: &mut Applier, request: Request) {
    let command = Command {
        request: Some(request),
        ..Command::default()
    };
    let result = applier
        .execute(&command, Term(1))
        .expect("the engine works");
    result.expect("the command succeeds");
}

fn count_all(reader: &Reader) -> i64 {
    let key = "\0".into();
    let range_end = "\0".into();
    let request = RangeRequest {
        key,
        range_end,
        count_only: true,
        ..RangeRequest::default()
    };
    reader.range(&request).expect("read succeeds").count
}

fn put(key: impl Into<Bytes>, value: &'static str) -> Request {
    Request::Put(PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    })
}

fn delete(key: impl Into<Bytes>) -> Request {
    Request::DeleteRange(DeleteRangeRequest {
        key: key.into(),
        ..DeleteRangeRequest::default()
    })
}

struct DifferentialTest {
    random: RandomCommands,
    model: ReferenceModel,
    applier: Applier,
    reader: Reader,
    preload_prev_kv: bool,
}

impl DifferentialTest {
    fn step(&mut self) {
        if self.random.one_in(30) {
            self.preload_prev_kv = !self.preload_prev_kv;
            self.reader.set_preload_prev_kv(self.preload_prev_kv);
        }
        self.execute_batch();
        for _ in 0..self.random.below(4) {
            self.check_range();
        }
        match self.random.below(8) {
            0 => self.check_hash(),
            1 => self.check_events(),
            2 => self.check_stream(),
            3 => self.check_read_only_txn(),
            4 => self.check_leases(),
            _ => {}
        }
        if self.random.one_in(3) {
            let records = 1 + self.random.below(20) as usize;
            self.reader
                .collect_garbage_step(records)
                .expect("the engine works");
        }
    }

    /// Executes commands that a crash will lose. Large deletions reach the engine before the
    /// commit, but must stay invisible.
    fn execute_without_commit(&mut self) {
        let hash = self.reader.hash().expect("the engine works");
        for _ in 0..self.random.below(4 * BATCH_COMMANDS_MAX) {
            let command = self.random.command(self.applier.revision());
            let _ = self
                .applier
                .execute(&command, Term(7))
                .expect("the engine works");
            self.check_range();
        }
        self.check_leases();
        assert_eq!(self.reader.hash().expect("the engine works"), hash);
    }

    fn execute_batch(&mut self) {
        const TERM: Term = Term(7);
        let old_revision = self.model.revision;
        let old_model = self.model.clone();
        let count = 1 + self.random.below(BATCH_COMMANDS_MAX);
        let commands: Vec<Command> = (0..count)
            .map(|_| self.random.command(self.model.revision))
            .collect();
        if self.random.one_in(2) {
            self.applier
                .prefetch(commands.iter())
                .expect("the engine works");
        }

        for command in &commands {
            let expected = self.model.execute(command, TERM);
            let result = self
                .applier
                .execute(command, TERM)
                .expect("the engine works");
            assert_eq!(result, expected, "{command:?}");
            assert_eq!(self.applier.revision(), self.model.revision);
            // Readers see nothing yet.
            assert_eq!(self.reader.revision(), old_revision);
        }

        let changes = self.applier.write().expect("the engine works");

        // Readers run concurrently with the apply thread, and must not see the batch until it is
        // published.
        let new_model = std::mem::replace(&mut self.model, old_model);
        for _ in 0..self.random.below(3) {
            self.check_range();
        }
        match self.random.below(8) {
            0 => self.check_hash(),
            1 => self.check_events(),
            2 => self.check_stream(),
            _ => {}
        }
        self.model = new_model;

        let committed = self.applier.publish(changes).expect("the engine works");
        assert_eq!(self.reader.revision(), self.model.revision);
        assert_eq!(self.reader.compact_revision(), self.model.compact_revision);
        self.check_committed(old_revision, &committed);
    }

    fn check_committed(&self, old_revision: i64, committed: &Committed) {
        assert_eq!(committed.revision, self.model.revision);
        // Do not check a batch that compacted its own changes: the store reports their events, but
        // the model has already dropped their records.
        if self.model.compact_revision <= old_revision {
            let batches: Vec<_> = committed
                .events
                .iter()
                .map(|batch| self.fill_omitted(batch))
                .collect();
            self.check_batches(&batches, old_revision + 1, self.preload_prev_kv);
        }
    }

    fn fill_omitted(&self, batch: &RevisionEvents) -> RevisionEvents {
        let mut full_batch = batch.clone();
        if let Some(range) = &batch.omitted {
            let scan = self.reader.events(
                batch.revision,
                batch.revision,
                0,
                &|key| range.contains(key),
                true,
            );
            full_batch
                .events
                .append(&mut scan.expect("read succeeds").batches[0].events);
            full_batch.events.sort_by_key(|event| event.revision);
            full_batch.events.dedup_by_key(|event| event.revision);
        }
        full_batch
    }

    fn check_batches(&self, batches: &[RevisionEvents], from: i64, with_previous: bool) {
        let mut expected = self.model.records_from(from);
        for batch in batches {
            assert!(!batch.events.is_empty());
            for event in &batch.events {
                let record = expected.next().expect("the model must have this event too");
                let (main, sub) = record.revision;
                assert_eq!(batch.revision, main);
                assert_eq!(event.revision, Revision::new(main, sub));
                assert_eq!(event.tombstone, record.tombstone);
                assert_eq!(event.key, record.pair.key);
                assert_eq!(event.created, !record.tombstone && record.pair.version == 1);
                let mut event_pair = record.pair.clone();
                event_pair.mod_revision = main;
                assert_eq!(event.key_value, EncodedKeyValue::from(&event_pair));

                let previous = if event.created {
                    None
                } else {
                    self.model.previous_pair(&event.key, main)
                };
                let previous = previous.as_ref().map(EncodedKeyValue::from);
                if with_previous || event.previous_key_value.is_some() {
                    assert_eq!(event.previous_key_value, previous, "{event:?}");
                }
                let loaded_previous = self.reader.previous_key_value(event.previous);
                assert_eq!(
                    loaded_previous.expect("the engine works"),
                    previous,
                    "{event:?}"
                );
            }
        }
        assert_eq!(expected.next(), None);
    }

    fn check_range(&mut self) {
        let request = self.random.range_request(self.model.revision);
        let expected = self.model.range(&request);
        let response = client_result(self.reader.range(&request));
        assert_eq!(response, expected, "{request:?}");
        if let Some(response) =
            client_result(self.reader.try_range(&request, &ReadBudget::short())).transpose()
        {
            assert_eq!(response, expected, "{request:?} with a budget");
        }
    }

    fn check_stream(&mut self) {
        let (key, range_end) = self.random.range();
        let request = RangeRequest {
            key,
            range_end,
            limit: self.random.below(9) as i64,
            revision: self.random.revision_near(self.model.revision),
            keys_only: self.random.one_in(4),
            count_only: self.random.one_in(5),
            ..RangeRequest::default()
        };
        let expected = self.model.range(&request);

        let mut cursor = match client_result(self.reader.range_stream_start(&request)) {
            Ok(cursor) => cursor,
            Err(error) => {
                assert_eq!(Err(error), expected, "{request:?}");
                return;
            }
        };
        let expected = expected.expect("the stream began");

        let mut kvs = Vec::new();
        loop {
            let limit = 1 + self.random.below(5) as usize;
            let chunk = cursor.next_chunk(limit, &ReadBudget::long(&|_| true));
            let chunk = chunk
                .expect("nothing is compacted")
                .expect("the budget is unlimited");
            assert!(chunk.kvs.len() <= limit);
            assert!(chunk.done || !chunk.kvs.is_empty());
            kvs.extend(chunk.kvs);
            if chunk.done {
                assert_eq!(kvs, expected.kvs, "{request:?}");
                assert_eq!(chunk.more, expected.more, "{request:?}");
                assert_eq!(chunk.count, expected.count, "{request:?}");
                assert_eq!(chunk.revision, self.model.revision);
                return;
            }
            assert_eq!((chunk.more, chunk.count, chunk.revision), (false, 0, 0));
        }
    }

    fn check_read_only_txn(&mut self) {
        let revision = self.model.revision;
        let Some(Request::Txn(mut request)) = self.random.command(revision).request else {
            return;
        };
        let mut ranges = || -> Vec<RequestOp> {
            let count = self.random.below(4);
            (0..count)
                .map(|_| RequestOp {
                    request: Some(OpRequest::RequestRange(self.random.range_request(revision))),
                })
                .collect()
        };
        request = TxnRequest {
            success: ranges(),
            failure: ranges(),
            ..request
        };
        let expected = self.model.read_only_txn(&request);
        let response = client_result(self.reader.read_only_txn(&request));
        assert_eq!(response, expected, "{request:?}");
        if let Some(response) = client_result(
            self.reader
                .try_read_only_txn(&request, &ReadBudget::short()),
        )
        .transpose()
        {
            assert_eq!(response, expected, "{request:?} with a budget");
        }
    }

    fn check_hash(&mut self) {
        let revision = self.random.revision_near(self.model.revision);
        let expected = self.model.hash_kv(revision);
        let response = client_result(self.reader.hash_kv(revision));
        assert_eq!(
            response.map(|response| response.hash),
            expected,
            "HashKV({revision})"
        );
        if let Ok(response) = response {
            assert_eq!(response.revision, self.model.revision);
            assert_eq!(response.compact_revision, self.model.compact_revision);
        }
    }

    fn check_events(&mut self) {
        let current = self.model.revision;
        let from = self.random.revision_near(current);
        let with_previous = self.random.one_in(2);
        let max_bytes = self.random.below(200) as usize;
        let match_all = |_: &[u8]| true;
        let scan = self
            .reader
            .events(from, i64::MAX, max_bytes, &match_all, with_previous);
        if from.max(0) < self.model.compact_revision {
            assert!(client_result(scan).is_err());
            return;
        }
        let mut scan = client_result(scan).expect("nothing is compacted");
        let mut batches = Vec::new();
        loop {
            batches.append(&mut scan.batches);
            if scan.next > current {
                break;
            }
            let next = scan.next;
            scan = self
                .reader
                .events(next, i64::MAX, max_bytes, &match_all, with_previous)
                .expect("nothing is compacted");
            assert!(scan.next > next, "every scan must make progress");
        }
        self.check_batches(&batches, from, with_previous);
    }

    fn check_leases(&mut self) {
        let id = self.random.lease_id();
        let lease = self.reader.lease(LeaseId(id)).expect("the engine works");
        let ttls = lease.map(|lease| (lease.granted_ttl, lease.remaining_ttl));
        assert_eq!(ttls, self.model.leases.get(&id).copied());
        let keys = self
            .reader
            .lease_keys(LeaseId(id))
            .expect("the engine works");
        assert_eq!(keys, self.model.lease_keys(id));

        let count = self.reader.count_lease_keys(LeaseId(id), 2);
        assert_eq!(count.ok(), Some(keys.len().min(2)));
        assert_eq!(
            self.reader.leases().expect("the engine works").len(),
            self.model.leases.len()
        );
    }

    /// After all garbage is collected the engine holds exactly the model's records.
    fn check_after_gc(&mut self) {
        while self
            .reader
            .collect_garbage_step(7)
            .expect("the engine works")
        {}
        assert_eq!(
            self.reader.finished_compact_revision(),
            self.model.compact_revision
        );

        let mut remaining = Vec::new();
        let leases = self.reader.leases().expect("the engine works").len() as u64;
        let mut logical_bytes = leases * crate::lease_rows::LEASE_BYTES as u64;
        let to = Revision::new(i64::MAX, 0);
        let engine = self.reader.engine();
        engine
            .scan_revisions(Revision::NONE, to, &mut |revision, tombstone, record| {
                remaining.push(((revision.main, revision.sub), tombstone));
                logical_bytes += crate::garbage::record_bytes(&record) as u64;
                ControlFlow::Continue(())
            })
            .expect("the engine works");

        let expected: Vec<_> = self
            .model
            .records_from(0)
            .map(|record| (record.revision, record.tombstone))
            .collect();
        assert_eq!(remaining, expected);

        check_history_index(&self.reader);
        assert_eq!(self.reader.logical_bytes(), logical_bytes);
        self.check_hash();
        assert_eq!(count_all(&self.reader), self.model.live.len() as i64);
    }
}

/// Returns the result that a client would get. Panics on an engine error.
fn client_result<T>(
    result: Result<T, ReadError>,
) -> Result<T, metastore_proto::error_text::EtcdError> {
    match result {
        Ok(response) => Ok(response),
        Err(ReadError::Etcd(error)) => Err(error),
        Err(ReadError::Engine(error)) => panic!("the engine failed: {error}"),
    }
}
