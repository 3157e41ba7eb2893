//! One connection of a client: what it speaks, and serving it to its end.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use metastore_network::sockets::{DetachedSocket, StreamSocket};
use metastore_network::stream::{BoxedStream, PeekedStream};
use metastore_network::tls::{AcceptedConnection, PeerCertificate, Remote, ServerTls};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::body::{RequestBody, ResponseBody};
use crate::executor::PollFirst;
use crate::http2::{FrameStream, PingCount};
use crate::portions::Portions;
use crate::protocol::{PREFACE, Protocol};

/// Flow-control window of one stream. The default of 64 KiB stops a 1.5 MiB put many times.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Flow-control window of a connection: one slow stream must not stop the others.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// The longest that a client may take to show its protocol, and to send the head of an HTTP/1.1
/// request: etcd's `ReadHeaderTimeout`.
const HEADER_TIMEOUT: Duration = Duration::from_secs(300);
/// Decoded size of the headers of one HTTP/2 request. Tokens are the largest usual ones; a
/// compressed header can stand for thousands of times its own size, so there has to be an end.
const HEADER_LIST_BYTES_MAX: u32 = 64 * 1024;
/// Interval of pings that etcd's option has by default. The kernel's keep-alive finds dead
/// connections much earlier, so pings that rare are left out: they would cost every request a lock.
const PING_INTERVAL_DEFAULT: Duration = Duration::from_secs(2 * 60 * 60);
/// Meaning of `--grpc-keepalive-min-time=0`: etcd then leaves the choice to grpc-go.
const GRPC_PING_INTERVAL_MIN: Duration = Duration::from_secs(5 * 60);

/// Handles the requests of connections.
pub trait ConnectionService: Send + Sync + 'static {
    /// Handles a request that came from `remote` to a socket for this traffic.
    fn call(
        self: &Arc<Self>,
        request: Request<RequestBody>,
        remote: Option<SocketAddr>,
        traffic: Traffic,
    ) -> BoxFuture<'static, Response<ResponseBody>>;
}

/// Traffic that a client listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// gRPC and HTTP on one port.
    Both,
    /// gRPC, because HTTP has ports of its own.
    Grpc,
    /// HTTP of `--listen-client-http-urls`.
    Http,
    /// Health and metrics of `--listen-metrics-urls`.
    Metrics,
}

impl Traffic {
    /// Etcd's word in the log.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Both => "grpc+http",
            Self::Grpc => "grpc",
            Self::Http => "http",
            Self::Metrics => "metrics",
        }
    }

    /// The protocols to offer by ALPN, the best first.
    #[must_use]
    pub const fn protocols(self) -> &'static [&'static str] {
        match self {
            Self::Grpc => &["h2"],
            Self::Both | Self::Http | Self::Metrics => &["h2", "http/1.1"],
        }
    }
}

/// The address of a client whose request goes on inside this process, in the request's extensions.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub SocketAddr);

/// Marks the requests of a connection with TLS, in their extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverTls;

/// Settings of the listener that accepted a connection.
pub struct ClientEndpoint {
    /// The traffic that it serves.
    pub traffic: Traffic,
    /// TLS, if it is spoken.
    pub tls: Option<ServerTls>,
    /// Plain text is spoken.
    pub insecure: bool,
    /// The certificate identifies a client: `--client-cert-auth`. Without it a certificate that `--trusted-ca-file` demands
    /// only lets the client connect, as in etcd.
    pub identifies_clients: bool,
}

/// Options of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionOptions {
    /// `--max-concurrent-streams`.
    pub max_concurrent_streams: u32,
    /// `--grpc-keepalive-min-time`; zero leaves the choice to gRPC.
    pub ping_interval_min: Duration,
    /// `--grpc-keepalive-interval`; nothing: no pings.
    pub ping_interval: Option<Duration>,
    /// `--grpc-keepalive-timeout`; nothing: no pings.
    pub ping_timeout: Option<Duration>,
}

/// How HTTP connections behave.
struct HttpOptions {
    http1: http1::Builder,
    http2: http2::Builder<PollFirst>,
    /// Shortest interval between pings of a client; faster ones end the connection.
    ping_interval_min: Duration,
}

