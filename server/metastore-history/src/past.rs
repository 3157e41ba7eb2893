//! Finds the moment that an undo goes back to, and reads the selected keys as they were then.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use metastore_proto::KeyValue;

use crate::cluster::{Cluster, lacks_revision};
use crate::format::{Event, History};
use crate::selection::{Selection, State, apply, detached};
use crate::snapshot::Snapshot;
use crate::source::Source;
use crate::text::{Moment, printable, time};
use crate::timeline::{End, Timeline, locate};

/// Files that the search for a deletion reads first. Each further step reads four times as many.
const FIRST_FILES: usize = 64;
/// A search reads so many revisions before a series of deletions, because the series may have begun earlier.
const RUN_REVISIONS: i64 = 10_000;

/// The selected keys at a moment.
#[derive(Default)]
pub struct Past {
    pub revision: i64,
    pub timeline: Option<u32>,
    /// Whether the source is a kept history that this cluster continues.
    pub is_own_history: bool,
    pub time_ms: Option<i64>,
    /// The change after the moment, if the user named no moment: "namespace/shop was deleted at revision 8".
    pub cause: Option<String>,
    /// Things that the user should check.
    pub warnings: Vec<String>,
    pub state: State,
}

/// A change of a selected key.
#[derive(Clone)]
struct Step {
    revision: i64,
    time_ms: Option<i64>,
    /// The key, and a verb such as "deleted". `None`: an undo without `--at` would not revert this change.
    undone: Option<(Bytes, &'static str)>,
    /// The lease of a deleted key.
    lease: i64,
    /// The pair before the change, if only this key is selected.
    previous: Option<KeyValue>,
}

impl Step {
    fn is_deletion(&self) -> bool {
        self.undone.as_ref().is_some_and(|(_, verb)| *verb != "written")
    }
}

/// A kept history has no change that an undo would take back.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoDeletion(String);

/// A search in the past.
pub struct Search<'a> {
    pub cluster: &'a Cluster,
    pub selection: &'a Selection,
    /// Whether the undo reverts the last change of the keys, instead of their last deletion.
    pub is_exact: bool,
    pub scratch_folder: &'a Path,
}

