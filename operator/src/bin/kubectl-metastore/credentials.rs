//! The certificate and the password with which a client connects to a cluster.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use metastore_client::{Credentials, DialOptions};
use metastore_network::tls::{ClientTls, TlsSettings};
use metastore_operator_api::{Authentication, MetaStoreUser, names};
use tempfile::TempDir;

use crate::plugin::{Plugin, secret_value};

/// Timeout for a connection through the API server, which takes several round trips.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The keys of a TLS Secret: the CA, the certificate and its private key.
const TLS_FILES: [&str; 3] = ["ca.crt", "tls.crt", "tls.key"];

/// What a client needs to connect to a cluster.
pub(crate) struct ClientSecrets {
    /// A private directory with the [`TLS_FILES`]. `None` without TLS.
    tls_dir: Option<TempDir>,
    /// The user's name and password. `None` without authentication.
    pub(crate) login: Option<(String, String)>,
}

impl ClientSecrets {
    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls_dir.is_some() {
            "https"
        } else {
            "http"
        }
    }

    pub(crate) fn tls_files(&self) -> Option<[PathBuf; 3]> {
        self.tls_dir
            .as_ref()
            .map(|dir| TLS_FILES.map(|name| dir.path().join(name)))
    }

    pub(crate) fn dial_options(&self) -> anyhow::Result<DialOptions> {
        let mut dial = DialOptions {
            dial_timeout: DIAL_TIMEOUT,
            ..DialOptions::default()
        };
        if let Some([ca, cert, key]) = self.tls_files() {
            let tls = ClientTls::open(&TlsSettings {
                trusted_ca_file: Some(ca),
                cert_file: Some(cert),
                key_file: Some(key),
                ..TlsSettings::default()
            })?;
            dial.tls = Some(tls.with_server_name(Some("localhost".to_owned())));
        }
        if let Some((user, password)) = self.login.clone() {
            dial.credentials = Some(Credentials::Password { user, password });
        }
        Ok(dial)
    }
}

/// Reads the certificate of `user`, or else the shared one and the password of `user` or root.
pub(crate) async fn client_secrets(
    plugin: &Plugin,
    name: &str,
    user: Option<&str>,
) -> anyhow::Result<ClientSecrets> {
    let cluster = plugin.cluster(name).await?;
    let spec = cluster.spec_in_effect();
    let mut secrets = ClientSecrets {
        tls_dir: None,
        login: None,
    };

    let object = match user {
        Some(user) => Some(plugin.get::<MetaStoreUser>(user).await?),
        None => None,
    };
    let has_certificate = object
        .as_ref()
        .is_some_and(|user| user.spec.authentication == Authentication::Certificate);

    // While TLS is being enabled, the spec is ahead of the members.
    let endpoint = cluster.status.as_ref().and_then(|it| it.endpoint.as_ref());
    let is_plaintext = endpoint.is_some_and(|url| url.starts_with("http:"));
    if spec.tls.client.mode().is_encrypted() && (has_certificate || !is_plaintext) {
        let secret = match user {
            Some(user) if has_certificate => names::user_secret(user),
            _ => spec.tls_secrets(name).client,
        };
        let secret: Secret = plugin.get(&secret).await?;
        let dir = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir()?;
        for key in TLS_FILES {
            std::fs::write(dir.path().join(key), secret_value(&secret, key)?)?;
        }
        secrets.tls_dir = Some(dir);
    }

    if spec.auth.is_enabled() && !has_certificate {
        let reference = spec.auth.root_secret_ref.as_ref();
        let secret = match (user, reference) {
            (Some(user), _) => names::user_secret(user),
            (None, Some(reference)) => reference.name.clone(),
            (None, None) => names::root_secret(name),
        };
        let secret: Secret = plugin.get(&secret).await?;
        let name = object.map_or_else(|| "root".to_owned(), |user| user.login_name());
        secrets.login = Some((name, String::from_utf8(secret_value(&secret, "password")?)?));
    }
    Ok(secrets)
}
