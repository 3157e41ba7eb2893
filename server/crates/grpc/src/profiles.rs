//! The pages below `/debug/pprof/`: where a program spends its time and its memory, as Go's tools read it.

use std::time::Duration;

use http::{StatusCode, header};
use metastore_telemetry::heap_profile::View;
use metastore_telemetry::metrics::process;
use metastore_telemetry::{heap_profile, profile};

use crate::http_answer::{Answer, PLAIN_TEXT, not_found, text};

/// Where the pages are.
pub const PATH: &str = "/debug/pprof/";
/// How long samples are taken when the request does not specify it; Go's.
const PROFILE_SECONDS: u64 = 30;
/// The longest time to take samples.
const PROFILE_SECONDS_MAX: u64 = 3600;

/// Samples allocations from now on, for as long as the process lives.
pub fn start() {
    heap_profile::start();
    tracing::info!(path = PATH, "pprof is enabled");
}

/// The page `profile`, which is the rest of the path behind [`PATH`]. `query` is that of the request.
pub async fn answer(profile: &str, query: &str) -> Answer {
    match profile {
        "" => text(StatusCode::OK, "text/html; charset=utf-8", INDEX),
        "cmdline" => {
            let arguments = process::command_line();
            text(StatusCode::OK, PLAIN_TEXT, arguments.join("\0"))
        }
        "profile" => cpu_profile(query).await,
        "heap" => heap_profile("heap", View::Live).await,
        "allocs" => heap_profile("allocs", View::Taken).await,
        "goroutine" | "threadcreate" | "block" | "mutex" | "trace" | "symbol" => {
            text(StatusCode::NOT_IMPLEMENTED, PLAIN_TEXT, "only a Go program has this profile\n")
        }
        _ => not_found(),
    }
}

async fn cpu_profile(query: &str) -> Answer {
    let seconds = form_urlencoded::parse(query.as_bytes())
        .find(|(name, _)| name == "seconds")
        .and_then(|(_, value)| value.parse().ok())
        .filter(|seconds| *seconds > 0)
        .unwrap_or(PROFILE_SECONDS)
        .min(PROFILE_SECONDS_MAX);
    match profile::cpu_profile(Duration::from_secs(seconds)).await {
        Ok(encoded) => attachment("profile", encoded),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, PLAIN_TEXT, format!("{error}\n")),
    }
}

async fn heap_profile(name: &'static str, view: View) -> Answer {
    match tokio::task::spawn_blocking(move || heap_profile::heap_profile(view)).await {
        Ok(Some(encoded)) => attachment(name, encoded),
        Ok(None) | Err(_) => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            PLAIN_TEXT,
            "allocations are not being sampled\n",
        ),
    }
}

fn attachment(name: &'static str, encoded: Vec<u8>) -> Answer {
    let mut answer = text(StatusCode::OK, "application/octet-stream", encoded);
    if let Ok(file) = format!("attachment; filename=\"{name}\"").parse() {
        answer.headers_mut().insert(header::CONTENT_DISPOSITION, file);
    }
    answer
}

const INDEX: &str = "<html>\n<head>\n<title>/debug/pprof/</title>\n</head>\n<body>\n/debug/pprof/\n<p>\n\
<a href=\"allocs\">allocs</a>: allocations since the start<br>\n\
<a href=\"cmdline\">cmdline</a>: the command line of this program<br>\n\
<a href=\"heap\">heap</a>: memory in use<br>\n\
<a href=\"profile\">profile</a>: CPU time; ?seconds= sets the duration<br>\n\
</body>\n</html>\n";
