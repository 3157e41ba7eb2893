//! openraft's runtime: tokio, with randomness and blocking work made deterministic in simulations.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::time::Duration;

use openraft::OptionalSend;
use openraft_rt::AsyncRuntime;
use openraft_rt_tokio::{
    TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Maximum virtual time that blocking work takes in a simulation.
const SIMULATED_WORK_MAX: Duration = Duration::from_millis(3);

thread_local! {
    /// Seed for this thread's next RNG, or `None` outside a simulation. All simulated members share
    /// one thread, and therefore one sequence.
    static NEXT_SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes the election timeouts and the order of blocking work on this thread a function of `seed`.
pub(crate) fn seed_this_thread(seed: u64) {
    NEXT_SEED.with(|cell| cell.set(Some(seed)));
}

/// Returns the next seeded RNG, or `None` outside a simulation.
fn seeded_rng() -> Option<SmallRng> {
    let seed = NEXT_SEED.get()?;
    // SplitMix64's increment: neighbouring seeds give unrelated generators.
    NEXT_SEED.set(Some(seed.wrapping_add(0x9e37_79b9_7f4a_7c15)));
    Some(SmallRng::seed_from_u64(seed))
}

/// In a simulation, sleeps for up to `max` so that other events interleave with the work that
/// follows.
pub(crate) async fn simulate_latency(max: Duration) {
    if let Some(mut rng) = seeded_rng() {
        tokio::time::sleep(rng.random_range(Duration::ZERO..=max)).await;
    }
}

/// Runs disk I/O off the Raft thread, which must keep sending heartbeats.
///
/// Simulations run it inline, because real threads are not deterministic.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if NEXT_SEED.get().is_none() {
        return tokio::task::spawn_blocking(work).await?;
    }
    simulate_latency(SIMULATED_WORK_MAX).await;
    work()
}

/// [`TokioRuntime`] with a seedable [`AsyncRuntime::thread_rng`] for election timeouts.
#[derive(Debug)]
pub struct Runtime {
    inner: TokioRuntime,
}

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = SmallRng;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        seeded_rng().unwrap_or_else(|| SmallRng::seed_from_u64(rand::random()))
    }

    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn new(threads: usize) -> Self {
        Self {
            inner: TokioRuntime::new(threads),
        }
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.inner.block_on(future)
    }
}
