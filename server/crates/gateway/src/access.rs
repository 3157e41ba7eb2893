//! Stops web pages of other origins (*foreign* pages) from using a visitor's browser to reach a
//! member: `--cors` and `--host-whitelist`.
//!
//! A page can reach a member in two ways. It can send requests to the member's address, and the
//! browser then names the page in `Origin`. Or it can point its own host name at that address (DNS
//! rebinding, CVE-2018-5702), which shows in `Host`. Unlike etcd, a member stops both by default.

use std::collections::HashSet;
use std::net::IpAddr;

use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use metastore_grpc::connection::TlsMarker;
use metastore_grpc::http_response::{self, HttpResponse};

const WILDCARD: &str = "*";
/// Top-level domains in which nobody can register a name.
const LOCAL_DOMAINS: [&str; 5] = ["localhost", "local", "localdomain", "internal", "svc"];

/// The allowed origins and host names.
pub struct AccessRules {
    origins: HashSet<String>,
    hosts: HashSet<String>,
    advertised_hosts: HashSet<String>,
}

/// Why a request is rejected.
pub enum Rejection {
    /// Its `Host` is not allowed.
    Host(String),
    /// Its `Origin` is not allowed.
    Origin(String),
    /// It has no `Origin`, but a foreign page may have caused it, with a link or an embedded URL.
    Navigation,
}

impl Rejection {
    /// The reason, in one line.
    pub fn reason(&self) -> String {
        match self {
            Self::Host(host) => format!("--host-whitelist does not allow the host {host:?}"),
            Self::Origin(origin) => {
                format!("--cors does not allow the origin of this web page, {origin:?}")
            }
            Self::Navigation => {
                "--cors does not allow other pages to open or embed this URL".into()
            }
        }
    }

    /// The response for the client.
    pub fn response(&self) -> HttpResponse {
        match self {
            Self::Host(host) => {
                http_response::error(StatusCode::MISDIRECTED_REQUEST, &unknown_host_message(host))
            }
            Self::Origin(_) | Self::Navigation => {
                http_response::error(StatusCode::FORBIDDEN, &self.reason())
            }
        }
    }
}

impl AccessRules {
    /// Builds the rules from `--cors`, `--host-whitelist` and the hosts of the advertised URLs.
    pub fn new(origins: &[String], hosts: &[String], advertised_hosts: &[String]) -> Self {
        Self {
            origins: origins.iter().cloned().collect(),
            hosts: hosts.iter().cloned().collect(),
            advertised_hosts: advertised_hosts
                .iter()
                .map(|host| host.to_lowercase())
                .collect(),
        }
    }

    /// Checks a request's host and origin. `is_extension` is set for the routes that etcd lacks,
    /// where even a GET can return keys.
    pub fn rejection<B>(&self, request: &Request<B>, is_extension: bool) -> Option<Rejection> {
        self.check_host(request, is_extension)
            .or_else(|| self.check_origin(request, is_extension))
    }

    fn check_host<B>(&self, request: &Request<B>, is_extension: bool) -> Option<Rejection> {
        // TLS prevents DNS rebinding, because an attacker's host name does not match the member's
        // certificate.
        if request.extensions().get::<TlsMarker>().is_some() {
            return None;
        }

        let host = strip_port(&request_host(request));
        let is_allowed = if self.hosts.is_empty() {
            // Browsers add these headers, and a page cannot remove them. A same-origin GET has no
            // `Origin`, so `Accept-Language` is what identifies a browser there.
            let headers = request.headers();
            let is_private = is_extension || request.uri().path().starts_with("/debug/");
            let may_be_page = headers.contains_key(header::ORIGIN)
                || is_private && headers.contains_key(header::ACCEPT_LANGUAGE);
            !may_be_page || self.is_own_name(&host.to_lowercase())
        } else {
            allows(&self.hosts, &host)
        };
        (!is_allowed).then_some(Rejection::Host(host))
    }

    /// Whether `host` is safe from DNS rebinding, because an attacker cannot control the address
    /// that it resolves to.
    fn is_own_name(&self, host: &str) -> bool {
        let is_local = match host.rsplit_once('.') {
            Some((_, domain)) => LOCAL_DOMAINS.contains(&domain),
            None => true,
        };
        is_local || host.parse::<IpAddr>().is_ok() || self.advertised_hosts.contains(host)
    }

