//! Application-level calls between members, and the encoding of their responses.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use metastore_consensus::{PeerError, ProposeError};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::LeaseTimeToLiveResponse;
use metastore_proto::internal::MembershipCommand;
use metastore_proto::peer::{LeaseRenewRequest, LeaseRenewResponse, LeaseTtlRequest};
use metastore_proto::{RequestError, Term};
use prost::Message;

/// The calls between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum PeerCall {
    /// Forwards a proposal (see [`decode_proposal`]) and returns a [`ProposeResponse`].
    Propose = 17,
    /// Renews leases. Takes a `LeaseRenewRequest`; returns a `LeaseRenewResponse` in a
    /// [`PeerResponse`].
    LeaseRenew = 32,
    /// Takes a `LeaseTtlRequest`; returns a `LeaseTimeToLiveResponse` in a [`PeerResponse`].
    LeaseTimeToLive = 3,
    /// Changes the membership. Takes a `MembershipCommand`; returns an empty [`PeerResponse`].
    ChangeMembership = 4,
    /// A liveness check. Returns a [`PeerReport`](crate::peer_health::PeerReport).
    Ping = 5,
    /// Hashes the keys at a revision. Takes a `PeerHashKvRequest`; returns a `HashKvResponse` in a
    /// [`PeerResponse`].
    HashKv = 15,
    /// Like [`PeerCall::HashKv`], but pauses between reads, because nothing is waiting for it.
    BackgroundHashKv = 34,
    /// Returns the etcd version that the member advertises, as text.
    ServerVersion = 16,
    /// Returns the member's `StatusResponse` in a [`PeerResponse`].
    Status = 18,
    /// Returns the member's recent metrics and events as JSON. Takes the time window in seconds (4
    /// bytes).
    RecentMetricsAndEvents = 19,
    /// Defragments the member's store, then returns an empty [`PeerResponse`].
    Defragment = 20,
    /// Transfers leadership. Takes the target's member ID (8 bytes); returns an empty
    /// [`PeerResponse`].
    MoveLeader = 21,
    /// Whether the member can replace another member's damaged files. Returns its report as JSON.
    RepairSource = 31,
    /// The member is about to be removed, and must make its clients reconnect to other members. The
    /// response is empty.
    PrepareForRemoval = 33,
}

impl PeerCall {
    /// Returns the call with this number, or `None` if this version does not know it.
    pub fn from_number(number: u32) -> Option<Self> {
        [
            Self::Propose,
            Self::LeaseRenew,
            Self::LeaseTimeToLive,
            Self::ChangeMembership,
            Self::Ping,
            Self::HashKv,
            Self::BackgroundHashKv,
            Self::ServerVersion,
            Self::Status,
            Self::RecentMetricsAndEvents,
            Self::Defragment,
            Self::MoveLeader,
            Self::RepairSource,
            Self::PrepareForRemoval,
        ]
        .into_iter()
        .find(|call| *call as u32 == number)
    }
}

/// Encodes a proposal that only the leader of `term` may accept.
pub(crate) fn encode_proposal(term: Term, command: &Bytes) -> Bytes {
    let mut body = BytesMut::with_capacity(size_of::<u64>() + command.len());
    body.put_u64(term.0);
    body.put_slice(command);
    body.freeze()
}

/// Decodes a forwarded proposal into its term and command.
///
/// # Errors
/// `TryGetError` if the body is shorter than the 8-byte term. Reject the call.
pub fn decode_proposal(mut body: Bytes) -> Result<(Term, Bytes), bytes::TryGetError> {
    Ok((Term(body.try_get_u64()?), body))
}

/// A request that only the leader can serve. It is forwarded as a protobuf message.
pub trait LeaderOnlyRequest: Message + Default {
    /// The call that carries it.
    const CALL: PeerCall;
    /// The leader's response.
    type Response: Message + Default;
}

/// Renews leases. A TTL is 0 only if its lease does not exist: clients treat that as expiry and
/// give up their locks.
impl LeaderOnlyRequest for LeaseRenewRequest {
    const CALL: PeerCall = PeerCall::LeaseRenew;
    type Response = LeaseRenewResponse;
}

/// Returns a lease's remaining TTL, or -1 if it does not exist. The calling member reads the
/// attached keys itself.
impl LeaderOnlyRequest for LeaseTtlRequest {
    const CALL: PeerCall = PeerCall::LeaseTimeToLive;
    type Response = LeaseTimeToLiveResponse;
}

/// Changes the membership. The response is empty, because every member learns the result by
/// applying the entry.
impl LeaderOnlyRequest for MembershipCommand {
    const CALL: PeerCall = PeerCall::ChangeMembership;
    type Response = ();
}

