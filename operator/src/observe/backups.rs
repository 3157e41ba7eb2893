//! Observes a cluster's backups, and resolves the backup that it bootstraps from.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use kube::core::DeserializeGuard;
use metastore_operator_api::conditions::{self, reasons};
use metastore_operator_api::{
    BackupSummary, JobPhase, LocalReference, MetaStoreBackup, MetaStoreBackupSchedule,
    RestoreSource, RestoreSourceSpec, names,
};
use metastore_operator_core::retention::is_from_the_future;
use metastore_operator_core::schedule::Schedule;
use metastore_operator_core::{BackupUnavailable, BackupsObservation, PersistedState};
use metastore_operator_resources::{Cluster, SeedRestore};

use crate::context::Context;
use crate::kubernetes::list_decodable;

pub(crate) async fn observe(
    context: &Context,
    cluster: &Cluster<'_>,
    persisted: Option<&PersistedState>,
    now: Timestamp,
) -> kube::Result<BackupsObservation> {
    let namespace = cluster.namespace;
    let all = ListParams::default();
    let mut schedules =
        list_decodable::<MetaStoreBackupSchedule>(&context.api(namespace), &all).await?;
    schedules.retain(|schedule| schedule.spec.cluster_ref.name == cluster.name);
    let mut backups = list_decodable::<MetaStoreBackup>(&context.api(namespace), &all).await?;
    backups.retain(|backup| backup.spec.cluster_ref.name == cluster.name);

    let cluster_id = persisted
        .and_then(|persisted| persisted.cluster_id)
        .map(|id| format!("{id:x}"));
    let mut observed = summarize(backups, &schedules, cluster_id.as_deref(), now);

    let active = schedules.iter().filter(|schedule| !schedule.spec.suspend);
    let stores: BTreeSet<_> = active
        .map(|schedule| &schedule.spec.store_ref.name)
        .collect();
    for name in stores {
        if let Err(error) = context.backup_store(namespace, name).await? {
            observed.schedule_problem = Some((error.reason(), error.to_string()));
        }
        observed.schedule_stores.push(name.clone());
    }
    Ok(observed)
}

/// Summarizes the backups of the cluster with this ID. A schedule's failure is reported until that
/// same schedule succeeds, since other schedules may use other backup stores.
pub fn summarize(
    mut backups: Vec<MetaStoreBackup>,
    schedules: &[MetaStoreBackupSchedule],
    cluster_id: Option<&str>,
    now: Timestamp,
) -> BackupsObservation {
    // Prefer the start time in the status: restoring a namespace, as Velero does, resets the
    // creation timestamps.
    backups.sort_by_key(|backup| {
        let started_at = backup
            .status
            .as_ref()
            .and_then(|status| status.started_at.clone());
        started_at
            .or_else(|| backup.creation_timestamp())
            .map(|time| time.0)
    });
    let all = Outcomes::of(backups.iter(), cluster_id, now);
    let revisions = backups
        .iter()
        .filter_map(|backup| backup.status.as_ref()?.revision);
    let mut observed = BackupsObservation {
        has_schedule: !schedules.is_empty(),
        last_revision: revisions.max().unwrap_or(0),
        last_verified: all.last_verified,
        last_failed: all.last_failed,
        verification_failed: all.verification_failed,
        unreadable: all.unreadable,
        ..BackupsObservation::default()
    };

    // Backups must not stop unnoticed because their schedule was deleted.
    if schedules.is_empty() {
        let last = backups.iter().rfind(|backup| {
            backup
                .annotations()
                .contains_key(names::ABANDONED_AT_ANNOTATION)
        });
        let last = last.filter(|backup| backup.labels().contains_key(names::SCHEDULE_LABEL));
        observed.next_due = last.and_then(|backup| {
            backup
                .annotations()
                .get(names::ABANDONED_AT_ANNOTATION)?
                .parse()
                .ok()
        });
    }

    // Suspended schedules are ignored, unless all schedules are suspended. In that case their
    // backups become overdue, so that the lack of backups is noticed.
    let are_all_suspended = schedules.iter().all(|schedule| schedule.spec.suspend);
    for schedule in schedules
        .iter()
        .filter(|schedule| are_all_suspended || !schedule.spec.suspend)
    {
        let name = schedule.name_any();
        // A manual backup is treated as part of every schedule with the same store.
        let counts_for_schedule = |backup: &&MetaStoreBackup| {
            let label = backup.labels().get(names::SCHEDULE_LABEL);
            label.map_or(backup.spec.store_ref == schedule.spec.store_ref, |label| {
                *label == name
            })
        };
        let outcomes = Outcomes::of(backups.iter().filter(counts_for_schedule), cluster_id, now);
        add_schedule(&mut observed, schedule, outcomes);
    }
    observed
}

fn add_schedule(
    observed: &mut BackupsObservation,
    schedule: &MetaStoreBackupSchedule,
    outcomes: Outcomes,
) {
    observed.last_failed = observed.last_failed.take().or(outcomes.last_failed);
    observed.verification_failed = observed
        .verification_failed
        .take()
        .or(outcomes.verification_failed);

    let spec = &schedule.spec;
    let cron_schedule = match Schedule::parse(&spec.schedule, &spec.time_zone) {
        Ok(cron_schedule) => cron_schedule,
        Err(error) => {
            let message = format!(
                "the MetaStoreBackupSchedule {} cannot run: {error}",
                schedule.name_any()
            );
            observed.schedule_problem = Some((reasons::INVALID_SCHEDULE, message));
            return;
        }
    };

    let last = if spec.verify {
        outcomes.verified_at
    } else {
        outcomes.succeeded_at
    };
    let since = last.max(schedule.creation_timestamp().map(|time| time.0));
    let due = since.and_then(|since| cron_schedule.next_after(since));
    observed.next_due = observed.next_due.into_iter().chain(due).min();

    // A schedule without verification does not make the verified backup of another one stale.
    let verified_at = observed
        .last_verified
        .as_ref()
        .map(|backup| backup.recovery_point.0);
    let until = verified_at.and_then(|time| cron_schedule.next_after(time));
    observed.last_verified_until = observed.last_verified_until.max(until);
}

