//! A gRPC client connection to one server.

use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::io::InspectReader;
use tonic::ConnectError;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response, Uri};
use tonic::transport::{Channel, Endpoint};
use tower::{Service, ServiceExt};

use crate::stream::BoxedStream;

/// Why a connection or a request has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ChannelError {
    #[error("context deadline exceeded")]
    Timeout,
    #[error("{0}")]
    Transport(String),
}

/// How long a caller waits for a new connection before trying another server. Connecting continues
/// in the background.
const FAILOVER_DELAY: Duration = Duration::from_millis(250);

/// Everything that a server sends on a connection that it declines: an empty SETTINGS frame, which
/// completes the HTTP/2 handshake, and a GOAWAY frame without an error, which accepts no streams.
pub const DECLINING_FRAMES: &[u8] = b"\0\0\0\x04\0\0\0\0\0\
    \0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0";

type ConnectResult = Result<OpenChannel, ChannelError>;

/// One established connection. It never reconnects, so all its requests reach the same server.
#[derive(Clone, Debug)]
pub struct OpenChannel {
    channel: Channel,
    /// Unique within this process.
    pub id: u64,
}

/// A lazily opened connection that reconnects after it is lost.
///
/// The connection counts as open once the server's first frame arrives. A member that is stalled,
/// or waiting for its peers at startup, accepts connections but sends nothing.
pub struct Connection {
    open: Box<dyn Fn() -> BoxFuture<'static, ConnectResult> + Send + Sync>,
    /// The latest attempt: open, in progress or failed.
    latest_attempt: Mutex<Option<Shared<BoxFuture<'static, ConnectResult>>>>,
}

impl Connection {
    /// Creates a connection that uses `dial`, with `timeout` per attempt. Does not dial yet.
    pub fn new<D>(
        transport: Endpoint,
        timeout: Duration,
        dial: impl Fn() -> D + Send + Sync + 'static,
    ) -> Self
    where
        D: Future<Output = io::Result<BoxedStream>> + Send + 'static,
    {
        let open = move || {
            let transport = transport.clone();
            let stream = dial();
            let attempt = async move { open(&transport, stream.await?).await };
            tokio::time::timeout(timeout, attempt)
                .map(|result| match result {
                    Ok(result) => result.map_err(|error| root_cause(&error)),
                    Err(_) => Err(ChannelError::Timeout),
                })
                .boxed()
        };
        Self {
            open: Box::new(open),
            latest_attempt: Mutex::new(None),
        }
    }

    /// Returns the channel once it is open. Connecting continues if the caller stops waiting.
    ///
    /// # Errors
    /// [`ChannelError::Transport`], or [`ChannelError::Timeout`] if the attempt is still in
    /// progress. Try another server.
    pub async fn open(&self) -> Result<OpenChannel, ChannelError> {
        let latest_attempt = {
            let mut latest_attempt = self.latest_attempt.lock();
            match &*latest_attempt {
                Some(attempt) if !matches!(attempt.clone().now_or_never(), Some(Err(_))) => {
                    attempt.clone()
                }
                _ => {
                    let task = tokio::spawn((self.open)());
                    let attempt =
                        task.map(|joined| joined.unwrap_or_else(|error| Err(root_cause(&error))));
                    latest_attempt.insert(attempt.boxed().shared()).clone()
                }
            }
        };
        let result = tokio::time::timeout(FAILOVER_DELAY, latest_attempt).await;
        result.unwrap_or(Err(ChannelError::Timeout))
    }

    /// Sends a request.
    ///
    /// # Errors
    /// A [`ChannelError`] if the connection fails. If the request body was consumed, the request
    /// may have taken effect.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Body>, ChannelError> {
        let channel = self.open().await?;
        self.send_on(&channel, request).await
    }

    /// Like [`Self::send`], on a channel that [`Self::open`] has returned.
    ///
    /// # Errors
    /// A [`ChannelError`] if that channel is lost, even if a new one has been opened since.
    pub async fn send_on(
        &self,
        channel: &OpenChannel,
        request: Request<Body>,
    ) -> Result<Response<Body>, ChannelError> {
        let mut channel = channel.channel.clone();
        let response = async { channel.ready().await?.call(request).await };
        response.await.map_err(|error| {
            if is_disconnected(&error) {
                *self.latest_attempt.lock() = None;
            }
            root_cause(&error)
        })
    }
}

