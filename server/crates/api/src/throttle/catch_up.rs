//! Lets the watch streams of one connection catch up one after another.
//!
//! These streams share one network link and one client. If all of them advanced a little at a time,
//! all would finish late, and under overload none would finish before the client gives up. Streams
//! of different connections never wait for each other.

use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep};

use super::pool::Connection;

/// How many streams of a connection catch up at once.
const CONCURRENCY: usize = 4;
/// A stream that has sent nothing for this long counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);
/// Each stalled stream allows this many more streams to be active. The number of active streams
/// thus grows exponentially, so that even many unread streams delay the others only briefly.
const EXTRA_STREAMS_PER_STALL: usize = 2;
/// After this time, a stream catches up without a turn.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The streams that are catching up, by connection.
#[derive(Default)]
pub(crate) struct CatchUpTurns {
    queues: Mutex<HashMap<Connection, Queue>>,
    next_id: AtomicU64,
}

#[derive(Default)]
struct Queue {
    /// When each stream that has a turn last sent something.
    active: HashMap<u64, Instant>,
    waiting: BTreeMap<u64, Waker>,
}

impl Queue {
    /// Starts the newest streams first: the client of an old one may be about to give up.
    fn start_waiting(&mut self) {
        let is_stalled = |sent: &&Instant| sent.elapsed() >= STALL_TIMEOUT;
        let stalled = self.active.values().filter(is_stalled).count();

        while self.active.len() < CONCURRENCY + EXTRA_STREAMS_PER_STALL * stalled
            && let Some((id, waker)) = self.waiting.pop_last()
        {
            self.active.insert(id, Instant::now());
            waker.wake();
        }
    }
}

/// A stream's place in the queue of its connection. Drop it once the stream has caught up.
pub(crate) struct Turn {
    turns: Arc<CatchUpTurns>,
    connection: Connection,
    id: u64,
    requested: Instant,
    recheck: Pin<Box<Sleep>>,
}

impl CatchUpTurns {
    pub fn request(self: &Arc<Self>, connection: Connection) -> Turn {
        Turn {
            turns: Arc::clone(self),
            connection,
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            requested: Instant::now(),
            recheck: Box::pin(sleep(Duration::ZERO)),
        }
    }
}

impl Turn {
    /// Ready when the stream may send its next response.
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            if self.try_start(context.waker()) {
                return Poll::Ready(());
            }

            // Nothing wakes this stream when another one stalls, so check again periodically.
            ready!(self.recheck.poll_unpin(context));
            let next = Instant::now() + STALL_TIMEOUT;
            self.recheck.as_mut().reset(next);
        }
    }

    fn try_start(&self, waker: &Waker) -> bool {
        let mut queues = self.turns.queues.lock();
        let queue = queues.entry(self.connection).or_default();

        if !queue.active.contains_key(&self.id) && self.requested.elapsed() < WAIT_MAX {
            queue.waiting.insert(self.id, waker.clone());
            queue.start_waiting();
            return queue.active.contains_key(&self.id);
        }
        queue.waiting.remove(&self.id);
        queue.active.insert(self.id, Instant::now());
        true
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queues = self.turns.queues.lock();
        let Some(queue) = queues.get_mut(&self.connection) else {
            return;
        };

        queue.waiting.remove(&self.id);
        if queue.active.remove(&self.id).is_some() && !queue.waiting.is_empty() {
            queue.start_waiting();
        }
        if queue.active.is_empty() && queue.waiting.is_empty() {
            queues.remove(&self.connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::net::SocketAddr;

    use futures::future::join_all;

    use super::*;

    const STEP: Duration = Duration::from_millis(10);

    /// Sends `responses`, each of which takes a step. Returns how long the stream waited first.
    async fn catch_up(turns: &Arc<CatchUpTurns>, port: u16, responses: u32) -> (Duration, Turn) {
        let mut turn = turns.request(Some(SocketAddr::from(([10, 0, 0, 1], port))));
        poll_fn(|context| turn.poll_ready(context)).await;
        let waited = turn.requested.elapsed();

        for _ in 0..responses {
            sleep(STEP).await;
            poll_fn(|context| turn.poll_ready(context)).await;
        }
        (waited, turn)
    }

    #[tokio::test(start_paused = true)]
    async fn the_streams_of_a_connection_take_turns_and_other_connections_do_not_wait() {
        let turns = Arc::default();
        let ports = [1; 3 * CONCURRENCY].into_iter().chain([2]);
        let turns = &turns;
        let streams = ports.map(|port| async move { catch_up(turns, port, 10).await.0 });

        let steps: Vec<_> = join_all(streams).await.into_iter().collect();
        let expected = [[0; CONCURRENCY], [20; CONCURRENCY], [10; CONCURRENCY]].concat();
        let expected: Vec<_> = expected.into_iter().chain([0]).map(|n| n * STEP).collect();
        assert_eq!(steps, expected);
        assert!(turns.queues.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn streams_that_stall_or_never_finish_delay_the_others_only_briefly() {
        let turns = Arc::default();
        let stalled = join_all((0..1000).map(|_| catch_up(&turns, 1, 0))).await;
        assert!(stalled.iter().all(|(waited, _)| *waited < WAIT_MAX / 2));

        let endless = join_all((0..=CONCURRENCY).map(|_| catch_up(&turns, 2, 5000))).await;
        assert!(endless[CONCURRENCY].0 <= WAIT_MAX + STALL_TIMEOUT);
    }
}
