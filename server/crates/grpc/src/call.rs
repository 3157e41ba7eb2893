//! Reads the messages of a call, and responds to it.
//!
//! tonic does the framing, size limits and status encoding. This module only replaces tonic's
//! errors with those of grpc-go, which etcd's clients expect.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use futures::{Stream, StreamExt, stream};
use http::{HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::BodyExt;
use metastore_proto::codec::{BUFFER_SETTINGS, SmallBufferCodec};
use metastore_proto::rpc;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBody, Streaming};

use crate::body::{BoxError, RequestBody, ResponseBody};
use crate::frame::PREFIX_BYTES;

/// The content type of gRPC responses.
pub const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// The response to a failed call.
pub fn failure(status: Status) -> Response<ResponseBody> {
    status.into_http::<Body>().map(|_| ResponseBody::default())
}

/// The response to a successful unary call.
pub fn success(message: impl Message + 'static) -> Response<ResponseBody> {
    with_body(ResponseBody::streaming(encode(stream::iter([Ok(message)]))))
}

/// The response to a streaming call. The first error is its status.
pub fn streaming<M: Message + 'static>(
    messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Response<Body> {
    with_body(Body::new(encode(messages)))
}

fn encode<M: Message, S: Stream<Item = Result<M, Status>>>(
    messages: S,
) -> EncodeBody<SmallBufferCodec<M, ()>, S> {
    EncodeBody::new_server(
        SmallBufferCodec::default(),
        messages,
        None,
        Default::default(),
        None,
    )
}

/// A gRPC response with this body.
pub fn with_body<B>(body: B) -> Response<B> {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// A decoder for messages that stay encoded.
pub(crate) struct Encoded;

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        *BUFFER_SETTINGS
    }
}

/// The encoded messages of a request. Stop at the first error, and respond with it.
pub struct Requests {
    messages: Streaming<Bytes>,
    bytes_max: usize,
}

impl Requests {
    /// Reads uncompressed messages of at most `bytes_max` bytes each.
    pub fn new<B>(body: B, bytes_max: usize) -> Self
    where
        B: http_body::Body<Error: Into<BoxError>> + Send + 'static,
    {
        Self {
            messages: Streaming::new_request(Encoded, body, None, Some(bytes_max)),
            bytes_max,
        }
    }

    /// The message of a call that has exactly one.
    ///
    /// # Errors
    /// `ResourceExhausted` if it is too large, `Internal` for an invalid compression flag, or
    /// `Unknown` if it is missing or truncated.
    pub async fn single(mut self) -> Result<Bytes, Status> {
        self.next()
            .await
            .unwrap_or_else(|| Err(Status::unknown("EOF")))
    }
}

impl Stream for Requests {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let bytes_max = self.bytes_max;
        self.messages
            .poll_next_unpin(context)
            .map_err(|status| as_in_grpc_go(status, bytes_max))
    }
}

/// A request body of which the first length prefix has been read, so that the size of its message
/// is known.
pub struct Announced {
    /// The size of the message, or 0 if the body ends or fails before that is known.
    pub message_bytes: usize,
    peeked: Option<Result<Frame<Bytes>, BoxError>>,
    body: Option<RequestBody>,
}

impl Announced {
    /// Reads just enough of `body`, so that memory can be reserved for the rest.
    pub async fn peek(mut body: RequestBody) -> Self {
        let mut start = Bytes::new();
        while start.len() < PREFIX_BYTES {
            match body.frame().await.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) if start.is_empty() => start = data,
                Some(Ok(Ok(data))) => start = [start, data].concat().into(),
                Some(Err(error)) => {
                    return Self {
                        message_bytes: 0,
                        peeked: Some(Err(error)),
                        body: None,
                    };
                }
                // The body has ended, with or without trailers.
                Some(Ok(Err(_))) | None => {
                    return Self {
                        message_bytes: 0,
                        peeked: Some(Ok(Frame::data(start))),
                        body: None,
                    };
                }
            }
        }

        let message_bytes = (&start[1..]).get_u32() as usize;
        Self {
            message_bytes,
            peeked: Some(Ok(Frame::data(start))),
            body: Some(body),
        }
    }

    /// Reads and drops the rest of the body. The alternative is to reset the stream, but many
    /// resets would close the connection.
    pub async fn discard(self) {
        drop(self.peeked);
        // A local body would keep the buffers of its decompression for as long as it is drained.
        if let Some(body @ RequestBody::Received(_)) = self.body {
            body.drain().await;
        }
    }
}

