//! The public handle to the log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use crate::cache::{EntryCache, ReadBudget};
use crate::directory::LogDirectory;
use crate::disk::Disk;
use crate::error::LogError;
use crate::index::IndexPoint;
use crate::record::{RecordKind, decode_position, entry_record_bytes, record_bytes};
use crate::recovery::{active_segment, recover};
use crate::repair::verify_segment;
use crate::segment::{RecordReader, Segment, VOTE_BYTES_MAX};
use crate::shared::{Failure, Inner, Operation, Request, Shared};
use crate::synced_end::{SegmentEnd, SyncedEnd};
use crate::types::{
    Completion, LogEntry, LogIdentity, LogIndex, LogOptions, LogPosition, LogState,
    is_valid_next_index, next_index,
};
use crate::writer::{self, Step, Writer};

/// Memory per queued request besides its payloads.
const REQUEST_OVERHEAD_BYTES: usize = 128;

/// The read size for entries, which matches the spacing of index points.
const READ_CHUNK_BYTES: usize = 64 * 1024;

/// Maximum entry payload. It is far above etcd's request limit, and keeps a single-entry segment
/// within 32-bit offsets.
const PAYLOAD_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Who runs the writer.
enum WriterMode {
    /// A dedicated thread, or the caller if inline writes are enabled.
    Thread(WriterThread),
    /// The caller of each request.
    Caller(Mutex<Option<Writer>>),
    /// The caller of [`RaftLog::step`].
    Step(Mutex<Option<Writer>>),
}

/// A writer shared by its thread and by callers that write inline.
struct WriterThread {
    /// `None` once the log is closed.
    writer: Arc<Mutex<Option<Writer>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// See [`RaftLog::set_inline_writes`].
    inline_writes: AtomicBool,
}

/// How soon a request is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteTiming {
    /// As soon as the disk is free.
    Immediate,
    /// With the next request, or when [`RaftLog::write_commit_hints`] is called.
    Deferred,
}

/// A handle to an open log. Clones share the log.
///
/// Dropping the last handle flushes the queue and closes the log. If the log has no writer thread,
/// the queue is discarded instead, as if the process had been killed.
///
/// # Examples
/// ```no_run
/// use metastore_raft_log::{LogEntry, LogIdentity, LogIndex, LogOptions, RaftLog, RealDisk, Term};
/// let identity = LogIdentity { cluster_id: 1, member_id: metastore_proto::MemberId(1) };
/// let log = RaftLog::open(std::sync::Arc::new(RealDisk), "wal".as_ref(), identity, LogOptions::default())?;
/// let entry = LogEntry { index: LogIndex(0), term: Term(1), payload: "hello".into() };
/// log.append(vec![entry], Box::new(|result| println!("synced: {result:?}")));
/// # Ok::<(), metastore_raft_log::LogError>(())
/// ```
#[derive(Clone)]
pub struct RaftLog {
    handle: Arc<Handle>,
}

struct Handle {
    shared: Arc<Shared>,
    writer_mode: WriterMode,
}

