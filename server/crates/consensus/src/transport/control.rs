//! Control calls between Raft nodes: votes, leadership transfer and read index.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use metastore_proto::{Term, peer};
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use prost::Message;

use crate::apply::RaftNode;
use crate::counters::Counters;
use crate::error::MessageError::{self, Core, Missing, MissingVoteField, Recovering};
use crate::error::ReadIndexError;
use crate::leadership::{ContactTracker, Leadership};
use crate::raft_types::{
    RaftVote, TypeConfig, log_id_from_message, log_id_to_message, position, vote_from_message,
    vote_to_message,
};
use crate::read_index::ReadIndexRounds;
use crate::recovery::RecoveryGate;
use crate::status::ReadIndex;

/// Method numbers of the control calls. They are part of the wire protocol.
pub(crate) mod method {
    pub(crate) const VOTE: u32 = 1;
    pub(crate) const PRE_VOTE: u32 = 2;
    pub(crate) const TRANSFER_LEADER: u32 = 3;
    pub(crate) const READ_INDEX: u32 = 4;
    /// A no-op. An isolated member sends it to find out whether it was removed.
    pub(crate) const PING: u32 = 5;
    pub(crate) const CONFIRM_LEADER: u32 = 6;
    /// Handled by `LeaderLossDetector`.
    pub(crate) const LEADER_LOSS: u32 = 7;
    /// An extra heartbeat. openraft keeps only one heartbeat in flight, which is too few on a slow
    /// link.
    pub(crate) const HEARTBEAT: u32 = 8;
    pub(crate) const CONFIRM_RECOVERY: u32 = 12;
}

pub(crate) struct ControlService {
    pub(crate) member: u64,
    pub(crate) counters: Arc<Counters>,
    pub(crate) raft: RaftNode,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) contact: Arc<ContactTracker>,
    pub(crate) rounds: ReadIndexRounds,
    pub(crate) recovery: Arc<RecoveryGate>,
}

impl ControlService {
    pub(crate) async fn call(&self, method: u32, body: Bytes) -> Result<Bytes, MessageError> {
        match method {
            method::HEARTBEAT | method::CONFIRM_LEADER
                if !self.recovery.can_acknowledge_leader() =>
            {
                Err(Recovering)
            }
            method::CONFIRM_RECOVERY => self
                .recovery
                .confirm(&self.raft, decode(body)?)
                .await
                .map(|()| Bytes::new()),
            method::VOTE | method::PRE_VOTE => {
                let request = vote_request_from_message(decode(body)?, self.leadership.vote())?;
                if !self
                    .recovery
                    .can_vote_for(request.last_log_id.map(position))
                {
                    return Err(Recovering);
                }

                let result = if method == method::VOTE {
                    self.raft.vote(request).await
                } else {
                    self.raft.pre_vote(request).await
                };
                let response = result.map_err(|error| Core(error.into()))?;
                if method == method::VOTE && response.vote_granted {
                    self.contact.record_vote();
                }
                Ok(encode(&vote_response_to_message(&response)))
            }
            method::TRANSFER_LEADER => {
                let request = transfer_request_from_message(decode(body)?)?;
                if !self.recovery.can_campaign() {
                    return Err(Recovering);
                }
                if *request.to_node_id() == self.member {
                    let transfers = &self.counters.transfers_received;
                    transfers.fetch_add(1, Ordering::Relaxed);
                }
                let response = self
                    .raft
                    .handle_transfer_leader(request)
                    .await
                    .map_err(|error| Core(error.into()))?;
                Ok(encode(&transfer_response_to_message(response)))
            }
            method::READ_INDEX => Ok(encode(&read_index_to_message(self.read_index().await))),
            method::PING => Ok(Bytes::new()),
            method::HEARTBEAT => {
                let vote = vote_from_message(decode(body)?);
                let heartbeat = AppendEntriesRequest {
                    vote,
                    prev_log_id: None,
                    entries: Vec::new(),
                    leader_commit: None,
                };
                let response = self.raft.append_entries(heartbeat).await;
                let response = response.map_err(|error| Core(error.into()))?;

                let is_confirmed = !matches!(response, Err(AppendError::HigherVote(_)));
                if is_confirmed {
                    let leader = vote.leader_id;
                    self.contact.record_contact(leader.voted_for, leader.term);
                }
                Ok(encode(&peer::ConfirmLeaderResponse { is_confirmed }))
            }
            method::CONFIRM_LEADER => {
                let leader = vote_from_message(decode(body)?);
                let query = self.raft.with_raft_state(move |state| {
                    let current_vote = state.vote_ref().leader_id;
                    current_vote.term < leader.leader_id.term || current_vote == leader.leader_id
                });
                let is_confirmed = query.await.map_err(|error| Core(error.into()))?;
                Ok(encode(&peer::ConfirmLeaderResponse { is_confirmed }))
            }
            other => Err(MessageError::UnknownMethod(other)),
        }
    }

