//! The static files of the web UI, under `/ui/`.
//!
//! The UI uses the JSON gateway, and a few more POSTs under `/v3/`, so it has exactly the
//! permissions of its user.

use std::io::Write;
use std::sync::{LazyLock, OnceLock};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderValue, Method, Request, StatusCode, header};
use metastore_grpc::http_response::{HttpResponse, method_not_allowed, not_found, text};

const PREFIX: &str = "/ui/";

/// A file under `/ui/`.
struct Asset {
    name: &'static str,
    content: &'static [u8],
    /// The gzipped content, computed on first use.
    compressed: OnceLock<Bytes>,
}

macro_rules! files {
    ($($name:literal)*) => {
        vec![$(Asset {
            name: $name,
            content: include_bytes!(concat!("../ui/", $name)),
            compressed: OnceLock::new(),
        }),*]
    };
}

static ASSETS: LazyLock<Vec<Asset>> = LazyLock::new(|| {
    files! {
        "index.html" "style.css" "main.js" "elements.js" "api.js" "bytes.js" "recent.js" "overview.js" "plot.js"
        "keys.js" "key.js" "store.js" "value.js" "kubernetes.js" "kubernetes.txt" "watch.js" "leases.js" "users.js"
        "maintenance.js" "archive.js" "actions.js" "errors.js" "editor.js" "search.js"
    }
});

impl Asset {
    fn content_type(&self) -> &'static str {
        match self.name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            _ => "text/plain; charset=utf-8",
        }
    }

    fn serve<B>(&self, request: &Request<B>) -> HttpResponse {
        let accepted = request.headers().get(header::ACCEPT_ENCODING);
        let accepted = accepted.and_then(|accepted| accepted.to_str().ok());
        let accepts_gzip = accepted.is_some_and(|accepted| accepted.contains("gzip"));
        let mut response = if accepts_gzip {
            let compressed = self.compressed.get_or_init(|| compress(self.content));
            text(StatusCode::OK, self.content_type(), compressed.clone())
        } else {
            text(StatusCode::OK, self.content_type(), self.content)
        };
        let headers = response.headers_mut();
        if accepts_gzip {
            headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
        response
    }
}

/// Strips comment lines and indentation, which saves over 10%, and gzips the rest. A JSDoc comment
/// that begins a line must also end one.
fn compress(content: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    let mut is_in_jsdoc = false;
    let mut is_comment = |line: &[u8]| {
        let is_jsdoc = is_in_jsdoc || line.starts_with(b"/**");
        is_in_jsdoc = is_jsdoc && !line.trim_ascii_end().ends_with(b"*/");
        is_jsdoc || line.starts_with(b"//")
    };
    content
        .split_inclusive(|byte| *byte == b'\n')
        .map(<[u8]>::trim_ascii_start)
        .filter(|line| !is_comment(line))
        .try_for_each(|line| encoder.write_all(line))
        .and_then(|()| encoder.finish())
        .expect("writing to a Vec cannot fail")
        .into()
}

/// The content security policy allows only these files and this origin. Markup in a key or a value
/// is therefore harmless, even if the UI failed to escape it.
const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      worker-src 'none'; img-src data:; form-action 'none'; \
                      base-uri 'none'; frame-ancestors 'none'";

/// The web UI of a member.
#[derive(Clone, Copy, Debug)]
pub struct Ui {
    /// Whether write actions are hidden.
    pub is_read_only: bool,
}

impl Ui {
    /// Handles a request for one of the web UI's files. Returns `None` for paths outside the web
    /// UI.
    pub fn serve<B>(&self, request: &Request<B>) -> Option<HttpResponse> {
        let path = request.uri().path();
        let file = match path.strip_prefix(PREFIX) {
            Some(file) => file,
            None if redirects_to_ui(request) => return Some(redirect()),
            None => return None,
        };
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Some(method_not_allowed("GET, HEAD"));
        }

        let name = if file.is_empty() { "index.html" } else { file };
        let asset = ASSETS.iter().find(|file| file.name == name);
        let mut response = match asset {
            Some(file) => file.serve(request),
            None if file == "settings.json" => {
                let settings = format!("{{\"readOnly\":{}}}\n", self.is_read_only);
                text(StatusCode::OK, "application/json", settings)
            }
            None => not_found(),
        };

        for (name, value) in [
            (header::CONTENT_SECURITY_POLICY, CSP),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
            // Always revalidate, because an upgrade changes the files.
            (header::CACHE_CONTROL, "no-cache"),
        ] {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_static(value));
        }
        Some(response)
    }
}

/// Whether a request is redirected to the web UI. Only browsers are redirected from `/`: other
/// clients get etcd's 404.
fn redirects_to_ui<B>(request: &Request<B>) -> bool {
    let accept = request.headers().get(header::ACCEPT);
    let is_browser = accept.is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"));
    request.uri().path() == "/ui" || (request.uri().path() == "/" && is_browser)
}

/// Redirects to the web UI. The location is relative, because a proxy may serve the member below a
/// path prefix.
fn redirect() -> HttpResponse {
    let mut response = text(
        StatusCode::TEMPORARY_REDIRECT,
        "text/plain; charset=utf-8",
        "",
    );
    let location = HeaderValue::from_static("ui/");
    response.headers_mut().insert(header::LOCATION, location);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stripping_jsdoc_comments_removes_no_code() {
        for Asset { name, content, .. } in ASSETS.iter() {
            for line in std::str::from_utf8(content).expect("text").lines() {
                let line = line.trim();
                let has_code_after_comment = line.starts_with(['/', '*']) && line.contains("*/ ");
                assert!(!has_code_after_comment, "{name}: {line}");
            }
        }
    }

    #[test]
    fn all_imported_files_are_served() {
        for Asset { name, content, .. } in ASSETS.iter() {
            let content = std::str::from_utf8(content).expect("text");
            for part in content.split("\"./").skip(1) {
                let import = part.split('"').next().unwrap_or_default();
                let is_served = ASSETS.iter().any(|file| file.name == import);
                assert!(is_served, "{name} imports {import}, which is not served");
            }
        }
    }
}
