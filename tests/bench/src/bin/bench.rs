//! Measures MetaStore and etcd alternately, and prints a table of ratios.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Parser;
use metastore_bench::report::{Results, write_page};
use metastore_bench::rows::{Group, Plan, measure_group, names};
use metastore_bench::servers::Server;
use rustix::fs::statfs;

/// The `f_type` of tmpfs, where fsync is free and the results would be meaningless.
const TMPFS_MAGIC: i64 = 0x0102_1994;

/// How long to measure the disk's raw fsync latency.
const DISK_PROBE_DURATION: Duration = Duration::from_secs(1);

/// The probe's write size, about that of a small group commit.
const DISK_PROBE_BYTES: usize = 4096;

/// Compares MetaStore with etcd on this machine.
#[derive(Parser)]
#[command(name = "bench")]
struct Arguments {
    /// Run a subset, in about ten minutes.
    #[arg(long)]
    quick: bool,
    /// Measure every row of the results table, but with shorter loads, in under 25 minutes.
    #[arg(long, conflicts_with = "quick")]
    short: bool,
    /// Rows of the results table to measure, as names or name prefixes (such as `put`), comma-separated.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Groups to measure, comma-separated. A group is a set of rows that are measured on the same cluster.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "one,three,kubernetes,connections,large,objects"
    )]
    groups: Vec<Group>,
    /// How many times both servers are measured [default: 3; quick: 2 for one member, otherwise 1; short: 1 for large
    /// loads and many connections, otherwise 3].
    #[arg(long)]
    rounds: Option<usize>,
    /// Duration of each load in seconds [default: 5; quick and short: 2].
    #[arg(long)]
    seconds: Option<f64>,
    /// Number of keys in the large group [default: 1000000; quick: 200000].
    #[arg(long)]
    keys: Option<u64>,
    /// The etcd binary to compare with.
    #[arg(long)]
    etcd: PathBuf,
    /// The MetaStore binary. Pass etcd again to see the noise between identical servers.
    #[arg(long)]
    metastore: PathBuf,
    /// Extra arguments for MetaStore, comma-separated.
    #[arg(long, value_delimiter = ',', allow_hyphen_values = true)]
    metastore_arguments: Vec<String>,
    /// Directory for the servers' data. Must be on a real disk.
    #[arg(long)]
    data: PathBuf,
    /// Directory for the raw results, one JSON line per row and server.
    #[arg(long, default_value = "bench-results")]
    results: PathBuf,
    /// Path of etcd's `benchmark` tool, to measure with it as well.
    #[arg(long)]
    etcd_benchmark: Option<PathBuf>,
    /// Print MetaStore's CPU time by thread.
    #[arg(long)]
    threads: bool,
    /// Write the table into this Markdown page.
    #[arg(long)]
    page: Option<PathBuf>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())
        .expect("the signal can be handled");
    // Handle signals here, so that the `compare` future is dropped, which stops the servers that it started.
    let outcome = tokio::select! {
        outcome = compare(&arguments) => outcome,
        _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
        _ = terminate.recv() => Err("terminated".into()),
    };
    match outcome {
        Ok(code) => code,
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn compare(arguments: &Arguments) -> Result<ExitCode, Box<dyn std::error::Error>> {
    let plan = plan(arguments)?;
    fs::create_dir_all(&arguments.data)?;
    if statfs(&arguments.data)?.f_type == TMPFS_MAGIC {
        return Err(format!("{} is on tmpfs; use a real disk", arguments.data.display()).into());
    }
    fs::create_dir_all(&arguments.results)?;
    let mut raw_results =
        File::create(arguments.results.join(format!("{}.jsonl", format_utc_now("%Y%m%dT%H%M%S"))))?;
    let servers = [
        Server {
            name: "etcd".to_owned(),
            path: arguments.etcd.clone(),
            arguments: Vec::new(),
            memory_bytes_max: None,
        },
        Server {
            name: "metastore".to_owned(),
            path: arguments.metastore.clone(),
            arguments: arguments.metastore_arguments.clone(),
            memory_bytes_max: None,
        },
    ];
    let machine = describe_machine(&arguments.data)?;
    eprintln!("{machine}");

    let mut results = Results::default();
    let mut has_failed = false;
    let selected = arguments.groups.iter().copied().filter(|group| plan.includes_group(*group));
    for group in selected {
        for round in 0..rounds(arguments, group) {
            results.start_round();
            // Skip etcd in the `huge` group, whose data exceeds etcd's recommended maximum of 8 GiB.
            let skipped_servers = usize::from(group == Group::Huge);
            for (server_index, server) in servers.iter().enumerate().skip(skipped_servers) {
                let started = Instant::now();
                let mut emit = |outcome: metastore_bench::rows::Outcome| {
                    let line = serde_json::json!({
                        "server": server.name, "round": round,
                        "group": format!("{group:?}"), "row": outcome.row, "values": outcome.measurement,
                    });
                    // Ignore write errors: the table does not depend on the raw results.
                    let _ = writeln!(raw_results, "{line}");
                    results.add(server_index, outcome);
                };
                let result = measure_group(&plan, group, server, &arguments.data, &mut emit).await;
                eprintln!(
                    "group {group:?}, round {round}, {}: {:.0} s",
                    server.name,
                    started.elapsed().as_secs_f64()
                );
                if let Err(error) = result {
                    eprintln!("  {error}");
                    has_failed = true;
                }
            }
        }
    }

    let tables = results.tables();
    println!("{tables}");
    if arguments.threads {
        println!(
            "MetaStore's CPU time by thread, µs per operation:\n{}",
            results.format_thread_cpu()
        );
    }
    let (requirement_count, missed) = results.verdict();
    println!("{} of {requirement_count} requirements missed", missed.len());
    missed.iter().for_each(|line| println!("  {line}"));
    if let Some(page) = &arguments.page {
        let verdict = format!("{} of {requirement_count} requirements missed.", missed.len());
        write_page(page, &format!("{}\n\n{tables}\n{verdict}", heading(arguments, &machine)))?;
    }
    // Exit with an error only if a measurement failed. A missed performance requirement is only reported.
    Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn plan(arguments: &Arguments) -> Result<Plan, String> {
    let row_names = names();
    for only in &arguments.only {
        let prefix = format!("{only}-");
        if !row_names.iter().any(|name| name == only || name.starts_with(&prefix)) {
            return Err(format!("unknown row {only}; valid rows: {}", row_names.join(", ")));
        }
    }
    let default_seconds = if arguments.quick || arguments.short { 2.0 } else { 5.0 };
    let default_keys = if arguments.quick { 200_000 } else { 1_000_000 };
    Ok(Plan {
        only: arguments.only.clone(),
        quick: arguments.quick,
        duration: Duration::from_secs_f64(arguments.seconds.unwrap_or(default_seconds)),
        large_keys: arguments.keys.unwrap_or(default_keys),
        benchmark_tool: arguments.etcd_benchmark.clone(),
        benchmark_calls: if arguments.short { 30_000 } else { 100_000 },
    })
}

fn rounds(arguments: &Arguments, group: Group) -> usize {
    let default = match (arguments.quick, group) {
        (_, Group::Huge) => 1,
        (false, Group::Large | Group::Objects | Group::Connections) if arguments.short => 1,
        (false, _) => 3,
        (true, Group::One) => 2,
        (true, _) => 1,
    };
    arguments.rounds.unwrap_or(default)
}

fn heading(arguments: &Arguments, machine: &str) -> String {
    let words: Vec<String> = std::env::args()
        .skip(1)
        .filter(|word| !word.contains('/'))
        .filter(|word| {
            !["--etcd", "--metastore", "--data", "--page", "--results", "--etcd-benchmark"]
                .contains(&word.as_str())
        })
        .collect();
    let command = match words.as_slice() {
        [] => "make bench".to_owned(),
        words => format!("make bench ARGUMENTS=\"{}\"", words.join(" ")),
    };
    format!(
        "Measured {} with `{}`; {} rounds ({} for large loads and many connections). {machine}\n\n\
         A ratio is MetaStore's result divided by etcd's in the same round; the table shows the median and \
         the range. CPU is the total of all members, per operation. ⚠ marks rows during \
         which other processes used the machine, with their CPU share.",
        format_utc_now("%Y-%m-%d"),
        command.trim(),
        rounds(arguments, Group::One),
        rounds(arguments, Group::Large),
    )
}

fn describe_machine(data: &Path) -> Result<String, std::io::Error> {
    let cores = std::thread::available_parallelism()?;
    let cpu = read_proc_field("/proc/cpuinfo", "model name");
    let memory = read_proc_field("/proc/meminfo", "MemTotal");
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let fsync_latency = median_fsync_latency(data)?;
    Ok(format!(
        "Machine: {cores} cores ({cpu}) shared by the servers and the load generator, memory \
         {memory}, Linux {}, one disk; write and fdatasync of 4 KiB: median {} µs.",
        kernel.trim(),
        fsync_latency.as_micros()
    ))
}

fn read_proc_field(file: &str, name: &str) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with(name)).unwrap_or_default();
    line.split_once(':').map_or("unknown", |(_, value)| value.trim()).to_owned()
}

/// The median latency of a small write and fsync, which is the lower bound for a put.
fn median_fsync_latency(directory: &Path) -> Result<Duration, std::io::Error> {
    let path = directory.join("sync-probe");
    let mut file = File::create(&path)?;
    let started = Instant::now();
    let mut times = Vec::new();
    while started.elapsed() < DISK_PROBE_DURATION {
        let before = Instant::now();
        file.write_all(&[0; DISK_PROBE_BYTES])?;
        file.sync_data()?;
        times.push(before.elapsed());
    }
    fs::remove_file(path)?;
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

/// The current time, formatted by `date`.
fn format_utc_now(format: &str) -> String {
    let output = Command::new("date").arg("-u").arg(format!("+{format}")).output();
    output.map_or_else(
        |_| "at an unknown time".to_owned(),
        |output| String::from_utf8_lossy(&output.stdout).trim().to_owned(),
    )
}
