//! Auto-compaction (`--auto-compaction-mode`, `--auto-compaction-retention`), on etcd's schedule.
//! Only the leader compacts. Followers sample the revision too, so that a new leader does not have
//! to start over.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::CompactionRequest;
use metastore_proto::internal::command::Request;

use crate::Keyspace;

/// The maximum interval between periodic compactions.
const PERIODIC_INTERVAL_MAX: Duration = Duration::from_secs(3600);
const SAMPLES_PER_INTERVAL: u32 = 10;
/// The interval between compactions in `revision` mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// The auto-compaction mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Disabled.
    Off,
    /// Retain the history of this period.
    Periodic(Duration),
    /// Retain this many revisions.
    Revision(i64),
}

/// The periodic compactor.
///
/// The *period* is how long history is retained. The *interval* between compactions is the period,
/// capped at an hour. The compactor samples the revision ten times per interval, and compacts to
/// the sample from one period ago. The first compaction happens after a full period.
#[derive(Debug)]
struct Periodic {
    period: Duration,
    /// The sampled revisions. The first is from one period ago.
    revisions: VecDeque<i64>,
    compact_revision: i64,
    succeeded_at: Duration,
    /// The time from `succeeded_at` until the next compaction.
    delay: Duration,
}

impl Periodic {
    fn new(period: Duration) -> Self {
        Self {
            period,
            revisions: VecDeque::new(),
            compact_revision: 0,
            succeeded_at: Duration::ZERO,
            delay: period,
        }
    }

    fn interval(&self) -> Duration {
        self.period.min(PERIODIC_INTERVAL_MAX)
    }

    /// The time between samples. Never zero.
    fn sample_interval(&self) -> Duration {
        (self.interval() / SAMPLES_PER_INTERVAL).max(Duration::from_millis(1))
    }

    fn samples_retained(&self) -> usize {
        let samples = self.period.as_nanos() / self.sample_interval().as_nanos();
        usize::try_from(samples + 1).unwrap_or(usize::MAX)
    }

    fn sample(&mut self, revision: i64) {
        self.revisions.push_back(revision);
        if self.revisions.len() > self.samples_retained() {
            self.revisions.pop_front();
        }
    }

    /// The revision to compact to, if a compaction is due at `now`.
    fn due_revision(&mut self, now: Duration) -> Option<i64> {
        let revision = *self.revisions.front()?;
        if now.saturating_sub(self.succeeded_at) < self.delay || revision == self.compact_revision {
            return None;
        }
        self.delay = self.interval();
        Some(revision)
    }

    fn record_success(&mut self, revision: i64, now: Duration) {
        self.compact_revision = revision;
        self.succeeded_at = now;
    }
}

/// The revision to compact to in order to retain the last `retention` revisions.
fn due_by_revision(current: i64, retention: i64, compact_revision: i64) -> Option<i64> {
    let revision = current.saturating_sub(retention);
    (revision > 0 && revision != compact_revision).then_some(revision)
}

/// Runs auto-compaction until the member stops.
pub async fn run(keyspace: Arc<Keyspace>) {
    match keyspace.options.auto_compaction {
        AutoCompaction::Off => {}
        AutoCompaction::Periodic(period) => run_periodic(&keyspace, period).await,
        AutoCompaction::Revision(retention) => run_by_revision(&keyspace, retention).await,
    }
}

async fn run_periodic(keyspace: &Keyspace, period: Duration) {
    let mut compactor = Periodic::new(period);
    let started = tokio::time::Instant::now();
    let sample_interval = compactor.sample_interval();
    loop {
        compactor.sample(keyspace.reader().revision());
        if !keyspace.replication.sleep(sample_interval).await {
            return;
        }

        if !keyspace.replication.is_leader() {
            continue;
        }
        let Some(revision) = compactor.due_revision(started.elapsed()) else {
            continue;
        };

        tracing::info!(revision, "compact-period" = ?period, "starting auto periodic compaction");
        let compaction_start = started.elapsed();
        match compact(keyspace, revision).await {
            Ok(()) => {
                compactor.record_success(revision, started.elapsed());
                tracing::info!(
                    revision,
                    "compact-period" = ?period,
                    took = ?(started.elapsed() - compaction_start),
                    "completed auto periodic compaction"
                );
            }
            Err(error) => tracing::warn!(
                revision,
                "compact-period" = ?period,
                "retry-interval" = ?sample_interval,
                %error,
                "failed auto periodic compaction"
            ),
        }
    }
}

