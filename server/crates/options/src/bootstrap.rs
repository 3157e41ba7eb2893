//! `--initial-cluster`, and its validation for a member that starts without data.
//!
//! As in etcd's `bootstrapCluster`, a member with data ignores the bootstrap options: they become
//! stale after the first membership change, but often stay in manifests for years.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::ToSocketAddrs;

use metastore_network::{ListenUrl, UrlError, join};

use super::ConfigError;
use super::typed::Config;
use super::value::ClusterState;

/// How two URL lists differ, with the same messages as etcd.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum AddressMismatch {
    #[error("len({0}) != len({1})")]
    Count(String, String),
    #[error("resolved urls: {0:?} != {1:?}")]
    Address(String, String),
    #[error("failed to resolve {0}: {1}")]
    Unresolved(String, String),
}

/// A cluster's initial members, with sorted peer URLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialCluster {
    /// Peer URLs by member name.
    pub members: BTreeMap<String, Vec<ListenUrl>>,
}

impl InitialCluster {
    /// Parses `name=URL,name=URL`. A name may appear several times.
    ///
    /// # Errors
    /// The [`UrlError`] of the first invalid URL. Fix the option.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let mut members: BTreeMap<String, Vec<ListenUrl>> = BTreeMap::new();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (name, url) = part.split_once('=').unwrap_or((part, ""));
            members
                .entry(name.to_owned())
                .or_default()
                .push(ListenUrl::parse(url)?);
        }
        for urls in members.values_mut() {
            urls.sort_by_cached_key(ToString::to_string);
        }
        Ok(Self { members })
    }

    /// Whether any URL appears twice.
    #[must_use]
    pub fn has_duplicate_url(&self) -> bool {
        let mut seen = BTreeSet::new();
        self.members
            .values()
            .flatten()
            .any(|url| !seen.insert(url.to_string()))
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut pairs: Vec<_> = self
            .members
            .iter()
            .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
            .collect();
        pairs.sort();
        formatter.write_str(&pairs.join(","))
    }
}

impl Config {
    /// Parses and validates `--initial-cluster`. Only call this for a member without data.
    ///
    /// Host names are only resolved if this member's URLs differ textually from
    /// `--initial-advertise-peer-urls`.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] if a URL is invalid or repeated, or this member's entry is missing
    /// or wrong, or the members would have to come from v2 discovery. Fatal.
    pub fn initial_cluster(&self) -> Result<InitialCluster, ConfigError> {
        // With the default `--initial-cluster`, each member would form a cluster of its own.
        if let Some((name, missing)) = self.settings.unsupported().next()
            && !self.is_set("initial-cluster")
        {
            return Err(ConfigError::invalid(format!(
                "--{name} is not supported yet: {missing} (docs/limitations.md)"
            )));
        }
        self.check_cluster(&self.initial_cluster_text)
    }

    /// Like [`Config::initial_cluster`], for a discovered member list.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`] if a URL is invalid or repeated, or this member's entry is missing
    /// or wrong. Fatal.
    pub fn check_cluster(&self, text: &str) -> Result<InitialCluster, ConfigError> {
        let cluster = InitialCluster::parse(text).map_err(|error| {
            ConfigError::invalid(format!("error setting up initial cluster: {error}"))
        })?;
        let Some(local_urls) = cluster.members.get(&self.name) else {
            return Err(ConfigError::invalid(format!(
                "couldn't find local name {:?} in the initial cluster configuration",
                self.name
            )));
        };
        if self.initial_cluster_state == ClusterState::New {
            self.check_advertised(local_urls)?;
        }
        if cluster.has_duplicate_url() {
            return Err(ConfigError::invalid(format!(
                "initial cluster {cluster} has duplicate url"
            )));
        }
        Ok(cluster)
    }

