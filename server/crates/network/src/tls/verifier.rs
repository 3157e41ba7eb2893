//! Certificate verification.

use std::cell::Cell;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use metastore_certificates::{
    Certificate, TrustStore, Usage, VerifyError, pem, schemes, verify_tls12, verify_tls13,
};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::TlsError;
use super::TlsSettings;
use super::expiry::CA_FILES;
use super::files::WatchedFiles;

tokio::task_local! {
    /// Why the remote certificate was rejected. rustls errors can only carry an alert.
    static REJECTION_REASON: Cell<Option<String>>;
}

/// Runs a handshake, and adds the reason to its error if a certificate was rejected.
pub(super) async fn with_certificate_errors<T>(
    handshake: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let handshake = async {
        let result = handshake.await;
        result.map_err(|error| match REJECTION_REASON.with(Cell::take) {
            Some(reason) => io::Error::other(reason),
            None => error,
        })
    };
    REJECTION_REASON.scope(Cell::default(), handshake).await
}

/// Builds an error that makes rustls send `alert`, and stores `reason` in `REJECTION_REASON`.
fn rejection(alert: CertificateError, reason: String) -> Error {
    // The task-local is only set during a handshake.
    let _ = REJECTION_REASON.try_with(|slot| slot.set(Some(reason)));
    Error::InvalidCertificate(alert)
}

/// An error that makes rustls send the `bad_certificate` alert.
const BAD_CERTIFICATE: CertificateError = CertificateError::NotValidForName;

/// The size limit of the list of accepted CAs. Java rejects a handshake message above 32 KiB.
const CA_NAMES_BYTES_MAX: usize = 30 << 10;

/// Verifies remote certificates. The CA file is reloaded when it changes.
pub(super) struct Verifier {
    roots: Roots,
    allowed: AllowedNames,
}

enum Roots {
    File(Arc<WatchedFiles<TrustStore>>),
    /// The system's CAs. They are loaded lazily, because most members never need them.
    System(LazyLock<TrustStore>),
    /// Any issuer is accepted. The remote side only has to prove that it holds the certificate's
    /// private key.
    None,
}

/// Which CA-signed certificates are allowed.
enum AllowedNames {
    All,
    CommonNames(Vec<String>),
    HostNames(Vec<String>),
}

/// As in etcd's `NewCertPool`, a file without PEM data means that no CA is trusted. This applies
/// only to the first read. If the file becomes empty later, it is probably being replaced, so the
/// old CAs stay in use.
fn watch_ca_file(path: &Path) -> Result<WatchedFiles<TrustStore>, TlsError> {
    let is_first_read = AtomicBool::new(true);
    let file = path.to_owned();

    WatchedFiles::open(vec![path.to_owned()], move |contents: &[Vec<u8>]| {
        pem::warn_about_damage(&file, &contents[0]);
        let has_pem = pem::blocks(&contents[0]).iter().any(Result::is_ok);
        if is_first_read.swap(false, Ordering::Relaxed) && !has_pem {
            tracing::warn!(
                file = %file.display(),
                "the CA file contains no certificates; every certificate is rejected until it does"
            );
            return Ok(TrustStore::default());
        }
        Ok(TrustStore::from_pem(&contents[0])?)
    })
}

impl Verifier {
    /// Loads the CAs.
    ///
    /// # Errors
    /// A [`TlsError`], with etcd's message, if the CA file is unreadable or the settings conflict.
    pub(super) fn open(settings: &TlsSettings) -> Result<Self, TlsError> {
        let allowed = AllowedNames::new(settings)?;
        let roots = if settings.skips_verification {
            Roots::None
        } else if let Some(path) = &settings.trusted_ca_file {
            let ca_file = watch_ca_file(path).map_err(|error| match error {
                TlsError::Unreadable(_) if !path.is_dir() => error,
                _ => TlsError::Settings(format!("{}: {error}", path.display())),
            })?;
            Roots::File(CA_FILES.register(ca_file))
        } else {
            Roots::System(LazyLock::new(TrustStore::system))
        };
        Ok(Self { roots, allowed })
    }

