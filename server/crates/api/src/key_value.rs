//! The KV service.

use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use metastore_auth::Identity;
use metastore_keyspace::auth::Credentials;

use metastore_keyspace::{Keyspace, quota, slow_requests};
use metastore_proto::RequestError;

use metastore_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
    request_op,
};
use metastore_store::validate::{self, RangeStreamError};
use metastore_store::{RangeChunk, RangeCursor, ReadBudget, Reader};
use metastore_telemetry::metrics::{METRICS, RequestKind};
use metastore_telemetry::traces;
use opentelemetry::KeyValue;
use prost::Message;
use tonic::Status;

use crate::admission::{Call, StreamCall};
use crate::key_length;
use crate::throttle::{Fraction, ReadKind, Resource, STREAM_BYTES, WriteCost};

/// Keys in the first chunk of a stream; etcd's `initialStreamChunkLimit`.
const FIRST_CHUNK_KEYS: usize = 10;
/// The intended size of a chunk while the stream memory pool is busy.
const SMALL_CHUNK_BYTES: usize = 64 << 10;
/// A chunk may be up to twice as large as intended, and still counts as small.
const SMALL_CHUNK_BYTES_MAX: u64 = 2 * SMALL_CHUNK_BYTES as u64;
/// Larger chunks may fill only this share of the stream memory, to leave room for watches and other
/// streams.
const LARGE_CHUNKS_SHARE: Fraction = Fraction::new(1, 2);
/// A stream holds this many chunks, because the previous one may still be in the connection's
/// buffer.
const CHUNKS_IN_MEMORY: u64 = 2;
/// Learner policy: learners serve only serializable reads.
pub fn is_allowed_on_learner(request: &RangeRequest) -> bool {
    request.serializable
}

/// Handles `KV.Range`.
///
/// # Errors
/// `InvalidArgument` for an empty key or invalid sort option, `OutOfRange` for a compacted or
/// future revision, `PermissionDenied`, or `Unavailable` if a linearizable read cannot reach a
/// quorum.
pub async fn range(call: &Call, request: RangeRequest) -> Result<RangeResponse, Status> {
    validate::range(&request)?;
    let started = Instant::now();
    let attributes = range_attributes(&request);
    let handler = pin!(serve_range(call, request, started));
    let result = traces::in_span("range", attributes, handler).await;
    METRICS.request_duration.observe(
        RequestKind::Range,
        result.is_ok(),
        started.elapsed().as_secs_f64(),
    );
    Ok(result?)
}

async fn serve_range(
    call: &Call,
    request: RangeRequest,
    started: Instant,
) -> Result<RangeResponse, RequestError> {
    let keyspace = call.keyspace();
    let identity = prepare_range(keyspace, &call.credentials, &request).await?;
    let read_started = Instant::now();
    let result = read(call, &request).await;
    observe_range(read_started, result.is_ok());
    keyspace.check_auth_unchanged(identity.as_ref())?;
    let mut response = result?;
    let elapsed = started.elapsed();
    let threshold = keyspace.options().warning_apply_duration;
    if elapsed > threshold {
        slow_requests::warn_slow_range(elapsed, threshold, &request, &response);
    }
    keyspace.complete_header(&mut response.header);
    if !request.serializable
        && response.kvs.len() <= 1
        && let Some((progress, remote)) = call.services().early_progress().zip(call.remote())
    {
        progress.after_read(remote, &request.key);
    }
    Ok(response)
}

/// Waits for the read index if the read is linearizable, checks permissions, and returns the
/// client's identity.
async fn prepare_range(
    keyspace: &Keyspace,
    credentials: &Credentials,
    request: &RangeRequest,
) -> Result<Option<Identity>, RequestError> {
    if !request.serializable {
        keyspace.linearize().await?;
    }
    let identity = keyspace
        .authorize(credentials, |state, identity| {
            state.check_range(identity, &request.key, &request.range_end)
        })
        .await?;
    Ok(identity)
}

async fn read(call: &Call, request: &RangeRequest) -> Result<RangeResponse, RequestError> {
    let kind = if request.range_end.is_empty() {
        ReadKind::Point
    } else {
        ReadKind::Range
    };
    let reader = call.keyspace().reader();
    let request = request.clone();
    call.read(kind, move |budget: &ReadBudget<'_>| {
        reader.try_range(&request, budget)
    })
    .await
}

