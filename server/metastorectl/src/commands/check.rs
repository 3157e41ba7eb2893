//! The `check perf` and `check datascale` commands.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use metastore_proto::etcdserverpb as pb;
use metastore_revision_model::prefix_end;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::{Command, Context, command};
use crate::client::{Client, ClientOptions};
use crate::failure::{ExitCode, Failure};
use crate::flags::{FlagSpec, Kind, boolean_flag, flag};
use crate::progress;
use crate::quote::quote;
use crate::terminal::print_line;

/// The duration of `check perf`.
const PERF_DURATION: Duration = Duration::from_secs(60);
/// To pass, `check perf` must stay within the following three thresholds.
const THROUGHPUT_RATIO_MIN: f64 = 0.9;
const LATENCY_SECONDS_MAX: f64 = 0.5;
const STDDEV_SECONDS_MAX: f64 = 0.1;
/// The timeout for deleting, compacting and defragmenting after a check.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(30);

const LOAD_FLAG: FlagSpec = flag("load", Kind::Text, "s", "Workload size: s, m, l or xl");
const AUTO_COMPACT_FLAG: FlagSpec =
    boolean_flag("auto-compact", "Compact the history after the check");
const AUTO_DEFRAG_FLAG: FlagSpec =
    boolean_flag("auto-defrag", "Defragment the member after the check");

pub(super) const COMMANDS: &[Command] = &[
    command(
        &["check", "perf"],
        "[options]",
        "Write for a minute, and check whether the cluster is fast enough for the load",
        &[
            LOAD_FLAG,
            flag(
                "prefix",
                Kind::Bytes,
                "/etcdctl-check-perf/",
                "Prefix of the test keys, which are deleted at the end",
            ),
            AUTO_COMPACT_FLAG,
            AUTO_DEFRAG_FLAG,
        ],
        |context| Box::pin(perf(context)),
    ),
    command(
        &["check", "datascale"],
        "[options]",
        "Write many keys, and show how much memory the member needs for them",
        &[
            LOAD_FLAG,
            flag(
                "prefix",
                Kind::Bytes,
                "/etcdctl-check-datascale/",
                "Prefix of the test keys, which are deleted at the end",
            ),
            AUTO_COMPACT_FLAG,
            AUTO_DEFRAG_FLAG,
        ],
        |context| Box::pin(datascale(context)),
    ),
];

/// Returns the index of a workload among s, m, l and xl.
fn workload_index(load: &str) -> Result<usize, Failure> {
    match load {
        "s" | "small" => Ok(0),
        "m" | "medium" => Ok(1),
        "l" | "large" => Ok(2),
        "xl" | "xLarge" => Ok(3),
        other => Err(Failure::new(
            ExitCode::BadFeature,
            format!("unknown load option {other}"),
        )),
    }
}

#[derive(Default)]
struct Report {
    latencies: Vec<f64>,
    errors: std::collections::BTreeMap<String, u64>,
}

impl Report {
    fn slowest(&self) -> f64 {
        self.latencies.iter().copied().fold(0.0, f64::max)
    }

    fn stddev(&self) -> f64 {
        let count = self.latencies.len().max(1) as f64;
        let mean = self.latencies.iter().sum::<f64>() / count;
        let squares: f64 = self
            .latencies
            .iter()
            .map(|seconds| (seconds - mean).powi(2))
            .sum();
        (squares / count).sqrt()
    }

    /// Prints the errors, and returns whether there are any.
    fn print_errors(&self) -> bool {
        if self.errors.is_empty() {
            return false;
        }
        print_line("FAIL: too many errors");
        for (error, count) in &self.errors {
            print_line(format!("FAIL: ERROR({error}) -> {count}"));
        }
        true
    }
}

async fn connect_all(options: &ClientOptions, count: usize) -> Result<Vec<Client>, Failure> {
    let mut clients = Vec::with_capacity(count);
    for _ in 0..count {
        clients.push(Client::connect(options).await?);
    }
    Ok(clients)
}

async fn check_prefix_is_empty(client: &Client, prefix: &Bytes) -> Result<(), Failure> {
    let request = pb::RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        ..Default::default()
    };
    let response = client.with_timeout(client.kv().range(request)).await?;
    if response.kvs.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        ExitCode::InvalidInput,
        format!(
            "prefix {} has keys. Delete with 'metastorectl del --prefix {}' first",
            quote(prefix),
            String::from_utf8_lossy(prefix)
        ),
    ))
}

