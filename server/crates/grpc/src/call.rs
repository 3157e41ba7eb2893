//! Unary calls without a framework: read one message, respond with one.
//!
//! This saves 5 to 10 µs per call over tonic. Framing errors (too large, compressed) use grpc-go's codes and texts.

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderValue, Response, header};
use http_body_util::BodyExt;
use metastore_proto::rpc;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use tonic::{Code, Status};

use crate::body::{BoxError, RequestBody, ResponseBody};
use crate::frame::{self, COMPRESSED, PLAIN, PREFIX_BYTES};

/// The content type of gRPC responses.
pub const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// The response to a failed call.
pub fn failure(status: Status) -> Response<ResponseBody> {
    status.into_http::<tonic::body::Body>().map(|_| ResponseBody::default())
}

/// The response to a successful call: one framed message, then trailers.
pub fn success(message: Bytes) -> Response<ResponseBody> {
    with_body(ResponseBody::Full { bytes: message, has_trailers: true })
}

/// A gRPC response with this body.
pub fn with_body<B>(body: B) -> Response<B> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Reads the message of a unary call.
///
/// # Errors
/// `ResourceExhausted` above `bytes_max`, `Internal` for an invalid compression flag, `Unknown` if the message is
/// truncated, `Cancelled` on disconnect. Return the status to the client.
pub async fn read_message(mut body: RequestBody, bytes_max: usize) -> Result<Bytes, Status> {
    let mut received = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(to_status)?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        // Fast path: a small message arrives in one frame and needs no copy.
        if received.is_empty()
            && let Some(length) = message_length(&data, bytes_max)?
        {
            if data.len() == PREFIX_BYTES + length {
                return Ok(data.slice(PREFIX_BYTES..));
            }
            received.reserve(PREFIX_BYTES + length);
        }
        received.extend_from_slice(&data);
        if let Some(length) = message_length(&received, bytes_max)?
            && received.len() >= PREFIX_BYTES + length
        {
            received.advance(PREFIX_BYTES);
            received.truncate(length);
            return Ok(received.freeze());
        }
    }
    // The error messages match grpc-go's.
    Err(Status::unknown(if received.is_empty() { "EOF" } else { "unexpected EOF" }))
}

/// Converts a body error to a status. Anything but a `Status` means that the client disconnected.
fn to_status(error: BoxError) -> Status {
    match error.downcast::<Status>() {
        Ok(status) => *status,
        Err(error) => Status::new(Code::Cancelled, error.to_string()),
    }
}

/// The length of the message starting at these bytes, or `None` if its prefix is incomplete.
///
/// # Errors
/// `ResourceExhausted` above `bytes_max`, or `Internal` if the compression flag is not 0. Return the status to the
/// client.
pub fn message_length(received: &[u8], bytes_max: usize) -> Result<Option<usize>, Status> {
    let Some((flag, length)) = frame::prefix(received) else {
        return Ok(None);
    };
    if length > bytes_max {
        return Err(too_large(length, bytes_max));
    }
    match flag {
        PLAIN => Ok(Some(length)),
        COMPRESSED => {
            Err(Status::internal("grpc: compressed flag set with identity or empty encoding"))
        }
        other => Err(Status::internal(format!("grpc: received unexpected payload format {other}"))),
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
/// `Internal`, with grpc-go's wording, if the message is malformed. Return the status to the client.
pub fn decode<Req: Message + Default>(message: &Bytes) -> Result<Req, Status> {
    Req::decode(message.clone())
        .or_else(|_| decode_known_fields(message))
        .map_err(|error| Status::internal(format!("grpc: error unmarshalling request: {error}")))
}

/// Decodes as leniently as Go, which treats a field with the wrong wire type as unknown, whereas prost fails the whole
/// message. Only used as a fallback.
fn decode_known_fields<Req: Message + Default>(message: &Bytes) -> Result<Req, prost::DecodeError> {
    let mut request = Req::default();
    let mut rest = message.clone();
    while rest.has_remaining() {
        let field_start = rest.clone();
        let (tag, wire_type) = decode_key(&mut rest)?;
        skip_field(wire_type, tag, &mut rest, DecodeContext::default())?;
        let field = field_start.slice(..field_start.len() - rest.len());
        // A single field is itself a valid message, so decode and merge them one by one. A length-delimited field that
        // fails to decode is a corrupt nested message.
        match Req::decode(field.clone()) {
            Ok(_) => request.merge(field)?,
            Err(error) if wire_type == WireType::LengthDelimited => return Err(error),
            Err(_) => {}
        }
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use metastore_proto::etcdserverpb::PutRequest;

    #[test]
    fn a_field_of_a_wrong_wire_type_counts_as_unknown() {
        // Field 1 (key) wrongly encoded as fixed32, then a valid field 2 (value).
        let bytes = Bytes::from_static(b"\x0d\0\0\0\0\x12\x01v");
        assert!(PutRequest::decode(bytes.clone()).is_err());
        let request: PutRequest = decode_known_fields(&bytes).expect("well-formed fields");
        assert!(request.key.is_empty());
        assert_eq!(request.value, "v");
    }

    #[test]
    fn invalid_protobuf_is_rejected() {
        for bytes in [&b"\x08"[..], b"\x0a\x05ab", b"\xff\xff\xff\xff"] {
            assert!(decode_known_fields::<PutRequest>(&Bytes::copy_from_slice(bytes)).is_err());
        }
    }
}
