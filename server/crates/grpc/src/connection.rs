//! Detects a client connection's protocol and serves it until it closes.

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
use metastore_network::channel::DECLINING_FRAMES;
use metastore_network::sockets::{DetachedSocket, StreamSocket};
use metastore_network::stream::{BoxedStream, PeekedStream};
use metastore_network::tls::{AcceptedConnection, PeerCertificate, Remote, ServerTls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::body::{RequestBody, ResponseBody};
use crate::chunked_body::ChunkedBody;
use crate::executor::EagerExecutor;
use crate::http2::{FrameStream, PingEnforcer};
use crate::memory::{Admitted, ConnectionLimits};
use crate::protocol::{PREFACE, Protocol};

/// Per-stream flow-control window. The default of 64 KiB would stall a 1.5 MiB put many times.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Per-connection flow-control window, large enough that one slow stream does not block the others.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Timeout for a connection's first bytes and for HTTP/1.1 request headers (etcd's
/// `ReadHeaderTimeout`).
const HEADER_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum decoded header size of an HTTP/2 request. Tokens are usually the largest headers. A
/// limit is essential, because HPACK-encoded headers can grow thousands of times larger when they
/// are decoded.
const HEADER_LIST_BYTES_MAX: u32 = 64 * 1024;
/// How many requests a client may cancel before the server has accepted them. Beyond that, h2
/// closes the connection. The limit is high because a client cancels many requests under overload,
/// and must not lose its watches and leases as a result.
const CANCELLED_STREAMS_MAX: usize = 8192;
/// etcd's default ping interval. If `--grpc-keepalive-interval` is at least this long, the server
/// sends no pings: they cost a lock per request, and TCP keepalive detects dead connections much
/// sooner.
const SERVER_PING_INTERVAL_DEFAULT: Duration = Duration::from_secs(2 * 60 * 60);
/// grpc-go's default minimum interval between client pings, which etcd uses for
/// `--grpc-keepalive-min-time=0`.
const CLIENT_PING_INTERVAL_MIN_DEFAULT: Duration = Duration::from_secs(5 * 60);
/// How long the client of a declined connection has to close it.
const DECLINE_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles the requests of connections.
pub trait ConnectionService: Send + Sync + 'static {
    /// Handles a request from `remote` on a listener that serves `traffic`.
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
    /// gRPC only, because HTTP has its own ports.
    Grpc,
    /// HTTP only (`--listen-client-http-urls`).
    Http,
    /// Health and metrics only (`--listen-metrics-urls`).
    Metrics,
}

impl Traffic {
    /// The name that etcd logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Both => "grpc+http",
            Self::Grpc => "grpc",
            Self::Http => "http",
            Self::Metrics => "metrics",
        }
    }

    /// The protocols to offer via ALPN, in order of preference.
    #[must_use]
    pub const fn protocols(self) -> &'static [&'static str] {
        match self {
            Self::Grpc => &["h2"],
            Self::Both | Self::Http | Self::Metrics => &["h2", "http/1.1"],
        }
    }
}

/// Request extension that carries the client's address through in-process calls.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub SocketAddr);

/// Request extension that marks a TLS connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsMarker {
    /// The common name of the client's verified certificate, for logs. Only [`PeerCertificate`]
    /// identifies a user.
    pub common_name: Option<Arc<str>>,
}

/// Settings of the listener that accepted a connection.
pub struct ClientEndpoint {
    /// The traffic that the listener serves.
    pub traffic: Traffic,
    /// The TLS configuration, if TLS is accepted.
    pub tls: Option<ServerTls>,
    /// Whether plaintext is accepted.
    pub insecure: bool,
    /// Whether the certificate authenticates the client (`--client-cert-auth`). Otherwise, as in
    /// etcd, a certificate required by `--trusted-ca-file` only permits connecting.
    pub client_cert_auth: bool,
}