impl http_body::Body for Announced {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        match (this.peeked.take(), &mut this.body) {
            (None, Some(body)) => Pin::new(body).poll_frame(context),
            (peeked, _) => Poll::Ready(peeked),
        }
    }
}

/// Translates one of tonic's framing errors, which differ only in their texts.
fn as_in_grpc_go(status: Status, bytes_max: usize) -> Status {
    let text = status.message();
    let first_number = || {
        let mut numbers = text.split(|character: char| !character.is_ascii_digit());
        numbers
            .find_map(|digits| digits.parse::<usize>().ok())
            .unwrap_or_default()
    };

    if text.contains("decoded message length too large") {
        too_large(first_number(), bytes_max)
    } else if text.contains("with compressed-flag") {
        Status::internal("grpc: compressed flag set with identity or empty encoding")
    } else if text.contains("invalid compression flag") {
        Status::internal(format!(
            "grpc: received unexpected payload format {}",
            first_number()
        ))
    } else if text.contains("Unexpected EOF") {
        Status::unknown("unexpected EOF")
    } else {
        status
    }
}

/// The error for an oversized message, with grpc-go's wording.
pub fn too_large(bytes: usize, bytes_max: usize) -> Status {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({bytes} vs. {bytes_max})"
    ))
}

/// The response for an unknown RPC, with grpc-go's wording.
pub fn unknown_rpc(path: &str) -> Response<ResponseBody> {
    let path = path.trim_start_matches('/');
    let (service, method) = path.rsplit_once('/').unwrap_or((path, ""));
    let has_service = rpc::ALL.iter().any(|rpc| rpc.names().0 == service);
    failure(Status::unimplemented(if has_service {
        format!("unknown method {method} for service {service}")
    } else {
        format!("unknown service {service}")
    }))
}

/// Decodes the message of a request.
///
/// # Errors
/// `Internal`, with grpc-go's wording, if the message is malformed.
pub fn decode<Req: Message + Default>(message: &Bytes) -> Result<Req, Status> {
    Req::decode(message.clone())
        .map_err(|error| Status::internal(format!("grpc: error unmarshalling request: {error}")))
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;
    use metastore_proto::etcdserverpb::PutRequest;
    use tonic::Code;

    use super::*;

    /// Also notices when an upgrade of tonic changes its texts.
    #[tokio::test]
    async fn framing_errors_match_grpc_go() {
        let frame = |flag: u8, message: &[u8]| {
            [&[flag][..], &(message.len() as u32).to_be_bytes(), message].concat()
        };
        let too_large = "grpc: received message larger than max (101 vs. 100)";
        let not_negotiated = "grpc: compressed flag set with identity or empty encoding";
        let bad_flag = "grpc: received unexpected payload format 7";

        for (body, expected) in [
            (frame(0, &[0; 100]), Ok(100)),
            (
                frame(0, &[0; 101]),
                Err((Code::ResourceExhausted, too_large)),
            ),
            (frame(1, b""), Err((Code::Internal, not_negotiated))),
            (frame(7, b""), Err((Code::Internal, bad_flag))),
            (Vec::new(), Err((Code::Unknown, "EOF"))),
            (
                frame(0, b"ab")[..6].to_vec(),
                Err((Code::Unknown, "unexpected EOF")),
            ),
        ] {
            let body = Full::new(Bytes::from(body));
            let result = Requests::new(body, 100).single().await;
            let actual = result.as_ref().map(Bytes::len);
            assert_eq!(
                actual.map_err(|status| (status.code(), status.message())),
                expected
            );
        }
    }

    #[test]
    fn invalid_protobuf_is_rejected() {
        // Field 1 (key) wrongly encoded as fixed32, then a valid field 2 (value).
        let wrong_wire_type = b"\x0d\0\0\0\0\x12\x01v";
        for bytes in [
            &b"\x08"[..],
            b"\x0a\x05ab",
            b"\xff\xff\xff\xff",
            wrong_wire_type,
        ] {
            let status = decode::<PutRequest>(&Bytes::copy_from_slice(bytes)).unwrap_err();
            assert_eq!(status.code(), Code::Internal);
        }
    }
}
