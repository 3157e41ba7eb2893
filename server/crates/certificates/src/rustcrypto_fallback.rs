//! RustCrypto fallback for what Go supports but AWS-LC does not: RSA keys below 2048 bits, and
//! unusual combinations of a curve and a digest.

use std::fmt;
use std::sync::Arc;

use p256::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::pkcs8::{DecodePrivateKey as _, EncodePublicKey as _};
use rsa::pkcs1::{DecodeRsaPrivateKey as _, DecodeRsaPublicKey as _};
use rsa::sha2::{Digest as _, Sha256, Sha384, Sha512};
use rsa::traits::PublicKeyParts as _;
use rsa::{Pkcs1v15Sign, Pss};
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

/// All supported key types, for error messages.
pub(crate) const KEY_TYPES: &str =
    "RSA of 1024 bits or more, ECDSA on P-256, P-384 or P-521, or Ed25519";

/// Smallest RSA key, as in Go.
const RSA_BITS_MIN: u32 = 1024;

/// Loads an RSA private key that AWS-LC has rejected.
pub(crate) fn load(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let key = match key {
        PrivateKeyDer::Pkcs1(key) => {
            rsa::PrivateKey::from_pkcs1_der(key.secret_pkcs1_der()).ok()?
        }
        PrivateKeyDer::Pkcs8(key) => {
            rsa::PrivateKey::from_pkcs8_der(key.secret_pkcs8_der()).ok()?
        }
        _ => return None,
    };
    if key.n().bit_width() < RSA_BITS_MIN {
        return None;
    }
    Some(Arc::new(FallbackKey(key)))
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

#[derive(Clone)]
struct FallbackKey(rsa::PrivateKey);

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
        let scheme = *RSA_SCHEMES.iter().find(|scheme| offered.contains(scheme))?;
        let key = self.clone();
        Some(Box::new(FallbackSigner { key, scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let key = self.0.to_public_key().to_public_key_der();
        Some(SubjectPublicKeyInfoDer::from(key.ok()?.into_vec()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct FallbackSigner {
    key: FallbackKey,
    scheme: SignatureScheme,
}

impl Signer for FallbackSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let key = &self.key.0;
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
