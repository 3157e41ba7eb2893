//! Loads keys and certificates from PEM.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, PrivateKeyDer, alg_id};
use rustls::sign::{CertifiedKey, SigningKey};

use crate::der::Reader;
use crate::error::{ParseError, malformed};
use crate::{Certificate, PublicKey, pem, rustcrypto_fallback};

impl PublicKey {
    /// Parses the first intact block of a PEM file: a public key or a certificate.
    ///
    /// # Errors
    /// [`ParseError::Malformed`] if the block is invalid or of another type.
    pub fn from_pem(file: &[u8]) -> Result<Self, ParseError> {
        let block = pem::intact_blocks(file).next();
        let block = block.ok_or_else(|| malformed("the file contains no PEM block"))?;
        match block.label.as_str() {
            "CERTIFICATE" => Certificate::from_der(&block.der).map(|certificate| certificate.key),
            "PUBLIC KEY" => Self::from_der(&block.der),
            "RSA PUBLIC KEY" => Ok(Self {
                algorithm: alg_id::RSA_ENCRYPTION.to_vec(),
                bits: block.der,
            }),
            label => Err(malformed(format!(
                "PEM block {label:?} is not a public key"
            ))),
        }
    }

    /// Parses a DER `SubjectPublicKeyInfo`.
    ///
    /// # Errors
    /// [`ParseError::Malformed`]. Reject the key.
    pub fn from_der(der: &[u8]) -> Result<Self, ParseError> {
        Self::read(&mut Reader(der)).ok_or_else(|| malformed("malformed public key"))
    }
}

/// Parses a PEM private key: PKCS #8, PKCS #1 or SEC 1.
///
/// # Errors
/// [`ParseError::NoKey`], or [`ParseError::Key`] if the key is malformed or of an unsupported type.
pub fn signing_key(file: &[u8]) -> Result<Arc<dyn SigningKey>, ParseError> {
    let block = pem::intact_blocks(file)
        .find(|block| block.label.ends_with("PRIVATE KEY"))
        .ok_or(ParseError::NoKey)?;
    if block.label.starts_with("ENCRYPTED") {
        return Err(ParseError::Key("the key is encrypted".to_owned()));
    }
    // As in Go, the contents determine the format, whatever the label says.
    let key = PrivateKeyDer::try_from(block.der).map_err(|error| ParseError::Key(error.into()))?;
    rustls::crypto::aws_lc_rs::sign::any_supported_type(&key)
        .ok()
        .filter(|key| key.choose_scheme(&crate::schemes()).is_some())
        .or_else(|| rustcrypto_fallback::load(&key))
        .ok_or_else(|| {
            ParseError::Key(format!(
                "unsupported key type; expected {}",
                rustcrypto_fallback::KEY_TYPES
            ))
        })
}

/// Parses a PEM certificate chain and its private key.
///
/// # Errors
/// [`ParseError::KeyMismatch`], or another [`ParseError`] if the chain or key is missing or
/// malformed. Fix the files.
pub fn certified_key(certificates: &[u8], key: &[u8]) -> Result<CertifiedKey, ParseError> {
    let chain: Vec<_> = pem::certificates(certificates)
        .map(CertificateDer::from)
        .collect();
    let Some(leaf) = chain.first() else {
        return Err(ParseError::NoCertificate);
    };
    let leaf =
        Certificate::from_der(leaf).map_err(|error| ParseError::Certificate(error.to_string()))?;
    let key = signing_key(key)?;
    // Sign a test message to check that the key matches the certificate: not every key type exposes
    // its public key.
    const TEST_MESSAGE: &[u8] = b"metastore";
    let schemes = crate::schemes();
    let signer = key.choose_scheme(&schemes);
    let is_match = signer.is_some_and(|signer| {
        let signature = signer.sign(TEST_MESSAGE).unwrap_or_default();
        leaf.key
            .verify_signature(signer.scheme(), TEST_MESSAGE, &signature)
    });
    if is_match {
        Ok(CertifiedKey::new(chain, key))
    } else {
        Err(ParseError::KeyMismatch)
    }
}

#[cfg(test)]
mod tests {
    use rustls::crypto::aws_lc_rs::sign::any_supported_type;

    use super::*;

    /// `openssl ec -no_public` writes such keys, and Go derives the missing public key.
    #[test]
    fn a_private_key_without_its_public_key_is_loaded() {
        let p256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
        let p384: &[u8] = &[0x2b, 0x81, 4, 0, 34];
        let p521: &[u8] = &[0x2b, 0x81, 4, 0, 35];
        let element = |tag: u8, contents: &[u8]| [&[tag, contents.len() as u8], contents].concat();

        for (curve, scalar_len) in [(p256, 32), (p384, 48), (p521, 66)] {
            let version = element(2, &[1]);
            let scalar = element(4, &vec![1; scalar_len]);
            let parameters = element(0xa0, &element(6, curve));
            let key = element(0x30, &[version, scalar, parameters].concat());

            let key = any_supported_type(&PrivateKeyDer::Sec1(key.into())).unwrap();
            assert!(key.public_key().is_some());
        }
    }
}
