//! A rolling restart, as in an upgrade.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::server_under_test;
use metastore_tests::{Binary, Client, Cluster, scaled_timeout};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::{RETRY_DELAY, milliseconds, options, report, with_test_timeout};
use crate::support::watch_requests;

/// Returns whether the member definitely did not accept a request: it was not connected, or had
/// sent GOAWAY.
fn was_not_accepted(status: &Status) -> bool {
    let text = format!("{status:?}");
    let reasons = ["ConnectError", "GoAway(b\"\", NO_ERROR, Remote)"];
    status.code() == Code::Cancelled || reasons.iter().any(|reason| text.contains(reason))
}

/// Watches a key on one member forever, reconnecting as needed.
async fn watch_loop(endpoint: String) {
    let client = Client::new(&endpoint);
    loop {
        let create = pb::WatchCreateRequest {
            key: "key".into(),
            ..Default::default()
        };
        if let Ok(events) = client.watch.clone().watch(watch_requests(create)).await {
            let mut events = events.into_inner();
            while let Ok(Some(_)) = events.message().await {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Writes to one member until stopped. Returns the number of successes, and the errors with an
/// unknown outcome.
async fn put_loop(endpoint: String, stop: Arc<AtomicBool>) -> (usize, Vec<Status>) {
    let client = Client::new(&endpoint);
    let mut success_count = 0;
    let mut ambiguous_errors = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        match client.put("key", "value").await {
            Ok(_) => success_count += 1,
            Err(status) if was_not_accepted(&status) => tokio::time::sleep(RETRY_DELAY).await,
            Err(status) => ambiguous_errors.push(status),
        }
    }
    (success_count, ambiguous_errors)
}

/// A member drains in-flight requests before it exits, and open watches do not delay its shutdown.
///
/// With several threads, hyper's client can lose a request that is queued while its connection
/// closes (hyper issue 4122).
#[tokio::test]
async fn a_rolling_restart_drops_no_requests() {
    const CLIENTS: usize = 8;
    const RESTART_INTERVAL: Duration = Duration::from_secs(1);
    const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(3);

    with_test_timeout(async {
        let mut cluster = Cluster::start_with_options(options(), 3).await;
        let stop = Arc::new(AtomicBool::new(false));
        let mut clients = Vec::new();
        let mut watchers = JoinSet::new();
        for endpoint in cluster.endpoints() {
            watchers.spawn(watch_loop(endpoint.clone()));
            let puts = (0..CLIENTS).map(|_| put_loop(endpoint.clone(), Arc::clone(&stop)));
            clients.extend(puts.map(tokio::spawn));
        }

        let mut slowest_shutdown = Duration::ZERO;
        for member in &mut cluster.members {
            tokio::time::sleep(RESTART_INTERVAL).await;
            let started = Instant::now();
            member.terminate().await;
            slowest_shutdown = slowest_shutdown.max(started.elapsed());
            member.restart().await;
        }

        stop.store(true, Ordering::Relaxed);
        let mut success_count = 0;
        let mut ambiguous_errors = Vec::new();
        for client in clients {
            let (count, statuses) = client.await.unwrap();
            success_count += count;
            ambiguous_errors.extend(statuses);
        }

        let ratio = format!(
            "{} of {}",
            ambiguous_errors.len(),
            success_count + ambiguous_errors.len()
        );
        report("rolling restart, puts with an unknown outcome", ratio);
        report(
            "rolling restart, longest stop",
            milliseconds(slowest_shutdown),
        );

        // With etcd, some puts time out on a leader change, and shutdown waits 7 s for open
        // watches.
        if server_under_test() == Binary::MetaStore {
            assert!(ambiguous_errors.is_empty(), "{ambiguous_errors:?}");
            assert!(
                slowest_shutdown < scaled_timeout(SHUTDOWN_TIME_MAX),
                "{slowest_shutdown:?}"
            );
        }
    })
    .await;
}
