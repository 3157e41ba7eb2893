//! RustCrypto fallback for what Go supports but ring does not: RSA below 2048 or above 4096 bits,
//! ECDSA on P-521, and unusual digests on the other curves.

use std::fmt;
use std::sync::Arc;

use p256::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::ecdsa::signature::Signer as _;
use p521::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _, EncodePublicKey as _};
use rsa::pkcs1::{DecodeRsaPrivateKey as _, DecodeRsaPublicKey as _};
use rsa::sha2::{Digest as _, Sha256, Sha384, Sha512};
use rsa::traits::PublicKeyParts as _;
use rsa::{Pkcs1v15Sign, Pss};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

/// The additional TLS signature schemes.
pub(crate) const SCHEMES: &[SignatureScheme] = &[SignatureScheme::ECDSA_NISTP521_SHA512];

/// All supported key types, for error messages.
pub(crate) const KEY_TYPES: &str =
    "RSA of 1024 bits or more, ECDSA on P-256, P-384 or P-521, or Ed25519";

/// Smallest RSA key, as in Go.
const RSA_BITS_MIN: u32 = 1024;

/// Loads a private key that ring has rejected.
pub(crate) fn load(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    match with_public_key(key) {
        Some(key) => any_supported_type(&key).ok(),
        None => Some(Arc::new(FallbackKey::load(key)?)),
    }
}

/// Adds the public key to a P-256 or P-384 private key. Go derives a missing public key, but ring
/// does not.
fn with_public_key(key: &PrivateKeyDer<'_>) -> Option<PrivateKeyDer<'static>> {
    macro_rules! load {
        ($curve:ident) => {{
            let key = match key {
                PrivateKeyDer::Pkcs8(key) => {
                    $curve::SecretKey::from_pkcs8_der(key.secret_pkcs8_der()).ok()
                }
                PrivateKeyDer::Sec1(key) => {
                    $curve::SecretKey::from_sec1_der(key.secret_sec1_der()).ok()
                }
                _ => None,
            };
            key.and_then(|key| key.to_pkcs8_der().ok())
        }};
    }
    let pkcs8 = load!(p256).or_else(|| load!(p384))?;
    Some(PrivatePkcs8KeyDer::from(pkcs8.as_bytes().to_vec()).into())
}

/// Whether a point is known not to be on its curve.
pub(crate) fn is_off_curve(algorithm: &[u8], point: &[u8]) -> bool {
    if algorithm == alg_id::ECDSA_P256.as_ref() {
        p256::PublicKey::from_sec1_bytes(point).is_err()
    } else if algorithm == alg_id::ECDSA_P384.as_ref() {
        p384::PublicKey::from_sec1_bytes(point).is_err()
    } else {
        algorithm == alg_id::ECDSA_P521.as_ref() && p521::PublicKey::from_sec1_bytes(point).is_err()
    }
}

/// Like [`crate::PublicKey::verify_signature`]. Returns `None` if the key or scheme is unsupported.
pub(crate) fn verify_signature(
    algorithm: &[u8],
    bits: &[u8],
    scheme: SignatureScheme,
    message: &[u8],
    signature: &[u8],
) -> Option<bool> {
    macro_rules! ecdsa {
        ($curve:ident, $digest:expr) => {{
            let key = $curve::ecdsa::VerifyingKey::from_sec1_bytes(bits).ok()?;
            let signature = $curve::ecdsa::Signature::from_der(signature).ok()?;
            Some(key.verify_prehash($digest, &signature).is_ok())
        }};
    }

    let digest = match scheme {
        SignatureScheme::RSA_PKCS1_SHA256
        | SignatureScheme::RSA_PSS_SHA256
        | SignatureScheme::ECDSA_NISTP256_SHA256 => Sha256::digest(message).to_vec(),
        SignatureScheme::RSA_PKCS1_SHA384
        | SignatureScheme::RSA_PSS_SHA384
        | SignatureScheme::ECDSA_NISTP384_SHA384 => Sha384::digest(message).to_vec(),
        SignatureScheme::RSA_PKCS1_SHA512
        | SignatureScheme::RSA_PSS_SHA512
        | SignatureScheme::ECDSA_NISTP521_SHA512 => Sha512::digest(message).to_vec(),
        _ => return None,
    };

    if algorithm == alg_id::ECDSA_P256.as_ref() {
        return ecdsa!(p256, &digest);
    }
    if algorithm == alg_id::ECDSA_P384.as_ref() {
        return ecdsa!(p384, &digest);
    }
    if algorithm == alg_id::ECDSA_P521.as_ref() {
        return ecdsa!(p521, &digest);
    }

    if algorithm != alg_id::RSA_ENCRYPTION.as_ref() {
        return None;
    }
    let key = rsa::PublicKey::from_pkcs1_der(bits).ok()?;
    if key.n().bit_width() < RSA_BITS_MIN {
        return None;
    }

    let result = match scheme {
        SignatureScheme::RSA_PKCS1_SHA256 => {
            key.verify(Pkcs1v15Sign::new::<Sha256>(), &digest, signature)
        }
        SignatureScheme::RSA_PKCS1_SHA384 => {
            key.verify(Pkcs1v15Sign::new::<Sha384>(), &digest, signature)
        }
        SignatureScheme::RSA_PKCS1_SHA512 => {
            key.verify(Pkcs1v15Sign::new::<Sha512>(), &digest, signature)
        }
        SignatureScheme::RSA_PSS_SHA256 => key.verify(Pss::<Sha256>::new(), &digest, signature),
        SignatureScheme::RSA_PSS_SHA384 => key.verify(Pss::<Sha384>::new(), &digest, signature),
        SignatureScheme::RSA_PSS_SHA512 => key.verify(Pss::<Sha512>::new(), &digest, signature),
        _ => return None,
    };
    Some(result.is_ok())
}

enum FallbackKey {
    Rsa(rsa::PrivateKey),
    P521(p521::ecdsa::SigningKey),
}

impl FallbackKey {
    fn load(key: &PrivateKeyDer<'_>) -> Option<Self> {
        let rsa = match key {
            PrivateKeyDer::Pkcs1(key) => rsa::PrivateKey::from_pkcs1_der(key.secret_pkcs1_der()),
            PrivateKeyDer::Pkcs8(key) => {
                let key = key.secret_pkcs8_der();
                if let Ok(key) = p521::SecretKey::from_pkcs8_der(key) {
                    return Self::p521(&key);
                }
                return Self::rsa(rsa::PrivateKey::from_pkcs8_der(key).ok()?);
            }
            PrivateKeyDer::Sec1(key) => {
                return Self::p521(&p521::SecretKey::from_sec1_der(key.secret_sec1_der()).ok()?);
            }
            _ => return None,
        };
        Self::rsa(rsa.ok()?)
    }

    fn rsa(key: rsa::PrivateKey) -> Option<Self> {
        (key.n().bit_width() >= RSA_BITS_MIN).then_some(Self::Rsa(key))
    }

    fn p521(key: &p521::SecretKey) -> Option<Self> {
        p521::ecdsa::SigningKey::from_slice(&key.to_bytes())
            .ok()
            .map(Self::P521)
    }
}

impl fmt::Debug for FallbackKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("FallbackKey")
    }
}

