//! Unary calls without a framework: reads one message, responds with one.
//!
//! A call is 5 to 10 µs cheaper than through tonic. Errors of the framing itself (too large, compressed) get the
//! codes and texts that grpc-go sends.

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderValue, Response, header};
use http_body_util::BodyExt;
use metastore_proto::rpc;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use tonic::{Code, Status};

use crate::body::{BoxError, RequestBody, ResponseBody};
use crate::frame::{self, COMPRESSED, PLAIN, PREFIX_BYTES};

/// The content type of every response to a call.
pub const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// The response to a failed call.
pub fn failure(status: Status) -> Response<ResponseBody> {
    status.into_http::<tonic::body::Body>().map(|_| ResponseBody::default())
}

/// The response to a call that succeeded: a message with its frame, and the trailers.
pub fn success(message: Bytes) -> Response<ResponseBody> {
    answer(ResponseBody::Whole { bytes: message, succeeds: true })
}

/// A response of gRPC with this body.
pub fn answer(body: ResponseBody) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Reads the message of a unary call.
///
/// # Errors
/// With the texts of grpc-go.
pub async fn read_message(mut body: RequestBody, bytes_max: usize) -> Result<Bytes, Status> {
    let mut received = BytesMut::new();
    let mut expected = None;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(status_of)?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        // A small call is one frame: no copy.
        if received.is_empty()
            && let Some(length) = message_length(&data, bytes_max)?
        {
            if data.len() == PREFIX_BYTES + length {
                return Ok(data.slice(PREFIX_BYTES..));
            }
            received.reserve(PREFIX_BYTES + length);
            expected = Some(length);
        }
        received.extend_from_slice(&data);
        if expected.is_none() {
            expected = message_length(&received, bytes_max)?;
        }
        if let Some(length) = expected
            && received.len() >= PREFIX_BYTES + length
        {
            received.advance(PREFIX_BYTES);
            received.truncate(length);
            return Ok(received.freeze());
        }
    }
    // The texts of grpc-go's reader of the body.
    Err(Status::unknown(match received.is_empty() {
        true => "EOF",
        false => "unexpected EOF",
    }))
}

/// The status that a body carries as its error; another error is a client that went away.
fn status_of(error: BoxError) -> Status {
    match error.downcast::<Status>() {
        Ok(status) => *status,
        Err(error) => Status::new(Code::Cancelled, error.to_string()),
    }
}

/// The length of the message that begins with these bytes. `None`: its prefix has not come yet.
///
/// # Errors
/// With the texts of grpc-go.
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

/// The refusal of a message that is too large, with grpc-go's text.
pub fn too_large(bytes: usize, bytes_max: usize) -> Status {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({bytes} vs. {bytes_max})"
    ))
}

/// The response to a call of an RPC that does not exist, with grpc-go's text.
pub fn unknown_rpc(path: &str) -> Response<ResponseBody> {
    let path = path.trim_start_matches('/');
    let (service, method) = path.rsplit_once('/').unwrap_or((path, ""));
    let has_service = rpc::ALL.iter().any(|rpc| rpc.names().0 == service);
    failure(Status::unimplemented(match has_service {
        true => format!("unknown method {method} for service {service}"),
        false => format!("unknown service {service}"),
    }))
}

/// Decodes the message of a request.
///
/// # Errors
/// The bytes are no such message. With the text of grpc-go.
pub fn decode<Q: Message + Default>(message: &Bytes) -> Result<Q, Status> {
    Q::decode(message.clone())
        .or_else(|_| decode_known_fields(message))
        .map_err(|error| Status::internal(format!("grpc: error unmarshalling request: {error}")))
}

/// Decodes what a Go server decodes: a field whose wire type is not the declared one counts as
/// unknown there, and fails the whole message in prost. Only for messages that failed.
///
/// # Errors
/// The bytes are no protobuf at all.
fn decode_known_fields<Q: Message + Default>(message: &Bytes) -> Result<Q, prost::DecodeError> {
    let mut request = Q::default();
    let mut rest = message.clone();
    while rest.has_remaining() {
        let before = rest.clone();
        let (tag, wire_type) = decode_key(&mut rest)?;
        skip_field(wire_type, tag, &mut rest, DecodeContext::default())?;
        let field = before.slice(..before.len() - rest.len());
        // A field by itself is a message too, and merging messages joins their fields. A field with
        // a length that does not decode is a damaged message inside this one.
        match Q::decode(field.clone()) {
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
        // Field 1 (key) as a 32-bit number, then field 2 (value) as it should be.
        let bytes = Bytes::from_static(b"\x0d\0\0\0\0\x12\x01v");
        assert!(PutRequest::decode(bytes.clone()).is_err());
        let request: PutRequest = decode_known_fields(&bytes).expect("well-formed fields");
        assert!(request.key.is_empty());
        assert_eq!(request.value, "v");
    }

    #[test]
    fn bytes_that_are_no_protobuf_are_refused() {
        for bytes in [&b"\x08"[..], b"\x0a\x05ab", b"\xff\xff\xff\xff"] {
            assert!(decode_known_fields::<PutRequest>(&Bytes::copy_from_slice(bytes)).is_err());
        }
    }
}
