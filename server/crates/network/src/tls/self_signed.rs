//! Self-signed certificates for `--auto-tls` and `--peer-auto-tls`.

use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use metastore_certificates::Certificate;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, SanType,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::TlsError;
use crate::ListenUrl;

const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A generated certificate on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratedCertificate {
    /// The certificate.
    pub cert_file: PathBuf,
    /// Its key, readable by the owner only.
    pub key_file: PathBuf,
}

/// The hosts of the given URLs, excluding Unix sockets.
#[must_use]
pub fn url_hosts<'a>(urls: impl IntoIterator<Item = &'a ListenUrl>) -> Vec<String> {
    let mut hosts: Vec<String> = urls
        .into_iter()
        .filter(|url| !url.is_unix() && !url.host.is_empty())
        .map(|url| url.host.clone())
        .collect();
    hosts.dedup();
    hosts
}

/// Returns the certificate in `dir`, or generates one for `hosts` that is valid for `years`.
///
/// An expired certificate is replaced, because clients that verify it could no longer connect.
///
/// # Errors
/// A [`TlsError`] if `years` is 0 or too large, or the directory is not writable.
pub fn generate(
    dir: &Path,
    hosts: &[String],
    years: u64,
) -> Result<GeneratedCertificate, TlsError> {
    let generated = GeneratedCertificate {
        cert_file: dir.join("cert.pem"),
        key_file: dir.join("key.pem"),
    };
    if years == 0 {
        return Err(TlsError::Settings(
            "selfSignedCertValidity is invalid,it should be greater than 0".to_owned(),
        ));
    }
    if generated.key_file.exists() && is_valid_now(&generated.cert_file) {
        return Ok(generated);
    }

    let to_error = |error: &dyn std::fmt::Display| {
        TlsError::Settings(format!(
            "cannot generate a certificate in {}: {error}",
            dir.display()
        ))
    };
    let years = u32::try_from(years).map_err(|error| to_error(&error))?;
    let not_after = SystemTime::now()
        .checked_add(YEAR.saturating_mul(years))
        .ok_or_else(|| to_error(&"--self-signed-cert-validity is too large"))?;

    tracing::warn!(
        hosts = hosts.join(","),
        years,
        "automatically generate certificates"
    );
    let (certificate, key) = create_pem(hosts, not_after).map_err(|error| to_error(&error))?;

    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|error| to_error(&error))?;

    // A valid certificate marks the pair as complete, so truncate it first and write it last.
    write(&generated.cert_file, "", 0o644).map_err(|error| to_error(&error))?;
    write(&generated.key_file, &key, 0o600).map_err(|error| to_error(&error))?;
    tracing::info!(path = %generated.key_file.display(), "created key file");
    write(&generated.cert_file, &certificate, 0o644).map_err(|error| to_error(&error))?;
    tracing::info!(path = %generated.cert_file.display(), "created cert file");
    Ok(generated)
}

fn is_valid_now(cert_file: &Path) -> bool {
    CertificateDer::from_pem_file(cert_file)
        .ok()
        .and_then(|certificate| Certificate::from_der(&certificate).ok())
        .is_some_and(|certificate| certificate.is_valid_at(UnixTime::now()))
}

fn create_pem(hosts: &[String], not_after: SystemTime) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "etcd");
    params.not_before = SystemTime::now().into();
    params.not_after = not_after.into();
    params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::CrlSign,
    ];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for host in hosts {
        params.subject_alt_names.push(match host.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.as_str().try_into()?),
        });
    }
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?;
    let certificate = params.self_signed(&key)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

fn write(path: &Path, text: &str, mode: u32) -> std::io::Result<()> {
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_generated_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().join("fixtures").join("client");
        let hosts = ["127.0.0.1".to_owned(), "a.example".to_owned()];
        let first = generate(&dir, &hosts, 1).expect("generated");
        let text = std::fs::read(&first.cert_file).expect("readable");
        let certificate = CertificateDer::from_pem_slice(&text).expect("a certificate");
        let certificate = Certificate::from_der(&certificate).expect("a certificate");
        assert_eq!(certificate.dns_names().collect::<Vec<_>>(), ["a.example"]);
        assert_eq!(certificate.ip_addresses().count(), 1);
        assert_eq!(generate(&dir, &hosts, 1), Ok(first.clone()));
        assert_eq!(std::fs::read(&first.cert_file).expect("readable"), text);
    }

    #[test]
    fn an_interrupted_generation_is_repeated() {
        let dir = tempfile::tempdir().expect("a directory");
        let key_file = dir.path().join("key.pem");
        std::fs::create_dir(&key_file).expect("created");
        generate(dir.path(), &[], 1).expect_err("the key file is not writable");
        std::fs::remove_dir(&key_file).expect("removed");
        std::fs::write(&key_file, "the previous key").expect("written");
        generate(dir.path(), &[], 1).expect("generated");
        assert_ne!(
            std::fs::read(&key_file).expect("readable"),
            b"the previous key"
        );
    }

    #[test]
    fn zero_validity_fails_with_the_etcd_message() {
        let error = generate(Path::new("/nowhere"), &[], 0).expect_err("zero validity");
        assert_eq!(
            error.to_string(),
            "selfSignedCertValidity is invalid,it should be greater than 0"
        );
    }
}
