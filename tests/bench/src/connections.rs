//! Many clients that wait: each has a connection of its own with two watches, and nothing happens for a long time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use metastore_proto::etcdserverpb::{
    PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use prost::Message;
use rustix::process::{Resource, Signal, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::client::{CallError, Endpoint, frame};
use crate::measure::Sample;
use crate::servers::{Cluster, ServerError};

/// Connections; both programs and the load need a file for each.
const CONNECTIONS: usize = 10_000;
/// Watches on each connection.
const WATCHES: usize = 2;
/// Time over which the processor time at rest is counted.
const REST: Duration = Duration::from_secs(10);
/// A client that has lost its connection waits so long before it connects again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for everything that all clients do together.
const DEADLINE: Duration = Duration::from_secs(120);
/// How often it is looked whether they have done it; bounds the error of the times.
const LOOK_INTERVAL: Duration = Duration::from_millis(1);

/// Results.
pub struct Waiting {
    /// Memory of the server for a connection with one watch.
    pub connection_bytes: f64,
    /// Share of one processor that the server takes while nothing happens.
    pub rest_share: f64,
    /// From a put until all watches have its event.
    pub event: Duration,
    /// From the start after `kill -9` until all clients watch again.
    pub reconnect: Duration,
}

/// Sums over all clients.
#[derive(Default)]
struct Crowd {
    watches: AtomicUsize,
    events: AtomicUsize,
}

/// Measures a cluster of one member.
///
/// # Errors
/// When the clients do not get what they wait for.
pub async fn waiting(cluster: &mut Cluster) -> Result<Waiting, ServerError> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).map_err(std::io::Error::from)?;
    let endpoint = Endpoint::new(cluster.endpoints().await?.remove(0));
    let crowd = Arc::new(Crowd::default());
    let before = cluster.resident_bytes().0;
    let mut clients = JoinSet::new();
    for _ in 0..CONNECTIONS {
        clients.spawn(client(endpoint.clone(), Arc::clone(&crowd)));
    }
    until(&crowd.watches, CONNECTIONS * WATCHES).await?;
    let connection_bytes = (cluster.resident_bytes().0 - before) as f64 / CONNECTIONS as f64;

    let pids = cluster.pids();
    let rest = Sample::take(&pids);
    sleep(REST).await;
    let rest_share = Sample::take(&pids).since(&rest).servers.as_secs_f64() / REST.as_secs_f64();

    let mut writer = endpoint.connect().await?;
    let put = PutRequest { key: "watched".into(), ..PutRequest::default() };
    let started = Instant::now();
    let _: PutResponse = writer.unary("etcdserverpb.KV/Put", &put).await?;
    until(&crowd.events, CONNECTIONS * WATCHES).await?;
    let event = started.elapsed();

    cluster.stop(Signal::KILL).await?;
    until(&crowd.watches, 0).await?;
    let started = Instant::now();
    cluster.start_again().await?;
    until(&crowd.watches, CONNECTIONS * WATCHES).await?;
    Ok(Waiting { connection_bytes, rest_share, event, reconnect: started.elapsed() })
}

async fn until(count: &AtomicUsize, wanted: usize) -> Result<(), CallError> {
    let reached = async {
        while count.load(Relaxed) != wanted {
            sleep(LOOK_INTERVAL).await;
        }
    };
    timeout(DEADLINE, reached).await.map_err(|_| {
        let count = count.load(Relaxed);
        CallError::Unexpected(format!("{count} of {wanted} after {DEADLINE:?}"))
    })
}

async fn client(endpoint: Endpoint, crowd: Arc<Crowd>) {
    loop {
        // An error is the end of the server or its absence.
        let _ = watch(&endpoint, &crowd).await;
        sleep(RECONNECT_PAUSE).await;
    }
}

async fn watch(endpoint: &Endpoint, crowd: &Crowd) -> Result<(), CallError> {
    let create = frame(&WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "watched".into(),
            ..WatchCreateRequest::default()
        })),
    });
    let mut connection = endpoint.connect().await?;
    let mut stream = connection.stream("etcdserverpb.Watch/Watch", create.clone()).await?;
    for _ in 1..WATCHES {
        stream.send(create.clone())?;
    }
    let mut created = 0;
    loop {
        let open = stream
            .receive(|message| {
                let response = WatchResponse::decode(message).unwrap_or_default();
                created += usize::from(response.created);
                crowd.watches.fetch_add(usize::from(response.created), Relaxed);
                crowd.events.fetch_add(response.events.len(), Relaxed);
            })
            .await;
        if !matches!(open, Ok(true)) {
            crowd.watches.fetch_sub(created, Relaxed);
            return open.map(drop);
        }
    }
}
