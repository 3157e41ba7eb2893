//! The five-byte prefix of a gRPC message, for messages that bypass tonic's encoder: those that are
//! already encoded, and large ones that must not be copied.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

/// The size of the prefix.
pub const PREFIX_BYTES: usize = 5;
/// Copying a message of up to this size is cheaper than sending its prefix separately.
const COPIED_BYTES_MAX: usize = 64 << 10;

/// Appends the prefix of an uncompressed message to `buffer`.
pub fn put_prefix(length: usize, buffer: &mut BytesMut) {
    buffer.put_u8(0);
    // No message reaches 4 GiB: requests are limited, and such a response would not fit in memory.
    buffer.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}

/// Encodes and frames a message.
pub fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + length);
    put_prefix(length, &mut bytes);
    message.encode_raw(&mut bytes);
    bytes.freeze()
}

/// Frames an encoded message.
pub fn framed(message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    put_prefix(message.len(), &mut bytes);
    bytes.put_slice(message);
    bytes.freeze()
}

/// Frames an encoded message, and copies it only if it is small.
pub fn chunks(message: Bytes) -> impl Iterator<Item = Bytes> {
    if message.len() <= COPIED_BYTES_MAX {
        return std::iter::once(framed(&message)).chain(None);
    }
    let mut prefix = BytesMut::with_capacity(PREFIX_BYTES);
    put_prefix(message.len(), &mut prefix);
    std::iter::once(prefix.freeze()).chain(Some(message))
}
