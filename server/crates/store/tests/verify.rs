//! Verification of the derived tables. The reference model checks that it accepts intact stores.

#![allow(missing_docs, clippy::unwrap_used)]

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use metastore_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest,
};
use metastore_proto::internal::MirrorBatch;
use metastore_proto::internal::command::Request;
use metastore_proto::mvccpb::Event;
use metastore_proto::{EncodedKeyValue, KeyValue};
use metastore_revision_model::{LatestRow, Revision};
use metastore_store::engine::{RowParts, WriteBatch};
use metastore_store::export::StoreRevisions;
use metastore_store::reference_model::execute;
use metastore_store::{Engine, Importer, MemoryEngine, StoreOptions, Table, open, verify};
use prost::Message;

fn put(key: &'static str, lease: i64) -> Request {
    Request::Put(PutRequest {
        key: key.into(),
        value: "value".into(),
        lease,
        ..PutRequest::default()
    })
}

fn grant(id: i64) -> Request {
    Request::LeaseGrant(LeaseGrantRequest { id, ttl: 100 })
}

fn pair(key: &'static str, created: i64, modified: i64, lease: i64) -> Bytes {
    let create_revision = created;
    let mod_revision = modified;
    let version = modified - created + 1;
    KeyValue {
        key: key.into(),
        create_revision,
        mod_revision,
        version,
        value: "value".into(),
        lease,
    }
    .encode_to_vec()
    .into()
}

/// A store with rows in every table, and with a compaction that has not been collected.
fn filled_engine() -> Arc<MemoryEngine> {
    let engine = Arc::new(MemoryEngine::new());
    let (mut applier, _) = open(engine.clone(), StoreOptions::default()).unwrap();
    let delete = DeleteRangeRequest {
        key: "deleted".into(),
        ..DeleteRangeRequest::default()
    };
    for request in [
        grant(7),
        put("key", 0),
        put("key", 0),
        Request::Compaction(CompactionRequest {
            revision: 3,
            physical: false,
        }),
        put("key", 7),
        put("deleted", 0),
        Request::DeleteRange(delete),
    ] {
        execute(&mut applier, request);
    }
    applier.commit().unwrap();

    let verified = verify(&*engine, &mut |_| Ok(())).unwrap();
    assert_eq!((verified.keys, verified.attached_keys), (1, 1));
    engine
}

#[track_caller]
fn assert_detected(case: &str, batch: WriteBatch) {
    let engine = filled_engine();
    engine.write(batch).unwrap();
    let result = verify(&*engine, &mut |_| Ok(()));
    assert!(
        result.as_ref().is_err_and(|error| error.is_corruption()),
        "{case}: {result:?}"
    );
}

#[test]
fn every_wrong_row_of_the_live_keys_is_detected() {
    let intact = filled_engine()
        .get_latest(b"key", RowParts::All)
        .unwrap()
        .unwrap();
    let mut changes: Vec<(&str, Option<LatestRow>)> = vec![("key", None)];
    changes.extend(["other", "deleted"].map(|key| (key, Some(intact.clone()))));
    let encoded = intact.encode();
    for bit in 0..encoded.len() * 8 {
        let mut bytes = encoded.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let row = LatestRow::decode(&bytes).ok();
        // A row need not inline its pair.
        let row = row.filter(|row| *row != intact && row.key_value.is_some());
        changes.extend(row.map(|row| ("key", Some(row))));
    }
    let previous = Revision::new(2, 0);
    changes.push((
        "key",
        Some(LatestRow {
            key_value: None,
            previous,
            ..intact.clone()
        }),
    ));
    changes.push((
        "key",
        Some(LatestRow {
            key_value: None,
            version: 9,
            ..intact
        }),
    ));

    assert!(changes.len() > 100);
    for (key, row) in changes {
        let case = format!("{key} {row:?}");
        assert_detected(
            &case,
            WriteBatch {
                latest: vec![(key.into(), row)],
                ..Default::default()
            },
        );
    }
}

