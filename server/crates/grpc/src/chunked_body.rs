//! Hands large responses to the connection in chunks, to avoid head-of-line blocking.
//!
//! HTTP/2 streams share the connection's flow-control window, first come, first served. An
//! unchunked range response reserves megabytes of it, so a watch event would wait behind every
//! large response on its connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tonic::Status;

use crate::body::ResponseBody;
use crate::protocol::Protocol;

/// The chunk size: the payload of one frame.
const CHUNK_BYTES: usize = 16 * 1024;

/// A response body that is yielded in chunks.
pub(crate) struct ChunkedBody {
    body: ResponseBody,
    /// Bytes that were taken from the body and not handed over yet.
    rest: Bytes,
    chunk_bytes: usize,
    /// Counts the request as open until the response is complete: see
    /// [`super::http2::PingEnforcer`].
    _open_request: Option<Arc<()>>,
}

impl ChunkedBody {
    /// Wraps a body. HTTP/1.1 responses are not split: the connection carries only one response at
    /// a time, and clients would see the chunk boundaries.
    pub(crate) fn new(
        body: ResponseBody,
        protocol: Protocol,
        open_request: Option<Arc<()>>,
    ) -> Self {
        Self {
            body,
            rest: Bytes::new(),
            chunk_bytes: match protocol {
                Protocol::Http2 => CHUNK_BYTES,
                Protocol::Http1 | Protocol::Tls => usize::MAX,
            },
            _open_request: open_request,
        }
    }
}

impl Body for ChunkedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.rest.is_empty() {
            match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) if data.len() > this.chunk_bytes => this.rest = data,
                    Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                    Err(other) => return Poll::Ready(Some(Ok(other))),
                },
                end => return Poll::Ready(end),
            }
        }
        let length = this.rest.len().min(this.chunk_bytes);
        Poll::Ready(Some(Ok(Frame::data(this.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
