//! The settings of an archiver, and the state that its tasks share.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use metastore_proto::etcdserverpb::{AlarmType, StatusRequest, StatusResponse};
use metastore_proto::rpc;
use parking_lot::Mutex;

use super::spool::Spool;
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::format::Position;
use crate::lines::Lineage;
use crate::status::{Status, seconds_since};
use crate::timeline::TimelineEnd;

/// How often `heartbeat.json` is written, and how long it stays valid, in upload intervals.
pub const HEARTBEAT_INTERVALS: u32 = 12;
pub const HEARTBEAT_TTL_INTERVALS: u32 = 2 * HEARTBEAT_INTERVALS;

pub struct Archiver {
    pub cluster: Cluster,
    pub bucket: Bucket,
    /// `None` unless the archive is shared with other clusters.
    pub lineage: Option<Lineage>,
    pub spool: Spool,
    /// The upload interval.
    pub interval: Duration,
    /// Interval between merges of small files, and minimum interval between snapshots triggered by
    /// write volume.
    pub merge_interval: Duration,
    /// `None` means the retention that is stored with the archive.
    pub retention: Option<Duration>,
    pub may_shorten_retention: bool,
    pub cache_bytes: usize,
    pub started_ms: i64,
    pub started: std::time::Instant,
    pub progress: Mutex<Progress>,
}

#[derive(Default)]
pub struct Progress {
    /// The number and end of the newest timeline (a run of archived revisions without a gap).
    /// `None` until that timeline contains this cluster's changes.
    pub archived: Option<(u32, TimelineEnd)>,
    /// The uploaded files are complete up to this time. Unlike `archived`, it is not advanced by
    /// polls of an idle cluster.
    pub uploaded_ms: i64,
    /// Where the latest watch started. Cleared once the archive, up to this position, is known to
    /// match the cluster.
    pub unchecked_start: Option<Position>,
    /// Whether this archiver is on standby, because another archiver wrote the newest change file.
    pub is_standby: bool,
    /// Total size of the change files that this process has written, or found written by another
    /// archiver.
    pub uploaded_bytes: u64,
    /// Lets maintenance detect a new timeline even if its number is reused, which happens after
    /// the bucket is emptied.
    pub timelines_started: u32,
    /// Whether the cache of previous values exceeded its limit. If so, later watches do not use
    /// the cache.
    pub has_cache_overflowed: bool,
    /// The status from the last listing of the bucket.
    pub listed_status: Status,
    /// The current error of each task.
    errors: BTreeMap<&'static str, String>,
}

impl Archiver {
    /// Fails if the cluster has a `CORRUPT` alarm, with which a live migration fences its source.
    /// Such a cluster still serves reads and looks idle, while the changes happen elsewhere.
    pub async fn check_not_fenced(&self) -> anyhow::Result<()> {
        // Read the status instead of listing the alarms, which would add an entry to etcd's Raft
        // log.
        let status: StatusResponse = self
            .cluster
            .call(&rpc::STATUS, &StatusRequest::default())
            .await?;
        ensure!(
            !status.errors.iter().any(|error| is_corrupt_alarm(error)),
            "the cluster has a CORRUPT alarm, so its data is stale or inconsistent; after a live \
             migration, point --endpoints at the new cluster"
        );
        Ok(())
    }

    /// Records that the cluster had no change after `position` up to `time_ms`.
    pub fn confirm_unchanged(&self, position: Position, time_ms: i64) {
        if let Some((_, end)) = &mut self.progress.lock().archived
            && end.position == position
        {
            end.complete_ms = crate::text::later_valid_time(end.complete_ms, time_ms);
        }
    }

    /// Records a task's result, and logs it if it changed. `task` is a verb phrase, such as "watch
    /// the cluster".
    pub fn report(&self, task: &'static str, error: Option<&anyhow::Error>) {
        let errors = &mut self.progress.lock().errors;
        match error {
            Some(error) => {
                let cause = crate::text::error_chain(error);
                if errors
                    .insert(task, cause.clone())
                    .is_none_or(|before| before != cause)
                {
                    tracing::error!(error = cause, "cannot {task}; retrying");
                }
            }
            None if errors.remove(task).is_some() => tracing::info!("can {task} again"),
            None => {}
        }
    }

    pub fn status(&self) -> Status {
        let progress = self.progress.lock();
        let errors = progress
            .errors
            .iter()
            .map(|(task, cause)| format!("cannot {task}: {cause}"));
        let mut status = Status {
            lag_seconds: seconds_since(self.started_ms),
            error: errors.collect::<Vec<_>>().join("; "),
            ..progress.listed_status.clone()
        };
        if let Some((_, end)) = progress.archived {
            status.set_end(end);
            status.until = Some(crate::text::format_time(progress.uploaded_ms));
        }
        status
    }
}

/// Whether an entry of `Status.errors` is a `CORRUPT` alarm, such as `memberID:7 alarm:CORRUPT`.
///
/// etcd prints the alarm with Go's protobuf library, which deliberately separates the fields with
/// one space in some builds and with two in others. The alarm must be at the start of the entry,
/// because other errors may quote a key.
fn is_corrupt_alarm(error: &str) -> bool {
    let mut fields = error.split_whitespace();
    let first = fields.find(|field| !field.starts_with("memberID:"));
    first.and_then(|field| field.strip_prefix("alarm:")) == Some(AlarmType::Corrupt.as_str_name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_is_recognized_in_every_build_of_etcd() {
        for alarm in [
            "memberID:7 alarm:CORRUPT",
            "memberID:7  alarm:CORRUPT",
            "memberID:7 alarm:CORRUPT ",
            "alarm:CORRUPT",
        ] {
            assert!(is_corrupt_alarm(alarm), "{alarm:?}");
        }

        for other in ["memberID:7  alarm:NOSPACE", "the key alarm:CORRUPT", ""] {
            assert!(!is_corrupt_alarm(other), "{other:?}");
        }
    }
}
