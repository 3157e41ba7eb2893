//! `status`: shows the time span that an archive covers.

use std::path::Path;

use serde::Serialize;

use crate::bucket::Bucket;
use crate::lines::is_shared;
use crate::text::{format_time, now_ms};
use crate::timeline::{MissingRevisions, Timeline, TimelineEnd};

/// The state of an archive.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The oldest restore point that can be exported.
    pub from: Option<String>,
    /// Every change up to this time is archived.
    pub until: Option<String>,
    pub revision: i64,
    pub lag_seconds: f64,
    pub gaps: usize,
    pub last_gap: Option<String>,
    /// The archiver's current error.
    pub error: String,
    pub timelines: Vec<TimelineStatus>,
    #[serde(skip)]
    pub is_shared: bool,
}

/// The state of one timeline, which is a part of the archive without a gap.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TimelineStatus {
    number: u32,
    cluster_id: String,
    #[serde(skip)]
    follows_gap: bool,
    began: String,
    reason: String,
    from: Option<String>,
    from_revision: Option<i64>,
    until: Option<String>,
    revision: Option<i64>,
    snapshots: usize,
    bytes: u64,
}

impl Status {
    /// Builds a partial status from the file listings, without reading the files. In a shared
    /// archive, a cluster's first timeline follows a deliberate restore, which is not a gap.
    pub fn from_timelines(timelines: &[Timeline], is_shared: bool) -> Self {
        let describe = |(index, timeline): (usize, &Timeline)| {
            let cluster_id = timeline.cluster_id();
            let mut earlier = timelines[..index].iter();
            let follows_gap = earlier.any(|it| !is_shared || it.cluster_id() == cluster_id);
            let first = timeline.snapshots.first();
            let snapshot_sizes = timeline.snapshots.iter().map(|file| file.bytes);
            TimelineStatus {
                number: timeline.number,
                cluster_id,
                follows_gap,
                began: format_time(timeline.start.time_ms),
                reason: timeline.start.reason.clone(),
                from: first.map(|file| format_time(file.time_ms)),
                from_revision: first.map(|file| file.revision),
                until: None,
                revision: None,
                snapshots: timeline.snapshots.len(),
                bytes: snapshot_sizes
                    .chain(timeline.changes.iter().map(|file| file.bytes))
                    .sum(),
            }
        };
        let timelines: Vec<_> = timelines.iter().enumerate().map(describe).collect();
        let after_gaps: Vec<_> = timelines.iter().filter(|it| it.follows_gap).collect();
        Self {
            from: timelines.iter().find_map(|timeline| timeline.from.clone()),
            gaps: after_gaps.len(),
            last_gap: after_gaps.last().map(|timeline| timeline.began.clone()),
            timelines,
            is_shared,
            ..Self::default()
        }
    }

    /// Sets the end of the newest timeline.
    pub fn set_end(&mut self, end: TimelineEnd) {
        self.until = Some(format_time(end.complete_ms));
        self.revision = end.position.revision;
        self.lag_seconds = seconds_since(end.complete_ms);
    }

    /// Reads the status from the bucket. If `verify_scratch_dir` is given, also verifies all files.
    pub async fn read(
        bucket: &Bucket,
        number: Option<u32>,
        verify_scratch_dir: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let timelines = Timeline::open_selected(bucket, number).await?;
        let mut status = Self::from_timelines(&timelines, is_shared(bucket).await?);
        for (index, timeline) in timelines.iter().enumerate() {
            let (mut end, damage) = timeline.end().await?;
            // A new timeline's first snapshot can be newer than its last change file.
            end.complete_ms = end
                .complete_ms
                .max(timeline.snapshots.first().map_or(0, |file| file.time_ms));
            status.set_end(end);
            let entry = &mut status.timelines[index];
            entry.until = status.until.clone();
            entry.revision = Some(status.revision);
            let mut problem = damage.map(anyhow::Error::from);
            if let (None, Some(directory)) = (&problem, verify_scratch_dir) {
                problem = timeline
                    .verify(end.position.revision, directory)
                    .await
                    .err();
            }
            if let Some(problem) = problem {
                let cause = crate::text::error_chain(&problem);
                status.error = if problem.is::<MissingRevisions>() {
                    cause
                } else {
                    format!("timeline {}: {cause}", timeline.number)
                };
            }
        }
        Ok(status)
    }

    pub fn lines(&self) -> Vec<String> {
        let restore_point = |time: &Option<String>, revision: Option<i64>| {
            Some(format!("{} (revision {})", time.as_ref()?, revision?))
        };
        let mut lines = Vec::new();
        for timeline in &self.timelines {
            if timeline.follows_gap {
                lines.push(format!("gap until {}: {}", timeline.began, timeline.reason));
            }
            let owner = format!(" of the cluster {}", timeline.cluster_id);
            lines.push(format!(
                "timeline {}{}: from {} until {}; {}, {}",
                timeline.number,
                if self.is_shared { &owner } else { "" },
                restore_point(&timeline.from, timeline.from_revision)
                    .unwrap_or("its first snapshot, which is missing,".into()),
                restore_point(&timeline.until, timeline.revision).unwrap_or_default(),
                crate::text::count(timeline.snapshots, "snapshot"),
                metastore_proto::human_bytes(timeline.bytes),
            ));
        }
        lines.push(format!(
            "the newest restore point is {:.0} s old; in an idle cluster, the restore point advances once a minute",
            self.lag_seconds
        ));
        lines
    }
}

pub fn seconds_since(time_ms: i64) -> f64 {
    (now_ms() - time_ms).max(0) as f64 / 1000.0
}
