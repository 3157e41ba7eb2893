//! `/debug/pprof/`: CPU and heap profiles in the format of Go's tools.

use std::time::Duration;

use http::{StatusCode, header};
use metastore_telemetry::heap_profile::View;
use metastore_telemetry::metrics::process;
use metastore_telemetry::{heap_profile, profile};

use crate::http_response::{HttpResponse, PLAIN_TEXT, not_found, text};

/// The path prefix of the endpoints.
pub const PATH: &str = "/debug/pprof/";
/// The default duration of a CPU profile, as in Go.
const DEFAULT_PROFILE_SECONDS: u64 = 30;
const PROFILE_SECONDS_MAX: u64 = 3600;

/// Starts sampling allocations for the rest of the process's lifetime.
pub fn start() {
    heap_profile::start();
    tracing::info!(path = PATH, "pprof is enabled");
}

/// Handles a request. `profile` is the path after [`PATH`].
pub async fn handle(profile: &str, query: &str) -> HttpResponse {
    match profile {
        "" => text(StatusCode::OK, "text/html; charset=utf-8", INDEX),
        "cmdline" => {
            let arguments = process::command_line();
            text(StatusCode::OK, PLAIN_TEXT, arguments.join("\0"))
        }
        "profile" => cpu_profile(query).await,
        "heap" => heap_profile("heap", View::Live).await,
        "allocs" => heap_profile("allocs", View::Allocated).await,
        "goroutine" | "threadcreate" | "block" | "mutex" | "trace" | "symbol" => text(
            StatusCode::NOT_IMPLEMENTED,
            PLAIN_TEXT,
            "this profile requires the Go runtime\n",
        ),
        _ => not_found(),
    }
}

async fn cpu_profile(query: &str) -> HttpResponse {
    let seconds = form_urlencoded::parse(query.as_bytes())
        .find(|(name, _)| name == "seconds")
        .and_then(|(_, value)| value.parse().ok())
        .filter(|seconds| *seconds > 0)
        .unwrap_or(DEFAULT_PROFILE_SECONDS)
        .min(PROFILE_SECONDS_MAX);
    match profile::cpu_profile(Duration::from_secs(seconds)).await {
        Ok(encoded) => attachment("profile", encoded),
        Err(error) => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            PLAIN_TEXT,
            format!("{error}\n"),
        ),
    }
}

async fn heap_profile(name: &'static str, view: View) -> HttpResponse {
    match tokio::task::spawn_blocking(move || heap_profile::heap_profile(view)).await {
        Ok(Some(encoded)) => attachment(name, encoded),
        Ok(None) | Err(_) => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            PLAIN_TEXT,
            "allocations are not being sampled\n",
        ),
    }
}

fn attachment(name: &'static str, encoded: Vec<u8>) -> HttpResponse {
    let mut response = text(StatusCode::OK, "application/octet-stream", encoded);
    if let Ok(disposition) = format!("attachment; filename=\"{name}\"").parse() {
        response
            .headers_mut()
            .insert(header::CONTENT_DISPOSITION, disposition);
    }
    response
}

const INDEX: &str = "<html>\n<head>\n<title>/debug/pprof/</title>\n</head>\n<body>\n/debug/pprof/\n<p>\n\
<a href=\"allocs\">allocs</a>: allocations since the start<br>\n\
<a href=\"cmdline\">cmdline</a>: the command line of this process<br>\n\
<a href=\"heap\">heap</a>: memory in use<br>\n\
<a href=\"profile\">profile</a>: CPU time; ?seconds= sets the duration<br>\n\
</body>\n</html>\n";
