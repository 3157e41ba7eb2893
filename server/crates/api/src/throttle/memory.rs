//! The memory for clients, which all pools of bytes share.
//!
//! Fixed shares would leave one pool empty while another is exhausted. So each pool may grow into
//! whatever the other pools are not using.
//!
//! Reservations do not cover everything that the process allocates. As a safety net, the process
//! also measures its own memory use, and makes less memory available as it nears its hard limit.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use metastore_telemetry::metrics::process;
use tokio::sync::Notify;

use super::{Fraction, ThrottleOptions};

/// The share of a memory limit that the process tries to stay below. The rest is for the kernel,
/// and for what is allocated between two measurements.
const USABLE_SHARE: Fraction = Fraction::new(7, 8);
/// The slack, as a share of `client_bytes`. Each pool has at least this capacity, and the memory
/// counts as overdrawn once the reservations exceed the available bytes by this much.
const SLACK_SHARE: Fraction = Fraction::new(1, 16);
/// Each pool also has room for at least this many requests of the largest size.
const LARGE_REQUESTS_MIN: u64 = 4;
/// Caps the size of those requests, so that calculations with a capacity cannot overflow.
const LARGE_REQUESTS_BYTES_MAX: u64 = 1 << 50;

/// The bytes that clients may reserve, and those that they have reserved.
pub(crate) struct ClientMemory {
    options: ThrottleOptions,
    /// The bytes that may be reserved: `client_bytes`, or less while the process is near its hard
    /// limit.
    available_bytes: AtomicU64,
    reserved_bytes: AtomicU64,
    /// Whether `available_bytes` must be measured again before it is used.
    is_stale: AtomicBool,
    /// Notified after each such measurement.
    pub measured: Notify,
}

impl ClientMemory {
    pub fn new(options: &ThrottleOptions) -> Self {
        Self {
            options: *options,
            available_bytes: AtomicU64::new(options.client_bytes),
            reserved_bytes: AtomicU64::new(0),
            is_stale: AtomicBool::new(false),
            measured: Notify::new(),
        }
    }

    /// The current capacity of a pool that holds `held` bytes, and that must leave `headroom` bytes
    /// free for the other pools.
    ///
    /// The capacity never drops below the slack or a few large requests, so that every pool makes
    /// progress even if a measurement is wrong.
    pub fn capacity(&self, held: u64, headroom: u64) -> u64 {
        let others = self.reserved_bytes.load(Relaxed).saturating_sub(held);
        let left = self.available_bytes().saturating_sub(others + headroom);
        let large_requests = self
            .options
            .receive_bytes_max
            .saturating_mul(LARGE_REQUESTS_MIN)
            .min(LARGE_REQUESTS_BYTES_MAX);
        left.max(self.slack()).max(large_requests)
    }

    /// Records that a reservation went from `old` to `new`.
    pub fn change(&self, old: u64, new: u64) {
        self.reserved_bytes
            .fetch_add(new.wrapping_sub(old), Relaxed);
    }

    /// Whether the reservations exceed the available bytes by more than the slack.
    pub fn is_overdrawn(&self) -> bool {
        self.reserved_bytes.load(Relaxed) > self.available_bytes() + self.slack()
    }

    fn slack(&self) -> u64 {
        SLACK_SHARE.of(self.options.client_bytes)
    }

    fn available_bytes(&self) -> u64 {
        if self.is_stale.load(Relaxed) && self.is_stale.swap(false, Relaxed) {
            self.measure();
            self.measured.notify_one();
        }
        self.available_bytes.load(Relaxed)
    }

    /// Makes the next caller that needs the available bytes measure them first. Measuring on demand
    /// means that an idle member does no work.
    pub fn expire_measurement(&self) {
        self.is_stale.store(true, Relaxed);
    }

    /// Adjusts the available bytes for the memory that no reservation covers, such as leases or the
    /// store of the memory engine.
    fn measure(&self) {
        if let Some(resident) = process::anonymous_bytes() {
            self.observe(resident);
        }
    }

