//! Measures how long this member takes to save its vote, which is what makes elections slow on a
//! slow disk.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// This member's latest write of its vote.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoteWrite {
    /// How long it took, or has taken so far.
    pub(crate) duration: Duration,
    /// The time since it ended. Zero while it is in progress.
    pub(crate) age: Duration,
}

#[derive(Default)]
pub(crate) struct VoteWrites {
    /// When the latest write started, and when it ended.
    latest: Mutex<Option<(Instant, Option<Instant>)>>,
}

impl VoteWrites {
    /// Awaits `write`, and records its duration.
    pub(crate) async fn measure<T>(&self, write: impl Future<Output = T>) -> T {
        let started_at = Instant::now();
        *self.latest.lock() = Some((started_at, None));
        let result = write.await;
        *self.latest.lock() = Some((started_at, Some(Instant::now())));
        result
    }

    pub(crate) fn latest(&self) -> Option<VoteWrite> {
        let (started_at, ended_at) = (*self.latest.lock())?;
        let now = Instant::now();
        let ended_at = ended_at.unwrap_or(now);
        Some(VoteWrite {
            duration: ended_at - started_at,
            age: now - ended_at,
        })
    }
}
