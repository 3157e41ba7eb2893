//! A run's shared state, and its latency and error counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use hdrhistogram::Histogram;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::client::CallError;

const SIGNIFICANT_DIGITS: u8 = 3;

/// The histogram's maximum in microseconds: five minutes, longer than a run waits for a call.
const LATENCY_MAX_US: u64 = 300_000_000;

/// State shared by all clients of a run. They run on one thread, so relaxed ordering is enough.
#[derive(Default)]
pub struct RunState {
    measuring: AtomicBool,
    stopped: watch::Sender<bool>,
    /// The index of the next key, for workloads that use keys sequentially.
    pub next_key: AtomicU64,
}

impl RunState {
    /// Starts counting completed calls.
    pub fn start_measuring(&self) {
        self.measuring.store(true, Relaxed);
    }

    /// Stops counting, and tells the clients to stop.
    pub fn stop(&self) {
        self.measuring.store(false, Relaxed);
        self.stopped.send_replace(true);
    }

    /// Whether the clients should stop.
    pub fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Resolves when the clients should stop.
    pub async fn wait_for_stop(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.stopped.subscribe().wait_for(|stopped| *stopped).await;
    }
}

/// The counters of one client, or the total of all.
pub struct Recorder {
    run_state: Arc<RunState>,
    histogram: Histogram<u64>,
    /// Operations completed during the measurement.
    pub operations: u64,
    /// Failed calls, including during the warm-up.
    pub errors: u64,
    /// Text of the first failure.
    pub first_error: Option<String>,
    /// Compare-and-swaps whose comparison failed, including during the warm-up.
    pub conflicts: u64,
}

impl Recorder {
    /// Creates a recorder that counts while `run_state` is measuring.
    pub fn new(run_state: &Arc<RunState>) -> Self {
        Self {
            run_state: Arc::clone(run_state),
            histogram: Histogram::new_with_max(LATENCY_MAX_US, SIGNIFICANT_DIGITS)
                .expect("the bounds are constants"),
            operations: 0,
            errors: 0,
            first_error: None,
            conflicts: 0,
        }
    }

    /// Records a call that completed `operations` operations.
    pub fn record_success(&mut self, operations: u64, started: Instant) {
        self.count(operations);
        self.record_latency(u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX));
    }

    /// Counts operations without recording a latency.
    pub fn count(&mut self, operations: u64) {
        if self.run_state.measuring.load(Relaxed) {
            self.operations += operations;
        }
    }

    /// Records a latency without counting an operation.
    pub fn record_latency(&mut self, nanoseconds: u64) {
        if self.run_state.measuring.load(Relaxed) {
            self.histogram.saturating_record(nanoseconds / 1000);
        }
    }

    /// Records a failed call.
    pub fn record_failure(&mut self, error: &CallError) {
        self.errors += 1;
        if self.first_error.is_none() {
            self.first_error = Some(error.to_string());
        }
    }

    /// Adds the counts of another client.
    pub fn merge(&mut self, other: Self) {
        self.histogram.add(&other.histogram).expect("all histograms have the same bounds");
        self.operations += other.operations;
        self.errors += other.errors;
        self.conflicts += other.conflicts;
        if self.first_error.is_none() {
            self.first_error = other.first_error;
        }
    }

    /// The latency at a quantile, in microseconds.
    pub fn latency_us(&self, quantile: f64) -> u64 {
        self.histogram.value_at_quantile(quantile)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_calls_completed_during_the_measurement_count() {
        let run_state = Arc::new(RunState::default());
        let mut recorder = Recorder::new(&run_state);
        let started = Instant::now() - Duration::from_millis(20);
        recorder.record_success(1, started);
        run_state.start_measuring();
        recorder.record_success(2, started);
        run_state.stop();
        recorder.record_success(4, started);
        let mut total = Recorder::new(&run_state);
        total.merge(recorder);
        assert_eq!(total.operations, 2);
        assert!(total.latency_us(0.5) >= 20_000, "{}", total.latency_us(0.5));
    }
}
