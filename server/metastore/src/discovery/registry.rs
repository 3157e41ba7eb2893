//! Discovery through another etcd: `--discovery-token` and `--discovery-endpoints`.
//!
//! ```text
//! /_etcd/registry/<token>/_config/size        the initial cluster size
//! /_etcd/registry/<token>/members/<id>        name=url[,name=url], written by each member
//! ```
//!
//! The first members to register form the cluster. The key layout is etcd's, so the same tooling
//! works.

use std::time::Duration;

use bytes::Bytes;
use metastore_client::{Cluster, Credentials, DialOptions};
use metastore_grpc::{Rpc, rpc};
use metastore_network::endpoint::usable_endpoints;
use metastore_network::tls::ClientTls;
use metastore_options::{DiscoverySettings, InitialCluster};
use metastore_proto::MemberId;
use metastore_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use metastore_revision_model::prefix_end;
use prost::Message;

use super::DiscoveryError;

/// How often the registry is polled for new members.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Caps the exponential backoff, as in etcd.
const BACKOFF_DOUBLINGS_MAX: u32 = 8;

/// Registers this member (`name=url[,name=url]`), waits for the others, and returns a value for
/// `--initial-cluster`. As in etcd's `discovery.checkClusterRetry`, an unresponsive registry is
/// retried forever.
///
/// # Errors
/// [`DiscoveryError::Join`] if the token is unknown or the cluster is already full. Treat it as
/// fatal.
pub async fn join(
    settings: &DiscoverySettings,
    member_id: MemberId,
    member_info: &str,
) -> Result<String, DiscoveryError> {
    let registry = Registry::new(settings, member_id)?;
    let result = registry.join(member_info).await;
    match &result {
        Ok(cluster) => tracing::info!(cluster, "discovery joined cluster successfully"),
        Err(error) => tracing::error!(%error, "discovery failed to join cluster"),
    }
    result.map_err(|error| DiscoveryError::Join(error.to_string()))
}

struct Registry<'a> {
    settings: &'a DiscoverySettings,
    etcd: Cluster,
    member_id: MemberId,
}

/// A member's registration.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    key: String,
    urls: String,
    create_revision: i64,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum RegistryError {
    #[error("{0}")]
    Transient(String),
    #[error("discovery: size key not found")]
    SizeNotFound,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: cluster is full")]
    FullCluster,
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
}

impl<'a> Registry<'a> {
    fn new(settings: &'a DiscoverySettings, member_id: MemberId) -> Result<Self, DiscoveryError> {
        let tls = settings.tls.as_ref().map(ClientTls::open).transpose();
        let credentials = settings.user.clone();
        let options = DialOptions {
            tls: tls.map_err(|error| DiscoveryError::Join(error.to_string()))?,
            credentials: credentials
                .map(|(user, password)| Credentials::Password { user, password }),
            dial_timeout: settings.dial_timeout,
            keepalive_time: settings.keepalive_time,
            keepalive_timeout: settings.keepalive_timeout,
            failover_timeout: Some(settings.request_timeout),
            ..DialOptions::default()
        };
        let etcd = Cluster::new(&usable_endpoints(&settings.endpoints), options);
        let etcd = etcd.map_err(|error| DiscoveryError::Join(format!("discovery: {error}")))?;
        Ok(Self {
            settings,
            etcd,
            member_id,
        })
    }

    fn prefix(&self) -> String {
        format!("/_etcd/registry/{}", self.settings.token.trim_matches('/'))
    }

    fn members_prefix(&self) -> String {
        format!("{}/members/", self.prefix())
    }

    fn member_key(&self) -> String {
        format!("{}{:x}", self.members_prefix(), self.member_id)
    }

    async fn join(&self, member_info: &str) -> Result<String, RegistryError> {
        self.check_cluster().await?;
        self.register(member_info).await;
        let (size, mut entries) = self.check_cluster().await?;
        tracing::info!(
            "clusterSize" = size,
            "found-peers" = entries.len(),
            "waiting for peers from discovery service"
        );
        while entries.len() < size {
            tokio::time::sleep(POLL_INTERVAL).await;
            entries = self.check_cluster().await?.1;
        }
        tracing::info!(
            "clusterSize" = size,
            "found-peers" = entries.len(),
            "found all needed peers from discovery service"
        );
        initial_cluster(&entries, size)
    }

