//! The retry policy: which calls are retried on another member, and after which errors.
//!
//! A client cannot tell whether an unacknowledged write was applied, so only idempotent calls are
//! retried. A call rejected by a learner had no effect and can always be retried. clientv3 does the
//! same.

use tonic::{Code, Status};

use crate::error_text::EtcdError;
use crate::rpc::{self, Rpc};

/// grpc-go's error prefix for a request that was never sent.
pub const UNSENT_PREFIX: &str = "connection error: desc = \"transport: Error while dialing: ";

/// Whether the request was never sent, and so had no effect. Matches the status text, which a gRPC
/// proxy forwards unchanged.
pub fn is_unsent(status: &Status) -> bool {
    status.message().starts_with(UNSENT_PREFIX)
}

/// Whether a message exceeded a gRPC size limit. Matches the text, because the code
/// `ResourceExhausted` can also mean that the database is full.
pub fn is_message_too_large(status: &Status) -> bool {
    status.message().contains("message larger than max")
}

/// Whether the call with this path is safe to retry.
pub fn is_idempotent(path: &str) -> bool {
    rpc::find(path).is_some_and(Rpc::is_idempotent)
}

/// Whether a call failed because the member is unreachable, stopping or leaderless, rather than
/// because of the request.
pub fn is_member_unavailable(status: &Status) -> bool {
    status.code() == Code::Unavailable
}

/// Whether a learner rejected a call that only voting members serve.
pub fn is_rejected_by_learner(status: &Status) -> bool {
    EtcdError::NotSupportedForLearner.matches(status)
}

/// Whether a member rejected the call, without executing it, because it has no leader.
pub fn is_rejected_without_leader(status: &Status) -> bool {
    EtcdError::NoLeader.matches(status)
}
