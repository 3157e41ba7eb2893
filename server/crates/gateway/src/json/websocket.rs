//! Websocket transport, as in etcd's `serveCtx.createMux`, which uses `wsproxy`: each websocket
//! message carries one line of the request or response body.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes, BytesMut};
use futures::stream::SplitSink;
use futures::{SinkExt, StreamExt};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use metastore_grpc::in_process::{LocalService, streamed};
use metastore_grpc::memory::Reservation;
use metastore_grpc::{RequestBody, ResponseBody, http_response};
use sha1::{Digest, Sha1};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocketConfig};

use super::Gateway;
use crate::header_values;

/// The RFC 6455 GUID that is appended to the key to compute `Sec-WebSocket-Accept`.
const WEBSOCKET_GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Capacity of the queue of client messages. When it is full, the client gets backpressure.
const MESSAGE_QUEUE_CAPACITY: usize = 1;
/// The read buffer of each socket. The library's default of 128 KiB would waste memory.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// The socket and the queue each hold a message, and a third can be in transit between them.
const MESSAGE_COPIES: usize = 3;
/// The cookie that may hold a token.
const TOKEN_COOKIE: &str = "token";

/// Marks a request whose body stays open after its first message.
#[derive(Clone, Copy, Debug)]
pub struct StreamingBodyMarker;

fn header_contains_token(headers: &HeaderMap, name: header::HeaderName, expected: &str) -> bool {
    header_values(headers, name)
        .flat_map(|value| value.split(','))
        .any(|token| token.trim().eq_ignore_ascii_case(expected))
}

/// Whether the client requests a websocket upgrade.
pub fn is_upgrade(headers: &HeaderMap) -> bool {
    header_contains_token(headers, header::CONNECTION, "upgrade")
        && header_contains_token(headers, header::UPGRADE, "websocket")
}

fn handshake_error(status: StatusCode) -> Response<ResponseBody> {
    let mut response = http_response::error(status, status.canonical_reason().unwrap_or_default());
    response.headers_mut().insert(
        header::SEC_WEBSOCKET_VERSION,
        HeaderValue::from_static("13"),
    );
    response
}

