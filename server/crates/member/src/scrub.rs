//! Scrubbing: reads the store, the snapshot and the log from disk, to detect corruption in data
//! that no client reads.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use metastore_consensus::StorageHealth;
use metastore_consensus::state_machine::StateMachine as _;
use metastore_data_directory::health::{self, Corruption, CorruptionKind};
use metastore_data_directory::repair::quarantine_directories;
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_proto::v1::ScrubResponse;
use metastore_store::{EngineError, Throttle};
use metastore_telemetry::metrics::METRICS;
use tokio::sync::oneshot;

use crate::Member;
use crate::disk::file_bytes;

/// How often the member checks whether a scrub is due, if its storage is not intact or the
/// scheduled time is near.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum interval between those checks at all other times. The member cannot simply sleep
/// until the scheduled time, because the schedule follows the wall clock, which may jump.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum delay before retrying a failed scheduled scrub, unless `--scrub-interval` is shorter.
const RETRY_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Initial delay before another scrub checks whether the detected corruption is still there.
const RECHECK_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Interval between warnings while a repair is waiting for a leader.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Free space needed, in multiples of the old store's size: to run a repair, and to keep the
/// quarantined files.
const REPAIR_SPACE_FACTOR: u64 = 2;
const KEEP_QUARANTINE_SPACE_FACTOR: u64 = 4;
/// Bytes charged to the rate limit for each row on top of its size, to also bound the CPU time
/// spent on small rows.
const ROW_COST_BYTES: usize = 64;
/// Bytes read between sleeps. A request on the same CPU core may be delayed by a whole burst.
const BURST_BYTES: usize = 16 * 1024;

/// How fast a scrub reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScrubRate {
    /// At `--scrub-bytes-per-second`.
    Limited,
    /// Unthrottled, because another member is waiting for the result.
    Urgent,
}

/// Serializes a member's scrubs.
#[derive(Default)]
pub(crate) struct ScrubState {
    /// Held during a scrub.
    running: parking_lot::Mutex<()>,
    /// The number of running or queued urgent scrubs. While it is nonzero, the running scrub is
    /// not throttled.
    urgent_count: AtomicUsize,
}

impl Member {
    /// Runs a scrub, once any scrub in progress has finished. Corruption is reported in the
    /// response. A [`ScrubRate::Limited`] scrub stops if this future is dropped, for example
    /// because its client has disconnected.
    ///
    /// # Errors
    /// An engine error or `Unknown` on an I/O failure, or `Stopped` if the scrub thread has died.
    /// Safe to retry.
    pub async fn scrub(self: &Arc<Self>, rate: ScrubRate) -> Result<ScrubResponse, RequestError> {
        if !self.options.use_os_threads {
            return self.scrub_blocking(ScrubRate::Urgent, &|| false);
        }
        let (member, (done, result)) = (Arc::clone(self), oneshot::channel());
        // Avoid the blocking pool, because runtime shutdown would wait for the scrub.
        let thread = thread::Builder::new().name("scrub".to_owned());
        thread
            .spawn(move || {
                let is_cancelled = || rate == ScrubRate::Limited && done.is_closed();
                let response = member.scrub_blocking(rate, &is_cancelled);
                drop(done.send(response));
            })
            .map_err(|error| RequestError::Unknown(format!("cannot start a scrub: {error}")))?;
        result.await.unwrap_or(Err(EtcdError::Stopped.into()))
    }