/// What happens to a connection once its protocol is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reception {
    /// Its requests are served.
    Serve,
    /// No request is served. An HTTP/2 client is told to open another connection.
    Decline,
}

/// Connection options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionOptions {
    /// `--max-concurrent-streams`.
    pub max_concurrent_streams: u32,
    /// `--grpc-keepalive-min-time`. Zero means gRPC's default.
    pub ping_interval_min: Duration,
    /// `--grpc-keepalive-interval`. `None` disables pings.
    pub ping_interval: Option<Duration>,
    /// `--grpc-keepalive-timeout`. `None` disables pings.
    pub ping_timeout: Option<Duration>,
}

struct HttpOptions {
    http1: http1::Builder,
    http2: http2::Builder<EagerExecutor>,
    /// A client that pings more often than this is disconnected.
    ping_interval_min: Duration,
}

impl HttpOptions {
    fn new(options: &ConnectionOptions) -> Self {
        let mut http1 = http1::Builder::new();
        http1
            .timer(TokioTimer::new())
            // Match Go's header casing, because scripts grep for `Content-Type`.
            .title_case_headers(true)
            .header_read_timeout(HEADER_TIMEOUT);

        let mut http2 = http2::Builder::new(EagerExecutor);
        http2
            .timer(TokioTimer::new())
            // etcd's gRPC responses have no Date header. The server's router adds the header to
            // non-gRPC responses.
            .auto_date_header(false)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(HEADER_LIST_BYTES_MAX)
            .max_pending_accept_reset_streams(CANCELLED_STREAMS_MAX)
            // h2 counts these over the connection's whole life, including those for frames that
            // were in flight when a stream ended. grpc-go has no such limit.
            .max_local_error_reset_streams(None)
            .max_concurrent_streams(options.max_concurrent_streams);
        if let (Some(interval), Some(timeout)) = (options.ping_interval, options.ping_timeout)
            && interval < SERVER_PING_INTERVAL_DEFAULT
        {
            http2
                .keep_alive_interval(interval)
                .keep_alive_timeout(timeout);
        }

        Self {
            http1,
            http2,
            ping_interval_min: if options.ping_interval_min.is_zero() {
                CLIENT_PING_INTERVAL_MIN_DEFAULT
            } else {
                options.ping_interval_min
            },
        }
    }
}

/// Detects the protocol without consuming any bytes. Returns `None` if too few bytes have arrived.
/// It cannot wait for more, because `TcpStream::peek` returns immediately while any data is
/// buffered.
async fn peek(stream: &TcpStream) -> io::Result<Option<Protocol>> {
    let mut first_bytes = [0; PREFACE.len()];
    match with_header_timeout(stream.peek(&mut first_bytes)).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        length => Ok(Protocol::detect(&first_bytes[..length])),
    }
}

/// Reads enough bytes to detect the protocol, and returns a stream that replays them.
async fn detect_protocol(mut stream: BoxedStream) -> io::Result<(Protocol, BoxedStream)> {
    let mut first_bytes = Vec::with_capacity(PREFACE.len());
    let protocol = with_header_timeout(async {
        loop {
            if stream.read_buf(&mut first_bytes).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some(protocol) = Protocol::detect(&first_bytes) {
                return Ok(protocol);
            }
        }
    })
    .await?;
    let stream = PeekedStream::new(Bytes::from(first_bytes), stream);
    Ok((protocol, Box::new(stream)))
}

