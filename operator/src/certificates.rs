//! The operator's built-in certificate authority (CA), and the TLS Secrets that it manages.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{Api, ObjectMeta};
use kube::{Client, ResourceExt, api::PostParams};
use metastore_certificates::{ParseError, TrustStore, Usage, VerifyError, certified_key};
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{OperatorCa, names};
use metastore_operator_core::CertificatesObservation;
use metastore_operator_resources::{
    Cluster, annotate, peer_alt_names, server_alt_names, string_map,
};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use serde_json::Value;
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::kubernetes::{is_managed, merge_metadata, patch_with_deletions, secret_string};
use crate::member_client::TlsFiles;

const CA_VALIDITY_DAYS: i64 = 3650;
/// Rotate the CA this long before it expires, so that its leaf certificates expire first.
const CA_RENEW_BEFORE: Duration = Duration::from_secs(365 * 86400);
/// Delay between the steps of a CA rotation, if the spec has no valid value.
const ROTATION_DELAY: Duration = Duration::from_secs(86400);
/// Delay between CA rotation steps if only members, and no clients, need the new trust bundle.
/// Kubelets sync a changed Secret within two minutes.
const PEER_ROTATION_DELAY: Duration = Duration::from_secs(600);
/// A certificate that expires sooner than this might not be valid at the next reconciliation.
const LAST_CHANCE: SignedDuration = SignedDuration::from_mins(2);
/// Annotation that cert-manager sets on its Secrets.
pub(crate) const CERT_MANAGER_ANNOTATION: &str = "cert-manager.io/certificate-name";
/// Annotation on the CA Secret: the spec's `rotation` value when the CA was last created or
/// rotated.
const ROTATION_ANNOTATION: &str = "metastore.io/ca-rotation";
/// Annotation on the CA Secret: the time of the last rotation step.
const ROTATION_STEP_ANNOTATION: &str = "metastore.io/ca-rotation-step-at";
/// Certificates are backdated by this much to tolerate clock skew between the operator and the
/// nodes.
const CLOCK_SKEW: Duration = Duration::from_secs(86400);

/// A leaf certificate that a cluster needs.
pub struct LeafCertificate {
    /// Name of its Secret.
    pub secret: String,
    /// Subject alternative names. Empty for client certificates.
    pub dns_names: Vec<String>,
    /// Whether the certificate is also valid for server authentication.
    pub is_server: bool,
    /// The user that a client certificate names. `None` for the shared client certificate.
    pub user: Option<String>,
    /// The Secret of the built-in CA that signs the certificate. `None` if cert-manager or the
    /// user provides it.
    pub ca: Option<String>,
}

impl LeafCertificate {
    /// With client certificate auth, the common name is a user name. The shared client certificate
    /// has none, or the JSON gateway and the web UI would reject it.
    fn common_name(&self) -> Option<&str> {
        if self.is_server {
            Some(names::MEMBER_COMMON_NAME)
        } else {
            self.user.as_deref()
        }
    }

    /// Whether the certificate must be issued: it is missing, is not valid from `now` to
    /// `renewal_horizon`, has another common name, lacks a required SAN, or was signed by another
    /// CA. Losing the CA's Secret does not by itself cause reissuing.
    pub fn needs_issuing(
        &self,
        secret: Option<&Secret>,
        ca: Option<&CertificateAuthority>,
        now: Timestamp,
        renewal_horizon: Timestamp,
    ) -> bool {
        let Some((secret, cert)) =
            secret.and_then(|secret| Some((secret, IssuedCertificate::read(secret)?)))
        else {
            return true;
        };
        if key_error(secret).is_some() {
            return true;
        }

        let has_san = |name: &String| cert.names.contains(&normalize_name(name));
        let is_valid = cert.not_before <= now && cert.not_after >= renewal_horizon;
        let needs_renewal = !is_valid
            || cert.common_name.as_deref() != self.common_name()
            || !self.dns_names.iter().all(has_san);
        match ca {
            Some(ca) => !ca.is_leaf_current(secret) || (needs_renewal && ca.has_signing_key()),
            None => needs_renewal || secret.annotations().contains_key(CERT_MANAGER_ANNOTATION),
        }
    }
}

