//! The public handle and the threads of the watch hub, which delivers committed changes to
//! watchers.

use std::sync::Arc;
use std::time::Duration;

use metastore_store::EngineError;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::access::MayRead;
use crate::catch_up;
use crate::core::Core;
use crate::event::{RevisionEvents, memory_bytes, omit_events};
use crate::history::History;
use crate::inbox::Inbox;
use crate::large::LargeWork;
use crate::options::HubOptions;
use crate::shared::Shared;
use crate::stream::Stream;

/// The minimum progress notification interval, like etcd's `minWatchProgressInterval`.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Statistics for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubStatistics {
    /// Open streams (`etcd_debugging_mvcc_watch_stream_total`).
    pub streams: usize,
    /// Watchers (`etcd_debugging_mvcc_watcher_total`).
    pub watchers: usize,
    /// Watchers that are catching up or waiting for their client
    /// (`etcd_debugging_mvcc_slow_watcher_total`).
    pub slow_watchers: usize,
    /// Responses with events sent since startup.
    pub responses_sent: u64,
    /// Bytes queued for clients.
    pub queued_bytes: usize,
    /// Queued events that no connection has taken yet
    /// (`etcd_debugging_mvcc_pending_events_total`).
    pub queued_events: usize,
    /// Bytes published by the apply thread but not yet dispatched.
    pub inbox_bytes: usize,
    /// Bytes in the ring buffer of recent events.
    pub recent_bytes: usize,
}

/// A cheaply cloneable handle to the watch hub.
///
/// ```no_run
/// # fn example(reader: metastore_store::Reader) {
/// let hub = metastore_watch::Hub::new(reader, Default::default());
/// let stream = hub.open_stream();
/// std::thread::spawn(move || hub.run());
/// # }
/// ```
#[derive(Clone)]
pub struct Hub {
    shared: Arc<Shared>,
    batch_delay: Duration,
    large_revision_bytes: usize,
}

impl Hub {
    /// Creates a hub that starts at the current revision of `history`. Nothing is delivered until
    /// threads call [`run`](Self::run) and [`run_catch_up`](Self::run_catch_up).
    pub fn new(history: impl History, mut options: HubOptions) -> Self {
        options.progress_interval = options.progress_interval.max(PROGRESS_INTERVAL_MIN);
        let history: Arc<dyn History> = Arc::new(history);
        let inbox = Arc::new(Inbox::new(history.revision(), options.inbox_bytes_max));
        let core = Core::new(history, options, Arc::clone(&inbox));
        Self {
            batch_delay: core.options.batch_delay,
            large_revision_bytes: core.options.large_revision_bytes(),
            shared: Arc::new(Shared {
                unsent_chunks: core.unsent_chunks.clone(),
                core: Mutex::new(core),
                inbox,
                large: LargeWork::default(),
                catch_up: Mutex::default(),
                catch_up_wake: Condvar::new(),
            }),
        }
    }

    /// Publishes committed changes up to `revision`. Call this in order from one thread, after
    /// readers can see the changes and before clients get their responses. Never waits for a
    /// client. Drops the events if there are no watchers.
    pub fn publish(&self, mut changes: Vec<RevisionEvents>, revision: i64) {
        for events in changes.iter_mut().filter(|it| it.pinned.is_some()) {
            if events.omitted.is_some() || memory_bytes(events) > self.large_revision_bytes {
                omit_events(events);
            }
        }
        self.shared.inbox.publish(changes, revision);
    }

    /// Cancels the watchers whose users may no longer read their ranges. Call this after
    /// permissions have changed, and before publishing later changes. Visits all watchers.
    pub fn cancel_unauthorized(&self, may_read: &MayRead<'_>) {
        self.shared
            .with_core(|core| core.cancel_unauthorized(may_read));
    }

    /// Delivers live changes until [`close`](Self::close). Blocks, so run it on one dedicated
    /// thread.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The hub is closed, and the member must stop.
    pub fn run(&self) -> Result<(), EngineError> {
        while self.shared.inbox.wait(self.batch_delay) {
            self.dispatch_step().inspect_err(|_| self.close())?;
        }
        Ok(())
    }

    /// Serves unsynced watchers until [`close`](Self::close). Blocks, so run it on one or more
    /// dedicated threads.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The streams of the affected watchers have ended, so
    /// call this again to serve the others.
    pub fn run_catch_up(&self) -> Result<(), EngineError> {
        loop {
            {
                let mut signal = self.shared.catch_up.lock();
                while !signal.has_work && signal.drained_streams.is_empty() && !signal.closed {
                    self.shared.catch_up_wake.wait(&mut signal);
                }
                if signal.closed {
                    return Ok(());
                }
                signal.has_work = false;
            }
            let resume = |_: &EngineError| self.shared.catch_up.lock().has_work = true;
            while self.catch_up_step().inspect_err(resume)? {
                if self.shared.catch_up.lock().closed {
                    return Ok(());
                }
            }
        }
    }

