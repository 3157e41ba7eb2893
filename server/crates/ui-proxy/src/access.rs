//! Decides which requests are forwarded.

use std::net::SocketAddr;

use http::request::Parts;
use http::uri::Authority;
use http::{Method, StatusCode, Uri, header};
use subtle::ConstantTimeEq;

use crate::message::{Failure, STATUS_PATH};

/// The path of the login.
pub const AUTHENTICATE_PATH: &str = "/v3/auth/authenticate";

/// The first segment of every URL. The web UI uses only relative URLs, so it works below any path.
pub struct Secret(String);

impl Secret {
    /// Returns 128 bits from a cryptographically secure generator.
    pub fn generate() -> Self {
        Self(format!("{:032x}", rand::random::<u128>()))
    }

    /// Returns the URL of the web UI.
    pub fn url(&self, address: SocketAddr) -> String {
        format!("http://{address}/{}/ui/", self.0)
    }

    /// Returns the path and query after the secret, or `None` if the secret is wrong.
    fn strip(&self, uri: &Uri) -> Option<Uri> {
        let target = uri.path_and_query()?.as_str().strip_prefix('/')?;
        let (secret, rest) = target.split_at(target.find('/')?);
        let is_correct = bool::from(secret.as_bytes().ct_eq(self.0.as_bytes()));
        if !is_correct {
            return None;
        }
        rest.parse().ok()
    }
}

/// The kinds of routes that the web UI uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Needs no token: the files of the web UI, and the login.
    Public,
    /// The Overview's data, which must not wait for a quorum.
    Status,
    /// A request with one response.
    Unary,
    /// A request whose errors arrive within a stream, after the status 200.
    Stream,
}

impl Route {
    fn find(method: &Method, uri: &Uri) -> Option<Self> {
        let path = uri.path();
        let target = uri.path_and_query()?.as_str();
        // The web UI never spells a path like this.
        if path.contains("..") || path.contains('%') {
            return None;
        }

        match (method.as_str(), path) {
            ("POST", _) if target.split('&').next() == Some(STATUS_PATH) => Some(Self::Status),
            ("GET", _) if path.starts_with("/ui/") => Some(Self::Public),
            ("POST", AUTHENTICATE_PATH) => Some(Self::Public),
            ("POST", "/v3/watch" | "/v3/maintenance/snapshot") => Some(Self::Stream),
            ("POST", _) if path.starts_with("/v3/") => Some(Self::Unary),
            _ => None,
        }
    }
}

/// Returns the request's route, and its URI without the secret.
pub fn check(secret: &Secret, request: &Parts) -> Result<(Route, Uri), Failure> {
    // Prevents DNS rebinding. Any port is fine, because an SSH tunnel may change it.
    let host = request.headers.get(header::HOST);
    let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let Some(host) = host.filter(|host| ["127.0.0.1", "localhost"].contains(&host.host())) else {
        let message = "The host in the URL must be 127.0.0.1 or localhost.";
        return Err(Failure::new(StatusCode::MISDIRECTED_REQUEST, message));
    };

    let Some(uri) = secret.strip(&request.uri) else {
        let message = "Open the complete URL that the command printed. It changes with each start.";
        return Err(Failure::new(StatusCode::FORBIDDEN, message));
    };

    // The page itself is opened from elsewhere: from a terminal, or from the redirect file.
    let is_page = request.method == Method::GET && uri.path() == "/ui/";
    if !is_page && is_cross_origin(request, &host) {
        let message = "Requests from other web pages are not allowed.";
        return Err(Failure::new(StatusCode::FORBIDDEN, message));
    }

    match Route::find(&request.method, &uri) {
        Some(route) => Ok((route, uri)),
        None => Err(Failure::new(
            StatusCode::NOT_FOUND,
            "This proxy serves only the web UI.",
        )),
    }
}

/// Whether a browser sent the request for another origin. A page on another port is `same-site`.
fn is_cross_origin(request: &Parts, host: &Authority) -> bool {
    let own_origin = format!("http://{host}");
    let mut origins = request.headers.get_all(header::ORIGIN).iter();
    let mut sites = request.headers.get_all("sec-fetch-site").iter();
    origins.any(|origin| origin != own_origin.as_str())
        || sites.any(|site| site != "same-origin" && site != "none")
}
