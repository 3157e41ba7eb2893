//! Finds the lines in a cluster's directory, and chooses what to restore.

use std::collections::BTreeSet;
use std::fmt;

use crate::record::{Predecessor, Record, Source, State};

/// The revision of a cluster that has never been written to.
const EMPTY_REVISION: i64 = 1;
/// What a restore added to the revision before there were records.
const EARLY_REVISION_BUMP: i64 = 1_000_000_000;
/// Times that are closer than this do not order two states, because they come from different nodes.
const MAX_CLOCK_SKEW_MS: i64 = 60_000;
/// A record travels in a container's termination message, which holds 4096 bytes.
const MAX_PREDECESSORS: usize = 12;

/// What the directory `<namespace>/<cluster>` of a backup store holds.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The records of the restored incarnations.
    pub records: Vec<Record>,
    /// The complete backups, and the ends of the timelines that have a snapshot.
    pub states: Vec<State>,
    /// When the directory was read.
    pub now_ms: i64,
}

/// The current end of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// The last incarnation that changed the data.
    pub id: String,
    /// What chooses this line and no other. That is `id`, unless another line descends from it too.
    pub name: String,
    /// The incarnations that were restored from it and wrote nothing, newest first.
    pub idle_successors: Vec<String>,
    /// The newest data.
    pub state: State,
}

impl Line {
    /// Returns the incarnations that hold the line's current data.
    pub fn members(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.id).chain(&self.idle_successors)
    }

    /// Returns the incarnation that was restored last.
    pub fn newest_member(&self) -> &str {
        self.idle_successors.first().unwrap_or(&self.id)
    }
}

impl fmt::Display for Line {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let State {
            time_ms,
            revision,
            bytes,
            ..
        } = self.state;
        let time = jiff::Timestamp::from_millisecond(time_ms).unwrap_or_default();
        let name = &self.name;
        write!(
            formatter,
            "{name} (until {time:.0}, revision {revision}, {bytes} bytes)"
        )
    }
}

/// Why nothing is restored, although the store may have data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Only the user knows which line is the right one.
    #[error("{} lines have data: {}", .0.len(), list(.0))]
    SeveralLines(Vec<Line>),
    /// The requested line has no data. Holds its name, and the lines that have.
    #[error("the line {} has no data; the lines with data are: {}", .0, list(.1))]
    UnknownLine(String, Vec<Line>),
    /// The files of the current incarnations are gone.
    #[error("all remaining data was replaced by a restore, so it is restored only by name")]
    OnlyReplacedData,
}

fn list(lines: &[Line]) -> String {
    let lines: Vec<_> = lines.iter().map(Line::to_string).collect();
    if lines.is_empty() {
        return "none".to_owned();
    }
    lines.join(", ")
}

/// A restore that is to be recorded.
#[derive(Clone, Copy, Debug)]
pub struct Restore<'a> {
    /// The new incarnation.
    pub id: &'a str,
    /// Its first revision.
    pub revision: i64,
    /// The restored data.
    pub state: &'a State,
    /// The line that [`Catalog::choose`] has returned. `None` if the user has named the data.
    pub line: Option<&'a Line>,
    /// The incarnation that an in-place restore has stopped.
    pub stopped: Option<&'a str>,
}

impl Catalog {
    /// Chooses the line to restore. `wanted` is any incarnation in it, however old. `None` means
    /// that the cluster may start empty.
    ///
    /// # Errors
    /// A [`Refusal`] if the choice would be a guess. The cluster must not start then.
    pub fn choose(&self, wanted: Option<&str>) -> Result<Option<Line>, Refusal> {
        let all = self.lines();
        let mut lines = wanted.map_or_else(|| all.clone(), |id| self.lines_from(id));
        if lines.len() > 1 {
            return Err(Refusal::SeveralLines(lines));
        }
        if let Some(line) = lines.pop() {
            return Ok(Some(line));
        }

        // Data without a single write may still have users and roles.
        let line_of = |state: &State| Line {
            id: state.incarnation.clone(),
            name: state.incarnation.clone(),
            idle_successors: Vec::new(),
            state: state.clone(),
        };
        if let Some(id) = wanted {
            let state = self.newest_state(id).filter(|_| !self.is_replaced(id));
            let state = state.ok_or_else(|| Refusal::UnknownLine(id.to_owned(), all))?;
            return Ok(Some(line_of(state)));
        }
        if self
            .states
            .iter()
            .any(|it| self.is_replaced(&it.incarnation))
        {
            return Err(Refusal::OnlyReplacedData);
        }
        Ok(self.states.iter().max_by_key(|it| it.time_ms).map(line_of))
    }

