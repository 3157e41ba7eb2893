//! In place of the pages below `/debug/pprof/`, in a program that was built without them.

use http::StatusCode;

use crate::http_answer::{Answer, PLAIN_TEXT, text};

/// Where the pages would be.
pub const PATH: &str = "/debug/pprof/";
const ADVICE: &str =
    "this program was built without profiles; `make build` makes one that has them";

/// Warns that there will be no profiles.
pub fn start() {
    tracing::warn!("{ADVICE}");
}

/// The response to every request: 501, and how to get a program with profiles.
pub async fn answer(_profile: &str, _query: &str) -> Answer {
    text(StatusCode::NOT_IMPLEMENTED, PLAIN_TEXT, format!("{ADVICE}\n"))
}
