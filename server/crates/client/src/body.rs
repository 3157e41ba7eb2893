//! Bodies of requests and responses that outlive a connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Body as HttpBody, Frame};
use metastore_grpc::ResponseBody;
use metastore_grpc::in_process::Answers;
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;

/// The messages of a request, for one endpoint after the other.
pub struct Messages(Arc<Mutex<Source>>);

struct Source {
    /// Messages that endpoints have read, until one of them answers.
    read: Vec<Bytes>,
    rest: Body,
    is_answered: bool,
    /// Number of the endpoint that may read.
    reader: usize,
    has_begun: bool,
}

impl Messages {
    pub fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(Source {
            read: Vec::new(),
            rest: body,
            is_answered: false,
            reader: 0,
            has_begun: false,
        })))
    }

    /// Returns all messages for another endpoint. The one before gets no more of them.
    pub fn for_next_endpoint(&self) -> Body {
        let mut source = self.0.lock();
        source.reader += 1;
        source.has_begun = false;
        let reader = source.reader;
        drop(source);
        Body::new(Replay { source: Arc::clone(&self.0), reader, position: 0 })
    }

    /// Makes sure that the endpoint does not begin to read. Returns false if it has begun.
    pub fn recall(&self) -> bool {
        let mut source = self.0.lock();
        if !source.has_begun {
            source.reader += 1;
        }
        !source.has_begun
    }

    /// Keeps no more messages: an endpoint has answered.
    pub fn answered(&self) {
        self.0.lock().is_answered = true;
    }
}

/// The messages of a request, from the first one on.
struct Replay {
    source: Arc<Mutex<Source>>,
    reader: usize,
    position: usize,
}

impl HttpBody for Replay {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let source = &mut *this.source.lock();
        if source.reader != this.reader {
            return Poll::Ready(Some(Err(Status::cancelled("recalled"))));
        }
        source.has_begun = true;
        if let Some(message) = source.read.get(this.position) {
            this.position += 1;
            return Poll::Ready(Some(Ok(Frame::data(message.clone()))));
        }
        let frame = ready!(Pin::new(&mut source.rest).poll_frame(context));
        if !source.is_answered
            && let Some(Ok(frame)) = &frame
            && let Some(message) = frame.data_ref()
        {
            source.read.push(message.clone());
            this.position += 1;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let source = self.source.lock();
        self.position == source.read.len() && source.rest.is_end_stream()
    }
}

/// The body of a response. It always ends with a status: with `Unavailable` if its connection breaks, as with grpc-go.
pub struct ResponseFrames {
    body: Body,
    has_status: bool,
}

impl ResponseFrames {
    /// `has_status`: the status was in the headers.
    pub const fn new(body: Body, has_status: bool) -> Self {
        Self { body, has_status }
    }
}

impl HttpBody for ResponseFrames {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let reason = match ready!(Pin::new(&mut this.body).poll_frame(context)) {
            Some(Ok(frame)) => {
                this.has_status |= frame.is_trailers();
                return Poll::Ready(Some(Ok(frame)));
            }
            None if this.has_status => return Poll::Ready(None),
            Some(Err(status)) => status.message().to_owned(),
            None => "EOF".to_owned(),
        };
        *this = Self::new(Body::empty(), true);
        let status = Status::unavailable(format!("error reading from server: {reason}"));
        Poll::Ready(Some(trailers(&status).map(Frame::trailers)))
    }

    fn is_end_stream(&self) -> bool {
        self.has_status && self.body.is_end_stream()
    }
}

/// Returns the messages of a response.
pub fn answers(response: Response<Body>) -> Answers {
    Answers::new(response.map(ResponseBody::pieces))
}

/// A status as the end of a stream.
///
/// # Errors
/// The status, if its text does not fit into a header.
pub fn trailers(status: &Status) -> Result<HeaderMap, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(trailers)
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    fn body(messages: &[&'static str]) -> Body {
        let frames: Vec<Result<_, Status>> = messages
            .iter()
            .map(|message| Ok(Frame::data(Bytes::from_static(message.as_bytes()))))
            .collect();
        Body::new(StreamBody::new(stream::iter(frames)))
    }

    async fn next(body: &mut Body) -> Option<Result<Bytes, Status>> {
        let frame = body.frame().await?;
        Some(frame.map(|frame| frame.into_data().expect("a message")))
    }

    #[tokio::test]
    async fn each_endpoint_gets_all_messages() {
        let messages = Messages::new(body(&["a", "b", "c"]));
        let mut unread = messages.for_next_endpoint();
        assert!(messages.recall() && messages.recall());
        assert!(next(&mut unread).await.expect("an error").is_err());
        assert!(messages.recall(), "it got nothing");
        let mut first = messages.for_next_endpoint();
        assert_eq!(next(&mut first).await.expect("one").expect("a"), "a");
        assert!(!messages.recall());
        let mut second = messages.for_next_endpoint();
        assert!(next(&mut first).await.expect("an error").is_err());
        assert_eq!(next(&mut second).await.expect("one").expect("a"), "a");
        assert_eq!(next(&mut second).await.expect("one").expect("b"), "b");
        messages.answered();
        assert_eq!(next(&mut second).await.expect("one").expect("c"), "c");
        assert!(next(&mut second).await.is_none());
        assert_eq!(messages.0.lock().read, ["a", "b"]);
    }

    #[tokio::test]
    async fn a_response_ends_with_a_status() {
        let cut = ResponseFrames::new(body(&["a"]), false).collect().await;
        let cut = cut.expect("no error");
        let status = cut.trailers().and_then(Status::from_header_map);
        let status = status.expect("a status");
        assert_eq!(status.code(), tonic::Code::Unavailable);
        let whole = ResponseFrames::new(body(&[]), true).collect().await;
        assert!(whole.expect("no error").trailers().is_none());
    }
}
