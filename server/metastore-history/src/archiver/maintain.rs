//! Periodic maintenance of an archive: takes snapshots, merges small files, and applies the
//! retention. An archive consists of timelines: runs of revisions without a gap. A small file is a
//! change file that has not been merged yet.

use std::collections::HashMap;
use std::io::Seek as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use metastore_object_stores::artifact;
use tokio::time::sleep;

use super::state::{Archiver, HEARTBEAT_INTERVALS, HEARTBEAT_TTL_INTERVALS};
use crate::bucket::{Bucket, SnapshotFile, UnreadableFile};
use crate::cluster::MAX_CONCURRENT_CALLS;
use crate::format::{Event, History};
use crate::lines::{retain_line, settings_of};
use crate::snapshot::{Snapshot, scratch_file};
use crate::status::Status;
use crate::text::{DAY_MS, SECOND_MS, format_duration, milliseconds, now_ms};
use crate::timeline::Timeline;

/// Maximum size of a merged file, before compression.
const MERGED_BYTES_MAX: usize = 64 << 20;
/// A snapshot is due early once the changes since the last snapshot reach this multiple of that
/// snapshot's size.
const SNAPSHOT_SIZE_RATIO: u64 = 4;
/// If anything has changed, a snapshot is due after this many merge intervals: a day by default.
const MERGES_PER_SNAPSHOT: u32 = 24;
/// A standby archiver takes a snapshot only when it is overdue by this many upload intervals: ten
/// minutes by default.
const STANDBY_SNAPSHOT_DELAY_INTERVALS: u32 = 120;
const DEFAULT_RETENTION_MS: i64 = 30 * DAY_MS;
const TICK_INTERVAL: Duration = Duration::from_millis(500);

const SNAPSHOT_TASK: &str = "take a snapshot";
const RETENTION_TASK: &str = "apply the retention period";
const LINEAGE_TASK: &str = "find the clusters that this one has replaced";
const CLEANUP_TASK: &str = "merge and delete files";

/// Runs the maintenance loop. Never returns.
pub async fn run(archiver: &Archiver) {
    let intervals_ms = |count: u32| milliseconds(archiver.interval * count);
    let mut listing: Option<(Timeline, u64)> = None;
    let mut next_check_ms = 0;
    let mut next_cleanup_ms = 0;
    let mut failures = 0;
    let mut last_timeline = (0, 0);
    let mut due_since_ms = None;
    let mut logged_retention_ms = None;
    loop {
        sleep(TICK_INTERVAL).await;
        let (archived, is_standby, timelines_started) = {
            let progress = archiver.progress.lock();
            (
                progress.archived,
                progress.is_standby,
                progress.timelines_started,
            )
        };
        let Some((number, end)) = archived else {
            continue;
        };
        let is_new_timeline = std::mem::replace(&mut last_timeline, (number, timelines_started))
            != (number, timelines_started);
        if now_ms() < next_check_ms && !is_new_timeline {
            continue;
        }
        if is_new_timeline {
            listing = None;
        }

        let snapshot_if_due = async {
            let access_version = format!(
                "{}-{}",
                archiver.cluster.auth_version().await?,
                archiver.bucket.age_keys_fingerprint()
            );
            let is_due = |(timeline, uploaded_bytes): &(Timeline, u64)| {
                let newer_bytes = archiver.progress.lock().uploaded_bytes - uploaded_bytes;
                is_snapshot_due(
                    archiver,
                    timeline,
                    end.position.revision,
                    newer_bytes,
                    &access_version,
                )
            };
            // A second archiver may have taken the snapshot already, so refresh the listing.
            if listing.as_ref().is_none_or(is_due) {
                listing = Some(list(archiver, number).await?);
            }
            if !listing.as_ref().is_some_and(is_due) {
                due_since_ms = None;
            } else if !is_standby
                || now_ms() - *due_since_ms.get_or_insert(now_ms())
                    > intervals_ms(STANDBY_SNAPSHOT_DELAY_INTERVALS)
            {
                let oldest = listing
                    .as_ref()
                    .map_or(0, |(timeline, _)| timeline.oldest_revision());
                take_snapshot(archiver, number, oldest, &access_version).await?;
                listing = Some(list(archiver, number).await?);
            }
            anyhow::Ok(())
        };
        let error = snapshot_if_due.await.err();
        archiver.report(SNAPSHOT_TASK, error.as_ref());
        // Exponential backoff: a failed snapshot can cost the cluster as much as a successful one.
        failures = if error.is_some() { failures + 1 } else { 0 };
        let intervals = if failures > 0 {
            1 << failures.min(7)
        } else {
            HEARTBEAT_INTERVALS
        };
        next_check_ms = now_ms() + intervals_ms(intervals);

        if now_ms() >= next_cleanup_ms {
            next_cleanup_ms = now_ms() + milliseconds(archiver.merge_interval);
            let clean_up = async {
                let line = Line::list(archiver, number).await?;
                let retention_ms = retention_ms(archiver, &line).await?;
                if logged_retention_ms.replace(retention_ms) != Some(retention_ms) {
                    tracing::info!(
                        retention = format_duration(retention_ms),
                        "archive files older than the retention will be deleted"
                    );
                }
                if !is_standby {
                    clean_up(archiver, &line, retention_ms).await?;
                }
                list(archiver, number).await
            };
            let result = clean_up.await;
            archiver.report(CLEANUP_TASK, result.as_ref().err());
            listing = result.ok();
        }
    }
}

