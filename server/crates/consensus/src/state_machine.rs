//! The interface to the replicated state machine.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
pub use metastore_raft_log::LogPosition;

/// The payload of an entry.
#[derive(Clone, Debug)]
pub enum EntryPayload {
    /// The no-op entry that a leader appends at the start of its term.
    Blank,
    /// A proposed command.
    Command(Bytes),
    /// A membership change, with the application's encoded `MembershipCommand`, which may be empty.
    Membership(Bytes),
}

/// Notifies the proposer that its entry was applied. If dropped, the proposer sees an unknown
/// outcome.
pub type Responder = Box<dyn FnOnce() + Send>;

/// One committed entry.
pub struct CommittedEntry {
    /// The entry's log position.
    pub position: LogPosition,
    /// The entry's payload.
    pub payload: EntryPayload,
    /// Set if the entry was proposed on this member and the proposer is still waiting.
    pub responder: Option<Responder>,
}

/// The durable position of the state machine.
///
/// `membership` is the encoded membership as of `position`. The state machine must store both in
/// one atomic write and return them unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// The last applied entry, if any.
    pub position: Option<LogPosition>,
    /// Opaque bytes, empty before the first membership.
    pub membership: Bytes,
}

/// A snapshot on this member's disk, ready to be sent or installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFiles {
    /// Position and membership of the snapshot.
    pub applied: AppliedState,
    /// A directory of regular files, which are sent one by one in any order. Consensus holds a
    /// clone of this `Arc` while reading, so keep the files until the last clone is dropped.
    pub directory: Arc<Path>,
}

/// A state machine error. It is fatal unless the method says otherwise.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StateMachineError(pub String);

/// The maximum length of [`StateMachine::history_marker`], with which a handshake still fits into
/// the first frame of a connection.
pub const HISTORY_MARKER_BYTES_MAX: usize = 960;

/// Proof that two members have applied different entries, although their cluster IDs are equal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the members' histories have forked: {evidence}")]
pub struct Fork {
    /// How the histories differ.
    pub evidence: String,
    /// Whether the histories are known to have been one in the past. Otherwise a member ID does not
    /// even name the same member in both.
    pub has_common_past: bool,
}

/// A state machine of opaque commands.
///
/// [`StateMachine::apply`] is never called concurrently. It receives every committed entry after
/// [`StateMachine::applied`] exactly once and in order. Snapshots may be built while entries are
/// being applied.
pub trait StateMachine: Send + Sync + 'static {
    /// The last applied position and membership. Must not read from disk.
    fn applied(&self) -> AppliedState;

    /// Describes the applied entries to other members, in up to [`HISTORY_MARKER_BYTES_MAX`] bytes.
    /// Empty if there is nothing to tell. Must not block.
    fn history_marker(&self) -> Bytes {
        Bytes::new()
    }

    /// Compares the applied entries with another member's [`StateMachine::history_marker`], which
    /// may be empty or out of date. Returns a fork only if it is certain, because the members then
    /// refuse each other. Must not block.
    fn find_fork(&self, _marker: &[u8]) -> Option<Fork> {
        None
    }

    /// Applies entries in order. `memberships` holds the [`AppliedState::membership`] to store for
    /// each `EntryPayload::Membership` among them. Call each responder only when its entry's
    /// effects are visible.
    fn apply(
        &self,
        entries: Vec<CommittedEntry>,
        memberships: Vec<Bytes>,
    ) -> Result<(), StateMachineError>;

    /// Builds a durable snapshot of the current state. Called on a blocking thread.
    ///
    /// # Errors
    /// A [`StateMachineError`] is fatal only if the log has been purged beyond the latest snapshot.
    fn build_snapshot(&self) -> Result<SnapshotFiles, StateMachineError>;

    /// Roughly how many bytes building a snapshot would write; 0 if snapshots are incremental. Must
    /// not block.
    fn snapshot_write_bytes(&self) -> u64 {
        0
    }

    /// The latest durable snapshot, whether built or installed. Must be cheap.
    fn current_snapshot(&self) -> Option<SnapshotFiles>;

    /// Returns an empty directory for an incoming snapshot.
    fn incoming_directory(&self) -> Result<PathBuf, StateMachineError>;

    /// Reads a received snapshot in full, and checks that it has the position and membership that
    /// its sender announced, and is of the same history as the applied entries. Called on a
    /// blocking thread. The default relies on the transfer's checksums.
    ///
    /// # Errors
    /// A [`StateMachineError`] rejects the snapshot. It is not fatal.
    fn verify_snapshot(
        &self,
        _directory: &Path,
        _announced: &AppliedState,
    ) -> Result<(), StateMachineError> {
        Ok(())
    }

    /// Durably replaces the state with the verified and synced snapshot in `directory`, which came
    /// from [`StateMachine::incoming_directory`]. Afterwards [`StateMachine::current_snapshot`]
    /// must be at least as recent as the installed snapshot, because the log is purged next.
    /// Called on the apply thread, possibly while a snapshot is being built.
    fn install_snapshot(
        &self,
        directory: &Path,
        applied: AppliedState,
    ) -> Result<(), StateMachineError>;
}
