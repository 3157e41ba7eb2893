//! Reconciles `MetaStoreUser` objects: their Secrets, and the users and roles in the cluster.

mod secrets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, future::BoxFuture};
use jiff::Timestamp;
use kube::api::{Api, ListParams};
use kube::core::DeserializeGuard;
use kube::runtime::controller::Action as Requeue;
use kube::runtime::{Controller, watcher};
use kube::{Client, ResourceExt};
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{
    Access, AppliedPassword, Authentication, MetaStoreCluster, MetaStoreUser, UserPermission, names,
};
use metastore_operator_core::{
    KeyRange, USER_ROLE_PREFIX, UserChange, may_change_users, user_changes, user_name_error,
    user_status, user_wait_reason,
};
use metastore_operator_resources::Cluster;
use metastore_revision_model::prefix_end;

use crate::apply::{Applier, PASSWORD_LENGTH};
use crate::context::Context;
use crate::controller;
use crate::dry_run::reconcile_if_needed;
use crate::kubernetes::{format_error_chain, scoped_api, secret_string, write_status};
use crate::member_client::{CallError, MemberClient};
use crate::random::random_string;
use crate::session::Session;
use secrets::UserSecrets;

/// Requeue interval for users whose cluster is missing or not ready.
const WAIT_INTERVAL: Duration = Duration::from_secs(60);

/// A known reason why a user cannot be synced. Errors of other types are reported with the reason
/// `ReconcileFailed`.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Rejection {
    reason: &'static str,
    message: String,
}

fn rejection(reason: &'static str, message: String) -> anyhow::Error {
    Rejection { reason, message }.into()
}

/// A member through which users can be changed.
#[derive(Clone, Copy, Debug)]
pub struct UserAdmin<'a> {
    /// A client with the `root` role.
    pub client: &'a MemberClient,
    /// Cluster ID in hexadecimal. A restore changes it, so the passwords are then checked again.
    pub cluster_id: &'a str,
}

/// A controller that only reports why a MetaStoreUser is pending. The cluster controller creates
/// and updates users.
pub(crate) fn users_controller(
    context: &Arc<Context>,
    client: &Client,
    namespace: Option<&str>,
) -> BoxFuture<'static, ()> {
    let controller = Controller::new(scoped_api(client, namespace), watcher::Config::default());
    controller::run(controller, context, namespace, |user, context| {
        controller::contain(reconcile_user(user, context))
    })
}

/// The controller's entry point.
///
/// # Errors
/// Fails if a Kubernetes API request fails. The controller retries.
pub async fn reconcile_user(user: &MetaStoreUser, context: &Context) -> anyhow::Result<Requeue> {
    let cluster = &user.spec.cluster_ref.name;
    reconcile_if_needed(
        user,
        context,
        cluster,
        Session::default(),
        |user, context| {
            async move {
                report_pending(context, user).await?;
                Ok(Requeue::requeue(WAIT_INTERVAL))
            }
            .boxed()
        },
    )
    .await
}

async fn report_pending(context: &Context, user: &MetaStoreUser) -> kube::Result<()> {
    let namespace = user.namespace().unwrap_or_default();
    let clusters: Api<MetaStoreCluster> = context.api(&namespace);
    let name = &user.spec.cluster_ref.name;
    let cluster = clusters.get_opt(name).await?;
    let Some((reason, message)) = user_wait_reason(user, cluster.as_ref()) else {
        return Ok(());
    };
    let outcome = Err(rejection(reason, message));
    update_status(context, user, None, &outcome, Timestamp::now()).await
}

/// Syncs a cluster's users, if this replica is the leader.
pub(crate) async fn sync(applier: &Applier<'_>) {
    let (cluster, observed) = (applier.cluster, &applier.observed.observation);
    if !cluster.spec.auth.enabled || observed.is_deleting || !applier.context.leadership.is_held() {
        return;
    }
    let id = observed
        .persisted
        .as_ref()
        .and_then(|persisted| persisted.cluster_id);
    let id = format!("{:x}", id.unwrap_or(0));
    let client = applier.leader().ok();
    let admin = client
        .filter(|_| may_change_users(cluster.spec, observed))
        .map(|client| UserAdmin {
            client,
            cluster_id: &id,
        });
    let uses_tls = observed.service_uses_tls(cluster.spec);
    if let Err(error) = sync_users(applier.context, cluster, uses_tls, admin, applier.now).await {
        tracing::warn!(
            namespace = cluster.namespace,
            cluster = cluster.name,
            error = format!("{error:#}"),
            "failed to sync users"
        );
    }
}

