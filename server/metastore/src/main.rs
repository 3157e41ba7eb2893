//! The `metastore` binary.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use metastore_options::{Config, Parsed};
use metastore_proxy::{grpc, tcp};
use metastore_server::exit::{ADDRESS_IN_USE, exit, exit_with_error, exit_with_status};
use metastore_server::memory_budget::MemoryBudget;
use metastore_server::run_error::RunError;
use metastore_server::start;
use metastore_telemetry::log::{self, LogOptions, LogOutput};
use rustix::fs::Mode;
use rustix::process::{Resource, getrlimit, setrlimit, umask};

/// Uses mimalloc, because requests take 10% longer with the system allocator.
#[global_allocator]
static ALLOCATOR: metastore_telemetry::heap_profile::SamplingAllocator<mimalloc::MiMalloc> =
    metastore_telemetry::heap_profile::SamplingAllocator(mimalloc::MiMalloc);

fn main() -> ExitCode {
    // Huge pages inflate the memory use of a small store, and zeroing one stalls a put for 4 to 6
    // ms on a virtual machine. Disabling them is best effort.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    raise_open_file_limit();

    let mut arguments = std::env::args_os().skip(1).peekable();
    let command = arguments
        .peek()
        .map(|first| first.to_string_lossy().into_owned());
    match command.as_deref() {
        Some(tcp::COMMAND) => return tcp::run(arguments),
        Some(grpc::COMMAND) => return grpc::run(arguments),
        _ => {}
    }

    let (config, notices) = match Config::from_process(std::env::args_os(), std::env::vars_os()) {
        Ok(Parsed::Start { config, notices }) => (*config, notices),
        Ok(Parsed::Print { stdout, stderr }) => {
            // The output may be a closed pipe, as under `| head`.
            let _ = std::io::Write::write_all(&mut std::io::stderr(), stderr.as_bytes());
            let _ = std::io::Write::write_all(&mut std::io::stdout(), stdout.as_bytes());
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            error.report();
            return ExitCode::from(error.exit_code());
        }
    };

    if let Err(error) = start_logging(&config.log) {
        eprintln!("cannot start logging: {error}");
        return ExitCode::FAILURE;
    }
    for notice in notices {
        notice.log();
    }
    config.log_effective();
    config.warn_if_audit_log_is_silenced();

    let requested = config.memory_budget_bytes;
    let memory = MemoryBudget::from_option(requested);
    if requested == 0 || requested == memory.budget_bytes {
        tracing::info!(
            bytes = memory.budget_bytes,
            "set the memory budget, from which cache sizes and throttling limits are derived"
        );
    } else {
        tracing::warn!(
            requested,
            bytes = memory.budget_bytes,
            "adjusted --memory-budget-bytes: it must be between 64 MiB and the available memory"
        );
    }
    configure_allocator(&memory);

    // The umask can only be read by setting it. The member changes it, but a restart must inherit
    // the original.
    let inherited_umask = umask(Mode::empty());
    umask(inherited_umask);

    match start::run(config) {
        Ok(()) => exit(0),
        Err(RunError::Restart) => {
            tracing::warn!("{}", RunError::Restart);
            umask(inherited_umask);
            let error = restart();
            tracing::error!(%error, "cannot restart; start this member again");
            exit(1)
        }
        Err(RunError::Io(error)) if error.kind() == io::ErrorKind::AddrInUse => {
            exit_with_status(&error.to_string(), ADDRESS_IN_USE)
        }
        Err(error) => exit_with_error(&error.to_string()),
    }
}

/// etcd opens a rotated log file only when it writes to it, so it starts even if that fails.
fn start_logging(options: &LogOptions) -> io::Result<()> {
    let error = match log::init(options) {
        Err(error) if options.rotation.is_some() => error,
        result => return result,
    };

    let mut fallback = options.clone();
    fallback
        .outputs
        .retain(|output| *output == LogOutput::Stdout);
    fallback.outputs.push(LogOutput::Stderr);
    log::init(&fallback)?;
    tracing::error!(%error, "cannot open the log file; logging to standard error instead");
    Ok(())
}

/// Re-executes the same command line. The process id stays the same, so this needs no supervisor
/// and does not count against a supervisor's restart limit. Returns only on failure.
fn restart() -> io::Error {
    log::flush();
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();

    // Prefer the binary's real path, because it gives the process the name by which `pkill` and
    // `ps` find it. If the binary has been replaced on disk, that path ends with " (deleted)" and
    // does not exist, so fall back to `/proc/self/exe`.
    let path = std::env::current_exe()
        .ok()
        .filter(|path| path.exists())
        .unwrap_or_else(|| "/proc/self/exe".into());
    Command::new(path).arg0(name).args(arguments).exec()
}

/// Makes mimalloc return freed memory to the kernel after one second instead of four, or at once if
/// memory is scarce. Until then, that memory counts against the cgroup's limit. mimalloc's
/// environment variables, such as `MIMALLOC_PURGE_DELAY`, take precedence.
#[allow(unsafe_code)]
fn configure_allocator(memory: &MemoryBudget) {
    use mimalloc::sys::{mi_option_arena_purge_mult, mi_option_purge_delay, mi_option_set_default};

    let delay_ms = if memory.is_low_memory { 0 } else { 1000 };
    // SAFETY: the function takes no pointers and validates the option. The member has not started
    // its threads yet.
    unsafe {
        mi_option_set_default(mi_option_purge_delay, delay_ms);
        mi_option_set_default(mi_option_arena_purge_mult, 1);
    }
}

/// Raises the soft file descriptor limit to the hard limit, as the Go runtime does.
fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // Best effort. The metrics report the effective limit.
    let _ = setrlimit(Resource::Nofile, limit);
}
