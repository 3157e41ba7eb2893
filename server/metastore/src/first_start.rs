//! Determines a member's identity on first start, by bootstrapping a new cluster or joining an
//! existing one.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::{HeaderMap, Request, StatusCode, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use metastore_api::http_endpoints::{
    CLUSTER_ID_HEADER, DOWNGRADE_ENABLED_PATH, HttpMember, LINEARIZABLE_HEADER, MEMBERS_PATH,
    REPAIR_SOURCE_PATH, STALE_READ_HEADER, VERSION_PATH,
};
use metastore_data_directory::identity::{Identity, SeedMember};
use metastore_data_directory::ids;
use metastore_data_directory::repair_rule::RepairSource;
use metastore_grpc::body::BoxError;
use metastore_member::peers::transport::{PeerDialer, peer_address};
use metastore_network::ListenUrl;
use metastore_options::{
    ClusterState, Config, ConfigError, DiscoverySettings, InitialCluster, check_same_addresses,
};
use metastore_proto::MemberId;
use metastore_proto::version::Version;

use crate::discovery::{DiscoveryError, dns, registry};

/// Timeout for an HTTP request to a peer.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a joining member retries peers that do not respond.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between attempts to join a cluster.
const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new member retries to resolve its own peer URL, as in etcd's
/// `ServerConfig.advertiseMatchesCluster`.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Size limit for a peer's response. Far more than any member list needs.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Why a member cannot determine its identity.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The configuration and the cluster contradict each other.
    #[error("{0}")]
    Configuration(String),
    /// The member list could not be fetched from any peer.
    #[error("cannot fetch cluster info from peer urls: {0}")]
    Peers(String),
    /// Discovery failed.
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
}

/// Determines the identity of a member with an empty data directory.
///
/// # Errors
/// On [`BootstrapError::Configuration`], fix the flags. The other errors may be transient.
pub async fn resolve_identity(
    config: &Config,
    dialer: &PeerDialer,
) -> Result<Identity, BootstrapError> {
    let (cluster, token) = configured_members(config).await?;
    let seeds = seed_members(&cluster, token);

    match config.initial_cluster_state {
        ClusterState::New => {
            let local_id = seeds
                .iter()
                .find(|seed| seed.name == config.name)
                .ok_or_else(|| {
                    BootstrapError::Configuration(format!(
                        "couldn't find local name \"{}\" in the initial cluster configuration",
                        config.name
                    ))
                })?
                .id;

            check_not_bootstrapped(config, dialer, local_id, &seeds).await?;
            let seeds = match &config.discovery {
                None => seeds,
                Some(discovery) => discover(discovery, local_id, &cluster).await?,
            };

            Ok(Identity {
                cluster_id: ids::cluster_id(seeds.iter().map(|seed| seed.id)),
                member_id: local_id,
                should_bootstrap: true,
                log_exists: false,
                seeds,
            })
        }
        ClusterState::Existing if config.discovery.is_some() => Err(BootstrapError::Configuration(
            "discovery URL should not be set when joining existing initial cluster".to_owned(),
        )),
        ClusterState::Existing => join(config, dialer, &cluster, &seeds).await,
    }
}

/// Returns this member if it bootstraps a new mirror cluster, and therefore has to copy the source
/// cluster's data. Returns `None` if this member is joining an existing cluster.
///
/// # Errors
/// [`BootstrapError::Configuration`] unless `--initial-cluster` lists exactly this member. Fix the
/// option.
pub async fn mirror_seed_member(config: &Config) -> Result<Option<SeedMember>, BootstrapError> {
    if config.initial_cluster_state == ClusterState::Existing {
        return Ok(None);
    }
    let (cluster, token) = configured_members(config).await?;
    let mut seeds = seed_members(&cluster, token);
    match (seeds.pop(), seeds.is_empty()) {
        (Some(seed), true) if seed.name == config.name => Ok(Some(seed)),
        _ => Err(BootstrapError::Configuration(
            "a mirror must start with one member: list only this member in --initial-cluster, \
             and add the others with `member add`"
                .to_owned(),
        )),
    }
}