    /// Returns the cluster size and the registered members. Fails if other members have taken all
    /// slots.
    async fn check_cluster(&self) -> Result<(usize, Vec<Entry>), RegistryError> {
        let mut failures = 0;
        loop {
            let read = async { Ok((self.size().await?, self.entries().await?)) };
            match read.await {
                Ok((size, entries)) => {
                    let position = entries
                        .iter()
                        .position(|entry| entry.key == self.member_key());
                    if position.unwrap_or(entries.len()) >= size {
                        return Err(RegistryError::FullCluster);
                    }
                    return Ok((size, entries));
                }
                Err(error @ RegistryError::Transient(_)) => {
                    back_off("cluster status check", &error, &mut failures).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn register(&self, member_info: &str) {
        let mut failures = 0;
        loop {
            let request = PutRequest {
                key: self.member_key().into(),
                value: Bytes::copy_from_slice(member_info.as_bytes()),
                ..PutRequest::default()
            };
            let result: Result<PutResponse, _> = self.invoke(&rpc::PUT, &request).await;
            match result {
                Ok(_) => {
                    tracing::info!(
                        "memberKey" = self.member_key(),
                        "memberInfo" = member_info,
                        "register member itself successfully"
                    );
                    return;
                }
                Err(error) => back_off("register member itself", &error, &mut failures).await,
            }
        }
    }

    async fn size(&self) -> Result<usize, RegistryError> {
        let key = format!("{}/_config/size", self.prefix());
        let response = self.range(key.into(), Bytes::new()).await?;
        let pair = response.kvs.first().ok_or(RegistryError::SizeNotFound)?;
        pair.decode()
            .ok()
            .and_then(|pair| std::str::from_utf8(&pair.value).ok()?.parse().ok())
            .filter(|size| *size > 0)
            .ok_or(RegistryError::BadSize)
    }

    /// The entries in registration order.
    async fn entries(&self) -> Result<Vec<Entry>, RegistryError> {
        let prefix = self.members_prefix();
        let end = prefix_end(prefix.as_bytes());
        let response = self.range(prefix.into(), end).await?;
        let mut entries: Vec<Entry> = response
            .kvs
            .iter()
            .filter_map(|pair| pair.decode().ok())
            .filter_map(|pair| {
                let urls = String::from_utf8_lossy(&pair.value).trim().to_owned();
                if !urls.contains('=') {
                    tracing::warn!(
                        "memberInfo" = urls,
                        "invalid peer info returned from discovery service"
                    );
                    return None;
                }
                Some(Entry {
                    key: String::from_utf8_lossy(&pair.key).trim().to_owned(),
                    urls,
                    create_revision: pair.create_revision,
                })
            })
            .collect();
        entries.sort_by_key(|entry| entry.create_revision);
        Ok(entries)
    }

    async fn range(&self, key: Bytes, range_end: Bytes) -> Result<RangeResponse, RegistryError> {
        let request = RangeRequest {
            key,
            range_end,
            ..RangeRequest::default()
        };
        self.invoke(&rpc::RANGE, &request).await
    }

    async fn invoke<R: Message + Default>(
        &self,
        rpc: &Rpc,
        request: &impl Message,
    ) -> Result<R, RegistryError> {
        let timeout = self.settings.dial_timeout + self.settings.request_timeout;
        let response = self.etcd.invoke(rpc.path(), request);
        match tokio::time::timeout(timeout, response).await {
            Ok(response) => {
                response.map_err(|status| RegistryError::Transient(status.message().to_owned()))
            }
            Err(_) => Err(RegistryError::Transient(
                "context deadline exceeded".to_owned(),
            )),
        }
    }
}

async fn back_off(step: &str, error: &RegistryError, failures: &mut u32) {
    *failures = (*failures + 1).min(BACKOFF_DOUBLINGS_MAX);
    let backoff = Duration::from_secs(1 << *failures);
    tracing::warn!(reason = step, %error, ?backoff, "retry connecting to discovery service");
    tokio::time::sleep(backoff).await;
}

/// Builds `--initial-cluster` from the first `size` entries.
fn initial_cluster(entries: &[Entry], size: usize) -> Result<String, RegistryError> {
    let urls: Vec<&str> = entries
        .iter()
        .take(size)
        .map(|entry| entry.urls.as_str())
        .collect();
    let text = urls.join(",");
    InitialCluster::parse(&text).map_err(|_| RegistryError::InvalidUrl)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_members_form_the_cluster() {
        let entry = |urls: &str, create_revision| Entry {
            key: String::new(),
            urls: urls.to_owned(),
            create_revision,
        };
        let entries = [
            entry("a=http://10.0.0.1:1,a=http://10.0.0.1:2", 3),
            entry("b=http://10.0.0.2:1", 4),
            entry("c=http://10.0.0.3:1", 5),
        ];
        assert_eq!(
            initial_cluster(&entries, 2).as_deref(),
            Ok("a=http://10.0.0.1:1,a=http://10.0.0.1:2,b=http://10.0.0.2:1")
        );
        assert_eq!(
            initial_cluster(&[entry("a=b", 1)], 1),
            Err(RegistryError::InvalidUrl)
        );
    }
}
