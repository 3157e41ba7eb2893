//! Observes and writes the TLS Secrets that the operator manages with its built-in certificate
//! authorities (CAs), or copies from [`cert_manager`]. [`CertificateAuthority`] makes the decisions
//! for the former.

mod cert_manager;
mod inspect;
mod leaves;
mod secrets;
mod signing;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use futures::future::{BoxFuture, FutureExt, ready};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ObjectMeta};
use kube::{Client, ResourceExt, api::PostParams};
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::names;
use metastore_operator_core::{
    CertificateAuthority, CertificatesObservation, RotationFacts, RotationStep, leaf_lifetime,
    may_wait_for_users, renewal_horizon,
};
use metastore_operator_resources::Cluster;

use self::cert_manager::Copies;
pub(crate) use self::cert_manager::reissue_if_older;
pub(crate) use self::inspect::{IssuedCertificate, verify_client};
use self::inspect::{ca_validity, key_error};
pub use self::leaves::LeafCertificate;
pub(crate) use self::leaves::is_from_cert_manager;
use self::leaves::{CERT_MANAGER_ANNOTATION, leaves};
use self::secrets::ca_secret;
pub(crate) use self::secrets::read_trust;
pub use self::secrets::{ca_patch, read_ca, secret_object};
pub use self::signing::{issuer_of, new_ca, sign};
use crate::kubernetes::{is_managed, merge_metadata, secret_string};
use crate::member_client::TlsFiles;

/// Updates the users' Secrets if it is awaited, and returns why one of them is not up to date.
pub type UserSync<'a> = BoxFuture<'a, Option<String>>;

/// Checks which certificates are ready and which must be issued.
///
/// # Errors
/// Fails if a Secret cannot be read. Retry later.
pub async fn observe(
    client: &Client,
    cluster: &Cluster<'_>,
    now: Timestamp,
) -> kube::Result<CertificatesObservation> {
    let mut observed = CertificatesObservation {
        is_ready: true,
        ..CertificatesObservation::default()
    };
    let api: Api<Secret> = Api::namespaced(client.clone(), cluster.namespace);
    let renewal_horizon = renewal_horizon(&cluster.spec.tls, now);

    let leaves = leaves(cluster);
    let mut ca_by_name = BTreeMap::new();
    for name in ca_secret_names(&leaves) {
        let secret = api.get_opt(name).await?;
        let ca = secret.and_then(|secret| read_ca(&secret).ok());
        ca_by_name.extend(ca.map(|ca| (name, ca)));
    }

    for leaf in &leaves {
        observed.is_enabled = true;
        let secret = api.get_opt(&leaf.secret).await?;
        if is_written_by_operator(cluster, leaf)
            && secret.as_ref().is_some_and(|s| has_other_owner(s, cluster))
        {
            observed.is_ready = false;
            let problem = format!("the Secret {} was not created by the operator", leaf.secret);
            observed.problem = Some((reasons::NAME_CONFLICT.to_owned(), problem));
            continue;
        }
        if let Some(ca) = &leaf.ca {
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
                    let source = if cert_manager::is_issuer(cluster) {
                        names::issued_secret(&leaf.secret)
                    } else {
                        leaf.secret.clone()
                    };
                    let problem = format!(
                        "the Secret {source} does not hold tls.crt, tls.key and ca.crt for {}",
                        leaf.dns_names.join(", ")
                    );
                    observed.problem = Some((reasons::ISSUING.to_owned(), problem));
                }
            }
        }
    }

    ca_by_name.retain(|name, ca| next_step(cluster, name, ca, &observed, now).is_some());
    observed.due.extend(ca_by_name.into_keys().cloned());
    if cert_manager::is_issuer(cluster) {
        let copies = Copies::read(client, cluster, now).await?;
        observed.due.extend(copies.due());
    }
    Ok(observed)
}

fn is_written_by_operator(cluster: &Cluster<'_>, leaf: &LeafCertificate) -> bool {
    leaf.ca.is_some() || cert_manager::is_issuer(cluster)
}

/// Returns the rotation step that is due for the CA in the Secret `name`.
fn next_step(
    cluster: &Cluster<'_>,
    name: &str,
    ca: &CertificateAuthority,
    observed: &CertificatesObservation,
    now: Timestamp,
) -> Option<RotationStep> {
    let is_for_clients = name == names::ca_secret(cluster.name);
    let facts = RotationFacts {
        validity: ca_validity(&ca.current.0),
        is_any_leaf_due: leaves(cluster)
            .iter()
            .any(|leaf| observed.due.contains(&leaf.secret)),
        next_expiry: observed.next_expiry.filter(|_| is_for_clients),
    };
    ca.next_step(&cluster.spec.tls, &facts, now)
}

/// Returns the Secret names of the built-in CAs that sign these certificates.
fn ca_secret_names(leaves: &[LeafCertificate]) -> BTreeSet<&String> {
    let names = leaves.iter().filter_map(|leaf| leaf.ca.as_ref());
    names.collect()
}

/// Whether the Secret has another owner. One that cert-manager has written is adopted.
fn has_other_owner(secret: &Secret, cluster: &Cluster<'_>) -> bool {
    secret.data.as_ref().is_some_and(|data| !data.is_empty())
        && !is_managed(secret, cluster.name)
        && !secret.annotations().contains_key(CERT_MANAGER_ANNOTATION)
}

