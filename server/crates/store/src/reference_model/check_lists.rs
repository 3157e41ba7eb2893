//! Differential testing of long lists at old revisions, which random commands rarely produce.

use metastore_proto::Term;
use metastore_proto::etcdserverpb::request_op::Request as OpRequest;
use metastore_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use metastore_proto::internal::Command;
use metastore_proto::internal::command::Request;

use super::random_commands::wide_key;
use super::{KeyDistribution, RandomCommands, ReferenceModel};
use crate::engine::SharedEngine;
use crate::{Applier, Reader, StoreOptions, open};

const ROUNDS: usize = 5;
const KEYS_PER_TXN: usize = 50;

/// Rewrites `keys` keys several times, and compares lists at old revisions with the model's: before
/// and after a compaction, and in a transaction with uncommitted changes.
///
/// # Panics
/// At the first difference.
pub fn check_historical_lists(engine: SharedEngine, seed: u64, keys: u64) {
    let (applier, reader) = open(engine, StoreOptions::default()).expect("an empty store opens");
    let mut test = ListTest {
        random: RandomCommands::new(seed, KeyDistribution::Wide),
        model: ReferenceModel::new(),
        applier,
        reader,
    };
    test.execute(Request::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 100 }));
    let revisions = [(); ROUNDS].map(|()| test.rewrite(keys));
    test.applier.commit().expect("the engine works");
    for revision in [revisions[0], revisions[1] - 1, revisions[2]] {
        test.check_lists(revision);
    }

    let compact_revision = revisions[2] - 1;
    test.execute(Request::Compaction(CompactionRequest {
        revision: compact_revision,
        physical: false,
    }));
    test.applier.commit().expect("the engine works");
    while test
        .reader
        .collect_garbage_step(1000)
        .expect("the engine works")
    {}
    for revision in [compact_revision, revisions[2]] {
        test.check_lists(revision);
    }

    let [uncommitted, ..] = [(); 3].map(|()| test.rewrite(keys.min(300)));
    for revision in [revisions[3], uncommitted] {
        let list = OpRequest::RequestRange(list_all(revision));
        test.execute(txn([list, delete(0)]));
    }
}

struct ListTest {
    random: RandomCommands,
    model: ReferenceModel,
    applier: Applier,
    reader: Reader,
}

impl ListTest {
    fn execute(&mut self, request: Request) {
        let command = Command {
            request: Some(request),
            ..Command::default()
        };
        let result = self.applier.execute(&command, Term(1));
        let is_equal = result.expect("the engine works") == self.model.execute(&command, Term(1));
        assert!(is_equal, "{command:?}");
    }

    /// Changes almost every key, in a random order, and returns the revision afterwards.
    fn rewrite(&mut self, keys: u64) -> i64 {
        let mut numbers: Vec<u64> = (0..keys).collect();
        numbers.sort_by_cached_key(|_| self.random.below(u64::MAX));
        for numbers in numbers.chunks(KEYS_PER_TXN) {
            let mut ops = Vec::new();
            for &number in numbers {
                match self.random.below(100) {
                    0 => {}
                    1 => ops.push(delete(number)),
                    2 => ops.extend([delete(number), self.put(number)]),
                    3 => ops.extend([self.put(number), self.put(number)]),
                    _ => ops.push(self.put(number)),
                }
            }
            self.execute(txn(ops));
        }
        self.model.revision
    }

    fn put(&mut self, number: u64) -> OpRequest {
        let value_bytes = [0, 600, 1500][self.random.below(3) as usize];
        OpRequest::RequestPut(PutRequest {
            key: wide_key(number),
            value: vec![self.random.below(256) as u8; value_bytes].into(),
            lease: self.random.below(2) as i64,
            ..PutRequest::default()
        })
    }

    fn check_lists(&mut self, revision: i64) {
        let keys_only = RangeRequest {
            keys_only: true,
            ..list_all(revision)
        };
        let random = [(); 4].map(|()| RangeRequest {
            revision,
            ..self.random.range_request(revision)
        });
        for request in [list_all(revision), keys_only].into_iter().chain(random) {
            let response = self.reader.range(&request).expect("read succeeds");
            // `assert_eq!` would print megabytes.
            assert!(Ok(response) == self.model.range(&request), "{request:?}");
        }
    }
}

fn list_all(revision: i64) -> RangeRequest {
    RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        ..RangeRequest::default()
    }
}

fn delete(number: u64) -> OpRequest {
    OpRequest::RequestDeleteRange(DeleteRangeRequest {
        key: wide_key(number),
        ..DeleteRangeRequest::default()
    })
}

fn txn(ops: impl IntoIterator<Item = OpRequest>) -> Request {
    let ops = ops.into_iter().map(|request| RequestOp {
        request: Some(request),
    });
    Request::Txn(TxnRequest {
        success: ops.collect(),
        ..TxnRequest::default()
    })
}
