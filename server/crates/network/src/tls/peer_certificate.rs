//! A client's identity, taken from its certificate.

use std::sync::Arc;

/// A client's verified certificate, attached to the extensions of each of its requests.
///
/// Present only if the client's certificate was verified against `--trusted-ca-file`
/// (`--client-cert-auth`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The subject's common name, if any. With auth enabled, a request without a token runs as
    /// this user.
    pub common_name: Option<Arc<str>>,
}
