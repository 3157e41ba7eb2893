//! Triggers manual compactions of tombstones that slow down scans, and of files full of deleted
//! rows.
//!
//! RocksDB compacts based on write volume. It does not know that scans keep skipping the same
//! tombstones, or that a small tombstone covers a large value.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use metastore_store::engine::{EngineError, Table, WriteBatch};
use parking_lot::{Condvar, Mutex};
use rocksdb::perf::{PerfContext, PerfMetric};
use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions, DB, properties};

use crate::error::{io_error, operation_error};
use crate::options::{LATEST, family_names};

/// How often file sizes and wasted work are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A scan that skips fewer entries is not worth recording.
const SKIPPED_MIN: u64 = 256;
/// The flush before a compaction costs about as much as skipping this many entries in a scan. A
/// range is compacted once scans have wasted as much work on it as the compaction costs, so that
/// neither cost dominates.
const FLUSH_COST: u64 = 500_000;
/// A compaction rewrites this many bytes in the time that a scan takes to skip one entry.
const BYTES_PER_SKIPPED_ENTRY: u64 = 16;
/// A batch that deletes this many rows of a table is a bulk deletion. It is recorded as a
/// [`SlowRange`] right away.
const BULK_DELETION_ROWS: u64 = 1024;
/// Each row that a bulk deletion removes counts as this many skipped entries. About 8,000 rows then
/// trigger a compaction, so even a single late batch of a large deletion gets compacted.
const SKIPPED_PER_DELETED_ROW: u64 = 64;
/// A bulk deletion counts as finished after this long without a batch.
const DELETION_IDLE_TIME: Duration = Duration::from_millis(100);
/// The maximum number of slow ranges tracked. Beyond it, the range with the least waste is evicted.
const SLOW_RANGES_MAX: usize = 64;

/// Once a table's files exceed this multiple of the recent peak logical size, writes are throttled.
const BACKPRESSURE_FACTOR: u64 = 3;
const BACKPRESSURE_BYTES_PER_SECOND: f64 = (16 << 20) as f64;
/// The backoff after a compaction that freed little, for example because an export still pins the
/// rows.
const BACKOFF: Duration = Duration::from_secs(30);

/// RocksDB's error if it has changed an option, but could not write the OPTIONS file.
const OPTIONS_NOT_PERSISTED: &str = "Unable to persist options";

/// The number of tombstones and old versions that this thread's iterators have skipped. RocksDB
/// also counts each visited row as one skipped entry.
pub(crate) fn skipped_entries() -> u64 {
    let context = PerfContext::default();
    context.metric(PerfMetric::InternalKeySkippedCount)
        + context.metric(PerfMetric::InternalDeleteSkippedCount)
}

/// A key range on which scans have wasted work. The bounds are inclusive, and `None` is unbounded.
#[derive(Clone)]
pub(crate) struct SlowRange {
    family: &'static str,
    lower: Vec<u8>,
    upper: Option<Vec<u8>>,
    /// The entries that scans have skipped.
    skipped: u64,
    /// The rows that bulk deletions have removed.
    deleted_rows: u64,
}

impl SlowRange {
    /// The work that scans have wasted or are expected to waste, in skipped entries.
    const fn waste(&self) -> u64 {
        self.skipped + self.deleted_rows * SKIPPED_PER_DELETED_ROW
    }

    /// The bulk deletions of a batch in the tables that requests scan.
    pub(crate) fn from_batch(batch: &WriteBatch) -> [Option<Self>; 2] {
        let keys = batch.latest.iter().filter(|(_, row)| row.is_none());
        let keys = keys.map(|(key, _)| (&key[..], &key[..], 1));

        let table = Table::LeaseKeys;
        let rows = batch
            .rows
            .iter()
            .filter(|(of, _, row)| *of == table && row.is_none());
        let rows = rows.map(|(_, key, _)| (&key[..], &key[..], 1));
        let ranges = batch.delete_ranges.iter().filter(|it| it.table == table);
        let ranges = ranges.map(|it| (&it.first[..], &it.last[..], it.rows));
        [
            Self::from_deletions(LATEST, keys),
            Self::from_deletions(table.name(), rows.chain(ranges)),
        ]
    }

