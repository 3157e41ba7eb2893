//! Key-value calls to the cluster, with the namespace and read ordering applied.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use metastore_client::Cluster;
use metastore_grpc::{offload, rpc};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{RangeRequest, RangeResponse};
use prost::Message;
use tonic::Status;

use super::namespace::Namespace;

/// How many times per endpoint a monotonic read is retried while the responses are stale, as in
/// clientv3.
const ATTEMPTS_PER_ENDPOINT: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The same error message as clientv3's.
const NO_GREATER_REVISION: &str =
    "etcdclient: no cluster members have a revision higher than the previously received revision";

/// Sends key-value calls upstream, adding the namespace and optionally keeping reads monotonic.
pub struct UpstreamKv {
    pub upstream: Cluster,
    pub namespace: Namespace,
    /// The highest revision returned so far, or `None` if reads need not be monotonic.
    highest_revision: Option<AtomicI64>,
}

/// Decodes a message.
///
/// # Errors
/// `Internal` if the message is malformed.
pub fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message)
        .map_err(|error| Status::internal(format!("grpc: error unmarshalling request: {error}")))
}

/// Encodes a message.
pub fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

impl UpstreamKv {
    /// Creates the client. `is_monotonic` corresponds to `--experimental-serializable-ordering`.
    pub fn new(upstream: Cluster, namespace: Namespace, is_monotonic: bool) -> Self {
        Self {
            upstream,
            namespace,
            highest_revision: is_monotonic.then(AtomicI64::default),
        }
    }

    /// Reads a range. `message` is the encoded `request`.
    ///
    /// # Errors
    /// The cluster's status, `Unavailable` if the cluster is unreachable, or `Unknown` if no member
    /// has reached the highest revision returned so far.
    pub async fn range(
        &self,
        headers: &HeaderMap,
        mut request: RangeRequest,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        if self.namespace.is_empty() {
            return self.monotonic_range(headers, message).await;
        }
        self.namespace.prefix_range(&mut request)?;
        let response = self.monotonic_range(headers, encode(&request)).await?;
        self.strip(response, Namespace::strip_range).await
    }

    /// Forwards a write, applying the namespace with `add_prefix` and `strip_prefix`. `message` is
    /// the encoded `request`.
    ///
    /// # Errors
    /// The cluster's status, or `Unavailable` if the cluster is unreachable. Do not retry: the
    /// write may have been applied.
    pub async fn write<Request: Message, Response: Message + Default + 'static>(
        &self,
        path: &str,
        headers: &HeaderMap,
        mut request: Request,
        message: Bytes,
        add_prefix: fn(&Namespace, &mut Request) -> Result<(), EtcdError>,
        strip_prefix: fn(&Namespace, &mut Response),
    ) -> Result<Bytes, Status> {
        if self.namespace.is_empty() {
            return self.upstream.unary(path, headers, message).await;
        }
        add_prefix(&self.namespace, &mut request)?;
        let response = self.upstream.unary(path, headers, encode(&request)).await?;
        self.strip(response, strip_prefix).await
    }

    /// Removes the namespace from an encoded response.
    async fn strip<Response: Message + Default + 'static>(
        &self,
        response: Bytes,
        strip_prefix: fn(&Namespace, &mut Response),
    ) -> Result<Bytes, Status> {
        let namespace = self.namespace.clone();
        let stripped = offload::run(response.len(), move || {
            let mut response: Response = decode(response)?;
            strip_prefix(&namespace, &mut response);
            Ok(encode(&response))
        });
        stripped.await
    }

    /// Reads a range. If reads must be monotonic, retries while the response's revision is below
    /// `highest_revision`.
    async fn monotonic_range(&self, headers: &HeaderMap, message: Bytes) -> Result<Bytes, Status> {
        let path = rpc::RANGE.path();
        let Some(highest) = &self.highest_revision else {
            return self.upstream.unary(path, headers, message).await;
        };
        let min_revision = highest.load(Ordering::Acquire);
        for _ in 0..ATTEMPTS_PER_ENDPOINT * self.upstream.endpoint_count() + 1 {
            let response = self.upstream.unary(path, headers, message.clone()).await?;
            let encoded = response.clone();
            let header = move || decode(encoded).map(|decoded: RangeResponse| decoded.header);
            let header = offload::run(response.len(), header).await?;
            let revision = header.map_or(0, |header| header.revision);
            if revision >= min_revision {
                highest.fetch_max(revision, Ordering::AcqRel);
                return Ok(response);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err(Status::unknown(NO_GREATER_REVISION))
    }
}