async fn with_header_timeout<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    match tokio::time::timeout(HEADER_TIMEOUT, work).await {
        Ok(result) => result,
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// The request handler. Type-erased so that hyper is instantiated in this crate rather than in its
/// users.
type Handler = dyn Fn(
        Request<RequestBody>,
        Option<SocketAddr>,
        Traffic,
    ) -> BoxFuture<'static, Response<ResponseBody>>
    + Send
    + Sync;

/// State shared by all connections.
///
/// ```no_run
/// # use metastore_grpc::connection::{ConnectionOptions, ConnectionService, ConnectionContext};
/// # async fn example(service: impl ConnectionService, options: ConnectionOptions) {
/// let context = ConnectionContext::new(service, &options);
/// // Pass it to `serve` with each accepted socket. On shutdown:
/// context.start_draining().await;
/// context.wait_until_drained().await;
/// # }
/// ```
pub struct ConnectionContext {
    handler: Box<Handler>,
    options: HttpOptions,
    limits: Option<Arc<dyn ConnectionLimits>>,
    /// Tells the connections to stop accepting requests. Each connection holds a receiver until it
    /// has stopped.
    go_away: watch::Sender<()>,
    paused: watch::Sender<bool>,
    /// Whether the server is draining. Each connection holds a receiver until it closes.
    draining: watch::Sender<bool>,
}

impl ConnectionContext {
    /// Creates the shared state for serving `service`.
    pub fn new(service: impl ConnectionService, options: &ConnectionOptions) -> Self {
        let service = Arc::new(service);
        Self {
            handler: Box::new(move |request, remote, traffic| {
                service.call(request, remote, traffic)
            }),
            options: HttpOptions::new(options),
            limits: None,
            go_away: watch::Sender::default(),
            paused: watch::Sender::default(),
            draining: watch::Sender::default(),
        }
    }

    /// Serves only the connections that `limits` admits.
    #[must_use]
    pub fn with_limits(mut self, limits: Arc<dyn ConnectionLimits>) -> Self {
        self.limits = Some(limits);
        self
    }

    /// Waits until draining starts.
    pub async fn wait_for_drain(&self) {
        // This cannot fail while `self` holds the sender.
        let _ = self.draining.subscribe().wait_for(|it| *it).await;
    }

    /// Pauses or resumes serving. Pausing sends GOAWAY, so that clients use other connections for
    /// new requests. Their open streams and requests in flight continue.
    pub fn set_paused(&self, is_paused: bool) {
        self.paused.send_replace(is_paused);
        if is_paused {
            self.go_away.send_replace(());
        }
    }

    /// Call this before serving a new connection of a client.
    pub async fn wait_while_paused(&self) {
        // This cannot fail while `self` holds the sender.
        let _ = self.paused.subscribe().wait_for(|it| !it).await;
    }

    /// Starts to shut down all connections. Once this returns, each connection is certain to send
    /// GOAWAY before any further response.
    pub async fn start_draining(&self) {
        self.draining.send_replace(true);
        self.go_away().await;
    }

    /// Makes the open connections stop accepting requests. Once this returns, each of them is
    /// certain to send GOAWAY before any further response. It also waits for connections that are
    /// opened in the meantime to close.
    pub async fn go_away(&self) {
        self.go_away.send_replace(());
        self.go_away.closed().await;
    }

    /// Waits until all connections have closed.
    pub async fn wait_until_drained(&self) {
        self.draining.closed().await;
    }
}

/// Drives a hyper connection to completion, calling `shut_down` when its client must go away.
fn run<C>(
    connection: C,
    shut_down: fn(Pin<&mut C>),
    context: &ConnectionContext,
    traffic: Traffic,
) -> BoxFuture<'static, C::Output>
where
    C: Future<Output: Send> + Send + 'static,
{
    let mut go_away = context.go_away.subscribe();
    let draining = context.draining.subscribe();
    if *draining.borrow() || traffic != Traffic::Metrics && *context.paused.borrow() {
        go_away.mark_changed();
    }

    async move {
        let _draining = draining;
        let mut connection = pin!(connection);
        tokio::select! {
            biased;
            output = &mut connection => return output,
            _ = go_away.changed() => {}
        }

        shut_down(connection.as_mut());
        drop(go_away);
        connection.await
    }
    .boxed()
}

/// Serves a connection until it closes.
pub fn serve(
    socket: DetachedSocket,
    endpoint: Arc<ClientEndpoint>,
    context: Arc<ConnectionContext>,
) -> BoxFuture<'static, ()> {
    receive(socket, Reception::Serve, endpoint, context)
}

