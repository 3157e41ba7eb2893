//! The controller for backup schedules.

use std::sync::Arc;

use anyhow::Context as _;
use futures::{FutureExt, future::BoxFuture};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{Api, DynamicObject, ListParams};
use kube::runtime::controller::Action as Requeue;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{Controller, watcher};
use kube::{Client, ResourceExt};
use metastore_operator_api::conditions::{self, reasons};
use metastore_operator_api::{
    BackupSpec, BackupStore, MetaStoreBackup, MetaStoreBackupSchedule, MetaStoreCluster,
    MetaStoreTask, names,
};
use metastore_operator_core::retention::RetentionCandidate;
use metastore_operator_core::schedule::Schedule;
use metastore_operator_core::{
    BackupUnavailable, ScheduleObservation, ScheduledBackup, decide_schedule, is_uploaded_by,
};
use metastore_operator_resources::{annotate, string_map};

use crate::cached_pass::reconcile_if_needed;
use crate::context::Context;
use crate::controller;
use crate::kubernetes::{
    apply, format_error_chain, ignore_not_found, list_decodable, list_with_undecodable,
    merge_annotations, scoped_api, uid_of, write_status,
};
use crate::session::Session;

pub(crate) fn schedules_controller(
    context: &Arc<Context>,
    client: &Client,
    namespace: Option<&str>,
) -> BoxFuture<'static, ()> {
    let backups = context.caches.subscribe(namespace, |object| {
        let name = object.labels.get(names::SCHEDULE_LABEL)?;
        Some(ObjectRef::new(name).within(&object.namespace))
    });
    let controller = Controller::new(scoped_api(client, namespace), watcher::Config::default())
        .reconcile_on(backups);
    controller::run(controller, context, namespace, |schedule, context| {
        controller::contain(reconcile_schedule(schedule, context))
    })
}

/// The controller's entry point.
///
/// # Errors
/// Fails like [`reconcile_schedule_once`].
pub async fn reconcile_schedule(
    schedule: &MetaStoreBackupSchedule,
    context: &Context,
) -> anyhow::Result<Requeue> {
    let cluster = &schedule.spec.cluster_ref.name;
    reconcile_if_needed(
        schedule,
        context,
        cluster,
        Session::default(),
        |schedule, context| reconcile_schedule_once(schedule, context).boxed(),
    )
    .await
}

/// The objects in a schedule's namespace that its decisions depend on.
struct Related {
    cluster: Option<MetaStoreCluster>,
    store: Result<BackupStore, BackupUnavailable>,
    /// The backups of all clusters and schedules.
    backups: Vec<MetaStoreBackup>,
    restoring: Restores,
}

impl Related {
    async fn read(context: &Context, schedule: &MetaStoreBackupSchedule) -> kube::Result<Self> {
        let namespace = &schedule.namespace().unwrap_or_default();
        let all = ListParams::default();
        let backups = list_decodable(&context.api(namespace), &all).await?;
        let (restoring, clusters) = Restores::read(context, namespace).await?;
        let store = context
            .backup_store(namespace, &schedule.spec.store_ref.name)
            .await?;

        let cluster = clusters
            .into_iter()
            .find(|it| it.name_any() == schedule.spec.cluster_ref.name);
        Ok(Self {
            cluster,
            store,
            backups,
            restoring,
        })
    }

    /// Whether the running cluster has taken the backup itself. Names are not enough to tell,
    /// because a copy of the cluster, as in another Kubernetes cluster, has the same names. A copy
    /// from volume snapshots even has the same cluster ID, but its backup objects have new UIDs.
    fn is_own(&self, backup: &MetaStoreBackup) -> bool {
        let cluster = self.cluster.as_ref();
        let running = cluster.and_then(|it| it.status.as_ref()?.cluster_id.as_ref());
        let source = backup.status.as_ref().and_then(|it| it.cluster_id.as_ref());

        running.is_some()
            && source == running
            && artifact(backup).is_none_or(|path| is_uploaded_by(path, &uid_of(backup)))
    }
}

/// The names and artifacts of the backups that are being restored in a namespace.
pub(crate) struct Restores(Vec<String>);

