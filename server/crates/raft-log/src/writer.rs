//! The writer, which implements group commit.
//!
//! There are no timers: requests that arrive during one sync form the next group.

use std::collections::VecDeque;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::directory::LogDirectory;
use crate::disk::DiskLock;
use crate::error::LogError;
use crate::index::{IndexPoint, PointSpacing};
use crate::record::{RecordFraming, RecordKind, entry_record_bytes, record_bytes};
use crate::recovery::{Recovered, active_segment};
use crate::segment::{FIRST_WRITE_BYTES, HEADER_BYTES, LOCK_NAME, Segment, SegmentHeader};
use crate::shared::{Failure, Operation, Request, Shared};
use crate::synced_end::{SegmentEnd, SyncedEnd};
use crate::types::{Completion, LogEntry, LogPosition, next_index};

/// Flush once the buffer reaches this size, even if more is queued. This bounds memory and
/// completion latency.
const GROUP_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The buffer shrinks back to this size after a large entry.
const BUFFER_RETAINED_BYTES_MAX: usize = 2 * GROUP_BYTES_MAX;

pub(crate) enum Step {
    Worked,
    Idle,
    Failed,
}

/// An index update that takes effect once its records are written.
enum IndexChange {
    Point(IndexPoint),
    Truncate { next: u64 },
    Purge { first: u64, empties_log: bool },
}

pub(crate) struct Writer {
    shared: Arc<Shared>,
    directory: LogDirectory,
    /// Released when the writer is dropped.
    lock: Box<dyn DiskLock>,
    synced_end: SyncedEnd,
    background_threads: bool,

    // Where the next record goes.
    segment: Arc<Segment>,
    /// The end of the written data. The buffer continues from here.
    offset: u64,
    group: u64,
    group_start: u64,
    /// Whether the file has bytes that were not synced.
    dirty: bool,
    buffer: Vec<u8>,
    records: u64,

    // The state as of the last buffered record. It is repeated at the head of the next segment.
    vote: Option<Bytes>,
    purged: Option<LogPosition>,
    committed: Option<LogPosition>,
    next: Option<u64>,

    // Pending until the buffer is written and synced.
    operations: VecDeque<Operation>,
    completions: VecDeque<Completion>,
    index_changes: Vec<IndexChange>,
    spacing: PointSpacing,
    written_request_seq: u64,
    written_bytes: usize,
    must_sync: bool,
    must_retire: bool,

    spare_ready: bool,
    spare_thread: Option<SpareSegmentThread>,
    removal: Option<SegmentRemoval>,
}

/// A segment removal that a background thread is making durable.
struct SegmentRemoval {
    /// Signalled once the removal is durable. The space is freed afterwards.
    sync_result: mpsc::Receiver<Result<(), LogError>>,
    /// Whether one of the segments was recycled as the spare (the preallocated next segment).
    has_recycled: bool,
}

/// The thread that zeroes the next segment.
struct SpareSegmentThread {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<(), LogError>>,
}

/// A segment is at most this many times as large as the previous one, so that a slow disk can
/// finish zeroing the next segment before the active segment is full.
const SEGMENT_GROWTH: u64 = 4;

/// The writer thread's main loop. It shares the writer with callers that write inline.
pub(crate) fn run(shared: &Shared, writer: &Mutex<Option<Writer>>) {
    let result = panic::catch_unwind(AssertUnwindSafe(|| {
        loop {
            let closing = wait_for_work(shared);
            let step = match &mut *writer.lock() {
                Some(writer) => writer.step(),
                None => return,
            };
            match step {
                Step::Worked => {}
                Step::Idle if closing => break,
                Step::Idle => {}
                Step::Failed => break,
            }
        }
    }));
    // Take the writer, to release its directory lock.
    let Some(mut writer) = writer.lock().take() else {
        return;
    };
    if result.is_ok() {
        writer.finish();
    } else {
        writer.fail(Failure {
            kind: io::ErrorKind::Other,
            message: "raft log: the writer thread panicked, probably in a completion callback"
                .to_owned(),
        });
    }
}

/// Waits for work. Returns whether the log is closing.
fn wait_for_work(shared: &Shared) -> bool {
    let mut inner = shared.inner.lock();
    while inner.queue.is_empty() && !inner.closing && inner.failure.is_none() {
        inner.writer_parked = true;
        shared.wake.wait(&mut inner);
        inner.writer_parked = false;
    }
    inner.closing
}

