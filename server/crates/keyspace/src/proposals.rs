//! The requests that become commands, and the response type of each of them.

use metastore_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, CompactionRequest, CompactionResponse, DeleteRangeRequest,
    DeleteRangeResponse, LeaseCheckpointRequest, LeaseCheckpointResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseRevokeResponse, PutRequest, PutResponse, TxnRequest, TxnResponse,
};
use metastore_proto::internal::LeaseRevokeCommand;
use metastore_proto::internal::command::Request;
use metastore_store::CommandResponse;

use crate::Answer;

/// A request that is proposed.
pub trait Proposal {
    /// Result of applying it.
    type Answer;

    /// The request in a command.
    fn into_request(self) -> Request;

    /// Its response.
    ///
    /// # Panics
    /// The response belongs to another request. The apply thread never gives such a response.
    fn read(answer: Answer) -> Self::Answer;
}

macro_rules! store_proposals {
    ($($message:ty, $variant:ident => $answer:ty;)*) => {
        $(impl Proposal for $message {
            type Answer = $answer;

            fn into_request(self) -> Request {
                Request::$variant(self)
            }

            fn read(answer: Answer) -> $answer {
                match answer {
                    Answer::Store(CommandResponse::$variant(answer)) => answer,
                    other => unreachable!("unexpected response to {}: {other:?}", stringify!($variant)),
                }
            }
        })*
    };
}

store_proposals! {
    PutRequest, Put => PutResponse;
    DeleteRangeRequest, DeleteRange => DeleteRangeResponse;
    TxnRequest, Txn => TxnResponse;
    CompactionRequest, Compaction => CompactionResponse;
    LeaseGrantRequest, LeaseGrant => LeaseGrantResponse;
    LeaseRevokeCommand, LeaseRevoke => LeaseRevokeResponse;
    LeaseCheckpointRequest, LeaseCheckpoint => LeaseCheckpointResponse;
}

impl Proposal for AlarmRequest {
    /// The alarms that the request was about.
    type Answer = Vec<AlarmMember>;

    fn into_request(self) -> Request {
        Request::Alarm(self)
    }

    fn read(answer: Answer) -> Vec<AlarmMember> {
        match answer {
            Answer::Alarms(alarms) => alarms,
            other => unreachable!("unexpected response to Alarm: {other:?}"),
        }
    }
}
