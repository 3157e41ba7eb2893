//! Adapts an [`EntryLog`] to openraft.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{FutureExt, Stream};
use metastore_proto::{LogIndex, Term};
use metastore_raft_log as raft_log;
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use prost::Message;
use tokio::sync::oneshot;

use crate::counters::Counters;
use crate::entry_log::EntryLog;
use crate::raft_types::{
    Entry, LogId, Payload, RaftVote, TypeConfig, log_id, position, position_to_log_id,
    vote_from_message, vote_to_message,
};
use crate::runtime::run_blocking;

/// Maximum bytes per append message and per batch of entries to apply, as in etcd's
/// `maxSizePerMsg`. A larger entry is sent on its own.
pub(crate) const READ_BYTES_MAX: usize = 1024 * 1024;
/// Maximum entries to read at a time for the state machine.
const READ_ENTRIES_MAX: u64 = 256;

/// openraft's view of an [`EntryLog`]; cheap to clone.
#[derive(Clone)]
pub struct LogAdapter {
    log: Arc<dyn EntryLog>,
    counters: Arc<Counters>,
    has_saved_vote: Arc<AtomicBool>,
}

impl LogAdapter {
    pub(crate) fn new(log: Arc<dyn EntryLog>, counters: Arc<Counters>) -> Self {
        Self {
            log,
            counters,
            has_saved_vote: Arc::default(),
        }
    }

    /// Reads the entries in `[from, to)`, up to `max_bytes`. Always returns at least one entry.
    fn read(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        self.log
            .read(LogIndex(from), LogIndex(to), max_bytes)?
            .into_iter()
            .map(|entry| {
                let payload = Payload::decode(entry.payload).map_err(|error| {
                    io::Error::new(
                        io::ErrorKind::InvalidData,
                        format!("cannot decode log entry {}: {error}", entry.index),
                    )
                })?;
                Ok(Entry::new(log_id(entry.term.0, entry.index.0), payload))
            })
            .collect()
    }

    /// Reads one batch. Disk reads run on a blocking thread, so that they do not delay the Raft
    /// thread's heartbeats.
    pub(crate) async fn read_batch(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        if !self.log.is_only_on_disk(LogIndex(from)) {
            return self.read(from, to, READ_BYTES_MAX);
        }
        let log = self.clone();
        run_blocking(move || log.read(from, to, READ_BYTES_MAX)).await
    }

    /// Clamps `range` to the log, as `[from, to)`.
    fn clamp<RB: RangeBounds<u64>>(&self, range: &RB) -> (u64, u64) {
        let (from, to) = bounds(range);
        let state = self.log.state();
        let first = state.purged.map_or(0, |purged| purged.index.0 + 1);
        let end = state.last.map_or(0, |last| last.index.0 + 1);
        (from.max(first), to.min(end))
    }

    fn stored_vote(&self) -> io::Result<Option<RaftVote>> {
        let Some(encoded) = self.log.state().vote else {
            return Ok(None);
        };
        let message = metastore_proto::peer::Vote::decode(encoded)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(Some(vote_from_message(message)))
    }
}

