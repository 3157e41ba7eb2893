//! Moves the spooled files into the bucket in order, and decides whether they continue the
//! archive's newest timeline (a run of archived revisions without a gap).
//!
//! A file is named after its first revision, and is written with a conditional create. So two
//! archivers need no leader election: the one whose create fails becomes the standby, and waits
//! before it writes.
//!
//! In a shared archive, "newest" is among the timelines with the cluster's own ID.

use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use metastore_revision_model::KeyRange;
use tokio::time::{Instant, sleep, sleep_until};

use super::state::{Archiver, HEARTBEAT_INTERVALS, HEARTBEAT_TTL_INTERVALS, Progress};
use crate::bucket::{Heartbeat, TimelineStart, UnreadableFile};
use crate::format::{History, Position};
use crate::lines::cluster_id;
use crate::text::{later_valid_time, milliseconds, now_ms};
use crate::timeline::{Damage, Timeline, TimelineEnd};

/// A standby archiver uploads a file only after the file has been in the spool for this many upload
/// intervals.
const STANDBY_DELAY_INTERVALS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

const UPLOAD_TASK: &str = "write to the bucket";

/// Why a new timeline is needed. The text is stored in its `timeline.json`.
#[derive(Clone, Debug, thiserror::Error)]
enum StartReason {
    #[error("")]
    EmptyArchive,
    #[error("the cluster {0:x} was created or restored")]
    NewCluster(u64),
    #[error(transparent)]
    Damaged(Damage),
    #[error("timeline {0} has no readable timeline.json")]
    NoStartFile(u32),
    #[error("the cluster was restored: its revisions before {0} differ from the archived ones")]
    Diverged(i64),
    #[error("the cluster was restored or replaced: its id changed from {0:x} to {1:x}")]
    Replaced(u64, u64),
    #[error("the revisions {0} to {1} were compacted before they were archived")]
    Compacted(i64, i64),
    #[error(
        "the cluster was restored: its revision {0} is missing or differs from the archived one"
    )]
    Restored(i64),
}

#[derive(Clone, Debug)]
struct NewestTimeline {
    /// The cluster for which the bucket was listed.
    cluster_id: u64,
    /// 0 if the bucket has no timeline.
    number: u32,
    /// The first unused number.
    next_number: u32,
    end: Result<TimelineEnd, StartReason>,
}

pub struct Uploader<'a> {
    archiver: &'a Archiver,
    /// Caches the change file last read from the bucket, usually one that another archiver wrote.
    cached_file: Option<History>,
    /// `None` if the bucket must be listed.
    newest: Option<NewestTimeline>,
    /// When the last file was processed. A long pause invalidates `newest`, since another archiver
    /// may have changed the bucket.
    last_processed_ms: i64,
    heartbeat_ms: i64,
    has_conditional_create: Option<bool>,
}

impl<'a> Uploader<'a> {
    pub fn new(archiver: &'a Archiver) -> Self {
        Self {
            archiver,
            cached_file: None,
            newest: None,
            last_processed_ms: now_ms(),
            heartbeat_ms: 0,
            has_conditional_create: None,
        }
    }

    fn intervals_ms(&self, count: u32) -> i64 {
        milliseconds(self.archiver.interval * count)
    }

    /// Returns the end of the archive, or `None` if there is no timeline to append to.
    pub async fn end(&mut self) -> anyhow::Result<Option<TimelineEnd>> {
        let cluster_id = match self.archiver.lineage {
            Some(_) => cluster_id(&self.archiver.cluster).await?,
            None => 0,
        };
        Ok(self.list(cluster_id).await?.end.ok())
    }

    /// Whether the cluster may continue or follow this timeline.
    async fn is_own(&self, number: u32, cluster_id: u64) -> anyhow::Result<bool> {
        if self.archiver.lineage.is_none() {
            return Ok(true);
        }
        let start = self.archiver.bucket.timeline_start(number).await?;
        Ok(start.is_some_and(|start| start.position.cluster_id == cluster_id))
    }

