//! Verifies handshake signatures, which prove that the peer holds its certificate's key.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, alg_id};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};

use crate::Certificate;
use crate::signatures::schemes;

/// Verifies a TLS 1.2 handshake signature.
///
/// # Errors
/// `PeerMisbehaved` (unadvertised scheme) or `InvalidCertificate` (bad certificate or signature).
/// Fail the handshake.
pub fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if !schemes().contains(&signed.scheme) {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    }
    let certificate = Certificate::from_der(certificate)
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
    if certificate
        .key
        .verify_signature(signed.scheme, message, signed.signature())
    {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(Error::InvalidCertificate(CertificateError::BadSignature))
    }
}

/// Verifies a TLS 1.3 handshake signature. In TLS 1.3, the scheme implies the curve, and RSA
/// requires PSS.
///
/// # Errors
/// `PeerMisbehaved` (unadvertised scheme) or `InvalidCertificate` (bad certificate or signature).
/// Fail the handshake.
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
        && Certificate::from_der(certificate)
            .is_ok_and(|parsed| parsed.key.algorithm != curve.as_ref())
    {
        return Err(Error::InvalidCertificate(CertificateError::BadSignature));
    }
    verify_tls12(message, certificate, signed)
}
