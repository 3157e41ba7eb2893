//! HTTP front ends to the gRPC services, for clients that do not speak gRPC.
//!
//! * [`json`]: etcd's JSON gateway, under `/v3/`.
//! * [`plain`]: keys as resources, under `/kv/` and `/leases/`.
//! * [`ui`]: the web UI, under `/ui/`.
//! * [`access`]: the host whitelist and CORS.
//! * [`clean_path`]: path normalisation.
//!
//! This crate only translates: every request becomes an in-process call of a
//! [`LocalService`](metastore_grpc::in_process::LocalService), with the HTTP client's credentials.

pub mod access;
pub mod clean_path;
pub mod json;
pub mod plain;
pub mod ui;

/// Request size limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum size of a gRPC request message, in bytes.
    pub receive_bytes_max: usize,
    /// The maximum size of a value, in bytes: `--max-request-bytes`.
    pub request_bytes_max: usize,
}

/// Entry points for fuzzers. They must not panic on any input.
#[cfg(feature = "fuzzing")]
pub mod fuzzing {
    pub use super::json::fuzz_json as gateway_json;
}
