//! The settings of a keeper, and the state that its tasks share.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::spool::Spool;
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::format::Position;
use crate::status::{Status, seconds_since};
use crate::timeline::End;

/// How many intervals pass between two writes of `seen.json`, and how many pass until a keeper counts as gone.
pub const SEEN_INTERVALS: u32 = 12;
pub const GONE_INTERVALS: u32 = 2 * SEEN_INTERVALS;

/// A keeper.
pub struct Keeper {
    pub cluster: Cluster,
    pub bucket: Bucket,
    pub spool: Spool,
    /// Time between two files.
    pub interval: Duration,
    /// Time between two joins of small files, and the least time between two snapshots for many changes.
    pub join_interval: Duration,
    pub retention: Duration,
    pub kubernetes_prefix: String,
    pub started_ms: i64,
    pub progress: Mutex<Progress>,
}

/// The state of a keeper.
#[derive(Default)]
pub struct Progress {
    /// The newest timeline and its end, once it has this cluster's changes.
    pub stored: Option<(u32, End)>,
    /// The time up to which the bucket itself says that it has every change. That of `stored` can be later.
    pub uploaded_ms: i64,
    /// Whether another keeper has written the last file.
    pub is_spare: bool,
    /// Of all files of changes that this process has written.
    pub uploaded_bytes: u64,
    /// By this process. After its bucket was emptied, a new one can have the number of the old one.
    pub timelines_begun: u32,
    /// From the last list of the bucket.
    pub listed: Status,
    /// The present fault of each task.
    errors: BTreeMap<&'static str, String>,
}

impl Keeper {
    /// Notes that the cluster had no change after this position until a time.
    pub fn confirm(&self, position: Position, time_ms: i64) {
        if let Some((_, end)) = &mut self.progress.lock().stored
            && end.position == position
        {
            end.complete_ms = crate::text::later(end.complete_ms, time_ms);
        }
    }

    /// Notes how a task's attempt has ended, and logs it if the last one ended differently. `task` completes "cannot …".
    pub fn report(&self, task: &'static str, error: Option<&anyhow::Error>) {
        let errors = &mut self.progress.lock().errors;
        match error {
            Some(error) => {
                let cause = crate::text::cause(error);
                if errors.insert(task, cause.clone()).is_none_or(|before| before != cause) {
                    tracing::error!(error = cause, "cannot {task}; trying again");
                }
            }
            None if errors.remove(task).is_some() => tracing::info!("can {task} again"),
            None => {}
        }
    }

    pub fn status(&self) -> Status {
        let progress = self.progress.lock();
        let errors = progress.errors.iter().map(|(task, cause)| format!("cannot {task}: {cause}"));
        let mut status = Status {
            lag_seconds: seconds_since(self.started_ms),
            error: errors.collect::<Vec<_>>().join("; "),
            ..progress.listed.clone()
        };
        if let Some((_, end)) = progress.stored {
            status.set_end(end);
            status.until = Some(crate::text::time(progress.uploaded_ms));
        }
        status
    }
}
