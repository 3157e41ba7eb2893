//! Tracks read latency to tell whether reads are hitting the disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A cached key takes about 10 µs to read, an uncached one more than 100 µs.
const THRESHOLD: Duration = Duration::from_micros(60);
/// The window of the moving average.
const WINDOW_READS: u64 = 64;

/// An exponential moving average of point read latency.
///
/// A runtime thread must not block on the disk, but handing a read to the blocking pool costs more
/// than a cached read. So reads run inline while the average is low, and on the blocking pool
/// otherwise.
#[derive(Debug, Default)]
pub struct ReadLatency {
    average_nanoseconds: AtomicU64,
}

impl ReadLatency {
    /// Records a read's latency. Concurrent updates may be lost, which is harmless.
    pub fn record(&self, latency: Duration) {
        let latency = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX / WINDOW_READS);
        let average = self.average_nanoseconds.load(Ordering::Relaxed);
        let next = (average * (WINDOW_READS - 1)).saturating_add(latency) / WINDOW_READS;
        self.average_nanoseconds.store(next, Ordering::Relaxed);
    }

    /// Whether the next read is likely to hit the disk.
    pub fn is_high(&self) -> bool {
        u128::from(self.average_nanoseconds.load(Ordering::Relaxed)) > THRESHOLD.as_nanos()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sustained_latency_counts_as_high() {
        let latency = ReadLatency::default();
        latency.record(Duration::from_millis(2));
        assert!(!latency.is_high());
        (0..200).for_each(|_| latency.record(Duration::from_micros(180)));
        assert!(latency.is_high());
        (0..200).for_each(|_| latency.record(Duration::from_micros(9)));
        assert!(!latency.is_high(), "the keys are cached again");
    }
}
