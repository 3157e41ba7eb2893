//! Errors of parsing and verification.

use std::fmt;

/// An invalid certificate or key. Messages follow Go's `crypto/tls`. Not retryable: the input must
/// be fixed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ParseError {
    #[error("x509: {0}")]
    Malformed(String),
    #[error("the CA bundle contains no certificates")]
    EmptyBundle,
    #[error("tls: failed to find any PEM data in certificate input")]
    NoCertificate,
    #[error("tls: failed to find any PEM data in key input")]
    NoKey,
    #[error("tls: failed to parse certificate: {0}")]
    Certificate(String),
    #[error("tls: failed to parse private key: {0}")]
    Key(String),
    #[error("tls: private key does not match public key")]
    KeyMismatch,
}

pub(crate) fn malformed(reason: impl fmt::Display) -> ParseError {
    ParseError::Malformed(reason.to_string())
}

/// Why a certificate is rejected. Messages start like those of Go's `crypto/x509`, which users
/// search for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("x509: {0}")]
pub enum VerifyError {
    /// The certificate has expired, or is not valid yet.
    Expired(String),
    /// The certificate was not signed by a trusted CA.
    UnknownAuthority(String),
    /// Any other verification failure.
    Invalid(String),
}

impl VerifyError {
    pub(crate) fn from_parse(error: ParseError) -> Self {
        Self::Invalid(match error {
            ParseError::Malformed(reason) => reason,
            other => other.to_string(),
        })
    }
}
