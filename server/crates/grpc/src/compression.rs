//! gzip message compression, the only encoding that etcd supports.
//!
//! Transparent to the services: requests are decompressed and responses compressed here. As in
//! grpc-go, responses use the request's encoding.

mod reader;
mod request;
mod response;

use http::{HeaderName, HeaderValue, Request, Response};
use http_body_util::StreamBody;
use tonic::Status;
use tonic::body::Body;

use self::request::decompress;
use self::response::compress;
use crate::body::{RequestBody, ResponseBody};
use crate::{call, rpc};

const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GZIP: HeaderValue = HeaderValue::from_static("gzip");
/// The largest watch response that is compressed. Only a single large revision exceeds it, and that
/// can be larger than the memory.
const WATCH_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Whether the request declares a `grpc-encoding` other than `identity`.
pub fn is_compressed<B>(request: &Request<B>) -> bool {
    request
        .headers()
        .get(ENCODING)
        .is_some_and(|encoding| encoding != "identity" && !encoding.is_empty())
}

/// Wraps `handler` with decompression of the request and compression of the response.
pub async fn call<F>(
    mut request: Request<RequestBody>,
    bytes_max: usize,
    handler: impl FnOnce(Request<RequestBody>) -> F,
) -> Response<ResponseBody>
where
    F: Future<Output = Response<ResponseBody>>,
{
    let encoding = request.headers_mut().remove(ENCODING);
    if encoding.as_ref() != Some(&GZIP) {
        let name = encoding.as_ref().map_or(&b""[..], HeaderValue::as_bytes);
        return call::failure(Status::unimplemented(format!(
            "grpc: Decompressor is not installed for grpc-encoding {:?}",
            String::from_utf8_lossy(name)
        )));
    }

    let compressed_bytes_max = if request.uri().path() == rpc::WATCH.path() {
        WATCH_MESSAGE_BYTES_MAX
    } else {
        usize::MAX
    };
    let request = request.map(|body| {
        let frames = decompress(body, bytes_max);
        RequestBody::Local(Body::new(StreamBody::new(frames)))
    });
    let response = handler(request).await;
    // A trailers-only response has nothing to compress.
    if response.headers().contains_key(STATUS) {
        return response;
    }

    let (mut head, body) = response.into_parts();
    head.headers.insert(ENCODING, GZIP);
    let body = StreamBody::new(compress(body, compressed_bytes_max));
    Response::from_parts(head, ResponseBody::streaming(body))
}
