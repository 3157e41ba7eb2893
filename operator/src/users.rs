//! Reconciles `MetaStoreUser` objects: their Secrets, and the users and roles in the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, future::BoxFuture};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, ListParams, ObjectMeta, PostParams};
use kube::core::DeserializeGuard;
use kube::runtime::controller::Action as Requeue;
use kube::runtime::{Controller, watcher};
use kube::{Client, Resource, ResourceExt};
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{
    Access, AppliedPassword, MetaStoreCluster, MetaStoreUser, UserPermission, names,
};
use metastore_operator_core::{
    KeyRange, USER_ROLE_PREFIX, may_change_users, user_changes, user_status, user_wait_reason,
};
use metastore_operator_resources::string_map;
use metastore_revision_model::prefix_end;

use crate::apply::{Applier, PASSWORD_LENGTH};
use crate::certificates::secret_object;
use crate::context::Context;
use crate::controller;
use crate::dry_run::reconcile_if_needed;
use crate::kubernetes::{format_error_chain, scoped_api, secret_string, write_status};
use crate::member_client::{CallError, MemberClient};
use crate::observe::Session;
use crate::random::random_string;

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

/// The cluster whose users are synced.
#[derive(Clone, Copy, Debug)]
pub struct ClusterIdentity<'a> {
    /// Namespace of the MetaStoreCluster.
    pub namespace: &'a str,
    /// Name of the MetaStoreCluster.
    pub name: &'a str,
    /// Cluster ID in hexadecimal. A restore changes it, so the passwords are then set again.
    pub id: &'a str,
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
    let rejection = Rejection { reason, message };
    update_status(context, user, Err(&rejection.into()), Timestamp::now()).await
}

/// Syncs a cluster's users, if [`may_change_users`] allows it and this replica is the leader.
pub(crate) async fn sync(applier: &Applier<'_>) {
    let (cluster, observed) = (applier.cluster, &applier.observed.observation);
    if !may_change_users(cluster.spec, observed) || !applier.context.leadership.is_held() {
        return;
    }
    let id = observed
        .persisted
        .as_ref()
        .and_then(|persisted| persisted.cluster_id);
    let id = format!("{:x}", id.unwrap_or(0));
    let outcome = match applier.leader() {
        Ok(client) => {
            let cluster = ClusterIdentity {
                namespace: cluster.namespace,
                name: cluster.name,
                id: &id,
            };
            sync_users(applier.context, cluster, client, applier.now).await
        }
        Err(error) => Err(error),
    };
    if let Err(error) = outcome {
        tracing::warn!(
            namespace = cluster.namespace,
            cluster = cluster.name,
            error = format!("{error:#}"),
            "failed to sync users"
        );
    }
}

