//! Token buckets for the bytes of log lines.

use std::time::{Duration, Instant};

/// How many bytes a [`Bucket`] admits.
#[derive(Clone, Copy)]
pub struct Rate {
    pub burst_bytes: u32,
    pub bytes_per_second: u32,
}

impl Rate {
    fn duration_of(self, bytes: u32) -> Duration {
        Duration::from_secs(bytes.into()) / self.bytes_per_second
    }
}

/// A token bucket, which is full at first.
#[derive(Clone, Copy, Default)]
pub struct Bucket {
    /// When the whole burst is available again.
    full_at: Option<Instant>,
}

impl Bucket {
    /// Takes `bytes` out of the bucket, or returns false if it has too few.
    pub fn admit(&mut self, rate: Rate, bytes: usize, now: Instant) -> bool {
        let cost = rate.duration_of(u32::try_from(bytes).unwrap_or(u32::MAX));
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + cost;
        let is_admitted = full_at <= now + rate.duration_of(rate.burst_bytes);
        if is_admitted {
            self.full_at = Some(full_at);
        }
        is_admitted
    }

    pub fn is_full(&self, now: Instant) -> bool {
        self.full_at.is_none_or(|at| at <= now)
    }
}
