//! Raft's invariants, asserted in every build.
//!
//! openraft checks most of them only in debug builds. [`Invariants`] sits between openraft and the
//! storage and checks each write beforehand. A violation stops the member before it can store or
//! serve a divergent history.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use metastore_proto::{LogIndex, peer};
use metastore_raft_log::{Completion, LogEntry, LogPosition, LogState};
use parking_lot::Mutex;
use prost::Message;

use crate::apply::FatalReporter;
use crate::entry_log::EntryLog;
use crate::raft_types::{RaftVote, vote_from_message};
use crate::recovery::StorageHealth;
use crate::state_machine::{
    AppliedState, CommittedEntry, Fork, SnapshotFiles, StateMachine, StateMachineError,
};

/// Like `assert!`, but also stops the member. A plain panic would only kill one task.
macro_rules! invariant {
    ($invariants:expr, $holds:expr, $($message:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            $invariants.violated(format_args!($($message)+));
        }
    };
}

const BUG: &str = "this is a bug in consensus";
const DIVERGED: &str = "members have lost synced data, or were restored from different backups";

/// Wraps a log and a state machine, and checks their writes.
pub struct Invariants {
    log: Arc<dyn EntryLog>,
    state_machine: Arc<dyn StateMachine>,
    fatal: Arc<FatalReporter>,
    health: Arc<dyn StorageHealth>,
    hard_state: Mutex<HardState>,
    /// The error of a failed append. openraft briefly assumes that the append succeeded, which can
    /// trip an invariant.
    log_failure: Arc<OnceLock<String>>,
}

/// State that must never regress.
#[derive(Clone, Copy)]
struct HardState {
    vote: Option<RaftVote>,
    committed: Option<LogPosition>,
}

impl HardState {
    fn term(self) -> u64 {
        self.vote.map_or(0, |vote| vote.leader_id.term)
    }
}

impl Invariants {
    /// Initializes from storage. The commit index is not synced, so after a crash the applied index
    /// may be ahead.
    pub(crate) fn new(
        log: Arc<dyn EntryLog>,
        state_machine: Arc<dyn StateMachine>,
        fatal: Arc<FatalReporter>,
        health: Arc<dyn StorageHealth>,
    ) -> io::Result<Self> {
        let state = log.state();
        let hard_state = Mutex::new(HardState {
            vote: state.vote.map(decode_vote).transpose()?,
            committed: state.committed.max(state_machine.applied().position),
        });
        Ok(Self {
            log,
            state_machine,
            fatal,
            health,
            hard_state,
            log_failure: Arc::default(),
        })
    }

    /// Checks leader completeness: `entries`, from the leader of `term`, must agree with what is
    /// committed locally.
    ///
    /// openraft itself acknowledges entries up to its commit index without comparing them with the
    /// local log.
    pub fn check_leader(&self, term: u64, entries: impl IntoIterator<Item = LogPosition>) {
        let state = *self.hard_state.lock();
        // Skip a deposed leader: its entries may legitimately conflict, and openraft rejects its
        // request.
        let Some(committed) = state
            .committed
            .filter(|last| term >= state.term().max(last.term.0))
        else {
            return;
        };
        for entry in entries {
            invariant!(
                self,
                are_consistent(entry, committed),
                "the leader of term {term} has {entry}, which contradicts the committed entry {committed}: {DIVERGED}"
            );
        }
    }

    fn report_corruption(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData {
            self.health.report_corrupt_log(&error.to_string());
        }
    }

    #[cold]
    fn violated(&self, violation: fmt::Arguments<'_>) -> ! {
        let message = match self.log_failure.get() {
            Some(error) => format!("cannot append to the log: {error}"),
            None => format!("a Raft invariant is violated: {violation}"),
        };
        self.fatal.report(message.clone());
        panic!("{message}");
    }
}

fn decode_vote(encoded: Bytes) -> io::Result<RaftVote> {
    peer::Vote::decode(encoded)
        .map(vote_from_message)
        .map_err(io::Error::other)
}

