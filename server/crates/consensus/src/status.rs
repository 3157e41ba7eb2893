//! A member's view of its cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::state_machine::LogPosition;

/// The response to [`crate::Consensus::read_index`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// A read that sees everything up to here is linearizable; give it to
    /// [`crate::Consensus::wait_applied`].
    pub index: Option<LogPosition>,
    /// Term in which the leader responded.
    pub term: u64,
}

/// A member's view of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsensusStatus {
    /// Highest term seen.
    pub term: u64,
    /// The leader; `None` when none is known or when there was no contact with it (on the leader:
    /// with a quorum) for an election timeout.
    pub leader: Option<u64>,
    /// Whether this member leads; false as soon as `leader` is `None`.
    pub is_leader: bool,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Last entry known to be committed.
    pub committed: Option<LogPosition>,
    /// Last applied entry.
    pub applied: Option<LogPosition>,
    /// Last entry of the log.
    pub last_log: Option<LogPosition>,
    /// Voters of the newest membership in the log.
    pub voters: BTreeSet<u64>,
    /// Learners of the newest membership in the log.
    pub learners: BTreeSet<u64>,
}

/// The progress of another member, from the view of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    /// The member.
    pub id: u64,
    /// Last entry known to be in its log.
    pub matched: Option<LogPosition>,
    /// Time since it last responded; `None`: never in this term.
    pub last_contact: Option<Duration>,
    /// How long it has been responding without a break; `None`: it does not respond.
    pub active_for: Option<Duration>,
}
