//! Errors, with one enum per operation.

use std::time::Duration;

use metastore_proto::MemberId;

/// Why a Raft message from a peer could not be handled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MessageError {
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    #[error("cannot decode Raft log entry {0}: {1}")]
    Entry(u64, prost::DecodeError),
    #[error("the {0} message lacks the vote field")]
    MissingVoteField(&'static str),
    #[error("the message has no {0}")]
    Missing(&'static str),
    #[error("unknown control call {0}")]
    UnknownMethod(u32),
    #[error("the member is recovering lost log entries")]
    Recovering,
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Core(Box<dyn std::error::Error + Send + Sync>),
}

/// Why consensus could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The options are inconsistent.
    #[error("invalid consensus options: {0}")]
    Options(String),
    /// The log or the state machine is unreadable, or the two are inconsistent.
    #[error("cannot start consensus: {0}")]
    Storage(String),
    /// A thread or runtime could not be created.
    #[error("cannot start the consensus runtime: {0}")]
    Runtime(#[from] std::io::Error),
}

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This member is not the leader. Nothing was proposed.
    #[error("not the leader (leader: {leader:?})")]
    NotLeader {
        /// The leader to redirect to, if known.
        leader: Option<MemberId>,
    },
    /// The entry was appended, but the leader changed. It may or may not be committed.
    #[error("the outcome of the proposal is unknown")]
    Unknown,
    /// This member's consensus has stopped. The outcome is unknown.
    #[error("consensus has stopped")]
    Stopped,
}

/// A Raft configuration change that affects one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a non-voting member.
    AddLearner(MemberId),
    /// Promotes a learner to voter. Check [`crate::Consensus::has_caught_up`] first: a lagging
    /// voter can keep the cluster from committing.
    Promote(MemberId),
    /// Removes a voter or learner.
    Remove(MemberId),
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Nothing was changed: this member is not the leader.
    #[error("not the leader (leader: {leader:?})")]
    NotLeader {
        /// The leader to redirect to, if known.
        leader: Option<MemberId>,
    },
    /// Nothing was changed: an earlier change is not committed yet, or this leader has not
    /// committed an entry of its own term. Retry later.
    #[error("another membership change is in progress")]
    InProgress,
    /// Nothing was changed: the member already exists.
    #[error("member {0:x} already exists")]
    Exists(MemberId),
    /// Nothing was changed: the member to promote or remove does not exist.
    #[error("member {0:x} does not exist")]
    NotFound(MemberId),
    /// Nothing was changed: the member to promote is a voter.
    #[error("member {0:x} is not a learner")]
    NotLearner(MemberId),
    /// Nothing was changed: the last voter cannot be removed.
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// The change was not committed in time; it may be committed later.
    #[error("the membership change timed out; its outcome is unknown")]
    TimedOut,
    /// Leadership was lost after the entry was appended. The outcome is unknown.
    #[error("the outcome of the membership change is unknown")]
    Unknown,
    /// This member's consensus has stopped. The outcome is unknown.
    #[error("consensus has stopped")]
    Stopped,
}

/// Why a read index request failed. It is always safe to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// No leader is known, or the leader has lost its quorum.
    #[error("no leader")]
    NoLeader,
    /// The term or the leader changed during the read index request (etcd #20418).
    #[error("leader changed")]
    LeaderChanged,
    /// The leader or a quorum did not respond in time.
    #[error("the leader did not respond in time")]
    TimedOut,
    /// This member's consensus has stopped.
    #[error("consensus has stopped")]
    Stopped,
}

/// Why a leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This member is not the leader.
    #[error("not the leader (leader: {leader:?})")]
    NotLeader {
        /// The leader to redirect to, if known.
        leader: Option<MemberId>,
    },
    /// The target is not a voter.
    #[error("member {0:x} is not a voter")]
    TargetNotVoter(MemberId),
    /// The target has not responded within an election timeout.
    #[error("member {0:x} is not responding")]
    Unreachable(MemberId),
    /// The target did not become leader in time.
    #[error("leadership transfer timed out after {0:?}")]
    TimedOut(Duration),
    /// This member's consensus has stopped.
    #[error("consensus has stopped")]
    Stopped,
}

/// Why a call to a peer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The call was not sent: there is no connection to the member.
    #[error("member {member:x} is unreachable: {reason}")]
    Unreachable {
        /// The peer's ID.
        member: MemberId,
        /// The cause.
        reason: String,
    },
    /// The connection broke after the call was sent; the call may have been executed.
    #[error("the connection was lost")]
    ConnectionLost,
    /// No response in time; the call may have been executed.
    #[error("the call timed out")]
    TimedOut,
    /// The peer's handler returned this error.
    #[error("{0}")]
    Remote(String),
    /// This member was removed from the cluster.
    #[error("this member was removed from the cluster")]
    Removed,
    /// This member's consensus has stopped.
    #[error("consensus has stopped")]
    Stopped,
}
