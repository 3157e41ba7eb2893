//! The Secret of a `MetaStoreUser`: the endpoint, the CA, and a password or a certificate.

use std::sync::OnceLock;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, DeleteParams, ObjectMeta, PostParams};
use kube::runtime::events::EventType;
use kube::{Resource, ResourceExt};
use metastore_certificates::VerifyError;
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{Authentication, MetaStoreUser, names};
use metastore_operator_core::{IssuerTrust, lost_ca_note};
use metastore_operator_resources::{Cluster, annotate, string_map, user_certificate};
use tokio::sync::OnceCell;

use super::rejection;
use crate::certificates::{
    IssuedCertificate, is_from_cert_manager, issue_for_user, read_ca, read_trust, reissue_if_older,
    secret_object, verify_client,
};
use crate::context::Context;
use crate::events::publish;
use crate::kubernetes::{
    ObjectState, apply, delete, ignore_not_found, is_managed, merge, merge_metadata, object_state,
    patch_with_deletions, secret_string, short_hash, uid_of, with_applied_hash,
};
use crate::random::{PASSWORD_LENGTH, random_string};

const TLS_KEYS: [&str; 3] = ["ca.crt", "tls.crt", "tls.key"];

type Entries = Vec<(&'static str, String)>;

/// Writes the Secrets of one cluster's users during one sync. It reads each of the cluster's own
/// Secrets at most once, and only if a user needs it.
pub(super) struct UserSecrets<'a> {
    context: &'a Context,
    cluster: &'a Cluster<'a>,
    uses_tls: bool,
    api: Api<Secret>,
    now: Timestamp,
    shared: OnceCell<Option<Secret>>,
    server: OnceCell<Option<Secret>>,
    ca: OnceCell<Option<Secret>>,
    first_outdated: OnceLock<String>,
}

impl<'a> UserSecrets<'a> {
    pub(super) fn new(
        context: &'a Context,
        cluster: &'a Cluster<'a>,
        uses_tls: bool,
        now: Timestamp,
    ) -> Self {
        Self {
            context,
            cluster,
            uses_tls,
            api: context.api(cluster.namespace),
            now,
            shared: OnceCell::new(),
            server: OnceCell::new(),
            ca: OnceCell::new(),
            first_outdated: OnceLock::new(),
        }
    }

    /// Records that the next step of a CA rotation could lock this user out.
    pub(super) fn mark_outdated(&self, user: &MetaStoreUser, why: &str) {
        let name = names::user_secret(&user.name_any());
        (self.first_outdated).get_or_init(|| format!("the Secret {name} {why}"));
    }

    /// Describes the first Secret that was [marked](Self::mark_outdated).
    pub(super) fn first_outdated(&self) -> Option<String> {
        self.first_outdated.get().cloned()
    }

    /// Reads a user's Secret. Fails if the Secret belongs to a deleted MetaStoreUser, whose
    /// credentials must not be passed on to a new one.
    pub(super) async fn read(&self, user: &MetaStoreUser) -> anyhow::Result<Option<Secret>> {
        let name = names::user_secret(&user.name_any());
        self.read_named(user, &name).await
    }

    async fn read_named(&self, user: &MetaStoreUser, name: &str) -> anyhow::Result<Option<Secret>> {
        let secret = self.api.get_opt(name).await?;

        let mut owners = secret.iter().flat_map(ResourceExt::owner_references);
        if owners.any(|owner| owner.kind == MetaStoreUser::kind(&()) && owner.uid != uid_of(user)) {
            let message = format!("waiting for the deletion of an earlier user's Secret {name}");
            return Err(rejection(reasons::UNKNOWN, message));
        }
        Ok(secret)
    }