    async fn list(&mut self, cluster_id: u64) -> anyhow::Result<NewestTimeline> {
        let bucket = &self.archiver.bucket;
        let mut numbers = bucket.timeline_numbers().await?;
        let mut last_used = 0;
        // On a file system, the directory of another archiver's new timeline exists before its
        // first file does.
        let (number, timeline) = loop {
            let Some(number) = numbers.pop() else {
                break (0, None);
            };
            let has_start_file = bucket
                .fetch(&format!("{number:06}/timeline.json"))
                .await?
                .is_some();
            if !has_start_file && Timeline::open(bucket, number).await?.is_none() {
                continue;
            }
            last_used = last_used.max(number);
            if self.is_own(number, cluster_id).await? {
                break (number, Timeline::open(bucket, number).await?);
            }
        };

        let end = match (bucket.timeline_start(number).await?, timeline) {
            (Some(_), Some(timeline)) => match timeline.end().await? {
                // A damaged file cannot be replaced, because its name is taken. A missing file can
                // be written again.
                (_, Some(damage @ Damage::Unreadable { .. })) => Err(StartReason::Damaged(damage)),
                (end, _) => Ok(end),
            },
            _ if last_used == 0 => Err(StartReason::EmptyArchive),
            _ if number == 0 => Err(StartReason::NewCluster(cluster_id)),
            _ => Err(StartReason::NoStartFile(number)),
        };

        self.cached_file = None;
        let newest = NewestTimeline {
            cluster_id,
            number,
            next_number: last_used + 1,
            end,
        };
        Ok(self.newest.insert(newest).clone())
    }

    fn set_end(&mut self, end: TimelineEnd) {
        if let Some(newest) = &mut self.newest {
            newest.end = Ok(end);
        }
    }

    /// Uploads spooled files. Returns only if revisions are missing between the archive and the
    /// next file, and the cluster still has them. The result is the archive's end, from which
    /// the caller must restart recording.
    pub async fn run(&mut self) -> TimelineEnd {
        let Archiver {
            spool,
            bucket,
            interval,
            ..
        } = self.archiver;
        let mut backoff = RETRY_DELAY;

        loop {
            let spooled = spool.oldest().await;
            self.wait_if_standby(spooled.spooled_at).await;
            let encoded = Bytes::from(spool.read(&spooled));
            let outcome = match bucket.decode(&spooled.name, &encoded) {
                Ok(file) => {
                    let encoded = spooled
                        .name
                        .ends_with(&bucket.extension())
                        .then_some(encoded);
                    self.upload(file, encoded, spooled.spooled_at).await
                }
                // Skips a damaged file, but not one that is encrypted with another key: the right
                // key can still read it.
                Err(error)
                    if error
                        .downcast_ref()
                        .is_some_and(|file: &UnreadableFile| !file.is_wrong_key) =>
                {
                    tracing::warn!(
                        %error,
                        "skipping a damaged file in --spool-dir without uploading it"
                    );
                    Ok(None)
                }
                Err(error) => Err(error),
            };

            self.archiver.report(UPLOAD_TASK, outcome.as_ref().err());
            match outcome {
                Ok(Some(end)) => return end,
                Ok(None) => {
                    spool.pop();
                    backoff = RETRY_DELAY;
                    self.last_processed_ms = now_ms();
                }
                Err(_) => {
                    self.newest = None;
                    sleep(backoff).await;
                    backoff = (backoff * 2)
                        .min(MAX_RETRY_DELAY)
                        .min(*interval * HEARTBEAT_INTERVALS / 2);
                }
            }
        }
    }

    /// If this archiver is the standby, waits so that the active archiver can first upload the
    /// changes that were spooled at `spooled_at`.
    async fn wait_if_standby(&self, spooled_at: Instant) {
        if self.archiver.progress.lock().is_standby {
            sleep_until(spooled_at + self.archiver.interval * STANDBY_DELAY_INTERVALS).await;
        }
    }

