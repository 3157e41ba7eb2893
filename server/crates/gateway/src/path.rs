//! Reads a request's path as etcd does.
//!
//! A reverse proxy may allow or deny requests by their path. If a member interpreted a path
//! differently, a client could bypass those rules. So a path with dot segments or empty segments is
//! redirected to its canonical form, which then passes through the proxy again.

use http::{HeaderValue, Method, Request, StatusCode, Uri, header};
use metastore_grpc::ResponseBody;
use metastore_grpc::http_response::{HttpResponse, PLAIN_TEXT, text};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::json::{BETA_PREFIX, PREFIX};

/// What Go escapes in the path of a redirect.
const ESCAPED_IN_LOCATION: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'-')
    .remove(b'.')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@')
    .remove(b'_')
    .remove(b'~');

/// Removes empty segments and dot segments. A path is canonical if this does not change it.
pub fn clean(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            segment => segments.push(segment),
        }
    }

    let has_final_slash = path.ends_with('/') && !segments.is_empty();
    let end = if has_final_slash { "/" } else { "" };
    format!("/{}{end}", segments.join("/"))
}

/// Applies the synonyms that etcd accepts in any path: escaped letters, digits, `-` and `_`, and
/// `/v3beta/` for `/v3/`. Returns `None` if an escape is malformed.
pub fn expand_synonyms(path: &str) -> Option<String> {
    let mut parts = path.split('%');
    let mut expanded = parts.next()?.to_owned();
    for part in parts {
        let digits = part.get(..2)?;
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }

        let byte = u8::from_str_radix(digits, 16).ok()?;
        if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
            expanded.push(byte.into());
            expanded.push_str(&part[2..]);
        } else {
            expanded.push('%');
            expanded.push_str(part);
        }
    }

    Some(match expanded.strip_prefix(BETA_PREFIX) {
        Some(rest) => format!("{PREFIX}{rest}"),
        None => expanded,
    })
}

/// Replaces a request's path, and keeps its query. Does nothing if `path` is not valid.
pub fn replace<B>(request: &mut Request<B>, path: &str) {
    if request.uri().path() == path {
        return;
    }

    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = with_query(path, request.uri()).parse().ok();
    if parts.path_and_query.is_some()
        && let Ok(uri) = Uri::from_parts(parts)
    {
        *request.uri_mut() = uri;
    }
}

/// etcd's response to a malformed escape.
pub fn bad_request() -> HttpResponse {
    text(StatusCode::BAD_REQUEST, PLAIN_TEXT, "400 Bad Request")
}

/// etcd's redirect to a canonical path.
pub fn redirect<B>(request: &Request<B>, path: &str) -> HttpResponse {
    let path = utf8_percent_encode(path, ESCAPED_IN_LOCATION).to_string();
    let location = with_query(&path, request.uri());

    let mut response = if matches!(*request.method(), Method::GET | Method::HEAD) {
        let link = escape_html(&location);
        let body = format!("<a href=\"{link}\">Temporary Redirect</a>.\n\n");
        text(StatusCode::OK, "text/html; charset=utf-8", body)
    } else {
        HttpResponse::new(ResponseBody::default())
    };
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    if let Ok(location) = HeaderValue::try_from(location) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

fn with_query(path: &str, uri: &Uri) -> String {
    match uri.query() {
        None | Some("") => path.to_owned(),
        Some(query) => format!("{path}?{query}"),
    }
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&#34;")
        .replace('\'', "&#39;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_escape_becomes_a_separator_or_a_dot_segment() {
        for (path, expanded) in [
            ("/he%61lth", Some("/health")),
            ("/v3bet%61/kv/range", Some("/v3/kv/range")),
            ("/metrics/%2e%2E/v3", Some("/metrics/%2e%2E/v3")),
            ("/metrics%2f..%2fv3", Some("/metrics%2f..%2fv3")),
            ("/%2561", Some("/%2561")),
            ("/%zz", None),
            ("/%+1", None),
            ("/%6", None),
        ] {
            assert_eq!(expand_synonyms(path).as_deref(), expanded, "{path}");
        }
    }

    #[test]
    fn a_redirect_stays_on_its_host() {
        for path in ["//evil.example", "//\\evil.example", "/a/..//evil.example"] {
            let response = redirect(&Request::new(()), &clean(path));
            let location = response.headers()[header::LOCATION].as_bytes();
            assert!(!b"/\\".contains(&location[1]), "{path}");
        }
    }
}
