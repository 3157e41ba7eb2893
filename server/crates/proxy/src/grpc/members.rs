//! The member list that clients see, and how proxies discover each other: `--advertise-client-url`,
//! `--resolver-prefix` and `--resolver-ttl`.
//!
//! A proxy registers itself under the prefix with a lease, like etcd's `naming/endpoints` package.
//! `MemberList` then returns all proxies with that prefix.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderMap;
use metastore_client::Cluster;
use metastore_grpc::rpc;
use metastore_proto::LeaseId;
use metastore_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, Member, MemberListResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, WatchCreateRequest,
};
use metastore_proto::mvccpb::event::EventType;
use metastore_revision_model::prefix_end;
use parking_lot::Mutex;
use prost::Message;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tonic::Status;

use super::namespace::Namespace;

/// Delay before retrying a failed registration or a failed watch of the registrations, as in etcd.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How the proxy registers itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberOptions {
    /// The URL at which clients reach this proxy. Empty: clients see the cluster's members.
    pub advertise_url: String,
    /// The key prefix under which proxies register. Empty disables registration.
    pub prefix: String,
    /// The TTL of a registration.
    pub ttl_seconds: i64,
}

/// A registration, in etcd's format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Registration {
    /// 0 means "add".
    #[serde(default)]
    op: u8,
    #[serde(default)]
    addr: String,
    /// A string that contains JSON-encoded [`Metadata`].
    #[serde(default)]
    metadata: Value,
}

#[derive(Serialize, Deserialize)]
struct Metadata {
    name: String,
}

impl Registration {
    fn member(&self) -> Result<Member, Status> {
        let metadata = match &self.metadata {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let metadata: Metadata =
            serde_json::from_str(&metadata).map_err(|error| Status::unknown(error.to_string()))?;
        Ok(Member {
            name: metadata.name,
            client_ur_ls: vec![self.addr.clone()],
            ..Default::default()
        })
    }
}

/// Tracks the proxies that are registered under `--resolver-prefix`.
pub struct Members {
    upstream: Cluster,
    namespace: Namespace,
    options: MemberOptions,
    registrations: Mutex<BTreeMap<Bytes, Registration>>,
}

fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

impl Members {
    /// Creates a tracker with no known proxies.
    pub fn new(upstream: Cluster, namespace: Namespace, options: MemberOptions) -> Arc<Self> {
        Arc::new(Self {
            upstream,
            namespace,
            options,
            registrations: Mutex::default(),
        })
    }

    /// Registers this proxy and watches the others, if so configured.
    pub fn start(self: &Arc<Self>) {
        if self.options.prefix.is_empty() {
            return;
        }
        tokio::spawn(Arc::clone(self).register());
        if !self.options.advertise_url.is_empty() {
            tokio::spawn(Arc::clone(self).track_proxies());
        }
    }

    /// Handles `MemberList`.
    ///
    /// # Errors
    /// The cluster's gRPC error, or `Unknown` if a registration is malformed.
    pub async fn list(&self, headers: &HeaderMap, message: Bytes) -> Result<Bytes, Status> {
        if self.options.advertise_url.is_empty() {
            let path = rpc::MEMBER_LIST.path();
            return self.upstream.unary(path, headers, message).await;
        }
        let mut members = self
            .registrations
            .lock()
            .values()
            .map(Registration::member)
            .collect::<Result<Vec<_>, _>>()?;
        if members.is_empty() {
            members.push(Member {
                name: host_name(),
                client_ur_ls: vec![self.options.advertise_url.clone()],
                ..Default::default()
            });
        }
        let response = MemberListResponse {
            header: None,
            members,
        };
        Ok(response.encode_to_vec().into())
    }

    fn key_prefix(&self) -> String {
        format!("{}/", self.options.prefix)
    }

