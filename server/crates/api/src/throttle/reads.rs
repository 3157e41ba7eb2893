//! Decides where a read runs, and reserves the memory for its response.
//!
//! The cost of a read is unknown until it has run: the same range may hold ten keys or a million.
//! So a read is tried in up to three stages:
//!
//! * It first runs with a budget of about a millisecond, usually *inline*: on the thread that
//!   serves its connection. A read that finishes within that budget is a *short* read.
//! * Otherwise it is a *long* read. It starts again on one of a few blocking threads, and reserves
//!   memory as its response grows.
//! * If the memory runs out, the read drops its partial response, waits until its estimated size is
//!   free, and starts once more.
//!
//! A read never waits for memory while it holds any, so reads cannot deadlock.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_store::{ReadBudget, ReadError};
use tokio::sync::oneshot;

use super::{
    ALLOWANCE_BYTES, Client, Fraction, Permit, Resource, ResponseSlot, SMALL_RESPONSE_BYTES_MAX,
    Throttle, with_deadline,
};

/// A read that is faster than this costs less than a thread switch, so it is not charged to its
/// thread.
const INLINE_FREE: Duration = Duration::from_micros(50);
/// Slower inline reads delay the other connections of their thread, so they may take only half of
/// its time: each one is charged this many times its duration.
const INLINE_COST_FACTOR: u32 = 2;
/// A thread stops running reads inline while it has more than this much of that charge to pay off.
const INLINE_BURST: Duration = Duration::from_millis(5);
/// A long read reserves memory in steps of this size.
const RESERVE_STEP_BYTES: u64 = ALLOWANCE_BYTES;
/// In the queue for threads, a short read costs 1, plus 1 for every this many bytes of its
/// response.
const BYTES_PER_COST: u64 = 4096;
/// The cost of a short read that has used up its budget.
const OVER_BUDGET_COST: u64 = 256;
/// A response over HTTP takes this many times its size, because the handler also holds a copy of
/// it, and its JSON.
const HTTP_RESPONSE_COPIES: u64 = 4;
/// A long read that has run out of memory waits for its estimated size plus this margin.
const ESTIMATE_MARGIN: Fraction = Fraction::new(1, 8);
/// It also waits for at least this many times what it had read, which bounds its attempts.
const RETRY_GROWTH_FACTOR: u64 = 2;

thread_local! {
    /// When this thread will have paid off the charge for its inline reads.
    static INLINE_REPAID_AT: Cell<Instant> = Cell::new(Instant::now());
}

