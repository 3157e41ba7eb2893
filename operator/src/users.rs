//! Reconciles `MetaStoreUser` objects: their Secrets, and the users and roles in the cluster.

mod admin;
mod secrets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, future::BoxFuture};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, DynamicObject};
use kube::runtime::controller::Action as Requeue;
use kube::runtime::{Controller, watcher};
use kube::{Client, ResourceExt};
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{AppliedPassword, Authentication, MetaStoreCluster, MetaStoreUser};
use metastore_operator_core::{
    ManagedUsers, user_name_error, user_needs_attention, user_status, user_wait_reason,
};
use metastore_operator_resources::Cluster;

use crate::cached_pass::reconcile_if_needed;
use crate::context::Context;
use crate::controller;
use crate::kubernetes::{
    format_error_chain, list_with_undecodable, scoped_api, uid_of, write_status,
};
use crate::member_client::MemberClient;
use crate::session::Session;
use admin::AdminSession;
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

/// A controller that only reports why a MetaStoreUser is pending, and whether it needs attention.
/// The cluster controller creates and updates users.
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
    let cluster = clusters.get_opt(name).await;

    // If the cluster cannot be read, a user that is not ready counts as needing attention.
    let known = cluster.as_ref().ok().and_then(Option::as_ref);
    let key = (namespace, user.name_any());
    context
        .telemetry
        .record_user(&key, user_needs_attention(user, known));

    let cluster = cluster?;
    let Some((reason, message)) = user_wait_reason(user, cluster.as_ref()) else {
        return Ok(());
    };
    let outcome = Err(rejection(reason, message));
    update_status(context, user, None, &outcome, Timestamp::now()).await
}

/// Makes a cluster's etcd users match its MetaStoreUser resources, and deletes each user that it
/// has managed and whose MetaStoreUser is gone. Without `admin`, it only keeps their Secrets up to
/// date, because certificates also expire while a cluster is paused or down. `uses_tls` selects the
/// scheme of the Secrets' endpoint. Returns why a user's Secret is out of date, if one is.
///
/// # Errors
/// Fails if the objects or the record of users cannot be read; retry later. Any other error affects
/// only one user, and goes into its status.
pub async fn sync_users(
    context: &Context,
    cluster: &Cluster<'_>,
    uses_tls: bool,
    admin: Option<UserAdmin<'_>>,
    now: Timestamp,
) -> anyhow::Result<Option<String>> {
    let (mut users, mut undecodable) =
        list_with_undecodable::<MetaStoreUser>(&context.client, cluster.namespace).await?;
    users.retain(|user| {
        user.spec.cluster_ref.name == cluster.name && user.metadata.deletion_timestamp.is_none()
    });
    undecodable.retain(|object| object.metadata.deletion_timestamp.is_none());
    // If two objects have the same user name, the older one wins. Creation times only have whole
    // seconds, so a tie goes to the object whose password has already been applied.
    users.sort_by_key(|user| {
        let created_at = user.creation_timestamp().map(|time| time.0);
        (
            created_at,
            applied_password(user).is_none(),
            user.name_any(),
        )
    });

    let secrets = UserSecrets::new(context, cluster, uses_tls, now);
    let mut session = match admin {
        Some(admin) => Some(AdminSession::open(context, cluster, admin, &secrets).await?),
        None => None,
    };

    // Delete users first, so that a problem with another user cannot delay a deletion.
    let mut taken = BTreeSet::new();
    if let Some(session) = &mut session {
        taken = names_in_record(&undecodable, session.record());
        let mut present = taken.clone();
        present.extend(users.iter().map(MetaStoreUser::login_name));
        present.extend(undecodable.iter().filter_map(|it| likely_name(it, cluster)));
        session.delete_users_except(&present).await;
    }

    for user in &users {
        let claim = claim_name(user, &mut taken);
        let Some(session) = session.as_mut().filter(|it| it.is_member_available()) else {
            if claim.is_ok() {
                renew_or_warn(&secrets, user).await;
            }
            continue;
        };

        let mut password = None;
        let outcome = match claim {
            Ok(()) => session.sync_user(user, &mut password).await,
            Err(error) => Err(error),
        };
        // Renew the Secret even if the sync has failed, for example because a role does not exist.
        // Otherwise, the user's certificate could expire.
        if outcome
            .as_ref()
            .is_err_and(|error| !error.is::<Rejection>())
        {
            renew_or_warn(&secrets, user).await;
        }
        if let Err(error) = update_status(context, user, password, &outcome, now).await {
            let namespace = cluster.namespace;
            let user = user.name_any();
            tracing::warn!(namespace, user, %error, "failed to update a user's status");
        }
    }
    Ok(secrets.first_outdated())
}

/// Returns the users that these objects managed when they could last be decoded.
fn names_in_record(undecodable: &[DynamicObject], record: &ManagedUsers) -> BTreeSet<String> {
    let names = undecodable.iter().map(|it| record.name_of(&uid_of(it)));
    names.flatten().map(str::to_owned).collect()
}

/// Returns the user that an undecodable object seems to name, unless it is another cluster's.
fn likely_name(object: &DynamicObject, cluster: &Cluster<'_>) -> Option<String> {
    let spec = &object.data["spec"];
    let cluster_ref = spec["clusterRef"]["name"].as_str();
    if cluster_ref.is_some_and(|name| name != cluster.name) {
        return None;
    }

    let name = spec["name"].as_str().filter(|name| !name.is_empty());
    Some(name.map_or_else(|| object.name_any(), str::to_owned))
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
        let namespace = user.namespace();
        let error = format_error_chain(&error);
        secrets.mark_outdated(user, &format!("cannot be updated: {error}"));
        let user = user.name_any();
        tracing::warn!(namespace, user, error, "failed to update a user's Secret");
    }
}

/// Updates a user's existing Secret without contacting the cluster. It cannot check who owns the
/// user name, so it issues a certificate only if this object owned the name at the last sync.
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
