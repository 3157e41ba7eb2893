//! Jepsen's list-append workload: transactions that read several lists and append unique elements
//! to them.
//!
//! Each element is a key, `list/LIST/ELEMENT`, and lists are ordered by `mod_revision`. An append
//! therefore needs no compare, and a duplicated append shows up as version 2. Some transactions are
//! guarded by a compare, as in Kubernetes. If a server wrongly resends a guarded transaction, the
//! second compare fails. The checker then finds a write that was applied although its client saw a
//! failure.

mod checker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb as pb;
use pb::request_op::Request;
use pb::response_op::Response;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Status;

use self::checker::{History, Lists, Operation, Outcome, Transaction};
use crate::client::{Client, decode, is_definite_failure, revision};
use crate::{Cluster, eventually, scaled_timeout};

const CLIENTS_PER_ENDPOINT: usize = 3;
/// Longer than the server's request timeout. With a shorter timeout, clients would cancel before a
/// member re-proposes a write, and re-proposals would go untested.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between a client's transactions, except under [full load](Workload::at_full_load).
const IDLE_DELAY: Duration = Duration::from_millis(300);
const ERROR_BACKOFF: Duration = Duration::from_millis(20);
/// Number of lists in use at a time. Kept small so that transactions conflict.
const ACTIVE_LISTS: u64 = 4;
/// A new list replaces the oldest one after this many appends, so that reads stay short.
const APPENDS_PER_LIST: u64 = 8;
/// Number of acknowledged writes that counts as progress at an endpoint.
const PROGRESS_WRITES: u64 = 5;

/// A fault to inject into the leader.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// SIGKILL.
    Kill,
    /// SIGSTOP, until another member is elected.
    Pause,
    /// SIGTERM, which triggers a leadership transfer.
    Terminate,
}

/// The running clients. They stop when this is dropped.
#[derive(Debug)]
pub struct Workload {
    shared: Arc<Shared>,
    clients: JoinSet<Vec<Transaction>>,
    endpoints: Vec<String>,
    seed: u64,
}

#[derive(Debug)]
struct Shared {
    start: Instant,
    stop: AtomicBool,
    full_load: watch::Sender<bool>,
    next_element: AtomicU64,
    /// Acknowledged writes by endpoint.
    acknowledged: watch::Sender<Vec<u64>>,
}

/// The number of writes with each outcome.
#[derive(Debug, Default)]
pub struct Summary {
    /// The transaction succeeded.
    pub acknowledged: usize,
    /// The client got a failed compare, or an error that rules out any effect.
    pub failed: usize,
    /// The client got an error, such as a timeout, after which the write may or may not have been
    /// applied.
    pub indeterminate: usize,
}

impl Workload {
    /// Starts clients for each endpoint. Clients never fail over and never retry.
    pub fn start(endpoints: Vec<String>) -> Self {
        let seed = crate::seed();
        let shared = Arc::new(Shared {
            start: Instant::now(),
            stop: AtomicBool::new(false),
            full_load: watch::Sender::new(false),
            next_element: AtomicU64::new(0),
            acknowledged: watch::Sender::new(vec![0; endpoints.len()]),
        });
        let mut random = StdRng::seed_from_u64(seed);
        let mut clients = JoinSet::new();
        for (index, endpoint) in endpoints.iter().enumerate() {
            for _ in 0..CLIENTS_PER_ENDPOINT {
                let client = Client::with_timeout(endpoint, REQUEST_TIMEOUT);
                let random = StdRng::from_rng(&mut random);
                clients.spawn(run_client(shared.clone(), client, index, random));
            }
        }
        Self {
            shared,
            clients,
            endpoints,
            seed,
        }
    }

    /// Awaits `work` while the clients send transactions without pausing. On return, most clients
    /// are mid-request.
    pub async fn at_full_load<T>(&self, work: impl Future<Output = T>) -> T {
        self.shared.full_load.send_replace(true);
        let result = work.await;
        self.shared.full_load.send_replace(false);
        result
    }

    /// Waits until each endpoint has acknowledged some more writes.
    pub async fn wait_for_progress(&self) {
        self.wait_for_progress_at(0..self.endpoints.len()).await;
    }