/// Whether both entries can be in the same log: each index has one term, and terms never decrease.
fn are_consistent(left: LogPosition, right: LogPosition) -> bool {
    left.cmp(&right) == left.index.cmp(&right.index)
}

/// The index after `last`, or 0 for an empty log.
fn next_index(last: Option<LogPosition>) -> LogIndex {
    LogIndex(last.map_or(0, |last| last.index.0 + 1))
}

#[warn(
    clippy::missing_trait_methods,
    reason = "every method must delegate to the wrapped log"
)]
impl EntryLog for Invariants {
    fn append(&self, entries: Vec<LogEntry>, done: Completion) {
        let term = self.hard_state.lock().term();
        let mut last = self.log.state().last;
        for entry in entries.iter().map(LogEntry::position) {
            invariant!(
                self,
                entry.index == next_index(last),
                "{entry} does not continue the log, which ends at {last:?}: {BUG}"
            );
            invariant!(
                self,
                Some(entry) > last,
                "{entry} has an older term than {last:?}: {BUG}"
            );
            invariant!(
                self,
                entry.term.0 <= term,
                "{entry} is ahead of the term {term}: {BUG}"
            );
            last = Some(entry);
        }
        let failure = self.log_failure.clone();
        let done = move |result: io::Result<()>| {
            if let Err(error) = &result {
                failure.get_or_init(|| error.to_string());
            }
            done(result);
        };
        self.log.append(entries, Box::new(done));
    }

    fn save_vote(&self, encoded: Bytes, done: Completion) {
        let vote = match decode_vote(encoded.clone()) {
            Ok(vote) => vote,
            Err(error) => return done(Err(error)),
        };
        let before = self.hard_state.lock().vote;
        if let Some(before) = before {
            invariant!(
                self,
                vote.leader_id.term >= before.leader_id.term,
                "the term regresses from {before} to {vote}: {BUG}"
            );
            // By openraft's ordering of votes, a vote can change within a term only to that term's
            // elected leader.
            invariant!(
                self,
                vote >= before,
                "the vote changes from {before} to {vote}: {BUG}"
            );
        }
        self.hard_state.lock().vote = Some(vote);
        self.log.save_vote(encoded, done);
    }

    fn save_committed(&self, committed: LogPosition) {
        let before = self.hard_state.lock().committed;
        if let Some(before) = before {
            invariant!(
                self,
                committed.index >= before.index,
                "the commit index regresses from {before} to {committed}: {BUG}"
            );
            invariant!(
                self,
                are_consistent(committed, before),
                "committing {committed} contradicts the committed entry {before}: {DIVERGED}"
            );
        }
        let last = self.log.state().last;
        invariant!(
            self,
            committed.index < next_index(last),
            "{committed} is committed, but the log ends at {last:?}: {BUG}"
        );
        self.hard_state.lock().committed = Some(committed);
        self.log.save_committed(committed);
    }

    fn truncate_after(&self, last_kept: Option<LogPosition>, done: Completion) {
        let committed = self.hard_state.lock().committed;
        invariant!(
            self,
            next_index(last_kept) >= next_index(committed),
            "truncating after {last_kept:?} removes the committed entry {committed:?}: {DIVERGED}"
        );
        self.log.truncate_after(last_kept, done);
    }

    fn purge(&self, up_to: LogPosition, done: Completion) {
        // A snapshot can include a batch shortly before the state machine reports it as applied.
        let snapshot = self
            .current_snapshot()
            .and_then(|files| files.applied.position);
        let applied = self.applied().position.max(snapshot);
        invariant!(
            self,
            up_to.index < next_index(applied),
            "purging up to {up_to} goes beyond the applied entry {applied:?}: {BUG}"
        );
        self.log.purge(up_to, done);
    }

    fn state(&self) -> LogState {
        self.log.state()
    }

