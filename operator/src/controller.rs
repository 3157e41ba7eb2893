//! The code that all controllers share. It keeps a broken object from affecting the reconciliation
//! of other objects, and reports failing watches to the health checks.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, future::BoxFuture};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ApiResource, DynamicObject, Patch, PatchParams};
use kube::core::DeserializeGuard;
use kube::runtime::Controller;
use kube::runtime::controller::{Action as Requeue, Error as ControllerError};
use kube::runtime::reflector::ObjectRef;
use kube::{Resource, ResourceExt};
use metastore_operator_api::conditions::CLUSTER_CONDITIONS;
use metastore_operator_api::{MetaStoreCluster, MetaStoreUser, Phase};
use metastore_operator_core::undecodable_conditions;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tracing::Instrument;

use crate::context::Context;
use crate::kubernetes::{error_delay, ignore_not_found};
use crate::member_client::CallError;

/// Requeue interval after a member has failed a request.
const MEMBER_ERROR_INTERVAL: Duration = Duration::from_secs(3);
/// Requeue interval while another replica is the leader.
pub(crate) const STANDBY_INTERVAL: Duration = Duration::from_secs(5);
/// Requeue interval of an undecodable object. The controller only notices that the object was
/// deleted when it is requeued.
const UNDECODABLE_INTERVAL: Duration = Duration::from_secs(60);
/// A reconciliation is cancelled after this long. That is safe, because the operator may crash at
/// any point.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(180);
/// The field manager that reports undecodable objects. It is separate, so that such a report owns
/// no other part of the status.
const UNDECODABLE_FIELD_MANAGER: &str = "metastore-operator-decoder";

/// One of our custom resources.
pub(crate) trait Kind:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()>
    + Clone
    + Debug
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
}

impl<K> Kind for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

pub(crate) type Reconcile<K> =
    for<'a> fn(&'a K, &'a Context) -> BoxFuture<'a, anyhow::Result<Requeue>>;

#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
struct ReconcileError(#[from] anyhow::Error);

/// Runs a controller until a shutdown signal arrives. Only the leader calls `reconcile`, which must
/// use [`contain`].
pub(crate) fn run<K: Kind>(
    controller: Controller<DeserializeGuard<K>>,
    context: &Arc<Context>,
    namespace: Option<&str>,
    reconcile: Reconcile<K>,
) -> BoxFuture<'static, ()> {
    let watch = context.telemetry.add_watch(&K::kind(&()));
    let store = controller.store();
    let synced_watch = watch.clone();
    let sync = async move {
        if store.wait_until_ready().await.is_ok() {
            synced_watch.record_sync();
        }
    };

    let reconcile = move |object: Arc<DeserializeGuard<K>>, context: Arc<Context>| async move {
        let namespace = object.namespace();
        let name = object.name_any();
        let span = tracing::error_span!("reconcile", kind = %K::kind(&()), namespace, name);
        let outcome = reconcile_if_decoded(&object, &context, reconcile).instrument(span);
        Ok::<_, ReconcileError>(outcome.await?)
    };

    let streaks = Arc::new(ErrorStreaks::default());
    let policy_streaks = streaks.clone();
    let error_policy =
        move |object: Arc<DeserializeGuard<K>>, error: &ReconcileError, _: Arc<Context>| {
            let namespace = object.namespace().unwrap_or_default();
            let name = object.name_any();
            tracing::warn!(kind = %K::kind(&()), namespace, name, %error, "reconciliation failed");
            Requeue::requeue(policy_streaks.record((namespace, name), &error.0))
        };
    let results = controller
        .shutdown_on_signal()
        .run(reconcile, error_policy, context.clone());

    let context = context.clone();
    let namespace = namespace.map(str::to_owned);
    let handle = move |result| {
        match result {
            Ok((
                ObjectRef {
                    namespace, name, ..
                },
                _,
            )) => {
                streaks.end(&(namespace.unwrap_or_default(), name));
            }
            // kube does not reconcile deleted objects. This error, from the next requeue, reveals a
            // deletion.
            Err(ControllerError::ObjectNotFound(object)) => {
                let name = (object.namespace.unwrap_or_default(), object.name);
                streaks.end(&name);
                context
                    .telemetry
                    .record_decoding(&K::kind(&()), &name, true);
                if is_cluster::<K>() {
                    context.forget(&name);
                } else if K::kind(&()) == MetaStoreUser::kind(&()) {
                    context.telemetry.record_user(&name, false);
                }
            }
            Err(ControllerError::QueueError(error)) => {
                tracing::warn!(controller = %K::kind(&()), namespace, %error, "a watch has failed");
                watch.record_error();
            }
            _ => {}
        }
        std::future::ready(())
    };
    // kube's store wakes only one waiting task when it becomes ready. Both `sync` and the
    // controller wait for it, so they must run in the same task.
    futures::future::join(sync, results.for_each(handle))
        .map(|_| ())
        .boxed()
}

