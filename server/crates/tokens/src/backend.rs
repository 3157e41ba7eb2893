//! The cryptography backend of `jsonwebtoken`: the same code that signs and verifies for TLS.
//!
//! It therefore accepts the same keys as TLS, such as the RSA keys of 1024 bits that etcd accepts
//! and the library's own AWS-LC backend does not.

use aws_lc_rs::hmac;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, UnparsedPublicKey};
use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::signature::{Error, Signer, Verifier};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey};
use metastore_certificates::{PublicKey, signing_key, strip_leading_zeros};
use rustls::SignatureScheme;
use rustls::pki_types::{AlgorithmIdentifier, alg_id};
use x509_parser::asn1_rs::{Any, FromDer as _};

static BACKEND: CryptoProvider = CryptoProvider {
    signer_factory: |algorithm, key| Ok(Box::new(Key(*algorithm, key.as_bytes().to_vec()))),
    verifier_factory: |algorithm, key| {
        Ok(Box::new(Key(*algorithm, key.try_get_as_bytes()?.to_vec())))
    },
    // Only JSON Web Keys need these.
    key_utils: KeyUtils::new_unimplemented(),
};

/// Must be called before a token is signed or verified.
pub fn install() {
    // This fails only if the backend is already installed.
    let _ = BACKEND.install_default();
}

/// The TLS signature scheme and the key type of an asymmetric algorithm.
pub const fn scheme(algorithm: Algorithm) -> Option<(SignatureScheme, AlgorithmIdentifier)> {
    Some(match algorithm {
        Algorithm::RS256 => (SignatureScheme::RSA_PKCS1_SHA256, alg_id::RSA_ENCRYPTION),
        Algorithm::RS384 => (SignatureScheme::RSA_PKCS1_SHA384, alg_id::RSA_ENCRYPTION),
        Algorithm::RS512 => (SignatureScheme::RSA_PKCS1_SHA512, alg_id::RSA_ENCRYPTION),
        Algorithm::PS256 => (SignatureScheme::RSA_PSS_SHA256, alg_id::RSA_ENCRYPTION),
        Algorithm::PS384 => (SignatureScheme::RSA_PSS_SHA384, alg_id::RSA_ENCRYPTION),
        Algorithm::PS512 => (SignatureScheme::RSA_PSS_SHA512, alg_id::RSA_ENCRYPTION),
        Algorithm::ES256 => (SignatureScheme::ECDSA_NISTP256_SHA256, alg_id::ECDSA_P256),
        Algorithm::ES384 => (SignatureScheme::ECDSA_NISTP384_SHA384, alg_id::ECDSA_P384),
        Algorithm::EdDSA => (SignatureScheme::ED25519, alg_id::ED25519),
        _ => return None,
    })
}

/// Wraps the keys of an asymmetric algorithm. The library passes their bytes to this backend
/// unchanged, so the private key can stay in PEM.
pub fn wrap_keys(
    algorithm: Algorithm,
    private_pem: Option<&[u8]>,
    public: &PublicKey,
) -> (Option<EncodingKey>, DecodingKey) {
    let bits = &public.bits;
    match algorithm.family() {
        AlgorithmFamily::Ec => (
            private_pem.map(EncodingKey::from_ec_der),
            DecodingKey::from_ec_der(bits),
        ),
        AlgorithmFamily::Ed => (
            private_pem.map(EncodingKey::from_ed_der),
            DecodingKey::from_ed_der(bits),
        ),
        _ => (
            private_pem.map(EncodingKey::from_rsa_der),
            DecodingKey::from_rsa_der(bits),
        ),
    }
}

/// An algorithm, with an HMAC secret or the bytes from [`wrap_keys`].
struct Key(Algorithm, Vec<u8>);

impl Key {
    fn hmac(&self) -> Option<hmac::Key> {
        let algorithm = match self.0 {
            Algorithm::HS256 => hmac::HMAC_SHA256,
            Algorithm::HS384 => hmac::HMAC_SHA384,
            Algorithm::HS512 => hmac::HMAC_SHA512,
            _ => return None,
        };
        Some(hmac::Key::new(algorithm, &self.1))
    }

    fn signature(&self, message: &[u8]) -> Option<Vec<u8>> {
        if let Some(key) = self.hmac() {
            return Some(hmac::sign(&key, message).as_ref().to_vec());
        }

        let (scheme, _) = scheme(self.0)?;
        let signature = signing_key(&self.1)
            .ok()?
            .choose_scheme(&[scheme])?
            .sign(message)
            .ok()?;
        match self.0 {
            Algorithm::ES256 => concatenate_scalars(&signature, 32),
            Algorithm::ES384 => concatenate_scalars(&signature, 48),
            _ => Some(signature),
        }
    }

    fn is_valid(&self, message: &[u8], signature: &[u8]) -> bool {
        if let Some(key) = self.hmac() {
            return hmac::verify(&key, message, signature).is_ok();
        }

        let ecdsa = |curve| UnparsedPublicKey::new(curve, &self.1).verify(message, signature);
        match self.0 {
            Algorithm::ES256 => ecdsa(&ECDSA_P256_SHA256_FIXED).is_ok(),
            Algorithm::ES384 => ecdsa(&ECDSA_P384_SHA384_FIXED).is_ok(),
            algorithm => scheme(algorithm).is_some_and(|(scheme, key_type)| {
                let key = PublicKey {
                    algorithm: key_type.to_vec(),
                    bits: self.1.clone(),
                };
                key.verify_signature(scheme, message, signature)
            }),
        }
    }
}

/// Converts an ECDSA signature from DER, which TLS uses, to `r || s`, each padded to `scalar_len`.
fn concatenate_scalars(sequence: &[u8], scalar_len: usize) -> Option<Vec<u8>> {
    let (_, sequence) = Any::from_der(sequence).ok()?;
    let (rest, first) = Any::from_der(sequence.data).ok()?;
    let (_, second) = Any::from_der(rest).ok()?;

    let mut scalars = Vec::with_capacity(2 * scalar_len);
    for scalar in [first.data, second.data].map(strip_leading_zeros) {
        scalars.resize(scalars.len() + scalar_len.checked_sub(scalar.len())?, 0);
        scalars.extend(scalar);
    }
    Some(scalars)
}

impl Signer<Vec<u8>> for Key {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.signature(message).ok_or_else(Error::new)
    }
}

impl Verifier<Vec<u8>> for Key {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), Error> {
        if self.is_valid(message, signature) {
            Ok(())
        } else {
            Err(Error::new())
        }
    }
}

impl JwtSigner for Key {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl JwtVerifier for Key {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