    /// One step of [`run`](Self::run), for simulations. Returns false if there was nothing to
    /// deliver. Calls must not overlap.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The member must stop.
    pub fn dispatch_step(&self) -> Result<bool, EngineError> {
        self.shared.with_core_fairly(Core::dispatch)
    }

    /// One step of [`run_catch_up`](Self::run_catch_up), for simulations. Returns false if no
    /// watcher is behind.
    ///
    /// # Errors
    /// [`EngineError`] if the engine fails. The streams of the affected watchers have ended.
    pub fn catch_up_step(&self) -> Result<bool, EngineError> {
        let drained_streams = std::mem::take(&mut self.shared.catch_up.lock().drained_streams);
        if !drained_streams.is_empty() {
            let mut core = self.shared.core.lock();
            for stream in drained_streams {
                core.resume_stream(stream);
            }
        }
        let Shared { core, large, .. } = &*self.shared;
        let step = || -> Result<bool, EngineError> {
            Ok(catch_up::step(core, large)? | large.survey_step(core)? | large.chunk_step(core)?)
        };
        let made_progress = step();

        let mut core = self.shared.core.lock();
        let wakers = std::mem::take(&mut core.wakers);
        // As in `Shared::with_core_fairly`: this thread is about to take the lock again.
        MutexGuard::unlock_fair(core);
        for waker in wakers {
            waker.wake();
        }
        made_progress
    }

    /// Sends the progress notifications that are due. `now` is monotonic time since any fixed
    /// point. Call this several times per progress interval.
    pub fn tick(&self, now: Duration) {
        self.shared.with_core(|core| core.tick(now));
    }

    /// Ends the streams whose clients have stopped reading, and drops their events: after a second
    /// if unread events have made memory short, and after 30 s if they keep a large revision
    /// pinned. Returns the number of those streams. `now` is monotonic time since any fixed point.
    /// Call this about twice a second.
    pub fn evict_stalled_streams(&self, now: Duration) -> usize {
        let is_filling = self.shared.unsent_chunks.is_filling();
        let evicted = self.shared.with_core(|core| {
            let for_memory = is_filling.then(|| core.evict_stalled_streams(now));
            for_memory.unwrap_or(0) + core.release_pins(now)
        });
        // These requests may have been waiting for memory.
        if self.shared.large.has_chunk_requests() {
            self.shared.wake_catch_up();
        }
        evicted
    }

    /// The oldest large revision that is pinned for a watcher. Once it has been compacted, the pin
    /// keeps disk space in use.
    pub fn oldest_pinned_revision(&self) -> Option<i64> {
        self.shared.with_core(|core| core.oldest_pin())
    }

    /// Releases the pinned revisions up to and including `up_to`, even if clients are reading them.
    /// Ends the streams of those clients, and returns their number.
    pub fn revoke_pins(&self, up_to: i64) -> usize {
        self.shared.with_core(|core| core.revoke_pins(up_to))
    }

    /// Closes all streams and stops the threads.
    pub fn close(&self) {
        self.shared.inbox.close();
        self.shared.catch_up.lock().closed = true;
        self.shared.catch_up_wake.notify_all();
        self.shared.with_core(|core| core.close());
    }

    /// Switches to the history of an installed snapshot, from which watchers then catch up. The
    /// revision must not decrease. Call this from the publishing thread.
    pub fn replace_reader(&self, history: impl History) {
        let history: Arc<dyn History> = Arc::new(history);
        self.shared.with_core(|core| core.replace_history(history));
    }

    /// Opens a stream.
    pub fn open_stream(&self) -> Stream {
        self.open(false)
    }

    /// Opens a stream whose events may be delayed by up to [`HubOptions::batch_delay`].
    pub fn open_batched_stream(&self) -> Stream {
        self.open(true)
    }

    fn open(&self, is_batched: bool) -> Stream {
        let (id, queue) = self.shared.with_core(|core| core.open_stream(is_batched));
        Stream::new(Arc::clone(&self.shared), id, queue)
    }

    /// The current statistics. Takes time linear in the number of queued events.
    pub fn statistics(&self) -> HubStatistics {
        let core = self.shared.core.lock();
        HubStatistics {
            streams: core.stream_count(),
            watchers: core.watchers.len(),
            slow_watchers: core.watchers.len() - core.synced_count(),
            responses_sent: core.responses_sent,
            queued_bytes: core.queued_bytes(),
            queued_events: core.queued_events(),
            inbox_bytes: self.shared.inbox.bytes(),
            recent_bytes: core.ring.bytes(),
        }
    }
}
