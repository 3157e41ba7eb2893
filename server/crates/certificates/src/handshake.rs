//! Whether the other side of a connection has the key of its certificate.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, alg_id};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};

use crate::signatures::RING;
use crate::{Certificate, rare_keys};

/// How the other side of a connection may sign.
#[must_use]
pub fn schemes() -> Vec<SignatureScheme> {
    let mut schemes = RING.supported_schemes();
    schemes.extend(rare_keys::SCHEMES);
    schemes
}

/// Checks the signature of a handshake of TLS 1.2.
///
/// # Errors
/// It was not made with the key of the certificate.
pub fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if !schemes().contains(&signed.scheme) {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    }
    let certificate = Certificate::read(certificate)
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
    match certificate.key.has_signed(signed.scheme, message, signed.signature()) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(Error::InvalidCertificate(CertificateError::BadSignature)),
    }
}

/// Checks the signature of a handshake of TLS 1.3, where the scheme names the curve, and RSA means PSS.
///
/// # Errors
/// As [`verify_tls12`].
pub fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let curve = match signed.scheme {
        SignatureScheme::ECDSA_NISTP256_SHA256 => Some(alg_id::ECDSA_P256),
        SignatureScheme::ECDSA_NISTP384_SHA384 => Some(alg_id::ECDSA_P384),
        SignatureScheme::ECDSA_NISTP521_SHA512 => Some(alg_id::ECDSA_P521),
        SignatureScheme::RSA_PSS_SHA256
        | SignatureScheme::RSA_PSS_SHA384
        | SignatureScheme::RSA_PSS_SHA512
        | SignatureScheme::ED25519 => None,
        _ => return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into()),
    };
    if let Some(curve) = curve
        && Certificate::read(certificate).is_ok_and(|read| read.key.algorithm != curve.as_ref())
    {
        return Err(Error::InvalidCertificate(CertificateError::BadSignature));
    }
    verify_tls12(message, certificate, signed)
}
