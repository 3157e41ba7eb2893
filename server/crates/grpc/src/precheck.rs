//! Rejects requests based on their headers before any service sees them, as grpc-go does.

use std::time::Duration;

use http::{HeaderMap, HeaderName, Method, Request, Response, StatusCode, Version, header};
use tonic::Status;

use crate::body::ResponseBody;
use crate::call::failure;

const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// Maximum digits in a timeout, per the gRPC protocol.
const TIMEOUT_DIGITS_MAX: usize = 8;
/// A timeout below this is treated as already expired. A longer timeout does not cancel the call:
/// it only bounds the call's reads and its waits for permits.
const TIMEOUT_MIN: Duration = Duration::from_micros(10);

/// The error response for a gRPC request with invalid headers, or `None` if it may proceed.
pub fn rejection<B>(request: &Request<B>) -> Option<Response<ResponseBody>> {
    let timeout = match request.headers().get(TIMEOUT) {
        None => None,
        Some(value) => match parse_timeout(value.as_bytes()) {
            Ok(timeout) => Some(timeout),
            Err(status) => return Some(abort_response(StatusCode::BAD_REQUEST, status)),
        },
    };
    if request.method() != Method::POST {
        let status = Status::internal(format!(
            "Received a HEADERS frame with :method {:?} which should be POST",
            request.method().as_str()
        ));
        return Some(abort_response(StatusCode::METHOD_NOT_ALLOWED, status));
    }
    if timeout.is_some_and(|timeout| timeout < TIMEOUT_MIN) {
        let status = Status::deadline_exceeded("context deadline exceeded");
        return Some(abort_response(StatusCode::OK, status));
    }
    None
}

/// How long the client waits for the response, if it has said so.
pub fn timeout(headers: &HeaderMap) -> Option<Duration> {
    parse_timeout(headers.get(TIMEOUT)?.as_bytes()).ok()
}

/// Whether a request is gRPC. As in etcd's `grpcHandlerFunc`, that requires HTTP/2 and the gRPC
/// content type.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    if request.version() != Version::HTTP_2 {
        return false;
    }
    let Some(content_type) = request.headers().get(header::CONTENT_TYPE) else {
        return false;
    };
    match content_type.as_bytes().strip_prefix(b"application/grpc") {
        // A subtype or parameters may follow, but not, for instance, `-web`.
        Some([] | [b'+' | b';', ..]) => true,
        Some(_) | None => false,
    }
}

/// The response to a non-gRPC request on a gRPC-only port.
pub fn non_grpc_response<B>(request: &Request<B>) -> Response<ResponseBody> {
    let content_type = request
        .headers()
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let text = format!("invalid gRPC request content-type {content_type:?}");
    abort_response(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        Status::invalid_argument(text),
    )
}

fn abort_response(code: StatusCode, status: Status) -> Response<ResponseBody> {
    let mut response = failure(status);
    *response.status_mut() = code;
    response
}

/// Parses a gRPC timeout: up to eight digits and a unit. Errors use grpc-go's texts.
fn parse_timeout(value: &[u8]) -> Result<Duration, Status> {
    let text = String::from_utf8_lossy(value);
    let malformed = |reason: String| Status::internal(format!("malformed grpc-timeout: {reason}"));
    if value.len() < 2 {
        return Err(malformed(format!(
            "transport: timeout string is too short: {text:?}"
        )));
    }
    if value.len() > TIMEOUT_DIGITS_MAX + 1 {
        return Err(malformed(format!(
            "transport: timeout string is too long: {text:?}"
        )));
    }

    let (digits, unit) = value.split_at(value.len() - 1);
    let unit: fn(u64) -> Duration = match unit {
        b"H" => |hours| Duration::from_secs(hours * 3600),
        b"M" => |minutes| Duration::from_secs(minutes * 60),
        b"S" => Duration::from_secs,
        b"m" => Duration::from_millis,
        b"u" => Duration::from_micros,
        b"n" => Duration::from_nanos,
        _ => {
            return Err(malformed(format!(
                "transport: timeout unit is not recognized: {text:?}"
            )));
        }
    };

    let digits = String::from_utf8_lossy(digits);
    match digits.parse::<u64>() {
        // Rust's parser accepts a plus sign, but Go's does not.
        Ok(number) if !digits.starts_with('+') => Ok(unit(number)),
        Ok(_) | Err(_) => Err(malformed(format!(
            "strconv.ParseUint: parsing {digits:?}: invalid syntax"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_parsing_matches_grpc_go() {
        for (text, expected) in [
            ("1n", Ok(Duration::from_nanos(1))),
            ("99999999H", Ok(Duration::from_secs(99_999_999 * 3600))),
            ("15S", Ok(Duration::from_secs(15))),
            ("2M", Ok(Duration::from_secs(120))),
            ("7m", Ok(Duration::from_millis(7))),
            ("0u", Ok(Duration::ZERO)),
            ("n", Err("transport: timeout string is too short: \"n\"")),
            ("", Err("transport: timeout string is too short: \"\"")),
            (
                "123456789n",
                Err("transport: timeout string is too long: \"123456789n\""),
            ),
            (
                "10",
                Err("transport: timeout unit is not recognized: \"10\""),
            ),
            (
                "-1S",
                Err("strconv.ParseUint: parsing \"-1\": invalid syntax"),
            ),
            (
                "+1S",
                Err("strconv.ParseUint: parsing \"+1\": invalid syntax"),
            ),
        ] {
            let parsed =
                parse_timeout(text.as_bytes()).map_err(|status| status.message().to_owned());
            let expected = expected.map_err(|reason| format!("malformed grpc-timeout: {reason}"));
            assert_eq!(parsed, expected, "{text}");
        }
    }
}
