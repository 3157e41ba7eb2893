//! Runs a scenario so that its seed determines every event.
//!
//! tokio, `futures` and `HashMap` use OS randomness and process-wide counters. So each run gets its
//! own process, in which `getrandom` returns a seeded sequence.

#![allow(unsafe_code, reason = "interposes a libc function")]

use std::cell::{Cell, RefCell};
use std::fmt::{self, Debug};
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read, Write};
use std::num::NonZero;
use std::process::Command;
use std::time::Duration;
use std::{env, panic, thread};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

/// The environment variable that passes the seed to the child process.
const SEED_VARIABLE: &str = "METASTORE_SIMULATION_SEED";
/// Wall-clock timeout that detects a hung run. A normal run takes seconds.
const RUN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Runs one seed. Returns a summary, or the violation.
pub(crate) type Scenario = fn(u64) -> Result<String, String>;

thread_local! {
    static ENTROPY: RefCell<Option<StdRng>> = const { RefCell::new(None) };
    static TRACE: RefCell<DefaultHasher> = RefCell::default();
    static NOW: Cell<u64> = const { Cell::new(0) };
}

/// Sets the virtual time, in milliseconds, for the trace and the log.
pub(crate) fn set_time(tick: u64) {
    NOW.set(tick);
}

/// Adds an event and its time to the trace. `RUST_LOG=trace_event` prints the events.
pub(crate) fn record(event: impl Hash + Debug) {
    tracing::debug!(target: "trace_event", "{event:?}");
    TRACE.with_borrow_mut(|trace| (NOW.get(), event).hash(trace));
}

pub(crate) struct Run {
    pub(crate) seed: u64,
    pub(crate) passed: bool,
    pub(crate) output: String,
}

impl Run {
    /// Returns the child's result line: the hash of the event trace, and the scenario's summary or
    /// the violation found.
    pub(crate) fn verdict(&self) -> &str {
        let verdict = self
            .output
            .lines()
            .rev()
            .find(|line| line.starts_with("trace "));
        verdict.unwrap_or("the process crashed")
    }
}

/// Runs the scenario in a new process. Call it from the test's own thread: the child reruns the
/// test up to this call.
pub(crate) fn run(seed: u64, scenario: Scenario) -> Run {
    run_in_child(&test_name_or_run_scenario(scenario), seed)
}

/// Runs the seeds in parallel until `on_result` returns false. Like [`run`], must be called from
/// the test's own thread.
pub(crate) fn run_all(
    seeds: impl Iterator<Item = u64> + Send,
    scenario: Scenario,
    on_result: impl FnMut(Run) -> bool + Send,
) {
    let test = test_name_or_run_scenario(scenario);
    let seeds = Mutex::new(Some(seeds));
    let on_result = Mutex::new(on_result);
    let next = || seeds.lock().as_mut()?.next();
    thread::scope(|threads| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            threads.spawn(|| {
                while let Some(seed) = next() {
                    let run = run_in_child(&test, seed);
                    if !on_result.lock()(run) {
                        *seeds.lock() = None;
                    }
                }
            });
        }
    });
}

/// Returns the name of the running test. In a child process, runs the scenario instead and exits.
fn test_name_or_run_scenario(scenario: Scenario) -> String {
    match env::var(SEED_VARIABLE) {
        Ok(seed) => run_in_process(seed.parse().unwrap(), scenario),
        Err(_) => thread::current()
            .name()
            .expect("test threads are named")
            .to_owned(),
    }
}

fn run_in_child(test: &str, seed: u64) -> Run {
    // Use tmpfs if possible, because real disk I/O would dominate the run time.
    let disks = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap();
    let mut child = Command::new(env::current_exe().unwrap());
    child.args([
        test,
        "--exact",
        "--include-ignored",
        "--nocapture",
        "--quiet",
    ]);
    child
        .env(SEED_VARIABLE, seed.to_string())
        .env("TMPDIR", disks.path());
    let output = child.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    let mut run = Run {
        seed,
        passed: false,
        output: text,
    };
    run.passed = output.status.success() && run.verdict().starts_with("trace ");
    run
}

fn run_in_process(seed: u64, scenario: Scenario) -> ! {
    if let Ok(filter) = EnvFilter::try_from_default_env() {
        let timer: fn(&mut Writer<'_>) -> fmt::Result = |out| write!(out, "{:>6}", NOW.get());
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .with_timer(timer)
            .init();
    }
    // tokio would otherwise swallow a task's panic.
    panic::set_hook(Box::new(|info| {
        let message = info.to_string();
        // This panic is expected after an injected disk failure. Ignoring it is safe: if no failure
        // was injected, the member also returns an error, which fails the run.
        if !message.contains("cannot append to the log") {
            finish(Err(message));
        }
    }));
    // Use a new thread, because `HashMap` seeds its hasher only once per thread.
    let runner = thread::Builder::new().stack_size(64 << 20).spawn(move || {
        ENTROPY.set(Some(StdRng::seed_from_u64(seed)));
        finish(scenario(seed))
    });
    runner.unwrap();
    thread::sleep(RUN_TIMEOUT);
    finish(Err(format!("virtual time is stuck after {RUN_TIMEOUT:?}")))
}

/// Prints the verdict and exits, without waiting for the background threads of the engines.
fn finish(result: Result<String, String>) -> ! {
    unsafe extern "C" {
        safe fn _exit(status: i32) -> !;
    }
    let hash = TRACE.with_borrow(DefaultHasher::finish);
    let (Ok(text) | Err(text)) = &result;
    let line: Vec<&str> = text.split_whitespace().collect();
    let _ = writeln!(
        io::stdout(),
        "trace {hash:016x} at {} ms: {}",
        NOW.get(),
        line.join(" ")
    );
    _exit(i32::from(result.is_err()))
}

/// Replaces libc's `getrandom`: seeded on the thread of a scenario, real on the others.
///
/// # Safety
/// `buffer` must be valid for `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    if length == 0 {
        return 0;
    }
    // SAFETY: the caller provides the buffer, and it is initialised before it becomes a slice.
    let buffer = unsafe {
        buffer.write_bytes(0, length);
        std::slice::from_raw_parts_mut(buffer, length)
    };
    let result = ENTROPY.with_borrow_mut(|entropy| match entropy {
        Some(entropy) => {
            entropy.fill_bytes(buffer);
            Ok(())
        }
        None => File::open("/dev/urandom")?.read_exact(buffer),
    });
    result.map_or(-1, |()| length as isize)
}
