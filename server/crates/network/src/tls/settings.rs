//! TLS settings, as given by flags.

use std::fmt;
use std::path::{Path, PathBuf};

use super::TlsError;

/// A configurable TLS version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// `TLS1.2`.
    Tls12,
    /// `TLS1.3`.
    Tls13,
}

impl TlsVersion {
    /// Parses `TLS1.2` or `TLS1.3`. Returns `None` for an empty string.
    ///
    /// # Errors
    /// [`TlsError::UnknownVersion`] for any other value. Fix the option.
    pub fn parse(text: &str) -> Result<Option<Self>, TlsError> {
        match text {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(Self::Tls12)),
            "TLS1.3" => Ok(Some(Self::Tls13)),
            _ => Err(TlsError::UnknownVersion(text.to_owned())),
        }
    }
}

/// The TLS settings for either client or peer traffic.
///
/// This only holds paths. [`super::ServerTls`] and [`super::ClientTls`] load the files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// `--cert-file`: the server certificate.
    pub cert_file: Option<PathBuf>,
    /// `--key-file`: the private key of the server certificate.
    pub key_file: Option<PathBuf>,
    /// `--client-cert-file`: the certificate for outgoing connections. Defaults to
    /// [`Self::cert_file`].
    pub client_cert_file: Option<PathBuf>,
    /// `--client-key-file`.
    pub client_key_file: Option<PathBuf>,
    /// `--trusted-ca-file`. Defaults to the system's CAs.
    pub trusted_ca_file: Option<PathBuf>,
    /// `--client-cert-auth`.
    pub client_cert_auth: bool,
    /// `--client-crl-file`.
    pub crl_file: Option<PathBuf>,
    /// `--peer-cert-allowed-cn`, `--client-cert-allowed-cn`; empty means any.
    pub allowed_common_names: Vec<String>,
    /// `--client-cert-allowed-hostname`; empty means any.
    pub allowed_hostnames: Vec<String>,
    /// `--peer-skip-client-san-verification`.
    pub skip_client_san_verification: bool,
    /// `--auto-tls`.
    pub auto: bool,
    /// Skips certificate verification, either because an option disables it or because the
    /// certificates are self-signed.
    pub skips_verification: bool,
    /// `--tls-min-version`. Defaults to TLS 1.2.
    pub min_version: Option<TlsVersion>,
    /// `--tls-max-version`. Defaults to the latest.
    pub max_version: Option<TlsVersion>,
    /// `--cipher-suites`, named as in Go's `crypto/tls`; empty means all.
    pub cipher_suites: Vec<String>,
}

impl TlsSettings {
    /// Whether neither a certificate nor a key is configured.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_none() && self.key_file.is_none()
    }

    /// Whether clients must present a certificate.
    #[must_use]
    pub fn requires_client_certificates(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }

    /// Whether a TLS listener admits only clients with a certificate from a CA that the
    /// administrator chose. Without a CA file, it accepts certificates from any public CA. Without
    /// a certificate of its own, it uses auto TLS, which does not verify clients.
    #[must_use]
    pub fn rejects_anonymous_clients(&self) -> bool {
        self.trusted_ca_file.is_some() && !self.is_empty()
    }

    /// Switches to a self-signed certificate. As in etcd's `Config.ClientSelfCert`, this clears all
    /// client verification settings, because self-signed certificates cannot be verified.
    pub fn use_self_signed(&mut self, cert_file: &Path, key_file: &Path) {
        *self = Self {
            cert_file: Some(cert_file.to_owned()),
            key_file: Some(key_file.to_owned()),
            client_cert_file: Some(cert_file.to_owned()),
            client_key_file: Some(key_file.to_owned()),
            auto: true,
            skips_verification: true,
            min_version: self.min_version,
            max_version: self.max_version,
            cipher_suites: std::mem::take(&mut self.cipher_suites),
            ..Self::default()
        };
    }
}

/// Formats an optional path. An unset path is empty, as in etcd.
pub(super) fn path_text(path: &Option<PathBuf>) -> String {
    path.as_ref()
        .map(|path| path.display().to_string())
        .unwrap_or_default()
}

/// Formats the settings as etcd does in its startup log.
impl fmt::Display for TlsSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            path_text(&self.cert_file),
            path_text(&self.key_file),
            path_text(&self.client_cert_file),
            path_text(&self.client_key_file),
            path_text(&self.trusted_ca_file),
            self.client_cert_auth,
            path_text(&self.crl_file)
        )
    }
}