/// The configured members, and the token from which their ids are derived. With a discovery
/// service, only this member is known at first.
async fn configured_members(config: &Config) -> Result<(InitialCluster, &str), BootstrapError> {
    let invalid = |error: ConfigError| BootstrapError::Configuration(error.to_string());
    if let Some(discovery) = &config.discovery {
        let peer_urls = config.initial_advertise_peer_urls.clone();
        let members = [(config.name.clone(), peer_urls)].into();
        return Ok((InitialCluster { members }, &discovery.token));
    }
    let cluster = match &config.discovery_srv {
        Some(domain) => {
            let discovered = dns::find(config, domain).await?;
            config.check_cluster(&discovered).map_err(invalid)?
        }
        None => {
            wait_for_own_host_name(config).await;
            config.initial_cluster().map_err(invalid)?
        }
    };
    Ok((cluster, &config.initial_cluster_token))
}

/// The DNS record of a new Pod or container can appear a few seconds after its process has started.
async fn wait_for_own_host_name(config: &Config) {
    let started = Instant::now();
    while let Some(error) = config.unresolved_peer_url()
        && started.elapsed() < RESOLVE_TIMEOUT
    {
        tracing::warn!(%error, "failed to resolve this member's peer URL; retrying");
        tokio::time::sleep(RESOLVE_RETRY_INTERVAL).await;
    }
}

fn seed_members(cluster: &InitialCluster, token: &str) -> Vec<SeedMember> {
    cluster
        .members
        .iter()
        .map(|(name, urls)| SeedMember {
            id: ids::member_id(urls, token),
            name: name.clone(),
            peer_urls: urls.iter().map(ToString::to_string).collect(),
            is_learner: false,
        })
        .collect()
}

/// Registers with the discovery service and waits for the other members.
async fn discover(
    discovery: &DiscoverySettings,
    local_id: MemberId,
    cluster: &InitialCluster,
) -> Result<Vec<SeedMember>, BootstrapError> {
    let discovered = registry::join(discovery, local_id, &cluster.to_string()).await?;
    let cluster = InitialCluster::parse(&discovered)
        .map_err(|error| BootstrapError::Configuration(error.to_string()))?;
    if cluster.has_duplicate_url() {
        return Err(BootstrapError::Configuration(format!(
            "discovery cluster {cluster} has duplicate url"
        )));
    }
    Ok(seed_members(&cluster, &discovery.token))
}

/// Fails if a running cluster lists this member as started. The member has then lost its data
/// directory, including its Raft vote, and must be removed and re-added.
async fn check_not_bootstrapped(
    config: &Config,
    dialer: &PeerDialer,
    local_id: MemberId,
    seeds: &[SeedMember],
) -> Result<(), BootstrapError> {
    let peers = seeds.iter().filter(|seed| seed.id != local_id);
    // Errors are ignored, because in a new cluster no member can respond yet. Do not wait for an
    // up-to-date member list either: the other members may need this one to form a quorum.
    let lists = fetch_member_lists(dialer, peers).await.unwrap_or_default();
    let mut members = lists.iter().flat_map(|list| &list.members);
    let has_started =
        members.any(|member| member.id == local_id.0 && !member.client_urls.is_empty());
    if has_started {
        return Err(BootstrapError::Configuration(format!(
            "member {local_id:x} has already been bootstrapped (name \"{}\"): its data directory is gone; \
             remove the member from the cluster and add it again",
            config.name
        )));
    }
    Ok(())
}

/// Joins an existing cluster. Retries for a while if no peer responds, because a NetworkPolicy
/// drops or rejects a new Pod's packets until the CNI catches up. Waits indefinitely while the
/// cluster responds but has no quorum.
async fn join(
    config: &Config,
    dialer: &PeerDialer,
    initial_cluster: &InitialCluster,
    seeds: &[SeedMember],
) -> Result<Identity, BootstrapError> {
    let started = Instant::now();
    let has_peers = seeds.iter().any(|seed| seed.name != config.name);
    loop {
        match try_join(config, dialer, initial_cluster, seeds).await {
            Err(error @ BootstrapError::Peers(_))
                if has_peers && started.elapsed() < JOIN_TIMEOUT =>
            {
                tracing::warn!(%error, "failed to join the cluster; retrying");
                tokio::time::sleep(JOIN_RETRY_INTERVAL).await;
            }
            Ok(None) => {
                tracing::warn!(
                    "waiting to join the cluster: it has no quorum, so no member can confirm \
                     that this member is new, and not a former member that lost its data; start \
                     the other members"
                );
                tokio::time::sleep(JOIN_RETRY_INTERVAL).await;
            }
            Ok(Some(identity)) => return Ok(identity),
            Err(error) => return Err(error),
        }
    }
}

