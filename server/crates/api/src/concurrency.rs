//! A port of etcd's Go package `concurrency` for the Lock and Election services. Each waiter
//! creates a leased key that is prefixed with the lock or election name. The oldest key owns the
//! lock.
//!
//! The key layout matches the Go package, so its `Mutex` and `Election` interoperate with these
//! services.

use bytes::Bytes;
use http::{Extensions, HeaderMap};
use metastore_grpc::in_process::{InProcessClient, Responses};
use metastore_grpc::rpc;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchResponse,
    compare, range_request, request_op, response_op,
};
use metastore_proto::mvccpb::event::EventType;
use metastore_proto::{EncodedKeyValue, KeyValue};
use metastore_revision_model::prefix_end;
use prost::Message;
use tonic::Status;

use crate::Services;

/// TTL of the lease granted to a caller that has none (etcd's `defaultSessionTTL`).
const SESSION_TTL_SECONDS: i64 = 60;

const KEY_MAY_REMAIN: &str =
    "the member is overloaded, and the waiter's key may remain: retry, or revoke the lease";

/// Errors that etcd's client does not recognize, and which therefore keep their code.
const UNKNOWN_TO_CLIENTV3: [EtcdError; 6] = [
    EtcdError::InvalidClientAPIVersion,
    EtcdError::PermissionNotGiven,
    EtcdError::Canceled,
    EtcdError::DeadlineExceeded,
    EtcdError::WatchCanceled,
    EtcdError::TimeoutWaitAppliedIndex,
];

/// The operations that the Lock and Election services are built from, performed on behalf of one
/// client.
#[derive(Clone)]
pub struct Session {
    caller: InProcessClient<Services>,
}

/// Converts an error to what etcd would return. etcd's Lock and Election services call the store
/// through clientv3, which drops the gRPC code of each error that it recognizes, so the caller gets
/// `Unknown`. Unlike in etcd, `Stopped` keeps its code, so that clients fail over.
pub fn to_clientv3_status(status: Status) -> Status {
    let etcd_error = EtcdError::from_text(status.message());
    if etcd_error
        .is_some_and(|error| error != EtcdError::Stopped && !UNKNOWN_TO_CLIENTV3.contains(&error))
    {
        return Status::unknown(status.message());
    }
    status
}

impl Session {
    /// Creates a session on behalf of the client that sent these headers and extensions.
    pub fn new(services: &Services, headers: &HeaderMap, extensions: &Extensions) -> Self {
        Self {
            caller: InProcessClient::on_behalf_of(services.clone(), headers, extensions),
        }
    }

    /// Returns the caller's lease, or grants a new one that is never renewed.
    ///
    /// # Errors
    /// The status of LeaseGrant, such as `database space exceeded`.
    pub async fn lease(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let request = LeaseGrantRequest {
            ttl: SESSION_TTL_SECONDS,
            id: 0,
        };
        let granted: LeaseGrantResponse = self
            .caller
            .unary(rpc::LEASE_GRANT.path(), &request)
            .await
            .map_err(to_clientv3_status)?;
        Ok(granted.id)
    }

    /// Calls Range. Errors are converted by [`to_clientv3_status`].
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.caller
            .unary(rpc::RANGE.path(), &request)
            .await
            .map_err(to_clientv3_status)
    }

    /// Calls Txn. Errors are converted by [`to_clientv3_status`].
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.caller
            .unary(rpc::TXN.path(), &request)
            .await
            .map_err(to_clientv3_status)
    }

    /// Deletes one key. Errors are converted by [`to_clientv3_status`].
    pub async fn delete(&self, key: Bytes) -> Result<DeleteRangeResponse, Status> {
        let request = DeleteRangeRequest {
            key,
            ..Default::default()
        };
        self.caller
            .unary(rpc::DELETE_RANGE.path(), &request)
            .await
            .map_err(to_clientv3_status)
    }

    /// Waits for the deletion of all keys under `prefix` that were created at or before
    /// `max_create_revision`.
    ///
    /// # Errors
    /// The status of the failed read or cancelled watch.
    pub async fn wait_for_predecessors(
        &self,
        prefix: &Bytes,
        max_create_revision: i64,
    ) -> Result<(), Status> {
        loop {
            let mut request = first_by_create_rev(prefix, range_request::SortOrder::Descend);
            request.max_create_revision = max_create_revision;
            let response = self.range(request).await?;
            let Some(predecessor) = response.kvs.first() else {
                return Ok(());
            };
            let revision = response.header.map_or(0, |header| header.revision);
            let mut watch = self
                .watch(decode(predecessor)?.key, Bytes::new(), revision)
                .await;
            while !watch
                .next()
                .await?
                .ok_or_else(|| Status::unknown("lost watcher waiting for delete"))?
                .events
                .iter()
                .any(|event| event.r#type == EventType::Delete as i32)
            {}
        }
    }

    /// Starts a watch at a revision. Errors are reported by [`Watch::next`].
    pub async fn watch(&self, key: Bytes, range_end: Bytes, start_revision: i64) -> Watch {
        Watch {
            responses: self.caller.watch(key, range_end, start_revision).await,
        }
    }
}

/// An in-process watch.
pub struct Watch {
    responses: Responses,
}

