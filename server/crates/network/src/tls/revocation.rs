//! Certificate revocation lists (CRLs).

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use metastore_certificates::{Certificate, pem, strip_leading_zeros};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::TlsError;
use super::files::WatchedFiles;

/// Serial numbers of revoked certificates, from a file in DER (as in etcd) or PEM.
pub(super) struct RevocationList {
    path: PathBuf,
    /// `None` until the file has been read successfully.
    watched: ArcSwapOption<WatchedFiles<HashSet<Vec<u8>>>>,
}

impl RevocationList {
    /// As in etcd's `checkCRL`, the file need not exist yet. Until it does, connections that
    /// present a certificate are rejected.
    pub(super) fn new(path: &Path) -> Self {
        let revocations = Self {
            path: path.to_owned(),
            watched: ArcSwapOption::empty(),
        };
        if let Err(error) = revocations.serials() {
            tracing::warn!(
                %error,
                "the certificate revocation list cannot be read; connections with a certificate \
                 are rejected until it is readable"
            );
        }
        revocations
    }

    fn serials(&self) -> Result<Arc<HashSet<Vec<u8>>>, TlsError> {
        if let Some(watched) = &*self.watched.load() {
            return watched.try_get();
        }
        let watched = WatchedFiles::open(vec![self.path.clone()], |contents| parse(&contents[0]))?;
        let serials = watched.get();
        self.watched.store(Some(Arc::new(watched)));
        Ok(serials)
    }

    /// Rejects a chain that contains a revoked certificate. As in etcd, rejects every chain while
    /// the file is missing or broken, because it may have been meant to revoke that one.
    pub(super) fn check(&self, chain: &[CertificateDer<'_>]) -> Result<(), TlsError> {
        let serials = self.serials()?;
        for certificate in chain {
            let serial = Certificate::from_der(certificate)?.serial;
            if serials.contains(&serial) {
                let serial_hex: String = serial.iter().map(|byte| format!("{byte:02x}")).collect();
                return Err(TlsError::Revoked(serial_hex));
            }
        }
        Ok(())
    }
}

fn parse(contents: &[u8]) -> Result<HashSet<Vec<u8>>, TlsError> {
    // Skipping a damaged block could admit a certificate that it revokes.
    let blocks = pem::blocks(contents)
        .into_iter()
        .collect::<Result<Vec<_>, _>>();
    let blocks = blocks.map_err(|error| TlsError::RevocationList(error.to_string()))?;
    let lists = if blocks.is_empty() {
        vec![contents]
    } else {
        let lists = blocks.iter().filter(|block| block.label == "X509 CRL");
        lists.map(|block| &block.der[..]).collect()
    };
    if lists.is_empty() {
        return Err(TlsError::RevocationList(
            "the file contains no CRL".to_owned(),
        ));
    }
    let mut serials = HashSet::new();
    for list in lists {
        let (_, list) = CertificateRevocationList::from_der(list)
            .map_err(|error| TlsError::RevocationList(error.to_string()))?;
        serials.extend(
            list.iter_revoked_certificates()
                .map(|revoked| strip_leading_zeros(revoked.raw_serial()).to_vec()),
        );
    }
    Ok(serials)
}
