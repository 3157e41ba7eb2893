//! Server-side TLS.

use std::io;
use std::net::SocketAddr;
use std::num::NonZero;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use metastore_certificates::Certificate;
use rustls::SupportedProtocolVersion;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1MLKEM768, SECP384R1MLKEM1024};
use rustls::server::Acceptor;
use tokio::runtime::{Builder, Handle};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::task::AbortOnDropHandle;

use super::identity::Identity;
use super::revocation::RevocationList;
use super::server_configs::{ConfigTemplate, ServerConfigs};
use super::settings::{TlsSettings, TlsVersion, path_text};
use super::verifier::{Verifier, with_certificate_errors};
use super::{TlsError, addresses, cipher_suites, text};
use crate::stream::BoxedStream;

/// The handshake timeout, as in etcd.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The kind of listener, for log messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// `--listen-client-urls` and the other client listeners.
    Client,
    /// `--listen-peer-urls`.
    Peer,
}

/// A connection after its handshake.
pub struct AcceptedConnection {
    /// The connection.
    pub stream: TlsStream<BoxedStream>,
    /// The common name of the verified client certificate, or `None` if none was required.
    pub common_name: Option<String>,
}

/// Performs server handshakes.
pub struct ServerTls {
    configs: Arc<ServerConfigs>,
    handshake_runtime: Handle,
    revocations: Option<RevocationList>,
    endpoint: Endpoint,
    verifies_sans: bool,
}

/// Starts a runtime for handshakes, which lives as long as the process.
///
/// Even an unauthenticated handshake costs nearly a millisecond of CPU time. On the Raft or client
/// threads, a burst of connections would delay heartbeats and requests.
fn start_handshake_runtime() -> io::Result<Handle> {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let runtime = Builder::new_multi_thread()
        .thread_name("tls")
        .worker_threads(cores.div_ceil(2))
        .enable_all()
        .build()?;
    Ok(Box::leak(Box::new(runtime)).handle().clone())
}

/// The crypto provider, restricted to the configured cipher suites.
pub(super) fn provider(settings: &TlsSettings) -> Result<Arc<CryptoProvider>, TlsError> {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    provider.cipher_suites = cipher_suites::select(&settings.cipher_suites)?;
    // Go enables these by default, and rustls does not. As a client, we send a key only for the
    // first group, which must stay first.
    provider
        .kx_groups
        .extend([SECP256R1MLKEM768, SECP384R1MLKEM1024]);
    Ok(Arc::new(provider))
}

pub(super) fn versions(settings: &TlsSettings) -> Vec<&'static SupportedProtocolVersion> {
    let min_version = settings.min_version.unwrap_or(TlsVersion::Tls12);
    let max_version = settings.max_version.unwrap_or(TlsVersion::Tls13);
    [
        (TlsVersion::Tls13, &rustls::version::TLS13),
        (TlsVersion::Tls12, &rustls::version::TLS12),
    ]
    .into_iter()
    .filter(|(version, _)| (min_version..=max_version).contains(version))
    .map(|(_, version)| version)
    .collect()
}

pub(super) fn key_pair_paths(settings: &TlsSettings) -> Result<(&Path, &Path), TlsError> {
    match (&settings.cert_file, &settings.key_file) {
        (Some(cert), Some(key)) => Ok((cert, key)),
        (cert, key) => Err(TlsError::Settings(format!(
            "KeyFile and CertFile must both be present[key: {}, cert: {}]",
            path_text(key),
            path_text(cert)
        ))),
    }
}

impl ServerTls {
    /// Loads the files in `settings`. `protocols` are offered through ALPN, in order of preference.
    ///
    /// # Errors
    /// A [`TlsError`], with etcd's message, if a file is unreadable or invalid.
    pub fn open(
        settings: &TlsSettings,
        endpoint: Endpoint,
        protocols: &[&str],
    ) -> Result<Self, TlsError> {
        let (cert_file, key_file) = key_pair_paths(settings)?;
        let identity = Arc::new(Identity::open(cert_file, key_file)?);

        let open_verifier = || Verifier::open(settings).map(Arc::new);
        let verifier = settings.requires_client_certificates().then(open_verifier);
        let template = ConfigTemplate {
            identity,
            verifier: verifier.transpose()?,
            provider: provider(settings)?,
            versions: versions(settings),
            protocols: protocols.iter().map(|it| it.as_bytes().to_vec()).collect(),
        };

        Ok(Self {
            configs: Arc::new(ServerConfigs::new(template)?),
            handshake_runtime: start_handshake_runtime()
                .map_err(|error| TlsError::Settings(error.to_string()))?,
            revocations: settings.crl_file.as_deref().map(RevocationList::new),
            endpoint,
            verifies_sans: false,
        })
    }