impl HttpOptions {
    fn new(options: &ConnectionOptions) -> Self {
        let mut http1 = http1::Builder::new();
        http1
            .timer(TokioTimer::new())
            // As Go writes them: scripts look for `Content-Type`.
            .title_case_headers(true)
            .header_read_timeout(HEADER_TIMEOUT);
        let mut http2 = http2::Builder::new(PollFirst);
        http2
            .timer(TokioTimer::new())
            // Responses to gRPC requests have none in etcd; `HttpService` gives it to all others.
            .auto_date_header(false)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(HEADER_LIST_BYTES_MAX)
            .max_concurrent_streams(options.max_concurrent_streams);
        if let (Some(interval), Some(timeout)) = (options.ping_interval, options.ping_timeout)
            && interval < PING_INTERVAL_DEFAULT
        {
            http2.keep_alive_interval(interval).keep_alive_timeout(timeout);
        }
        Self {
            http1,
            http2,
            ping_interval_min: Some(options.ping_interval_min)
                .filter(|interval| !interval.is_zero())
                .unwrap_or(GRPC_PING_INTERVAL_MIN),
        }
    }
}

/// Looks at the first bytes without taking them; nothing when more are needed. To look again would be
/// to look again and again: a peek returns at once while there is anything to see.
async fn peek(stream: &TcpStream) -> io::Result<Option<Protocol>> {
    let mut first = [0; PREFACE.len()];
    match within_header_timeout(stream.peek(&mut first)).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        length => Ok(Protocol::of(&first[..length])),
    }
}

/// Reads the first bytes; they are put back in front of the stream.
async fn read_first(mut stream: BoxedStream) -> io::Result<(Protocol, BoxedStream)> {
    let mut first = Vec::with_capacity(PREFACE.len());
    let protocol = within_header_timeout(async {
        loop {
            if stream.read_buf(&mut first).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some(protocol) = Protocol::of(&first) {
                return Ok(protocol);
            }
        }
    })
    .await?;
    let stream = PeekedStream::new(Bytes::from(first), stream);
    Ok((protocol, Box::new(stream)))
}

async fn within_header_timeout<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    match tokio::time::timeout(HEADER_TIMEOUT, work).await {
        Ok(result) => result,
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Handles a request. Not generic, so that this crate compiles all of hyper and not its users.
type Answer = dyn Fn(
        Request<RequestBody>,
        Option<SocketAddr>,
        Traffic,
    ) -> BoxFuture<'static, Response<ResponseBody>>
    + Send
    + Sync;

/// State that all connections share.
pub struct Serving {
    answer: Box<Answer>,
    options: HttpOptions,
    /// Whether clients have to leave. Each connection holds a receiver until it has ended.
    draining: watch::Sender<bool>,
}

impl Serving {
    /// Lets `service` respond.
    pub fn new(service: impl ConnectionService, options: &ConnectionOptions) -> Self {
        let service = Arc::new(service);
        Self {
            answer: Box::new(move |request, remote, traffic| {
                service.call(request, remote, traffic)
            }),
            options: HttpOptions::new(options),
            draining: watch::Sender::default(),
        }
    }

    /// Waits until clients have to leave.
    pub async fn drained(&self) {
        has_to_end(&mut self.draining.subscribe()).await;
    }

    /// Tells all clients to leave, and waits until they have the responses to what they had asked.
    pub async fn drain(&self) {
        self.draining.send_replace(true);
        self.draining.closed().await;
    }
}

async fn has_to_end(draining: &mut watch::Receiver<bool>) {
    // An error means that nothing is served any more.
    let _ = draining.wait_for(|draining| *draining).await;
}

/// Runs a connection of hyper to its end. When clients have to leave, `shut_down` lets it take no more requests.
fn run<C>(
    connection: C,
    shut_down: fn(Pin<&mut C>),
    mut draining: watch::Receiver<bool>,
) -> BoxFuture<'static, C::Output>
where
    C: Future<Output: Send> + Send + 'static,
{
    async move {
        let mut connection = pin!(connection);
        tokio::select! {
            biased;
            output = &mut connection => return output,
            () = has_to_end(&mut draining) => {}
        }
        shut_down(connection.as_mut());
        connection.await
    }
    .boxed()
}

/// Serves a connection to its end.
pub fn serve(
    socket: DetachedSocket,
    endpoint: Arc<ClientEndpoint>,
    serving: Arc<Serving>,
) -> BoxFuture<'static, ()> {
    async move {
        let result = match socket.attach() {
            Ok(socket) => serve_socket(socket, &endpoint, &serving).await,
            Err(error) => {
                tracing::warn!(%error, "failed to register a connection");
                return;
            }
        };
        if let Err(error) = result {
            tracing::debug!(error, "client connection ended");
        }
    }
    .boxed()
}

type ConnectionResult = Result<(), String>;

