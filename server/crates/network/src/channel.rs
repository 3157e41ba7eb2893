//! The connection of a gRPC client to one server.

use std::error::Error;
use std::io;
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

/// How long a caller waits for a new connection. Then it can try another server, while this one still connects.
const HEAD_START: Duration = Duration::from_millis(250);

type ConnectResult = Result<Channel, String>;

/// A connection that is opened when it is needed, and again after it was lost.
///
/// It counts as open when the server's first frame has come. A member that stands still, or waits for the other members
/// at its start, takes connections and sends nothing.
pub struct Connection {
    open: Box<dyn Fn() -> BoxFuture<'static, ConnectResult> + Send + Sync>,
    /// The newest one: open, being opened, or failed.
    newest: Mutex<Option<Shared<BoxFuture<'static, ConnectResult>>>>,
}

impl Connection {
    /// A connection over a stream that `dial` makes, and that may take so long. Nothing is dialled yet.
    pub fn new<D>(
        transport: Endpoint,
        timeout: Duration,
        dial: impl Fn() -> D + Send + Sync + 'static,
    ) -> Self
    where
        D: Future<Output = io::Result<BoxedStream>> + Send + 'static,
    {
        let open = move || {
            let (transport, stream) = (transport.clone(), dial());
            let opened = async move { open(&transport, stream.await?).await };
            tokio::time::timeout(timeout, opened)
                .map(|opened| match opened {
                    Ok(opened) => opened.map_err(|error| root_cause(&error)),
                    Err(_) => Err(does_not_answer()),
                })
                .boxed()
        };
        Self { open: Box::new(open), newest: Mutex::new(None) }
    }

    /// Returns the connection when it is open. It goes on opening when the caller does not wait any more.
    ///
    /// # Errors
    /// Why it cannot be opened, or that it takes long.
    pub async fn open(&self) -> Result<Channel, String> {
        let newest = {
            let mut newest = self.newest.lock();
            match &*newest {
                Some(known) if !matches!(known.clone().now_or_never(), Some(Err(_))) => {
                    known.clone()
                }
                _ => {
                    let opening = tokio::spawn((self.open)());
                    let opened =
                        opening.map(|ended| ended.unwrap_or_else(|error| Err(error.to_string())));
                    newest.insert(opened.boxed().shared()).clone()
                }
            }
        };
        let opened = tokio::time::timeout(HEAD_START, newest).await;
        opened.unwrap_or_else(|_| Err(does_not_answer()))
    }

    /// Sends a request.
    ///
    /// # Errors
    /// There is no connection, or it broke. The server may have done what was asked for if the body was read.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Body>, String> {
        let mut channel = self.open().await?;
        let sent = async { channel.ready().await?.call(request).await };
        sent.await.map_err(|error| {
            if is_over(&error) {
                *self.newest.lock() = None;
            }
            root_cause(&error)
        })
    }
}

fn does_not_answer() -> String {
    "context deadline exceeded".to_owned()
}

/// Opens HTTP/2 over a stream, and waits for the first frame of the server.
async fn open(transport: &Endpoint, stream: BoxedStream) -> io::Result<Channel> {
    let (heard, first_frame) = oneshot::channel();
    let mut heard = Some(heard);
    let stream = InspectReader::new(stream, move |bytes: &[u8]| {
        if let (false, Some(heard)) = (bytes.is_empty(), heard.take()) {
            // The client may have given up.
            let _ = heard.send(());
        }
    });
    let mut stream = Some(TokioIo::new(stream));
    // The channel asks for another stream when this one is lost.
    let only_once = tower::service_fn(move |_: Uri| {
        let stream = stream.take().ok_or(io::ErrorKind::NotConnected);
        std::future::ready(stream.map_err(io::Error::from))
    });
    let channel = transport.connect_with_connector(only_once).await;
    let channel = channel.map_err(io::Error::other)?;
    match first_frame.await {
        Ok(()) => Ok(channel),
        Err(_) => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Returns whether a request found its connection lost, and was not sent.
fn is_over(error: &(dyn Error + 'static)) -> bool {
    error.is::<ConnectError>() || error.source().is_some_and(is_over)
}

/// Returns what an error comes from.
fn root_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => root_cause(source),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// The empty SETTINGS frame, with which a server begins.
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    /// A connection to servers that `serve` plays, and how often it was dialled.
    fn connection(serve: fn(DuplexStream)) -> (Connection, Arc<AtomicUsize>) {
        let count = Arc::new(AtomicUsize::new(0));
        let dialled = Arc::clone(&count);
        let transport = Endpoint::from_static("http://server");
        let connection = Connection::new(transport, Duration::from_secs(1), move || {
            dialled.fetch_add(1, Ordering::Relaxed);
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
    async fn a_server_that_says_nothing_is_not_connected() {
        let (connection, count) = connection(|mut server| {
            tokio::spawn(async move { server.read_to_end(&mut Vec::new()).await });
        });
        let started = tokio::time::Instant::now();
        for _ in 0..4 {
            let sent = connection.send(request()).await;
            assert!(sent.is_err(), "{sent:?}");
        }
        assert_eq!(started.elapsed(), 4 * HEAD_START);
        assert_eq!(count.load(Ordering::Relaxed), 1);
        // After the whole timeout it is dialled anew.
        tokio::time::sleep(HEAD_START).await;
        assert!(connection.open().await.is_err());
        assert_eq!(count.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn a_lost_connection_is_replaced() {
        let (connection, count) = connection(|mut server| {
            tokio::spawn(async move { server.write_all(&SETTINGS).await });
        });
        let sent = connection.send(request()).await;
        assert!(sent.is_err(), "the server has gone");
        let again = async {
            while count.load(Ordering::Relaxed) < 2 {
                let sent = connection.send(request()).await;
                assert!(sent.is_err(), "the server has gone");
            }
        };
        let again = tokio::time::timeout(Duration::from_secs(30), again).await;
        again.expect("a second connection");
    }
}
