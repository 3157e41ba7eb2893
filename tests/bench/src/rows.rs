//! Defines what each benchmark measures, and the threshold it must meet. A benchmark is one *row* of the results table.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use metastore_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse, StatusRequest,
    StatusResponse,
};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::client::{CallError, Endpoint};
use crate::connections;
use crate::huge;
use crate::kubernetes;
use crate::load::{
    KeySpace, LoadOptions, LoadReport, ObjectEncoding, Operation, run_for, run_until,
};
use crate::servers::{Cluster, Server, ServerError};

/// Puts per transaction when loading keys for setup.
const FILL_BATCH: u64 = 100;

/// Puts per measured transaction: etcd's maximum.
const PUTS_PER_TXN: u64 = 128;

const FILL_CLIENTS: usize = 64;

/// How long a server gets for garbage collection and flushes before its memory or disk usage is read.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// Puts per second during a compaction or defragmentation. Both servers sustain this easily: the row measures the
/// effect on latency, not throughput.
const MAINTENANCE_RATE: f64 = 1000.0;

const MAINTENANCE_CLIENTS: usize = 64;

/// The minimum measurement time for a maintenance call, whose work may continue in the background.
const MAINTENANCE_DURATION_MIN: Duration = Duration::from_secs(3);

/// How long to keep measuring after a maintenance call returns, to include the puts that it blocked.
const MAINTENANCE_DRAIN_TIME: Duration = Duration::from_secs(1);

/// A set of rows that are measured on the same cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Group {
    /// One member, 100 000 keys.
    One,
    /// Three members, 100 000 keys.
    Three,
    /// Three members: the latencies that matter for Kubernetes.
    Kubernetes,
    /// One member, 10 000 idle clients.
    Connections,
    /// One member, a million keys.
    Large,
    /// One member, a million Pods.
    Objects,
    /// MetaStore only: 30 GB of Pods with 2 GiB of memory. Takes 15 minutes and 20 GB of disk, and needs root.
    Huge,
}

impl Group {
    /// Heading of the group's table.
    pub fn title(self) -> &'static str {
        match self {
            Self::One => "One member",
            Self::Three => "Three members",
            Self::Kubernetes => "Three members under a Kubernetes control plane",
            Self::Connections => "10 000 connections with two idle watches each",
            Self::Large => "One member after a large load",
            Self::Objects => "One member after a load of Pods",
            Self::Huge => "30 GB of Pods, half of them history, with 2 GiB of memory per member",
        }
    }

    fn members(self) -> usize {
        match self {
            Self::Three | Self::Kubernetes => 3,
            _ => 1,
        }
    }
}

/// Result of one row on one server.
#[derive(Clone, Debug, serde::Serialize)]
pub enum Measurement {
    /// A workload's report.
    Load(Box<LoadReport>),
    /// A single value and its unit.
    Number(f64, &'static str),
    /// No call succeeded, for example because the server does not support the operation.
    Absent,
}

/// The result of measuring one row once.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The row's group.
    pub group: Group,
    /// The row's name, as accepted by `--only`.
    pub row: &'static str,
    /// The measured values.
    pub measurement: Measurement,
}

/// The metric that a requirement applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// Operations per second, MetaStore's divided by etcd's.
    Rate,
    /// Median latency, MetaStore's divided by etcd's.
    P50,
    /// CPU of the servers per operation, MetaStore's divided by etcd's.
    Cpu,
    /// The row's single value, MetaStore's divided by etcd's.
    Number,
    /// The row's absolute value for MetaStore.
    Absolute,
}

/// Requirement on a row.
#[derive(Clone, Copy, Debug)]
pub struct Requirement {
    /// The metric to check.
    pub metric: Metric,
    /// Whether `bound` is a minimum rather than a maximum.
    pub at_least: bool,
    /// The inclusive threshold.
    pub bound: f64,
}

const fn at_least(metric: Metric, bound: f64) -> Requirement {
    Requirement { metric, at_least: true, bound }
}

