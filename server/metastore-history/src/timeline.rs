//! Reads a timeline: a part of the archive without a gap.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use futures::{StreamExt, stream};
use tokio::time::timeout;

use crate::bucket::{Bucket, ChangeFile, Heartbeat, SnapshotFile, TimelineStart, UnreadableFile};
use crate::cluster::Cluster;
use crate::format::{Changes, Event, History, Position};
use crate::snapshot::Snapshot;
use crate::text::{RestorePoint, SECOND_MS, format_time, later_valid_time};

const MAX_CONCURRENT_FETCHES: usize = 8;
/// How many extra unmerged files from before the start revision are read: the files of two
/// archivers can overlap.
const OVERLAP_FILES: usize = 2;
/// How many times a reader lists the files, since an archiver may merge and delete listed files
/// before they are read.
const LIST_ATTEMPTS_MAX: usize = 3;
/// The time of a change is only known as an interval. If a restore point falls inside that
/// interval, the change is excluded; but if the interval is longer than this limit, the restore
/// point is rejected.
const UNCERTAINTY_MAX_MS: i64 = 2 * SECOND_MS;
/// How many revisions [`Timeline::has_diverged`] compares, and how long it may take.
const COMPARED_REVISIONS: i64 = 256;
const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);
const TOO_OLD: &str =
    "the restore point is older than the archive; `status` shows where the archive starts";

/// The end of a timeline.
#[derive(Clone, Copy, Debug)]
pub struct TimelineEnd {
    pub position: Position,
    /// The timeline has every change up to this time.
    pub complete_ms: i64,
}

/// Damage after the last readable revision of a timeline.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Damage {
    #[error("the archive is readable only up to revision {revision}: {cause}")]
    Unreadable { revision: i64, cause: String },
    #[error(
        "the archive is readable only up to revision {revision}: the files up to revision {until} are missing"
    )]
    Missing { revision: i64, until: i64 },
}

/// A range of revisions that is not covered by any readable file.
#[derive(Debug, thiserror::Error)]
#[error("timeline {timeline} is missing revisions {first} to {last}{cause}")]
pub struct MissingRevisions {
    timeline: u32,
    first: i64,
    pub last: i64,
    cause: String,
}

/// A timeline with the list of its files.
#[derive(Clone)]
pub struct Timeline {
    pub bucket: Bucket,
    pub number: u32,
    pub start: TimelineStart,
    /// `heartbeat.json`. Read before the files are listed, so the listing must cover the
    /// heartbeat's revision.
    heartbeat: Option<Heartbeat>,
    pub changes: Vec<ChangeFile>,
    pub snapshots: Vec<SnapshotFile>,
}

impl Timeline {
    /// Lists a timeline's files. Returns `None` if the timeline does not exist.
    pub async fn open(bucket: &Bucket, number: u32) -> anyhow::Result<Option<Self>> {
        let start = bucket.timeline_start(number).await?;
        let heartbeat = bucket.heartbeat(number).await?;
        let (changes, snapshots) = bucket.files(number).await?;

        let infer_start = || {
            let first_change = changes
                .first()
                .map(|file| (file.first_revision - 1, file.written_ms));
            let (revision, time_ms) = snapshots
                .first()
                .map(|file| (file.revision, file.time_ms))
                .or(first_change)?;
            let reason = "its timeline.json is missing or damaged".to_owned();
            Some(TimelineStart {
                position: Position {
                    revision,
                    ..Position::default()
                },
                time_ms,
                reason,
            })
        };

        let start = start.or_else(infer_start);
        Ok(start.map(|start| Self {
            bucket: bucket.clone(),
            number,
            start,
            heartbeat,
            changes,
            snapshots,
        }))
    }

    /// Lists all timelines, oldest first.
    pub async fn open_all(bucket: &Bucket) -> anyhow::Result<Vec<Self>> {
        let mut timelines = Vec::new();
        for number in bucket.timeline_numbers().await? {
            timelines.extend(Self::open(bucket, number).await?);
        }
        Ok(timelines)
    }

