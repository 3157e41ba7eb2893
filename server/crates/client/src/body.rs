//! Request bodies that can be replayed on another connection, and response bodies that always end
//! with a status.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use http_body::{Body as HttpBody, Frame};
use metastore_grpc::ResponseBody;
use metastore_grpc::in_process::Responses;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;
use tonic::body::Body;

/// A request's messages, replayable for each endpoint tried.
pub struct ReplayBuffer(Arc<Mutex<ReplayState>>);

struct ReplayState {
    /// The messages that have been read. They are buffered until an endpoint responds.
    buffered: Vec<Bytes>,
    unread: Body,
    has_response: bool,
    /// The attempt that is currently allowed to read.
    attempt: usize,
    has_started: bool,
}

impl ReplayBuffer {
    pub fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(ReplayState {
            buffered: Vec::new(),
            unread: body,
            has_response: false,
            attempt: 0,
            has_started: false,
        })))
    }

    /// Returns a body that replays all messages. Further reads by the previous attempt fail.
    pub fn next_attempt(&self) -> Body {
        let mut state = self.0.lock();
        state.attempt += 1;
        state.has_started = false;
        let attempt = state.attempt;
        drop(state);
        Body::new(Replay {
            state: Arc::clone(&self.0),
            attempt,
            position: 0,
        })
    }

    /// Cancels the current attempt unless it has started reading. Returns whether it was cancelled.
    pub fn cancel_if_unsent(&self) -> bool {
        let mut state = self.0.lock();
        if !state.has_started {
            state.attempt += 1;
        }
        !state.has_started
    }

    /// Stops buffering because an endpoint has responded.
    pub fn stop_buffering(&self) {
        self.0.lock().has_response = true;
    }
}

/// Replays a request's messages from the start.
struct Replay {
    state: Arc<Mutex<ReplayState>>,
    attempt: usize,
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
        let state = &mut *this.state.lock();
        if state.attempt != this.attempt {
            return Poll::Ready(Some(Err(Status::cancelled("the attempt was cancelled"))));
        }
        state.has_started = true;
        if let Some(message) = state.buffered.get(this.position) {
            this.position += 1;
            return Poll::Ready(Some(Ok(Frame::data(message.clone()))));
        }
        let frame = ready!(Pin::new(&mut state.unread).poll_frame(context));
        if !state.has_response
            && let Some(Ok(frame)) = &frame
            && let Some(message) = frame.data_ref()
        {
            state.buffered.push(message.clone());
            this.position += 1;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let state = self.state.lock();
        self.position == state.buffered.len() && state.unread.is_end_stream()
    }
}

/// A response body that always ends with a status. A broken connection yields `Unavailable`, as in
/// grpc-go.
pub struct ResponseFrames {
    body: Body,
    has_status: bool,
}

impl ResponseFrames {
    /// Set `has_status` if the headers already carried the status (a trailers-only response).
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

/// Builds a gRPC request.
pub fn request(path: &str, headers: &HeaderMap, body: Body) -> Request<Body> {
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = path.parse().expect("the path of a gRPC method is a URI");
    *request.headers_mut() = headers.clone();
    let request_headers = request.headers_mut();
    request_headers.insert(header::TE, HeaderValue::from_static("trailers"));
    request_headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
    request
}

pub fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// Splits a response body into gRPC messages.
pub fn responses(response: Response<Body>) -> Responses {
    Responses::new(response.map(ResponseBody::streaming))
}

/// Encodes a status as trailers.
///
/// # Errors
/// `Internal` if the status cannot be encoded as header values. Fail the stream with it.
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
        let messages = ReplayBuffer::new(body(&["a", "b", "c"]));
        let mut cancelled_attempt = messages.next_attempt();
        assert!(messages.cancel_if_unsent() && messages.cancel_if_unsent());
        assert!(
            next(&mut cancelled_attempt)
                .await
                .expect("an error")
                .is_err()
        );
        assert!(messages.cancel_if_unsent(), "nothing was sent");
        let mut first = messages.next_attempt();
        assert_eq!(next(&mut first).await.expect("one").expect("a"), "a");
        assert!(!messages.cancel_if_unsent());
        let mut second = messages.next_attempt();
        assert!(next(&mut first).await.expect("an error").is_err());
        assert_eq!(next(&mut second).await.expect("one").expect("a"), "a");
        assert_eq!(next(&mut second).await.expect("one").expect("b"), "b");
        messages.stop_buffering();
        assert_eq!(next(&mut second).await.expect("one").expect("c"), "c");
        assert!(next(&mut second).await.is_none());
        assert_eq!(messages.0.lock().buffered, ["a", "b"]);
    }

    #[tokio::test]
    async fn a_response_ends_with_a_status() {
        let truncated = ResponseFrames::new(body(&["a"]), false).collect().await;
        let truncated = truncated.expect("no error");
        let status = truncated.trailers().and_then(Status::from_header_map);
        let status = status.expect("a status");
        assert_eq!(status.code(), tonic::Code::Unavailable);
        let complete = ResponseFrames::new(body(&[]), true).collect().await;
        assert!(complete.expect("no error").trailers().is_none());
    }
}
