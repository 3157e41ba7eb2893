//! Seeded fault injection for the fake API server.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Fault rates per 1,000 requests. A reconcile pass makes a few dozen requests, so about half of
/// all passes hit a fault.
const RESTART_RATE: u32 = 2;
const REJECTION_RATE: u32 = 8;
const DISCONNECT_RATE: u32 = 4;
const LOST_RESPONSE_RATE: u32 = 6;
const HANG_RATE: u32 = 1;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// Responds with this status code without processing the request.
    Reject(u16),
    /// Drops the connection without processing the request.
    Disconnect,
    /// Processes the request, then responds with this status code, or drops the connection if the
    /// code is 0.
    FailAfterCommit(u16),
    /// Neither processes the request nor responds.
    Hang,
}

#[derive(Default)]
pub(super) struct FaultInjector {
    random: Option<StdRng>,
    /// The number of requests that will still fail before the simulated API server restart is
    /// over.
    downtime_requests: u32,
    /// `(method, path substring, status code)`: rejects all matching requests. An empty method
    /// matches any.
    pub(super) always_reject: Option<(&'static str, &'static str, u16)>,
    /// Ends of paths to which an admission policy denies all writes.
    pub(super) denied_paths: Vec<&'static str>,
}

impl FaultInjector {
    pub(super) fn seeded(seed: u64) -> Self {
        Self {
            random: Some(StdRng::seed_from_u64(seed)),
            ..Self::default()
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.random.is_some()
    }

    pub(super) fn next(&mut self, method: &str, path: &str) -> Option<Fault> {
        if let Some((rejected_method, substring, code)) = self.always_reject
            && method.contains(rejected_method)
            && path.contains(substring)
        {
            return Some(Fault::Reject(code));
        }

        if method != "GET" && self.denied_paths.iter().any(|end| path.ends_with(end)) {
            return Some(Fault::Reject(422));
        }

        let random = self.random.as_mut()?;
        if self.downtime_requests > 0 {
            self.downtime_requests -= 1;
            return Some(Fault::Disconnect);
        }

        let code = [409, 429, 500, 503, 504][random.random_range(0..5)];
        let mut roll = random.random_range(0..1000);
        let mut hits = |rate: u32| {
            let hits = roll < rate;
            roll = roll.wrapping_sub(rate);
            hits
        };

        if hits(RESTART_RATE) {
            self.downtime_requests = random.random_range(5..40);
            Some(Fault::Disconnect)
        } else if hits(REJECTION_RATE) {
            Some(Fault::Reject(code))
        } else if hits(DISCONNECT_RATE) {
            Some(Fault::Disconnect)
        } else if hits(LOST_RESPONSE_RATE) {
            let codes = [0, 500, 504];
            Some(Fault::FailAfterCommit(
                codes[random.random_range(0..codes.len())],
            ))
        } else if hits(HANG_RATE) {
            Some(Fault::Hang)
        } else {
            None
        }
    }
}
