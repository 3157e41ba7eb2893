//! Observes a cluster's backups, and resolves the backup that it bootstraps from.

use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::Api;
use metastore_operator_api::{
    JobPhase, LocalReference, MetaStoreBackup, MetaStoreBackupSchedule, RestoreSource, conditions,
    names,
};
use metastore_operator_core::schedule::Schedule;
use metastore_operator_core::{BackupUnavailable, BackupsObservation};
use metastore_operator_resources::{Cluster, SeedRestore};

use crate::context::Context;
use crate::kubernetes::list_if_crd_exists;

pub(crate) async fn observe(
    context: &Context,
    cluster: &Cluster<'_>,
    now: Timestamp,
) -> kube::Result<BackupsObservation> {
    let schedules: Api<MetaStoreBackupSchedule> = context.api(cluster.namespace);
    let backups: Api<MetaStoreBackup> = context.api(cluster.namespace);
    let schedules: Vec<_> = list_if_crd_exists(&schedules)
        .await?
        .into_iter()
        .filter(|s| s.spec.cluster_ref.name == cluster.name && !s.spec.suspend)
        .collect();
    let backups = list_if_crd_exists(&backups)
        .await?
        .into_iter()
        .filter(|backup| backup.spec.cluster_ref.name == cluster.name)
        .collect();
    Ok(summarize(backups, &schedules, now))
}

/// Summarizes a cluster's backups. A schedule's failure is reported until that same schedule succeeds, since other
/// schedules may use other backup stores.
pub fn summarize(
    mut backups: Vec<MetaStoreBackup>,
    schedules: &[MetaStoreBackupSchedule],
    now: Timestamp,
) -> BackupsObservation {
    // Prefer the start time in the status: restoring a namespace, as Velero does, resets the creation timestamps.
    backups.sort_by_key(|backup| {
        let started_at = backup.status.as_ref().and_then(|status| status.started_at.clone());
        started_at.or_else(|| backup.creation_timestamp()).map(|time| time.0)
    });
    let mut observed = summarize_sorted(backups.iter(), now);
    observed.has_schedule = !schedules.is_empty();
    for schedule in schedules {
        let name = schedule.name_any();
        // A manual backup is treated as part of every schedule.
        let counts_for_schedule = |backup: &&MetaStoreBackup| {
            let label = backup.labels().get(names::SCHEDULE_LABEL);
            label.is_none_or(|label| *label == name)
        };
        let summary = summarize_sorted(backups.iter().filter(counts_for_schedule), now);
        observed.last_failed = observed.last_failed.or(summary.last_failed);
        observed.verification_failed = observed.verification_failed.or(summary.verification_failed);
        let last = summary.last_complete.map(|(_, _, taken_at)| taken_at);
        let since = last.max(schedule.creation_timestamp().map(|time| time.0));
        let cron_schedule = Schedule::parse(&schedule.spec.schedule, &schedule.spec.time_zone);
        let due = since.and_then(|since| cron_schedule.ok()?.next_after(since));
        observed.next_due = observed.next_due.into_iter().chain(due).min();
    }
    observed
}

/// Summarizes backups, which must be sorted oldest first.
fn summarize_sorted<'a>(
    backups: impl Iterator<Item = &'a MetaStoreBackup>,
    now: Timestamp,
) -> BackupsObservation {
    let mut observed = BackupsObservation::default();
    for backup in backups {
        let Some(status) = &backup.status else {
            continue;
        };
        if status.has_condition(conditions::COMPLETE, "True") {
            let taken_at = status.finished_at.as_ref().map_or(now, |time| time.0);
            observed.last_complete =
                Some((backup.name_any(), status.revision.unwrap_or(0), taken_at));
            observed.last_failed = None;
            observed.verification_failed = None;
        } else if status.phase == JobPhase::Failed {
            observed.last_failed = Some(backup.name_any());
        }
        if status.has_condition(conditions::VERIFIED, "True") {
            observed.last_verified = Some(backup.name_any());
        } else if status.has_condition(conditions::VERIFIED, "False")
            && status.phase == JobPhase::Failed
        {
            observed.verification_failed = Some(backup.name_any());
        }
    }
    observed
}

/// Resolves the backup to bootstrap from, or explains why it is unavailable. `None` if no restore is configured.
pub(crate) async fn seed_restore(
    context: &Context,
    cluster: &Cluster<'_>,
) -> kube::Result<Option<Result<SeedRestore, BackupUnavailable>>> {
    let Some(restore) = &cluster.spec.bootstrap.restore else {
        return Ok(None);
    };
    let latest = restore.latest_or_empty.as_ref().map(|latest| {
        let own_directory = format!("{}/{}", cluster.namespace, cluster.name);
        RestoreSource::from_artifact(
            latest.store.clone(),
            latest.cluster.as_ref().unwrap_or(&own_directory),
        )
    });
    let source = restore.source.as_ref().or(latest.as_ref());
    let source = resolve_source(context, cluster.namespace, restore.backup_ref.as_ref(), source);
    Ok(Some(source.await?.map(|source| SeedRestore {
        source,
        bump_revision: restore.bump_revision,
        min_revision: 0,
        is_latest_or_empty: latest.is_some(),
    })))
}

/// Resolves the location of the data to restore, which is given directly or as a reference to a MetaStoreBackup.
pub(crate) async fn resolve_source(
    context: &Context,
    namespace: &str,
    backup: Option<&LocalReference>,
    source: Option<&RestoreSource>,
) -> kube::Result<Result<RestoreSource, BackupUnavailable>> {
    if let Some(source) = source {
        return Ok(Ok(source.clone()));
    }
    let Some(LocalReference { name }) = backup else {
        return Ok(Err(BackupUnavailable::Unspecified));
    };
    let api: Api<MetaStoreBackup> = context.api(namespace);
    let Some(backup) = api.get_opt(name).await? else {
        return Ok(Err(BackupUnavailable::NotFound(name.clone())));
    };
    let status = backup.status.unwrap_or_default();
    Ok(match status.artifact {
        Some(artifact) => Ok(RestoreSource::from_artifact(backup.spec.store, &artifact)),
        None => Err(BackupUnavailable::Incomplete(name.clone())),
    })
}
