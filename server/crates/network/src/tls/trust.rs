//! Decides which certificates are accepted.

use std::cell::Cell;
use std::fmt;
use std::io;
use std::sync::LazyLock;

use metastore_certificates::{
    Authorities, Certificate, Refusal, Usage, schemes, verify_tls12, verify_tls13,
};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::TlsError;
use super::TlsSettings;
use super::files::WatchedFiles;

tokio::task_local! {
    /// Why the certificate of the other side is refused. The errors of rustls have room for an alert only.
    static REASON: Cell<Option<String>>;
}

/// Does a handshake, whose error explains why a certificate was refused.
pub(super) async fn with_certificate_errors<T>(
    handshake: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let handshake = async {
        let done = handshake.await;
        done.map_err(|error| match REASON.with(Cell::take) {
            Some(reason) => io::Error::other(reason),
            None => error,
        })
    };
    REASON.scope(Cell::default(), handshake).await
}

/// The error with this alert and this text.
fn refusal(alert: CertificateError, reason: String) -> Error {
    // Outside a handshake there is no slot for the reason.
    let _ = REASON.try_with(|slot| slot.set(Some(reason)));
    Error::InvalidCertificate(alert)
}

/// The alert `bad certificate`.
const BAD_CERTIFICATE: CertificateError = CertificateError::NotValidForName;

/// Checks the certificates of the other side; authorities are read again when their file changes.
pub(super) struct Trust {
    authorities: Source,
    allowed: Allowed,
}

enum Source {
    File(WatchedFiles<Authorities>),
    /// Read when the first certificate arrives: most members get none.
    System(LazyLock<Authorities>),
    /// Only the key is checked, not the signer.
    None,
}

/// Which of the certificates that an authority signed are welcome.
enum Allowed {
    All,
    CommonNames(Vec<String>),
    HostNames(Vec<String>),
}

impl Trust {
    /// Reads the authorities.
    ///
    /// # Errors
    /// A file that cannot be read, or contradicting settings, with etcd's texts.
    pub(super) fn open(settings: &TlsSettings) -> Result<Self, TlsError> {
        let allowed = Allowed::new(settings)?;
        let authorities = if settings.skips_verification {
            Source::None
        } else if let Some(path) = &settings.trusted_ca_file {
            Source::File(
                WatchedFiles::open(vec![path.clone()], |contents| Authorities::read(&contents[0]))
                    .map_err(|error| {
                        if error.starts_with("open ") {
                            error
                        } else {
                            format!("{}: {error}", path.display())
                        }
                    })?,
            )
        } else {
            Source::System(LazyLock::new(Authorities::of_system))
        };
        Ok(Self { authorities, allowed })
    }

    /// Checks the certificate of a server.
    pub(super) fn verify_server(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &str,
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = self
            .verify(shown, intermediates, Usage::Server, now)
            .and_then(|certificate| {
                if !matches!(self.authorities, Source::None) {
                    certificate.check_host(host)?;
                }
                Ok(certificate)
            })
            .map_err(|error| refusal(BAD_CERTIFICATE, text_of(&error)))?;
        self.allowed.check(&certificate)
    }

    fn verify(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Certificate, Refusal> {
        match &self.authorities {
            Source::File(watched) => watched.get().verify(shown, intermediates, usage, now),
            Source::System(authorities) => authorities.verify(shown, intermediates, usage, now),
            Source::None => Certificate::read(shown).map_err(Refusal::Invalid),
        }
    }
}

impl Allowed {
    fn new(settings: &TlsSettings) -> Result<Self, TlsError> {
        match (settings.allowed_common_names.as_slice(), settings.allowed_hostnames.as_slice()) {
            ([], []) => Ok(Self::All),
            (names, []) => Ok(Self::CommonNames(names.to_vec())),
            ([], names) => Ok(Self::HostNames(names.to_vec())),
            (common, hosts) => {
                let quoted = |names: &[String]| {
                    let names: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
                    format!("[{}]", names.join(" "))
                };
                Err(TlsError(format!(
                    "AllowedCNs and AllowedHostnames are mutually exclusive (cns={}, hostnames={})",
                    quoted(common),
                    quoted(hosts)
                )))
            }
        }
    }

    fn check(&self, certificate: &Certificate) -> Result<(), Error> {
        let is_welcome = match self {
            Self::All => true,
            Self::CommonNames(names) => names.contains(&certificate.common_name),
            Self::HostNames(names) => names.iter().any(|name| certificate.is_for(name)),
        };
        if is_welcome {
            return Ok(());
        }
        let reason = format!(
            "client certificate authentication failed: the certificate of {:?} has none of the allowed names",
            certificate.subject
        );
        Err(refusal(BAD_CERTIFICATE, reason))
    }
}

fn text_of(refusal: &Refusal) -> String {
    format!("tls: failed to verify certificate: {refusal}")
}

impl fmt::Debug for Trust {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Trust")
    }
}

impl ClientCertVerifier for Trust {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // The authorities may change at any time; clients choose by themselves without a hint.
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let certificate =
            self.verify(shown, intermediates, Usage::Client, now).map_err(|error| {
                let alert = match &error {
                    Refusal::Expired(_) => CertificateError::Expired,
                    Refusal::UnknownAuthority(_) => CertificateError::UnknownIssuer,
                    Refusal::Invalid(_) => BAD_CERTIFICATE,
                };
                refusal(alert, text_of(&error))
            })?;
        self.allowed.check(&certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}
