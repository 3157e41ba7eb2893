//! Options for mirroring another cluster.

use std::path::PathBuf;

use metastore_network::tls::TlsSettings;

use super::options::Options;
use super::tls;

/// The running etcd to mirror.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorSettings {
    /// `--mirror-endpoints`: URLs, or `host:port`.
    pub endpoints: Vec<String>,
    /// `--mirror-cacert`, `--mirror-cert` and `--mirror-key`, or `None` if no CA or certificate is set.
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
