//! Encodes large responses in chunks, as the client reads them.
//!
//! Encoding such a response in one piece would double its memory use and block the runtime thread
//! during the copy.

use std::any::Any;
use std::iter;

use bytes::{Bytes, BytesMut};
use http::Response;
use metastore_grpc::frame::{self, PREFIX_BYTES};
use metastore_grpc::{ResponseBody, call};
use metastore_proto::EncodedKeyValue;
use metastore_proto::etcdserverpb::response_op::Response as OpResponse;
use metastore_proto::etcdserverpb::{DeleteRangeResponse, RangeResponse, ResponseOp, TxnResponse};
use prost::Message;
use prost::encoding::{self, WireType};

/// Smaller responses are encoded in one piece.
const LARGE_BYTES: usize = 256 << 10;
const CHUNK_BYTES: usize = 64 << 10;

/// Field numbers.
mod tag {
    pub const KVS: u32 = 2;
    pub const PREV_KVS: u32 = 3;
    pub const RESPONSES: u32 = 3;
    pub const RESPONSE_RANGE: u32 = 1;
    pub const RESPONSE_DELETE_RANGE: u32 = 3;
    pub const RESPONSE_TXN: u32 = 4;
}

type Chunks = Box<dyn Iterator<Item = Bytes> + Send>;

/// Builds a success response. `length` is the encoded size of `message`.
pub(crate) fn success(
    mut message: impl Message + 'static,
    length: usize,
) -> Response<ResponseBody> {
    if length < LARGE_BYTES {
        return call::success(message);
    }
    let Some(chunks) = take_chunks(&mut message) else {
        return call::success(message);
    };

    let mut prefix = BytesMut::with_capacity(PREFIX_BYTES);
    frame::put_prefix(length, &mut prefix);
    call::with_body(ResponseBody::from_chunks(
        iter::once(prefix.freeze()).chain(chunks),
    ))
}

/// Returns `None`, and leaves the message as it is, unless its type can hold many pairs.
fn take_chunks(message: &mut dyn Any) -> Option<Chunks> {
    use std::mem::take;

    (message.downcast_mut().map(take).map(range))
        .or_else(|| message.downcast_mut().map(take).map(delete))
        .or_else(|| message.downcast_mut().map(take).map(txn))
}

fn range(response: RangeResponse) -> Chunks {
    let RangeResponse {
        header,
        kvs,
        more,
        count,
    } = response;
    let head = whole(&RangeResponse {
        header,
        ..RangeResponse::default()
    });
    let tail = whole(&RangeResponse {
        more,
        count,
        ..RangeResponse::default()
    });
    Box::new(head.chain(pairs(tag::KVS, kvs)).chain(tail))
}

fn delete(mut response: DeleteRangeResponse) -> Chunks {
    let previous = std::mem::take(&mut response.prev_kvs);
    Box::new(whole(&response).chain(pairs(tag::PREV_KVS, previous)))
}

fn txn(mut response: TxnResponse) -> Chunks {
    let operations = std::mem::take(&mut response.responses);
    Box::new(whole(&response).chain(operations.into_iter().flat_map(operation)))
}

fn operation(operation: ResponseOp) -> Chunks {
    let length = operation.encoded_len();
    let content = match operation.response {
        Some(OpResponse::ResponseRange(it)) => {
            field(tag::RESPONSE_RANGE, it.encoded_len(), range(it))
        }
        Some(OpResponse::ResponseDeleteRange(it)) => {
            field(tag::RESPONSE_DELETE_RANGE, it.encoded_len(), delete(it))
        }
        Some(OpResponse::ResponseTxn(it)) => field(tag::RESPONSE_TXN, it.encoded_len(), txn(it)),
        response => whole(&ResponseOp { response }),
    };
    field(tag::RESPONSES, length, content)
}

/// A field whose value is a message of this length.
fn field(tag: u32, length: usize, content: Chunks) -> Chunks {
    let mut head = Vec::new();
    encoding::encode_key(tag, WireType::LengthDelimited, &mut head);
    encoding::encode_varint(length as u64, &mut head);
    Box::new(iter::once(head.into()).chain(content))
}

fn whole(message: &impl Message) -> Chunks {
    let bytes = Bytes::from(message.encode_to_vec());
    if bytes.is_empty() {
        Box::new(iter::empty())
    } else {
        Box::new(iter::once(bytes))
    }
}

fn pairs(tag: u32, pairs: Vec<EncodedKeyValue>) -> Chunks {
    let mut pairs = pairs.into_iter().peekable();
    Box::new(iter::from_fn(move || {
        let size = |pair: &_| encoding::message::encoded_len(tag, pair);
        let mut chunk = Vec::with_capacity(CHUNK_BYTES.max(size(pairs.peek()?)));
        while let Some(pair) = pairs.next_if(|pair| chunk.len() + size(pair) <= chunk.capacity()) {
            encoding::message::encode(tag, &pair, &mut chunk);
        }
        Some(chunk.into())
    }))
}

#[cfg(test)]
mod tests {
    use metastore_proto::etcdserverpb::{PutResponse, ResponseHeader};

    use super::*;

    #[test]
    fn chunks_are_small_and_concatenate_to_the_full_encoding() {
        let sizes = iter::repeat_n(1000, 500).chain([CHUNK_BYTES, 0, 1]);
        let list = RangeResponse {
            header: Some(ResponseHeader {
                revision: 7,
                ..ResponseHeader::default()
            }),
            kvs: sizes
                .map(|bytes| EncodedKeyValue(vec![1; bytes].into()))
                .collect(),
            more: true,
            count: 900,
        };
        let deletion = DeleteRangeResponse {
            header: list.header,
            deleted: 3,
            prev_kvs: list.kvs.clone(),
        };
        let txn = |responses: Vec<OpResponse>| {
            let responses = responses
                .into_iter()
                .map(|it| ResponseOp { response: Some(it) });
            TxnResponse {
                header: list.header,
                succeeded: true,
                responses: responses.collect(),
            }
        };
        let outer = txn(vec![
            OpResponse::ResponsePut(PutResponse::default()),
            OpResponse::ResponseRange(RangeResponse::default()),
            OpResponse::ResponseTxn(txn(vec![OpResponse::ResponseRange(list.clone())])),
            OpResponse::ResponseDeleteRange(deletion.clone()),
        ]);

        check(outer);
        check(deletion);
        check(list);
    }

    fn check(mut message: impl Message + 'static) {
        let expected = message.encode_to_vec();
        let chunks: Vec<Bytes> = take_chunks(&mut message)
            .expect("it can hold pairs")
            .collect();
        assert!(chunks.iter().all(|chunk| chunk.len() < CHUNK_BYTES + 10));
        assert!(chunks.concat() == expected);
    }
}