/// Returns `spec.tls.issuer.operatorCA`. If it is unset, the operator signs no server or client
/// certificates.
fn ca_spec<'a>(cluster: &Cluster<'a>) -> Option<&'a OperatorCa> {
    let issuer = cluster.spec.tls.issuer.as_ref()?;
    issuer.operator_ca.as_ref()
}

fn leaves(cluster: &Cluster<'_>) -> Vec<LeafCertificate> {
    let secrets = cluster.tls_secrets();
    let issuer = cluster.spec.tls.issuer.as_ref();
    let ca = ca_spec(cluster).map(|_| names::ca_secret(cluster.name));

    let mut leaves = Vec::new();
    if cluster.spec.tls.client.mode().is_encrypted() {
        leaves.push(LeafCertificate {
            secret: secrets.server,
            dns_names: server_alt_names(cluster),
            is_server: true,
            user: None,
            ca: ca.clone(),
        });
        leaves.push(LeafCertificate {
            secret: secrets.client,
            dns_names: Vec::new(),
            is_server: false,
            user: None,
            ca,
        });
    }

    if cluster.spec.tls.peer.mode.is_encrypted() {
        leaves.push(LeafCertificate {
            secret: secrets.peer,
            dns_names: peer_alt_names(cluster),
            is_server: true,
            user: None,
            // Peers get their own CA: a cert-manager issuer could let other namespaces obtain a
            // certificate for a member's host name, and peer traffic must not depend on
            // the issuer's availability.
            ca: issuer
                .is_none_or(|issuer| issuer.secrets.is_none())
                .then(|| names::peer_ca_secret(cluster.name)),
        });
    }
    leaves
}

/// Checks which certificates are ready and which must be issued.
pub(crate) async fn observe(
    client: &Client,
    cluster: &Cluster<'_>,
    now: Timestamp,
) -> kube::Result<CertificatesObservation> {
    let mut observed = CertificatesObservation {
        is_ready: true,
        ..CertificatesObservation::default()
    };
    let api: Api<Secret> = Api::namespaced(client.clone(), cluster.namespace);
    let renewal_horizon = renewal_horizon(cluster, now);

    let leaves = leaves(cluster);
    let mut ca_by_name = BTreeMap::new();
    for name in ca_secret_names(&leaves) {
        let secret = api.get_opt(name).await?;
        let ca = secret.and_then(|secret| CertificateAuthority::read(&secret).ok());
        ca_by_name.extend(ca.map(|ca| (name, ca)));
    }

    for leaf in &leaves {
        observed.is_enabled = true;
        let secret = api.get_opt(&leaf.secret).await?;
        if let Some(ca) = &leaf.ca {
            if secret.as_ref().is_some_and(|s| has_other_owner(s, cluster)) {
                observed.is_ready = false;
                let problem = format!("the Secret {} was not created by the operator", leaf.secret);
                observed.problem = Some((reasons::NAME_CONFLICT.to_owned(), problem));
                continue;
            }
            let ca = ca_by_name.get(ca);
            if leaf.needs_issuing(secret.as_ref(), ca, now, renewal_horizon) {
                observed.due.push(leaf.secret.clone());
                if ca.is_none() {
                    observed.missing_cas.extend(leaf.ca.clone());
                }
            }
        }

        let cert = secret.as_ref().and_then(IssuedCertificate::read);
        // Running members keep their old certificate, so the expiry of this one would mislead.
        if cert.is_some()
            && let Some(error) = secret.as_ref().and_then(key_error)
        {
            observed.is_ready = false;
            let problem = format!(
                "no member can start with tls.crt and tls.key of the Secret {}: {error}",
                leaf.secret
            );
            observed.problem = Some((reasons::ISSUING.to_owned(), problem));
            continue;
        }

        // Require at least one SAN rather than specific names: user-provided certificates may use
        // their own naming scheme for members.
        match cert.filter(|cert| leaf.dns_names.is_empty() || !cert.names.is_empty()) {
            Some(IssuedCertificate { not_after, .. }) => {
                observed.next_expiry = Some(
                    observed
                        .next_expiry
                        .map_or(not_after, |next| next.min(not_after)),
                );
            }
            None => {
                observed.is_ready = false;
                if leaf.ca.is_none() {
                    let problem = format!(
                        "the Secret {} does not hold tls.crt, tls.key and ca.crt for {}",
                        leaf.secret,
                        leaf.dns_names.join(", ")
                    );
                    observed.problem = Some((reasons::ISSUING.to_owned(), problem));
                }
            }
        }
    }

    // Advance a CA rotation only after all certificates have caught up with the previous step.
    if observed.due.is_empty() {
        let client_ca = names::ca_secret(cluster.name);
        ca_by_name.retain(|name, ca| {
            let waits =
                **name == client_ca && ca.waits_for_clients(cluster, observed.next_expiry, now);
            !waits && ca.next_step(cluster, now).is_some()
        });
        observed.due.extend(ca_by_name.into_keys().cloned());
    }
    Ok(observed)
}

