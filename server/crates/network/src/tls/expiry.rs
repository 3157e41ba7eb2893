//! Exports the validity period of the certificates that this process uses as metrics.
//!
//! The metrics describe what is loaded, and not what is on disk. If a renewed file is rejected,
//! for example because its key does not match, they keep showing the old certificate.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use metastore_certificates::{Certificate, TrustStore};
use metastore_telemetry::metrics::Families;
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;

use super::files::WatchedFiles;

/// The certificate files of all listeners and dialers.
pub(super) static IDENTITIES: FilesInUse<CertifiedKey> = FilesInUse::new();
/// The CA files of all listeners and dialers.
pub(super) static CA_FILES: FilesInUse<TrustStore> = FilesInUse::new();

/// A list of watched files. An entry is removed when its listener or dialer is dropped, so that a
/// certificate that was only needed for discovery, for example, is not reported afterwards.
pub(super) struct FilesInUse<T>(Mutex<Vec<Weak<WatchedFiles<T>>>>);

impl<T: Send + Sync + 'static> FilesInUse<T> {
    const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Reports `files` for as long as the result is alive.
    pub(super) fn register(&self, files: WatchedFiles<T>) -> Arc<WatchedFiles<T>> {
        let files = Arc::new(files);
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.strong_count() > 0);
        entries.push(Arc::downgrade(&files));
        files
    }

    /// Returns each file's path and contents. Like a handshake, this reloads a file that has
    /// changed. Otherwise, a member without new connections would never report a renewal.
    fn current(&self) -> Vec<(String, Arc<T>)> {
        let entries = self.0.lock().clone();
        entries
            .iter()
            .filter_map(Weak::upgrade)
            .map(|files| (files.first_path().display().to_string(), files.get()))
            .collect()
    }
}

/// Adds the expiry metrics to `families`. This may read files, so it blocks.
pub fn collect_metrics(families: &mut Families) {
    let chains: Vec<(String, Vec<Certificate>)> = IDENTITIES
        .current()
        .into_iter()
        .map(|(file, identity)| {
            let chain = identity.cert.iter();
            let chain = chain.flat_map(|der| Certificate::from_der(der));
            (file, chain.collect())
        })
        .collect();
    let ca_files = CA_FILES.current();

    // Several listeners load the same file, and Prometheus rejects duplicate series.
    let mut series = BTreeMap::new();
    for (file, chain) in &chains {
        for (index, certificate) in chain.iter().enumerate() {
            series.insert((file, "own", index), certificate);
        }
    }
    for (file, trusted) in &ca_files {
        let issuers: Vec<usize> = chains
            .iter()
            .flat_map(|(_, chain)| chain)
            .filter_map(|certificate| trusted.position_of_issuer(certificate))
            .collect();
        for (index, certificate) in trusted.certificates().iter().enumerate() {
            let role = if issuers.contains(&index) {
                "issuer"
            } else {
                "trusted"
            };
            series.insert((file, role, index), certificate);
        }
    }

    for ((file, role, index), certificate) in series {
        let labels = vec![
            ("file", file.clone()),
            ("index", index.to_string()),
            ("role", role.to_owned()),
            ("subject", certificate.subject.clone()),
        ];
        families.add_labelled(
            "metastore_certificate_expiration_timestamp_seconds",
            labels.clone(),
            certificate.not_after as f64,
        );
        families.add_labelled(
            "metastore_certificate_not_before_timestamp_seconds",
            labels,
            certificate.not_before as f64,
        );
    }
}
