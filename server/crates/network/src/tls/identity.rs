//! The certificate and key that this process presents.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use metastore_certificates::certified_key;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::TlsError;
use super::expiry::IDENTITIES;
use super::files::WatchedFiles;

/// A certificate and its key, reloaded when their files change.
pub(super) struct Identity(Arc<WatchedFiles<CertifiedKey>>);

impl Identity {
    /// Fails if a file is unreadable or the key does not match the certificate.
    pub(super) fn open(cert_file: &Path, key_file: &Path) -> Result<Self, TlsError> {
        let paths = vec![cert_file.to_owned(), key_file.to_owned()];
        let files = WatchedFiles::open(paths.clone(), move |contents| {
            for (path, contents) in paths.iter().zip(contents) {
                metastore_certificates::pem::warn_about_damage(path, contents);
            }
            Ok(certified_key(&contents[0], &contents[1])?)
        })?;
        Ok(Self(IDENTITIES.register(files)))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Identity")
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _client_hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get())
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(
        &self,
        _root_hint_subjects: &[&[u8]],
        _sigschemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
