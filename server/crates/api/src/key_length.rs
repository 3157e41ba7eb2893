//! `--max-key-bytes`: the limit on the length of new keys.
//!
//! The member that receives a write checks it before the proposal. Applying an entry never depends
//! on the limit, so members with different settings cannot diverge.
//!
//! Very long keys need much more memory than in etcd: applying an entry copies each key several
//! times, and RocksDB keeps keys in its indexes. Only new keys are limited, so that all data from
//! etcd stays usable. If a request puts a key above the limit, the member finds out whether it is
//! new:
//!
//! 1. It waits for a read index, or a lagging follower would reject the update of a key that it has
//!    not seen yet.
//! 2. It checks the permissions, so that the error does not reveal whether the key exists.
//! 3. It evaluates the comparisons, and looks only at the branches that would run. A conditional
//!    update of a key that was just deleted must get a failed comparison, and not an error.
//!
//! The store can change before the write is applied. A check during the apply would have no such
//! race, but each rejected key would go through the Raft log of all members.

use metastore_proto::RequestError;
use metastore_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op};
use metastore_store::{ReadBudget, validate};
use tonic::Status;

use crate::admission::Call;
use crate::throttle::ReadKind;

/// Rejects a put that would create a key above the limit. A shorter key costs one comparison.
///
/// # Errors
/// `InvalidArgument` for such a key. An auth error or a read error if that prevents the check.
pub(crate) async fn check_put(call: &Call, request: &PutRequest) -> Result<(), Status> {
    if !validate::may_create_long_key(request, call.services().options().key_bytes_max) {
        return Ok(());
    }

    let put = RequestOp {
        request: Some(request_op::Request::RequestPut(request.clone())),
    };
    let txn = TxnRequest {
        success: vec![put],
        ..TxnRequest::default()
    };
    Box::pin(check_against_store(call, txn)).await
}

/// Like [`check_put`], for the puts in the branches that a transaction would take.
///
/// # Errors
/// Those of [`check_put`].
pub(crate) async fn check_txn(call: &Call, request: &TxnRequest) -> Result<(), Status> {
    if !validate::txn_may_create_long_key(request, call.services().options().key_bytes_max) {
        return Ok(());
    }
    Box::pin(check_against_store(call, request.clone())).await
}

async fn check_against_store(call: &Call, request: TxnRequest) -> Result<(), Status> {
    let bytes_max = call.services().options().key_bytes_max;
    match find_long_new_key(call, request, bytes_max).await? {
        None => Ok(()),
        Some(bytes) => Err(Status::invalid_argument(format!(
            "etcdserver: key is too long: a new key has {bytes} bytes, and --max-key-bytes is \
             {bytes_max}"
        ))),
    }
}

/// Returns the length of a key above the limit that the request would create now.
async fn find_long_new_key(
    call: &Call,
    request: TxnRequest,
    bytes_max: usize,
) -> Result<Option<usize>, RequestError> {
    let keyspace = call.keyspace();

    // Catch up first: a lagging member would mistake an existing key for a new one, and reject its
    // update. During a live migration, the source cluster decides which writes it accepts.
    if !keyspace.linearize_unless_mirroring().await? {
        return Ok(None);
    }

    // The result shows whether a key exists and whether the compares hold, so permissions come
    // first.
    let identity = keyspace.identify(&call.credentials).await?;
    let reader = keyspace.reader();
    let auth = keyspace.auth().state();
    auth.check_txn(identity.as_ref(), &*reader, &request)?;

    let read =
        move |budget: &ReadBudget<'_>| reader.try_find_long_new_key(&request, bytes_max, budget);
    let (length, _memory) = call.client().read(ReadKind::Range, read).await?;

    // Only a rejection needs this check. An accepted write has its permissions checked again when
    // it is applied.
    if length.is_some() {
        keyspace.check_auth_unchanged(identity.as_ref())?;
    }
    Ok(length)
}
