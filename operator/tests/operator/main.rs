//! The operator without a Kubernetes: whole passes against a played API server, and small parts.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod agent;
mod certificates;
mod history;
mod parts;
mod reconcile;
