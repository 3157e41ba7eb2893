//! Builds requests and responses. Headers are copied only if they are listed here.

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, header};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, Limited};
use serde_json::{Value, json};

/// The path and query of the Overview's data.
pub const STATUS_PATH: &str = "/v3/cluster/member/list?view=recent";
/// The request headers that are forwarded. `Referer` is left out because it contains the secret,
/// and `Cookie` because it belongs to other servers on this machine. Leaving out `Upgrade` disables
/// WebSockets, which the web UI does not use.
const REQUEST_HEADERS: &[&str] = &["accept-encoding", "authorization", "content-type"];
/// The member's CORS headers do not apply to the proxy.
const RESPONSE_HEADERS: &[&str] = &[
    "content-encoding",
    "content-security-policy",
    "content-type",
];
/// The limit for a response that the proxy reads itself: an error or a token.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// A response body: the member's, which is streamed, or the proxy's own.
pub type Body = BoxBody<Bytes, hyper::Error>;

/// An error response.
#[derive(Clone, Debug)]
pub struct Failure {
    pub status: StatusCode,
    pub message: String,
}

impl Failure {
    pub fn new(status: StatusCode, message: impl ToString) -> Self {
        Self {
            status,
            message: message.to_string(),
        }
    }

    /// Reads the member's error.
    pub async fn from_response(response: Response<Body>) -> Self {
        let status = response.status();
        let text = match read_text(response).await {
            Ok(text) => text,
            Err(failure) => return failure,
        };
        Self::new(
            status,
            json_field(&text, "message")
                .as_deref()
                .unwrap_or(text.trim()),
        )
    }

    /// Whether the same request would fail again.
    pub fn is_permanent(&self) -> bool {
        // As in etcd, a login fails with 500 if the user has no password: `togRPCError` does not
        // map `ErrNoPasswordUser`.
        [StatusCode::BAD_REQUEST, StatusCode::UNAUTHORIZED].contains(&self.status)
            || self.message.contains("authentication failed")
    }

    /// Returns the error in the format of the JSON gateway.
    pub fn into_response(self) -> Response<Body> {
        let body = json!({ "message": self.message }).to_string();
        let body = Full::<Bytes>::from(body).map_err(|never| match never {});
        let mut response = Response::new(body.boxed());
        *response.status_mut() = self.status;
        let content_type = HeaderValue::from_static("application/json");
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, content_type);
        response
    }
}

/// Reads a short response.
pub async fn read_text(response: Response<Body>) -> Result<String, Failure> {
    let body = Limited::new(response.into_body(), TEXT_BYTES_MAX)
        .collect()
        .await;
    let body = body.map_err(|error| Failure::new(StatusCode::BAD_GATEWAY, error))?;
    Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}

/// Returns a string field of a JSON object.
pub fn json_field(text: &str, name: &str) -> Option<String> {
    let object: Value = serde_json::from_str(text).ok()?;
    Some(object.get(name)?.as_str()?.to_owned())
}

/// Returns a GET request of the proxy's own.
pub fn get(path: &'static str) -> Request<Bytes> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::from_static(path);
    request
}

/// Returns the cheapest request that needs valid credentials, and no quorum.
pub fn status_probe() -> Request<Bytes> {
    let request = Request::post(format!("{STATUS_PATH}&seconds=0"));
    request.body(Bytes::new()).expect("a valid request")
}

/// Returns what the member gets of a browser's request.
pub fn for_member(head: &Parts, uri: Uri, body: Bytes) -> Request<Bytes> {
    let mut request = Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = uri;
    *request.headers_mut() = select(&head.headers, REQUEST_HEADERS);
    request
}

/// Returns what the browser gets of a response.
pub fn for_browser(mut response: Response<Body>) -> Response<Body> {
    let mut headers = select(response.headers(), RESPONSE_HEADERS);
    for (name, value) in [
        // Links to other members must not reveal the secret.
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Tells the web UI that it is behind this proxy, so that it can explain a failed
        // connection.
        (header::VIA, "1.1 metastore-ui-proxy"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }

    *response.headers_mut() = headers;
    response
}

fn select(headers: &HeaderMap, names: &[&str]) -> HeaderMap {
    let selected = headers
        .iter()
        .filter(|(name, _)| names.contains(&name.as_str()));
    selected
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}