/// Handles `KV.Put`.
///
/// # Errors
/// `InvalidArgument` for an empty key, a new key that is too long or an oversized request,
/// `NotFound` for an unknown lease, `ResourceExhausted` above the quota, `PermissionDenied`, or
/// `Unavailable`, after which the write may still be applied.
pub async fn put(call: &Call, request: PutRequest) -> Result<PutResponse, Status> {
    let keyspace = call.keyspace();
    keyspace
        .check_quota(quota::put_cost(&request), &call.credentials)
        .await?;
    validate::put(&request)?;
    key_length::check_put(call, &request).await?;
    let key = traces::is_enabled().then(|| traces::text(&request.key));
    let attributes = || vec![KeyValue::new("key", key.unwrap_or_default())];
    let proposal = pin!(call.propose(WriteCost::of_put(&request), request));
    let mut response = traces::in_span("put", attributes, proposal).await?;
    keyspace.complete_header(&mut response.header);
    Ok(response)
}

pub async fn delete_range(
    call: &Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let keyspace = call.keyspace();
    validate::delete_range(&request)?;
    let attributes = traces::is_enabled().then(|| {
        vec![
            KeyValue::new("range_begin", traces::text(&request.key)),
            KeyValue::new("range_end", traces::text(&request.range_end)),
        ]
    });
    let proposal = pin!(call.propose(WriteCost::of_delete(&request), request));
    let attributes = || attributes.unwrap_or_default();
    let mut response = traces::in_span("delete_range", attributes, proposal).await?;
    keyspace.complete_header(&mut response.header);
    Ok(response)
}

/// Handles `KV.Txn`.
///
/// # Errors
/// `InvalidArgument` for duplicate keys or too many operations, or any error of the operations it
/// contains. After `Unavailable`, its writes may still be applied.
pub async fn txn(call: &Call, request: TxnRequest) -> Result<TxnResponse, Status> {
    let keyspace = call.keyspace();
    keyspace
        .check_quota(quota::txn_cost(&request), &call.credentials)
        .await?;
    validate::txn(&request, keyspace.txn_operations_max())?;
    let attributes = traces::is_enabled().then(|| txn_attributes(&request));
    let attributes = || attributes.unwrap_or_default();
    let mut response = if validate::is_read_only(&request) {
        let handler = pin!(read_only_txn(call, request));
        traces::in_span("txn", attributes, handler).await?
    } else {
        key_length::check_txn(call, &request).await?;
        let compare_key = request.compare.first().map(|compare| compare.key.clone());
        let proposal = pin!(call.propose(WriteCost::of_txn(&request), request));
        let response: TxnResponse = traces::in_span("txn", attributes, proposal).await?;
        if !response.succeeded
            && let Some(key) = compare_key
            && let Some((progress, remote)) = call.services().early_progress().zip(call.remote())
        {
            progress.after_conflict(remote, &key);
        }
        response
    };
    keyspace.complete_header(&mut response.header);
    Ok(response)
}

async fn read_only_txn(call: &Call, request: TxnRequest) -> Result<TxnResponse, RequestError> {
    let started = Instant::now();
    let keyspace = call.keyspace();
    if !validate::is_serializable(&request) {
        keyspace.linearize().await?;
    }
    let reader = keyspace.reader();
    let identity = authorize_txn(call, &request, &reader).await?;
    let request = Arc::new(request);
    let read_started = Instant::now();
    let result = read_txn(call, reader, Arc::clone(&request)).await;
    METRICS.request_duration.observe(
        RequestKind::ReadonlyTxn,
        result.is_ok(),
        read_started.elapsed().as_secs_f64(),
    );
    keyspace.check_auth_unchanged(identity.as_ref())?;
    let response = result?;
    let elapsed = started.elapsed();
    let threshold = keyspace.options().warning_apply_duration;
    if elapsed > threshold {
        slow_requests::warn_slow_read_only_txn(elapsed, threshold, &request, &response);
    }
    Ok(response)
}

/// Like [`read`], for a read-only transaction.
async fn read_txn(
    call: &Call,
    reader: Arc<Reader>,
    request: Arc<TxnRequest>,
) -> Result<TxnResponse, RequestError> {
    let read = move |budget: &ReadBudget<'_>| reader.try_read_only_txn(&request, budget);
    call.read(ReadKind::Range, read).await
}

