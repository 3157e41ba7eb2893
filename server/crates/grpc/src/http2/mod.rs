//! Layers between hyper and the socket of an HTTP/2 connection.
//!
//! ```text
//! hyper ── stream ── socket, or TLS
//!            ├── frames       finds frame boundaries in both directions
//!            ├── pings        disconnects a client that pings too often
//!            └── authority    rewrites values that hyper rejects but etcd accepts
//! ```

mod authority;
mod frames;
mod pings;
mod stream;

pub(super) use pings::PingEnforcer;
pub(super) use stream::FrameStream;