    async fn read_index(&self) -> Result<ReadIndex, ReadIndexError> {
        if !self.leadership.role().is_leader {
            return Err(ReadIndexError::NoLeader);
        }
        self.rounds.join().await
    }
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub(crate) fn decode<M: Message + Default>(body: Bytes) -> Result<M, MessageError> {
    Ok(M::decode(body)?)
}

pub(crate) fn vote_request_to_message(request: &VoteRequest<TypeConfig>) -> peer::VoteRequest {
    peer::VoteRequest {
        vote: Some(vote_to_message(&request.vote)),
        last_log: request.last_log_id.map(log_id_to_message),
        leadership_transfer: request.leadership_transfer_from.is_some(),
    }
}

fn vote_request_from_message(
    message: peer::VoteRequest,
    local_vote: RaftVote,
) -> Result<VoteRequest<TypeConfig>, MessageError> {
    let vote = vote_from_message(message.vote.ok_or(MissingVoteField("vote request"))?);
    // A transfer overrides only the lease of the leader that started it. That is the leader of the
    // term before the candidate's.
    let is_from_local_leader = message.leadership_transfer
        && local_vote.committed
        && vote.leader_id.term.checked_sub(1) == Some(local_vote.leader_id.term);

    Ok(VoteRequest {
        vote,
        last_log_id: message.last_log.map(log_id_from_message),
        leadership_transfer_from: is_from_local_leader.then_some(local_vote),
    })
}

fn vote_response_to_message(response: &VoteResponse<TypeConfig>) -> peer::VoteResponse {
    peer::VoteResponse {
        vote: Some(vote_to_message(&response.vote)),
        granted: response.vote_granted,
        last_log: response.last_log_id.map(log_id_to_message),
    }
}

pub(crate) fn vote_response_from_message(
    message: peer::VoteResponse,
) -> Result<VoteResponse<TypeConfig>, MessageError> {
    Ok(VoteResponse {
        vote: vote_from_message(message.vote.ok_or(MissingVoteField("vote response"))?),
        vote_granted: message.granted,
        last_log_id: message.last_log.map(log_id_from_message),
    })
}

pub(crate) fn transfer_request_to_message(
    request: &TransferLeaderRequest<TypeConfig>,
) -> peer::TransferLeaderRequest {
    peer::TransferLeaderRequest {
        from_leader: Some(vote_to_message(request.from_leader())),
        to: *request.to_node_id(),
        last_log: request.last_log_id().copied().map(log_id_to_message),
    }
}

fn transfer_request_from_message(
    message: peer::TransferLeaderRequest,
) -> Result<TransferLeaderRequest<TypeConfig>, MessageError> {
    Ok(TransferLeaderRequest::new(
        vote_from_message(message.from_leader.ok_or(MissingVoteField("transfer"))?),
        message.to,
        message.last_log.map(log_id_from_message),
    ))
}

fn transfer_response_to_message(
    response: Result<(), TransferLeaderError<TypeConfig>>,
) -> peer::TransferLeaderResponse {
    use peer::transfer_leader_response::Rejection;
    let rejection = match response {
        Ok(()) => None,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            Some(Rejection::VoteChanged(peer::VoteChanged {
                expected: Some(vote_to_message(&expected)),
                actual: Some(vote_to_message(&actual)),
            }))
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            Some(Rejection::LogNotFlushed(peer::LogNotFlushed {
                expected: expected.map(log_id_to_message),
                actual: actual.map(log_id_to_message),
            }))
        }
    };
    peer::TransferLeaderResponse { rejection }
}

pub(crate) fn transfer_response_from_message(
    message: peer::TransferLeaderResponse,
) -> Result<Result<(), TransferLeaderError<TypeConfig>>, MessageError> {
    use peer::transfer_leader_response::Rejection;
    match message.rejection {
        None => Ok(Ok(())),
        Some(Rejection::VoteChanged(changed)) => Ok(Err(TransferLeaderError::VoteChanged {
            expected: vote_from_message(changed.expected.ok_or(Missing("expected vote"))?),
            actual: vote_from_message(changed.actual.ok_or(Missing("actual vote"))?),
        })),
        Some(Rejection::LogNotFlushed(log)) => Ok(Err(TransferLeaderError::LogNotFlushed {
            expected: log.expected.map(log_id_from_message),
            actual: log.actual.map(log_id_from_message),
        })),
    }
}

fn read_index_to_message(response: Result<ReadIndex, ReadIndexError>) -> peer::ReadIndexResponse {
    use peer::read_index_response::Outcome;
    let outcome = match response {
        Ok(_) => Outcome::Ok,
        Err(ReadIndexError::NoLeader) => Outcome::NoLeader,
        Err(ReadIndexError::LeaderChanged) => Outcome::LeaderChanged,
        Err(ReadIndexError::TimedOut) => Outcome::TimedOut,
        Err(ReadIndexError::Stopped) => Outcome::Stopped,
    };
    peer::ReadIndexResponse {
        outcome: outcome.into(),
        term: response.map_or(0, |read| read.term.0),
        index: response
            .ok()
            .and_then(|read| read.index)
            .map(|index| peer::LogPosition {
                term: index.term.0,
                index: index.index.0,
            }),
    }
}

pub(crate) fn read_index_from_message(
    message: peer::ReadIndexResponse,
) -> Result<ReadIndex, ReadIndexError> {
    use peer::read_index_response::Outcome;
    match message.outcome() {
        Outcome::Ok => Ok(ReadIndex {
            index: message
                .index
                .map(|index| position(log_id_from_message(index))),
            term: Term(message.term),
        }),
        Outcome::NoLeader => Err(ReadIndexError::NoLeader),
        Outcome::LeaderChanged => Err(ReadIndexError::LeaderChanged),
        Outcome::TimedOut => Err(ReadIndexError::TimedOut),
        // The leader has stopped, not this member, so return a retryable error.
        Outcome::Stopped => Err(ReadIndexError::NoLeader),
    }
}
