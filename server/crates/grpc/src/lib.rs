//! The server side of gRPC: from a byte stream to a call and back.
//!
//! ```text
//! stream ─► connection ─► ConnectionService ─► call: reads and writes messages, with tonic
//!                          (the binary)    └─► counters::observe: counts a stream of messages
//!
//! in_process: calls from this process to its own services, without a socket
//! ```
//!
//! Plain HTTP shares the same connections. The binary handles requests by implementing
//! [`ConnectionService`].

pub mod body;
pub mod call;
mod chunked_body;
pub mod client_versions;
pub mod compression;
pub mod connection;
pub mod counters;
mod executor;
pub mod frame;
mod http2;
pub mod http_response;
pub mod in_process;
pub mod memory;
pub mod offload;
pub mod precheck;
pub mod profiles;
mod protocol;
pub mod read_ahead;

pub use body::{RequestBody, ResponseBody};
pub use connection::{ConnectionService, Traffic};
pub use counters::CallMetrics;
pub use metastore_proto::rpc::{self, CallType, Rpc};
