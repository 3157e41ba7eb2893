//! Creates, adopts, changes and deletes the users of a cluster.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::{Api, ObjectMeta};
use kube::core::PartialObjectMetaExt;
use kube::runtime::events::EventType;
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{
    Access, AppliedPassword, Authentication, MetaStoreCluster, MetaStoreUser, UserPermission, names,
};
use metastore_operator_core::{
    KeyRange, ManagedUsers, USER_ROLE_PREFIX, UserChange, UserObservation, user_changes,
};
use metastore_operator_resources::{Cluster, string_map, to_json};
use metastore_revision_model::prefix_end;

use super::secrets::{UserSecrets, has_edited_password};
use super::{UserAdmin, applied_password, rejection};
use crate::context::Context;
use crate::events::publish;
use crate::kubernetes::{format_error_chain, merge, secret_string, uid_of};
use crate::member_client::{CallError, MemberClient};
use crate::persisted_state::{self, MANAGED_USERS_KEY};
use crate::random::{PASSWORD_LENGTH, random_string};

/// Prefix of the empty role `PREFIX/NAMESPACE/CLUSTER/USER`, which says that the operator has
/// generated the user's password for that cluster. It is part of the data, and so survives the loss
/// of everything in Kubernetes.
const GENERATED_ROLE_PREFIX: &str = "metastore-operator-generated/";

/// Changes one cluster's users during one sync.
pub(super) struct AdminSession<'a> {
    context: &'a Context,
    cluster: &'a Cluster<'a>,
    admin: UserAdmin<'a>,
    secrets: &'a UserSecrets<'a>,
    record: ManagedUsers,
    /// Whether the cluster began with a restore. `bootstrap.restore` may have been added later.
    was_restored: bool,
    /// The metadata of the identity ConfigMap that `record` is from. `None` if it is missing.
    identity: Option<ObjectMeta>,
    /// The roles with [`GENERATED_ROLE_PREFIX`]. `None` until the roles have been listed.
    generated_roles: Option<Vec<String>>,
    is_member_available: bool,
}

/// The password that a user should have.
struct Login {
    password: String,
    /// What the status says once the password is in effect.
    applied: AppliedPassword,
    /// Whether the user's password needs no change.
    is_current: bool,
    /// Whether the operator has generated the password, and keeps it in the user's Secret.
    is_generated: bool,
    /// A remark about the Secret, for the status.
    remark: Option<String>,
}

impl<'a> AdminSession<'a> {
    pub(super) async fn open(
        context: &'a Context,
        cluster: &'a Cluster<'a>,
        admin: UserAdmin<'a>,
        secrets: &'a UserSecrets<'a>,
    ) -> anyhow::Result<Self> {
        let maps: Api<ConfigMap> = context.api(cluster.namespace);
        let identity = maps.get_opt(&names::identity(cluster.name)).await?;
        let persisted = identity.as_ref().map(persisted_state::read).transpose()?;
        let persisted = persisted.unwrap_or_default();

        Ok(Self {
            context,
            cluster,
            admin,
            secrets,
            record: persisted.managed_users.for_cluster(cluster.uid),
            was_restored: persisted.restored_from.is_some_and(|it| !it.is_empty()),
            identity: identity.map(|map| map.metadata),
            generated_roles: None,
            is_member_available: true,
        })
    }

    pub(super) fn record(&self) -> &ManagedUsers {
        &self.record
    }

    /// False once the member has stopped responding. Further calls would only time out.
    pub(super) fn is_member_available(&self) -> bool {
        self.is_member_available
    }

    /// Finds out whether a call has failed because the member is unavailable. The error code is not
    /// enough: as in etcd, both a broken connection and a password that is too long give `Unknown`.
    async fn check_member<T>(&mut self, result: Result<T, CallError>) -> Result<T, CallError> {
        let is_suspect = matches!(
            result,
            Err(CallError::Transient(_) | CallError::UnknownOutcome(_))
        );
        if is_suspect {
            self.is_member_available = self.admin.client.members().await.is_ok();
        }
        result
    }

