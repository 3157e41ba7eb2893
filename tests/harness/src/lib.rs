//! The harness for black-box tests of MetaStore, and the history checkers.
//!
//! It starts real processes (MetaStore, and etcd 3.7.5 as the oracle), injects faults, and compares
//! responses. It does not depend on server internals: everything goes over the network, as with any
//! other client.
//!
//! * [`binaries`]: locates the servers and external tools.
//! * [`member`], [`cluster`]: processes under test.
//! * [`relay`]: a TCP proxy that injects latency, bandwidth limits and partitions.
//! * [`client`]: gRPC clients; [`certificates`]: test CAs.
//! * [`script`]: the language of the differential tests; [`script_runner`] runs a script against a
//!   server; [`script_generator`] generates random scripts.
//! * [`linearizability`]: linearizability and watch checks.
//! * [`load`]: a workload that records a history while faults are injected.
//! * [`list_append`]: Jepsen's list-append workload and its checker.
//! * [`http`], [`raw_http`]: HTTP/1.1 clients; [`exposition`]: a parser for Prometheus metrics.
//! * [`prerequisites`]: skipped tests, and tests that need root.
//! * [`eventually`]: polls for a condition. Use it instead of sleeping.

pub mod binaries;
pub mod certificates;
pub mod client;
pub mod cluster;
pub mod exposition;
pub mod http;
pub mod linearizability;
pub mod list_append;
pub mod load;
pub mod member;
pub mod prerequisites;
pub mod raw_http;
pub mod relay;
pub mod script;
pub mod script_generator;
pub mod script_runner;
pub mod wait;

pub use binaries::Binary;
pub use client::Client;
pub use cluster::Cluster;
pub use member::{Member, MemberBuilder};
pub use metastore_mutations::{iteration_multiplier, seed, seeds};
pub use prerequisites::skip;
pub use wait::{eventually, scaled_timeout, with_test_timeout};
