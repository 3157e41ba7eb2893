//! URLs, sockets, DNS and TLS, for both servers and clients.
//!
//! This crate is independent of the protocol on top: it turns a URL and TLS settings into a byte
//! stream. The exception is `channel`, which manages a gRPC client connection.

mod admission;
pub mod channel;
pub mod dial;
pub mod dns;
pub mod endpoint;
pub mod sockets;
pub mod stream;
pub mod tls;
mod url;

pub use admission::ListenerKind;
pub use url::{ListenUrl, Scheme, UrlError, join};
