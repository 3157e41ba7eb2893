//! The Lock service.

use bytes::Bytes;
use metastore_proto::etcdserverpb::{RangeRequest, ResponseHeader, TxnRequest, range_request};
use metastore_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::Status;

use crate::admission::Call;
use crate::concurrency::{self, Session, WaiterGuard, is_throttled};

/// Joins the queue and waits until the caller holds the lock.
pub async fn lock(call: &Call, request: LockRequest) -> Result<LockResponse, Status> {
    let session = Session::new(call.services(), &call.headers, &call.extensions);
    let lease = session.lease(request.lease).await?;
    let prefix = concurrency::waiter_prefix(&request.name);
    let key = concurrency::waiter_key(&prefix, lease);

    let get_owner = concurrency::get(concurrency::first_by_create_rev(
        &prefix,
        range_request::SortOrder::Ascend,
    ));
    let queue = session.txn(TxnRequest {
        compare: vec![concurrency::create_revision_is(&key, 0)],
        success: vec![
            concurrency::put(&key, Bytes::new(), lease),
            get_owner.clone(),
        ],
        failure: vec![concurrency::get_key(&key), get_owner],
    });
    let response = call.audit.record_queueing(&key, queue).await?;

    let create_revision = if response.succeeded {
        response.header.as_ref().map_or(0, |header| header.revision)
    } else {
        // A key with this lease is already queued for the lock.
        concurrency::first_pair_of_range_op(&response, 0)?
            .map_or(0, |waiter| waiter.create_revision)
    };
    let is_owner = concurrency::first_pair_of_range_op(&response, 1)?
        .is_none_or(|owner| owner.create_revision == create_revision);

    let header = if is_owner {
        response.header
    } else {
        wait_for_lock(&session, &prefix, &key, create_revision, response.succeeded).await?
    };
    Ok(LockResponse { header, key })
}

async fn wait_for_lock(
    session: &Session,
    prefix: &Bytes,
    key: &Bytes,
    create_revision: i64,
    created_key: bool,
) -> Result<Option<ResponseHeader>, Status> {
    let guard = WaiterGuard::new(
        session,
        TxnRequest {
            success: vec![concurrency::delete(key)],
            ..Default::default()
        },
    );

    let wait = async {
        session
            .wait_for_predecessors(prefix, create_revision - 1)
            .await?;
        // The lease, and with it the key, may have expired during the wait.
        session
            .range(RangeRequest {
                key: key.clone(),
                ..Default::default()
            })
            .await
    };

    match wait.await {
        Ok(response) => {
            guard.disarm();
            if response.kvs.is_empty() {
                return Err(Status::unknown("mutex: session is expired"));
            }
            Ok(response.header)
        }
        // Keep the key: an earlier call created it, and may hold the lock by now.
        Err(status) if !created_key && is_throttled(&status) => {
            guard.disarm();
            Err(status)
        }
        Err(status) => Err(guard.remove_now(status).await),
    }
}

pub async fn unlock(call: &Call, request: UnlockRequest) -> Result<UnlockResponse, Status> {
    let session = Session::new(call.services(), &call.headers, &call.extensions);
    call.audit.record_admission(true);
    let deleted = session.delete(request.key).await?;
    call.audit.record_deleted(deleted.deleted);
    Ok(UnlockResponse {
        header: deleted.header,
    })
}