    /// Fails if the identity ConfigMap has changed since it was read.
    async fn save(&mut self, record: ManagedUsers) -> anyhow::Result<()> {
        if record == self.record {
            return Ok(());
        }
        let name = names::identity(self.cluster.name);
        let Some(identity) = &self.identity else {
            bail!("the ConfigMap {name} is missing");
        };

        let text = to_json(&record).to_string();
        let patch = ConfigMap {
            metadata: ObjectMeta {
                resource_version: identity.resource_version.clone(),
                ..Default::default()
            },
            data: Some(string_map([(MANAGED_USERS_KEY, &text)])),
            ..Default::default()
        };
        let maps: Api<ConfigMap> = self.context.api(self.cluster.namespace);
        let written = merge(&maps, &name, &patch).await;
        let written =
            written.with_context(|| format!("recording users in the ConfigMap {name}"))?;

        self.record = record;
        self.identity = Some(written.metadata);
        Ok(())
    }

    /// Deletes the recorded users that have no object. The next sync retries after a failure.
    pub(super) async fn delete_users_except(&mut self, present: &BTreeSet<String>) {
        if let Err(error) = self.try_delete_users(present).await {
            let namespace = self.cluster.namespace;
            let cluster = self.cluster.name;
            let error = format_error_chain(&error);
            tracing::warn!(namespace, cluster, error, "failed to delete users");
        }
    }

    /// Whether the MetaStoreCluster still exists, and is not being deleted. Uninstalling a chart
    /// deletes it together with its users' objects, but may retain the volumes with all users.
    async fn is_cluster_alive(&self) -> kube::Result<bool> {
        let clusters: Api<MetaStoreCluster> = self.context.api(self.cluster.namespace);
        let cluster = clusters.get_metadata_opt(self.cluster.name).await?;
        Ok(cluster.is_some_and(|cluster| {
            cluster.uid().as_deref() == Some(self.cluster.uid)
                && cluster.metadata.deletion_timestamp.is_none()
        }))
    }

    async fn warn_about_cluster(&self, reason: &'static str, note: &str) {
        let metadata = ObjectMeta {
            namespace: Some(self.cluster.namespace.to_owned()),
            name: Some(self.cluster.name.to_owned()),
            uid: Some(self.cluster.uid.to_owned()),
            ..Default::default()
        };
        let cluster = metadata.into_response_partial::<MetaStoreCluster>();
        publish(self.context, &cluster, EventType::Warning, reason, note).await;
    }

    async fn try_delete_users(&mut self, present: &BTreeSet<String>) -> anyhow::Result<()> {
        let namespace = self.cluster.namespace;
        let cluster = self.cluster.name;
        let client = self.admin.client;
        let roles = client.roles().await;
        let roles = self.check_member(roles).await?;
        let generated = roles
            .iter()
            .filter(|it| it.starts_with(GENERATED_ROLE_PREFIX));
        self.generated_roles = Some(generated.cloned().collect());

        // Only consider users that have the operator's role. Any other user was created by an
        // administrator, even if its name is in the record.
        let (recorded, unmanaged): (BTreeSet<String>, BTreeSet<String>) = roles
            .iter()
            .filter_map(|role| role.strip_prefix(USER_ROLE_PREFIX))
            .filter(|name| !present.contains(*name))
            .map(str::to_owned)
            .partition(|name| self.record.contains(name));

        // The MetaStoreCluster was read before the MetaStoreUsers were listed, and may have been
        // deleted together with them in between. So read it again.
        if !recorded.is_empty() && !self.is_cluster_alive().await? {
            return Ok(());
        }

        let mut remaining = BTreeSet::new();
        for user in recorded {
            if !self.is_member_available || !self.context.leadership.is_held() {
                bail!(
                    "the member is unavailable, or this operator replica is no longer the leader"
                );
            }
            tracing::info!(namespace, cluster, user, "removing a user");
            // The user's own role goes last, because it is what makes the next sync try again.
            let unmarked = self.mark_generated(&user, false).await;
            let result = match unmarked {
                Ok(()) => client.remove_user(&user).await,
                Err(error) => Err(error),
            };
            if let Err(error) = self.check_member(result).await {
                // There is no object left whose status could report this.
                let note =
                    format!("cannot delete the user {user}, so it keeps its access: {error}");
                tracing::warn!(namespace, cluster, user, %error, "failed to delete a user");
                self.warn_about_cluster(reasons::RECONCILE_FAILED, &note)
                    .await;
                remaining.insert(user);
            }
        }

        self.report_unmanaged(unmanaged).await;
        let is_gone = |name: &str| !present.contains(name) && !remaining.contains(name);
        let record = self.record.with_deleted(is_gone);
        self.save(record).await
    }

