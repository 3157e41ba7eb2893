//! Keepalive enforcement for `--grpc-keepalive-min-time`, as in grpc-go.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The number of too-frequent pings tolerated before the connection is closed (grpc-go's
/// `maxPingStrikes`).
const PING_STRIKES_MAX: u8 = 2;
/// Shortest interval between pings while no request is open.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(2 * 60 * 60);

/// Counts a strike for each ping that arrives sooner than the minimum interval.
pub(crate) struct PingEnforcer {
    /// Shortest interval between pings while a request is open.
    interval_min: Duration,
    last_ping: Option<Instant>,
    strikes: u8,
    /// Headers or data were sent since the last ping.
    has_responded: bool,
    /// Each open request holds a reference.
    open_requests: Arc<()>,
}

impl PingEnforcer {
    pub(crate) fn new(interval_min: Duration) -> Self {
        Self {
            interval_min,
            last_ping: None,
            strikes: 0,
            has_responded: false,
            open_requests: Arc::default(),
        }
    }

    /// A reference that each request upgrades and holds until its response is complete.
    pub(crate) fn open_requests(&self) -> Weak<()> {
        Arc::downgrade(&self.open_requests)
    }

    /// Records that headers or data were sent. The next ping does not count as a strike, because
    /// gRPC clients ping after receiving data to estimate the bandwidth-delay product.
    pub(super) fn record_response(&mut self) {
        self.has_responded = true;
    }

    pub(super) fn record_ping(&mut self, now: Instant) {
        if self.has_too_many_strikes() {
            return;
        }
        let last_ping = self.last_ping.replace(now);
        if std::mem::take(&mut self.has_responded) {
            self.strikes = 0;
            return;
        }
        let is_idle = Arc::strong_count(&self.open_requests) == 1;
        let interval_min = if is_idle {
            IDLE_INTERVAL_MIN
        } else {
            self.interval_min
        };
        if last_ping.is_some_and(|last| now.duration_since(last) < interval_min) {
            self.strikes += 1;
        }
    }

    /// Whether the connection must be closed.
    pub(super) fn has_too_many_strikes(&self) -> bool {
        self.strikes > PING_STRIKES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(5);

    /// Sends up to ten pings at `interval`, and returns how many it took to exceed the limit.
    fn pings_until_closed(enforcer: &mut PingEnforcer, interval: Duration) -> Option<u32> {
        let start = Instant::now();
        (1..=10).find(|number| {
            enforcer.record_ping(start + interval * *number);
            enforcer.has_too_many_strikes()
        })
    }

    #[test]
    fn the_third_strike_exceeds_the_limit() {
        let mut idle = PingEnforcer::new(INTERVAL);
        assert_eq!(pings_until_closed(&mut idle, INTERVAL), Some(4));
        let mut idle = PingEnforcer::new(INTERVAL);
        assert_eq!(pings_until_closed(&mut idle, IDLE_INTERVAL_MIN), None);
    }

    #[test]
    fn an_open_request_lowers_the_minimum_ping_interval() {
        let mut enforcer = PingEnforcer::new(INTERVAL);
        let request = enforcer.open_requests().upgrade();
        assert!(request.is_some());
        assert_eq!(pings_until_closed(&mut enforcer, INTERVAL), None);
        drop(request);
        assert_eq!(pings_until_closed(&mut enforcer, INTERVAL), Some(3));
    }

    /// The connection checks the ping limit only at the end of a poll, which may have read
    /// thousands of pings.
    #[test]
    fn a_response_does_not_undo_an_exceeded_limit() {
        let mut enforcer = PingEnforcer::new(INTERVAL);
        assert!(pings_until_closed(&mut enforcer, Duration::ZERO).is_some());
        enforcer.record_response();
        enforcer.record_ping(Instant::now());
        assert!(enforcer.has_too_many_strikes());
    }

    #[test]
    fn a_response_resets_the_count() {
        let mut enforcer = PingEnforcer::new(INTERVAL);
        let now = Instant::now();
        for _ in 0..10 {
            enforcer.record_ping(now);
            enforcer.record_ping(now);
            enforcer.record_response();
        }
        assert!(!enforcer.has_too_many_strikes());
    }
}
