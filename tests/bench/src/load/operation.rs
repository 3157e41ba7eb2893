//! The unary operations: what a client sends, and what it expects back.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use http::Uri;
use metastore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use metastore_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::body::{Template, random_value};
use super::object;
use super::recorder::{Recorder, RunState};
use super::wire::{self, header_revision};
use super::{LoadOptions, Operation};
use crate::client::{CallError, Connection, frame};

/// The number of keys that each [`Operation::TxnCas`] client cycles through. Clients do not share keys.
const CAS_KEYS_PER_CLIENT: usize = 16;

/// Share of reads in [`Operation::Mixed`].
const MIXED_READ_SHARE: f64 = 0.75;

/// Share of reads in [`Operation::TxnMixed`].
const TXN_READ_SHARE: f64 = 0.8;

/// One load-generating client.
pub struct Worker {
    options: LoadOptions,
    connection: Connection,
    run_state: Arc<RunState>,
    random: StdRng,
    put: Uri,
    range: Uri,
    range_stream: Uri,
    txn: Uri,
    put_body: Template,
    get_body: Template,
    /// The next page's first key, and the list's revision, which is 0 for a new list.
    list_cursor: (u64, i64),
    /// The compare-and-swap keys with their last known mod revisions, and the index of the next one.
    cas_keys: Vec<(Bytes, i64)>,
    next_cas_index: usize,
}

impl Worker {
    /// Creates a worker. `client` is its index among the run's clients.
    pub fn new(
        options: &LoadOptions,
        client: usize,
        connection: Connection,
        run_state: &Arc<RunState>,
    ) -> Self {
        let keys = &options.keys;
        let serializable = options.operation == Operation::GetSerializable;
        let cas_keys = (0..CAS_KEYS_PER_CLIENT)
            .map(|index| {
                let number = (client * CAS_KEYS_PER_CLIENT + index) as u64;
                (Bytes::from(keys.key(number)), 0)
            })
            .collect();
        let endpoint = connection.endpoint();
        Self {
            options: options.clone(),
            put: endpoint.method("etcdserverpb.KV/Put"),
            range: endpoint.method("etcdserverpb.KV/Range"),
            range_stream: endpoint.method("etcdserverpb.KV/RangeStream"),
            txn: endpoint.method("etcdserverpb.KV/Txn"),
            put_body: Template::put(keys, options.value_bytes),
            get_body: Template::get(keys, serializable),
            connection,
            run_state: Arc::clone(run_state),
            random: StdRng::from_os_rng(),
            list_cursor: (0, 0),
            cas_keys,
            next_cas_index: 0,
        }
    }

    /// Makes one call. Returns how many operations it counts as, or 0 if there is nothing left to do.
    pub async fn step(&mut self, recorder: &mut Recorder) -> Result<u64, CallError> {
        match self.options.operation {
            Operation::Put => self.put().await,
            Operation::Fill => self.fill().await,
            Operation::Get | Operation::GetSerializable => self.get().await,
            Operation::TxnCas => self.compare_and_swap(recorder).await,
            Operation::TxnPuts => self.put_batch().await,
            Operation::TxnMixed => self.mixed_txn().await,
            Operation::RangeStream => self.stream_all().await,
            Operation::List => self.list().await,
            Operation::Page => self.read_page(0, 0).await.map(|_| 1),
            Operation::PageRandom => {
                let key_count = self.options.keys.count;
                let first =
                    self.random.random_range(0..key_count - self.options.page.min(key_count - 1));
                self.read_page(first, 0).await.map(|_| 1)
            }
            Operation::Count => self.count().await,
            Operation::Mixed if self.random.random_bool(MIXED_READ_SHARE) => self.get().await,
            Operation::Mixed => self.put().await,
            Operation::Watch | Operation::KeepAlive => {
                unreachable!("watch and keep-alive workloads do not use Worker")
            }
        }
    }

    async fn put(&mut self) -> Result<u64, CallError> {
        let key = self.choose_key();
        self.put_key(key).await
    }

    async fn put_key(&mut self, key: u64) -> Result<u64, CallError> {
        let body = match self.options.objects {
            Some(encoding) => frame(&PutRequest {
                key: self.options.keys.key(key).into(),
                value: object::pod(encoding, &mut self.random).into(),
                ..PutRequest::default()
            }),
            None => self.put_body.fill(key, &mut self.random),
        };
        self.connection.call(&self.put, body).await?;
        Ok(1)
    }

    async fn fill(&mut self) -> Result<u64, CallError> {
        let first = self.run_state.next_key.fetch_add(self.options.batch, Relaxed);
        let end = (first + self.options.batch).min(self.options.keys.count);
        if first >= end {
            return Ok(0);
        }
        if self.options.batch == 1 {
            self.put_key(first).await?;
        } else {
            let success = (first..end).map(|number| self.put_operation(number));
            let success = success.collect();
            self.send_txn(success).await?;
        }
        Ok(end - first)
    }

    /// Puts the next `batch` keys, wrapping around.
    async fn put_batch(&mut self) -> Result<u64, CallError> {
        let first = self.run_state.next_key.fetch_add(self.options.batch, Relaxed);
        let (count, key_count) = (self.options.batch, self.options.keys.count);
        let success = (first..first + count).map(|number| self.put_operation(number % key_count));
        let success = success.collect();
        self.send_txn(success).await?;
        Ok(1)
    }

