//! One endpoint: its address, connection and health.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Request, Response, Uri};
use http_body_util::{BodyExt, Full};
use metastore_grpc::{frame, rpc};
use metastore_network::channel::{Connection, OpenChannel};
use metastore_network::dial;
use metastore_network::endpoint::{Encryption, EndpointAddress, EndpointError};
use metastore_network::stream::BoxedStream;
use metastore_network::tls::ClientTls;
use metastore_proto::etcdserverpb::AuthEnableResponse;
use metastore_proto::retry::is_idempotent;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_util::io::{InspectReader, InspectWriter};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::body::{ReplayBuffer, ResponseFrames, decode, request, responses, trailers};
use crate::options::DialOptions;
use crate::verifier::{
    ExpectedCluster, UnverifiedConnection, Verifier, VerifyAgain, wrong_cluster_reason,
};

/// Why a client cannot be created or cannot connect.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DialError {
    #[error("endpoint {0}: {1}")]
    Uri(String, http::Error),
    #[error(transparent)]
    Address(#[from] EndpointError),
    #[error("no endpoints specified")]
    NoEndpoint,
    #[error("the token contains characters that are not allowed in a header")]
    Token,
    #[error(transparent)]
    Tls(#[from] metastore_network::tls::TlsError),
    #[error("cannot connect to {0}: {1}")]
    Connect(String, metastore_network::channel::ChannelError),
}

/// Detects a dead host. A stalled process does not trigger this timeout, because its kernel still
/// sends ACKs.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(5);
/// `TCP_NOTSENT_LOWAT`. Limits kernel buffering, so that the count of sent bytes reflects real
/// progress.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 * 1024;
/// The largest flow-control window that HTTP/2 allows. h2 returns a connection's credit only when
/// the application reads, so with a smaller window a few unread streams would block all others.
/// Each stream's own window still bounds what that stream buffers.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// How often a failed endpoint is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Transferring this many bytes within one idle timeout counts as progress. Keepalive pings alone
/// add up to far fewer.
const PROGRESS_BYTES_MIN: usize = 16 * 1024;

/// Awaits `response` until a full `timeout` passes without progress, as measured by `byte_count`. A
/// fixed timeout would fire too early on a slow link, where the response may be queued behind large
/// responses to other requests.
pub async fn with_idle_timeout<T>(
    timeout: Duration,
    byte_count: impl Fn() -> usize,
    response: impl Future<Output = T>,
) -> Option<T> {
    tokio::pin!(response);
    loop {
        let bytes_before = byte_count();
        match tokio::time::timeout(timeout, &mut response).await {
            Err(_) if byte_count().saturating_sub(bytes_before) >= PROGRESS_BYTES_MIN => {}
            response => return response.ok(),
        }
    }
}

/// An endpoint and its lazily opened connection.
pub struct Endpoint {
    /// The endpoint as configured.
    pub name: String,
    pub target: Target,
    pub connection: Connection,
    /// Whether the endpoint is currently considered unresponsive.
    pub has_failed: AtomicBool,
    /// Whether to prefer other endpoints.
    pub is_deprioritized: AtomicBool,
    /// Counts the watches on this endpoint: each watch holds a clone of this `Arc`.
    pub watches: Arc<()>,
    /// Whether the latest verification of the endpoint failed.
    pub is_suspect: AtomicBool,
    verifier: Option<Arc<dyn Verifier>>,
    /// The channel that was verified last, and the cluster that it was expected to lead to. Locked
    /// during a verification.
    verified: tokio::sync::Mutex<Option<(u64, ExpectedCluster)>>,
    received_bytes: Arc<AtomicUsize>,
    sent_bytes: Arc<AtomicUsize>,
}

impl Endpoint {
    pub fn new(name: &str, options: &DialOptions) -> Result<Self, DialError> {
        let target = Target::parse(name, options)?;
        let uri = Uri::builder()
            .scheme("http")
            .authority(target.authority.as_str())
            .path_and_query("/")
            .build()
            .map_err(|error| DialError::Uri(name.to_owned(), error))?;

        let mut transport = tonic::transport::Endpoint::from(uri)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        if !options.keepalive_time.is_zero() {
            transport = transport
                .http2_keep_alive_interval(metastore_proto::ping_interval(options.keepalive_time))
                .keep_alive_timeout(options.keepalive_timeout)
                .keep_alive_while_idle(options.keepalive_while_idle);
        }

        let dial_target = target.clone().with_alpn(&["h2"]);
        let [received_bytes, sent_bytes] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
        let inspectors = [received_bytes.clone(), sent_bytes.clone()].map(|counter| {
            move |bytes: &[u8]| {
                counter.fetch_add(bytes.len(), Ordering::Relaxed);
            }
        });

        let connection = Connection::new(transport, options.dial_timeout, move || {
            let target = dial_target.clone();
            let [count_received, count_sent] = inspectors.clone();
            async move {
                let stream = InspectReader::new(target.connect().await?, count_received);
                Ok(Box::new(InspectWriter::new(stream, count_sent)) as BoxedStream)
            }
        });

        Ok(Self {
            name: name.to_owned(),
            target,
            connection,
            has_failed: AtomicBool::new(false),
            is_deprioritized: AtomicBool::new(false),
            watches: Arc::default(),
            is_suspect: AtomicBool::new(false),
            verifier: options.verifier.clone(),
            verified: tokio::sync::Mutex::default(),
            received_bytes,
            sent_bytes,
        })
    }

    /// The total bytes received from this endpoint, across reconnects.
    pub fn received_bytes(&self) -> usize {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// The total bytes sent to and received from this endpoint, across reconnects.
    pub fn transferred_bytes(&self) -> usize {
        self.received_bytes() + self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Marks the endpoint as failed and probes it until it recovers.
    pub fn mark_failed(self: &Arc<Self>) {
        if self.has_failed.swap(true, Ordering::Relaxed) {
            return;
        }
        let endpoint = Arc::downgrade(self);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(PROBE_INTERVAL).await;
                let Some(endpoint) = endpoint.upgrade() else {
                    return;
                };
                if endpoint.probe().await {
                    endpoint.has_failed.store(false, Ordering::Relaxed);
                    return;
                }
            }
        });
    }

    /// Connects if necessary, and returns whether the endpoint responds, even with an error.
    pub async fn probe(&self) -> bool {
        let probe = request(rpc::HEALTH_CHECK.path(), &HeaderMap::new(), Body::empty());
        matches!(
            tokio::time::timeout(PROBE_TIMEOUT, self.connection.send(probe)).await,
            Ok(Ok(_))
        )
    }

    /// Whether a process reacts to a new connection, if only by closing it.
    pub(crate) async fn responds(&self) -> bool {
        /// The connection preface of HTTP/2, with an empty SETTINGS frame.
        const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

        let without_tls = Target {
            tls: None,
            ..self.target.clone()
        };
        let exchange = async {
            let mut stream = without_tls.connect().await?;
            stream.write_all(PREFACE).await?;
            stream.read(&mut [0]).await
        };

        match tokio::time::timeout(PROBE_TIMEOUT, exchange).await {
            Ok(Ok(_)) => true,
            Ok(Err(error)) => !self.target.is_absent(&error),
            Err(_) => false,
        }
    }

    /// Describes the evidence that a server is at the endpoint. Returns `None` only if connections
    /// are refused or time out, or if the host is unknown or unreachable.
    pub async fn sign_of_life(&self) -> Option<String> {
        // A stalled process may resume, so it is enough that its kernel accepts a connection.
        let without_tls = Target {
            tls: None,
            ..self.target.clone()
        };
        let by_name = tokio::time::timeout(PROBE_TIMEOUT, without_tls.connect());
        // Also try the last known address, in case only the DNS lookup is failing.
        let last_address = *self.target.last_address.lock();
        let by_address = async {
            let connect = TcpStream::connect(last_address?);
            tokio::time::timeout(PROBE_TIMEOUT, connect)
                .await
                .ok()?
                .ok()
                .and(last_address)
        };

        let name = &self.name;
        match tokio::join!(self.probe(), by_name, by_address) {
            (true, _, _) => Some(format!("{name} responds")),
            (_, Ok(Ok(_)), _) => Some(format!("{name} accepts connections")),
            (_, _, Some(address)) => Some(format!("{name} accepts connections at {address}")),
            (_, Ok(Err(error)), _) if !self.target.is_absent(&error) => {
                Some(format!("{name}: {error}"))
            }
            _ => None,
        }
    }

    /// Verifies that the channel leads to the expected cluster, unless that is already known and
    /// the request has no [`VerifyAgain`].
    async fn verify(&self, channel: &OpenChannel, request: &Parts) -> Result<(), Status> {
        let path = request.uri.path();
        let headers = &request.headers;
        // A login is sent without verification, because the verification needs the token that the
        // login returns.
        if path == rpc::AUTHENTICATE.path() {
            return Ok(());
        }
        let Some(verifier) = &self.verifier else {
            return Ok(());
        };
        let Some(expected) = verifier.expected(is_idempotent(path)) else {
            return Ok(());
        };

        let mut verified = self.verified.lock().await;
        let is_repeated =
            *verified == Some((channel.id, expected)) && !self.is_suspect.load(Ordering::Relaxed);
        let endpoint = self.name.as_str();
        let connection = &self.connection;
        let connection = UnverifiedConnection {
            endpoint,
            is_repeated,
            connection,
            channel,
            headers,
        };
        if !is_repeated {
            let result = verifier.verify(connection, expected).await;
            self.is_suspect.store(result.is_err(), Ordering::Relaxed);
            *verified = result.is_ok().then_some((channel.id, expected));
            return result;
        }
        drop(verified);
        if request.extensions.get::<VerifyAgain>().is_none() {
            return Ok(());
        }

        // Other requests keep using the channel, unless it proves to lead to another cluster.
        let result = verifier.verify(connection, expected).await;
        if result
            .as_ref()
            .err()
            .and_then(wrong_cluster_reason)
            .is_some()
        {
            self.is_suspect.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Checks the cluster ID of a response. A proxy can switch clusters without a new connection.
    pub fn verify_response(&self, message: &Bytes) -> Result<(), Status> {
        let expected = self
            .verifier
            .as_ref()
            .and_then(|verifier| verifier.expected(true));
        let Some(expected) = expected else {
            return Ok(());
        };

        // Every response type starts with a header. `AuthEnableResponse` has no other field, so it
        // can decode the header of any response.
        let response: AuthEnableResponse = decode(message.clone())?;
        match response.header.map(|header| header.cluster_id) {
            // etcd's gRPC proxy omits the ID from the watch responses that it generates.
            Some(id) if id != 0 && id != expected.id => {
                self.is_suspect.store(true, Ordering::Relaxed);
                Err(Status::unknown(format!(
                    "{} has responded with the cluster id {id:x}, not {:x}",
                    self.name, expected.id
                )))
            }
            _ => Ok(()),
        }
    }

    /// Waits until the endpoint is marked as failed.
    pub async fn wait_for_failure(&self) {
        while !self.has_failed.load(Ordering::Relaxed) {
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Sends a request and waits for the full response, or for the start of a stream.
    async fn send(&self, request: Request<Body>, is_unary: bool) -> Result<Response<Body>, Status> {
        let is_lease_renewal = is_lease_renewal(&request, is_unary);
        let channel = self.connection.open().await;
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let (parts, body) = request.into_parts();
        self.verify(&channel, &parts).await?;

        let result = self
            .connection
            .send_on(&channel, Request::from_parts(parts, body))
            .await;
        let response = result.map_err(|error| Status::unavailable(error.to_string()))?;
        self.has_failed.store(false, Ordering::Relaxed);
        let status = Status::from_header_map(response.headers());
        let has_status = status.is_some();
        if let Some(status) = status.filter(|status| status.code() != Code::Ok) {
            return Err(status);
        }
        let (parts, body) = response.into_parts();
        let body = ResponseFrames::new(body, has_status);
        if !is_unary {
            return Ok(Response::from_parts(parts, Body::new(body)));
        }
        if is_lease_renewal {
            // The keep-alive stream stays open, so treat its first message as the whole response.
            let mut responses = responses(Response::new(Body::new(body)));
            let no_response = || Err(Status::unavailable("the renewal ended without a response"));
            let message = responses.next_message().await.unwrap_or_else(no_response)?;
            let end = std::future::ready(trailers(&Status::ok("")).ok().map(Ok));
            let body = Full::new(frame::framed(&message)).with_trailers(end);
            return Ok(Response::from_parts(parts, Body::new(body)));
        }
        let body = body.collect().await?;
        match body.trailers().and_then(Status::from_header_map) {
            Some(status) if status.code() != Code::Ok => Err(status),
            _ => Ok(Response::from_parts(parts, Body::new(body))),
        }
    }

    /// Like [`Self::send`], but gives up after `timeout` without progress if the request is still
    /// unsent or `can_fail_over` is set.
    pub async fn send_with_timeout(
        self: &Arc<Self>,
        timeout: Option<Duration>,
        request: Request<Body>,
        is_unary: bool,
        messages: &ReplayBuffer,
        can_fail_over: bool,
    ) -> Result<Response<Body>, Status> {
        let is_lease_renewal = is_lease_renewal(&request, is_unary);
        let response = self.send(request, is_unary);
        let Some(timeout) = timeout else {
            return response.await;
        };

        tokio::pin!(response);
        let bytes_before = self.received_bytes();
        let outcome = if is_lease_renewal {
            // Use a fixed timeout: large responses could keep extending an idle timeout until the
            // lease expires.
            tokio::time::timeout(timeout, &mut response).await.ok()
        } else {
            with_idle_timeout(timeout, || self.received_bytes(), &mut response).await
        };
        if let Some(response) = outcome {
            return response;
        }

        // Do not mark a merely busy endpoint as failed: that would end its watches.
        if !is_lease_renewal || self.received_bytes() - bytes_before < PROGRESS_BYTES_MIN {
            self.mark_failed();
        }
        if messages.cancel_if_unsent() || can_fail_over {
            Err(Status::unavailable(format!(
                "{} does not respond",
                self.name
            )))
        } else {
            response.await
        }
    }
}

/// Whether the request is a single lease renewal rather than a keep-alive stream.
fn is_lease_renewal(request: &Request<Body>, is_unary: bool) -> bool {
    is_unary && request.uri().path() == rpc::LEASE_KEEP_ALIVE.path()
}

/// An endpoint's address and transport.
#[derive(Clone)]
pub struct Target {
    /// `host:port`, or the path of a socket.
    address: String,
    is_unix: bool,
    tls: Option<ClientTls>,
    /// Where the latest direct TCP connection went.
    last_address: Arc<Mutex<Option<SocketAddr>>>,
    /// The HTTP `:authority` of requests.
    pub authority: String,
}

impl Target {
    fn parse(name: &str, options: &DialOptions) -> Result<Self, DialError> {
        let EndpointAddress {
            address,
            is_unix,
            encryption,
        } = EndpointAddress::parse(name)?;
        let tls = match (encryption, &options.tls) {
            (Encryption::Never, _) => None,
            (Encryption::Always, None) => Some(ClientTls::open(&Default::default())?),
            (Encryption::Always | Encryption::IfConfigured, tls) => tls.clone(),
        };
        Ok(Self {
            authority: if is_unix {
                "localhost".to_owned()
            } else {
                address.clone()
            },
            address,
            is_unix,
            tls,
            last_address: Arc::default(),
        })
    }

    /// Offers these protocols by ALPN.
    pub fn with_alpn(mut self, protocols: &[&str]) -> Self {
        self.tls = self.tls.map(|tls| tls.with_alpn(protocols));
        self
    }

    fn host(&self) -> &str {
        self.authority
            .rsplit_once(':')
            .map_or(&*self.authority, |(host, _)| host)
            .trim_matches(['[', ']'])
    }

    /// Whether an error of [`Self::connect`] means that there is no server at the address.
    fn is_absent(&self, error: &io::Error) -> bool {
        use io::ErrorKind::{
            ConnectionRefused, HostUnreachable, NetworkUnreachable, NotFound, TimedOut,
        };

        match error.kind() {
            ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut => true,
            NotFound => self.is_unix,
            // The resolver's errors have no kind of their own.
            _ => error
                .to_string()
                .starts_with("failed to lookup address information"),
        }
    }

    /// Connects. The caller is responsible for the timeout.
    ///
    /// # Errors
    /// An I/O error if connecting or the TLS handshake fails. Try another endpoint.
    pub async fn connect(&self) -> io::Result<BoxedStream> {
        let stream: BoxedStream = if self.is_unix {
            Box::new(UnixStream::connect(&self.address).await?)
        } else {
            let stream = dial::connect_through_proxy(&self.address).await?;
            // A peer on another port is a proxy.
            let is_direct =
                |peer: &SocketAddr| self.address.ends_with(&format!(":{}", peer.port()));
            *self.last_address.lock() = stream.peer_addr().ok().filter(is_direct);

            stream.set_nodelay(true)?;
            #[cfg(target_os = "linux")]
            {
                let socket = socket2::SockRef::from(&stream);
                socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
                socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
            }
            Box::new(stream)
        };
        match &self.tls {
            None => Ok(stream),
            Some(tls) => tls.connect(stream, self.host()).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_absent_server_is_silent() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let closing = listener.local_addr().expect("an address").to_string();
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        let stalled_listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let stalled = stalled_listener
            .local_addr()
            .expect("an address")
            .to_string();

        for (name, is_silent) in [
            ("127.0.0.1:1", true),
            ("unix:///missing.sock", true),
            (closing.as_str(), false),
            (stalled.as_str(), false),
        ] {
            let endpoint = Endpoint::new(name, &DialOptions::default()).expect(name);
            let sign = endpoint.sign_of_life().await;
            assert_eq!(sign.is_none(), is_silent, "{name}: {sign:?}");
        }

        // The resolver rejects an empty label without a query.
        let unknown_host = dial::connect_to("a..b:1")
            .await
            .expect_err("an invalid name");
        let target = Target::parse("a..b:1", &DialOptions::default()).expect("an endpoint");
        assert!(target.is_absent(&unknown_host), "{unknown_host}");

        // A name stops resolving while its server keeps running.
        let mut endpoint = Endpoint::new(&closing, &DialOptions::default()).expect("an endpoint");
        endpoint.target.connect().await.expect("a connection");
        endpoint.target.address = "a..b:1".to_owned();
        let sign = endpoint
            .sign_of_life()
            .await
            .expect("the last address is tried");
        assert!(sign.ends_with(&format!("at {closing}")), "{sign}");
    }

    #[test]
    fn endpoints_are_urls_or_addresses() {
        for (name, authority, host, secure) in [
            ("127.0.0.1:2379", "127.0.0.1:2379", "127.0.0.1", false),
            ("http://a.example:1/", "a.example:1", "a.example", false),
            ("HTTPS://[::1]:2379", "[::1]:2379", "::1", true),
            ("unix:///tmp/a.sock", "localhost", "localhost", false),
        ] {
            let target = Target::parse(name, &DialOptions::default()).expect(name);
            assert_eq!(target.authority, authority);
            assert_eq!(target.host(), host);
            assert_eq!(target.tls.is_some(), secure, "{name}");
        }
        for name in ["ftp://a:1", "a.example", "http://a.example"] {
            let target = Target::parse(name, &DialOptions::default());
            assert!(target.is_err(), "{name}");
        }
    }
}