    /// Returns the reason if [`Config::initial_cluster`] needs to resolve a host name, and cannot.
    #[must_use]
    pub fn unresolved_peer_url(&self) -> Option<AddressMismatch> {
        if self.initial_cluster_state != ClusterState::New {
            return None;
        }

        let cluster = InitialCluster::parse(&self.initial_cluster_text).ok()?;
        let local_urls = cluster.members.get(&self.name)?;
        check_same_addresses(&self.initial_advertise_peer_urls, local_urls)
            .err()
            .filter(|reason| matches!(reason, AddressMismatch::Unresolved(..)))
    }

    fn check_advertised(&self, local_urls: &[ListenUrl]) -> Result<(), ConfigError> {
        let advertised = &self.initial_advertise_peer_urls;
        let Err(reason) = check_same_addresses(advertised, local_urls) else {
            return Ok(());
        };

        let name = &self.name;
        let with_name = |urls: &[ListenUrl]| {
            urls.iter()
                .map(|url| format!("{name}={url}"))
                .collect::<Vec<_>>()
                .join(",")
        };

        let missing: Vec<_> = local_urls
            .iter()
            .filter(|url| !advertised.contains(url))
            .cloned()
            .collect();
        if !missing.is_empty() {
            return Err(ConfigError::invalid(format!(
                "--initial-cluster has {} but missing from --initial-advertise-peer-urls={} ({reason})",
                with_name(&missing),
                join(advertised)
            )));
        }

        let missing: Vec<_> = advertised
            .iter()
            .filter(|url| !local_urls.contains(url))
            .cloned()
            .collect();
        if !missing.is_empty() {
            return Err(ConfigError::invalid(format!(
                "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
                join(&missing),
                with_name(advertised)
            )));
        }

        Err(ConfigError::invalid(format!(
            "failed to resolve {} to match --initial-cluster={} ({reason})",
            join(advertised),
            with_name(advertised)
        )))
    }
}

/// Compares two sorted URL lists by their locations, then by resolved address.
///
/// # Errors
/// An [`AddressMismatch`] for the first difference. [`AddressMismatch::Unresolved`] may be
/// temporary.
pub fn check_same_addresses(
    left: &[ListenUrl],
    right: &[ListenUrl],
) -> Result<(), AddressMismatch> {
    let quote_list = |urls: &[ListenUrl]| {
        format!(
            "[{}]",
            urls.iter()
                .map(|url| format!("{:?}", url.to_string()))
                .collect::<Vec<_>>()
                .join(" ")
        )
    };
    if left.len() != right.len() {
        return Err(AddressMismatch::Count(quote_list(left), quote_list(right)));
    }
    let locations = |urls: &[ListenUrl]| urls.iter().map(ListenUrl::location).collect::<Vec<_>>();
    if locations(left) == locations(right) {
        return Ok(());
    }
    let mut left: Vec<_> = left.iter().map(resolve).collect::<Result<_, _>>()?;
    let mut right: Vec<_> = right.iter().map(resolve).collect::<Result<_, _>>()?;
    left.sort();
    right.sort();
    match left.iter().zip(&right).find(|(left, right)| left != right) {
        None => Ok(()),
        Some((left, right)) => Err(AddressMismatch::Address(left.clone(), right.clone())),
    }
}

fn resolve(url: &ListenUrl) -> Result<String, AddressMismatch> {
    // etcd does not resolve `localhost` either.
    if url.is_unix() || url.host == "localhost" {
        return Ok(url.location());
    }
    // Normalize IP addresses, because an IPv6 address can be written in several ways.
    if let Some(address) = url.bind_address() {
        return Ok(ListenUrl::from_parts(
            url.scheme,
            &address.to_canonical().to_string(),
            url.port,
        )
        .to_string());
    }
    let unresolved = |reason| AddressMismatch::Unresolved(url.authority().to_owned(), reason);
    let address = (url.host.as_str(), url.port)
        .to_socket_addrs()
        .map_err(|error| unresolved(error.to_string()))?
        .next()
        .ok_or_else(|| unresolved("no address".to_owned()))?;
    Ok(format!("{}://{address}", url.scheme.as_str()))
}
