//! Options for etcd v3 discovery.

use std::time::Duration;

use metastore_network::tls::TlsSettings;

use super::options::Options;

/// How to reach the discovery service: an etcd cluster through which the members of a new cluster
/// find each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoverySettings {
    /// `--discovery-token`: identifies the new cluster in the discovery service.
    pub token: String,
    /// `--discovery-endpoints`: URLs, or `host:port`.
    pub endpoints: Vec<String>,
    /// `--discovery-dial-timeout`.
    pub dial_timeout: Duration,
    /// `--discovery-request-timeout`.
    pub request_timeout: Duration,
    /// `--discovery-keepalive-time`.
    pub keepalive_time: Duration,
    /// `--discovery-keepalive-timeout`.
    pub keepalive_timeout: Duration,
    /// TLS for all endpoints except `http://` ones. `None` means plaintext.
    pub tls: Option<TlsSettings>,
    /// `--discovery-user` and `--discovery-password`.
    pub user: Option<(String, String)>,
}

impl DiscoverySettings {
    pub(super) fn new(options: &Options) -> Option<Self> {
        if options.discovery_endpoints.is_empty() {
            return None;
        }
        let tls = TlsSettings {
            cert_file: options.discovery_cert.clone(),
            key_file: options.discovery_key.clone(),
            trusted_ca_file: options.discovery_cacert.clone(),
            skips_verification: options.discovery_insecure_skip_tls_verify,
            ..TlsSettings::default()
        };
        let is_secure = tls != TlsSettings::default() || !options.discovery_insecure_transport;
        Some(Self {
            token: options.discovery_token.clone(),
            endpoints: options.discovery_endpoints.clone(),
            dial_timeout: options.discovery_dial_timeout,
            request_timeout: options.discovery_request_timeout,
            keepalive_time: options.discovery_keepalive_time,
            keepalive_timeout: options.discovery_keepalive_timeout,
            tls: is_secure.then_some(tls),
            user: credentials(&options.discovery_user, &options.discovery_password),
        })
    }
}

/// The user and password, which may be given together as `name:password`.
fn credentials(name: &str, password: &str) -> Option<(String, String)> {
    if name.is_empty() {
        return None;
    }
    let (name, password) = match name.split_once(':') {
        Some(both) if password.is_empty() => both,
        _ => (name, password),
    };
    Some((name.to_owned(), password.to_owned()))
}