/// Reissues or copies the certificates that are due, and creates or rotates their CAs as needed.
///
/// # Errors
/// Fails if a Secret cannot be read or written, or if a rotation has to wait for a user's Secret.
/// Retry later.
pub async fn write(
    client: &Client,
    cluster: &Cluster<'_>,
    observed: &CertificatesObservation,
    sync_users: UserSync<'_>,
    now: Timestamp,
) -> anyhow::Result<()> {
    if observed.due.is_empty() {
        return Ok(());
    }

    // Neither CA has to wait for the other.
    let name = names::peer_ca_secret(cluster.name);
    let no_users = ready(None).boxed();
    let for_peers = reconcile_ca(client, cluster, &name, observed, no_users, now).await;

    if cert_manager::is_issuer(cluster) {
        let copies = Copies::read(client, cluster, now).await?;
        copies.write(sync_users).await?;
    } else {
        let name = names::ca_secret(cluster.name);
        reconcile_ca(client, cluster, &name, observed, sync_users, now).await?;
    }
    for_peers
}

/// Fails if the pause of a rotation must not start yet, because a user's Secret lacks the last
/// step. The next step would lock that user out.
async fn wait_for_users(
    cluster: &Cluster<'_>,
    next_expiry: Option<Timestamp>,
    sync_users: UserSync<'_>,
    now: Timestamp,
) -> anyhow::Result<()> {
    if let Some(problem) = sync_users.await
        && may_wait_for_users(&cluster.spec.tls, next_expiry, now)
    {
        bail!("the CA rotation is waiting for the users' Secrets: {problem}");
    }
    Ok(())
}

/// Makes the cluster the owner of the certificates that the operator has issued for it, if they
/// have no owner. They lose it when a cluster is deleted with `--cascade=orphan`.
pub(crate) async fn adopt_orphans(client: &Client, cluster: &Cluster<'_>) -> kube::Result<()> {
    let api: Api<Secret> = Api::namespaced(client.clone(), cluster.namespace);
    for leaf in leaves(cluster) {
        if is_written_by_operator(cluster, &leaf)
            && let Some(secret) = api.get_opt(&leaf.secret).await?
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
    observed: &CertificatesObservation,
    sync_users: UserSync<'_>,
    now: Timestamp,
) -> anyhow::Result<()> {
    let stale = &observed.due;
    let is_step_due = stale.iter().any(|name| name == ca_name);
    let leaves = leaves(cluster);
    let is_signed = |leaf: &&LeafCertificate| leaf.ca.as_deref() == Some(ca_name);
    let leaves: Vec<_> = leaves.iter().filter(is_signed).collect();
    if !is_step_due && !leaves.iter().any(|leaf| stale.contains(&leaf.secret)) {
        return Ok(());
    }

    let api: Api<Secret> = Api::namespaced(client.clone(), cluster.namespace);
    let (secret, ca) = load_or_create_ca(&api, cluster, ca_name, &leaves).await?;

    if is_step_due {
        if let Some(step) = next_step(cluster, ca_name, &ca, observed, now) {
            if step == RotationStep::StartPause {
                wait_for_users(cluster, observed.next_expiry, sync_users, now).await?;
            }
            tracing::info!(
                secret = ca_name,
                namespace = cluster.namespace,
                ?step,
                "rotating the CA"
            );
            let rotated_ca = ca.after_step(step, &cluster.spec.tls, now, || new_ca(cluster))?;
            let patch = ca_patch(&rotated_ca, secret.metadata.resource_version);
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
        None => sign(leaf, &issuer_of(ca)?, leaf_lifetime(&cluster.spec.tls))?,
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
    let horizon = renewal_horizon(&cluster.spec.tls, now);
    let expiry = existing.and_then(IssuedCertificate::read);
    let due_expiry = expiry.map(|it| it.not_after).filter(|time| *time < horizon);
    if due_expiry.is_none() && !leaf.needs_issuing(existing, ca, now, horizon) {
        return Ok(None);
    }

    // Only the cluster's own certificates say which CAs the members trust.
    let leaves = leaves(cluster);
    let leaves: Vec<_> = leaves.iter().filter(|own| own.ca == leaf.ca).collect();
    let (_, ca) = load_or_create_ca(api, cluster, &ca_name, &leaves).await?;

    let may_renew = due_expiry.is_some_and(|expiry| ca.may_renew_user_certificate(expiry, now));
    issue(cluster, &leaf, &ca, existing.filter(|_| !may_renew)).map(Some)
}

/// Loads the CA for these certificates, or creates it if it is missing or no longer trusted. If
/// another operator replica does so first, this call fails and we use that replica's CA next time.
async fn load_or_create_ca(
    api: &Api<Secret>,
    cluster: &Cluster<'_>,
    name: &str,
    leaves: &[&LeafCertificate],
) -> anyhow::Result<(Secret, CertificateAuthority)> {
    let trusted = current_trust_bundle(api, leaves).await?;
    let existing = api.get_opt(name).await?;
    if let Some(secret) = &existing {
        let ca = read_ca(secret)?;
        if trusted
            .as_ref()
            .is_none_or(|bundle| ca.is_trusted_by(bundle))
        {
            return Ok((secret.clone(), ca));
        }
    }

    let ca = CertificateAuthority::new(new_ca(cluster)?, trusted, &cluster.spec.tls);
    let secret = match existing {
        Some(secret) => {
            let patch = ca_patch(&ca, secret.metadata.resource_version);
            crate::kubernetes::merge(api, name, &patch).await?
        }
        None => {
            let secret = ca_secret(cluster.retained_metadata(name), &ca);
            api.create(&PostParams::default(), &secret).await?
        }
    };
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
