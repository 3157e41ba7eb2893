//! Waiting: always for a reason, always with a deadline.

use std::future::Future;
use std::time::{Duration, Instant};

/// Pause between two looks at a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Binaries are not optimised in tests, and other tests run beside them.
const DEFAULT_TIMEOUT_FACTOR: f64 = 3.0;

/// Returns `duration` times `METASTORE_TEST_TIMEOUT_FACTOR` (default 3).
///
/// # Panics
///
/// When the variable is not a number.
pub fn deadline(duration: Duration) -> Duration {
    let factor = std::env::var("METASTORE_TEST_TIMEOUT_FACTOR")
        .map_or(DEFAULT_TIMEOUT_FACTOR, |text| {
            text.parse().expect("METASTORE_TEST_TIMEOUT_FACTOR is a number")
        });
    duration.mul_f64(factor)
}

/// Repeats `attempt` until it succeeds and returns its value.
///
/// # Panics
///
/// When `limit` (stretched by [`deadline`]) has passed: with the reason and the last failure.
pub async fn eventually<T, F, Fut>(reason: &str, limit: Duration, mut attempt: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, String>>,
{
    let limit = deadline(limit);
    let start = Instant::now();
    let mut last = String::from("never tried");
    while start.elapsed() < limit {
        match tokio::time::timeout(limit.saturating_sub(start.elapsed()), attempt()).await {
            Ok(Ok(value)) => return value,
            Ok(Err(failure)) => last = failure,
            Err(_) => last = format!("{last}; the last attempt hung"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    panic!("waited {limit:?} in vain until {reason}: {last}");
}

/// Runs a test with a deadline, stretched by [`deadline`]. What the test holds is dropped while the
/// failure unwinds, so that members show their logs.
///
/// # Panics
///
/// When the test takes longer.
pub async fn within(limit: Duration, test: impl Future<Output = ()>) {
    let mut test = std::pin::pin!(test);
    if tokio::time::timeout(deadline(limit), &mut test).await.is_err() {
        panic!("the test takes longer than {limit:?}");
    }
}