    /// Returns timeline `number`, or all timelines if it is `None`. Fails if the result would be
    /// empty.
    pub async fn open_selected(bucket: &Bucket, number: Option<u32>) -> anyhow::Result<Vec<Self>> {
        let mut timelines = Self::open_all(bucket).await?;
        let is_archive = !timelines.is_empty();
        let is_selected = |other: u32| number.is_none_or(|number| other == number);
        timelines.retain(|timeline| is_selected(timeline.number));
        if timelines.is_empty() {
            for other in bucket.timeline_numbers().await? {
                ensure!(
                    !(is_selected(other) && bucket.is_timeline_start_damaged(other).await?),
                    "timeline {other} has a damaged timeline.json, and no snapshots or changes; \
                     use another timeline, or another copy of the archive"
                );
            }
        }
        ensure!(
            is_archive,
            "--from is not an archive; use the location that was passed to `archive --to`"
        );
        ensure!(
            !timelines.is_empty(),
            "there is no such timeline; `status` lists the timelines"
        );
        Ok(timelines)
    }

    /// Returns the ID of the cluster that wrote the timeline, in hexadecimal. It is 0 if unknown.
    pub fn cluster_id(&self) -> String {
        format!("{:x}", self.start.position.cluster_id)
    }

    /// Returns the oldest retained revision. An intact timeline has every change after it.
    pub fn oldest_revision(&self) -> i64 {
        let before_changes = self
            .changes
            .first()
            .map_or(self.start.position.revision, |file| file.first_revision - 1);
        self.snapshots
            .first()
            .map_or(before_changes, |file| file.revision.min(before_changes))
    }

    /// Returns the last readable position of the timeline, and any damage beyond that position.
    pub async fn end(&self) -> anyhow::Result<(TimelineEnd, Option<Damage>)> {
        let mut result = self.end_from_listing().await?;
        // An archiver may have merged the last files during or after the listing.
        for _ in 1..LIST_ATTEMPTS_MAX {
            if !matches!(result, None | Some((_, Some(Damage::Missing { .. })))) {
                break;
            }
            let (changes, _) = self.bucket.files(self.number).await?;
            result = Self {
                changes,
                ..self.clone()
            }
            .end_from_listing()
            .await?;
        }
        result.context("the last file of the archive has disappeared; try again")
    }

    /// Finds the end among the listed files. `None` if one of them was deleted.
    async fn end_from_listing(&self) -> anyhow::Result<Option<(TimelineEnd, Option<Damage>)>> {
        let mut end = TimelineEnd {
            position: self.start.position,
            complete_ms: self.start.time_ms,
        };
        let mut damage = None;

        // The archiver merges small files into large files. An unmerged file can overlap the last
        // merged file.
        for is_merged in [true, false] {
            for file in self
                .changes
                .iter()
                .rev()
                .filter(|file| file.is_merged == is_merged)
            {
                let history = match self.bucket.read(&file.name).await {
                    Ok(Some(history)) => history,
                    Ok(None) => return Ok(None),
                    Err(error) => {
                        let error: UnreadableFile = error.downcast()?;
                        let file_damage =
                            (file.first_revision, error.to_string(), error.is_wrong_key);
                        damage = damage.max(Some(file_damage));
                        if error.is_wrong_key { break } else { continue }
                    }
                };
                if history.last_revision() > end.position.revision {
                    end = TimelineEnd {
                        position: history.end(),
                        complete_ms: history.complete_ms,
                    };
                }
                break;
            }
        }

        let revision = end.position.revision;
        let mut damage = match damage.filter(|(first, ..)| *first > revision) {
            Some((_, cause, true)) => bail!("{cause}; use the right --age-key-file"),
            damage => damage.map(|(_, cause, _)| Damage::Unreadable { revision, cause }),
        };

        match self.heartbeat {
            Some(heartbeat) if heartbeat.revision <= revision => {
                end.complete_ms = later_valid_time(end.complete_ms, heartbeat.time_ms)
            }
            Some(heartbeat) => {
                damage = damage.or(Some(Damage::Missing {
                    revision,
                    until: heartbeat.revision,
                }))
            }
            None => {}
        }
        Ok(Some((end, damage)))
    }