/// Returns why a member would reject the Secret's key for its certificate, if both are present.
fn key_error(secret: &Secret) -> Option<ParseError> {
    let data = secret.data.as_ref()?;
    certified_key(&data.get("tls.crt")?.0, &data.get("tls.key")?.0).err()
}

/// Returns the Secret names of the built-in CAs that sign these certificates.
fn ca_secret_names(leaves: &[LeafCertificate]) -> BTreeSet<&String> {
    let names = leaves.iter().filter_map(|leaf| leaf.ca.as_ref());
    names.collect()
}

/// Whether the Secret has another owner. cert-manager's Secrets are adopted when the spec switches
/// to the built-in CA.
fn has_other_owner(secret: &Secret, cluster: &Cluster<'_>) -> bool {
    secret.data.as_ref().is_some_and(|data| !data.is_empty())
        && !is_managed(secret, cluster.name)
        && !secret.annotations().contains_key(CERT_MANAGER_ANNOTATION)
}

fn leaf_lifetime(cluster: &Cluster<'_>) -> Duration {
    let tls = &cluster.spec.tls;
    tls.duration.or(Duration::from_secs(90 * 86400))
}

/// How long before expiry a certificate is renewed. Capped at two thirds of its lifetime; otherwise
/// a new certificate could be due immediately and be reissued forever.
pub fn renew_before(cluster: &Cluster<'_>) -> Duration {
    let tls = &cluster.spec.tls;
    let desired = tls.renew_before.or(Duration::from_secs(30 * 86400));
    desired.min(leaf_lifetime(cluster) / 3 * 2)
}

/// A certificate that expires before this time is due for renewal.
fn renewal_horizon(cluster: &Cluster<'_>, now: Timestamp) -> Timestamp {
    let horizon = now.checked_add(to_signed(renew_before(cluster)));
    horizon.unwrap_or(Timestamp::MAX)
}

fn to_signed(duration: Duration) -> SignedDuration {
    SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX)
}

