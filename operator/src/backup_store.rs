//! The backups in a backup store.
//!
//! A backup is an artifact, `<namespace>/<cluster>/<cluster ID>/<name>`, and a manifest beside it.
//! The manifest is written last and deleted first, so an artifact without one is incomplete.

use anyhow::{Context as _, bail};
use futures::TryStreamExt;
use k8s_openapi::jiff::Timestamp;
use metastore_lineage::store::{ARCHIVE_DIRECTORY, MANIFEST_SUFFIX, list_manifests};
use metastore_object_stores::{Location, Service};
use metastore_operator_api::BackupStore;
use metastore_operator_core::{Manifest, StoredBackup};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};

/// Returns the location of a store. `volume` is where the PVC of a `pvc` store is mounted.
///
/// # Errors
/// Fails if the store has no type, which the CRD rules out.
pub fn location<'a>(store: &'a BackupStore, volume: &'a str) -> anyhow::Result<Location<'a>> {
    let base = |service, bucket, prefix| Location {
        service,
        bucket,
        prefix,
        ..Location::default()
    };
    Ok(if let Some(s3) = &store.s3 {
        let location = base(Service::S3, &s3.bucket, &s3.prefix);
        Location {
            region: &s3.region,
            endpoint: &s3.endpoint,
            ..location
        }
    } else if let Some(gcs) = &store.gcs {
        base(Service::Gcs, &gcs.bucket, &gcs.prefix)
    } else if let Some(azure) = &store.azure {
        let location = base(Service::Azure, &azure.container, &azure.prefix);
        Location {
            account: &azure.account,
            endpoint: &azure.endpoint,
            ..location
        }
    } else if let Some(pvc) = &store.pvc {
        base(Service::Directory, volume, &pvc.prefix)
    } else {
        bail!("the store must be one of s3, gcs, azure or pvc");
    })
}

fn manifest_path(artifact: &str) -> Path {
    Path::from(format!("{artifact}{MANIFEST_SUFFIX}"))
}

/// Reads the manifest of an artifact. Returns `None` if the manifest or the artifact does not
/// exist.
///
/// # Errors
/// Fails if the store is unreadable, or the manifest is malformed. The backup may still exist.
pub async fn read_manifest(
    store: &dyn ObjectStore,
    artifact: &str,
) -> anyhow::Result<Option<Manifest>> {
    let read = async {
        let manifest = store.get(&manifest_path(artifact)).await?.bytes().await?;
        store.head(&artifact.into()).await.map(|_| manifest)
    };
    let manifest = match read.await {
        Err(object_store::Error::NotFound { .. }) => return Ok(None),
        other => other.with_context(|| format!("cannot read the manifest of {artifact}"))?,
    };

    let manifest = serde_json::from_slice(&manifest);
    manifest
        .map(Some)
        .with_context(|| format!("the manifest of {artifact} is malformed"))
}

pub(crate) async fn write_manifest(
    store: &dyn ObjectStore,
    artifact: &str,
    manifest: &Manifest,
) -> anyhow::Result<()> {
    let bytes = serde_json::to_vec_pretty(manifest)?;
    store
        .put(&manifest_path(artifact), bytes.into())
        .await
        .context("failed to upload the manifest")?;
    Ok(())
}

pub(crate) async fn delete(store: &dyn ObjectStore, artifact: &str) -> anyhow::Result<()> {
    for path in [manifest_path(artifact), Path::from(artifact)] {
        match store.delete(&path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns `<namespace>/<cluster>` of every cluster that has a directory in the store.
///
/// # Errors
/// Fails if the store is unreadable.
pub async fn list_clusters(store: &dyn ObjectStore) -> anyhow::Result<Vec<String>> {
    let mut clusters = Vec::new();
    for namespace in store.list_with_delimiter(None).await?.common_prefixes {
        let directories = store
            .list_with_delimiter(Some(&namespace))
            .await?
            .common_prefixes;
        clusters.extend(directories.iter().map(Path::to_string));
    }
    Ok(clusters)
}

/// Returns the directory `<namespace>/<cluster>` of an artifact. `None` if its path is too short,
/// because it was put there by hand.
pub fn directory_of(artifact: &str) -> Option<&str> {
    artifact.rsplitn(3, '/').nth(2)
}

/// Whether the archive in the directory `<namespace>/<cluster>` has a change file.
pub(crate) async fn has_archived_changes(
    store: &dyn ObjectStore,
    directory: &str,
) -> anyhow::Result<bool> {
    let archive = Path::from(format!("{directory}/{ARCHIVE_DIRECTORY}"));
    let is_change = |file: ObjectMeta| {
        let parent = file.location.as_ref().rsplit('/').nth(1);
        std::future::ready(matches!(parent, Some("changes" | "hours")))
    };
    Ok(store.list(Some(&archive)).try_any(is_change).await?)
}

/// Lists the complete backups in the directory `<namespace>/<cluster>`. An entry is an error if its
/// manifest is unreadable.
///
/// # Errors
/// Fails if the store is unreadable. Callers must not treat this as an empty store.
pub async fn list_backups(
    store: &dyn ObjectStore,
    directory: &str,
) -> anyhow::Result<Vec<anyhow::Result<StoredBackup>>> {
    let mut backups = Vec::new();
    for (artifact, manifest) in list_manifests(store, directory).await? {
        backups.push(read_backup(store, &artifact, &manifest).await);
    }
    Ok(backups)
}

async fn read_backup(
    store: &dyn ObjectStore,
    artifact: &str,
    file: &ObjectMeta,
) -> anyhow::Result<StoredBackup> {
    let manifest = store.get(&file.location).await?.bytes().await?;
    let manifest: Manifest = serde_json::from_slice(&manifest)
        .with_context(|| format!("{} is not a manifest", file.location))?;

    let modified = Timestamp::from_millisecond(file.last_modified.timestamp_millis())?;
    let taken_at = manifest.report.created_at.unwrap_or(modified);
    Ok(StoredBackup {
        artifact: artifact.to_owned(),
        taken_at,
        manifest,
    })
}