    /// Updates the Secret of a user with a password, or creates it with a random one. Returns the
    /// Secret, which has a password, and a remark if it lacks anything else.
    pub(super) async fn sync_password(
        &self,
        user: &MetaStoreUser,
        existing: Option<Secret>,
    ) -> anyhow::Result<(Secret, Option<String>)> {
        let name = names::user_secret(&user.name_any());
        let mut entries = self.connection_entries(user);
        match &existing {
            None => entries.push(("password", random_string(PASSWORD_LENGTH))),
            Some(secret) if secret_string(secret, "password").is_none() => {
                let message = format!("the Secret {name} has no `password` key");
                return Err(rejection(reasons::SECRET_NOT_FOUND, message));
            }
            Some(secret) if !self.may_add_keys(secret, user) => {
                let remark = format!(
                    "the operator only reads the password from the Secret {name}, and does not \
                     add the connection settings, because the Secret has an owner or other keys, \
                     or is immutable"
                );
                return Ok((secret.clone(), Some(remark)));
            }
            Some(_) => {}
        }

        let tls = &self.cluster.spec.tls.client;
        let mut remark = None;
        if tls.mode().is_encrypted() {
            let (shared, certificate) = self.shared_certificate().await?;
            // Do not copy a certificate that identifies a user or a member, because this user would
            // get their permissions.
            let is_members = certificate.names_a_member(self.cluster);
            let holder = certificate.common_name.map(|it| format!("the user {it}"));
            let holder = holder.or_else(|| is_members.then(|| "a member".to_owned()));
            let mut source = shared;
            let mut newer_trust = None;
            let keys: &[&str] = match holder {
                None => {
                    if let Some(existing) = &existing
                        && self.would_lock_out(existing, shared).await?
                    {
                        source = existing;
                        newer_trust = self.members_trust().await?;
                    }
                    &TLS_KEYS
                }
                Some(holder) => {
                    remark = tls.requires_certificate().then(|| {
                        format!(
                            "the Secret {name} has no certificate, because the shared client \
                             certificate in the Secret {} identifies {holder}: replace it with a \
                             certificate that has neither a common name nor a member's host name",
                            shared.name_any()
                        )
                    });
                    &["ca.crt"]
                }
            };
            let entry = |key: &&'static str| Some((*key, secret_string(source, key)?));
            entries.extend(keys.iter().filter_map(entry));
            entries.extend(newer_trust.map(|trust| ("ca.crt", trust.trust_bundle())));
        }

        let secret = self.write(user, existing, &entries, &TLS_KEYS).await?;
        Ok((secret, remark))
    }

    /// Whether the members accept the certificate in `current`, but would reject that in `renewed`.
    /// cert-manager renews each certificate on its own timer, with the issuer's CA of that moment.
    async fn would_lock_out(&self, current: &Secret, renewed: &Secret) -> kube::Result<bool> {
        let has_changed = secret_string(current, "tls.crt") != secret_string(renewed, "tls.crt");
        if !self.uses_cert_manager() || !has_changed {
            return Ok(false);
        }

        let trust = self.members_trust().await?.unwrap_or_default();
        let bundle = trust.members_bundle(self.now);
        Ok(self.verifies(current, &bundle) && !self.verifies(renewed, &bundle))
    }

    fn verifies(&self, secret: &Secret, bundle: &str) -> bool {
        verify_client(secret, bundle, self.now).is_ok()
    }

    fn uses_cert_manager(&self) -> bool {
        let issuer = self.cluster.spec.tls.issuer.as_ref();
        issuer.is_some_and(|issuer| issuer.cert_manager.is_some())
    }

    /// The CAs in the members' Secret, one of which has also signed their own certificate.
    async fn members_trust(&self) -> kube::Result<Option<IssuerTrust>> {
        let name = self.cluster.tls_secrets().server;
        let secret = self.server.get_or_try_init(|| self.api.get_opt(&name));
        let secret = secret.await?.as_ref();
        Ok(secret.and_then(read_trust))
    }

    /// Whether the operator may add keys to a user's Secret. An administrator may have created the
    /// Secret to choose the password. The operator must not overwrite the administrator's other
    /// keys, or compete with another controller that owns the Secret.
    fn may_add_keys(&self, secret: &Secret, user: &MetaStoreUser) -> bool {
        let is_ours = is_managed(secret, self.cluster.name)
            || secret.annotations().get(names::USER_ANNOTATION) == Some(&user.name_any());
        let has_only_login = secret.data.iter().flatten().all(|(key, value)| {
            key == "password" || (key == "username" && value.0 == user.login_name().as_bytes())
        });
        let is_free = has_only_login && secret.owner_references().is_empty();
        secret.immutable != Some(true) && (is_ours || is_free)
    }