impl Writer {
    pub fn new(
        shared: Arc<Shared>,
        directory: LogDirectory,
        lock: Box<dyn DiskLock>,
        synced_end: SyncedEnd,
        recovered: &Recovered,
        background_threads: bool,
    ) -> Self {
        Self {
            shared,
            directory,
            lock,
            synced_end,
            background_threads,
            segment: active_segment(&recovered.segments),
            offset: recovered.offset,
            group: recovered.group,
            group_start: recovered.offset,
            dirty: false,
            buffer: Vec::new(),
            records: 0,
            vote: recovered.state.vote.clone(),
            purged: recovered.state.purged,
            committed: recovered.state.committed,
            next: next_index(recovered.state.last),
            operations: VecDeque::new(),
            completions: VecDeque::new(),
            index_changes: Vec::new(),
            spacing: recovered.spacing,
            written_request_seq: 0,
            written_bytes: 0,
            must_sync: false,
            must_retire: false,
            spare_ready: recovered.spare_ready,
            spare_thread: None,
            removal: None,
        }
    }

    /// Writes, syncs and completes everything that is queued.
    pub fn step(&mut self) -> Step {
        {
            let mut inner = self.shared.inner.lock();
            if let Some(failure) = inner.failure.clone() {
                drop(inner);
                self.complete_with_failure(&failure);
                return Step::Failed;
            }
            if inner.queue.is_empty() {
                return Step::Idle;
            }
            self.operations.extend(inner.queue.drain(..));
        }
        match self.write_operations() {
            Ok(()) => Step::Worked,
            Err(error) => {
                self.fail(Failure {
                    kind: error.kind(),
                    message: error.full_message(),
                });
                Step::Failed
            }
        }
    }

    /// Shuts down cleanly, syncing any `Committed` records that are not durable yet.
    pub fn finish(&mut self) {
        if let Some(spare) = self.spare_thread.take() {
            spare.stop.store(true, Ordering::Relaxed);
            // Ignore errors: a missing spare segment is created when it is needed.
            let _ = spare.thread.join();
        }
        // Ignore errors: segment files that remain are removed after the log is reopened.
        let _ = self.finish_removal(true);
        let failed = self.shared.inner.lock().failure.is_some();
        if !failed
            && self.dirty
            && let Err(error) = self.sync()
        {
            self.fail(Failure {
                kind: error.kind(),
                message: error.full_message(),
            });
        }
    }

    /// Stops without flushing, like a killed process.
    pub fn abandon(&mut self) {
        self.complete_with_failure(&Failure {
            kind: io::ErrorKind::Other,
            message: "raft log: dropped before the request completed".to_owned(),
        });
    }

    /// Fails the log permanently, and completes all pending requests with the first error.
    fn fail(&mut self, failure: Failure) {
        tracing::error!("{}", failure.message);
        let failure = {
            let mut inner = self.shared.inner.lock();
            inner
                .failure
                .get_or_insert_with(|| Arc::new(failure))
                .clone()
        };
        self.complete_with_failure(&failure);
    }

    fn complete_with_failure(&mut self, failure: &Failure) {
        while let Some(done) = self.completions.pop_front() {
            done(Err(failure.to_io()));
        }
        loop {
            while let Some(operation) = self.operations.pop_front() {
                if let Some(done) = operation.done {
                    done(Err(failure.to_io()));
                }
            }
            let mut inner = self.shared.inner.lock();
            if inner.queue.is_empty() {
                return;
            }
            self.operations.extend(inner.queue.drain(..));
        }
    }

    fn write_operations(&mut self) -> Result<(), LogError> {
        while let Some(operation) = self.operations.pop_front() {
            let Operation {
                request_seq,
                request,
                done,
                bytes,
            } = operation;
            if let Err(error) = self.encode(&request) {
                self.completions.extend(done);
                return Err(error);
            }
            self.completions.extend(done);
            self.written_request_seq = request_seq;
            self.written_bytes += bytes;
            if self.buffer.len() >= GROUP_BYTES_MAX {
                self.flush()?;
            }
        }
        self.flush()
    }