/// The timelines that an archiver is responsible for: in a shared archive, those of its cluster and
/// of the clusters that it has replaced, and otherwise all.
struct Line {
    /// The timeline that is being written.
    number: u32,
    /// `None` unless the archive is shared.
    cluster_id: Option<String>,
    /// Oldest first.
    timelines: Vec<Timeline>,
    /// When the newest restore was that may yet turn out to be a drill.
    restored_ms: i64,
}

impl Line {
    async fn list(archiver: &Archiver, number: u32) -> anyhow::Result<Self> {
        let mut line = Self {
            number,
            cluster_id: None,
            timelines: Timeline::open_all(&archiver.bucket).await?,
            restored_ms: i64::MIN,
        };
        let Some(lineage) = &archiver.lineage else {
            return Ok(line);
        };

        let id = line.current()?.cluster_id();
        if line.timelines.iter().any(|it| it.cluster_id() != id) {
            // Snapshots must go on even if a record is damaged.
            let catalog = lineage.catalog().await;
            archiver.report(LINEAGE_TASK, catalog.as_ref().err());
            let catalog = catalog.unwrap_or_default();

            let ancestors = catalog.ancestors(&id);
            retain_line(&mut line.timelines, &id, &ancestors);
            let records = ancestors.iter().copied().chain([id.as_str()]);
            let records = records.filter_map(|id| catalog.record_of(id));
            let records = records.filter(|it| it.replaces.iter().any(|it| !it.is_stopped));
            line.restored_ms = records.map(|it| it.started_ms).max().unwrap_or(i64::MIN);
        }
        line.cluster_id = Some(id);
        Ok(line)
    }

    fn current(&self) -> anyhow::Result<&Timeline> {
        let number = self.number;
        let timeline = self.timelines.iter().find(|it| it.number == number);
        timeline.with_context(|| format!("timeline {number} is missing from the bucket"))
    }

    fn is_own(&self, timeline: &Timeline) -> bool {
        (self.cluster_id.as_ref()).is_none_or(|id| *id == timeline.cluster_id())
    }
}

