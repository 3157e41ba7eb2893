//! Finds the restore point of `undo` and `show`, and reads the selected keys as they were then.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use metastore_proto::KeyValue;
use metastore_revision_model::KeyRange;

use crate::clock::RevisionTime;
use crate::format::Event;
use crate::incident::{DIRECT_WRITE, Detector, Incident, are_close_in_time};
use crate::kubernetes::{FieldManager, VOLUMES};
use crate::reader::{Coverage, FROM_FLAG_HINT, Reader};
use crate::saved;
use crate::selection::{Selection, State, Subject, apply, deep_copy};
use crate::source::Source;
use crate::text::{
    HOUR_MS, RestorePoint, SECOND_MS, error_chain, now_ms, parse_revisions, printable,
};

/// A search begins this many revisions before an incident, to include the incident's first change.
pub const LOOKBACK_REVISIONS: i64 = 10_000;
/// If another incident is this close to the latest incident, the user may have to choose which to
/// undo.
const AMBIGUITY_WINDOW_MS: i64 = HOUR_MS;
/// An incident whose last change is within this window may still be in progress.
const IN_PROGRESS_WINDOW_MS: i64 = 5 * SECOND_MS;
const MAX_CANDIDATES_SHOWN: usize = 10;
const LOG_HINT: &str = "`log` shows the changes, and --at accepts any restore point";

/// The state that `undo` restores, or `show` prints.
pub struct PastState {
    /// The user's selection, narrowed to an incident and extended with the PVs that are bound to
    /// selected PVCs.
    pub selection: Selection,
    pub revision: i64,
    pub timeline: Option<u32>,
    pub time_ms: Option<i64>,
    /// The change that is being undone, if the user gave no --at: "incident/8 deleted 2 keys".
    pub cause: Option<String>,
    pub warnings: Vec<String>,
    pub state: State,
    /// The keys whose edits are reverted, each with its fingerprint after the edit. `None` if the
    /// key was deleted.
    pub edit_fingerprints: HashMap<Bytes, Option<u64>>,
}

impl PastState {
    fn new(selection: Selection, revision: i64, state: State) -> Self {
        Self {
            selection,
            revision,
            timeline: None,
            time_ms: None,
            cause: None,
            warnings: Vec::new(),
            state,
            edit_fingerprints: HashMap::new(),
        }
    }

    pub fn is_revert(&self) -> bool {
        matches!(self.selection.subject, Subject::Revert(_))
    }
}

/// The source has no change that an undo would revert.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NothingToUndo(String);

pub struct RestorePointSearch<'a> {
    pub reader: &'a Reader<'a>,
    pub selection: &'a Selection,
    /// Whether the undo also reverts edits, instead of only deletions.
    pub reverts_edits: bool,
    /// The revision at which the confirmed plan was made. Later incidents are ignored.
    pub planned_at: Option<i64>,
    /// The `age` encryption keys that decrypt `revert=FILE`.
    pub age_key: Option<&'a str>,
}

/// Returns the key range to search for incidents. For Kubernetes objects, that is the whole
/// registry prefix.
pub fn search_range(selection: &Selection) -> KeyRange {
    let bounds = selection.bounds();
    let registry = selection.registry.0.as_bytes();
    if bounds.start.starts_with(registry) {
        KeyRange::prefix(registry)
    } else {
        bounds
    }
}

