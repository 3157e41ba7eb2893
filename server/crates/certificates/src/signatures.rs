//! Signature verification.

use std::sync::LazyLock;

use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{AlgorithmIdentifier, alg_id};

use crate::rustcrypto_fallback;

pub(crate) static RING: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| rustls::crypto::ring::default_provider().signature_verification_algorithms);

/// Certificate signature algorithms and their TLS equivalents. The curve in a TLS scheme's name is ignored, because a
/// certificate's ECDSA signature algorithm specifies only the digest.
const CERTIFICATE_ALGORITHMS: [(AlgorithmIdentifier, SignatureScheme); 10] = [
    (alg_id::RSA_PKCS1_SHA256, SignatureScheme::RSA_PKCS1_SHA256),
    (alg_id::RSA_PKCS1_SHA384, SignatureScheme::RSA_PKCS1_SHA384),
    (alg_id::RSA_PKCS1_SHA512, SignatureScheme::RSA_PKCS1_SHA512),
    (alg_id::RSA_PSS_SHA256, SignatureScheme::RSA_PSS_SHA256),
    (alg_id::RSA_PSS_SHA384, SignatureScheme::RSA_PSS_SHA384),
    (alg_id::RSA_PSS_SHA512, SignatureScheme::RSA_PSS_SHA512),
    (alg_id::ECDSA_SHA256, SignatureScheme::ECDSA_NISTP256_SHA256),
    (alg_id::ECDSA_SHA384, SignatureScheme::ECDSA_NISTP384_SHA384),
    (alg_id::ECDSA_SHA512, SignatureScheme::ECDSA_NISTP521_SHA512),
    (alg_id::ED25519, SignatureScheme::ED25519),
];

/// A public key, standalone or from a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    /// Contents of the DER `AlgorithmIdentifier`, which also names the curve.
    pub algorithm: Vec<u8>,
    pub(crate) bits: Vec<u8>,
}

/// The signature of a certificate.
#[derive(Clone, Debug)]
pub(crate) struct Signature {
    /// Contents of the DER `AlgorithmIdentifier`.
    pub(crate) algorithm: Vec<u8>,
    pub(crate) signed_data: Vec<u8>,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SignatureError {
    #[error(
        "x509: the signature algorithm is insecure or unknown (SHA-1 and MD5 are not accepted)"
    )]
    Algorithm,
    #[error("x509: the certificate was not signed by this CA")]
    Mismatch,
    #[error("x509: certificate is not authorized to sign other certificates")]
    NotCa,
}

impl Signature {
    pub(crate) fn check(&self, key: &PublicKey) -> Result<(), SignatureError> {
        // Some CAs add NULL parameters where there should be none, and others omit required ones.
        const NULL: &[u8] = &[5, 0];
        let strip_null = |id: &[u8]| id.strip_suffix(NULL).unwrap_or(id).to_vec();
        let scheme = CERTIFICATE_ALGORITHMS
            .iter()
            .find(|(id, _)| strip_null(id.as_ref()) == strip_null(&self.algorithm))
            .map(|(_, scheme)| *scheme)
            .ok_or(SignatureError::Algorithm)?;
        if key.verify_signature(scheme, &self.signed_data, &self.bytes) {
            Ok(())
        } else {
            Err(SignatureError::Mismatch)
        }
    }
}

impl PublicKey {
    /// Verifies a signature over `message`. The curve comes from [`Self::algorithm`], not from the scheme.
    #[must_use]
    pub fn verify_signature(
        &self,
        scheme: SignatureScheme,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let ring_algorithms = RING.mapping.iter().filter(|(offered, _)| *offered == scheme);
        ring_algorithms
            .flat_map(|(_, algorithms)| *algorithms)
            .filter(|algorithm| algorithm.public_key_alg_id().as_ref() == self.algorithm)
            .any(|algorithm| algorithm.verify_signature(&self.bits, message, signature).is_ok())
            || rustcrypto_fallback::verify_signature(
                &self.algorithm,
                &self.bits,
                scheme,
                message,
                signature,
            )
            .unwrap_or(false)
    }
}