/// Lists the bucket. Returns timeline `number` and the total bytes that this archiver has uploaded
/// so far.
async fn list(archiver: &Archiver, number: u32) -> anyhow::Result<(Timeline, u64)> {
    let line = Line::list(archiver, number).await?;
    let mut status = Status::from_timelines(&line.timelines, line.cluster_id.is_some());
    // The snapshots of the clusters that this one has replaced do not restore any of its writes.
    if let Some(id) = &line.cluster_id {
        let mut own = line.timelines.iter().filter(|it| it.cluster_id() == *id);
        status.from = status
            .from
            .filter(|_| own.any(|it| !it.snapshots.is_empty()));
    }
    let mut progress = archiver.progress.lock();
    progress.listed_status = status;
    Ok((line.current()?.clone(), progress.uploaded_bytes))
}

/// Whether a snapshot is due. `newer_bytes` is the size of the changes that were uploaded after the
/// timeline was listed.
fn is_snapshot_due(
    archiver: &Archiver,
    timeline: &Timeline,
    revision: i64,
    newer_bytes: u64,
    access_version: &str,
) -> bool {
    let Some(last) = timeline.snapshots.last() else {
        return true;
    };
    let later_files = timeline
        .changes
        .iter()
        .filter(|file| file.first_revision > last.revision);
    let bytes = later_files.map(|file| file.bytes).sum::<u64>() + newer_bytes;
    let merge_intervals = if bytes >= last.bytes * SNAPSHOT_SIZE_RATIO {
        1
    } else {
        MERGES_PER_SNAPSHOT
    };
    // An auth change requires a snapshot, because change files contain no auth data. Rotating the
    // encryption keys also requires a snapshot, so that the old keys can be retired.
    last.access_version != access_version
        || revision > last.revision
            // Clock skew can put the last snapshot's timestamp in the future.
            && (now_ms() - last.time_ms).abs() >= milliseconds(archiver.merge_interval * merge_intervals)
}

async fn take_snapshot(
    archiver: &Archiver,
    timeline: u32,
    oldest_revision: i64,
    access_version: &str,
) -> anyhow::Result<()> {
    let Archiver {
        bucket,
        cluster,
        spool,
        ..
    } = archiver;

    let mut file = scratch_file(&spool.directory)?;
    cluster.save_snapshot(&file).await?;
    let time_ms = now_ms();
    archiver.check_not_fenced().await?;

    // The cluster's revision can advance before the snapshot begins, so the revision is read from
    // the file.
    let read = || Snapshot::from_file(file.try_clone()?, Path::new("the snapshot"));
    let revision = tokio::task::block_in_place(read)?.revision;
    ensure!(
        revision >= oldest_revision,
        "the member's snapshot is older than the start of the timeline"
    );

    // If the cluster was restored meanwhile, the snapshot does not belong to this timeline. This
    // check also fails if the bucket was unreachable for so long that the cluster has compacted
    // the last archived revision.
    let archived = archiver
        .progress
        .lock()
        .archived
        .filter(|(number, _)| *number == timeline);
    let is_same_history = match archived {
        Some((_, end)) => cluster.has_position(end.position).await?,
        None => false,
    };
    ensure!(
        is_same_history,
        "the cluster lacks the last revision of timeline {timeline}; it may have been restored, or may have compacted that revision"
    );

    let name = bucket.snapshot_name(timeline, revision, time_ms, access_version)?;
    file.rewind()?;
    let (bytes, _) =
        artifact::upload(bucket.store.clone(), name, bucket.age_key.clone(), file).await?;
    tracing::info!(timeline, revision, bytes, "uploaded a snapshot");
    Ok(())
}