    /// Issues or renews the certificate that names a user. The caller must know that the name is
    /// this user's.
    pub(super) async fn sync_certificate(
        &self,
        user: &MetaStoreUser,
        existing: Option<Secret>,
    ) -> anyhow::Result<()> {
        let cluster = self.cluster.name;
        let tls = &self.cluster.spec.tls;
        let issuer = match &tls.issuer {
            Some(issuer) if tls.client.requires_certificate() => issuer,
            _ => {
                let message = format!(
                    "the MetaStoreCluster {cluster} does not authenticate clients by certificate: \
                     set its tls.client.clientAuth, or create a user with a password"
                );
                return Err(rejection(reasons::CERTIFICATE_UNAVAILABLE, message));
            }
        };
        if issuer.secrets.is_some() {
            let message = format!(
                "the operator cannot issue certificates, because the MetaStoreCluster {cluster} \
                 sets tls.issuer.secrets: use operatorCA or certManager, or create a user with a \
                 password"
            );
            return Err(rejection(reasons::CERTIFICATE_UNAVAILABLE, message));
        }
        if let Some(secret) = existing.as_ref().filter(|it| !is_managed(*it, cluster)) {
            return Err(not_ours("Secret", &secret.name_any()));
        }

        if issuer.cert_manager.is_some() {
            self.request_certificate(user, existing).await
        } else {
            self.sign_certificate(user, existing).await
        }
    }

    async fn sign_certificate(
        &self,
        user: &MetaStoreUser,
        existing: Option<Secret>,
    ) -> anyhow::Result<()> {
        let name = user.login_name();
        let mut annotations = existing.iter().map(ResourceExt::annotations);
        if annotations.any(|it| it.contains_key(names::COPIED_FROM_ANNOTATION)) {
            self.delete_certificate(user).await?;
        }

        let ca_name = names::ca_secret(self.cluster.name);
        let ca = self.ca.get_or_try_init(|| self.api.get_opt(&ca_name));
        let ca = ca.await?.as_ref().map(read_ca);
        let ca = ca.transpose()?;
        let secret = existing.as_ref();
        let issued = issue_for_user(
            &self.api,
            self.cluster,
            ca.as_ref(),
            &name,
            secret,
            self.now,
        );

        let mut entries = self.connection_entries(user);
        let issued = issued.await?;
        if ca.is_none() && issued.is_some() {
            self.report_lost_ca(user, &ca_name).await;
        }

        entries.extend(issued.into_iter().flatten());
        self.write(user, existing, &entries, &["password"]).await?;
        Ok(())
    }

    /// Publishes a Warning after the CA had to be created. If cert-manager has issued the shared
    /// certificate, the issuer has only just changed, so no CA was lost and there is no Warning.
    async fn report_lost_ca(&self, user: &MetaStoreUser, ca_name: &str) {
        if let Ok((shared, _)) = self.shared_certificate().await
            && !is_from_cert_manager(shared)
        {
            let reason = reasons::CA_REGENERATED;
            let note = lost_ca_note(ca_name);
            publish(self.context, user, EventType::Warning, reason, &note).await;
        }
    }

    /// Makes cert-manager issue the certificate into a separate Secret, and copies it to the user's
    /// Secret once the members would accept it. Until then, the application keeps its old
    /// certificate.
    async fn request_certificate(
        &self,
        user: &MetaStoreUser,
        existing: Option<Secret>,
    ) -> anyhow::Result<()> {
        let issued = self.issued_certificate(user).await;
        // Do not create the Secret before there is a certificate, or a Pod could start without one.
        if issued.is_err() && existing.is_none() {
            return issued.map(drop);
        }

        let trust = self.members_trust().await?;
        let mut entries = self.connection_entries(user);
        entries.extend(trust.as_ref().map(|it| ("ca.crt", it.trust_bundle())));
        if let Ok(issued) = &issued {
            let must_wait = match &existing {
                Some(existing) => self.would_lock_out(existing, issued).await?,
                None => false,
            };
            if !must_wait {
                let file = |key| (key, secret_string(issued, key).unwrap_or_default());
                entries.extend([file("tls.crt"), file("tls.key")]);
            }
        }

        let written = self.write(user, existing, &entries, &["password"]).await?;
        if let Some(trust) = trust.filter(|it| !it.previous.is_empty())
            && self.verifies(&written, &trust.trust_bundle())
            && !self.verifies(&written, &trust.lasting_bundle())
        {
            self.mark_outdated(user, "still has a certificate from the previous CA");
        }
        issued.map(drop)
    }

