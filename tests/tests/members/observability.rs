//! Outputs for operators and dashboards, compared with a real etcd 3.7.5 after the same work.

#![allow(missing_docs, clippy::unwrap_used)]

mod metrics;

mod dashboards;

mod debug;

mod traces;

mod control;

mod bytes;

mod failover;