    /// Publishes a Warning Event if there are unmanaged users that have not been reported yet.
    /// Repeating the Event in every pass would cancel every cached pass, because it is a write.
    async fn report_unmanaged(&self, users: BTreeSet<String>) {
        let namespace = self.cluster.namespace;
        let name = self.cluster.name;
        let key = (namespace.to_owned(), name.to_owned());
        let reported = self.context.unmanaged_users.lock().get(&key).cloned();

        if !users.is_subset(&reported.unwrap_or_default()) {
            let list: Vec<_> = users.iter().map(String::as_str).collect();
            let note = format!(
                "these users have no MetaStoreUser, and are kept because the operator has no \
                 record of managing them for this cluster: {}",
                list.join(", ")
            );
            // An Event holds only 1 KiB, so the log has the complete list.
            tracing::warn!(namespace, cluster = name, "{note}");
            self.warn_about_cluster(reasons::UNMANAGED_USERS, &note)
                .await;
        }
        self.context.unmanaged_users.lock().insert(key, users);
    }

    /// Syncs one user, and returns a remark for its status. `applied` is set once the password is
    /// in effect, so that a later error does not cause it to be set again.
    pub(super) async fn sync_user(
        &mut self,
        user: &MetaStoreUser,
        applied: &mut Option<AppliedPassword>,
    ) -> anyhow::Result<Option<String>> {
        let name = user.login_name();
        let observed = self.admin.client.user(&name).await;
        let observed = self.check_member(observed).await?;
        if observed.is_unmanaged() {
            let message = format!(
                "the cluster has a user {name} that the operator did not create. Choose another \
                 name, or let the operator manage the user, as described in the guide \"Connect an \
                 application\""
            );
            return Err(rejection(reasons::NAME_CONFLICT, message));
        }

        // Unless this object has set or confirmed the password, someone else may know it.
        let exists = observed.roles.is_some();
        let is_takeover = exists && !self.owns_password(user);

        // Access is taken away even if there is no usable password.
        let was_recovered = exists && self.reclaim_recovered_user(user).await?;
        let login = self.take_charge(user, exists).await;
        let mut marked = Ok(());
        if let Ok(login) = &login {
            let result = self.mark_generated(&name, login.is_generated).await;
            marked = self.check_member(result).await;
        }
        let changed = self
            .change_user(user, &observed, login.as_ref().ok(), is_takeover, applied)
            .await;

        // A user with a certificate needs no warning, because nobody relies on its random password.
        let has_replaced = applied.is_some() && login.as_ref().is_ok_and(|it| !it.is_current);
        if is_takeover && has_replaced && user.spec.authentication == Authentication::Password {
            let secret = names::user_secret(&user.name_any());
            let (reason, note) = if was_recovered {
                let note = format!(
                    "the generated password of the restored user {name} was lost with its Secret, \
                     so the Secret {secret} has a new one"
                );
                (reasons::PASSWORD_REGENERATED, note)
            } else {
                let note = format!(
                    "the existing user {name} had a different password, which was replaced with \
                     the one in the Secret {secret}"
                );
                (reasons::PASSWORD_REPLACED, note)
            };
            publish(self.context, user, EventType::Warning, reason, &note).await;
        }
        let login = login?;
        changed.and(marked)?;

        // Issue the certificate only now, when it is certain that this object owns the user name.
        if user.spec.authentication == Authentication::Certificate {
            let existing = self.secrets.read(user).await?;
            self.secrets.sync_certificate(user, existing).await?;
        }
        Ok(login.remark)
    }

    fn generated_role(&self, user: &str) -> String {
        let Cluster {
            namespace, name, ..
        } = self.cluster;
        format!("{GENERATED_ROLE_PREFIX}{namespace}/{name}/{user}")
    }

    /// Whether the data says that a cluster of this name has generated the user's password.
    fn is_marked_generated(&self, user: &str) -> bool {
        let roles = self.generated_roles.as_ref();
        roles.is_some_and(|roles| roles.contains(&self.generated_role(user)))
    }

