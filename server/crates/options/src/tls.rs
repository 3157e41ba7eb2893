//! TLS options.

use metastore_network::tls::{TlsSettings, TlsVersion};

use super::options::Options;

pub(super) fn client_settings(options: &Options) -> TlsSettings {
    TlsSettings {
        cert_file: options.cert_file.clone(),
        key_file: options.key_file.clone(),
        client_cert_file: options.client_cert_file.clone(),
        client_key_file: options.client_key_file.clone(),
        trusted_ca_file: options.trusted_ca_file.clone(),
        client_cert_auth: options.client_cert_auth,
        crl_file: options.client_crl_file.clone(),
        allowed_common_names: options.client_cert_allowed_cn.clone(),
        allowed_hostnames: options.client_cert_allowed_hostname.clone(),
        auto: options.auto_tls,
        ..common_settings(options)
    }
}

pub(super) fn peer_settings(options: &Options) -> TlsSettings {
    TlsSettings {
        cert_file: options.peer_cert_file.clone(),
        key_file: options.peer_key_file.clone(),
        client_cert_file: options.peer_client_cert_file.clone(),
        client_key_file: options.peer_client_key_file.clone(),
        trusted_ca_file: options.peer_trusted_ca_file.clone(),
        client_cert_auth: options.peer_client_cert_auth,
        crl_file: options.peer_crl_file.clone(),
        allowed_common_names: options.peer_cert_allowed_cn.clone(),
        allowed_hostnames: options.peer_cert_allowed_hostname.clone(),
        skip_client_san_verification: options.peer_skip_client_san_verification,
        auto: options.peer_auto_tls,
        ..common_settings(options)
    }
}

/// TLS for the mirror's source, or `None` if no CA or certificate is set.
pub(super) fn mirror_settings(options: &Options) -> Option<TlsSettings> {
    let tls = TlsSettings {
        cert_file: options.mirror_cert.clone(),
        key_file: options.mirror_key.clone(),
        trusted_ca_file: options.mirror_cacert.clone(),
        ..TlsSettings::default()
    };
    let is_configured = tls.cert_file.is_some() || tls.trusted_ca_file.is_some();
    is_configured.then_some(tls)
}

fn common_settings(options: &Options) -> TlsSettings {
    // `validate` has rejected invalid versions.
    let version = |text: &str| TlsVersion::parse(text).unwrap_or_default();
    TlsSettings {
        min_version: version(&options.tls_min_version),
        max_version: version(&options.tls_max_version),
        cipher_suites: non_empty(&options.cipher_suites),
        ..TlsSettings::default()
    }
}

fn non_empty(values: &[String]) -> Vec<String> {
    values
        .iter()
        .filter(|value| !value.is_empty())
        .cloned()
        .collect()
}