impl RaftLogReader<TypeConfig> for LogAdapter {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (mut from, to) = self.clamp(&range);
        let mut entries = Vec::new();
        while from < to {
            let batch = self.read(from, to, usize::MAX)?;
            from = next_index_after(&batch, from);
            entries.extend(batch);
        }
        Ok(entries)
    }

    /// Returns a vote from before the restart as uncommitted. With a committed vote, openraft would
    /// make a restarted follower reject all candidates for a whole leader lease. That rule protects
    /// lease reads, which we do not use.
    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        let is_recent = self.has_saved_vote.load(Ordering::Relaxed);
        Ok(self.stored_vote()?.map(|vote| RaftVote {
            committed: vote.committed && is_recent,
            ..vote
        }))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        // Do not clamp the start: these entries must exist, and openraft would mistake a later
        // start for a purge.
        let was_on_disk = self.log.is_only_on_disk(LogIndex(start));
        let is_purged =
            |log: &dyn EntryLog| log.state().purged.is_some_and(|last| start <= last.index.0);
        match self.read_batch(start, end).await {
            // Either a new leader truncated the local log during the read, or the entries were
            // purged and the follower needs them again because it lost its log. In both
            // cases, openraft replaces this replication stream.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && (was_on_disk || is_purged(&*self.log)) =>
            {
                Ok(Vec::new())
            }
            entries => entries,
        }
    }

    /// Yields the entries to apply, without their payloads. openraft collects the whole stream
    /// before it applies anything, and a backlog may not fit in memory. The state machine's adapter
    /// reads the payloads in batches.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // These entries are about to be applied, so a missing first entry is an error.
        let requested = bounds(&range);
        let (mut from, to) = self.clamp(&range);
        let log = self.clone();

        async_stream::stream! {
            if requested.0 < requested.1 && (from != requested.0 || from >= to) {
                let error = format!("cannot apply entry {}: it is not in the log", requested.0);
                yield Err(io::Error::other(error));
                return;
            }

            while from < to {
                // openraft would not notice a panic until the next commit.
                let read = log.read_batch(from, to.min(from + READ_ENTRIES_MAX));
                let read = AssertUnwindSafe(read).catch_unwind().await;
                match read.unwrap_or_else(|_| Err(io::Error::other("reading the log panicked"))) {
                    Ok(batch) => {
                        from = next_index_after(&batch, from);
                        for entry in batch {
                            yield Ok(Entry::new(entry.log_id, Payload::omitted()));
                        }
                    }
                    Err(error) => {
                        yield Err(error);
                        return;
                    }
                }
            }
        }
    }
}

/// `range` as `[from, to)`.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(end) => end + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

/// The index after a batch that was read starting at `from`.
fn next_index_after(batch: &[Entry], from: u64) -> u64 {
    let last = batch.last();
    last.unwrap_or_else(|| panic!("the log has entry {from} but does not return it"))
        .log_id
        .index
        + 1
}

/// Wraps the callback of a write, so that the write is counted while it is pending.
fn counted(
    counters: &Arc<Counters>,
    done: impl FnOnce(io::Result<()>) + Send + 'static,
) -> raft_log::Completion {
    let counters = Arc::clone(counters);
    counters.log_writes_started.fetch_add(1, Ordering::Relaxed);
    Box::new(move |result| {
        counters.log_writes_finished.fetch_add(1, Ordering::Relaxed);
        done(result);
    })
}

fn completion(
    counters: &Arc<Counters>,
) -> (
    raft_log::Completion,
    impl Future<Output = io::Result<()>> + use<>,
) {
    let (sender, receiver) = oneshot::channel();
    let done = counted(counters, move |result| {
        // The receiver is dropped only when the Raft core has stopped.
        let _ = sender.send(result);
    });
    (done, async move {
        receiver
            .await
            .unwrap_or_else(|_| Err(io::Error::other("the log has stopped")))
    })
}

impl RaftLogStorage<TypeConfig> for LogAdapter {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(position_to_log_id),
            last_log_id: state.last.map(position_to_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> Result<(), io::Error> {
        self.has_saved_vote.store(true, Ordering::Relaxed);
        let (done, saved) = completion(&self.counters);
        self.log
            .save_vote(vote_to_message(vote).encode_to_vec().into(), done);
        self.counters.vote_writes.measure(saved).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.log.save_committed(position(committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let state = self.log.state();
        // The commit position is written separately and without a sync, so it may refer to an entry
        // lost in a crash.
        let last = state.last.map(|last| last.index);
        Ok(state
            .committed
            .filter(|committed| Some(committed.index) <= last)
            .map(position_to_log_id))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<raft_log::LogEntry> = entries
            .into_iter()
            .map(|entry| raft_log::LogEntry {
                index: LogIndex(entry.log_id.index),
                term: Term(entry.log_id.leader_id.term),
                payload: entry.payload.encoded().clone(),
            })
            .collect();
        self.counters
            .entries_appended
            .fetch_add(entries.len() as u64, Ordering::Relaxed);
        self.log.append(
            entries,
            counted(&self.counters, move |result| callback.io_completed(result)),
        );
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let (done, truncated) = completion(&self.counters);
        self.log.truncate_after(last_log_id.map(position), done);
        truncated.await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        // Not awaited, so the core does not block on a sync. Purges are ordered with other writes,
        // so if the purge fails, the next append fails too.
        self.log.purge(
            position(log_id),
            Box::new(|result| {
                if let Err(error) = result {
                    tracing::error!(%error, "cannot purge the Raft log");
                }
            }),
        );
        Ok(())
    }
}