    /// Requires a client certificate's subject alternative names, if any, to match the remote
    /// address.
    #[must_use]
    pub fn with_san_verification(mut self, enabled: bool) -> Self {
        self.verifies_sans = enabled;
        self
    }

    /// Performs the handshake. On failure, logs the rejection as etcd does and returns `None`.
    pub fn accept<'a>(
        &'a self,
        stream: BoxedStream,
        remote: &'a Remote,
    ) -> BoxFuture<'a, Option<AcceptedConnection>> {
        self.handshake_and_verify(stream, remote).boxed()
    }

    async fn handshake_and_verify(
        &self,
        stream: BoxedStream,
        remote: &Remote,
    ) -> Option<AcceptedConnection> {
        let configs = Arc::clone(&self.configs);
        let handshake = with_certificate_errors(async move {
            let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
            let config = configs.for_client(&start.client_hello());
            start.into_stream(config.map_err(io::Error::other)?).await
        });
        let handshake = AbortOnDropHandle::new(self.handshake_runtime.spawn(handshake));
        let handshake = async { handshake.await? };
        let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => {
                let is_eof = error.kind() == io::ErrorKind::UnexpectedEof;
                self.log_rejection(remote, &text::handshake_error(&error), None, "", is_eof);
                return None;
            }
            Err(_) => {
                self.log_rejection(remote, "i/o timeout: no TLS handshake", None, "", false);
                return None;
            }
        };

        let (_, connection) = stream.get_ref();
        let Some(chain) = connection
            .peer_certificates()
            .filter(|chain| !chain.is_empty())
        else {
            return Some(AcceptedConnection {
                stream,
                common_name: None,
            });
        };
        let certificate = match Certificate::from_der(&chain[0]) {
            Ok(certificate) => certificate,
            Err(reason) => {
                self.log_rejection(remote, &reason.to_string(), None, "", false);
                return None;
            }
        };

        let mut reason = None;
        if self.verifies_sans
            && let Some(address) = remote.address
        {
            let san_check = addresses::check(&certificate, address.ip()).await;
            reason = san_check.err().map(|error| error.to_string());
        }
        if reason.is_none()
            && let Some(revocations) = &self.revocations
        {
            reason = revocations
                .check(chain)
                .err()
                .map(|error| error.to_string());
        }

        if let Some(reason) = reason {
            let server_name = connection.server_name().unwrap_or_default().to_owned();
            self.log_rejection(remote, &reason, Some(&certificate), &server_name, false);
            return None;
        }
        Some(AcceptedConnection {
            stream,
            common_name: Some(certificate.common_name),
        })
    }

    fn log_rejection(
        &self,
        remote: &Remote,
        error: &str,
        certificate: Option<&Certificate>,
        server_name: &str,
        is_eof: bool,
    ) {
        use metastore_telemetry::log;

        // Log EOF at debug level, as etcd does: load balancer probes disconnect all the time.
        let level = if is_eof {
            log::Level::Debug
        } else {
            log::Level::Warn
        };
        let message = match self.endpoint {
            Endpoint::Client => "rejected connection on client endpoint",
            Endpoint::Peer => "rejected connection on peer endpoint",
        };

        let mut fields = vec![
            ("remote-addr", remote.text.as_str().into()),
            ("server-name", server_name.into()),
        ];
        if let Some(certificate) = certificate {
            let addresses = certificate
                .ip_addresses()
                .map(|address| address.to_string());
            let names = certificate.dns_names().map(str::to_owned);
            fields.push(("subject", certificate.subject.as_str().into()));
            fields.push(("ip-addresses", addresses.collect::<Vec<_>>().into()));
            fields.push(("dns-names", names.collect::<Vec<_>>().into()));
        }

        fields.push(("error", error.into()));
        log::record_event(level, log::here!(), message, fields);
    }
}

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remote {
    address: Option<SocketAddr>,
    text: String,
}

impl Remote {
    /// The other end of a TCP connection.
    #[must_use]
    pub fn tcp(address: SocketAddr) -> Self {
        // A dual-stack socket reports IPv4 clients as IPv4-mapped IPv6 addresses.
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        Self {
            address: Some(address),
            text: address.to_string(),
        }
    }

    /// The address, or `None` for a Unix socket.
    #[must_use]
    pub const fn socket_address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The other end of a Unix socket, which has no name.
    #[must_use]
    pub fn unix() -> Self {
        Self {
            address: None,
            text: "@".to_owned(),
        }
    }
}

impl std::fmt::Display for Remote {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.text)
    }
}
