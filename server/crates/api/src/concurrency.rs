//! Etcd's Go package `concurrency`, for the Lock and Election services: a waiter is a key below the
//! name, attached to the waiter's lease; the one created first owns.
//!
//! The keys and their order are those of the Go package, so its `Mutex` and `Election` contend with
//! our services for the same name.

use bytes::Bytes;
use http::{Extensions, HeaderMap};
use metastore_grpc::in_process::{Answers, Caller, one_message};
use metastore_grpc::rpc;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse, compare, range_request, request_op,
    response_op,
};
use metastore_proto::mvccpb::event::EventType;
use metastore_proto::{EncodedKeyValue, KeyValue};
use metastore_revision_model::prefix_end;
use prost::Message;
use tonic::{Code, Status};

use crate::Services;

/// TTL of the lease that a caller without one gets; etcd's `defaultSessionTTL`.
const SESSION_TTL_SECONDS: i64 = 60;

/// Texts that etcd's client does not recognise, so that they keep their code on the way through it.
const UNRECOGNISED: [EtcdError; 6] = [
    EtcdError::InvalidClientAPIVersion,
    EtcdError::PermissionNotGiven,
    EtcdError::Canceled,
    EtcdError::DeadlineExceeded,
    EtcdError::WatchCanceled,
    EtcdError::TimeoutWaitAppliedIndex,
];

/// The operations that both services are made of, in the name of one client.
#[derive(Clone)]
pub struct Session {
    caller: Caller<Services>,
}

/// Turns an error into the one that clients of etcd's services get. Those call the store through
/// etcd's own client, which drops the codes of known errors, so that they arrive as Unknown. A
/// stopping server keeps its code, so that clients go to another member.
pub fn client_status(status: Status) -> Status {
    let known = EtcdError::ALL
        .iter()
        .any(|error| error.text() == status.message() && !UNRECOGNISED.contains(error));
    if known && status.message() != EtcdError::Stopped.text() {
        return Status::unknown(status.message());
    }
    status
}

impl Session {
    /// Calls in the name of the client that sent these headers and extensions.
    pub fn new(services: &Services, headers: &HeaderMap, extensions: &Extensions) -> Self {
        Self { caller: Caller::on_behalf_of(services.clone(), headers, extensions) }
    }

    /// The lease of a waiter: the caller's own, or a new one, which is not renewed.
    ///
    /// # Errors
    /// As LeaseGrant.
    pub async fn lease(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let request = LeaseGrantRequest { ttl: SESSION_TTL_SECONDS, id: 0 };
        let granted: LeaseGrantResponse =
            self.caller.unary(rpc::LEASE_GRANT.path(), &request).await.map_err(client_status)?;
        Ok(granted.id)
    }

    /// Range.
    ///
    /// # Errors
    /// As Range.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.caller.unary(rpc::RANGE.path(), &request).await.map_err(client_status)
    }

    /// Txn.
    ///
    /// # Errors
    /// As Txn.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.caller.unary(rpc::TXN.path(), &request).await.map_err(client_status)
    }

    /// Deletes one key.
    ///
    /// # Errors
    /// As DeleteRange.
    pub async fn delete(&self, key: Bytes) -> Result<DeleteRangeResponse, Status> {
        let request = DeleteRangeRequest { key, ..Default::default() };
        self.caller.unary(rpc::DELETE_RANGE.path(), &request).await.map_err(client_status)
    }

    /// Waits until no key below `prefix` is older than `created_max`.
    ///
    /// # Errors
    /// As Range and Watch.
    pub async fn wait_for_older(&self, prefix: &Bytes, created_max: i64) -> Result<(), Status> {
        loop {
            let mut request = edge_of(prefix, range_request::SortOrder::Descend);
            request.max_create_revision = created_max;
            let response = self.range(request).await?;
            let Some(last) = response.kvs.first() else {
                return Ok(());
            };
            let revision = response.header.map_or(0, |header| header.revision);
            let mut watch = self.watch(decode(last)?.key, Bytes::new(), revision).await;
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

    /// Watches from a revision on. Errors come with the responses.
    pub async fn watch(&self, key: Bytes, range_end: Bytes, start_revision: i64) -> Watch {
        let request = WatchRequest::create(WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..Default::default()
        });
        let answers = self.caller.call(rpc::WATCH.path(), one_message(&request));
        Watch { answers: answers.await }
    }
}