const fn at_most(metric: Metric, bound: f64) -> Requirement {
    Requirement { metric, at_least: false, bound }
}

/// A row's requirements. Empty for an informational row.
pub fn requirements(group: Group, row: &str) -> Vec<Requirement> {
    use Metric::{Absolute, Cpu, Number, P50, Rate};
    match row {
        "put-1" if group == Group::Three => vec![at_most(P50, 0.75)],
        "put-1" => vec![at_most(P50, 0.9)],
        "put-64" | "put-256" | "put-1000" => vec![at_least(Rate, 3.0), at_most(Cpu, 0.25)],
        "put-256-all" => vec![at_most(Cpu, 0.3)],
        "get-64" | "get-256" => vec![at_least(Rate, 3.0), at_most(Cpu, 0.25)],
        "get-serializable-64" | "get-serializable-256" => {
            vec![at_least(Rate, 1.8), at_most(Cpu, 0.5)]
        }
        "list" | "count" | "stream-1m" => vec![at_least(Rate, 3.0)],
        "batch" => vec![at_least(Rate, 3.0), at_most(Cpu, 0.3)],
        "txn-mixed" => vec![at_least(Rate, 2.5), at_most(Cpu, 0.3)],
        "overwrite-1m" => vec![at_least(Rate, 2.5), at_most(Cpu, 0.25)],
        "compaction-seconds" => vec![at_most(Number, 0.3)],
        "pods-json" | "pods-protobuf" => vec![at_most(Number, 0.35)],
        "page-1m" | "count-1m" => vec![at_least(Rate, 20.0)],
        "consistent-list" => vec![at_most(Absolute, 5.0)],
        "quiet" => vec![at_most(Cpu, 0.4)],
        "failover" => vec![at_most(Absolute, 100.0)],
        "connection-memory" => vec![at_most(Absolute, 24.0)],
        "connection-idle-cpu" => vec![at_most(Absolute, 1.0)],
        "connection-event" => vec![at_most(Absolute, 200.0)],
        "connection-restart" => vec![at_most(Absolute, 10.0)],
        "watch" | "keep-alive-64" | "keep-alive-256" => vec![at_least(Rate, 1.2)],
        "memory" => vec![at_most(Number, 0.35)],
        "huge-put" | "huge-get" | "huge-page" | "huge-watch" => vec![at_least(Absolute, 0.8)],
        "huge-restart" => vec![at_most(Absolute, 1.0)],
        "huge-join-growth" => vec![at_most(Absolute, 1.5)],
        "huge-snapshot-memory" => vec![at_most(Absolute, 64.0)],
        "restart" | "restart-after-kill" => vec![at_most(Number, 0.25)],
        "compaction-growth" => vec![at_most(Absolute, 1.5)],
        "defragment-seconds" => vec![at_most(Absolute, 10.0)],
        _ => Vec::new(),
    }
}

/// The members that a workload sends its requests to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Leader,
    All,
}

/// The workloads on one and on three members: name, title, operation, number of clients and target.
const LOAD_ROWS: &[(&str, &str, Operation, usize, Target)] = {
    use Operation::*;
    use Target::{All, Leader};
    &[
        ("put-1", "put, 1 client", Put, 1, Leader),
        ("put-64", "put, 64 clients", Put, 64, Leader),
        ("put-256", "put, 256 clients", Put, 256, Leader),
        ("put-1000", "put, 1000 clients", Put, 1000, Leader),
        ("put-256-all", "put, 256 clients, on all members", Put, 256, All),
        ("get-1", "linearizable get, 1 client", Get, 1, All),
        ("get-64", "linearizable get, 64 clients", Get, 64, All),
        ("get-256", "linearizable get, 256 clients", Get, 256, All),
        ("get-serializable-64", "serializable get, 64 clients", GetSerializable, 64, All),
        ("get-serializable-256", "serializable get, 256 clients", GetSerializable, 256, All),
        ("txn-64", "compare-and-swap, 64 clients", TxnCas, 64, Leader),
        ("txn-256", "compare-and-swap, 256 clients", TxnCas, 256, Leader),
        ("batch", "transactions of 128 puts, 16 clients", TxnPuts, 16, Leader),
        ("txn-mixed", "transactions, 80% gets and 20% puts, 256 clients", TxnMixed, 256, Leader),
        ("mixed-64", "75% gets and 25% puts, 64 clients", Mixed, 64, Leader),
        ("list", "500-key pages of 10 000 keys, 16 clients", List, 16, All),
        ("count", "count of 10 000 keys, 8 clients", Count, 8, All),
        ("watch", "events to 100 watchers on 10 streams", Watch, 64, All),
        ("keep-alive-64", "lease keep-alive, 64 clients", KeepAlive, 64, Leader),
        ("keep-alive-256", "lease keep-alive, 256 clients", KeepAlive, 256, Leader),
    ]
};

