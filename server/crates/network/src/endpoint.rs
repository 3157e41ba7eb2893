//! The endpoints that a client connects to, read as clientv3 reads them.

use crate::url::{UrlParts, split_host_port};

/// An endpoint that cannot be dialled. Fix or skip it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum EndpointError {
    #[error("endpoint {0}: unsupported scheme {1:?}")]
    Scheme(String, String),
    #[error("endpoint {0}: missing port in address")]
    NoPort(String),
    #[error("endpoint {0}: invalid port")]
    Port(String),
}

/// Whether a connection uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// `http`.
    Never,
    /// `https` and `unixs`.
    Always,
    /// `unix`, or no scheme: only if the client has TLS settings.
    IfConfigured,
}

/// An item of `--endpoints`, or a client URL from a member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointAddress {
    /// `host:port`, or the path of a socket.
    pub address: String,
    /// Whether the address is that of a Unix domain socket.
    pub is_unix: bool,
    /// Whether to use TLS.
    pub encryption: Encryption,
}

impl EndpointAddress {
    /// Parses a URL or `host:port`. Only the scheme, the host and the port of a URL matter.
    ///
    /// # Errors
    /// An [`EndpointError`] if the scheme is unknown, or the port is missing or invalid.
    pub fn parse(text: &str) -> Result<Self, EndpointError> {
        let trimmed = text.trim();
        let (scheme, rest) = match trimmed.split_once(':') {
            Some((scheme, rest)) if rest.starts_with("//") => (scheme, &rest[2..]),
            Some((scheme @ ("unix" | "unixs"), path)) => (scheme, path),
            _ => ("", trimmed),
        };
        let (is_unix, encryption) = match scheme.to_ascii_lowercase().as_str() {
            "" => (false, Encryption::IfConfigured),
            "http" => (false, Encryption::Never),
            "https" => (false, Encryption::Always),
            "unix" => (true, Encryption::IfConfigured),
            "unixs" => (true, Encryption::Always),
            other => return Err(EndpointError::Scheme(text.to_owned(), other.to_owned())),
        };

        let parts = UrlParts::split(rest);
        let address = match split_host_port(parts.address) {
            _ if is_unix => rest.to_owned(),
            None => return Err(EndpointError::NoPort(text.to_owned())),
            Some((_, port)) if port.parse::<u16>().is_err() => {
                return Err(EndpointError::Port(text.to_owned()));
            }
            // In Go, an empty host means this machine.
            Some(("", port)) => format!("127.0.0.1:{port}"),
            Some(_) => parts.address.to_owned(),
        };
        Ok(Self {
            address,
            is_unix,
            encryption,
        })
    }
}

/// The endpoints for a client that needs any one member. Like clientv3, it does without those that
/// cannot be dialled, such as the empty one after a trailing comma. If that leaves none, all are
/// returned, so that dialling reports what is wrong.
#[must_use]
pub fn usable_endpoints(endpoints: &[String]) -> Vec<String> {
    let (mut usable, mut errors) = (Vec::new(), Vec::new());
    for endpoint in endpoints {
        match EndpointAddress::parse(endpoint) {
            Ok(_) => usable.push(endpoint.clone()),
            Err(_) if endpoint.trim().is_empty() => {}
            Err(error) => errors.push(error),
        }
    }
    if usable.is_empty() {
        return endpoints.to_vec();
    }

    for error in errors {
        tracing::warn!(%error, "skipping an invalid endpoint");
    }
    usable
}

#[cfg(test)]
mod tests {
    use super::Encryption::{Always, IfConfigured, Never};
    use super::*;

    #[test]
    fn endpoints_are_read_as_in_clientv3() {
        for (text, address, is_unix, encryption) in [
            ("a:1", "a:1", false, IfConfigured),
            (" :1\r", "127.0.0.1:1", false, IfConfigured),
            ("HTTPS://[::1]:1/", "[::1]:1", false, Always),
            ("http://a:1# a: b/c@d", "a:1", false, Never),
            ("http://user:secret@a:1?b=c", "a:1", false, Never),
            ("unix:///run/a", "/run/a", true, IfConfigured),
            ("unix:/run/a", "/run/a", true, IfConfigured),
            ("unixs://a:1", "a:1", true, Always),
            ("unixs:a", "a", true, Always),
        ] {
            let expected = EndpointAddress {
                address: address.to_owned(),
                is_unix,
                encryption,
            };
            assert_eq!(EndpointAddress::parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_endpoints_are_skipped_unless_there_is_no_other() {
        let invalid = ["", "a", "http://a", "a:x", "ftp://a:1", "::1"].map(str::to_owned);
        assert_eq!(usable_endpoints(&invalid), invalid);
        let mixed = [&invalid[..], &["b:1".to_owned()]].concat();
        assert_eq!(usable_endpoints(&mixed), ["b:1"]);
    }
}
