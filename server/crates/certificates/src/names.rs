//! Subject alternative names and name constraints.

use std::net::IpAddr;

use x509_parser::extensions::{GeneralName, NameConstraints};

use crate::error::{ParseError, malformed};

/// A SAN, or the base of a name constraint subtree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Dns(String),
    /// In a constraint: an address and a mask.
    Ip(Vec<u8>),
    Email(String),
    /// In a constraint: a domain.
    Uri(String),
}

impl Name {
    /// Converts the names of the supported kinds, skipping others.
    pub(crate) fn parse_all(names: &[GeneralName<'_>]) -> Result<Vec<Self>, ParseError> {
        let mut supported = Vec::new();
        for name in names {
            supported.push(match name {
                GeneralName::DNSName(name) => Self::Dns((*name).to_owned()),
                GeneralName::IPAddress(bytes) => Self::Ip(bytes.to_vec()),
                GeneralName::RFC822Name(name) => Self::Email((*name).to_owned()),
                GeneralName::URI(name) => Self::Uri((*name).to_owned()),
                GeneralName::Invalid(..) => return Err(malformed("a name is malformed")),
                _ => continue,
            });
        }
        Ok(supported)
    }

    /// Whether this is an IP address of invalid length.
    pub(crate) fn is_invalid_address(&self) -> bool {
        matches!(self, Self::Ip(bytes) if address(bytes).is_none())
    }

    /// Whether this is a URI without a host name or an email address without `@`, which no constraint can match.
    fn lacks_domain(&self) -> bool {
        match self {
            Self::Uri(uri) => uri_host(uri).is_none(),
            Self::Email(address) => !address.contains('@'),
            Self::Dns(_) | Self::Ip(_) => false,
        }
    }

    /// Whether the name is in a subtree, or `None` if they are of different kinds.
    fn is_in(&self, subtree: &Self) -> Option<bool> {
        Some(match (subtree, self) {
            (Self::Dns(domain), Self::Dns(name)) => is_in_domain(name, domain),
            (Self::Uri(domain), Self::Uri(uri)) => {
                uri_host(uri).is_some_and(|host| is_in_domain(host, domain))
            }
            (Self::Ip(subtree), Self::Ip(address)) => {
                let (network, mask) = subtree.split_at(subtree.len() / 2);
                let mut bytes = address.iter().zip(network.iter().zip(mask));
                address.len() == network.len()
                    && bytes.all(|(byte, (net, mask))| byte & mask == net & mask)
            }
            (Self::Email(subtree), Self::Email(address)) => {
                let (name, host) = address.rsplit_once('@').unwrap_or_default();
                match subtree.rsplit_once('@') {
                    Some((local_part, domain)) => {
                        name == local_part && host.eq_ignore_ascii_case(domain)
                    }
                    None => is_in_domain(host, subtree),
                }
            }
            _ => return None,
        })
    }
}

/// A CA's name constraints.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConstraintSubtrees {
    permitted: Vec<Name>,
    excluded: Vec<Name>,
}

