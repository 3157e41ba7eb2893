//! From a stream of bytes to a gRPC call, and back.
//!
//! ```text
//! stream ─► connection ─► ConnectionService ─► call: reads a message, responds with one
//!                          (the program)   └─► counters::observe: counts a stream of messages
//!
//! in_process: a call of this program to its own services, without a stream
//! ```
//!
//! Plain HTTP comes and goes by the same connections. The program handles the calls in its implementation of
//! [`ConnectionService`].

pub mod body;
pub mod call;
pub mod client_versions;
pub mod compression;
pub mod connection;
pub mod counters;
mod executor;
pub mod frame;
mod http2;
pub mod http_answer;
pub mod in_process;
mod portions;
#[cfg_attr(not(feature = "profiles"), path = "no_profiles.rs")]
pub mod profiles;
mod protocol;
pub mod refusal;

pub use body::{RequestBody, ResponseBody};
pub use connection::{ConnectionService, Traffic};
pub use counters::CountedCall;
pub use metastore_proto::rpc::{self, CallType, Rpc};
