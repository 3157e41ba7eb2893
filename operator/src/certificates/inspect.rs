//! Reads the certificates in Secrets.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use metastore_certificates::{ParseError, TrustStore, Usage, VerifyError, certified_key};
use metastore_operator_api::names;
use metastore_operator_resources::{Cluster, server_alt_names};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::kubernetes::secret_string;

/// The validity period and names of the certificate in a Secret.
pub(crate) struct IssuedCertificate {
    pub(super) not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    /// `not_before`, or the creation of the Secret if that is later. Some issuers backdate.
    pub(super) issued_at: Timestamp,
    /// The last common name of the subject, which is the one that members use.
    pub(crate) common_name: Option<String>,
    /// Subject alternative names (SANs): host names and IP addresses.
    pub(super) names: Vec<String>,
}

impl IssuedCertificate {
    /// Whether the holder of this certificate could impersonate a member of `cluster` to clients or
    /// peers.
    pub(crate) fn names_a_member(&self, cluster: &Cluster<'_>) -> bool {
        let mut own = server_alt_names(cluster);
        // Ignore `localhost`: many client certificates have this name, and it cannot be used to
        // impersonate another Pod.
        own.retain(|name| name != "localhost");
        let wildcards: Vec<_> = (own.iter())
            .filter_map(|name| Some(format!("*.{}", name.split_once('.')?.1)))
            .collect();
        own.extend(wildcards);

        let peer_domain = format!(".{}.", names::peer_service(cluster.name));
        (self.names.iter()).any(|name| own.contains(name) || name.contains(&peer_domain))
    }

    /// Returns `None` if the Secret lacks a valid certificate, a key or a CA bundle.
    pub(crate) fn read(secret: &Secret) -> Option<Self> {
        let data = secret.data.as_ref()?;
        let certificate = &data.get("tls.crt")?.0;
        data.get("tls.key").filter(|key| !key.0.is_empty())?;
        data.get("ca.crt").filter(|ca| !ca.0.is_empty())?;
        let (_, pem) = x509_parser::pem::parse_x509_pem(certificate).ok()?;
        let parsed = pem.parse_x509().ok()?;
        let names = parsed.subject_alternative_name().ok()?;
        let names = names.iter().flat_map(|names| &names.value.general_names);
        let (not_before, not_after) = validity(&parsed)?;
        let common_name = parsed.subject().iter_common_name().last();
        let common_name = common_name.map(|name| String::from_utf8_lossy(name.as_slice()).into());
        let created_at = secret.metadata.creation_timestamp.as_ref();
        Some(Self {
            not_before,
            not_after,
            issued_at: created_at.map_or(not_before, |time| time.0.max(not_before)),
            common_name,
            names: names.filter_map(san_text).collect(),
        })
    }
}

/// Verifies the client certificate in a Secret, as a member that trusts `bundle` would.
pub(crate) fn verify_client(
    secret: &Secret,
    bundle: &str,
    now: Timestamp,
) -> Result<(), VerifyError> {
    let trusted = TrustStore::from_pem(bundle.as_bytes());
    let trusted = trusted.map_err(|error| VerifyError::Invalid(error.to_string()))?;

    let pem = secret_string(secret, "tls.crt").unwrap_or_default();
    let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .map_while(Result::ok)
        .collect();
    let Some((leaf, intermediates)) = chain.split_first() else {
        return Err(VerifyError::Invalid("there is no certificate".to_owned()));
    };

    let now = UnixTime::since_unix_epoch(now.as_duration().unsigned_abs());
    trusted.verify(leaf, intermediates, Usage::Client, now)?;
    Ok(())
}

fn san_text(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => <[u8; 4]>::try_from(*bytes)
            .map(IpAddr::from)
            .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
            .ok()
            .map(|address| address.to_string()),
        _ => None,
    }
}

/// Normalizes a subject alternative name, since an IP address has several spellings.
pub(super) fn normalize_name(name: &str) -> String {
    name.parse::<IpAddr>()
        .map_or_else(|_| name.to_owned(), |address| address.to_string())
}

/// Returns why a member would reject the Secret's key for its certificate, if both are present.
pub(super) fn key_error(secret: &Secret) -> Option<ParseError> {
    let data = secret.data.as_ref()?;
    certified_key(&data.get("tls.crt")?.0, &data.get("tls.key")?.0).err()
}

/// Whether the CA with this certificate has signed the certificate in the Secret.
pub(super) fn is_signed_by(secret: &Secret, ca_certificate: &str) -> bool {
    let leaf = secret_string(secret, "tls.crt").and_then(|it| key_ids(it.as_bytes()));
    let ca_key_id = key_ids(ca_certificate.as_bytes()).and_then(|ids| ids.subject_key_id);
    ca_key_id.is_some() && leaf.and_then(|ids| ids.authority_key_id) == ca_key_id
}

#[derive(Default)]
struct KeyIds {
    subject_key_id: Option<Vec<u8>>,
    authority_key_id: Option<Vec<u8>>,
}

fn key_ids(certificate: &[u8]) -> Option<KeyIds> {
    use x509_parser::extensions::ParsedExtension;
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate).ok()?;
    let parsed = pem.parse_x509().ok()?;
    let mut ids = KeyIds::default();
    for extension in parsed.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => ids.subject_key_id = Some(id.0.to_vec()),
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                ids.authority_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
            }
            _ => {}
        }
    }
    Some(ids)
}

/// Returns the certificates of a bundle. Concatenating them gives a bundle again.
pub(super) fn split_bundle(bundle: &str) -> Vec<String> {
    const END: &str = "-----END CERTIFICATE-----";
    let blocks = bundle.split_inclusive(END).filter(|it| it.ends_with(END));
    blocks.map(|it| format!("{}\n", it.trim())).collect()
}

/// When the certificate in a Secret stops verifying, because an intermediate CA expires, or the
/// last CA in `ca.crt` that may have signed the chain.
pub(super) fn ca_expiry(secret: &Secret) -> Option<Timestamp> {
    let certificates = |key| split_bundle(&secret_string(secret, key).unwrap_or_default());
    let expiry = |certificate: &String| Some(ca_validity(certificate)?.1);
    let authority = |it: &String| key_ids(it.as_bytes())?.authority_key_id;
    let subject = |it: &String| key_ids(it.as_bytes())?.subject_key_id;

    let chain = certificates("tls.crt");
    let signer = chain.last().and_then(authority);
    let mut roots = certificates("ca.crt");
    if signer.is_some() && roots.iter().any(|it| subject(it) == signer) {
        roots.retain(|it| subject(it) == signer);
    }
    let root_expiry = roots.iter().filter_map(expiry).max();
    let intermediates = chain.iter().skip(1).filter_map(expiry);
    intermediates.chain(root_expiry).min()
}

pub(super) fn ca_validity(certificate: &str) -> Option<(Timestamp, Timestamp)> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.as_bytes()).ok()?;
    validity(&pem.parse_x509().ok()?)
}

/// Returns a certificate's `notBefore` and `notAfter`.
fn validity(certificate: &X509Certificate<'_>) -> Option<(Timestamp, Timestamp)> {
    let validity = certificate.validity();
    let time = |time: &ASN1Time| Timestamp::from_second(time.timestamp()).ok();
    Some((time(&validity.not_before)?, time(&validity.not_after)?))
}
