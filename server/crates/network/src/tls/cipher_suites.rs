//! Cipher suites by their Go names, as used by `--cipher-suites`.

use rustls::SupportedCipherSuite;
use rustls::crypto::ring::cipher_suite as suites;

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

/// Suites that etcd accepts but we reject, because they lack forward secrecy or use CBC, 3DES or
/// RC4.
const WEAK: &[&str] = &[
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

fn find(name: &str) -> Result<SupportedCipherSuite, TlsError> {
    if let Some((_, suite)) = SUPPORTED.iter().find(|(known, _)| *known == name) {
        return Ok(*suite);
    }
    if WEAK.contains(&name) {
        return Err(TlsError::WeakCipherSuite(name.to_owned()));
    }
    Err(TlsError::UnknownCipherSuite(name.to_owned()))
}

/// Validates cipher suite names.
///
/// # Errors
/// [`TlsError::UnknownCipherSuite`] or [`TlsError::WeakCipherSuite`]. Remove the name from the
/// list.
pub fn check_names(names: &[String]) -> Result<(), TlsError> {
    names.iter().try_for_each(|name| find(name).map(|_| ()))
}

/// Returns the named suites, or all of them for an empty list.
pub(super) fn select(names: &[String]) -> Result<Vec<SupportedCipherSuite>, TlsError> {
    if names.is_empty() {
        return Ok(rustls::crypto::ring::ALL_CIPHER_SUITES.to_vec());
    }
    let mut selected: Vec<_> = rustls::crypto::ring::ALL_CIPHER_SUITES
        .iter()
        .filter(|suite| suite.tls13().is_some())
        .copied()
        .collect();
    for name in names {
        let suite = find(name)?;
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
    fn unknown_and_weak_suites_are_rejected() {
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(
            check_names(&names(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"])),
            Ok(())
        );
        assert_eq!(
            check_names(&names(&["a"])).unwrap_err().to_string(),
            "unexpected TLS cipher suite \"a\""
        );
        let weak = check_names(&names(&["TLS_RSA_WITH_AES_128_CBC_SHA"]));
        assert!(weak.is_err_and(|error| error.to_string().contains("remove it")));
    }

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
