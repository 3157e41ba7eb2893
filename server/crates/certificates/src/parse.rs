//! Certificate parsing compatible with Go's `crypto/x509`.
//!
//! A lenient parser could miss a restriction that Go enforces, so this one rejects all that Go
//! does. `tests/integration/tls/x509.rs` compares the two.

use std::borrow::Cow;
use std::collections::BTreeSet;

use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{FromDer as _, Oid};
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

use crate::certificate::{Certificate, strip_leading_zeros};
use crate::der::{CONSTRUCTED, INTEGER, OCTET_STRING, OID, PRIMITIVE, Reader, SEQUENCE, SET};
use crate::error::{ParseError, malformed};
use crate::names::{ConstraintSubtrees, Name, URI};
use crate::signatures::{PublicKey, Signature, read_algorithm};

/// Error messages truncate a subject or OID to this length, because the peer can make it
/// arbitrarily long.
const QUOTED_CHARACTERS_MAX: usize = 200;
/// The encoded value of version 3, the only one with extensions.
const VERSION_3: i64 = 2;

const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 14];
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const SUBJECT_ALTERNATIVE_NAMES: &[u8] = &[0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const CRL_DISTRIBUTION_POINTS: &[u8] = &[0x55, 0x1d, 31];
const POLICIES: &[u8] = &[0x55, 0x1d, 32];
const POLICY_MAPPINGS: &[u8] = &[0x55, 0x1d, 33];
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 35];
const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 36];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 54];
const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 37, 0];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// An extension's OID, whether it is critical, and its value.
type Extension<'a> = (&'a [u8], bool, Reader<'a>);

/// Turns a field that could not be read into an error.
fn field<T>(name: &str, value: Option<T>) -> Result<T, ParseError> {
    value.ok_or_else(|| malformed(format!("malformed {name}")))
}

impl Certificate {
    /// Parses a DER certificate.
    ///
    /// # Errors
    /// [`ParseError::Malformed`]. Reject the certificate.
    pub fn from_der(der: &[u8]) -> Result<Self, ParseError> {
        let mut input = Reader(der);
        let mut outer = field("certificate", input.sequence())?;
        if !input.is_empty() {
            return Err(malformed("trailing data"));
        }
        let signed_data = field("tbs certificate", outer.encoded(SEQUENCE))?;
        let algorithm = field("algorithm identifier", read_algorithm(&mut outer))?;
        let (unused_bits, signature) = field("signature", outer.bit_string())?;

        let mut fields = field("tbs certificate", Reader(signed_data).sequence())?;
        let version = field("version", read_version(&mut fields))?;
        let serial = field("serial number", fields.integer(INTEGER))?;
        if serial[0] >= 0x80 {
            return Err(malformed("negative serial number"));
        }
        if read_algorithm(&mut fields) != Some(algorithm) {
            return Err(malformed(
                "inner and outer signature algorithm identifiers don't match",
            ));
        }
        let (raw_issuer, _) = field("issuer", read_name(&mut fields))?;
        let mut validity = field("validity", fields.sequence())?;
        let (raw_subject, common_name) = field("subject", read_name(&mut fields))?;
        let key = field("public key", PublicKey::read(&mut fields))?;
        let extensions = field("extensions", read_extensions(fields, version))?;

        let mut certificate = Self {
            subject: X509Name::from_der(raw_subject)
                .map_or_else(|_| truncated(&common_name), |(_, name)| truncated(&name)),
            common_name,
            serial: strip_leading_zeros(serial).to_vec(),
            der: CertificateDer::from(der.to_vec()),
            raw_subject: raw_subject.to_vec(),
            raw_issuer: raw_issuer.to_vec(),
            not_before: field("validity", read_time(&mut validity))?,
            not_after: field("validity", read_time(&mut validity))?,
            key,
            subject_key_id: None,
            authority_key_id: None,
            signature: Signature {
                algorithm: algorithm.to_vec(),
                signed_data: signed_data.to_vec(),
                // Such a signature is invalid, but that of a trusted CA is never checked.
                bytes: if unused_bits == 0 {
                    signature.to_vec()
                } else {
                    Vec::new()
                },
            },
            is_pre_v3: version < VERSION_3,
            is_ca: None,
            path_length_max: None,
            may_sign_certificates: true,
            usages: None,
            names: Vec::new(),
            name_constraints: None,
            unsupported_reason: None,
        };

        let mut seen = BTreeSet::new();
        for extension @ (oid, is_critical, _) in extensions {
            let name = || truncated(&Oid::new(Cow::Borrowed(oid)));
            if !seen.insert(oid) {
                return Err(malformed(format!("duplicate extension {}", name())));
            }
            let Some(is_handled) = certificate.apply_extension(extension) else {
                return Err(malformed(format!("invalid extension {}", name())));
            };
            if is_critical && !is_handled {
                let reason = || format!("unhandled critical extension {}", name());
                certificate.unsupported_reason.get_or_insert_with(reason);
            }
        }
        Ok(certificate)
    }

