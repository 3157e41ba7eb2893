//! Reads past revisions and states from a source. Revisions outside an archive are read from the
//! live cluster.

use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, bail, ensure};
use metastore_proto::KeyValue;
use metastore_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use metastore_proto::rpc;
use metastore_revision_model::KeyRange;
use prost::Message;

use crate::clock::{RevisionClock, RevisionTime};
use crate::cluster::{Cluster, is_revision_unavailable};
use crate::format::{Event, History, unpack};
use crate::kubernetes::Registry;
use crate::selection::{Selection, State, apply, deep_copy};
use crate::snapshot::Snapshot;
use crate::source::Source;
use crate::text::{RestorePoint, SECOND_MS, format_time};
use crate::timeline::{MissingRevisions, Timeline, TimelineEnd, locate};

pub const FROM_FLAG_HINT: &str = "use --from with an archive or a snapshot file";
/// If a change may have taken longer than this to reach the archiver, its time counts as unknown.
const ARCHIVE_DELAY_MAX_MS: i64 = 10 * SECOND_MS;
/// How many of the cluster's first keys are compared with a snapshot file.
const COMPARED_KEYS: usize = 1000;

/// How the live cluster's history relates to the last revision of an archive or snapshot file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Continuity {
    /// The cluster's history contains the source's last revision.
    Continues,
    /// The source is from this cluster, which may have compacted the source's last revision.
    Compacted,
    /// The cluster is a different one or was restored, or the user lacks permission to check.
    Foreign,
}

/// The revisions that a search covered.
#[derive(Default)]
pub struct Coverage {
    /// The first revision that had events in the searched key range.
    pub first: RevisionTime,
    /// The time of the last such revision, if it is known.
    pub last_ms: Option<i64>,
    /// The search began at this revision.
    pub oldest: i64,
    /// Descriptions of the revisions after `oldest` that were unavailable.
    pub gaps: Vec<String>,
}

/// The selected keys at a restore point.
pub struct StateAtRevision {
    pub revision: i64,
    pub timeline: Option<u32>,
    pub state: State,
}

/// Reads history from a [`Source`], falling back to the live cluster.
pub struct Reader<'a> {
    pub cluster: &'a Cluster,
    pub source: &'a Source,
    registry: Registry,
    scratch_dir: &'a Path,
    /// Where the newest timeline's readable files end.
    end: Option<TimelineEnd>,
    damage: Option<String>,
    has_skipped_files: AtomicBool,
    continuity: Continuity,
}

impl<'a> Reader<'a> {
    pub async fn new(
        cluster: &'a Cluster,
        source: &'a Source,
        selection: &Selection,
        scratch_dir: &'a Path,
    ) -> anyhow::Result<Self> {
        let registry = selection.registry.clone();
        let continuity = Continuity::Continues;
        let mut reader = Self {
            cluster,
            source,
            registry,
            scratch_dir,
            end: None,
            damage: None,
            has_skipped_files: AtomicBool::new(false),
            continuity,
        };

        match source {
            Source::Cluster => {}
            Source::Snapshot(snapshot) => {
                let is_same_cluster = reader
                    .is_origin_of(snapshot, &selection.bounds())
                    .await
                    .unwrap_or(false);
                reader.continuity = if is_same_cluster {
                    Continuity::Compacted
                } else {
                    Continuity::Foreign
                };
            }
            Source::Archive(timelines) => {
                let newest = timelines.last().context("there is no timeline")?;
                let (end, damage) = newest.end().await?;
                reader.continuity = reader
                    .continuity(newest, &end, &selection.probe_key())
                    .await;
                reader.end = Some(end);
                reader.damage = damage.map(|damage| damage.to_string());
            }
        }
        Ok(reader)
    }

    /// Whether any search so far has skipped a damaged or missing file of the archive.
    pub fn has_skipped_files(&self) -> bool {
        self.has_skipped_files.load(Ordering::Relaxed)
    }

    /// Whether the source may come from another cluster.
    pub fn may_be_other_cluster(&self) -> bool {
        self.continuity == Continuity::Foreign
    }

    /// Whether a timeline of the archive has another cluster ID than the newest one, which is the
    /// only one that [`Self::may_be_other_cluster`] compares with the cluster.
    pub fn has_older_cluster_id(&self, number: u32) -> bool {
        let (Source::Archive(timelines), Some(end)) = (self.source, &self.end) else {
            return false;
        };
        timelines.iter().any(|timeline| {
            timeline.number == number
                && timeline.start.position.cluster_id != end.position.cluster_id
        })
    }