    /// The range that covers all deletions, if they are a bulk deletion. Each has a first key, a
    /// last key and a number of rows.
    fn from_deletions<'a>(
        family: &'static str,
        deletions: impl Iterator<Item = (&'a [u8], &'a [u8], u64)> + Clone,
    ) -> Option<Self> {
        let rows = deletions.clone().map(|(_, _, rows)| rows).sum();
        if rows < BULK_DELETION_ROWS {
            return None;
        }
        let lower = deletions.clone().map(|(first, _, _)| first).min()?.to_vec();
        let upper = deletions.map(|(_, last, _)| last).max().map(Vec::from);
        Some(Self {
            family,
            lower,
            upper,
            skipped: 0,
            deleted_rows: rows,
        })
    }

    /// Accounts for the compaction of `compacted`. Returns false if this range needs no further
    /// compaction. Rows that were deleted while the compaction ran still have their tombstones.
    fn subtract_compacted(&mut self, compacted: &Self) -> bool {
        if self.overlaps(
            compacted.family,
            &compacted.lower,
            compacted.upper.as_deref(),
        ) {
            self.skipped = 0;
            self.deleted_rows = self.deleted_rows.saturating_sub(compacted.deleted_rows);
        }
        self.waste() > 0
    }

    fn overlaps(&self, family: &str, lower: &[u8], upper: Option<&[u8]>) -> bool {
        self.family == family
            && upper.is_none_or(|upper| self.lower[..] <= *upper)
            && self.upper.as_deref().is_none_or(|upper| lower <= upper)
    }
}

/// The sizes, in bytes, that determine a table's space limit.
#[derive(Clone, Copy)]
struct SpaceUsage {
    logical: u64,
    peak_logical: u64,
    free: u64,
    slack: u64,
    /// Whether a view, such as that of an export, keeps deleted rows from being dropped.
    has_views: bool,
}

impl SpaceUsage {
    /// Whether a table with files of this size should be compacted now.
    fn needs_compaction(self, file_bytes: u64) -> bool {
        let Self {
            logical,
            free,
            slack,
            has_views,
            ..
        } = self;
        // Tolerate as much garbage as the logical size, or less on a nearly full disk. Always
        // tolerate a quarter of the logical size, to bound write amplification.
        let garbage_max = (free / 4).clamp(logical / 4, logical);
        let output_bytes = if has_views {
            file_bytes
        } else {
            file_bytes.min(logical)
        };
        file_bytes > logical + garbage_max + slack && has_space_for_compaction(output_bytes, free)
    }

    /// How many more bytes may be written unthrottled.
    fn headroom(self, file_bytes: u64) -> u64 {
        (BACKPRESSURE_FACTOR * self.peak_logical + self.slack)
            .saturating_sub(file_bytes)
            .min(self.free / 4)
    }
}

/// Whether a compaction's output leaves disk space for the Raft log and for flushes. The input
/// files are only deleted when the compaction ends.
const fn has_space_for_compaction(output_bytes: u64, free_bytes: u64) -> bool {
    output_bytes <= free_bytes / 4 * 3
}

/// A pause in the compactions of oversized tables. It ends early if the view that pinned the rows
/// is closed, or before writes have used up the room that a compaction needs.
struct Backoff {
    until: Instant,
    until_written_bytes: u64,
    had_views: bool,
}

/// Owns the background thread. Dropping it cancels the database's background work.
pub(crate) struct Reclaimer {
    state: Arc<State>,
    thread: Option<JoinHandle<()>>,
}

struct State {
    db: Arc<DB>,
    directory: PathBuf,
    slack_bytes: u64,
    slow_ranges: Mutex<Vec<SlowRange>>,
    /// The latest batch of a bulk deletion, and when it was written.
    last_deletions: Mutex<Option<(SlowRange, Instant)>>,
    /// The store's logical size. Unset until the store first reports it.
    logical_bytes: OnceLock<AtomicU64>,
    /// The largest logical size since all tables were last within their space limit.
    peak_bytes: AtomicU64,
    written_bytes: AtomicU64,
    /// The value of `written_bytes` at which writes are throttled.
    throttle_threshold: AtomicU64,
    failure: OnceLock<rocksdb::Error>,
    closed: AtomicBool,
    /// Scans have wasted so much work that the thread should not wait for its next poll.
    has_slow_scans: AtomicBool,
    /// Notified on a write burst, and when `throttle_threshold`, `has_slow_scans` or `closed`
    /// changes.
    changed: (Mutex<()>, Condvar),
}