/// Checks permissions for a read-only transaction and returns the client's identity.
async fn authorize_txn(
    call: &Call,
    request: &TxnRequest,
    reader: &Reader,
) -> Result<Option<Identity>, RequestError> {
    let keyspace = call.keyspace();
    if !keyspace.auth().is_enabled() {
        return Ok(None);
    }
    let identity = keyspace.identify(&call.credentials).await?;
    let state = keyspace.auth().state();
    state.check_txn(identity.as_ref(), reader, request)?;
    Ok(identity)
}

pub async fn compact(
    call: &Call,
    request: CompactionRequest,
) -> Result<CompactionResponse, Status> {
    let keyspace = call.keyspace();
    let CompactionRequest { revision, physical } = request;
    let attributes = || {
        vec![
            KeyValue::new("is_physical", physical),
            KeyValue::new("rev", revision),
        ]
    };
    let proposal = call.propose(WriteCost::default(), request);
    let mut response = traces::in_span("compact", attributes, proposal).await?;
    if physical {
        keyspace.compaction().wait_finished(revision).await;
    }
    response.header = Some(keyspace.header());
    Ok(response)
}

pub async fn range_stream(
    call: StreamCall,
    request: RangeRequest,
) -> Result<BoxStream<'static, Result<RangeStreamResponse, Status>>, Status> {
    validate::range_stream(&request).map_err(|rejection| match rejection {
        RangeStreamError::Invalid(error) => Status::from(error),
        RangeStreamError::Unimplemented(text) => Status::unimplemented(text),
    })?;
    let keyspace = Arc::clone(call.keyspace());
    let identity = prepare_range(&keyspace, &call.credentials, &request).await?;
    let chunks = stream_range(call, request);
    Ok(recheck_auth_at_end(keyspace, identity, chunks).boxed())
}

/// The attributes of etcd's range span. Only built while tracing is enabled.
fn range_attributes(request: &RangeRequest) -> impl FnOnce() -> Vec<KeyValue> + use<> {
    let attributes = traces::is_enabled().then(|| {
        vec![
            KeyValue::new("range_begin", traces::text(&request.key)),
            KeyValue::new("range_end", traces::text(&request.range_end)),
            KeyValue::new("rev", request.revision),
            KeyValue::new("limit", request.limit),
            KeyValue::new("count_only", request.count_only),
            KeyValue::new("keys_only", request.keys_only),
        ]
    });
    || attributes.unwrap_or_default()
}

fn txn_attributes(request: &TxnRequest) -> Vec<KeyValue> {
    use request_op::Request;

    let compare_keys = request.compare.iter().map(|compare| &compare.key);
    let first_compare_key = compare_keys.into_iter().find(|key| !key.is_empty());
    let first_op = request
        .success
        .iter()
        .find_map(|op| match op.request.as_ref()? {
            Request::RequestPut(put) => Some((&put.key, "put")),
            Request::RequestRange(range) => Some((&range.key, "range")),
            Request::RequestDeleteRange(delete) => Some((&delete.key, "delete_range")),
            Request::RequestTxn(_) => None,
        });
    let first_lease = request
        .success
        .iter()
        .find_map(|op| match op.request.as_ref()? {
            Request::RequestPut(put) => Some(put.lease),
            _ => None,
        });

    let to_i64 = |length: usize| i64::try_from(length).unwrap_or(i64::MAX);
    let (key, kind) = first_op.map_or((String::new(), ""), |(key, kind)| (traces::text(key), kind));
    vec![
        KeyValue::new(
            "compare_first_key",
            first_compare_key.map_or(String::new(), |key| traces::text(key)),
        ),
        KeyValue::new("success_first_key", key),
        KeyValue::new("success_first_type", kind),
        KeyValue::new("success_first_lease", first_lease.unwrap_or(-1)),
        KeyValue::new("compare_len", to_i64(request.compare.len())),
        KeyValue::new("success_len", to_i64(request.success.len())),
        KeyValue::new("failure_len", to_i64(request.failure.len())),
        KeyValue::new("read_only", validate::is_read_only(request)),
    ]
}

/// Records the duration of a range read. As in etcd's `EtcdServer.rangeStream`, each chunk of a
/// stream counts as one read.
fn observe_range(started: Instant, success: bool) {
    METRICS.range_duration[usize::from(success)].observe(started.elapsed().as_secs_f64());
}

