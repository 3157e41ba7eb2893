//! Writes the audit log to the log outputs. `docs/operations/audit-log.md` describes its lines.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::Value;

use crate::log;
use crate::metrics::METRICS;

/// How many bytes of lines a rate limit admits at once.
const BURST_BYTES: u32 = 512 << 10;
/// After the burst, each byte takes this long: about 30 lines per second.
const BYTE_INTERVAL: Duration = Duration::from_micros(100);

static BUCKETS: [Mutex<Bucket>; 3] = [const { Mutex::new(Bucket::FULL) }; 3];

/// Lines that a client without permissions can cause, and that must not fill the disk. Each kind
/// has its own limit, so that a flood of one does not hide the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RateLimit {
    /// Failed calls without a user.
    Anonymous,
    /// Failed logins.
    Logins,
    /// Denials of users.
    Denials,
}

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
        [Self::Admin, Self::Writes, Self::Reads]
            .into_iter()
            .find(|level| level.as_str() == text)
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

/// Queues a line, whatever the log level. Does not wait for the output.
pub fn write(fields: &[(&str, Value)], limit: Option<RateLimit>) {
    let line = log::format_audit_line(log::here!(), fields);
    let admitted = match limit {
        Some(limit) => BUCKETS[limit as usize]
            .lock()
            .admit(line.len(), Instant::now()),
        None => Some(0),
    };

    if let Some(count @ 1..) = admitted {
        let fields = [
            ("dropped", count.into()),
            ("error", "too many calls have failed".into()),
        ];
        log::push_bulk(&log::format_audit_line(log::here!(), &fields));
    }
    if admitted.is_none() || !log::push_bulk(&line) {
        METRICS.audit_lines_dropped.inc();
    }
}

/// A token bucket.
struct Bucket {
    /// When the whole burst is available again.
    full_at: Option<Instant>,
    dropped: u64,
}

impl Bucket {
    const FULL: Self = Self {
        full_at: None,
        dropped: 0,
    };

    /// Returns how many lines were dropped since the last one, or `None` to drop this one too.
    fn admit(&mut self, bytes: usize, now: Instant) -> Option<u64> {
        let cost = BYTE_INTERVAL * u32::try_from(bytes).unwrap_or(u32::MAX);
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + cost;
        if full_at > now + BYTE_INTERVAL * BURST_BYTES {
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
    fn lines_beyond_the_burst_are_counted_and_reported_later() {
        let (mut bucket, now) = (Bucket::FULL, Instant::now());
        assert_eq!(
            (0..512 + 7).filter_map(|_| bucket.admit(1024, now)).count(),
            512
        );

        let later = now + BYTE_INTERVAL * 1024;
        assert_eq!(bucket.admit(1024, later), Some(7));
        assert_eq!(bucket.admit(1024, later), None);
    }
}