    /// Applies the user's Certificate. Returns cert-manager's Secret if the members' trust bundle
    /// verifies it.
    async fn issued_certificate(&self, user: &MetaStoreUser) -> anyhow::Result<Secret> {
        let login_name = user.login_name();
        let client = &self.context.client;
        let metadata = self.issued_metadata(user);
        let secrets = self.cluster.tls_secrets();
        let name = names::issued_user_secret(&user.name_any());
        let Some(trust) = self.members_trust().await? else {
            let message = format!(
                "waiting for the certificate in the Secret {}",
                secrets.server
            );
            return Err(rejection(reasons::ISSUING, message));
        };

        // Check who owns the Secret first, because cert-manager would overwrite any existing
        // Secret.
        let issued = self.read_named(user, &name).await?;
        if let Some(issued) = &issued {
            if !is_managed(issued, self.cluster.name) {
                return Err(not_ours("Secret", &name));
            }
            self.add_owner(user, issued).await?;
        }

        let bundle = trust.trust_bundle();
        let ca_hash = short_hash(&bundle.clone().into());
        let desired = user_certificate(self.cluster, &metadata, &login_name, &ca_hash);
        let desired = with_applied_hash(desired);
        match object_state(client, &desired).await? {
            ObjectState::Foreign => return Err(not_ours("Certificate", &name)),
            ObjectState::Missing | ObjectState::Drifted => drop(apply(client, &desired).await?),
            ObjectState::UpToDate | ObjectState::Terminating => {}
        }

        let common_name = |secret: &Secret| IssuedCertificate::read(secret)?.common_name;
        let issued = issued.filter(|secret| common_name(secret).as_ref() == Some(&login_name));
        let verified = issued.map(|it| (verify_client(&it, &bundle, self.now), it));
        let message = match verified {
            Some((Ok(()), issued)) => return Ok(issued),
            Some((Err(VerifyError::UnknownAuthority(_)), issued)) => {
                // An issuer with a new CA for each certificate must not cause an endless loop.
                if trust.is_settled()
                    && let Some(newer) = IssuedCertificate::read(&issued)
                {
                    reissue_if_older(&self.api, self.cluster, &newer, self.now).await?;
                }
                format!(
                    "the user's new certificate is from another CA than the one that the members \
                     trust, so it is not in use yet. If this persists, see `kubectl describe \
                     certificate {} {name}`",
                    secrets.server
                )
            }
            Some((Err(_), _)) | None => format!(
                "cert-manager has not issued a valid certificate: see `kubectl describe \
                 certificate {name}`"
            ),
        };
        Err(rejection(reasons::ISSUING, message))
    }

    /// Adds an owner reference to a Secret that cert-manager has created, so that the Secret is
    /// garbage-collected with its MetaStoreUser.
    async fn add_owner(&self, user: &MetaStoreUser, secret: &Secret) -> kube::Result<()> {
        let mut owners = secret.owner_references().to_vec();
        if owners.iter().any(|owner| owner.uid == uid_of(user)) {
            return Ok(());
        }

        owners.extend(user.owner_ref(&()));
        let metadata = ObjectMeta {
            owner_references: Some(owners),
            resource_version: secret.resource_version(),
            ..Default::default()
        };
        merge_metadata(&self.api, &secret.name_any(), metadata).await?;
        Ok(())
    }

    /// Deletes a user's Certificate and its Secret, after cert-manager has ceased to be the issuer.
    async fn delete_certificate(&self, user: &MetaStoreUser) -> kube::Result<()> {
        let client = &self.context.client;
        let certificate = user_certificate(self.cluster, &self.issued_metadata(user), "", "");
        if object_state(client, &certificate).await? != ObjectState::Foreign {
            delete(client, &certificate).await?;
        }

        let name = names::issued_user_secret(&user.name_any());
        let secret = self.api.get_opt(&name).await?;
        if secret.is_some_and(|secret| is_managed(&secret, self.cluster.name)) {
            ignore_not_found(self.api.delete(&name, &DeleteParams::default()).await)?;
        }
        Ok(())
    }

    /// The cluster's shared client certificate, and its Secret.
    async fn shared_certificate(&self) -> anyhow::Result<(&Secret, IssuedCertificate)> {
        let name = self.cluster.tls_secrets().client;
        let secret = self.shared.get_or_try_init(|| self.api.get_opt(&name));
        let secret = secret.await?.as_ref();

        let found = secret.zip(secret.and_then(IssuedCertificate::read));
        let message = format!("waiting for the certificate in the Secret {name}");
        found.ok_or_else(|| rejection(reasons::ISSUING, message))
    }

