//! Peer connections over TCP or Unix sockets, with or without TLS.
//!
//! This module dials and accepts them, and passes them to the consensus crate as byte streams.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use metastore_consensus::{
    BoxedStream, Connector, Listener, Negotiation, PeerAddress, PeerHandler, PeerStream, negotiate,
    set_tcp_options,
};
use metastore_network::sockets::{BoundSocket, Socket, StreamSocket};
use metastore_network::stream::{BoxedStream as AnyStream, PeekedStream};
use metastore_network::tls::{
    self, ClientTls, Endpoint, ServerTls, TlsError, TlsSettings, handshake_error,
};
use metastore_network::{ListenUrl, ListenerKind, dial};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpStream, UnixStream};

/// ALPN protocols of the peer listeners. Peers do not use ALPN, and HTTP clients get HTTP/1.1.
const PROTOCOLS: &[&str] = &["http/1.1"];

/// When to race a second connection attempt. The kernel retransmits a SYN after 1, 3 and 7 seconds,
/// so a fresh attempt reaches a recovered host sooner.
const HEDGED_CONNECT_DELAY: Duration = Duration::from_millis(1500);

async fn connect_tcp(host: &str, port: u16, local: Option<IpAddr>) -> io::Result<TcpStream> {
    let second_attempt = async {
        tokio::time::sleep(HEDGED_CONNECT_DELAY).await;
        dial::connect(host, port, local).await
    };
    let stream = tokio::select! {
        stream = dial::connect(host, port, local) => stream?,
        stream = second_attempt => stream?,
    };
    set_tcp_options(&stream)?;
    Ok(stream)
}

/// Converts a peer URL to an address.
#[must_use]
pub fn peer_address(url: &ListenUrl) -> PeerAddress {
    let encrypted = url.scheme.is_secure();
    match url.socket_path() {
        Some(path) => PeerAddress::Unix {
            path: PathBuf::from(path),
            encrypted,
        },
        None => PeerAddress::Tcp {
            host: url.host.trim_matches(['[', ']']).to_owned(),
            port: url.port,
            encrypted,
        },
    }
}

/// Dials other members.
#[derive(Clone)]
pub struct PeerDialer {
    tls: Arc<ClientTls>,
    local_address: Option<IpAddr>,
}

impl PeerDialer {
    /// Loads the TLS files for dialing peers. `server_name`, if set, is expected in their
    /// certificates instead of the URL's host. `local_address` is the source address of TCP
    /// connections.
    ///
    /// # Errors
    /// A [`TlsError`] if a certificate, key or CA file is unreadable or invalid. Fix the
    /// configuration.
    pub fn open(
        settings: &TlsSettings,
        server_name: Option<String>,
        local_address: Option<IpAddr>,
    ) -> Result<Self, TlsError> {
        Ok(Self {
            tls: Arc::new(ClientTls::open(settings)?.with_server_name(server_name)),
            local_address,
        })
    }

    /// Connects to a peer. The caller applies the timeout.
    ///
    /// # Errors
    /// An I/O error if connecting or the TLS handshake fails. Retry with backoff.
    pub async fn dial(&self, address: &PeerAddress) -> io::Result<BoxedStream> {
        match address {
            PeerAddress::Tcp {
                host,
                port,
                encrypted,
            } => {
                let stream = connect_tcp(host, *port, self.local_address)
                    .await
                    .map_err(|error| dial_error(address, &error))?;
                self.maybe_start_tls(stream, host, *encrypted).await
            }
            PeerAddress::Unix { path, encrypted } => {
                let stream = UnixStream::connect(path)
                    .await
                    .map_err(|error| dial_error(address, &error))?;
                self.maybe_start_tls(stream, "localhost", *encrypted).await
            }
        }
    }

    async fn maybe_start_tls(
        &self,
        stream: impl PeerStream,
        host: &str,
        encrypted: bool,
    ) -> io::Result<BoxedStream> {
        if !encrypted {
            return Ok(Box::new(stream));
        }
        Ok(Box::new(self.tls.connect(Box::new(stream), host).await?))
    }
}

