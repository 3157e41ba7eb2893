//! Certificate parsing compatible with Go's `crypto/x509`.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::prelude::{X509Certificate, X509Version};

use crate::error::{ParseError, malformed};
use crate::names::{ConstraintSubtrees, Name, address};
use crate::signatures::{PublicKey, Signature};

/// Error messages truncate a subject or OID to this length, because the peer can make it arbitrarily long.
const QUOTED_CHARACTERS_MAX: usize = 200;

/// OIDs of the extensions that restrict a certificate's use. A certificate is rejected if any of them is malformed. In
/// order: key usage, subject alternative names, basic constraints, name constraints, policy mappings, policy
/// constraints and extended key usage.
const RESTRICTING_EXTENSIONS: [&[u8]; 7] = [
    &[0x55, 0x1d, 15],
    &[0x55, 0x1d, 17],
    &[0x55, 0x1d, 19],
    &[0x55, 0x1d, 30],
    &[0x55, 0x1d, 33],
    &[0x55, 0x1d, 36],
    &[0x55, 0x1d, 37],
];

/// A parsed X.509 certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The full subject, for display.
    pub subject: String,
    /// Common name of the subject; empty when there is none.
    pub common_name: String,
    /// Serial number, big endian without leading zeros.
    pub serial: Vec<u8>,
    pub(crate) der: CertificateDer<'static>,
    pub(crate) raw_subject: Vec<u8>,
    pub(crate) raw_issuer: Vec<u8>,
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    pub(crate) key: PublicKey,
    pub(crate) subject_key_id: Option<Vec<u8>>,
    pub(crate) authority_key_id: Option<Vec<u8>>,
    pub(crate) signature: Signature,
    /// Version 1 or 2, which have no extensions.
    pub(crate) is_pre_v3: bool,
    /// The basic constraints' CA flag, if present.
    pub(crate) is_ca: Option<bool>,
    pub(crate) path_length_max: Option<u32>,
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
    /// Parses a DER certificate.
    ///
    /// # Errors
    /// [`ParseError::Malformed`]. Reject the certificate.
    pub fn from_der(der: &[u8]) -> Result<Self, ParseError> {
        let (rest, parsed) = X509Certificate::from_der(der).map_err(malformed)?;
        if !rest.is_empty() {
            return Err(malformed("trailing data"));
        }
        if parsed.signature != parsed.signature_algorithm {
            return Err(malformed("inner and outer signature algorithm identifiers don't match"));
        }
        if parsed.raw_serial().first().is_some_and(|first| *first >= 0x80) {
            return Err(malformed("negative serial number"));
        }
        let algorithm_at = |sequence, position| {
            sequence_element(sequence, position)
                .ok_or_else(|| malformed("malformed algorithm identifier"))
        };
        let mut certificate = Self {
            subject: truncated(parsed.subject()),
            // If there are several common names, use the last, as Go does.
            common_name: parsed
                .subject()
                .iter_common_name()
                .last()
                .and_then(|name| name.as_str().ok())
                .unwrap_or_default()
                .to_owned(),
            serial: strip_leading_zeros(parsed.raw_serial()).to_vec(),
            der: CertificateDer::from(der.to_vec()),
            raw_subject: parsed.subject().as_raw().to_vec(),
            raw_issuer: parsed.issuer().as_raw().to_vec(),
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            key: PublicKey {
                algorithm: algorithm_at(parsed.public_key().raw, 0)?,
                bits: parsed.public_key().subject_public_key.data.to_vec(),
            },
            subject_key_id: None,
            authority_key_id: None,
            signature: Signature {
                algorithm: algorithm_at(der, 1)?,
                signed_data: parsed.tbs_certificate.as_ref().to_vec(),
                bytes: parsed.signature_value.data.to_vec(),
            },
            is_pre_v3: parsed.version() != X509Version::V3,
            is_ca: None,
            path_length_max: None,
            may_sign_certificates: true,
            usages: None,
            names: Vec::new(),
            name_constraints: None,
            unsupported_reason: None,
        };
        let extensions = parsed.extensions_map().map_err(malformed)?;
        for extension in extensions.values() {
            certificate.apply_extension(extension)?;
        }
        Ok(certificate)
    }

    fn apply_extension(&mut self, extension: &X509Extension<'_>) -> Result<(), ParseError> {
        let is_handled = match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(constraints) => {
                self.is_ca = Some(constraints.ca);
                self.path_length_max = constraints.path_len_constraint;
                true
            }
            ParsedExtension::KeyUsage(usage) => {
                self.may_sign_certificates = usage.flags == 0 || usage.key_cert_sign();
                true
            }
            ParsedExtension::ExtendedKeyUsage(usage) => {
                self.usages = (!usage.any).then_some((usage.server_auth, usage.client_auth));
                true
            }
            ParsedExtension::SubjectAlternativeName(names) => {
                self.names = Name::parse_all(&names.general_names)?;
                if let Some(Name::Ip(bytes)) =
                    self.names.iter().find(|name| name.is_invalid_address())
                {
                    return Err(malformed(format!(
                        "cannot parse IP address of length {}",
                        bytes.len()
                    )));
                }
                !self.names.is_empty()
            }
            ParsedExtension::NameConstraints(constraints) => {
                let (name_constraints, is_supported) = ConstraintSubtrees::parse(constraints)?;
                self.name_constraints = Some(name_constraints);
                is_supported
            }
            ParsedExtension::SubjectKeyIdentifier(id) => {
                self.subject_key_id = Some(id.0.to_vec());
                false
            }
            ParsedExtension::AuthorityKeyIdentifier(issuer) => {
                let id = issuer.key_identifier.as_ref();
                self.authority_key_id = id.map(|id| id.0.to_vec());
                false
            }
            // Certificate policies are not checked, so reject any certificate that constrains or maps them.
            ParsedExtension::PolicyConstraints(_) | ParsedExtension::PolicyMappings(_) => {
                self.unsupported_reason =
                    Some("it requires certificate policies, which are not checked".into());
                true
            }
            ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::InhibitAnyPolicy(_)
            | ParsedExtension::CRLDistributionPoints(_) => true,
            ParsedExtension::ParseError { error }
                if RESTRICTING_EXTENSIONS.contains(&extension.oid.as_bytes()) =>
            {
                return Err(malformed(format!("invalid extension {}: {error}", extension.oid)));
            }
            _ => false,
        };
        if extension.critical && !is_handled {
            let oid = truncated(&extension.oid);
            self.unsupported_reason = Some(format!("unhandled critical extension {oid}"));
        }
        Ok(())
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

