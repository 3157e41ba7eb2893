//! Bodies of requests and of responses.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use tonic::Status;
use tonic::body::Body;

pub(crate) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
pub(crate) const STATUS_OK: HeaderValue = HeaderValue::from_static("0");
/// Any error, in the form that the libraries below need.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The longest body that is read before a response that does not need it.
const ANNOUNCED_BYTES_MAX: u64 = 64 << 10;
/// A body that is too large is still read to its end, up to this size, and thrown away: a client that
/// is writing does not look for a response.
const DISCARDED_BYTES_MAX: usize = 512 << 20;
/// The longest time for that.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// The body of a request.
pub enum RequestBody {
    /// Comes from a connection.
    Received(Incoming),
    /// Was made in this process.
    Made(Body),
}

impl From<Incoming> for RequestBody {
    fn from(body: Incoming) -> Self {
        Self::Received(body)
    }
}

impl From<Body> for RequestBody {
    fn from(body: Body) -> Self {
        Self::Made(body)
    }
}

impl RequestBody {
    /// Reads a small body that the response does not need, when it declares its length. Behind a response that
    /// comes before the body of its request HTTP/2 has to reset the stream, and curl 7.88 then loses the
    /// response.
    pub async fn discard_announced(self) {
        let announced = self.size_hint().exact().unwrap_or(0);
        if (1..=ANNOUNCED_BYTES_MAX).contains(&announced) {
            self.discard().await;
        }
    }

    /// Reads what is left of the body. Returns how many bytes that were.
    pub async fn discard(mut self) -> usize {
        let mut length = 0;
        let reading = async {
            while length < DISCARDED_BYTES_MAX
                && let Some(Ok(frame)) = self.frame().await
            {
                length += frame.data_ref().map_or(0, Bytes::len);
            }
        };
        // The connection of a slower client is closed.
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, reading).await;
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
            Self::Made(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Received(body) => body.is_end_stream(),
            Self::Made(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Received(body) => body.size_hint(),
            Self::Made(body) => body.size_hint(),
        }
    }
}

/// The body of a response.
pub enum ResponseBody {
    /// All bytes at once.
    Whole {
        /// The bytes. Taken when they are sent.
        bytes: Bytes,
        /// Trailers follow that report that the call succeeded.
        succeeds: bool,
    },
    /// Piece by piece.
    Pieces(UnsyncBoxBody<Bytes, Status>),
}

impl Default for ResponseBody {
    /// Without bytes.
    fn default() -> Self {
        Self::plain(Bytes::new())
    }
}

impl ResponseBody {
    /// The body of plain HTTP, and of a call that failed: its status is in the headers.
    pub fn plain(bytes: impl Into<Bytes>) -> Self {
        Self::Whole { bytes: bytes.into(), succeeds: false }
    }

    /// A body that comes piece by piece.
    pub fn pieces(body: impl HttpBody<Data = Bytes, Error = Status> + Send + 'static) -> Self {
        Self::Pieces(body.boxed_unsync())
    }

    /// Keeps `held` until the last byte has been sent, or until the client is gone.
    #[must_use]
    pub fn holding<T: Send + 'static>(self, held: T) -> Self {
        match self {
            Self::Whole { bytes, succeeds } => Self::Whole {
                bytes: Bytes::from_owner(KeepingAlive { inner: bytes, _held: held }),
                succeeds,
            },
            Self::Pieces(inner) => Self::pieces(KeepingAlive { inner, _held: held }),
        }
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
            Self::Whole { bytes, .. } if !bytes.is_empty() => {
                Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes)))))
            }
            Self::Whole { succeeds, .. } if *succeeds => {
                *succeeds = false;
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(GRPC_STATUS, STATUS_OK);
                Poll::Ready(Some(Ok(Frame::trailers(trailers))))
            }
            Self::Whole { .. } => Poll::Ready(None),
            Self::Pieces(body) => Pin::new(body).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole { bytes, succeeds } => bytes.is_empty() && !succeeds,
            Self::Pieces(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            // A response of gRPC has no length in its headers.
            Self::Whole { succeeds: true, .. } => SizeHint::default(),
            Self::Whole { bytes, .. } => SizeHint::with_exact(bytes.len() as u64),
            Self::Pieces(body) => body.size_hint(),
        }
    }
}

/// Something that keeps something else as long as it lives.
struct KeepingAlive<I, T> {
    inner: I,
    _held: T,
}

/// Nothing in it is pinned: the body is in a box of its own.
impl<I, T> Unpin for KeepingAlive<I, T> {}

impl<T> AsRef<[u8]> for KeepingAlive<Bytes, T> {
    fn as_ref(&self) -> &[u8] {
        &self.inner
    }
}

impl<T: Send + 'static> HttpBody for KeepingAlive<UnsyncBoxBody<Bytes, Status>, T> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.get_mut().inner).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn a_body_keeps_what_it_holds_until_its_last_byte_is_gone() {
        let held = Arc::new(());
        for body in [
            ResponseBody::plain("0123456789"),
            ResponseBody::pieces(ResponseBody::plain("0123456789")),
        ] {
            let mut body = body.holding(Arc::clone(&held));
            let frame = body.frame().await.expect("a frame").expect("no error");
            let mut bytes = frame.into_data().expect("data");
            let rest = bytes.split_off(5);
            drop(bytes);
            assert_eq!(Arc::strong_count(&held), 2);
            drop(rest);
            drop(body);
            assert_eq!(Arc::strong_count(&held), 1);
        }
    }
}