/// Makes a cluster's etcd users match its MetaStoreUser resources, and deletes each user whose
/// MetaStoreUser was deleted.
///
/// # Errors
/// Fails if a request to the API server or the cluster fails; retry later. Per-user errors go into
/// the status.
pub async fn sync_users(
    context: &Context,
    cluster: ClusterIdentity<'_>,
    client: &MemberClient,
    now: Timestamp,
) -> anyhow::Result<()> {
    let ClusterIdentity {
        namespace,
        name: cluster_name,
        id: cluster_id,
    } = cluster;
    let api: Api<DeserializeGuard<MetaStoreUser>> = context.api(namespace);
    let users = api.list(&ListParams::default()).await?.items;
    let are_all_known = users.iter().all(|user| user.0.is_ok());
    let mut users: Vec<_> = users.into_iter().filter_map(|user| user.0.ok()).collect();
    users.retain(|user| {
        user.spec.cluster_ref.name == cluster_name && user.metadata.deletion_timestamp.is_none()
    });
    users.sort_by_key(|user| {
        let created_at = user.creation_timestamp().map(|time| time.0);
        (created_at, user.name_any())
    });

    let mut managed_names = BTreeSet::new();
    for user in &users {
        let name = user.login_name();
        let outcome = if managed_names.insert(name.clone()) {
            sync_user(context, user, cluster_id, client).await
        } else {
            let message = format!("an older MetaStoreUser already manages the user {name}");
            let reason = reasons::NAME_CONFLICT;
            Err(Rejection { reason, message }.into())
        };
        update_status(context, user, outcome.as_ref(), now).await?;
        // The member is unavailable, so the remaining users would fail too.
        if let Err(error) = outcome
            && let Some(CallError::Transient(_) | CallError::UnknownOutcome(_)) =
                error.downcast_ref()
        {
            return Err(error);
        }
    }

    // An object that cannot be decoded may be the one that names a user.
    if !are_all_known {
        return Ok(());
    }
    for role in client.roles().await? {
        let name = role.strip_prefix(USER_ROLE_PREFIX);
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

async fn sync_user(
    context: &Context,
    user: &MetaStoreUser,
    cluster_id: &str,
    client: &MemberClient,
) -> anyhow::Result<AppliedPassword> {
    let name = user.login_name();
    let observed = client.user(&name).await?;
    if observed.is_unmanaged() {
        let message = format!(
            "the cluster has a user {name} that the operator did not create. Delete it or choose another name"
        );
        let reason = reasons::NAME_CONFLICT;
        return Err(Rejection { reason, message }.into());
    }

    let secret = get_or_create_secret(context, user, &name).await?;
    let Some(password) = secret_string(&secret, "password") else {
        let message = format!("the Secret {} has no `password` key", secret.name_any());
        let reason = reasons::SECRET_NOT_FOUND;
        return Err(Rejection { reason, message }.into());
    };

    let desired = AppliedPassword {
        secret_version: secret.metadata.resource_version.unwrap_or_default(),
        cluster_id: cluster_id.to_owned(),
    };
    let applied = user.status.as_ref();
    let applied = applied.and_then(|status| status.password.as_ref());
    let permissions: Vec<_> = user.spec.permissions.iter().map(to_key_range).collect();
    let is_password_current = applied == Some(&desired);

    for change in user_changes(
        &name,
        &permissions,
        &user.spec.roles,
        is_password_current,
        &observed,
    ) {
        tracing::info!(user = name, ?change, "changing a user");
        client.change_user(&name, &password, &change).await?;
    }
    Ok(desired)
}

/// Returns a user's Secret, creating it with a random password if it is missing.
async fn get_or_create_secret(
    context: &Context,
    user: &MetaStoreUser,
    name: &str,
) -> anyhow::Result<Secret> {
    let namespace = user.namespace().unwrap_or_default();
    let api: Api<Secret> = context.api(&namespace);
    let secret_name = names::user_secret(&user.name_any());
    if let Some(existing) = api.get_opt(&secret_name).await? {
        return Ok(existing);
    }
    let metadata = ObjectMeta {
        name: Some(secret_name),
        namespace: Some(namespace),
        labels: Some(string_map([
            (names::MANAGED_BY_LABEL, names::MANAGED_BY),
            (names::CLUSTER_LABEL, &user.spec.cluster_ref.name),
        ])),
        owner_references: Some(user.owner_ref(&()).into_iter().collect()),
        ..Default::default()
    };
    let entries = [
        ("username", name.to_owned()),
        ("password", random_string(PASSWORD_LENGTH)),
    ];
    let object = secret_object(metadata, &entries);
    Ok(api.create(&PostParams::default(), &object).await?)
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
    outcome: Result<&AppliedPassword, &anyhow::Error>,
    now: Timestamp,
) -> kube::Result<()> {
    let outcome = outcome.map_err(|error| match error.downcast_ref::<Rejection>() {
        Some(rejection) => (rejection.reason, rejection.message.clone()),
        None => (reasons::RECONCILE_FAILED, format_error_chain(error)),
    });
    let status = user_status(user, outcome, now);
    if user.status.as_ref() == Some(&status) {
        return Ok(());
    }
    let namespace = user.namespace().unwrap_or_default();
    let api: Api<MetaStoreUser> = context.api(&namespace);
    write_status(&api, &user.name_any(), &status).await
}