impl Watch {
    /// The next response with events, or `None` once the stream has ended.
    ///
    /// # Errors
    /// The error that clientv3 would report if the watch fails or is cancelled.
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        while let Some(message) = self.responses.next_message().await {
            let response = WatchResponse::decode(message.map_err(to_clientv3_status)?)
                .map_err(|error| Status::internal(error.to_string()))?;
            if response.compact_revision != 0 {
                return Err(Status::unknown(EtcdError::Compacted.text()));
            }
            if response.canceled {
                let reason =
                    to_clientv3_status(Status::failed_precondition(response.cancel_reason));
                return Err(reason);
            }
            if !response.events.is_empty() {
                return Ok(Some(response));
            }
        }
        Ok(None)
    }
}

/// Decodes a key-value pair.
///
/// # Errors
/// `Internal` if it is malformed, which the store's checksums rule out.
pub fn decode(pair: &EncodedKeyValue) -> Result<KeyValue, Status> {
    pair.decode()
        .map_err(|error| Status::internal(error.to_string()))
}

/// Appends the separator to a lock or election name.
pub fn waiter_prefix(name: &[u8]) -> Bytes {
    Bytes::from([name, b"/"].concat())
}

/// A waiter's key: the prefix followed by the lease id in hexadecimal (Go's `%x`).
pub fn waiter_key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    Bytes::from(
        [
            prefix,
            format!("{sign}{:x}", lease.unsigned_abs()).as_bytes(),
        ]
        .concat(),
    )
}

/// A request for the oldest (ascending) or newest (descending) key under `prefix`.
pub fn first_by_create_rev(prefix: &Bytes, order: range_request::SortOrder) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: order.into(),
        sort_target: range_request::SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Compares the key's create revision. 0 means that the key does not exist.
pub fn create_revision_is(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Create.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(compare::TargetUnion::CreateRevision(revision)),
    }
}

/// A range operation.
pub fn get(request: RangeRequest) -> RequestOp {
    RequestOp {
        request: Some(request_op::Request::RequestRange(request)),
    }
}

/// An operation that reads one key.
pub fn get_key(key: &Bytes) -> RequestOp {
    get(RangeRequest {
        key: key.clone(),
        ..Default::default()
    })
}

/// A put operation with a lease.
pub fn put(key: &Bytes, value: Bytes, lease: i64) -> RequestOp {
    RequestOp {
        request: Some(request_op::Request::RequestPut(PutRequest {
            key: key.clone(),
            value,
            lease,
            ..Default::default()
        })),
    }
}

/// An operation that deletes one key.
pub fn delete(key: &Bytes) -> RequestOp {
    RequestOp {
        request: Some(request_op::Request::RequestDeleteRange(
            DeleteRangeRequest {
                key: key.clone(),
                ..Default::default()
            },
        )),
    }
}

/// The first pair returned by the transaction's range operation at `position`.
///
/// # Errors
/// `Internal` if the key-value pair is malformed.
pub fn first_pair_of_range_op(
    response: &TxnResponse,
    position: usize,
) -> Result<Option<KeyValue>, Status> {
    match response
        .responses
        .get(position)
        .and_then(|op| op.response.as_ref())
    {
        Some(response_op::Response::ResponseRange(range)) => {
            range.kvs.first().map(decode).transpose()
        }
        _ => Ok(None),
    }
}

/// Whether overload protection rejected the request, which must then have no effect.
///
/// Searches the text, because a rejected watch has no status of its own: its cancel reason only
/// quotes the error.
pub fn is_throttled(status: &Status) -> bool {
    status
        .message()
        .contains(EtcdError::RequestTooManyRequests.text())
}

/// A guard that removes a waiter's key if its client disconnects while waiting.
///
/// The handler is dropped when the client cancels the call. Without this guard, the key would block
/// later waiters until its lease expired.
pub struct WaiterGuard {
    session: Session,
    request: Option<TxnRequest>,
}

impl WaiterGuard {
    /// Creates a guard that executes `request` on drop, unless [`WaiterGuard::disarm`] is called.
    pub fn new(session: &Session, request: TxnRequest) -> Self {
        // The wait may fail because the client is throttled. The key must be deleted even then, so
        // the deletion is exempt from throttling.
        let caller = session
            .caller
            .clone()
            .with_extension(crate::throttle::Exempt);
        Self {
            session: Session { caller },
            request: Some(request),
        }
    }

    /// Disarms the guard, so that the key is not removed.
    pub fn disarm(mut self) {
        self.request = None;
    }

    /// Removes the key immediately, after the wait has failed with `cause`. Returns the error for
    /// the caller. If the removal fails too, the key expires with its lease.
    pub async fn remove_now(mut self, cause: Status) -> Status {
        let Some(request) = self.request.take() else {
            return cause;
        };
        match self.session.txn(request).await {
            // `too many requests` promises that the call has had no effect, but the key may still
            // exist.
            Err(_) if is_throttled(&cause) => Status::unknown(KEY_MAY_REMAIN),
            _ => cause,
        }
    }
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        let Some(request) = self.request.take() else {
            return;
        };
        // Without a runtime, the process is exiting and the key expires with its lease.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let session = self.session.clone();
            runtime.spawn(async move { session.txn(request).await });
        }
    }
}