/// Serves or declines a connection, and returns when it has closed.
pub fn receive(
    socket: DetachedSocket,
    reception: Reception,
    endpoint: Arc<ClientEndpoint>,
    context: Arc<ConnectionContext>,
) -> BoxFuture<'static, ()> {
    async move {
        let result = match socket.attach() {
            Ok(socket) => serve_socket(socket, reception, &endpoint, &context).await,
            Err(error) => {
                tracing::warn!(
                    %error,
                    "failed to register a client connection with the async runtime; closing the \
                     connection"
                );
                return;
            }
        };
        if let Err(error) = result {
            tracing::debug!(%error, "client connection ended");
        }
    }
    .boxed()
}

type ConnectionResult = io::Result<()>;

async fn serve_socket(
    socket: StreamSocket,
    reception: Reception,
    endpoint: &ClientEndpoint,
    context: &Arc<ConnectionContext>,
) -> ConnectionResult {
    let address = match &socket {
        StreamSocket::Tcp(_, address) => Some(*address),
        StreamSocket::Unix(_) => None,
    };
    let limits = context.limits.as_ref();
    let admitted = limits.map(|it| Admitted::new(it, address)).transpose()?;

    let mut detected = None;
    if endpoint.insecure
        && let StreamSocket::Tcp(stream, _) = &socket
    {
        detected = peek(stream).await?;
    }
    let (mut stream, remote) = socket.into_stream();
    if let Some(admitted) = &admitted {
        stream = admitted.limit(stream);
    }

    let protocol = match detected {
        Some(protocol) => protocol,
        None if !endpoint.insecure => Protocol::Tls,
        // A Unix socket, or a client that sends its first bytes one by one.
        None => {
            let (protocol, rewound) = detect_protocol(stream).await?;
            stream = rewound;
            protocol
        }
    };
    match protocol {
        Protocol::Tls => serve_tls(stream, &remote, reception, admitted, endpoint, context).await,
        plain if reception == Reception::Decline => decline(stream, plain).await,
        plain => {
            let remote = remote.socket_address();
            serve_http(stream, plain, remote, None, admitted, endpoint, context).await
        }
    }
}

async fn serve_tls(
    stream: BoxedStream,
    remote: &Remote,
    reception: Reception,
    admitted: Option<Arc<Admitted>>,
    endpoint: &ClientEndpoint,
    context: &Arc<ConnectionContext>,
) -> ConnectionResult {
    let Some(tls) = &endpoint.tls else {
        return Err(io::Error::other(format!(
            "{remote} uses TLS, which is not enabled on this port"
        )));
    };
    let Some(AcceptedConnection {
        stream,
        common_name,
    }) = tls.accept(stream, remote).await
    else {
        return Ok(());
    };

    // The client has a verified certificate.
    if common_name.is_some()
        && let Some(admitted) = &admitted
    {
        admitted.set_authenticated();
    }

    let is_authenticated = common_name.is_some() && endpoint.client_cert_auth;
    let common_name = common_name
        .filter(|name| !name.is_empty())
        .map(Arc::<str>::from);
    let tls_extensions = Some(TlsExtensions {
        marker: TlsMarker {
            common_name: common_name.clone(),
        },
        certificate: is_authenticated.then_some(PeerCertificate { common_name }),
    });

    let negotiated = stream.get_ref().1.alpn_protocol();
    let negotiated = negotiated.map(|protocol| match protocol {
        b"h2" => Protocol::Http2,
        _ => Protocol::Http1,
    });
    let stream: BoxedStream = Box::new(stream);
    let (protocol, stream) = match negotiated {
        Some(protocol) => (protocol, stream),
        None => detect_protocol(stream).await?,
    };
    if reception == Reception::Decline {
        return decline(stream, protocol).await;
    }

    let remote = remote.socket_address();
    serve_http(
        stream,
        protocol,
        remote,
        tls_extensions,
        admitted,
        endpoint,
        context,
    )
    .await
}

