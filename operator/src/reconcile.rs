//! Reconciles one cluster: observe, decide, act, and write the status.

use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::api::Api;
use kube::runtime::controller::Action as Requeue;
use kube::runtime::events::EventType;
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{BackupStore, ClusterStatus, MetaStoreCluster, names};
use metastore_operator_core::{
    Action, ClusterName, Decision, EffectiveSpec, Observation, ReconcileFailure, RestoreProgress,
    StartMode, StatusChange, StorageEvent, Warning, decide, new_warnings, status_after_action,
    status_after_failed_observation, storage_events,
};
use metastore_operator_resources::{Cluster, has_pod_monitor};

use crate::apply::{Applier, Progress};
use crate::assignment;
use crate::cached_pass::reconcile_if_needed;
use crate::context::Context;
use crate::controller::{Aborted, STANDBY_INTERVAL, contain};
use crate::events::publish;
use crate::kubernetes::{
    format_error_chain, is_denied, is_rejection, uid_of, write_status, write_status_if_unchanged,
};
use crate::observe::{Children, ClusterView, observe};

/// Requeue interval while a long-running request to a member is in flight.
const IN_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Requeue interval for a cluster that another installation of the operator manages.
const ASSIGNMENT_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum interval between status updates that only change counters, such as revisions.
const STATUS_INTERVAL: SignedDuration = SignedDuration::from_secs(60);

/// The controller's entry point. Reconciles the cluster, and records metrics.
///
/// # Errors
/// Fails like [`reconcile_once`], and if the reconciliation panics or hangs.
pub async fn reconcile(object: &MetaStoreCluster, context: &Context) -> anyhow::Result<Requeue> {
    let name = (object.namespace().unwrap_or_default(), object.name_any());
    context.telemetry.expect_reconciles(&name);

    let started = std::time::Instant::now();
    // A cluster that was busy probably still is, and a cached pass would only delay its next step.
    let session = context.idle_sessions.lock().remove(&name);
    let outcome = match session {
        Some(session) => contain(reconcile_if_needed(
            object,
            context,
            &name.1,
            session,
            |object, context| reconcile_once(object, context).boxed(),
        )),
        None => contain(reconcile_once(object, context)),
    };
    let outcome = outcome.await;
    context
        .telemetry
        .record_reconcile(&name, started.elapsed(), outcome.is_ok());

    match outcome {
        Err(error) if error.is::<Aborted>() => {
            let previous = object.status.clone().unwrap_or_default();
            Err(
                report_observation_failure(context, &name, &previous, error, Timestamp::now())
                    .await,
            )
        }
        outcome => outcome,
    }
}

/// Reconciles a cluster once. The caller must hold the leader election Lease.
///
/// # Errors
/// Fails if the cluster cannot be observed, or if the action or the status update fails. The
/// controller retries.
pub async fn reconcile_once(
    object: &MetaStoreCluster,
    context: &Context,
) -> anyhow::Result<Requeue> {
    let name = object.name_any();
    let namespace = object.namespace().unwrap_or_default();
    let api: Api<MetaStoreCluster> = context.api(&namespace);

    // The controller's copy may be stale.
    let latest = api.get_opt(&name).await?;
    let key = (namespace.clone(), name.clone());
    let Some(object) = latest else {
        context.forget(&key);
        return Ok(Requeue::await_change());
    };

    let uid = uid_of(&object);
    context.reset_if_recreated(&key, &uid);
    let now = Timestamp::now();
    let previous = object.status.clone().unwrap_or_default();

    let assignment = match assignment::sync(context, &namespace, &name, now).await {
        Ok(assignment) => assignment,
        Err(error) => {
            return Err(report_observation_failure(context, &key, &previous, error, now).await);
        }
    };
    if let Some(other) = assignment
        .as_ref()
        .filter(|current| current.holder != context.installation)
    {
        tracing::warn!(
            namespace,
            cluster = name,
            holder = other.holder,
            "another installation of the operator manages this cluster"
        );
        context.telemetry.remove_cluster(&namespace, &name);
        return Ok(Requeue::requeue(ASSIGNMENT_INTERVAL));
    }

    let (effective, mut observed) = match observe_cluster(context, &object, now).await {
        Ok(result) => result,
        Err(error) => {
            return Err(report_observation_failure(context, &key, &previous, error, now).await);
        }
    };
    let duplicate_operator = assignment
        .as_ref()
        .and_then(|assignment| assignment.duplicate_operator(now));
    observed.observation.duplicate_operator = duplicate_operator.map(ToOwned::to_owned);
    add_throttling(context, &key, &effective, &mut observed, now);

    let cluster = to_cluster(
        context,
        &effective,
        observed.history_store.as_ref(),
        &key,
        &uid,
    );
    let decision = decide(&effective.spec, &observed.observation, now);
    if !matches!(decision.action, Action::Wait(_)) {
        context.require_live().await;
        tracing::info!(namespace, cluster = name, action = ?decision.action, why = decision.why, "applying an action");
    }

    if decision.action.is_destructive() && !context.leadership.is_held() {
        tracing::warn!(
            namespace,
            cluster = name,
            "the leader election Lease may have expired; skipping a destructive action"
        );
        return Ok(Requeue::requeue(STANDBY_INTERVAL));
    }

    let is_within_rollout_limit =
        context
            .rollouts
            .lock()
            .admit(&key, &observed.observation, &decision.action);
    if !is_within_rollout_limit {
        // Another cluster has just started a rolling update, so `--max-concurrent-rollouts` is
        // reached. The next reconciliation reports the delay in this cluster's status.
        return Ok(Requeue::requeue(STANDBY_INTERVAL));
    }

    let applier = Applier {
        context,
        object: &object,
        cluster: &cluster,
        observed: &observed,
        now,
    };
    act_and_report(&applier, &key, &decision, &previous).await
}

