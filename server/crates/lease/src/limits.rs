//! Lease limits, which match etcd's.

use std::time::Duration;

/// The maximum TTL in seconds. A longer one is rejected with `too large lease TTL`.
pub const MAXIMUM_TTL_SECONDS: i64 = 9_000_000_000;

/// The revoke rate limit, so that a mass expiry does not crowd out client writes.
pub const REVOKES_PER_SECOND: u32 = 1000;

/// The maximum number of expired leases being revoked at once.
pub const PENDING_REVOKES_MAX: usize = 16;

/// The interval between a lease's checkpoints. Leases with a shorter TTL are not checkpointed.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The maximum number of checkpoints per log entry.
pub const CHECKPOINT_BATCH_MAX: usize = 1000;

/// The requested TTL exceeds [`MAXIMUM_TTL_SECONDS`]. The caller returns `too large lease TTL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too large lease TTL: {requested} s, at most {MAXIMUM_TTL_SECONDS} s")]
pub struct TtlTooLarge {
    /// The requested TTL, in seconds.
    pub requested: i64,
}

/// The minimum TTL in seconds, as etcd's `NewServer` derives it: 1.5 election timeouts in whole
/// heartbeat ticks, rounded up to a second. 2 s with the defaults.
///
/// A shorter lease could expire during a normal leader change. A heartbeat interval of 0 counts as
/// 1 ms.
pub fn minimum_ttl_seconds(heartbeat_interval: Duration, election_timeout: Duration) -> i64 {
    let tick_ms = heartbeat_interval.as_millis().max(1);
    let election_ticks = election_timeout.as_millis() / tick_ms;
    let minimum_ms = election_ticks * 3 / 2 * tick_ms;
    i64::try_from(minimum_ms.div_ceil(1000))
        .unwrap_or(MAXIMUM_TTL_SECONDS)
        .min(MAXIMUM_TTL_SECONDS)
}

/// The TTL to grant: `requested`, raised to `minimum`. Call this once, before proposing, so that
/// all members agree.
///
/// # Errors
/// [`TtlTooLarge`] above the maximum. Reject the grant.
pub fn granted_ttl(requested: i64, minimum: i64) -> Result<i64, TtlTooLarge> {
    if requested > MAXIMUM_TTL_SECONDS {
        return Err(TtlTooLarge { requested });
    }
    Ok(requested.max(minimum))
}

/// How long to wait before retrying a revocation. Equals the request timeout: 5 s plus two election
/// timeouts.
pub fn revoke_retry_interval(election_timeout: Duration) -> Duration {
    Duration::from_secs(5) + 2 * election_timeout
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_ttl_matches_etcd() {
        for (heartbeat_ms, election_ms, expected) in [
            (100, 1000, 2),
            (100, 500, 1),
            (500, 5000, 8),
            (10, 100, 1),
            (100, 50_000, 75),
            // 3 ticks: 3 * 3 / 2 = 4 whole ticks.
            (300, 1000, 2),
            (0, 1000, 2),
        ] {
            assert_eq!(
                minimum_ttl_seconds(
                    Duration::from_millis(heartbeat_ms),
                    Duration::from_millis(election_ms)
                ),
                expected,
                "{heartbeat_ms} {election_ms}"
            );
        }
    }

    #[test]
    fn granted_ttl_enforces_limits() {
        assert_eq!(granted_ttl(1, 2), Ok(2));
        assert_eq!(granted_ttl(0, 2), Ok(2));
        assert_eq!(granted_ttl(-5, 2), Ok(2));
        assert_eq!(granted_ttl(60, 2), Ok(60));
        assert_eq!(granted_ttl(MAXIMUM_TTL_SECONDS, 2), Ok(MAXIMUM_TTL_SECONDS));
        assert_eq!(
            granted_ttl(MAXIMUM_TTL_SECONDS + 1, 2),
            Err(TtlTooLarge {
                requested: MAXIMUM_TTL_SECONDS + 1
            })
        );
    }
}
