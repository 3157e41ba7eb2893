//! Signature verification.

use std::sync::LazyLock;

use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{AlgorithmIdentifier, alg_id};

use crate::der::{NULL, Reader, SEQUENCE};
use crate::rustcrypto_fallback;

static AWS_LC: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms
});

/// Certificate signature algorithms and their TLS equivalents. The curve in a TLS scheme's name is
/// ignored, because a certificate's ECDSA signature algorithm specifies only the digest.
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

const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];
const DSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x38, 4, 1];
const ELLIPTIC_CURVE: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const ED25519: &[u8] = &[0x2b, 0x65, 0x70];
/// P-224, P-256, P-384 and P-521, with the size of an uncompressed point.
const CURVES: [(&[u8], usize); 4] = [
    (&[0x2b, 0x81, 4, 0, 33], 57),
    (&[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7], 65),
    (&[0x2b, 0x81, 4, 0, 34], 97),
    (&[0x2b, 0x81, 4, 0, 35], 133),
];

/// The signature schemes that a peer may use, in order of preference.
///
/// AWS-LC also has ML-DSA. It is not offered, because a peer might then choose a chain whose
/// certificates are signed with it, and those cannot be verified.
#[must_use]
pub fn schemes() -> Vec<SignatureScheme> {
    let mut schemes = AWS_LC.supported_schemes();
    schemes.retain(|scheme| CERTIFICATE_ALGORITHMS.iter().any(|(_, it)| it == scheme));
    schemes
}

/// Reads the contents of an `AlgorithmIdentifier`: an OID, and at most one parameter.
pub(crate) fn read_algorithm<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let contents = reader.read(SEQUENCE)?;
    let mut parameters = Reader(contents);
    parameters.oid()?;
    (parameters.all(Reader::any)?.len() <= 1).then_some(contents)
}

/// A public key, standalone or from a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    /// Contents of the DER `AlgorithmIdentifier`, which also names the curve.
    pub algorithm: Vec<u8>,
    /// The key itself: a PKCS #1 structure for RSA, and otherwise a point.
    pub bits: Vec<u8>,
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
        // Go tolerates both, except for Ed25519.
        let strip_null = |id: &[u8]| match id.strip_suffix(NULL) {
            Some(stripped) if stripped != alg_id::ED25519.as_ref() => stripped.to_vec(),
            _ => id.to_vec(),
        };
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
    /// Reads a `SubjectPublicKeyInfo`. A key of an unknown type is accepted, but verifies nothing.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let mut info = reader.sequence()?;
        let algorithm = read_algorithm(&mut info)?;
        let (0, bits) = info.bit_string()? else {
            return None;
        };

        let mut parameters = Reader(algorithm);
        let is_valid = match parameters.oid()? {
            RSA => {
                let mut key = Reader(bits).sequence()?;
                let _modulus = key.positive_integer()?;
                let exponent = key.positive_integer()?;
                // Go cannot use an exponent above 31 bits.
                parameters.0 == NULL && exponent.len() <= 4
            }
            DSA => {
                Reader(bits).positive_integer()?;
                parameters.sequence()?.all(Reader::positive_integer)?.len() >= 3
            }
            ELLIPTIC_CURVE => {
                const UNCOMPRESSED: u8 = 4;
                CURVES.contains(&(parameters.oid()?, bits.len()))
                    && bits[0] == UNCOMPRESSED
                    && !rustcrypto_fallback::is_off_curve(algorithm, bits)
            }
            ED25519 => parameters.is_empty() && bits.len() == 32,
            _ => true,
        };
        is_valid.then(|| Self {
            algorithm: algorithm.to_vec(),
            bits: bits.to_vec(),
        })
    }

    /// Verifies a signature over `message`. The curve comes from [`Self::algorithm`], not from the
    /// scheme.
    #[must_use]
    pub fn verify_signature(
        &self,
        scheme: SignatureScheme,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let algorithms = AWS_LC
            .mapping
            .iter()
            .filter(|(offered, _)| *offered == scheme);
        algorithms
            .flat_map(|(_, algorithms)| *algorithms)
            .filter(|algorithm| algorithm.public_key_alg_id().as_ref() == self.algorithm)
            .any(|algorithm| {
                algorithm
                    .verify_signature(&self.bits, message, signature)
                    .is_ok()
            })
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