/// One watch of this process.
pub struct Watch {
    answers: Answers,
}

impl Watch {
    /// The next response with events; nothing once the stream has ended.
    ///
    /// # Errors
    /// Why the watch was cancelled, as etcd's client words it.
    pub async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        while let Some(message) = self.answers.next_message().await {
            let response = WatchResponse::decode(message.map_err(client_status)?)
                .map_err(|error| Status::internal(error.to_string()))?;
            if response.compact_revision != 0 {
                return Err(Status::unknown(EtcdError::Compacted.text()));
            }
            if response.canceled {
                let reason = client_status(Status::failed_precondition(response.cancel_reason));
                return Err(reason);
            }
            if !response.events.is_empty() {
                return Ok(Some(response));
            }
        }
        Ok(None)
    }
}

/// The fields of a pair.
///
/// # Errors
/// When the store holds bytes that are none, which its checksums exclude.
pub fn decode(pair: &EncodedKeyValue) -> Result<KeyValue, Status> {
    pair.decode().map_err(|error| Status::internal(error.to_string()))
}

/// The name with the separator that ends it.
pub fn prefix_of(name: &[u8]) -> Bytes {
    Bytes::from([name, b"/"].concat())
}

/// A waiter's key: the prefix and its lease, in Go's `%x`.
pub fn waiter_key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    Bytes::from([prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat())
}

/// Reads the key below `prefix` that was created first (ascending) or last.
pub fn edge_of(prefix: &Bytes, order: range_request::SortOrder) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: order.into(),
        sort_target: range_request::SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Whether the key was created at this revision; 0: does not exist.
pub fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Create.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(compare::TargetUnion::CreateRevision(revision)),
    }
}

/// An operation that reads.
pub fn get(request: RangeRequest) -> RequestOp {
    RequestOp { request: Some(request_op::Request::RequestRange(request)) }
}

/// An operation that reads one key.
pub fn get_key(key: &Bytes) -> RequestOp {
    get(RangeRequest { key: key.clone(), ..Default::default() })
}

/// An operation that writes a key of this lease.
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
        request: Some(request_op::Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.clone(),
            ..Default::default()
        })),
    }
}

/// The first pair that the range at `position` of a transaction found.
///
/// # Errors
/// As [`decode`].
pub fn found(response: &TxnResponse, position: usize) -> Result<Option<KeyValue>, Status> {
    match response.responses.get(position).and_then(|op| op.response.as_ref()) {
        Some(response_op::Response::ResponseRange(range)) => {
            range.kvs.first().map(decode).transpose()
        }
        _ => Ok(None),
    }
}

/// Takes a waiter out of the queue when its client goes away while it waits.
///
/// The connection drops a handler when the client cancels the call. The key would then block the
/// waiters behind it until its lease ends.
pub struct Withdrawal {
    session: Session,
    request: Option<TxnRequest>,
}

impl Withdrawal {
    /// Runs `request` unless [`Withdrawal::disarm`] is called.
    pub fn armed(session: &Session, request: TxnRequest) -> Self {
        Self { session: session.clone(), request: Some(request) }
    }

    /// The wait is over and the key is wanted.
    pub fn disarm(mut self) {
        self.request = None;
    }

    /// The wait failed: takes the key away at once.
    pub async fn now(mut self) {
        if let Some(request) = self.request.take() {
            // The caller gets the error that led here; the lease ends the key if this fails too.
            let _ = self.session.txn(request).await;
        }
    }
}

impl Drop for Withdrawal {
    fn drop(&mut self) {
        let Some(request) = self.request.take() else {
            return;
        };
        // Outside of a runtime the process is ending, and leases do the rest.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let session = self.session.clone();
            runtime.spawn(async move { session.txn(request).await });
        }
    }
}

/// The status of an error that has a text and no code.
pub fn plain_error(text: &str) -> Status {
    Status::new(Code::Unknown, text)
}
