//! Tracks how much of the storage quota is used. A request checks the usage with one relaxed atomic
//! load.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;

/// A member's quota usage. Updated by the apply and compaction threads, read by requests.
#[derive(Debug, Default)]
pub struct QuotaUsage {
    /// The quota in bytes, or `None` if unlimited.
    quota_bytes: Option<u64>,
    used_bytes: AtomicU64,
    over_quota: Notify,
    /// Whether this member's disk is nearly full and no reserve file is left. The reserve file is
    /// a placeholder that the member deletes to free space.
    pub disk_is_low: AtomicBool,
    /// Whether `disk_is_low` is set, and too few reachable voters have enough disk space to form a
    /// quorum. This member then rejects puts.
    pub quorum_lacks_space: AtomicBool,
}

impl QuotaUsage {
    /// Creates a tracker for this quota. `None` means unlimited.
    pub fn new(quota_bytes: Option<u64>) -> Self {
        Self {
            quota_bytes,
            ..Self::default()
        }
    }

    /// The quota in bytes, or `None` if unlimited.
    pub const fn quota_bytes(&self) -> Option<u64> {
        self.quota_bytes
    }

    /// Records the logical size of the store.
    pub fn set(&self, used_bytes: u64) {
        self.used_bytes.store(used_bytes, Ordering::Relaxed);
    }

    /// The last recorded logical size.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Whether the store stays strictly below the quota if it grows by `cost` bytes. etcd uses the
    /// same rule.
    pub fn has_room_for(&self, cost: u64) -> bool {
        self.quota_bytes.is_none_or(|quota| {
            self.used_bytes.load(Ordering::Relaxed).saturating_add(cost) < quota
        })
    }

    /// Requests the NOSPACE alarm if the store has reached the quota. This can happen although each
    /// request is checked before it is proposed: other members may have a larger quota, and
    /// concurrent requests are checked independently.
    pub fn report_if_over_quota(&self) {
        if !self.has_room_for(0) {
            self.over_quota.notify_one();
        }
    }

    /// Waits until [`QuotaUsage::report_if_over_quota`] requests an alarm.
    pub async fn wait_until_over_quota(&self) {
        self.over_quota.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_must_stay_below_the_quota() {
        let usage = QuotaUsage::new(Some(1000));
        usage.set(700);
        assert!(usage.has_room_for(299));
        assert!(!usage.has_room_for(300));
        assert!(!usage.has_room_for(u64::MAX));
        usage.set(100);
        assert!(usage.has_room_for(300), "a compaction makes room");
        assert!(QuotaUsage::new(None).has_room_for(u64::MAX));
    }
}
