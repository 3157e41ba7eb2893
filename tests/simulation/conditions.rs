//! Baseline network and disk conditions, before any faults.
//!
//! A tick is a millisecond. The simulation shortens the Raft timeouts to 30% of their defaults, so
//! a latency of 150 ms here equals 500 ms with the defaults.

use rand::RngExt;
use rand::rngs::StdRng;

/// Maximum one-way latency between members at the same site, in ticks.
const JITTER_TICKS_MAX: u64 = 2;
/// The TCP retransmission timeout, in ticks.
const RETRANSMISSION_TICKS: u64 = 60;

/// Maximum one-way latency, in ticks. A round trip must stay below 4/5 of the election timeout, and
/// an election also needs a few syncs.
const BASE_LATENCY_MAX: u64 = 120;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    /// One-way latency between the two sites, in ticks. One site has the odd member IDs, and the
    /// other the even IDs.
    base_latency: u64,
    /// One in this many socket writes loses a packet. 0 disables packet loss.
    loss_one_in: u32,
    /// Bandwidth of a member's link, over all its connections.
    pub(crate) bytes_per_tick: f64,
    /// Extra sync latency, compared with a fast disk.
    pub(crate) sync_ticks: u64,
}

impl Conditions {
    /// A single data center.
    pub(crate) const IDEAL: Self = Self {
        base_latency: 0,
        loss_one_in: 0,
        bytes_per_tick: 1e6,
        sync_ticks: 0,
    };

    /// A single data center, where a sync takes a third of an election timeout.
    pub(crate) const SLOW_DISKS: Self = Self {
        sync_ticks: 100,
        ..Self::IDEAL
    };

    /// A single data center, where sending a snapshot takes about one election timeout.
    pub(crate) const LOW_BANDWIDTH: Self = Self {
        bytes_per_tick: 300.0,
        ..Self::IDEAL
    };

    /// High latency and slow disks. With the default Raft timeouts, this equals 400 ms round trips
    /// and 500 ms syncs.
    pub(crate) const WORST: Self = Self {
        base_latency: 60,
        sync_ticks: 150,
        ..Self::IDEAL
    };

    /// The maximum latency, with fast disks.
    pub(crate) const HIGH_LATENCY: Self = Self {
        base_latency: BASE_LATENCY_MAX,
        ..Self::IDEAL
    };

    /// Picks random conditions, which are ideal half of the time.
    pub(crate) fn sample(random: &mut StdRng) -> Self {
        if random.random_bool(0.5) {
            return Self::IDEAL;
        }
        let sync_ticks = [0, 10, 30, 90, 150][random.random_range(0..5)];
        Self {
            base_latency: random.random_range(
                0..=BASE_LATENCY_MAX
                    .saturating_sub(sync_ticks)
                    .max(Self::WORST.base_latency),
            ),
            loss_one_in: [0, 50, 200][random.random_range(0..3)],
            bytes_per_tick: 10_f64.powf(random.random_range(2.3..5.0)),
            sync_ticks,
        }
    }

    /// Samples the one-way latency of a socket write, in ticks.
    pub(crate) fn latency(&self, random: &mut StdRng, from: u64, to: u64) -> u64 {
        let jitter = random.random_range(0..=JITTER_TICKS_MAX);
        let is_wan = from.abs_diff(to) % 2 == 1;
        let is_lost = self.loss_one_in > 0 && random.random_ratio(1, self.loss_one_in);
        jitter + self.base_latency * u64::from(is_wan) + RETRANSMISSION_TICKS * u64::from(is_lost)
    }

    /// The latency bound for a client write: round trips to the leader and to a quorum, syncs on
    /// both sides, and retransmissions.
    pub(crate) fn write_ticks_max(&self) -> u64 {
        let round_trip = 2 * (self.base_latency + JITTER_TICKS_MAX);
        let retransmissions = 3 * RETRANSMISSION_TICKS * u64::from(self.loss_one_in > 0);
        2 * round_trip + 4 * (self.sync_ticks + 5) + retransmissions + 20
    }

    /// The latency bound for the first write after an idle period, when the leader may have to
    /// renew its leader lease.
    pub(crate) fn first_write_ticks_max(&self) -> u64 {
        self.write_ticks_max() + self.base_latency
    }
}