fn truncated(value: &impl std::fmt::Display) -> String {
    let full = value.to_string();
    let mut short: String = full.chars().take(QUOTED_CHARACTERS_MAX).collect();
    if short.len() < full.len() {
        short.push('…');
    }
    short
}

/// The contents of the element at `position` in a DER SEQUENCE.
pub(crate) fn sequence_element(sequence: &[u8], position: usize) -> Option<Vec<u8>> {
    let (_, sequence) = Any::from_der(sequence).ok()?;
    let mut rest = sequence.data;
    for _ in 0..position {
        (rest, _) = Any::from_der(rest).ok()?;
    }
    let (_, element) = Any::from_der(rest).ok()?;
    Some(element.data.to_vec())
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

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, KeyPair};

    use super::*;

    fn parse_with_extension(extension: CustomExtension) -> Result<Certificate, ParseError> {
        let mut params = CertificateParams::default();
        params.custom_extensions.push(extension);
        Certificate::from_der(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
    }

    /// An unauthenticated peer must not be able to flood the log.
    #[test]
    fn an_error_quotes_only_the_start_of_a_long_oid() {
        let mut extension = CustomExtension::from_oid_content(&[1; 10_000], Vec::new());
        extension.set_criticality(true);
        let error = parse_with_extension(extension).unwrap().unsupported_reason.unwrap();
        assert!(error.starts_with("unhandled critical extension 1.1.1."), "{error}");
        assert!(error.len() < 300, "{} bytes", error.len());
    }

    #[test]
    fn an_error_does_not_quote_a_malformed_address() {
        let names = [&[0x30, 102, 0x87, 100][..], &[0xff; 100]].concat();
        let error = parse_with_extension(CustomExtension::from_oid_content(&[2, 5, 29, 17], names));
        assert_eq!(error.unwrap_err().to_string(), "x509: cannot parse IP address of length 100");
    }
}