    /// Like [`Self::choose`], for a cluster that starts from the directory `source` until it has
    /// data of its own. `wanted` may be in either directory.
    ///
    /// # Errors
    /// A [`Refusal`] from the directory that decides.
    pub fn choose_or_import(
        &self,
        source: &Self,
        wanted: Option<&str>,
    ) -> Result<Option<Line>, Refusal> {
        let own_wanted = wanted.filter(|id| self.knows(id));
        let own = self.choose(own_wanted)?;
        if own_wanted.is_some() || !self.lines().is_empty() {
            return Ok(own);
        }
        Ok(source.choose(wanted)?.or(own))
    }

    /// Returns the lines that have data, newest first.
    pub fn lines(&self) -> Vec<Line> {
        let with_states = self.states.iter().map(|state| state.incarnation.as_str());
        let with_records = self.records.iter().map(|record| record.id.as_str());
        let replaced = self.records.iter().flat_map(|record| &record.replaces);
        let ids: BTreeSet<_> = with_states
            .chain(with_records)
            .chain(replaced.map(|it| it.id.as_str()))
            .collect();

        let mut lines: Vec<_> = ids
            .into_iter()
            .filter(|id| self.has_own_data(id) && !self.is_replaced(id))
            .filter_map(|id| self.line_ending_in(id))
            .collect();
        lines.sort_by_key(|line| std::cmp::Reverse(line.state.time_ms));
        lines
    }

    /// Returns the record of a restore into this directory.
    pub fn record(&self, restore: Restore<'_>) -> Record {
        let Restore { state, stopped, .. } = restore;
        let mut lines = match restore.line {
            Some(line) => vec![line.clone()],
            None => self.lines_from(&state.incarnation),
        };
        // The data may be that of an empty cluster, or of a copy that wrote nothing.
        let lineless = lines.is_empty().then_some(&state.incarnation);
        // An in-place restore within its own line says nothing about the other lines.
        let own_ancestors = stopped.map(|id| self.ancestors(id)).unwrap_or_default();
        if stopped == Some(&state.incarnation) || own_ancestors.contains(&*state.incarnation) {
            lines.clear();
        }
        let line = lines.first().filter(|_| lines.len() == 1);

        // An earlier attempt at this in-place restore may have left a record.
        let successors = stopped.into_iter().flat_map(|id| self.descendants(id));
        let attempts = successors.filter(|id| self.newest_state(id).is_none());
        let mut ids: Vec<&str> = stopped.into_iter().collect();
        let members = line.into_iter().flat_map(Line::members).chain(lineless);
        for id in members.map(String::as_str).chain(attempts) {
            if !ids.contains(&id) && self.knows(id) {
                ids.push(id);
            }
        }

        let predecessor = |id| self.predecessor(id, stopped == Some(id));
        let is_newest = |line: &Line| {
            let mut newest = self.newest_state(&line.id).into_iter().chain([&line.state]);
            newest.any(|it| it.incarnation == state.incarnation && it.revision <= state.revision)
        };
        // A restore that is repeated finds the record of its first attempt.
        ids.retain(|id| *id != restore.id);
        ids.truncate(MAX_PREDECESSORS);
        Record {
            id: restore.id.to_owned(),
            started_ms: self.now_ms,
            revision: restore.revision,
            restored_from: state.clone(),
            is_rollback: line.is_some_and(|line| !is_newest(line)),
            replaces: ids.into_iter().map(predecessor).collect(),
        }
    }

    /// Returns a record for a running incarnation that was restored before there were records. It
    /// replaces the incarnations without a record whose files are all older than its own, unless
    /// they go on writing. `None` if it has a record or needs none, or if its revision shows that
    /// it started empty.
    pub fn adopt(&self, id: &str) -> Option<Record> {
        let state = self.newest_state(id)?;
        let others = self.states.iter().map(|it| it.incarnation.as_str());
        let others = others.filter(|it| *it != id && self.record_of(it).is_none());
        let own = self.states.iter().filter(|it| it.incarnation == id);
        let oldest_ms = own.map(|it| it.time_ms).min()?;
        let others: BTreeSet<_> = others
            .filter(|it| self.last_seen(it).0 <= oldest_ms)
            .collect();
        let was_restored = state.revision > EARLY_REVISION_BUMP;
        (was_restored && self.record_of(id).is_none() && !others.is_empty()).then(|| Record {
            id: id.to_owned(),
            started_ms: self.now_ms,
            revision: EMPTY_REVISION,
            restored_from: state.clone(),
            is_rollback: false,
            replaces: others
                .into_iter()
                .map(|it| self.predecessor(it, false))
                .collect(),
        })
    }

