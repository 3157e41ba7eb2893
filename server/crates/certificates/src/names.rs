//! Subject alternative names and name constraints.

use std::net::{IpAddr, Ipv6Addr};

use crate::der::{CONSTRUCTED, PRIMITIVE, Reader};

/// The tags of the supported kinds of names.
const EMAIL: u8 = PRIMITIVE + 1;
const DNS: u8 = PRIMITIVE + 2;
pub(crate) const URI: u8 = PRIMITIVE + 6;
const IP: u8 = PRIMITIVE + 7;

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
    /// Reads the SAN extension, skipping unsupported kinds of names. Returns `None` if it is
    /// malformed.
    pub(crate) fn read_all(mut extension: Reader<'_>) -> Option<Vec<Self>> {
        let names = extension.sequence()?.all(Self::read)?;
        let names: Vec<_> = names.into_iter().flatten().collect();
        let is_valid = |name: &Self| match name {
            Self::Ip(bytes) => address(bytes).is_some(),
            Self::Uri(uri) => uri_host_and_port(uri).is_some_and(is_domain),
            Self::Dns(_) | Self::Email(_) => true,
        };
        names.iter().all(is_valid).then_some(names)
    }

    /// Reads a `GeneralName`. The inner value is `None` for an unsupported kind.
    fn read(reader: &mut Reader<'_>) -> Option<Option<Self>> {
        let (tag, bytes) = reader.any()?;
        let text = || {
            str::from_utf8(bytes)
                .ok()
                .filter(|text| text.is_ascii())
                .map(str::to_owned)
        };
        Some(match tag {
            EMAIL => Some(Self::Email(text()?)),
            DNS => Some(Self::Dns(text()?)),
            URI => Some(Self::Uri(text()?)),
            IP => Some(Self::Ip(bytes.to_vec())),
            _ => None,
        })
    }

    /// Whether this is well formed as the base of a subtree.
    fn is_valid_subtree(&self) -> bool {
        let is_suffix =
            |text: &str| text != "." && is_domain(text.strip_prefix('.').unwrap_or(text));
        match self {
            Self::Email(address) if address.contains('@') => email_domain(address).is_some(),
            Self::Dns(domain) | Self::Email(domain) => is_suffix(domain),
            Self::Uri(domain) => is_suffix(domain) && domain.parse::<IpAddr>().is_err(),
            Self::Ip(bytes) => {
                let (network, mask) = bytes.split_at(bytes.len() / 2);
                let bits = mask
                    .iter()
                    .flat_map(|byte| (0..8).map(move |bit| (byte << bit) & 0x80));
                // An IPv4-mapped network has no agreed meaning.
                matches!(bytes.len(), 8 | 32) && bits.rev().is_sorted() && !is_mapped(network)
            }
        }
    }

    /// The domain that constraints are matched against, or `None` if there is no valid one.
    fn domain(&self) -> Option<&str> {
        match self {
            Self::Dns(name) => Some(name.as_str()).filter(|name| is_domain(name)),
            Self::Uri(uri) => uri_domain(uri),
            Self::Email(address) => email_domain(address),
            Self::Ip(_) => None,
        }
    }

    /// Whether this name's domain is a wildcard that covers the domain of a subtree of its kind.
    fn is_wildcard_for(&self, subtree: &Self) -> bool {
        let ((Self::Dns(_), Self::Dns(base))
        | (Self::Uri(_), Self::Uri(base))
        | (Self::Email(_), Self::Email(base))) = (self, subtree)
        else {
            return false;
        };
        if matches!(subtree, Self::Email(_)) && base.contains('@') {
            return false;
        }

        let wildcard = self.domain().filter(|domain| domain.starts_with('*'));
        let parents = wildcard
            .and_then(|domain| domain.split_once('.'))
            .zip(base.split_once('.'));
        parents.is_some_and(|((_, parent), (_, other))| parent.eq_ignore_ascii_case(other))
    }

    /// Whether the name is in a subtree, or `None` if they are of different kinds.
    fn is_in(&self, subtree: &Self) -> Option<bool> {
        Some(match (subtree, self) {
            (Self::Dns(domain), Self::Dns(name)) => is_in_domain(name, domain),
            (Self::Uri(domain), Self::Uri(uri)) => {
                uri_domain(uri).is_some_and(|host| is_in_domain(host, domain))
            }
            (Self::Ip(subtree), Self::Ip(address)) => {
                let (network, mask) = subtree.split_at(subtree.len() / 2);
                let mut bytes = address.iter().zip(network.iter().zip(mask));
                address.len() == network.len()
                    && !is_mapped(address)
                    && bytes.all(|(byte, (net, mask))| byte & mask == net & mask)
            }
            (Self::Email(subtree), Self::Email(address)) => {
                let (name, host) = address.split_once('@').unwrap_or_default();
                match subtree.split_once('@') {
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
    /// Reads the name constraints extension, and whether every subtree is of a supported kind.
    /// Returns `None` if it is malformed.
    pub(crate) fn read(mut extension: Reader<'_>) -> Option<(Self, bool)> {
        let mut lists = extension.sequence()?;
        let [permitted, excluded] = [CONSTRUCTED, CONSTRUCTED + 1].map(|tag| {
            Reader(lists.optional(tag)?).all(|subtrees| Name::read(&mut subtrees.sequence()?))
        });
        let permitted = permitted?;
        let excluded = excluded?;

        let bases = || permitted.iter().chain(&excluded);
        let is_valid = extension.is_empty()
            && lists.is_empty()
            && bases().next().is_some()
            && bases().flatten().all(Name::is_valid_subtree);
        let is_supported = bases().all(Option::is_some);

        let [permitted, excluded] =
            [permitted, excluded].map(|list| list.into_iter().flatten().collect());
        is_valid.then_some((
            Self {
                permitted,
                excluded,
            },
            is_supported,
        ))
    }

    /// Checks the names of a certificate issued under this CA.
    pub(crate) fn check(&self, names: &[Name]) -> Result<(), ConstraintError> {
        for name in names {
            if !matches!(name, Name::Ip(_)) && name.domain().is_none() {
                return Err(ConstraintError::Unmatchable(name.clone()));
            }
            if !self.permits(name) {
                return Err(ConstraintError::NotPermitted(name.clone()));
            }
            let is_excluded = |subtree: &&Name| {
                name.is_in(subtree) == Some(true) || name.is_wildcard_for(subtree)
            };
            if let Some(subtree) = self.excluded.iter().find(is_excluded) {
                return Err(ConstraintError::Excluded(name.clone(), subtree.clone()));
            }
        }
        Ok(())
    }

    /// Whether the name is in a permitted subtree, or none is of its kind.
    fn permits(&self, name: &Name) -> bool {
        let subtrees = || {
            self.permitted
                .iter()
                .filter(|subtree| name.is_in(subtree).is_some())
        };
        let mut matching = subtrees().filter(|subtree| name.is_in(subtree) == Some(true));
        let Name::Ip(address) = name else {
            return subtrees().next().is_none() || matching.next().is_some();
        };

        // A network may be written with host bits, as in 10.1.2.3/16. Go then finds it for lower
        // addresses only if it is the first in sort order.
        let lowest = subtrees().filter_map(|subtree| match subtree {
            Name::Ip(bytes) if bytes.len() == 2 * address.len() => Some(bytes),
            _ => None,
        });
        let lowest = lowest.min();
        let is_found = |subtree: &Name| matches!(subtree, Name::Ip(bytes) if bytes[..address.len()] <= address[..] || Some(bytes) == lowest);
        subtrees().next().is_none() || matching.any(is_found)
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

/// Whether `name` is `domain` or a subdomain. A leading dot matches only subdomains, and an empty
/// domain matches all.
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

/// Whether the text is empty, or consists of labels that are printable and not empty.
fn is_domain(text: &str) -> bool {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    text.is_empty() || text.split('.').all(is_label)
}

fn has_only_alphanumerics_and(text: &str, others: &str) -> bool {
    text.chars()
        .all(|character| character.is_ascii_alphanumeric() || others.contains(character))
}

/// The domain of a well-formed email address. Quoted local parts are not supported.
fn email_domain(address: &str) -> Option<&str> {
    let (local_part, domain) = address.split_once('@')?;
    let is_atom =
        |atom: &str| !atom.is_empty() && has_only_alphanumerics_and(atom, "!#$%&'*+-/=?^_`{|}~");
    (local_part.split('.').all(is_atom) && is_domain(domain)).then_some(domain)
}

/// A URI's host name, or `None` if the host is missing, malformed or an IP address.
fn uri_domain(uri: &str) -> Option<&str> {
    let host = uri_host_and_port(uri)?;
    let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
    let is_name =
        !host.is_empty() && !host.contains(['[', ']', ':']) && host.parse::<IpAddr>().is_err();
    (is_name && is_domain(host)).then_some(host)
}

/// A URI's host and port, which may be empty. Returns `None` if Go's `url.Parse` would fail.
fn uri_host_and_port(uri: &str) -> Option<&str> {
    let has_valid_escapes = |text: &str| {
        let is_hex = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        text.split('%')
            .skip(1)
            .all(|escape| escape.get(..2).is_some_and(is_hex))
    };
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.bytes().any(|byte| byte.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }

    let uri = uri.split_once('?').map_or(uri, |(uri, _)| uri);
    let (scheme, rest) = match uri.split_once(':') {
        Some((scheme, rest)) if !scheme.contains('/') => {
            let is_scheme = scheme.starts_with(|first: char| first.is_ascii_alphabetic());
            (is_scheme && has_only_alphanumerics_and(scheme, "+-.")).then_some((scheme, rest))?
        }
        _ => ("", uri),
    };
    let is_opaque = !scheme.is_empty() && !rest.starts_with('/');
    if !is_opaque && !has_valid_escapes(rest) {
        return None;
    }
    let Some(rest) = rest.strip_prefix("//") else {
        return Some("");
    };

    let authority = rest
        .split_once('/')
        .map_or(rest, |(authority, _)| authority);
    let (user, host_and_port) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (is_host, port) = match host_and_port.strip_prefix('[') {
        Some(rest) => rest
            .split_once(']')
            .map(|(ip, port)| (ip.parse::<Ipv6Addr>().is_ok(), port))?,
        None => {
            let end = host_and_port.find(':').unwrap_or(host_and_port.len());
            let (host, port) = host_and_port.split_at(end);
            (has_only_alphanumerics_and(host, "-._~!$&'()*+,;="), port)
        }
    };
    let is_number = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_digit());
    let is_port = port.is_empty() || port.strip_prefix(':').is_some_and(is_number);
    let is_user = has_only_alphanumerics_and(user, "-._~!$&'()*+,;=:%@");
    (is_user && is_host && is_port).then_some(host_and_port)
}

/// Whether the bytes are an IPv4 address in IPv6 form.
fn is_mapped(bytes: &[u8]) -> bool {
    address(bytes).is_some_and(|address| address.to_canonical() != address)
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
            (
                ip(&[10, 1, 2, 3]),
                ip(&[10, 1, 0, 0, 255, 255, 0, 0]),
                Some(true),
            ),
            (
                ip(&[10, 2, 2, 3]),
                ip(&[10, 1, 0, 0, 255, 255, 0, 0]),
                Some(false),
            ),
            (ip(&[0; 16]), ip(&[0; 8]), Some(false)),
            (uri("https://u:p@a.example:1/x"), uri("example"), Some(true)),
            (uri("spiffe://cluster/x"), uri("example"), Some(false)),
            (email("a@b.example"), email("example"), Some(true)),
            (email("a@example"), email("b@example"), Some(false)),
            (email("a@example"), email("a@EXAMPLE"), Some(true)),
        ] {
            assert_eq!(name.is_in(&subtree), expected, "{name:?} {subtree:?}");
        }

        assert!(uri("urn:x").domain().is_none());
        assert!(uri("https://10.0.0.1/").domain().is_none());
        assert!(dns("*.example").is_wildcard_for(&dns("a.example")));
        assert!(!dns("*.example").is_wildcard_for(&dns("b.a.example")));
    }
}