fn is_cluster<K: Kind>() -> bool {
    K::kind(&()) == MetaStoreCluster::kind(&())
}

async fn reconcile_if_decoded<K: Kind>(
    object: &DeserializeGuard<K>,
    context: &Context,
    reconcile: Reconcile<K>,
) -> anyhow::Result<Requeue> {
    if !context.leadership.is_held() {
        return Ok(Requeue::requeue(STANDBY_INTERVAL));
    }

    let name = (object.namespace().unwrap_or_default(), object.name_any());
    context
        .telemetry
        .record_decoding(&K::kind(&()), &name, object.0.is_ok());
    let decoded = match &object.0 {
        Ok(decoded) => decoded,
        Err(invalid) => {
            report_undecodable(object, &invalid.error, context).await?;
            return Ok(Requeue::requeue(UNDECODABLE_INTERVAL));
        }
    };

    reconcile(decoded, context).await
}

/// A reconciliation did not finish.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Aborted {
    #[error("the reconciliation has panicked, which is a bug")]
    Panicked,
    #[error("the reconciliation was cancelled after {RECONCILE_TIMEOUT:?}")]
    TimedOut,
}

/// Turns a panic or a hang into an `Aborted` error, so that it affects no other object.
pub fn contain<'a>(
    reconcile: impl Future<Output = anyhow::Result<Requeue>> + Send + 'a,
) -> BoxFuture<'a, anyhow::Result<Requeue>> {
    let attempt = tokio::time::timeout(
        RECONCILE_TIMEOUT,
        AssertUnwindSafe(reconcile).catch_unwind(),
    );
    attempt
        .map(|outcome| {
            outcome
                .map_err(|_| Aborted::TimedOut)?
                .map_err(|_| Aborted::Panicked)?
        })
        .boxed()
}

async fn report_undecodable<K: Kind>(
    object: &DeserializeGuard<K>,
    error: &str,
    context: &Context,
) -> kube::Result<()> {
    let kind = K::kind(&());
    let name = (object.namespace().unwrap_or_default(), object.name_any());
    tracing::warn!(%kind, namespace = name.0, name = name.1, error, "cannot decode an object");

    // With a fixed time, repeating the report changes nothing, and so triggers no reconciliation.
    let time = object
        .creation_timestamp()
        .map_or(Timestamp::UNIX_EPOCH, |time| time.0);
    let generation = object.meta().generation.unwrap_or(0);
    let others: &[&str] = if is_cluster::<K>() {
        &CLUSTER_CONDITIONS
    } else {
        &[]
    };
    let conditions = undecodable_conditions(others, error, generation, time);

    let mut status = json!({"observedGeneration": generation});
    if is_cluster::<K>() {
        status["phase"] = json!(Phase::Rejected);
        context.forget(&name);
        context
            .telemetry
            .record_conditions(&name.0, &name.1, &conditions);
    }

    // Server-side apply fails on an object that does not match the CRD's present schema. A merge
    // patch replaces the whole list, so it must repeat the other conditions.
    let resource = ApiResource::erase::<K>(&());
    let api = Api::<DynamicObject>::namespaced_with(context.client.clone(), &name.0, &resource);
    let Some(live) = api.get_opt(&name.1).await? else {
        return Ok(());
    };
    if live.metadata.generation != object.meta().generation {
        return Ok(());
    }

    let existing = live.data["status"]["conditions"].as_array();
    let is_kept = |old: &&Value| conditions.iter().all(|new| old["type"] != new.type_);
    let kept = existing.into_iter().flatten().filter(is_kept).cloned();
    status["conditions"] = kept.chain(conditions.iter().map(|it| json!(it))).collect();

    let body = json!({"metadata": {"resourceVersion": live.resource_version()}, "status": status});
    let parameters = PatchParams {
        field_manager: Some(UNDECODABLE_FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    ignore_not_found(
        api.patch_status(&name.1, &parameters, &Patch::Merge(body))
            .await,
    )
}

/// How many reconciliations of each object have failed in a row, by namespace and name.
#[derive(Debug, Default)]
pub struct ErrorStreaks(Mutex<BTreeMap<(String, String), u32>>);

impl ErrorStreaks {
    /// Records a failure, and returns when to retry. A change to the object or to one of its
    /// children triggers a reconciliation sooner.
    pub fn record(&self, object: (String, String), error: &anyhow::Error) -> Duration {
        // Do not back off after an error from a member. No watch event signals that the member has
        // recovered, and the repair of the cluster may depend on the request.
        if error.chain().any(|cause| cause.is::<CallError>()) {
            return MEMBER_ERROR_INTERVAL;
        }

        let mut streaks = self.0.lock();
        let failures = streaks.entry(object).or_default();
        *failures = failures.saturating_add(1);
        error_delay(*failures)
    }

    /// Records that the object was reconciled or deleted.
    pub fn end(&self, object: &(String, String)) {
        self.0.lock().remove(object);
    }
}
