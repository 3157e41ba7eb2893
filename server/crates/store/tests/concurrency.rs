//! Readers running concurrently with the apply thread, compaction and garbage collection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::request_op::Request as Op;
use metastore_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use metastore_proto::internal::command::Request;
use metastore_store::reference_model::execute;
use metastore_store::{Applier, MemoryEngine, ReadError, Reader, StoreOptions, open};

/// The number of live keys is constant: each transaction deletes one and creates another.
const LIVE_KEYS: i64 = 2500;
/// The number of distinct keys.
const KEYS: i64 = 2 * LIVE_KEYS;
const TRANSACTIONS: i64 = 20_000;

fn key(number: i64) -> String {
    // The range of live keys keeps moving, so that blocks of the count index are split and merged
    // during reads.
    format!("key-{:05}", number.rem_euclid(KEYS))
}

fn put_op(number: i64) -> RequestOp {
    RequestOp {
        request: Some(Op::RequestPut(PutRequest {
            key: key(number).into(),
            value: "value".into(),
            ..PutRequest::default()
        })),
    }
}

fn write(applier: &mut Applier) {
    for number in 0..TRANSACTIONS {
        let delete = RequestOp {
            request: Some(Op::RequestDeleteRange(DeleteRangeRequest {
                key: key(number).into(),
                ..DeleteRangeRequest::default()
            })),
        };
        let txn = TxnRequest {
            success: vec![delete, put_op(number + LIVE_KEYS)],
            ..TxnRequest::default()
        };
        execute(applier, Request::Txn(txn));
        if number % 100 == 99 {
            let compaction = CompactionRequest {
                revision: applier.revision() - 20,
                physical: false,
            };
            execute(applier, Request::Compaction(compaction));
        }
        if number % 3 == 0 {
            applier.commit().expect("the engine works");
        }
    }
    applier.commit().expect("the engine works");
}

fn check_read(reader: &Reader, round: i64) {
    let limit = [0, 1, 100][(round % 3) as usize];
    let is_historical = round % 2 == 1;
    let revision = if is_historical {
        (reader.revision() - round % 30).max(2)
    } else {
        0
    };
    let request = RangeRequest {
        key: "key-".into(),
        range_end: "key.".into(),
        limit,
        revision,
        count_only: round % 7 == 0,
        ..RangeRequest::default()
    };

    let response = match reader.range(&request) {
        Err(ReadError::Etcd(EtcdError::Compacted)) if is_historical => return,
        response => response.expect("read succeeds"),
    };

    assert_eq!(response.count, LIVE_KEYS, "{request:?}");
    if limit == 0 && !request.count_only {
        assert_eq!(response.kvs.len() as i64, LIVE_KEYS);
        let current = response.header.expect("a header").revision;
        let at = if is_historical { revision } else { current };
        for pair in &response.kvs {
            let mod_revision = pair.decode().expect("a stored pair").mod_revision;
            assert!(mod_revision <= at, "{mod_revision} is newer than {at}");
        }
    }
}

#[test]
fn reads_are_consistent_during_writes_and_compaction() {
    let engine = Arc::new(MemoryEngine::new());
    let (mut applier, reader) =
        open(engine, StoreOptions::default()).expect("an empty store opens");
    let initial_puts = TxnRequest {
        success: (0..LIVE_KEYS).map(put_op).collect(),
        ..TxnRequest::default()
    };
    execute(&mut applier, Request::Txn(initial_puts));
    applier.commit().expect("the engine works");

    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for first in 0..2 {
            let reader = reader.clone();
            let done = &done;
            scope.spawn(move || {
                let mut round = first;
                loop {
                    check_read(&reader, round);
                    round += 1;
                    if done.load(Ordering::Acquire) {
                        break;
                    }
                }
            });
        }

        let collector = reader.clone();
        let collector_done = &done;
        scope.spawn(move || {
            while !collector_done.load(Ordering::Acquire) {
                collector
                    .collect_garbage_step(50)
                    .expect("the engine works");
                std::thread::yield_now();
            }
        });

        // Set the flag even if the writer panics, or the readers never exit.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            write(&mut applier);
        }));
        done.store(true, Ordering::Release);
        result.expect("the writer does not panic");
    });

    check_read(&reader, 0);
    reader.hash_kv(0).expect("read succeeds");
}
