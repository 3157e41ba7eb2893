//! Discovery through DNS SRV records.
//!
//! The service names are etcd's. DNS is unauthenticated, so the caller must validate the endpoints.

use std::fmt;

use futures::FutureExt;
use futures::future::BoxFuture;
use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;

/// A failed SRV lookup.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DnsError {
    #[error("{0}")]
    Resolver(String),
    #[error("lookup {name}: {reason}")]
    Lookup { name: String, reason: String },
    #[error("dns lookup errors: {0}")]
    NoService(String),
}

/// One SRV record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SrvRecord {
    /// Lower values are tried first.
    pub priority: u16,
    /// The host, without the trailing dot.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl fmt::Display for SrvRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(formatter, "[{}]:{}", self.host, self.port)
        } else {
            write!(formatter, "{}:{}", self.host, self.port)
        }
    }
}

/// Looks up `_<service>._tcp.<domain>` and returns the records sorted by priority.
///
/// # Errors
/// [`DnsError::Lookup`] if the query fails or finds nothing (retry), or [`DnsError::Resolver`] (fix
/// `resolv.conf`).
pub fn lookup<'a>(
    service: &'a str,
    domain: &'a str,
) -> BoxFuture<'a, Result<Vec<SrvRecord>, DnsError>> {
    query(service, domain).boxed()
}

async fn query(service: &str, domain: &str) -> Result<Vec<SrvRecord>, DnsError> {
    let resolver = TokioResolver::builder_tokio()
        .and_then(|builder| builder.build())
        .map_err(|error| DnsError::Resolver(error.to_string()))?;
    let name = format!("_{service}._tcp.{}.", domain.trim_end_matches('.'));
    let response = resolver
        .srv_lookup(name.as_str())
        .await
        .map_err(|error| DnsError::Lookup {
            name: name.clone(),
            reason: error.to_string(),
        })?;
    let mut targets: Vec<SrvRecord> = response
        .answers()
        .iter()
        .filter_map(|record| match &record.data {
            RData::SRV(srv) => Some(SrvRecord {
                priority: srv.priority,
                host: srv.target.to_utf8().trim_end_matches('.').to_owned(),
                port: srv.port,
            }),
            _ => None,
        })
        .collect();
    targets.sort();
    Ok(targets)
}

/// The SRV service name, with `-<name>` appended if `name` is not empty.
#[must_use]
pub fn service(service: &str, name: &str) -> String {
    match name {
        "" => service.to_owned(),
        name => format!("{service}-{name}"),
    }
}

/// Returns a domain's client URLs: `_etcd-client-ssl` (`https`) first, then `_etcd-client`
/// (`http`).
///
/// # Errors
/// [`DnsError::NoService`] if both lookups fail. Check the SRV records, or retry.
pub async fn client_endpoints(domain: &str, name: &str) -> Result<Vec<String>, DnsError> {
    let mut endpoints = Vec::new();
    let mut errors = Vec::new();
    for (scheme, base) in [("https", "etcd-client-ssl"), ("http", "etcd-client")] {
        match lookup(&service(base, name), domain).await {
            Ok(targets) => {
                endpoints.extend(targets.iter().map(|target| format!("{scheme}://{target}")));
            }
            Err(error) => errors.push(error.to_string()),
        }
    }
    match errors.len() {
        2 => Err(DnsError::NoService(errors.join(" and "))),
        _ => Ok(endpoints),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_appended_to_the_service() {
        assert_eq!(service("etcd-client-ssl", ""), "etcd-client-ssl");
        assert_eq!(service("etcd-client-ssl", "a"), "etcd-client-ssl-a");
    }

    #[test]
    fn ipv6_addresses_have_brackets() {
        let target = |host: &str| SrvRecord {
            priority: 0,
            host: host.to_owned(),
            port: 2379,
        };
        assert_eq!(target("a.example").to_string(), "a.example:2379");
        assert_eq!(target("::1").to_string(), "[::1]:2379");
    }
}
