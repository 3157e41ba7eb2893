//! The peer transport.
//!
//! To avoid head-of-line blocking, each pair of members has separate connections for appends,
//! heartbeats, control calls, snapshots and application calls:
//!
//! | channel | carries | module |
//! |---|---|---|
//! | append | pipelined entries, and one more connection for heartbeats | [`append`] |
//! | control | votes, leadership transfer, read index | [`rpc`], [`control`] |
//! | snapshot | one snapshot, which the leader sends; nobody can request one | [`snapshot`] |
//! | application | forwarded proposals and other calls; separate connections for small and large ones | [`rpc`] |
//!
//! The sender normally opens these connections ([`dialer`]). While it cannot, it uses connections
//! that the receiver has opened for it ([`reverse`]).
//!
//! [`Connector`] and [`Listener`] abstract the network. [`tcp`] implements plain TCP, the
//! application adds TLS and Unix sockets, and tests use a simulated network.

pub(crate) mod append;
pub(crate) mod ballot;
pub(crate) mod confirmation;
pub(crate) mod control;
pub(crate) mod dialer;
pub(crate) mod frame;
pub(crate) mod leader_loss;
mod negotiation;
pub(crate) mod network;
pub(crate) mod peers;
mod reverse;
pub(crate) mod rpc;
pub(crate) mod server;
pub(crate) mod snapshot;
pub(crate) mod standby;
pub(crate) mod tcp;

use std::io;

use futures::future::BoxFuture;

use crate::peers::{BoxedStream, PeerAddress};

pub use negotiation::negotiate;
pub(crate) use peers::Peers;
pub use tcp::{TcpConnector, set_tcp_options};

/// Opens connections to peers.
pub trait Connector: Send + Sync + 'static {
    /// Connects to an address. The caller applies the timeout.
    fn connect(&self, address: PeerAddress) -> BoxFuture<'static, io::Result<BoxedStream>>;

    /// Describes a connection error for the logs.
    fn describe(&self, error: &io::Error) -> String {
        error.to_string()
    }
}

/// Protocol detection on an accepted connection. Resolves to `None` if the client does not use the
/// peer protocol.
pub type Negotiation = BoxFuture<'static, io::Result<Option<InboundStream>>>;

/// An accepted connection that has passed the listener's checks, and uses the peer protocol.
pub struct InboundStream {
    /// The stream, positioned after [`PEER_MAGIC`].
    pub stream: BoxedStream,
    /// Whether the stream uses TLS.
    pub is_encrypted: bool,
}

/// Accepts peer connections.
pub trait Listener: Send + 'static {
    /// Accepts the next connection. Must be cancel safe. The returned [`Negotiation`] runs in its
    /// own task under a timeout, so slow steps such as the TLS handshake belong there.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Negotiation>>;

    /// Waits until the process is below its connection limit. Must be cancel safe.
    fn wait_for_capacity(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// The first line of a peer connection, for listeners that detect the protocol themselves.
pub const PEER_MAGIC: &[u8] = frame::MAGIC;