    /// Waits until each of these endpoints has acknowledged some more writes.
    pub async fn wait_for_progress_at(&self, endpoints: impl IntoIterator<Item = usize>) {
        let endpoints: Vec<_> = endpoints.into_iter().collect();
        let mut counts = self.shared.acknowledged.subscribe();
        let before = counts.borrow().clone();
        let progress = counts.wait_for(|now| {
            endpoints
                .iter()
                .all(|&i| now[i] >= before[i] + PROGRESS_WRITES)
        });
        let progress = tokio::time::timeout(scaled_timeout(PROGRESS_TIMEOUT), progress);
        let has_progressed = self.at_full_load(progress).await.is_ok();
        assert!(
            has_progressed,
            "no progress at the endpoints {endpoints:?}: acknowledged writes went from {before:?} to {:?}",
            *counts.borrow()
        );
    }

    /// Injects a fault into the leader while writes are in flight. Brings it back once the other
    /// members have elected a leader and are serving writes. Endpoint `i` of the workload must
    /// belong to `cluster.members[i]`.
    pub async fn fail_leader(&self, cluster: &mut Cluster, fault: Fault) {
        let leader = cluster.leader().await;
        self.wait_for_progress().await;
        match fault {
            Fault::Kill => cluster.members[leader].kill(),
            Fault::Pause => cluster.members[leader].pause(),
            Fault::Terminate => drop(self.at_full_load(cluster.members[leader].terminate()).await),
        }
        cluster.leader_except(Some(leader)).await;
        self.wait_for_progress_at((0..cluster.members.len()).filter(|&member| member != leader))
            .await;
        match fault {
            Fault::Pause => cluster.members[leader].resume(),
            Fault::Kill | Fault::Terminate => cluster.members[leader].restart().await,
        }
    }

    /// Waits for progress at all endpoints, stops the clients, and checks their history.
    ///
    /// # Panics
    ///
    /// If the history is not strictly serializable, or a write was lost, duplicated, or applied
    /// despite an error.
    pub async fn stop_and_check(self) -> Summary {
        self.wait_for_progress().await;
        self.shared.stop.store(true, Ordering::Relaxed);
        self.shared.full_load.send_replace(true);
        let transactions = self.clients.join_all().await.concat();

        let client = Client::new(&self.endpoints[0]);
        let response = eventually("the final read succeeds", PROGRESS_TIMEOUT, || async {
            let request = pb::RangeRequest {
                key: "list/".into(),
                range_end: "list0".into(),
                ..Default::default()
            };
            client
                .kv
                .clone()
                .range(request)
                .await
                .map_err(|status| status.to_string())
        })
        .await;

        let history = History {
            transactions,
            lists: parse_lists(response.get_ref()),
        };
        if let Err((anomaly, details)) = history.check() {
            panic!("SEED={}: {anomaly:?}: {details}", self.seed);
        }

        let mut summary = Summary::default();
        for transaction in history.transactions.iter().filter(|txn| txn.has_writes()) {
            match transaction.outcome {
                Outcome::Acknowledged(_) => summary.acknowledged += 1,
                Outcome::Failed(_) => summary.failed += 1,
                Outcome::Indeterminate => summary.indeterminate += 1,
            }
        }
        println!(
            "list-append: {} transactions, writes: {summary:?}",
            history.transactions.len()
        );
        summary
    }
}

