//! A workload of writes, reads and watches that records a history while faults are injected.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::mvccpb;
use pb::request_op::Request;
use pb::watch_request::RequestUnion;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use crate::client::{Client, decode, is_definite_failure, revision};
use crate::linearizability::{Action, Change, History, RecordedOp, Value, WatchBatch, WatchRecord};
use crate::wait::eventually;

/// The prefix of all keys in the workload.
pub const PREFIX: &str = "load/";
/// Timeout per call. A call that times out has an unknown outcome.
const CALL_TIMEOUT: Duration = Duration::from_millis(1500);
/// Delay after a failed call, before trying the next member.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long the store may take to recover from a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a watcher requests a progress notification.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Workload options.
#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    /// Number of clients.
    pub clients: u32,
    /// Number of keys shared by the clients.
    pub keys: u32,
    /// Interval between the operations of each client.
    pub pause: Duration,
    /// Random seed.
    pub seed: u64,
}

impl Default for LoadOptions {
    fn default() -> Self {
        Self {
            clients: 8,
            keys: 6,
            pause: Duration::from_millis(4),
            seed: crate::seed(),
        }
    }
}

/// A running workload.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Vec<RecordedOp>>>,
    watchers: Vec<JoinHandle<Vec<WatchRecord>>>,
    options: LoadOptions,
}

#[derive(Debug)]
struct Shared {
    endpoints: Vec<String>,
    watch_endpoints: Vec<String>,
    start: Instant,
    stop: AtomicBool,
    /// The revision at which the watchers stop. `u64::MAX` until the workload's final write is
    /// acknowledged.
    final_revision: AtomicU64,
    next_value: AtomicU64,
    acknowledged: AtomicU64,
}

