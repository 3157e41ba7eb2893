//! In-process calls to our own gRPC services, for features built on top of them.
//!
//! They take the same path as a client's call, minus the socket, so validation, permissions, limits
//! and metrics all apply without being duplicated.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use http::{Extensions, HeaderMap, HeaderValue, Method, Request, Response, header};
use http_body_util::{BodyExt, Full, StreamBody};
use metastore_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use prost::Message;
use tonic::body::Body;
use tonic::{Code, Status, Streaming};

use crate::body::{RequestBody, ResponseBody};
use crate::call::Encoded;
use crate::memory::Reservation;
use crate::offload::Pacer;
use crate::{frame, rpc};

/// The headers with a client's credentials.
const CREDENTIAL_HEADERS: [&str; 2] = ["authorization", "token"];

/// A gRPC service that can be called in-process.
pub trait LocalService: Clone + Send + Sync + 'static {
    /// Handles a call.
    fn handle(&self, request: Request<RequestBody>) -> BoxFuture<'static, Response<ResponseBody>>;

    /// Returns an empty reservation for the client whose request has these extensions.
    fn reserve(&self, _extensions: &Extensions) -> Reservation {
        Reservation::default()
    }
}

/// Calls services on behalf of one client.
#[derive(Clone)]
pub struct InProcessClient<S> {
    services: S,
    headers: HeaderMap,
    extensions: Extensions,
}

impl<S: LocalService> InProcessClient<S> {
    /// Uses these headers as gRPC metadata, and these extensions as the client's connection data.
    pub fn new(services: S, headers: HeaderMap, extensions: Extensions) -> Self {
        Self {
            services,
            headers,
            extensions,
        }
    }

    /// Forwards only the credential headers and the extensions of a client's request.
    pub fn on_behalf_of(services: S, headers: &HeaderMap, extensions: &Extensions) -> Self {
        let mut credentials = HeaderMap::new();
        for name in CREDENTIAL_HEADERS {
            for value in headers.get_all(name) {
                credentials.append(name, value.clone());
            }
        }
        Self::new(services, credentials, extensions.clone())
    }

    /// Adds an extension to all calls.
    #[must_use]
    pub fn with_extension(mut self, extension: impl Clone + Send + Sync + 'static) -> Self {
        self.extensions.insert(extension);
        self
    }

    /// Makes a unary call.
    ///
    /// # Errors
    /// The status that a client would get, or `Internal` if the response is malformed.
    pub async fn unary<Req, Resp>(&self, path: &'static str, request: &Req) -> Result<Resp, Status>
    where
        Req: Message,
        Resp: Message + Default,
    {
        let mut responses = self.call(path, one_message(request)).await;
        let message = responses.single_message().await?;
        Resp::decode(message).map_err(|error| Status::internal(error.to_string()))
    }

    /// Starts a watch at a revision.
    pub async fn watch(&self, key: Bytes, range_end: Bytes, start_revision: i64) -> Responses {
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..Default::default()
        };
        self.call(
            rpc::WATCH.path(),
            one_message(&WatchRequest::create(create)),
        )
        .await
    }

    /// A call with a stream of framed messages as its body.
    pub async fn call(&self, path: &str, body: Body) -> Responses {
        let mut request = Request::new(RequestBody::Local(body));
        *request.method_mut() = Method::POST;
        // Paths are our own constants or come from the service descriptors.
        *request.uri_mut() = path.parse().expect("the path of a gRPC method is a URI");
        *request.headers_mut() = self.headers.clone();
        *request.extensions_mut() = self.extensions.clone();
        request.headers_mut().insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        );
        Responses::new(self.services.handle(request).await.map(paced))
    }
}

/// Lets other tasks run while a large response is read. Without a socket, nothing else would
/// interrupt the reader.
fn paced(mut body: ResponseBody) -> ResponseBody {
    ResponseBody::streaming(StreamBody::new(async_stream::try_stream! {
        let mut pacer = Pacer::default();
        while let Some(frame) = body.frame().await.transpose()? {
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            yield frame;
            pacer.step(bytes).await;
        }
    }))
}

/// A request body of one message.
pub fn one_message(message: &impl Message) -> Body {
    Body::new(Full::new(frame::encode(message)))
}

/// The stream of response messages of a call.
pub struct Responses {
    /// `None` once the call has ended.
    messages: Option<Streaming<Bytes>>,
    /// The error of a call that failed without a body.
    early_error: Option<Status>,
}

impl Responses {
    /// Reads the messages of an HTTP response.
    pub fn new(response: Response<ResponseBody>) -> Self {
        let (parts, body) = response.into_parts();
        if let Some(status) = Status::from_header_map(&parts.headers) {
            let early_error = (status.code() != Code::Ok).then_some(status);
            return Self {
                messages: None,
                early_error,
            };
        }

        let messages = Streaming::new_response(Encoded, body, parts.status, None, Some(usize::MAX));
        Self {
            messages: Some(messages),
            early_error: None,
        }
    }

    /// The next message, or `None` when the call has ended successfully.
    pub async fn next_message(&mut self) -> Option<Result<Bytes, Status>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// The single response message of a unary call.
    ///
    /// # Errors
    /// The call's status, or `Internal` if there is not exactly one message.
    pub async fn single_message(&mut self) -> Result<Bytes, Status> {
        let message = self
            .next_message()
            .await
            .unwrap_or_else(|| Err(Status::internal("the call ended without a response")))?;
        match self.next_message().await {
            None => Ok(message),
            Some(Err(status)) => Err(status),
            Some(Ok(_)) => Err(Status::internal("more than one response")),
        }
    }
}

impl Stream for Responses {
    type Item = Result<Bytes, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let Some(messages) = &mut this.messages else {
            return Poll::Ready(this.early_error.take().map(Err));
        };

        let next = ready!(Pin::new(messages).poll_next(context));
        if !matches!(next, Some(Ok(_))) {
            this.messages = None;
        }
        Poll::Ready(next)
    }
}

/// A request body from a stream of framed messages.
pub fn streamed(frames: impl Stream<Item = Bytes> + Send + 'static) -> Body {
    let frames = futures::StreamExt::map(frames, |frame| {
        Ok::<_, Status>(http_body::Frame::data(frame))
    });
    Body::new(StreamBody::new(frames).boxed_unsync())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::call;
    use crate::offload::tests::count_turns;

    const BYTES: usize = 4 << 20;

    #[derive(Clone)]
    struct LargeResponses;

    impl LocalService for LargeResponses {
        fn handle(&self, _: Request<RequestBody>) -> BoxFuture<'static, Response<ResponseBody>> {
            let message = frame::framed(&vec![0; BYTES]);
            let chunks: Vec<_> = message
                .chunks(64 << 10)
                .map(Bytes::copy_from_slice)
                .collect();
            let body = ResponseBody::from_chunks(chunks.into_iter());
            std::future::ready(call::with_body(body)).boxed()
        }
    }

    #[tokio::test]
    async fn other_tasks_run_while_a_large_response_is_read() {
        let client = InProcessClient::new(LargeResponses, HeaderMap::new(), Extensions::new());
        let mut responses = client.call(rpc::RANGE.path(), one_message(&())).await;
        let (message, turns) = count_turns(responses.single_message()).await;
        assert_eq!(message.unwrap().len(), BYTES);
        assert!(turns >= 10, "{turns}");
    }
}
