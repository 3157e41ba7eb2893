//! Pings of a client, counted as grpc-go does for etcd's `--grpc-keepalive-min-time`.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Pings that may come too early before the connection is closed.
const EARLY_PINGS_MAX: u8 = 2;
/// Shortest interval between pings while no request is open.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(2 * 60 * 60);

/// Counts the pings that come too early.
pub(crate) struct PingCount {
    /// Shortest interval between pings while a request is open.
    interval_min: Duration,
    last_ping: Option<Instant>,
    early_pings: u8,
    /// Headers or data were sent since the last ping.
    has_answered: bool,
    /// Each open request holds a reference.
    open_requests: Arc<()>,
}

impl PingCount {
    pub(crate) fn new(interval_min: Duration) -> Self {
        Self {
            interval_min,
            last_ping: None,
            early_pings: 0,
            has_answered: false,
            open_requests: Arc::default(),
        }
    }

    /// A reference to upgrade for each request, and to keep until its response is complete.
    pub(crate) fn open_requests(&self) -> Weak<()> {
        Arc::downgrade(&self.open_requests)
    }

    /// Headers or data were sent. The next ping is never too early: it may measure the speed of the
    /// response.
    pub(super) fn add_answer(&mut self) {
        self.has_answered = true;
    }

    /// A ping has arrived.
    pub(super) fn add_ping(&mut self, now: Instant) {
        if self.is_exceeded() {
            return;
        }
        let last_ping = self.last_ping.replace(now);
        if std::mem::take(&mut self.has_answered) {
            self.early_pings = 0;
            return;
        }
        let is_idle = Arc::strong_count(&self.open_requests) == 1;
        let interval_min = if is_idle { IDLE_INTERVAL_MIN } else { self.interval_min };
        if last_ping.is_some_and(|last| now.duration_since(last) < interval_min) {
            self.early_pings += 1;
        }
    }

    /// Whether the connection has to end.
    pub(super) fn is_exceeded(&self) -> bool {
        self.early_pings > EARLY_PINGS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(5);

    /// How many pings at this interval end the connection, out of ten.
    fn pings_until_the_end(count: &mut PingCount, interval: Duration) -> Option<u32> {
        let start = Instant::now();
        (1..=10).find(|number| {
            count.add_ping(start + interval * *number);
            count.is_exceeded()
        })
    }

    #[test]
    fn the_third_early_ping_is_one_too_many() {
        let mut idle = PingCount::new(INTERVAL);
        assert_eq!(pings_until_the_end(&mut idle, INTERVAL), Some(4));
        let mut idle = PingCount::new(INTERVAL);
        assert_eq!(pings_until_the_end(&mut idle, IDLE_INTERVAL_MIN), None);
    }

    #[test]
    fn an_open_request_allows_more_pings() {
        let mut count = PingCount::new(INTERVAL);
        let request = count.open_requests().upgrade();
        assert!(request.is_some());
        assert_eq!(pings_until_the_end(&mut count, INTERVAL), None);
        drop(request);
        assert_eq!(pings_until_the_end(&mut count, INTERVAL), Some(3));
    }

    /// The connection checks only at the end of a turn, which may hold thousands of pings.
    #[test]
    fn a_response_does_not_undo_an_exceeded_limit() {
        let mut count = PingCount::new(INTERVAL);
        assert!(pings_until_the_end(&mut count, Duration::ZERO).is_some());
        count.add_answer();
        count.add_ping(Instant::now());
        assert!(count.is_exceeded());
    }

    #[test]
    fn an_answer_forgives_all_pings() {
        let mut count = PingCount::new(INTERVAL);
        let now = Instant::now();
        for _ in 0..10 {
            count.add_ping(now);
            count.add_ping(now);
            count.add_answer();
        }
        assert!(!count.is_exceeded());
    }
}