    async fn continuity(
        &self,
        timeline: &Timeline,
        end: &TimelineEnd,
        probe: &KeyRange,
    ) -> Continuity {
        match self.cluster.position(end.position.revision).await {
            Ok(Some(position))
                if position == end.position
                    && !timeline.has_diverged(self.cluster, position.revision).await =>
            {
                Continuity::Continues
            }
            Ok(None) => match self.cluster.header(probe).await {
                Ok(header)
                    if header.cluster_id == end.position.cluster_id
                        && header.revision > end.position.revision =>
                {
                    Continuity::Compacted
                }
                _ => Continuity::Foreign,
            },
            _ => Continuity::Foreign,
        }
    }

    /// Whether a snapshot was taken from this cluster. Snapshots have no cluster id, so this
    /// compares a sample of the keys that are unchanged since the snapshot's revision or, if
    /// there are none, the member ids.
    async fn is_origin_of(&self, snapshot: &Snapshot, range: &KeyRange) -> anyhow::Result<bool> {
        if self.cluster.header(range).await?.revision < snapshot.revision {
            return Ok(false);
        }

        let mut unchanged = State::new();
        let mut keys_scanned = 0;
        let collect = |pair: KeyValue| {
            unchanged
                .extend((pair.mod_revision <= snapshot.revision).then(|| (pair.key.clone(), pair)));
            keys_scanned += 1;
            keys_scanned < COMPARED_KEYS
        };
        self.cluster.scan(range, 0, false, collect).await?;

        if unchanged.is_empty() {
            let list: MemberListResponse = self
                .cluster
                .call(&rpc::MEMBER_LIST, &MemberListRequest::default())
                .await?;
            let ids: Vec<_> = list
                .members
                .iter()
                .map(|member| format!("{:x}", member.id).into_bytes())
                .collect();
            return Ok(snapshot
                .file
                .rows("members")?
                .iter()
                .any(|(id, _)| ids.contains(id)));
        }

        snapshot.rows(&mut |row| {
            if let Some(pair) = unchanged.get(row.key())
                && pair.mod_revision == row.revision.main
                && KeyValue::decode(row.pair)?.value == pair.value
            {
                unchanged.remove(row.key());
            }
            Ok(())
        })?;
        Ok(unchanged.is_empty())
    }

    /// Returns the archive's last revision minus `revisions`, or 1 to search everything.
    pub fn lookback_start(&self, revisions: i64) -> i64 {
        match (self.source, self.end) {
            (Source::Archive(timelines), Some(end)) => {
                let start = end.position.revision.saturating_sub(revisions);
                if timelines
                    .last()
                    .is_some_and(|newest| start > newest.oldest_revision())
                {
                    start
                } else {
                    1
                }
            }
            _ => 1,
        }
    }

    /// Returns a start revision for a search that covers everything since `time_ms`.
    pub async fn start_revision(&self, time_ms: i64) -> i64 {
        let (Source::Archive(timelines), Some(end)) = (self.source, &self.end) else {
            return 1;
        };
        let Some(newest) = timelines
            .last()
            .filter(|newest| newest.start.time_ms <= time_ms)
        else {
            return 1;
        };
        newest
            .revision_at(time_ms.min(end.complete_ms), end)
            .await
            .unwrap_or(1)
    }