/// Completes the HTTP/2 handshake and sends GOAWAY, in one write.
///
/// A gRPC client counts that as a successful attempt, resets its backoff and connects again at
/// once. If the connection were simply closed, the backoff would grow with each attempt, up to two
/// minutes.
async fn decline(mut stream: BoxedStream, protocol: Protocol) -> ConnectionResult {
    if protocol != Protocol::Http2 {
        return Ok(());
    }

    let exchange = async {
        stream.write_all(DECLINING_FRAMES).await?;
        stream.flush().await?;
        // Closing a socket with unread data resets it, which could discard the frames.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    tokio::time::timeout(DECLINE_TIMEOUT, exchange).await??;
    Ok(())
}

/// The extensions added to requests on a TLS connection.
struct TlsExtensions {
    marker: TlsMarker,
    certificate: Option<PeerCertificate>,
}

impl TlsExtensions {
    fn add_to<B>(&self, request: &mut Request<B>) {
        let extensions = request.extensions_mut();
        extensions.insert(self.marker.clone());
        if let Some(certificate) = &self.certificate {
            extensions.insert(certificate.clone());
        }
    }
}

async fn serve_http(
    stream: BoxedStream,
    protocol: Protocol,
    remote: Option<SocketAddr>,
    tls_extensions: Option<TlsExtensions>,
    admitted: Option<Arc<Admitted>>,
    endpoint: &ClientEndpoint,
    context: &Arc<ConnectionContext>,
) -> ConnectionResult {
    // As in etcd, all HTTP/2 without TLS is treated as gRPC. A reverse proxy that forwards it for
    // gRPC therefore does not also expose `/v3/`.
    let traffic = match (endpoint.traffic, protocol, &tls_extensions) {
        (Traffic::Both, Protocol::Http2, None) => Traffic::Grpc,
        (traffic, ..) => traffic,
    };
    let options = &context.options;

    // etcd does not limit pings on a TLS port that also serves HTTP, because it uses net/http
    // there, not grpc-go.
    let enforces_pings =
        protocol == Protocol::Http2 && (tls_extensions.is_none() || traffic == Traffic::Grpc);
    let pings = enforces_pings.then(|| PingEnforcer::new(options.ping_interval_min));
    let open_requests = pings
        .as_ref()
        .map(PingEnforcer::open_requests)
        .unwrap_or_default();

    let shared = Arc::clone(context);
    let service = service_fn(move |mut request: Request<Incoming>| {
        if let Some(tls_extensions) = &tls_extensions {
            tls_extensions.add_to(&mut request);
        }
        if let Some(admitted) = &admitted {
            admitted.observe_request(request.headers(), request.extensions());
        }

        let request = request.map(RequestBody::Received);
        let open_request = open_requests.upgrade();
        (shared.handler)(request, remote, traffic).map(move |response| {
            Ok::<_, Infallible>(response.map(|body| ChunkedBody::new(body, protocol, open_request)))
        })
    });

    match protocol {
        Protocol::Http2 => {
            let stream = FrameStream::new(stream, pings);
            let io = TokioIo::new(stream.clone());
            let connection = options.http2.serve_connection(io, service);
            let shut_down = http2::Connection::graceful_shutdown;
            stream
                .serve(run(connection, shut_down, context, traffic))
                .await
        }
        Protocol::Http1 if traffic == Traffic::Grpc => {
            Err(io::Error::other("HTTP/1.1 on a gRPC-only port"))
        }
        // A nested TLS handshake is invalid, and the HTTP/1.1 parser rejects it.
        Protocol::Http1 | Protocol::Tls => {
            let connection = options
                .http1
                .serve_connection(TokioIo::new(stream), service);
            let shut_down = http1::UpgradeableConnection::graceful_shutdown;
            run(connection.with_upgrades(), shut_down, context, traffic)
                .await
                .map_err(io::Error::other)
        }
    }
}