/// Makes one attempt to join. Returns `None` if the peers only have stale member lists.
///
/// A stale list may not show that this member has run before. If the member joined anyway, it would
/// vote without the entries that it had acknowledged. A stale list may also be older than this
/// member's addition, so it cannot prove `--initial-cluster` wrong.
async fn try_join(
    config: &Config,
    dialer: &PeerDialer,
    initial_cluster: &InitialCluster,
    seeds: &[SeedMember],
) -> Result<Option<Identity>, BootstrapError> {
    let peers = seeds.iter().filter(|seed| seed.name != config.name);
    for list in fetch_member_lists(dialer, peers).await? {
        let PeerMemberList {
            cluster_id,
            members,
            is_stale,
        } = list;

        // In a cluster of just the peer and this member, even an unconfirmed list is current: the
        // peer is part of every quorum, so it has every committed entry. Waiting could take
        // forever, because if etcd added this member, the peer may have no quorum until this member
        // joins.
        let is_local =
            |member| configured_name(member, initial_cluster).is_ok_and(|name| name == config.name);
        let is_current = !is_stale || members.len() == 2 && members.iter().any(is_local);

        let local = match find_local_member(&config.name, initial_cluster, &members) {
            Err(error) if !is_current => {
                tracing::warn!(%error, "ignoring a peer's member list that does not match --initial-cluster, because the list may be out of date");
                continue;
            }
            local => local?,
        };
        let identity = identity_from_members(local, cluster_id, &members)?;
        if is_current {
            check_versions(dialer, identity.member_id, &members).await?;
            return Ok(Some(identity));
        }
    }
    Ok(None)
}

/// Finds this member in the cluster's list, by the peer URLs that `--initial-cluster` gives for its
/// name. As in etcd's `ValidateClusterAndAssignIDs`, every other member must be listed there too.
fn find_local_member<'a>(
    name: &str,
    initial_cluster: &InitialCluster,
    members: &'a [HttpMember],
) -> Result<&'a HttpMember, BootstrapError> {
    if members.len() != initial_cluster.members.len() {
        return Err(BootstrapError::Configuration(format!(
            "error validating peerURLs: member count is unequal (the cluster has {}, \
             --initial-cluster names {})",
            members.len(),
            initial_cluster.members.len()
        )));
    }
    let mut local = None;
    for member in members {
        if configured_name(member, initial_cluster)? == name {
            local = Some(member);
        }
    }
    local.ok_or_else(|| {
        BootstrapError::Configuration(format!(
            "error validating peerURLs: no member of the cluster has the peer URLs of {name:?}; add \
             this member with MemberAdd first"
        ))
    })
}

/// Fails if the list shows that `local` has run before.
fn identity_from_members(
    local: &HttpMember,
    cluster_id: u64,
    members: &[HttpMember],
) -> Result<Identity, BootstrapError> {
    if !local.name.is_empty() || !local.client_urls.is_empty() {
        return Err(BootstrapError::Configuration(format!(
            "member {:x} has already been bootstrapped: its data directory is gone; remove the \
             member from the cluster and add it again",
            local.id
        )));
    }
    Ok(Identity {
        cluster_id,
        member_id: MemberId(local.id),
        should_bootstrap: false,
        log_exists: false,
        seeds: members
            .iter()
            .map(|member| SeedMember {
                id: MemberId(member.id),
                name: member.name.clone(),
                peer_urls: member.peer_urls.clone(),
                is_learner: member.is_learner,
            })
            .collect(),
    })
}

