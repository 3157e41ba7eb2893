//! Recent measurements and events, for the web UI. Long-term storage is left to Prometheus.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::Serialize;

use crate::level::Level;

const BUCKETS: usize = 40;
/// Upper bound of the first bucket. Each bound is √2 times the previous one, so the last bucket
/// starts at 26 s.
const FIRST_BOUND_SECONDS: f64 = 50e-6;

/// A histogram of the durations recorded since the last [`Latencies::take`], with buckets narrow
/// enough to estimate a median.
#[derive(Debug)]
pub struct Latencies([AtomicU64; BUCKETS]);

impl Default for Latencies {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; BUCKETS])
    }
}

impl Latencies {
    /// Records a duration.
    pub fn observe(&self, seconds: f64) {
        let bucket = (2.0 * (seconds / FIRST_BOUND_SECONDS).log2()).ceil();
        // The cast saturates, so a zero duration (logarithm −∞) lands in bucket 0.
        let bucket = (bucket as usize).min(BUCKETS - 1);
        self.0[bucket].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the bucket counts and resets them.
    pub fn take(&self) -> LatencySnapshot {
        LatencySnapshot(
            self.0
                .each_ref()
                .map(|count| count.swap(0, Ordering::Relaxed)),
        )
    }
}

/// A snapshot of the bucket counts.
#[derive(Clone, Debug)]
pub struct LatencySnapshot([u64; BUCKETS]);

impl LatencySnapshot {
    /// The number of observations.
    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The quantile at `fraction`, in seconds, or `None` if there are no durations.
    pub fn quantile(&self, fraction: f64) -> Option<f64> {
        let rank = fraction * self.count() as f64;
        let mut below = 0.0;
        for (bucket, count) in self.0.iter().enumerate() {
            let count = *count as f64;
            if count > 0.0 && below + count >= rank {
                // Interpolate within the bucket.
                let position = bucket as f64 - 1.0 + (rank - below) / count;
                return Some(FIRST_BOUND_SECONDS * (position / 2.0).exp2());
            }
            below += count;
        }
        None
    }
}

/// WAL fsync durations.
pub static WAL_FSYNC_LATENCIES: LazyLock<Latencies> = LazyLock::new(Latencies::default);

const EVENTS_MAX: usize = 200;

/// A notable member or cluster event, shown in the web UI.
#[derive(Clone, Debug, Serialize)]
pub struct Event {
    /// Seconds since the Unix epoch.
    pub time: f64,
    /// `info`, `warn` or `error`.
    pub level: &'static str,
    /// A human-readable description, which refers to members by id.
    pub text: String,
}

static EVENTS: Mutex<VecDeque<Event>> = Mutex::new(VecDeque::new());

/// The current time in seconds since the Unix epoch.
pub fn now() -> f64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs_f64()
}

/// Records an event. This does not log it: the caller should do that too.
pub fn event(level: Level, text: String) {
    let mut events = EVENTS.lock();
    if events.len() == EVENTS_MAX {
        events.pop_front();
    }
    events.push_back(Event {
        time: now(),
        level: level.as_str(),
        text,
    });
}

/// Returns the events after this time.
pub fn events_since(time: f64) -> Vec<Event> {
    let events = EVENTS.lock();
    events
        .iter()
        .filter(|event| event.time > time)
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_accurate_to_one_bucket() {
        let latencies = Latencies::default();
        assert_eq!(latencies.take().quantile(0.5), None);
        for step in 1..=1000 {
            latencies.observe(f64::from(step) * 1e-5);
        }
        let distribution = latencies.take();
        assert_eq!(distribution.count(), 1000);
        for (fraction, expected) in [(0.5, 5e-3), (0.99, 9.9e-3)] {
            let actual = distribution
                .quantile(fraction)
                .expect("there are durations");
            let ratio = actual / expected;
            assert!((0.75..1.42).contains(&ratio), "{fraction}: {actual}");
        }
        assert_eq!(latencies.take().count(), 0, "take resets the counts");
    }

    #[test]
    fn extreme_durations_are_counted() {
        let latencies = Latencies::default();
        for seconds in [0.0, 1e-9, 1e9, f64::INFINITY] {
            latencies.observe(seconds);
        }
        assert_eq!(latencies.take().count(), 4);
    }
}