impl Reclaimer {
    /// Starts the background thread. `slack_bytes` is how far a table's files may exceed their
    /// space limit.
    pub(crate) fn start(
        db: Arc<DB>,
        directory: &Path,
        slack_bytes: u64,
    ) -> Result<Self, EngineError> {
        let state = Arc::new(State {
            db,
            directory: directory.to_owned(),
            slack_bytes,
            slow_ranges: Mutex::default(),
            last_deletions: Mutex::default(),
            logical_bytes: OnceLock::new(),
            peak_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            throttle_threshold: AtomicU64::new(u64::MAX),
            failure: OnceLock::new(),
            closed: AtomicBool::new(false),
            has_slow_scans: AtomicBool::new(false),
            changed: Default::default(),
        });

        let shared = Arc::clone(&state);
        let run = move || {
            if let Err(error) = shared.run() {
                let _ = shared.failure.set(error);
            }
        };
        let thread = thread::Builder::new().name("reclaim".into()).spawn(run);
        let thread = thread.map_err(|error| io_error("starting a thread for", directory, error))?;

        Ok(Self {
            state,
            thread: Some(thread),
        })
    }

    /// Records that a scan of `lower..=upper` visited `visited` rows while [`skipped_entries`] grew
    /// by `skipped`.
    pub(crate) fn record_scan(
        &self,
        family: &'static str,
        (lower, upper): (&[u8], Option<&[u8]>),
        visited: u64,
        skipped: u64,
    ) {
        // A few old versions per row are normal, and would reappear right after a compaction.
        let skipped = skipped.saturating_sub(4 * visited);
        if skipped >= SKIPPED_MIN {
            self.record(SlowRange {
                family,
                lower: lower.to_vec(),
                upper: upper.map(Vec::from),
                skipped,
                deleted_rows: 0,
            });
        }
    }

    /// Records a bulk deletion. A large deletion arrives as several batches, so ranges that arrive
    /// in quick succession are merged. The batch with the lowest keys arrives last: the store
    /// buffers those keys until it commits, but writes (spills) the higher keys early to save
    /// memory.
    pub(crate) fn record_deletions(&self, mut new_range: SlowRange, now: Instant) {
        let previous = self
            .state
            .last_deletions
            .lock()
            .replace((new_range.clone(), now));
        if let Some((
            SlowRange {
                family,
                lower,
                upper: Some(upper),
                ..
            },
            time,
        )) = previous
            && family == new_range.family
            && now - time < POLL_INTERVAL
        {
            new_range.lower = upper.min(new_range.lower);
            new_range.upper = new_range.upper.map(|upper| upper.max(lower));
        }
        self.record(new_range);
    }

    fn record(&self, new_range: SlowRange) {
        let mut ranges = self.state.slow_ranges.lock();
        let mut merged = new_range.clone();
        for range in ranges.extract_if(.., |range| {
            range.overlaps(
                new_range.family,
                &new_range.lower,
                new_range.upper.as_deref(),
            )
        }) {
            merged.lower = range.lower.min(merged.lower);
            merged.upper = range
                .upper
                .zip(merged.upper)
                .map(|(one, other)| one.max(other));
            merged.skipped += range.skipped;
            merged.deleted_rows += range.deleted_rows;
        }
        if merged.skipped / FLUSH_COST != (merged.skipped - new_range.skipped) / FLUSH_COST {
            self.state.has_slow_scans.store(true, Ordering::Relaxed);
            self.state.notify();
        }
        if ranges.len() == SLOW_RANGES_MAX {
            ranges.sort_unstable_by_key(|range| std::cmp::Reverse(range.waste()));
            ranges.pop();
        }
        ranges.push(merged);
    }

    pub(crate) fn set_logical_bytes(&self, bytes: u64) {
        let logical = self
            .state
            .logical_bytes
            .get_or_init(|| AtomicU64::new(bytes));
        logical.store(bytes, Ordering::Relaxed);
        self.state.peak_bytes.fetch_max(bytes, Ordering::Relaxed);
    }

