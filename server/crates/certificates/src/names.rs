//! Names in certificates: which host one is for, and for which names an authority may sign.

use std::net::IpAddr;

use x509_parser::extensions::{GeneralName, NameConstraints};

/// A name, or a subtree of names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Dns(String),
    /// Of a subtree: an address and a mask.
    Ip(Vec<u8>),
    Email(String),
    /// Of a subtree: a domain.
    Uri(String),
}

impl Name {
    /// The names of the kinds that are checked.
    ///
    /// # Errors
    /// One of them is malformed.
    pub(crate) fn all(names: &[GeneralName<'_>]) -> Result<Vec<Self>, String> {
        let mut known = Vec::new();
        for name in names {
            known.push(match name {
                GeneralName::DNSName(name) => Self::Dns((*name).to_owned()),
                GeneralName::IPAddress(bytes) => Self::Ip(bytes.to_vec()),
                GeneralName::RFC822Name(name) => Self::Email((*name).to_owned()),
                GeneralName::URI(name) => Self::Uri((*name).to_owned()),
                GeneralName::Invalid(..) => return Err("x509: a name is malformed".to_owned()),
                _ => continue,
            });
        }
        Ok(known)
    }

    /// Whether this is an IP address of a length that none has.
    pub(crate) fn is_no_address(&self) -> bool {
        matches!(self, Self::Ip(bytes) if address(bytes).is_none())
    }

    /// Whether this is a URI without a host name, or an address without `@`: no constraint can be applied to it.
    fn is_without_domain(&self) -> bool {
        match self {
            Self::Uri(uri) => host_of(uri).is_none(),
            Self::Email(address) => !address.contains('@'),
            Self::Dns(_) | Self::Ip(_) => false,
        }
    }

    /// Whether the name lies in a subtree; nothing when they are of different kinds.
    fn is_in(&self, subtree: &Self) -> Option<bool> {
        Some(match (subtree, self) {
            (Self::Dns(domain), Self::Dns(name)) => is_below(name, domain),
            (Self::Uri(domain), Self::Uri(uri)) => {
                host_of(uri).is_some_and(|host| is_below(host, domain))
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
                    Some((wanted, domain)) => name == wanted && host.eq_ignore_ascii_case(domain),
                    None => is_below(host, subtree),
                }
            }
            _ => return None,
        })
    }
}

/// The names for which an authority may sign.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subtrees {
    permitted: Vec<Name>,
    excluded: Vec<Name>,
}

impl Subtrees {
    /// Reads the extension; whether all of it is understood.
    ///
    /// # Errors
    /// One of the subtrees is malformed.
    pub(crate) fn read(constraints: &NameConstraints<'_>) -> Result<(Self, bool), String> {
        let mut is_whole = true;
        let mut read = |subtrees: &Option<Vec<_>>| {
            let bases: Vec<_> = subtrees
                .iter()
                .flatten()
                .map(|subtree: &x509_parser::extensions::GeneralSubtree<'_>| subtree.base.clone())
                .collect();
            let names = Name::all(&bases)?;
            is_whole &= names.len() == bases.len();
            let is_subtree =
                |name: &Name| !matches!(name, Name::Ip(bytes) if ![8, 32].contains(&bytes.len()));
            match names.iter().all(is_subtree) {
                true => Ok(names),
                false => Err("x509: an IP constraint is malformed".to_owned()),
            }
        };
        let subtrees = Self {
            permitted: read(&constraints.permitted_subtrees)?,
            excluded: read(&constraints.excluded_subtrees)?,
        };
        Ok((subtrees, is_whole))
    }

    /// Checks the names of a certificate below the authority.
    ///
    /// # Errors
    /// Which name it may not have.
    pub(crate) fn check(&self, names: &[Name]) -> Result<(), String> {
        for name in names {
            if name.is_without_domain() {
                return Err(format!("{name:?} cannot be matched against constraints"));
            }
            let mut permitted =
                self.permitted.iter().filter_map(|subtree| name.is_in(subtree)).peekable();
            if permitted.peek().is_some() && !permitted.any(|is_in| is_in) {
                return Err(format!("{name:?} is not permitted by any constraint"));
            }
            let is_excluded =
                |subtree: &&Name| name.is_in(subtree) == Some(true) || covers(name, subtree);
            if let Some(subtree) = self.excluded.iter().find(is_excluded) {
                return Err(format!("{name:?} is excluded by {subtree:?}"));
            }
        }
        Ok(())
    }
}

/// Whether a wildcard stands for a name that is excluded itself.
fn covers(name: &Name, excluded: &Name) -> bool {
    let (Name::Dns(name), Name::Dns(excluded)) = (name, excluded) else {
        return false;
    };
    name.strip_prefix('*')
        .zip(excluded.find('.').map(|dot| &excluded[dot..]))
        .is_some_and(|(domain, excluded)| domain.eq_ignore_ascii_case(excluded))
}

/// Whether a domain is this one or below it; with a leading dot only below it; everything is below nothing.
fn is_below(name: &str, domain: &str) -> bool {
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

/// The host name of a URI; nothing when it has none, or an address.
fn host_of(uri: &str) -> Option<&str> {
    let (_, rest) = uri.split_once("://")?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
    let is_name = !host.is_empty() && !host.starts_with('[') && host.parse::<IpAddr>().is_err();
    is_name.then_some(host)
}

/// The IP address that these bytes are. `None`: they are none.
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
    fn subtrees_hold_the_names_of_go() {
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
        assert!(uri("urn:x").is_without_domain());
        assert!(uri("https://10.0.0.1/").is_without_domain());
        assert!(covers(&dns("*.example"), &dns("a.example")));
        assert!(!covers(&dns("*.example"), &dns("b.a.example")));
    }
}