/// Makes a cluster's etcd users match its MetaStoreUser resources, and deletes each user whose
/// MetaStoreUser was deleted. Without `admin`, it only keeps their Secrets up to date, because
/// certificates also expire while a cluster is paused or down. `uses_tls` selects the scheme of the
/// Secrets' endpoint.
///
/// # Errors
/// Fails if a request to the API server or the cluster fails; retry later. Per-user errors go into
/// the status.
pub async fn sync_users(
    context: &Context,
    cluster: &Cluster<'_>,
    uses_tls: bool,
    admin: Option<UserAdmin<'_>>,
    now: Timestamp,
) -> anyhow::Result<()> {
    let (namespace, cluster_name) = (cluster.namespace, cluster.name);
    let api: Api<DeserializeGuard<MetaStoreUser>> = context.api(namespace);
    let users = api.list(&ListParams::default()).await?.items;
    let are_all_known = users.iter().all(|user| user.0.is_ok());
    let mut users: Vec<_> = users.into_iter().filter_map(|user| user.0.ok()).collect();
    users.retain(|user| {
        user.spec.cluster_ref.name == cluster_name && user.metadata.deletion_timestamp.is_none()
    });
    // Creation times have whole seconds, so a newcomer could sort before the user in effect.
    users.sort_by_key(|user| {
        let created_at = user.creation_timestamp().map(|time| time.0);
        (
            created_at,
            applied_password(user).is_none(),
            user.name_any(),
        )
    });

    let secrets = UserSecrets::new(context, cluster, uses_tls, now);
    let mut managed_names = BTreeSet::new();
    for user in &users {
        let claim = claim_name(user, &mut managed_names);
        let Some(admin) = admin else {
            if claim.is_ok() {
                renew_or_warn(&secrets, user).await;
            }
            continue;
        };

        let mut password = None;
        let outcome = match claim {
            Ok(()) => sync_user(&secrets, user, admin, &mut password).await,
            Err(error) => Err(error),
        };
        // A role that cannot be granted must not let the certificate expire.
        if outcome
            .as_ref()
            .is_err_and(|error| !error.is::<Rejection>())
        {
            renew_or_warn(&secrets, user).await;
        }
        update_status(context, user, password, &outcome, now).await?;
        // The member is unavailable, so the remaining users would fail too.
        if let Err(error) = outcome
            && let Some(CallError::Transient(_) | CallError::UnknownOutcome(_)) =
                error.downcast_ref()
        {
            return Err(error);
        }
    }

    // An object that cannot be decoded may be the one that names a user.
    let Some(UserAdmin { client, .. }) = admin.filter(|_| are_all_known) else {
        return Ok(());
    };
    for role in client.roles().await? {
        let name = role.strip_prefix(USER_ROLE_PREFIX);
        let name = name.filter(|name| !["root", names::OPERATOR_USER].contains(name));
        if let Some(name) = name.filter(|name| !managed_names.contains(*name)) {
            tracing::info!(
                namespace,
                cluster = cluster_name,
                user = name,
                "removing a user"
            );
            client.remove_user(name).await?;
        }
    }
    Ok(())
}

/// Adds the user's name to `taken`, or fails if the user cannot have it.
fn claim_name(user: &MetaStoreUser, taken: &mut BTreeSet<String>) -> anyhow::Result<()> {
    if let Some((reason, message)) = user_name_error(user) {
        return Err(rejection(reason, message));
    }

    let name = user.login_name();
    if taken.insert(name.clone()) {
        return Ok(());
    }
    let message = format!("an older MetaStoreUser already manages the user {name}");
    Err(rejection(reasons::NAME_CONFLICT, message))
}

fn applied_password(user: &MetaStoreUser) -> Option<&AppliedPassword> {
    user.status.as_ref()?.password.as_ref()
}

