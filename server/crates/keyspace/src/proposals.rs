//! Maps each request that can be proposed to its response type.

use metastore_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, CompactionRequest, CompactionResponse, DeleteRangeRequest,
    DeleteRangeResponse, LeaseCheckpointRequest, LeaseCheckpointResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseRevokeResponse, PutRequest, PutResponse, TxnRequest, TxnResponse,
};
use metastore_proto::internal::LeaseRevokeCommand;
use metastore_proto::internal::command::Request;
use metastore_store::{CommandResponse, RevokedKeys};

use crate::CommandOutput;

/// A request that can be proposed.
pub trait Proposal {
    /// The response type.
    type Response;

    /// Wraps the request for the log.
    fn into_request(self) -> Request;

    /// Extracts the typed response.
    ///
    /// # Panics
    /// If the output belongs to another kind of request, which the apply thread never produces.
    fn extract_response(output: CommandOutput) -> Self::Response;
}

macro_rules! store_proposals {
    ($($message:ty, $variant:ident => $response:ty;)*) => {
        $(impl Proposal for $message {
            type Response = $response;

            fn into_request(self) -> Request {
                Request::$variant(self)
            }

            fn extract_response(output: CommandOutput) -> $response {
                match output {
                    CommandOutput::Store(CommandResponse::$variant(response)) => response,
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
    LeaseCheckpointRequest, LeaseCheckpoint => LeaseCheckpointResponse;
}

impl Proposal for LeaseRevokeCommand {
    type Response = (LeaseRevokeResponse, RevokedKeys);

    fn into_request(self) -> Request {
        Request::LeaseRevoke(self)
    }

    fn extract_response(output: CommandOutput) -> Self::Response {
        match output {
            CommandOutput::Store(CommandResponse::LeaseRevoke(response, keys)) => (response, keys),
            other => unreachable!("unexpected response to LeaseRevoke: {other:?}"),
        }
    }
}

impl Proposal for AlarmRequest {
    /// The affected alarms.
    type Response = Vec<AlarmMember>;

    fn into_request(self) -> Request {
        Request::Alarm(self)
    }

    fn extract_response(output: CommandOutput) -> Vec<AlarmMember> {
        match output {
            CommandOutput::Alarms(alarms) => alarms,
            other => unreachable!("unexpected response to Alarm: {other:?}"),
        }
    }
}