fn random_key(prefix: &[u8], bytes: usize) -> Bytes {
    let mut key = prefix.to_vec();
    let start = key.len();
    key.resize(start + bytes, 0);
    key[start..start + 8].copy_from_slice(&rand::rng().random::<u64>().to_le_bytes());
    key.into()
}

/// Writes with all clients until `queue` is closed.
async fn write_all(clients: &[Client], value_bytes: usize, queue: mpsc::Receiver<Bytes>) -> Report {
    let spinner = progress::spinner("Writing keys");
    let report = Arc::new(Mutex::new(Report::default()));
    let queue = Arc::new(tokio::sync::Mutex::new(queue));
    let value = Bytes::from(vec![0; value_bytes]);

    let writers: Vec<_> = clients
        .iter()
        .map(|client| {
            let client = client.clone();
            let queue = queue.clone();
            let value = value.clone();
            let report = Arc::clone(&report);
            tokio::spawn(async move {
                // The inner block releases the lock before the write.
                while let Some(key) = async { queue.lock().await.recv().await }.await {
                    let started = Instant::now();
                    let request = pb::PutRequest {
                        key,
                        value: value.clone(),
                        ..Default::default()
                    };
                    let result = client.kv().put(request).await;
                    let mut report = report.lock();
                    report.latencies.push(started.elapsed().as_secs_f64());
                    if let Err(status) = result {
                        *report
                            .errors
                            .entry(status.message().to_owned())
                            .or_default() += 1;
                    }
                }
            })
        })
        .collect();

    for writer in writers {
        // This only fails if the task panicked, and the panic hook has already printed the message.
        let _ = writer.await;
    }
    drop(spinner);
    std::mem::take(&mut *report.lock())
}

async fn perf(context: Context) -> Result<(), Failure> {
    const LOADS: [(u32, usize); 4] = [(150, 50), (1000, 200), (8000, 500), (15_000, 1000)];
    let (target_rate, client_count) = LOADS[workload_index(context.arguments.text("load"))?];
    let prefix = context.arguments.key("prefix");
    let clients = connect_all(&context.options, client_count).await?;
    check_prefix_is_empty(&clients[0], &prefix).await?;

    let (key_sender, queue) = mpsc::channel(client_count);
    let producer = tokio::spawn({
        let prefix = prefix.clone();
        async move {
            let mut ticks = tokio::time::interval(Duration::from_secs(1) / target_rate);
            let end = tokio::time::Instant::now() + PERF_DURATION;
            while tokio::time::Instant::now() < end {
                ticks.tick().await;
                if key_sender.send(random_key(&prefix, 256)).await.is_err() {
                    return;
                }
            }
        }
    });

    let started = Instant::now();
    let mut writing = std::pin::pin!(write_all(&clients, 1024, queue));
    let report = tokio::select! {
        report = &mut writing => report,
        _ = tokio::signal::ctrl_c() => {
            // A write that is still in flight would leave its key behind after the deletion.
            producer.abort();
            let _ = tokio::time::timeout(context.options.command_timeout, writing).await;
            clean_up(&context, &clients[0], &prefix).await?;
            return Err(Failure::error("interrupted"));
        }
    };
    let rate = report.latencies.len() as f64 / started.elapsed().as_secs_f64();
    producer.abort();

    clean_up(&context, &clients[0], &prefix).await?;
    evaluate(&report, rate, f64::from(target_rate))
}

fn evaluate(report: &Report, rate: f64, target_rate: f64) -> Result<(), Failure> {
    let mut passed = !report.print_errors();
    let mut check = |is_ok: bool, pass: String, fail: String| {
        print_line(if is_ok { pass } else { fail });
        passed &= is_ok;
    };

    let throughput = rate as u64 + 1;
    check(
        rate / target_rate > THROUGHPUT_RATIO_MIN,
        format!("PASS: Throughput is {throughput} writes/s"),
        format!("FAIL: Throughput too low: {throughput} writes/s"),
    );

    let slowest = report.slowest();
    check(
        slowest <= LATENCY_SECONDS_MAX,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );

    let stddev = report.stddev();
    check(
        stddev <= STDDEV_SECONDS_MAX,
        format!("PASS: Stddev is {stddev:.6}s"),
        format!("Stddev too high: {stddev:.6}s"),
    );

    print_line(if passed { "PASS" } else { "FAIL" });
    if passed {
        Ok(())
    } else {
        Err(Failure::silent(1))
    }
}

