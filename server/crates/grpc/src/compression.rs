//! gzip message compression, the only encoding that etcd supports.
//!
//! Transparent to the services: requests are decompressed and responses compressed here. As in grpc-go, responses use
//! the request's encoding.

use std::io::Read;
use std::io::Write;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::{HeaderName, HeaderValue, Request, Response};
use http_body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;

use crate::body::{BoxError, RequestBody, ResponseBody};
use crate::call;
use crate::frame::{self, COMPRESSED, PLAIN, framed, take_message};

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
    let request =
        request.map(|body| RequestBody::Local(Body::new(DecompressingBody::new(body, bytes_max))));
    let mut response = handler(request).await;
    // A trailers-only response has nothing to compress.
    if response.headers().contains_key(STATUS) {
        return response;
    }
    response.headers_mut().insert(ENCODING, GZIP);
    response.map(|body| ResponseBody::streaming(CompressingBody::new(body)))
}

/// A request body that decompresses its messages.
struct DecompressingBody {
    body: RequestBody,
    received: BytesMut,
    /// Maximum message size, both before and after decompression.
    bytes_max: usize,
}

impl DecompressingBody {
    fn new(body: RequestBody, bytes_max: usize) -> Self {
        Self { body, received: BytesMut::new(), bytes_max }
    }

    /// The next message, framed as uncompressed.
    fn next(&mut self) -> Option<Result<Bytes, Status>> {
        let (_, length) = frame::prefix(&self.received)?;
        if length > self.bytes_max {
            return Some(Err(call::too_large(length, self.bytes_max)));
        }
        let (flag, message) = take_message(&mut self.received)?;
        Some(match flag {
            COMPRESSED => decompress(&message, self.bytes_max).map(|bytes| framed(PLAIN, &bytes)),
            // Uncompressed, or an invalid flag that the service will report.
            other => Ok(framed(other, &message)),
        })
    }
}

impl HttpBody for DecompressingBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        loop {
            if let Some(message) = this.next() {
                return Poll::Ready(Some(message.map(Frame::data).map_err(Into::into)));
            }
            match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => this.received.extend_from_slice(&data),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// Decompresses a message. Errors use grpc-go's texts.
fn decompress(message: &[u8], bytes_max: usize) -> Result<Vec<u8>, Status> {
    let decoder = GzDecoder::new(message);
    if decoder.header().is_none() {
        return Err(Status::internal(
            "grpc: failed to decompress the message: gzip: invalid header",
        ));
    }
    let mut bytes = Vec::new();
    // Guard against decompression bombs. One extra byte shows that the limit is exceeded.
    decoder.take(bytes_max as u64 + 1).read_to_end(&mut bytes).map_err(|error| {
        Status::internal(format!("grpc: failed to read decompressed data: {error}"))
    })?;
    if bytes.len() > bytes_max {
        return Err(Status::resource_exhausted(format!(
            "grpc: received message after decompression larger than max {bytes_max}"
        )));
    }
    Ok(bytes)
}

/// A response body that compresses its messages.
struct CompressingBody {
    body: ResponseBody,
    received: BytesMut,
}

impl CompressingBody {
    fn new(body: ResponseBody) -> Self {
        Self { body, received: BytesMut::new() }
    }

    /// Compresses all complete buffered messages.
    fn take_compressed(&mut self) -> Result<Bytes, Status> {
        let mut compressed = BytesMut::new();
        while let Some((_, message)) = take_message(&mut self.received) {
            if message.is_empty() {
                compressed.extend_from_slice(&framed(PLAIN, &message));
            } else {
                compressed.extend_from_slice(&framed(COMPRESSED, &compress(&message)?));
            }
        }
        Ok(compressed.freeze())
    }
}

fn compress(message: &[u8]) -> Result<Vec<u8>, Status> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder
        .write_all(message)
        .and_then(|()| encoder.finish())
        .map_err(|error| Status::internal(format!("grpc: error while compressing: {error}")))
}

impl HttpBody for CompressingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        loop {
            match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => this.received.extend_from_slice(&data),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None => return Poll::Ready(None),
            }
            let compressed = this.take_compressed();
            if !matches!(&compressed, Ok(compressed) if compressed.is_empty()) {
                return Poll::Ready(Some(compressed.map(Frame::data)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::{BodyExt, Full};

    const BYTES_MAX: usize = 1000;

    async fn decompressed(body: Vec<u8>) -> Result<Bytes, String> {
        let body = DecompressingBody::new(
            RequestBody::Local(Body::new(Full::new(Bytes::from(body)))),
            BYTES_MAX,
        );
        let collected = body.collect().await.map_err(|error| error.to_string())?;
        Ok(collected.to_bytes())
    }

    #[tokio::test]
    async fn only_compressed_messages_are_decompressed() {
        let compressed = compress(b"hello").expect("writing to a Vec cannot fail");
        let body =
            [framed(COMPRESSED, &compressed), framed(PLAIN, b"world"), framed(PLAIN, b"")].concat();
        let expected =
            [framed(PLAIN, b"hello"), framed(PLAIN, b"world"), framed(PLAIN, b"")].concat();
        assert_eq!(decompressed(body).await.as_deref(), Ok(&expected[..]));
    }

    #[tokio::test]
    async fn a_decompression_bomb_is_rejected() {
        let bomb = compress(&[0; BYTES_MAX + 1]).expect("writing to a Vec cannot fail");
        assert!(bomb.len() < BYTES_MAX);
        let error = decompressed(framed(COMPRESSED, &bomb).to_vec()).await;
        assert!(error.is_err_and(|text| text.contains("larger than max 1000")));
    }

    #[tokio::test]
    async fn invalid_gzip_is_rejected() {
        let error = decompressed(framed(COMPRESSED, b"nonsense").to_vec()).await;
        assert!(error.is_err_and(|text| text.contains("invalid header")));
    }
}
