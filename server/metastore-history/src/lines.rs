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

    retain_line(&mut timelines, &id, &catalog.ancestors(&id));
    ensure!(
        !timelines.is_empty(),
        "the archive has no timeline of the cluster {id}; {advice}"
    );
    Ok(timelines)
}

/// Keeps the timelines of a cluster, and the earlier ones of the clusters that it has replaced.
///
/// A cluster can adopt one that began after it, such as a drill that has since ended.
/// That timeline must not follow the cluster's own, because readers prefer a later timeline, and
/// the retention lets it supersede an earlier one.
pub fn retain_line(timelines: &mut Vec<Timeline>, id: &str, ancestors: &BTreeSet<&str>) {
    timelines.retain(|it| it.cluster_id() == id || ancestors.contains(&*it.cluster_id()));
    if let Some(last) = timelines.iter().rposition(|it| it.cluster_id() == id) {
        timelines.truncate(last + 1);
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::TimelineStart;
    use crate::format::Position;

    #[tokio::test]
    async fn no_timeline_of_a_replaced_cluster_follows_the_clusters_own() {
        let bucket = Bucket {
            store: Arc::new(object_store::memory::InMemory::new()),
            age_key: None,
        };
        for (number, cluster_id) in [(1, 0xa), (2, 0xe), (3, 0xb), (4, 0xd)] {
            let start = TimelineStart {
                position: Position {
                    cluster_id,
                    revision: 1,
                    digest: 0,
                },
                time_ms: 1,
                reason: String::new(),
            };
            bucket.create_timeline(number, &start).await.unwrap();
        }

        for (id, expected) in [("b", [1, 3]), ("c", [1, 4])] {
            let mut timelines = Timeline::open_all(&bucket).await.unwrap();
            retain_line(&mut timelines, id, &BTreeSet::from(["a", "d"]));
            let numbers: Vec<_> = timelines.iter().map(|it| it.number).collect();
            assert_eq!(numbers, expected);
        }
    }
}