/// Records in the observation which actions are backed off, and whether a rollout must wait.
fn add_throttling(
    context: &Context,
    key: &ClusterName,
    effective: &EffectiveSpec,
    observed: &mut ClusterView,
    now: Timestamp,
) {
    observed.observation.backed_off = context.backoff.lock().next_pass(key);
    let may_roll =
        context
            .rollouts
            .lock()
            .may_roll(key, &effective.spec, &observed.observation, now);
    observed.observation.must_defer_rollout = !may_roll;
}

/// Applies the decided action, and reports the outcome in Events, metrics and the status.
async fn act_and_report(
    applier: &Applier<'_>,
    key: &ClusterName,
    decision: &Decision,
    previous: &ClusterStatus,
) -> anyhow::Result<Requeue> {
    let Applier {
        context,
        object,
        cluster,
        observed,
        now,
    } = *applier;
    let namespace = key.0.as_str();
    let name = key.1.as_str();

    let action = &decision.action;
    let outcome = applier.apply(action).await;
    record_backoff(context, key, action, &outcome);

    let in_progress = matches!(outcome, Ok(Progress::InProgress));
    if !in_progress {
        report_action(context, object, decision, outcome.as_ref().err()).await;
    }
    if outcome.is_ok()
        && let Some(note) = bootstrap_restore_result(action, &observed.observation)
    {
        publish(
            context,
            object,
            EventType::Normal,
            reasons::BOOTSTRAPPED,
            note,
        )
        .await;
    }

    let failure = outcome.as_ref().err().map(to_reconcile_failure);
    let status = status_after_action(decision, previous, failure.as_ref(), now);
    let is_scraped = has_pod_monitor(cluster, context.capabilities());
    context
        .telemetry
        .record_cluster(namespace, name, &status, is_scraped);

    // Write the status after the action. The status may differ on every reconciliation, so if it
    // were written first, an operator that crashes after each write would never reach the
    // action.
    let change = StatusChange::between(previous, &status);
    let should_write_status = match change {
        StatusChange::Unchanged => false,
        StatusChange::CountersOnly => should_write_counters(&object.metadata, now),
        StatusChange::Significant => true,
    };
    let is_deleting = object.metadata.deletion_timestamp.is_some();
    let written = if !is_deleting && should_write_status {
        Some(write_cluster_status(context, object, &status, change).await)
    } else {
        None
    };
    // Publish after the status update, so that a failed write does not duplicate the Events.
    if matches!(written, Some(Ok(()))) {
        for StorageEvent { reason, note } in storage_events(&observed.observation, &status) {
            let is_repaired = reason == reasons::STORAGE_REPAIRED;
            let kind = if is_repaired {
                EventType::Normal
            } else {
                EventType::Warning
            };
            publish(context, object, kind, reason, &note).await;
        }
        for Warning { reason, note } in new_warnings(previous, &status) {
            publish(context, object, EventType::Warning, &reason, &note).await;
        }
    }

    // Sync the users, unless an action has just completed: the observation is then outdated, and
    // the next pass follows at once. An action that keeps failing or takes hours must not delay the
    // revocation of a user's access.
    let is_waiting = matches!(decision.action, Action::Wait(_));
    if is_waiting || !matches!(outcome, Ok(Progress::Done)) {
        applier.sync_users().await;
    }
    written.transpose()?;

    if is_waiting {
        poll_for_alarms(context, key, observed, decision.requeue_after);

        if change != StatusChange::Significant {
            let session = observed.session.clone();
            context.idle_sessions.lock().insert(key.clone(), session);
        }
    }

    let Err(error) = outcome else {
        return Ok(Requeue::requeue(if in_progress {
            IN_PROGRESS_INTERVAL
        } else {
            decision.requeue_after
        }));
    };
    // It is normal for a learner to still be catching up.
    if matches!(decision.action, Action::Promote { .. }) {
        tracing::debug!(
            namespace,
            cluster = name,
            error = format!("{error:#}"),
            "the learner cannot be promoted yet"
        );
        return Ok(Requeue::requeue(Duration::from_secs(1)));
    }
    Err(error.context(format!("{:?}", decision.action)))
}

