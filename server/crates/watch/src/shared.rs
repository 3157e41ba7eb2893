//! State that the hub, its threads and its streams share.

use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::chunk::UnsentChunks;
use crate::core::{Core, StreamId};
use crate::inbox::Inbox;
use crate::large::LargeWork;

pub(crate) struct Shared {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) unsent_chunks: UnsentChunks,
    pub(crate) core: Mutex<Core>,
    pub(crate) large: LargeWork,
    pub(crate) catch_up: Mutex<CatchUpSignal>,
    pub(crate) catch_up_wake: Condvar,
}

#[derive(Default)]
pub(crate) struct CatchUpSignal {
    pub(crate) has_work: bool,
    pub(crate) drained_streams: Vec<StreamId>,
    pub(crate) closed: bool,
}

impl Shared {
    /// Runs `action` under the `Core` lock, and then wakes the threads that have new work.
    pub(crate) fn with_core<R>(&self, action: impl FnOnce(&mut MutexGuard<'_, Core>) -> R) -> R {
        self.with_core_and_unlock(action, drop)
    }

    /// Like [`Self::with_core`], for a thread that takes the lock again and again while it has a
    /// backlog. It hands the lock to a waiting thread. After an ordinary unlock, it would usually
    /// have the lock back before that thread has woken up.
    pub(crate) fn with_core_fairly<R>(
        &self,
        action: impl FnOnce(&mut MutexGuard<'_, Core>) -> R,
    ) -> R {
        self.with_core_and_unlock(action, MutexGuard::unlock_fair)
    }

    fn with_core_and_unlock<'a, R>(
        &'a self,
        action: impl FnOnce(&mut MutexGuard<'a, Core>) -> R,
        unlock: impl FnOnce(MutexGuard<'a, Core>),
    ) -> R {
        let mut core = self.core.lock();
        let result = action(&mut core);
        let wakers = std::mem::take(&mut core.wakers);
        let needs_catch_up = !core.catch_up.is_empty();
        unlock(core);

        for waker in wakers {
            waker.wake();
        }
        if needs_catch_up {
            self.wake_catch_up();
        }
        result
    }

    pub(crate) fn wake_catch_up(&self) {
        self.catch_up.lock().has_work = true;
        self.catch_up_wake.notify_one();
    }

    /// Reports that a stream's send queue has drained, so that its paused watchers can resume.
    pub(crate) fn notify_drained(&self, stream: StreamId) {
        self.catch_up.lock().drained_streams.push(stream);
        self.catch_up_wake.notify_one();
    }
}
