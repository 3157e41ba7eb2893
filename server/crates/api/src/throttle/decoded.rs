//! Estimates the memory of a decoded request before it is decoded.
//!
//! Keys and values stay in the encoded message. But each element of a repeated field becomes a
//! struct, which can be a hundred times larger than its encoding.

use std::any::TypeId;

use metastore_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// prost rejects messages that are nested deeper.
const DEPTH_MAX: u32 = 100;

/// Field numbers.
mod tag {
    pub const COMPARE: u32 = 1;
    pub const SUCCESS: u32 = 2;
    pub const FAILURE: u32 = 3;
    pub const REQUEST_TXN: u32 = 4;
}

/// The bytes that decoding `message` allocates for its repeated fields.
pub(crate) fn decoded_bytes<Req: 'static>(message: &[u8]) -> u64 {
    let bytes = if TypeId::of::<Req>() == TypeId::of::<TxnRequest>() {
        // prost lets a field overrun its parent, and only fails after it has decoded that field.
        let worst_case = || 2 * message.len() * size_of::<RequestOp>();
        txn_bytes(message, 0).unwrap_or_else(worst_case)
    } else {
        // In other requests, only strings are repeated.
        vector_bytes::<String>(fields(message).map_while(|field| field).count())
    };
    bytes as u64
}

/// Returns `None` if the message is malformed.
fn txn_bytes(message: &[u8], depth: u32) -> Option<usize> {
    let mut compares = 0;
    let mut successes = 0;
    let mut failures = 0;
    let mut nested_bytes = 0;

    for field in fields(message) {
        let (tag, operation) = field?;
        match tag {
            tag::COMPARE => compares += 1,
            tag::SUCCESS => successes += 1,
            tag::FAILURE => failures += 1,
            _ => {}
        }

        if matches!(tag, tag::SUCCESS | tag::FAILURE) && depth < DEPTH_MAX {
            for field in fields(operation) {
                if let (tag::REQUEST_TXN, nested) = field? {
                    nested_bytes += txn_bytes(nested, depth + 1)?;
                }
            }
        }
    }

    let operations = vector_bytes::<RequestOp>(successes) + vector_bytes::<RequestOp>(failures);
    Some(vector_bytes::<Compare>(compares) + operations + nested_bytes)
}

/// A vector starts with room for four elements, and doubles.
fn vector_bytes<T>(length: usize) -> usize {
    match length {
        0 => 0,
        _ => length.next_power_of_two().max(4) * size_of::<T>(),
    }
}

/// The fields of a message, with their contents if they are length-delimited. An item of `None` is
/// a malformed field, at which the caller must stop.
fn fields(mut message: &[u8]) -> impl Iterator<Item = Option<(u32, &[u8])>> {
    std::iter::from_fn(move || (!message.is_empty()).then(|| next_field(&mut message)))
}

fn next_field<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (tag, wire_type) = decode_key(message).ok()?;
    if wire_type != WireType::LengthDelimited {
        skip_field(wire_type, tag, message, DecodeContext::default()).ok()?;
        return Some((tag, &[]));
    }

    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    Some((tag, message.split_off(..length)?))
}

#[cfg(test)]
mod tests {
    use metastore_proto::etcdserverpb::request_op::Request;
    use metastore_proto::etcdserverpb::{MemberAddRequest, PutRequest};
    use prost::Message;

    use super::*;

    fn allocated_bytes(txn: &TxnRequest) -> usize {
        let operations = txn.success.iter().chain(&txn.failure);
        let nested = operations.map(|operation| match &operation.request {
            Some(Request::RequestTxn(nested)) => allocated_bytes(nested),
            _ => 0,
        });
        txn.compare.capacity() * size_of::<Compare>()
            + (txn.success.capacity() + txn.failure.capacity()) * size_of::<RequestOp>()
            + nested.sum::<usize>()
    }

    #[test]
    fn the_estimate_is_what_decoding_allocates() {
        let operation = |request| RequestOp {
            request: Some(request),
        };
        let inner = TxnRequest {
            compare: vec![Compare::default(); 1000],
            failure: vec![RequestOp::default()],
            ..TxnRequest::default()
        };
        // A value is not decoded, whatever it looks like.
        let put = PutRequest {
            value: inner.encode_to_vec().into(),
            ..PutRequest::default()
        };
        let outer = TxnRequest {
            success: vec![operation(Request::RequestPut(put)); 5],
            failure: vec![operation(Request::RequestTxn(inner)); 70],
            ..TxnRequest::default()
        };

        let encoded = outer.encode_to_vec();
        let decoded = TxnRequest::decode(&encoded[..]).expect("a valid message");
        let expected = allocated_bytes(&decoded) as u64;
        assert_eq!(decoded_bytes::<TxnRequest>(&encoded), expected);

        let overrun = [&b"\x12\x04\x22\x80\x10"[..], &b"\x12\x00".repeat(1024)].concat();
        assert!(decoded_bytes::<TxnRequest>(&overrun) >= 1024 * size_of::<RequestOp>() as u64);

        let urls = b"\x0a\x00".repeat(1024);
        assert_eq!(decoded_bytes::<MemberAddRequest>(&urls), 1024 * 24);
    }
}
