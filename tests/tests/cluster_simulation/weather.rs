//! Properties of the network and the disks of a cluster, without any fault: near or far, quick or slow.
//!
//! A tick is a millisecond, and the members have timers of 0.3 times the defaults. So 150 ms here are what 500 ms are outside.

use rand::Rng;
use rand::rngs::StdRng;

/// Longest way of a byte between members that stand beside each other, in ticks.
const JITTER_TICKS_MAX: u64 = 2;
/// How long TCP waits before it sends a lost packet again, in ticks.
const RETRANSMISSION_TICKS: u64 = 60;

/// Longest way between two members, in ticks: a round trip must take less than four fifths of the election timeout, and an election
/// some syncs, too.
const DISTANCE_MAX: u64 = 120;

/// The weather of one simulation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Weather {
    /// One way between two members whose ids differ by an odd number, in ticks.
    distance: u64,
    /// One of so many writes loses a packet; 0: none does.
    loss: u32,
    /// Bandwidth of a member's link, over all its connections.
    pub(crate) bytes_per_tick: f64,
    /// Extra time of a sync, compared with a quick disk.
    pub(crate) sync_ticks: u64,
}

impl Weather {
    /// One machine room.
    pub(crate) const CALM: Self = Self { distance: 0, loss: 0, bytes_per_tick: 1e6, sync_ticks: 0 };

    /// One machine room, where a sync takes a third of an election timeout.
    pub(crate) const SLOW_DISKS: Self = Self { sync_ticks: 100, ..Self::CALM };

    /// One machine room, where a snapshot takes about an election timeout.
    pub(crate) const NARROW_LINKS: Self = Self { bytes_per_tick: 300.0, ..Self::CALM };

    /// Round trips of 400 ms and syncs of 500 ms outside.
    pub(crate) const WORST: Self = Self { distance: 60, sync_ticks: 150, ..Self::CALM };

    /// The longest distance, with quick disks.
    pub(crate) const FARTHEST: Self = Self { distance: DISTANCE_MAX, ..Self::CALM };

    /// In half of all cases calm.
    pub(crate) fn draw(random: &mut StdRng) -> Self {
        if random.random_bool(0.5) {
            return Self::CALM;
        }
        let sync_ticks = [0, 10, 30, 90, 150][random.random_range(0..5)];
        Self {
            distance: random.random_range(
                0..=DISTANCE_MAX.saturating_sub(sync_ticks).max(Self::WORST.distance),
            ),
            loss: [0, 50, 200][random.random_range(0..3)],
            bytes_per_tick: 10_f64.powf(random.random_range(2.3..5.0)),
            sync_ticks,
        }
    }

    /// How long a write is on its way.
    pub(crate) fn latency(&self, random: &mut StdRng, from: u64, to: u64) -> u64 {
        let jitter = random.random_range(0..=JITTER_TICKS_MAX);
        let is_far = from.abs_diff(to) % 2 == 1;
        let is_lost = self.loss > 0 && random.random_ratio(1, self.loss);
        jitter + self.distance * u64::from(is_far) + RETRANSMISSION_TICKS * u64::from(is_lost)
    }

    /// Longest time of a write of a client through any member: to the leader and back, to a quorum and back, and a sync on both
    /// sides. A lost packet costs as much again.
    pub(crate) fn write_ticks_max(&self) -> u64 {
        let round_trip = 2 * (self.distance + JITTER_TICKS_MAX);
        let lost = 3 * RETRANSMISSION_TICKS * u64::from(self.loss > 0);
        2 * round_trip + 4 * (self.sync_ticks + 5) + lost + 20
    }

    /// As [`Self::write_ticks_max`] after a time without writes. Then the answer to a heartbeat may be waited for.
    pub(crate) fn first_write_ticks_max(&self) -> u64 {
        self.write_ticks_max() + self.distance
    }
}
