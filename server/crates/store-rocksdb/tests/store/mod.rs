//! A store over an engine, with shortcuts for bulk commands.
#![allow(dead_code, reason = "each test binary uses a part of it")]

use std::ops::Range;

use bytes::Bytes;
use metastore_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use metastore_proto::internal::command::Request;
use metastore_revision_model::prefix_end;
use metastore_store::{Applier, Committed, Reader, SharedEngine, StoreOptions};

pub struct Store {
    pub applier: Applier,
    pub reader: Reader,
}

impl Store {
    pub fn open(engine: SharedEngine) -> Self {
        let (applier, reader) =
            metastore_store::open(engine, StoreOptions::default()).expect("the store opens");
        Self { applier, reader }
    }

    pub fn execute(&mut self, request: Request) {
        metastore_store::reference_model::execute(&mut self.applier, request);
    }

    /// Executes the requests and commits them as one batch.
    pub fn apply(&mut self, requests: impl IntoIterator<Item = Request>) -> Committed {
        requests
            .into_iter()
            .for_each(|request| self.execute(request));
        self.applier.commit().expect("the engine works")
    }

    pub fn put_all(&mut self, prefix: &str, numbers: Range<usize>, value: &[u8]) {
        self.apply(numbers.map(|number| Request::Put(put(prefix, number, value))));
    }

    pub fn delete_prefix(&mut self, prefix: &str) -> Committed {
        let RangeRequest { key, range_end, .. } = list(prefix);
        self.apply([Request::DeleteRange(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        })])
    }

    /// Compacts the store and runs garbage collection to completion.
    pub fn compact_at(&mut self, revision: i64) {
        self.apply([Request::Compaction(CompactionRequest {
            revision,
            physical: false,
        })]);
        while self
            .reader
            .collect_garbage_step(1000)
            .expect("the engine works")
        {}
    }
}

pub fn put(prefix: &str, number: usize, value: &[u8]) -> PutRequest {
    let key = format!("{prefix}{number:08}").into();
    PutRequest {
        key,
        value: Bytes::copy_from_slice(value),
        ..PutRequest::default()
    }
}

pub fn list(prefix: &str) -> RangeRequest {
    let range_end = prefix_end(prefix.as_bytes());
    RangeRequest {
        key: prefix.to_owned().into(),
        range_end,
        ..RangeRequest::default()
    }
}
