//! Counts read index timeouts the way etcd does.
//!
//! etcd sends one read index request for all waiting reads. A timeout is counted once, no matter
//! how many reads are waiting or have been cancelled.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

/// A timer shared by all reads that are waiting for a leader.
#[derive(Default)]
pub(crate) struct ReadIndexTimer {
    running: AtomicBool,
    ended: Arc<Notify>,
    timeouts: AtomicU64,
}

impl ReadIndexTimer {
    /// Starts the timer, unless it is already running. Called when a read finds no leader.
    pub fn begin(self: &Arc<Self>, timeout: Duration) {
        if self.running.swap(true, Ordering::Relaxed) {
            return;
        }
        let ended = self.ended.clone().notified_owned();
        let this = self.clone();
        tokio::spawn(async move {
            if tokio::time::timeout(timeout, ended).await.is_err() {
                this.timeouts.fetch_add(1, Ordering::Relaxed);
            }
            this.running.store(false, Ordering::Relaxed);
        });
    }

    /// Stops the timer when a read gets its read index or the leader changes. Cheap if the timer is
    /// not running.
    pub fn end(&self) {
        if self.running.load(Ordering::Relaxed) {
            self.ended.notify_waiters();
        }
    }

    /// How many times the timer has expired.
    pub fn timeouts(&self) -> u64 {
        self.timeouts.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(7);

    /// Advances the clock, letting the timer task run before and after.
    async fn advance(time: Duration) {
        tokio::task::yield_now().await;
        tokio::time::advance(time).await;
        tokio::task::yield_now().await;
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_reads_count_as_one_timeout() {
        let timer = Arc::new(ReadIndexTimer::default());
        for _ in 0..3 {
            timer.begin(TIMEOUT);
            advance(TIMEOUT / 7).await;
        }
        assert_eq!(timer.timeouts(), 0);
        advance(TIMEOUT).await;
        assert_eq!(timer.timeouts(), 1);
        timer.begin(TIMEOUT);
        advance(TIMEOUT).await;
        assert_eq!(timer.timeouts(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn ending_the_timer_cancels_the_timeout() {
        let timer = Arc::new(ReadIndexTimer::default());
        timer.end();
        timer.begin(TIMEOUT);
        advance(TIMEOUT - Duration::from_secs(1)).await;
        timer.end();
        advance(TIMEOUT).await;
        assert_eq!(timer.timeouts(), 0);
        timer.begin(TIMEOUT);
        advance(TIMEOUT - Duration::from_secs(1)).await;
        assert_eq!(timer.timeouts(), 0);
        advance(Duration::from_secs(1)).await;
        assert_eq!(timer.timeouts(), 1);
    }
}
