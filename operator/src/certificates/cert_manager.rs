//! Copies the cluster's certificates from the Secrets into which cert-manager writes to those that
//! members and clients mount. [`IssuerTrust`] makes the decisions.

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, DeleteParams, ObjectMeta, Preconditions};
use kube::{Client, ResourceExt};
use metastore_operator_api::names;
use metastore_operator_core::{IssuerFacts, IssuerTrust, TrustStep, is_outliving_its_ca};
use metastore_operator_resources::{Cluster, annotate};

use super::inspect::{IssuedCertificate, ca_expiry, key_error, split_bundle};
use super::leaves::CERT_MANAGER_ANNOTATION;
use super::secrets::{annotate_trust, read_trust, secret_object};
use super::{TlsEntries, UserSync, has_other_owner, wait_for_users};
use crate::kubernetes::{apply, ignore_not_found, merge_metadata, secret_string};

/// Whether cert-manager issues the certificates for client connections.
pub(super) fn is_issuer(cluster: &Cluster<'_>) -> bool {
    let tls = &cluster.spec.tls;
    let issuer = tls.issuer.as_ref();
    tls.client.mode().is_encrypted() && issuer.is_some_and(|it| it.cert_manager.is_some())
}

/// The server certificate and the shared client certificate, and what is due for them.
pub(super) struct Copies<'a> {
    client: &'a Client,
    cluster: &'a Cluster<'a>,
    now: Timestamp,
    /// The server's comes first, both here and in every write, so its Secret has the latest state.
    pairs: Vec<SecretPair>,
    step: Option<TrustStep>,
    /// The state after `step`.
    trust: IssuerTrust,
    next_expiry: Option<Timestamp>,
}

/// The two Secrets of one certificate.
struct SecretPair {
    /// The name of the mounted Secret, and of the Certificate.
    name: String,
    mounted: Option<Secret>,
    /// cert-manager's Secret, if it has a usable certificate.
    issued: Option<Secret>,
}

impl<'a> Copies<'a> {
    pub(super) async fn read(
        client: &'a Client,
        cluster: &'a Cluster<'a>,
        now: Timestamp,
    ) -> kube::Result<Self> {
        let api: Api<Secret> = Api::namespaced(client.clone(), cluster.namespace);
        let secrets = cluster.tls_secrets();
        let mut pairs = Vec::new();
        for name in [secrets.server, secrets.client] {
            let mounted = api.get_opt(&name).await?;
            if !(mounted.as_ref()).is_some_and(|it| has_other_owner(it, cluster)) {
                let issued = read_issued(&api, &name, now).await?;
                pairs.push(SecretPair {
                    name,
                    mounted,
                    issued,
                });
            }
        }

        let mounted = || pairs.iter().filter_map(|pair| pair.mounted.as_ref());
        let issued = pairs.iter().filter_map(|pair| pair.issued.as_ref());
        let before = mounted().find_map(read_trust).unwrap_or_default();
        let facts = IssuerFacts {
            issued_cas: issued.flat_map(cas_of).collect(),
            is_issuing: pairs.iter().any(|pair| pair.issued.is_none()),
            is_any_copy_due: pairs.iter().any(|it| it.due_copy(&before, now).is_some()),
            next_expiry: mounted().filter_map(usable_until).min(),
        };

        let step = before.next_step(&cluster.spec.tls, &facts, now);
        Ok(Self {
            client,
            cluster,
            now,
            pairs,
            step,
            trust: match step {
                Some(step) => before.after_step(step, &facts, now),
                None => before,
            },
            next_expiry: facts.next_expiry,
        })
    }

    /// Returns the names of the Secrets that [`Self::write`] changes.
    pub(super) fn due(&self) -> Vec<String> {
        let mut due = Vec::new();
        for pair in &self.pairs {
            if pair.due_copy(&self.trust, self.now).is_some() {
                due.push(pair.name.clone());
            }
            if let Some(issued) = &pair.issued
                && (self.needs_reissuing(pair, issued) || !self.owns(issued))
            {
                due.push(issued.name_any());
            }
        }
        due
    }

    pub(super) async fn write(&self, sync_users: UserSync<'_>) -> anyhow::Result<()> {
        let namespace = self.cluster.namespace;
        let api: Api<Secret> = Api::namespaced(self.client.clone(), namespace);

        // Users that delay a step must not delay a renewal. No copy is due before `StartPause`.
        let may_copy = match self.step {
            Some(TrustStep::StartPause) => {
                wait_for_users(self.cluster, self.next_expiry, sync_users, self.now).await
            }
            _ => Ok(()),
        };

        for pair in &self.pairs {
            if may_copy.is_ok()
                && let Some(entries) = pair.due_copy(&self.trust, self.now)
            {
                apply(self.client, &self.mounted_secret(pair, &entries)).await?;
                let step = self.step;
                tracing::info!(secret = pair.name, namespace, ?step, "certificate copied");
            }

            match &pair.issued {
                Some(issued) if self.needs_reissuing(pair, issued) => reissue(&api, issued).await?,
                Some(issued) if !self.owns(issued) => self.adopt(&api, issued).await?,
                _ => {}
            }
        }
        may_copy
    }

