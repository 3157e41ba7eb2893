//! Listen and advertise URLs.

use std::fmt;
use std::net::IpAddr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

// What Go's `url.URL.String` escapes in each part of a URL.
const USER_ESCAPES: &AsciiSet = &except(NON_ALPHANUMERIC, b"-_.~$&+,;=");
const PATH_ESCAPES: &AsciiSet = &except(NON_ALPHANUMERIC, b"-_.~$&+,;=/:@");
const FRAGMENT_ESCAPES: &AsciiSet = &except(NON_ALPHANUMERIC, b"-_.~$&+,;=/:@?!()*");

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
    #[error("parse {url:?}: invalid URL escape {escape:?}")]
    Escape { url: String, escape: String },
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
/// Like etcd's `types.NewURLs`, it accepts only a scheme with `host:port` or a socket path. User
/// information, a query and a fragment have no effect, but remain part of the URL's text.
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
    /// `host:port` as written, or the socket path.
    authority: String,
    /// The URL as Go spells it. It must not be normalized further, because the member ID is a hash
    /// of it.
    text: String,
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

        let (slashes, rest) = rest.split_at(if rest.starts_with("//") { 2 } else { 0 });
        let parts = UrlParts::split(rest);
        if let Some(escape) = parts.invalid_escape() {
            let url = text.to_owned();
            return Err(UrlError::Escape { url, escape });
        }

        if matches!(scheme, Scheme::Unix | Scheme::Unixs) {
            let path = percent_decode_str(parts.path).decode_utf8_lossy();
            return Ok(Self {
                scheme,
                host: parts.address.to_owned(),
                port: 0,
                authority: format!("{}{path}", parts.address),
                text: format!("{}:{slashes}{parts}", scheme.as_str()),
            });
        }

        let Some((host, port)) = split_host_port(parts.address) else {
            return Err(UrlError::Address(text.to_owned()));
        };
        let port = match port {
            "" => 0,
            digits => digits.parse().map_err(|_| UrlError::Port {
                url: text.to_owned(),
                port: format!(":{port}"),
            })?,
        };
        if !parts.path.is_empty() {
            return Err(UrlError::Path(text.to_owned()));
        }
        Ok(Self {
            scheme,
            host: decode_zone(host),
            port,
            authority: parts.address.to_owned(),
            text: format!("{}://{parts}", scheme.as_str()),
        })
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
            text: format!("{}://{authority}", scheme.as_str()),
            authority,
        }
    }

    /// The URL without the parts that have no effect.
    #[must_use]
    pub fn location(&self) -> String {
        format!("{}://{}", self.scheme.as_str(), self.authority)
    }

    /// Whether the URL has a fragment. That is usually a comment that systemd has kept.
    #[must_use]
    pub fn has_fragment(&self) -> bool {
        self.text.contains('#')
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
        formatter.write_str(&self.text)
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

/// The parts of a URL after `scheme://`, as Go's `url.Parse` divides them.
pub(crate) struct UrlParts<'a> {
    user: Option<&'a str>,
    /// `host:port`.
    pub address: &'a str,
    path: &'a str,
    /// Includes the `?`.
    query: &'a str,
    fragment: &'a str,
}

impl<'a> UrlParts<'a> {
    pub fn split(text: &'a str) -> Self {
        let before = |text: &'a str, mark| text.split_at(text.find(mark).unwrap_or(text.len()));
        let (text, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (text, query) = before(text, '?');
        let (authority, path) = before(text, '/');
        let (user, address) = match authority.rsplit_once('@') {
            Some((user, address)) => (Some(user), address),
            None => (None, authority),
        };
        Self {
            user,
            address,
            path,
            query,
            fragment,
        }
    }

    /// The first `%` that two hexadecimal digits do not follow, with what follows it.
    fn invalid_escape(&self) -> Option<String> {
        [self.user.unwrap_or_default(), self.path, self.fragment]
            .into_iter()
            .flat_map(|part| {
                part.match_indices('%')
                    .map(move |(start, _)| &part[start..])
            })
            .map(|escape| escape.chars().take(3).collect::<String>())
            .find(|escape| escape.chars().filter(char::is_ascii_hexdigit).count() < 2)
    }
}

/// Joins the parts as Go's `url.URL.String` does.
impl fmt::Display for UrlParts<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(user) = self.user {
            let parts = user.splitn(2, ':').map(|part| escape(part, USER_ESCAPES));
            write!(formatter, "{}@", parts.collect::<Vec<_>>().join(":"))?;
        }
        let path = escape_if_needed(self.path, PATH_ESCAPES);
        write!(formatter, "{}{path}{}", self.address, self.query)?;
        match escape_if_needed(self.fragment, FRAGMENT_ESCAPES).as_str() {
            "" => Ok(()),
            fragment => write!(formatter, "#{fragment}"),
        }
    }
}

const fn except(set: &AsciiSet, bytes: &[u8]) -> AsciiSet {
    match bytes {
        [] => set.union(AsciiSet::EMPTY),
        [first, rest @ ..] => except(&set.remove(*first), rest),
    }
}

/// Decodes the escapes in `text`, and escapes the result.
fn escape(text: &str, escapes: &'static AsciiSet) -> String {
    let bytes: Vec<u8> = percent_decode_str(text).collect();
    percent_encode(&bytes, escapes).to_string()
}

/// Go keeps a path or fragment as written, unless it has a character that no URL may contain.
fn escape_if_needed(text: &str, escapes: &'static AsciiSet) -> String {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !br##""#<>\^`{|}"##.contains(&byte);
    if text.bytes().all(is_allowed) {
        text.to_owned()
    } else {
        escape(text, escapes)
    }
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

    /// The expected texts are those of Go's `url.URL.String`.
    #[test]
    fn parts_without_effect_keep_the_spelling_of_go() {
        for (text, spelling, location) in [
            (
                "http://a:1# all hosts",
                "http://a:1#%20all%20hosts",
                "http://a:1",
            ),
            ("http://a:1#it's%41[]", "http://a:1#it's%41[]", "http://a:1"),
            (
                "http://a:1# it's %41 (é) #2 a/b?",
                "http://a:1#%20it%27s%20A%20(%C3%A9)%20%232%20a/b?",
                "http://a:1",
            ),
            ("HTTP://a:1#", "http://a:1", "http://a:1"),
            ("http://a:1?b c/d", "http://a:1?b c/d", "http://a:1"),
            (
                "https://u:p:%41!@a:1?",
                "https://u:p%3AA%21@a:1?",
                "https://a:1",
            ),
            ("unix:/run/a", "unix:/run/a", "unix:///run/a"),
            ("unix:///a b# c", "unix:///a%20b#%20c", "unix:///a b"),
        ] {
            let url = ListenUrl::parse(text).expect(text);
            assert_eq!(url.to_string(), spelling);
            assert_eq!(url.location(), location);
            assert_eq!(
                ListenUrl::parse(spelling),
                Ok(url),
                "as read from a member list"
            );
        }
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
                "http://a:1# 5% of it",
                "parse \"http://a:1# 5% of it\": invalid URL escape \"% o\"",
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
