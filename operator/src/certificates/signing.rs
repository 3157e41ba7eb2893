//! Generates keys, and signs certificates.

use std::time::Duration;

use metastore_operator_core::CertificateAuthority;
use metastore_operator_resources::Cluster;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use time::OffsetDateTime;

use super::leaves::LeafCertificate;

const CA_VALIDITY_DAYS: i64 = 3650;
/// Certificates are backdated by this much to tolerate clock skew between the operator and the
/// nodes.
const CLOCK_SKEW: Duration = Duration::from_secs(86400);

/// Generates a self-signed CA certificate and its key.
///
/// # Errors
/// Fails if key generation or signing fails. Retry in the next reconciliation.
pub fn new_ca(cluster: &Cluster<'_>) -> anyhow::Result<(String, String)> {
    let mut parameters = CertificateParams::new(Vec::<String>::new())?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ];
    let now = OffsetDateTime::now_utc();
    // Include a timestamp: the old and new CAs need distinct names while both are trusted.
    let name = format!(
        "{}.{} MetaStore CA {}",
        cluster.name,
        cluster.namespace,
        now.unix_timestamp()
    );
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = now - CLOCK_SKEW;
    parameters.not_after = now + time::Duration::days(CA_VALIDITY_DAYS);
    let key = generate_key()?;
    Ok((parameters.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// Issues a leaf certificate and returns it with its key.
///
/// # Errors
/// Fails if a name is invalid (fix the spec), or if key generation or signing fails (retry).
pub fn sign(
    leaf: &LeafCertificate,
    issuer: &Issuer<'static, KeyPair>,
    duration: Duration,
) -> anyhow::Result<(String, String)> {
    let mut parameters = CertificateParams::new(leaf.dns_names.clone())?;
    parameters.use_authority_key_identifier_extension = true;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // Server certificates need client auth too, because members also dial each other and
    // themselves.
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if leaf.is_server {
        parameters
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ServerAuth);
        parameters.subject_alt_names.push(rcgen::SanType::IpAddress(
            std::net::Ipv4Addr::LOCALHOST.into(),
        ));
    }

    parameters.distinguished_name = DistinguishedName::new();
    let subject = &mut parameters.distinguished_name;
    match leaf.common_name() {
        Some(name) => subject.push(DnType::CommonName, name),
        None => subject.push(DnType::OrganizationName, "metastore"),
    }

    let now = OffsetDateTime::now_utc();
    parameters.not_before = now - CLOCK_SKEW;
    parameters.not_after = now + duration;

    let key = generate_key()?;
    Ok((
        parameters.signed_by(&key, issuer)?.pem(),
        key.serialize_pem(),
    ))
}

/// Returns the issuer with which a CA signs leaf certificates.
///
/// # Errors
/// Fails if the CA's certificate or key is not valid PEM. Restore or delete its Secret.
pub fn issuer_of(ca: &CertificateAuthority) -> anyhow::Result<Issuer<'static, KeyPair>> {
    let (certificate, key) = ca.signer();
    Ok(Issuer::from_ca_cert_pem(
        certificate,
        KeyPair::from_pem(key)?,
    )?)
}

/// Generates a P-256 key. rcgen's default is P-384, which makes every handshake slower.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
