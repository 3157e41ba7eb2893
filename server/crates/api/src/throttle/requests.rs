//! Reserves memory for requests while they are received.
//!
//! A request that announces its size uses a [`RequestReservation`]. If the size is unknown or not
//! trusted, the body is *metered* instead: its reservation grows as its bytes arrive.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::StreamExt;
use http::Extensions;
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use metastore_grpc::RequestBody;
use metastore_grpc::body::BoxError;
use metastore_grpc::frame::PREFIX_BYTES;
use tonic::Status;
use tonic::body::Body;

use super::{CALL_BYTES, Exempt, Permit, Resource, Throttle};

/// A message of up to this size is covered by [`CALL_BYTES`].
const SMALL_MESSAGE_BYTES_MAX: u64 = CALL_BYTES / 8;
/// [`CALL_BYTES`] also covers this much of what decoding a message allocates.
const SMALL_DECODED_BYTES_MAX: u64 = CALL_BYTES / 2;

/// The request memory of one call. It grows in steps, as the size of the request becomes known.
///
/// If a `try_` method returns false, there is too little memory, and the call must be rejected.
pub(crate) struct RequestReservation<'a> {
    permit: Permit,
    extensions: &'a Extensions,
}

impl<'a> RequestReservation<'a> {
    /// Creates an empty reservation for the request with these extensions.
    pub fn new(
        throttle: &Throttle,
        remote: Option<SocketAddr>,
        extensions: &'a Extensions,
    ) -> Self {
        let permit = throttle.pool(Resource::RequestMemory).empty_permit(remote);
        Self { permit, extensions }
    }

    /// Whether a message of this size needs a reservation in addition to that of its call.
    pub const fn is_large_message(bytes: u64) -> bool {
        bytes > SMALL_MESSAGE_BYTES_MAX
    }

    /// Reserves the fixed cost of a call.
    pub fn try_reserve_call(&mut self) -> bool {
        self.permit.try_resize(CALL_BYTES) || self.is_exempt()
    }

    /// Reserves memory for the call and for its encoded message.
    pub fn try_reserve_message(&mut self, bytes: u64) -> bool {
        self.permit.try_resize(CALL_BYTES + bytes) || self.is_exempt()
    }

    /// Releases the memory for the message, and keeps that of the call.
    pub fn release_message(&mut self) {
        self.permit.resize(CALL_BYTES);
    }

    /// Also reserves the `bytes` that decoding the message will allocate.
    pub fn try_reserve_decoding(&mut self, bytes: u64) -> bool {
        bytes <= SMALL_DECODED_BYTES_MAX || self.permit.try_resize(self.permit.amount() + bytes)
    }

    /// Returns the permit, which the call holds until it ends.
    pub fn into_permit(self) -> Permit {
        self.permit
    }

    fn is_exempt(&self) -> bool {
        self.extensions.get::<Exempt>().is_some()
    }
}

impl Throttle {
    /// Meters a stream of gRPC messages. Reserves memory for the largest message so far, because
    /// the reader keeps a buffer of that size.
    pub fn meter_messages(
        self: &Arc<Self>,
        body: RequestBody,
        remote: Option<SocketAddr>,
    ) -> RequestBody {
        let mut message = PartialMessage::default();
        self.meter(body, remote, move |data| message.advance(data))
    }

    /// Meters an HTTP body, of which the handler buffers at most `bytes_max`.
    pub fn meter_bytes(
        self: &Arc<Self>,
        body: RequestBody,
        remote: Option<SocketAddr>,
        bytes_max: u64,
    ) -> RequestBody {
        let mut received = 0;
        self.meter(body, remote, move |data| {
            received = bytes_max.min(received + data.len() as u64);
            received
        })
    }

    /// Returns a body that fails with `too many requests` if its reservation cannot grow.
    /// `buffered_after` gets each piece of data, and returns how many bytes the reader then holds.
    fn meter(
        self: &Arc<Self>,
        body: RequestBody,
        remote: Option<SocketAddr>,
        mut buffered_after: impl FnMut(&[u8]) -> u64 + Send + 'static,
    ) -> RequestBody {
        let throttle = Arc::clone(self);
        let mut memory = self.pool(Resource::RequestMemory).empty_permit(remote);

        let frames = BodyStream::new(body).map(move |frame| -> Result<Frame<Bytes>, BoxError> {
            let frame = frame?;
            // The call's own reservation already covers a small request.
            let bytes = frame
                .data_ref()
                .map(|data| buffered_after(data).saturating_sub(CALL_BYTES));
            if bytes.is_some_and(|bytes| !memory.try_resize(bytes)) {
                let error = throttle.reject(Resource::RequestMemory);
                return Err(Status::from(error).into());
            }
            Ok(frame)
        });
        Body::new(StreamBody::new(frames)).into()
    }
}

/// Tracks the message boundaries in a stream of gRPC messages.
#[derive(Default)]
struct PartialMessage {
    prefix: [u8; PREFIX_BYTES],
    /// The bytes received of the current message, including its prefix.
    received: usize,
    largest: usize,
}

impl PartialMessage {
    /// Consumes `data`, and returns the largest number of bytes received of any one message so far.
    fn advance(&mut self, mut data: &[u8]) -> u64 {
        while !data.is_empty() {
            if self.received < PREFIX_BYTES {
                self.prefix[self.received] = data.get_u8();
                self.received += 1;
            }

            if self.received >= PREFIX_BYTES {
                let missing = PREFIX_BYTES + (&self.prefix[1..]).get_u32() as usize - self.received;
                let taken = missing.min(data.len());
                data.advance(taken);
                self.largest = self.largest.max(self.received + taken);
                self.received = if taken == missing {
                    0
                } else {
                    self.received + taken
                };
            }
        }
        self.largest as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_message_counts_however_the_stream_is_split() {
        let stream = [
            &[0, 0, 0, 0, 3][..],
            b"abc",
            &[0; 5],
            &[0, 0, 0, 0, 9],
            b"defg",
        ]
        .concat();
        for size in 1..=stream.len() {
            let mut message = PartialMessage::default();
            let buffered = stream.chunks(size).map(|data| message.advance(data)).last();
            assert_eq!(buffered, Some(9), "chunks of {size}");
            assert_eq!(message.advance(b"hijkl"), 14);
            assert_eq!(message.advance(&[0; 5]), 14);
        }
    }
}
