//! A stub for `/debug/pprof/` in builds without profiling.

use http::StatusCode;

use crate::http_response::{HttpResponse, PLAIN_TEXT, text};

/// The path prefix of the endpoints.
pub const PATH: &str = "/debug/pprof/";
const ADVICE: &str = "this binary was built without profiling; `make build` includes it";

/// Warns that profiling is unavailable.
pub fn start() {
    tracing::warn!("{ADVICE}");
}

/// Responds with 501 and explains how to get a build with profiling.
pub async fn handle(_profile: &str, _query: &str) -> HttpResponse {
    text(
        StatusCode::NOT_IMPLEMENTED,
        PLAIN_TEXT,
        format!("{ADVICE}\n"),
    )
}
