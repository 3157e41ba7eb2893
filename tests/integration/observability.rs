//! Metrics, traces, debug endpoints and metastorectl, compared with etcd 3.7.5 after the same
//! workload.

#![allow(missing_docs, clippy::unwrap_used)]

mod log_output;
mod metrics;

mod dashboards;

mod debug;

mod traces;

mod control;

mod bytes;

mod failover;
