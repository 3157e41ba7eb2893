//! How much of the log the leader keeps for a follower that is catching up.
//!
//! A follower that receives a snapshot needs all entries that are written in the meantime. If they
//! are purged, it needs another snapshot, and never catches up. The transfer takes longer for a
//! larger store, so the limit grows with the store, as far as the disk allows.

/// The log may grow to this multiple of its usual limit or of the store's size, whichever is
/// larger. A follower that lags by more than that is better served by a new snapshot.
pub(crate) const CATCH_UP_LOG_BYTES_FACTOR: u64 = 4;

/// The size of a member's store, and the room that is left for its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StorageSpace {
    /// The size of the store's data.
    pub store_bytes: u64,
    /// The free disk space.
    pub free_bytes: u64,
}

impl StorageSpace {
    /// What consensus assumes until the member has reported its space.
    pub(crate) const UNKNOWN: Self = Self {
        store_bytes: 0,
        free_bytes: u64::MAX,
    };

    /// The log's size limit while a follower is catching up. `log_bytes_max` is its usual limit.
    ///
    /// The limit is capped at the free disk space. Since that space shrinks as the log grows, the
    /// log stops growing once it uses half of the space that was available to it.
    pub(crate) fn catch_up_log_bytes_max(self, log_bytes_max: u64) -> u64 {
        let useful_bytes = log_bytes_max
            .max(self.store_bytes)
            .saturating_mul(CATCH_UP_LOG_BYTES_FACTOR);
        useful_bytes.min(self.free_bytes).max(log_bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_grows_with_the_store_up_to_the_free_space() {
        let limit = |store_bytes, free_bytes| {
            let space = StorageSpace {
                store_bytes,
                free_bytes,
            };
            space.catch_up_log_bytes_max(10)
        };
        assert_eq!(StorageSpace::UNKNOWN.catch_up_log_bytes_max(10), 40);
        assert_eq!(limit(1, 1000), 40);
        assert_eq!(limit(100, 1000), 400);
        assert_eq!(limit(100, 300), 300);
        assert_eq!(limit(1, 20), 20);
        assert_eq!(limit(100, 0), 10);
    }
}
