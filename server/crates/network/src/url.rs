//! Listen and advertise URLs.

use std::fmt;
use std::net::IpAddr;

/// An invalid URL, with the same messages as etcd. Report it as a usage error.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum UrlError {
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    #[error("URL address does not have the form \"host:port\": {0}")]
    Address(String),
    #[error("URL must not contain a path: {0}")]
    Path(String),
    #[error("parse {0:?}: missing protocol scheme")]
    NoScheme(String),
    #[error("parse {0:?}: first path segment in URL cannot contain colon")]
    ColonInPath(String),
    #[error("parse {url:?}: invalid port {port:?} after host")]
    Port { url: String, port: String },
}

/// A URL scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Scheme {
    /// Plain TCP.
    Http,
    /// TLS over TCP.
    Https,
    /// A Unix domain socket.
    Unix,
    /// TLS over a Unix domain socket.
    Unixs,
}

impl Scheme {
    /// The scheme without `://`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Unix => "unix",
            Self::Unixs => "unixs",
        }
    }

    /// True for schemes whose traffic is encrypted.
    #[must_use]
    pub const fn is_secure(self) -> bool {
        matches!(self, Self::Https | Self::Unixs)
    }
}

/// A URL from a flag such as `--listen-client-urls`.
///
/// Like etcd's `types.NewURLs`, it accepts only a scheme with `host:port` or a socket path.
///
/// # Examples
/// ```
/// let url = metastore_network::ListenUrl::parse("https://10.0.0.1:2379")?;
/// assert!(url.scheme.is_secure() && url.port == 2379);
/// # Ok::<(), metastore_network::UrlError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ListenUrl {
    /// The scheme.
    pub scheme: Scheme,
    /// A host name or an address without brackets. For Unix sockets, the part of the path before
    /// the first slash, which is usually empty.
    pub host: String,
    /// The port; 0 lets the system choose. Always 0 for Unix sockets.
    pub port: u16,
    /// `host:port` or the socket path, exactly as written. It must not be normalized, because the
    /// member ID is a hash of it.
    authority: String,
}

impl ListenUrl {
    /// Parses one URL by etcd's rules.
    ///
    /// # Errors
    /// A [`UrlError`] with etcd's message. Fix the URL.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        let Some((scheme, rest)) = split_scheme(text)? else {
            return Err(UrlError::Scheme(text.to_owned()));
        };
        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => {
                return Err(UrlError::Scheme(text.to_owned()));
            }
        };

        let authority = rest.strip_prefix("//").unwrap_or(rest);
        match scheme {
            Scheme::Unix | Scheme::Unixs => Ok(Self {
                scheme,
                host: authority.split('/').next().unwrap_or_default().to_owned(),
                port: 0,
                authority: authority.to_owned(),
            }),
            Scheme::Http | Scheme::Https => {
                let end = authority.find(['/', '?', '#']).unwrap_or(authority.len());
                let (address, path) = authority.split_at(end);
                let Some((host, port)) = split_host_port(address) else {
                    return Err(UrlError::Address(text.to_owned()));
                };
                let Ok(port) = (if port.is_empty() {
                    Ok(0)
                } else {
                    port.parse::<u16>()
                }) else {
                    return Err(UrlError::Port {
                        url: text.to_owned(),
                        port: format!(":{port}"),
                    });
                };
                if !path.is_empty() {
                    return Err(UrlError::Path(text.to_owned()));
                }

                Ok(Self {
                    scheme,
                    host: decode_zone(host),
                    port,
                    authority: address.to_owned(),
                })
            }
        }
    }

    /// Parses a comma-separated list and sorts it lexicographically, as etcd does.
    ///
    /// # Errors
    /// The [`UrlError`] of the first invalid URL. Fix the list.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, UrlError> {
        let mut urls = text
            .split(',')
            .map(Self::parse)
            .collect::<Result<Vec<Self>, UrlError>>()?;
        urls.sort_by_cached_key(ToString::to_string);
        Ok(urls)
    }

    /// Builds a URL from its parts.
    #[must_use]
    pub fn from_parts(scheme: Scheme, host: &str, port: u16) -> Self {
        let authority = if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };
        Self {
            scheme,
            host: host.to_owned(),
            port,
            authority,
        }
    }

    /// `host:port` as written (an IPv6 address keeps its brackets); the path for Unix sockets.
    #[must_use]
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// The socket path, for `unix` and `unixs`.
    #[must_use]
    pub fn socket_path(&self) -> Option<&str> {
        self.is_unix().then_some(self.authority.as_str())
    }

    /// True for Unix domain sockets.
    #[must_use]
    pub const fn is_unix(&self) -> bool {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs)
    }

    /// The IP address to bind to. `localhost` maps to 127.0.0.1 without a lookup. Returns `None`
    /// for Unix sockets and for other host names.
    #[must_use]
    pub fn bind_address(&self) -> Option<IpAddr> {
        if self.is_unix() {
            return None;
        }
        match self.host.as_str() {
            "localhost" => Some(IpAddr::from([127, 0, 0, 1])),
            host => host
                .split('%')
                .next()
                .and_then(|address| address.parse().ok()),
        }
    }
}