    fn observe(&self, resident: u64) {
        let unreserved = resident.saturating_sub(self.reserved_bytes.load(Relaxed));
        let left = USABLE_SHARE
            .of(self.options.hard_limit_bytes)
            .saturating_sub(unreserved);
        self.available_bytes
            .store(left.min(self.options.client_bytes), Relaxed);
    }

    /// Whether state that stays in memory, and takes `bytes` now, may grow. It may take `share` of
    /// the client memory, but must leave the process `spare_bytes` below its hard limit. No
    /// permit covers such state: the measurements take it from the pools when that is needed.
    pub fn has_room_for_state(&self, bytes: u64, share: Fraction, spare_bytes: u64) -> bool {
        if bytes >= share.of(self.options.client_bytes) {
            return false;
        }
        // While the state is small, it is not what exhausts the memory.
        bytes < self.slack() || !is_near(self.options.hard_limit_bytes, spare_bytes)
    }

    /// Whether the process is close to being killed for lack of memory.
    pub fn is_near_hard_limit(&self) -> bool {
        is_near(self.options.hard_limit_bytes, 0)
    }

    /// Whether the process is close to its soft limit, which may be lower than the hard limit.
    pub fn is_near_soft_limit(&self) -> bool {
        is_near(self.options.soft_limit_bytes, 0)
    }
}

fn is_near(limit: u64, more_bytes: u64) -> bool {
    process::anonymous_bytes()
        .is_some_and(|resident| resident + more_bytes > USABLE_SHARE.of(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEBIBYTE: u64 = 1 << 20;

    fn memory() -> ClientMemory {
        ClientMemory::new(&ThrottleOptions {
            soft_limit_bytes: 256 * MEBIBYTE,
            hard_limit_bytes: 256 * MEBIBYTE,
            client_bytes: 160 * MEBIBYTE,
            receive_bytes_max: 2 * MEBIBYTE,
            write_bytes_max: 16 * MEBIBYTE,
            cores: 2,
        })
    }

    #[test]
    fn a_pool_gets_what_the_others_leave() {
        let memory = memory();
        assert_eq!(memory.capacity(0, 0), 160 * MEBIBYTE);

        memory.change(0, 100 * MEBIBYTE);
        assert_eq!(memory.capacity(100 * MEBIBYTE, 0), 160 * MEBIBYTE);
        assert_eq!(memory.capacity(0, 0), 60 * MEBIBYTE);
        assert_eq!(memory.capacity(0, 40 * MEBIBYTE), 20 * MEBIBYTE);

        memory.change(100 * MEBIBYTE, 0);
        assert_eq!(memory.capacity(0, 0), 160 * MEBIBYTE);
    }

    #[test]
    fn an_expired_measurement_is_repeated_once_before_it_is_used() {
        use futures::FutureExt;

        let memory = ClientMemory::new(&ThrottleOptions {
            hard_limit_bytes: 1 << 50,
            ..memory().options
        });
        let has_measured = || memory.measured.notified().now_or_never().is_some();
        memory.observe(u64::MAX);
        memory.expire_measurement();
        assert!(!has_measured());

        assert_eq!(memory.capacity(0, 0), 160 * MEBIBYTE);
        assert!(has_measured());
        memory.capacity(0, 0);
        assert!(!has_measured());
    }

    #[test]
    fn a_measurement_lowers_the_available_bytes_only_near_the_limit_and_never_to_nothing() {
        let memory = memory();
        memory.change(0, 100 * MEBIBYTE);

        for (resident, capacity) in [(20, 160), (164, 160), (224, 100), (999, 10), (164, 160)] {
            memory.observe(resident * MEBIBYTE);
            let actual = memory.capacity(100 * MEBIBYTE, 0);
            assert_eq!(actual, capacity * MEBIBYTE, "{resident} MiB");
        }
    }
}
