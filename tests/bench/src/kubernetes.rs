//! Scenarios that matter for Kubernetes: consistent lists, leader failover, and mostly idle clusters.

use std::time::Duration;

use metastore_proto::etcdserverpb::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchProgressRequest,
    WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::client::{CallError, Connection, Endpoint, frame};
use crate::load::{LoadOptions, LoadReport, Operation, run_for};
use crate::servers::{Cluster, ServerError};

/// The number of sequential lists by the simulated API server.
const LISTS: usize = 50;
/// How often an API server requests progress while a list is waiting.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The number of watches in a mostly idle cluster. Each put matches one of them.
const QUIET_WATCHES: u64 = 1000;
/// Watches per stream, and streams per connection.
const QUIET_FAN_OUT: u64 = 10;
/// Puts per second in a mostly idle cluster.
const QUIET_RATE: f64 = 20.0;
/// Long enough to measure the CPU time of so few puts, given that the kernel counts in 10 ms ticks.
const QUIET_DURATION: Duration = Duration::from_secs(10);

/// The timeout before a write is retried during a failover.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a failover or a consistent list.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// The median latency of a consistent list from an API server's watch cache. The API server reads the current
/// revision and waits until its watch has reached that revision.
///
/// # Errors
/// The first [`CallError`]. Abort the measurement.
pub async fn measure_consistent_list(endpoint: &str) -> Result<Duration, CallError> {
    let mut api_server = Endpoint::new(endpoint).connect().await?;
    let mut writer = Endpoint::new(endpoint).connect().await?;
    let create = WatchCreateRequest {
        key: "registry/pods/".into(),
        range_end: "registry/pods0".into(),
        progress_notify: true,
        ..WatchCreateRequest::default()
    };
    let create = frame_watch_request(RequestUnion::CreateRequest(create));
    let progress = frame_watch_request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let mut watch = api_server.stream("etcdserverpb.Watch/Watch", create).await?;
    let mut watch_revision = 0;
    let mut latencies = Vec::new();
    let mut next_progress_request_at = Instant::now();
    for _ in 0..LISTS {
        put(&mut writer, "registry/leases/node").await?;
        let started = Instant::now();
        let revision_request =
            RangeRequest { key: "registry/pods".into(), ..RangeRequest::default() };
        let range: RangeResponse =
            api_server.unary("etcdserverpb.KV/Range", &revision_request).await?;
        let target_revision = range.header.map_or(0, |header| header.revision);
        while watch_revision < target_revision {
            if started.elapsed() > MAX_WAIT {
                return Err(CallError::Unexpected("the watch did not catch up".to_owned()));
            }
            let receive = watch.receive(|message| {
                let response = WatchResponse::decode(message).unwrap_or_default();
                let revision = response.header.map_or(0, |header| header.revision);
                // Unlike other responses, the create response does not imply that all earlier events were delivered.
                if !response.created {
                    watch_revision = revision.max(watch_revision);
                }
            });
            tokio::select! {
                is_open = receive => if !is_open? {
                    return Err(CallError::Unexpected("the watch ended".to_owned()));
                },
                () = sleep_until(next_progress_request_at) => {
                    watch.send(progress.clone())?;
                    next_progress_request_at = Instant::now() + PROGRESS_INTERVAL;
                }
            }
        }
        latencies.push(started.elapsed());
    }
    latencies.sort_unstable();
    Ok(latencies[LISTS / 2])
}

/// Measures a low rate of puts while many watches are open.
///
/// # Errors
/// [`CallError`] if a connection or a watch cannot be opened. Abort the measurement.
pub async fn measure_quiet(options: &LoadOptions) -> Result<LoadReport, CallError> {
    let keys = &options.keys;
    let keys_per_watch = keys.count / QUIET_WATCHES;
    let mut watches = JoinSet::new();
    for first in (0..QUIET_WATCHES).step_by((QUIET_FAN_OUT * QUIET_FAN_OUT) as usize) {
        let endpoint = &options.endpoints[0];
        let mut connection = Endpoint::new(endpoint).connect().await?;
        for first in (first..first + QUIET_FAN_OUT * QUIET_FAN_OUT).step_by(QUIET_FAN_OUT as usize)
        {
            let create = |number: u64| {
                frame_watch_request(RequestUnion::CreateRequest(WatchCreateRequest {
                    key: keys.key(number * keys_per_watch).into(),
                    range_end: keys.key((number + 1) * keys_per_watch).into(),
                    ..WatchCreateRequest::default()
                }))
            };
            let mut stream = connection.stream("etcdserverpb.Watch/Watch", create(first)).await?;
            for number in first + 1..first + QUIET_FAN_OUT {
                stream.send(create(number))?;
            }
            watches.spawn(async move { while let Ok(true) = stream.receive(|_| {}).await {} });
        }
    }
    let mut options = options.clone();
    options.operation = Operation::Put;
    options.rate = Some(QUIET_RATE);
    run_for(&options, QUIET_DURATION).await
}

/// Kills the leader and returns the time until another member accepts a write.
///
/// # Errors
/// [`ServerError`] if the cluster is not healthy to begin with, or does not recover in time.
pub async fn measure_failover(cluster: &mut Cluster) -> Result<Duration, ServerError> {
    let endpoints = cluster.endpoints().await?;
    let mut survivor = Endpoint::new(&endpoints[1]).connect().await?;
    put(&mut survivor, "failover").await?;
    cluster.kill(&endpoints[0])?;
    let killed_at = Instant::now();
    // Retry while there is no leader, as clients do.
    while !matches!(timeout(WRITE_TIMEOUT, put(&mut survivor, "failover")).await, Ok(Ok(()))) {
        if killed_at.elapsed() > MAX_WAIT {
            let problem = format!("no write succeeded within {MAX_WAIT:?} of killing the leader");
            return Err(CallError::Unexpected(problem).into());
        }
        sleep(Duration::from_millis(1)).await;
    }
    Ok(killed_at.elapsed())
}

async fn put(connection: &mut Connection, key: &'static str) -> Result<(), CallError> {
    let request = PutRequest { key: key.into(), value: "value".into(), ..PutRequest::default() };
    let _: PutResponse = connection.unary("etcdserverpb.KV/Put", &request).await?;
    Ok(())
}

fn frame_watch_request(request: RequestUnion) -> bytes::Bytes {
    frame(&WatchRequest { request_union: Some(request) })
}