impl RestorePointSearch<'_> {
    /// Reads the keys at a restore point, or by default just before the incident that affected
    /// them.
    pub async fn past_state(&self, point: Option<RestorePoint>) -> anyhow::Result<PastState> {
        let Self {
            reader, selection, ..
        } = *self;
        let mut past = match (&selection.subject, point, reader.source) {
            (Subject::Incident(_) | Subject::Revert(_), Some(_), _) => {
                bail!("{} has its own restore point; omit --at", selection.text)
            }
            (Subject::Revert(writes), ..) => self.before_undo(writes).await?,
            (Subject::Incident(id), ..) => self.before_incident_id(*id).await?,
            (_, Some(point), _) => self.read_at(selection.clone(), point).await?,
            (_, None, Source::Snapshot(snapshot)) => {
                let mut past = self.read_from_snapshot(snapshot.revision).await?;
                self.mention_last_edit(&mut past).await?;
                past
            }
            _ => self.before_last_incident().await?,
        };
        let may_be_other_cluster = reader.may_be_other_cluster()
            || past
                .timeline
                .is_some_and(|number| reader.has_older_cluster_id(number));
        if may_be_other_cluster && !past.is_revert() {
            let text = "the history in --from may not belong to this cluster: either it comes from another cluster, or this cluster was restored, or you lack the permission to compare them";
            past.warnings.insert(0, text.to_owned());
        }
        Ok(past)
    }

    /// Reads the selected keys, and the PVs bound to selected PVCs, at `point`.
    async fn read_at(
        &self,
        selection: Selection,
        point: RestorePoint,
    ) -> anyhow::Result<PastState> {
        let registry = &self.selection.registry;
        let mut extended = selection.clone();
        if selection.may_include_kubernetes_objects() {
            extended.prefixes = vec![registry.key(VOLUMES, "")];
        }

        let view = self.reader.state_at(&extended, point).await?;
        let mut past = PastState::new(selection, view.revision, view.state);
        let selected = past
            .state
            .values()
            .filter(|pair| past.selection.contains(&pair.key));
        let volumes: Vec<_> = selected
            .filter_map(|pair| registry.volume_key(&registry.object(pair)?))
            .collect();

        past.selection.keys.extend(
            volumes
                .into_iter()
                .filter(|key| past.state.contains_key(key)),
        );

        past.state.retain(|key, _| past.selection.contains(key));
        past.timeline = view.timeline;
        if let RestorePoint::TimeMs(time_ms) = point {
            past.time_ms = Some(time_ms);
            let text = "without an archive, the revision is estimated from timestamps in the store, and can be a few seconds late";
            past.warnings
                .extend(view.timeline.is_none().then(|| text.to_owned()));
        }
        Ok(past)
    }

    /// Reads a snapshot at its latest revision or, if the selection was already deleted, just
    /// before that deletion. Fails if any other incident affected the selection, because the
    /// user must decide whether to undo it.
    async fn read_from_snapshot(&self, newest: i64) -> anyhow::Result<PastState> {
        let past = self
            .read_at(self.selection.clone(), RestorePoint::Revision(newest))
            .await?;
        let is_deleted = match self.selection.root() {
            Some(root) => past
                .state
                .get(root)
                .is_none_or(|pair| self.selection.registry.is_terminating(pair)),
            None => past.state.is_empty(),
        };

        // Earlier edits of a single key are normal, and do not indicate an incident.
        let reverts_edits = self.reverts_edits && !is_deleted && !self.selection.is_single();
        let registry = &self.selection.registry;
        let is_missing = |old: &KeyValue| {
            past.state.get(&old.key).is_none_or(|pair| {
                // A recreated object counts as missing: a controller recreates a PVC without its
                // data, and a Secret with different contents.
                let is_recreated = registry.is_kubernetes_value(pair)
                    && pair.create_revision != old.create_revision;
                is_recreated || registry.is_terminating(pair)
            })
        };

        let hint = format!("--at={newest} selects the snapshot's newest revision");
        match (Self {
            reverts_edits,
            ..*self
        })
        .before_last_incident()
        .await
        {
            Err(error) if error.is::<NothingToUndo>() => Ok(past),
            before if is_deleted => before,
            Err(error) => bail!("{}; {hint}", error_chain(&error)),
            Ok(before)
                if before.edit_fingerprints.is_empty()
                    && !before.state.values().any(is_missing) =>
            {
                Ok(past)
            }
            Ok(PastState {
                revision, cause, ..
            }) => bail!(
                "the snapshot may be from after the incident: {}. --at={revision} selects the state before the incident; {hint}",
                cause.unwrap_or_default()
            ),
        }
    }

    /// Warns that the selected object was edited before the snapshot was taken. The user may want
    /// the snapshot's version, or the version before a bad edit, and only the user knows which.
    async fn mention_last_edit(&self, past: &mut PastState) -> anyhow::Result<()> {
        let is_object = |pair| self.selection.registry.is_kubernetes_value(pair);
        if past.cause.is_some()
            || !self.selection.is_single()
            || !past.state.values().any(is_object)
        {
            return Ok(());
        }

        match self.last_change().await {
            Ok(edit) => past.warnings.push(format!(
                "this is the snapshot's newest version, and {}. --at={} selects the version before",
                edit.cause.unwrap_or_default(),
                edit.revision
            )),
            Err(error) if error.is::<NothingToUndo>() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn detect(&self, first: i64) -> anyhow::Result<(Vec<(Incident, bool)>, Coverage)> {
        let mut detector = Detector::new(self.selection.registry.clone());
        let range = search_range(self.selection);
        let coverage = self
            .reader
            .revisions(&range, first, |events, when| detector.add(events, when))
            .await?;
        let mut incidents = detector.incidents();
        incidents.retain(|(incident, _)| {
            self.planned_at
                .is_none_or(|planned_at| incident.id() <= planned_at)
        });
        Ok((incidents, coverage))
    }

    async fn before_incident_id(&self, id: i64) -> anyhow::Result<PastState> {
        let (incidents, coverage) = self.detect((id - LOOKBACK_REVISIONS).max(1)).await?;
        let oldest = coverage.oldest;
        ensure!(
            id >= oldest,
            "incident/{id} began before revision {oldest}, the oldest available; {}",
            self.advice()
        );
        // Later changes can merge two incidents. Both ids stay valid.
        let has_id = |incident: &&Incident| {
            incident
                .non_routine_changes()
                .any(|(_, change)| change.when.revision == id)
        };
        let incident = incidents
            .iter()
            .map(|(incident, _)| incident)
            .filter(has_id)
            .min_by_key(|incident| incident.is_edit);
        let incident = incident
            .with_context(|| format!("there is no incident/{id}; `incidents` lists them"))?;
        self.before_incident(incident, coverage).await
    }

    fn advice(&self) -> &'static str {
        match self.reader.source {
            Source::Archive(timelines) if timelines.len() > 1 => {
                "the archive has a gap before that revision; choose an older timeline with --timeline"
            }
            Source::Archive(_) => LOG_HINT,
            _ => FROM_FLAG_HINT,
        }
    }

    /// The advice if the search has found nothing. A search for incidents skips routine changes, so
    /// the change that the user is looking for may be in the history all the same.
    fn advice_if_not_found(&self, coverage: &Coverage) -> String {
        let is_archive = matches!(self.reader.source, Source::Archive(_));
        // The first change of a store has revision 2.
        let has_whole_history = coverage.oldest <= 2;

        if is_archive || self.selection.is_single() {
            self.advice().to_owned()
        } else if has_whole_history {
            LOG_HINT.to_owned()
        } else {
            format!("{LOG_HINT}; for earlier revisions, {FROM_FLAG_HINT}")
        }
    }

    fn not_found(&self, coverage: &Coverage, hint: Option<String>) -> anyhow::Error {
        let change = if self.reverts_edits {
            "change"
        } else {
            "deletion"
        };
        let advice = hint
            .or(coverage.gaps.last().cloned())
            .unwrap_or_else(|| self.advice_if_not_found(coverage));
        let what = &self.selection.text;
        let oldest = coverage.oldest;
        let churn_note = if self.selection.is_single() {
            ""
        } else {
            " (ignoring routine churn, such as keys with leases)"
        };
        NothingToUndo(format!(
            "{what} has no {change} since revision {oldest}{churn_note}; {advice}"
        ))
        .into()
    }

    /// Finds the last deletion (or edit, with `reverts_edits`) of one key or object, without any
    /// heuristic. The returned state has only the key's value before that change.
    pub async fn last_change(&self) -> anyhow::Result<PastState> {
        let Self {
            reader, selection, ..
        } = *self;
        let registry = &selection.registry;
        let is_edit = |Event {
                           is_deletion,
                           pair,
                           previous,
                       }: &Event| match previous {
            Some(old) if registry.is_kubernetes_value(old) => {
                // A controller's edit, such as binding a recreated PVC or autoscaling, must not
                // hide the user's change before it.
                let is_by_controller = registry.object(pair).is_some_and(|object| {
                    let writer = object.writer(registry.object(old).as_ref());
                    writer.is_some_and(FieldManager::is_controller)
                });
                !is_deletion
                    && !is_by_controller
                    && registry.fingerprint(old) != registry.fingerprint(pair)
            }
            // A controller may have recreated an object, whose deletion is the change to undo.
            _ => pair.version != 1 || !registry.is_kubernetes_value(pair),
        };

        let mut lookback = LOOKBACK_REVISIONS;
        loop {
            let start = reader.lookback_start(lookback);
            let mut last = None;
            let mut has_edits = false;
            let collect = |events: &[Event], when: RevisionTime| {
                if let Some(event) = events
                    .iter()
                    .find(|event| selection.contains(&event.pair.key))
                    && self
                        .planned_at
                        .is_none_or(|planned_at| when.revision <= planned_at)
                {
                    // An object that is being deleted can still be edited.
                    let is_edit = is_edit(event) && !registry.is_terminating(&event.pair);
                    has_edits |= is_edit && event.pair.version > 1;
                    if selection.begins_deletion(event) || self.reverts_edits && is_edit {
                        last = Some((event.clone(), when));
                    }
                }
            };
            let coverage = reader
                .revisions(&selection.bounds(), start, collect)
                .await?;
            let Some((event, when)) = last else {
                if start == 1 {
                    let hint = has_edits.then(|| "--overwrite reverts its last edit".to_owned());
                    return Err(self.not_found(&coverage, hint));
                }
                lookback = lookback.saturating_mul(4);
                continue;
            };
            let verb = match (event.is_deletion, selection.begins_deletion(&event)) {
                (true, _) => "deleted",
                (false, true) => "marked for deletion",
                (false, false) => "written",
            };
            let state = event
                .previous
                .iter()
                .map(|pair| (pair.key.clone(), deep_copy(pair)))
                .collect();
            // A time estimated from a single key is unreliable.
            let when = RevisionTime {
                time_ms: if when.is_estimate { None } else { when.time_ms },
                ..when
            };
            return Ok(PastState {
                cause: Some(format!(
                    "{} was {verb} at {}",
                    printable(&event.pair.key),
                    format_when(when)
                )),
                time_ms: when.time_ms,
                warnings: coverage.gaps,
                ..PastState::new(selection.clone(), when.revision - 1, state)
            });
        }
    }

    /// Reads the state just before the last change of one key or object.
    async fn before_last_change(&self) -> anyhow::Result<PastState> {
        let selection = self.selection;
        let last_change = self.last_change().await?;
        if !last_change.state.is_empty() && !selection.may_include_kubernetes_objects() {
            return Ok(last_change);
        }

        // The incident adds the dependents that were deleted with the object.
        if !selection.is_single_key() {
            let revision = last_change.revision + 1;
            let (incidents, coverage) = self.detect((revision - LOOKBACK_REVISIONS).max(1)).await?;
            let has_deletion = |incident: &&Incident| {
                let mut changes = incident
                    .changes
                    .iter()
                    .filter(|(key, _)| selection.contains(key));
                !incident.is_edit && changes.any(|(_, change)| change.when.revision == revision)
            };
            if let Some(incident) = incidents
                .iter()
                .map(|(incident, _)| incident)
                .find(has_deletion)
            {
                return self.before_incident(incident, coverage).await;
            }
        }

        match self
            .read_at(
                selection.clone(),
                RestorePoint::Revision(last_change.revision),
            )
            .await
        {
            Ok(past) => Ok(PastState {
                cause: last_change.cause,
                time_ms: last_change.time_ms,
                warnings: last_change.warnings,
                ..past
            }),
            Err(error) if !last_change.state.is_empty() => {
                let text = format!("only this key's value is known: {}", error_chain(&error));
                Ok(PastState {
                    warnings: vec![text],
                    ..last_change
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Reads the state just before the incident that affected the selection.
    ///
    /// # Errors
    /// [`NothingToUndo`] if there is no such incident. If there are several incidents, prints them
    /// and fails, so that the user can choose one.
    async fn before_last_incident(&self) -> anyhow::Result<PastState> {
        let selection = self.selection;
        if selection.is_single() {
            return self.before_last_change().await;
        }

        let affected_keys = |incident: &Incident| self.count_changes(incident, true);
        let unrestored_keys = |incident: &Incident| self.count_changes(incident, false);

        let (mut candidates, coverage) = self.find_candidates().await?;
        let (last, _) = candidates.pop().context("there is no incident")?;
        let is_alternative = |other: &&Incident| {
            let age_ms = last
                .first
                .time_ms
                .zip(other.last.time_ms)
                .map_or(0, |(a, b)| a - b);
            age_ms <= AMBIGUITY_WINDOW_MS && unrestored_keys(other) > 0
        };
        let alternatives: Vec<_> = candidates
            .iter()
            .map(|(other, _)| other)
            .rev()
            .filter(is_alternative)
            .collect();

        // Prefer the deletion of the Namespace or CRD itself if it affected more keys than each
        // earlier incident.
        let is_unambiguous = selection
            .root()
            .is_some_and(|root| last.changes.contains_key(root))
            && alternatives
                .iter()
                .all(|other| affected_keys(other) < affected_keys(&last));
        if !alternatives.is_empty() && !is_unambiguous {
            let summary = |incident: &Incident| {
                format!(
                    "\n  {} (before it: --at={})",
                    self.summary(incident),
                    incident.id() - 1
                )
            };
            let lines: String = [&last]
                .into_iter()
                .chain(alternatives)
                .take(MAX_CANDIDATES_SHOWN)
                .map(summary)
                .collect();
            eprintln!("The last incidents in {}:{lines}", selection.text);
            bail!(
                "{} has several incidents, so choose one with incident/ID, or use --at",
                selection.text
            );
        }

        let mut past = self.before_incident(&last, coverage).await?;
        past.warnings.extend(alternatives.iter().map(|other| {
            format!(
                "an earlier incident is not included: {}",
                self.summary(other)
            )
        }));
        Ok(past)
    }

    /// Searches further and further back for incidents that an undo of the selection could revert.
    /// Returns them like [`Detector::incidents`], or [`NothingToUndo`] if there are none.
    async fn find_candidates(&self) -> anyhow::Result<(Vec<(Incident, bool)>, Coverage)> {
        let mut lookback = 2 * LOOKBACK_REVISIONS;
        loop {
            let start = self.reader.lookback_start(lookback);
            let (mut incidents, coverage) = self.detect(start).await?;
            incidents.retain(|(incident, _)| self.count_changes(incident, true) > 0);
            let is_candidate = |(incident, is_significant): &(Incident, bool)| {
                !incident.is_edit || self.reverts_edits && *is_significant
            };
            let (candidates, edits): (Vec<_>, Vec<_>) =
                incidents.into_iter().partition(is_candidate);
            match candidates.last() {
                Some((last, _)) if start == 1 || last.id() - start >= LOOKBACK_REVISIONS => {
                    return Ok((candidates, coverage));
                }
                None if start == 1 => {
                    let hint = edits.last().map(|(edit, _)| {
                        format!(
                            "{}; `undo incident/{}` reverts that incident",
                            self.summary(edit),
                            edit.id()
                        )
                    });
                    return Err(self.not_found(&coverage, hint));
                }
                _ => lookback = lookback.saturating_mul(4),
            }
        }
    }

    /// Counts the selected keys that an incident changed, ignoring routine changes.
    fn count_changes(&self, incident: &Incident, include_recreated: bool) -> usize {
        let selected = incident
            .changes
            .iter()
            .filter(|(key, _)| self.selection.contains(key));
        let changes = selected.filter(|(_, change)| !change.is_routine);
        changes
            .filter(|(_, change)| include_recreated || !change.is_recreated)
            .count()
    }

    /// Describes an incident's changes to the selected keys.
    fn summary(&self, incident: &Incident) -> String {
        let Self { selection, .. } = *self;
        let affects_selection = incident
            .non_routine_changes()
            .any(|(key, _)| selection.contains(key));
        let what = incident.describe(&selection.registry, |key| {
            !affects_selection || selection.contains(key)
        });
        let (first, last) = (incident.first, incident.last);
        let span = first
            .time_ms
            .zip(last.time_ms)
            .map(|(first, last)| (last - first) / SECOND_MS);
        let span = span
            .filter(|seconds| *seconds > 0)
            .map(|seconds| format!(", over {seconds} s"));
        let when = format_when(first);
        let span = span.unwrap_or_default();
        format!("incident/{} {what}, at {when}{span}", incident.id())
    }

    /// Reads the selected keys as they were just before an incident changed each of them.
    async fn before_incident(
        &self,
        incident: &Incident,
        coverage: Coverage,
    ) -> anyhow::Result<PastState> {
        let Self {
            reader, selection, ..
        } = *self;

        let undo_selection = self.undo_selection(incident)?;
        let cause = self.summary(incident);
        let mut past = self
            .read_at(undo_selection, RestorePoint::Revision(incident.id() - 1))
            .await
            .with_context(|| cause.clone())?;

        let changes: Vec<_> = incident
            .changes
            .iter()
            .filter(|(key, _)| past.selection.contains(key))
            .collect();
        if changes.iter().any(|(_, change)| {
            change
                .previous_revision
                .is_none_or(|revision| revision >= incident.id())
        }) {
            let apply_earlier_edits = |events: &[Event], when: RevisionTime| {
                for event in events.iter().filter(|event| !event.is_deletion) {
                    let key = &event.pair.key;
                    let change = incident.changes.get(key);
                    if change.is_some_and(|change| when.revision < change.when.revision)
                        && past.selection.contains(key)
                    {
                        apply(&mut past.state, event);
                    }
                }
            };
            reader
                .revisions(&search_range(selection), incident.id(), apply_earlier_edits)
                .await?;
        }

        for (key, change) in changes {
            past.state
                .extend(change.helm_release.clone().map(|pair| (key.clone(), pair)));
            past.edit_fingerprints.extend(
                change
                    .edit_fingerprint
                    .map(|fingerprint| (key.clone(), Some(fingerprint))),
            );
        }

        self.add_warnings(&mut past, incident, coverage);
        Ok(PastState {
            cause: Some(cause),
            time_ms: incident.first.time_ms,
            ..past
        })
    }

    /// Narrows the user's selection to the keys that `incident` changed.
    fn undo_selection(&self, incident: &Incident) -> anyhow::Result<Selection> {
        let selection = self.selection;
        let registry = &selection.registry;

        let mut keys: BTreeSet<_> = incident
            .changes
            .keys()
            .filter(|key| selection.contains(key))
            .cloned()
            .collect();
        ensure!(
            !keys.is_empty(),
            "{} has changed nothing in that namespace",
            selection.text
        );
        let is_range = matches!(selection.subject, Subject::Range(_));
        if !is_range {
            keys = incident.with_cascade(keys);
        }

        let mut undo_selection = selection.narrowed(keys);
        if self.reverts_edits && !matches!(selection.subject, Subject::Incident(_)) {
            undo_selection.includes_subject = true;
            undo_selection.roots = selection.roots.clone();
        }

        // A deletion that is still in progress will delete more objects.
        let is_namespace_or_crd = |key: &&Bytes| {
            !is_range
                && !incident.is_edit
                && registry
                    .parse_key(key)
                    .is_some_and(|name| name.is_namespace_or_crd())
        };
        undo_selection.roots.extend(
            undo_selection
                .keys
                .iter()
                .filter(is_namespace_or_crd)
                .cloned(),
        );

        Ok(undo_selection)
    }

    /// Warns about what the state before `incident` may miss, or may include by mistake.
    fn add_warnings(&self, past: &mut PastState, incident: &Incident, coverage: Coverage) {
        let registry = &self.selection.registry;
        if incident
            .non_routine_changes()
            .any(|(key, change)| !past.selection.contains(key) && !change.is_recreated)
        {
            let rest = incident.describe(registry, |key| !past.selection.contains(key));
            past.warnings.push(format!(
                "the same incident also {rest}. incident/{} selects all of it",
                incident.id()
            ));
        }

        if coverage.oldest > 2
            && are_close_in_time(
                RevisionTime {
                    revision: coverage.oldest,
                    ..coverage.first
                },
                incident.first,
            )
        {
            past.warnings.push(format!("the revisions before {} are not available, and the incident may have begun earlier", coverage.oldest));
        }

        // A snapshot knows nothing of what happened after it was taken.
        let known_until_ms = match self.reader.source {
            Source::Snapshot(_) => coverage.last_ms,
            _ => Some(now_ms()),
        };
        if past.selection.roots.is_empty()
            && incident.first.revision < incident.last.revision
            && incident
                .last
                .time_ms
                .zip(known_until_ms)
                .is_some_and(|(time_ms, until_ms)| until_ms - time_ms < IN_PROGRESS_WINDOW_MS)
        {
            past.warnings.push("the incident may still be in progress. Stop the client that is causing it, and repeat this command afterwards, with a new snapshot if you read one".into());
        }

        if incident.first.revision < incident.last.revision && incident.first.time_ms.is_none() {
            past.warnings.push(format!(
                "the changes in revisions {} to {} have no timestamps, and may be unrelated; `log` lists them, and --at skips the earlier ones",
                incident.first.revision, incident.last.revision
            ));
        }

        if incident.by.contains(DIRECT_WRITE) {
            past.warnings.push("informers may have missed a part of this incident, which changed many objects in one revision. Restart the API servers before you apply anything".into());
        }

        past.warnings.extend(coverage.gaps);
    }

    /// Reads the values that an undo has overwritten. `undo_ref` is that undo's saved file, or a
    /// list of its revisions.
    async fn before_undo(&self, undo_ref: &str) -> anyhow::Result<PastState> {
        let Self {
            reader, selection, ..
        } = *self;

        let (revision, events) = match parse_revisions(undo_ref) {
            Some(ranges) => {
                let first = ranges.iter().map(|range| *range.start()).min().unwrap_or(1);
                let mut events = Vec::new();
                let collect = |revision_events: &[Event], when: RevisionTime| {
                    if ranges.iter().any(|range| range.contains(&when.revision)) {
                        events.extend_from_slice(revision_events);
                    }
                };
                reader.revisions(&KeyRange::all(), first, collect).await?;

                let available: BTreeSet<_> = events.iter().map(Event::revision).collect();
                ensure!(
                    ranges
                        .iter()
                        .cloned()
                        .flatten()
                        .all(|revision| available.contains(&revision))
                        && !reader.may_be_other_cluster()
                        && !events.iter().any(Event::is_missing_previous),
                    "these revisions are compacted, or their previous values are not available"
                );
                (first - 1, events)
            }
            None => {
                let saved = saved::read(Path::new(undo_ref), self.age_key)?;
                let probe = saved.events().next().map_or_else(KeyRange::all, |event| {
                    KeyRange::single(event.pair.key.clone())
                });
                let cluster_id = reader.cluster.header(&probe).await?.cluster_id;
                ensure!(
                    saved.base.cluster_id == cluster_id,
                    "{undo_ref} is from another cluster; check --endpoints"
                );
                (saved.base.revision, saved.events().collect())
            }
        };

        let keys = events.iter().map(|event| event.pair.key.clone()).collect();
        let mut past = PastState::new(selection.narrowed(keys), revision, State::new());
        for Event {
            is_deletion,
            pair,
            previous,
        } in events
        {
            let fingerprint =
                (!is_deletion).then(|| selection.registry.fingerprint_with_lease(&pair));
            if past
                .edit_fingerprints
                .insert(pair.key.clone(), fingerprint)
                .is_none()
            {
                past.state
                    .extend(previous.map(|previous| (pair.key, previous)));
            }
        }
        Ok(past)
    }
}

/// Formats a revision and its time, if known: "2026-12-20T12:00:00Z, revision 8".
fn format_when(when: RevisionTime) -> String {
    format!(
        "{}revision {}",
        when.time().map(|time| time + ", ").unwrap_or_default(),
        when.revision
    )
}
