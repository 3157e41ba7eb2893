//! TLS, with hot reloading of certificates.
//!
//! A listener or dialer passes [`TlsSettings`] and gets a [`ServerTls`] or a [`ClientTls`].
//!
//! Every handshake checks for changed files (one `stat` each), so certificates, keys, CAs and CRLs
//! can be rotated at any time. If a file is invalid, we log a warning and keep the previous
//! contents, since the file is probably being replaced.

mod addresses;
mod cipher_suites;
mod client;
mod expiry;
mod files;
mod identity;
mod peer_certificate;
mod revocation;
mod self_signed;
mod server;
mod server_configs;
mod settings;
mod text;
mod verifier;

use std::path::Path;

use metastore_certificates::{ParseError, pem};

pub use cipher_suites::check_names as check_cipher_suite_names;
pub use client::ClientTls;
pub use expiry::collect_metrics;
pub use peer_certificate::PeerCertificate;
pub use self_signed::{generate, url_hosts};
pub use server::{AcceptedConnection, Endpoint, Remote, ServerTls};
pub use settings::{TlsSettings, TlsVersion};
pub use text::{handshake_error, open_error};

/// A TLS configuration error, or a revoked certificate. Not retryable until the settings or files
/// change.
#[derive(Debug, PartialEq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TlsError {
    #[error("{0}")]
    Unreadable(String),
    #[error(transparent)]
    Parse(#[from] ParseError),
    #[error("x509: malformed crl: {0}")]
    RevocationList(String),
    #[error("transport: certificate serial {0} revoked")]
    Revoked(String),
    #[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
    UnknownVersion(String),
    #[error("unexpected TLS cipher suite {0:?}")]
    UnknownCipherSuite(String),
    #[error(
        "none of the TLS cipher suites {0:?} is implemented: add one with ECDHE, and with GCM or CHACHA20"
    )]
    NoCipherSuite(String),
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
    #[error("{0}")]
    Settings(String),
}

/// The warning about the names that [`check_cipher_suite_names`] returns.
pub const SKIPPED_CIPHER_SUITES_WARNING: &str = "skipping TLS cipher suites that are not implemented: clients need one of the others, or TLS 1.3";

/// The first byte of a TLS handshake. No other protocol that we serve starts with it.
pub const HANDSHAKE_RECORD_TYPE: u8 = 0x16;

/// Returns a certificate's common name, which may be empty.
///
/// # Errors
/// A [`TlsError`] if the file is unreadable or contains no valid certificate.
pub fn common_name(cert_file: &Path) -> Result<String, TlsError> {
    let contents = std::fs::read(cert_file)
        .map_err(|error| TlsError::Unreadable(open_error(cert_file, &error)))?;
    let certificate = pem::certificates(&contents).next();
    let certificate = certificate.ok_or(ParseError::NoCertificate)?;
    Ok(metastore_certificates::Certificate::from_der(&certificate)?.common_name)
}