/// The workloads that `--quick` runs on one and on three members.
const QUICK_ROWS: &[&str] = &["put-1", "put-256", "get-64"];
/// The workloads that `--quick` runs only on one member.
const QUICK_ONE_MEMBER_ROWS: &[&str] =
    &["put-64", "get-serializable-64", "txn-256", "list", "watch", "keep-alive-64"];

/// The rows of the Kubernetes group, with their titles, in the order in which they are measured.
const KUBERNETES_ROWS: &[(&str, &str)] = &[
    ("consistent-list", "consistent list from an API server's watch cache"),
    ("quiet", "20 puts per second with 1000 watches"),
    ("failover", "first write after the leader was killed"),
];

const CONNECTION_ROWS: &[(&str, &str)] = &[
    ("connection-memory", "memory per connection"),
    ("connection-idle-cpu", "idle CPU usage"),
    ("connection-event", "time to deliver an event to all watches"),
    ("connection-restart", "time for all watches to reconnect after `kill -9`"),
];

/// The rows of the large group, with their titles, in the order in which they are measured.
const LARGE_ROWS: &[(&str, &str)] = &[
    ("load", "put all keys in order, 64 clients"),
    ("memory", "resident memory after the load"),
    ("memory-peak", "peak resident memory during the load"),
    ("disk", "disk space after the load"),
    ("page-1m", "first page of 500 keys, 4 clients"),
    ("page-1m-random", "500 keys starting at a random key, 4 clients"),
    ("count-1m", "count of all keys, 4 clients"),
    ("stream-1m", "all keys by RangeStream, 1 client (rate in keys)"),
    ("overwrite-1m", "put of random keys, 64 clients"),
    ("restart", "restart after SIGTERM until ready"),
    ("restart-memory", "resident memory after the restart"),
    ("restart-after-kill", "restart after SIGKILL until ready"),
    ("compaction-seconds", "physical compaction of the whole history"),
    ("compaction-before", "put p99 before the compaction, at 1000 puts per second"),
    ("compaction-during", "put p99 during the compaction"),
    ("compaction-max", "slowest put during the compaction"),
    ("compaction-growth", "put p99 during a compaction / before"),
    ("defragment-seconds", "defragment"),
    ("defragment-before", "put p99 before the defragmentation, at 1000 puts per second"),
    ("defragment-during", "put p99 during the defragmentation"),
    ("defragment-max", "slowest put during the defragmentation"),
    ("defragment-growth", "put p99 during a defragment / before"),
    ("disk-after", "disk space after compaction and defragmentation"),
];

const OBJECT_ROWS: &[(&str, &str)] = &[
    ("pods-json", "disk space of Pods as JSON"),
    ("pods-protobuf", "disk space of Pods as protobuf"),
];

