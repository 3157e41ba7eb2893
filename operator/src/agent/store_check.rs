//! Checks that a cluster can write to a backup store, and could be recovered from it.

use anyhow::{Context as _, bail};
use k8s_openapi::jiff::Timestamp;
use metastore_lineage::store::{read_catalog, write_record};
use metastore_lineage::{Catalog, Source};
use metastore_object_stores::artifact;
use metastore_operator_api::StoreProblem;
use metastore_operator_api::conditions::reasons;
use object_store::{ObjectStore, ObjectStoreExt};

use super::source::explain;
use super::{AgentSettings, check_artifact, open_store, record_restore};
use crate::kubernetes::format_error_chain;

/// Fails if the store cannot be used at all. Otherwise returns what would stop a recovery, if
/// anything.
pub(super) async fn check_store(settings: &AgentSettings) -> anyhow::Result<Option<StoreProblem>> {
    let store = open_store(&settings.store)?;
    let directory = settings.own_backups.as_deref();
    let directory = directory.context("the settings name no directory")?;
    write_probe(settings, &*store, directory).await?;
    record_restore(settings, &*store, directory).await?;

    let problem = |reason: &str, error: &anyhow::Error| {
        Ok(Some(StoreProblem {
            reason: reason.to_owned(),
            message: format_error_chain(error),
        }))
    };
    let catalog = read_catalog(&*store, directory, Timestamp::now().as_millisecond()).await;
    let mut catalog = match catalog {
        Ok(catalog) => catalog,
        Err(error) => return problem(reasons::ARTIFACT_UNAVAILABLE, &error),
    };
    if let Some(record) = catalog.adopt(&settings.cluster_id) {
        write_record(&*store, directory, &record).await?;
        catalog.records.push(record);
    }
    if let Err(error) = check_newest_backup(settings, &*store, &catalog).await {
        return problem(reasons::ARTIFACT_UNAVAILABLE, &error);
    }
    if settings.latest_or_empty
        && let Err(error) = check_line(settings, &catalog)
    {
        return problem(reasons::SEVERAL_LINES, &error);
    }
    Ok(None)
}

/// Writes a file as a backup would, and deletes it if the store allows that. The name is new each
/// time, because a retention policy forbids overwriting.
async fn write_probe(
    settings: &AgentSettings,
    store: &dyn ObjectStore,
    directory: &str,
) -> anyhow::Result<()> {
    let time = Timestamp::now().as_millisecond();
    let suffix = settings.store.artifact_suffix();
    let name = format!("{directory}/check-{time}{suffix}");
    let key = settings.encryption_key()?;
    let content = artifact::write(&b"check"[..], &name, key.as_deref(), Vec::new())?;

    let path = name.into();
    let written = store.put(&path, content.into()).await;
    written.context("cannot write to the store")?;
    if let Err(error) = store.delete(&path).await {
        tracing::warn!(%path, %error, "cannot delete the test file");
    }
    Ok(())
}

/// Checks the backup that a recovery would need: the cluster's newest one, or else the one that it
/// was restored from.
async fn check_newest_backup(
    settings: &AgentSettings,
    store: &dyn ObjectStore,
    catalog: &Catalog,
) -> anyhow::Result<()> {
    let line = catalog.choose(Some(&settings.cluster_id)).ok().flatten();
    // A cluster with several stores has been restored from only one of them.
    let state = line.map(|line| line.state);
    let state = state.filter(|it| settings.latest_or_empty || catalog.states.contains(it));
    if let Some(Source::Backup(name)) = state.map(|state| state.source)
        && !check_artifact(settings, store, &name).await?
    {
        bail!("{name} is not in the store, and there is no newer backup");
    }
    Ok(())
}

/// Checks that `latestOrEmpty` would restore this cluster's data.
fn check_line(settings: &AgentSettings, catalog: &Catalog) -> anyhow::Result<()> {
    let field = "spec.bootstrap.restore.latestOrEmpty.line";
    let id = &settings.cluster_id;
    // With `latestOrEmpty.cluster`, the line may be one of the other cluster's.
    let imports = settings.own_backups.as_ref() != Some(&settings.artifact);
    let wanted = settings.line.as_deref();
    let wanted = wanted.filter(|line| !imports || catalog.knows(line));

    let line = catalog.choose(wanted).map_err(|it| explain(&it, field));
    let line =
        line.with_context(|| format!("a recovery of this cluster, {id}, would not start"))?;
    match line {
        Some(line) if catalog.has_written(id) && !line.members().any(|it| it == id) => bail!(
            "a recovery would restore the line {line} instead of this cluster. Take a backup, and \
             set {field} to {id}"
        ),
        _ => Ok(()),
    }
}