    fn encode(&mut self, request: &Request) -> Result<(), LogError> {
        match request {
            Request::Append(entries) => entries.iter().try_for_each(|entry| self.put_entry(entry)),
            Request::Vote(vote) => {
                self.rotate_if_full(record_bytes(vote.len()))?;
                self.framing()
                    .put(&mut self.buffer, RecordKind::Vote, [vote, &[]]);
                self.must_sync = true;
                self.vote = Some(vote.clone());
                self.records += 1;
                Ok(())
            }
            Request::Committed(position) => {
                self.put_position(RecordKind::Committed, Some(*position))?;
                self.committed = Some(*position);
                Ok(())
            }
            Request::Truncate(last_kept) => {
                self.put_position(RecordKind::Truncate, *last_kept)?;
                self.must_sync = true;
                self.next = next_index(*last_kept);
                self.spacing.force();
                self.index_changes.push(IndexChange::Truncate {
                    next: self.next.unwrap_or(0),
                });
                Ok(())
            }
            Request::Purge(up_to) => {
                self.put_position(RecordKind::Purge, Some(*up_to))?;
                self.must_sync = true;
                self.must_retire = true;
                self.purged = Some(*up_to);
                let first = up_to.index.0 + 1;
                let empties_log = self.next.is_none_or(|next| next <= first);
                if empties_log {
                    self.next = Some(first);
                    self.spacing.force();
                }
                self.index_changes
                    .push(IndexChange::Purge { first, empties_log });
                Ok(())
            }
            Request::AbandonSegments(sequence) => self.abandon_segments(*sequence),
            Request::Barrier => Ok(()),
        }
    }

    fn abandon_segments(&mut self, sequence: u64) -> Result<(), LogError> {
        if self.segment.sequence <= sequence {
            self.flush()?;
            self.directory.recreate()?;
            self.renew_lock()?;
            self.start_segment(0)?;
            // The `end` file may be gone too.
            let end = SegmentEnd::new(&self.segment, self.offset);
            self.synced_end = SyncedEnd::open(&self.directory, end, false)?;
            self.shared.inner.lock().synced_end = end;
        }
        self.must_retire = true;
        Ok(())
    }

    /// Locks the directory again if the `lock` file was deleted too.
    fn renew_lock(&mut self) -> Result<(), LogError> {
        let path = self.directory.file_path(LOCK_NAME);
        match self.directory.disk.lock(&path) {
            Ok(lock) => self.lock = lock,
            // The file is still the one that this writer has locked.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(LogError::io("lock", &path)(error)),
        }
        Ok(())
    }

    fn put_entry(&mut self, entry: &LogEntry) -> Result<(), LogError> {
        assert!(
            self.next.is_none_or(|next| next == entry.index.0),
            "append queues only contiguous entries"
        );
        self.rotate_if_full(entry_record_bytes(entry.payload.len()))?;
        let offset = self.end();
        if self.spacing.needs_point(offset) {
            self.index_changes.push(IndexChange::Point(IndexPoint {
                index: entry.index.0,
                segment: self.segment.sequence,
                offset,
            }));
        }
        self.framing().put_entry(&mut self.buffer, entry);
        self.must_sync = true;
        self.next = Some(entry.index.0 + 1);
        self.records += 1;
        Ok(())
    }

    fn put_position(
        &mut self,
        kind: RecordKind,
        position: Option<LogPosition>,
    ) -> Result<(), LogError> {
        self.rotate_if_full(entry_record_bytes(0))?;
        self.framing()
            .put_position(&mut self.buffer, kind, position);
        self.records += 1;
        Ok(())
    }

    fn framing(&self) -> RecordFraming {
        RecordFraming {
            salt: self.segment.salt,
            buffer_offset: self.offset,
            group: self.group,
            group_start: u32::try_from(self.group_start).expect("segments are below 4 GiB"),
        }
    }

    /// Where the next record goes.
    fn end(&self) -> u64 {
        self.offset + self.buffer.len() as u64
    }

    /// Starts a new segment when the next record does not fit into this one.
    fn rotate_if_full(&mut self, record_bytes: u64) -> Result<(), LogError> {
        if self.end() + record_bytes <= self.segment.bytes {
            return Ok(());
        }
        self.flush()?;
        self.start_segment(record_bytes)
    }

    /// Writes the buffer, syncs if needed, and runs the completions.
    fn flush(&mut self) -> Result<(), LogError> {
        if !self.buffer.is_empty() {
            let started = Instant::now();
            self.segment
                .file
                .write_at(&self.buffer, self.offset)
                .map_err(LogError::io("write", &self.segment.path))?;
            self.dirty = true;
            self.offset += self.buffer.len() as u64;
            if let Some(observer) = &self.shared.options.observer {
                observer.on_write(self.buffer.len() as u64, self.records, started.elapsed());
            }
            self.records = 0;
            self.buffer.clear();
            self.buffer.shrink_to(BUFFER_RETAINED_BYTES_MAX);
        }
        self.publish_written();
        if self.must_sync {
            self.sync()?;
        }
        while let Some(done) = self.completions.pop_front() {
            done(Ok(()));
        }
        if self.must_retire {
            self.must_retire = false;
            self.retire_segments()?;
        }
        self.prepare_spare();
        Ok(())
    }

