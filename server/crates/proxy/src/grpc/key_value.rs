//! The KV service: serves reads from the cache and forwards everything else.

use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use metastore_client::trailers;
use metastore_grpc::ResponseBody;
use metastore_grpc::frame;
use metastore_grpc::in_process::{Responses, one_message};
use metastore_grpc::rpc;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeStreamResponse,
    RequestOp, TxnRequest, request_op::Request,
};
use metastore_revision_model::KeyRange;
use tonic::Status;
use tonic::body::Body;

use super::cache::{Cache, CacheKey, CacheResult};
use super::metrics::ProxyMetrics;
use super::namespace::Namespace;
use super::upstream_kv::{UpstreamKv, decode, encode};

/// Handles key-value calls.
pub struct KeyValueProxy {
    kv: UpstreamKv,
    cache: Cache,
    metrics: ProxyMetrics,
}

impl KeyValueProxy {
    /// Creates a service that reaches the cluster through `kv`.
    pub fn new(kv: UpstreamKv, metrics: ProxyMetrics) -> Self {
        Self {
            kv,
            cache: Cache::default(),
            metrics,
        }
    }

    /// Handles `Range`.
    ///
    /// # Errors
    /// `InvalidArgument` for an empty key, `OutOfRange` for a compacted revision, or the cluster's
    /// gRPC error.
    pub async fn range(&self, headers: &HeaderMap, message: Bytes) -> Result<Bytes, Status> {
        let request: RangeRequest = decode(message.clone())?;
        if request.key.is_empty() {
            return Err(EtcdError::EmptyKey.into());
        }
        // Authenticated requests bypass the cache, so that one user's response is never served to
        // another.
        if !is_anonymous(headers) {
            return self.kv.range(headers, request, message).await;
        }
        let key = cache_key(&request);
        if request.serializable {
            match self.cache.get(&key) {
                CacheResult::Hit(response) => {
                    self.metrics.cache_hits.inc();
                    return Ok(response);
                }
                CacheResult::Compacted => {
                    self.metrics.cache_hits.inc();
                    return Err(EtcdError::Compacted.into());
                }
                CacheResult::Miss => self.metrics.cache_misses.inc(),
            }
        }
        let read = self.cache.begin(key);
        let response = self.kv.range(headers, request, message).await?;
        read.complete(&response);
        self.update_cache_gauge();
        Ok(response)
    }

    /// Handles `RangeStream`.
    ///
    /// # Errors
    /// `InvalidArgument` for an empty key, or the cluster's gRPC error if the stream cannot be
    /// opened.
    pub async fn range_stream(
        &self,
        headers: &HeaderMap,
        message: Bytes,
    ) -> Result<Response<Body>, Status> {
        let mut request: RangeRequest = decode(message)?;
        if !self.kv.namespace.is_empty() {
            self.kv.namespace.prefix_range(&mut request)?;
        }

        let path = rpc::RANGE_STREAM.path();
        let body = one_message(&request);
        let response = self.kv.upstream.stream(path, headers, body).await?;
        if self.kv.namespace.is_empty() {
            return Ok(response);
        }

        let namespace = self.kv.namespace.clone();
        Ok(response.map(|body| {
            let responses = Responses::new(Response::new(ResponseBody::streaming(body)));
            let frames = responses
                .map(move |message| {
                    let mut response: RangeStreamResponse = decode(message?)?;
                    if let Some(range) = &mut response.range_response {
                        namespace.strip_range(range);
                    }
                    Ok(frame::encode(&response))
                })
                .map(Some)
                .chain(futures::stream::once(std::future::ready(None)));
            let frames = frames.map(|item: Option<Result<Bytes, Status>>| match item {
                Some(Ok(bytes)) => Ok(Frame::data(bytes)),
                Some(Err(status)) => trailers(&status).map(Frame::trailers),
                None => trailers(&Status::ok("")).map(Frame::trailers),
            });
            Body::new(StreamBody::new(frames))
        }))
    }

    /// Handles `Put`. Fails with the cluster's gRPC error, or `Unavailable` if no member is
    /// reachable.
    pub async fn put(&self, headers: &HeaderMap, message: Bytes) -> Result<Bytes, Status> {
        let request: PutRequest = decode(message.clone())?;
        let range = KeyRange::single(request.key.clone());
        let path = rpc::PUT.path();
        let prefix = Namespace::prefix_put;
        let strip = Namespace::strip_put;
        let forward = self
            .kv
            .write(path, headers, request, message, prefix, strip);
        self.write(forward, &[range]).await
    }

