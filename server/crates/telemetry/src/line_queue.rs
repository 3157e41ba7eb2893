//! Writes lines on a separate thread, so that a stalled output never stalls the process.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use parking_lot::{Condvar, Mutex};

/// Further lines are dropped while this many bytes are queued. Bulk lines have a separate limit.
const QUEUED_BYTES_MAX: usize = 1 << 20;
const BULK_BYTES_MAX: usize = 8 << 20;
/// How long a caller waits for its line, so that a crash right afterwards does not lose it.
const WRITE_TIMEOUT: Duration = Duration::from_millis(20);
/// After a write has timed out, callers do not wait for this long.
const BACKOFF: Duration = Duration::from_secs(1);

/// What a [`LineQueue`] passes to its output.
#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    /// A line, with its line break.
    Line(String),
    /// This many lines were dropped here.
    Dropped(u64),
}

/// A bounded queue in front of one output. Its thread runs until the process exits.
#[derive(Clone)]
pub struct LineQueue(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    /// The queued items. The boolean is true for a bulk line: see [`LineQueue::push_bulk`].
    items: VecDeque<(Item, bool)>,
    bytes: usize,
    bulk_bytes: usize,
    queued_count: u64,
    written_count: u64,
    timed_out_at: Option<Instant>,
}

impl State {
    fn bytes_mut(&mut self, is_bulk: bool) -> &mut usize {
        if is_bulk {
            &mut self.bulk_bytes
        } else {
            &mut self.bytes
        }
    }

    /// Queues a line, or counts it as dropped and returns false.
    fn push(&mut self, line: String, is_bulk: bool) -> bool {
        let bytes_max = if is_bulk {
            BULK_BYTES_MAX
        } else {
            QUEUED_BYTES_MAX
        };
        let fits = *self.bytes_mut(is_bulk) < bytes_max;
        if !fits && let Some((Item::Dropped(count), _)) = self.items.back_mut() {
            *count += 1;
            return false;
        }

        let item = if fits {
            *self.bytes_mut(is_bulk) += line.len();
            Item::Line(line)
        } else {
            Item::Dropped(1)
        };
        self.items.push_back((item, is_bulk));
        self.queued_count += 1;
        fits
    }
}

impl LineQueue {
    /// Starts a thread that calls `write` with each item, and with whether that item is a bulk
    /// line. `write` may block.
    ///
    /// # Errors
    /// An I/O error if the thread cannot be spawned.
    pub fn start(mut write: impl FnMut(Item, bool) + Send + 'static) -> io::Result<Self> {
        let queue = Self(Arc::default());
        let shared = Arc::clone(&queue.0);
        thread::Builder::new()
            .name("log-output".into())
            .spawn(move || {
                loop {
                    let (item, is_bulk) = shared.next_item();
                    write(item, is_bulk);
                    shared.state.lock().written_count += 1;
                    shared.written.notify_all();
                }
            })?;
        Ok(queue)
    }

    /// Queues a line, and waits up to 20 ms for the write unless the output is known to be slow.
    /// Returns false if the queue is full, and the line was dropped.
    pub fn push(&self, line: String) -> bool {
        let mut state = self.0.state.lock();
        let fits = state.push(line, false);
        self.0.queued.notify_one();

        let now = Instant::now();
        let is_slow = state
            .timed_out_at
            .is_some_and(|at| now - at < BACKOFF || state.written_count + 1 < state.queued_count);
        drop(state);
        if fits && !is_slow {
            let is_written = self.flush(now + WRITE_TIMEOUT);
            self.0.state.lock().timed_out_at = (!is_written).then_some(now);
        }
        fits
    }

    /// Like [`LineQueue::push`], but never waits.
    pub fn push_without_waiting(&self, line: String) -> bool {
        let fits = self.0.state.lock().push(line, false);
        self.0.queued.notify_one();
        fits
    }

    /// Like [`LineQueue::push`], for *bulk* lines: those that every request can produce, such as
    /// audit lines. This never waits, and bulk lines have their own size limit, so that they cannot
    /// crowd out other lines.
    pub fn push_bulk(&self, line: String) -> bool {
        let fits = self.0.state.lock().push(line, true);
        self.0.queued.notify_one();
        fits
    }

    /// Waits until everything queued so far is written. Returns false if the deadline came first.
    pub fn flush(&self, deadline: Instant) -> bool {
        let mut state = self.0.state.lock();
        let count = state.queued_count;
        self.0
            .written
            .wait_while_until(&mut state, |state| state.written_count < count, deadline);
        state.written_count >= count
    }
}

impl Shared {
    fn next_item(&self) -> (Item, bool) {
        let mut state = self.state.lock();
        self.queued
            .wait_while(&mut state, |state| state.items.is_empty());
        let (item, is_bulk) = state.items.pop_front().expect("the queue is not empty");
        if let Item::Line(line) = &item {
            *state.bytes_mut(is_bulk) -= line.len();
        }
        (item, is_bulk)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_stalled_output_drops_lines_and_reports_how_many() {
        // Each write blocks until the test receives it.
        let (sender, output) = mpsc::sync_channel(0);
        let queue = LineQueue::start(move |item, _| sender.send(item).unwrap()).unwrap();
        let line = |number: u64| format!("{number:01000}\n");
        let accepted: Vec<_> = (0..2000)
            .filter(|number| queue.push(line(*number)))
            .collect();
        assert!((1000..1100).contains(&accepted.len()), "{}", accepted.len());
        assert!(!queue.flush(Instant::now()));

        // The lines are in order, and each gap is reported where it is.
        let mut next = 0;
        while next < 2000 {
            match output.recv_timeout(Duration::from_secs(60)).unwrap() {
                Item::Line(text) => {
                    assert!(text == line(next) && accepted.contains(&next));
                    next += 1;
                }
                Item::Dropped(count) => next += count,
            }
        }
        assert_eq!(next, 2000);
        assert!(queue.flush(Instant::now() + Duration::from_secs(60)));
    }
}