impl ConstraintSubtrees {
    /// Parses the name constraints extension. Also returns whether every subtree is of a supported kind.
    pub(crate) fn parse(constraints: &NameConstraints<'_>) -> Result<(Self, bool), ParseError> {
        let mut is_supported = true;
        let mut parse = |subtrees: &Option<Vec<_>>| {
            let bases: Vec<_> = subtrees
                .iter()
                .flatten()
                .map(|subtree: &x509_parser::extensions::GeneralSubtree<'_>| subtree.base.clone())
                .collect();
            let names = Name::parse_all(&bases)?;
            is_supported &= names.len() == bases.len();
            let is_valid =
                |name: &Name| !matches!(name, Name::Ip(bytes) if ![8, 32].contains(&bytes.len()));
            if names.iter().all(is_valid) {
                Ok(names)
            } else {
                Err(malformed("an IP constraint is malformed"))
            }
        };
        let subtrees = Self {
            permitted: parse(&constraints.permitted_subtrees)?,
            excluded: parse(&constraints.excluded_subtrees)?,
        };
        Ok((subtrees, is_supported))
    }

    /// Checks the names of a certificate issued under this CA.
    pub(crate) fn check(&self, names: &[Name]) -> Result<(), ConstraintError> {
        for name in names {
            if name.lacks_domain() {
                return Err(ConstraintError::Unmatchable(name.clone()));
            }
            let mut permitted =
                self.permitted.iter().filter_map(|subtree| name.is_in(subtree)).peekable();
            if permitted.peek().is_some() && !permitted.any(|is_in| is_in) {
                return Err(ConstraintError::NotPermitted(name.clone()));
            }
            let is_excluded = |subtree: &&Name| {
                name.is_in(subtree) == Some(true) || wildcard_matches(name, subtree)
            };
            if let Some(subtree) = self.excluded.iter().find(is_excluded) {
                return Err(ConstraintError::Excluded(name.clone(), subtree.clone()));
            }
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConstraintError {
    #[error("{0:?} cannot be matched against constraints")]
    Unmatchable(Name),
    #[error("{0:?} is not permitted by any constraint")]
    NotPermitted(Name),
    #[error("{0:?} is excluded by {1:?}")]
    Excluded(Name, Name),
}

fn wildcard_matches(name: &Name, excluded: &Name) -> bool {
    let (Name::Dns(name), Name::Dns(excluded)) = (name, excluded) else {
        return false;
    };
    name.strip_prefix('*')
        .zip(excluded.find('.').map(|dot| &excluded[dot..]))
        .is_some_and(|(domain, excluded)| domain.eq_ignore_ascii_case(excluded))
}

/// Whether `name` is `domain` or a subdomain. A leading dot matches only subdomains, and an empty domain matches all.
fn is_in_domain(name: &str, domain: &str) -> bool {
    let Some(start) = name.len().checked_sub(domain.len()) else {
        return false;
    };
    let is_suffix = name.as_bytes()[start..].eq_ignore_ascii_case(domain.as_bytes());
    let is_whole_label = start == 0
        || domain.is_empty()
        || domain.starts_with('.')
        || name.as_bytes()[start - 1] == b'.';
    is_suffix && is_whole_label
}

/// A URI's host name, or `None` if the host is missing or is an IP address.
fn uri_host(uri: &str) -> Option<&str> {
    let (_, rest) = uri.split_once("://")?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
    let is_name = !host.is_empty() && !host.starts_with('[') && host.parse::<IpAddr>().is_err();
    is_name.then_some(host)
}

/// Parses a 4-byte or 16-byte IP address.
pub(crate) fn address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(bytes) = <[u8; 4]>::try_from(bytes) {
        return Some(IpAddr::from(bytes));
    }
    <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtrees_match_as_in_go() {
        let dns = |name: &str| Name::Dns(name.to_owned());
        let uri = |name: &str| Name::Uri(name.to_owned());
        let email = |name: &str| Name::Email(name.to_owned());
        let ip = |bytes: &[u8]| Name::Ip(bytes.to_vec());
        for (name, subtree, expected) in [
            (dns("a.example"), dns("example"), Some(true)),
            (dns("a.EXAMPLE"), dns("Example"), Some(true)),
            (dns("aexample"), dns("example"), Some(false)),
            (dns("example"), dns("example"), Some(true)),
            (dns("example"), dns(".example"), Some(false)),
            (dns("a.example"), dns(".example"), Some(true)),
            (dns("a.example"), dns(""), Some(true)),
            (dns("a.example"), ip(&[0; 8]), None),
            (ip(&[10, 1, 2, 3]), ip(&[10, 1, 0, 0, 255, 255, 0, 0]), Some(true)),
            (ip(&[10, 2, 2, 3]), ip(&[10, 1, 0, 0, 255, 255, 0, 0]), Some(false)),
            (ip(&[0; 16]), ip(&[0; 8]), Some(false)),
            (uri("https://u:p@a.example:1/x"), uri("example"), Some(true)),
            (uri("spiffe://cluster/x"), uri("example"), Some(false)),
            (email("a@b.example"), email("example"), Some(true)),
            (email("a@example"), email("b@example"), Some(false)),
            (email("a@example"), email("a@EXAMPLE"), Some(true)),
        ] {
            assert_eq!(name.is_in(&subtree), expected, "{name:?} {subtree:?}");
        }
        assert!(uri("urn:x").lacks_domain());
        assert!(uri("https://10.0.0.1/").lacks_domain());
        assert!(wildcard_matches(&dns("*.example"), &dns("a.example")));
        assert!(!wildcard_matches(&dns("*.example"), &dns("b.a.example")));
    }
}