/// A member's name in `--initial-cluster`, matched by URL text or else by resolved address.
fn configured_name<'a>(
    member: &HttpMember,
    initial_cluster: &'a InitialCluster,
) -> Result<&'a str, BootstrapError> {
    let mut urls = member
        .peer_urls
        .iter()
        .map(|url| ListenUrl::parse(url))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| BootstrapError::Configuration(error.to_string()))?;
    urls.sort_by_cached_key(ToString::to_string);

    if let Some((name, _)) = initial_cluster
        .members
        .iter()
        .find(|(_, peer_urls)| **peer_urls == urls)
    {
        return Ok(name);
    }

    let mut reason = String::new();
    for (name, peer_urls) in &initial_cluster.members {
        match check_same_addresses(&urls, peer_urls) {
            Ok(()) => return Ok(name),
            Err(difference) => reason = difference.to_string(),
        }
    }

    Err(BootstrapError::Configuration(format!(
        "error validating peerURLs: PeerURLs: no match found for existing member ({:x}, [{}]), last \
         resolver error ({reason})",
        member.id,
        member.peer_urls.join(" ")
    )))
}

/// Checks that the cluster version is compatible with this binary. Also fails if no peer reports a
/// cluster version.
async fn check_versions(
    dialer: &PeerDialer,
    local_id: MemberId,
    members: &[HttpMember],
) -> Result<(), BootstrapError> {
    let others = || members.iter().filter(|member| member.id != local_id.0);
    let requests = futures::future::join_all(others().map(|member| fetch_version(dialer, member)));
    let versions = requests.await;

    let requests = others().map(|member| fetch_from(dialer, member, DOWNGRADE_ENABLED_PATH));
    let responses = futures::future::join_all(requests).await;
    let is_downgrading = responses
        .iter()
        .flatten()
        .any(|response| response == "true");
    let allowed = joinable_versions(is_downgrading);

    let mut has_cluster_version = false;
    for (member, version) in others().zip(versions) {
        let Some(version) = version else { continue };
        if !allowed.contains(&version) {
            tracing::warn!(
                "remote-member-id" = format!("{:x}", member.id),
                "remote-member-cluster-version" = version.to_string(),
                "minimum-cluster-version-supported" = allowed.start().to_string(),
                "maximum-cluster-version-supported" = allowed.end().to_string(),
                "cluster version of remote member is not compatible"
            );
            return Err(incompatible());
        }
        has_cluster_version = true;
    }

    if has_cluster_version {
        return Ok(());
    }
    tracing::warn!("no other member has reported the version of the cluster");
    Err(incompatible())
}

/// The cluster versions that this binary may join: normally from the oldest supported version up to
/// its own. During a downgrade, the cluster must be exactly one minor version ahead of this binary.
fn joinable_versions(is_downgrading: bool) -> RangeInclusive<Version> {
    let binary_version = Version::local();
    if is_downgrading {
        binary_version.next_minor()..=binary_version.next_minor()
    } else {
        Version::OLDEST..=binary_version
    }
}

fn incompatible() -> BootstrapError {
    BootstrapError::Configuration("incompatible with current running cluster".to_owned())
}

/// The cluster version that a member reports.
async fn fetch_version(dialer: &PeerDialer, member: &HttpMember) -> Option<Version> {
    #[derive(serde::Deserialize)]
    struct Versions {
        etcdcluster: String,
    }
    let response = fetch_from(dialer, member, VERSION_PATH).await?;
    let versions: Versions = serde_json::from_str(&response).ok()?;
    match versions.etcdcluster.parse() {
        Ok(version) => Some(version),
        Err(()) => {
            tracing::warn!(
                "remote-member-id" = format!("{:x}", member.id),
                "remote-member-cluster-version" = versions.etcdcluster,
                "failed to parse cluster version of remote member"
            );
            None
        }
    }
}

/// Fetches a path from the first of the member's peer URLs that responds.
async fn fetch_from(dialer: &PeerDialer, member: &HttpMember, path: &str) -> Option<String> {
    for peer_url in &member.peer_urls {
        match fetch(dialer, peer_url, path).await {
            Ok((StatusCode::OK, _, body)) => return String::from_utf8(body.into()).ok(),
            Ok((status, ..)) => {
                tracing::warn!(address = peer_url, path, %status, "failed to reach the peer URL");
            }
            Err(error) => {
                tracing::warn!(address = peer_url, path, %error, "failed to reach the peer URL");
            }
        }
    }
    None
}

