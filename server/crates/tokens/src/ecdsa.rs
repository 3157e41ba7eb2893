//! Converts ECDSA signatures between the JWT format (zero-padded `r || s`) and the DER sequence that TLS libraries
//! use.

use metastore_certificates::strip_leading_zeros;
use rustls::SignatureScheme;
use x509_parser::asn1_rs::{Any, FromDer as _};

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 2;
/// DER's long form for a length above 127, followed by one length byte.
const LONG_FORM_LENGTH: u8 = 0x81;

/// The size of `r` and `s` in bytes, or `None` if the scheme is not ECDSA.
pub fn scalar_bytes(scheme: SignatureScheme) -> Option<usize> {
    match scheme {
        SignatureScheme::ECDSA_NISTP256_SHA256 => Some(32),
        SignatureScheme::ECDSA_NISTP384_SHA384 => Some(48),
        SignatureScheme::ECDSA_NISTP521_SHA512 => Some(66),
        _ => None,
    }
}

/// Converts a DER signature to `r || s`, each padded to `scalar_len`.
pub fn from_der(sequence: &[u8], scalar_len: usize) -> Option<Vec<u8>> {
    let (_, sequence) = Any::from_der(sequence).ok()?;
    let (rest, first) = Any::from_der(sequence.data).ok()?;
    let (_, second) = Any::from_der(rest).ok()?;
    let mut scalars = Vec::with_capacity(2 * scalar_len);
    for scalar in [first.data, second.data] {
        let scalar = strip_leading_zeros(scalar);
        scalars.resize(scalars.len() + scalar_len.checked_sub(scalar.len())?, 0);
        scalars.extend(scalar);
    }
    Some(scalars)
}

/// Converts `r || s` to a DER signature.
pub fn to_der(scalars: &[u8]) -> Vec<u8> {
    let (first, second) = scalars.split_at(scalars.len() / 2);
    let mut integers = Vec::with_capacity(scalars.len() + 6);
    for scalar in [first, second].map(strip_leading_zeros) {
        // Prepend a zero if the high bit would make the integer negative.
        let needs_padding = scalar.first().is_none_or(|first| *first >= 0x80);
        integers.extend([INTEGER, (scalar.len() + usize::from(needs_padding)) as u8]);
        integers.extend(needs_padding.then_some(0));
        integers.extend(scalar);
    }
    let mut sequence = vec![SEQUENCE];
    sequence.extend((integers.len() > 127).then_some(LONG_FORM_LENGTH));
    sequence.push(integers.len() as u8);
    sequence.extend(integers);
    sequence
}
