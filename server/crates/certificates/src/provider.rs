//! The cryptography that rustls uses.

use rustls::crypto::CryptoProvider;

/// Returns the provider for every TLS connection of the server, the operator and the tools.
///
/// It is based on ring, and so it has no post-quantum key exchange, which is why rustls deprecates
/// it. docs/limitations.md says what that means for users.
#[expect(deprecated, reason = "see above")]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
