//! Errors of parsing and verification.

use std::fmt;

/// An invalid certificate or key, with Go's texts. Not retryable: the input must be fixed.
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

/// Why a certificate is rejected. The texts start like Go's, because people and scripts search for them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("x509: {0}")]
pub enum VerifyError {
    /// It has expired, or is not valid yet.
    Expired(String),
    /// It was not signed by a trusted CA.
    UnknownAuthority(String),
    /// Everything else.
    Invalid(String),
}

impl VerifyError {
    pub(crate) fn unreadable(error: ParseError) -> Self {
        Self::Invalid(match error {
            ParseError::Malformed(reason) => reason,
            other => other.to_string(),
        })
    }
}
