//! Test CAs and the certificate files they issue.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType, SerialNumber,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A certificate authority.
pub struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

/// The parameters of a certificate to issue.
#[derive(Clone, Debug)]
pub struct Request {
    common_name: String,
    hosts: Vec<String>,
    serial: u64,
    not_before: SystemTime,
    not_after: SystemTime,
    usages: Vec<ExtendedKeyUsagePurpose>,
}

/// The paths of a certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertPair {
    /// The certificate.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// Returns the parameters of a certificate for both server and client authentication, valid for
/// 127.0.0.1 and localhost.
pub fn request(common_name: &str) -> Request {
    Request {
        common_name: common_name.to_owned(),
        hosts: vec!["127.0.0.1".into(), "localhost".into()],
        serial: rand::random::<u32>().into(),
        not_before: SystemTime::now() - 10 * DAY,
        not_after: SystemTime::now() + 10 * DAY,
        usages: vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ],
    }
}

impl Request {
    /// Replaces the subject alternative names. An empty list gives a certificate without SANs.
    pub fn hosts(mut self, hosts: &[&str]) -> Self {
        self.hosts = hosts.iter().map(ToString::to_string).collect();
        self
    }

    /// Backdates the certificate so that it expired yesterday.
    pub fn expired(mut self) -> Self {
        self.not_after = SystemTime::now() - DAY;
        self
    }

    /// Sets the validity period.
    pub fn valid(mut self, not_before: SystemTime, not_after: SystemTime) -> Self {
        (self.not_before, self.not_after) = (not_before, not_after);
        self
    }

    /// Sets the serial number.
    pub fn serial(mut self, serial: u64) -> Self {
        self.serial = serial;
        self
    }

    /// Restricts the extended key usage to server authentication.
    pub fn server_auth_only(mut self) -> Self {
        self.usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self
    }
}

fn params_for(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params
}

impl TestCa {
    /// Creates a self-signed CA with this common name.
    pub fn new(name: &str) -> Self {
        Self::valid_until(name, SystemTime::now() + 3650 * DAY)
    }

    /// Creates a self-signed CA that expires at `not_after`.
    pub fn valid_until(name: &str, not_after: SystemTime) -> Self {
        let mut params = params_for(name);
        params.not_after = not_after.into();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let pem = params.self_signed(&key).expect("a certificate").pem();
        Self {
            issuer: Issuer::new(params, key),
            pem,
        }
    }

    /// Returns the CA certificate.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Writes the CA certificate to `path`.
    pub fn write(&self, path: &Path) -> PathBuf {
        replace(path, self.pem.as_bytes());
        path.to_owned()
    }

    /// Issues a certificate into `<dir>/<name>.pem` and `<name>-key.pem`. Existing files are
    /// replaced the way deployment tools do it: each atomically, one after the other.
    pub fn issue(&self, dir: &Path, name: &str, request: Request) -> CertPair {
        let mut params = params_for(&request.common_name);
        params.serial_number = Some(SerialNumber::from(request.serial));
        params.extended_key_usages = request.usages;
        params.subject_alt_names = request
            .hosts
            .iter()
            .map(|host| match host.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(host.as_str().try_into().expect("a name")),
            })
            .collect();
        params.not_before = request.not_before.into();
        params.not_after = request.not_after.into();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        let pair = CertPair {
            cert: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}-key.pem")),
        };
        replace(&pair.cert, certificate.pem().as_bytes());
        replace(&pair.key, key.serialize_pem().as_bytes());
        pair
    }

    /// Returns a certificate revocation list (CRL) in DER.
    pub fn crl(&self, serials: &[u64]) -> Vec<u8> {
        let now = SystemTime::now();
        let params = CertificateRevocationListParams {
            this_update: (now - DAY).into(),
            next_update: (now + DAY).into(),
            crl_number: SerialNumber::from(1_u64),
            issuing_distribution_point: None,
            revoked_certs: serials
                .iter()
                .map(|serial| RevokedCertParams {
                    serial_number: SerialNumber::from(*serial),
                    revocation_time: (now - DAY).into(),
                    reason_code: None,
                    invalidity_date: None,
                })
                .collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params
            .signed_by(&self.issuer)
            .expect("a CRL")
            .der()
            .to_vec()
    }
}

/// Replaces a file atomically.
pub fn replace(path: &Path, contents: &[u8]) {
    let new = path.with_extension("new");
    std::fs::write(&new, contents).expect("the test directory is writable");
    std::fs::rename(&new, path).expect("the test directory is writable");
}

/// Builds a TLS client configuration from trusted CAs (PEM) and an optional client certificate.
pub fn client_config(trusted: &[&str], identity: Option<&CertPair>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    for pem in trusted {
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate");
        roots.add(certificate).expect("a CA certificate");
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the default TLS versions")
        .with_root_certificates(roots);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(pair) => builder
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_file(&pair.cert).expect("a certificate")],
                PrivateKeyDer::from_pem_file(&pair.key).expect("a key"),
            )
            .expect("a certificate with its key"),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}