/// Writes the cluster's status.
///
/// A status in which only counters have changed is the only write that a cached pass may make.
/// Without this exception, every cluster whose revision is advancing would need a live pass once a
/// minute. The write fails if the cached cluster is stale.
async fn write_cluster_status(
    context: &Context,
    object: &MetaStoreCluster,
    status: &ClusterStatus,
    change: StatusChange,
) -> kube::Result<()> {
    let (client, version) = if context.cached_pass.is_some() && change == StatusChange::CountersOnly
    {
        (&context.live_client, object.resource_version())
    } else {
        (&context.client, None)
    };

    let namespace = object.namespace().unwrap_or_default();
    let api: Api<MetaStoreCluster> = Api::namespaced(client.clone(), &namespace);
    write_status_if_unchanged(&api, &object.name_any(), version, status).await
}

fn record_backoff(
    context: &Context,
    key: &ClusterName,
    action: &Action,
    outcome: &anyhow::Result<Progress>,
) {
    match outcome {
        Ok(Progress::Done) => context.backoff.lock().record_success(key, action),
        Err(error) if is_permanent_failure(action, error) => {
            context.backoff.lock().record_failure(key, action, true);
        }
        Err(_) if action.backs_off_on_failure() => {
            context.backoff.lock().record_failure(key, action, false);
        }
        Ok(Progress::InProgress) | Err(_) => {}
    }
}

fn poll_for_alarms(
    context: &Context,
    cluster: &ClusterName,
    observed: &ClusterView,
    duration: Duration,
) {
    let voters = observed.observation.members.iter().filter_map(|member| {
        let response = member
            .probe
            .response()
            .filter(|response| !response.is_learner)?;
        Some((
            observed.clients.get(&member.name)?.clone(),
            response.clone(),
        ))
    });
    context
        .alarm_polls
        .start(cluster, voters.collect(), duration);
}

fn to_cluster<'a>(
    context: &'a Context,
    effective: &'a EffectiveSpec,
    history_store: Option<&'a BackupStore>,
    (namespace, name): &'a ClusterName,
    uid: &'a str,
) -> Cluster<'a> {
    Cluster {
        name,
        namespace,
        uid,
        spec: &effective.spec,
        smallest_volume_bytes: effective.smallest_volume_bytes,
        good_template: effective.good_template.as_deref(),
        history_store,
        platform: &context.platform,
    }
}

/// Observes a cluster and determines the spec to apply, which after a rollback is the last known
/// good spec.
pub(crate) async fn observe_cluster(
    context: &Context,
    object: &MetaStoreCluster,
    now: Timestamp,
) -> anyhow::Result<(EffectiveSpec, ClusterView)> {
    let name = (object.namespace().unwrap_or_default(), object.name_any());
    let uid = uid_of(object);
    let children = Children::read(&context.client, &name.0, &name.1).await?;
    let spec_context = children.spec_context();
    // A rollback does not affect `history`.
    let history_store = match &object.spec.history {
        Some(history) => Some(
            context
                .backup_store(&name.0, &history.store_ref.name)
                .await?,
        ),
        None => None,
    };
    let store_error = history_store
        .as_ref()
        .and_then(|it| it.as_ref().err())
        .cloned();
    let history_store = history_store.and_then(Result::ok);

    let mut effective = EffectiveSpec::new(&object.spec, &spec_context);
    let cluster = to_cluster(context, &effective, history_store.as_ref(), &name, &uid);
    let mut observed = observe(context, object, &cluster, &children, now).await?;
    observed.observation.unapplied_setting = effective.unapplied_setting.clone();

    if let Some((rollback, good)) = effective.roll_back(&observed.observation, &spec_context, now) {
        effective = good;
        let cluster = to_cluster(context, &effective, history_store.as_ref(), &name, &uid);
        observed = observe(context, object, &cluster, &children, now).await?;
        observed.observation.rollback = Some(rollback);
    }
    observed.observation.history.store_error = store_error;
    Ok((effective, observed))
}

