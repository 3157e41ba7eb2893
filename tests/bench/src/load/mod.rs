//! Runs one workload and reports its results.
//!
//! By default a run is closed-loop: each of `clients` sends its next request once the previous one completes. With
//! a rate, it is open-loop and corrects for coordinated omission: a request that is sent late counts the delay as
//! latency, so a one-second stall shows up in every request of that second.

mod body;
mod keep_alive;
mod object;
mod operation;
mod recorder;
mod watch;
mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

pub use body::KeySpace;
pub use object::{ObjectEncoding, pod};

use crate::client::{CallError, Connection, Endpoint};
use crate::measure::{Sample, Usage};
use operation::Worker;
use recorder::{Recorder, RunState};

/// How long in-flight calls get to complete when a run ends.
const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// A client gives up after this many consecutive errors, so that a dead server ends the run.
const CONSECUTIVE_ERRORS_MAX: u32 = 100;

/// The operation that the clients run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// Put one key.
    Put,
    /// Put every key once, in order, with `batch` keys per transaction.
    Fill,
    /// Linearizable read of one key.
    Get,
    /// Serializable read of one key.
    GetSerializable,
    /// Compare-and-swap of one key on its mod revision.
    TxnCas,
    /// A transaction that puts `batch` sequential keys, as in a bulk load.
    TxnPuts,
    /// A transaction on one key: 80% reads, 20% puts.
    TxnMixed,
    /// Paginate through the key space at a fixed revision, as Kubernetes does. One page is one operation.
    List,
    /// Read the first page of the key space repeatedly.
    Page,
    /// Read a page that starts at a random key.
    PageRandom,
    /// Count all keys.
    Count,
    /// Read all keys with RangeStream. One key is one operation.
    RangeStream,
    /// Put to a prefix with `watchers` watchers. One delivered event is one operation.
    Watch,
    /// Keep leases alive, with one lease and one stream per client.
    KeepAlive,
    /// Three linearizable reads per put.
    Mixed,
}

/// The options of a run.
#[derive(Clone, Debug, Parser)]
pub struct LoadOptions {
    /// The operation to run.
    pub operation: Operation,
    /// host:port of each server, comma-separated. Connections are assigned round-robin.
    #[arg(long, default_value = "127.0.0.1:2379", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Number of concurrent requests.
    #[arg(long, default_value_t = 64)]
    pub clients: usize,
    /// Maximum number of connections. At most one per client is opened.
    #[arg(long, default_value_t = 16)]
    pub connections: usize,
    /// Seconds of warm-up before the measurement. `fill` has no warm-up.
    #[arg(long, default_value_t = 0.5)]
    pub warm_up: f64,
    /// The keys. Operations other than puts expect them to exist.
    #[command(flatten)]
    pub keys: KeySpace,
    /// Value size in bytes.
    #[arg(long, default_value_t = 256)]
    pub value_bytes: usize,
    /// Keys per page of a list.
    #[arg(long, default_value_t = 500)]
    pub page: u64,
    /// Keys per transaction for `fill` and `txn-puts`; 1 means plain puts.
    #[arg(long, default_value_t = 1)]
    pub batch: u64,
    /// Use Pods instead of random bytes as the values of `put`, `fill`, `txn-puts` and `txn-mixed`.
    #[arg(long)]
    pub objects: Option<ObjectEncoding>,
    /// Number of watchers for `watch`.
    #[arg(long, default_value_t = 100)]
    pub watchers: usize,
    /// Number of gRPC streams that the watchers are spread across.
    #[arg(long, default_value_t = 10)]
    pub streams: usize,
    /// Requests per second across all clients. By default, there is no limit.
    #[arg(long)]
    pub rate: Option<f64>,
    /// Process ids whose CPU time is measured, comma-separated.
    #[arg(long, value_delimiter = ',')]
    pub server_pids: Vec<u32>,
}

impl LoadOptions {
    /// The defaults of the command line, but with one client.
    pub fn new(operation: Operation, endpoints: Vec<String>) -> Self {
        Self { operation, endpoints, clients: 1, ..Self::parse_from(["load", "put"]) }
    }
}

/// Results of a run.
#[derive(Clone, Debug, Serialize)]
pub struct LoadReport {
    /// The operation that was measured.
    pub operation: Operation,
    /// The number of concurrent requests.
    pub clients: usize,
    /// Operations completed during the measurement.
    pub operations: u64,
    /// The duration of the measurement.
    pub seconds: f64,
    /// Operations per second.
    pub rate: f64,
    /// Median latency in microseconds.
    pub p50_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    /// The 99.9th percentile.
    pub p999_us: u64,
    /// The maximum latency.
    pub max_us: u64,
    /// Calls that failed, over the whole run.
    pub errors: u64,
    /// The text of the first failure.
    pub first_error: Option<String>,
    /// Compare-and-swaps whose comparison failed.
    pub conflicts: u64,
    /// The load generator's CPU time per operation, in microseconds.
    pub client_cpu_us: f64,
    /// CPU time of the measured processes per operation, in microseconds.
    pub server_cpu_us: f64,
    /// The share of the machine's CPU that other processes used, from 0 to 1.
    pub background_cpu_share: f64,
    /// CPU time per operation of the measured processes by thread name, in microseconds.
    pub threads_us: BTreeMap<String, f64>,
}

/// Runs for `duration` after the warm-up. [`Operation::Fill`] runs to completion instead.
///
/// # Errors
/// [`CallError`] if connecting or setup fails. A failed call is counted in the report, and is not an error here.
pub async fn run_for(options: &LoadOptions, duration: Duration) -> Result<LoadReport, CallError> {
    if options.operation == Operation::Fill {
        run_until(options, std::future::pending()).await
    } else {
        // A sleep's timer starts on creation. The async block defers that until the warm-up has ended.
        run_until(options, async { sleep(duration).await }).await
    }
}