    fn mounted_secret(&self, pair: &SecretPair, entries: &TlsEntries) -> Secret {
        let mut metadata = self.cluster.metadata(&pair.name);
        metadata.owner_references = Some(vec![self.owner()]);
        let source = names::issued_secret(&pair.name);
        annotate(&mut metadata, names::COPIED_FROM_ANNOTATION, &source);
        annotate_trust(&mut metadata, &self.trust);

        // The type of a Secret is immutable.
        let model = pair.mounted.as_ref().or(pair.issued.as_ref());
        Secret {
            type_: model.and_then(|secret| secret.type_.clone()),
            ..secret_object(metadata, entries)
        }
    }

    /// Deleting a mounted Secret is the way to force a renewal. If the cluster owns cert-manager's
    /// Secret, there has been a copy.
    fn needs_reissuing(&self, pair: &SecretPair, issued: &Secret) -> bool {
        let is_copy_deleted = pair.mounted.is_none() && self.owns(issued);
        let expiries = IssuedCertificate::read(issued).zip(ca_expiry(issued));
        is_copy_deleted
            || expiries.is_some_and(|(certificate, ca_expiry)| {
                let validity = (certificate.issued_at, certificate.not_after);
                is_outliving_its_ca(validity, ca_expiry, self.now)
            })
    }

    fn owns(&self, issued: &Secret) -> bool {
        let mut owners = issued.owner_references().iter();
        owners.any(|owner| owner.uid == self.cluster.uid)
    }

    /// A Secret that cert-manager has written may have its Certificate as its only controller.
    fn owner(&self) -> OwnerReference {
        OwnerReference {
            controller: None,
            ..self.cluster.owner()
        }
    }

    /// Has cert-manager's Secret garbage-collected with the cluster.
    async fn adopt(&self, api: &Api<Secret>, issued: &Secret) -> kube::Result<()> {
        let mut owners = issued.owner_references().to_vec();
        owners.push(self.owner());
        let metadata = ObjectMeta {
            owner_references: Some(owners),
            resource_version: issued.resource_version(),
            ..Default::default()
        };
        merge_metadata(api, &issued.name_any(), metadata).await?;
        Ok(())
    }
}

impl SecretPair {
    /// Returns the keys that the mounted Secret should have, unless it is up to date.
    fn due_copy(&self, trust: &IssuerTrust, now: Timestamp) -> Option<TlsEntries> {
        let mounted = self.mounted.as_ref();
        let expiry = mounted.and_then(usable_until);
        let issued = self.issued.as_ref();
        let issued = issued.filter(|issued| trust.may_copy(&cas_of(issued), expiry, now));

        let source = issued.or(mounted.filter(|_| expiry.is_some()))?;
        let entries = [
            ("tls.crt", secret_string(source, "tls.crt")?),
            ("tls.key", secret_string(source, "tls.key")?),
            ("ca.crt", trust.trust_bundle()),
        ];
        let is_up_to_date = mounted.is_some_and(|mounted| {
            let is_same = |key| secret_string(mounted, key) == secret_string(source, key);
            is_same("tls.crt") && is_same("tls.key") && read_trust(mounted).as_ref() == Some(trust)
        });
        (!is_up_to_date).then_some(entries)
    }
}

/// Has the cluster's certificates reissued if they are older than a user's certificate from an
/// unknown CA. They are how the members learn of that CA, and their own renewal may come only after
/// the user's previous certificate has expired.
pub(crate) async fn reissue_if_older(
    api: &Api<Secret>,
    cluster: &Cluster<'_>,
    newer: &IssuedCertificate,
    now: Timestamp,
) -> kube::Result<()> {
    let secrets = cluster.tls_secrets();
    for name in [secrets.server, secrets.client] {
        if let Some(issued) = read_issued(api, &name, now).await?
            && IssuedCertificate::read(&issued).is_some_and(|it| it.issued_at < newer.issued_at)
        {
            reissue(api, &issued).await?;
        }
    }
    Ok(())
}

/// Makes cert-manager issue a certificate again. The mounted copy stays in use meanwhile.
async fn reissue(api: &Api<Secret>, issued: &Secret) -> kube::Result<()> {
    let secret = issued.name_any();
    let namespace = issued.namespace();
    tracing::info!(secret, namespace, "requesting a new certificate");

    let parameters = DeleteParams::default().preconditions(Preconditions {
        resource_version: issued.resource_version(),
        uid: None,
    });
    ignore_not_found(api.delete(&secret, &parameters).await)
}

/// Reads the Secret that cert-manager has written for the Certificate `name`, if it is usable.
async fn read_issued(
    api: &Api<Secret>,
    name: &str,
    now: Timestamp,
) -> kube::Result<Option<Secret>> {
    let secret = api.get_opt(&names::issued_secret(name)).await?;
    Ok(secret.filter(|secret| {
        let certificate = secret.annotations().get(CERT_MANAGER_ANNOTATION);
        certificate.is_some_and(|it| it == name)
            && IssuedCertificate::read(secret).is_some_and(|it| it.not_after > now)
            && key_error(secret).is_none()
            && !cas_of(secret).is_empty()
    }))
}

fn cas_of(secret: &Secret) -> Vec<String> {
    split_bundle(&secret_string(secret, "ca.crt").unwrap_or_default())
}

/// When the certificate in a Secret or its CA expires. `None` if no member could load it.
fn usable_until(secret: &Secret) -> Option<Timestamp> {
    let certificate = IssuedCertificate::read(secret).filter(|_| key_error(secret).is_none())?;
    Some(ca_expiry(secret).map_or(certificate.not_after, |it| it.min(certificate.not_after)))
}