async fn run_client(
    shared: Arc<Shared>,
    client: Client,
    endpoint: usize,
    mut random: StdRng,
) -> Vec<Transaction> {
    let mut history = Vec::new();
    let mut full_load = shared.full_load.subscribe();
    let mut last_revision = 0;
    while !shared.stop.load(Ordering::Relaxed) {
        let operations = (0..random.random_range(1..=4)).map(|_| {
            let oldest = shared.next_element.load(Ordering::Relaxed) / APPENDS_PER_LIST;
            let list = oldest + random.random_range(0..ACTIVE_LISTS);
            if random.random_bool(0.6) {
                Operation::Append(list, shared.next_element.fetch_add(1, Ordering::Relaxed))
            } else {
                Operation::Read(list, Vec::new())
            }
        });
        let mut transaction = Transaction {
            operations: operations.collect(),
            guard: random.random_bool(0.3).then_some(last_revision),
            start: shared.start.elapsed(),
            end: Duration::MAX,
            outcome: Outcome::Indeterminate,
        };

        match client.kv.clone().txn(txn_request(&transaction)).await {
            Ok(response) => {
                transaction.end = shared.start.elapsed();
                last_revision = revision(response.get_ref().header);
                if response.get_ref().succeeded {
                    transaction.outcome = Outcome::Acknowledged(last_revision);
                    record_reads(&mut transaction, response.get_ref());
                    if transaction.has_writes() {
                        shared
                            .acknowledged
                            .send_modify(|counts| counts[endpoint] += 1);
                    }
                } else {
                    transaction.outcome = Outcome::Failed("the compare failed".to_owned());
                }
            }
            Err(status) => {
                if is_rejected(&status) {
                    transaction.outcome = Outcome::Failed(status.message().to_owned());
                }
                tokio::time::sleep(ERROR_BACKOFF).await;
            }
        }

        history.push(transaction);
        let _ = tokio::time::timeout(IDLE_DELAY, full_load.wait_for(|is_full| *is_full)).await;
    }
    history
}

/// Returns whether an error guarantees that the write was not applied. Clients, the gRPC proxy and
/// members that mirror etcd during a live migration all rely on this guarantee when they resend a
/// write.
fn is_rejected(status: &Status) -> bool {
    let rejections = [
        EtcdError::NoLeader,
        EtcdError::RequestTooManyRequests,
        EtcdError::Corrupt,
    ];
    is_definite_failure(status)
        || rejections
            .iter()
            .any(|rejection| status.message() == rejection.text())
        || status.message().contains("Error while dialing")
}

fn txn_request(transaction: &Transaction) -> pb::TxnRequest {
    let mut request = pb::TxnRequest::default();
    for operation in &transaction.operations {
        let list = operation.list();
        let key = format!("list/{list}/");
        let range_end = format!("list/{list}0");
        request
            .compare
            .extend(transaction.guard.map(|revision| pb::Compare {
                result: pb::compare::CompareResult::Less.into(),
                target: pb::compare::CompareTarget::Mod.into(),
                key: key.clone().into(),
                range_end: range_end.clone().into(),
                target_union: Some(pb::compare::TargetUnion::ModRevision(revision + 1)),
            }));

        let operation = match operation {
            Operation::Append(_, element) => Request::RequestPut(pb::PutRequest {
                key: format!("{key}{element}").into(),
                ..Default::default()
            }),
            Operation::Read(..) => Request::RequestRange(pb::RangeRequest {
                key: key.into(),
                range_end: range_end.into(),
                ..Default::default()
            }),
        };
        request.success.push(pb::RequestOp {
            request: Some(operation),
        });
    }
    request
}

fn record_reads(transaction: &mut Transaction, response: &pb::TxnResponse) {
    assert_eq!(
        transaction.operations.len(),
        response.responses.len(),
        "{response:?}"
    );
    for (operation, response) in transaction.operations.iter_mut().zip(&response.responses) {
        if let (Operation::Read(list, elements), Some(Response::ResponseRange(range))) =
            (operation, &response.response)
        {
            let entries = parse_lists(range).remove(list).unwrap_or_default();
            *elements = entries.into_iter().map(|(_, element)| element).collect();
        }
    }
}

/// Returns the lists in a response. An element occurs once for each time that its key was written.
fn parse_lists(response: &pb::RangeResponse) -> Lists {
    let mut lists: Lists = BTreeMap::new();
    for pair in response.kvs.iter().map(decode) {
        let key = String::from_utf8_lossy(&pair.key).into_owned();
        let numbers: Vec<u64> = key
            .split('/')
            .filter_map(|part| part.parse().ok())
            .collect();
        let [list, element] = numbers[..] else {
            panic!("no client has written the key {key}")
        };
        let copies = (0..pair.version).map(|_| (pair.mod_revision, element));
        lists.entry(list).or_default().extend(copies);
    }
    // Within a transaction, elements are appended in ascending order.
    lists.values_mut().for_each(|list| list.sort_unstable());
    lists
}