async fn serve_socket(
    socket: StreamSocket,
    endpoint: &ClientEndpoint,
    serving: &Arc<Serving>,
) -> ConnectionResult {
    let mut seen = None;
    if endpoint.insecure
        && let StreamSocket::Tcp(stream, _) = &socket
    {
        seen = peek(stream).await.map_err(|error| error.to_string())?;
    }
    let (mut stream, remote) = socket.into_stream();
    let protocol = match seen {
        Some(protocol) => protocol,
        None if !endpoint.insecure => Protocol::Tls,
        // A Unix socket, or a client that sends its first bytes one by one.
        None => {
            let (protocol, rewound) =
                read_first(stream).await.map_err(|error| error.to_string())?;
            stream = rewound;
            protocol
        }
    };
    match protocol {
        Protocol::Tls => serve_tls(stream, &remote, endpoint, serving).await,
        plain => {
            let remote = remote.socket_address();
            serve_http(stream, plain, remote, None, endpoint, serving).await
        }
    }
}

async fn serve_tls(
    stream: BoxedStream,
    remote: &Remote,
    endpoint: &ClientEndpoint,
    serving: &Arc<Serving>,
) -> ConnectionResult {
    let Some(tls) = &endpoint.tls else {
        return Err(format!("{remote} speaks TLS, which is not spoken here"));
    };
    let Some(AcceptedConnection { stream, common_name }) = tls.accept(stream, remote).await else {
        return Ok(());
    };
    let tls_mark = Some(TlsMark {
        certificate: common_name.filter(|_| endpoint.identifies_clients).map(|name| {
            PeerCertificate {
                common_name: Some(name).filter(|name| !name.is_empty()).map(Arc::from),
            }
        }),
    });
    let agreed = stream.get_ref().1.alpn_protocol();
    let agreed = agreed.map(|protocol| match protocol {
        b"h2" => Protocol::Http2,
        _ => Protocol::Http1,
    });
    let stream: BoxedStream = Box::new(stream);
    let (protocol, stream) = match agreed {
        Some(protocol) => (protocol, stream),
        None => read_first(stream).await.map_err(|error| error.to_string())?,
    };
    let remote = remote.socket_address();
    serve_http(stream, protocol, remote, tls_mark, endpoint, serving).await
}

/// Marks the requests of a connection with TLS.
struct TlsMark {
    certificate: Option<PeerCertificate>,
}

impl TlsMark {
    fn mark<B>(&self, request: &mut Request<B>) {
        let extensions = request.extensions_mut();
        extensions.insert(OverTls);
        if let Some(certificate) = &self.certificate {
            extensions.insert(certificate.clone());
        }
    }
}

async fn serve_http(
    stream: BoxedStream,
    protocol: Protocol,
    remote: Option<SocketAddr>,
    tls_mark: Option<TlsMark>,
    endpoint: &ClientEndpoint,
    serving: &Arc<Serving>,
) -> ConnectionResult {
    let traffic = endpoint.traffic;
    let options = &serving.options;
    // As in etcd: on a TLS port that serves HTTP too, another library than gRPC's speaks HTTP/2, and
    // it does not count pings.
    let counts_pings =
        protocol == Protocol::Http2 && (tls_mark.is_none() || traffic == Traffic::Grpc);
    let pings = counts_pings.then(|| PingCount::new(options.ping_interval_min));
    let open_requests = pings.as_ref().map(PingCount::open_requests).unwrap_or_default();
    let shared = Arc::clone(serving);
    let service = service_fn(move |mut request: Request<Incoming>| {
        if let Some(tls_mark) = &tls_mark {
            tls_mark.mark(&mut request);
        }
        let request = request.map(RequestBody::Received);
        let open_request = open_requests.upgrade();
        (shared.answer)(request, remote, traffic).map(move |answer| {
            Ok::<_, Infallible>(answer.map(|body| Portions::new(body, protocol, open_request)))
        })
    });
    let draining = serving.draining.subscribe();
    match protocol {
        Protocol::Http2 => {
            let stream = FrameStream::new(stream, pings);
            let io = TokioIo::new(stream.clone());
            let connection = options.http2.serve_connection(io, service);
            let shut_down = http2::Connection::graceful_shutdown;
            stream.serve(run(connection, shut_down, draining)).await
        }
        Protocol::Http1 if traffic == Traffic::Grpc => {
            Err("HTTP/1.1 on a port for gRPC".to_owned())
        }
        // A second handshake inside TLS is nonsense, which HTTP/1.1 rejects as such.
        Protocol::Http1 | Protocol::Tls => {
            let connection = options.http1.serve_connection(TokioIo::new(stream), service);
            let shut_down = http1::UpgradeableConnection::graceful_shutdown;
            run(connection.with_upgrades(), shut_down, draining)
                .await
                .map_err(|error| error.to_string())
        }
    }
}