    /// Archives the changes in `file`. Returns the end of the archive if recording must restart
    /// there to fill a gap.
    async fn upload(
        &mut self,
        mut file: History,
        mut encoded: Option<Bytes>,
        spooled_at: Instant,
    ) -> anyhow::Result<Option<TimelineEnd>> {
        let Archiver {
            bucket, cluster, ..
        } = self.archiver;
        let cluster_id = file.base.cluster_id;
        if now_ms() - self.last_processed_ms > self.intervals_ms(HEARTBEAT_TTL_INTERVALS) {
            self.newest = None;
        }
        self.newest.take_if(|it| it.cluster_id != cluster_id);
        let mut has_fresh_listing = self.newest.is_none();

        loop {
            let NewestTimeline {
                number,
                next_number,
                end,
                ..
            } = match self.newest.clone() {
                Some(newest) => newest,
                None => self.list(cluster_id).await?,
            };
            if !self.has_conditional_create().await? {
                self.ensure_single_writer(
                    number,
                    "the object store ignores If-None-Match, so two archivers could overwrite each other's files; run only one archiver",
                )
                .await?;
            }

            let end = match end {
                Ok(end) if self.was_restored(number, end, &file).await? => {
                    Err(StartReason::Diverged(end.position.revision))
                }
                end => end,
            };
            if let Ok(end) = end {
                let revision = end.position.revision;
                let continues_timeline = file.position(revision) == Some(end.position);
                let is_already_archived = !file.is_fresh_start
                    && file.last_revision() < revision
                    && self.timeline_contains(number, file.end()).await?;

                if continues_timeline && file.last_revision() > revision {
                    if file.base.revision < revision {
                        file.truncate_through(revision);
                        encoded = None;
                    }
                    let encoded = encoded.take().map_or_else(|| bucket.encode(&file), Ok)?;
                    let end = self.write(number, &file, encoded).await?;
                    self.set_end(end);
                    // If the other archiver created this file first, that archiver's next file will
                    // have the remaining changes.
                    self.wait_if_standby(spooled_at).await;
                    continue;
                }

                if continues_timeline || is_already_archived {
                    let end = TimelineEnd {
                        complete_ms: later_valid_time(end.complete_ms, file.complete_ms),
                        ..end
                    };
                    self.record_archived(number, end, file.changes.is_empty())
                        .await?;
                    return Ok(None);
                }
            }

            // Another archiver may have filled the gap, or begun a timeline.
            if !has_fresh_listing {
                self.newest = None;
                has_fresh_listing = true;
                continue;
            }

            let reason = match end {
                Ok(end) if cluster.has_position(end.position).await? => return Ok(Some(end)),
                Ok(end) => self.gap_reason(end, &file).await?,
                Err(reason) => reason,
            };
            self.start_timeline(number, next_number, &file, reason)
                .await?;
        }
    }

    /// Starts the timeline `next_number`, which follows `number`, at the base of `file`, unless
    /// another archiver has already started it.
    async fn start_timeline(
        &mut self,
        number: u32,
        next_number: u32,
        file: &History,
        reason: StartReason,
    ) -> anyhow::Result<()> {
        let bucket = &self.archiver.bucket;
        let problem =
            format!("{reason}; if that archiver is still running, give each cluster its own --to");
        self.ensure_single_writer(number, &problem).await?;

        let time_ms = file
            .changes
            .first()
            .map_or(file.complete_ms, |first| first.after_ms);
        let start = TimelineStart {
            position: file.base,
            time_ms,
            reason: reason.to_string(),
        };
        let is_created = bucket.create_timeline(next_number, &start).await?;
        if is_created
            && matches!(
                reason,
                StartReason::EmptyArchive | StartReason::NewCluster(_)
            )
        {
            tracing::info!(revision = file.base.revision, "starting the archive");
        } else if is_created {
            tracing::warn!(
                timeline = next_number,
                %reason,
                "the archive has a gap; starting a new timeline, which is a part of the archive \
                 without gaps"
            );
        }

        let mut progress = self.archiver.progress.lock();
        progress.is_standby = !is_created;
        progress.archived = None;
        progress.timelines_started += 1;
        self.newest = None;
        self.heartbeat_ms = 0;
        Ok(())
    }

