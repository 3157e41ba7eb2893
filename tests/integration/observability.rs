//! Logs, metrics, traces and debug endpoints, compared with etcd 3.7.5 after the same workload.

#![allow(missing_docs, clippy::unwrap_used)]

mod dashboards;
mod debug;
mod log_output;
mod metrics;
mod traces;