const HUGE_ROWS: &[(&str, &str)] = &[
    ("huge-load", "loading the Pods in transactions of 100 puts"),
    ("huge-disk", "disk space"),
    ("huge-put", "puts of Pods, 64 clients, relative to a 1 GB store"),
    ("huge-get", "gets, 64 clients, relative to a 1 GB store"),
    ("huge-page", "500 Pods starting at a random key, 4 clients, relative to a 1 GB store"),
    ("huge-watch", "events to 100 watchers, relative to a 1 GB store"),
    ("huge-restart", "restart after SIGKILL until ready"),
    ("huge-join", "a learner catches up and is promoted"),
    ("huge-join-before", "put p99 before the join, at 1000 puts per second"),
    ("huge-join-during", "put p99 during the join"),
    ("huge-join-max", "slowest put during the join"),
    ("huge-join-growth", "put p99 during the join / before"),
    ("huge-snapshot", "snapshot download"),
    ("huge-snapshot-memory", "extra memory during the snapshot"),
];

/// The name and title of every row.
fn all_rows() -> impl Iterator<Item = (&'static str, &'static str)> {
    let loads = LOAD_ROWS.iter().map(|&(name, title, ..)| (name, title));
    loads
        .chain([KUBERNETES_ROWS, CONNECTION_ROWS, LARGE_ROWS, OBJECT_ROWS, HUGE_ROWS].concat())
        .chain(ETCD_TOOL_ROWS.iter().map(|row| (row.name, row.title)))
}

/// Title of a row in the table.
pub fn title(row: &str) -> &'static str {
    all_rows().find(|(name, _)| *name == row).map_or("", |(_, title)| title)
}

/// All names that `--only` may select.
pub fn names() -> Vec<&'static str> {
    all_rows().map(|(name, _)| name).collect()
}

/// Selection and duration of the measurements.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The row names or name prefixes to measure. Empty means all.
    pub only: Vec<String>,
    /// Whether to measure only the `--quick` subset.
    pub quick: bool,
    /// How long each workload is measured.
    pub duration: Duration,
    /// The number of keys in the large group.
    pub large_keys: u64,
    /// The path of etcd's `benchmark` tool, if its rows are wanted.
    pub benchmark_tool: Option<std::path::PathBuf>,
    /// The number of requests per run of etcd's `benchmark` tool.
    pub benchmark_calls: usize,
}

impl Plan {
    fn includes(&self, row: &str) -> bool {
        self.only.is_empty()
            || self.only.iter().any(|only| {
                row == only
                    || row.strip_prefix(only.as_str()).is_some_and(|rest| rest.starts_with('-'))
            })
    }

    fn includes_load(&self, group: Group, row: &str) -> bool {
        let is_quick_row = QUICK_ROWS.contains(&row)
            || (group == Group::One && QUICK_ONE_MEMBER_ROWS.contains(&row));
        let applies = group == Group::Three || row != "put-256-all";
        applies && self.includes(row) && (is_quick_row || !self.quick || !self.only.is_empty())
    }

    /// Whether any row of the group is selected.
    pub fn includes_group(&self, group: Group) -> bool {
        match group {
            Group::Kubernetes => KUBERNETES_ROWS.iter().any(|(name, _)| self.includes(name)),
            Group::Connections => CONNECTION_ROWS.iter().any(|(name, _)| self.includes(name)),
            Group::Large => LARGE_ROWS.iter().any(|(name, _)| self.includes(name)),
            Group::Objects => OBJECT_ROWS.iter().any(|(name, _)| self.includes(name)),
            Group::Huge => HUGE_ROWS.iter().any(|(name, _)| self.includes(name)),
            _ => {
                LOAD_ROWS.iter().any(|(name, ..)| self.includes_load(group, name))
                    || (group == Group::One
                        && self.benchmark_tool.is_some()
                        && ETCD_TOOL_ROWS.iter().any(|row| self.includes(row.name)))
            }
        }
    }
}