/// Returns the effective retention, and stores it with the archive. A rejected `--retention` is
/// reported, but does not stop the archiver, because stopping would lose changes.
async fn retention_ms(archiver: &Archiver, line: &Line) -> anyhow::Result<i64> {
    let bucket = &archiver.bucket;
    let settings = (line.cluster_id.as_ref()).map_or(bucket.clone(), |id| settings_of(bucket, id));
    let own_ms = settings.retention_ms().await?;

    // A cluster inherits the retention of the last one that it has replaced, or else the one from
    // before the archive was shared.
    let mut stored_ms = own_ms;
    let replaced = line.timelines.iter().rev().filter(|it| !line.is_own(it));
    let replaced: Vec<_> = replaced
        .map(|it| settings_of(bucket, &it.cluster_id()))
        .collect();
    for earlier in replaced.iter().chain([bucket]) {
        if stored_ms.is_none() {
            stored_ms = earlier.retention_ms().await?;
        }
    }
    let requested_ms = archiver
        .retention
        .map(milliseconds)
        .or(stored_ms)
        .unwrap_or(DEFAULT_RETENTION_MS);
    let longer_stored_ms =
        stored_ms.filter(|stored_ms| *stored_ms > requested_ms && !archiver.may_shorten_retention);
    let rejection = longer_stored_ms.map(|stored_ms| {
        anyhow::anyhow!(
            "--retention={} is shorter than the archive's retention, {}, which stays in force; pass --shorten-retention to delete the older files",
            format_duration(requested_ms),
            format_duration(stored_ms)
        )
    });
    archiver.report(RETENTION_TASK, rejection.as_ref());
    let effective_ms = longer_stored_ms.unwrap_or(requested_ms);
    if own_ms != Some(effective_ms) {
        settings.write_retention(effective_ms).await?;
    }
    Ok(effective_ms)
}

/// Merges the small files of the cluster's own timelines, and deletes the files that have expired.
async fn clean_up(archiver: &Archiver, line: &Line, retention_ms: i64) -> anyhow::Result<()> {
    // The newest small files are not merged yet, because a standby archiver fetches them by name.
    let before_ms = now_ms()
        - milliseconds(
            (archiver.interval * 2 * HEARTBEAT_TTL_INTERVALS).min(archiver.merge_interval),
        );
    let mut merge_result = Ok(());
    for timeline in &line.timelines {
        if !line.is_own(timeline) {
            continue;
        }
        merge_result = merge_result.and(merge(timeline, before_ms).await);
    }

    // A wall clock that jumps ahead must not expire the archive.
    let now = now_ms().min(archiver.started_ms + milliseconds(archiver.started.elapsed()));
    let line = Line::list(archiver, line.number).await?;
    // The original of a drill shows that it is running only with its next write to the store.
    let is_settled = line.restored_ms <= now - retention_ms.min(DAY_MS);
    let mut timelines = line.timelines.clone();
    timelines.retain(|timeline| is_settled || line.is_own(timeline));

    let times = timelines
        .iter()
        .flat_map(|timeline| &timeline.snapshots)
        .map(|file| file.time_ms);
    let gap_max_ms = milliseconds(archiver.merge_interval * (MERGES_PER_SNAPSHOT + 1));
    let cutoff_ms = cutoff_ms(times.collect(), now, retention_ms, gap_max_ms);

    // The times of snapshots are rounded up to seconds.
    let ages = file_ages_ms(&archiver.bucket, &timelines).await?;
    let is_old = |name: &str| ages.get(name).is_some_and(|age| *age >= retention_ms);
    for names in expired_files(&timelines, cutoff_ms, now + SECOND_MS, is_old) {
        delete(&archiver.bucket, names, |file| {
            tracing::info!(
                file,
                retention = format_duration(retention_ms),
                "deleted an expired file"
            );
        })
        .await?;
    }
    merge_result
}

