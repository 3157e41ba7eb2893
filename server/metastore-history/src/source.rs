//! The sources of past revisions: the cluster, a snapshot file, or an archive.

use std::path::Path;

use metastore_object_stores::Location;
use metastore_object_stores::artifact::{COMPRESSED_SUFFIX, ENCRYPTED_SUFFIX};

use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::lines::{Wanted, open_timelines};
use crate::progress::ProgressReporter;
use crate::snapshot::Snapshot;
use crate::timeline::Timeline;

/// The flags that choose a source.
#[derive(Default, clap::Args)]
pub struct Flags {
    /// Where to read the history: an archive (as passed to `archive --to`) or a snapshot file,
    /// including an operator backup in a bucket [default: the revisions that the cluster has not
    /// compacted]
    #[arg(long, value_name = "LOCATION")]
    pub from: Option<String>,
    /// Read only this timeline of an archive. A timeline is a part of the archive without a gap;
    /// `status` lists them [default: the newest that has the restore point]
    #[arg(long, value_name = "NUMBER", requires = "from")]
    pub timeline: Option<u32>,
}

/// A source of past revisions.
pub enum Source {
    Cluster,
    Snapshot(Snapshot),
    /// The archive's timelines, oldest first. Never empty.
    Archive(Vec<Timeline>),
}

impl Flags {
    pub async fn open(
        &self,
        cluster: &Cluster,
        age_key: Option<String>,
        tmp_dir: &Path,
    ) -> anyhow::Result<Source> {
        let Some(from) = &self.from else {
            return Ok(Source::Cluster);
        };

        let _progress = ProgressReporter::with_message("Reading --from");
        let is_artifact = from.ends_with(COMPRESSED_SUFFIX) || from.ends_with(ENCRYPTED_SUFFIX);
        let is_remote = from.contains("://");
        let is_file = if is_remote {
            is_artifact || from.ends_with(".db")
        } else {
            Path::new(from).is_file()
        };

        if !is_file {
            let bucket = Bucket {
                store: Location::parse(from)?.open()?,
                age_key,
            };
            let wanted = self
                .timeline
                .map_or(Wanted::Cluster(cluster), Wanted::Timeline);
            return Ok(Source::Archive(
                open_timelines(from, &bucket, wanted).await?,
            ));
        }

        anyhow::ensure!(
            self.timeline.is_none(),
            "a snapshot file has no timelines; omit --timeline"
        );
        if !is_artifact && !is_remote {
            return Ok(Source::Snapshot(Snapshot::open(Path::new(from))?));
        }

        let (directory, name) = from.rsplit_once('/').unwrap_or((".", from));
        let store = Location::parse(&format!("{directory}/"))?.open()?;
        Ok(Source::Snapshot(
            Snapshot::download(&store, name, age_key, tmp_dir).await?,
        ))
    }
}
