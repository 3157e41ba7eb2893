//! The hub: its threads, and the handle through which the server drives it.

use std::sync::Arc;
use std::time::Duration;

use metastore_store::EngineError;
use parking_lot::{Condvar, Mutex};

use crate::catch_up;
use crate::core::Core;
use crate::event::RevisionEvents;
use crate::history::History;
use crate::inbox::Inbox;
use crate::options::HubOptions;
use crate::shared::Shared;
use crate::stream::Stream;

/// Shortest interval of periodic progress, as in etcd.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Numbers for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HubStatistics {
    /// Open streams (`etcd_debugging_mvcc_watch_stream_total`).
    pub streams: usize,
    /// Watchers (`etcd_debugging_mvcc_watcher_total`).
    pub watchers: usize,
    /// Watchers that are catching up or wait for their client
    /// (`etcd_debugging_mvcc_slow_watcher_total`).
    pub slow_watchers: usize,
    /// Responses with events since the start.
    pub responses_sent: u64,
    /// Bytes that wait for clients.
    pub queued_bytes: usize,
    /// Events that wait for clients, without what connections have taken already
    /// (`etcd_debugging_mvcc_pending_events_total`).
    pub queued_events: usize,
    /// Bytes between the apply thread and the hub.
    pub inbox_bytes: usize,
    /// Bytes of recent events.
    pub recent_bytes: usize,
}

/// Handle of the hub; clones are the same hub.
#[derive(Clone)]
pub struct Hub {
    shared: Arc<Shared>,
    patient_pause: Duration,
}

impl Hub {
    /// A hub that starts at the history's revision. Nothing is delivered before threads run
    /// [`run`](Self::run) and [`run_catch_up`](Self::run_catch_up).
    pub fn new(history: impl History, mut options: HubOptions) -> Self {
        options.progress_interval = options.progress_interval.max(PROGRESS_INTERVAL_MIN);
        let history: Arc<dyn History> = Arc::new(history);
        let inbox = Arc::new(Inbox::new(history.revision(), options.inbox_bytes_max));
        Self {
            patient_pause: options.patient_pause,
            shared: Arc::new(Shared {
                core: Mutex::new(Core::new(history, options, Arc::clone(&inbox))),
                inbox,
                catch_up: Mutex::default(),
                catch_up_wake: Condvar::new(),
            }),
        }
    }

    /// The apply thread has committed these changes, and `revision` is the published revision now.
    /// To be called in order, by one thread, after readers can see the changes and before clients
    /// get their responses. Never waits for a client; drops everything when there is no watcher.
    pub fn publish(&self, committed: Vec<RevisionEvents>, revision: i64) {
        self.shared.inbox.publish(committed, revision);
    }

    /// Delivers changes as they come, until [`close`](Self::close). For one OS thread.
    ///
    /// # Errors
    /// When the engine failed; the member has to stop. The hub is closed then.
    pub fn run(&self) -> Result<(), EngineError> {
        while self.shared.inbox.wait(self.patient_pause) {
            self.dispatch_step().inspect_err(|_| self.close())?;
        }
        Ok(())
    }

    /// Reads the history for watchers that are behind, until [`close`](Self::close). For one OS
    /// thread, or more: each scan is by one.
    ///
    /// # Errors
    /// When the engine failed; the member has to stop. The hub is closed then.
    pub fn run_catch_up(&self) -> Result<(), EngineError> {
        loop {
            {
                let mut signal = self.shared.catch_up.lock();
                while !signal.work && signal.drained.is_empty() && !signal.closed {
                    self.shared.catch_up_wake.wait(&mut signal);
                }
                if signal.closed {
                    return Ok(());
                }
                signal.work = false;
            }
            while self.catch_up_step().inspect_err(|_| self.close())? {
                if self.shared.catch_up.lock().closed {
                    return Ok(());
                }
            }
        }
    }

    /// One step of [`run`](Self::run): false when there is nothing to deliver. For simulations.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn dispatch_step(&self) -> Result<bool, EngineError> {
        self.shared.with_core(Core::dispatch)
    }

    /// One step of [`run_catch_up`](Self::run_catch_up): false when no watcher is behind. For simulations.
    ///
    /// # Errors
    /// As [`run_catch_up`](Self::run_catch_up).
    pub fn catch_up_step(&self) -> Result<bool, EngineError> {
        let drained = std::mem::take(&mut self.shared.catch_up.lock().drained);
        if !drained.is_empty() {
            let mut core = self.shared.core.lock();
            for stream in drained {
                core.resume_stream(stream);
            }
        }
        let worked = catch_up::step(&self.shared.core);
        let wakers = std::mem::take(&mut self.shared.core.lock().wakers);
        for waker in wakers {
            waker.wake();
        }
        worked
    }

    /// Sends the periodic progress that is due. `now`: monotonic time since any fixed start. To be
    /// called several times within the progress interval.
    pub fn tick(&self, now: Duration) {
        self.shared.with_core(|core| core.tick(now));
    }

    /// Ends all streams and the threads.
    pub fn close(&self) {
        self.shared.inbox.close();
        self.shared.catch_up.lock().closed = true;
        self.shared.catch_up_wake.notify_all();
        self.shared.with_core(Core::close);
    }

    /// Goes on with another history, which a snapshot brought; its revision must not be lower.
    /// Changes between the old and the new revision are read there. To be called by the thread that
    /// publishes.
    pub fn replace_reader(&self, history: impl History) {
        let history: Arc<dyn History> = Arc::new(history);
        self.shared.with_core(|core| core.replace_history(history));
    }

    /// A new stream without watchers.
    pub fn open_stream(&self) -> Stream {
        self.open(false)
    }

    /// A new stream whose events may come late by [`HubOptions::patient_pause`].
    pub fn open_patient_stream(&self) -> Stream {
        self.open(true)
    }

    fn open(&self, is_patient: bool) -> Stream {
        let (id, queue) = self.shared.with_core(|core| core.open_stream(is_patient));
        Stream::new(Arc::clone(&self.shared), id, queue)
    }

    /// Current numbers. Visits every stream and what is queued for it.
    pub fn statistics(&self) -> HubStatistics {
        let core = self.shared.core.lock();
        HubStatistics {
            streams: core.stream_count(),
            watchers: core.watchers.len(),
            slow_watchers: core.watchers.len() - core.synced_count(),
            responses_sent: core.events_sent,
            queued_bytes: core.queued_bytes(),
            queued_events: core.queued_events(),
            inbox_bytes: self.shared.inbox.bytes(),
            recent_bytes: core.ring.bytes(),
        }
    }
}
