//! The parts of a certificate that verification needs.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::names::{ConstraintSubtrees, Name, address};
use crate::signatures::{PublicKey, Signature};

/// A parsed X.509 certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The full subject, for display.
    pub subject: String,
    /// Common name of the subject; empty when there is none.
    pub common_name: String,
    /// Serial number, big endian without leading zeros.
    pub serial: Vec<u8>,
    /// The start of the validity period, in seconds since the Unix epoch.
    pub not_before: i64,
    /// The end of the validity period, in seconds since the Unix epoch.
    pub not_after: i64,
    pub(crate) der: CertificateDer<'static>,
    pub(crate) raw_subject: Vec<u8>,
    pub(crate) raw_issuer: Vec<u8>,
    pub(crate) key: PublicKey,
    pub(crate) subject_key_id: Option<Vec<u8>>,
    pub(crate) authority_key_id: Option<Vec<u8>>,
    pub(crate) signature: Signature,
    /// Version 1 or 2, which have no extensions.
    pub(crate) is_pre_v3: bool,
    /// The basic constraints' CA flag, if present.
    pub(crate) is_ca: Option<bool>,
    pub(crate) path_length_max: Option<usize>,
    pub(crate) may_sign_certificates: bool,
    /// The extended key usages (serverAuth, clientAuth), or `None` if any usage is allowed.
    pub(crate) usages: Option<(bool, bool)>,
    pub(crate) names: Vec<Name>,
    pub(crate) name_constraints: Option<ConstraintSubtrees>,
    /// Why the certificate cannot be used, if it has an unsupported critical extension.
    pub(crate) unsupported_reason: Option<String>,
}

/// The extended key usage that a certificate is verified for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Server authentication.
    Server,
    /// Client authentication.
    Client,
}

impl Certificate {
    /// The DER encoding of the subject.
    #[must_use]
    pub fn raw_subject(&self) -> &[u8] {
        &self.raw_subject
    }

    /// The DNS names among the SANs.
    pub fn dns_names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().filter_map(|name| match name {
            Name::Dns(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// The IP addresses among the SANs.
    pub fn ip_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.names.iter().filter_map(|name| match name {
            Name::Ip(bytes) => address(bytes),
            _ => None,
        })
    }

    /// Whether the certificate is valid at this time.
    #[must_use]
    pub fn is_valid_at(&self, now: UnixTime) -> bool {
        (self.not_before..=self.not_after).contains(&unix_seconds(now))
    }

    pub(crate) fn allows(&self, usage: Usage) -> bool {
        self.usages.is_none_or(|(server, client)| match usage {
            Usage::Server => server,
            Usage::Client => client,
        })
    }
}

pub(crate) fn unix_seconds(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Strips the leading zeros of a big-endian number.
#[must_use]
pub fn strip_leading_zeros(bytes: &[u8]) -> &[u8] {
    let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
    &bytes[zeros..]
}
