//! Large responses, handed to a connection piece by piece.
//!
//! The streams of an HTTP/2 connection share its window, and the first one gets as much as it asks for. A list that is handed
//! over whole asks for megabytes, so that an event had to wait for all the lists that its connection carried.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tonic::Status;

use crate::body::ResponseBody;
use crate::protocol::Protocol;

/// Bytes of a body that are taken at a time: the payload of one frame.
const PORTION_BYTES: usize = 16 * 1024;

/// The body of a response, in portions.
pub(crate) struct Portions {
    body: ResponseBody,
    /// Bytes that were taken from the body and not handed over yet.
    rest: Bytes,
    portion_bytes: usize,
    /// Held until the response is complete: see [`super::http2::PingCount`].
    _open_request: Option<Arc<()>>,
}

impl Portions {
    /// The body for a connection that speaks this. HTTP/1.1 sends one response at a time, and clients see its pieces.
    pub(crate) fn new(
        body: ResponseBody,
        protocol: Protocol,
        open_request: Option<Arc<()>>,
    ) -> Self {
        Self {
            body,
            rest: Bytes::new(),
            portion_bytes: match protocol {
                Protocol::Http2 => PORTION_BYTES,
                Protocol::Http1 | Protocol::Tls => usize::MAX,
            },
            _open_request: open_request,
        }
    }
}

impl Body for Portions {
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
                    Ok(data) if data.len() > this.portion_bytes => this.rest = data,
                    Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                    Err(other) => return Poll::Ready(Some(Ok(other))),
                },
                end => return Poll::Ready(end),
            }
        }
        let length = this.rest.len().min(this.portion_bytes);
        Poll::Ready(Some(Ok(Frame::data(this.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
