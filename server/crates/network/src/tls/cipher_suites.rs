//! Cipher suites by their Go names, as used by `--cipher-suites`.

use rustls::SupportedCipherSuite;
use rustls::crypto::aws_lc_rs::cipher_suite as suites;

use super::TlsError;

/// The supported suites. As in Go, TLS 1.3 suites are always enabled.
const SUPPORTED: &[(&str, SupportedCipherSuite)] = &[
    ("TLS_AES_128_GCM_SHA256", suites::TLS13_AES_128_GCM_SHA256),
    ("TLS_AES_256_GCM_SHA384", suites::TLS13_AES_256_GCM_SHA384),
    (
        "TLS_CHACHA20_POLY1305_SHA256",
        suites::TLS13_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        suites::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
        suites::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        suites::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        suites::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        suites::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        suites::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    // Go's older spellings.
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
        suites::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
        suites::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
];

/// Suites that etcd accepts and rustls does not implement, because they lack forward secrecy or use
/// CBC, 3DES or RC4. They are skipped instead of rejected, because many manifests list one of them
/// next to the suites that clients really use.
const SKIPPED: &[&str] = &[
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

fn find(name: &str) -> Option<SupportedCipherSuite> {
    let entry = SUPPORTED.iter().find(|(known, _)| *known == name);
    entry.map(|(_, suite)| *suite)
}

/// Validates cipher suite names, and returns those that are skipped. Warn about them.
///
/// # Errors
/// [`TlsError::UnknownCipherSuite`] for a name that etcd rejects too, or
/// [`TlsError::NoCipherSuite`] if all names are skipped. Falling back to the default suites would
/// enable some that the administrator has excluded.
pub fn check_names(names: &[String]) -> Result<Vec<&str>, TlsError> {
    let mut skipped = Vec::new();
    for name in names.iter().filter(|name| find(name).is_none()) {
        if !SKIPPED.contains(&name.as_str()) {
            return Err(TlsError::UnknownCipherSuite(name.clone()));
        }
        skipped.push(name.as_str());
    }

    if !names.is_empty() && skipped.len() == names.len() {
        return Err(TlsError::NoCipherSuite(names.join(",")));
    }
    Ok(skipped)
}

/// Returns the named suites, or all of them for an empty list.
pub(super) fn select(names: &[String]) -> Result<Vec<SupportedCipherSuite>, TlsError> {
    if names.is_empty() {
        return Ok(rustls::crypto::aws_lc_rs::ALL_CIPHER_SUITES.to_vec());
    }
    check_names(names)?;

    let mut selected: Vec<_> = rustls::crypto::aws_lc_rs::ALL_CIPHER_SUITES
        .iter()
        .filter(|suite| suite.tls13().is_some())
        .copied()
        .collect();
    for suite in names.iter().filter_map(|name| find(name)) {
        if !selected.contains(&suite) {
            selected.push(suite);
        }
    }
    Ok(selected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_suites_only_restrict_tls_1_2() {
        let all = select(&[]).expect("all");
        let one = select(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".to_owned()]).expect("known");
        let tls12_count = |suites: &[SupportedCipherSuite]| {
            suites
                .iter()
                .filter(|suite| suite.tls13().is_none())
                .count()
        };
        assert_eq!(one.len() - tls12_count(&one), all.len() - tls12_count(&all));
        assert_eq!(tls12_count(&one), 1);
    }
}
