//! Another cluster that this one follows, as the options describe it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use futures::future::join_all;
use http::Uri;
use metastore_client::{Cluster, Credentials, DialOptions};
use metastore_data_directory::identity::SeedMember;
use metastore_follow::{Seed, SourceCluster};
use metastore_keyspace::Keyspace;
use metastore_network::tls::ClientTls;
use metastore_options::{Config, FollowSettings};

use crate::assemble;
use crate::client_threads::ClientThreads;
use crate::listeners::ClientSocket;
use crate::run_error::RunError;

/// How long a member of the source may take to respond before another one is asked. With three of them a hanging one costs a
/// request this time once in a while.
const ENDPOINT_PATIENCE: Duration = Duration::from_secs(3);
/// How often it is tried whether the source has given an address up.
const ADDRESS_INTERVAL: Duration = Duration::from_millis(200);
/// A member of etcd that stops gives its clients up to 7 s.
const STOP_MAX: Duration = Duration::from_secs(10);
/// How long a member of the source may take to report that it runs.
const MEMBER_PATIENCE: Duration = Duration::from_secs(1);
/// How often a member of the source is pinged while it is asked or watched; etcd refuses more than one ping in 5 s.
const KEEPALIVE_TIME: Duration = Duration::from_secs(10);
/// How long it may take to respond to a ping: as long as a call.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(8);

/// The cluster that the options name; `None`: none. Else why it cannot be asked, which matters only while it is followed.
pub type Source = Result<Option<Arc<SourceCluster>>, String>;

/// The cluster that the options name.
pub fn source(config: &Config) -> Source {
    let settings = config.follow.as_ref();
    settings.map(source_at).transpose()
}

fn source_at(settings: &FollowSettings) -> Result<Arc<SourceCluster>, String> {
    let tls = settings.tls.as_ref().map(ClientTls::open).transpose();
    let tls =
        tls.map_err(|error| format!("--follow-cacert, --follow-cert, --follow-key: {error}"))?;
    let credentials = settings.user.clone();
    let options = DialOptions {
        tls,
        credentials: credentials.map(|(user, file)| Credentials::PasswordFile { user, file }),
        patience: Some(ENDPOINT_PATIENCE),
        keepalive_time: KEEPALIVE_TIME,
        keepalive_timeout: KEEPALIVE_TIMEOUT,
        ..DialOptions::default()
    };
    let cluster = Cluster::new(&settings.endpoints, options);
    let cluster = cluster.map_err(|error| format!("--follow-endpoints: {error}"))?;
    Ok(SourceCluster::new(cluster))
}

/// The file that exists while this member serves at an address of the followed cluster, also after a restart.
pub fn note_of_address(data_directory: &Path, socket: &ClientSocket) -> PathBuf {
    data_directory.join(format!("serves-{}", socket.address().replace('/', "_")))
}

/// Serves clients at an address of the followed cluster when that has given it up for good.
///
/// A member of etcd that stops closes one address after the other, and may come back to all of them. So the address must be free
/// while every member of this machine runs, and after a restart of one of them, or for longer than a stop takes. Only once: when
/// this member restarts, it finds its `note`, and needs no member of etcd.
///
/// # Errors
/// The operating system's error about the address.
pub async fn serve_at_its_address(
    settings: FollowSettings,
    keyspace: Arc<Keyspace>,
    mut socket: ClientSocket,
    threads: Arc<ClientThreads>,
    note: &Path,
) -> io::Result<()> {
    if note.exists() {
        if socket.take_address()? {
            return socket.serve(&threads);
        }
        // It was given back to the followed cluster while this member did not run.
        fs::remove_file(note)?;
    }
    let member = |endpoint: &String| {
        source_at(&FollowSettings { endpoints: vec![endpoint.clone()], ..settings.clone() })
    };
    let endpoints = on_this_machine(&settings.endpoints).await;
    let members: Result<Vec<_>, _> = endpoints.iter().map(member).collect();
    tracing::info!(
        address = socket.address(),
        "waiting until the followed cluster has given the address up"
    );
    let mut free_since = None;
    let mut has_restarted = false;
    loop {
        tokio::time::sleep(ADDRESS_INTERVAL).await;
        if keyspace.follows() && !all_run(&members).await {
            has_restarted = true;
            continue;
        }
        if !socket.take_address()? {
            free_since = None;
            has_restarted = false;
            continue;
        }
        let free_for = free_since.get_or_insert_with(Instant::now).elapsed();
        if has_restarted || free_for > STOP_MAX || !keyspace.follows() {
            fs::write(note, "")?;
            return socket.serve(&threads);
        }
        socket.release_address();
    }
}

/// Returns the endpoints with an address of this machine: another machine may be lost, and has no address here. Returns all when
/// none has one, as between containers.
async fn on_this_machine(endpoints: &[String]) -> Vec<String> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let is_own = |address: SocketAddr| {
        let ip = address.ip();
        ip.is_loopback() || interfaces.iter().any(|interface| interface.ip() == ip)
    };
    let mut found = Vec::new();
    for endpoint in endpoints {
        let uri: Option<Uri> = endpoint.parse().ok();
        let authority = uri.as_ref().and_then(Uri::authority);
        let authority = authority.map_or(endpoint.as_str(), |authority| authority.as_str());
        if let Ok(mut addresses) = tokio::net::lookup_host(authority).await
            && addresses.any(is_own)
        {
            found.push(endpoint.clone());
        }
    }
    match found.is_empty() {
        true => endpoints.to_vec(),
        false => found,
    }
}

/// Whether all members respond. False if they are not known.
async fn all_run(members: &Result<Vec<Arc<SourceCluster>>, String>) -> bool {
    let Ok(members) = members else { return false };
    let answers = members.iter().map(|member| async {
        let answer = tokio::time::timeout(MEMBER_PATIENCE, member.header()).await;
        matches!(answer, Ok(Ok(_)))
    });
    join_all(answers).await.into_iter().all(|runs| runs)
}

/// Waits until the log shows that the cluster follows another one, which this member cannot reach.
pub async fn until_source_is_missing(keyspace: &Keyspace, source: &Source) -> String {
    if let Ok(Some(_)) = source {
        return std::future::pending().await;
    }
    keyspace.state.following.until_follows().await;
    match source {
        Err(error) => error.clone(),
        Ok(_) => "this cluster follows another one: start this member with --follow-endpoints, as the others".to_owned(),
    }
}

/// Begins the cluster as a copy of the source.
///
/// # Errors
/// The source's and the disk's.
pub async fn seed(
    config: &Config,
    source: &SourceCluster,
    member_directory: &Path,
    member: SeedMember,
) -> Result<(), RunError> {
    let seed = Seed {
        member,
        member_directory,
        wal_directory: config.wal_dir.as_deref(),
        engine: assemble::engine_kind(config),
    };
    let endpoints = config.follow.as_ref().map(|settings| settings.endpoints.join(","));
    metastore_follow::seed(source, seed).await.map_err(|error| {
        let endpoints = endpoints.unwrap_or_default();
        RunError::Fatal(format!("--follow-endpoints {endpoints}: {error}"))
    })
}
