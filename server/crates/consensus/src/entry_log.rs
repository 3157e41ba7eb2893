//! The interface to the Raft log.

use std::io;
use std::path::PathBuf;

use metastore_proto::LogIndex;
use metastore_raft_log::{Completion, LogEntry, LogError, LogPosition, LogState, RaftLog};

/// An ordered, durable log of entries and votes. [`metastore_raft_log`] is the production
/// implementation.
///
/// All writes, including votes, become durable in submission order.
pub trait EntryLog: Send + Sync + 'static {
    /// State of the log, read from memory.
    fn state(&self) -> LogState;
    /// Appends contiguous entries. They are readable when this returns, and `done` is called after
    /// the sync.
    fn append(&self, entries: Vec<LogEntry>, done: Completion);
    /// Saves a vote.
    fn save_vote(&self, vote: bytes::Bytes, done: Completion);
    /// Records the commit position. It is only a hint, so it need not be synced.
    fn save_committed(&self, committed: LogPosition);
    /// Drops the entries after `last_kept`.
    fn truncate_after(&self, last_kept: Option<LogPosition>, done: Completion);
    /// Drops the entries up to `up_to`, which may be beyond the end of the log.
    fn purge(&self, up_to: LogPosition, done: Completion);
    /// Reads the entries in `[from, to)`, up to `max_bytes`. Always returns at least one entry.
    ///
    /// # Errors
    /// `NotFound` if `from` is not in the log. `InvalidData` (corruption) and other I/O errors are
    /// fatal.
    fn read(&self, from: LogIndex, to: LogIndex, max_bytes: usize) -> io::Result<Vec<LogEntry>>;
    /// Reads and verifies the whole log on disk, calling `throttle` with the size of each read.
    ///
    /// # Errors
    /// `InvalidData` if the log is corrupt and needs a repair. After other I/O errors, retry later.
    fn verify(&self, _throttle: &mut dyn FnMut(usize)) -> io::Result<()> {
        Ok(())
    }
    /// See [`RaftLog::abandon_lost_segments`].
    fn abandon_lost_segments(&self) -> Option<PathBuf> {
        None
    }
    /// See [`RaftLog::abandon_all_segments`].
    fn abandon_all_segments(&self) {}
    /// See [`RaftLog::has_abandoned_segments`].
    fn has_abandoned_segments(&self) -> bool {
        false
    }
    /// Whether reading this entry needs disk I/O.
    fn is_only_on_disk(&self, _index: LogIndex) -> bool {
        false
    }
    /// If enabled, writes, syncs and completion callbacks run on the calling thread. That is
    /// cheaper than handing them to the log's writer thread, provided that the caller has
    /// nothing else to do.
    fn set_inline_writes(&self, _inline_writes: bool) {}
    /// Bytes queued for writing.
    fn queued_bytes(&self) -> usize {
        0
    }
    /// The index up to which the log must be purged to fit in `max_bytes`, or `None` if a purge
    /// need not or cannot free anything.
    fn purge_index_for_size(&self, _max_bytes: u64) -> Option<LogIndex> {
        None
    }
    /// Writes the commit position last passed to [`EntryLog::save_committed`]. Called once per
    /// heartbeat interval.
    fn write_commit_hints(&self) {}
    /// Flushes the log and stops its threads.
    fn close(&self);
}

impl EntryLog for RaftLog {
    fn state(&self) -> LogState {
        self.state()
    }

    fn append(&self, entries: Vec<LogEntry>, done: Completion) {
        self.append(entries, done);
    }

    fn save_vote(&self, vote: bytes::Bytes, done: Completion) {
        self.save_vote(vote, done);
    }

    fn save_committed(&self, committed: LogPosition) {
        self.save_committed(committed);
    }

    fn truncate_after(&self, last_kept: Option<LogPosition>, done: Completion) {
        self.truncate_after(last_kept, done);
    }

    fn purge(&self, up_to: LogPosition, done: Completion) {
        self.purge(up_to, done);
    }

    fn read(&self, from: LogIndex, to: LogIndex, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.read(from, to, max_bytes).map_err(read_error)
    }

    fn verify(&self, throttle: &mut dyn FnMut(usize)) -> io::Result<()> {
        self.verify(throttle).map_err(read_error)
    }

    fn abandon_lost_segments(&self) -> Option<PathBuf> {
        self.abandon_lost_segments()
    }

    fn abandon_all_segments(&self) {
        self.abandon_all_segments();
    }

    fn has_abandoned_segments(&self) -> bool {
        self.has_abandoned_segments()
    }

    fn is_only_on_disk(&self, index: LogIndex) -> bool {
        self.is_only_on_disk(index)
    }

    fn set_inline_writes(&self, inline_writes: bool) {
        self.set_inline_writes(inline_writes);
    }

    fn queued_bytes(&self) -> usize {
        self.queued_bytes()
    }

    fn purge_index_for_size(&self, max_bytes: u64) -> Option<LogIndex> {
        self.purge_index_for_size(max_bytes)
    }

    fn write_commit_hints(&self) {
        self.write_commit_hints();
    }

    fn close(&self) {
        self.close();
    }
}

fn read_error(error: LogError) -> io::Error {
    let kind = if error.is_corruption() {
        io::ErrorKind::InvalidData
    } else if error.is_fatal() {
        io::ErrorKind::Other
    } else {
        io::ErrorKind::NotFound
    };
    io::Error::new(kind, error.full_message())
}
