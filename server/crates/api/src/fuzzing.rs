//! Fuzz targets for request decoding. Their assertions must hold for any input.

use bytes::Bytes;
use metastore_grpc::call;
use metastore_keyspace::{quota, slow_requests};
use metastore_proto::descriptors;
use metastore_proto::etcdserverpb::*;
use metastore_store::validate;
use prost::Message;

/// Decoding and validation must not panic on any input.
pub fn request_message(message: &[u8]) {
    let message = &Bytes::copy_from_slice(message);
    if let Some(range) = decode::<RangeRequest>(message) {
        let _ = validate::range(&range);
        let _ = validate::range_stream(&range).is_ok();
    }
    if let Some(put) = decode::<PutRequest>(message) {
        let _ = validate::put(&put);
        let _ = quota::put_cost(&put);
    }
    if let Some(delete) = decode::<DeleteRangeRequest>(message) {
        let _ = validate::delete_range(&delete);
    }
    if let Some(txn) = decode::<TxnRequest>(message) {
        let _ = validate::txn(&txn, 128);
        let _ = (quota::txn_cost(&txn), validate::is_read_only(&txn));
    }
    let _ = decode::<WatchRequest>(message);
    let txn = descriptors::message("etcdserverpb.TxnRequest");
    let _ = slow_requests::format_encoded(txn, message);
}

/// Decodes a request and asserts that it round-trips.
fn decode<Req>(message: &Bytes) -> Option<Req>
where
    Req: Message + Default + PartialEq + std::fmt::Debug,
{
    let request: Req = call::decode(message).ok()?;
    let encoded = Bytes::from(request.encode_to_vec());
    assert_eq!(encoded.len(), request.encoded_len());
    let decoded = Req::decode(encoded).expect("a re-encoded request is valid");
    assert!(decoded == request, "{request:?} became {decoded:?}");
    Some(request)
}
