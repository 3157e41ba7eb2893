//! Many idle clients, each with its own connection and two watches.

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

/// The number of connections. The server and the load generator each need a file descriptor for every one.
const CONNECTIONS: usize = 10_000;
const WATCHES_PER_CLIENT: usize = 2;
/// How long idle CPU usage is measured.
const IDLE_DURATION: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// The timeout for all clients to connect, disconnect or receive an event.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How often the clients' counters are polled. Bounds the measurement error.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The results of [`measure_idle`].
pub struct IdleResults {
    /// The server's memory per connection.
    pub connection_bytes: f64,
    /// The server's idle CPU usage, as a share of one core.
    pub idle_cpu: f64,
    /// The time from a put until all watches have its event.
    pub event_latency: Duration,
    /// The time from a restart after `kill -9` until all clients are watching again.
    pub reconnect_time: Duration,
}

/// Totals across all clients.
#[derive(Default)]
struct Totals {
    watches: AtomicUsize,
    events: AtomicUsize,
}

/// Connects many idle clients to a single-member cluster, and measures its memory, CPU usage and latencies.
///
/// # Errors
/// [`ServerError`] if the server fails, or the clients time out.
pub async fn measure_idle(cluster: &mut Cluster) -> Result<IdleResults, ServerError> {
    let mut file_limit = getrlimit(Resource::Nofile);
    file_limit.current = file_limit.maximum;
    setrlimit(Resource::Nofile, file_limit).map_err(std::io::Error::from)?;
    let endpoint = Endpoint::new(cluster.endpoints().await?.remove(0));
    let totals = Arc::new(Totals::default());
    let bytes_before = cluster.resident_bytes().0;
    let mut clients = JoinSet::new();
    for _ in 0..CONNECTIONS {
        clients.spawn(run_client(endpoint.clone(), Arc::clone(&totals)));
    }
    wait_for_count(&totals.watches, CONNECTIONS * WATCHES_PER_CLIENT).await?;
    let connection_bytes = (cluster.resident_bytes().0 - bytes_before) as f64 / CONNECTIONS as f64;

    let pids = cluster.pids();
    let idle_start = Sample::take(&pids);
    sleep(IDLE_DURATION).await;
    let idle_cpu = Sample::take(&pids).since(&idle_start).server_cpu.as_secs_f64()
        / IDLE_DURATION.as_secs_f64();

    let mut writer = endpoint.connect().await?;
    let put = PutRequest { key: "watched".into(), ..PutRequest::default() };
    let started = Instant::now();
    let _: PutResponse = writer.unary("etcdserverpb.KV/Put", &put).await?;
    wait_for_count(&totals.events, CONNECTIONS * WATCHES_PER_CLIENT).await?;
    let event_latency = started.elapsed();

    cluster.stop(Signal::KILL).await?;
    wait_for_count(&totals.watches, 0).await?;
    let started = Instant::now();
    cluster.restart().await?;
    wait_for_count(&totals.watches, CONNECTIONS * WATCHES_PER_CLIENT).await?;
    Ok(IdleResults { connection_bytes, idle_cpu, event_latency, reconnect_time: started.elapsed() })
}

async fn wait_for_count(count: &AtomicUsize, expected: usize) -> Result<(), CallError> {
    let reached = async {
        while count.load(Relaxed) != expected {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(TIMEOUT, reached).await.map_err(|_| {
        let count = count.load(Relaxed);
        CallError::Unexpected(format!("count is {count}, expected {expected} after {TIMEOUT:?}"))
    })
}

async fn run_client(endpoint: Endpoint, totals: Arc<Totals>) {
    loop {
        // An error means that the server has exited or is not up yet.
        let _ = watch(&endpoint, &totals).await;
        sleep(RECONNECT_DELAY).await;
    }
}

async fn watch(endpoint: &Endpoint, totals: &Totals) -> Result<(), CallError> {
    let create = frame(&WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "watched".into(),
            ..WatchCreateRequest::default()
        })),
    });
    let mut connection = endpoint.connect().await?;
    let mut stream = connection.stream("etcdserverpb.Watch/Watch", create.clone()).await?;
    for _ in 1..WATCHES_PER_CLIENT {
        stream.send(create.clone())?;
    }
    let mut created_watches = 0;
    loop {
        let is_open = stream
            .receive(|message| {
                let response = WatchResponse::decode(message).unwrap_or_default();
                created_watches += usize::from(response.created);
                totals.watches.fetch_add(usize::from(response.created), Relaxed);
                totals.events.fetch_add(response.events.len(), Relaxed);
            })
            .await;
        if !matches!(is_open, Ok(true)) {
            totals.watches.fetch_sub(created_watches, Relaxed);
            return is_open.map(drop);
        }
    }
}