/// Measures a group's rows on a fresh cluster. Passes each outcome to `emit` immediately, so that an error loses
/// no earlier results.
///
/// # Errors
/// [`ServerError`] if the cluster cannot be started or prepared. Other groups can still be measured.
pub async fn measure_group(
    plan: &Plan,
    group: Group,
    server: &Server,
    directory: &Path,
    emit: &mut impl FnMut(Outcome),
) -> Result<(), ServerError> {
    let mut server = server.clone();
    server.memory_bytes_max = (group == Group::Huge).then_some(huge::MEMORY_BYTES);
    let mut cluster = Cluster::start(&server, directory, group.members()).await?;
    let mut emit = |row, measurement| emit(Outcome { group, row, measurement });
    match group {
        Group::One | Group::Three => {
            measure_loads(plan, group, &cluster, &mut emit).await?;
            if group == Group::One {
                measure_with_etcd_tool(plan, &cluster, &mut emit).await?;
            }
        }
        Group::Kubernetes => measure_kubernetes(plan, &mut cluster, &mut emit).await?,
        Group::Connections => {
            let idle = connections::measure_idle(&mut cluster).await?;
            emit("connection-memory", Measurement::Number(idle.connection_bytes / 1024.0, "KiB"));
            emit("connection-idle-cpu", Measurement::Number(idle.idle_cpu * 100.0, "%"));
            emit("connection-event", milliseconds(idle.event_latency));
            emit("connection-restart", Measurement::Number(idle.reconnect_time.as_secs_f64(), "s"));
        }
        Group::Large => measure_large(plan, &mut cluster, &mut emit).await?,
        Group::Objects => measure_objects(plan, &cluster, &mut emit).await?,
        Group::Huge => huge::measure(plan, &mut cluster, &mut emit).await?,
    }
    cluster.stop(Signal::TERM).await
}