impl RaftLog {
    /// Opens a member's log, or creates one in an empty or missing directory, and spawns the writer
    /// thread.
    ///
    /// Blocks while it replays the segments or zeroes the first one.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if acknowledged data is damaged, which needs a repair. `Locked`,
    /// `WrongIdentity`, `Foreign`, `UnsupportedVersion`, `InvalidOptions` and `Io` need manual
    /// intervention.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        identity: LogIdentity,
        options: LogOptions,
    ) -> Result<Self, LogError> {
        let (shared, writer) = open_shared_and_writer(disk, directory, identity, options, true)?;
        let writer = Arc::new(Mutex::new(Some(writer)));
        let thread = {
            let shared = shared.clone();
            let writer = writer.clone();
            thread::Builder::new()
                .name("raft-log-writer".to_owned())
                .spawn(move || writer::run(&shared, &writer))
                .map_err(LogError::io("start the writer thread of", directory))?
        };
        Ok(Self::new(
            shared,
            WriterMode::Thread(WriterThread {
                writer,
                thread: Mutex::new(Some(thread)),
                inline_writes: AtomicBool::new(false),
            }),
        ))
    }

    /// Opens the log without threads, for simulations. Each request is written, synced and
    /// completed before it returns.
    ///
    /// # Errors
    /// A [`LogError`] such as `Corrupt`, which needs a repair, or `Io`. The member must not use the
    /// log.
    pub fn open_inline(
        disk: Arc<dyn Disk>,
        directory: &Path,
        identity: LogIdentity,
        options: LogOptions,
    ) -> Result<Self, LogError> {
        let (shared, writer) = open_shared_and_writer(disk, directory, identity, options, false)?;
        Ok(Self::new(
            shared,
            WriterMode::Caller(Mutex::new(Some(writer))),
        ))
    }

    /// Opens the log without threads, for simulations that model disk latency. Requests queue until
    /// [`RaftLog::step`].
    ///
    /// # Errors
    /// A [`LogError`] such as `Corrupt`, which needs a repair, or `Io`. The member must not use the
    /// log.
    pub fn open_stepwise(
        disk: Arc<dyn Disk>,
        directory: &Path,
        identity: LogIdentity,
        options: LogOptions,
    ) -> Result<Self, LogError> {
        let (shared, writer) = open_shared_and_writer(disk, directory, identity, options, false)?;
        Ok(Self::new(
            shared,
            WriterMode::Step(Mutex::new(Some(writer))),
        ))
    }

    fn new(shared: Arc<Shared>, writer_mode: WriterMode) -> Self {
        Self {
            handle: Arc::new(Handle {
                shared,
                writer_mode,
            }),
        }
    }

    /// Makes callers write, sync and run completions themselves instead of waking the writer
    /// thread. That saves two context switches per group commit, but blocks the caller. Only
    /// affects a log opened with [`RaftLog::open`].
    pub fn set_inline_writes(&self, inline_writes: bool) {
        if let WriterMode::Thread(thread) = &self.handle.writer_mode {
            thread.inline_writes.store(inline_writes, Ordering::Relaxed);
        }
    }

    /// Wakes the writer thread to write the commit positions that [`RaftLog::save_committed`] has
    /// queued. Call it periodically, because they are otherwise only written with the next
    /// request. Cheap if nothing is queued.
    pub fn write_commit_hints(&self) {
        let shared = &self.handle.shared;
        let mut inner = shared.inner.lock();
        if !inner.queue.is_empty() && inner.writer_parked {
            inner.writer_parked = false;
            shared.wake.notify_one();
        }
    }

    /// The state after all requests so far, including those not yet durable.
    pub fn state(&self) -> LogState {
        self.handle.shared.inner.lock().state.clone()
    }

    /// Whether recovery found less data than had been synced. If so, acknowledged entries or votes
    /// may be lost.
    ///
    /// The loss is undetectable after the next write, so the caller must durably record the loss
    /// before writing.
    pub fn has_lost_tail(&self) -> bool {
        self.handle.shared.has_lost_tail
    }

    /// Reads all synced records from disk and verifies their checksums, calling `throttle` with the
    /// size of each.
    ///
    /// # Errors
    /// An error that satisfies [`LogError::is_corruption`] if a segment is damaged or missing. The
    /// log stays usable.
    pub fn verify(&self, throttle: &mut dyn FnMut(usize)) -> Result<(), LogError> {
        let Shared {
            inner, directory, ..
        } = &*self.handle.shared;
        let SegmentEnd {
            mut sequence,
            offset: mut end,
            ..
        } = inner.lock().synced_end;
        // Newest first, because each header records where the previous segment ends.
        loop {
            let Some(segment) = inner.lock().segments.get(&sequence).cloned() else {
                return Ok(());
            };
            let is_deleted = (directory.disk.open(&segment.path))
                .is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            // A purge removes a segment from `segments` before it deletes the file, so a listed
            // file must exist.
            if is_deleted && inner.lock().segments.contains_key(&sequence) {
                return Err(LogError::corrupt(&segment.path, 0, "the file was deleted"));
            }
            end = verify_segment(&segment, directory.identity, end, throttle)?.previous_end;
            sequence -= 1;
        }
    }

    /// Checks whether another process has deleted, truncated or replaced a segment, and returns its
    /// path the first time. Call it periodically: writes to such a file succeed, but a restart
    /// loses them.
    ///
    /// The log then continues in a new segment. It is durable again once it has been purged up to
    /// [`RaftLog::purge_index_for_size`].
    pub fn abandon_lost_segments(&self) -> Option<PathBuf> {
        let Shared {
            inner, directory, ..
        } = &*self.handle.shared;
        let segments: Vec<_> = inner.lock().segments.values().cloned().collect();
        let end = inner.lock().synced_end;
        let lost = segments.into_iter().rfind(|segment| {
            let end = (segment.sequence == end.sequence).then_some(end.offset);
            directory.has_lost(segment) || directory.is_replaced(segment, end)
        })?;

        // A purge may have removed the segment in the meantime.
        inner.lock().segments.get(&lost.sequence)?;
        self.abandon(lost.sequence).then(|| lost.path.clone())
    }

    /// Continues in a new segment, because [`RaftLog::verify`] has found damage. The old segments
    /// are removed once the log has been purged up to [`RaftLog::purge_index_for_size`].
    pub fn abandon_all_segments(&self) {
        let active = active_segment(&self.handle.shared.inner.lock().segments);
        self.abandon(active.sequence);
    }

    /// Whether an abandoned segment has not been removed yet.
    pub fn has_abandoned_segments(&self) -> bool {
        self.handle.shared.inner.lock().has_abandoned_segments()
    }

    /// Abandons the segments up to `sequence`. Returns false if that had already been done.
    fn abandon(&self, sequence: u64) -> bool {
        let is_new = {
            let abandoned = &mut self.handle.shared.inner.lock().abandoned_segment;
            let before = *abandoned;
            *abandoned = before.max(Some(sequence));
            *abandoned != before
        };

        let request = Request::AbandonSegments(sequence);
        self.submit(WriteTiming::Deferred, None, |_, _| Ok((request, 0)));
        self.write_commit_hints();
        is_new
    }

    /// The index up to which the log must be purged for its files to fit in `max_bytes`, or `None`
    /// if a purge need not or cannot free any. The active segment cannot be freed, so if it alone
    /// exceeds `max_bytes`, all segments before it must go. An abandoned segment never fits.
    pub fn purge_index_for_size(&self, max_bytes: u64) -> Option<LogIndex> {
        let inner = self.handle.shared.inner.lock();
        let last_index_in = |sequence: u64| {
            inner
                .index
                .first_in(sequence + 1)?
                .checked_sub(1)
                .map(LogIndex)
        };

        let mut newest_first = inner.segments.values().rev();
        let mut bytes = newest_first.next().map_or(0, |active| active.bytes);
        let excess = newest_first.find(|segment| {
            bytes += segment.bytes;
            bytes > max_bytes
        });
        let excess = excess.map(|segment| segment.sequence);

        let abandoned = inner
            .abandoned_segment
            .filter(|sequence| inner.segments.contains_key(sequence));
        let last = inner.state.last.map(|last| last.index);
        last_index_in(excess.max(abandoned)?).or(last)
    }

    /// Bytes queued for writing. Callers should apply backpressure well before
    /// [`LogOptions::queue_bytes_max`].
    pub fn queued_bytes(&self) -> usize {
        self.handle.shared.queued_bytes.load(Ordering::Relaxed)
    }

    /// Appends entries. They are readable when this returns, and `done` runs once they are durable.
    ///
    /// Indexes must be contiguous and continue the log. A new log may start at 0 or 1. If an index
    /// breaks these rules, `done` gets `InvalidInput` and nothing changes.
    ///
    /// Never blocks on the disk, unless writes are inline.
    pub fn append(&self, entries: Vec<LogEntry>, done: Completion) {
        self.submit(WriteTiming::Immediate, Some(done), |inner, request_seq| {
            let Some(last) = entries.last() else {
                return Ok((Request::Barrier, 0));
            };
            check_append(&inner.state, &entries)?;
            inner.state.last = Some(last.position());
            inner.cache.append(request_seq, &entries);
            let bytes = entries
                .iter()
                .map(|entry| entry_record_bytes(entry.payload.len()) as usize)
                .sum();
            Ok((Request::Append(entries), bytes))
        });
    }

    /// Saves the vote, which [`RaftLog::state`] returns after a restart. `done` gets `InvalidInput`
    /// if the vote exceeds 4096 bytes.
    pub fn save_vote(&self, vote: Bytes, done: Completion) {
        self.submit(WriteTiming::Immediate, Some(done), |inner, _| {
            if vote.len() > VOTE_BYTES_MAX {
                return Err(invalid("the vote is too long"));
            }
            inner.state.vote = Some(vote.clone());
            let bytes = record_bytes(vote.len()) as usize;
            Ok((Request::Vote(vote), bytes))
        });
    }

    /// Saves the commit position as a hint. It is written with the next request or by
    /// [`RaftLog::write_commit_hints`], but not synced, so recovery may find an older position.
    ///
    /// If the hint is written after the preceding entries were synced, it also proves to recovery
    /// that those entries were durable (see [`crate::record`]).
    pub fn save_committed(&self, committed: LogPosition) {
        self.submit(WriteTiming::Deferred, None, |inner, _| {
            inner.state.committed = Some(committed);
            Ok((Request::Committed(committed), record_bytes(16) as usize))
        });
    }

    /// Removes all entries after `last_kept`, or all entries for `None`. Does nothing if no entry
    /// follows `last_kept`. `done` gets `InvalidInput` if the position is before the last
    /// purged entry.
    pub fn truncate_after(&self, last_kept: Option<LogPosition>, done: Completion) {
        self.submit(WriteTiming::Immediate, Some(done), |inner, _| {
            let next = next_index(last_kept);
            if next >= next_index(inner.state.last) {
                return Ok((Request::Barrier, 0));
            }
            let first_removed = next.unwrap_or(0);
            if first_removed < inner.state.first_index() {
                return Err(invalid(
                    "cannot truncate to a position before the last purged entry",
                ));
            }
            if let Some(kept) = last_kept
                && let Some(entry) = inner.cache.get(kept.index.0)
                && entry.term != kept.term
            {
                return Err(invalid("the entry to truncate after has a different term"));
            }
            inner.cache.truncate(first_removed);
            inner.state.last = last_kept;
            Ok((Request::Truncate(last_kept), record_bytes(16) as usize))
        });
    }

    /// Removes all entries up to a position, which must be covered by a durable snapshot. If
    /// `up_to` is beyond the end, the log becomes empty and continues from there. Idempotent.
    pub fn purge(&self, up_to: LogPosition, done: Completion) {
        self.submit(WriteTiming::Immediate, Some(done), |inner, _| {
            let first = up_to.index.0 + 1;
            if first <= inner.state.first_index() {
                return Ok((Request::Barrier, 0));
            }
            inner.state.purged = Some(up_to);
            inner.cache.purge(first);
            if next_index(inner.state.last).is_none_or(|next| next <= first) {
                inner.state.last = Some(up_to);
            }
            Ok((Request::Purge(up_to), record_bytes(16) as usize))
        });
    }

    /// Reads the entries in `[from, to)`, stopping at the end of the log.
    ///
    /// Stops once the payloads exceed `max_bytes`, but always returns the first entry of a
    /// non-empty range. Blocks on the disk for entries that are no longer cached.
    ///
    /// # Errors
    /// [`LogError::Purged`] if `from` was purged, or [`LogError::Missing`] if it is beyond the end.
    /// Any other error is fatal.
    pub fn read(
        &self,
        from: LogIndex,
        to: LogIndex,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, LogError> {
        let mut entries = Vec::new();
        let mut budget = ReadBudget::new(max_bytes);
        let mut next = from.0;
        while next < to.0 {
            match self.read_batch(next, to.0, &mut budget, &mut entries) {
                Ok(()) => {}
                // The log was truncated or purged meanwhile. What we have read is still valid.
                Err(error) if !error.is_fatal() && !entries.is_empty() => break,
                Err(error) => return Err(error),
            }
            let batch_end = entries.last().map_or(from.0, |entry| entry.index.0 + 1);
            if batch_end == next {
                break;
            }
            next = batch_end;
        }
        Ok(entries)
    }

    /// Whether this entry is in the log but not in the cache.
    pub fn is_only_on_disk(&self, index: LogIndex) -> bool {
        let inner = self.handle.shared.inner.lock();
        let first = next_index(inner.state.purged).unwrap_or(0);
        let end = inner.cache.first().or(next_index(inner.state.last));
        (first..end.unwrap_or(0)).contains(&index.0)
    }

    /// Reads one batch, from the cache or from disk up to the next index point. Adds at least one
    /// entry unless the budget is exhausted or the log ends.
    fn read_batch(
        &self,
        next: u64,
        to: u64,
        budget: &mut ReadBudget,
        entries: &mut Vec<LogEntry>,
    ) -> Result<(), LogError> {
        let (segment, point, end) = {
            let inner = self.handle.shared.inner.lock();
            if let Err(failure) = inner.check_usable() {
                return Err(LogError::Failed {
                    reason: failure.message,
                });
            }

            match inner.state.purged {
                Some(purged) if next <= purged.index.0 => return Err(LogError::Purged { purged }),
                _ => {}
            }

            let missing = LogError::Missing {
                index: LogIndex(next),
                last: inner.state.last,
            };
            let Some(log_end) = next_index(inner.state.last).filter(|end| next < *end) else {
                // Reaching the end of the log is an error only if nothing has been read yet.
                return if entries.is_empty() {
                    Err(missing)
                } else {
                    Ok(())
                };
            };

            if inner.cache.first().is_some_and(|first| next >= first) {
                inner.cache.collect(next, to, budget, entries);
                return Ok(());
            }

            let file_end = inner.cache.first().unwrap_or(log_end).min(to);
            let Some((point, next_point)) = inner.index.find(next) else {
                // Entry 0 was requested from a log that starts at 1.
                return Err(missing);
            };
            let segment = inner
                .segments
                .get(&point.segment)
                .expect("segments with live entries are kept")
                .clone();
            (segment, point, next_point.unwrap_or(u64::MAX).min(file_end))
        };
        read_from_segment(&segment, point, next, end, budget, entries)
    }

    /// Writes and syncs the queue of a log opened with [`RaftLog::open_stepwise`]. Returns whether
    /// there was any work.
    pub fn step(&self) -> bool {
        match &self.handle.writer_mode {
            WriterMode::Step(writer) => match &mut *writer.lock() {
                Some(writer) => matches!(writer.step(), Step::Worked),
                None => false,
            },
            WriterMode::Thread(_) | WriterMode::Caller(_) => false,
        }
    }

    /// Flushes the queue, stops the writer thread and releases the directory lock. All later calls
    /// fail. Must not be called from a completion callback.
    pub fn close(&self) {
        self.handle.close();
    }

    /// Queues a request. `prepare` validates it and updates the in-memory state.
    fn submit(
        &self,
        timing: WriteTiming,
        done: Option<Completion>,
        prepare: impl FnOnce(&mut Inner, u64) -> io::Result<(Request, usize)>,
    ) {
        let (writer, wake_thread) = match &self.handle.writer_mode {
            WriterMode::Thread(_) if timing == WriteTiming::Deferred => (None, false),
            WriterMode::Thread(thread) if thread.inline_writes.load(Ordering::Relaxed) => {
                (Some(&*thread.writer), false)
            }
            WriterMode::Thread(_) => (None, true),
            WriterMode::Caller(writer) => (Some(writer), false),
            WriterMode::Step(_) => (None, false),
        };
        match self.enqueue(wake_thread, done, prepare) {
            Ok(()) => {
                if let Some(writer) = writer {
                    self.run_writer(writer);
                }
            }
            Err((done, error)) => {
                if let Some(done) = done {
                    done(Err(error));
                }
            }
        }
    }

    fn enqueue(
        &self,
        wake_thread: bool,
        done: Option<Completion>,
        prepare: impl FnOnce(&mut Inner, u64) -> io::Result<(Request, usize)>,
    ) -> Result<(), (Option<Completion>, io::Error)> {
        let shared = &self.handle.shared;
        let mut inner = shared.inner.lock();
        if let Err(failure) = inner.check_usable() {
            return Err((done, failure.to_io()));
        }

        let request_seq = inner.last_request_seq + 1;
        let (request, bytes) = match prepare(&mut inner, request_seq) {
            Ok(accepted) => accepted,
            Err(error) => return Err((done, error)),
        };

        inner.last_request_seq = request_seq;
        let bytes = bytes + REQUEST_OVERHEAD_BYTES;
        let queued_bytes = shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        inner.queue.push(Operation {
            request_seq,
            request,
            done,
            bytes,
        });

        if queued_bytes > shared.options.queue_bytes_max {
            let message = format!(
                "raft log: the disk is too far behind: {queued_bytes} bytes are waiting to be written"
            );
            tracing::error!("{message}");
            inner.failure = Some(Arc::new(Failure {
                kind: io::ErrorKind::TimedOut,
                message,
            }));
        }

        if wake_thread && inner.writer_parked {
            inner.writer_parked = false;
            shared.wake.notify_one();
        }
        Ok(())
    }

    /// Runs the writer on the calling thread. If the writer is busy, as it is when a completion
    /// submits a request, the thread that holds the writer lock picks up the request.
    fn run_writer(&self, writer: &Mutex<Option<Writer>>) {
        loop {
            {
                let Some(mut writer) = writer.try_lock() else {
                    return;
                };
                let Some(writer) = &mut *writer else {
                    return;
                };
                while matches!(writer.step(), Step::Worked) {}
            }
            // Another thread may have queued a request after the last step, and found the writer
            // busy.
            let inner = self.handle.shared.inner.lock();
            if inner.queue.is_empty() {
                return;
            }
        }
    }
}