/// A read that can be repeated. Returns `None` if it exceeds the budget.
pub(crate) trait Read<T>:
    Fn(&ReadBudget<'_>) -> Result<Option<T>, ReadError> + Send + Sync + 'static
{
}

impl<T, F> Read<T> for F where
    F: Fn(&ReadBudget<'_>) -> Result<Option<T>, ReadError> + Send + Sync + 'static
{
}

/// What a read's request says about its cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadKind {
    /// It reads one key.
    Point,
    /// It may read any number of keys.
    Range,
}

/// The result of a read with a budget, and the bytes that it holds.
type Attempt<T> = Result<Option<(T, u64)>, ReadError>;

impl Client<'_> {
    /// Runs a read. Keep the permit until the response has been sent.
    ///
    /// # Errors
    /// The read's own error, `too many requests`, or an error if the response would not fit into
    /// the member's memory.
    pub async fn read<T: Send + 'static>(
        &self,
        kind: ReadKind,
        read: impl Read<T>,
    ) -> Result<(T, Option<Permit>), RequestError> {
        let inline = self.try_inline(kind, &read).transpose()?;
        let (is_short, memory_needed) = match inline {
            Some(Some((response, bytes))) => match self.try_reserve_response(bytes) {
                Ok(memory) => return Ok((response, memory)),
                Err(bytes) => (true, bytes),
            },
            Some(None) => (false, 0),
            None => (true, 0),
        };

        let read: Arc<dyn Read<T>> = Arc::new(read);
        let on_a_thread = async {
            if is_short && let Some(done) = self.read_short(kind, &read, memory_needed).await? {
                return Ok(done);
            }
            let (response, memory) = self.read_long(&read).await?;
            Ok((response, Some(memory)))
        };
        let outcome = Box::pin(with_deadline(self.deadline(), on_a_thread)).await;
        outcome.unwrap_or(Err(EtcdError::DeadlineExceeded.into()))
    }

    /// Runs other long work on a thread. `work` should stop once its argument returns true.
    ///
    /// # Errors
    /// The error of `work`, or `too many requests`.
    pub async fn run_long<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Fn() -> bool) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let thread = self.acquire(Resource::LongReads, 1).await?;
        let work = run_blocking(move |is_cancelled| {
            let _thread = thread;
            work(is_cancelled)
        });
        let outcome = with_deadline(self.deadline(), work).await;
        outcome.ok_or(EtcdError::DeadlineExceeded)??
    }

    /// Tries the read on the current thread. Returns `None` if this thread has recently spent too
    /// much time on inline reads, or if the read might block on the disk.
    fn try_inline<T>(&self, kind: ReadKind, read: &impl Read<T>) -> Option<Attempt<T>> {
        let latency = self.member.keyspace.read_latency();
        let started = Instant::now();
        let repaid_at = INLINE_REPAID_AT.get();
        if latency.is_high() || repaid_at > started + INLINE_BURST {
            return None;
        }

        let attempt = attempt_short(read);
        let elapsed = started.elapsed();
        if kind == ReadKind::Point {
            latency.record(elapsed);
        }
        if elapsed > INLINE_FREE {
            INLINE_REPAID_AT.set(repaid_at.max(started) + INLINE_COST_FACTOR * elapsed);
        }
        Some(attempt)
    }

    /// Reserves memory for the response to a short read, or returns the bytes to wait for.
    fn try_reserve_response(&self, bytes: u64) -> Result<Option<Permit>, u64> {
        if bytes <= SMALL_RESPONSE_BYTES_MAX {
            return Ok(None);
        }
        let pool = self.throttle.pool(Resource::ResponseMemory);
        pool.try_acquire(self.connection, bytes)
            .map(Some)
            .ok_or(bytes)
    }

    /// Returns `None` if the read is not short.
    async fn read_short<T: Send + 'static>(
        &self,
        kind: ReadKind,
        read: &Arc<dyn Read<T>>,
        mut memory_needed: u64,
    ) -> Result<Option<(T, Option<Permit>)>, RequestError> {
        let threads = match kind {
            ReadKind::Point => Resource::PointReads,
            ReadKind::Range => Resource::ShortReads,
        };

        loop {
            let (memory, thread) = self
                .wait_for_turn(Resource::ResponseMemory, memory_needed, threads)
                .await?;
            let read = Arc::clone(read);
            let keyspace = Arc::clone(&self.member.keyspace);
            let attempt = run_blocking(move |_| {
                let started = Instant::now();
                let attempt = attempt_short(&*read);
                if kind == ReadKind::Point {
                    keyspace.read_latency().record(started.elapsed());
                }
                thread.charge(match &attempt {
                    Ok(Some((_, bytes))) => bytes / BYTES_PER_COST,
                    _ => OVER_BUDGET_COST,
                });
                (attempt, memory)
            });

            let (attempt, mut memory) = attempt.await?;
            let Some((response, bytes)) = attempt? else {
                return Ok(None);
            };
            if memory_needed > 0 {
                // The values may have grown since the first attempt, but only within the budget.
                memory.resize(bytes);
                return Ok(Some((response, Some(memory))));
            }
            match self.try_reserve_response(bytes) {
                Ok(memory) => return Ok(Some((response, memory))),
                Err(bytes) => memory_needed = bytes,
            }
        }
    }

    async fn read_long<T: Send + 'static>(
        &self,
        read: &Arc<dyn Read<T>>,
    ) -> Result<(T, Permit), RequestError> {
        let is_http = self.extensions.get::<ResponseSlot>().is_some();
        let copies = if is_http { HTTP_RESPONSE_COPIES } else { 1 };
        let bytes_max = self.throttle.response_bytes_max / copies;

        let mut memory_needed = 0;
        loop {
            let (memory, thread) = self
                .wait_for_turn(Resource::ListMemory, memory_needed, Resource::LongReads)
                .await?;
            let read = Arc::clone(read);
            let throttle = Arc::clone(self.throttle);
            let attempt = move |is_cancelled: &dyn Fn() -> bool| {
                let _thread = thread;
                attempt_long(&*read, &throttle, memory, bytes_max, is_cancelled)
            };

            match run_blocking(attempt).await?? {
                Ok(done) => return Ok(done),
                Err(bytes) => memory_needed = bytes,
            }
        }
    }

    /// Waits for `bytes` of memory, which may be 0, and then for a thread.
    async fn wait_for_turn(
        &self,
        memory: Resource,
        bytes: u64,
        threads: Resource,
    ) -> Result<(Permit, Permit), EtcdError> {
        if bytes == 0 {
            let memory = self.throttle.pool(memory).empty_permit(self.connection);
            return Ok((memory, self.acquire(threads, 1).await?));
        }

        // The wait for memory may have lasted until the wait deadline. Rejecting the read now would
        // waste that wait, so the wait for a thread ends only at the request's own deadline.
        let memory = self.acquire(memory, bytes).await?;
        Ok((memory, self.wait(threads, 1).await))
    }
}