    /// Whether the cluster was restored even though `file` begins exactly at the end of the
    /// timeline. The positions can match by coincidence, so for the first file of each watch,
    /// earlier revisions are compared as well.
    async fn was_restored(
        &self,
        number: u32,
        end: TimelineEnd,
        file: &History,
    ) -> anyhow::Result<bool> {
        let Archiver {
            bucket,
            cluster,
            progress,
            ..
        } = self.archiver;
        let start = file.base;
        if start != end.position || progress.lock().unchecked_start != Some(start) {
            return Ok(false);
        }
        if let Some(timeline) = Timeline::open(bucket, number).await?
            && timeline.has_diverged(cluster, start.revision).await
        {
            return Ok(true);
        }
        progress
            .lock()
            .unchecked_start
            .take_if(|unchecked| *unchecked == start);
        Ok(false)
    }

    /// Whether a timeline contains `position`. Compares digests, since two clusters can share an id
    /// and revisions.
    async fn timeline_contains(
        &mut self,
        timeline: u32,
        position: Position,
    ) -> anyhow::Result<bool> {
        let position_in = |file: &Option<History>| file.as_ref()?.position(position.revision);
        if position_in(&self.cached_file).is_none()
            && let Some(timeline) = Timeline::open(&self.archiver.bucket, timeline).await?
        {
            self.cached_file = timeline.file_containing(position.revision).await?;
        }
        Ok(position_in(&self.cached_file) == Some(position))
    }

    /// Appends a file to a timeline, unless another archiver has already written one with that
    /// name. Returns the new end.
    async fn write(
        &mut self,
        timeline: u32,
        file: &History,
        encoded: Bytes,
    ) -> anyhow::Result<TimelineEnd> {
        let Archiver {
            bucket, progress, ..
        } = self.archiver;
        let name = bucket.change_file_name(timeline, false, file.base.revision + 1);

        let is_standby = progress.lock().is_standby;
        let mut existing = if is_standby {
            bucket.fetch(&name).await?
        } else {
            None
        };
        if existing.is_none() && !bucket.create(&name, encoded.clone()).await? {
            existing = Some(
                bucket
                    .fetch(&name)
                    .await?
                    .with_context(|| format!("{name} is being written"))?,
            );
        }

        // An identical file is this archiver's own: the response to its upload was lost.
        let other_archivers_file = existing
            .filter(|existing| *existing != encoded)
            .map(|existing| bucket.decode(&name, &existing))
            .transpose()?;
        match (is_standby, &other_archivers_file) {
            (false, Some(_)) => {
                tracing::info!("another archiver is active; this one is on standby")
            }
            (true, None) => tracing::info!("this archiver is now active"),
            _ => {}
        }

        let mut progress = progress.lock();
        progress.is_standby = other_archivers_file.is_some();
        progress.uploaded_bytes += encoded.len() as u64;
        let stored_file = other_archivers_file.as_ref().unwrap_or(file);
        anyhow::ensure!(
            stored_file.last_revision() > file.base.revision,
            "{name} contains revisions that do not match its name"
        );

        let end = TimelineEnd {
            position: stored_file.end(),
            complete_ms: stored_file.complete_ms,
        };
        self.cached_file = other_archivers_file;
        Ok(end)
    }

