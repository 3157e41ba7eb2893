//! The bounded response queue of one stream.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::cursor::Cursor;
use crate::output::WatchOutput;

/// A queued response's memory overhead on top of its events.
const OUTPUT_OVERHEAD_BYTES: usize = 128;

/// The number of queued control responses (created, canceled, progress) at which the server should
/// stop reading requests. etcd buffers 16, but a client may well create a thousand watchers at
/// once.
const CONTROL_OUTPUTS_MAX: usize = 1024;

/// A drained queue is shrunk to this capacity.
const RETAINED_CAPACITY: usize = 64;

/// A large response counts as at most 1/8 of the limit. It takes no memory while it is queued, but
/// its view keeps disk space in use.
const LARGE_COST_DIVISOR: usize = 8;

/// A response, its size, and what it counts against the limit.
#[derive(Debug)]
struct QueuedOutput {
    output: WatchOutput,
    bytes: usize,
    cost: usize,
    /// Set if the output's events are all pending. It stays queued until the last has been taken.
    large: Option<Box<LargeResponse>>,
}

/// The source of a response whose events are read from the store while they are sent.
#[derive(Debug)]
struct LargeResponse {
    cursor: Cursor,
    /// Whether each chunk is a fragment, instead of a part of one message.
    is_fragmented: bool,
    /// The next chunk, once it has been read.
    chunk: Option<Bytes>,
    /// Whether the next chunk has been requested.
    is_requested: bool,
}

/// How a response with events counts against the queue's limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Charge {
    /// Raises the limit for this response.
    pub extra_bytes: usize,
    /// Each byte of its events counts this many times.
    pub weight: usize,
}

/// The responses of one stream that its connection has not taken yet.
///
/// Events that would exceed the limit are rejected, and their watcher catches up from the history
/// later. A queue that is at most half full accepts anything, so that a revision of any size gets
/// through. Memory is therefore bounded by `max(limit + the output of one catch-up scan, limit / 2
/// + the largest revision)`.
#[derive(Debug)]
pub(crate) struct StreamQueue {
    state: Mutex<QueueState>,
    /// The size of all responses not yet returned.
    bytes: AtomicUsize,
    /// What they count against the limit.
    cost: AtomicUsize,
    control_count: AtomicUsize,
    /// A watcher is waiting for the queue to drain.
    paused: AtomicBool,
    /// See [`Self::take_chunk_request`].
    needs_chunk: AtomicBool,
    limit: usize,
}

#[derive(Debug, Default)]
struct QueueState {
    outputs: VecDeque<QueuedOutput>,
    /// A response that the consumer has taken, but may not send yet.
    deferred: Option<WatchOutput>,
    /// The rest of the events that the consumer is sending.
    sending: Bytes,
    /// When [`StreamQueue::observe`] first found unsent responses. Reset whenever the consumer
    /// takes something.
    waiting_since: Option<Duration>,
    waker: Option<Waker>,
    closed: bool,
}

impl QueueState {
    /// The response that is sent next, if it is a large one.
    fn current_large(&mut self) -> Option<&mut LargeResponse> {
        self.outputs.front_mut()?.large.as_deref_mut()
    }

