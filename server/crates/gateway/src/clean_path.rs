//! Path normalisation: `//health`, `/./health` and `/he%61lth` all become `/health`.
//!
//! etcd redirects such requests; MetaStore rewrites them. The plain HTTP API is exempt: keys may
//! hold any bytes.

use http::{Request, Uri};
use percent_encoding::percent_decode_str;

/// Removes empty segments, dot segments and percent-encoding from a request's path. A path that is
/// not valid without percent-encoding is left unchanged.
pub fn clean_path<B>(request: &mut Request<B>) {
    let uri = request.uri();
    let Ok(path) = percent_decode_str(uri.path()).decode_utf8() else {
        return;
    };

    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            segment => segments.push(segment),
        }
    }

    let slash = if path.ends_with('/') && !segments.is_empty() {
        "/"
    } else {
        ""
    };
    let mut clean = format!("/{}{slash}", segments.join("/"));
    if clean == uri.path() || clean.contains(['?', '%', '#']) {
        return;
    }

    if let Some(query) = uri.query() {
        clean = format!("{clean}?{query}");
    }
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = clean.parse().ok();
    if parts.path_and_query.is_some()
        && let Ok(uri) = Uri::from_parts(parts)
    {
        *request.uri_mut() = uri;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_paths_are_normalised() {
        for (path, clean) in [
            ("/health", "/health"),
            ("//health?x=%61", "/health?x=%61"),
            ("/a/.././he%61lth/", "/health/"),
            ("/../..", "/"),
            ("/", "/"),
            ("/v3//kv%2Frange", "/v3/kv/range"),
            ("/%zz", "/%zz"),
            ("/a%3Fb", "/a%3Fb"),
            ("/a%20b", "/a%20b"),
        ] {
            let mut request = Request::get(path).body(()).expect("a request");
            clean_path(&mut request);
            assert_eq!(request.uri().to_string(), clean, "{path}");
        }
    }
}
