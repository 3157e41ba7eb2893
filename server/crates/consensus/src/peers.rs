//! Peer-related traits that the application implements.

use std::path::PathBuf;

use bytes::Bytes;
use futures::future::BoxFuture;
use metastore_proto::MemberId;
use tokio::io::{AsyncRead, AsyncWrite};

/// The error of a [`PeerHandler`]. The error message is sent to the calling peer.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

/// Where a member listens for its peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PeerAddress {
    /// A TCP port.
    Tcp {
        /// Host name or IP address, without brackets.
        host: String,
        /// TCP port.
        port: u16,
        /// Whether the connection is encrypted.
        encrypted: bool,
    },
    /// A Unix socket.
    Unix {
        /// Path of the socket.
        path: PathBuf,
        /// Whether the connection is encrypted.
        encrypted: bool,
    },
}

impl PeerAddress {
    /// Whether connections to this address use TLS.
    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(
            self,
            Self::Tcp {
                encrypted: true,
                ..
            } | Self::Unix {
                encrypted: true,
                ..
            }
        )
    }
}

impl std::fmt::Display for PeerAddress {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp { host, port, .. } if host.contains(':') => {
                write!(formatter, "[{host}]:{port}")
            }
            Self::Tcp { host, port, .. } => write!(formatter, "{host}:{port}"),
            Self::Unix { path, .. } => write!(formatter, "{}", path.display()),
        }
    }
}

/// Looks up peers in the application's member list. Called on every connection attempt, so it must
/// be cheap.
pub trait PeerResolver: Send + Sync + 'static {
    /// A member's peer addresses, tried in order. Empty if the member is not listed: nothing is
    /// then sent to it, not even over a connection that it has opened.
    fn addresses(&self, member: MemberId) -> Vec<PeerAddress>;

    /// The members that were known at first startup. Until this member has a log, it asks them
    /// whether it was removed, and offers them reverse connections.
    fn seeds(&self) -> Vec<MemberId>;

    /// Whether the member was removed from the cluster. A removed member that connects is rejected
    /// and told why.
    fn is_removed(&self, member: MemberId) -> bool;
}

/// A connection to another member.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> PeerStream for T {}

/// A type-erased connection.
pub type BoxedStream = Box<dyn PeerStream>;

/// Callbacks from consensus to the application.
pub trait PeerHandler: Send + Sync + 'static {
    /// Handles a peer's [`crate::Consensus::call_peer`].
    ///
    /// Called and polled on the Raft thread, so it must never block. Spawn anything longer than a
    /// few microseconds on another runtime.
    fn call(
        &self,
        from: MemberId,
        method: u32,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, HandlerError>>;

    /// Takes a connection that does not speak the peer protocol, such as HTTP for `/version` or
    /// `/members`. `prefix` holds the bytes already read. Called on the Raft thread.
    fn handle_non_peer_connection(&self, prefix: Bytes, stream: BoxedStream);

    /// A peer reported that this member was removed from the cluster. May be called more than once.
    fn on_removed(&self);

    /// The log or the state machine failed, and the process must exit. Called once, from any
    /// thread.
    fn on_fatal_error(&self, message: String);
}
