//! The error type of client requests.

use crate::error_text::EtcdError;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// One of etcd's errors, with its code and text.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// An error without a specific code. Clients get `Unknown` and this text.
    #[error("{0}")]
    Unknown(String),
    /// The request had no effect and may succeed later or on another member. Clients get
    /// `Unavailable` and this text.
    #[error("{0}")]
    Unavailable(String),
    /// The deadline passed before the request was proposed. etcd returns Go's context error for
    /// this.
    #[error("context deadline exceeded")]
    NotProposed,
}

#[cfg(feature = "services")]
impl From<RequestError> for tonic::Status {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Etcd(error) => error.into(),
            RequestError::NotProposed => Self::deadline_exceeded(error.to_string()),
            RequestError::Unknown(text) => Self::unknown(text),
            RequestError::Unavailable(text) => Self::unavailable(text),
        }
    }
}