    /// Returns whether all of the extension was understood, or `None` if it is malformed.
    fn apply_extension(&mut self, (oid, is_critical, mut value): Extension<'_>) -> Option<bool> {
        match oid {
            SUBJECT_KEY_ID | AUTHORITY_KEY_ID | AUTHORITY_INFO_ACCESS if is_critical => {
                return None;
            }
            SUBJECT_KEY_ID => self.subject_key_id = Some(value.read(OCTET_STRING)?.to_vec()),
            AUTHORITY_KEY_ID => {
                let id = value.sequence()?.optional(PRIMITIVE)?;
                self.authority_key_id = (!id.is_empty()).then(|| id.to_vec());
            }
            KEY_USAGE => {
                const KEY_CERT_SIGN: u8 = 0x04;
                let (_, bits) = value.bit_string()?;
                let [first, second] = [0, 1].map(|index| bits.get(index).copied().unwrap_or(0));
                // Nine bits are defined. If none is set, there is no restriction.
                let is_unrestricted = first == 0 && second < 0x80;
                self.may_sign_certificates = is_unrestricted || first & KEY_CERT_SIGN != 0;
            }
            EXTENDED_KEY_USAGE => {
                let usages = value.sequence()?.all(Reader::oid)?;
                let is_restricted = !usages.is_empty() && !usages.contains(&ANY_USAGE);
                self.usages = is_restricted
                    .then(|| (usages.contains(&SERVER_AUTH), usages.contains(&CLIENT_AUTH)));
            }
            BASIC_CONSTRAINTS => {
                let mut constraints = value.sequence()?;
                self.is_ca = Some(constraints.flag()?);
                if constraints.is_at(INTEGER) {
                    self.path_length_max =
                        Some(constraints.small_integer(INTEGER)?.try_into().ok()?);
                }
            }
            SUBJECT_ALTERNATIVE_NAMES => {
                self.names = Name::read_all(value)?;
                return Some(!self.names.is_empty());
            }
            NAME_CONSTRAINTS => {
                let (subtrees, is_supported) = ConstraintSubtrees::read(value)?;
                self.name_constraints = Some(subtrees);
                return Some(is_supported);
            }
            // Certificate policies are not checked, so reject any certificate that constrains or
            // maps them.
            POLICY_CONSTRAINTS | POLICY_MAPPINGS => {
                check_syntax(oid, value)?;
                self.unsupported_reason =
                    Some("it requires certificate policies, which are not checked".into());
            }
            POLICIES | INHIBIT_ANY_POLICY | CRL_DISTRIBUTION_POINTS | AUTHORITY_INFO_ACCESS => {
                check_syntax(oid, value)?;
            }
            _ => return Some(false),
        }

        Some(true)
    }
}

/// Checks an extension whose value is not used, as far as Go reads it.
fn check_syntax(oid: &[u8], mut value: Reader<'_>) -> Option<()> {
    if oid == INHIBIT_ANY_POLICY {
        return value.small_integer(INTEGER).map(drop);
    }

    let mut items = value.sequence()?;
    if oid == POLICY_CONSTRAINTS {
        for tag in [PRIMITIVE, PRIMITIVE + 1] {
            if items.is_at(tag) {
                items.small_integer(tag)?;
            }
        }
        return Some(());
    }

    let mut policies = BTreeSet::new();
    for mut item in items.all(Reader::sequence)? {
        match oid {
            POLICIES => {
                let is_new = policies.insert(item.large_oid()?);
                if !is_new {
                    return None;
                }
            }
            POLICY_MAPPINGS => item.read(OID).and(item.read(OID)).map(drop)?,
            AUTHORITY_INFO_ACCESS => item.oid().and(item.optional(URI)).map(drop)?,
            CRL_DISTRIBUTION_POINTS if item.is_at(CONSTRUCTED) => {
                let mut names = Reader(Reader(item.read(CONSTRUCTED)?).read(CONSTRUCTED)?);
                while names.is_at(URI) {
                    names.any()?;
                }
            }
            _ => {}
        }
    }
    Some(())
}

fn read_version(fields: &mut Reader<'_>) -> Option<i64> {
    if !fields.is_at(CONSTRUCTED) {
        return Some(0);
    }
    let mut contents = Reader(fields.read(CONSTRUCTED)?);
    let version = contents.small_integer(INTEGER)?;
    (contents.is_empty() && (0..=VERSION_3).contains(&version)).then_some(version)
}