/// Reports in the status why the cluster could not be observed, and returns the error.
async fn report_observation_failure(
    context: &Context,
    (namespace, name): &ClusterName,
    previous: &ClusterStatus,
    error: anyhow::Error,
    now: Timestamp,
) -> anyhow::Error {
    let error = error.context("observing the cluster");
    let status = status_after_failed_observation(previous, &to_reconcile_failure(&error), now);
    context
        .telemetry
        .record_conditions(namespace, name, &status.conditions);

    // The status update will probably fail too. The original error is the more useful one.
    if status != *previous {
        let _ = write_status(&context.api::<MetaStoreCluster>(namespace), name, &status).await;
    }
    error
}

/// Counts the action in the metrics, and publishes an Event if the action is of interest to users.
async fn report_action(
    context: &Context,
    object: &MetaStoreCluster,
    decision: &Decision,
    error: Option<&anyhow::Error>,
) {
    let action = &decision.action;
    let action_name: &'static str = action.into();
    context
        .telemetry
        .record_action(action_name, error.is_none());

    if let Some(Warning { reason, note }) = &decision.warning {
        publish(context, object, EventType::Warning, reason, note).await;
    }

    let is_routine = matches!(
        action,
        Action::Wait(_)
            | Action::ApplySharedObjects
            | Action::SignCertificates
            | Action::SetStartMode { .. }
            | Action::Pin { .. }
            | Action::UpdateState(_)
            | Action::SetFinalizer { .. }
    ) || (matches!(action, Action::Promote { .. }) && error.is_some());
    if is_routine {
        return;
    }

    let (kind, note) = match error {
        None => (EventType::Normal, decision.why.clone()),
        Some(error) => (
            EventType::Warning,
            format!("{}: {}", decision.why, format_error_chain(error)),
        ),
    };
    publish(context, object, kind, action_name, &note).await;
}

/// Returns the restore container's result if this action completes the first member's bootstrap.
/// The result is published as an Event because it is lost when the Pod is replaced.
fn bootstrap_restore_result<'a>(action: &Action, observed: &'a Observation) -> Option<&'a str> {
    let Action::SetStartMode {
        name,
        start: StartMode::Run,
        ..
    } = action
    else {
        return None;
    };
    match observed.member(name)?.pod.as_ref()?.restore.as_ref()? {
        RestoreProgress::Done { message, .. } => Some(message),
        RestoreProgress::Pending(_) => None,
    }
}

/// Whether it is time to write a status in which only counters have changed. The time of the last
/// write comes from `managedFields`, so it survives operator restarts.
pub fn should_write_counters(metadata: &ObjectMeta, now: Timestamp) -> bool {
    let written_at = metadata
        .managed_fields
        .iter()
        .flatten()
        .find(|entry| {
            entry.manager.as_deref() == Some(names::FIELD_MANAGER)
                && entry.subresource.as_deref() == Some("status")
        })
        .and_then(|entry| entry.time.as_ref());
    written_at.is_none_or(|written_at| now.duration_since(written_at.0) >= STATUS_INTERVAL)
}

/// Whether an immediate retry would fail too: the API server rejected the request, or a conflicting
/// object exists.
fn is_permanent_failure(action: &Action, error: &anyhow::Error) -> bool {
    match error.chain().find_map(|cause| cause.downcast_ref()) {
        Some(error) => is_rejection(error),
        None => *action == Action::ApplySharedObjects,
    }
}

fn to_reconcile_failure(error: &anyhow::Error) -> ReconcileFailure {
    let forbidden = error.chain().find_map(|cause| match cause.downcast_ref() {
        Some(kube::Error::Api(status)) if is_denied(status) => Some(status.message.clone()),
        _ => None,
    });
    ReconcileFailure {
        message: format_error_chain(error),
        forbidden,
    }
}
