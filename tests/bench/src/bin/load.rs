//! Runs one workload against running servers and prints the result as a JSON line.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use metastore_bench::load::{LoadOptions, run_for};

/// A lightweight load generator for the etcd v3 API.
#[derive(Parser)]
#[command(name = "load")]
struct Arguments {
    #[command(flatten)]
    options: LoadOptions,
    /// Seconds of measurement. The `fill` operation instead runs until all keys are written.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Arguments { options, seconds } = Arguments::parse();
    match run_for(&options, Duration::from_secs_f64(seconds)).await {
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