impl Handle {
    fn begin_close(&self) {
        let mut inner = self.shared.inner.lock();
        inner.closing = true;
        inner.writer_parked = false;
        self.shared.wake.notify_one();
    }

    fn close(&self) {
        self.begin_close();
        match &self.writer_mode {
            WriterMode::Thread(writer_thread) => {
                let mut thread = writer_thread.thread.lock();
                if let Some(thread) = thread.take()
                    && thread.thread().id() != thread::current().id()
                {
                    // The thread turns its own panics into a failure of the log.
                    let _ = thread.join();
                }
            }
            WriterMode::Caller(writer) | WriterMode::Step(writer) => {
                if let Some(mut writer) = writer.lock().take() {
                    while matches!(writer.step(), Step::Worked) {}
                    writer.finish();
                }
            }
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        match &self.writer_mode {
            WriterMode::Thread(_) => self.close(),
            WriterMode::Caller(writer) | WriterMode::Step(writer) => {
                if let Some(mut writer) = writer.lock().take() {
                    writer.abandon();
                }
            }
        }
    }
}

fn open_shared_and_writer(
    disk: Arc<dyn Disk>,
    path: &Path,
    identity: LogIdentity,
    options: LogOptions,
    background_threads: bool,
) -> Result<(Arc<Shared>, Writer), LogError> {
    check_options(&options)?;
    let directory = LogDirectory {
        disk,
        path: path.to_owned(),
        identity,
    };

    let lock = directory.lock()?;
    let recovered = recover(&directory, options.segment_bytes)?;
    let end = SegmentEnd::new(&active_segment(&recovered.segments), recovered.offset);
    let synced_end = SyncedEnd::open(&directory, end, recovered.has_lost_tail)?;

    let shared = Arc::new(Shared {
        inner: Mutex::new(Inner {
            state: recovered.state.clone(),
            cache: EntryCache::new(options.cache_bytes),
            index: recovered.index.clone(),
            segments: recovered.segments.clone(),
            abandoned_segment: None,
            synced_end: end,
            queue: Vec::new(),
            last_request_seq: 0,
            writer_parked: false,
            closing: false,
            failure: None,
        }),
        wake: Condvar::new(),
        queued_bytes: AtomicUsize::new(0),
        options,
        directory: directory.clone(),
        has_lost_tail: recovered.has_lost_tail,
    });

    let writer = Writer::new(
        shared.clone(),
        directory,
        lock,
        synced_end,
        &recovered,
        background_threads,
    );
    Ok((shared, writer))
}

fn check_options(options: &LogOptions) -> Result<(), LogError> {
    let bytes = options.segment_bytes;
    let reason = if bytes < LogOptions::SEGMENT_BYTES_MIN {
        "segment_bytes is below its minimum"
    } else if bytes > u64::from(u32::MAX) {
        "segment_bytes must be below 4 GiB"
    } else if !bytes.is_multiple_of(512) {
        "segment_bytes must be a multiple of 512"
    } else {
        return Ok(());
    };
    Err(LogError::InvalidOptions { reason })
}

fn check_append(state: &LogState, entries: &[LogEntry]) -> io::Result<()> {
    let mut last = state.last;
    for entry in entries {
        if !is_valid_next_index(last, entry.index.0) {
            return Err(invalid(&format!(
                "entry {} is not contiguous with the log, which ends at {last:?}",
                entry.index
            )));
        }
        if entry.payload.len() > PAYLOAD_BYTES_MAX {
            return Err(invalid("the payload of an entry is too long"));
        }
        last = Some(entry.position());
    }
    Ok(())
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("raft log: {reason}"))
}