    /// Handles `DeleteRange`. Fails with the cluster's gRPC error, or `Unavailable` if no member is
    /// reachable.
    pub async fn delete_range(&self, headers: &HeaderMap, message: Bytes) -> Result<Bytes, Status> {
        let request: DeleteRangeRequest = decode(message.clone())?;
        let range = KeyRange::new(request.key.clone(), request.range_end.clone());
        let path = rpc::DELETE_RANGE.path();
        let prefix = Namespace::prefix_delete_range;
        let strip = Namespace::strip_delete_range;
        let forward = self
            .kv
            .write(path, headers, request, message, prefix, strip);
        self.write(forward, &[range]).await
    }

    /// Handles `Txn`. Fails with the cluster's gRPC error, or `Unavailable` if no member is
    /// reachable.
    pub async fn txn(&self, headers: &HeaderMap, message: Bytes) -> Result<Bytes, Status> {
        let request: TxnRequest = decode(message.clone())?;
        let mut changed = Vec::new();
        collect_invalidations(&request, &mut changed);
        let path = rpc::TXN.path();
        let prefix = Namespace::prefix_txn;
        let strip = Namespace::strip_txn;
        let forward = self
            .kv
            .write(path, headers, request, message, prefix, strip);
        self.write(forward, &changed).await
    }

    /// Handles `Compact`. Fails with the cluster's gRPC error, or `Unavailable` if no member is
    /// reachable.
    pub async fn compact(&self, headers: &HeaderMap, message: Bytes) -> Result<Bytes, Status> {
        let request: CompactionRequest = decode(message.clone())?;
        let path = rpc::COMPACT.path();
        let response = self.kv.upstream.unary(path, headers, message).await?;
        self.cache.compact(request.revision);
        Ok(response)
    }

    async fn write(
        &self,
        forward: impl Future<Output = Result<Bytes, Status>>,
        changed: &[KeyRange],
    ) -> Result<Bytes, Status> {
        let write = PendingWrite {
            cache: &self.cache,
            changed,
        };
        let response = forward.await;
        drop(write);
        self.update_cache_gauge();
        response
    }

    fn update_cache_gauge(&self) {
        self.metrics.cache_keys.set(self.cache.size() as i64);
    }
}

/// A write in flight, which invalidates the cache when dropped. Failed and cancelled writes
/// invalidate the cache too, since the cluster may have executed them.
struct PendingWrite<'a> {
    cache: &'a Cache,
    changed: &'a [KeyRange],
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        for interval in self.changed {
            self.cache.invalidate(interval);
        }
    }
}

/// Whether the request has no credentials.
fn is_anonymous(headers: &HeaderMap) -> bool {
    !headers.contains_key("token") && !headers.contains_key("authorization")
}

fn cache_key(request: &RangeRequest) -> CacheKey {
    let normalized = RangeRequest {
        serializable: true,
        ..request.clone()
    };
    CacheKey {
        encoded: encode(&normalized),
        range: KeyRange::new(request.key.clone(), request.range_end.clone()),
        revision: request.revision,
    }
}

/// Collects the keys to invalidate in the cache: the keys that either branch of a transaction
/// writes, and the compared keys, because the client may have seen a newer version of a compared
/// key than the cache holds.
fn collect_invalidations(request: &TxnRequest, changed: &mut Vec<KeyRange>) {
    changed.extend(
        request
            .compare
            .iter()
            .map(|compare| KeyRange::new(compare.key.clone(), compare.range_end.clone())),
    );
    for RequestOp { request } in request.success.iter().chain(&request.failure) {
        match request {
            Some(Request::RequestPut(put)) => changed.push(KeyRange::single(put.key.clone())),
            Some(Request::RequestDeleteRange(delete)) => {
                changed.push(KeyRange::new(delete.key.clone(), delete.range_end.clone()))
            }
            Some(Request::RequestTxn(txn)) => collect_invalidations(txn, changed),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn txn_invalidates_keys_written_in_any_branch() {
        let put = |key: &'static str| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: key.into(),
                ..Default::default()
            })),
        };
        let request = TxnRequest {
            success: vec![RequestOp {
                request: Some(Request::RequestTxn(TxnRequest {
                    failure: vec![put("a")],
                    ..Default::default()
                })),
            }],
            failure: vec![put("b")],
            ..Default::default()
        };
        let mut changed = Vec::new();
        collect_invalidations(&request, &mut changed);
        let keys: Vec<_> = changed.iter().map(|range| &range.start[..]).collect();
        assert_eq!(keys, [&b"a"[..], b"b"]);
    }
}
