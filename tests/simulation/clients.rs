//! Simulated clients, and the history that they record.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use metastore_keyspace::auth::Credentials;
use metastore_keyspace::{Keyspace, Proposal};
use metastore_member::Member as Server;
use metastore_proto::RequestError;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::mvccpb::Event;
use metastore_proto::mvccpb::event::EventType;
use metastore_tests::linearizability::{
    Action, Change, RecordedOp, Value, WatchBatch, WatchRecord,
};
use metastore_watch::WatchOutput;
use parking_lot::Mutex;
use pb::request_op::Request as Op;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::administrator::MembershipChanges;
use crate::leases::LeaseExpiries;
use crate::member::{Endpoint, Request};
use crate::replay;

const KEYS: u32 = 4;
/// A call that takes longer has an unknown outcome.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The write timeout of client 0. It outlasts most partitions, so that members get to resend
/// writes.
const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// Clients with this ID or higher are sticky: they keep using a member while it responds. The other
/// clients pick a random member for each request, so they soon block on a partitioned member. The
/// sticky clients keep writing meanwhile, which makes the partitioned member fall far behind.
const FIRST_STICKY_CLIENT: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// Maximum delay between operations, in milliseconds.
const DELAY_MAX_MS: u64 = 30;

/// State that the clients of a simulation share.
#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) stop: AtomicBool,
    pub(crate) pause: AtomicBool,
    pub(crate) acknowledged_writes: AtomicU64,
    /// Whether the cluster has settled after the faults.
    pub(crate) is_steady: AtomicBool,
    /// The highest steady-state write latency since the last reset, in milliseconds.
    pub(crate) max_write_latency_ms: AtomicU64,
    pub(crate) operations: Mutex<Vec<RecordedOp>>,
    pub(crate) watches: Mutex<Vec<WatchRecord>>,
    /// Whether the history is compacted during this run.
    pub(crate) compacts: AtomicBool,
    /// The events that may have been compacted.
    pub(crate) archived_events: Mutex<Vec<Change>>,
    pub(crate) membership: MembershipChanges,
    /// Whether the workload that grants and revokes permissions is still running.
    pub(crate) changing_permissions: AtomicBool,
    /// Keys whose permission was revoked, each with the last revision at which the `guest` user
    /// could write it.
    pub(crate) revocations: Mutex<Vec<(String, i64)>>,
    pub(crate) lease_expiries: Arc<LeaseExpiries>,
    failures: Arc<Mutex<Vec<String>>>,
    /// A strictly increasing logical clock. A counter is enough, because everything runs on one
    /// thread.
    clock: AtomicI64,
    value_counter: AtomicU64,
}

impl Shared {
    pub(crate) fn new(
        endpoints: Vec<Endpoint>,
        lease_expiries: Arc<LeaseExpiries>,
        failures: Arc<Mutex<Vec<String>>>,
    ) -> Self {
        Self {
            endpoints,
            lease_expiries,
            failures,
            clock: AtomicI64::new(1),
            value_counter: AtomicU64::new(1),
            ..Self::default()
        }
    }

    /// Picks a random running member, if there is one.
    pub(crate) fn random_endpoint(&self, random: &mut StdRng) -> Endpoint {
        let running = |endpoint: &&Endpoint| endpoint.lock().is_some();
        let running: Vec<&Endpoint> = self.endpoints.iter().filter(running).collect();
        match running.len() {
            0 => self.endpoints[0].clone(),
            count => running[random.random_range(0..count)].clone(),
        }
    }