/// Passes the chunks through, then fails the stream if users or roles changed meanwhile.
fn recheck_auth_at_end(
    keyspace: Arc<Keyspace>,
    identity: Option<Identity>,
    chunks: impl Stream<Item = Result<RangeStreamResponse, Status>> + Send,
) -> impl Stream<Item = Result<RangeStreamResponse, Status>> + Send {
    let end =
        futures::stream::once(async move { keyspace.check_auth_unchanged(identity.as_ref()) })
            .filter_map(|result| std::future::ready(result.err().map(|error| Err(error.into()))));
    chunks.chain(end)
}

/// The number of keys in the first chunk. As in etcd's `EtcdServer.rangeStream`, a negative limit
/// returns the whole range in one chunk.
fn first_chunk_keys(request: &RangeRequest) -> usize {
    if request.limit < 0 {
        usize::MAX
    } else {
        FIRST_CHUNK_KEYS
    }
}

/// Reads the next chunk. If the stream cannot get the memory for it, `keys` is reduced.
///
/// A client may read its streams in any order, so an unread chunk must not make other reads wait
/// for response memory. It counts as stream memory instead.
async fn read_chunk(
    call: &StreamCall,
    cursor: &mut RangeCursor,
    keys: &mut usize,
) -> Result<RangeChunk, RequestError> {
    loop {
        let start = cursor.clone();
        let limit = *keys;
        let read = move |budget: &ReadBudget<'_>| {
            let mut cursor = start.clone();
            let chunk = cursor.next_chunk(limit, budget)?;
            Ok(chunk.map(|chunk| (chunk, cursor, budget.retained_bytes())))
        };
        let ((chunk, advanced, bytes), _memory) = call.client().read(ReadKind::Range, read).await?;

        let needed = STREAM_BYTES + CHUNKS_IN_MEMORY * bytes;
        let pool = call.services.throttle().pool(Resource::StreamMemory);
        let is_small = bytes <= SMALL_CHUNK_BYTES_MAX || chunk.kvs.len() <= 1;
        let leaves_room =
            is_small || pool.used() + needed <= LARGE_CHUNKS_SHARE.of(pool.capacity());
        if leaves_room && call.memory.lock().try_resize(needed) {
            *cursor = advanced;
            return Ok(chunk);
        }
        if chunk.kvs.len() <= 1 {
            return Err(call
                .services
                .throttle()
                .reject(Resource::StreamMemory)
                .into());
        }
        *keys = chunk.kvs.len() / 2;
    }
}

/// Streams a range at a single revision. Only the last chunk has the header, `more` and `count`.
fn stream_range(
    call: StreamCall,
    request: RangeRequest,
) -> impl Stream<Item = Result<RangeStreamResponse, Status>> + Send {
    let keyspace = Arc::clone(call.keyspace());

    async_stream::try_stream! {
        let mut cursor = keyspace
            .reader()
            .range_stream_start(&request)
            .map_err(RequestError::from)?;
        let mut chunk_keys = first_chunk_keys(&request);
        loop {
            let read_started = Instant::now();
            let chunk = read_chunk(&call, &mut cursor, &mut chunk_keys).await;
            observe_range(read_started, chunk.is_ok());
            let chunk = chunk?;
            let done = chunk.done;
            let mut response = RangeResponse {
                kvs: chunk.kvs,
                more: chunk.more,
                count: chunk.count,
                ..Default::default()
            };
            let size = response.encoded_len();
            if done {
                response.header = Some(keyspace.header_at(chunk.revision));
            }
            yield RangeStreamResponse { range_response: Some(response) };
            if done {
                return;
            }
            let is_memory_scarce = call.services.throttle().pool(Resource::StreamMemory).is_busy();
            let chunk_bytes = if is_memory_scarce { SMALL_CHUNK_BYTES } else { keyspace.options().request_bytes_max };
            // Double or halve the keys per chunk, so that a chunk's encoded size approaches the
            // maximum request size.
            if size < chunk_bytes / 2 {
                chunk_keys = chunk_keys.saturating_mul(2);
            } else if size > chunk_bytes * 2 {
                chunk_keys = (chunk_keys / 2).max(1);
            }
        }
    }
}