/// Fetches what each of these members of this cluster reports about its leader.
pub async fn find_leaders(
    dialer: &PeerDialer,
    cluster_id: u64,
    peers: Vec<SeedMember>,
    timeout: Duration,
) -> Vec<RepairSource> {
    let cluster_id = &format!("{cluster_id:x}");
    let reports = peers
        .iter()
        .flat_map(|peer| &peer.peer_urls)
        .map(|url| async move {
            let request = Request::get(REPAIR_SOURCE_PATH);
            let (_, headers, body) = send(dialer, url, request, timeout.max(PEER_TIMEOUT))
                .await
                .ok()?;
            headers
                .get(CLUSTER_ID_HEADER)
                .filter(|id| *id == cluster_id)?;
            serde_json::from_slice::<Option<RepairSource>>(&body).ok()?
        });
    futures::future::join_all(reports)
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// A peer's view of the cluster.
struct PeerMemberList {
    cluster_id: u64,
    members: Vec<HttpMember>,
    /// Whether the peer failed to confirm the list with a quorum.
    is_stale: bool,
}

/// Asks all `peers` at once. Returns the first current list, or else all stale ones.
async fn fetch_member_lists(
    dialer: &PeerDialer,
    peers: impl Iterator<Item = &SeedMember>,
) -> Result<Vec<PeerMemberList>, BootstrapError> {
    let request = async |url: &String| {
        fetch_members(dialer, url)
            .await
            .map_err(|error| format!("{url}: {error}"))
    };
    let mut responses: FuturesUnordered<_> = peers
        .flat_map(|peer| &peer.peer_urls)
        .map(request)
        .collect();
    if responses.is_empty() {
        return Err(BootstrapError::Peers(
            "--initial-cluster lists no other member".to_owned(),
        ));
    }

    let mut stale_lists = Vec::new();
    let mut failures = Vec::new();
    while let Some(response) = responses.next().await {
        match response {
            Ok(list) if list.is_stale => stale_lists.push(list),
            Ok(list) => return Ok(vec![list]),
            Err(failure) => failures.push(failure),
        }
    }
    if stale_lists.is_empty() {
        return Err(BootstrapError::Peers(failures.join("; ")));
    }
    Ok(stale_lists)
}

async fn fetch_members(dialer: &PeerDialer, peer_url: &str) -> Result<PeerMemberList, BoxError> {
    let request = Request::get(MEMBERS_PATH).header(LINEARIZABLE_HEADER, "true");
    let (_, headers, body) = send(dialer, peer_url, request, PEER_TIMEOUT).await?;
    let cluster_id = headers
        .get(CLUSTER_ID_HEADER)
        .and_then(|value| value.to_str().ok())
        .and_then(|text| u64::from_str_radix(text, 16).ok())
        .ok_or("the response has no cluster id")?;
    let members: Vec<HttpMember> = serde_json::from_slice(&body)?;
    if members.is_empty() {
        return Err("the cluster is not formed yet".into());
    }
    Ok(PeerMemberList {
        cluster_id,
        members,
        is_stale: headers.contains_key(STALE_READ_HEADER),
    })
}

async fn fetch(
    dialer: &PeerDialer,
    peer_url: &str,
    path: &str,
) -> Result<(StatusCode, HeaderMap, Bytes), BoxError> {
    send(dialer, peer_url, Request::get(path), PEER_TIMEOUT).await
}

async fn send(
    dialer: &PeerDialer,
    peer_url: &str,
    request: http::request::Builder,
    timeout: Duration,
) -> Result<(StatusCode, HeaderMap, Bytes), BoxError> {
    let url = ListenUrl::parse(peer_url)?;
    let host = if url.is_unix() {
        "localhost"
    } else {
        url.authority()
    };
    let request = request
        .header(header::HOST, host)
        .body(Empty::<Bytes>::new())?;

    let exchange = async {
        let stream = dialer.dial(&peer_address(&url)).await?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // Connection errors also fail the request.
        tokio::spawn(connection);
        let response = sender.send_request(request).await?;
        let (parts, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await?
            .to_bytes();
        Ok::<_, BoxError>((parts.status, parts.headers, body))
    };

    tokio::time::timeout(timeout, exchange)
        .await
        .map_err(|_| format!("no response within {timeout:?}"))?
}