impl fmt::Display for ListenUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}", self.scheme.as_str(), self.authority)
    }
}

/// Formats URLs as a comma-separated list.
#[must_use]
pub fn join(urls: &[ListenUrl]) -> String {
    urls.iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

/// Splits off the scheme as Go's `url.Parse` does; `None` when there is none.
fn split_scheme(text: &str) -> Result<Option<(&str, &str)>, UrlError> {
    let Some(colon) = text.find(':') else {
        return Ok(None);
    };
    let scheme = &text[..colon];
    let rest = &text[colon + 1..];
    if scheme.is_empty() {
        return Err(UrlError::NoScheme(text.to_owned()));
    }
    if scheme.contains(['/', '?', '#']) {
        return Ok(None);
    }
    let is_scheme = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.'));
    if !is_scheme {
        return Err(UrlError::ColonInPath(text.to_owned()));
    }
    Ok(Some((scheme, rest)))
}

/// In a URL, the `%` before the zone of an IPv6 address is written `%25`.
pub(crate) fn decode_zone(host: &str) -> String {
    host.replacen("%25", "%", 1)
}

/// Like Go's `net.SplitHostPort`. Strips the brackets from an IPv6 host. The port may be empty.
pub(crate) fn split_host_port(address: &str) -> Option<(&str, &str)> {
    if let Some(rest) = address.strip_prefix('[') {
        let (host, after) = rest.split_once(']')?;
        return Some((host, after.strip_prefix(':')?));
    }
    let (host, port) = address.rsplit_once(':')?;
    (!host.contains(':')).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_parse_and_round_trip() {
        for (text, host, port) in [
            ("http://localhost:2379", "localhost", 2379),
            ("http://0.0.0.0:0", "0.0.0.0", 0),
            ("https://[::1]:2380", "::1", 2380),
            ("http://[fe80::1%25eth0]:2380", "fe80::1%eth0", 2380),
            ("http://:2379", "", 2379),
            ("unix:///run/metastore.sock", "", 0),
            ("unix://localhost:m0", "localhost:m0", 0),
        ] {
            let url = ListenUrl::parse(text).expect(text);
            assert_eq!((url.host.as_str(), url.port), (host, port), "{text}");
            assert_eq!(url.to_string(), text);
        }
        let socket = ListenUrl::parse("unix:///run/metastore.sock").expect("valid");
        assert_eq!(socket.socket_path(), Some("/run/metastore.sock"));
    }

    #[test]
    fn invalid_urls_fail_with_the_etcd_message() {
        for (text, message) in [
            ("", "URL scheme must be http, https, unix, or unixs: "),
            (
                "mailto://127.0.0.1:2379",
                "URL scheme must be http, https, unix, or unixs: mailto://127.0.0.1:2379",
            ),
            (
                "localhost:1234",
                "URL scheme must be http, https, unix, or unixs: localhost:1234",
            ),
            (
                "http://127.0.0.1",
                "URL address does not have the form \"host:port\": http://127.0.0.1",
            ),
            (
                "http://127.0.0.1:2379/path",
                "URL must not contain a path: http://127.0.0.1:2379/path",
            ),
            (
                "http://127.0.0.1:2379/",
                "URL must not contain a path: http://127.0.0.1:2379/",
            ),
            (
                "://127.0.0.1:2379",
                "parse \"://127.0.0.1:2379\": missing protocol scheme",
            ),
            (
                "127.0.0.1:1234",
                "parse \"127.0.0.1:1234\": first path segment in URL cannot contain colon",
            ),
            (
                "http://a:x",
                "parse \"http://a:x\": invalid port \":x\" after host",
            ),
        ] {
            assert_eq!(ListenUrl::parse(text).expect_err(text).to_string(), message);
        }
    }

    #[test]
    fn lists_are_sorted_lexicographically() {
        let urls = ListenUrl::parse_list("http://b:1, http://a:2").expect("valid");
        assert_eq!(join(&urls), "http://a:2,http://b:1");
    }
}
