//! The command-line client, compared with etcdctl and run against real members.

#![allow(missing_docs, clippy::unwrap_used)]

mod bytes;
mod etcdctl;
mod failover;
mod mistakes;
mod waiting;
