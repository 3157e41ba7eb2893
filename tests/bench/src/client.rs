//! A minimal gRPC client on raw h2, without stubs, decoding or avoidable allocations.

use std::future::poll_fn;

use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE};
use http::{Method, Request, Uri, Version};
use prost::Message;
use tokio::net::TcpStream;

/// The receive window per stream and per connection. Larger than any response in the benchmark, so that flow control
/// never slows down a list.
const WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// The length of a gRPC message prefix: one flag byte and the length.
const FRAME_PREFIX_BYTES: usize = 5;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The server responded with a status other than OK. The connection remains usable.
    #[error("status {code}: {message}")]
    Status {
        /// The numeric gRPC status.
        code: String,
        /// The server's message, still percent-encoded.
        message: String,
    },
    /// The connection or the stream broke. Reconnect.
    #[error("transport: {0}")]
    Transport(#[from] h2::Error),
    /// The connection could not be established. Retry if the server is still starting.
    #[error("connect: {0}")]
    Connect(#[from] std::io::Error),
    /// The response is missing, too short or malformed. Do not retry.
    #[error("unexpected response: {0}")]
    Unexpected(String),
}

/// A server's address.
#[derive(Clone, Debug)]
pub struct Endpoint {
    authority: String,
}

impl Endpoint {
    /// Takes `host:port`.
    pub fn new(authority: impl Into<String>) -> Self {
        Self { authority: authority.into() }
    }

    /// The URI of a method such as `etcdserverpb.KV/Put`.
    pub fn method(&self, method: &str) -> Uri {
        format!("http://{}/{method}", self.authority)
            .parse()
            .expect("host:port and a constant method name form a URI")
    }

    /// Opens an HTTP/2 connection. Its driver runs on the current runtime until the last [`Connection`] clone is
    /// dropped.
    ///
    /// # Errors
    /// [`CallError::Connect`] or [`CallError::Transport`].
    pub async fn connect(&self) -> Result<Connection, CallError> {
        let stream = TcpStream::connect(&self.authority).await?;
        stream.set_nodelay(true)?;
        let (send, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(stream)
            .await?;
        tokio::spawn(async move {
            // A connection error surfaces in every call on it.
            let _ = connection.await;
        });
        let mut headers = HeaderMap::with_capacity(2);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        Ok(Connection { endpoint: self.clone(), send, headers })
    }
}

/// A handle to an HTTP/2 connection. Clones share it.
#[derive(Clone)]
pub struct Connection {
    endpoint: Endpoint,
    send: SendRequest<Bytes>,
    headers: HeaderMap,
}

impl Connection {
    /// The connection's endpoint.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Makes a unary call with a framed body (see [`frame`]). Returns the response without its prefix.
    ///
    /// # Errors
    /// [`CallError::Status`], [`CallError::Transport`] or [`CallError::Unexpected`].
    pub async fn call(&mut self, method: &Uri, body: Bytes) -> Result<Bytes, CallError> {
        let (response, mut request_stream) = self.open(method).await?;
        request_stream.send_data(body, true)?;
        let (head, mut response_body) = response.await?.into_parts();
        let mut first_chunk = Bytes::new();
        let mut buffer = BytesMut::new();
        while let Some(chunk) = response_body.data().await {
            let chunk = chunk?;
            // This cannot fail, because it releases exactly the number of bytes just received.
            let _ = response_body.flow_control().release_capacity(chunk.len());
            if first_chunk.is_empty() {
                first_chunk = chunk;
            } else {
                if buffer.is_empty() {
                    buffer.reserve(message_length(&first_chunk) + FRAME_PREFIX_BYTES);
                    buffer.put_slice(&first_chunk);
                }
                buffer.put_slice(&chunk);
            }
        }
        match response_body.trailers().await? {
            Some(trailers) => check_status(&trailers)?,
            None => check_status(&head.headers)?,
        }
        let mut framed = if buffer.is_empty() { first_chunk } else { buffer.freeze() };
        if framed.len() < FRAME_PREFIX_BYTES {
            return Err(CallError::Unexpected(format!(
                "truncated message of {} bytes",
                framed.len()
            )));
        }
        Ok(framed.split_off(FRAME_PREFIX_BYTES))
    }

    /// Makes a server-streaming call. Returns the total number of bytes received.
    ///
    /// # Errors
    /// [`CallError::Status`], [`CallError::Transport`] or [`CallError::Unexpected`].
    pub async fn call_streaming(&mut self, method: &Uri, body: Bytes) -> Result<usize, CallError> {
        let (response, mut request_stream) = self.open(method).await?;
        request_stream.send_data(body, true)?;
        let (head, mut response_body) = response.await?.into_parts();
        let mut bytes = 0;
        while let Some(chunk) = response_body.data().await {
            let chunk = chunk?;
            bytes += chunk.len();
            // This cannot fail, because it releases exactly the number of bytes just received.
            let _ = response_body.flow_control().release_capacity(chunk.len());
        }
        match response_body.trailers().await? {
            Some(trailers) => check_status(&trailers)?,
            None => check_status(&head.headers)?,
        }
        Ok(bytes)
    }

    /// Makes a unary call with encoding and decoding. Meant for setup, not for load.
    ///
    /// # Errors
    /// [`CallError::Status`], [`CallError::Transport`] or [`CallError::Unexpected`].
    pub async fn unary<Response: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<Response, CallError> {
        let method = self.endpoint.method(method);
        let response = self.call(&method, frame(request)).await?;
        Response::decode(response).map_err(|error| CallError::Unexpected(error.to_string()))
    }

    /// Opens a bidirectional stream. Sends `first` immediately, because some servers send no headers until they
    /// receive a message.
    ///
    /// # Errors
    /// [`CallError::Status`] or [`CallError::Transport`].
    pub async fn stream(&mut self, method: &str, first: Bytes) -> Result<BidiStream, CallError> {
        let method = self.endpoint.method(method);
        let (response, mut sender) = self.open(&method).await?;
        sender.send_data(first, false)?;
        let (head, receiver) = response.await?.into_parts();
        // A trailers-only response carries the status in its headers.
        if head.headers.contains_key("grpc-status") {
            check_status(&head.headers)?;
        }
        let connection = self.clone();
        Ok(BidiStream { sender, receiver, buffer: BytesMut::new(), _connection: connection })
    }

    async fn open(
        &mut self,
        method: &Uri,
    ) -> Result<(h2::client::ResponseFuture, SendStream<Bytes>), CallError> {
        poll_fn(|context| self.send.poll_ready(context)).await?;
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = method.clone();
        *request.headers_mut() = self.headers.clone();
        Ok(self.send.send_request(request, false)?)
    }
}

/// A bidirectional stream of framed messages.
pub struct BidiStream {
    sender: SendStream<Bytes>,
    receiver: RecvStream,
    buffer: BytesMut,
    /// Keeps the connection open: it closes with its last handle, even if it has streams.
    _connection: Connection,
}

impl BidiStream {
    /// Queues a framed message.
    ///
    /// # Errors
    /// [`CallError::Transport`].
    pub fn send(&mut self, body: Bytes) -> Result<(), CallError> {
        Ok(self.sender.send_data(body, false)?)
    }

    /// Receives one chunk and passes its complete messages to `visit`, without their prefixes. Returns false at the
    /// end of the stream.
    ///
    /// # Errors
    /// [`CallError::Status`], [`CallError::Transport`] or [`CallError::Unexpected`]. The stream is then closed.
    pub async fn receive(&mut self, mut visit: impl FnMut(&[u8])) -> Result<bool, CallError> {
        let Some(chunk) = self.receiver.data().await else {
            if let Some(trailers) = self.receiver.trailers().await? {
                check_status(&trailers)?;
            }
            return Ok(false);
        };
        let chunk = chunk?;
        // This cannot fail, because it releases exactly the number of bytes just received.
        let _ = self.receiver.flow_control().release_capacity(chunk.len());
        if self.buffer.is_empty() {
            let consumed = visit_messages(&chunk, &mut visit);
            self.buffer.extend_from_slice(&chunk[consumed..]);
        } else {
            self.buffer.extend_from_slice(&chunk);
            let consumed = visit_messages(&self.buffer, &mut visit);
            let _ = self.buffer.split_to(consumed);
        }
        Ok(true)
    }
}

/// Visits each complete message in `bytes` and returns the number of bytes consumed.
fn visit_messages(bytes: &[u8], visit: &mut impl FnMut(&[u8])) -> usize {
    let mut consumed = 0;
    while bytes.len() - consumed >= FRAME_PREFIX_BYTES {
        let rest = &bytes[consumed..];
        let end = FRAME_PREFIX_BYTES + message_length(rest);
        if rest.len() < end {
            break;
        }
        visit(&rest[FRAME_PREFIX_BYTES..end]);
        consumed += end;
    }
    consumed
}

/// Encodes a message with its gRPC prefix.
pub fn frame(message: &impl Message) -> Bytes {
    let mut body = BytesMut::with_capacity(FRAME_PREFIX_BYTES + message.encoded_len());
    body.put_u8(0);
    body.put_u32(u32::try_from(message.encoded_len()).expect("requests are small"));
    message.encode(&mut body).expect("the buffer grows");
    body.freeze()
}

/// The message length from the prefix of `bytes`, or 0 if the prefix is incomplete.
fn message_length(bytes: &[u8]) -> usize {
    match bytes.get(1..FRAME_PREFIX_BYTES) {
        Some(length) => u32::from_be_bytes(length.try_into().expect("four bytes")) as usize,
        None => 0,
    }
}

fn check_status(headers: &HeaderMap) -> Result<(), CallError> {
    let header_value = |name: &str| {
        headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
    };
    match headers.get("grpc-status") {
        Some(status) if status.as_bytes() == b"0" => Ok(()),
        Some(_) => Err(CallError::Status {
            code: header_value("grpc-status"),
            message: header_value("grpc-message"),
        }),
        None => Err(CallError::Unexpected("a response without a status".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_at_any_chunk_boundary() {
        let mut bytes = Vec::new();
        for message in ["", "a", "some bytes"] {
            bytes.push(0);
            bytes.extend_from_slice(&u32::try_from(message.len()).unwrap().to_be_bytes());
            bytes.extend_from_slice(message.as_bytes());
        }
        for boundary in 0..=bytes.len() {
            let mut seen = Vec::new();
            let mut visit = |message: &[u8]| seen.push(message.to_vec());
            let consumed = visit_messages(&bytes[..boundary], &mut visit);
            let rest = visit_messages(&bytes[consumed..], &mut visit);
            assert_eq!(consumed + rest, bytes.len());
            assert_eq!(seen, [b"".to_vec(), b"a".to_vec(), b"some bytes".to_vec()]);
        }
    }
}
