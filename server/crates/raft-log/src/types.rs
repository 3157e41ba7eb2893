//! The log's public types.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use metastore_proto::{LogIndex, MemberId, Term};

/// One entry of the log. The payload is opaque to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The entry's index. Indexes are contiguous.
    pub index: LogIndex,
    /// The term in which the entry was created.
    pub term: Term,
    /// The content of the entry.
    pub payload: Bytes,
}

impl LogEntry {
    /// Term and index of the entry.
    pub fn position(&self) -> LogPosition {
        LogPosition {
            term: self.term,
            index: self.index,
        }
    }
}

/// Position of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// The term in which the entry was created.
    pub term: Term,
    /// Index of the entry.
    pub index: LogIndex,
}

impl fmt::Display for LogPosition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "index {} of term {}", self.index, self.term)
    }
}

/// A cheap copy of the log's in-memory state.
///
/// It includes all submitted requests, even those that are not yet durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The last purged entry, if any.
    pub purged: Option<LogPosition>,
    /// Last entry in the log (or `purged` when the log is empty).
    pub last: Option<LogPosition>,
    /// Last saved vote, opaque bytes.
    pub vote: Option<Bytes>,
    /// The last saved commit position. Only a hint, because saving it does not trigger a sync.
    pub committed: Option<LogPosition>,
}

impl LogState {
    /// Index of the first entry that may still be read.
    pub(crate) fn first_index(&self) -> u64 {
        next_index(self.purged).unwrap_or(0)
    }
}

/// The index after `last`, or `None` for a new log, whose first entry may be 0 or 1.
pub(crate) fn next_index(last: Option<LogPosition>) -> Option<u64> {
    last.map(|position| position.index.0 + 1)
}

/// Whether an entry with `index` may follow a log that ends at `last`.
pub(crate) fn is_valid_next_index(last: Option<LogPosition>, index: u64) -> bool {
    match next_index(last) {
        Some(next) => index == next,
        None => index <= 1,
    }
}

/// Called exactly once: with `Ok` when this and all earlier requests are durable, or with `Err` if
/// the request is invalid or the log has failed.
///
/// The callback runs on the writer thread, or on the caller's thread if writes are inline or the
/// request is rejected immediately. It must be quick. If it panics on the writer thread, all later
/// requests fail.
pub type Completion = Box<dyn FnOnce(std::io::Result<()>) + Send>;

/// The member that owns a log. Opening another member's log fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogIdentity {
    /// The cluster ID.
    pub cluster_id: u64,
    /// The member ID.
    pub member_id: MemberId,
}

/// Metrics hooks for the writer. All methods default to no-ops.
///
/// They run on the writer thread between writes, so they must be quick.
pub trait Observer: Send + Sync {
    /// Reports one group commit's write: its size including framing, its record count and its
    /// latency (etcd: `etcd_disk_wal_write_duration_seconds`,
    /// `etcd_disk_wal_write_bytes_total`).
    fn on_write(&self, bytes: u64, records: u64, duration: Duration) {
        let _ = (bytes, records, duration);
    }

    /// Reports the latency of a successful `fdatasync` (etcd:
    /// `etcd_disk_wal_fsync_duration_seconds`).
    fn on_sync(&self, duration: Duration) {
        let _ = duration;
    }

    /// Reports a segment rotation.
    fn on_new_segment(&self) {}
}

/// Log options.
#[derive(Clone)]
pub struct LogOptions {
    /// Segment size in bytes; default 64 MiB, close to etcd's 64 MB. Must be at least
    /// [`LogOptions::SEGMENT_BYTES_MIN`], below 4 GiB, and a multiple of 512. It may change across
    /// restarts. An oversized entry gets a larger segment.
    pub segment_bytes: u64,
    /// Cache size for written entries, counting payloads plus a fixed overhead per entry. The
    /// default of 8 MiB is enough for the apply loop and up-to-date followers. With 0, only
    /// unwritten entries are cached.
    pub cache_bytes: usize,
    /// Maximum bytes queued for writing; default 512 MiB.
    ///
    /// The log never blocks its caller, so exceeding this limit puts the log in a permanent error
    /// state: a disk this far behind has stopped working. Callers should apply backpressure
    /// well below the limit, using [`RaftLog::queued_bytes`](crate::RaftLog::queued_bytes).
    pub queue_bytes_max: usize,
    /// Skips fsync on appends, for tests only; default false. A machine crash can then lose
    /// acknowledged data.
    pub unsafe_no_sync: bool,
    /// Metrics hooks; default none.
    pub observer: Option<Arc<dyn Observer>>,
}

impl LogOptions {
    /// The minimum segment size. It fits the header, the initial state records and a few entries.
    pub const SEGMENT_BYTES_MIN: u64 = 16 * 1024;
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 * 1024 * 1024,
            cache_bytes: 8 * 1024 * 1024,
            queue_bytes_max: 512 * 1024 * 1024,
            unsafe_no_sync: false,
            observer: None,
        }
    }
}

impl fmt::Debug for LogOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            segment_bytes,
            cache_bytes,
            queue_bytes_max,
            unsafe_no_sync,
            observer,
        } = self;
        formatter
            .debug_struct("LogOptions")
            .field("segment_bytes", segment_bytes)
            .field("cache_bytes", cache_bytes)
            .field("queue_bytes_max", queue_bytes_max)
            .field("unsafe_no_sync", unsafe_no_sync)
            .field("observer", &observer.is_some())
            .finish()
    }
}