    fn read(&self, from: LogIndex, to: LogIndex, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.log
            .read(from, to, max_bytes)
            .inspect_err(|error| self.report_corruption(error))
    }

    fn verify(&self, throttle: &mut dyn FnMut(usize)) -> io::Result<()> {
        self.log
            .verify(throttle)
            .inspect_err(|error| self.report_corruption(error))
    }

    fn abandon_lost_segments(&self) -> Option<PathBuf> {
        self.log.abandon_lost_segments()
    }

    fn abandon_all_segments(&self) {
        self.log.abandon_all_segments();
    }

    fn has_abandoned_segments(&self) -> bool {
        self.log.has_abandoned_segments()
    }

    fn is_only_on_disk(&self, index: LogIndex) -> bool {
        self.log.is_only_on_disk(index)
    }

    fn set_inline_writes(&self, inline_writes: bool) {
        self.log.set_inline_writes(inline_writes);
    }

    fn queued_bytes(&self) -> usize {
        self.log.queued_bytes()
    }

    fn purge_index_for_size(&self, max_bytes: u64) -> Option<LogIndex> {
        self.log.purge_index_for_size(max_bytes)
    }

    fn write_commit_hints(&self) {
        self.log.write_commit_hints();
    }

    fn close(&self) {
        self.log.close();
    }
}

#[warn(clippy::missing_trait_methods, reason = "every method must delegate")]
impl StateMachine for Invariants {
    fn apply(
        &self,
        entries: Vec<CommittedEntry>,
        memberships: Vec<Bytes>,
    ) -> Result<(), StateMachineError> {
        if let Some(last) = entries.last().map(|entry| entry.position) {
            let committed = self.hard_state.lock().committed;
            invariant!(
                self,
                last.index < next_index(committed),
                "applying {last} goes beyond the committed entry {committed:?}: {BUG}"
            );
            invariant!(
                self,
                committed.is_none_or(|committed| are_consistent(last, committed)),
                "applying {last} contradicts the committed entry {committed:?}: {BUG}"
            );
        }
        self.state_machine.apply(entries, memberships)
    }

    fn install_snapshot(
        &self,
        directory: &Path,
        snapshot: AppliedState,
    ) -> Result<(), StateMachineError> {
        let last = snapshot.position;
        let applied = self.applied().position;
        invariant!(
            self,
            next_index(last) >= next_index(applied),
            "the snapshot at {last:?} is behind the applied entry {applied:?}: {BUG}"
        );
        // Keep the higher commit index: at startup, the log may hold committed entries that follow
        // the local snapshot.
        let mut state = self.hard_state.lock();
        let committed = state.committed;
        state.committed = committed.max(last);
        drop(state);
        invariant!(
            self,
            last.zip(committed)
                .is_none_or(|(last, committed)| are_consistent(last, committed)),
            "the snapshot at {last:?} contradicts the committed entry {committed:?}: {DIVERGED}"
        );
        self.state_machine.install_snapshot(directory, snapshot)
    }

    fn applied(&self) -> AppliedState {
        self.state_machine.applied()
    }

    fn history_marker(&self) -> Bytes {
        self.state_machine.history_marker()
    }

    fn find_fork(&self, marker: &[u8]) -> Option<Fork> {
        self.state_machine.find_fork(marker)
    }

    fn build_snapshot(&self) -> Result<SnapshotFiles, StateMachineError> {
        self.state_machine.build_snapshot()
    }

    fn snapshot_write_bytes(&self) -> u64 {
        self.state_machine.snapshot_write_bytes()
    }

    fn current_snapshot(&self) -> Option<SnapshotFiles> {
        self.state_machine.current_snapshot()
    }

    fn verify_snapshot(
        &self,
        directory: &Path,
        announced: &AppliedState,
    ) -> Result<(), StateMachineError> {
        self.state_machine.verify_snapshot(directory, announced)
    }

    fn incoming_directory(&self) -> Result<PathBuf, StateMachineError> {
        self.state_machine.incoming_directory()
    }
}