/// Returns the age of each file by the object store's clock, which is independent of the
/// archiver's. The newest file, usually a heartbeat, gives the store's current time.
async fn file_ages_ms(
    bucket: &Bucket,
    timelines: &[Timeline],
) -> anyhow::Result<HashMap<String, i64>> {
    let mut files = Vec::new();
    for timeline in timelines {
        let directory = format!("{:06}", timeline.number).into();
        let listed: Vec<_> = bucket.store.list(Some(&directory)).try_collect().await?;
        files.extend(
            listed
                .into_iter()
                .map(|it| (it.location, it.last_modified.timestamp_millis())),
        );
    }
    let now_ms = files.iter().map(|(_, time_ms)| *time_ms).max().unwrap_or(0);
    let ages = files
        .into_iter()
        .map(|(name, time_ms)| (name.into(), now_ms - time_ms));
    Ok(ages.collect())
}

/// Deletes files. Under S3 Object Lock, deletion fails and is retried after the merge interval.
async fn delete(bucket: &Bucket, names: Vec<String>, log: impl Fn(&str)) -> anyhow::Result<()> {
    let log = &log;
    let deletions = stream::iter(names)
        .map(|name| async move { bucket.delete(&name).await.inspect(|()| log(&name)) });
    deletions.buffered(MAX_CONCURRENT_CALLS).try_collect().await
}

/// Merges the small files written before `before_ms`. A corrupt file is kept, and a new merged file
/// starts after it.
async fn merge(timeline: &Timeline, before_ms: i64) -> anyhow::Result<()> {
    let bucket = &timeline.bucket;
    let small_files: Vec<_> = timeline
        .changes
        .iter()
        .filter(|file| !file.is_merged)
        .take_while(|file| file.written_ms < before_ms)
        .collect();

    // Merged files cover the revisions in `(start, end]` without a gap.
    let (mut start, mut end) = (0, 0);
    if let Some(last) = timeline
        .changes
        .iter()
        .rfind(|file| file.is_merged && !small_files.is_empty())
        && let Some(last) = read_if_intact(bucket, &last.name).await?
    {
        (start, end) = (last.base.revision, last.last_revision());
    }

    let mut merged: Option<History> = None;
    let mut bytes = 0;
    let mut names = Vec::new();
    for file in small_files {
        let Some(mut history) = read_if_intact(bucket, &file.name).await? else {
            continue;
        };
        // A file that begins before `start` may fill a gap between merged files, so it is kept
        // until it expires.
        let is_covered = history.base.revision >= start;

        if history.last_revision() > end {
            if history.base.revision > end {
                start = history.base.revision;
            }
            history.truncate_through(end);
            if merged
                .as_ref()
                .is_some_and(|merged| merged.end() != history.base || bytes >= MERGED_BYTES_MAX)
            {
                replace_small_files(timeline, merged.take(), std::mem::take(&mut names)).await?;
                bytes = 0;
            }
            end = history.last_revision();
            bytes += history.entries().map(Event::memory_bytes).sum::<usize>();
            match &mut merged {
                Some(merged) => merged.append(history),
                None => merged = Some(history),
            }
        }
        names.extend(is_covered.then(|| file.name.clone()));
    }

    replace_small_files(timeline, merged, names).await
}

/// Reads a file. Returns `None` if it is missing or damaged.
async fn read_if_intact(bucket: &Bucket, name: &str) -> anyhow::Result<Option<History>> {
    match bucket.read(name).await {
        Err(error) if error.is::<UnreadableFile>() => {
            tracing::warn!(%error, "skipping an unreadable file of the archive");
            Ok(None)
        }
        read => read,
    }
}

/// Writes a merged file, reads it back, and deletes the small ones.
async fn replace_small_files(
    timeline: &Timeline,
    merged: Option<History>,
    names: Vec<String>,
) -> anyhow::Result<()> {
    let bucket = &timeline.bucket;
    if let Some(merged) = merged {
        let name = bucket.change_file_name(timeline.number, true, merged.base.revision + 1);
        bucket.create(&name, bucket.encode(&merged)?).await?;
        ensure!(
            bucket.read(&name).await? == Some(merged),
            "another archiver has written {name}"
        );
    }
    let files = names.len();
    let first = names.first().cloned();
    let last = names.last().cloned();
    delete(bucket, names, |_| {}).await?;
    if files > 0 {
        tracing::info!(
            files,
            first,
            last,
            "deleted small archive files, because their changes have been merged into a larger \
             file"
        );
    }
    Ok(())
}