/// Accepts the websocket and serves it in the background.
pub fn upgrade<S: LocalService>(
    gateway: Gateway<S>,
    mut request: Request<RequestBody>,
) -> Response<ResponseBody> {
    if request.method() != Method::GET {
        return handshake_error(StatusCode::METHOD_NOT_ALLOWED);
    }
    if !header_contains_token(request.headers(), header::SEC_WEBSOCKET_VERSION, "13") {
        return handshake_error(StatusCode::BAD_REQUEST);
    }
    let key = request
        .headers()
        .get(header::SEC_WEBSOCKET_KEY)
        .filter(|key| STANDARD.decode(key).is_ok_and(|key| key.len() == 16));
    let Some(key) = key else {
        return handshake_error(StatusCode::BAD_REQUEST);
    };

    let accept = Sha1::new()
        .chain_update(key.as_bytes())
        .chain_update(WEBSOCKET_GUID)
        .finalize();
    let accept = STANDARD.encode(accept);
    let uses_bearer_protocol = request
        .headers()
        .get(header::SEC_WEBSOCKET_PROTOCOL)
        .is_some_and(|protocol| protocol.as_bytes().starts_with(b"Bearer"));

    let upgraded = hyper::upgrade::on(&mut request);
    let gateway_request = inner_request(&request);
    tokio::spawn(async move {
        match upgraded.await {
            Ok(upgraded) => serve(gateway, gateway_request, upgraded).await,
            Err(error) => tracing::debug!(%error, "websocket upgrade failed"),
        }
    });

    let mut response = Response::new(ResponseBody::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    if let Ok(accept) = accept.parse() {
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    }
    if uses_bearer_protocol {
        headers.insert(
            header::SEC_WEBSOCKET_PROTOCOL,
            HeaderValue::from_static("Bearer"),
        );
    }
    response
}

/// Builds the request that the websocket carries: a POST with the credentials of its handshake.
fn inner_request(request: &Request<RequestBody>) -> Request<()> {
    let mut inner = Request::new(());
    *inner.method_mut() = Method::POST;
    *inner.uri_mut() = request.uri().clone();
    *inner.extensions_mut() = request.extensions().clone();
    inner.extensions_mut().insert(StreamingBodyMarker);
    let headers = request.headers();
    let protocol_token = headers
        .get(header::SEC_WEBSOCKET_PROTOCOL)
        .and_then(|value| value.to_str().ok())
        // `Bearer, token`; some browsers leave out the space.
        .and_then(|value| value.split_once("Bearer,"))
        .map(|(_, token)| token.trim_matches(' ').to_owned());
    let cookie_token = header_values(headers, header::COOKIE)
        .flat_map(|value| value.split(';'))
        .filter_map(|pair| pair.trim().split_once('='))
        .find(|(name, _)| *name == TOKEN_COOKIE)
        .map(|(_, token)| token.to_owned());
    if let Some(token) = cookie_token.or(protocol_token)
        && let Ok(value) = HeaderValue::from_str(&format!("Bearer {token}"))
    {
        inner.headers_mut().insert(header::AUTHORIZATION, value);
    }
    inner
}

type Socket = WebSocketStream<MeteredIo>;

/// Reserves memory for the largest message so far, because the buffers never shrink. A read fails
/// if the memory runs out.
struct MeteredIo {
    io: TokioIo<Upgraded>,
    memory: Reservation,
    /// The bytes read since the end of the last message.
    message_bytes: Arc<AtomicUsize>,
    largest_bytes: usize,
}

impl AsyncRead for MeteredIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(context, buffer))?;

        let read = buffer.filled().len() - filled;
        let bytes = self.message_bytes.fetch_add(read, Relaxed) + read;
        if bytes > self.largest_bytes {
            self.largest_bytes = bytes;
            if !self.memory.try_resize(MESSAGE_COPIES * bytes) {
                return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MeteredIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

async fn serve<S: LocalService>(gateway: Gateway<S>, request: Request<()>, upgraded: Upgraded) {
    let limit = gateway.json_bytes_max();
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_message_size(Some(limit))
        .max_frame_size(Some(limit));
    let message_bytes = Arc::new(AtomicUsize::new(0));
    let io = MeteredIo {
        io: TokioIo::new(upgraded),
        memory: gateway.services.reserve(request.extensions()),
        message_bytes: Arc::clone(&message_bytes),
        largest_bytes: 0,
    };
    let socket = WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await;
    let (mut outgoing, mut incoming) = socket.split();

    let (lines, requests) = mpsc::channel::<Bytes>(MESSAGE_QUEUE_CAPACITY);
    let receive = async move {
        while let Some(Ok(message)) = incoming.next().await {
            let data = match message {
                Message::Text(text) => Bytes::from(text),
                Message::Binary(data) => data,
                Message::Close(_) => return,
                // The library responds to pings.
                _ => continue,
            };
            message_bytes.store(0, Relaxed);

            let line = Bytes::from([&data[..], b"\n"].concat());
            drop(data);
            if lines.send(line).await.is_err() {
                // The call accepts no more requests, but the client may still read its responses.
                std::future::pending::<()>().await;
            }
        }
    };

    let respond = async {
        let body = streamed(ReceiverStream::new(requests));
        let response = gateway
            .call(request.map(|()| RequestBody::Local(body)))
            .await;
        send_lines(response.into_body(), &mut outgoing).await;
    };

    tokio::select! {
        () = receive => {}
        () = respond => {}
    }
    // The client may already be gone.
    let _ = outgoing.close().await;
}

/// Sends each line of the response as a message.
async fn send_lines(mut body: ResponseBody, outgoing: &mut SplitSink<Socket, Message>) {
    let mut pending = BytesMut::new();
    loop {
        while let Some(end) = pending.iter().position(|byte| *byte == b'\n') {
            let line = pending.split_to(end).freeze();
            pending.advance(1);
            if !send(outgoing, &line).await {
                return;
            }
        }
        match body.frame().await {
            Some(Ok(frame)) => {
                if let Ok(data) = frame.into_data() {
                    pending.extend_from_slice(&data);
                }
            }
            Some(Err(_)) => return,
            None => {
                send(outgoing, &pending).await;
                return;
            }
        }
    }
}

async fn send(outgoing: &mut SplitSink<Socket, Message>, line: &[u8]) -> bool {
    if line.is_empty() {
        return true;
    }
    let text = String::from_utf8_lossy(line).into_owned();
    outgoing.send(Message::text(text)).await.is_ok()
}
