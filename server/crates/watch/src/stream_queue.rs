//! The bounded response queue of one stream.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::output::WatchOutput;

/// A queued response's memory overhead on top of its events.
const OUTPUT_OVERHEAD_BYTES: usize = 128;

/// The number of queued control responses (created, canceled, progress) at which the server should
/// stop reading requests. etcd buffers 16, but a client may well create a thousand watchers at
/// once.
const CONTROL_OUTPUTS_MAX: usize = 1024;

/// A drained queue is shrunk to this capacity.
const RETAINED_CAPACITY: usize = 64;

/// A response, its size, and what it counts against the limit.
#[derive(Debug)]
struct QueuedOutput {
    output: WatchOutput,
    bytes: usize,
    cost: usize,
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

impl StreamQueue {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            state: Mutex::default(),
            bytes: AtomicUsize::new(0),
            cost: AtomicUsize::new(0),
            control_count: AtomicUsize::new(0),
            paused: AtomicBool::new(false),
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

        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.cost.fetch_add(cost, Ordering::SeqCst);
        state.outputs.push_back(QueuedOutput {
            output,
            bytes,
            cost,
        });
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
        let Some(next) = state.outputs.pop_front() else {
            if state.closed {
                return Poll::Ready(None);
            }
            state.outputs.shrink_to(RETAINED_CAPACITY);
            match &mut state.waker {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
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
        let bytes = self.bytes() + deferred + state.sending.len();
        if bytes == 0 {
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