    fn scrub_blocking(
        &self,
        rate: ScrubRate,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<ScrubResponse, RequestError> {
        let urgent_increment = usize::from(rate == ScrubRate::Urgent);
        self.scrubs
            .urgent_count
            .fetch_add(urgent_increment, Ordering::Relaxed);
        let running = self.scrubs.running.lock();
        let started = Instant::now();
        let known_corruption = self.health.corruption();
        let mut limit_rate = self.rate_limiter();
        let result = self.verify_storage(known_corruption.as_ref(), &mut |bytes| {
            if is_cancelled() {
                let reason = "the scrub was cancelled, because its client has disconnected";
                return Err(EngineError::Storage(reason.to_owned()));
            }
            limit_rate(bytes);
            Ok(())
        });
        drop(running);
        self.scrubs
            .urgent_count
            .fetch_sub(urgent_increment, Ordering::Relaxed);
        match &result {
            Ok(None) => {
                self.health.record_clean_scrub();
                tracing::info!(
                    took = ?started.elapsed(),
                    "finished scrub: all stored data was read, and is intact"
                );
            }
            Ok(Some(corruption)) => tracing::error!(corruption, "a scrub found corruption"),
            Err(error) => tracing::warn!(%error, "cannot complete a scrub"),
        }
        Ok(ScrubResponse {
            corruption: result?.unwrap_or_default(),
        })
    }

    /// Records and returns the first corruption found. A corrupt snapshot is rebuilt immediately.
    fn verify_storage(
        &self,
        suspected: Option<&Corruption>,
        throttle: &mut Throttle<'_>,
    ) -> Result<Option<String>, RequestError> {
        let engines = self.state_machine.engines();
        match engines.verify_live(&*self.keyspace.reader().engine(), throttle) {
            Err(error) if error.is_corruption() => {
                let reason =
                    format!("a checkpoint of the live store failed its verification: {error}");
                self.health.report(CorruptionKind::Store, &reason);
                self.health.record_failed_verification(suspected);
                return Ok(Some(reason));
            }
            result => result?,
        }
        let consensus = &self.replication.consensus;
        // The log is small, so a cancelled scrub reads the rest of it, and stops at the snapshot.
        match consensus.verify_log(&mut |bytes| drop(throttle(bytes))) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                self.health.record_failed_verification(suspected);
                return Ok(Some(error.to_string()));
            }
            result => result.map_err(|error| RequestError::Unknown(error.to_string()))?,
        }
        // Valid checksums do not clear a hash mismatch, because diverged data can have valid
        // checksums.
        let suspected = suspected.filter(|suspected| suspected.kind != CorruptionKind::Hash);
        self.health.record_passed_verification(suspected);

        let Some(snapshot) = self.state_machine.current_snapshot() else {
            return Ok(None);
        };
        let reason = match engines.verify(&snapshot.directory, throttle) {
            Ok(actual) if actual == snapshot.applied => return Ok(None),
            Ok(actual) => {
                format!(
                    "its applied state is {actual:?} instead of {:?}",
                    snapshot.applied
                )
            }
            Err(EngineError::Corrupt(reason)) => reason,
            Err(error) => return Err(error.into()),
        };
        self.health.record_corrupt_snapshot();
        consensus.replace_snapshot();
        Ok(Some(format!(
            "the snapshot is corrupt, and is being rebuilt from the intact store: {reason}"
        )))
    }

    fn rate_limiter(&self) -> impl FnMut(usize) {
        let rate = self.options.scrub_bytes_per_second;
        let mut cost = 0;
        let mut bytes_read = 0;
        let mut burst_started = Instant::now();
        move |bytes| {
            bytes_read += bytes;
            cost += bytes + ROW_COST_BYTES;
            if cost < BURST_BYTES {
                return;
            }
            METRICS
                .scrub_bytes
                .inc_by(std::mem::take(&mut bytes_read) as u64);
            if rate > 0 && self.scrubs.urgent_count.load(Ordering::Relaxed) == 0 {
                let budget = Duration::from_secs_f64(cost as f64 / rate as f64);
                thread::sleep(budget.saturating_sub(burst_started.elapsed()));
            }
            cost = 0;
            burst_started = Instant::now();
        }
    }

    /// Removes the corrupt files that repairs have quarantined (moved aside). Keeps the files of
    /// the latest repair, unless `include_latest`.
    async fn remove_quarantined_files(&self, include_latest: bool) {
        let parents = self.options.quarantine_directories.iter();
        let directories =
            parents.flat_map(|parent| quarantine_directories(&self.health, parent, include_latest));
        for directory in directories.collect::<Vec<_>>() {
            tracing::warn!(
                directory = %directory.display(),
                "removing quarantined files, which a storage repair had moved aside"
            );
            let removal = tokio::task::spawn_blocking(move || std::fs::remove_dir_all(directory));
            if let Ok(Err(error)) = removal.await {
                tracing::warn!(%error, "cannot remove quarantined files");
            }
        }
    }

    /// Whether free disk space is below `factor` times the size of the quarantined stores.
    fn is_short_of_space(&self, factor: u64) -> bool {
        let parents = self.options.quarantine_directories.iter();
        let directories =
            parents.flat_map(|parent| quarantine_directories(&self.health, parent, true));
        let bytes: u64 = directories
            .map(|directory| file_bytes(&directory.join("store")))
            .sum();
        bytes > 0
            && self
                .disk_space()
                .is_some_and(|space| space.free < factor * bytes)
    }
}

