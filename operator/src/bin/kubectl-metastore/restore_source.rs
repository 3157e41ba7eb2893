//! Finds the data that `restore --store` names.

use anyhow::{Context as _, ensure};
use k8s_openapi::jiff::Timestamp;
use metastore_lineage::Source;
use metastore_lineage::store::{incarnation_of, read_catalog};
use metastore_operator::backup_store;
use metastore_operator_api::{LocalReference, RestoreSourceSpec};
use object_store::ObjectStore;

/// Returns the source for `name`, which is an artifact or `NAMESPACE/CLUSTER`. Also returns the
/// artifact whose manifest has the cluster's settings, unless there is only an archive.
pub(crate) async fn find_source(
    bucket: &dyn ObjectStore,
    store: &str,
    name: &str,
    line: Option<&str>,
) -> anyhow::Result<(RestoreSourceSpec, Option<String>)> {
    let mut source = RestoreSourceSpec {
        store_ref: LocalReference {
            name: store.to_owned(),
        },
        ..RestoreSourceSpec::default()
    };
    let is_artifact = backup_store::read_manifest(bucket, name).await?.is_some();
    if is_artifact || name.split('/').count() != 2 {
        ensure!(
            line.is_none(),
            "--line needs NAMESPACE/CLUSTER: an artifact has only one line"
        );
        warn_of_newer_data(bucket, name).await;
        source.artifact = Some(name.to_owned());
        return Ok((source, Some(name.to_owned())));
    }

    let catalog = read_catalog(bucket, name, Timestamp::now().as_millisecond()).await?;
    let chosen = catalog.choose(line).context("choose a line with --line")?;
    let chosen = chosen.with_context(|| {
        format!("there is no data of {name}: see `kubectl metastore backups {store}`")
    })?;

    // With `history`, the operator restores the newer of the archive and the last backup.
    source.history = Some(name.to_owned());
    source.line = Some(chosen.name.clone());
    let mut ids = catalog.ancestors(&chosen.id);
    ids.extend(chosen.members().map(String::as_str));
    let backups = catalog
        .states
        .iter()
        .filter_map(|state| match &state.source {
            Source::Backup(artifact) if ids.contains(&*state.incarnation) => {
                Some((state.time_ms, artifact))
            }
            _ => None,
        });
    Ok((source, backups.max().map(|it| it.1.clone())))
}

/// An artifact can be restored even if the rest of its directory is unreadable.
async fn warn_of_newer_data(bucket: &dyn ObjectStore, artifact: &str) {
    let now_ms = Timestamp::now().as_millisecond();
    if let Some(directory) = backup_store::directory_of(artifact)
        && let Ok(catalog) = read_catalog(bucket, directory, now_ms).await
        && let Ok(Some(line)) = catalog.choose(Some(incarnation_of(artifact)))
        && line.state.source != Source::Backup(artifact.to_owned())
    {
        eprintln!(
            "Warning: the store has newer data, in the line {line}. To restore that, name \
             {directory} instead of the artifact."
        );
    }
}