impl Connector for PeerDialer {
    fn connect(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<BoxedStream>> {
        let dialer = self.clone();
        Box::pin(async move { dialer.dial(&address).await })
    }

    fn describe(&self, error: &io::Error) -> String {
        handshake_error(error)
    }
}

/// Formats a dial error like Go's `net.Dial`, to match etcd's logs.
fn dial_error(address: &PeerAddress, error: &io::Error) -> io::Error {
    let network = match address {
        PeerAddress::Tcp { .. } => "tcp",
        PeerAddress::Unix { .. } => "unix",
    };
    let reason = match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::HostUnreachable => "no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "network is unreachable".to_owned(),
        io::ErrorKind::TimedOut => "connection timed out".to_owned(),
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        // Resolver errors have no specific kind.
        _ => error.to_string(),
    };
    io::Error::new(
        error.kind(),
        format!("dial {network} {address}: connect: {reason}"),
    )
}

/// Loads the server-side peer TLS configuration, or returns `None` if no certificate is configured.
///
/// # Errors
/// A [`TlsError`] if a certificate, key or CA file is unreadable or invalid. Fix the configuration.
pub fn server_tls(settings: &TlsSettings) -> Result<Option<Arc<ServerTls>>, TlsError> {
    if settings.is_empty() {
        return Ok(None);
    }
    let tls = ServerTls::open(settings, Endpoint::Peer, PROTOCOLS)?
        .with_san_verification(!settings.skip_client_san_verification);
    Ok(Some(Arc::new(tls)))
}

/// A socket bound to a peer URL.
pub struct PeerSocket {
    /// The socket.
    pub socket: BoundSocket,
    /// The TLS configuration, if TLS is enabled.
    pub tls: Option<Arc<ServerTls>>,
    /// Whether plaintext is accepted. If `tls` is also set, a connection's first byte selects the
    /// protocol.
    pub insecure: bool,
}

struct PeerListener {
    socket: Socket,
    tls: Option<Arc<ServerTls>>,
    insecure: bool,
    handler: Arc<dyn PeerHandler>,
}

/// Peeks at the first byte. Returns whether it starts a TLS handshake, and the stream with the byte
/// put back.
async fn detect_tls(mut stream: AnyStream) -> io::Result<(bool, AnyStream)> {
    let first = stream.read_u8().await?;
    let stream = PeekedStream::new(Bytes::copy_from_slice(&[first]), stream);
    Ok((first == tls::HANDSHAKE_RECORD_TYPE, Box::new(stream)))
}

/// Registers bound sockets with the current runtime.
///
/// # Errors
/// An I/O error if a socket cannot be registered. Do not start the member.
pub fn listeners(
    sockets: Vec<PeerSocket>,
    handler: &Arc<dyn PeerHandler>,
) -> io::Result<Vec<Box<dyn Listener>>> {
    sockets
        .into_iter()
        .map(
            |PeerSocket {
                 socket,
                 tls,
                 insecure,
             }| {
                Ok(Box::new(PeerListener {
                    socket: socket.register(ListenerKind::Peers)?,
                    tls,
                    insecure,
                    handler: Arc::clone(handler),
                }) as Box<dyn Listener>)
            },
        )
        .collect()
}

impl Listener for PeerListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Negotiation>> {
        Box::pin(async move {
            let stream = self.socket.accept().await?;
            let tls = self.tls.clone();
            let insecure = self.insecure;
            let handler = Arc::clone(&self.handler);
            Ok(Box::pin(async move {
                if let StreamSocket::Tcp(stream, _) = &stream {
                    set_tcp_options(stream)?;
                }
                let (stream, remote) = stream.into_stream();
                let (is_tls, stream) = match (&tls, insecure) {
                    (Some(_), true) => detect_tls(stream).await?,
                    _ => (tls.is_some(), stream),
                };
                let stream: BoxedStream = match tls {
                    Some(tls) if is_tls => match tls.accept(stream, &remote).await {
                        Some(accepted) => Box::new(accepted.stream),
                        None => return Ok(None),
                    },
                    _ => Box::new(stream),
                };
                negotiate(stream, is_tls, &*handler).await
            }) as Negotiation)
        })
    }

    fn wait_for_capacity(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.socket.wait_for_capacity())
    }
}