    /// Returns the incarnations that this one has replaced, directly or not.
    pub fn ancestors(&self, id: &str) -> BTreeSet<&str> {
        reachable(id, |id| {
            let record = self.record_of(id);
            record.map_or_else(Vec::new, |record| self.replaced_by(record))
        })
    }

    /// Whether a restore has replaced this incarnation's data, which is then restored only by name.
    pub fn is_replaced(&self, id: &str) -> bool {
        self.descendants(id).iter().any(|id| self.has_own_data(id))
    }

    /// Whether the store has a write by one of this incarnation's clients.
    pub fn has_written(&self, id: &str) -> bool {
        let first = self.record_of(id).map(|record| record.revision);
        self.last_seen(id).1 > first.unwrap_or(EMPTY_REVISION)
    }

    /// Returns pairs of a time and a revision that some incarnation had at that time.
    pub fn known_revisions(&self) -> impl Iterator<Item = (i64, i64)> {
        let states = self.states.iter().map(|it| (it.time_ms, it.revision));
        states.chain(self.records.iter().map(|it| (it.started_ms, it.revision)))
    }

    /// Returns an incarnation's record, or `None` if it has none.
    pub fn record_of(&self, id: &str) -> Option<&Record> {
        self.records.iter().find(|record| record.id == id)
    }

    /// Returns the newest data that an incarnation has stored, or `None` if there is none.
    ///
    /// Revisions alone do not tell, because a cluster that returns to a volume snapshot keeps its
    /// ID. So the time decides, and the revision decides between states of about the same time.
    pub fn newest_state(&self, id: &str) -> Option<&State> {
        let timeline = |state: &State| match state.source {
            Source::Archive { timeline, .. } => Some(timeline),
            Source::Backup(_) => None,
        };
        let own = self.states.iter().filter(|state| state.incarnation == id);
        let last_timeline = own.clone().filter_map(timeline).max();
        let own = own.filter(|state| timeline(state).is_none() || timeline(state) == last_timeline);

        // A time in the future is from a wrong clock, and must not hide the other states.
        let times = own.clone().map(|state| state.time_ms);
        let latest_ms = times
            .filter(|it| *it <= self.now_ms + MAX_CLOCK_SKEW_MS)
            .max();
        own.filter(|it| latest_ms.is_none_or(|latest| it.time_ms >= latest - MAX_CLOCK_SKEW_MS))
            .max_by_key(|state| (state.revision, state.time_ms))
    }

    /// Whether the directory has any trace of an incarnation.
    pub fn knows(&self, id: &str) -> bool {
        self.record_of(id).is_some() || self.last_seen(id).1 > 0
    }

    fn predecessor(&self, id: &str, is_stopped: bool) -> Predecessor {
        let (time_ms, revision) = self.last_seen(id);
        Predecessor {
            id: id.to_owned(),
            time_ms: time_ms.max(if is_stopped { self.now_ms } else { 0 }),
            revision,
            is_stopped,
        }
    }

    /// Returns the latest time and the highest revision that are known of an incarnation.
    fn last_seen(&self, id: &str) -> (i64, i64) {
        let states = self.states.iter().filter(|state| state.incarnation == id);
        let mentions = self.records.iter().flat_map(|record| &record.replaces);
        let mentions = mentions.filter(|it| it.id == id);
        states
            .map(|it| (it.time_ms, it.revision))
            .chain(mentions.map(|it| (it.time_ms, it.revision)))
            .fold((0, 0), |a, b| (a.0.max(b.0), a.1.max(b.1)))
    }

    /// Whether an incarnation that a restore was to replace has gone on writing to the store. One
    /// that was stopped does so if its user goes back to the old volumes.
    ///
    /// An upload that was in flight at the loss does not count, because its data is from before the
    /// restore. Nor does a clock that was ahead, because the record has the time that it showed.
    fn has_gone_on(&self, predecessor: &Predecessor, record: &Record) -> bool {
        // The restore follows the stop within seconds, and the archiver has another node's clock.
        let margin_ms = i64::from(predecessor.is_stopped) * MAX_CLOCK_SKEW_MS;
        self.last_seen(&predecessor.id).0 > predecessor.time_ms.max(record.started_ms) + margin_ms
    }

