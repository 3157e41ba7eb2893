//! The memory engine's snapshot file.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use metastore_proto::etcdserverpb::{CompactionRequest, PutRequest, RangeRequest};
use metastore_proto::internal::command::Request;
use metastore_revision_model::Revision;
use metastore_store::engine::ReadView;
use metastore_store::reference_model::execute;
use metastore_store::{Applier, Engine, MemoryEngine, Reader, StoreOptions, Table, open};

const FILE: &str = "memory-engine.snapshot";

fn store(engine: MemoryEngine) -> (Arc<MemoryEngine>, Applier, Reader) {
    let engine = Arc::new(engine);
    let (applier, reader) = open(engine.clone(), StoreOptions::default()).expect("the store opens");
    (engine, applier, reader)
}

fn put(applier: &mut Applier, key: String, value: &'static str) {
    let request = PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    };
    execute(applier, Request::Put(request));
}

fn compact(applier: &mut Applier, revision: i64) {
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    execute(applier, Request::Compaction(request));
}

fn all_keys() -> RangeRequest {
    RangeRequest {
        key: b"\0"[..].into(),
        range_end: b"\0"[..].into(),
        ..RangeRequest::default()
    }
}

/// Builds a store with a few thousand records and checkpoints it to `directory`.
fn checkpoint_into(directory: &Path) -> Reader {
    let (engine, mut applier, reader) = store(MemoryEngine::new());
    for round in 0..3 {
        for number in 0..1000 {
            put(&mut applier, format!("key-{number}"), "value");
        }
        applier.put_row(Table::Members, "m".into(), format!("{round}").into());
        applier.commit().expect("the engine works");
    }
    let row = engine.checkpoint(directory, Table::Members, b"m");
    assert_eq!(row.expect("the disk works").as_deref(), Some(&b"2"[..]));
    reader
}

#[test]
fn a_checkpoint_restores_the_same_store() {
    let directory = tempfile::tempdir().expect("the disk works");
    let before = checkpoint_into(&directory.path().join("new"));
    let engine =
        MemoryEngine::open_checkpoint(&directory.path().join("new")).expect("checkpoint exists");
    let (_, mut applier, after) = store(engine);
    assert_eq!(after.revision(), 3001);
    assert_eq!(after.hash().expect("hash"), before.hash().expect("hash"));
    assert_eq!(
        after.hash_kv(1500).expect("hash"),
        before.hash_kv(1500).expect("hash")
    );
    assert_eq!(
        after.range(&all_keys()).expect("range"),
        before.range(&all_keys()).expect("range")
    );
    let (old, new) = (before.engine().size(), after.engine().size());
    assert_eq!(new.expect("size"), old.expect("size"));
    let member = after.get_row(Table::Members, b"m").expect("row");
    assert_eq!(member.as_deref(), Some(&b"2"[..]));
    put(&mut applier, "key-1".to_string(), "next");
    assert_eq!(applier.revision(), 3002);
}

#[test]
fn a_checkpoint_is_consistent_despite_concurrent_writes() {
    let directory = tempfile::tempdir().expect("the disk works");
    let (engine, mut applier, reader) = store(MemoryEngine::new());
    for round in 0..20 {
        for number in 0..200 {
            put(&mut applier, format!("key-{number}"), "value");
        }
        applier.commit().expect("the engine works");

        let path = directory.path().join(format!("{round}"));
        let revision = reader.revision();
        let hash = reader.hash_kv(0).expect("hash");
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                engine
                    .checkpoint(&path, Table::Meta, b"")
                    .expect("the disk works")
            });
            compact(&mut applier, revision - 50);
            put(&mut applier, "later".to_string(), "value");
            applier.commit().expect("the engine works");
            while reader.collect_garbage_step(100).expect("the engine works") {}
            // A deleted record must be invisible, even while the checkpoint still needs it.
            reader.hash_kv(0).expect("hash");
            writer.join().expect("the checkpoint was written");
        });

        let restored = MemoryEngine::open_checkpoint(&path).expect("checkpoint exists");
        let (_, _, restored) = store(restored);
        // The checkpoint may have started before, between or after the writes.
        let actual = restored.hash_kv(revision).expect("hash");
        let expected = if restored.compact_revision() == hash.compact_revision {
            hash
        } else {
            reader.hash_kv(revision).expect("hash")
        };
        assert_eq!(actual.hash, expected.hash);
        let latest_hash = restored.hash_kv(0).expect("hash");
        assert!(latest_hash.revision == revision || latest_hash.revision == revision + 1);
    }
}

#[test]
fn a_corrupt_snapshot_is_rejected_with_advice() {
    let directory = tempfile::tempdir().expect("the disk works");
    let path = directory.path().join("new");
    checkpoint_into(&path);
    let file = path.join(FILE);
    let intact = std::fs::read(&file).expect("checkpoint exists");
    let assert_rejected = |bytes: &[u8], reason: &str| {
        std::fs::write(&file, bytes).expect("the disk works");
        let error = MemoryEngine::open_checkpoint(&path)
            .err()
            .unwrap_or_else(|| panic!("a corrupt snapshot was accepted: {reason}"));
        let text = error.to_string();
        assert!(text.contains("replace this member"), "{reason}: {text}");
    };
    for position in (0..intact.len()).step_by(intact.len() / 97) {
        let mut bytes = intact.clone();
        bytes[position] ^= 0x40;
        assert_rejected(&bytes, &format!("byte {position} was changed"));
        assert_rejected(&intact[..position], &format!("truncated at {position}"));
    }
    let mut longer = intact.clone();
    longer.push(0);
    assert_rejected(&longer, "a byte was appended");
    std::fs::write(&file, &intact).expect("the disk works");
    assert!(MemoryEngine::open_checkpoint(&path).is_ok());
}

fn records_of(view: &dyn ReadView) -> Vec<Revision> {
    let mut revisions = Vec::new();
    view.scan_revisions(&mut |revision, _, _| {
        revisions.push(revision);
        ControlFlow::Continue(())
    })
    .expect("the engine works");
    revisions
}

#[test]
fn views_are_isolated_from_writes_and_garbage_collection() {
    let (engine, mut applier, reader) = store(MemoryEngine::new());
    for number in 0..10 {
        put(&mut applier, format!("key-{}", number % 2), "value");
    }
    applier.commit().expect("the engine works");
    let size = |reader: &Reader| reader.size().expect("the engine works").physical_bytes;
    let full_size = size(&reader);

    let mut second_view = Vec::new();
    engine
        .with_view(&mut |first| {
            let before = records_of(first);
            assert_eq!(before.len(), 10);

            compact(&mut applier, 11);
            put(&mut applier, "new".into(), "value");
            applier.commit().expect("the engine works");
            while reader.collect_garbage_step(3).expect("the engine works") {}
            assert_eq!(
                records_of(first),
                before,
                "the older view must keep all its records"
            );

            engine.with_view(&mut |second| {
                second_view = records_of(second);
                Ok(())
            })?;
            assert_eq!(
                records_of(first),
                before,
                "dropping a newer view changes nothing"
            );
            Ok(())
        })
        .expect("the engine works");

    assert_eq!(
        second_view.len(),
        3,
        "expected two records that survived the compaction, and one new record: {second_view:?}"
    );
    assert!(
        size(&reader) < full_size,
        "collected records are freed when the last view of them is dropped"
    );
}
