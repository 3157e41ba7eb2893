//! Bound sockets.

use std::convert::Infallible;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use socket2::{Domain, Protocol, SockAddr, SockRef, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::stream::BoxedStream;
use crate::tls::Remote;
use crate::{ListenUrl, ListenerKind};

/// Delay after a failed accept, to avoid spinning when out of file descriptors.
pub const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(10);
const BACKLOG: i32 = 4096;
/// TCP keepalive interval for clients, as in etcd.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// Where a socket is bound.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    /// A TCP port.
    Tcp(SocketAddr),
    /// A Unix socket path.
    Unix(PathBuf),
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(formatter, "{address}"),
            Self::Unix(path) => write!(formatter, "{}", path.display()),
        }
    }
}

impl Address {
    /// The bind address for a URL.
    ///
    /// # Errors
    /// `InvalidInput` if the host is not an IP address or `localhost`, or the resolver's error for
    /// an unknown zone. Fix the URL.
    pub fn from_url(url: &ListenUrl) -> io::Result<Self> {
        if let Some(path) = url.socket_path() {
            return Ok(Self::Unix(PathBuf::from(path)));
        }
        let address = url.bind_address().ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("expected IP in URL for binding ({url})"),
            )
        })?;
        // Only the resolver can map an IPv6 zone to its interface index.
        if url.host.contains('%')
            && let Some(zoned) = (url.host.as_str(), url.port).to_socket_addrs()?.next()
        {
            return Ok(Self::Tcp(zoned));
        }
        Ok(Self::Tcp(SocketAddr::new(address.to_canonical(), url.port)))
    }
}

/// A listening socket that is not registered with a runtime yet. Dropping it removes a Unix
/// socket's file.
#[derive(Debug)]
pub struct BoundSocket {
    address: Address,
    socket: socket2::Socket,
    file: Option<SocketFile>,
}

#[derive(Debug)]
struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The file may already be gone.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl BoundSocket {
    /// Binds and starts listening.
    ///
    /// # Errors
    /// The OS error, such as `AddrInUse`, with the address in its message. Free the address or
    /// choose another.
    pub fn bind(address: &Address, reuse_port: bool) -> io::Result<Self> {
        let bind_error = |network: &str, error: io::Error| {
            let reason = errno_text(&error);
            io::Error::new(
                error.kind(),
                format!("listen {network} {address}: bind: {reason}"),
            )
        };
        match address {
            Address::Tcp(requested) => {
                let socket =
                    bind_tcp(*requested, reuse_port).map_err(|error| bind_error("tcp", error))?;
                let address = socket.local_addr()?.as_socket().unwrap_or(*requested);
                Ok(Self {
                    address: Address::Tcp(address),
                    socket,
                    file: None,
                })
            }
            Address::Unix(path) => {
                let socket = bind_unix(path).map_err(|error| bind_error("unix", error))?;
                Ok(Self {
                    address: address.clone(),
                    socket,
                    file: Some(SocketFile(path.clone())),
                })
            }
        }
    }

    /// The bound address, with the actual port.
    #[must_use]
    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// Closes every incoming connection while this future is polled, so that callers fail fast
    /// during startup instead of timing out.
    ///
    /// # Errors
    /// An I/O error if the socket cannot be duplicated or registered. Treat it as fatal.
    pub async fn refuse_connections(&self) -> io::Result<Infallible> {
        let socket = Self {
            address: self.address.clone(),
            socket: self.socket.try_clone()?,
            file: None,
        };
        let socket = socket.register(ListenerKind::Peers)?;
        loop {
            if socket.accept().await.is_err() {
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }

    /// Registers the socket with the current runtime.
    ///
    /// # Errors
    /// An I/O error if the runtime cannot register it. Treat it as fatal.
    pub fn register(self, kind: ListenerKind) -> io::Result<Socket> {
        let listener = match self.address {
            Address::Tcp(_) => Listener::Tcp(TcpListener::from_std(self.socket.into())?),
            Address::Unix(_) => Listener::Unix(UnixListener::from_std(self.socket.into())?),
        };
        Ok(Socket {
            listener,
            kind,
            _file: self.file,
        })
    }
}

/// Formats an OS error the way etcd prints it.
fn errno_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "address already in use".to_owned(),
        io::ErrorKind::AddrNotAvailable => "cannot assign requested address".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        _ => error.to_string(),
    }
}

/// Listens on `HOST:PORT`. As on a member's ports, `0.0.0.0` also accepts IPv6 connections.
///
/// # Errors
/// The address cannot be resolved, or none of its IP addresses can be bound.
pub async fn listen(address: impl tokio::net::ToSocketAddrs) -> io::Result<TcpListener> {
    let mut socket = Err(io::Error::new(
        io::ErrorKind::InvalidInput,
        "the host has no address",
    ));
    for address in tokio::net::lookup_host(address).await? {
        socket = socket.or_else(|_| bind_tcp(address, false));
    }
    TcpListener::from_std(socket?.into())
}

