//! Observes the backup stores that a cluster writes to, and the Jobs that check them.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::Api;
use metastore_operator_api::names;
use metastore_operator_core::{JobReport, Observation, StoreObservation};
use metastore_operator_resources::{Cluster, store_secrets};
use serde_json::json;

use crate::context::Context;
use crate::job_state::read_job_outcome;
use crate::kubernetes::short_hash;

/// With a name of 46 characters, the Job's name is as long as a label value may be.
const JOB_SUFFIX_LENGTH: usize = 10;

/// Returns the stores of the cluster's archive and active schedules, once the cluster has an ID.
pub(crate) async fn observe(
    context: &Context,
    cluster: &Cluster<'_>,
    observed: &Observation,
) -> kube::Result<Vec<StoreObservation>> {
    let Some(cluster_id) = observed.persisted.as_ref().and_then(|it| it.cluster_id) else {
        return Ok(Vec::new());
    };
    let archive = cluster.spec.history.iter().map(|it| &it.store_ref.name);
    let store_names: BTreeSet<_> = archive.chain(&observed.backups.schedule_stores).collect();
    let latest = cluster.spec.bootstrap.latest_or_empty();
    let recovery_store = match latest {
        Some(latest) => (context.backup_store(cluster.namespace, &latest.store_ref.name))
            .await?
            .ok(),
        None => None,
    };
    // A cluster's first data can begin a second line, so it calls for another check.
    let history = observed.previous_status.history.as_ref();
    let has_stored_data = (
        observed.backups.last_verified.is_some(),
        history.is_some_and(|it| it.last_verified.is_some()),
    );
    let account = &cluster.spec.pods.service_account;
    let secrets: Api<Secret> = context.api(cluster.namespace);

    let mut stores = Vec::new();
    for name in store_names {
        let Ok(spec) = context.backup_store(cluster.namespace, name).await? else {
            continue;
        };

        // The hash is in the status, so it must not depend on the Secrets' contents.
        let mut versions = Vec::new();
        let mut missing_secret = None;
        for secret in store_secrets(&spec) {
            match secrets.get_opt(secret).await? {
                Some(secret) => versions.push(secret.resource_version()),
                None => missing_secret = Some(secret.to_owned()),
            }
        }
        let settings_hash = short_hash(&json!([
            spec,
            versions,
            cluster_id,
            latest,
            account,
            has_stored_data
        ]));

        // Each check has a Job of its own, so that no result counts twice.
        let mut checks = observed.previous_status.stores.iter();
        let previous = checks.find(|it| it.name == *name);
        let checked_at = previous.and_then(|it| it.checked_at.as_ref());
        let mut suffix = short_hash(&json!([name, settings_hash, checked_at]));
        suffix.truncate(JOB_SUFFIX_LENGTH);
        let job_name = names::store_check(cluster.name, &suffix);
        let read = |text: &str| serde_json::from_str(text).map(JobReport::Store);
        let job = read_job_outcome(
            &context.client,
            cluster.namespace,
            &job_name,
            cluster.uid,
            read,
        );

        stores.push(StoreObservation {
            name: name.clone(),
            job: job.await?,
            job_name,
            is_recovery_source: recovery_store
                .as_ref()
                .is_some_and(|it| it.has_same_files(&spec)),
            spec,
            missing_secret,
            settings_hash,
        });
    }
    Ok(stores)
}
