//! openraft's type configuration, and conversions to and from protobuf.
//!
//! Entries are stored and sent as our own protobuf (`proto/internal/peer.proto`), never openraft's
//! serialization, which changes between its releases.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use metastore_proto::{LogIndex, Term, peer};
use openraft::OptionalSend;
use openraft::entry::RaftPayload;
use openraft::impls::{EmptyNode, leader_id_std};
use openraft::type_config::alias::{
    CommittedLeaderIdOf, EntryOf, LogIdOf, StoredMembershipOf, VoteOf,
};
use openraft::vote::RaftLeaderId;
use prost::Message;

use crate::completion;
use crate::runtime::Runtime;
use crate::state_machine::LogPosition;

/// Our openraft type configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig {}

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Command;
    type R = Applied;
    type NodeId = u64;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, EmptyNode>;
    type Payload = Payload;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Payload>;
    type Responder<T>
        = completion::Sender<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type AsyncRuntime = Runtime;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type LogId = LogIdOf<TypeConfig>;
pub(crate) type RaftVote = VoteOf<TypeConfig>;
pub(crate) type Entry = EntryOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, EmptyNode>;
/// A membership and the log ID of its entry.
pub type StoredMembership = StoredMembershipOf<TypeConfig>;
pub(crate) type CommittedLeaderId = CommittedLeaderIdOf<TypeConfig>;

/// A proposed command.
#[derive(Clone, PartialEq, Eq)]
pub struct Command(pub Bytes);

impl fmt::Debug for Command {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "command of {} bytes", self.0.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

/// The position of an applied entry, or `None` if the outcome is unknown.
#[derive(Clone, Copy, Debug)]
pub struct Applied(pub Option<LogPosition>);

/// An entry's payload, encoded once by the proposer.
#[derive(Clone, PartialEq, Eq)]
pub struct Payload {
    encoded: Bytes,
    membership: Option<Box<Membership>>,
    is_omitted: bool,
}

impl Payload {
    /// A placeholder for a payload that must still be read from the log.
    pub(crate) fn omitted() -> Self {
        Self {
            is_omitted: true,
            ..Self::blank()
        }
    }

    pub(crate) fn is_omitted(&self) -> bool {
        self.is_omitted
    }

    fn encode(command: Option<Bytes>, membership: Option<Membership>) -> Self {
        let message = peer::EntryPayload {
            command,
            membership: membership.as_ref().map(membership_to_message),
        };
        Self {
            encoded: message.encode_to_vec().into(),
            membership: membership.map(Box::new),
            is_omitted: false,
        }
    }

    /// Decodes a payload from the log or the network.
    pub fn decode(encoded: Bytes) -> Result<Self, prost::DecodeError> {
        let message = peer::EntryPayload::decode(encoded.clone())?;
        Ok(Self {
            encoded,
            membership: message
                .membership
                .map(|membership| Box::new(membership_from_message(membership))),
            is_omitted: false,
        })
    }

    /// The encoded payload.
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// The command, as a slice of the encoded payload.
    pub fn command(&self) -> Option<Bytes> {
        peer::EntryPayload::decode(self.encoded.clone())
            .expect("the payload was validated on construction")
            .command
    }

    pub(crate) fn membership(&self) -> Option<&Membership> {
        self.membership.as_deref()
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.membership {
            Some(membership) => write!(formatter, "membership {membership}"),
            None => write!(formatter, "{} bytes", self.encoded.len()),
        }
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

impl RaftPayload for Payload {
    type D = Command;
    type Membership = Membership;

    fn blank() -> Self {
        Self {
            encoded: Bytes::new(),
            membership: None,
            is_omitted: false,
        }
    }

    fn with_normal(self, data: Command) -> Self {
        Self::encode(Some(data.0), self.membership.map(|boxed| *boxed))
    }

    fn with_membership(self, membership: Membership) -> Self {
        Self::encode(self.command(), Some(membership))
    }

    fn get_membership(&self) -> Option<Membership> {
        self.membership.as_deref().cloned()
    }
}

/// Builds a non-joint membership.
pub fn membership(voters: BTreeSet<u64>, learners: &BTreeSet<u64>) -> Membership {
    let nodes: BTreeMap<u64, EmptyNode> = voters
        .iter()
        .chain(learners)
        .map(|member| (*member, EmptyNode {}))
        .collect();
    Membership::new(vec![voters], nodes).expect("every voter is among the nodes")
}

fn membership_to_message(membership: &Membership) -> peer::Membership {
    peer::Membership {
        configurations: membership
            .get_joint_config()
            .iter()
            .map(|voters| peer::VoterSet {
                voters: voters.iter().copied().collect(),
            })
            .collect(),
        members: membership.nodes().map(|(member, _)| *member).collect(),
    }
}

fn membership_from_message(message: peer::Membership) -> Membership {
    let configurations: Vec<BTreeSet<u64>> = message
        .configurations
        .into_iter()
        .map(|set| set.voters.into_iter().collect())
        .collect();
    Membership::new_with_defaults(configurations, message.members)
}

pub(crate) fn stored_membership_to_message(stored: &StoredMembership) -> peer::StoredMembership {
    peer::StoredMembership {
        position: stored.log_id().map(log_id_to_message),
        membership: Some(membership_to_message(stored.membership())),
    }
}

pub(crate) fn stored_membership_from_message(message: peer::StoredMembership) -> StoredMembership {
    StoredMembership::new(
        message.position.map(log_id_from_message),
        message
            .membership
            .map(membership_from_message)
            .unwrap_or_default(),
    )
}

/// Encodes a membership for the state machine to store.
pub fn encode_membership(stored: &StoredMembership) -> Bytes {
    stored_membership_to_message(stored).encode_to_vec().into()
}

/// The inverse of [`encode_membership`]. Empty input decodes to the empty membership.
pub fn decode_membership(encoded: Bytes) -> Result<StoredMembership, prost::DecodeError> {
    if encoded.is_empty() {
        return Ok(StoredMembership::default());
    }
    peer::StoredMembership::decode(encoded).map(stored_membership_from_message)
}

/// Builds an openraft log ID.
pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

pub(crate) fn position(log_id: LogId) -> LogPosition {
    LogPosition {
        term: Term(log_id.leader_id.term),
        index: LogIndex(log_id.index),
    }
}

pub(crate) fn position_to_log_id(position: LogPosition) -> LogId {
    log_id(position.term.0, position.index.0)
}

pub(crate) fn log_id_to_message(log_id: LogId) -> peer::LogPosition {
    peer::LogPosition {
        term: log_id.leader_id.term,
        index: log_id.index,
    }
}

pub(crate) fn log_id_from_message(message: peer::LogPosition) -> LogId {
    log_id(message.term, message.index)
}

pub(crate) fn vote_to_message(vote: &RaftVote) -> peer::Vote {
    peer::Vote {
        term: vote.leader_id.term,
        member: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

pub(crate) fn vote_from_message(message: peer::Vote) -> RaftVote {
    if message.committed {
        RaftVote::new_committed(message.term, message.member)
    } else {
        RaftVote::new(message.term, message.member)
    }
}

impl<T: OptionalSend + 'static> openraft::raft::responder::Responder<TypeConfig, T>
    for completion::Sender<T>
{
    fn on_complete(self, result: T) {
        self.send(result);
    }
}