/// Starts HTTP/2 on a stream and waits for the server's first frame.
async fn open(transport: &Endpoint, stream: BoxedStream) -> io::Result<OpenChannel> {
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);

    let (first_frame_sender, is_declined) = oneshot::channel();
    let mut first_frame_sender = Some(first_frame_sender);
    let stream = InspectReader::new(stream, move |bytes: &[u8]| {
        // At the end of the stream, `bytes` is empty, and dropping the sender reports that.
        if let Some(first_frame_sender) = first_frame_sender.take()
            && !bytes.is_empty()
        {
            // The client may have given up.
            let _ = first_frame_sender.send(bytes.starts_with(DECLINING_FRAMES));
        }
    });
    let mut stream = Some(TokioIo::new(stream));
    // tonic calls the connector again to reconnect. Fail that call, because `Connection` does the
    // redialing.
    let connector = tower::service_fn(move |_: Uri| {
        let stream = stream.take().ok_or(io::ErrorKind::NotConnected);
        std::future::ready(stream.map_err(io::Error::from))
    });
    let channel = transport.connect_with_connector(connector).await;
    let channel = channel.map_err(io::Error::other)?;
    match is_declined.await {
        // Fail before any request is sent. Otherwise a write would fail too, and its caller could
        // not know that the write had no effect.
        Ok(true) => Err(io::Error::other("the server accepts no requests")),
        Ok(false) => Ok(OpenChannel {
            channel,
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
        }),
        Err(_) => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Whether the connection was already lost, so that the request was not sent.
fn is_disconnected(error: &(dyn Error + 'static)) -> bool {
    error.is::<ConnectError>() || error.source().is_some_and(is_disconnected)
}

/// Returns the message of the innermost error in the `source()` chain.
fn root_cause(error: &dyn Error) -> ChannelError {
    match error.source() {
        Some(source) => root_cause(source),
        None => ChannelError::Transport(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// The empty SETTINGS frame that a server sends first.
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    /// Returns a connection and its dial count. `serve` fakes the server side of each dial.
    fn connection(serve: fn(DuplexStream)) -> (Connection, Arc<AtomicUsize>) {
        let count = Arc::new(AtomicUsize::new(0));
        let dial_count = Arc::clone(&count);
        let transport = Endpoint::from_static("http://server");
        let connection = Connection::new(transport, Duration::from_secs(1), move || {
            dial_count.fetch_add(1, Ordering::Relaxed);
            let (client, server) = duplex(1024);
            serve(server);
            async { Ok(Box::new(client) as BoxedStream) }
        });
        (connection, count)
    }

    fn request() -> Request<Body> {
        Request::new(Body::empty())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_server_does_not_count_as_connected() {
        let (connection, dial_count) = connection(|mut server| {
            tokio::spawn(async move { server.read_to_end(&mut Vec::new()).await });
        });
        let started = tokio::time::Instant::now();
        for _ in 0..4 {
            let result = connection.send(request()).await;
            assert!(result.is_err(), "{result:?}");
        }
        assert_eq!(started.elapsed(), 4 * FAILOVER_DELAY);
        assert_eq!(dial_count.load(Ordering::Relaxed), 1);
        // The connection redials once the first attempt has reached its timeout of 1 s.
        tokio::time::sleep(FAILOVER_DELAY).await;
        assert!(connection.open().await.is_err());
        assert_eq!(dial_count.load(Ordering::Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_declined_connection_does_not_count_as_connected() {
        let (connection, _) = connection(|mut server| {
            tokio::spawn(async move {
                server.write_all(DECLINING_FRAMES).await?;
                server.read_to_end(&mut Vec::new()).await
            });
        });
        let error = connection.open().await.expect_err("it was declined");
        assert_eq!(error.to_string(), "the server accepts no requests");
    }

    #[tokio::test]
    async fn a_lost_connection_is_replaced() {
        let (connection, dial_count) = connection(|mut server| {
            tokio::spawn(async move { server.write_all(&SETTINGS).await });
        });
        let result = connection.send(request()).await;
        assert!(result.is_err(), "the server closed the connection");
        let reconnect = async {
            while dial_count.load(Ordering::Relaxed) < 2 {
                let result = connection.send(request()).await;
                assert!(result.is_err(), "the server closed the connection");
            }
        };
        let reconnect = tokio::time::timeout(Duration::from_secs(30), reconnect).await;
        reconnect.expect("a second connection");
    }
}
