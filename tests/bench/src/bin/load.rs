//! Runs one workload against running servers and prints the result as a JSON line.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use metastore_bench::load::{KeyOrder, KeySpace, LoadOptions, ObjectEncoding, Operation, run_for};

/// A lightweight load generator for the etcd v3 API.
#[derive(Parser)]
#[command(name = "load")]
struct Arguments {
    /// The operation to run.
    operation: Operation,
    /// host:port of each server, comma-separated.
    #[arg(long, default_value = "127.0.0.1:2379", value_delimiter = ',')]
    endpoints: Vec<String>,
    /// Number of concurrent requests.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Maximum number of connections.
    #[arg(long, default_value_t = 16)]
    connections: usize,
    /// Seconds of measurement; `fill` ends when all keys are written.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Seconds of warm-up before the measurement.
    #[arg(long, default_value_t = 0.5)]
    warm_up: f64,
    /// Number of keys.
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Prefix of all keys.
    #[arg(long, default_value = "bench/")]
    prefix: String,
    /// How keys are chosen.
    #[arg(long, default_value = "random")]
    key_order: KeyOrder,
    /// Value size in bytes.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Keys per page of a list.
    #[arg(long, default_value_t = 500)]
    page: u64,
    /// Keys per transaction for `fill` and `txn-puts`; 1 means plain puts.
    #[arg(long, default_value_t = 1)]
    batch: u64,
    /// Use Pods instead of random bytes as the values of `put` and transactions.
    #[arg(long)]
    objects: Option<ObjectEncoding>,
    /// Number of watchers for `watch`.
    #[arg(long, default_value_t = 100)]
    watchers: usize,
    /// Number of gRPC streams that the watchers are spread across.
    #[arg(long, default_value_t = 10)]
    streams: usize,
    /// Requests per second [default: as fast as possible].
    #[arg(long)]
    rate: Option<f64>,
    /// Process ids whose CPU time is measured, comma-separated.
    #[arg(long, value_delimiter = ',')]
    server_pids: Vec<u32>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let options = LoadOptions {
        operation: arguments.operation,
        endpoints: arguments.endpoints,
        clients: arguments.clients,
        connections: arguments.connections,
        keys: KeySpace { prefix: arguments.prefix, keys: arguments.keys },
        key_order: arguments.key_order,
        value_bytes: arguments.value_bytes,
        page: arguments.page,
        batch: arguments.batch,
        objects: arguments.objects,
        watchers: arguments.watchers,
        streams: arguments.streams,
        rate: arguments.rate,
        warm_up: Duration::from_secs_f64(arguments.warm_up),
        server_pids: arguments.server_pids,
    };
    match run_for(&options, Duration::from_secs_f64(arguments.seconds)).await {
        Ok(report) => {
            println!("{}", serde_json::to_string(&report).expect("a report is serializable"));
            if report.errors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("load: {error}");
            ExitCode::FAILURE
        }
    }
}