/// The latest successes and failures in a sequence of backups.
#[derive(Default)]
struct Outcomes {
    succeeded_at: Option<Timestamp>,
    verified_at: Option<Timestamp>,
    /// Only a backup of the running cluster protects its data.
    last_verified: Option<BackupSummary>,
    /// Why the last check could not read `last_verified`, if it could not.
    unreadable: Option<String>,
    last_failed: Option<String>,
    verification_failed: Option<String>,
}

impl Outcomes {
    /// `backups` must be sorted oldest first.
    fn of<'a>(
        backups: impl Iterator<Item = &'a MetaStoreBackup>,
        cluster_id: Option<&str>,
        now: Timestamp,
    ) -> Self {
        let mut outcomes = Self::default();
        for backup in backups {
            let Some(status) = &backup.status else {
                continue;
            };
            let taken_at = status.finished_at.as_ref().map_or(now, |time| time.0);

            match status.phase {
                _ if backup.is_expired() || status.unconfirmed => continue,
                _ if is_from_the_future(taken_at, now) => continue,
                JobPhase::Succeeded => {
                    outcomes.succeeded_at = Some(taken_at);
                    outcomes.last_failed = None;
                    outcomes.verification_failed = None;
                }
                JobPhase::Failed if status.has_condition(conditions::VERIFIED, "False") => {
                    outcomes.verification_failed = Some(backup.name_any())
                }
                JobPhase::Failed => outcomes.last_failed = Some(backup.name_any()),
                _ => continue,
            }

            if status.has_condition(conditions::VERIFIED, "True") {
                outcomes.verified_at = Some(taken_at);
                if status.cluster_id.as_deref() == cluster_id {
                    outcomes.last_verified = Some(BackupSummary {
                        last_verified: backup.name_any(),
                        revision: status.revision.unwrap_or(0),
                        recovery_point: Time(taken_at),
                    });
                    let mut all = status.conditions.iter();
                    let stored = all.find(|it| it.type_ == conditions::STORED);
                    let failure = stored.filter(|it| it.reason == reasons::ARTIFACT_UNAVAILABLE);
                    outcomes.unreadable = failure.map(|it| {
                        format!(
                            "the backup {} failed its check: {}",
                            backup.name_any(),
                            it.message
                        )
                    });
                }
            }
        }
        outcomes
    }
}

/// Resolves the backup to bootstrap from, or explains why it is unavailable. `None` if no restore
/// is configured.
pub(crate) async fn seed_restore(
    context: &Context,
    cluster: &Cluster<'_>,
) -> kube::Result<Option<Result<SeedRestore, BackupUnavailable>>> {
    let Some(restore) = &cluster.spec.bootstrap.restore else {
        return Ok(None);
    };

    let latest = restore.latest_or_empty.as_ref().map(|latest| {
        let own_directory = format!("{}/{}", cluster.namespace, cluster.name);
        let artifact = Some(latest.cluster.clone().unwrap_or(own_directory));
        RestoreSourceSpec {
            store_ref: latest.store_ref.clone(),
            artifact,
            line: latest.line.clone(),
            ..RestoreSourceSpec::default()
        }
    });
    let source = restore.source.as_ref().or(latest.as_ref());
    let source = resolve_source(
        context,
        cluster.namespace,
        restore.backup_ref.as_ref(),
        source,
    );
    Ok(Some(source.await?.map(|source| SeedRestore {
        source,
        bump_revision: restore.bump_revision,
        min_revision: 0,
        replaces: None,
        is_latest_or_empty: latest.is_some(),
    })))
}

/// Resolves the location of the data to restore, which is given directly or as a reference to a
/// MetaStoreBackup.
pub(crate) async fn resolve_source(
    context: &Context,
    namespace: &str,
    backup: Option<&LocalReference>,
    source: Option<&RestoreSourceSpec>,
) -> kube::Result<Result<RestoreSource, BackupUnavailable>> {
    let source = match (source, backup) {
        (Some(source), _) => source.clone(),
        (None, None) => return Ok(Err(BackupUnavailable::Unspecified)),
        (None, Some(LocalReference { name })) => {
            let api: Api<DeserializeGuard<MetaStoreBackup>> = context.api(namespace);
            let Some(DeserializeGuard(Ok(backup))) = api.get_opt(name).await? else {
                return Ok(Err(BackupUnavailable::NotFound(name.clone())));
            };
            if backup.is_expired() {
                return Ok(Err(BackupUnavailable::Expired(name.clone())));
            }
            let artifact @ Some(_) = backup.status.unwrap_or_default().artifact else {
                return Ok(Err(BackupUnavailable::Incomplete(name.clone())));
            };
            RestoreSourceSpec {
                store_ref: backup.spec.store_ref,
                artifact,
                ..RestoreSourceSpec::default()
            }
        }
    };

    let store = context
        .backup_store(namespace, &source.store_ref.name)
        .await?;
    Ok(store.map(|store| source.resolve(store)))
}
