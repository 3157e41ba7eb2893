//! Members that are restarted one after the other, as in an update.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use metastore_proto::etcdserverpb as pb;
use metastore_tests::programs::subject;
use metastore_tests::{Client, Cluster, Program, deadline};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::{RETRY_PAUSE, milliseconds, options, say, within};

/// Whether a member surely did not take a request: there was no connection for it, or one on which the member had announced
/// that it takes no more.
fn was_refused(status: &Status) -> bool {
    let text = format!("{status:?}");
    let reasons = ["ConnectError", "GoAway(b\"\", NO_ERROR, Remote)"];
    status.code() == Code::Cancelled || reasons.iter().any(|reason| text.contains(reason))
}

/// Watches a key at one member, again and again, for ever.
async fn watch(endpoint: String) {
    let client = Client::new(&endpoint);
    loop {
        let create = pb::WatchCreateRequest { key: "key".into(), ..Default::default() };
        let create = pb::WatchRequest {
            request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
        };
        let requests = stream::iter([create]).chain(stream::pending());
        if let Ok(events) = client.watch.clone().watch(requests).await {
            let mut events = events.into_inner();
            while let Ok(Some(_)) = events.message().await {}
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Puts a key at one member until the end. Returns how often that succeeded, and the errors that leave it open whether it did.
async fn put(endpoint: String, is_over: Arc<AtomicBool>) -> (usize, Vec<Status>) {
    let client = Client::new(&endpoint);
    let (mut answered, mut unknown) = (0, Vec::new());
    while !is_over.load(Ordering::Relaxed) {
        match client.put("key", "value").await {
            Ok(_) => answered += 1,
            Err(status) if was_refused(&status) => tokio::time::sleep(RETRY_PAUSE).await,
            Err(status) => unknown.push(status),
        }
    }
    (answered, unknown)
}

/// Requests that were sent are answered before a member ends, and watches do not hold it back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_cuts_no_request_off() {
    const CLIENTS: usize = 8;
    const TIME: Duration = Duration::from_secs(1);
    const STOP_MAX: Duration = Duration::from_secs(3);
    within(async {
        let mut cluster = Cluster::start_as(options(), 3).await;
        let is_over = Arc::new(AtomicBool::new(false));
        let mut clients = Vec::new();
        let mut watchers = JoinSet::new();
        for endpoint in cluster.endpoints() {
            watchers.spawn(watch(endpoint.clone()));
            let puts = (0..CLIENTS).map(|_| put(endpoint.clone(), Arc::clone(&is_over)));
            clients.extend(puts.map(tokio::spawn));
        }
        let mut longest = Duration::ZERO;
        for index in 0..3 {
            tokio::time::sleep(TIME).await;
            let started = Instant::now();
            cluster.members[index].terminate().await;
            longest = longest.max(started.elapsed());
            cluster.members[index].restart().await;
        }
        is_over.store(true, Ordering::Relaxed);
        let (mut answered, mut unknown) = (0, Vec::new());
        for client in clients {
            let (count, statuses) = client.await.unwrap();
            answered += count;
            unknown.extend(statuses);
        }
        let figure = format!("{} of {}", unknown.len(), answered + unknown.len());
        say("rolling restart, puts with an unknown outcome", figure);
        say("rolling restart, longest stop", milliseconds(longest));
        // With etcd some time out when the leader changes, and it takes 7 s until it ends its watches.
        if subject() == Program::MetaStore {
            assert!(unknown.is_empty(), "{unknown:?}");
            assert!(longest < deadline(STOP_MAX), "{longest:?}");
        }
    })
    .await;
}