impl Shared {
    fn now(&self) -> i64 {
        i64::try_from(self.start.elapsed().as_nanos()).expect("tests are shorter than 292 years")
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

impl Load {
    /// Starts the clients, which are spread across the endpoints, and one watcher per endpoint.
    pub fn start(endpoints: Vec<String>, options: LoadOptions) -> Self {
        Self::start_with_watchers(endpoints.clone(), endpoints, options)
    }

    /// Like [`start`](Self::start), with separate endpoints for the watchers. The watchers'
    /// endpoints must support progress requests.
    pub fn start_with_watchers(
        endpoints: Vec<String>,
        watch_endpoints: Vec<String>,
        options: LoadOptions,
    ) -> Self {
        let shared = Arc::new(Shared {
            endpoints,
            watch_endpoints,
            start: Instant::now(),
            stop: AtomicBool::new(false),
            final_revision: AtomicU64::new(u64::MAX),
            next_value: AtomicU64::new(1),
            acknowledged: AtomicU64::new(0),
        });
        let clients = (0..options.clients)
            .map(|id| tokio::spawn(run_client(shared.clone(), id, options)))
            .collect();
        let watchers = (0..shared.watch_endpoints.len())
            .map(|i| tokio::spawn(run_watcher(shared.clone(), i)))
            .collect();
        Self {
            shared,
            clients,
            watchers,
            options,
        }
    }

    /// Returns the number of writes acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits until `count` more writes are acknowledged.
    pub async fn wait_for_progress(&self, count: u64, reason: &str) {
        let before = self.acknowledged();
        eventually(reason, RECOVERY_TIMEOUT, || async {
            let acknowledged = self.acknowledged();
            if acknowledged >= before + count {
                Ok(())
            } else {
                Err(format!("{} writes", acknowledged - before))
            }
        })
        .await;
    }

    /// Stops the workload and reads the full history from the store. All members must be running.
    pub async fn stop(self) -> History {
        self.shared.stop.store(true, Ordering::Relaxed);
        let id = self.options.clients;
        let mut operations = Vec::new();
        for client in self.clients {
            operations.extend(client.await.expect("a client does not panic"));
        }

        let client = Client::with_timeout(&self.shared.endpoints[0], CALL_TIMEOUT);
        let mut attempts = Vec::new();
        let final_revision = eventually("the last write is acknowledged", RECOVERY_TIMEOUT, || {
            let value = self.shared.next_value.fetch_add(1, Ordering::Relaxed);
            // Use a new key for each attempt, to distinguish a lost attempt from its retry.
            let key = format!("{PREFIX}~{value}");
            let action = Action::Put {
                value,
                revision: None,
            };
            let call = self.shared.now();
            attempts.push(RecordedOp {
                client: id,
                call,
                end: call,
                key: key.clone(),
                action,
            });
            let client = &client;
            async move {
                client
                    .put(key, value.to_string())
                    .await
                    .map_err(|e| e.to_string())
            }
        })
        .await;

        if let Some(last_attempt) = attempts.last_mut() {
            last_attempt.end = self.shared.now();
            if let Action::Put { revision, .. } = &mut last_attempt.action {
                *revision = Some(final_revision);
            }
        }
        operations.extend(attempts);

        self.shared
            .final_revision
            .store(final_revision.unsigned_abs(), Ordering::Relaxed);
        let mut watches = Vec::new();
        for watcher in self.watchers {
            let records = tokio::time::timeout(crate::scaled_timeout(RECOVERY_TIMEOUT), watcher)
                .await
                .expect("each watcher reaches the last revision")
                .expect("a watcher does not panic");
            watches.extend(records);
        }

        let record = record_watch(&self.shared, &self.shared.watch_endpoints[0], 1)
            .await
            .expect("a healthy member");
        let events = record
            .responses
            .into_iter()
            .flat_map(|response| response.changes)
            .collect();
        History {
            operations,
            events,
            watches,
        }
    }

    /// Like [`stop`](Self::stop), and checks the history.
    ///
    /// # Panics
    ///
    /// If the history is invalid. The message includes the seed.
    pub async fn stop_and_check(self) -> History {
        let seed = self.options.seed;
        let history = self.stop().await;
        let result = history
            .check_operations()
            .and_then(|()| history.check_watches());
        if let Err(mut violation) = result {
            violation.truncate(20_000);
            panic!(
                "SEED={seed} ({} operations): {violation}",
                history.operations.len()
            );
        }
        history
    }
}

async fn run_client(shared: Arc<Shared>, id: u32, options: LoadOptions) -> Vec<RecordedOp> {
    let mut random = StdRng::seed_from_u64(options.seed.wrapping_add(u64::from(id)));
    let clients: Vec<_> = shared
        .endpoints
        .iter()
        .map(|endpoint| Client::with_timeout(endpoint, CALL_TIMEOUT))
        .collect();
    let mut endpoint = usize::try_from(id).expect("few clients");
    let mut mod_revisions: Vec<i64> = vec![0; usize::try_from(options.keys).expect("few keys")];
    let mut recorded = Vec::new();
    let mut ticker = tokio::time::interval(options.pause);

    while !shared.stopped() {
        ticker.tick().await;
        let key_index = random.random_range(0..mod_revisions.len());
        let key = format!("{PREFIX}{key_index}");
        let value = shared.next_value.fetch_add(1, Ordering::Relaxed);
        let client = &clients[endpoint % clients.len()];

        let call = shared.now();
        let response = match random.random_range(0..20) {
            0..8 => put(client, &key, value).await,
            8..14 => get(client, &key).await,
            14..19 => compare_and_swap(client, &key, mod_revisions[key_index], value).await,
            _ => delete(client, &key).await,
        };
        let end = shared.now();

        let action = match response {
            Ok(action) => {
                if !matches!(action, Action::Get { .. }) {
                    shared.acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                action
            }
            Err((status, action)) => {
                // Fail over to the next member.
                endpoint += 1;
                tokio::time::sleep(RETRY_DELAY).await;
                match action {
                    Some(action) if !is_definite_failure(&status) => action,
                    _ => continue,
                }
            }
        };

        match action {
            Action::Get { observed, .. } => {
                mod_revisions[key_index] = observed.map_or(0, |(_, revision)| revision)
            }
            Action::Put {
                revision: Some(revision),
                ..
            }
            | Action::CompareAndSwap {
                response: Some((true, revision)),
                ..
            } => mod_revisions[key_index] = revision,
            _ => {}
        }

        recorded.push(RecordedOp {
            client: id,
            call,
            end,
            key,
            action,
        });
    }
    recorded
}

/// The error of a write includes the attempted action, which may still have been applied.
type Outcome = Result<Action, (Status, Option<Action>)>;

async fn put(client: &Client, key: &str, value: Value) -> Outcome {
    match client.put(key.to_owned(), value.to_string()).await {
        Ok(revision) => Ok(Action::Put {
            value,
            revision: Some(revision),
        }),
        Err(status) => Err((
            status,
            Some(Action::Put {
                value,
                revision: None,
            }),
        )),
    }
}

async fn get(client: &Client, key: &str) -> Outcome {
    match client.get(key.to_owned()).await {
        Ok((pair, revision)) => {
            let observed = pair.map(|pair| (parse_value(&pair.value), pair.mod_revision));
            Ok(Action::Get { observed, revision })
        }
        Err(status) => Err((status, None)),
    }
}

async fn compare_and_swap(client: &Client, key: &str, expected: i64, value: Value) -> Outcome {
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Mod.into(),
        key: Bytes::from(key.to_owned()),
        target_union: Some(pb::compare::TargetUnion::ModRevision(expected)),
        ..Default::default()
    };
    let put = pb::PutRequest {
        key: Bytes::from(key.to_owned()),
        value: value.to_string().into(),
        ..Default::default()
    };
    let request = pb::TxnRequest {
        compare: vec![compare],
        success: vec![pb::RequestOp {
            request: Some(Request::RequestPut(put)),
        }],
        failure: Vec::new(),
    };

    match client.kv.clone().txn(request).await {
        Ok(response) => {
            let response = response.into_inner();
            let response = Some((response.succeeded, revision(response.header)));
            Ok(Action::CompareAndSwap {
                expected,
                value,
                response,
            })
        }
        Err(status) => Err((
            status,
            Some(Action::CompareAndSwap {
                expected,
                value,
                response: None,
            }),
        )),
    }
}

async fn delete(client: &Client, key: &str) -> Outcome {
    let request = pb::DeleteRangeRequest {
        key: Bytes::from(key.to_owned()),
        ..Default::default()
    };
    match client.kv.clone().delete_range(request).await {
        Ok(response) => {
            let response = response.into_inner();
            Ok(Action::Delete {
                response: Some((response.deleted == 1, revision(response.header))),
            })
        }
        Err(status) => Err((status, Some(Action::Delete { response: None }))),
    }
}

fn parse_value(value: &[u8]) -> Value {
    std::str::from_utf8(value)
        .ok()
        .and_then(|text| text.parse().ok())
        .expect("a numeric value")
}

/// Watches one member up to the final revision, resuming whenever the stream breaks.
async fn run_watcher(shared: Arc<Shared>, index: usize) -> Vec<WatchRecord> {
    let mut records: Vec<WatchRecord> = Vec::new();
    let mut next_revision = 1;
    loop {
        let record = record_watch(&shared, &shared.watch_endpoints[index], next_revision).await;
        let is_complete = record.is_ok();
        let record = record.unwrap_or_else(|record| record);
        if let Some(last) = record
            .responses
            .iter()
            .flat_map(|batch| &batch.changes)
            .next_back()
        {
            next_revision = last.revision + 1;
        }
        records.push(record);
        if is_complete {
            return records;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Runs one watch from `start_revision` to the final revision of the workload.
/// Returns the partial record as the error if the stream breaks.
async fn record_watch(
    shared: &Shared,
    endpoint: &str,
    start_revision: i64,
) -> Result<WatchRecord, WatchRecord> {
    let mut record = WatchRecord {
        name: endpoint.to_owned(),
        prefix: PREFIX.into(),
        start_revision,
        with_prev_kv: true,
        responses: Vec::new(),
    };

    let mut client = Client::new(endpoint);
    let (requests, receiver) = mpsc::unbounded_channel();
    let create = pb::WatchCreateRequest {
        key: Bytes::from_static(PREFIX.as_bytes()),
        range_end: Bytes::from_static(b"load0"),
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    let send = |request| {
        let _ = requests.send(pb::WatchRequest {
            request_union: Some(request),
        });
    };
    send(RequestUnion::CreateRequest(create));
    let mut responses = match client
        .watch
        .watch(UnboundedReceiverStream::new(receiver))
        .await
    {
        Ok(responses) => responses.into_inner(),
        Err(_) => return Err(record),
    };

    let mut progress = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        let response = tokio::select! {
            response = responses.message() => response,
            _ = progress.tick() => {
                send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                continue;
            }
        };
        let Ok(Some(response)) = response else {
            return Err(record);
        };
        assert!(
            !response.canceled,
            "{endpoint} cancelled a watch from {start_revision}: {} (compact revision {})",
            response.cancel_reason, response.compact_revision
        );
        if response.created {
            continue;
        }

        let changes: Vec<_> = response.events.iter().map(to_change).collect();
        // A progress notification means that all events up to its revision have been delivered.
        let header_revision = revision(response.header);
        let delivered_revision = changes
            .last()
            .map_or(header_revision, |change| change.revision);
        record.responses.push(WatchBatch {
            revision: header_revision,
            changes,
        });
        if delivered_revision.unsigned_abs() >= shared.final_revision.load(Ordering::Relaxed) {
            return Ok(record);
        }
    }
}

fn to_change(event: &mvccpb::Event) -> Change {
    let pair = event.kv.as_ref().map(decode).unwrap_or_default();
    Change {
        revision: pair.mod_revision,
        key: String::from_utf8_lossy(&pair.key).into_owned(),
        value: (event.r#type == 0).then(|| parse_value(&pair.value)),
        created: pair.version == 1,
        previous: event
            .prev_kv
            .as_ref()
            .map(|previous| parse_value(&decode(previous).value)),
    }
}
