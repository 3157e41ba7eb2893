//! State that the hub, its threads and its streams share.

use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::chunk::UnsentChunks;
use crate::core::{Core, StreamId};
use crate::inbox::Inbox;

pub(crate) struct Shared {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) unsent_chunks: UnsentChunks,
    pub(crate) core: Mutex<Core>,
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
        let mut core = self.core.lock();
        let result = action(&mut core);
        let wakers = std::mem::take(&mut core.wakers);
        let needs_catch_up = !core.catch_up.is_empty();
        drop(core);
        for waker in wakers {
            waker.wake();
        }
        if needs_catch_up {
            self.catch_up.lock().has_work = true;
            self.catch_up_wake.notify_one();
        }
        result
    }

    /// Reports that a stream's send queue has drained, so that its paused watchers can resume.
    pub(crate) fn notify_drained(&self, stream: StreamId) {
        self.catch_up.lock().drained_streams.push(stream);
        self.catch_up_wake.notify_one();
    }
}
