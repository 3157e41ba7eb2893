//! Request and response bodies.

use std::pin::Pin;

use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use tonic::Status;
use tonic::body::Body;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const STATUS_OK: HeaderValue = HeaderValue::from_static("0");
/// A boxed error, as hyper and tonic expect.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The largest unneeded request body that is drained before responding.
const SMALL_BODY_BYTES_MAX: u64 = 64 << 10;
/// How much of an oversized request body is read and discarded. A client may not read the error
/// response until it has finished sending the body.
const DRAIN_BYTES_MAX: usize = 512 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The body of a request.
pub enum RequestBody {
    /// Received from a connection.
    Received(Incoming),
    /// Created in this process.
    Local(Body),
}

impl From<Incoming> for RequestBody {
    fn from(body: Incoming) -> Self {
        Self::Received(body)
    }
}

impl From<Body> for RequestBody {
    fn from(body: Body) -> Self {
        Self::Local(body)
    }
}

impl RequestBody {
    /// Drains a small, unneeded body that declares its length. If the response came first, HTTP/2
    /// would have to reset the stream, and curl 7.88 then loses the response.
    pub async fn drain_if_small(self) {
        let content_length = self.size_hint().exact().unwrap_or(0);
        if (1..=SMALL_BODY_BYTES_MAX).contains(&content_length) {
            self.drain().await;
        }
    }

    /// Drains the rest of the body and returns its length.
    pub async fn drain(mut self) -> usize {
        let mut length = 0;
        let drain = async {
            while length < DRAIN_BYTES_MAX
                && let Some(Ok(frame)) = self.frame().await
            {
                length += frame.data_ref().map_or(0, Bytes::len);
            }
        };
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain).await;
        length
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            Self::Received(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
            Self::Local(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Received(body) => body.is_end_stream(),
            Self::Local(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Received(body) => body.size_hint(),
            Self::Local(body) => body.size_hint(),
        }
    }
}

/// The body of a response.
pub enum ResponseBody {
    /// A fully buffered body without trailers. Empty once it has been sent.
    Full(Bytes),
    /// A streaming body.
    Streaming(UnsyncBoxBody<Bytes, Status>),
}

impl Default for ResponseBody {
    /// An empty body.
    fn default() -> Self {
        Self::plain(Bytes::new())
    }
}

impl ResponseBody {
    /// A body without trailers: for plain HTTP, or for a failed call, whose status is in the
    /// headers.
    pub fn plain(bytes: impl Into<Bytes>) -> Self {
        Self::Full(bytes.into())
    }

    /// A streaming body.
    pub fn streaming(body: impl HttpBody<Data = Bytes, Error = Status> + Send + 'static) -> Self {
        Self::Streaming(body.boxed_unsync())
    }

    /// The body of a successful call, whose chunks are produced on demand.
    pub fn from_chunks(chunks: impl Iterator<Item = Bytes> + Send + 'static) -> Self {
        let frames = chunks.map(Frame::data).chain([success_trailers()]);
        Self::streaming(StreamBody::new(futures::stream::iter(frames.map(Ok))))
    }

    /// Keeps `guard` until the connection has taken the last frame, or until the client is gone.
    #[must_use]
    pub fn with_guard<T: Send + Unpin + 'static>(self, guard: T) -> Self {
        Self::streaming(WithGuard {
            body: self,
            _guard: guard,
        })
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.get_mut() {
            Self::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Streaming(body) => Pin::new(body).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Full(bytes) => bytes.is_empty(),
            Self::Streaming(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streaming(body) => body.size_hint(),
        }
    }
}

fn success_trailers() -> Frame<Bytes> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(GRPC_STATUS, STATUS_OK);
    Frame::trailers(trailers)
}

/// Ties the lifetime of a guard to a body.
struct WithGuard<T> {
    body: ResponseBody,
    _guard: T,
}

impl<T: Unpin> HttpBody for WithGuard<T> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.get_mut().body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