/// Returns the start of the retention period. When counting back from `now_ms`, each interval
/// between consecutive snapshots is capped at `gap_max_ms`. A longer interval may mean that the
/// archiver started with its clock far ahead, which must not make the older files expire.
fn cutoff_ms(mut snapshots_ms: Vec<i64>, now_ms: i64, retention_ms: i64, gap_max_ms: i64) -> i64 {
    snapshots_ms.retain(|time_ms| *time_ms <= now_ms);
    snapshots_ms.sort_unstable();
    let mut later_ms = now_ms;
    let mut remaining_ms = retention_ms;
    for time_ms in snapshots_ms.into_iter().rev() {
        let gap_ms = (later_ms - time_ms).min(gap_max_ms);
        if remaining_ms <= gap_ms {
            break;
        }
        later_ms = time_ms;
        remaining_ms -= gap_ms;
    }
    later_ms.saturating_sub(remaining_ms)
}

/// Returns batches of files that no restore point after `cutoff_ms` needs. Deleting them in order
/// keeps the archive valid. `is_old` says whether the object store has had a file for longer than
/// the retention. Both clocks must agree before a revision is lost.
fn expired_files(
    timelines: &[Timeline],
    cutoff_ms: i64,
    now_ms: i64,
    is_old: impl Fn(&str) -> bool,
) -> Vec<Vec<String>> {
    let mut batches = Vec::new();
    for (position, timeline) in timelines.iter().enumerate() {
        let Timeline {
            number,
            changes,
            snapshots,
            ..
        } = timeline;

        let supersedes = |later: &Timeline| {
            later.start.time_ms <= cutoff_ms
                && !later.snapshots.is_empty()
                && is_old(&format!("{:06}/timeline.json", later.number))
        };
        // If a snapshot has an expired timestamp but a higher revision than an unexpired snapshot,
        // the clock was wrong. Such a snapshot must not make earlier files expire.
        let first_unexpired = snapshots
            .iter()
            .position(|file| cutoff_ms < file.time_ms && file.time_ms <= now_ms);
        let is_expired =
            first_unexpired.is_none() && timelines[position + 1..].iter().any(supersedes);
        let is_safe_base =
            |file: &SnapshotFile| is_old(&file.name) || file.revision == snapshots[0].revision;
        let base = (0..first_unexpired.unwrap_or(snapshots.len()))
            .filter(|index| {
                snapshots[*index].time_ms <= cutoff_ms && is_safe_base(&snapshots[*index])
            })
            .max_by_key(|index| snapshots[*index].time_ms);

        let (old_snapshots, old_changes) = match base {
            _ if is_expired => (snapshots.len(), changes.len()),
            // The retained change files must begin with a merged file. A small file may duplicate
            // only a part of the merged file before it, so deleting all files before a small file
            // could lose revisions.
            Some(base) => {
                let first_needed = snapshots[base].revision + 1;
                let count = changes
                    .iter()
                    .take_while(|file| file.first_revision <= first_needed)
                    .count();
                (
                    base,
                    changes[..count]
                        .iter()
                        .rposition(|file| file.is_merged)
                        .unwrap_or(0),
                )
            }
            None => (0, 0),
        };

        batches.push(
            snapshots[..old_snapshots]
                .iter()
                .map(|file| file.name.clone())
                .collect(),
        );
        batches.push(
            changes[..old_changes]
                .iter()
                .map(|file| file.name.clone())
                .collect(),
        );
        if is_expired {
            batches.extend(
                ["heartbeat.json", "timeline.json"].map(|name| vec![format!("{number:06}/{name}")]),
            );
        }
    }
    batches
}