/// Result of a forwarded proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeResponse {
    /// The proposal is committed. Its result arrives when it is applied locally.
    Accepted,
    /// The proposal was definitely not appended.
    Rejected,
    /// The proposal may have been appended.
    Unknown,
}

const ACCEPTED: &[u8] = &[1];
const REJECTED: &[u8] = &[2];

impl ProposeResponse {
    /// Decodes the response to [`PeerCall::Propose`].
    pub(crate) fn decode(response: Result<Bytes, PeerError>) -> Self {
        match response {
            Ok(bytes) if bytes.as_ref() == ACCEPTED => Self::Accepted,
            Ok(bytes) if bytes.as_ref() == REJECTED => Self::Rejected,
            Err(PeerError::Unreachable { .. } | PeerError::Removed) => Self::Rejected,
            Ok(_) | Err(_) => Self::Unknown,
        }
    }

    /// Encodes the response to a forwarded proposal.
    pub fn encode<T>(outcome: &Result<T, ProposeError>) -> Bytes {
        Bytes::from_static(match outcome {
            Ok(_) => ACCEPTED,
            Err(ProposeError::NotLeader { .. }) => REJECTED,
            Err(ProposeError::Unknown | ProposeError::Stopped) => &[0],
        })
    }
}

/// Why a call to the leader failed.
#[derive(Debug, thiserror::Error)]
pub enum LeaderCallError {
    /// The member is not the leader, or the outcome is unknown. Retry.
    #[error("not the leader")]
    NotLeader,
    /// The request failed.
    #[error(transparent)]
    Failed(#[from] RequestError),
}

impl From<EtcdError> for LeaderCallError {
    fn from(error: EtcdError) -> Self {
        Self::Failed(error.into())
    }
}

/// The response to a peer call: a value, "not the leader", or an error.
#[derive(Clone, PartialEq, Message)]
pub struct PeerResponse {
    #[prost(oneof = "Outcome", tags = "1, 2, 3")]
    outcome: Option<Outcome>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Outcome {
    #[prost(bytes = "bytes", tag = "1")]
    Value(Bytes),
    #[prost(bool, tag = "2")]
    NotLeader(bool),
    /// The error message. The receiver recognizes etcd's errors by their text.
    #[prost(string, tag = "3")]
    Error(String),
}

impl PeerResponse {
    /// Encodes a response.
    pub fn encode_result<T: Message>(response: Result<T, LeaderCallError>) -> Bytes {
        let outcome = match response {
            Ok(value) => Outcome::Value(value.encode_to_vec().into()),
            Err(LeaderCallError::NotLeader) => Outcome::NotLeader(true),
            Err(LeaderCallError::Failed(error)) => Outcome::Error(error.to_string()),
        };
        let response = Self {
            outcome: Some(outcome),
        };
        response.encode_to_vec().into()
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// [`LeaderCallError::NotLeader`]: retry. `Failed` holds the peer's error, or `Unknown` for a
    /// malformed response.
    pub fn decode_result<T: Message + Default>(response: Bytes) -> Result<T, LeaderCallError> {
        let malformed = |error: prost::DecodeError| {
            RequestError::Unknown(format!("malformed peer response: {error}"))
        };
        match Self::decode(response).map_err(malformed)?.outcome {
            Some(Outcome::Value(value)) => Ok(T::decode(value).map_err(malformed)?),
            Some(Outcome::NotLeader(_)) | None => Err(LeaderCallError::NotLeader),
            Some(Outcome::Error(text)) => {
                let etcd_error = EtcdError::from_text(&text);
                Err(etcd_error.map_or_else(|| RequestError::Unknown(text).into(), Into::into))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_errors_round_trip() {
        let round_trip = |response| {
            PeerResponse::decode_result::<LeaseTtlRequest>(PeerResponse::encode_result(response))
        };
        // ID 0 encodes as an empty message, which must still decode as a value.
        for id in [0, 7] {
            let lease = LeaseTtlRequest { id };
            assert_eq!(round_trip(Ok(lease)).expect("a value"), lease);
        }
        let rejected = round_trip(Err(LeaderCallError::NotLeader));
        assert!(matches!(rejected, Err(LeaderCallError::NotLeader)));
        for etcd_error in EtcdError::ALL {
            let failed = round_trip(Err((*etcd_error).into()));
            assert!(
                matches!(failed, Err(LeaderCallError::Failed(RequestError::Etcd(error))) if error == *etcd_error),
                "{etcd_error:?} became {failed:?}"
            );
        }
        let failed = round_trip(Err(
            RequestError::Unknown("the disk is gone".to_owned()).into()
        ));
        assert_eq!(
            failed.expect_err("an error").to_string(),
            "the disk is gone"
        );
    }
}
