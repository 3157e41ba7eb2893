//! Peer connections over TCP.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream};

use super::{Connector, Listener, Negotiation, negotiate, snapshot};
use crate::peers::{BoxedStream, PeerAddress, PeerHandler};

/// `TCP_USER_TIMEOUT`. Without it, connections to a dead host would linger for 15 minutes. The
/// timeout also runs while the receiver is not reading, so it must be at least the snapshot
/// progress timeout.
const USER_TIMEOUT: Duration = snapshot::PROGRESS_TIMEOUT;

/// TCP keepalive interval. The probes keep standby connections in conntrack tables, and detect
/// rebooted hosts.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// `TCP_NOTSENT_LOWAT`. By default, a full send buffer becomes writable only after a third of its
/// megabytes has drained. Behind a slow proxy, a write would time out meanwhile.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 * 1024;

/// Sets the socket options of a peer connection.
///
/// # Errors
/// An I/O error if `setsockopt` fails. Drop the connection.
pub fn set_tcp_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive.with_interval(KEEPALIVE_INTERVAL))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    Ok(())
}

/// Plain TCP, for this crate's tests. The server has its own connector.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpConnector;

impl Connector for TcpConnector {
    fn connect(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<BoxedStream>> {
        Box::pin(async move {
            let PeerAddress::Tcp {
                host,
                port,
                encrypted: false,
            } = &address
            else {
                return Err(io::Error::new(
                    io::ErrorKind::Unsupported,
                    format!("{address} is not plain TCP"),
                ));
            };
            let stream = TcpStream::connect((host.as_str(), *port)).await?;
            set_tcp_options(&stream)?;
            Ok(Box::new(stream) as BoxedStream)
        })
    }
}

/// A plain TCP listener that passes connections with other protocols to the application.
pub struct SharedTcpListener {
    /// The bound socket.
    pub listener: TcpListener,
    /// Receives connections with other protocols.
    pub handler: Arc<dyn PeerHandler>,
}

impl Listener for SharedTcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Negotiation>> {
        Box::pin(async move {
            let (stream, _) = self.listener.accept().await?;
            let handler = self.handler.clone();
            Ok(Box::pin(async move {
                set_tcp_options(&stream)?;
                negotiate(Box::new(stream), false, &*handler).await
            }) as Negotiation)
        })
    }
}
