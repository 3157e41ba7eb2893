//! gRPC message framing: a five-byte prefix with a compression flag and the length.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

/// The size of the prefix.
pub const PREFIX_BYTES: usize = 5;
/// The flag of an uncompressed message.
pub const PLAIN: u8 = 0;
/// The flag of a compressed message.
pub const COMPRESSED: u8 = 1;

/// The flag and length of the first message in `received`, or `None` if the prefix is incomplete.
pub fn prefix(received: &[u8]) -> Option<(u8, usize)> {
    let [flag, length @ ..] = received.first_chunk::<PREFIX_BYTES>()?;
    Some((*flag, u32::from_be_bytes(*length) as usize))
}

/// Removes and returns the first message and its flag, or `None` if it is incomplete.
pub fn take_message(received: &mut BytesMut) -> Option<(u8, Bytes)> {
    let (flag, length) = prefix(received)?;
    if received.len() - PREFIX_BYTES < length {
        return None;
    }
    received.advance(PREFIX_BYTES);
    Some((flag, received.split_to(length).freeze()))
}

/// Appends a message prefix to `buffer`.
pub fn put_prefix(flag: u8, length: usize, buffer: &mut BytesMut) {
    buffer.put_u8(flag);
    // No message reaches 4 GiB: requests are limited, and such a response would not fit in memory.
    buffer.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}

/// Encodes and frames a message.
pub fn encode(message: &impl Message) -> Bytes {
    encode_with_length(message, message.encoded_len())
}

/// Like [`encode`], for a caller that already has the message's encoded length.
pub fn encode_with_length(message: &impl Message, length: usize) -> Bytes {
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + length);
    put_prefix(PLAIN, length, &mut bytes);
    message.encode_raw(&mut bytes);
    bytes.freeze()
}

/// Frames an encoded message.
pub fn framed(flag: u8, message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    put_prefix(flag, message.len(), &mut bytes);
    bytes.put_slice(message);
    bytes.freeze()
}
