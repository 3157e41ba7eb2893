//! gzip message compression, the only encoding that etcd supports.
//!
//! Transparent to the services: requests are decompressed and responses compressed here. As in
//! grpc-go, responses use the request's encoding.

mod bounded;

use http::{HeaderName, HeaderValue, Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::{CompressionEncoding, EncodeBody};

use self::bounded::BoundedGzip;
use crate::body::{RequestBody, ResponseBody};
use crate::call::{self, Encoded, Requests};
use crate::in_process::Responses;
use crate::rpc;

const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GZIP: HeaderValue = HeaderValue::from_static("gzip");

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

    let is_watch = request.uri().path() == rpc::WATCH.path();
    let request = request.map(|body| {
        let messages = Requests::gzip(body, bytes_max);
        RequestBody::Local(Body::new(EncodeBody::new_client(
            Encoded, messages, None, None,
        )))
    });
    let response = handler(request).await;
    // A trailers-only response has nothing to compress.
    if response.headers().contains_key(STATUS) {
        return response;
    }

    let (mut head, body) = response.into_parts();
    head.headers.insert(ENCODING, GZIP);
    if is_watch {
        return Response::from_parts(head, ResponseBody::streaming(BoundedGzip::new(body)));
    }
    let messages = Responses::new(Response::new(body));
    let gzip = Some(CompressionEncoding::Gzip);
    let body = EncodeBody::new_server(Encoded, messages, gzip, Default::default(), None);
    Response::from_parts(head, ResponseBody::streaming(body))
}