async fn measure_loads(
    plan: &Plan,
    group: Group,
    cluster: &Cluster,
    emit: &mut impl FnMut(&'static str, Measurement),
) -> Result<(), ServerError> {
    let endpoints = cluster.endpoints().await?;
    let options = LoadOptions::new(Operation::Fill, endpoints[..1].to_vec());
    let list_keys = KeySpace { prefix: "list/".to_owned(), count: 10_000 };
    fill(options.clone()).await?;
    fill(LoadOptions { keys: list_keys.clone(), ..options }).await?;
    let selected = LOAD_ROWS.iter().filter(|(name, ..)| plan.includes_load(group, name));
    for &(name, _, operation, clients, target) in selected {
        // The leader may have changed since the last row.
        let endpoints = cluster.endpoints().await?;
        let endpoints = if target == Target::All { endpoints } else { endpoints[..1].to_vec() };
        let mut options = LoadOptions::new(operation, endpoints);
        options.clients = clients;
        options.server_pids = cluster.pids();
        match operation {
            Operation::List | Operation::Count => options.keys = list_keys.clone(),
            Operation::TxnPuts => {
                options.keys.prefix = "batch/".to_owned();
                options.batch = PUTS_PER_TXN;
            }
            // Use separate keys, so that the gets keep reading unmodified data.
            Operation::TxnCas => options.keys.prefix = "swap/".to_owned(),
            _ => {}
        }
        emit(name, measure_load(&options, plan.duration).await?);
    }
    Ok(())
}

async fn measure_kubernetes(
    plan: &Plan,
    cluster: &mut Cluster,
    emit: &mut impl FnMut(&'static str, Measurement),
) -> Result<(), ServerError> {
    let endpoints = cluster.endpoints().await?;
    if plan.includes("consistent-list") {
        let time = kubernetes::measure_consistent_list(&endpoints[0]).await?;
        emit("consistent-list", milliseconds(time));
    }
    if plan.includes("quiet") {
        let mut options = LoadOptions::new(Operation::Put, endpoints);
        options.server_pids = cluster.pids();
        let report = kubernetes::measure_quiet(&options).await?;
        warn_on_errors(&report);
        emit("quiet", Measurement::Load(Box::new(report)));
    }
    if plan.includes("failover") {
        emit("failover", milliseconds(kubernetes::measure_failover(cluster).await?));
    }
    Ok(())
}

async fn measure_large(
    plan: &Plan,
    cluster: &mut Cluster,
    emit: &mut impl FnMut(&'static str, Measurement),
) -> Result<(), ServerError> {
    let endpoints = cluster.endpoints().await?;
    let keys = KeySpace { prefix: "large/".to_owned(), count: plan.large_keys };
    let mut options = LoadOptions::new(Operation::Fill, endpoints.clone());
    options.keys = keys.clone();
    options.clients = FILL_CLIENTS;
    options.server_pids = cluster.pids();
    emit("load", measure_load(&options, plan.duration).await?);
    sleep(SETTLE_TIME).await;
    let (current, peak) = cluster.resident_bytes();
    emit("memory", mebibytes(current));
    emit("memory-peak", mebibytes(peak));
    emit("disk", mebibytes(cluster.disk_bytes()));

    let loads = [
        ("page-1m", Operation::Page, 4),
        ("page-1m-random", Operation::PageRandom, 4),
        ("count-1m", Operation::Count, 4),
        ("stream-1m", Operation::RangeStream, 1),
        ("overwrite-1m", Operation::Put, 64),
    ];
    for (name, operation, clients) in loads.into_iter().filter(|(name, ..)| plan.includes(name)) {
        options.operation = operation;
        options.clients = clients;
        emit(name, measure_load(&options, plan.duration).await?);
    }

    let restarts = [("restart", Signal::TERM), ("restart-after-kill", Signal::KILL)];
    for (name, signal) in restarts.into_iter().filter(|(name, _)| plan.includes(name)) {
        cluster.stop(signal).await?;
        let time = cluster.restart().await?;
        emit(name, milliseconds(time));
        if signal == Signal::TERM {
            emit("restart-memory", mebibytes(cluster.resident_bytes().0));
        }
    }

    if plan.includes("compaction-growth") || plan.includes("defragment-growth") {
        // Rewrite a fifth of the keys, so that there is something to compact and defragment.
        let mut rewrite = LoadOptions::new(Operation::Fill, endpoints);
        rewrite.keys = KeySpace { count: (keys.count / 5).max(1), ..keys };
        fill(rewrite).await?;
        options.server_pids = cluster.pids();
        let endpoint = Endpoint::new(&options.endpoints[0]);
        if plan.includes("compaction-growth") {
            measure_under_load(plan, &options, &COMPACTION, emit, compact(&endpoint)).await?;
        }
        if plan.includes("defragment-growth") {
            measure_under_load(plan, &options, &DEFRAGMENT, emit, defragment(&endpoint)).await?;
        }
        // Both servers continue to free space after responding.
        sleep(SETTLE_TIME).await;
        emit("disk-after", mebibytes(cluster.disk_bytes()));
    }
    Ok(())
}

/// Measures the disk space that Pods use. Half of the Pods are encoded as JSON, and half as protobuf.
async fn measure_objects(
    plan: &Plan,
    cluster: &Cluster,
    emit: &mut impl FnMut(&'static str, Measurement),
) -> Result<(), ServerError> {
    let endpoint = cluster.endpoints().await?.remove(0);
    let mut before = 0;
    for (row, encoding) in
        [("pods-json", ObjectEncoding::Json), ("pods-protobuf", ObjectEncoding::Protobuf)]
    {
        let mut options = LoadOptions::new(Operation::Fill, vec![endpoint.clone()]);
        options.keys = KeySpace { prefix: format!("{row}/"), count: plan.large_keys / 2 };
        options.objects = Some(encoding);
        fill(options).await?;
        sleep(SETTLE_TIME).await;
        let current = cluster.disk_bytes();
        emit(row, mebibytes(current - before));
        before = current;
    }
    Ok(())
}

/// The names of the results that [`measure_under_load`] emits: the operation's duration, the p99 put latency before and
/// during the operation, the slowest put, and the ratio of the two p99 values (`p99_ratio`).
pub(crate) struct MaintenanceResultNames {
    pub(crate) seconds: &'static str,
    pub(crate) before: &'static str,
    pub(crate) during: &'static str,
    pub(crate) max: &'static str,
    pub(crate) p99_ratio: &'static str,
}

const COMPACTION: MaintenanceResultNames = MaintenanceResultNames {
    seconds: "compaction-seconds",
    before: "compaction-before",
    during: "compaction-during",
    max: "compaction-max",
    p99_ratio: "compaction-growth",
};

const DEFRAGMENT: MaintenanceResultNames = MaintenanceResultNames {
    seconds: "defragment-seconds",
    before: "defragment-before",
    during: "defragment-during",
    max: "defragment-max",
    p99_ratio: "defragment-growth",
};

/// Measures put latency at a steady rate, before and during `call`.
pub(crate) async fn measure_under_load(
    plan: &Plan,
    options: &LoadOptions,
    names: &MaintenanceResultNames,
    emit: &mut impl FnMut(&'static str, Measurement),
    call: impl Future<Output = Result<(), ServerError>>,
) -> Result<(), ServerError> {
    let mut options = options.clone();
    options.operation = Operation::Put;
    options.clients = MAINTENANCE_CLIENTS;
    options.rate = Some(MAINTENANCE_RATE);
    let before = run_for(&options, plan.duration.max(MAINTENANCE_DURATION_MIN)).await?;

    let mut outcome = Ok(());
    let mut seconds = 0.0;
    let during = run_until(&options, async {
        let started = Instant::now();
        outcome = call.await;
        seconds = started.elapsed().as_secs_f64();
        let remaining = MAINTENANCE_DURATION_MIN.saturating_sub(started.elapsed());
        sleep(remaining.max(MAINTENANCE_DRAIN_TIME)).await;
    })
    .await?;
    outcome?;

    warn_on_errors(&before);
    warn_on_errors(&during);
    emit(names.seconds, Measurement::Number(seconds, "s"));
    emit(names.before, milliseconds(Duration::from_micros(before.p99_us)));
    emit(names.during, milliseconds(Duration::from_micros(during.p99_us)));
    emit(names.max, milliseconds(Duration::from_micros(during.max_us)));
    let p99_ratio = during.p99_us as f64 / before.p99_us.max(1) as f64;
    emit(names.p99_ratio, Measurement::Number(p99_ratio, "×"));
    Ok(())
}

async fn compact(endpoint: &Endpoint) -> Result<(), ServerError> {
    let mut connection = endpoint.connect().await?;
    let status: StatusResponse =
        connection.unary("etcdserverpb.Maintenance/Status", &StatusRequest::default()).await?;
    let request = CompactionRequest {
        revision: status.header.map_or(0, |header| header.revision),
        physical: true,
    };
    let _: CompactionResponse = connection.unary("etcdserverpb.KV/Compact", &request).await?;
    Ok(())
}

async fn defragment(endpoint: &Endpoint) -> Result<(), ServerError> {
    let mut connection = endpoint.connect().await?;
    let _: DefragmentResponse = connection
        .unary("etcdserverpb.Maintenance/Defragment", &DefragmentRequest::default())
        .await?;
    Ok(())
}

/// Writes all keys in transactions, as fast as possible.
pub(crate) async fn fill(mut options: LoadOptions) -> Result<(), ServerError> {
    options.clients = FILL_CLIENTS;
    options.batch = FILL_BATCH;
    let report = run_for(&options, Duration::MAX).await?;
    match report.first_error {
        None => Ok(()),
        Some(error) => Err(CallError::Unexpected(format!("loading keys: {error}")).into()),
    }
}

async fn measure_load(
    options: &LoadOptions,
    duration: Duration,
) -> Result<Measurement, ServerError> {
    let report = run_for(options, duration).await?;
    warn_on_errors(&report);
    Ok(if report.operations == 0 {
        Measurement::Absent
    } else {
        Measurement::Load(Box::new(report))
    })
}

fn warn_on_errors(report: &LoadReport) {
    if let Some(error) = &report.first_error {
        eprintln!("  {:?}: {} calls failed, first: {error}", report.operation, report.errors);
    }
}

pub(crate) fn mebibytes(bytes: u64) -> Measurement {
    Measurement::Number(bytes as f64 / f64::from(1 << 20), "MiB")
}

fn milliseconds(time: Duration) -> Measurement {
    Measurement::Number(time.as_secs_f64() * 1e3, "ms")
}

/// A row measured with etcd's own load tool.
struct EtcdToolRow {
    name: &'static str,
    title: &'static str,
    arguments: &'static [&'static str],
}

/// These rows use the same key and value sizes as the others. etcd's tool takes 50 to 65 µs of CPU per call on the
/// shared cores, so it shows a smaller difference between the servers than our load generator does.
const ETCD_TOOL_ROWS: &[EtcdToolRow] = &[
    EtcdToolRow {
        name: "benchmark-put-256",
        title: "etcd's `benchmark put`, 256 clients",
        arguments: &["put", "--key-size=26", "--key-space-size=100000", "--val-size=256"],
    },
    EtcdToolRow {
        name: "benchmark-range-256",
        title: "etcd's `benchmark range`, one key, linearizable, 256 clients",
        arguments: &["range", "bench/00000000000000000007", "--consistency=l"],
    },
    EtcdToolRow {
        name: "benchmark-range-serializable-256",
        title: "etcd's `benchmark range`, one key, serializable, 256 clients",
        arguments: &["range", "bench/00000000000000000007", "--consistency=s"],
    },
];

async fn measure_with_etcd_tool(
    plan: &Plan,
    cluster: &Cluster,
    emit: &mut impl FnMut(&'static str, Measurement),
) -> Result<(), ServerError> {
    let Some(tool) = &plan.benchmark_tool else {
        return Ok(());
    };
    let endpoint = cluster.endpoints().await?.remove(0);
    for row in ETCD_TOOL_ROWS.iter().filter(|row| plan.includes(row.name)) {
        let output = tokio::process::Command::new(tool)
            .arg(format!("--endpoints={endpoint}"))
            .arg("--conns=16")
            .arg("--clients=256")
            .args(row.arguments)
            .arg(format!("--total={}", plan.benchmark_calls))
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await?;
        let text = String::from_utf8_lossy(&output.stdout);
        let rate = text
            .lines()
            .find_map(|line| line.trim().strip_prefix("Requests/sec:"))
            .and_then(|rate| rate.trim().parse().ok());
        emit(row.name, rate.map_or(Measurement::Absent, |rate| Measurement::Number(rate, "/s")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_filter_matches_names_and_prefixes() {
        let plan = |only: &[&str]| Plan {
            only: only.iter().map(ToString::to_string).collect(),
            quick: false,
            duration: Duration::from_secs(1),
            large_keys: 1,
            benchmark_tool: None,
            benchmark_calls: 1,
        };
        assert!(plan(&[]).includes("put-256"));
        assert!(plan(&["put"]).includes("put-256"));
        assert!(plan(&["put-256"]).includes("put-256"));
        assert!(!plan(&["put-25"]).includes("put-256"));
        assert!(!plan(&["get"]).includes("put-256"));
        assert!(!plan(&["put"]).includes_group(Group::Large));
        assert!(plan(&["restart"]).includes_group(Group::Large));
        for (only, expected) in [("benchmark-put", true), ("restart", false)] {
            let with_tool = Plan { benchmark_tool: Some("benchmark".into()), ..plan(&[only]) };
            assert_eq!(with_tool.includes_group(Group::One), expected);
        }
    }

    #[test]
    fn each_row_has_a_unique_name_and_a_title() {
        let mut all = names();
        assert!(QUICK_ROWS.iter().chain(QUICK_ONE_MEMBER_ROWS).all(|name| all.contains(name)));
        assert!(all.iter().all(|name| !title(name).is_empty()));
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
    }
}
