//! A member's view of its cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use metastore_proto::{MemberId, Term};

use crate::state_machine::LogPosition;

/// The response to [`crate::Consensus::read_index`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// A read is linearizable once this position is applied. Pass it to
    /// [`crate::Consensus::wait_applied`].
    pub index: Option<LogPosition>,
    /// The term in which the leader responded.
    pub term: Term,
}

/// A member's view of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsensusStatus {
    /// The current term.
    pub term: Term,
    /// The leader, or `None` if it is unknown or has been silent for an election timeout. A leader
    /// reports `None` if it has had no contact with a quorum for that long.
    pub leader: Option<MemberId>,
    /// Whether this member is the leader. False whenever `leader` is `None`.
    pub is_leader: bool,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Last entry known to be committed.
    pub committed: Option<LogPosition>,
    /// Last applied entry.
    pub applied: Option<LogPosition>,
    /// Last entry of the log.
    pub last_log: Option<LogPosition>,
    /// Voters of the latest membership in the log.
    pub voters: BTreeSet<MemberId>,
    /// Learners of the latest membership in the log.
    pub learners: BTreeSet<MemberId>,
}

/// A peer's replication progress, as seen by the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    /// The peer's ID.
    pub id: MemberId,
    /// Last entry known to be in the peer's log (Raft's match index).
    pub matched: Option<LogPosition>,
    /// Time since its last response in this term, if any.
    pub last_contact: Option<Duration>,
    /// How long the peer has been continuously responsive, or `None` if it is unresponsive.
    pub active_for: Option<Duration>,
}