impl Restores {
    /// Also returns the namespace's clusters, which it has to list anyway.
    pub(crate) async fn read(
        context: &Context,
        namespace: &str,
    ) -> kube::Result<(Self, Vec<MetaStoreCluster>)> {
        let (tasks, undecodable_tasks) =
            list_with_undecodable::<MetaStoreTask>(&context.client, namespace).await?;
        let (clusters, undecodable_clusters) =
            list_with_undecodable::<MetaStoreCluster>(&context.client, namespace).await?;

        let in_place = tasks
            .iter()
            .filter(|task| !is_finished(task))
            .filter_map(|task| {
                let restore = task.spec.restore_in_place.as_ref()?;
                Some((&restore.backup_ref, &restore.source))
            });
        let bootstraps = clusters
            .iter()
            .filter(|it| !is_bootstrapped(it))
            .filter_map(|cluster| {
                let restore = cluster.spec.bootstrap.restore.as_ref()?;
                Some((&restore.backup_ref, &restore.source))
            });
        let restoring = in_place.chain(bootstraps).filter_map(|(backup, source)| {
            let name = backup.as_ref().map(|backup| backup.name.clone());
            name.or_else(|| source.as_ref()?.artifact.clone())
        });
        let undecodable = undecodable_tasks.iter().chain(&undecodable_clusters);
        let restoring = restoring.chain(undecodable.filter_map(backup_named_by));
        Ok((Self(restoring.collect()), clusters))
    }

    /// Whether a restore still needs this backup's artifact.
    pub(crate) fn uses(&self, backup: &MetaStoreBackup) -> bool {
        let mut names = artifact(backup).into_iter().chain(&backup.metadata.name);
        names.any(|name| self.0.contains(name))
    }
}

/// Returns the backup or artifact that an undecodable task or cluster will restore once corrected.
fn backup_named_by(object: &DynamicObject) -> Option<String> {
    let spec = &object.data["spec"];
    [&spec["restoreInPlace"], &spec["bootstrap"]["restore"]]
        .into_iter()
        .flat_map(|it| [&it["backupRef"]["name"], &it["source"]["artifact"]])
        .find_map(|name| name.as_str().map(str::to_owned))
}

/// Observes a schedule, creates a backup if one is due, and expires old ones.
///
/// # Errors
/// Fails if a Kubernetes API request fails. The controller retries.
pub async fn reconcile_schedule_once(
    schedule: &MetaStoreBackupSchedule,
    context: &Context,
) -> anyhow::Result<Requeue> {
    if schedule.metadata.deletion_timestamp.is_some() {
        return Ok(Requeue::await_change());
    }

    let namespace = schedule.namespace().unwrap_or_default();
    let related = Related::read(context, schedule).await?;
    let observed = observe(schedule, &related);
    let now = Timestamp::now();
    let mut decision = decide_schedule(&schedule.spec, &observed, now);

    // A request that is rejected must not hold up the others.
    let mut first_error = None;
    if let Some((name, run_now)) = &decision.new_backup {
        let backup = new_backup(schedule, name, run_now.as_deref(), now);
        let result = apply(&context.client, &backup).await;
        first_error = result.context("creating a backup").err();
    }
    let is_backup_missing = first_error.is_some();

    let backups: Api<MetaStoreBackup> = context.api(&namespace);
    for name in &decision.expired {
        if !context.leadership.is_held() {
            break;
        }
        let annotations = string_map([(names::EXPIRED_ANNOTATION, "true")]);
        let result = ignore_not_found(merge_annotations(&backups, name, annotations).await);
        let result = result.with_context(|| format!("marking the backup {name} as expired"));
        first_error = first_error.or(result.err());
    }

    if let Some(error) = &first_error {
        decision.record_failure(&observed, is_backup_missing, format_error_chain(error), now);
    }
    // Skip no-op writes, which would needlessly wake this controller.
    if schedule.status.as_ref() != Some(&decision.status) {
        let api: Api<MetaStoreBackupSchedule> = context.api(&namespace);
        write_status(&api, &observed.name, &decision.status).await?;
    }

    if let Some(error) = first_error {
        return Err(error);
    }
    Ok(decision
        .requeue_after
        .map_or_else(Requeue::await_change, Requeue::requeue))
}