    /// Visits the revisions that changed a key range, from `first` or the oldest available one. In
    /// an archive, only the newest timeline is read.
    pub async fn revisions(
        &self,
        range: &KeyRange,
        first: i64,
        mut visit: impl FnMut(&[Event], RevisionTime),
    ) -> anyhow::Result<Coverage> {
        let mut clock = RevisionClock::new(self.registry.clone());
        let mut first_visited: Option<RevisionTime> = None;
        let mut last_ms = None;
        let mut visit = |events: &[Event], archived_ms: Option<i64>| {
            let when = clock.advance(events, archived_ms);
            let first_visited = first_visited.get_or_insert(when);
            first_visited.time_ms = first_visited.time_ms.or(when.time_ms);
            last_ms = when.time_ms;
            visit(events, when);
        };

        let mut gaps = Vec::new();
        let oldest = match self.source {
            Source::Cluster => {
                self.cluster
                    .replay(range, first, |events| visit(events, None))
                    .await?
            }
            Source::Snapshot(snapshot) => {
                snapshot.revisions(range, first, |events| visit(events, None))?;
                first.max(snapshot.compact_revision)
            }
            Source::Archive(timelines) => {
                let (newest, end) = timelines
                    .last()
                    .zip(self.end)
                    .context("there is no timeline")?;
                let start = newest.oldest_revision();
                let last = end.position.revision;
                let mut oldest = first.max(start + 1);

                if first <= start
                    && !self.may_be_other_cluster()
                    && self
                        .cluster
                        .try_header_at(range, start.max(1))
                        .await?
                        .is_some()
                {
                    let visit_before_archive = |events: &[Event]| {
                        if events[0].revision() <= start {
                            visit(events, None);
                        }
                    };
                    oldest = self
                        .cluster
                        .replay(range, first, visit_before_archive)
                        .await?;
                }

                let mut visit_archived = |history: History| {
                    for changes in history.changes {
                        let has_reliable_time =
                            changes.until_ms - changes.after_ms <= ARCHIVE_DELAY_MAX_MS;
                        let events: Vec<_> = unpack(changes.events)
                            .filter(|event| range.contains(&event.pair.key))
                            .collect();
                        for events in events.chunk_by(|a, b| a.revision() == b.revision()) {
                            visit(events, has_reliable_time.then_some(changes.until_ms));
                        }
                    }
                    Ok(())
                };

                let mut after = start.max(first - 1);
                while let Err(error) = newest.read(after, last, &mut visit_archived).await {
                    let missing: MissingRevisions = error.downcast()?;
                    after = missing.last;
                    gaps.push(missing.to_string());
                }
                gaps.extend(self.damage.clone());
                (self.has_skipped_files).fetch_or(!gaps.is_empty(), Ordering::Relaxed);

                let next = first.max(last + 1);
                // Events at the compact revision may be incomplete.
                if self.may_be_other_cluster()
                    || self
                        .cluster
                        .replay(range, next, |events| visit(events, None))
                        .await?
                        > next
                {
                    gaps.push(format!(
                        "the archive ends at {}, revision {last}, which is behind this cluster; later deletions are not archived; if the archiver is running, wait for its next upload",
                        format_time(end.complete_ms)
                    ));
                }
                oldest
            }
        };

        Ok(Coverage {
            last_ms,
            first: first_visited.unwrap_or_default(),
            oldest,
            gaps,
        })
    }

    /// Reads the selected keys at a restore point.
    pub async fn state_at(
        &self,
        selection: &Selection,
        point: RestorePoint,
    ) -> anyhow::Result<StateAtRevision> {
        let revision = match (self.source, point) {
            (Source::Archive(timelines), _) => {
                return self.read_from_archive(timelines, selection, point).await;
            }
            (_, RestorePoint::TimeMs(time_ms)) => self.estimate_revision(time_ms).await?,
            (_, RestorePoint::Revision(revision)) => revision,
        };

        let state = match self.source {
            Source::Snapshot(snapshot) => {
                let oldest = snapshot.compact_revision.max(1);
                let newest = snapshot.revision;
                ensure!(
                    (oldest..=newest).contains(&revision),
                    "the snapshot has revisions {oldest} to {newest}, but not {revision}; use another snapshot"
                );
                snapshot.state(selection, revision)?
            }
            _ => self.read_from_cluster(selection, revision).await?.with_context(|| {
                format!("the cluster does not have revision {revision}: it is compacted or in the future; {FROM_FLAG_HINT}")
            })?,
        };

        Ok(StateAtRevision {
            revision,
            timeline: None,
            state,
        })
    }

    /// Returns the last revision whose estimated time is at or before `time_ms`.
    async fn estimate_revision(&self, time_ms: i64) -> anyhow::Result<i64> {
        let mut last_revision = None;
        let mut oldest_ms = None;
        let collect = |_: &[Event], when: RevisionTime| {
            oldest_ms = oldest_ms.or(when.time_ms);
            if when.time_ms.is_some_and(|estimate| estimate <= time_ms) {
                last_revision = Some(when.revision);
            }
        };
        self.revisions(&KeyRange::prefix(self.registry.0.as_bytes()), 1, collect)
            .await?;
        match (last_revision, oldest_ms) {
            (Some(revision), _) => Ok(revision),
            (None, Some(oldest_ms)) => {
                bail!(
                    "the revisions before ~{} are compacted; {FROM_FLAG_HINT}",
                    format_time(oldest_ms)
                )
            }
            (None, None) => bail!(
                "without Kubernetes objects, only an archive has timestamps; use --from, or a revision that `incidents` or `log` shows"
            ),
        }
    }