async fn run_by_revision(keyspace: &Keyspace, retention: i64) {
    let mut compact_revision = 0;
    while keyspace.replication.sleep(REVISION_INTERVAL).await {
        if !keyspace.replication.is_leader() {
            continue;
        }
        let current = keyspace.reader().revision();
        let Some(revision) = due_by_revision(current, retention, compact_revision) else {
            continue;
        };

        tracing::info!(
            revision,
            "revision-compaction-retention" = retention,
            "starting auto revision compaction"
        );
        let started_at = tokio::time::Instant::now();
        match compact(keyspace, revision).await {
            Ok(()) => {
                compact_revision = revision;
                tracing::info!(
                    revision,
                    "revision-compaction-retention" = retention,
                    took = ?started_at.elapsed(),
                    "completed auto revision compaction"
                );
            }
            Err(error) => tracing::warn!(
                revision,
                "revision-compaction-retention" = retention,
                "retry-interval" = ?REVISION_INTERVAL,
                %error,
                "failed auto revision compaction"
            ),
        }
    }
}

async fn compact(keyspace: &Keyspace, revision: i64) -> Result<(), RequestError> {
    let request = Request::Compaction(CompactionRequest {
        revision,
        physical: false,
    });
    match keyspace.propose_maintenance(request).await {
        // The store is already compacted past this revision.
        Ok(_) | Err(RequestError::Etcd(EtcdError::Compacted)) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Runs a compactor while the revision grows by one per sample. Returns each compaction as
    /// (sample, revision).
    fn compactions(period: Duration, samples: u32) -> Vec<(u32, i64)> {
        let mut compactor = Periodic::new(period);
        let interval = compactor.sample_interval();
        let mut schedule = Vec::new();
        for sample in 0..samples {
            compactor.sample(i64::from(sample) + 1);
            let now = interval * (sample + 1);
            if let Some(revision) = compactor.due_revision(now) {
                compactor.record_success(revision, now);
                schedule.push((sample + 1, revision));
            }
        }
        schedule
    }

    #[test]
    fn a_short_period_compacts_once_per_period() {
        // A period is ten samples, so the first compaction uses the first sample.
        assert_eq!(
            compactions(10 * MINUTE, 40),
            [(10, 1), (20, 10), (30, 20), (40, 30)]
        );
    }

    #[test]
    fn a_long_period_compacts_hourly_after_the_first_period() {
        let day = Duration::from_secs(24 * 3600);
        let schedule = compactions(day, 270);
        assert_eq!(schedule, [(240, 1), (250, 10), (260, 20), (270, 30)]);
    }

    #[test]
    fn an_idle_store_is_not_compacted_again() {
        let mut compactor = Periodic::new(10 * MINUTE);
        for _ in 0..20 {
            compactor.sample(7);
        }
        assert_eq!(compactor.due_revision(10 * MINUTE), Some(7));
        compactor.record_success(7, 10 * MINUTE);
        assert_eq!(compactor.due_revision(60 * MINUTE), None);
    }

    #[test]
    fn a_failed_compaction_is_retried_at_the_next_sample() {
        let mut compactor = Periodic::new(10 * MINUTE);
        compactor.sample(7);
        assert_eq!(compactor.due_revision(9 * MINUTE), None);
        assert_eq!(compactor.due_revision(10 * MINUTE), Some(7));
        assert_eq!(compactor.due_revision(11 * MINUTE), Some(7));
    }

    #[test]
    fn revisions_beyond_the_retention_are_compacted() {
        assert_eq!(due_by_revision(100, 100, 0), None);
        assert_eq!(due_by_revision(101, 100, 0), Some(1));
        assert_eq!(due_by_revision(101, 100, 1), None);
        assert_eq!(due_by_revision(102, 100, 1), Some(2));
    }
}