    /// Records in the data whether this cluster has generated a user's password. The marks of other
    /// clusters go, because the password is no longer theirs.
    async fn mark_generated(&self, user: &str, is_generated: bool) -> Result<(), CallError> {
        let Some(roles) = &self.generated_roles else {
            return Ok(());
        };
        let wanted = is_generated.then(|| self.generated_role(user));
        for role in roles {
            if role.splitn(4, '/').nth(3) == Some(user) && Some(role) != wanted.as_ref() {
                self.admin.client.remove_role(role.clone()).await?;
            }
        }
        match wanted.filter(|role| !roles.contains(role)) {
            Some(role) => self.admin.client.add_role(role).await,
            None => Ok(()),
        }
    }

    /// Records an existing user as created by the operator, if the cluster was recovered under its
    /// old name and the Secret with the user's generated password is lost. The applications took
    /// the password from that Secret, so they lose nothing. Returns whether that is the case.
    async fn reclaim_recovered_user(&mut self, user: &MetaStoreUser) -> anyhow::Result<bool> {
        let name = user.login_name();
        let is_recovered = self.was_restored
            && user.spec.authentication == Authentication::Password
            && self.is_marked_generated(&name)
            && !self.record.may_generate_password(&name);
        if !is_recovered || !matches!(self.secrets.read(user).await, Ok(None)) {
            return Ok(false);
        }
        let record = self.record.with_user(&name, &uid_of(user), false)?;
        self.save(record).await?;
        Ok(true)
    }

    /// Whether this object has put its password into effect in this cluster.
    fn owns_password(&self, user: &MetaStoreUser) -> bool {
        self.record.name_of(&uid_of(user)) == Some(&user.login_name())
            && applied_password(user).is_some_and(|it| it.cluster_id == self.admin.cluster_id)
    }

    /// Determines a user's password, and adds the user to the record. The user is recorded before
    /// it is created, because a crash in between would otherwise leave a user that the operator
    /// never deletes.
    async fn take_charge(&mut self, user: &MetaStoreUser, exists: bool) -> anyhow::Result<Login> {
        let name = user.login_name();
        let uid = uid_of(user);
        let is_adoption = exists && !self.record.manages(&name);
        let may_generate = !exists || self.record.may_generate_password(&name);

        let login = match user.spec.authentication {
            Authentication::Password => {
                self.login_from_secret(user, exists, is_adoption, may_generate)
                    .await?
            }
            // Set a random password, which also invalidates the password of an earlier
            // MetaStoreUser with this name. Do not use etcd's `no_password` option, because a later
            // MetaStoreUser with this name could then never get a password.
            Authentication::Certificate => {
                let applied = self.applied_password(None);
                Login {
                    password: random_string(PASSWORD_LENGTH),
                    is_current: exists
                        && (!may_generate || applied_password(user) == Some(&applied)),
                    applied,
                    is_generated: false,
                    remark: None,
                }
            }
        };

        let record = self.record.with_user(&name, &uid, exists)?;
        self.save(record).await?;
        Ok(login)
    }

    async fn login_from_secret(
        &self,
        user: &MetaStoreUser,
        exists: bool,
        is_adoption: bool,
        may_generate: bool,
    ) -> anyhow::Result<Login> {
        let name = user.login_name();
        let secret_name = names::user_secret(&user.name_any());
        let existing = self.secrets.read(user).await?;
        if existing.is_none() && !may_generate {
            let message = format!(
                "the user {name} already exists, and applications may be using its password. \
                 Create the Secret {secret_name} with that password, or with a new one, in the key \
                 `password`"
            );
            return Err(rejection(reasons::PASSWORD_REQUIRED, message));
        }

        let (secret, remark) = self.secrets.sync_password(user, existing).await?;
        let password = secret_string(&secret, "password").unwrap_or_default();
        let applied = self.applied_password(secret.resource_version());

        // Avoid setting the password again, because that invalidates the user's tokens. The
        // Secret's version also changes when its certificate is renewed, so check a changed Secret
        // by logging in. During an adoption, ignore the object's status, because it describes
        // another cluster.
        let is_known = !is_adoption && applied_password(user) == Some(&applied);
        let client = self.admin.client;
        let is_current = exists && (is_known || accepts(client, &name, &password).await?);

        let manager = secret.labels().get(names::MANAGED_BY_LABEL);
        let is_own_secret = manager.is_some_and(|it| it == names::MANAGED_BY);
        if is_adoption && !is_current && is_own_secret {
            let message = format!(
                "the user {name} already exists, and its password differs from the generated one \
                 in the Secret {secret_name}. Put the user's password into that Secret, or replace \
                 the Secret with one of your own to set a new password"
            );
            return Err(rejection(reasons::PASSWORD_REQUIRED, message));
        }

        Ok(Login {
            password,
            applied,
            is_current,
            is_generated: is_own_secret
                && !has_edited_password(&secret)
                && (may_generate || self.is_marked_generated(&name)),
            remark,
        })
    }