#[test]
fn a_missing_record_is_detected() {
    for main in 3..=6 {
        let delete_revisions = vec![Revision::new(main, 0)];
        assert_detected(
            &main.to_string(),
            WriteBatch {
                delete_revisions,
                ..Default::default()
            },
        );
    }
}

#[test]
fn wrong_missing_and_extra_rows_of_the_other_tables_are_detected() {
    let last_row = |table| {
        let mut last = None;
        let mut visit = |key: &[u8], value: &[u8]| {
            last = Some((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        filled_engine().scan_rows(table, b"", &mut visit).unwrap();
        last.unwrap()
    };
    let check = |table, key: &[u8], value: Option<&[u8]>| {
        let rows = vec![(
            table,
            key.to_vec().into(),
            value.map(Bytes::copy_from_slice),
        )];
        assert_detected(
            &format!("{rows:?}"),
            WriteBatch {
                rows,
                ..Default::default()
            },
        );
    };

    for table in [
        Table::Versions,
        Table::DeletedKeys,
        Table::LeaseKeys,
        Table::Lease,
    ] {
        check(table, &last_row(table).0, None);
    }
    for table in [
        Table::Versions,
        Table::DeletedKeys,
        Table::LeaseKeys,
        Table::KeyCounts,
    ] {
        let (key, value) = last_row(table);
        check(table, &[b"x", &key[..]].concat(), Some(&value));
    }
    for table in [Table::Versions, Table::DeletedKeys] {
        // The revision, sub-revision, create revision, version and lease.
        for offset in 2..7 {
            let (key, mut value) = last_row(table);
            value[offset] ^= 1;
            check(table, &key, Some(&value));
        }
    }
    check(Table::KeyCounts, b"", Some(&2_u64.to_be_bytes()));
}

#[test]
fn a_mirrored_key_may_lack_its_lease() {
    let engine = Arc::new(MemoryEngine::new());
    let (mut applier, _) = open(engine.clone(), StoreOptions::default()).unwrap();
    let kv = Some(EncodedKeyValue(pair("key", 2, 2, 7)));
    let batch = MirrorBatch {
        events: vec![Event {
            kv,
            ..Event::default()
        }],
        ..Default::default()
    };
    applier.apply_mirrored(&batch).unwrap().unwrap();

    // The lease's ID may even be used again.
    for request in [grant(8), grant(7), put("key", 7), put("new", 7)] {
        execute(&mut applier, request);
        applier.commit().unwrap();
        verify(&*engine, &mut |_| Ok(())).unwrap();
    }

    let attachment = [&7_i64.to_be_bytes()[..], b"new"].concat().into();
    let rows = vec![(Table::LeaseKeys, attachment, None)];
    engine
        .write(WriteBatch {
            rows,
            ..WriteBatch::default()
        })
        .unwrap();
    assert!(
        verify(&*engine, &mut |_| Ok(())).is_err(),
        "later keys must be attached"
    );
}

#[test]
fn an_import_may_have_missing_leases_and_leftovers_of_a_compaction() {
    let mut importer = Importer::new(Arc::new(MemoryEngine::new()), 5);
    for main in 3..=6 {
        importer
            .record(Revision::new(main, 0), false, pair("key", 2, main, 7))
            .unwrap();
    }
    importer
        .record(Revision::new(9, 0), false, Bytes::new())
        .unwrap();
    let revisions = StoreRevisions {
        revision: 9,
        compact_revision: 5,
        finished_compact_revision: 5,
    };
    let engine = importer.finish(revisions).unwrap();

    let (_, reader) = open(engine.clone(), StoreOptions::default()).unwrap();
    verify(&*engine, &mut |_| Ok(())).unwrap();
    while reader.collect_garbage_step(1).unwrap() {
        verify(&*engine, &mut |_| Ok(())).unwrap();
    }
    verify(&*engine, &mut |_| Ok(())).unwrap();
    assert_eq!(engine.get_revision(Revision::new(4, 0)).unwrap(), None);
}