    /// Records the timeline's end in the archiver's progress, and periodically in `heartbeat.json`.
    async fn record_archived(
        &mut self,
        timeline: u32,
        end: TimelineEnd,
        is_idle: bool,
    ) -> anyhow::Result<()> {
        if is_idle || now_ms() - self.heartbeat_ms >= self.intervals_ms(HEARTBEAT_INTERVALS) {
            let Archiver { bucket, spool, .. } = self.archiver;
            anyhow::ensure!(
                self.is_newest(timeline, end.position.cluster_id).await?,
                "timeline {timeline} is missing, or another archiver has started the next one"
            );

            // An archiver that uploads old files must not move the heartbeat's revision and time
            // backwards.
            let is_newer = |heartbeat: &Heartbeat| {
                later_valid_time(heartbeat.time_ms, end.complete_ms) != end.complete_ms
            };
            let newer = bucket.heartbeat(timeline).await?.filter(is_newer);
            let (revision, time_ms) = newer
                .map_or((end.position.revision, end.complete_ms), |newer| {
                    (newer.revision, newer.time_ms)
                });

            let expires_ms = now_ms() + self.intervals_ms(HEARTBEAT_TTL_INTERVALS);
            bucket
                .write_heartbeat(
                    timeline,
                    Heartbeat {
                        revision,
                        time_ms,
                        archiver: spool.id,
                        expires_ms,
                    },
                )
                .await?;
            self.heartbeat_ms = now_ms();
        }

        self.set_end(end);
        let Progress {
            archived,
            uploaded_ms,
            ..
        } = &mut *self.archiver.progress.lock();
        *uploaded_ms = later_valid_time(*uploaded_ms, end.complete_ms);
        let confirmed_ms = archived.map_or(0, |(_, previous_end)| previous_end.complete_ms);
        *archived = Some((
            timeline,
            TimelineEnd {
                complete_ms: later_valid_time(end.complete_ms, confirmed_ms),
                ..end
            },
        ));
        Ok(())
    }

    /// Whether a timeline still exists, and the cluster has no later one.
    async fn is_newest(&self, timeline: u32, cluster_id: u64) -> anyhow::Result<bool> {
        let Archiver {
            bucket, lineage, ..
        } = self.archiver;
        // The numbers in between may belong to other clusters, and may have expired.
        let numbers = match lineage {
            Some(_) => bucket.timeline_numbers().await?,
            None => vec![timeline + 1],
        };
        for later in numbers.into_iter().filter(|it| *it > timeline) {
            if bucket.timeline_start(later).await?.is_some()
                && self.is_own(later, cluster_id).await?
            {
                return Ok(false);
            }
        }
        Ok(bucket.timeline_start(timeline).await?.is_some()
            && self.is_own(timeline, cluster_id).await?)
    }

    async fn has_conditional_create(&mut self) -> anyhow::Result<bool> {
        let is_supported = match self.has_conditional_create {
            Some(is_supported) => is_supported,
            None => self.archiver.bucket.has_conditional_create().await?,
        };
        Ok(*self.has_conditional_create.insert(is_supported))
    }

    /// Fails while another archiver writes into a timeline.
    async fn ensure_single_writer(&self, timeline: u32, problem: &str) -> anyhow::Result<()> {
        if let Some(heartbeat) = self.archiver.bucket.heartbeat(timeline).await?
            && heartbeat.archiver != self.archiver.spool.id
            && now_ms() < heartbeat.expires_ms
        {
            bail!(
                "another archiver recently wrote to this location, so the changes stay in the spool: {problem}"
            );
        }
        Ok(())
    }

    /// Explains a gap: why neither `file` nor the cluster has the revisions that follow `end`.
    async fn gap_reason(&self, end: TimelineEnd, file: &History) -> anyhow::Result<StartReason> {
        let archived = end.position;
        let next = file.base;
        let is_compacted = self
            .archiver
            .cluster
            .try_header_at(&KeyRange::all(), archived.revision)
            .await?
            .is_none();
        Ok(if archived.cluster_id != next.cluster_id {
            StartReason::Replaced(archived.cluster_id, next.cluster_id)
        } else if next.revision > archived.revision && is_compacted {
            StartReason::Compacted(archived.revision + 1, next.revision)
        } else {
            StartReason::Restored(archived.revision)
        })
    }
}

pub async fn wait_until_spool_empty(archiver: &Archiver) {
    let mut ticks = tokio::time::interval_at(Instant::now(), RETRY_DELAY / 20);
    while archiver.spool.newest().is_some() {
        ticks.tick().await;
    }
}