/// Reads the entries in `[next, end)` from a file, within the budget. `point` is the last index
/// point at or before `next`.
fn read_from_segment(
    segment: &Segment,
    point: IndexPoint,
    next: u64,
    end: u64,
    budget: &mut ReadBudget,
    entries: &mut Vec<LogEntry>,
) -> Result<(), LogError> {
    let mut reader = RecordReader::new(segment, READ_CHUNK_BYTES);
    let mut offset = point.offset;
    let mut expected_index = point.index;

    while expected_index < end {
        let record = reader
            .record(offset)
            .map_err(LogError::io("read", &segment.path))?;
        let Some((header, payload)) = record else {
            let reason = format!("no valid record where entry {expected_index} was written");
            return Err(LogError::corrupt(&segment.path, offset, reason));
        };

        if header.kind == RecordKind::Entry {
            let position = decode_position(payload).filter(|found| found.index.0 == expected_index);
            let Some(position) = position else {
                let reason =
                    format!("found a different entry where entry {expected_index} was written");
                return Err(LogError::corrupt(&segment.path, offset, reason));
            };
            if expected_index >= next {
                let payload = &payload[crate::record::ENTRY_PREFIX_BYTES..];
                if !budget.take(payload.len()) {
                    return Ok(());
                }
                entries.push(LogEntry {
                    index: position.index,
                    term: position.term,
                    payload: Bytes::copy_from_slice(payload),
                });
            }
            expected_index += 1;
        }

        offset += header.record_bytes();
    }
    Ok(())
}
