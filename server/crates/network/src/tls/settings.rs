//! How one side does TLS, as options name it.

use std::fmt;
use std::path::{Path, PathBuf};

/// A version of TLS that an option can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// `TLS1.2`.
    Tls12,
    /// `TLS1.3`.
    Tls13,
}

impl TlsVersion {
    /// Reads `TLS1.2` or `TLS1.3`; the empty text is nothing.
    ///
    /// # Errors
    /// Etcd's text for other values.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        match text {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(Self::Tls12)),
            "TLS1.3" => Ok(Some(Self::Tls13)),
            _ => Err(format!("unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)")),
        }
    }
}

/// How one side, clients or members, does TLS.
///
/// Files are named here and read by the types beside this one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// `--cert-file`: the certificate that the server shows.
    pub cert_file: Option<PathBuf>,
    /// `--key-file`: its key.
    pub key_file: Option<PathBuf>,
    /// `--client-cert-file`: the certificate that this member shows when it calls; nothing means
    /// [`Self::cert_file`].
    pub client_cert_file: Option<PathBuf>,
    /// `--client-key-file`.
    pub client_key_file: Option<PathBuf>,
    /// `--trusted-ca-file`; nothing means the authorities of the system.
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
    /// Certificates of the other side are not checked: an option turns that off, or they are generated ones, which no authority
    /// signs.
    pub skips_verification: bool,
    /// `--tls-min-version`; nothing means TLS 1.2.
    pub min_version: Option<TlsVersion>,
    /// `--tls-max-version`; nothing means the newest.
    pub max_version: Option<TlsVersion>,
    /// `--cipher-suites`, Go's names; empty means all.
    pub cipher_suites: Vec<String>,
}

impl TlsSettings {
    /// Neither a certificate nor a key is given.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_none() && self.key_file.is_none()
    }

    /// Whether clients must show a certificate.
    #[must_use]
    pub fn demands_certificates(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }

    /// Uses a generated certificate, as etcd does: all settings about the certificates of clients
    /// are dropped, because generated ones cannot be checked.
    pub fn use_generated(&mut self, cert_file: &Path, key_file: &Path) {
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

/// Etcd's form, for the log line at the start.
impl fmt::Display for TlsSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |path: &Option<PathBuf>| {
            path.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
        };
        write!(
            formatter,
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
            text(&self.cert_file),
            text(&self.key_file),
            text(&self.client_cert_file),
            text(&self.client_key_file),
            text(&self.trusted_ca_file),
            self.client_cert_auth,
            text(&self.crl_file)
        )
    }
}
