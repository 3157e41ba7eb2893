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
//! [`Connector`] and [`Listener`] abstract the network. [`tcp`] implements plain TCP, the
//! application adds TLS and Unix sockets, and tests use a simulated network.

pub(crate) mod append;
pub(crate) mod confirmation;
pub(crate) mod control;
pub(crate) mod dialer;
pub(crate) mod frame;
pub(crate) mod leader_loss;
mod negotiation;
pub(crate) mod network;
pub(crate) mod peers;
pub(crate) mod rpc;
pub(crate) mod server;
pub(crate) mod snapshot;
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

/// Protocol detection on an accepted connection. Resolves to the stream, positioned after
/// [`PEER_MAGIC`], or to `None` if the client does not use the peer protocol.
pub type Negotiation = BoxFuture<'static, io::Result<Option<BoxedStream>>>;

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