/// Runs until `end` resolves or the work is done. `end` is first polled after the warm-up.
///
/// # Errors
/// [`CallError`] if connecting or setup fails. A failed call is counted in the report, and is not an error here.
pub async fn run_until(
    options: &LoadOptions,
    end: impl Future<Output = ()>,
) -> Result<LoadReport, CallError> {
    let run_state = Arc::new(RunState::default());
    let mut tasks = JoinSet::new();
    match options.operation {
        Operation::Watch => watch::spawn(options, &run_state, &mut tasks).await?,
        Operation::KeepAlive => keep_alive::spawn(options, &run_state, &mut tasks).await?,
        _ => spawn_workers(options, &run_state, &mut tasks).await?,
    }
    if options.operation != Operation::Fill {
        sleep(Duration::from_secs_f64(options.warm_up)).await;
    }

    let before = Sample::take(&options.server_pids);
    run_state.start_measuring();
    let mut total = Recorder::new(&run_state);
    tokio::select! {
        () = end => {}
        () = join_clients(&mut tasks, &mut total) => {}
    }
    let usage = Sample::take(&options.server_pids).since(&before);
    run_state.stop();
    if timeout(GRACE_PERIOD, join_clients(&mut tasks, &mut total)).await.is_err() {
        total.record_failure(&CallError::Unexpected(format!(
            "calls still in flight after {GRACE_PERIOD:?}"
        )));
    }
    Ok(report(options, &total, &usage))
}

async fn join_clients(tasks: &mut JoinSet<Recorder>, total: &mut Recorder) {
    while let Some(recorder) = tasks.join_next().await {
        total.merge(recorder.expect("a client does not panic"));
    }
}

/// Opens a run's connections, round-robin across its endpoints.
async fn connect(options: &LoadOptions, count: usize) -> Result<Vec<Connection>, CallError> {
    let mut connections = Vec::new();
    for index in 0..options.connections.min(count).max(1) {
        let endpoint = &options.endpoints[index % options.endpoints.len()];
        connections.push(Endpoint::new(endpoint).connect().await?);
    }
    Ok(connections)
}

async fn spawn_workers(
    options: &LoadOptions,
    run_state: &Arc<RunState>,
    tasks: &mut JoinSet<Recorder>,
) -> Result<(), CallError> {
    let connections = connect(options, options.clients).await?;
    let started = Instant::now();
    for client in 0..options.clients {
        let connection = connections[client % connections.len()].clone();
        let worker = Worker::new(options, client, connection, run_state);
        let schedule = Schedule::new(options, client, started);
        tasks.spawn(run_client(worker, schedule, Arc::clone(run_state)));
    }
    Ok(())
}

async fn run_client(
    mut worker: Worker,
    mut schedule: Schedule,
    run_state: Arc<RunState>,
) -> Recorder {
    let mut recorder = Recorder::new(&run_state);
    let mut consecutive_errors = 0;
    while !run_state.is_stopped() {
        let started = schedule.next().await;
        match worker.step(&mut recorder).await {
            Ok(0) => break,
            Ok(operations) => {
                recorder.record_success(operations, started);
                consecutive_errors = 0;
            }
            Err(error) => {
                recorder.record_failure(&error);
                consecutive_errors += 1;
                if consecutive_errors == CONSECUTIVE_ERRORS_MAX {
                    break;
                }
            }
        }
    }
    recorder
}

struct Schedule {
    due: Instant,
    interval: Option<Duration>,
}

impl Schedule {
    fn new(options: &LoadOptions, client: usize, started: Instant) -> Self {
        let between_calls = options.rate.map(|rate| Duration::from_secs_f64(1.0 / rate));
        let offset = between_calls.unwrap_or_default() * u32::try_from(client).unwrap_or(u32::MAX);
        let clients = u32::try_from(options.clients).unwrap_or(u32::MAX);
        Self { due: started + offset, interval: between_calls.map(|between| between * clients) }
    }

    /// Waits until the next call is due, and returns the instant from which its latency counts. An overdue call counts
    /// from its due time. A call that had to wait counts from the wake-up, so that timer granularity is excluded.
    async fn next(&mut self) -> Instant {
        let now = Instant::now();
        let Some(interval) = self.interval else {
            return now;
        };
        let due = self.due;
        self.due += interval;
        if due < now {
            return due;
        }
        tokio::time::sleep_until(due).await;
        Instant::now()
    }
}

fn report(options: &LoadOptions, total: &Recorder, usage: &Usage) -> LoadReport {
    let seconds = usage.elapsed.as_secs_f64();
    let per_operation = |time: Duration| time.as_secs_f64() * 1e6 / total.operations.max(1) as f64;
    LoadReport {
        operation: options.operation,
        clients: options.clients,
        operations: total.operations,
        seconds,
        rate: total.operations as f64 / seconds,
        p50_us: total.latency_us(0.5),
        p99_us: total.latency_us(0.99),
        p999_us: total.latency_us(0.999),
        max_us: total.latency_us(1.0),
        errors: total.errors,
        first_error: total.first_error.clone(),
        conflicts: total.conflicts,
        client_cpu_us: per_operation(usage.client_cpu),
        server_cpu_us: per_operation(usage.server_cpu),
        background_cpu_share: usage.background_cpu_share,
        threads_us: usage
            .threads
            .iter()
            .map(|(name, time)| (name.clone(), per_operation(*time)))
            .collect(),
    }
}