    async fn register(self: Arc<Self>) {
        loop {
            if let Err(error) = self.register_once().await {
                tracing::warn!(error = error.message(), "failed to create a session");
            } else {
                tracing::warn!("session expired; possible network partition or server restart");
                tracing::warn!("creating a new session to rejoin");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Registers this proxy and keeps its lease alive. Returns when the lease has expired.
    async fn register_once(&self) -> Result<(), Status> {
        let grant = LeaseGrantRequest {
            ttl: self.options.ttl_seconds,
            ..Default::default()
        };
        let lease: LeaseGrantResponse = self
            .upstream
            .invoke(rpc::LEASE_GRANT.path(), &grant)
            .await?;

        let internal = |error: serde_json::Error| Status::internal(error.to_string());
        let metadata = Metadata { name: host_name() };
        let registration = Registration {
            op: 0,
            addr: self.options.advertise_url.clone(),
            metadata: serde_json::to_string(&metadata).map_err(internal)?.into(),
        };
        let key = format!("{}{}", self.key_prefix(), self.options.advertise_url);
        let put = PutRequest {
            key: self.namespace.key(key.as_bytes()),
            value: serde_json::to_vec(&registration).map_err(internal)?.into(),
            lease: lease.id,
            ..Default::default()
        };
        let _: PutResponse = self.upstream.invoke(rpc::PUT.path(), &put).await?;

        tracing::info!(
            addr = self.options.advertise_url,
            "lease-ttl" = self.options.ttl_seconds,
            "registered session with lease"
        );
        self.keep_alive(lease.id, lease.ttl).await;
        Ok(())
    }

    /// Renews a lease three times per TTL until it expires.
    async fn keep_alive(&self, id: i64, ttl: i64) {
        let lifetime = Duration::from_secs(u64::try_from(ttl).unwrap_or(0).max(1));
        let mut renewed_at = Instant::now();
        while renewed_at.elapsed() < lifetime {
            tokio::time::sleep(lifetime / 3).await;
            let renewal = self.upstream.renew_lease(LeaseId(id), lifetime / 3);
            match tokio::time::timeout(lifetime, renewal).await {
                Ok(Ok(response)) if response.ttl == 0 => return,
                Ok(Ok(_)) => renewed_at = Instant::now(),
                Ok(Err(error)) => {
                    tracing::debug!(error = error.message(), "failed to renew the lease");
                }
                Err(_) => {}
            }
        }
    }

    async fn track_proxies(self: Arc<Self>) {
        loop {
            let Err(error) = self.list_and_watch().await;
            tracing::warn!(
                prefix = self.options.prefix,
                error = error.message(),
                "failed to establish endpoint watch"
            );
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Lists the registrations and watches them. Returns the error that ends the watch.
    async fn list_and_watch(&self) -> Result<Infallible, Status> {
        let prefix = self.key_prefix();
        let key = self.namespace.key(prefix.as_bytes());
        let range_end = prefix_end(&key);

        let range = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            ..Default::default()
        };
        let listed: RangeResponse = self.upstream.invoke(rpc::RANGE.path(), &range).await?;
        let registrations = listed
            .kvs
            .iter()
            .filter_map(|pair| pair.decode().ok())
            .filter_map(|pair| Some((pair.key, parse(&pair.value)?)))
            .collect();
        *self.registrations.lock() = registrations;

        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: listed.header.map_or(0, |header| header.revision) + 1,
            ..Default::default()
        };
        let mut watch = self.upstream.watch(&HeaderMap::new(), create).await?;

        loop {
            let response = watch.next().await?;
            if response.canceled {
                return Err(Status::unavailable(response.cancel_reason));
            }

            let mut registrations = self.registrations.lock();
            for event in &response.events {
                let Some(pair) = event.kv.as_ref().and_then(|pair| pair.decode().ok()) else {
                    continue;
                };
                match event.r#type() {
                    EventType::Put => {
                        if let Some(registration) = parse(&pair.value) {
                            registrations.insert(pair.key, registration);
                        }
                    }
                    EventType::Delete => {
                        registrations.remove(&pair.key);
                    }
                }
            }
        }
    }
}

fn parse(value: &[u8]) -> Option<Registration> {
    serde_json::from_slice::<Registration>(value)
        .inspect_err(|error| tracing::warn!(%error, "unmarshal endpoint update failed"))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registrations_use_etcds_format() {
        let text = r#"{"Op":0,"Addr":"10.0.0.1:23790","Metadata":"{\"name\":\"a\"}"}"#;
        let registration = parse(text.as_bytes()).expect("a registration");
        assert_eq!(serde_json::to_string(&registration).expect("JSON"), text);
        let member = registration.member().expect("a member");
        assert_eq!(member.name, "a");
        assert_eq!(member.client_ur_ls, ["10.0.0.1:23790"]);
        assert!(parse(b"nonsense").is_none());
        let without_metadata = parse(br#"{"Addr":"a"}"#).expect("a registration");
        assert!(without_metadata.member().is_err());
    }
}
