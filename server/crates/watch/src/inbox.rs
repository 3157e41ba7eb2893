//! The handoff from the apply thread to the hub, which dispatches events to the watchers.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::event::{RevisionEvents, memory_bytes};

/// The batching delay ends early once this many bytes are pending, so that the batch still fits
/// into the stream queues.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// A bounded queue of changes for the hub. On overflow it drops changes rather than block the apply
/// thread.
#[derive(Debug)]
pub(crate) struct Inbox {
    state: Mutex<InboxState>,
    wake: Condvar,
    bytes_max: usize,
}

#[derive(Debug)]
struct InboxState {
    /// The latest revision that the apply thread has published.
    published: i64,
    pending: VecDeque<(RevisionEvents, usize)>,
    bytes: usize,
    /// The number of watchers. While it is 0, all changes are dropped.
    watchers: usize,
    batched_watchers: usize,
    /// The first revision dropped on overflow. Later ones are dropped until the hub notices, so
    /// `pending` has no gaps.
    first_dropped_revision: Option<i64>,
    closed: bool,
    hub_is_waiting: bool,
}

#[derive(Debug, Default)]
pub(crate) struct TakenChanges {
    pub(crate) revisions: Vec<RevisionEvents>,
    /// All changes up to this revision have been taken.
    pub(crate) covered_revision: i64,
    /// Set if changes after `covered_revision` were dropped. The hub skips to `resume_at`, and
    /// watchers must catch up.
    pub(crate) resume_at: Option<i64>,
}

impl Inbox {
    pub(crate) fn new(published: i64, bytes_max: usize) -> Self {
        Self {
            state: Mutex::new(InboxState {
                published,
                pending: VecDeque::new(),
                bytes: 0,
                watchers: 0,
                batched_watchers: 0,
                first_dropped_revision: None,
                closed: false,
                hub_is_waiting: false,
            }),
            wake: Condvar::new(),
            bytes_max,
        }
    }

    pub(crate) fn publish(&self, changes: Vec<RevisionEvents>, revision: i64) {
        let mut state = self.state.lock();
        assert!(
            revision >= state.published,
            "revision {revision} published after {}: publish must be called in order",
            state.published
        );
        state.published = revision;
        if state.watchers == 0 || state.first_dropped_revision.is_some() {
            // Release the lock before freeing the events, which is the expensive part.
            drop(state);
            return;
        }
        for events in changes {
            let bytes = memory_bytes(&events);
            if state.bytes + bytes > self.bytes_max && !state.pending.is_empty() {
                state.first_dropped_revision = Some(events.revision);
                break;
            }
            state.bytes += bytes;
            state.pending.push_back((events, bytes));
        }
        if std::mem::take(&mut state.hub_is_waiting) || state.bytes >= BATCH_BYTES_MAX {
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Takes revisions up to the limits, and at least one if any are pending.
    pub(crate) fn take(
        &self,
        dispatched_revision: i64,
        bytes_max: usize,
        revisions_max: usize,
    ) -> TakenChanges {
        let mut state = self.state.lock();
        let mut taken = TakenChanges {
            covered_revision: dispatched_revision,
            ..TakenChanges::default()
        };

        let mut total = 0;
        while let Some((_, bytes)) = state.pending.front() {
            total += bytes;
            let full = total > bytes_max || taken.revisions.len() == revisions_max;
            if full && !taken.revisions.is_empty() {
                return taken;
            }
            if let Some((events, bytes)) = state.pending.pop_front() {
                state.bytes -= bytes;
                taken.covered_revision = events.revision;
                taken.revisions.push(events);
            }
        }

        match state.first_dropped_revision.take() {
            None => taken.covered_revision = state.published,
            Some(first_dropped) => {
                taken.covered_revision = first_dropped - 1;
                taken.resume_at = Some(state.published);
            }
        }
        taken
    }

    pub(crate) fn published(&self) -> i64 {
        self.state.lock().published
    }

    /// Registers a watcher. Returns the published revision and whether this is the first watcher.
    /// Changes are dropped while there are no watchers, so for the first watcher the hub must
    /// skip to the published revision.
    pub(crate) fn add_watcher(&self, is_batched: bool) -> (i64, bool) {
        let mut state = self.state.lock();
        if state.all_are_batched() && !is_batched {
            self.wake.notify_one();
        }
        state.watchers += 1;
        state.batched_watchers += usize::from(is_batched);
        let is_first = state.watchers == 1;
        if is_first {
            state.clear();
        }
        (state.published, is_first)
    }

    pub(crate) fn remove_watcher(&self, is_batched: bool) {
        let mut state = self.state.lock();
        state.watchers -= 1;
        state.batched_watchers -= usize::from(is_batched);
        if state.watchers == 0 && is_batched {
            // End the batching delay, since the next watcher may be unbatched.
            self.wake.notify_one();
        }
    }

    /// Drops the pending changes and restarts at `published`.
    pub(crate) fn restart(&self, published: i64) {
        let mut state = self.state.lock();
        state.clear();
        state.published = published;
    }

    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.wake.notify_all();
    }

    /// Blocks until there are changes. Returns false once closed. If all watchers accept batching,
    /// changes first accumulate for `batch_delay` without waking this thread.
    pub(crate) fn wait(&self, batch_delay: Duration) -> bool {
        let mut state = self.state.lock();
        if state.all_are_batched() && state.is_idle() {
            self.wake.wait_for(&mut state, batch_delay);
        }
        while state.is_idle() {
            state.hub_is_waiting = true;
            self.wake.wait(&mut state);
        }
        state.hub_is_waiting = false;
        !state.closed
    }

    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }
}

impl InboxState {
    fn all_are_batched(&self) -> bool {
        self.watchers > 0 && self.batched_watchers == self.watchers
    }

    fn is_idle(&self) -> bool {
        !self.closed && self.pending.is_empty() && self.first_dropped_revision.is_none()
    }

    fn clear(&mut self) {
        self.pending.clear();
        self.bytes = 0;
        self.first_dropped_revision = None;
    }
}
