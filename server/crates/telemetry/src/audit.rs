//! Writes the audit log to the log outputs. `docs/audit-log.md` describes its lines.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::Value;

use crate::log;
use crate::metrics::METRICS;

/// How many denials in a row are logged before the rate limit applies.
const DENIAL_BURST: u32 = 1000;
/// After the burst, one denial is logged per interval.
const DENIAL_INTERVAL: Duration = Duration::from_millis(50);

static DENIALS: Mutex<DenialLimiter> = Mutex::new(DenialLimiter { full_at: None, dropped: 0 });

/// `--audit-level`. Each level also logs what those before it do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditLevel {
    /// Administrative calls, failed logins and denials.
    Admin,
    /// Calls that change keys or leases, and successful logins.
    Writes,
    /// All other calls.
    Reads,
}

impl AuditLevel {
    /// Parses the option. Returns `None` for `none`.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Admin, Self::Writes, Self::Reads].into_iter().find(|level| level.as_str() == text)
    }

    /// The option's value for this level.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Writes => "writes",
            Self::Reads => "reads",
        }
    }
}

/// Queues a line, whatever the log level. Never waits for the output.
pub fn write(fields: &[(&str, Value)]) {
    if !log::record_audit(log::here!(), fields) {
        METRICS.audit_lines_dropped.inc();
    }
}

/// Whether to log a denial now. Anyone can cause denials, so they must not fill the disk.
pub fn admit_denial() -> bool {
    let admitted = DENIALS.lock().admit(Instant::now());
    match admitted {
        None => METRICS.audit_lines_dropped.inc(),
        Some(0) => {}
        Some(count) => tracing::warn!(count, "dropped audit lines: too many calls were denied"),
    }
    admitted.is_some()
}

/// A token bucket.
struct DenialLimiter {
    /// When the whole burst is available again.
    full_at: Option<Instant>,
    dropped: u64,
}

impl DenialLimiter {
    /// Returns how many denials were dropped since the last one, or `None` to drop this one too.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + DENIAL_INTERVAL;
        if full_at > now + DENIAL_BURST * DENIAL_INTERVAL {
            self.dropped += 1;
            return None;
        }

        self.full_at = Some(full_at);
        Some(std::mem::take(&mut self.dropped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_beyond_the_burst_are_counted_and_reported_later() {
        let (mut limiter, now) = (DenialLimiter { full_at: None, dropped: 0 }, Instant::now());
        let admitted = (0..DENIAL_BURST + 7).filter_map(|_| limiter.admit(now)).count();
        assert_eq!(admitted, DENIAL_BURST as usize);

        assert_eq!(limiter.admit(now + DENIAL_INTERVAL), Some(7));
        assert_eq!(limiter.admit(now + DENIAL_INTERVAL), None);
    }
}