    pub(crate) async fn wait_until_resumed(&self) {
        while self.pause.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Fails the simulation.
    pub(crate) fn fail(&self, failure: String) {
        self.failures.lock().push(failure);
    }

    pub(crate) fn timestamp(&self) -> i64 {
        self.clock.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn next_value(&self) -> (Value, Bytes) {
        let value = self.value_counter.fetch_add(1, Ordering::Relaxed);
        (value, value.to_string().into())
    }

    /// Adds a completed operation to the history.
    pub(crate) fn record(&self, client: u32, call: i64, key: &str, action: Action) {
        replay::record((client, call, key, &action));
        let recorded = RecordedOp {
            client,
            call,
            end: self.timestamp(),
            key: key.to_owned(),
            action,
        };
        self.operations.lock().push(recorded);
    }
}

/// Returns root's credentials, which are ignored while authentication is disabled.
pub(crate) fn root() -> Credentials {
    Credentials::CommonName("root".into())
}

/// Performs a linearizable read the way the Range RPC does. Returns `None` if there was no
/// response.
pub(crate) async fn read(
    endpoint: &Endpoint,
    key: &str,
    credentials: Credentials,
) -> Option<Result<Action, RequestError>> {
    let request = pb::RangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    };
    let response = invoke(endpoint, move |member| {
        Box::pin(async move {
            let keyspace = &member.keyspace;
            keyspace.linearize().await?;
            let authorized = keyspace.authorize(&credentials, |state, identity| {
                state.check_range(identity, &request.key, &request.range_end)
            });
            authorized.await?;
            let response = keyspace.reader().range(&request).expect("a valid read");
            let revision = response.header.expect("responses have headers").revision;
            let observed = response.kvs.first().map(|pair| {
                let pair = pair.decode().expect("a valid key-value pair");
                (parse_value(&pair.value), pair.mod_revision)
            });
            Ok(Action::Get { observed, revision })
        })
    });
    response.await
}

/// Runs a closure on a member. Returns `None` if the member is down, crashes or times out, in which
/// case the outcome is unknown.
pub(crate) async fn invoke<T: Send + 'static>(
    endpoint: &Endpoint,
    run: impl FnOnce(Arc<Server>) -> BoxFuture<'static, T> + Send + 'static,
) -> Option<T> {
    invoke_with_timeout(CALL_TIMEOUT, endpoint, run).await
}

/// Like [`invoke`], with a custom timeout. As with gRPC, the work is cancelled when the client goes
/// away.
pub(crate) async fn invoke_with_timeout<T: Send + 'static>(
    timeout: Duration,
    endpoint: &Endpoint,
    run: impl FnOnce(Arc<Server>) -> BoxFuture<'static, T> + Send + 'static,
) -> Option<T> {
    let (mut reply, receiver) = oneshot::channel();
    let request: Request = Box::new(move |member| {
        Box::pin(async move {
            let result = tokio::select! {
                biased;
                () = reply.closed() => return,
                result = run(member) => result,
            };
            // The client may have given up.
            let _ = reply.send(result);
        })
    });
    endpoint.lock().as_ref()?.send(request).ok()?;
    tokio::time::timeout(timeout, receiver).await.ok()?.ok()
}

struct Client {
    shared: Arc<Shared>,
    id: u32,
    random: StdRng,
    /// The last observed mod revision of each key, for compare-and-swap.
    mod_revisions: HashMap<String, i64>,
    /// The member that served the last request.
    last_endpoint: Option<Endpoint>,
}