fn attempt_short<T>(read: &(impl Read<T> + ?Sized)) -> Attempt<T> {
    let budget = ReadBudget::short();
    Ok(read(&budget)?.map(|response| (response, budget.retained_bytes())))
}

/// Runs a long read, and grows its reservation along with its response. If the memory runs out, the
/// inner error is the number of bytes to wait for before the next attempt.
fn attempt_long<T>(
    read: &dyn Read<T>,
    throttle: &Throttle,
    memory: Permit,
    bytes_max: u64,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Result<(T, Permit), u64>, RequestError> {
    let memory = RefCell::new(memory);
    let is_near_hard_limit = Cell::new(false);
    let may_overdraw = || {
        is_near_hard_limit.set(throttle.memory.is_near_hard_limit());
        !is_near_hard_limit.get()
    };
    let may_continue = |bytes: u64| {
        let mut memory = memory.borrow_mut();
        let wanted = bytes.next_multiple_of(RESERVE_STEP_BYTES);
        let has_memory = bytes <= memory.amount() || memory.try_grow(wanted, may_overdraw);
        has_memory && bytes <= bytes_max && !is_cancelled()
    };

    let budget = ReadBudget::long(&may_continue);
    let response = read(&budget)?;
    let bytes = budget.retained_bytes();
    let expected = budget.expected_bytes();
    let mut memory = memory.into_inner();

    match response {
        Some(response) => {
            memory.resize(bytes);
            Ok(Ok((response, memory)))
        }
        None if bytes > bytes_max => Err(RequestError::Unknown(format!(
            "the response is larger than the {} MiB that this member's memory allows: \
             read the range in pages, with a limit",
            bytes_max >> 20
        ))),
        None if is_near_hard_limit.get() => Err(throttle.reject(Resource::ListMemory).into()),
        None => {
            let estimate = expected + ESTIMATE_MARGIN.of(expected);
            Ok(Err(estimate.max(RETRY_GROWTH_FACTOR * bytes).max(1)))
        }
    }
}

/// Runs `work` on the blocking pool. `work` must own a permit for a thread. The function that it
/// receives returns true once this future has been dropped.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
) -> Result<T, EtcdError> {
    let (sender, receiver) = oneshot::channel();
    tokio::task::spawn_blocking(move || {
        let output = work(&|| sender.is_closed());

        // This only fails if the request has been cancelled.
        let _ = sender.send(output);
    });
    receiver.await.map_err(|_| EtcdError::Stopped)
}
