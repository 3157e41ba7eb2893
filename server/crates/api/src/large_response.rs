//! Encodes large range responses in chunks, as the client reads them.
//!
//! Encoding such a response in one piece would double its memory use and block the runtime thread during the copy.

use std::any::Any;
use std::iter;

use bytes::{Bytes, BytesMut};
use http::Response;
use metastore_grpc::frame::{self, PREFIX_BYTES};
use metastore_grpc::{ResponseBody, call};
use metastore_proto::etcdserverpb::RangeResponse;
use prost::{Message, encoding};

/// Smaller responses are encoded in one piece.
const LARGE_BYTES: usize = 256 << 10;
const CHUNK_BYTES: usize = 64 << 10;
/// The field number of `RangeResponse.kvs`.
const KVS_TAG: u32 = 2;

/// Builds a success response. `length` is the encoded size of `message`. `guard` is held until the response is sent.
pub(crate) fn success(
    mut message: impl Message + 'static,
    length: usize,
    guard: Option<impl Send + Sync + 'static>,
) -> Response<ResponseBody> {
    let response = match (&mut message as &mut dyn Any).downcast_mut::<RangeResponse>() {
        Some(list) if length >= LARGE_BYTES => {
            call::with_body(ResponseBody::from_chunks(chunks(std::mem::take(list), length)))
        }
        _ => call::success(message),
    };
    match guard {
        None => response,
        Some(guard) => response.map(|body| body.with_guard(guard)),
    }
}

fn chunks(list: RangeResponse, length: usize) -> impl Iterator<Item = Bytes> {
    let RangeResponse { header, kvs, more, count } = list;
    let mut head = BytesMut::with_capacity(PREFIX_BYTES);
    frame::put_prefix(length, &mut head);
    RangeResponse { header, ..RangeResponse::default() }.encode_raw(&mut head);
    let mut pairs = kvs.into_iter().peekable();
    let middle = iter::from_fn(move || {
        let size = |pair: &_| encoding::message::encoded_len(KVS_TAG, pair);
        let mut chunk = Vec::with_capacity(CHUNK_BYTES.max(size(pairs.peek()?)));
        while let Some(pair) = pairs.next_if(|pair| chunk.len() + size(pair) <= chunk.capacity()) {
            encoding::message::encode(KVS_TAG, &pair, &mut chunk);
        }
        Some(chunk.into())
    });
    let tail = RangeResponse { more, count, ..RangeResponse::default() }.encode_to_vec();
    iter::once(head.freeze()).chain(middle).chain([tail.into()])
}

#[cfg(test)]
mod tests {
    use metastore_proto::EncodedKeyValue;
    use metastore_proto::etcdserverpb::ResponseHeader;

    use super::*;

    #[test]
    fn chunks_are_small_and_concatenate_to_the_full_encoding() {
        let sizes = iter::repeat_n(1000, 500).chain([CHUNK_BYTES, 0, 1]);
        let list = RangeResponse {
            header: Some(ResponseHeader { revision: 7, ..ResponseHeader::default() }),
            kvs: sizes.map(|bytes| EncodedKeyValue(vec![1; bytes].into())).collect(),
            more: true,
            count: 900,
        };
        let chunks: Vec<Bytes> = chunks(list.clone(), list.encoded_len()).collect();
        assert!(chunks.iter().all(|chunk| chunk.len() < CHUNK_BYTES + 10));
        assert!(chunks.concat() == frame::encode(&list));
    }
}