/// Runs one client until it is stopped.
pub(crate) async fn client(shared: Arc<Shared>, id: u32, seed: u64) {
    let random = StdRng::seed_from_u64(seed.wrapping_add(u64::from(id) << 32));
    let mut client = Client {
        shared,
        id,
        random,
        mod_revisions: HashMap::new(),
        last_endpoint: None,
    };
    while !client.shared.stop.load(Ordering::Relaxed) {
        client.shared.wait_until_resumed().await;
        client.run_operation().await;
        let pause = client.random.random_range(1..=DELAY_MAX_MS);
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}

impl Client {
    async fn run_operation(&mut self) {
        let key = format!("key{}", self.random.random_range(0..KEYS));
        let call = self.shared.timestamp();
        let action = match self.random.random_range(0..10) {
            0..4 => self.get(&key).await,
            4..7 => Some(self.put(&key).await),
            7..9 => Some(self.compare_and_swap(&key).await),
            _ => Some(self.delete(&key).await),
        };
        if let Some(action) = action {
            self.shared.record(self.id, call, &key, action);
        }
    }

    fn random_endpoint(&mut self) -> Endpoint {
        let is_sticky = self.id >= FIRST_STICKY_CLIENT && self.random.random_bool(0.99);
        match self.last_endpoint.take() {
            Some(last) if is_sticky => last,
            _ => self.shared.random_endpoint(&mut self.random),
        }
    }

    async fn get(&mut self, key: &str) -> Option<Action> {
        let endpoint = self.random_endpoint();
        let action = read(&endpoint, key, root()).await?.ok()?;
        self.last_endpoint = Some(endpoint);
        if let Action::Get { observed, .. } = action {
            self.mod_revisions
                .insert(key.to_owned(), observed.map_or(0, |(_, revision)| revision));
        }
        Some(action)
    }

    async fn put(&mut self, key: &str) -> Action {
        let (value, bytes) = self.shared.next_value();
        let request = pb::PutRequest {
            key: key.to_owned().into(),
            value: bytes,
            ..Default::default()
        };
        let revision = self.write(request).await.map(|response| {
            let revision = response.header.expect("responses have headers").revision;
            self.mod_revisions.insert(key.to_owned(), revision);
            revision
        });
        Action::Put { value, revision }
    }

    async fn compare_and_swap(&mut self, key: &str) -> Action {
        let (value, bytes) = self.shared.next_value();
        let expected = self.mod_revisions.get(key).copied().unwrap_or(0);
        let put = pb::PutRequest {
            key: key.to_owned().into(),
            value: bytes,
            ..Default::default()
        };
        let request = pb::TxnRequest {
            compare: vec![pb::Compare {
                result: pb::compare::CompareResult::Equal.into(),
                target: pb::compare::CompareTarget::Mod.into(),
                key: key.to_owned().into(),
                target_union: Some(pb::compare::TargetUnion::ModRevision(expected)),
                ..Default::default()
            }],
            success: vec![pb::RequestOp {
                request: Some(Op::RequestPut(put)),
            }],
            failure: Vec::new(),
        };

        let reply = self.write(request).await.map(|response| {
            let revision = response.header.expect("responses have headers").revision;
            if response.succeeded {
                self.mod_revisions.insert(key.to_owned(), revision);
            }
            (response.succeeded, revision)
        });
        Action::CompareAndSwap {
            expected,
            value,
            response: reply,
        }
    }

    async fn delete(&mut self, key: &str) -> Action {
        let request = pb::DeleteRangeRequest {
            key: key.to_owned().into(),
            ..Default::default()
        };
        let reply = self.write(request).await.map(|response| {
            let revision = response.header.expect("responses have headers").revision;
            (response.deleted > 0, revision)
        });
        Action::Delete { response: reply }
    }

    /// Sends a write to a random member. Returns `None` if the outcome is unknown.
    async fn write<P>(&mut self, request: P) -> Option<P::Response>
    where
        P: Proposal<Response: Send> + Send + Sync + 'static,
    {
        let endpoint = self.random_endpoint();
        let timeout = if self.id == 0 {
            LONG_CALL_TIMEOUT
        } else {
            CALL_TIMEOUT
        };
        let reply = invoke_with_timeout(timeout, &endpoint, move |member| {
            Box::pin(async move { member.keyspace.propose(request, &root()).await })
        });
        let started = Instant::now();
        let is_steady = self.shared.is_steady.load(Ordering::Relaxed);
        let response = reply.await?.ok()?;
        let latency = started.elapsed().as_millis() as u64;
        self.last_endpoint = Some(endpoint);
        if is_steady {
            self.shared
                .max_write_latency_ms
                .fetch_max(latency, Ordering::Relaxed);
        }
        self.shared
            .acknowledged_writes
            .fetch_add(1, Ordering::Relaxed);
        Some(response)
    }
}

/// Maximum time that a watcher stays with one member, in milliseconds.
const WATCH_DURATION_MAX_MS: u64 = 3_000;

/// Watches all keys until stopped. It switches members at random or after a crash, and resumes
/// after the last revision it saw.
pub(crate) async fn watcher(shared: Arc<Shared>, id: u32, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed.wrapping_sub((1 + u64::from(id)) << 32));
    let mut next_revision = 1;
    while !shared.stop.load(Ordering::Relaxed) {
        let member = random.random_range(1..=shared.endpoints.len() as u64);
        let duration = Duration::from_millis(random.random_range(1..=WATCH_DURATION_MAX_MS));
        next_revision = watch_member(shared.clone(), member, next_revision, duration).await;
        // Give another member time to come up.
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Watches one member from revision `next_revision`, for `duration` or until the member exits.
/// Returns the revision to resume from.
pub(crate) async fn watch_member(
    shared: Arc<Shared>,
    member: u64,
    mut next_revision: i64,
    duration: Duration,
) -> i64 {
    let (sender, mut responses) = mpsc::unbounded_channel();
    let guard = shared.clone();
    let request: Request = Box::new(move |member| {
        Box::pin(async move {
            // The simulation only ends once every `Arc<Shared>` is dropped, so a stalled watch
            // causes a timeout.
            let _guard = guard;
            watch(&member.keyspace, next_revision, sender).await;
        })
    });

    let endpoint = shared.endpoints[member as usize - 1].lock().clone();
    if endpoint.is_none_or(|endpoint| endpoint.send(request).is_err()) {
        return next_revision;
    }

    let mut record = WatchRecord {
        name: format!("member {member}"),
        prefix: String::new(),
        start_revision: next_revision,
        // A compaction may remove the previous value of an event that a watch still gets.
        with_prev_kv: !shared.compacts.load(Ordering::Relaxed),
        responses: Vec::new(),
    };

    let _ = tokio::time::timeout(duration, async {
        while let Some(output) = responses.recv().await {
            let response = output.to_response();
            if response.canceled {
                let is_compacted = response.compact_revision > next_revision;
                assert!(
                    is_compacted,
                    "watch cancelled without a compaction: {response:?}"
                );
                next_revision = response.compact_revision;
                return;
            }
            if response.created {
                continue;
            }

            let changes: Vec<Change> = response.events.iter().map(to_change).collect();
            next_revision = changes
                .last()
                .map_or(next_revision, |last| last.revision + 1);
            let revision = output.header_revision;
            replay::record(("watch", member, revision, next_revision));
            record.responses.push(WatchBatch { revision, changes });
        }
    })
    .await;

    shared.watches.lock().push(record);
    next_revision
}

/// Watches all keys with `prev_kv`, and forwards each response to `sender`. Once the client
/// disconnects, runs until the watch has caught up with the store's revision.
async fn watch(
    keyspace: &Keyspace,
    start_revision: i64,
    sender: mpsc::UnboundedSender<WatchOutput>,
) {
    let mut stream = keyspace.hub().open_stream();
    stream.create(&pb::WatchCreateRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        start_revision,
        prev_kv: true,
        ..Default::default()
    });

    // Revision 1 has no event.
    let mut delivered_revision = (start_revision - 1).max(1);
    let mut final_revision = None;
    while final_revision.is_none_or(|final_revision| delivered_revision < final_revision) {
        tokio::select! {
            biased;
            () = sender.closed(), if final_revision.is_none() => final_revision = Some(keyspace.reader().revision()),
            output = std::future::poll_fn(|context| stream.poll_next(context)) => {
                let Some(output) = output else { return };
                let pb::WatchResponse { events, canceled, .. } = output.to_response();
                delivered_revision = events.last().map_or(delivered_revision, |event| to_change(event).revision);
                let _ = sender.send(output);
                if canceled {
                    return;
                }
            }
        }
    }
}

fn to_change(event: &Event) -> Change {
    let pair = event
        .kv
        .as_ref()
        .expect("events have a kv")
        .decode()
        .expect("a valid key-value pair");
    let previous = event
        .prev_kv
        .as_ref()
        .map(|pair| pair.decode().expect("a valid key-value pair"));
    let deleted = event.r#type() == EventType::Delete;
    Change {
        revision: pair.mod_revision,
        key: String::from_utf8(pair.key.to_vec()).expect("a client's key"),
        value: (!deleted).then(|| parse_value(&pair.value)),
        created: !deleted && pair.create_revision == pair.mod_revision,
        previous: previous.map(|pair| parse_value(&pair.value)),
    }
}

/// Parses a value written by a client.
pub(crate) fn parse_value(bytes: &[u8]) -> Value {
    std::str::from_utf8(bytes)
        .ok()
        .and_then(|text| text.parse().ok())
        .expect("a client's value")
}
