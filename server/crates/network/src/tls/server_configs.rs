//! Chooses the rustls configuration for each handshake.

use std::sync::Arc;

use metastore_certificates::TrustStore;
use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, NoServerSessionStorage};
use rustls::{Error, NamedGroup, ServerConfig, SupportedProtocolVersion};

use super::identity::Identity;
use super::verifier::{ClientVerifier, Verifier};

/// The key exchange groups without a post-quantum component.
const CLASSICAL_GROUPS: [NamedGroup; 3] = [
    NamedGroup::X25519,
    NamedGroup::secp256r1,
    NamedGroup::secp384r1,
];

/// What all configurations of a listener have in common.
pub(super) struct ConfigTemplate {
    pub(super) provider: Arc<CryptoProvider>,
    pub(super) versions: Vec<&'static SupportedProtocolVersion>,
    pub(super) identity: Arc<Identity>,
    /// `None` if clients need no certificate.
    pub(super) verifier: Option<Arc<Verifier>>,
    /// The protocols for ALPN.
    pub(super) protocols: Vec<Vec<u8>>,
}

/// The configurations of a listener, which are rebuilt when its CA file changes.
pub(super) struct ServerConfigs {
    template: ConfigTemplate,
    current: Mutex<Configs>,
}

/// Two configurations that differ only in their key exchange groups.
///
/// rustls prefers P-384 to X25519 and P-256, even if the client has already sent its key for one of
/// those. Such a client would need a second round trip and a much slower curve, which it does not
/// need with etcd. So P-384 is offered only to clients that prefer it.
struct Configs {
    /// The CAs whose names both configurations send.
    cas: Option<Arc<TrustStore>>,
    all_groups: Arc<ServerConfig>,
    without_p384: Arc<ServerConfig>,
}

impl ServerConfigs {
    pub(super) fn new(template: ConfigTemplate) -> Result<Self, Error> {
        let current = Mutex::new(template.build(template.cas())?);
        Ok(Self { template, current })
    }

    pub(super) fn for_client(&self, hello: &ClientHello<'_>) -> Result<Arc<ServerConfig>, Error> {
        let cas = self.template.cas();
        let mut current = self.current.lock();
        if cas.as_ref().map(Arc::as_ptr) != current.cas.as_ref().map(Arc::as_ptr) {
            *current = self.template.build(cas)?;
        }

        let mut groups = hello.named_groups().unwrap_or_default().iter();
        let config = match groups.find(|group| CLASSICAL_GROUPS.contains(group)) {
            Some(NamedGroup::secp384r1) | None => &current.all_groups,
            Some(_) => &current.without_p384,
        };
        Ok(Arc::clone(config))
    }
}

impl ConfigTemplate {
    fn cas(&self) -> Option<Arc<TrustStore>> {
        self.verifier.as_ref()?.ca_file()
    }

    fn build(&self, cas: Option<Arc<TrustStore>>) -> Result<Configs, Error> {
        let verifier: Arc<dyn ClientCertVerifier> = match &self.verifier {
            Some(verifier) => Arc::new(ClientVerifier::new(Arc::clone(verifier), cas.as_deref())),
            None => Arc::new(NoClientAuth),
        };
        let config_with = |provider: Arc<CryptoProvider>| -> Result<_, Error> {
            let mut config = ServerConfig::builder_with_provider(provider)
                .with_protocol_versions(&self.versions)?
                .with_client_cert_verifier(Arc::clone(&verifier))
                .with_cert_resolver(self.identity.clone());
            config.alpn_protocols.clone_from(&self.protocols);
            if self.verifier.is_some() {
                // A resumed session would not check the certificate again.
                config.session_storage = Arc::new(NoServerSessionStorage {});
                config.send_tls13_tickets = 0;
            }
            Ok(Arc::new(config))
        };

        let mut without_p384 = CryptoProvider::clone(&self.provider);
        (without_p384.kx_groups).retain(|group| group.name() != NamedGroup::secp384r1);
        Ok(Configs {
            cas,
            all_groups: config_with(Arc::clone(&self.provider))?,
            without_p384: config_with(Arc::new(without_p384))?,
        })
    }
}
