//! Metrics for the Raft log.

use std::time::Duration;

use metastore_raft_log::Observer;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::recent::WAL_FSYNC_LATENCIES;

/// Records the log's writes and syncs as metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogObserver;

/// Slower syncs are logged as warnings: etcd's `warnSyncDuration`.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(1);

impl Observer for LogObserver {
    fn on_write(&self, bytes: u64, records: u64, duration: Duration) {
        METRICS.log_write.observe(duration.as_secs_f64());
        METRICS
            .log_write_bytes
            .add(i64::try_from(bytes).unwrap_or(i64::MAX));
        METRICS.log_sync_records.observe(records as f64);
    }

    fn on_sync(&self, duration: Duration) {
        METRICS.log_sync.observe(duration.as_secs_f64());
        WAL_FSYNC_LATENCIES.observe(duration.as_secs_f64());
        if duration > SLOW_SYNC_THRESHOLD {
            // etcd's wording, because troubleshooting guides quote it.
            tracing::warn!(
                took = ?duration,
                "expected-duration" = ?SLOW_SYNC_THRESHOLD,
                "slow fdatasync"
            );
        }
    }

    fn on_new_segment(&self) {
        METRICS.log_segments_started.inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_sync_logs_a_warning() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let logged = || std::fs::read_to_string(file.path()).unwrap();
        let writer = file.reopen().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .json()
            .with_writer(writer)
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            LogObserver.on_sync(SLOW_SYNC_THRESHOLD);
            assert!(logged().is_empty(), "no warning at the threshold");
            LogObserver.on_sync(Duration::from_millis(1500));
        });
        let line = logged();
        for part in ["WARN", "slow fdatasync", "\"took\":\"1.5s\"", "\"1s\""] {
            assert!(line.contains(part), "{part}: {line}");
        }
    }
}