    /// Makes written entries readable from the file, and evictable from the cache.
    fn publish_written(&mut self) {
        let mut inner = self.shared.inner.lock();
        for change in self.index_changes.drain(..) {
            match change {
                IndexChange::Point(point) => inner.index.push(point),
                IndexChange::Truncate { next } => inner.index.truncate(next),
                IndexChange::Purge {
                    empties_log: true, ..
                } => inner.index.clear(),
                IndexChange::Purge { first, .. } => inner.index.purge(first),
            }
        }
        inner.cache.mark_written(self.written_request_seq);
        self.shared
            .queued_bytes
            .fetch_sub(self.written_bytes, Ordering::Relaxed);
        self.written_bytes = 0;
    }

    /// Syncs the segment, which ends the current group.
    fn sync(&mut self) -> Result<(), LogError> {
        if !self.shared.options.unsafe_no_sync {
            let started = Instant::now();
            self.segment
                .file
                .sync_data()
                .map_err(LogError::io("sync", &self.segment.path))?;
            if let Some(observer) = &self.shared.options.observer {
                observer.on_sync(started.elapsed());
            }
            let end = SegmentEnd::new(&self.segment, self.offset);
            self.synced_end.write(end)?;
            self.shared.inner.lock().synced_end = end;
        }
        self.dirty = false;
        self.must_sync = false;
        self.group += 1;
        self.group_start = self.offset;
        Ok(())
    }

    /// Starts the next segment, large enough for a record of this size.
    fn start_segment(&mut self, record_bytes: u64) -> Result<(), LogError> {
        // The new header records where this segment ends, so sync any trailing `Committed` records
        // first.
        if self.dirty {
            self.sync()?;
        }
        self.join_spare_thread(true);
        // Do not overwrite a recycled file until its rename is durable.
        let has_recycled = self
            .removal
            .as_ref()
            .is_some_and(|removal| removal.has_recycled);
        self.finish_removal(has_recycled)?;

        let min_bytes = (FIRST_WRITE_BYTES as u64 + record_bytes).next_multiple_of(4096);
        let header = SegmentHeader {
            identity: self.directory.identity,
            sequence: self.segment.sequence + 1,
            first_index: self.next,
            previous_end: self.offset,
            first_group: self.group,
            segment_bytes: self.next_segment_bytes().max(min_bytes),
            salt: self.directory.new_salt(),
            previous_salt: self.segment.salt,
        };
        let records = self.encode_state(&header);
        self.segment = self
            .directory
            .start_segment(&header, &records, self.spare_ready)?;

        self.spare_ready = false;
        self.offset = HEADER_BYTES + records.len() as u64;
        self.group += 1;
        self.group_start = self.offset;
        self.spacing.force();

        let mut inner = self.shared.inner.lock();
        inner
            .segments
            .insert(self.segment.sequence, self.segment.clone());
        drop(inner);
        if let Some(observer) = &self.shared.options.observer {
            observer.on_new_segment();
        }
        Ok(())
    }

    fn next_segment_bytes(&self) -> u64 {
        let bytes_max = self.shared.options.segment_bytes;
        bytes_max.min(SEGMENT_GROWTH * self.segment.bytes)
    }

    /// Encodes the vote and the purge and commit positions for a new segment, so that older
    /// segments can be deleted.
    fn encode_state(&self, header: &SegmentHeader) -> Vec<u8> {
        let framing = header.framing();
        let mut records = Vec::new();
        if let Some(vote) = &self.vote {
            framing.put(&mut records, RecordKind::Vote, [vote, &[]]);
        }
        if self.purged.is_some() {
            framing.put_position(&mut records, RecordKind::Purge, self.purged);
        }
        if self.committed.is_some() {
            framing.put_position(&mut records, RecordKind::Committed, self.committed);
        }
        records
    }