    /// Reads the selected keys from the live cluster. `None` if it does not have the revision.
    async fn read_from_cluster(
        &self,
        selection: &Selection,
        revision: i64,
    ) -> anyhow::Result<Option<State>> {
        match self.cluster.state(selection, revision).await {
            Err(error) if is_revision_unavailable(&error) => Ok(None),
            state => state.map(Some),
        }
    }

    /// Reads the selected keys from an archive. If the live cluster still has the revision, reads
    /// the cluster instead, for speed.
    async fn read_from_archive(
        &self,
        timelines: &[Timeline],
        selection: &Selection,
        point: RestorePoint,
    ) -> anyhow::Result<StateAtRevision> {
        let (newest, end) = timelines
            .last()
            .zip(self.end)
            .context("there is no timeline")?;
        let end = end.position.revision;

        if let RestorePoint::Revision(revision) = point
            && !self.may_be_other_cluster()
        {
            if let Some(state) = self.read_from_cluster(selection, revision).await? {
                return Ok(StateAtRevision {
                    revision,
                    timeline: Some(newest.number),
                    state,
                });
            }
            ensure!(
                revision <= end
                    || self.damage.is_some()
                    || newest
                        .snapshots
                        .iter()
                        .any(|file| file.revision == revision),
                "revision {revision} is neither in the newest timeline nor in the cluster; wait for the archiver's next upload, or choose an older timeline with --timeline"
            );
        }

        let (timeline, revision) = locate(timelines, Some(point)).await?;
        let to_result = |state| StateAtRevision {
            revision,
            timeline: Some(timeline.number),
            state,
        };

        if timeline.number == newest.number && self.continuity == Continuity::Continues {
            let forward_bytes = |file: &crate::bucket::SnapshotFile| {
                file.bytes + timeline.bytes_between(file.revision, revision)
            };
            let is_rewind_cheaper = timeline
                .snapshot_for(revision, None)
                .map_or(u64::MAX, forward_bytes)
                > timeline.bytes_between(revision, end);
            // If rewinding fails, fall back to replaying the changes on top of an archived
            // snapshot.
            if is_rewind_cheaper
                && revision <= end
                && let Ok(Some(state)) = self.rewind(timeline, selection, revision, end).await
            {
                return Ok(to_result(state));
            }
        }

        let snapshot = timeline.download(revision, None, self.scratch_dir).await?;
        let mut state = snapshot.state(selection, snapshot.revision)?;
        let replay_forward = |history: History| {
            let selected = history
                .events()
                .filter(|event| selection.contains(&event.pair.key));
            selected.for_each(|event| apply(&mut state, &event));
            Ok(())
        };
        timeline
            .read(snapshot.revision, revision, replay_forward)
            .await?;
        Ok(to_result(state))
    }

    /// Reads the cluster at revision `end`, and reverts the changes after `revision`. `None` if a
    /// previous value is missing.
    async fn rewind(
        &self,
        timeline: &Timeline,
        selection: &Selection,
        revision: i64,
        end: i64,
    ) -> anyhow::Result<Option<State>> {
        let mut state = self.cluster.state(selection, end).await?;

        let mut before: HashMap<Vec<u8>, Option<KeyValue>> = HashMap::new();
        let mut is_complete = true;
        let collect = |history: History| {
            for event in history
                .events()
                .filter(|event| selection.contains(&event.pair.key))
            {
                before.entry(event.pair.key.to_vec()).or_insert_with(|| {
                    is_complete &= !event.is_missing_previous();
                    event.previous.as_ref().map(deep_copy)
                });
            }
            Ok(())
        };
        timeline.read(revision, end, collect).await?;

        for (key, pair) in before {
            match pair {
                Some(pair) => state.insert(key.into(), pair),
                None => state.remove(key.as_slice()),
            };
        }
        Ok(is_complete.then_some(state))
    }
}