    /// Backpressure: delays a write of `bytes` while the largest table has no headroom.
    ///
    /// # Errors
    /// [`EngineError`] if the background thread has failed. The member must stop.
    pub(crate) fn admit_write(&self, bytes: u64) -> Result<(), EngineError> {
        let state = &self.state;
        let written = state.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        if written / state.slack_bytes != (written + bytes) / state.slack_bytes {
            state.notify();
        }
        // While we wait, `throttle_threshold` may be recomputed from a `written_bytes` that already
        // includes this write. So the total that we compare must include this write too.
        let is_throttled = || written + bytes >= state.throttle_threshold.load(Ordering::Relaxed);
        if is_throttled() {
            let delay = Duration::from_secs_f64(bytes as f64 / BACKPRESSURE_BYTES_PER_SECOND);
            state.wait_while(delay, is_throttled);
        }
        state.failure.get().map_or(Ok(()), |failure| {
            Err(operation_error(
                "reclaiming space",
                &state.directory,
                failure,
            ))
        })
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.state.closed.store(true, Ordering::Relaxed);
        self.state.notify();
        // Aborts the compaction that the thread may be waiting for.
        self.state.db.cancel_all_background_work(false);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl State {
    fn wait_while(&self, timeout: Duration, condition: impl Fn() -> bool) {
        let (lock, changed) = &self.changed;
        changed.wait_while_for(&mut lock.lock(), |()| condition(), timeout);
    }

    fn notify(&self) {
        let (lock, changed) = &self.changed;
        let _guard = lock.lock();
        changed.notify_all();
    }

    fn had_deletion_within(&self, period: Duration) -> bool {
        self.last_deletions
            .lock()
            .as_ref()
            .is_some_and(|(_, time)| time.elapsed() < period)
    }

    fn run(&self) -> Result<(), rocksdb::Error> {
        let is_open = || !self.closed.load(Ordering::Relaxed);
        // Also wake up after every `slack_bytes` written, so that a write burst is noticed before
        // the next poll.
        let bursts_written = || self.written_bytes.load(Ordering::Relaxed) / self.slack_bytes;
        let mut last_burst = 0;
        let mut backoff = None;
        let mut merges_deleted_keys = false;

        loop {
            self.allow_merges_that_fit(&mut merges_deleted_keys, self.free_bytes())?;

            // Tombstones slow down every scan until they are compacted, so poll more often during a
            // bulk deletion.
            let interval = if self.had_deletion_within(POLL_INTERVAL) {
                DELETION_IDLE_TIME
            } else {
                POLL_INTERVAL
            };
            self.wait_while(interval, || {
                is_open()
                    && bursts_written() == last_burst
                    && !self.has_slow_scans.swap(false, Ordering::Relaxed)
            });
            last_burst = bursts_written();

            while is_open()
                && backoff
                    .as_ref()
                    .is_none_or(|backoff| self.has_ended(backoff))
            {
                backoff = None;
                match self.compact_oversized_table()? {
                    None => break,
                    Some(true) => {}
                    Some(false) => backoff = Some(self.start_backoff()),
                }
            }
            if !is_open() {
                return Ok(());
            }

            self.update_backpressure()?;
            self.compact_slow_ranges()?;
        }
    }

    /// Enables the automatic compactions of `deleted_keys` while a copy of the table fits on the
    /// disk. While they are disabled, RocksDB does not stall writes because of the table's files.
    fn allow_merges_that_fit(
        &self,
        is_allowed: &mut bool,
        free_bytes: u64,
    ) -> Result<(), rocksdb::Error> {
        let Some(family) = self.db.cf_handle(Table::DeletedKeys.name()) else {
            return Ok(());
        };
        let fits = has_space_for_compaction(self.file_bytes(family)?, free_bytes);
        if fits == *is_allowed {
            return Ok(());
        }

        let option = (
            "disable_auto_compactions",
            if fits { "false" } else { "true" },
        );
        match self.db.set_options_cf(family, &[option]) {
            Ok(()) => {}
            // On a full disk, the option takes effect, and only the unused OPTIONS file is missing.
            Err(error) if error.as_ref().contains(OPTIONS_NOT_PERSISTED) => {}
            Err(error) => return Err(error),
        }
        *is_allowed = fits;
        Ok(())
    }

    /// `None` until the store has reported its size.
    fn space_usage(&self) -> Option<SpaceUsage> {
        Some(SpaceUsage {
            logical: self.logical_bytes.get()?.load(Ordering::Relaxed),
            peak_logical: self.peak_bytes.load(Ordering::Relaxed),
            free: self.free_bytes(),
            slack: self.slack_bytes,
            has_views: self.has_views(),
        })
    }

    fn has_views(&self) -> bool {
        let views = self.db.property_int_value(properties::NUM_SNAPSHOTS);
        views.is_ok_and(|views| views > Some(0))
    }

    fn start_backoff(&self) -> Backoff {
        let written = self.written_bytes.load(Ordering::Relaxed);
        Backoff {
            until: Instant::now() + BACKOFF,
            until_written_bytes: written
                .saturating_add((self.free_bytes() / 8).max(self.slack_bytes)),
            had_views: self.has_views(),
        }
    }

    fn has_ended(&self, backoff: &Backoff) -> bool {
        Instant::now() >= backoff.until
            || self.written_bytes.load(Ordering::Relaxed) >= backoff.until_written_bytes
            || (backoff.had_views && !self.has_views())
    }

    fn families(&self) -> impl Iterator<Item = &ColumnFamily> {
        family_names().filter_map(|name| self.db.cf_handle(name))
    }

    fn file_bytes(&self, family: &ColumnFamily) -> Result<u64, rocksdb::Error> {
        let bytes = self
            .db
            .property_int_value_cf(family, properties::LIVE_SST_FILES_SIZE)?;
        Ok(bytes.unwrap_or_default())
    }

    /// Sets how many more bytes may be written unthrottled. That budget applies until this function
    /// runs again, which may be only after a long compaction.
    fn update_backpressure(&self) -> Result<(), rocksdb::Error> {
        let Some(space) = self.space_usage() else {
            return Ok(());
        };
        let mut largest_table_bytes = 0;
        for family in self.families() {
            largest_table_bytes = self.file_bytes(family)?.max(largest_table_bytes);
        }
        let written = self.written_bytes.load(Ordering::Relaxed);
        self.throttle_threshold.store(
            written + space.headroom(largest_table_bytes),
            Ordering::Relaxed,
        );
        self.notify();
        Ok(())
    }

    /// Compacts one oversized table and returns whether it shrank by over 10%. Returns `None` if
    /// none is oversized.
    fn compact_oversized_table(&self) -> Result<Option<bool>, rocksdb::Error> {
        let Some(space) = self.space_usage() else {
            return Ok(None);
        };
        for family in self.families() {
            let bytes_before = self.file_bytes(family)?;
            if space.needs_compaction(bytes_before) {
                let written = self.written_bytes.load(Ordering::Relaxed);
                self.update_backpressure()?;
                self.compact(family, None, None);
                let added_bytes = self.written_bytes.load(Ordering::Relaxed) - written;
                return Ok(Some(
                    self.file_bytes(family)?.saturating_sub(added_bytes) < bytes_before / 10 * 9,
                ));
            }
        }
        self.peak_bytes.store(space.logical, Ordering::Relaxed);
        Ok(None)
    }

    /// The free disk space, or unlimited if unknown. The limit based on the logical size still
    /// applies.
    fn free_bytes(&self) -> u64 {
        let disk = rustix::fs::statvfs(&self.directory);
        disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn compact_slow_ranges(&self) -> Result<(), rocksdb::Error> {
        let mut ranges = self.slow_ranges.lock().clone();
        // Let a bulk deletion finish, unless its tombstones are already slowing down scans.
        let is_deleting = self.had_deletion_within(DELETION_IDLE_TIME);
        let waste = |range: &SlowRange| {
            if is_deleting {
                range.skipped
            } else {
                range.waste()
            }
        };
        ranges.retain(|range| waste(range) >= FLUSH_COST);

        for mut range in ranges {
            // Universal compaction always rewrites the whole table.
            if range.family == Table::DeletedKeys.name() {
                range.lower = Vec::new();
                range.upper = None;
            }

            let mut files = self.db.live_files()?;
            files.retain(|file| {
                let lower = file.start_key.as_deref().unwrap_or_default();
                range.overlaps(&file.column_family_name, lower, file.end_key.as_deref())
            });
            let bytes: u64 = files.iter().map(|file| file.size as u64).sum();
            if waste(&range) >= FLUSH_COST + bytes / BYTES_PER_SKIPPED_ENTRY
                && has_space_for_compaction(bytes, self.free_bytes())
                && let Some(family) = self.db.cf_handle(range.family)
            {
                self.compact(family, Some(&range.lower), range.upper.as_deref());
                self.slow_ranges
                    .lock()
                    .retain_mut(|slow| slow.subtract_compacted(&range));
            }
        }
        Ok(())
    }

    /// Flushes all tables together, and compacts a range down to the last level, where tombstones
    /// are dropped. A failure becomes the database's background error, which the next write
    /// returns.
    fn compact(&self, family: &ColumnFamily, lower: Option<&[u8]>, upper: Option<&[u8]>) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_cf_opt(family, lower, upper, &options);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_deleted_during_a_compaction_need_a_second_compaction() {
        let range = |upper: &[u8], skipped, deleted_rows| SlowRange {
            family: "latest",
            lower: b"a".to_vec(),
            upper: Some(upper.to_vec()),
            skipped,
            deleted_rows,
        };
        let compacted = range(b"m", 10, 100_000);
        let mut extended = range(b"z", 10, 200_000);
        assert!(extended.subtract_compacted(&compacted) && extended.waste() >= FLUSH_COST);
        assert!(
            !range(b"m", FLUSH_COST, 100_000).subtract_compacted(&compacted),
            "without new deletions, the range needs no second compaction"
        );
    }

    #[test]
    fn compaction_is_skipped_without_enough_free_space() {
        let nearly_full_disk = SpaceUsage {
            logical: 1000,
            peak_logical: 2000,
            free: 500,
            slack: 50,
            has_views: false,
        };
        assert!(!nearly_full_disk.needs_compaction(2000));
        assert!(
            SpaceUsage {
                logical: 300,
                ..nearly_full_disk
            }
            .needs_compaction(2000)
        );
    }

    #[test]
    fn compaction_threshold_depends_on_logical_size_and_free_space() {
        let ample_space = SpaceUsage {
            logical: 1000,
            peak_logical: 1200,
            free: 100_000,
            slack: 50,
            has_views: false,
        };
        assert!(!ample_space.needs_compaction(2050));
        assert!(ample_space.needs_compaction(2051));
        assert_eq!(ample_space.headroom(2051), 1599);
        assert!(ample_space.needs_compaction(4000));
        assert_eq!(ample_space.headroom(4000), 0);
        let low_space = SpaceUsage {
            free: 2000,
            ..ample_space
        };
        assert!(!low_space.needs_compaction(1550));
        assert!(low_space.needs_compaction(1551));
        assert_eq!(low_space.headroom(1551), 500);

        // A view may need all rows, and then the output is as large as the input.
        let exporting = SpaceUsage {
            has_views: true,
            ..low_space
        };
        assert!(!exporting.needs_compaction(1551));
    }

    #[test]
    fn backpressure_outlasts_a_compaction_that_frees_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        let db = Arc::new(DB::open_cf(&options, directory.path(), ["default"]).unwrap());
        db.put("pinned", "row").unwrap();
        db.flush().unwrap();
        let reclaimer = Reclaimer::start(db, directory.path(), 1).unwrap();
        reclaimer.set_logical_bytes(0);
        assert_eq!(
            reclaimer.state.compact_oversized_table().unwrap(),
            Some(false)
        );
        assert_eq!(
            reclaimer.state.throttle_threshold.load(Ordering::Relaxed),
            0
        );
    }

    /// A reclaimer whose thread has been stopped, because the thread would use the free space of
    /// the real disk.
    fn without_thread(db: Arc<DB>, directory: &Path) -> Reclaimer {
        let mut reclaimer = Reclaimer::start(db, directory, 1 << 20).unwrap();
        reclaimer.state.closed.store(true, Ordering::Relaxed);
        reclaimer.state.notify();
        reclaimer.thread.take().unwrap().join().unwrap();
        reclaimer
    }

    #[test]
    fn merges_count_as_allowed_only_if_the_option_has_taken_effect() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("primary");
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        let families = [Table::DeletedKeys.name()];
        let primary = DB::open_cf(&options, &path, families).unwrap();

        // A secondary instance rejects every change of its options.
        let secondary_path = directory.path().join("secondary");
        let secondary = DB::open_cf_as_secondary(&options, &path, &secondary_path, families);
        let reclaimer = without_thread(Arc::new(secondary.unwrap()), &path);
        let mut is_allowed = false;
        let result = reclaimer
            .state
            .allow_merges_that_fit(&mut is_allowed, 1 << 30);
        assert!(result.is_err() && !is_allowed);

        // Without its directory, as on a full disk, RocksDB cannot write the OPTIONS file.
        let reclaimer = without_thread(Arc::new(primary), &path);
        std::fs::remove_dir_all(&path).unwrap();
        let result = reclaimer
            .state
            .allow_merges_that_fit(&mut is_allowed, 1 << 30);
        assert!(result.is_ok() && is_allowed, "{result:?}");
    }

    #[test]
    fn deleted_keys_are_not_merged_on_a_full_disk() {
        let directory = tempfile::tempdir().unwrap();
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        let mut db = DB::open(&options, directory.path()).unwrap();
        options.set_compaction_style(rocksdb::DBCompactionStyle::Universal);
        db.create_cf(Table::DeletedKeys.name(), &options).unwrap();
        let db = Arc::new(db);
        let family = db.cf_handle(Table::DeletedKeys.name()).unwrap();
        let add_file = |key: u8| {
            db.put_cf(family, [key], "").unwrap();
            db.flush_cf(family).unwrap();
        };
        let settled_files = || {
            db.wait_for_compact(&rocksdb::WaitForCompactOptions::default())
                .unwrap();
            db.live_files().unwrap().len()
        };

        let reclaimer = without_thread(Arc::clone(&db), directory.path());
        let state = &reclaimer.state;
        let mut is_allowed = true;
        add_file(0);
        state.allow_merges_that_fit(&mut is_allowed, 0).unwrap();
        // More files than it takes to stop writes.
        (1..48).for_each(add_file);
        assert_eq!(settled_files(), 48);

        state
            .allow_merges_that_fit(&mut is_allowed, 1 << 30)
            .unwrap();
        assert!(settled_files() < 8);
    }

    #[test]
    fn the_batches_of_a_spilled_deletion_form_one_range() {
        let directory = tempfile::tempdir().unwrap();
        let db = Arc::new(DB::open_default(directory.path()).unwrap());
        let reclaimer = Reclaimer::start(db, directory.path(), 1 << 20).unwrap();
        let now = Instant::now();
        for key in [b"b", b"c", b"a"] {
            let keys = std::iter::repeat_n(&key[..], BULK_DELETION_ROWS as usize);
            let keys = keys.map(|key| (key, key, 1));
            reclaimer.record_deletions(SlowRange::from_deletions("latest", keys).unwrap(), now);
        }
        assert_eq!(reclaimer.state.slow_ranges.lock().len(), 1);
    }

    #[test]
    fn throttled_write_resumes_when_backpressure_ends() {
        let directory = tempfile::tempdir().unwrap();
        let db = Arc::new(DB::open_default(directory.path()).unwrap());
        let reclaimer = Reclaimer::start(db, directory.path(), 1 << 20).unwrap();
        let state = &reclaimer.state;
        // At the throttled rate, each of these writes would take a minute.
        state
            .throttle_threshold
            .store((1 << 30) + 1, Ordering::Relaxed);
        reclaimer.admit_write(1 << 30).unwrap();
        thread::scope(|scope| {
            let write = scope.spawn(|| reclaimer.admit_write(1 << 30));
            thread::sleep(Duration::from_millis(50));
            assert!(!write.is_finished());
            state.throttle_threshold.store(u64::MAX, Ordering::Relaxed);
            state.notify();
            write.join().unwrap().unwrap();
        });
    }
}
