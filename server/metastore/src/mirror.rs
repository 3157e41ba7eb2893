//! Sets up mirroring for a live migration. The *source* is the cluster whose data this cluster
//! replicates.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use futures::future::join_all;
use http::Uri;
use metastore_client::{Credentials, DialOptions};
use metastore_data_directory::identity::SeedMember;
use metastore_grpc::rpc;
use metastore_keyspace::Keyspace;
use metastore_mirror::{Seed, SourceCluster};
use metastore_network::endpoint::usable_endpoints;
use metastore_network::tls::ClientTls;
use metastore_options::{Config, MirrorSettings};
use metastore_proto::etcdserverpb::{AlarmRequest, AlarmResponse};

use crate::address_claim::{AddressClaim, Lineage};
use crate::assemble;
use crate::client_threads::ClientThreads;
use crate::listeners::ClientSocket;
use crate::run_error::RunError;

/// How long to wait for a response from a source member before failing over to another one.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often to check whether the source has released an address.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// An etcd member takes up to 7 s to drain its clients at shutdown.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(10);
/// Timeout for a liveness probe of a source member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Keepalive interval for active connections to the source. etcd rejects more than one ping per 5
/// s.
const KEEPALIVE_TIME: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(8);

/// The client for the source cluster, if one is configured. An error is only fatal while this
/// cluster is mirroring.
pub type Source = Result<Option<Arc<SourceCluster>>, RunError>;

/// Builds the client for the configured source.
pub fn source(config: &Config) -> Source {
    let settings = config.mirror.as_ref();
    settings.map(source_client).transpose()
}

fn source_client(settings: &MirrorSettings) -> Result<Arc<SourceCluster>, RunError> {
    let tls = settings.tls.as_ref().map(ClientTls::open).transpose();
    let tls = tls.map_err(|error| {
        RunError::Fatal(format!(
            "--mirror-cacert, --mirror-cert, --mirror-key: {error}"
        ))
    })?;
    let credentials = settings.user.clone();
    let options = DialOptions {
        tls,
        credentials: credentials.map(|(user, file)| Credentials::PasswordFile { user, file }),
        failover_timeout: Some(FAILOVER_TIMEOUT),
        keepalive_time: KEEPALIVE_TIME,
        keepalive_timeout: KEEPALIVE_TIMEOUT,
        ..DialOptions::default()
    };
    SourceCluster::new(&usable_endpoints(&settings.endpoints), options)
        .map_err(|error| RunError::Fatal(format!("--mirror-endpoints: {error}")))
}

/// Warns if `--mirror-endpoints` was given to a cluster that has data of its own. That is the first
/// step of a rollback, but more often a migration was started on a used data directory.
pub fn warn_if_never_mirrored(keyspace: &Keyspace) {
    if keyspace.mirror().stage().is_none() {
        tracing::warn!(
            "this cluster does not mirror --mirror-endpoints, because it was not created as a \
             mirror; only a rollback uses that option. To start a live migration, use an empty \
             data directory"
        );
    }
}

/// The marker file that records, across restarts, that this member has inherited an address from
/// the source.
pub fn address_marker(data_directory: &Path, socket: &ClientSocket) -> PathBuf {
    data_directory.join(format!("serves-{}", socket.address().replace('/', "_")))
}

/// Serves clients on an address of the source cluster once the source has permanently released it.
///
/// A restarting etcd member frees its addresses only temporarily. The address therefore counts as
/// released only if:
///
/// * it is free while all local source members are up, and
/// * a source member has just restarted without binding it, or it has been free for
///   [`SHUTDOWN_TIME_MAX`].
///
/// The `marker` file records the release, so that later starts do not depend on the source.
///
/// A member waits for an address only if its cluster is mirroring when this function is called, so
/// the member must have caught up with the leader. For any other cluster, `claim` decides at once.
///
/// # Errors
/// An I/O error if the address cannot be bound or the marker cannot be written. Log it: the other
/// addresses are still served.
pub async fn serve_on_source_address(
    settings: MirrorSettings,
    keyspace: Arc<Keyspace>,
    mut socket: ClientSocket,
    threads: Arc<ClientThreads>,
    marker: &Path,
    claim: &AddressClaim,
) -> io::Result<()> {
    if marker.exists() {
        if socket.try_bind()? {
            return socket.serve(&threads);
        }
        // The source reclaimed the address while this member was down.
        fs::remove_file(marker)?;
    }

    if !keyspace.is_mirroring() {
        let lineage = lineage(&settings, &keyspace).await;
        if claim.try_take(lineage, || socket.try_bind())? {
            return socket.serve(&threads);
        }
        return Err(io::Error::other(format!(
            "{} may belong to etcd, and this member will not take it over, because this cluster is \
             not mirroring. To start a live migration, use an empty data directory. If this \
             cluster has the current data, stop etcd, and then restart this member without the \
             --mirror-… options",
            socket.address()
        )));
    }

    let client_for = |endpoint: &String| {
        source_client(&MirrorSettings {
            endpoints: vec![endpoint.clone()],
            ..settings.clone()
        })
        .inspect(|member| member.restrict_to_source_of(&keyspace))
    };
    let endpoints = local_endpoints(&settings.endpoints).await;
    let members: Result<Vec<_>, _> = endpoints.iter().map(client_for).collect();
    tracing::info!(
        address = socket.address(),
        "live migration: waiting for the source cluster to release the address; this member will \
         then serve clients on it"
    );

    let mut free_since = None;
    let mut was_source_down = false;
    loop {
        tokio::time::sleep(BIND_RETRY_INTERVAL).await;
        if keyspace.is_mirroring() && !all_running(&members).await {
            was_source_down = true;
            continue;
        }

        if !socket.try_bind()? {
            free_since = None;
            was_source_down = false;
            continue;
        }

        let free_for = free_since.get_or_insert_with(Instant::now).elapsed();
        if was_source_down || free_for > SHUTDOWN_TIME_MAX || !keyspace.is_mirroring() {
            fs::write(marker, "")?;
            return socket.serve(&threads);
        }
        socket.unbind();
    }
}

