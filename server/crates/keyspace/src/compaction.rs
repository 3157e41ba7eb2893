//! Physical compaction: deletes compacted revisions in the background.
//!
//! A compaction takes effect logically when its log entry is applied: older revisions become
//! unreadable. Each member then deletes them on its own, throttled to leave room for requests.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use metastore_store::{EngineError, Reader};
use metastore_telemetry::metrics::METRICS;
use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

/// The delay after a step has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// How many recent compaction hashes are retained; etcd's `hashStorageMaxSize`.
const HASHES_MAX: usize = 10;
/// Above this store size, compactions are not hashed, because hashing scans the whole store. A scan
/// of this size takes a few hundred milliseconds.
const HASHED_BYTES_MAX: u64 = 64 << 20;

/// State shared with the compaction thread: pending work, progress, and etcd-compatible compaction
/// hashes.
#[derive(Default)]
pub struct Compaction {
    work: Mutex<WorkQueue>,
    wakeup: Condvar,
    finished: watch::Sender<i64>,
    hashes: Mutex<BTreeMap<i64, CompactionHash>>,
}

/// The HashKV up to a compaction's revision, computed before anything is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionHash {
    /// The hash.
    pub hash: u32,
    /// The previous compact revision, or -1 if there was none.
    pub compact_revision: i64,
}

#[derive(Default)]
struct WorkQueue {
    pending: bool,
    closed: bool,
    /// Compactions waiting to be hashed, as (previous revision, revision).
    hash_queue: VecDeque<(i64, i64)>,
}

impl Compaction {
    /// Requests the hash of the compaction at `revision`. Call this before the new compact revision
    /// is written to storage, so that the hash is computed before anything is deleted.
    pub fn queue_hash(&self, previous: i64, revision: i64) {
        let mut work = self.work.lock();
        work.hash_queue.push_back((previous, revision));
        if work.hash_queue.len() > HASHES_MAX {
            work.hash_queue.pop_front();
        }
    }

    /// The hash of the compaction at `revision`, if it is still retained.
    pub fn hash(&self, revision: i64) -> Option<CompactionHash> {
        self.hashes.lock().get(&revision).copied()
    }

    /// Cancels pending hashes before a snapshot is installed, because the snapshot may lack the
    /// revisions to be hashed.
    pub fn clear_queued_hashes(&self) {
        self.work.lock().hash_queue.clear();
    }

    /// Hashes the queued compactions up to `max_revision`, the compact revision of `reader`.
    fn hash_up_to(&self, reader: &Reader, max_revision: i64) -> Result<(), EngineError> {
        loop {
            let next = {
                let mut work = self.work.lock();
                match work.hash_queue.front() {
                    Some((_, revision)) if *revision <= max_revision => work.hash_queue.pop_front(),
                    Some(_) | None => None,
                }
            };
            let Some((compact_revision, revision)) = next else {
                return Ok(());
            };
            if reader.logical_bytes() > HASHED_BYTES_MAX {
                continue;
            }
            let hash = reader.compaction_hash(compact_revision, revision)?;
            let mut hashes = self.hashes.lock();
            hashes.insert(
                revision,
                CompactionHash {
                    hash,
                    compact_revision,
                },
            );
            if hashes.len() > HASHES_MAX {
                hashes.pop_first();
            }
        }
    }

    /// Wakes the compaction thread.
    pub fn wake(&self) {
        self.work.lock().pending = true;
        self.wakeup.notify_one();
    }

    /// Stops the thread after its current step.
    pub fn close(&self) {
        self.work.lock().closed = true;
        self.wakeup.notify_one();
    }

    /// Waits until the compaction at `revision` has physically finished on this member.
    pub async fn wait_finished(&self, revision: i64) {
        let mut finished = self.finished.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = finished.wait_for(|finished| *finished >= revision).await;
    }

    /// Runs the compaction thread. Deletes batches of `batch_revisions`
    /// (`--compaction-batch-limit`) and sleeps for `sleep_interval`
    /// (`--compaction-sleep-interval`) between them. A step that fails is passed to `on_error`,
    /// and retried: history that has not been deleted does no harm.
    pub fn run(
        &self,
        reader: impl Fn() -> Arc<Reader>,
        update_size: impl Fn(),
        batch_revisions: usize,
        sleep_interval: Duration,
        on_error: impl Fn(EngineError),
    ) {
        // Resume a compaction that a crash interrupted.
        self.wake();
        while self.wait(None) {
            let started = Instant::now();
            let finished_before = reader().finished_compact_revision();
            loop {
                let step_started = Instant::now();
                let reader = reader();

                // Read the compact revision once, so that this step deletes no revisions for a
                // newer compaction that has not been hashed yet.
                let max_revision = reader.compact_revision();
                let hash_result = self.hash_up_to(&reader, max_revision);
                let delete = || reader.collect_garbage_step_up_to(max_revision, batch_revisions);
                let has_more = match hash_result.and_then(|()| delete()) {
                    Ok(has_more) => has_more,
                    Err(error) => {
                        on_error(error);
                        if !self.wait(Some(RETRY_DELAY)) {
                            return;
                        }
                        continue;
                    }
                };

                METRICS
                    .compaction_pause_milliseconds
                    .observe(step_started.elapsed().as_millis() as f64);
                update_size();

                if !has_more {
                    METRICS
                        .compaction_total_milliseconds
                        .observe(started.elapsed().as_millis() as f64);
                    METRICS.compaction_last.set(unix_seconds());
                    let finished = reader.finished_compact_revision();
                    if finished > finished_before {
                        tracing::info!(
                            "compact-revision" = finished,
                            took = ?started.elapsed(),
                            "finished scheduled compaction"
                        );
                    }
                    self.finished.send_replace(finished);
                    break;
                }

                if !self.wait(Some(sleep_interval)) {
                    return;
                }
            }
        }
    }

    /// Sleeps for `sleep_interval` or, if it is `None`, waits for work. Returns false once closed.
    fn wait(&self, sleep_interval: Option<Duration>) -> bool {
        let mut work = self.work.lock();
        match sleep_interval {
            Some(sleep_interval) => {
                if !work.closed {
                    self.wakeup.wait_for(&mut work, sleep_interval);
                }
            }
            None => {
                while !work.pending && !work.closed {
                    self.wakeup.wait(&mut work);
                }
                work.pending = false;
            }
        }
        !work.closed
    }
}

fn unix_seconds() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.map_or(0, |time| i64::try_from(time.as_secs()).unwrap_or(i64::MAX))
}