/// Frees disk space for the repair in progress, and cleans up once it has finished.
pub(crate) async fn clean_up_after_repair(member: Arc<Member>) {
    if !member.options.use_os_threads {
        return;
    }
    let Some(kind) = member.health.kind_of_latest_repair() else {
        return;
    };

    // The incoming snapshot may need the disk space of the quarantined files. Delete them only
    // after the leader has passed a scrub, because they may be the best copy of the data if the
    // leader is corrupt too.
    let mut needs_space = member.is_short_of_space(REPAIR_SPACE_FACTOR);
    let mut warned_at = tokio::time::Instant::now();
    while member.health.recovery().is_some() {
        if member.replication.leader().is_none() && warned_at.elapsed() >= WARNING_INTERVAL {
            warned_at = tokio::time::Instant::now();
            tracing::warn!(
                "the repair is waiting for a leader: start the other members; if they are also damaged, restore a snapshot, \
                 or salvage the data as docs/operations/self-healing.md describes"
            );
        }

        let log = member
            .health
            .log_condition(member.replication.consensus.log_state().last);
        if needs_space
            && let Some(source) = member.find_repair_source().await
            && source.leader.check_replaces(log).is_ok()
        {
            member.remove_quarantined_files(true).await;
            needs_space = false;
        }
        if !member.replication.sleep(POLL_INTERVAL).await {
            return;
        }
    }

    let is_low_on_space =
        kind != CorruptionKind::Hash && member.is_short_of_space(KEEP_QUARANTINE_SPACE_FACTOR);
    member.remove_quarantined_files(is_low_on_space).await;
}

/// Runs scheduled and requested scrubs until the member stops.
pub(crate) async fn run(member: Arc<Member>) {
    let mut last_attempt: Option<tokio::time::Instant> = None;
    let mut rechecked_at = tokio::time::Instant::now();
    let mut recheck_delay = RECHECK_INTERVAL_MIN;
    let mut changes = member.health.subscribe();
    // Set while the storage is intact and no scrub is due.
    let mut idle_time: Option<Duration> = None;
    loop {
        let was_idle = idle_time.is_some();
        tokio::select! {
            biased;
            () = member.replication.stopped() => return,
            () = tokio::time::sleep(idle_time.take().unwrap_or(POLL_INTERVAL)) => {}
            Ok(()) = changes.changed(), if was_idle => {}
        }

        if member.health.recovery().is_some() {
            continue;
        }

        let now = tokio::time::Instant::now();
        let totals = member.health.totals();
        let age = health::now().abs_diff(totals.scrubbed_at.max(totals.created_at));
        let is_scheduled = member.options.scrub_interval.is_some_and(|interval| {
            Duration::from_secs(age) >= interval
                && last_attempt.is_none_or(|at| now - at >= interval.min(RETRY_INTERVAL))
        });

        // Even confirmed damage can go away, for example when a volume returns. Recheck it with
        // exponential backoff.
        let is_intact = member.health.corruption().is_none();
        if is_intact || was_idle {
            rechecked_at = now;
            recheck_delay = RECHECK_INTERVAL_MIN;
        }
        let is_recheck = now - rechecked_at >= recheck_delay;

        if member.health.take_scrub_request() {
            // The result is logged.
            let _ = member.scrub(ScrubRate::Urgent).await;
        } else if (is_scheduled || is_recheck) && member.scrubs.running.try_lock().is_some() {
            last_attempt = Some(now);
            rechecked_at = now;
            recheck_delay = (2 * recheck_delay).min(RETRY_INTERVAL);
            let member = Arc::clone(&member);
            tokio::spawn(async move { member.scrub(ScrubRate::Limited).await });
        } else if is_intact {
            let interval = member.options.scrub_interval.unwrap_or(Duration::MAX);
            let until_due = interval.saturating_sub(Duration::from_secs(age));
            idle_time = Some(until_due.clamp(POLL_INTERVAL, IDLE_POLL_INTERVAL));
        }
    }
}
