//! Discovers the members of a new cluster through another etcd ([`registry`]) or DNS ([`dns`]).
//! Both return a value for `--initial-cluster`.

pub mod dns;
pub mod registry;

/// Why discovery failed.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// Registration with the discovery service failed. The message matches etcd's.
    #[error("failed to join discovery cluster ({0})")]
    Join(String),
    /// The DNS lookup failed, or no SRV record matches this member.
    #[error("{0}")]
    Dns(String),
}