fn observe(schedule: &MetaStoreBackupSchedule, related: &Related) -> ScheduleObservation {
    let name = schedule.name_any();
    let cluster = &schedule.spec.cluster_ref.name;
    let missing = match (&related.cluster, &related.store) {
        (None, _) => Some((
            reasons::CLUSTER_NOT_FOUND,
            format!("there is no MetaStoreCluster {cluster}"),
        )),
        (_, Err(error)) => Some((error.reason(), error.to_string())),
        _ => None,
    };

    // An earlier schedule with this name may have been for another cluster.
    let backups = related.backups.iter().filter(|backup| {
        backup.labels().get(names::SCHEDULE_LABEL) == Some(&name)
            && backup.spec.cluster_ref == schedule.spec.cluster_ref
    });

    let cluster_status = related.cluster.iter().filter_map(|it| it.status.as_ref());
    let mut checks = cluster_status.flat_map(|status| &status.stores);

    ScheduleObservation {
        store_check: (checks.find(|it| it.name == schedule.spec.store_ref.name)).cloned(),
        in_use: backups
            .clone()
            .filter(|it| related.restoring.uses(it) || may_come_back(it, Timestamp::now()))
            .map(ResourceExt::name_any)
            .collect(),
        generation: schedule.metadata.generation.unwrap_or(0),
        created_at: schedule.creation_timestamp().map(|time| time.0),
        run_now: schedule
            .annotations()
            .get(names::RUN_NOW_ANNOTATION)
            .cloned(),
        status: schedule.status.clone().unwrap_or_default(),
        backups: backups
            .map(|it| scheduled_backup(it, related.is_own(it)))
            .collect(),
        missing,
        name,
    }
}

fn artifact(backup: &MetaStoreBackup) -> Option<&String> {
    backup.status.as_ref()?.artifact.as_ref()
}

fn is_finished(task: &MetaStoreTask) -> bool {
    let status = task.status.as_ref();
    status.is_some_and(|status| status.finished_at.is_some())
}

fn is_bootstrapped(cluster: &MetaStoreCluster) -> bool {
    let status = cluster.status.as_ref();
    status.is_some_and(|status| status.cluster_id.is_some())
}

fn new_backup(
    schedule: &MetaStoreBackupSchedule,
    name: &str,
    run_now: Option<&str>,
    now: Timestamp,
) -> MetaStoreBackup {
    let spec = schedule.spec.clone();
    let labels = string_map([
        (names::SCHEDULE_LABEL, &schedule.name_any()),
        (names::CLUSTER_LABEL, &spec.cluster_ref.name),
    ]);
    let cron_schedule = Schedule::parse(&spec.schedule, &spec.time_zone).ok();
    let abandoned_at = cron_schedule.and_then(|it| it.next_after(it.next_after(now)?));

    let spec = BackupSpec {
        cluster_ref: spec.cluster_ref,
        store_ref: spec.store_ref,
        verify: spec.verify,
    };
    let mut object = MetaStoreBackup::new(name, spec);
    object.metadata.namespace = schedule.namespace();
    object.metadata.labels = Some(labels);
    if let Some(run_now) = run_now {
        annotate(&mut object.metadata, names::RUN_NOW_ANNOTATION, run_now);
    }
    if let Some(time) = abandoned_at {
        annotate(
            &mut object.metadata,
            names::ABANDONED_AT_ANNOTATION,
            &time.to_string(),
        );
    }
    object
}

/// Whether the backup's artifact was found to be missing less than a week ago. The store may have
/// been misconfigured, and this may be the last good backup, so it must not expire yet.
pub fn may_come_back(backup: &MetaStoreBackup, now: Timestamp) -> bool {
    const GRACE_PERIOD: SignedDuration = SignedDuration::from_hours(7 * 24);
    let mut conditions = backup.status.iter().flat_map(|status| &status.conditions);
    conditions.any(|condition| {
        condition.type_ == conditions::VERIFIED
            && condition.reason == conditions::reasons::ARTIFACT_UNAVAILABLE
            && now.duration_since(condition.last_transition_time.0) < GRACE_PERIOD
    })
}

fn scheduled_backup(backup: &MetaStoreBackup, is_own: bool) -> ScheduledBackup {
    let status = backup.status.clone().unwrap_or_default();
    let is_stored = status.has_condition(conditions::COMPLETE, "True");
    let is_verified = status.has_condition(conditions::VERIFIED, "True");
    // A backup that could not be compared is retried, and the retries must not displace good
    // backups.
    let is_complete = is_stored && (is_verified || !backup.spec.verify);
    let taken_at = status.finished_at.as_ref().map(|time| time.0);
    let created_at = backup.creation_timestamp().map(|time| time.0);
    ScheduledBackup {
        record: RetentionCandidate {
            name: backup.name_any(),
            taken_at: taken_at.or(created_at).unwrap_or(Timestamp::UNIX_EPOCH),
            is_complete,
            has_failed_verification: is_stored && !is_complete,
            is_verified,
        },
        is_own,
        phase: status.phase,
        run_now: backup.annotations().get(names::RUN_NOW_ANNOTATION).cloned(),
    }
}
