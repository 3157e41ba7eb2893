//! Options for mirroring another cluster.

use std::path::PathBuf;

use metastore_network::ListenUrl;
use metastore_network::tls::TlsSettings;

use super::options::Options;
use super::{ConfigError, Notice, tls};

/// The running etcd to mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorSettings {
    /// `--mirror-endpoints`: URLs, or `host:port`.
    pub endpoints: Vec<String>,
    /// `--mirror-cacert`, `--mirror-cert` and `--mirror-key`, or `None` if no CA or certificate is
    /// set.
    pub tls: Option<TlsSettings>,
    /// `--mirror-user` and `--mirror-password-file`.
    pub user: Option<(String, PathBuf)>,
}

impl MirrorSettings {
    pub(super) fn new(options: &Options) -> Option<Self> {
        (!options.mirror_endpoints.is_empty()).then(|| Self {
            endpoints: options.mirror_endpoints.clone(),
            tls: tls::mirror_settings(options),
            user: (!options.mirror_user.is_empty()).then(|| {
                let password_file = options.mirror_password_file.clone();
                (options.mirror_user.clone(), password_file)
            }),
        })
    }
}

/// Rejects listeners through which anonymous clients could use this member's credentials for the
/// source, unless `--mirror-allow-anonymous-clients` is set.
///
/// Loopback addresses count, because every local user and host-network Pod can reach them. The rule
/// also holds after the cutover, because a rollback uses the credentials again. It depends only on
/// the options, so a member that has started once can always restart.
pub(super) fn check_anonymous_access(
    options: &Options,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    let has_certificate = options.mirror_cert.is_some();
    if options.mirror_endpoints.is_empty() || (!has_certificate && options.mirror_user.is_empty()) {
        return Ok(());
    }

    // Peer URLs are always checked, because peer requests bypass users and roles. For clients, this
    // member enforces the source's users and roles. Client URLs are therefore a risk only with
    // `--mirror-cert`, which would let in clients that the source rejects for lack of a
    // certificate.
    let client = tls::client_settings(options);
    let peer = tls::peer_settings(options);
    let mut listeners = Vec::new();
    if has_certificate {
        listeners.push((
            "--listen-client-urls",
            &options.listen_client_urls,
            &client,
            "",
        ));
        let http_urls = &options.listen_client_http_urls;
        listeners.push(("--listen-client-http-urls", http_urls, &client, ""));
    }
    listeners.push((
        "--listen-peer-urls",
        &options.listen_peer_urls,
        &peer,
        "peer-",
    ));

    let credentials = if has_certificate {
        "--mirror-cert"
    } else {
        "--mirror-user"
    };
    for (flag, urls, settings, prefix) in listeners {
        let is_open =
            |url: &&ListenUrl| !(url.scheme.is_secure() && settings.rejects_anonymous_clients());
        let Some(url) = urls.iter().find(is_open) else {
            continue;
        };

        let problem = format!(
            "anyone who can reach {url} in {flag} can read and write the source cluster with \
             {credentials}"
        );
        if !options.mirror_allow_anonymous_clients {
            return Err(ConfigError::invalid(format!(
                "{problem}: use only https URLs there, with --{prefix}cert-file, \
                 --{prefix}key-file and --{prefix}trusted-ca-file, or accept the risk with \
                 --mirror-allow-anonymous-clients"
            )));
        }
        notices.push(Notice::warn(problem));
    }
    Ok(())
}
