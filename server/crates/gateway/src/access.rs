//! Access control for HTTP by host name and origin: `--host-whitelist` and `--cors`.

use std::collections::HashSet;

use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use metastore_grpc::http_response::{self, HttpResponse};

use crate::json;

const WILDCARD: &str = "*";

/// The allowed origins and host names.
pub struct AccessRules {
    origins: HashSet<String>,
    hosts: HashSet<String>,
}

impl AccessRules {
    /// Builds the rules from `--cors` (origins) and `--host-whitelist` (hosts). An empty list allows everything.
    pub fn new(origins: &[String], hosts: &[String]) -> Self {
        Self { origins: origins.iter().cloned().collect(), hosts: hosts.iter().cloned().collect() }
    }

    /// Returns the error response if the request's host or origin is not allowed.
    pub fn rejection<B>(&self, request: &Request<B>, is_tls: bool) -> Option<HttpResponse> {
        self.check_host(request, is_tls).or_else(|| self.check_origin(request))
    }

    /// Rejects unknown host names, to prevent DNS rebinding (CVE-2018-5702). TLS connections are not vulnerable.
    fn check_host<B>(&self, request: &Request<B>, is_tls: bool) -> Option<HttpResponse> {
        if is_tls || allows(&self.hosts, None) {
            return None;
        }
        let host = strip_port(&request_host(request));
        if allows(&self.hosts, Some(&host)) {
            return None;
        }
        tracing::warn!(host, "rejected an HTTP request for a host that is not in --host-whitelist");
        Some(http_response::error(StatusCode::MISDIRECTED_REQUEST, &unknown_host_message(&host)))
    }

    /// Rejects cross-origin writes and websockets. CORS headers alone would not stop them: browsers send some of these
    /// requests without a preflight, and at most hide the response from the page.
    fn check_origin<B>(&self, request: &Request<B>) -> Option<HttpResponse> {
        let origin = request.headers().get(header::ORIGIN)?;
        let is_read_only =
            matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS)
                && !request.headers().contains_key(header::UPGRADE);
        if is_read_only || self.allows_origin(origin) {
            return None;
        }
        let origin = String::from_utf8_lossy(origin.as_bytes());
        let host = origin.split_once("://").map(|(_, host)| host);
        if host == Some(&*request_host(request)) {
            return None;
        }
        tracing::warn!(
            %origin,
            "rejected an HTTP request from an origin that is not in --cors"
        );
        Some(http_response::error(
            StatusCode::FORBIDDEN,
            &format!("--cors does not allow the origin of this web page, {origin:?}.\n"),
        ))
    }

    fn allows_origin(&self, origin: &HeaderValue) -> bool {
        let Ok(origin) = origin.to_str() else {
            return allows(&self.origins, None);
        };
        // An origin in `--cors` always includes a port, but browsers omit the default port from the `Origin` header.
        let port = if origin.starts_with("https:") { 443 } else { 80 };
        [origin, &format!("{origin}:{port}")]
            .into_iter()
            .any(|origin| allows(&self.origins, Some(origin)))
    }

    /// Adds the CORS headers if the origin is allowed.
    pub fn add_cors_headers(&self, origin: Option<HeaderValue>, headers: &mut HeaderMap) {
        let allowed = if allows(&self.origins, None) {
            HeaderValue::from_static(WILDCARD)
        } else {
            match origin.filter(|origin| self.allows_origin(origin)) {
                Some(origin) => origin,
                None => return,
            }
        };
        headers.insert(
            header::ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
        );
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
        // The plain HTTP API sets its own list of allowed headers.
        headers
            .entry(header::ACCESS_CONTROL_ALLOW_HEADERS)
            .or_insert(HeaderValue::from_static("accept, content-type, authorization"));
    }
}

/// Whether `list` allows `name`. Pass `None` to test whether it allows all names. An empty list, or one with `*`,
/// allows everything.
fn allows(list: &HashSet<String>, name: Option<&str>) -> bool {
    list.is_empty() || list.contains(WILDCARD) || name.is_some_and(|name| list.contains(name))
}

/// Returns the request's authority or `Host` header.
fn request_host<B>(request: &Request<B>) -> String {
    request
        .uri()
        .authority()
        .map(ToString::to_string)
        .or_else(|| {
            let host = request.headers().get(header::HOST)?;
            Some(String::from_utf8_lossy(host.as_bytes()).into_owned())
        })
        .unwrap_or_default()
}

fn strip_port(authority: &str) -> String {
    let without_port = match authority.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') && !port.contains(']') => host,
        Some((host, _)) if host.starts_with('[') && host.ends_with(']') => &host[1..host.len() - 1],
        _ => authority,
    };
    without_port.to_owned()
}

fn unknown_host_message(host: &str) -> String {
    format!(
        "This member does not accept requests for the host {host:?}.\n\n\
         A malicious web page can point its own host name at this member, and then read and write the\n\
         store from the browser of a visitor (\"DNS rebinding\", CVE-2018-5702). Without TLS only the names in\n\
         --host-whitelist are accepted. Use a listed name, add this host to the list, or use TLS.\n"
    )
}

/// Rewrites `/v3beta/` to `/v3/`.
pub fn rewrite_beta_path<B>(request: &mut Request<B>) {
    let Some(rest) = request.uri().path().strip_prefix(json::BETA_PREFIX) else {
        return;
    };
    let path = format!("{}{rest}", json::PREFIX);
    let path = match request.uri().query() {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = path.parse().ok();
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_stripped_from_a_host_name() {
        for (host, expected) in [
            ("example.com:2379", "example.com"),
            ("example.com", "example.com"),
            ("[::1]:2379", "::1"),
            ("[::1]", "[::1]"),
            ("", ""),
        ] {
            assert_eq!(strip_port(host), expected, "{host}");
        }
    }
}