/// Finds out whether this cluster, which is not mirroring, has cut over from the configured source.
async fn lineage(settings: &MirrorSettings, keyspace: &Keyspace) -> Lineage {
    let Some(record) = keyspace.mirror().record() else {
        return Lineage::NeverMirrored;
    };
    let Ok(source) = source_client(settings) else {
        return Lineage::Unknown;
    };
    // The default request lists all alarms.
    let request = AlarmRequest::default();
    let alarms = source.invoke::<_, AlarmResponse>(&rpc::ALARM, &request);
    let Ok(Ok(response)) = tokio::time::timeout(FAILOVER_TIMEOUT, alarms).await else {
        return Lineage::Unknown;
    };

    let mut alarms = response.alarms.iter();
    if alarms.any(|alarm| alarm.member_id == record.cutover_id) {
        Lineage::Successor
    } else {
        Lineage::Unrelated
    }
}

/// Returns the endpoints on this host, because only local source members can hold a local address.
/// If there are none (e.g. when etcd runs in another container), or if the host's addresses are
/// unknown, returns all endpoints.
async fn local_endpoints(endpoints: &[String]) -> Vec<String> {
    let Ok(interfaces) = if_addrs::get_if_addrs() else {
        return endpoints.to_vec();
    };
    let is_local = |address: SocketAddr| {
        let ip = address.ip();
        ip.is_loopback() || interfaces.iter().any(|interface| interface.ip() == ip)
    };
    let mut local = Vec::new();
    for endpoint in endpoints {
        let uri: Option<Uri> = endpoint.parse().ok();
        let authority = uri.as_ref().and_then(Uri::authority);
        let authority = authority.map_or(endpoint.as_str(), |authority| authority.as_str());
        if let Ok(mut addresses) = tokio::net::lookup_host(authority).await
            && addresses.any(is_local)
        {
            local.push(endpoint.clone());
        }
    }
    if local.is_empty() {
        endpoints.to_vec()
    } else {
        local
    }
}

/// Whether all members respond, and belong to the source. False if their clients could not be
/// built.
async fn all_running(members: &Result<Vec<Arc<SourceCluster>>, RunError>) -> bool {
    let Ok(members) = members else { return false };
    let probes = members.iter().map(|member| async {
        let response = tokio::time::timeout(PROBE_TIMEOUT, member.header()).await;
        matches!(response, Ok(Ok(_)))
    });
    join_all(probes)
        .await
        .into_iter()
        .all(|is_running| is_running)
}

const CATCH_UP_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// If this member has no client for the source, waits until the cluster is mirroring, and returns
/// an error message. Never returns if the member has such a client.
pub async fn detect_mirroring_without_source(keyspace: &Keyspace, source: &Source) -> String {
    if let Ok(Some(_)) = source {
        return std::future::pending().await;
    }

    // A member that joins after the cutover replays the migration from a snapshot and the log. So
    // its state counts only once it has caught up with the leader.
    loop {
        keyspace.mirror().wait_until_mirroring().await;
        match keyspace.replication().catch_up_with_leader().await {
            Ok(()) if keyspace.is_mirroring() => break,
            Ok(()) => {}
            Err(_) => tokio::time::sleep(CATCH_UP_RETRY_INTERVAL).await,
        }
    }

    match source {
        Err(error) => error.to_string(),
        Ok(_) => "this cluster is mirroring another one: start this member with --mirror-endpoints, like the other members".to_owned(),
    }
}

/// Initializes a new cluster's data directory from a snapshot of the source cluster.
///
/// # Errors
/// [`RunError::Fatal`] if the snapshot cannot be downloaded or imported. The next start retries.
pub async fn seed(
    config: &Config,
    source: &SourceCluster,
    member_directory: &Path,
    member: SeedMember,
) -> Result<(), RunError> {
    let seed = Seed {
        member,
        member_directory: member_directory.to_owned(),
        wal_directory: config.wal_dir.clone(),
        engine: assemble::engine_kind(config),
    };
    let endpoints = config
        .mirror
        .as_ref()
        .map(|settings| settings.endpoints.join(","));
    metastore_mirror::seed(source, seed).await.map_err(|error| {
        let endpoints = endpoints.unwrap_or_default();
        RunError::Fatal(format!("--mirror-endpoints {endpoints}: {error}"))
    })
}
