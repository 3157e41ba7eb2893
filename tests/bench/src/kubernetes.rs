//! Rows that matter for Kubernetes: consistent lists, a leader that died, and clusters in which little happens.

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

/// Lists of the played API server, one after the other.
const LISTS: usize = 50;
/// How often an API server asks for progress while a list waits for it.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Watches of a cluster in which little happens. Each put reaches one of them.
const QUIET_WATCHES: u64 = 1000;
/// Watches on one stream, and streams on one connection.
const QUIET_SHARE: u64 = 10;
/// Its puts per second.
const QUIET_RATE: f64 = 20.0;
/// Long enough for the processor time of so few puts, which the kernel counts in 10 ms.
const QUIET_DURATION: Duration = Duration::from_secs(10);

/// The longest that a write without a leader is waited for before it is sent again.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Median time of a consistent list that an API server serves from its cache: it reads the present revision, and waits
/// until its watch has come that far.
///
/// # Errors
/// When a call fails.
pub async fn consistent_list(endpoint: &str) -> Result<Duration, CallError> {
    let mut api_server = Endpoint::new(endpoint).connect().await?;
    let mut others = Endpoint::new(endpoint).connect().await?;
    let create = WatchCreateRequest {
        key: "registry/pods/".into(),
        range_end: "registry/pods0".into(),
        progress_notify: true,
        ..WatchCreateRequest::default()
    };
    let create = framed(RequestUnion::CreateRequest(create));
    let progress = framed(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let mut watch = api_server.stream("etcdserverpb.Watch/Watch", create).await?;
    let mut seen = 0;
    let mut times = Vec::new();
    let mut next_request = Instant::now();
    for _ in 0..LISTS {
        put(&mut others, "registry/leases/node").await?;
        let started = Instant::now();
        let root = RangeRequest { key: "registry/pods".into(), ..RangeRequest::default() };
        let answer: RangeResponse = api_server.unary("etcdserverpb.KV/Range", &root).await?;
        let wanted = answer.header.map_or(0, |header| header.revision);
        while seen < wanted {
            let receive = watch.receive(|message| {
                let response = WatchResponse::decode(message).unwrap_or_default();
                let revision = response.header.map_or(0, |header| header.revision);
                // The response to the create request shows nothing about events.
                if !response.created {
                    seen = revision.max(seen);
                }
            });
            tokio::select! {
                open = receive => if !open? {
                    return Err(CallError::Unexpected("the watch ended".to_owned()));
                },
                () = sleep_until(next_request) => {
                    watch.send(progress.clone())?;
                    next_request = Instant::now() + PROGRESS_INTERVAL;
                }
            }
        }
        times.push(started.elapsed());
    }
    times.sort_unstable();
    Ok(times[LISTS / 2])
}

/// Few puts and many watches.
///
/// # Errors
/// When a watch cannot be opened.
pub async fn quiet(options: &LoadOptions) -> Result<LoadReport, CallError> {
    let keys = &options.keys;
    let share = keys.keys / QUIET_WATCHES;
    let mut watches = JoinSet::new();
    for first in (0..QUIET_WATCHES).step_by((QUIET_SHARE * QUIET_SHARE) as usize) {
        let endpoint = &options.endpoints[0];
        let mut connection = Endpoint::new(endpoint).connect().await?;
        for first in (first..first + QUIET_SHARE * QUIET_SHARE).step_by(QUIET_SHARE as usize) {
            let create = |number: u64| {
                framed(RequestUnion::CreateRequest(WatchCreateRequest {
                    key: keys.key(number * share).into(),
                    range_end: keys.key((number + 1) * share).into(),
                    ..WatchCreateRequest::default()
                }))
            };
            let mut stream = connection.stream("etcdserverpb.Watch/Watch", create(first)).await?;
            for number in first + 1..first + QUIET_SHARE {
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

/// Kills the leader. Returns the time until another member has taken a write.
///
/// # Errors
/// When there is no cluster to begin with.
pub async fn failover(cluster: &mut Cluster) -> Result<Duration, ServerError> {
    let endpoints = cluster.endpoints().await?;
    let mut survivor = Endpoint::new(&endpoints[1]).connect().await?;
    put(&mut survivor, "failover").await?;
    cluster.kill(&endpoints[0])?;
    let killed = Instant::now();
    // One that is refused for want of a leader is sent again, as clients do it.
    while !matches!(timeout(WRITE_TIMEOUT, put(&mut survivor, "failover")).await, Ok(Ok(()))) {
        sleep(Duration::from_millis(1)).await;
    }
    Ok(killed.elapsed())
}

async fn put(connection: &mut Connection, key: &'static str) -> Result<(), CallError> {
    let request = PutRequest { key: key.into(), value: "value".into(), ..PutRequest::default() };
    let _: PutResponse = connection.unary("etcdserverpb.KV/Put", &request).await?;
    Ok(())
}

fn framed(request: RequestUnion) -> bytes::Bytes {
    frame(&WatchRequest { request_union: Some(request) })
}