    /// Returns the file that contains a revision, or begins right after it.
    pub async fn file_containing(&self, revision: i64) -> anyhow::Result<Option<History>> {
        for file in self.files_between(revision - 1, revision + 1).iter().rev() {
            match self.bucket.read(&file.name).await {
                Ok(Some(history)) if history.position(revision).is_some() => {
                    return Ok(Some(history));
                }
                Err(error) if !error.is::<UnreadableFile>() => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Whether the cluster's history differs from this timeline just before `revision`; false if
    /// the comparison fails. Comparing only `revision` is not enough: after a snapshot restore,
    /// the same write (e.g. an unlock) can recur at the same revision.
    pub async fn has_diverged(&self, cluster: &Cluster, revision: i64) -> bool {
        let compare = async {
            let after = self.oldest_revision().max(revision - COMPARED_REVISIONS);
            let mut archived: Option<History> = None;
            let add = |history| {
                match &mut archived {
                    Some(archived) => archived.append(history),
                    None => archived = Some(history),
                }
                Ok(())
            };
            self.read(after, revision, add).await?;
            match archived {
                Some(archived) => cluster.diverges_from(&archived).await,
                None => Ok(false),
            }
        };
        matches!(timeout(COMPARE_TIMEOUT, compare).await, Ok(Ok(true)))
    }

    /// Returns the files that may contain revisions in `(after, until]`.
    fn files_between(&self, after: i64, until: i64) -> Vec<ChangeFile> {
        let split = self
            .changes
            .partition_point(|file| file.first_revision <= after + 1);
        let (earlier, later) = self.changes.split_at(split);
        let merged = earlier.iter().rfind(|file| file.is_merged);
        let unmerged = earlier
            .iter()
            .rev()
            .filter(|file| !file.is_merged)
            .take(1 + OVERLAP_FILES);
        let later = later.iter().take_while(|file| file.first_revision <= until);
        let mut files: Vec<_> = merged
            .into_iter()
            .chain(unmerged)
            .chain(later)
            .cloned()
            .collect();
        files.sort_by_key(|file| file.first_revision);
        files
    }

    /// Returns how many bytes a reader fetches for these revisions.
    pub fn bytes_between(&self, after: i64, until: i64) -> u64 {
        self.files_between(after, until)
            .iter()
            .map(|file| file.bytes)
            .sum()
    }

    /// Visits each revision in `(after, until]` exactly once, file by file.
    ///
    /// # Errors
    /// [`MissingRevisions`] at the first gap; all earlier revisions have been visited, and the
    /// caller can resume after [`MissingRevisions::last`]. Errors from the bucket and from
    /// `visit` are propagated.
    pub async fn read(
        &self,
        mut after: i64,
        until: i64,
        mut visit: impl FnMut(History) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut timeline = self.clone();
        let mut position = None;
        let mut missing_until = until;
        let mut cause = String::new();

        for _ in 0..LIST_ATTEMPTS_MAX {
            if after >= until {
                return Ok(());
            }

            missing_until = until;
            let fetches = stream::iter(timeline.files_between(after, until))
                .map(|file| async { (self.bucket.fetch(&file.name).await, file) });
            let mut fetches = fetches.buffered(MAX_CONCURRENT_FETCHES);
            while let Some((encoded, file)) = fetches.next().await {
                let Some(encoded) = encoded? else { continue };
                let mut history = match self.bucket.decode(&file.name, &encoded) {
                    Ok(history) if history.last_revision() <= after => continue,
                    Ok(history) => history,
                    // Another file may have the same revisions.
                    Err(error) if error.is::<UnreadableFile>() => {
                        cause = format!(": {error}");
                        continue;
                    }
                    Err(error) => return Err(error),
                };

                if history.base.revision > after {
                    missing_until = history.base.revision;
                    break;
                }
                history.truncate_through(after);
                ensure!(
                    position.is_none_or(|position| position == history.base),
                    "{} belongs to a different history than the file before it; choose a restore point up to revision {after}",
                    file.name
                );

                position = Some(history.end());
                history.changes.retain_mut(|changes| {
                    changes.events.retain(|event| event.revision() <= until);
                    !changes.events.is_empty()
                });
                after = history.last_revision();
                visit(history)?;
                if after >= until {
                    return Ok(());
                }
            }
            timeline.changes = self.bucket.files(self.number).await?.0;
        }

        let next = self
            .snapshots
            .iter()
            .find(|snapshot| snapshot.revision >= missing_until);
        let advice = next.map(|next| format!(", or from revision {} on", next.revision));
        let missing = MissingRevisions {
            timeline: self.number,
            first: after + 1,
            last: missing_until,
            cause,
        };
        let text = format!(
            "{missing}; choose a restore point before the gap{}",
            advice.unwrap_or_default()
        );
        Err(anyhow::Error::new(missing).context(text))
    }

    /// Verifies that all snapshots, and all changes up to revision `until`, are readable.
    pub async fn verify(&self, until: i64, scratch_dir: &Path) -> anyhow::Result<()> {
        self.read(self.oldest_revision(), until, |_| Ok(())).await?;
        ensure!(
            !self.snapshots.is_empty(),
            "it has no snapshot, so no restore point can be exported"
        );
        let Bucket { store, age_key } = &self.bucket;
        for file in &self.snapshots {
            Snapshot::download(store, &file.name, age_key.clone(), scratch_dir).await?;
        }
        Ok(())
    }

    /// Returns the revision that was current at `time_ms`, which must not be later than `end`.
    pub async fn revision_at(&self, time_ms: i64, end: &TimelineEnd) -> anyhow::Result<i64> {
        // Start at the last snapshot up to `time_ms`, so that damage in earlier files cannot fail
        // the search.
        let snapshot = self
            .snapshots
            .iter()
            .rfind(|snapshot| snapshot.time_ms <= time_ms);
        let mut low = snapshot
            .map_or(0, |snapshot| snapshot.revision)
            .max(self.oldest_revision());
        let mut high = end.position.revision;

        // Binary search: the target revision is between `low` and `high`.
        let mut files = &self.changes[self
            .changes
            .partition_point(|file| file.first_revision <= low)..];
        while let Some(middle) = files.get(files.len() / 2)
            && let Ok(Some(history)) = self.bucket.read(&middle.name).await
        {
            if history
                .changes
                .first()
                .is_some_and(|first| first.until_ms <= time_ms)
            {
                low = middle.first_revision;
                files = &files[files.len() / 2 + 1..];
            } else {
                high = middle.first_revision;
                files = &files[..files.len() / 2];
            }
        }

        let mut revision = low;
        let mut next_change_interval = None;
        let collect = |history: History| {
            for Changes {
                after_ms,
                until_ms,
                events,
            } in history.changes
            {
                if until_ms > time_ms {
                    next_change_interval.get_or_insert((after_ms, until_ms));
                } else if next_change_interval.is_none() {
                    revision = events.last().map_or(revision, Event::revision);
                }
            }
            Ok(())
        };
        let read_result = self.read(low, high, collect).await;

        let Some((after_ms, until_ms)) = next_change_interval else {
            return read_result.map(|()| revision);
        };
        ensure!(
            after_ms >= time_ms || until_ms - after_ms <= UNCERTAINTY_MAX_MS,
            "the changes made between {} and {} reached the archiver late, so their times are not known; they begin with revision {}; \
             choose a revision with `log`, and pass it as --at",
            format_time(after_ms),
            format_time(until_ms),
            revision + 1
        );

        let is_pruned =
            revision == self.oldest_revision() && revision > self.start.position.revision;
        ensure!(snapshot.is_some() || !is_pruned, TOO_OLD);
        Ok(revision)
    }

    /// Returns the base snapshot for `revision`. Prefers one taken no later than `time_ms`, to
    /// exclude later auth changes.
    pub fn snapshot_for(
        &self,
        revision: i64,
        time_ms: Option<i64>,
    ) -> anyhow::Result<&SnapshotFile> {
        let mut usable = self
            .snapshots
            .iter()
            .filter(|snapshot| snapshot.revision <= revision);
        let is_before =
            |snapshot: &&SnapshotFile| time_ms.is_none_or(|time| snapshot.time_ms <= time);
        usable.clone().rfind(is_before).or(usable.next()).ok_or_else(|| match self.snapshots.first() {
            Some(first) => anyhow!(
                "revision {revision} is older than the first snapshot of timeline {}; choose a restore point from revision {} on",
                self.number,
                first.revision
            ),
            None => anyhow!("timeline {} has no snapshot yet; see the log of `archive`", self.number),
        })
    }

    /// Downloads the snapshot that [`Self::snapshot_for`] selects, falling back to the preceding
    /// one.
    pub async fn download(
        &self,
        revision: i64,
        time_ms: Option<i64>,
        scratch_dir: &Path,
    ) -> anyhow::Result<Snapshot> {
        let best = self.snapshot_for(revision, time_ms)?;
        let mut earlier_files = self
            .snapshots
            .iter()
            .rev()
            .skip_while(|file| file.name != best.name)
            .skip(1);
        let mut file = best;

        loop {
            let snapshot = Snapshot::download(
                &self.bucket.store,
                &file.name,
                self.bucket.age_key.clone(),
                scratch_dir,
            )
            .await;
            let error = match snapshot {
                Ok(snapshot) if snapshot.revision == file.revision => return Ok(snapshot),
                Ok(snapshot) => {
                    anyhow!(
                        "{} is at an unexpected revision: {}",
                        file.name,
                        snapshot.revision
                    )
                }
                Err(error) => error,
            };

            if file.name != best.name {
                return Err(error);
            }
            let Some(earlier) = earlier_files.next() else {
                return Err(error);
            };
            eprintln!(
                "{}; using the previous snapshot",
                crate::text::error_chain(&error)
            );
            file = earlier;
        }
    }
}

/// Returns the timeline and the revision of a restore point; by default, the end of the newest
/// timeline. After a restore, several timelines can have the same revision; the newest one is used.
pub async fn locate(
    timelines: &[Timeline],
    point: Option<RestorePoint>,
) -> anyhow::Result<(&Timeline, i64)> {
    let mut next: Option<&Timeline> = None;
    for timeline in timelines.iter().rev() {
        let starts_early_enough = match point {
            None => true,
            Some(RestorePoint::Revision(revision)) => timeline.oldest_revision() <= revision,
            Some(RestorePoint::TimeMs(time_ms)) => timeline.start.time_ms <= time_ms,
        };
        if !starts_early_enough {
            next = Some(timeline);
            continue;
        }

        let (end, damage) = timeline.end().await?;
        let last = end.position.revision;
        let newest_snapshot = timeline
            .snapshots
            .last()
            .map_or(0, |snapshot| snapshot.revision);
        match point {
            None if damage.is_none() => return Ok((timeline, last.max(newest_snapshot))),
            Some(RestorePoint::Revision(revision))
                if revision <= last || revision == newest_snapshot =>
            {
                return Ok((timeline, revision));
            }
            Some(RestorePoint::TimeMs(time_ms)) if time_ms <= end.complete_ms => {
                return Ok((timeline, timeline.revision_at(time_ms, &end).await?));
            }
            _ => {}
        }

        if let Some(damage) = damage {
            bail!("{damage}; choose a restore point with --at");
        }
        let end_text = format!(
            "timeline {} ends at {}, revision {last}",
            timeline.number,
            format_time(end.complete_ms)
        );
        match next {
            None => bail!(
                "the restore point is not archived yet: {end_text}; wait a few seconds, or choose an older timeline with --timeline"
            ),
            Some(Timeline { start, .. }) => bail!(
                "the restore point is in a gap: {end_text}, and the next one begins at {}, revision {}, because {}",
                format_time(start.time_ms),
                start.position.revision,
                start.reason
            ),
        }
    }
    bail!(TOO_OLD)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{Bucket, Timeline};

    async fn open_error(bucket: &Bucket, number: Option<u32>) -> String {
        let result = Timeline::open_selected(bucket, number).await;
        result.map(drop).unwrap_err().to_string()
    }

    #[tokio::test]
    async fn a_damaged_timeline_is_not_reported_as_missing() {
        let bucket = Bucket {
            store: Arc::new(object_store::memory::InMemory::new()),
            age_key: None,
        };
        assert!(open_error(&bucket, None).await.contains("not an archive"));

        let created = bucket.create("000001/timeline.json", "{".into()).await;
        assert!(created.unwrap());
        for number in [None, Some(1)] {
            let error = open_error(&bucket, number).await;
            assert!(error.contains("damaged timeline.json"), "{error}");
        }
    }
}
