//! A stub for `rustcrypto_fallback.rs` in builds without the `rare-keys` feature.

use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::SigningKey;

pub(crate) const SCHEMES: &[SignatureScheme] = &[];
pub(crate) const KEY_TYPES: &str = "RSA of 2048 to 4096 bits, ECDSA on P-256 or P-384, or Ed25519; `make build` produces binaries \
     that support more key types";

pub(crate) fn load(_key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    None
}

/// ring checks a point when it verifies a signature with it.
pub(crate) fn is_off_curve(_algorithm: &[u8], _point: &[u8]) -> bool {
    false
}

pub(crate) fn verify_signature(
    _algorithm: &[u8],
    _bits: &[u8],
    _scheme: SignatureScheme,
    _message: &[u8],
    _signature: &[u8],
) -> Option<bool> {
    None
}