    /// A transaction that reads one key, or puts one.
    async fn mixed_txn(&mut self) -> Result<u64, CallError> {
        let key = self.choose_key();
        let operation = if self.random.random_bool(TXN_READ_SHARE) {
            get_operation(self.options.keys.key(key).into())
        } else {
            self.put_operation(key)
        };
        self.send_txn(vec![operation]).await?;
        Ok(1)
    }

    async fn send_txn(&mut self, success: Vec<RequestOp>) -> Result<(), CallError> {
        let request = TxnRequest { success, ..Default::default() };
        self.connection.call(&self.txn, frame(&request)).await?;
        Ok(())
    }

    fn put_operation(&mut self, number: u64) -> RequestOp {
        let value = match self.options.objects {
            Some(encoding) => object::pod(encoding, &mut self.random).into(),
            None => Bytes::from_static(random_value(self.options.value_bytes, &mut self.random)),
        };
        put_operation(self.options.keys.key(number).into(), value)
    }

    /// Streams all keys in one call. Each key counts as an operation.
    async fn stream_all(&mut self) -> Result<u64, CallError> {
        let request = RangeRequest {
            key: self.options.keys.prefix.clone().into(),
            range_end: self.options.keys.end().into(),
            ..Default::default()
        };
        let method = &self.range_stream;
        let bytes = self.connection.call_streaming(method, frame(&request)).await?;
        self.check_response_size(self.options.keys.count, bytes)?;
        Ok(self.options.keys.count)
    }

    async fn get(&mut self) -> Result<u64, CallError> {
        let key = self.choose_key();
        let body = self.get_body.fill(key, &mut self.random);
        let response = self.connection.call(&self.range, body).await?;
        self.check_response_size(1, response.len())?;
        Ok(1)
    }

    /// Each client has its own keys, so conflicts only occur until it has learned their revisions.
    async fn compare_and_swap(&mut self, recorder: &mut Recorder) -> Result<u64, CallError> {
        let index = self.next_cas_index % self.cas_keys.len();
        self.next_cas_index += 1;
        let (key, expected_revision) = self.cas_keys[index].clone();
        let value = Bytes::from_static(random_value(self.options.value_bytes, &mut self.random));
        let request = TxnRequest {
            compare: vec![Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Mod.into(),
                key: key.clone(),
                target_union: Some(TargetUnion::ModRevision(expected_revision)),
                ..Default::default()
            }],
            success: vec![put_operation(key.clone(), value)],
            failure: vec![get_operation(key)],
        };
        let response = self.connection.call(&self.txn, frame(&request)).await?;
        let succeeded = wire::varint_field(&response, 2) == 1;
        self.cas_keys[index].1 = if succeeded {
            header_revision(&response)
        } else {
            recorder.conflicts += 1;
            current_mod_revision(&response)
        };
        Ok(1)
    }

    async fn list(&mut self) -> Result<u64, CallError> {
        let (first, revision) = self.list_cursor;
        let response = self.read_page(first, revision).await?;
        let next = first + self.options.page;
        self.list_cursor = match revision {
            _ if next >= self.options.keys.count => (0, 0),
            0 => (next, header_revision(&response)),
            pinned => (next, pinned),
        };
        Ok(1)
    }

    async fn read_page(&mut self, first: u64, revision: i64) -> Result<Bytes, CallError> {
        let request = RangeRequest {
            key: self.options.keys.key(first).into(),
            range_end: self.options.keys.end().into(),
            limit: self.options.page.cast_signed(),
            revision,
            ..Default::default()
        };
        let response = self.connection.call(&self.range, frame(&request)).await?;
        let values = self.options.page.min(self.options.keys.count - first);
        self.check_response_size(values, response.len())?;
        Ok(response)
    }

    async fn count(&mut self) -> Result<u64, CallError> {
        let request = RangeRequest {
            key: self.options.keys.prefix.clone().into(),
            range_end: self.options.keys.end().into(),
            count_only: true,
            ..Default::default()
        };
        let response = self.connection.call(&self.range, frame(&request)).await?;
        let count = wire::varint_field(&response, 4);
        if count != self.options.keys.count {
            return Err(CallError::Unexpected(format!(
                "got {count} keys, want {}",
                self.options.keys.count
            )));
        }
        Ok(1)
    }

    fn choose_key(&mut self) -> u64 {
        self.random.random_range(0..self.options.keys.count)
    }

    /// Checks that a response is large enough to hold the expected number of values.
    fn check_response_size(&self, values: u64, bytes: usize) -> Result<(), CallError> {
        let min_bytes =
            usize::try_from(values).unwrap_or(usize::MAX).saturating_mul(self.options.value_bytes);
        if bytes < min_bytes {
            return Err(CallError::Unexpected(format!(
                "{bytes} bytes is too short for {values} values; are the keys loaded?"
            )));
        }
        Ok(())
    }
}

fn get_operation(key: Bytes) -> RequestOp {
    let range = RangeRequest { key, ..Default::default() };
    RequestOp { request: Some(request_op::Request::RequestRange(range)) }
}

fn put_operation(key: Bytes, value: Bytes) -> RequestOp {
    let put = PutRequest { key, value, ..Default::default() };
    RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

/// The mod revision of the key that the failure branch read; 0 when there is none.
fn current_mod_revision(response: &[u8]) -> i64 {
    // TxnResponse.responses → ResponseOp.response_range → RangeResponse.kvs → KeyValue.mod_revision
    let range = wire::bytes_field(wire::bytes_field(response, 3), 1);
    wire::varint_field(wire::bytes_field(range, 2), 3).cast_signed()
}
