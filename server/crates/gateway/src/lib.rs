//! HTTP front ends to the gRPC services, for clients that do not speak gRPC.
//!
//! * [`json`]: etcd's JSON gateway, under `/v3/`.
//! * [`plain`]: keys as resources, under `/kv/` and `/leases/`.
//! * [`ui`]: the web UI, under `/ui/`.
//! * [`access`]: the host whitelist and CORS.
//! * [`path`]: paths that are not canonical.
//!
//! This crate only translates: every request becomes an in-process call of a
//! [`LocalService`](metastore_grpc::in_process::LocalService), with the HTTP client's credentials.

pub mod access;
pub mod json;
pub mod path;
pub mod plain;
pub mod ui;

use http::{HeaderMap, HeaderName, header};

/// Request size limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum size of a gRPC request message, in bytes.
    pub receive_bytes_max: usize,
    /// The maximum size of a value, in bytes: `--max-request-bytes`.
    pub request_bytes_max: usize,
}

/// The values of a repeatable header, skipping those that are not ASCII.
fn header_values(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    headers
        .get_all(name)
        .into_iter()
        .filter_map(|value| value.to_str().ok())
}

fn content_length(headers: &HeaderMap) -> Option<usize> {
    headers
        .get(header::CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .parse()
        .ok()
}

/// Entry points for fuzzers. They must not panic on any input.
#[cfg(feature = "fuzzing")]
pub mod fuzzing {
    pub use super::json::fuzz_json as gateway_json;
}
