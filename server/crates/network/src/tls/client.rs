//! Client-side TLS.

use std::io;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use metastore_certificates::server_verifier;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::identity::Identity;
use super::server::{key_pair_paths, provider, versions};
use super::settings::{TlsSettings, path_text};
use super::verifier::{Verifier, with_certificate_errors};
use super::{TlsError, text};
use crate::stream::BoxedStream;

/// Performs client handshakes.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<ClientConfig>,
    server_name: Option<String>,
}

impl ClientTls {
    /// Loads the CA and the client certificate, if any, from `settings`.
    ///
    /// # Errors
    /// A [`TlsError`], with etcd's message, if a file is unreadable or invalid.
    pub fn open(settings: &TlsSettings) -> Result<Self, TlsError> {
        let verifier = Verifier::open(settings)?;
        let verifier = server_verifier(move |leaf, intermediates, host, now| {
            verifier.verify_server(leaf, intermediates, host, now)
        });

        let builder = ClientConfig::builder_with_provider(provider(settings)?)
            .with_protocol_versions(&versions(settings))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);

        let mut config = if settings.is_empty() {
            builder.with_no_client_auth()
        } else {
            let (cert, key) = key_pair_paths(settings)?;
            let (cert, key) = match (&settings.client_cert_file, &settings.client_key_file) {
                (Some(cert), Some(key)) => (cert.as_path(), key.as_path()),
                (None, None) => (cert, key),
                (cert, key) => {
                    return Err(TlsError::Settings(format!(
                        "ClientKeyFile and ClientCertFile must both be present or both absent: \
                         key: {}, cert: {}]",
                        path_text(key),
                        path_text(cert)
                    )));
                }
            };
            builder.with_client_cert_resolver(Arc::new(Identity::open(cert, key)?))
        };

        // A resumed session would not check the certificate again.
        config.resumption = Resumption::disabled();
        Ok(Self {
            config: Arc::new(config),
            server_name: None,
        })
    }

    /// Expects this name in every server certificate, regardless of the URL. etcd does this for DNS
    /// discovery.
    #[must_use]
    pub fn with_server_name(mut self, server_name: Option<String>) -> Self {
        self.server_name = server_name;
        self
    }

    /// Sets the ALPN protocols.
    #[must_use]
    pub fn with_alpn(mut self, protocols: &[&str]) -> Self {
        let mut config = ClientConfig::clone(&self.config);
        config.alpn_protocols = protocols
            .iter()
            .map(|protocol| protocol.as_bytes().to_vec())
            .collect();
        self.config = Arc::new(config);
        self
    }

    /// Performs the handshake with `host`. The caller applies the timeout.
    ///
    /// # Errors
    /// An I/O error, worded as in etcd, if either side rejects the other's certificate or the
    /// connection fails. Reconnect with backoff.
    pub fn connect<'a>(
        &'a self,
        stream: BoxedStream,
        host: &'a str,
    ) -> BoxFuture<'a, io::Result<BoxedStream>> {
        async move {
            let host = self.server_name.as_deref().unwrap_or(host);
            // Strip the IPv6 zone, which IP SANs do not include.
            let host = host.split_once('%').map_or(host, |(address, _)| address);
            let name = ServerName::try_from(host.to_owned())
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
            let connector = TlsConnector::from(Arc::clone(&self.config));
            let stream = with_certificate_errors(connector.connect(name, stream))
                .await
                .map_err(|error| io::Error::new(error.kind(), text::handshake_error(&error)))?;
            Ok(Box::new(stream) as BoxedStream)
        }
        .boxed()
    }
}
