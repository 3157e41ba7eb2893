//! Helpers for small HTTP responses that match those of Go's `net/http`, which etcd uses.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};

use crate::body::ResponseBody;

/// An HTTP response.
pub type HttpResponse = Response<ResponseBody>;

/// Go's content type for plain text.
pub const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// A response with a body of this type.
pub fn text(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> HttpResponse {
    let mut response = Response::new(ResponseBody::plain(body));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Go's `http.Error`: plain text with a trailing newline and `nosniff`.
pub fn error(status: StatusCode, body: &str) -> HttpResponse {
    let mut response = text(status, PLAIN_TEXT, format!("{body}\n"));
    response.headers_mut().insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}

/// A 404 response.
pub fn not_found() -> HttpResponse {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

/// A 405 response.
pub fn method_not_allowed(allowed: &'static str) -> HttpResponse {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response
        .headers_mut()
        .insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}