/// The validity period and names of the certificate in a Secret.
pub(crate) struct IssuedCertificate {
    not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    /// The last common name of the subject, which is the one that members use.
    pub(crate) common_name: Option<String>,
    /// Subject alternative names (SANs): host names and IP addresses.
    names: Vec<String>,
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
        Some(Self {
            not_before,
            not_after,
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
fn normalize_name(name: &str) -> String {
    name.parse::<IpAddr>()
        .map_or_else(|_| name.to_owned(), |address| address.to_string())
}

/// Reissues the certificates in the `stale` Secrets, and creates or rotates their CAs as needed.
pub(crate) async fn write(
    client: &Client,
    cluster: &Cluster<'_>,
    stale: &[String],
    now: Timestamp,
) -> anyhow::Result<()> {
    let leaves = leaves(cluster);
    for name in ca_secret_names(&leaves) {
        let ca_leaves = leaves.iter().filter(|leaf| leaf.ca.as_ref() == Some(name));
        let ca_leaves: Vec<_> = ca_leaves.collect();
        if stale.contains(name) || ca_leaves.iter().any(|leaf| stale.contains(&leaf.secret)) {
            reconcile_ca(client, cluster, name, &ca_leaves, stale, now).await?;
        }
    }
    Ok(())
}

/// Makes the cluster the owner of the certificates that the operator has issued for it, if they
/// have no owner. They lose it when a cluster is deleted with `--cascade=orphan`.
pub(crate) async fn adopt_orphans(client: &Client, cluster: &Cluster<'_>) -> kube::Result<()> {
    let api: Api<Secret> = Api::namespaced(client.clone(), cluster.namespace);
    for leaf in leaves(cluster).iter().filter(|leaf| leaf.ca.is_some()) {
        if let Some(secret) = api.get_opt(&leaf.secret).await?
            && is_managed(&secret, cluster.name)
            && secret.owner_references().is_empty()
        {
            let metadata = ObjectMeta {
                owner_references: Some(vec![cluster.owner()]),
                ..Default::default()
            };
            merge_metadata(&api, &leaf.secret, metadata).await?;
        }
    }
    Ok(())
}

/// Creates or rotates one CA as needed, and reissues the stale certificates that it signs.
async fn reconcile_ca(
    client: &Client,
    cluster: &Cluster<'_>,
    ca_name: &str,
    leaves: &[&LeafCertificate],
    stale: &[String],
    now: Timestamp,
) -> anyhow::Result<()> {
    let api: Api<Secret> = Api::namespaced(client.clone(), cluster.namespace);
    let (secret, ca) = load_or_create_ca(&api, cluster, ca_name, leaves, now).await?;

    if stale.iter().any(|name| name == ca_name) {
        if let Some(step) = ca.next_step(cluster, now) {
            tracing::info!(
                secret = ca_name,
                namespace = cluster.namespace,
                ?step,
                "rotating the CA"
            );
            let rotated_ca = ca.after_step(step, cluster)?;
            let patch = rotated_ca.patch(secret.metadata.resource_version.as_deref(), now);
            crate::kubernetes::merge(&api, ca_name, &patch).await?;
        }
        return Ok(());
    }

    for leaf in leaves {
        if !stale.contains(&leaf.secret) {
            continue;
        }

        let existing = api.get_opt(&leaf.secret).await?;
        let entries = issue(cluster, leaf, &ca, existing.as_ref())?;
        let mut secret = secret_object(cluster.metadata(&leaf.secret), &entries);
        // The type of a Secret is immutable, and cert-manager uses a different one.
        if let Some(kind) = existing.and_then(|existing| existing.type_) {
            secret.type_ = Some(kind);
        }

        crate::kubernetes::apply(client, &secret).await?;
        tracing::info!(
            secret = leaf.secret,
            namespace = cluster.namespace,
            "certificate signed"
        );
    }
    Ok(())
}

/// The keys and values of a TLS Secret.
type TlsEntries = [(&'static str, String); 3];

/// Issues a certificate. While the operator lacks the current CA's key, an existing certificate is
/// kept, and only its trust bundle is updated.
fn issue(
    cluster: &Cluster<'_>,
    leaf: &LeafCertificate,
    ca: &CertificateAuthority,
    existing: Option<&Secret>,
) -> anyhow::Result<TlsEntries> {
    let kept = if ca.has_signing_key() { None } else { existing };
    let kept = kept.and_then(|it| secret_string(it, "tls.crt").zip(secret_string(it, "tls.key")));
    let (certificate, key) = match kept {
        Some(key_pair) => key_pair,
        None => sign(leaf, &ca.issuer()?, leaf_lifetime(cluster))?,
    };
    Ok([
        ("tls.crt", certificate),
        ("tls.key", key),
        ("ca.crt", ca.trust_bundle()),
    ])
}

/// Issues the client certificate of `user` with the built-in CA, unless the one in `existing` is
/// up to date. `ca` is `None` if the CA's Secret is lost.
pub(crate) async fn issue_for_user(
    api: &Api<Secret>,
    cluster: &Cluster<'_>,
    ca: Option<&CertificateAuthority>,
    user: &str,
    existing: Option<&Secret>,
    now: Timestamp,
) -> anyhow::Result<Option<TlsEntries>> {
    let ca_name = names::ca_secret(cluster.name);
    let leaf = LeafCertificate {
        secret: String::new(),
        dns_names: Vec::new(),
        is_server: false,
        user: Some(user.to_owned()),
        ca: Some(ca_name.clone()),
    };
    let horizon = renewal_horizon(cluster, now);
    let expiry = existing.and_then(IssuedCertificate::read);
    let due_expiry = expiry.map(|it| it.not_after).filter(|time| *time < horizon);
    if due_expiry.is_none() && !leaf.needs_issuing(existing, ca, now, horizon) {
        return Ok(None);
    }

    // Only the cluster's own certificates say which CAs the members trust.
    let leaves = leaves(cluster);
    let leaves: Vec<_> = leaves.iter().filter(|own| own.ca == leaf.ca).collect();
    let (_, ca) = load_or_create_ca(api, cluster, &ca_name, &leaves, now).await?;

    // After a CA was lost, its successor signs no server certificate until clients have had a long
    // time to trust it. A user's certificate could expire during that time. Only the members must
    // trust a user's certificate, so the successor signs it as soon as they do, or just before the
    // old certificate expires.
    let mut kept = existing;
    if !ca.has_signing_key()
        && let Some(expiry) = due_expiry
    {
        let bundle = current_trust_bundle(api, &leaves).await?;
        let delay = to_signed(PEER_ROTATION_DELAY);
        let is_trusted = bundle == Some(ca.trust_bundle())
            && (ca.last_step_at).is_none_or(|since| now.duration_since(since) >= delay);
        if is_trusted || expiry.duration_since(now) < LAST_CHANCE {
            kept = None;
        }
    }
    issue(cluster, &leaf, &ca, kept).map(Some)
}

/// Generates a P-256 key. rcgen's default is P-384, which makes every handshake slower.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// Builds an opaque Secret from string values.
pub fn secret_object(metadata: ObjectMeta, entries: &[(&str, String)]) -> Secret {
    let data: BTreeMap<_, _> = entries
        .iter()
        .map(|(key, text)| ((*key).to_owned(), ByteString(text.as_bytes().to_vec())))
        .collect();
    Secret {
        metadata,
        type_: Some("Opaque".into()),
        data: Some(data),
        ..Default::default()
    }
}

/// Loads the CA for these certificates, or creates it. If another operator replica creates it
/// first, this call fails and we use that replica's CA next time.
async fn load_or_create_ca(
    api: &Api<Secret>,
    cluster: &Cluster<'_>,
    name: &str,
    leaves: &[&LeafCertificate],
    now: Timestamp,
) -> anyhow::Result<(Secret, CertificateAuthority)> {
    let trust_bundle = current_trust_bundle(api, leaves).await?;
    let secret = match api.get_opt(name).await? {
        Some(secret) => {
            let existing = CertificateAuthority::read(&secret)?;
            let Some(rotated_ca) = existing.rotate_if_untrusted(trust_bundle, cluster)? else {
                return Ok((secret, existing));
            };
            let patch = rotated_ca.patch(secret.metadata.resource_version.as_deref(), now);
            crate::kubernetes::merge(api, name, &patch).await?
        }
        None => {
            let (certificate, key) = new_ca(cluster)?;
            let entries = match trust_bundle {
                None => vec![("ca.crt", certificate), ("ca.key", key)],
                // As in any rotation, members must trust the new CA before it signs any
                // certificate.
                Some(bundle) => {
                    vec![
                        ("ca.crt", bundle),
                        ("next.crt", certificate),
                        ("next.key", key),
                    ]
                }
            };
            let mut metadata = cluster.retained_metadata(name);
            annotate(
                &mut metadata,
                ROTATION_ANNOTATION,
                &desired_rotation(cluster).to_string(),
            );
            annotate(&mut metadata, ROTATION_STEP_ANNOTATION, &now.to_string());
            let secret = secret_object(metadata, &entries);
            api.create(&PostParams::default(), &secret).await?
        }
    };

    let ca = CertificateAuthority::read(&secret)?;
    Ok((secret, ca))
}

/// Returns the CA bundle currently stored with these certificates, which may come from our CA, from
/// cert-manager, or from a CA whose Secret is lost. `None` if there are no certificates yet.
async fn current_trust_bundle(
    api: &Api<Secret>,
    leaves: &[&LeafCertificate],
) -> kube::Result<Option<String>> {
    for leaf in leaves {
        let secret = api.get_opt(&leaf.secret).await?;
        if let Some(trust_bundle) = secret.and_then(|secret| secret_string(&secret, "ca.crt")) {
            return Ok(Some(format!("{}\n", trust_bundle.trim_end())));
        }
    }
    Ok(None)
}

fn desired_rotation(cluster: &Cluster<'_>) -> i64 {
    ca_spec(cluster).map_or(0, |spec| spec.rotation)
}

/// A cluster's built-in CA, as stored in its Secret. It is rotated in steps, so that clients and
/// members trust each other's certificates throughout.
#[derive(Clone, Debug, PartialEq)]
pub struct CertificateAuthority {
    /// Certificate and key of the signing CA. The key is empty if this is an external CA that
    /// `next` will replace.
    pub current: (String, String),
    /// The next CA, which is already trusted but not signing yet.
    pub next: Option<(String, String)>,
    /// The previous CA, which is still trusted.
    pub previous: Option<String>,
    /// The value of `operatorCA.rotation` in the spec when the CA was last created or rotated.
    pub rotation: i64,
    /// Time of the last rotation step.
    pub last_step_at: Option<Timestamp>,
}

/// A step of a CA rotation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RotationStep {
    /// Add a new CA to the trust bundle.
    TrustNew,
    /// Start signing with the new CA.
    SignWithNew,
    /// Remove the old CA from the trust bundle.
    DistrustOld,
}

impl CertificateAuthority {
    /// Reads the CA from its Secret.
    ///
    /// # Errors
    /// Fails if `ca.crt` is missing, or if there is neither a `ca.key` nor a next CA. Restore or
    /// delete the Secret.
    pub fn read(secret: &Secret) -> anyhow::Result<Self> {
        let text = |key: &str| secret_string(secret, key);
        let required =
            |key: &str| text(key).ok_or_else(|| anyhow::anyhow!("the CA Secret has no {key}"));
        let next = text("next.crt").zip(text("next.key"));
        let key = match next {
            Some(_) => text("ca.key").unwrap_or_default(),
            None => required("ca.key")?,
        };
        let annotations = secret.annotations();
        let annotation = |key: &str| annotations.get(key).map(String::as_str);
        Ok(Self {
            current: (required("ca.crt")?, key),
            next,
            previous: text("previous.crt"),
            rotation: annotation(ROTATION_ANNOTATION)
                .and_then(|text| text.parse().ok())
                .unwrap_or(0),
            last_step_at: annotation(ROTATION_STEP_ANNOTATION).and_then(|text| text.parse().ok()),
        })
    }

    /// Builds a patch conditional on `resource_version`, so that concurrent rotation steps cannot
    /// overwrite a CA key.
    pub fn patch(&self, resource_version: Option<&str>, now: Timestamp) -> Value {
        let rotation = self.rotation.to_string();
        let annotations = string_map([
            (ROTATION_ANNOTATION, &rotation),
            (ROTATION_STEP_ANNOTATION, &now.to_string()),
        ]);
        let metadata = ObjectMeta {
            resource_version: resource_version.map(str::to_owned),
            annotations: Some(annotations),
            ..Default::default()
        };

        let (certificate, key) = self.current.clone();
        let mut entries = vec![("ca.crt", certificate), ("ca.key", key)];
        if let Some((certificate, key)) = self.next.clone() {
            entries.extend([("next.crt", certificate), ("next.key", key)]);
        }
        entries.extend(
            self.previous
                .clone()
                .map(|certificate| ("previous.crt", certificate)),
        );

        let optional = ["next.crt", "next.key", "previous.crt"].map(|key| (key, String::new()));
        // The type of a Secret is immutable, so the patch leaves it out.
        let secret = |metadata, entries| Secret {
            type_: None,
            ..secret_object(metadata, entries)
        };
        patch_with_deletions(
            &secret(metadata, &entries),
            &secret(ObjectMeta::default(), &optional),
        )
    }

    /// The next step of the rotation, if one is due.
    pub fn next_step(&self, cluster: &Cluster<'_>, now: Timestamp) -> Option<RotationStep> {
        let pause = match ca_spec(cluster) {
            Some(spec) if self.has_signing_key() => spec.rotation_pause.or(ROTATION_DELAY),
            _ => PEER_ROTATION_DELAY,
        };
        let pause = to_signed(pause);
        let is_delay_over = self
            .last_step_at
            .is_none_or(|last_step_at| now.duration_since(last_step_at) >= pause);
        match (&self.next, &self.previous) {
            (Some(_), _) => is_delay_over.then_some(RotationStep::SignWithNew),
            (None, Some(_)) => is_delay_over.then_some(RotationStep::DistrustOld),
            (None, None) => {
                let needs_renewal =
                    ca_validity(&self.current.0).is_some_and(|(not_before, not_after)| {
                        not_before > now
                            || not_after.duration_since(now) < to_signed(CA_RENEW_BEFORE)
                    });
                let is_requested = desired_rotation(cluster) > self.rotation;
                (needs_renewal || is_requested).then_some(RotationStep::TrustNew)
            }
        }
    }

    /// Whether a rotation must still wait for clients to trust the new CA. This only applies if the
    /// operator lacks the old CA's key. The cluster's certificates cannot be renewed during the
    /// wait, so the wait ends long before the first of them expires.
    pub fn waits_for_clients(
        &self,
        cluster: &Cluster<'_>,
        next_expiry: Option<Timestamp>,
        now: Timestamp,
    ) -> bool {
        let (Some(spec), Some(since), Some(expiry)) =
            (ca_spec(cluster), self.last_step_at, next_expiry)
        else {
            return false;
        };

        let pause = spec
            .rotation_pause
            .or(ROTATION_DELAY)
            .min(renew_before(cluster) / 2);
        let pause = to_signed(pause).min(expiry.duration_since(since) / 2);
        !self.has_signing_key() && now.duration_since(since) < pause
    }

    /// Returns the state of the CA after a rotation step.
    ///
    /// # Errors
    /// Fails if a new key or certificate cannot be generated. Retry in the next reconciliation.
    pub fn after_step(&self, step: RotationStep, cluster: &Cluster<'_>) -> anyhow::Result<Self> {
        let mut after = self.clone();
        match step {
            RotationStep::TrustNew => {
                after.next = Some(new_ca(cluster)?);
                after.rotation = desired_rotation(cluster).max(self.rotation);
            }
            RotationStep::SignWithNew => {
                if let Some(next) = after.next.take() {
                    let old = std::mem::replace(&mut after.current, next);
                    after.previous = Some(old.0);
                }
            }
            RotationStep::DistrustOld => after.previous = None,
        }
        Ok(after)
    }

    /// Starts a rotation to a new CA if `trust_bundle` no longer contains this CA, as when
    /// cert-manager has reissued the certificates. Returns `None` if this CA is still trusted.
    ///
    /// # Errors
    /// Fails if a new key or certificate cannot be generated. Retry in the next reconciliation.
    pub fn rotate_if_untrusted(
        &self,
        trust_bundle: Option<String>,
        cluster: &Cluster<'_>,
    ) -> anyhow::Result<Option<Self>> {
        let current_certificate = self.current.0.trim_end();
        let Some(trust_bundle) =
            trust_bundle.filter(|trust_bundle| !trust_bundle.contains(current_certificate))
        else {
            return Ok(None);
        };
        Ok(Some(Self {
            current: (trust_bundle, String::new()),
            next: Some(new_ca(cluster)?),
            previous: None,
            rotation: desired_rotation(cluster).max(self.rotation),
            ..self.clone()
        }))
    }

    /// Returns the trust bundle: the current, next and previous CA certificates.
    pub fn trust_bundle(&self) -> String {
        let next = self.next.as_ref().map(|(certificate, _)| certificate);
        let all = [Some(&self.current.0), next, self.previous.as_ref()];
        all.into_iter().flatten().map(String::as_str).collect()
    }

    /// Whether the operator has the current CA's key. If not, it only issues missing certificates,
    /// using the next CA.
    pub fn has_signing_key(&self) -> bool {
        !self.current.1.is_empty()
    }

    /// Returns the issuer that signs leaf certificates.
    ///
    /// # Errors
    /// Fails if the CA's certificate or key is not valid PEM. Restore or delete its Secret.
    pub fn issuer(&self) -> anyhow::Result<Issuer<'static, KeyPair>> {
        let (certificate, key) = match &self.next {
            Some(next) if !self.has_signing_key() => next,
            _ => &self.current,
        };
        Ok(Issuer::from_ca_cert_pem(
            certificate,
            KeyPair::from_pem(key)?,
        )?)
    }

    /// Whether the Secret's certificate was signed by the current CA and its trust bundle is up to
    /// date.
    pub fn is_leaf_current(&self, secret: &Secret) -> bool {
        let Some(data) = &secret.data else {
            return false;
        };
        let file = |key: &str| data.get(key).map(|value| value.0.as_slice());
        let authority_key_id =
            file("tls.crt").and_then(|certificate| key_ids(certificate)?.authority_key_id);
        let subject_key_id = key_ids(self.current.0.as_bytes()).and_then(|ids| ids.subject_key_id);
        let issuer_matches = !self.has_signing_key()
            || (subject_key_id.is_some() && authority_key_id == subject_key_id);
        issuer_matches && file("ca.crt") == Some(self.trust_bundle().as_bytes())
    }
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

fn ca_validity(certificate: &str) -> Option<(Timestamp, Timestamp)> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.as_bytes()).ok()?;
    validity(&pem.parse_x509().ok()?)
}

/// Returns a certificate's `notBefore` and `notAfter`.
fn validity(certificate: &X509Certificate<'_>) -> Option<(Timestamp, Timestamp)> {
    let validity = certificate.validity();
    let time = |time: &ASN1Time| Timestamp::from_second(time.timestamp()).ok();
    Some((time(&validity.not_before)?, time(&validity.not_after)?))
}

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

/// Reads the operator's client certificate from the client Secret.
pub(crate) async fn client_files(
    client: &Client,
    cluster: &Cluster<'_>,
) -> kube::Result<Option<TlsFiles>> {
    // Check the issuer, not the TLS mode: after TLS is disabled, members keep serving TLS until
    // they restart.
    if cluster.spec.tls.issuer.is_none() {
        return Ok(None);
    }
    let api: Api<Secret> = Api::namespaced(client.clone(), cluster.namespace);
    let Some(secret) = api.get_opt(&cluster.tls_secrets().client).await? else {
        return Ok(None);
    };
    let data = secret.data.unwrap_or_default();
    let file = |key: &str| {
        data.get(key)
            .map(|value| value.0.clone())
            .unwrap_or_default()
    };
    Ok(Some(TlsFiles {
        ca: file("ca.crt"),
        certificate: file("tls.crt"),
        key: file("tls.key"),
    }))
}
