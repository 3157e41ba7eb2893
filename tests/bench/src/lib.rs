//! The benchmark of MetaStore against etcd.
//!
//! Two binaries share this library:
//!
//! * `load` runs one workload against running servers and prints a JSON line;
//! * `bench` runs all benchmarks (called rows, as in the results table) on MetaStore and etcd alternately, and writes
//!   `tests/bench/results.md`.
//!
//! ```text
//! bench ── rows ──┬── servers      start, stop, restart members, find the leader
//!                 ├── load ── client   calls over raw h2, one thread
//!                 ├── measure      CPU, memory and disk of the members, from /proc
//!                 └── report       medians, ratios, requirements, Markdown output
//! ```
//!
//! The load generator is deliberately minimal. It shares the cores with the servers, so its overhead masks part of the
//! difference between MetaStore and etcd. Requests are patched copies of a prepared body, and responses are only
//! decoded as far as the next request needs.

pub mod client;
pub mod connections;
mod huge;
pub mod kubernetes;
pub mod load;
pub mod measure;
mod memory_limit;
pub mod report;
pub mod rows;
pub mod servers;
