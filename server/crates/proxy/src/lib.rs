//! Proxies in front of a cluster: `metastore grpc-proxy` and `metastore gateway`.
//!
//! Both are stateless and use only the cluster's client API.

mod command_line;
pub mod grpc;
mod srv_discovery;
pub mod tcp;
