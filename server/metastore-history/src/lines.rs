//! An archive that several clusters share.
//!
//! The operator gives all clusters with one namespace and name the same archive: a cluster, the
//! clusters that were restored from it, and its empty replacements. Each writes only the timelines
//! with its own cluster ID. The records beside the archive say which of them belong together.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use metastore_lineage::Catalog;
use metastore_lineage::store::{ARCHIVE_DIRECTORY, read_catalog};
use metastore_object_stores::Location;
use metastore_proto::etcdserverpb::{StatusRequest, StatusResponse};
use metastore_proto::rpc;
use object_store::ObjectStore;
use object_store::prefix::PrefixStore;

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::text::now_ms;
use crate::timeline::Timeline;

/// Has a directory for each cluster that shares the archive.
const CLUSTERS_DIRECTORY: &str = "clusters";
/// How long a reader waits for the cluster's ID. It can do without, if the archive has one line.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);

/// The directory that holds a shared archive, its records and the backups.
pub struct Lineage(Arc<dyn ObjectStore>);

impl Lineage {
    /// Opens the directory above an archive. `None` if the archive is not where the operator puts
    /// it.
    pub fn above(archive: &str) -> anyhow::Result<Option<Self>> {
        match archive.trim_end_matches('/').rsplit_once('/') {
            Some((parent, ARCHIVE_DIRECTORY)) => Ok(Some(Self(Location::parse(parent)?.open()?))),
            _ => Ok(None),
        }
    }

    pub async fn catalog(&self) -> anyhow::Result<Catalog> {
        let catalog = read_catalog(&*self.0, "", now_ms()).await;
        catalog.context("cannot read the backups and records beside the archive")
    }
}

/// Whose timelines a reader wants.
#[derive(Clone, Copy)]
pub enum Wanted<'a> {
    /// The timeline with this number, whoever wrote it.
    Timeline(u32),
    /// Those of the cluster with this ID, in hexadecimal.
    ClusterId(&'a str),
    /// Those of this cluster if it has any, and otherwise those of the only line.
    Cluster(&'a Cluster),
    /// Those of the only line.
    OnlyLine,
}

/// Returns the wanted timelines and those of the clusters that they have replaced, oldest first.
/// In an archive that is not shared, each timeline replaces the one before. Never empty.
pub async fn open_timelines(
    location: &str,
    bucket: &Bucket,
    wanted: Wanted<'_>,
) -> anyhow::Result<Vec<Timeline>> {
    if let Wanted::Timeline(number) = wanted {
        return Timeline::open_selected(bucket, Some(number)).await;
    }
    let mut timelines = Timeline::open_selected(bucket, None).await?;
    let ids: BTreeSet<_> = timelines.iter().map(Timeline::cluster_id).collect();
    let id = match wanted {
        Wanted::ClusterId(id) => Some(id.to_owned()),
        _ if ids.len() == 1 || !is_shared(bucket).await? => return Ok(timelines),
        Wanted::Cluster(cluster) => {
            let id = tokio::time::timeout(CLUSTER_TIMEOUT, cluster_id(cluster)).await;
            let id = id.ok().and_then(Result::ok).map(|id| format!("{id:x}"));
            id.filter(|id| ids.contains(id))
        }
        Wanted::Timeline(_) | Wanted::OnlyLine => None,
    };

    let advice = "choose a timeline with --timeline; `status` lists them";
    let catalog = match Lineage::above(location)? {
        Some(lineage) => lineage.catalog().await.context(advice)?,
        None => Catalog::default(),
    };
    let id = match id {
        Some(id) => id,
        None => {
            let line = catalog.choose(None).context(advice)?;
            let line =
                line.with_context(|| format!("several clusters share the archive; {advice}"));
            line?.newest_member().to_owned()
        }
    };

    let ancestors = catalog.ancestors(&id);
    timelines.retain(|it| it.cluster_id() == id || ancestors.contains(&*it.cluster_id()));
    ensure!(
        !timelines.is_empty(),
        "the archive has no timeline of the cluster {id}; {advice}"
    );
    Ok(timelines)
}

/// Whether an archiver with `--shared` has written to the archive.
pub async fn is_shared(bucket: &Bucket) -> anyhow::Result<bool> {
    let directory = CLUSTERS_DIRECTORY.into();
    let listing = bucket.store.list_with_delimiter(Some(&directory)).await?;
    Ok(!listing.common_prefixes.is_empty())
}

/// Returns the directory in which a cluster stores its retention.
pub fn settings_of(bucket: &Bucket, cluster_id: &str) -> Bucket {
    let directory = format!("{CLUSTERS_DIRECTORY}/{cluster_id}");
    Bucket {
        store: Arc::new(PrefixStore::new(bucket.store.clone(), directory)),
        ..bucket.clone()
    }
}

pub async fn cluster_id(cluster: &Cluster) -> anyhow::Result<u64> {
    let request = StatusRequest::default();
    let status: StatusResponse = cluster.call(&rpc::STATUS, &request).await?;
    Ok(status.header.unwrap_or_default().cluster_id)
}