    /// Whether a restore has copied a line that was still running.
    fn is_fork(&self, record: &Record) -> bool {
        (record.replaces.iter()).any(|it| !it.is_stopped && self.has_gone_on(it, record))
    }

    /// Whether older data was restored into a new cluster that then wrote nothing. That may have
    /// been a drill as well as a repair.
    fn is_unconfirmed_rollback(&self, record: &Record) -> bool {
        record.is_rollback && !record.is_in_place() && !self.has_written(&record.id)
    }

    fn replaced_by<'a>(&self, record: &'a Record) -> Vec<&'a str> {
        let is_successor = !self.is_fork(record) && !self.is_unconfirmed_rollback(record);
        let replaced = record.replaces.iter();
        let replaced = replaced.filter(|it| it.is_stopped || is_successor);
        let replaced = replaced.filter(|it| !self.has_gone_on(it, record));
        replaced.map(|it| it.id.as_str()).collect()
    }

    fn descendants(&self, id: &str) -> BTreeSet<&str> {
        reachable(id, |id| {
            let records = self.records.iter();
            records
                .filter(|record| record.replaces.iter().any(|it| it.id == id))
                .filter(|record| self.replaced_by(record).contains(&id))
                .map(|record| record.id.as_str())
                .collect()
        })
    }

    /// Returns the incarnations that may have taken this one's place: its descendants, and the
    /// forks that it has not outlived itself.
    ///
    /// If `b` and then `c` are restored from `a`, and `b` goes on, then one of them is a drill. The
    /// store looks the same whichever it is.
    fn possible_descendants(&self, id: &str) -> BTreeSet<&str> {
        reachable(id, |id| {
            let may_replace = |record: &&Record| {
                let predecessor = record.replaces.iter().find(|it| it.id == id);
                predecessor.is_some_and(|it| !self.has_gone_on(it, record))
                    && !self.is_unconfirmed_rollback(record)
            };
            let records = self.records.iter().filter(may_replace);
            records.map(|record| record.id.as_str()).collect()
        })
    }

    /// Whether an incarnation is neither empty nor a mere copy of another one in this directory.
    fn has_own_data(&self, id: &str) -> bool {
        self.has_written(id)
            || self.record_of(id).is_some_and(|record| {
                let is_import = record.replaces.is_empty()
                    && record.restored_from.revision > EMPTY_REVISION
                    && self.last_seen(id).1 > 0;
                record.is_in_place()
                    || is_import
                    || (self.is_unconfirmed_rollback(record) && !self.is_fork(record))
            })
    }

    /// Returns the lines that lead through an incarnation.
    fn lines_from(&self, id: &str) -> Vec<Line> {
        let descendants = self.possible_descendants(id);
        let mut lines = self.lines();
        lines.retain(|line| (line.members()).any(|it| it == id || descendants.contains(&**it)));
        lines
    }

    /// `None` if the line's files have been deleted.
    fn line_ending_in(&self, id: &str) -> Option<Line> {
        let successors = self.descendants(id).into_iter();
        let mut successors: Vec<_> = successors.filter_map(|it| self.record_of(it)).collect();
        successors.sort_by_key(|record| std::cmp::Reverse(record.started_ms));

        // A successor has the same keys, but newer users, and its files outlive the older ones.
        let own = self.newest_state(id);
        let has_all_writes = |record: &&&Record| {
            let seen = record.replaces.iter().find(|it| it.id == id);
            own.zip(seen)
                .is_none_or(|(own, seen)| own.revision <= seen.revision)
        };
        let state = (successors.iter().filter(has_all_writes))
            .find_map(|record| self.newest_state(&record.id))
            .or(own)
            .or_else(|| {
                let record = self.record_of(id).filter(|_| !self.has_written(id))?;
                Some(&record.restored_from)
            })?;
        let is_contested = self.possible_descendants(id).len() > successors.len();
        let newest = successors.first().filter(|_| is_contested);
        Some(Line {
            id: id.to_owned(),
            name: newest.map_or(id, |record| &record.id).to_owned(),
            idle_successors: successors.iter().map(|it| it.id.clone()).collect(),
            state: state.clone(),
        })
    }
}

/// Returns what `next` leads to from `start`, in any number of steps. Damaged records may form a
/// cycle.
fn reachable<'a>(start: &str, next: impl Fn(&str) -> Vec<&'a str>) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut pending = next(start);
    while let Some(id) = pending.pop() {
        if id != start && found.insert(id) {
            pending.extend(next(id));
        }
    }
    found
}
