//! Resolves the authentication and client TLS settings that a spec leaves out.
//!
//! There is one rule: a value in the spec is obeyed, and an absent value keeps what the cluster has.
//! So neither a `helm upgrade` without its values nor an old manifest can open a cluster.

use crate::cluster::{ClusterSpec, MetaStoreCluster};
use crate::security::{AccessSettings, ClientTlsMode, OperatorCa, TlsIssuer};

impl AccessSettings {
    /// Returns the settings of `spec`. Absent values come from `current`, the settings that the
    /// cluster has. If it has none or they are unknown, the cluster is closed.
    pub fn resolve(spec: &ClusterSpec, current: Option<&Self>) -> Self {
        let current = current.cloned().unwrap_or_else(|| Self::initial(spec));
        let client = &spec.tls.client;
        let mode = client.mode.unwrap_or(current.client_tls_mode);

        let issuer = spec.tls.issuer.clone().or(current.issuer).or_else(|| {
            mode.is_encrypted().then(|| TlsIssuer {
                operator_ca: Some(OperatorCa::default()),
                ..TlsIssuer::default()
            })
        });

        // A kept value gives way to a value in the spec that it cannot be combined with.
        let client_auth = current.client_auth && mode.is_encrypted();
        let has_own_certificates = issuer.as_ref().is_some_and(|it| it.secrets.is_some());
        let alt_names = if has_own_certificates {
            Vec::new()
        } else {
            current.alt_names
        };

        Self {
            auth_enabled: spec.auth.enabled.unwrap_or(current.auth_enabled),
            root_secret_ref: (spec.auth.root_secret_ref.clone()).or(current.root_secret_ref),
            client_tls_mode: mode,
            client_auth: client.client_auth.unwrap_or(client_auth),
            alt_names: client.alt_names.clone().unwrap_or(alt_names),
            issuer,
        }
    }

    /// A mirror starts open, because it takes over the clients and the users of its source.
    fn initial(spec: &ClusterSpec) -> Self {
        let is_closed = spec.bootstrap.mirror.is_none();
        Self {
            auth_enabled: is_closed,
            root_secret_ref: None,
            client_tls_mode: if is_closed {
                ClientTlsMode::Required
            } else {
                ClientTlsMode::Disabled
            },
            client_auth: false,
            alt_names: Vec::new(),
            issuer: None,
        }
    }
}

impl ClusterSpec {
    /// Returns the settings of an effective spec, or `None` if this spec leaves one of them open.
    pub fn access(&self) -> Option<AccessSettings> {
        let client = &self.tls.client;
        Some(AccessSettings {
            auth_enabled: self.auth.enabled?,
            root_secret_ref: self.auth.root_secret_ref.clone(),
            client_tls_mode: client.mode?,
            client_auth: client.client_auth?,
            alt_names: client.alt_names.clone()?,
            issuer: self.tls.issuer.clone(),
        })
    }

    /// Returns this spec with the given settings.
    #[must_use]
    pub fn with_access(mut self, access: AccessSettings) -> Self {
        let AccessSettings {
            auth_enabled,
            root_secret_ref,
            client_tls_mode,
            client_auth,
            alt_names,
            issuer,
        } = access;

        self.auth.enabled = Some(auth_enabled);
        self.auth.root_secret_ref = root_secret_ref;
        self.tls.client.mode = Some(client_tls_mode);
        self.tls.client.client_auth = Some(client_auth);
        self.tls.client.alt_names = Some(alt_names);
        self.tls.issuer = issuer;
        self
    }
}

impl MetaStoreCluster {
    /// Returns the settings that are in effect according to the status. Without a status, returns
    /// those that a new cluster would get.
    pub fn access(&self) -> AccessSettings {
        let reported = self.status.as_ref().and_then(|it| it.access.clone());
        reported.unwrap_or_else(|| AccessSettings::resolve(&self.spec, None))
    }

    /// Returns the spec with the settings of [`Self::access`].
    pub fn spec_in_effect(&self) -> ClusterSpec {
        self.spec.clone().with_access(self.access())
    }
}
