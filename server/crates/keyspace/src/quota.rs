//! The storage quota (`--quota-backend-bytes`).
//!
//! The quota limits the store's logical size, so a compaction makes room without a defragmentation.
//! A request's *cost* is the number of bytes that it is expected to add, estimated as in etcd's
//! `costPut` and `costTxn`.

use metastore_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op};

/// The cost of a lease grant: etcd's estimate of a stored lease.
pub const LEASE_COST: u64 = 64;
/// The cost of a put on top of its key and value: etcd's estimate of the metadata.
const PUT_OVERHEAD: u64 = 256;

/// Cost of a put.
pub fn put_cost(put: &PutRequest) -> u64 {
    PUT_OVERHEAD + put.key.len() as u64 + put.value.len() as u64
}

/// The cost of a transaction's larger branch, including nested transactions. 0 if it has no puts.
pub fn txn_cost(txn: &TxnRequest) -> u64 {
    let branch = |operations: &[RequestOp]| operations.iter().map(operation_cost).sum::<u64>();
    branch(&txn.success).max(branch(&txn.failure))
}

fn operation_cost(operation: &RequestOp) -> u64 {
    match &operation.request {
        Some(request_op::Request::RequestPut(put)) => put_cost(put),
        Some(request_op::Request::RequestTxn(txn)) => txn_cost(txn),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use metastore_proto::etcdserverpb::RangeRequest;

    use super::*;

    fn operation(request: request_op::Request) -> RequestOp {
        RequestOp {
            request: Some(request),
        }
    }

    #[test]
    fn costs_match_etcd() {
        let put = PutRequest {
            key: "key".into(),
            value: "value".into(),
            ..PutRequest::default()
        };
        assert_eq!(put_cost(&put), 264);
        assert_eq!(txn_cost(&TxnRequest::default()), 0);
        let read = operation(request_op::Request::RequestRange(RangeRequest::default()));
        let write = operation(request_op::Request::RequestPut(put));
        let nested = TxnRequest {
            success: vec![write.clone(), read.clone()],
            failure: vec![write.clone(), write.clone(), write.clone()],
            ..TxnRequest::default()
        };
        assert_eq!(txn_cost(&nested), 3 * 264, "the larger branch");
        let outer = TxnRequest {
            success: vec![operation(request_op::Request::RequestTxn(nested)), write],
            failure: vec![read],
            ..TxnRequest::default()
        };
        assert_eq!(txn_cost(&outer), 4 * 264);
    }
}