    fn register(&mut self, context: &Context<'_>) {
        match &mut self.waker {
            Some(waker) => waker.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
    }
}

impl StreamQueue {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            state: Mutex::default(),
            bytes: AtomicUsize::new(0),
            cost: AtomicUsize::new(0),
            control_count: AtomicUsize::new(0),
            paused: AtomicBool::new(false),
            needs_chunk: AtomicBool::new(false),
            limit,
        }
    }

    /// Queues a control response regardless of the limit. Backpressure on requests bounds how many
    /// are queued.
    pub(crate) fn push_control(&self, output: WatchOutput, wakers: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        // Coalesce unread progress notifications, so that a client that never reads cannot exhaust
        // memory.
        if output.is_progress()
            && let Some(last) = state.outputs.back_mut()
            && last.output.is_progress()
            && last.output.watch_id == output.watch_id
        {
            last.output.header_revision = output.header_revision;
            return;
        }
        self.control_count.fetch_add(1, Ordering::Relaxed);
        self.append(&mut state, output, 1, wakers);
    }

    /// Queues a response with events, fragmented to `fragment_limit` if given. Returns false if the
    /// queue is full.
    pub(crate) fn push_events(
        &self,
        output: WatchOutput,
        fragment_limit: Option<usize>,
        Charge {
            extra_bytes,
            weight,
        }: Charge,
        wakers: &mut Vec<Waker>,
    ) -> bool {
        let mut state = self.state.lock();
        let cost = self.cost.load(Ordering::SeqCst);
        if cost > self.low_watermark()
            && cost + OUTPUT_OVERHEAD_BYTES + weight * output.events.len()
                > self.limit + extra_bytes
        {
            return false;
        }
        match fragment_limit.filter(|limit| output.events.len() >= *limit / 2) {
            Some(limit) => {
                for fragment in output.into_fragments(limit) {
                    self.append(&mut state, fragment, weight, wakers);
                }
            }
            None => self.append(&mut state, output, weight, wakers),
        }
        true
    }

    /// Queues a response whose events are all pending, regardless of the limit.
    pub(crate) fn push_large(
        &self,
        output: WatchOutput,
        cursor: Cursor,
        is_fragmented: bool,
        wakers: &mut Vec<Waker>,
    ) {
        let bytes = OUTPUT_OVERHEAD_BYTES;
        let cost = bytes + output.pending_bytes.min(self.limit / LARGE_COST_DIVISOR);
        let large = Some(Box::new(LargeResponse {
            cursor,
            is_fragmented,
            chunk: None,
            is_requested: false,
        }));
        let queued = QueuedOutput {
            output,
            bytes,
            cost,
            large,
        };
        self.enqueue(&mut self.state.lock(), queued, wakers);
    }

    fn append(
        &self,
        state: &mut QueueState,
        output: WatchOutput,
        weight: usize,
        wakers: &mut Vec<Waker>,
    ) {
        // Watchers with the same range and options share one buffer of events, so charge for it
        // once.
        let is_shared = state.outputs.back().is_some_and(|last| {
            last.output.events.as_ptr() == output.events.as_ptr()
                && last.output.events.len() == output.events.len()
        });
        let event_bytes = if is_shared { 0 } else { output.events.len() };
        let cost = OUTPUT_OVERHEAD_BYTES + weight * event_bytes;
        let bytes = OUTPUT_OVERHEAD_BYTES + event_bytes;

        let queued = QueuedOutput {
            output,
            bytes,
            cost,
            large: None,
        };
        self.enqueue(state, queued, wakers);
    }

    fn enqueue(&self, state: &mut QueueState, queued: QueuedOutput, wakers: &mut Vec<Waker>) {
        self.bytes.fetch_add(queued.bytes, Ordering::Relaxed);
        self.cost.fetch_add(queued.cost, Ordering::SeqCst);
        state.outputs.push_back(queued);
        wakers.extend(state.waker.take());
    }

    /// Requests a one-shot drain notification from [`Self::take_next`]. Returns true if the queue
    /// already has room.
    pub(crate) fn pause(&self) -> bool {
        self.paused.store(true, Ordering::SeqCst);
        // The consumer decrements `cost` and then reads `paused`. We do the reverse, so no wakeup
        // is lost.
        self.has_room() && self.paused.swap(false, Ordering::SeqCst)
    }

    /// Whether the queue would accept a response of any size.
    pub(crate) fn has_room(&self) -> bool {
        self.cost.load(Ordering::SeqCst) <= self.low_watermark()
    }

    /// The number of events that the connection has not taken.
    pub(crate) fn event_count(&self) -> usize {
        let state = self.state.lock();
        state
            .outputs
            .iter()
            .map(|queued| queued.output.event_count())
            .sum()
    }

    fn low_watermark(&self) -> usize {
        self.limit / 2
    }

    /// Polls for the next response. The boolean is true if a paused queue has drained.
    pub(crate) fn take_next(&self, context: &mut Context<'_>) -> Poll<Option<(WatchOutput, bool)>> {
        let mut state = self.state.lock();
        if let Some(output) = state.deferred.take() {
            return Poll::Ready(Some((output, false)));
        }

        state.waiting_since = None;
        if let Some(QueuedOutput {
            output,
            large: Some(large),
            ..
        }) = state.outputs.front_mut()
        {
            let chunk = large.chunk.take();
            let rest = output.pending_bytes - chunk.as_ref().map_or(0, Bytes::len);
            // Request the next chunk at once, so that it is read while this one is sent.
            if rest > 0 && !std::mem::replace(&mut large.is_requested, true) {
                self.needs_chunk.store(true, Ordering::Relaxed);
            }
            let Some(events) = chunk else {
                state.register(context);
                return Poll::Pending;
            };

            output.pending_bytes = rest;
            if rest > 0 {
                let part = WatchOutput {
                    events,
                    fragment: large.is_fragmented,
                    pending_bytes: if large.is_fragmented { 0 } else { rest },
                    ..output.clone()
                };
                return Poll::Ready(Some((part, false)));
            }
            output.events = events;
        }

        let Some(next) = state.outputs.pop_front() else {
            if state.closed {
                return Poll::Ready(None);
            }
            state.outputs.shrink_to(RETAINED_CAPACITY);
            state.register(context);
            return Poll::Pending;
        };

        if !next.output.has_events() {
            self.control_count.fetch_sub(1, Ordering::Relaxed);
        }
        self.bytes.fetch_sub(next.bytes, Ordering::Relaxed);
        let cost = self.cost.fetch_sub(next.cost, Ordering::SeqCst) - next.cost;
        let drained = self.paused.load(Ordering::SeqCst)
            && cost <= self.low_watermark()
            && self.paused.swap(false, Ordering::SeqCst);
        Poll::Ready(Some((next.output, drained)))
    }

    /// Whether [`Self::take_next`] needs a chunk of a large response. True once for each chunk. The
    /// consumer must then have the chunk read from [`Self::cursor`], and [supplied](Self::supply).
    pub(crate) fn take_chunk_request(&self) -> bool {
        self.needs_chunk.load(Ordering::Relaxed) && self.needs_chunk.swap(false, Ordering::Relaxed)
    }

    /// Where the requested chunk begins. `None` if the response has been dropped.
    pub(crate) fn cursor(&self) -> Option<Cursor> {
        Some(self.state.lock().current_large()?.cursor.clone())
    }

    /// Stores the advanced cursor, and the requested chunk if it was found. Returns whom to wake.
    pub(crate) fn supply(&self, cursor: Cursor, chunk: Option<Bytes>) -> Option<Waker> {
        let mut state = self.state.lock();
        let large = state.current_large()?;
        large.cursor = cursor;
        large.chunk = Some(chunk?);
        large.is_requested = false;
        state.waker.take()
    }

    /// The oldest revision that a queued response keeps pinned.
    pub(crate) fn oldest_pin(&self) -> Option<i64> {
        let state = self.state.lock();
        let large = state.outputs.iter().filter_map(|it| it.large.as_ref());
        large.map(|it| it.cursor.pinned.revision()).min()
    }

    /// Drops the first large response and everything after it. The stream must end too.
    pub(crate) fn drop_large_responses(&self, wakers: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        if let Some(first) = state.outputs.iter().position(|it| it.large.is_some()) {
            state.outputs.truncate(first);
            state.closed = true;
            wakers.extend(state.waker.take());
        }
    }

    /// See [`crate::Stream::defer`].
    pub(crate) fn defer(&self, output: WatchOutput) {
        self.state.lock().deferred = Some(output);
    }

    /// See [`crate::Stream::start_sending`].
    pub(crate) fn start_sending(&self, events: Bytes) {
        self.state.lock().sending = events;
    }

    /// Takes up to `bytes_max` of the events that are being sent. Empty if there are none.
    pub(crate) fn take_piece(&self, bytes_max: usize) -> Bytes {
        let mut state = self.state.lock();
        state.waiting_since = None;
        if state.sending.len() <= bytes_max {
            std::mem::take(&mut state.sending)
        } else {
            state.sending.split_to(bytes_max)
        }
    }

    /// Returns the size of the unsent responses, and since when the consumer has taken none of
    /// them. That time is counted from the first call that finds them.
    pub(crate) fn observe(&self, now: Duration) -> (usize, Duration) {
        let mut state = self.state.lock();
        let deferred = state.deferred.as_ref().map_or(0, |it| it.events.len());
        let is_sending = !state.sending.is_empty();
        let (chunk, is_starved) = state.current_large().map_or((0, false), |large| {
            (
                large.chunk.as_ref().map_or(0, Bytes::len),
                large.is_requested && !is_sending,
            )
        });
        let bytes = self.bytes() + deferred + chunk + state.sending.len();
        // A consumer that is waiting for the store is not stalled.
        if bytes == 0 || is_starved {
            return (0, now);
        }
        (bytes, *state.waiting_since.get_or_insert(now))
    }

    /// Whether the stream is waiting for its turn to catch up, and not for its client.
    pub(crate) fn is_deferred(&self) -> bool {
        self.state.lock().deferred.is_some()
    }

    /// Drops all unsent responses and ends the stream, unless the consumer has taken something
    /// since [`Self::observe`]. The client has then received a prefix of its responses, and can
    /// resume.
    pub(crate) fn evict(&self, wakers: &mut Vec<Waker>) -> bool {
        let mut state = self.state.lock();
        if state.waiting_since.is_none() {
            return false;
        }

        wakers.extend(state.waker.take());
        *state = QueueState {
            closed: true,
            ..QueueState::default()
        };
        self.bytes.store(0, Ordering::Relaxed);
        true
    }

    /// Ends the stream after the queued responses.
    pub(crate) fn close(&self, wakers: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        state.closed = true;
        wakers.extend(state.waker.take());
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether there is room for another control response.
    pub(crate) fn accepts_requests(&self) -> bool {
        self.control_count.load(Ordering::Relaxed) < CONTROL_OUTPUTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Charge = Charge {
        extra_bytes: 0,
        weight: 1,
    };

    fn events(length: usize) -> WatchOutput {
        WatchOutput {
            events: vec![0; length].into(),
            ..WatchOutput::default()
        }
    }

    fn push(queue: &StreamQueue, length: usize) -> bool {
        queue.push_events(events(length), None, PLAIN, &mut Vec::new())
    }

    fn take(queue: &StreamQueue) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        match queue.take_next(&mut context) {
            Poll::Ready(Some((_, drained))) => drained,
            other => panic!("expected a response, got {other:?}"),
        }
    }

    #[test]
    fn a_full_queue_rejects_events_and_reports_draining_once() {
        let queue = StreamQueue::new(10_000);
        assert!(push(&queue, 4_000));
        assert!(push(&queue, 5_000));
        assert!(!push(&queue, 5_000));
        assert!(!queue.pause());
        assert!(!queue.pause());
        assert!(!take(&queue), "still above the low watermark");
        assert!(take(&queue));
        assert_eq!(queue.bytes(), 0);
        assert!(queue.pause(), "there is room");
    }

    #[test]
    fn an_oversized_revision_is_accepted_below_the_low_watermark() {
        let queue = StreamQueue::new(1_000);
        assert!(push(&queue, 300));
        assert!(push(&queue, 50_000));
        assert!(!push(&queue, 1));
    }

    #[test]
    fn events_that_are_shared_on_a_stream_are_charged_once() {
        let queue = StreamQueue::new(1 << 20);
        let output = events(1_000);
        for _ in 0..10 {
            assert!(queue.push_events(output.clone(), None, PLAIN, &mut Vec::new()));
        }
        assert_eq!(queue.bytes(), 1_000 + 10 * OUTPUT_OVERHEAD_BYTES);
        for _ in 0..10 {
            take(&queue);
        }
        assert_eq!(queue.bytes(), 0);
    }

    #[test]
    fn unread_progress_is_coalesced() {
        let queue = StreamQueue::new(1 << 20);
        for revision in 0..1_000 {
            queue.push_control(WatchOutput::progress(-1, revision), &mut Vec::new());
        }
        assert_eq!(queue.bytes(), OUTPUT_OVERHEAD_BYTES);
        let mut context = Context::from_waker(Waker::noop());
        let Poll::Ready(Some((output, _))) = queue.take_next(&mut context) else {
            panic!("expected a response");
        };
        assert_eq!(output, WatchOutput::progress(-1, 999));
    }

    #[test]
    fn a_closed_queue_drains_before_it_ends() {
        let queue = StreamQueue::new(1 << 20);
        push(&queue, 1);
        queue.close(&mut Vec::new());
        take(&queue);
        let mut context = Context::from_waker(Waker::noop());
        assert!(matches!(queue.take_next(&mut context), Poll::Ready(None)));
    }
}
