//! gRPC clients for one endpoint.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper_util::rt::TokioIo;
use metastore_proto::KeyValue;
use metastore_proto::etcdserverpb::{
    self as pb, cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::wait::eventually;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// All services of one member, on one connection.
#[derive(Clone, Debug)]
pub struct Client {
    /// The KV service.
    pub kv: KvClient<Channel>,
    /// The Watch service.
    pub watch: WatchClient<Channel>,
    /// The Lease service.
    pub lease: LeaseClient<Channel>,
    /// The Cluster service.
    pub cluster: ClusterClient<Channel>,
    /// The Maintenance service.
    pub maintenance: MaintenanceClient<Channel>,
    /// The underlying channel, for other services.
    pub channel: Channel,
}

impl Client {
    /// Creates a client for `http://host:port` that connects lazily and reconnects as needed.
    pub fn new(endpoint: &str) -> Self {
        Self::with_channel(parse_endpoint(endpoint.to_owned()).connect_lazy())
    }

    /// Like [`new`](Self::new), with a timeout per call. A call that times out fails with
    /// `DeadlineExceeded` or `Cancelled`, and its outcome is unknown.
    pub fn with_timeout(endpoint: &str, timeout: Duration) -> Self {
        Self::with_channel(
            parse_endpoint(endpoint.to_owned())
                .timeout(timeout)
                .connect_lazy(),
        )
    }

    /// Creates a TLS client for `host:port` that connects lazily.
    pub fn tls(address: &str, config: Arc<ClientConfig>) -> Self {
        let name = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(name.to_owned()).expect("a valid server name");
        let connector = TlsConnector::from(config);
        let target = address.to_owned();
        let connect = tower::service_fn(move |_| {
            let connector = connector.clone();
            let name = name.clone();
            let target = target.clone();
            async move {
                let stream = tokio::net::TcpStream::connect(target).await?;
                Ok::<_, std::io::Error>(TokioIo::new(connector.connect(name, stream).await?))
            }
        });
        Self::with_channel(
            parse_endpoint(format!("http://{address}")).connect_with_connector_lazy(connect),
        )
    }

    fn with_channel(channel: Channel) -> Self {
        let max = usize::MAX;
        Self {
            kv: KvClient::new(channel.clone()).max_decoding_message_size(max),
            watch: WatchClient::new(channel.clone()).max_decoding_message_size(max),
            lease: LeaseClient::new(channel.clone()),
            cluster: ClusterClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel.clone()).max_decoding_message_size(max),
            channel,
        }
    }

    /// Puts a key; returns the revision.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64, Status> {
        let request = pb::PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        Ok(revision(
            self.kv.clone().put(request).await?.into_inner().header,
        ))
    }

    /// Reads a key linearizably. Returns the key-value pair and the store's revision.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<(Option<KeyValue>, i64), Status> {
        let request = pb::RangeRequest {
            key: key.into(),
            ..Default::default()
        };
        let response = self.kv.clone().range(request).await?.into_inner();
        Ok((response.kvs.first().map(decode), revision(response.header)))
    }

    /// Reads a key from this member's local state, which may be stale.
    pub async fn get_serializable(
        &self,
        key: impl Into<Bytes>,
    ) -> Result<(Option<KeyValue>, i64), Status> {
        let request = pb::RangeRequest {
            key: key.into(),
            serializable: true,
            ..Default::default()
        };
        let response = self.kv.clone().range(request).await?.into_inner();
        Ok((response.kvs.first().map(decode), revision(response.header)))
    }

    /// Waits until a serializable read on this member finds `key`.
    ///
    /// # Panics
    ///
    /// If the key does not appear within `timeout`.
    pub async fn wait_for_key(&self, key: &'static str, timeout: Duration) {
        eventually("the member has the key", timeout, || async {
            let (pair, _) = self
                .get_serializable(key)
                .await
                .map_err(|error| error.to_string())?;
            pair.map(drop).ok_or_else(|| "key not found".to_owned())
        })
        .await;
    }

    /// This member's status.
    pub async fn status(&self) -> Result<pb::StatusResponse, Status> {
        Ok(self
            .maintenance
            .clone()
            .status(pb::StatusRequest::default())
            .await?
            .into_inner())
    }

    /// Lists the members linearizably.
    pub async fn members(&self) -> Result<Vec<pb::Member>, Status> {
        let request = pb::MemberListRequest { linearizable: true };
        Ok(self
            .cluster
            .clone()
            .member_list(request)
            .await?
            .into_inner()
            .members)
    }

    /// HashKV at `revision` (0 for the current one).
    pub async fn hash_kv(&self, revision: i64) -> Result<pb::HashKvResponse, Status> {
        let request = pb::HashKvRequest { revision };
        Ok(self
            .maintenance
            .clone()
            .hash_kv(request)
            .await?
            .into_inner())
    }
}

fn parse_endpoint(url: String) -> Endpoint {
    Endpoint::from_shared(url)
        .expect("a valid address")
        .connect_timeout(CONNECT_TIMEOUT)
}

/// Returns the header's revision, or 0 if the header is missing.
pub fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Decodes a key-value pair.
pub fn decode(pair: &metastore_proto::EncodedKeyValue) -> KeyValue {
    pair.decode().expect("the server sends valid protobuf")
}

/// Returns whether the request was rejected and so definitely had no effect. If this returns false,
/// the request may have been applied, or may be applied later.
pub fn is_definite_failure(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::ResourceExhausted
            | Code::Unimplemented
    )
}
