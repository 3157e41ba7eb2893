//! Polling and timeouts.

use std::future::Future;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Generous, because tests run unoptimized binaries in parallel.
const DEFAULT_TIMEOUT_FACTOR: f64 = 3.0;

/// Returns `duration` times `METASTORE_TEST_TIMEOUT_FACTOR` (default 3).
///
/// # Panics
///
/// If the variable is not a number.
pub fn scaled_timeout(duration: Duration) -> Duration {
    duration.mul_f64(timeout_factor())
}

fn timeout_factor() -> f64 {
    std::env::var("METASTORE_TEST_TIMEOUT_FACTOR").map_or(DEFAULT_TIMEOUT_FACTOR, |text| {
        text.parse()
            .expect("METASTORE_TEST_TIMEOUT_FACTOR is a number")
    })
}

/// Returns how many times longer the tests wait than they do by default, or `None` if they do not
/// wait longer. For example, `METASTORE_TEST_TIMEOUT_FACTOR=9` gives 3.
pub(crate) fn slowdown() -> Option<f64> {
    let slowdown = timeout_factor() / DEFAULT_TIMEOUT_FACTOR;
    (slowdown > 1.0).then_some(slowdown)
}

/// Repeats `attempt` until it succeeds and returns its value.
///
/// # Panics
///
/// If `timeout` (scaled by [`scaled_timeout`]) expires. The message includes `condition` and the
/// last failure.
pub async fn eventually<T, F, Fut>(condition: &str, timeout: Duration, mut attempt: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, String>>,
{
    let timeout = scaled_timeout(timeout);
    let start = Instant::now();
    let mut last_error = String::from("never tried");
    while start.elapsed() < timeout {
        match tokio::time::timeout(timeout.saturating_sub(start.elapsed()), attempt()).await {
            Ok(Ok(value)) => return value,
            Ok(Err(failure)) => last_error = failure,
            Err(_) => last_error = format!("{last_error}; the last attempt hung"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    panic!("timed out after {timeout:?} waiting until {condition}: {last_error}");
}

/// Runs a test with a timeout, scaled by [`scaled_timeout`]. On a timeout, this panics before
/// dropping `test`, because a member prints its log only if it is dropped during a panic.
///
/// # Panics
///
/// If the test times out.
pub async fn with_test_timeout(timeout: Duration, test: impl Future<Output = ()>) {
    let mut test = std::pin::pin!(test);
    if tokio::time::timeout(scaled_timeout(timeout), &mut test)
        .await
        .is_err()
    {
        panic!("the test timed out after {timeout:?}");
    }
}
