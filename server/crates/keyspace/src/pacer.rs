//! Slows down a hash that nothing is waiting for, to leave the disk and the CPU to clients.

use std::cell::Cell;
use std::thread;
use std::time::{Duration, Instant};

/// How long the work runs between two pauses.
const BURST: Duration = Duration::from_millis(50);
/// The longest pause, which bounds how late a cancellation is noticed.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How fast a hash reads the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashPace {
    /// As fast as possible.
    Full,
    /// The work runs 50 % of the time. Unlike a rate in bytes, this suits both slow and fast disks.
    Background,
}

/// Paces the work of the thread that created it.
pub(crate) struct Pacer {
    pace: HashPace,
    earlier_bursts: Cell<Duration>,
    burst_started: Cell<Instant>,
}

impl Pacer {
    pub fn start(pace: HashPace) -> Self {
        Self {
            pace,
            earlier_bursts: Cell::default(),
            burst_started: Cell::new(Instant::now()),
        }
    }

    /// Call this after each small step. At the end of a burst, it sleeps for as long as the burst
    /// took.
    pub fn pause_if_due(&self) {
        if self.pace == HashPace::Full {
            return;
        }

        let burst = self.burst_started.get().elapsed();
        if burst >= BURST {
            self.earlier_bursts.set(self.earlier_bursts.get() + burst);
            thread::sleep(burst.min(PAUSE_MAX));
            self.burst_started.set(Instant::now());
        }
    }

    /// The time since the start, without the pauses.
    pub fn work_time(&self) -> Duration {
        self.earlier_bursts.get() + self.burst_started.get().elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_work_pauses_for_as_long_as_it_has_run() {
        let started = Instant::now();
        let pacer = Pacer::start(HashPace::Background);
        for _ in 0..2 {
            thread::sleep(BURST);
            pacer.pause_if_due();
        }

        let work_time = pacer.work_time();
        assert!(work_time >= 2 * BURST);
        assert!(started.elapsed() >= work_time + 2 * BURST);
    }
}