    fn applied_password(&self, secret_version: Option<String>) -> AppliedPassword {
        AppliedPassword {
            secret_version: secret_version.unwrap_or_default(),
            cluster_id: self.admin.cluster_id.to_owned(),
        }
    }

    /// Makes all changes that it can, and returns the first error. `is_takeover` means that the
    /// user exists, but this object has not set or confirmed its password. Until the new password
    /// is in effect, access is then only taken away, because a grant would benefit whoever knows
    /// the old password.
    async fn change_user(
        &mut self,
        user: &MetaStoreUser,
        observed: &UserObservation,
        login: Option<&Login>,
        is_takeover: bool,
        applied: &mut Option<AppliedPassword>,
    ) -> Result<(), CallError> {
        let name = user.login_name();
        let roles = &user.spec.roles;
        let password = login.map_or("", |login| login.password.as_str());
        let is_current = login.is_some_and(|login| login.is_current);
        let in_effect = || login.map(|login| login.applied.clone());
        *applied = if is_current { in_effect() } else { None };

        let permissions: Vec<_> = user.spec.permissions.iter().map(to_key_range).collect();
        let mut changes = user_changes(&name, &permissions, roles, is_current, observed);
        if login.is_none() {
            // A user cannot be created without a password, and has no access to take away.
            changes.retain(|change| observed.roles.is_some() && *change != UserChange::SetPassword);
        }
        changes.sort_by_key(|change| *change != UserChange::SetPassword);

        let mut outcome = Ok(());
        let mut not_made = Vec::new();
        for change in changes {
            let may_widen = !is_takeover || applied.is_some();
            if !may_widen && change != UserChange::SetPassword && !change.restricts(observed) {
                not_made.push(change);
                continue;
            }
            if (not_made.iter()).any(|grant| change.is_replaced_by(grant, observed)) {
                continue;
            }

            tracing::info!(user = name, ?change, "changing a user");
            let client = self.admin.client;
            let result = client.change_user(&name, password, &change).await;
            let Err(error) = self.check_member(result).await else {
                if matches!(change, UserChange::AddUser | UserChange::SetPassword) {
                    *applied = in_effect();
                }
                continue;
            };

            outcome = outcome.and(Err(error));
            // Stop if the role or the user could not be created. The remaining changes depend on
            // it, and none of them is a revocation.
            let is_needed = matches!(change, UserChange::AddRole | UserChange::AddUser);
            if is_needed || !self.is_member_available {
                break;
            }
            not_made.push(change);
        }
        outcome
    }
}

/// Whether the user can log in with this password.
async fn accepts(client: &MemberClient, name: &str, password: &str) -> Result<bool, CallError> {
    match client.log_in(name, password).await {
        Err(error) if error.is_password_rejected() => Ok(false),
        result => result.map(|token| token.is_some()),
    }
}

/// Converts a permission to the key range that the server's API expects.
fn to_key_range(permission: &UserPermission) -> (KeyRange, Access) {
    let bytes = |text: &Option<String>| text.clone().unwrap_or_default().into_bytes();
    let range = match permission.prefix.as_deref() {
        Some("") => (b"\0".to_vec(), b"\0".to_vec()),
        Some(prefix) => (prefix.into(), prefix_end(prefix.as_bytes()).to_vec()),
        None => (bytes(&permission.key), bytes(&permission.range_end)),
    };
    (range, permission.access)
}
