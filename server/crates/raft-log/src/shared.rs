//! State shared by the log's callers and its writer.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use crate::cache::EntryCache;
use crate::directory::LogDirectory;
use crate::index::SparseIndex;
use crate::segment::Segment;
use crate::synced_end::SegmentEnd;
use crate::types::{Completion, LogEntry, LogOptions, LogPosition, LogState};

/// Requests to the writer.
pub(crate) enum Request {
    Append(Vec<LogEntry>),
    Vote(Bytes),
    Committed(LogPosition),
    Truncate(Option<LogPosition>),
    Purge(LogPosition),
    /// Stops writing to the segments up to this sequence number, because they are lost or damaged.
    AbandonSegments(u64),
    /// Writes nothing. Completes once all earlier requests have completed.
    Barrier,
}

/// A queued request.
pub(crate) struct Operation {
    pub request_seq: u64,
    pub request: Request,
    pub done: Option<Completion>,
    pub bytes: usize,
}

/// The first error; every later call returns it.
#[derive(Debug)]
pub(crate) struct Failure {
    pub kind: io::ErrorKind,
    pub message: String,
}

impl Failure {
    pub fn to_io(&self) -> io::Error {
        io::Error::new(self.kind, self.message.clone())
    }
}

pub(crate) struct Shared {
    pub inner: Mutex<Inner>,
    pub wake: Condvar,
    /// Bytes queued for writing. Modified under the `inner` lock, but read without it.
    pub queued_bytes: AtomicUsize,
    pub options: LogOptions,
    pub directory: LogDirectory,
    /// See [`crate::RaftLog::has_lost_tail`].
    pub has_lost_tail: bool,
}

pub(crate) struct Inner {
    /// The state after all requests so far, including those not yet durable.
    pub state: LogState,
    pub cache: EntryCache,
    /// Covers only the entries that have been written.
    pub index: SparseIndex,
    pub segments: BTreeMap<u64, Arc<Segment>>,
    /// The newest segment that was found to be lost or damaged while the log was open.
    pub abandoned_segment: Option<u64>,
    /// How far the segments are synced.
    pub synced_end: SegmentEnd,
    pub queue: Vec<Operation>,
    pub last_request_seq: u64,
    pub writer_parked: bool,
    pub closing: bool,
    pub failure: Option<Arc<Failure>>,
}

impl Inner {
    pub fn has_abandoned_segments(&self) -> bool {
        self.segments.keys().next().copied() <= self.abandoned_segment
    }

    pub fn check_usable(&self) -> Result<(), Failure> {
        match &self.failure {
            Some(failure) => Err(Failure {
                kind: failure.kind,
                message: failure.message.clone(),
            }),
            None if self.closing => Err(Failure {
                kind: io::ErrorKind::Other,
                message: "raft log: already closed".to_owned(),
            }),
            None => Ok(()),
        }
    }
}