    /// CORS headers alone would not stop writes and websockets: browsers send some of them without
    /// a preflight, and at most hide the response from the page.
    fn check_origin<B>(&self, request: &Request<B>, is_extension: bool) -> Option<Rejection> {
        let Some(origin) = request.headers().get(header::ORIGIN) else {
            // A page could embed the URL of a key, and learn whether the key exists from whether it
            // loads.
            let is_allowed = !is_extension || self.origins.contains(WILDCARD);
            return (!is_allowed && may_be_foreign(request)).then_some(Rejection::Navigation);
        };

        let is_harmless = match *request.method() {
            Method::OPTIONS => true,
            Method::GET | Method::HEAD => {
                !is_extension && !request.headers().contains_key(header::UPGRADE)
            }
            _ => false,
        };

        let is_allowed = is_harmless || self.allows_origin(origin) || is_same_origin(request);
        (!is_allowed).then(|| Rejection::Origin(String::from_utf8_lossy(origin.as_bytes()).into()))
    }

    fn allows_origin(&self, origin: &HeaderValue) -> bool {
        let origin = origin.to_str().unwrap_or_default();
        // An origin in `--cors` always includes a port, but browsers omit the default port from the
        // `Origin` header.
        let port = if origin.starts_with("https:") {
            443
        } else {
            80
        };
        allows(&self.origins, origin) || allows(&self.origins, &format!("{origin}:{port}"))
    }

    /// Adds the headers that tell a browser which pages may read the response.
    pub fn add_cors_headers(
        &self,
        origin: Option<HeaderValue>,
        is_extension: bool,
        headers: &mut HeaderMap,
    ) {
        if is_extension {
            // A page must not load a value as a script or an image, which sends no `Origin`.
            headers.insert(
                "cross-origin-resource-policy",
                HeaderValue::from_static("same-origin"),
            );
        }

        // A client that is not a page gets the same response as from etcd with its defaults.
        let is_like_etcd = origin.is_none() && self.origins.is_empty() && !is_extension;
        let allowed = if self.origins.contains(WILDCARD) || is_like_etcd {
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
            .or_insert(HeaderValue::from_static(
                "accept, content-type, authorization",
            ));
    }
}

fn allows(list: &HashSet<String>, name: &str) -> bool {
    list.contains(WILDCARD) || list.contains(name)
}

/// Whether a page of another origin may have made a request.
pub fn may_be_foreign<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    match headers.get("sec-fetch-site") {
        Some(site) => site != "same-origin" && site != "none",
        None if headers.contains_key(header::ORIGIN) => !is_same_origin(request),
        // Without TLS, a browser reveals that it is navigating, but not which page started that.
        None => headers.contains_key(header::UPGRADE_INSECURE_REQUESTS),
    }
}

/// Whether a request comes from a page that this member has served. A page can forge neither
/// header.
fn is_same_origin<B>(request: &Request<B>) -> bool {
    // Browsers send this only with TLS or to localhost. It survives a proxy that rewrites `Host`.
    if let Some(site) = request.headers().get("sec-fetch-site") {
        return site == "same-origin";
    }

    let origin = request
        .headers()
        .get(header::ORIGIN)
        .and_then(|origin| origin.to_str().ok());
    let authority = origin
        .and_then(|origin| origin.split_once("://"))
        .map(|(_, rest)| rest);
    authority == Some(&*request_host(request))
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
         store from the browser of a visitor (\"DNS rebinding\", CVE-2018-5702). Add this host to\n\
         --host-whitelist, use a name that the member accepts, or use TLS.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn by_default_only_pages_need_a_known_host() {
        let rules = AccessRules::new(&[], &[], &["Store.example.com".to_owned()]);
        let is_rejected = |host: &str, name: &str, value: &str, is_extension| {
            let request = Request::get("/").header("host", host).header(name, value);
            rules
                .rejection(&request.body(()).expect("a request"), is_extension)
                .is_some()
        };

        for (host, is_known) in [
            ("localhost:2379", true),
            ("10.0.0.1:2379", true),
            ("[::1]:2379", true),
            ("metastore", true),
            ("store.default.svc.cluster.local", true),
            ("store.example.com:2379", true),
            ("evil.example:2379", false),
            ("evil.example.:2379", false),
            ("localhost.evil.example", false),
            ("127.0.0.1.evil.example", false),
        ] {
            let origin = format!("http://{host}");
            assert_eq!(
                is_rejected(host, "origin", &origin, false),
                !is_known,
                "{host}"
            );
            assert_eq!(
                is_rejected(host, "accept-language", "en", true),
                !is_known,
                "{host}"
            );
            assert!(!is_rejected(host, "accept-language", "*", false), "{host}");
            assert!(!is_rejected(host, "user-agent", "curl", true), "{host}");
        }
    }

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