/// Deletes the written keys, then compacts and defragments if `--auto-compact` and `--auto-defrag`
/// are set.
async fn clean_up(context: &Context, client: &Client, prefix: &Bytes) -> Result<(), Failure> {
    let client = client.clone().with_command_timeout(CLEAN_UP_TIMEOUT);
    let request = pb::DeleteRangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        ..Default::default()
    };

    let response = match client.with_timeout(client.kv().delete_range(request)).await {
        Ok(response) => response,
        Err(failure) => {
            print_line(format!(
                "FAIL: Cleanup failed during key deletion: ERROR({})",
                failure.message
            ));
            return Ok(());
        }
    };

    if context.arguments.boolean("auto-compact") {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        print_line(format!("Compacting with revision {revision}"));
        let request = pb::CompactionRequest {
            revision,
            physical: true,
        };
        client.with_timeout(client.kv().compact(request)).await?;
        print_line(format!("Compacted with revision {revision}"));
    }

    if context.arguments.boolean("auto-defrag") {
        for endpoint in &context.options.endpoints {
            print_line(format!("Defragmenting {}", quote(endpoint.as_bytes())));
            let member = context
                .client_for(endpoint)
                .await?
                .with_command_timeout(CLEAN_UP_TIMEOUT);
            member
                .with_timeout(
                    member
                        .maintenance()
                        .defragment(pb::DefragmentRequest::default()),
                )
                .await?;
            print_line(format!("Defragmented {}", quote(endpoint.as_bytes())));
        }
    }
    Ok(())
}

async fn datascale(context: Context) -> Result<(), Failure> {
    const LOADS: [(usize, usize); 4] = [
        (10_000, 50),
        (100_000, 200),
        (1_000_000, 500),
        (3_000_000, 1000),
    ];
    const PAIR_BYTES: usize = 1024;
    const HALF_PAIR_BYTES: usize = 512;

    let (key_count, client_count) = LOADS[workload_index(context.arguments.text("load"))?];
    let prefix = context.arguments.key("prefix");
    let clients = connect_all(&context.options, client_count).await?;
    check_prefix_is_empty(&clients[0], &prefix).await?;

    let before = resident_bytes(&context.options, "before").await?;
    print_line(format!(
        "Start data scale check for work load [{key_count} key-value pairs, {PAIR_BYTES} bytes per key-value, {client_count} concurrent clients]."
    ));

    let (key_sender, queue) = mpsc::channel(client_count);
    let key_prefix = prefix.clone();
    tokio::spawn(async move {
        for _ in 0..key_count {
            if key_sender
                .send(random_key(&key_prefix, HALF_PAIR_BYTES))
                .await
                .is_err()
            {
                return;
            }
        }
    });

    let report = write_all(&clients, HALF_PAIR_BYTES, queue).await;
    let after = resident_bytes(&context.options, "after").await;
    clean_up(&context, &clients[0], &prefix).await?;
    let after = after?;

    if report.print_errors() {
        return Err(Failure::silent(1));
    }
    print_line(format!(
        "PASS: Approximate system memory used : {:.2} MB.",
        (after - before) / (1024.0 * 1024.0)
    ));
    Ok(())
}

/// Reads the member's resident memory from its metrics.
async fn resident_bytes(options: &ClientOptions, when: &str) -> Result<f64, Failure> {
    const NAME: &str = "process_resident_memory_bytes";
    let metrics = tokio::time::timeout(options.command_timeout, fetch_metrics(options)).await;
    let text = metrics.ok().flatten().unwrap_or_default();
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(NAME)?.strip_prefix(' '));
    value
        .and_then(|value| value.trim().parse().ok())
        .ok_or_else(|| {
            print_line(format!(
                "FAIL: Could not read {NAME} {when} the put operations."
            ));
            Failure::silent(1)
        })
}

/// Fetches `/metrics` from the first endpoint.
async fn fetch_metrics(options: &ClientOptions) -> Option<String> {
    let member = options
        .with_endpoint(options.endpoints.first()?)
        .cluster()
        .ok()?;
    let (mut stream, address) = member.connect_http().await.ok()?;
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    stream.flush().await.ok()?;
    let mut response = Vec::new();
    match stream.read_to_end(&mut response).await {
        // A server may close the connection without a TLS close_notify.
        Err(error) if error.kind() != std::io::ErrorKind::UnexpectedEof => None,
        _ => Some(String::from_utf8_lossy(&response).into_owned()),
    }
}