fn bind_tcp(requested: SocketAddr, reuse_port: bool) -> io::Result<socket2::Socket> {
    // Go treats 0.0.0.0 as dual-stack, so etcd clients may connect over IPv6.
    if requested.ip() == IpAddr::from([0, 0, 0, 0]) {
        let dual_stack = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), requested.port());
        match bind_exact(dual_stack, reuse_port) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {}
            result => return result,
        }
    }
    bind_exact(requested, reuse_port)
}

fn bind_exact(address: SocketAddr, reuse_port: bool) -> io::Result<socket2::Socket> {
    let socket = socket2::Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    // Let a restarted member rebind its port immediately.
    socket.set_reuse_address(true)?;
    if reuse_port {
        socket.set_reuse_port(true)?;
    }
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

fn bind_unix(path: &Path) -> io::Result<socket2::Socket> {
    // A killed member leaves a stale socket file behind.
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::unix(path)?)?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

/// A listening socket that is registered with a runtime.
pub struct Socket {
    listener: Listener,
    kind: ListenerKind,
    _file: Option<SocketFile>,
}

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// An accepted connection.
pub enum StreamSocket {
    /// TCP. The remote address is saved because `getpeername` fails after a connection reset.
    Tcp(TcpStream, SocketAddr),
    /// A Unix domain socket.
    Unix(UnixStream),
}

/// A connection being moved to another runtime.
pub enum DetachedSocket {
    /// TCP, with the remote address.
    Tcp(std::net::TcpStream, SocketAddr),
    /// A Unix domain socket.
    Unix(std::os::unix::net::UnixStream),
}

impl Socket {
    /// Accepts the next connection once there are enough file descriptors. Cancel safe.
    ///
    /// # Errors
    /// An I/O error if descriptors run out or the connection was reset. Retry after
    /// [`ACCEPT_RETRY_INTERVAL`].
    pub async fn accept(&self) -> io::Result<StreamSocket> {
        self.wait_for_capacity().await;
        match &self.listener {
            Listener::Tcp(listener) => {
                let (stream, address) = listener.accept().await?;
                Ok(StreamSocket::Tcp(stream, address))
            }
            Listener::Unix(listener) => Ok(StreamSocket::Unix(listener.accept().await?.0)),
        }
    }

    /// Waits until there are enough file descriptors for another connection. Cancel safe.
    pub async fn wait_for_capacity(&self) {
        match &self.listener {
            Listener::Tcp(listener) => self.kind.wait_for_capacity(listener).await,
            Listener::Unix(listener) => self.kind.wait_for_capacity(listener).await,
        }
    }
}

impl StreamSocket {
    /// Returns the stream and the remote address.
    pub fn into_stream(self) -> (BoxedStream, Remote) {
        match self {
            Self::Tcp(stream, address) => (Box::new(stream), Remote::tcp(address)),
            Self::Unix(stream) => (Box::new(stream), Remote::unix()),
        }
    }

    /// Sets the client socket options and deregisters the connection from this runtime.
    ///
    /// # Errors
    /// An I/O error if either step fails. Drop the connection.
    pub fn detach(self) -> io::Result<DetachedSocket> {
        match self {
            Self::Tcp(stream, address) => {
                stream.set_nodelay(true)?;
                SockRef::from(&stream).set_tcp_keepalive(
                    &TcpKeepalive::new()
                        .with_time(TCP_KEEPALIVE_INTERVAL)
                        .with_interval(TCP_KEEPALIVE_INTERVAL),
                )?;
                Ok(DetachedSocket::Tcp(stream.into_std()?, address))
            }
            Self::Unix(stream) => Ok(DetachedSocket::Unix(stream.into_std()?)),
        }
    }
}

impl DetachedSocket {
    /// Registers the connection with the current runtime.
    ///
    /// # Errors
    /// An I/O error if the runtime cannot register it. Only this connection is lost.
    pub fn attach(self) -> io::Result<StreamSocket> {
        match self {
            Self::Tcp(stream, address) => {
                Ok(StreamSocket::Tcp(TcpStream::from_std(stream)?, address))
            }
            Self::Unix(stream) => Ok(StreamSocket::Unix(UnixStream::from_std(stream)?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On a host without IPv6, `listen` falls back to the requested address.
    #[tokio::test]
    async fn wildcard_address_listens_on_ipv4_and_ipv6() {
        let listener = listen("0.0.0.0:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        if std::net::TcpListener::bind("[::1]:0").is_ok() {
            TcpStream::connect(("::1", port)).await.unwrap();
        }

        let loopback = listen("127.0.0.1:0").await.unwrap();
        assert!(loopback.local_addr().unwrap().is_ipv4());
    }
}
