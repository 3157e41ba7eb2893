//! Errors in the form of RFC 9457 (`application/problem+json`).

use http::{HeaderName, HeaderValue, Method, Response, StatusCode, header};
use metastore_grpc::{ResponseBody, http_response};
use metastore_proto::error_text::EtcdError;
use tonic::{Code, Status};

use crate::json::http_status;

/// The `Retry-After` value for `Unavailable` errors.
const RETRY_AFTER_SECONDS: &str = "1";

/// A response that describes what went wrong.
#[derive(Debug)]
pub struct Problem {
    status: StatusCode,
    detail: String,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Problem {
    /// Creates a problem with this status.
    pub fn new(status: StatusCode, detail: &str) -> Self {
        Self {
            status,
            detail: detail.to_owned(),
            headers: Vec::new(),
        }
    }

    /// The request is invalid.
    pub fn bad_request(detail: &str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    /// The body exceeds `--max-request-bytes`.
    pub fn too_large(limit_bytes: usize) -> Self {
        Self::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            &format!("the body is larger than {limit_bytes} bytes (--max-request-bytes)"),
        )
    }

    /// The resource does not support this method.
    pub fn method_not_allowed(methods: &[Method]) -> Self {
        let names: Vec<_> = methods.iter().map(Method::as_str).collect();
        let mut problem = Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "the resource does not support this method",
        );
        if let Ok(value) = HeaderValue::from_str(&names.join(", ")) {
            problem.headers.push((header::ALLOW, value));
        }
        problem
    }

    /// Whether the request definitely had no effect. After a timeout, for example, its outcome is
    /// unknown.
    pub fn is_rejection(&self) -> bool {
        matches!(
            self.status,
            StatusCode::BAD_REQUEST
                | StatusCode::FORBIDDEN
                | StatusCode::PRECONDITION_FAILED
                | StatusCode::PAYLOAD_TOO_LARGE
        )
    }

    /// Adds a header.
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Builds the `application/problem+json` response.
    pub fn into_response(self) -> Response<ResponseBody> {
        let body = serde_json::json!({
            "title": self.status.canonical_reason().unwrap_or("Error"),
            "status": self.status.as_u16(),
            "detail": self.detail,
        });
        let mut response =
            http_response::text(self.status, "application/problem+json", body.to_string());
        response.headers_mut().extend(self.headers);
        response
    }
}

/// Maps a status to HTTP. Some of etcd's errors have a more specific HTTP status than their gRPC
/// code.
fn to_http_status(status: &Status) -> StatusCode {
    const OVERRIDES: [(EtcdError, StatusCode); 7] = [
        (EtcdError::UserEmpty, StatusCode::UNAUTHORIZED),
        (EtcdError::AuthOldRevision, StatusCode::UNAUTHORIZED),
        (EtcdError::Compacted, StatusCode::GONE),
        (EtcdError::NoSpace, StatusCode::INSUFFICIENT_STORAGE),
        (EtcdError::RequestTooLarge, StatusCode::PAYLOAD_TOO_LARGE),
        (EtcdError::LeaseNotFound, StatusCode::NOT_FOUND),
        (
            EtcdError::RequestTooManyRequests,
            StatusCode::TOO_MANY_REQUESTS,
        ),
    ];
    OVERRIDES
        .iter()
        .find(|(error, _)| error.matches(status))
        .map_or_else(|| http_status(status.code()), |(_, status)| *status)
}

impl From<prost::DecodeError> for Problem {
    fn from(error: prost::DecodeError) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, &error.to_string())
    }
}

impl From<Status> for Problem {
    fn from(status: Status) -> Self {
        let mut problem = Self::new(to_http_status(&status), status.message());
        if problem.status == StatusCode::UNAUTHORIZED {
            let scheme = HeaderValue::from_static("Bearer");
            problem.headers.push((header::WWW_AUTHENTICATE, scheme));
        }
        if status.code() == Code::Unavailable {
            let delay = HeaderValue::from_static(RETRY_AFTER_SECONDS);
            problem.headers.push((header::RETRY_AFTER, delay));
        }
        problem
    }
}
