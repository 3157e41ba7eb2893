//! Host name verification.

use std::net::IpAddr;

use crate::names::{Name, address};
use crate::{Certificate, VerifyError};

/// Maximum names listed in an error.
const NAMES_SHOWN_MAX: usize = 10;

impl Certificate {
    /// Verifies that the certificate is valid for this host name or IP address.
    ///
    /// # Errors
    /// [`VerifyError::Invalid`], listing the names that the certificate is valid for. Fail the
    /// handshake.
    pub fn check_host(&self, host: &str) -> Result<(), VerifyError> {
        if self.matches_host(host) {
            return Ok(());
        }
        let names = self.dns_names().map(str::to_owned);
        let names: Vec<_> = names
            .chain(self.ip_addresses().map(|address| address.to_string()))
            .take(NAMES_SHOWN_MAX)
            .collect();
        Err(VerifyError::Invalid(if names.is_empty() {
            format!(
                "certificate is not valid for any names, but wanted to match {host}; the common name is ignored, \
             use subject alternative names"
            )
        } else {
            format!("certificate is valid for {}, not {host}", names.join(", "))
        }))
    }

    /// Whether the certificate is valid for this host name or IP address. The common name is
    /// ignored.
    #[must_use]
    pub fn matches_host(&self, host: &str) -> bool {
        let unbracketed = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        if let Ok(target) = unbracketed.unwrap_or(host).parse::<IpAddr>() {
            return self.names.iter().any(|name| match name {
                Name::Ip(bytes) => {
                    address(bytes).is_some_and(|ip| ip.to_canonical() == target.to_canonical())
                }
                _ => false,
            });
        }
        let target = host.strip_suffix('.').unwrap_or(host);
        self.dns_names().any(|name| {
            if is_host_name(target, false) && is_host_name(name, true) {
                matches_pattern(name, target)
            } else {
                // As in Go, invalid host names are compared literally, without wildcards.
                !matches!(name, "" | ".") && name.eq_ignore_ascii_case(host)
            }
        })
    }
}

/// Whether a pattern, whose first label may be `*`, matches this name.
fn matches_pattern(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(domain) => name
            .split_once('.')
            .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => pattern.eq_ignore_ascii_case(name),
    }
}

fn is_host_name(name: &str, allow_wildcard: bool) -> bool {
    let rest = match name.strip_prefix("*.") {
        Some(domain) if allow_wildcard => domain,
        _ => name,
    };
    rest.split('.').all(|label| {
        !label.is_empty()
            && !label.starts_with('-')
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_go() {
        for (pattern, host, expected) in [
            ("a.example", "A.Example", true),
            ("*.example", "a.example", true),
            ("*.example", "b.a.example", false),
            ("*.example", "example", false),
            ("a.*", "a.b", false),
        ] {
            assert_eq!(matches_pattern(pattern, host), expected, "{pattern} {host}");
        }
        assert!(is_host_name("*.example", true) && !is_host_name("*.example", false));
        assert!(!is_host_name("*", true) && !is_host_name("a..b", true));
        assert!(is_host_name("a_b.example", false) && !is_host_name("-a.example", false));
    }
}