impl SigningKey for FallbackKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        // Prefer SHA-256, which every peer offers, because longer digests may not fit in a 1024-bit
        // RSA signature.
        const RSA_SCHEMES: &[SignatureScheme] = &[
            SignatureScheme::RSA_PSS_SHA256,
            SignatureScheme::RSA_PKCS1_SHA256,
            SignatureScheme::RSA_PSS_SHA384,
            SignatureScheme::RSA_PKCS1_SHA384,
            SignatureScheme::RSA_PSS_SHA512,
            SignatureScheme::RSA_PKCS1_SHA512,
        ];
        const P521_SCHEMES: &[SignatureScheme] = &[SignatureScheme::ECDSA_NISTP521_SHA512];
        let (key, schemes) = match self {
            Self::Rsa(key) => (Self::Rsa(key.clone()), RSA_SCHEMES),
            Self::P521(key) => (Self::P521(key.clone()), P521_SCHEMES),
        };
        let scheme = *schemes.iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(FallbackSigner { key, scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let key = match self {
            Self::Rsa(key) => key.to_public_key().to_public_key_der(),
            Self::P521(key) => p521::PublicKey::from(key.verifying_key()).to_public_key_der(),
        };
        Some(SubjectPublicKeyInfoDer::from(key.ok()?.into_vec()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self {
            Self::Rsa(_) => SignatureAlgorithm::RSA,
            Self::P521(_) => SignatureAlgorithm::ECDSA,
        }
    }
}

#[derive(Debug)]
struct FallbackSigner {
    key: FallbackKey,
    scheme: SignatureScheme,
}

impl Signer for FallbackSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let key = match &self.key {
            FallbackKey::Rsa(key) => key,
            FallbackKey::P521(key) => {
                let signature: p521::ecdsa::Signature = key.sign(message);
                return Ok(signature.to_der().as_bytes().to_vec());
            }
        };
        macro_rules! pss {
            ($digest:ident) => {
                key.sign(Pss::<$digest>::new(), &$digest::digest(message))
            };
        }
        macro_rules! pkcs1 {
            ($digest:ident) => {
                key.sign(Pkcs1v15Sign::new::<$digest>(), &$digest::digest(message))
            };
        }
        match self.scheme {
            SignatureScheme::RSA_PSS_SHA512 => pss!(Sha512),
            SignatureScheme::RSA_PSS_SHA384 => pss!(Sha384),
            SignatureScheme::RSA_PSS_SHA256 => pss!(Sha256),
            SignatureScheme::RSA_PKCS1_SHA512 => pkcs1!(Sha512),
            SignatureScheme::RSA_PKCS1_SHA384 => pkcs1!(Sha384),
            _ => pkcs1!(Sha256),
        }
        .map_err(|error| Error::General(format!("signing failed: {error}")))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `openssl ec -no_public` writes such keys.
    #[test]
    fn a_private_key_without_its_public_key_is_loaded() {
        const P256_OID: &[u8] = &[0xa0, 10, 6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
        let mut key = vec![0x30, 49, 2, 1, 1, 4, 32];
        key.extend([7; 32]);
        key.extend(P256_OID);
        let key = PrivateKeyDer::Sec1(key.into());
        assert!(
            any_supported_type(&key).is_err(),
            "ring now loads this key: remove the workaround"
        );
        assert!(load(&key).unwrap().public_key().is_some());
    }
}