/// Reads the fields after the public key. As in Go, earlier versions have no extensions, whatever
/// follows.
fn read_extensions(mut fields: Reader<'_>, version: i64) -> Option<Vec<Extension<'_>>> {
    if version > 0 {
        // The unique IDs of the issuer and the subject.
        fields.optional(PRIMITIVE + 1)?;
        fields.optional(PRIMITIVE + 2)?;
    }
    if version < VERSION_3 || !fields.is_at(CONSTRUCTED + 3) {
        return Some(Vec::new());
    }

    Reader(fields.read(CONSTRUCTED + 3)?)
        .sequence()?
        .all(|extensions| {
            let mut extension = extensions.sequence()?;
            Some((
                extension.oid()?,
                extension.flag()?,
                Reader(extension.read(OCTET_STRING)?),
            ))
        })
}

/// Reads a time in UTC, as seconds since 1970.
fn read_time(validity: &mut Reader<'_>) -> Option<i64> {
    const UTC_TIME: u8 = 0x17;
    const GENERALIZED_TIME: u8 = 0x18;
    let encoded = validity.0;
    let (tag, text) = validity.any()?;

    let digits = text
        .strip_suffix(b"Z")
        .filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
    if !matches!(
        (tag, digits.len()),
        (UTC_TIME, 10 | 12) | (GENERALIZED_TIME, 14)
    ) {
        return None;
    }
    ASN1Time::from_der(encoded)
        .ok()
        .map(|(_, time)| time.timestamp())
}

/// Reads a distinguished name. Returns its encoding, and its last common name, as Go does.
fn read_name<'a>(fields: &mut Reader<'a>) -> Option<(&'a [u8], String)> {
    let encoded = fields.encoded(SEQUENCE)?;
    let mut common_name = String::new();
    for set in Reader(encoded).sequence()?.all(|sets| sets.read(SET))? {
        for mut attribute in Reader(set).all(Reader::sequence)? {
            let oid = attribute.oid()?;
            let text = read_string(&mut attribute)?;
            if oid == COMMON_NAME {
                common_name = text;
            }
        }
    }
    Some((encoded, common_name))
}

fn read_string(attribute: &mut Reader<'_>) -> Option<String> {
    const UTF8: u8 = 12;
    const NUMERIC: u8 = 18;
    const PRINTABLE: u8 = 19;
    const T61: u8 = 20;
    const IA5: u8 = 22;
    const BMP: u8 = 30;
    let (tag, bytes) = attribute.any()?;
    let latin1_if = |is_allowed: fn(&u8) -> bool| {
        bytes
            .iter()
            .map(|byte| is_allowed(byte).then_some(char::from(*byte)))
            .collect()
    };

    match tag {
        UTF8 => String::from_utf8(bytes.to_vec()).ok(),
        NUMERIC => latin1_if(|byte| byte.is_ascii_digit() || *byte == b' '),
        PRINTABLE => {
            latin1_if(|byte| byte.is_ascii_alphanumeric() || b" &'()*+,-./:=?".contains(byte))
        }
        T61 => latin1_if(|_| true),
        IA5 => latin1_if(u8::is_ascii),
        BMP => {
            let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else {
                return None;
            };
            let characters = units.iter().map(|unit| match u16::from_be_bytes(*unit) {
                0xfdd0..=0xfdef | 0xfffe.. => None,
                unit => char::from_u32(unit.into()),
            });
            characters.collect()
        }
        _ => None,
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

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, KeyPair};

    use super::*;

    fn parse_with_extension(extension: CustomExtension) -> Result<Certificate, ParseError> {
        let mut params = CertificateParams::default();
        params.custom_extensions.push(extension);
        Certificate::from_der(
            params
                .self_signed(&KeyPair::generate().unwrap())
                .unwrap()
                .der(),
        )
    }

    /// An unauthenticated peer must not be able to flood the log.
    #[test]
    fn an_error_quotes_only_the_start_of_a_long_oid() {
        let mut extension = CustomExtension::from_oid_content(&[1; 10_000], Vec::new());
        extension.set_criticality(true);
        let error = parse_with_extension(extension)
            .unwrap()
            .unsupported_reason
            .unwrap();
        assert!(
            error.starts_with("unhandled critical extension 1.1.1."),
            "{error}"
        );
        assert!(error.len() < 300, "{} bytes", error.len());
    }

    #[test]
    fn an_error_does_not_quote_a_malformed_address() {
        let names = [&[0x30, 102, 0x87, 100][..], &[0xff; 100]].concat();
        let error = parse_with_extension(CustomExtension::from_oid_content(&[2, 5, 29, 17], names));
        assert_eq!(
            error.unwrap_err().to_string(),
            "x509: invalid extension 2.5.29.17"
        );
    }
}