async fn renew_or_warn(secrets: &UserSecrets<'_>, user: &MetaStoreUser) {
    if let Err(error) = renew(secrets, user).await
        && !error.is::<Rejection>()
    {
        let (namespace, error) = (user.namespace(), format_error_chain(&error));
        let user = user.name_any();
        tracing::warn!(namespace, user, error, "failed to update a user's Secret");
    }
}

/// Updates a user's existing Secret without asking the cluster. So it issues a certificate only for
/// a name that was this user's at the last sync.
async fn renew(secrets: &UserSecrets<'_>, user: &MetaStoreUser) -> anyhow::Result<()> {
    let Some(secret) = secrets.read(user).await? else {
        return Ok(());
    };

    let mut conditions = user.status.iter().flat_map(|status| &status.conditions);
    let has_conflict = conditions.any(|condition| condition.reason == reasons::NAME_CONFLICT);
    match user.spec.authentication {
        Authentication::Password => secrets.sync_password(user, Some(secret)).await.map(drop),
        Authentication::Certificate if applied_password(user).is_some() && !has_conflict => {
            secrets.sync_certificate(user, Some(secret)).await
        }
        Authentication::Certificate => Ok(()),
    }
}

/// Syncs one user, and returns a remark for its status. `applied` is set once the password is in
/// effect, so that a later error does not cause it to be set again.
async fn sync_user(
    secrets: &UserSecrets<'_>,
    user: &MetaStoreUser,
    UserAdmin { client, cluster_id }: UserAdmin<'_>,
    applied: &mut Option<AppliedPassword>,
) -> anyhow::Result<Option<String>> {
    let name = user.login_name();
    let observed = client.user(&name).await?;
    if observed.is_unmanaged() {
        let message = format!(
            "the cluster has a user {name} that the operator did not create. Delete it or choose another name"
        );
        return Err(rejection(reasons::NAME_CONFLICT, message));
    }

    let has_password = user.spec.authentication == Authentication::Password;
    let (password, secret_version, remark) = if has_password {
        let existing = secrets.read(user).await?;
        let (secret, remark) = secrets.sync_password(user, existing).await?;
        let password = secret_string(&secret, "password").unwrap_or_default();
        (password, secret.resource_version(), remark)
    } else {
        // This replaces the password of an earlier user of this name. With etcd's `no_password`,
        // a later user of this name could never get one.
        (random_string(PASSWORD_LENGTH), None, None)
    };
    let desired = AppliedPassword {
        secret_version: secret_version.unwrap_or_default(),
        cluster_id: cluster_id.to_owned(),
    };

    // Setting a password invalidates the user's tokens, and a renewal also changes the Secret.
    let is_password_current = applied_password(user) == Some(&desired)
        || (has_password && observed.roles.is_some() && accepts(client, &name, &password).await?);
    *applied = is_password_current.then(|| desired.clone());

    let permissions: Vec<_> = user.spec.permissions.iter().map(to_key_range).collect();
    for change in user_changes(
        &name,
        &permissions,
        &user.spec.roles,
        is_password_current,
        &observed,
    ) {
        tracing::info!(user = name, ?change, "changing a user");
        client.change_user(&name, &password, &change).await?;
        if matches!(change, UserChange::AddUser | UserChange::SetPassword) {
            *applied = Some(desired.clone());
        }
    }

    // Only now is it certain that the name is this user's.
    if !has_password {
        let existing = secrets.read(user).await?;
        secrets.sync_certificate(user, existing).await?;
    }
    Ok(remark)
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

/// Writes the status of a user, if it has changed.
async fn update_status(
    context: &Context,
    user: &MetaStoreUser,
    password: Option<AppliedPassword>,
    outcome: &anyhow::Result<Option<String>>,
    now: Timestamp,
) -> kube::Result<()> {
    let outcome = outcome.as_ref().map(Option::as_deref);
    let outcome = outcome.map_err(|error| match error.downcast_ref::<Rejection>() {
        Some(rejection) => (rejection.reason, rejection.message.clone()),
        None => (reasons::RECONCILE_FAILED, format_error_chain(error)),
    });
    let status = user_status(user, password, outcome, now);
    if user.status.as_ref() == Some(&status) {
        return Ok(());
    }
    let namespace = user.namespace().unwrap_or_default();
    let api: Api<MetaStoreUser> = context.api(&namespace);
    write_status(&api, &user.name_any(), &status).await
}