    /// Removes fully purged segments, oldest first, and recycles one as the spare. Postpones this
    /// work to a later write if the previous removal is not durable yet.
    fn retire_segments(&mut self) -> Result<(), LogError> {
        // A repair waits for the removal of abandoned segments, and no later write may come.
        let must_wait = self.shared.inner.lock().has_abandoned_segments();
        if !self.finish_removal(must_wait)? {
            self.must_retire = true;
            return Ok(());
        }

        let retired: Vec<Arc<Segment>> = {
            let mut inner = self.shared.inner.lock();
            let oldest_live_segment = match inner.index.first() {
                Some(point) => point.segment,
                None => self.segment.sequence,
            };
            let retained = inner.segments.split_off(&oldest_live_segment);
            std::mem::replace(&mut inner.segments, retained)
                .into_values()
                .collect()
        };
        if retired.is_empty() {
            return Ok(());
        }

        self.join_spare_thread(false);
        let abandoned = self.shared.inner.lock().abandoned_segment;
        let mut unlinked_segments = Vec::new();
        let mut has_recycled = false;
        for segment in retired {
            // Do not recycle a file that a reader still holds.
            let has_no_readers = Arc::strong_count(&segment) == 1;
            let recycle = has_no_readers
                && !self.spare_ready
                && self.spare_thread.is_none()
                && segment.bytes == self.shared.options.segment_bytes
                && Some(segment.sequence) > abandoned
                && !self.directory.has_lost(&segment);
            self.directory.retire_segment(&segment.path, recycle)?;
            self.spare_ready |= recycle;
            has_recycled |= recycle;
            if !recycle {
                unlinked_segments.push(segment);
            }
        }

        if !self.background_threads {
            return self.directory.sync();
        }

        // Syncing the directory and freeing the files would each delay the next write by about 10
        // ms.
        let directory = self.directory.clone();
        let (sender, sync_result) = mpsc::sync_channel(1);
        let remover = thread::Builder::new()
            .name("raft-log-remove".to_owned())
            .spawn(move || {
                // The receiver is gone if the log has been closed.
                let _ = sender.send(directory.sync());
                // Closing the files frees their space.
                drop(unlinked_segments);
            });
        match remover {
            Ok(_) => {
                self.removal = Some(SegmentRemoval {
                    sync_result,
                    has_recycled,
                });
                Ok(())
            }
            Err(error) => {
                tracing::warn!(%error, "raft log: cannot start the segment removal thread");
                self.directory.sync()
            }
        }
    }

    /// Returns whether the last segment removal is durable, blocking for it if `wait` is set.
    fn finish_removal(&mut self, wait: bool) -> Result<bool, LogError> {
        let Some(removal) = &self.removal else {
            return Ok(true);
        };
        let sync_result = if wait {
            removal.sync_result.recv().map_err(TryRecvError::from)
        } else {
            removal.sync_result.try_recv()
        };
        if let Err(TryRecvError::Empty) = sync_result {
            return Ok(false);
        }
        self.removal = None;
        // A closed channel means that the thread panicked.
        sync_result.unwrap_or_else(|_| self.directory.sync())?;
        Ok(true)
    }

    /// Starts zeroing the next segment once the active one is half full, so that a small log needs
    /// only one file.
    fn prepare_spare(&mut self) {
        let is_needed = self.background_threads
            && !self.spare_ready
            && self.spare_thread.is_none()
            && self.offset > self.segment.bytes / 2;
        if !is_needed {
            return;
        }
        let stop = Arc::new(AtomicBool::new(false));
        let thread = {
            let stop = stop.clone();
            let directory = self.directory.clone();
            let bytes = self.next_segment_bytes();
            thread::Builder::new()
                .name("raft-log-spare".to_owned())
                .spawn(move || directory.preallocate_spare(bytes, Some(&stop)))
        };
        match thread {
            Ok(thread) => self.spare_thread = Some(SpareSegmentThread { stop, thread }),
            // The next segment is then zeroed when it is needed.
            Err(error) => {
                tracing::warn!(%error, "raft log: cannot start the segment preallocation thread")
            }
        }
    }

    /// Joins the thread that zeroes the spare segment, if it has finished. With `wait`, blocks
    /// until it finishes.
    fn join_spare_thread(&mut self, wait: bool) {
        if let Some(spare) = self
            .spare_thread
            .take_if(|spare| wait || spare.thread.is_finished())
        {
            match spare.thread.join() {
                Ok(Ok(())) => self.spare_ready = true,
                // Not fatal yet: the next rotation retries.
                Ok(Err(error)) => {
                    tracing::warn!(
                        "raft log: cannot preallocate the next segment file: {}",
                        error.full_message()
                    );
                }
                Err(_) => tracing::warn!("raft log: the thread that prepares segments panicked"),
            }
        }
    }
}