    /// The current contents of the CA file, if there is one.
    pub(super) fn ca_file(&self) -> Option<Arc<TrustStore>> {
        match &self.roots {
            Roots::File(ca_file) => Some(ca_file.get()),
            Roots::System(_) | Roots::None => None,
        }
    }

    pub(super) fn verify_server(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &str,
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = self
            .verify(leaf, intermediates, Usage::Server, now)
            .and_then(|certificate| {
                if !matches!(self.roots, Roots::None) {
                    certificate.check_host(host)?;
                }
                Ok(certificate)
            })
            .map_err(|error| rejection(BAD_CERTIFICATE, verification_message(&error)))?;
        self.allowed.check(&certificate)
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Certificate, VerifyError> {
        match &self.roots {
            Roots::File(ca_file) => ca_file.get().verify(leaf, intermediates, usage, now),
            Roots::System(roots) => roots.verify(leaf, intermediates, usage, now),
            Roots::None => {
                Certificate::from_der(leaf).map_err(|error| VerifyError::Invalid(error.to_string()))
            }
        }
    }
}

impl AllowedNames {
    fn new(settings: &TlsSettings) -> Result<Self, TlsError> {
        match (
            settings.allowed_common_names.as_slice(),
            settings.allowed_hostnames.as_slice(),
        ) {
            ([], []) => Ok(Self::All),
            (names, []) => Ok(Self::CommonNames(names.to_vec())),
            ([], names) => Ok(Self::HostNames(names.to_vec())),
            (common_names, hosts) => {
                let quote_list = |names: &[String]| {
                    let names: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
                    format!("[{}]", names.join(" "))
                };
                Err(TlsError::Settings(format!(
                    "AllowedCNs and AllowedHostnames are mutually exclusive (cns={}, hostnames={})",
                    quote_list(common_names),
                    quote_list(hosts)
                )))
            }
        }
    }

    fn check(&self, certificate: &Certificate) -> Result<(), Error> {
        let is_allowed = match self {
            Self::All => true,
            Self::CommonNames(names) => names.contains(&certificate.common_name),
            Self::HostNames(names) => names.iter().any(|name| certificate.matches_host(name)),
        };
        if is_allowed {
            return Ok(());
        }
        let reason = format!(
            "client certificate authentication failed: the certificate of {:?} has none of the allowed names",
            certificate.subject
        );
        Err(rejection(BAD_CERTIFICATE, reason))
    }
}

fn verification_message(rejection: &VerifyError) -> String {
    format!("tls: failed to verify certificate: {rejection}")
}

impl fmt::Debug for Verifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Verifier")
    }
}

/// Verifies clients, and sends them the names of the accepted CAs, by which a client that has
/// several certificates chooses one. rustls needs a fixed list of names, so each version of the CA
/// file needs a new value.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    verifier: Arc<Verifier>,
    ca_names: Vec<DistinguishedName>,
}

impl ClientVerifier {
    pub(super) fn new(verifier: Arc<Verifier>, cas: Option<&TrustStore>) -> Self {
        let cas = cas.map_or(&[][..], TrustStore::certificates);
        let subjects = || cas.iter().map(Certificate::raw_subject);
        // An incomplete list would make some clients withhold a valid certificate.
        let bytes: usize = subjects().map(|it| size_of::<u16>() + it.len()).sum();
        let ca_names = if bytes <= CA_NAMES_BYTES_MAX {
            subjects().map(|it| it.to_vec().into()).collect()
        } else {
            Vec::new()
        };
        Self { verifier, ca_names }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.ca_names
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let certificate = self
            .verifier
            .verify(leaf, intermediates, Usage::Client, now)
            .map_err(|error| {
                let alert = match &error {
                    VerifyError::Expired(_) => CertificateError::Expired,
                    VerifyError::UnknownAuthority(_) => CertificateError::UnknownIssuer,
                    VerifyError::Invalid(_) => BAD_CERTIFICATE,
                };
                rejection(alert, verification_message(&error))
            })?;
        self.verifier.allowed.check(&certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}
