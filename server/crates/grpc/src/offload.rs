//! Keeps the work on large messages from stalling the other clients of a runtime thread.
//!
//! Compressing a message, or converting it to JSON, takes about 10 ms per MB. So [`run`] moves such
//! work to another thread, and a [`Pacer`] interrupts a long series of small steps.

use std::num::NonZero;
use std::sync::LazyLock;
use std::{panic, thread};

use tokio::sync::Semaphore;
use tokio::task::{self, JoinError};
use tokio_util::task::AbortOnDropHandle;

/// Work on up to this many bytes takes about a millisecond, and stays on the calling thread.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// A [`Pacer`] yields after this many bytes.
const TURN_BYTES: usize = 256 << 10;
/// What a step counts as at least, because each has a fixed cost.
const STEP_BYTES_MIN: usize = 1 << 10;

/// Bounds the threads, and the temporary memory of their work. There are at least two, so that one
/// huge message does not delay all other large ones.
static THREADS: LazyLock<Semaphore> = LazyLock::new(|| {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    Semaphore::new(cores.max(2))
});

/// Runs `work`, which processes this many `bytes`, on another thread if they are many.
///
/// Dropping the future cancels only work that has not begun. So `work` should own the reservation
/// of the memory that it uses.
pub async fn run<T: Send + 'static>(bytes: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
    if bytes <= INLINE_BYTES_MAX {
        return work();
    }

    // A connection stops polling the response of a client that does not read. Without a task of its
    // own, that response would keep its turn forever.
    let turn = tokio::spawn(async {
        let permit = THREADS.acquire().await;
        let (output, _permit) = join(task::spawn_blocking(|| (work(), permit))).await;
        output
    });
    join(AbortOnDropHandle::new(turn)).await
}

async fn join<T>(task: impl Future<Output = Result<T, JoinError>>) -> T {
    match task.await.map_err(JoinError::try_into_panic) {
        Ok(output) => output,
        Err(Ok(payload)) => panic::resume_unwind(payload),
        // The runtime is shutting down, and drops the caller too.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Lets other tasks run during a loop whose input is always ready.
#[derive(Default)]
pub(crate) struct Pacer {
    bytes: usize,
}

impl Pacer {
    /// Counts a step that processes this many `bytes`, and yields if the turn is over.
    pub(crate) async fn step(&mut self, bytes: usize) {
        self.bytes += bytes.max(STEP_BYTES_MIN);
        if self.bytes >= TURN_BYTES {
            self.bytes = 0;
            task::yield_now().await;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use futures::FutureExt;

    use super::*;

    /// Awaits `work`, and counts how often another task of the same thread could run meanwhile.
    pub(crate) async fn count_turns<T>(work: impl Future<Output = T>) -> (T, usize) {
        let mut work = std::pin::pin!(work);
        let mut turns = 0;
        let counted = std::future::poll_fn(|context| {
            let poll = work.as_mut().poll(context);
            turns += usize::from(poll.is_pending());
            poll
        });
        (counted.await, turns)
    }

    #[tokio::test]
    async fn only_large_work_leaves_the_thread() {
        let current = || thread::current().id();
        assert_eq!(run(INLINE_BYTES_MAX, current).await, current());
        assert_ne!(run(INLINE_BYTES_MAX + 1, current).await, current());
    }

    #[tokio::test]
    async fn callers_that_are_no_longer_polled_do_not_block_others() {
        let cores = thread::available_parallelism().unwrap().get();
        let mut stalled: Vec<_> = (0..cores + 2)
            .map(|_| Box::pin(run(usize::MAX, || ())))
            .collect();
        for caller in &mut stalled {
            assert_eq!(caller.now_or_never(), None);
        }
        assert_eq!(run(usize::MAX, || 7).await, 7);
    }
}