    fn connection_entries(&self, user: &MetaStoreUser) -> Entries {
        let cluster = self.cluster;
        let port = names::CLIENT_PORT;
        let host = names::service_host(
            cluster.name,
            cluster.namespace,
            &cluster.spec.cluster_domain,
        );
        vec![
            (
                "endpoint",
                format!("{}://{host}:{port}", names::client_scheme(self.uses_tls)),
            ),
            ("host", host),
            ("port", port.to_string()),
            ("username", user.login_name()),
        ]
    }

    /// The metadata of a user's Certificate, and of its Secret.
    fn issued_metadata(&self, user: &MetaStoreUser) -> ObjectMeta {
        ObjectMeta {
            name: Some(names::issued_user_secret(&user.name_any())),
            ..self.metadata(user)
        }
    }

    /// Annotates a user's Secret while its certificate comes from cert-manager.
    fn mark_source(&self, user: &MetaStoreUser, metadata: &mut ObjectMeta) {
        if self.uses_cert_manager() && user.spec.authentication == Authentication::Certificate {
            let source = names::issued_user_secret(&user.name_any());
            annotate(metadata, names::COPIED_FROM_ANNOTATION, &source);
        } else if let Some(annotations) = &mut metadata.annotations {
            annotations.remove(names::COPIED_FROM_ANNOTATION);
        }
    }

    /// The metadata of a user's Secret.
    fn metadata(&self, user: &MetaStoreUser) -> ObjectMeta {
        ObjectMeta {
            name: Some(names::user_secret(&user.name_any())),
            namespace: Some(self.cluster.namespace.to_owned()),
            labels: Some(string_map([
                (names::MANAGED_BY_LABEL, names::MANAGED_BY),
                (names::CLUSTER_LABEL, self.cluster.name),
            ])),
            owner_references: Some(user.owner_ref(&()).into_iter().collect()),
            ..Default::default()
        }
    }

    /// Sets `entries` in a user's Secret, and removes the `obsolete` keys that are not among them.
    /// Fails if the Secret has changed since `existing` was read.
    async fn write(
        &self,
        user: &MetaStoreUser,
        existing: Option<Secret>,
        entries: &[(&str, String)],
        obsolete: &[&str],
    ) -> kube::Result<Secret> {
        let mut desired = secret_object(self.metadata(user), entries);
        self.mark_source(user, &mut desired.metadata);
        let Some(mut existing) = existing else {
            if let Some(hash) = password_hash(&desired) {
                annotate(
                    &mut desired.metadata,
                    names::GENERATED_PASSWORD_ANNOTATION,
                    &hash,
                );
            }
            return self.api.create(&PostParams::default(), &desired).await;
        };
        existing.metadata.managed_fields = None;

        let mut updated = existing.clone();
        let data = updated.data.get_or_insert_default();
        data.retain(|key, _| !obsolete.contains(&key.as_str()));
        data.extend(desired.data.into_iter().flatten());

        let is_owned = existing
            .owner_references()
            .iter()
            .any(|it| it.uid == uid_of(user));
        if !is_managed(&existing, self.cluster.name) {
            annotate(
                &mut updated.metadata,
                names::USER_ANNOTATION,
                &user.name_any(),
            );
        } else if !is_owned {
            // The Secret was restored from a backup.
            updated.owner_references_mut().extend(user.owner_ref(&()));
        }

        self.mark_source(user, &mut updated.metadata);

        if updated == existing {
            return Ok(existing);
        }
        let patch = patch_with_deletions(&updated, &existing);
        merge(&self.api, &existing.name_any(), &patch).await
    }
}

fn password_hash(secret: &Secret) -> Option<String> {
    Some(short_hash(&secret_string(secret, "password")?.into()))
}

/// Whether somebody has replaced the password that the operator had generated.
pub(super) fn has_edited_password(secret: &Secret) -> bool {
    let generated = secret
        .annotations()
        .get(names::GENERATED_PASSWORD_ANNOTATION);
    generated.is_some() && generated != password_hash(secret).as_ref()
}

fn not_ours(kind: &str, name: &str) -> anyhow::Error {
    let message = format!(
        "the {kind} {name} was not created by the operator. Delete it, or give this object \
         another name"
    );
    rejection(reasons::NAME_CONFLICT, message)
}