impl Search<'_> {
    /// Reads the keys at a moment; without one, before their last deletion.
    pub async fn past(
        &self,
        source: &Source,
        moment: Option<Moment>,
        may_use_cluster: bool,
    ) -> anyhow::Result<Past> {
        const NO_TIMES: &str =
            "only a kept history has times; give --from, or a revision that `log` shows";
        match (source, moment) {
            (Source::Kept(timelines), _) => {
                self.in_history(timelines, moment, may_use_cluster).await
            }
            (_, Some(Moment::TimeMs(_))) => bail!(NO_TIMES),
            (Source::Snapshot(snapshot), Some(Moment::Revision(revision))) => {
                self.in_snapshot(snapshot, Some(revision)).await
            }
            (Source::Snapshot(snapshot), None) => self.in_snapshot(snapshot, None).await,
            (Source::Cluster, Some(Moment::Revision(revision))) => {
                self.in_cluster(Some(revision)).await
            }
            (Source::Cluster, None) => self.in_cluster(None).await,
        }
    }

    async fn in_cluster(&self, revision: Option<i64>) -> anyhow::Result<Past> {
        const ADVICE: &str = "give --from with a kept history or a snapshot file";
        let past = match revision {
            Some(revision) => Past { revision, ..Past::default() },
            None => match self.last_in_cluster(1).await? {
                (Some(past), _) => past,
                (None, oldest) => bail!(
                    "{} since revision {oldest}, the oldest in the cluster; {ADVICE}",
                    self.nothing()
                ),
            },
        };
        let revision = past.revision;
        let cause = past.cause.as_ref().map(|cause| format!("{cause}, and ")).unwrap_or_default();
        let past = self.read_cluster(past).await?;
        past.ok().with_context(|| format!("{cause}the cluster does not have revision {revision}: it is compacted or in the future; {ADVICE}"))
    }

    fn nothing(&self) -> String {
        let is_change = self.is_exact && self.selection.root.is_none();
        let leases = if self.selection.root.is_none() && !self.selection.range.is_single() {
            " (not counting keys whose leases have ended)"
        } else {
            ""
        };
        format!(
            "{} has no {}{leases}",
            self.selection.text,
            if is_change { "change" } else { "deletion" }
        )
    }

    fn step(&self, event: &Event, time_ms: Option<i64>) -> Step {
        let object = self.selection.registry.object(&event.pair.key, &event.pair.value);
        let marked_ms = object.and_then(|object| object.marked_ms());
        let verb = match self.selection.begins_deletion(event) {
            true if event.is_deletion => Some("deleted"),
            true => Some("marked for deletion"),
            false => (self.is_exact && self.selection.root.is_none())
                .then_some(if event.is_deletion { "deleted" } else { "written" }),
        };
        Step {
            revision: event.revision(),
            // Only a root's `deletionTimestamp` is the time of its deletion. A Pod's is the end of its grace period.
            time_ms: time_ms.or(marked_ms.filter(|_| self.selection.root.is_some())),
            undone: verb.map(|verb| (Bytes::copy_from_slice(&event.pair.key), verb)),
            lease: event
                .previous
                .as_ref()
                .filter(|_| event.is_deletion)
                .map_or(0, |previous| previous.lease),
            previous: event
                .previous
                .as_ref()
                .filter(|_| verb.is_some() && self.selection.range.is_single())
                .map(detached),
        }
    }

    /// Returns the moment before the last step that an undo reverts. Skips keys whose lease has ended, unless only one key is
    /// selected.
    async fn last(&self, steps: &[Step]) -> anyhow::Result<Option<Past>> {
        let mut lives = HashMap::from([(0, true)]);
        for step in steps.iter().rev() {
            let Some((key, verb)) = &step.undone else { continue };
            if let Entry::Vacant(entry) = lives.entry(step.lease) {
                entry.insert(self.cluster.lease_ttl(step.lease).await?.is_some());
            }
            if !lives[&step.lease] && !self.selection.range.is_single() {
                continue;
            }
            let (earlier, rest) =
                steps.split_at(steps.partition_point(|other| other.revision < step.revision));
            let keys = rest
                .iter()
                .take_while(|other| other.revision == step.revision)
                .filter(|other| other.undone.is_some())
                .count();
            let subject = match (&self.selection.root, keys) {
                (Some(_), _) => format!("{} was", self.selection.text),
                (None, 1) => format!("{} was", printable(key)),
                (None, _) => format!("{keys} keys were"),
            };
            let when =
                step.time_ms.map(|time_ms| format!("{}, ", time(time_ms))).unwrap_or_default();
            let mut past = Past {
                revision: step.revision - 1,
                time_ms: step.time_ms,
                cause: Some(format!("{subject} {verb} at {when}revision {}", step.revision)),
                state: step.previous.iter().map(|pair| (pair.key.clone(), pair.clone())).collect(),
                ..Past::default()
            };
            let run: Vec<_> = earlier.iter().rev().take_while(|step| step.is_deletion()).collect();
            if let Some(first) = run.last().filter(|_| self.selection.root.is_none()) {
                let keys = crate::text::count(run.len(), "more key");
                past.warnings.push(format!(
                    "the revisions before this one deleted {keys}; --at={} includes them",
                    first.revision - 1
                ));
            }
            return Ok(Some(past));
        }
        Ok(None)
    }

    /// Searches the cluster from a revision on. Also returns the first revision that it could search.
    async fn last_in_cluster(&self, first_revision: i64) -> anyhow::Result<(Option<Past>, i64)> {
        let mut steps = Vec::new();
        let note = |event: &Event| steps.push(self.step(event, None));
        let oldest = self.cluster.replay(&self.selection.origin(), first_revision, note).await?;
        Ok((self.last(&steps).await?, oldest))
    }

    /// Reads the state from the cluster. Returns `past` unchanged as `Err` if the cluster does not have its revision.
    async fn read_cluster(&self, past: Past) -> anyhow::Result<Result<Past, Past>> {
        match self.cluster.state(self.selection, past.revision).await {
            Ok(state) => Ok(Ok(Past { state, ..past })),
            Err(error) if lacks_revision(&error) => Ok(Err(past)),
            Err(error) => Err(error),
        }
    }

    /// Reads a snapshot. The default is its newest revision. If the selection was deleted by then, it is the one before the
    /// deletion.
    async fn in_snapshot(
        &self,
        snapshot: &Snapshot,
        revision: Option<i64>,
    ) -> anyhow::Result<Past> {
        let mut past = Past { revision: revision.unwrap_or(snapshot.revision), ..Past::default() };
        if revision.is_none() {
            let (origin, mut steps) = (self.selection.origin(), Vec::new());
            let deletions = Self { is_exact: false, ..*self };
            let state = snapshot.replay(self.selection, past.revision, |event| {
                steps.extend(origin.contains(&event.pair.key).then(|| deletions.step(event, None)));
            })?;
            let is_deleted = match &self.selection.root {
                Some(root) => {
                    state.get(root).is_none_or(|pair| self.selection.registry.is_marked(pair))
                }
                None => state.is_empty(),
            };
            match self.last(&steps).await? {
                Some(before) if is_deleted => past = before,
                before => {
                    if let Some(Past { revision, cause: Some(cause), .. }) = before
                        && revision >= snapshot.compact_revision
                    {
                        past.warnings
                            .push(format!("{cause}; --at={revision} goes back before that"));
                    }
                    return Ok(Past { state, ..past });
                }
            }
        }
        let (oldest, newest) = (snapshot.compact_revision.max(1), snapshot.revision);
        ensure!(
            (oldest..=newest).contains(&past.revision),
            "the snapshot has the revisions {oldest} to {newest}, and not {}; take another one",
            past.revision
        );
        Ok(Past { state: snapshot.replay(self.selection, past.revision, |_| {})?, ..past })
    }

    /// Reads a kept history. The cluster adds the revisions after its end, and is the quickest source for those that it has.
    async fn in_history(
        &self,
        timelines: &[Timeline],
        moment: Option<Moment>,
        may_use_cluster: bool,
    ) -> anyhow::Result<Past> {
        let newest = timelines.last().context("there is no timeline")?;
        // The earlier files are usable even if the end cannot be read or compared with the cluster.
        let end = match newest.end().await? {
            (end, None) => Ok(end),
            (_, Some(damage)) => Err(damage),
        };
        let mut joint = match (&end, may_use_cluster) {
            (Ok(end), true) => self.joint(newest, end).await,
            _ => Joint::Foreign,
        };
        // The cluster may still have revisions from before the first timeline.
        let is_own_history = joint != Joint::Foreign;
        let earlier = |past| Past { is_own_history, ..past };
        if let Some(Moment::Revision(revision)) = moment
            && is_own_history
            && timelines.iter().all(|timeline| revision < timeline.oldest_revision())
            && let Ok(past) = self.in_cluster(Some(revision)).await
        {
            return Ok(earlier(past));
        }
        let mut warnings = Vec::new();
        let (timeline, mut past) = match (moment, &end) {
            (Some(Moment::Revision(revision)), Ok(end))
                if revision > end.position.revision && joint != Joint::Foreign =>
            {
                (newest, Past { revision, ..Past::default() })
            }
            (Some(moment), _) => {
                let (timeline, revision) = locate(timelines, Some(moment)).await?;
                let time_ms =
                    if let Moment::TimeMs(time_ms) = moment { Some(time_ms) } else { None };
                (timeline, Past { revision, time_ms, ..Past::default() })
            }
            (None, _) => {
                let End { position, complete_ms } =
                    end.as_ref().map_err(|error| anyhow::anyhow!("{error:#}; give --at"))?;
                let mut found = None;
                if joint != Joint::Foreign {
                    let oldest;
                    let first = (position.revision - RUN_REVISIONS).max(1);
                    (found, oldest) = self.last_in_cluster(first).await?;
                    // The history knows the time of an earlier one.
                    found.take_if(|past| past.revision < position.revision);
                    if oldest > position.revision + 1 {
                        joint = Joint::Compacted;
                    }
                }
                if found.is_none() && joint != Joint::Continues {
                    let end = format!("{}, revision {}", time(*complete_ms), position.revision);
                    warnings.push(format!("the history ends at {end}, and does not reach this cluster's present; a later deletion is not in it; if the keeper runs, wait for its next upload"));
                }
                if found.is_none() {
                    found = self.last_in_timeline(newest, position.revision).await?;
                }
                if found.is_none()
                    && is_own_history
                    && let Ok(past) = self.in_cluster(None).await
                {
                    return Ok(earlier(past));
                }
                let past = found.ok_or_else(|| {
                    let advice = match (warnings.last(), timelines.len()) {
                        (Some(ends_early), _) => ends_early,
                        (_, 1) => "`log` shows its changes, and --at takes any moment",
                        _ => {
                            "before that is a hole; find the moment with `log`, and give it as --at"
                        }
                    };
                    let (nothing, oldest) = (self.nothing(), newest.oldest_revision());
                    NoDeletion(format!(
                        "{nothing} since revision {oldest}, where timeline {} begins; {advice}",
                        newest.number
                    ))
                })?;
                (newest, past)
            }
        };
        past.timeline = Some(timeline.number);
        past.is_own_history = is_own_history;
        if joint == Joint::Foreign && moment.is_some() && may_use_cluster {
            warnings.push("this cluster does not continue the history: it is another one, was restored, or the user may not compare them".to_owned());
        }
        past.warnings.extend(warnings);
        if !past.state.is_empty() {
            return Ok(past);
        }
        let end =
            end.ok().filter(|_| timeline.number == newest.number).map(|end| end.position.revision);
        if end.is_some()
            && joint != Joint::Foreign
            && past.revision >= newest.begin.position.revision
        {
            past = match self.read_cluster(past).await? {
                Ok(past) => return Ok(past),
                Err(past) => past,
            };
            ensure!(
                end >= Some(past.revision),
                "revision {} is neither in the newest timeline nor in the cluster; wait for the keeper's next upload, or choose an older timeline with --timeline",
                past.revision
            );
        }
        let snapshot = timeline.snapshot_for(past.revision, None);
        if let Some(end) = end.filter(|_| joint == Joint::Continues) {
            let forward_bytes = |file: &&crate::bucket::SnapshotFile| {
                file.bytes + timeline.bytes_between(file.revision, past.revision)
            };
            let is_shorter = snapshot.as_ref().map_or(u64::MAX, forward_bytes)
                > timeline.bytes_between(past.revision, end);
            // If this fails, the snapshot is used instead.
            if is_shorter
                && let Ok(Some(state)) = self.backwards(timeline, past.revision, end).await
            {
                return Ok(Past { state, ..past });
            }
        }
        let snapshot = timeline.download(past.revision, None, self.scratch_folder).await?;
        past.state = snapshot.replay(self.selection, snapshot.revision, |_| {})?;
        let forwards = |history: History| {
            let selected =
                history.events().filter(|event| self.selection.contains(&event.pair.key));
            selected.for_each(|event| apply(&mut past.state, event));
            Ok(())
        };
        timeline.read(snapshot.revision, past.revision, forwards).await?;
        Ok(past)
    }

    /// Compares the end of a history with the cluster.
    async fn joint(&self, timeline: &Timeline, end: &End) -> Joint {
        match self.cluster.position(end.position.revision).await {
            Ok(Some(position))
                if position == end.position
                    && !timeline.is_contradicted(self.cluster, position.revision).await =>
            {
                Joint::Continues
            }
            Ok(None) => match self.cluster.header(&self.selection.origin()).await {
                Ok(now)
                    if now.cluster_id == end.position.cluster_id
                        && now.revision > end.position.revision =>
                {
                    Joint::Compacted
                }
                _ => Joint::Foreign,
            },
            _ => Joint::Foreign,
        }
    }

    /// Searches a timeline from its end towards its start.
    async fn last_in_timeline(
        &self,
        timeline: &Timeline,
        mut until: i64,
    ) -> anyhow::Result<Option<Past>> {
        let origin = self.selection.origin();
        let (mut files, mut count) = (timeline.changes.as_slice(), FIRST_FILES);
        let (mut found, mut later_steps) = (None, Vec::new());
        while !files.is_empty() {
            let joined = files.iter().rposition(|file| file.is_joined).unwrap_or(0);
            let start = files.len().saturating_sub(count);
            // A joined file is as large as hundreds of small ones.
            let start = if files.len() - 1 > joined {
                start.max(joined)
            } else {
                files.len().saturating_sub(count / FIRST_FILES)
            };
            let after = files[start].first_revision - 1;
            let mut steps = Vec::new();
            let note = |history: History| {
                for changes in &history.changes {
                    let selected =
                        changes.events.iter().filter(|event| origin.contains(&event.pair.key));
                    steps.extend(selected.map(|event| self.step(event, Some(changes.until_ms))));
                }
                Ok(())
            };
            match timeline.read(after, until, note).await {
                Err(_) if found.is_some() => break,
                read => read?,
            }
            steps.append(&mut later_steps);
            found = self.last(&steps).await?;
            if let Some(past) = &found {
                let mut earlier = steps.iter().take_while(|step| step.revision <= past.revision);
                let may_begin_earlier = self.selection.root.is_none()
                    && !self.selection.range.is_single()
                    && earlier.all(Step::is_deletion)
                    && steps[0].revision - after < RUN_REVISIONS;
                if !may_begin_earlier {
                    break;
                }
                later_steps = steps;
            }
            (files, until, count) = (&files[..start], after, count.saturating_mul(4));
        }
        Ok(found)
    }

    /// Reads the cluster at revision `end`, and reverts the changes after `revision`. `None`: a previous value is missing.
    async fn backwards(
        &self,
        timeline: &Timeline,
        revision: i64,
        end: i64,
    ) -> anyhow::Result<Option<State>> {
        let mut state = self.cluster.state(self.selection, end).await?;
        let mut before: HashMap<Vec<u8>, Option<KeyValue>> = HashMap::new();
        let mut is_whole = true;
        let note = |history: History| {
            for event in history.events().filter(|event| self.selection.contains(&event.pair.key)) {
                before.entry(event.pair.key.to_vec()).or_insert_with(|| {
                    is_whole &= !event.lacks_previous();
                    event.previous.as_ref().map(detached)
                });
            }
            Ok(())
        };
        timeline.read(revision, end, note).await?;
        for (key, pair) in before {
            match pair {
                Some(pair) => state.insert(key.into(), pair),
                None => state.remove(key.as_slice()),
            };
        }
        Ok(is_whole.then_some(state))
    }
}

/// How the cluster relates to the end of a kept history.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Joint {
    /// The cluster has the same last revision.
    Continues,
    /// It has the same id, and has compacted that revision.
    Compacted,
    /// It is another cluster, or was restored, or the user may not compare them.
    Foreign,
}
