//! The log entries of several members, merged.
//!
//! By Raft's log matching property, a term and an index identify an entry and all entries before
//! it. So any member's entries can continue any member's store. The log that ends with the highest
//! term and index contains every committed entry that the others contain.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::path::Path;

use metastore_data_directory::term_history::TermHistory;
use metastore_proto::peer;
use metastore_raft_log::salvage::SalvagedEntry;
use metastore_raft_log::{LogIndex, LogPosition};
use prost::Message;

use super::examine::{Directory, describe, entry_count};
use crate::Failure;

pub(super) struct History<'a> {
    entries: BTreeMap<LogPosition, &'a SalvagedEntry>,
    /// The last entry that is known to be committed.
    pub committed: Option<LogPosition>,
    /// Every position that a store has applied, or that a log records as committed.
    commits: Vec<LogPosition>,
    /// The last entry that is known to have existed.
    pub newest: Option<LogPosition>,
}

impl<'a> History<'a> {
    /// Fails if the directories contradict each other.
    pub fn new(directories: &'a [Directory]) -> Result<Self, Failure> {
        let logs = || {
            directories
                .iter()
                .flat_map(|directory| &directory.logs.found)
        };
        let mut entries = BTreeMap::new();
        for entry in logs().flat_map(|(_, log)| &log.entries) {
            let known = entries.entry(entry.position).or_insert(entry);
            if known.checksum != entry.checksum {
                return Err(diverged(&known.segment, &entry.segment, entry.position));
            }
            // A lower term is never an assumption.
            if entry.previous < known.previous {
                *known = entry;
            }
        }

        let copies = directories.iter().flat_map(Directory::usable_copies);
        let applied = copies.filter_map(|copy| Some((copy.position?, &*copy.path)));
        let logged = logs().filter_map(|(path, log)| Some((log.committed?, &**path)));
        let mut commits: Vec<_> = applied.chain(logged).collect();
        commits.sort();

        let committed = commits.last().map(|(position, _)| *position);
        let acknowledged = directories
            .iter()
            .filter_map(|directory| directory.acknowledged);
        let newest = acknowledged
            .chain(committed)
            .chain(entries.keys().next_back().copied())
            .max();
        let mut history = Self {
            entries,
            committed,
            commits: commits.iter().map(|(position, _)| *position).collect(),
            newest,
        };
        for ((earlier, first), (later, second)) in commits.iter().zip(commits.iter().skip(1)) {
            if !history.may_precede(*earlier, *later) {
                return Err(diverged(first, second, *earlier));
            }
        }
        // A later leader has every committed entry. So an entry from a later term that conflicts
        // with a committed one shows that the histories have diverged.
        if let Some((committed, path)) = commits.last() {
            let is_rival = |entry: &&SalvagedEntry| {
                let position = entry.position;
                let is_newest = Some(position) == newest;
                position > *committed
                    && (position.index <= committed.index
                        || is_newest && !history.may_precede(*committed, position))
            };
            if let Some(rival) = history.entries.values().copied().find(is_rival) {
                return Err(diverged(path, &rival.segment, *committed));
            }
        }

        let terms = directories
            .iter()
            .flat_map(Directory::usable_copies)
            .flat_map(|copy| &copy.terms);
        let committed = commits.iter().map(|(position, _)| *position);
        history.remove_discarded(
            committed
                .chain(terms.flat_map(TermHistory::starts))
                .chain(newest),
        );
        Ok(history)
    }

    /// Removes the entries of deposed leaders. A replay could otherwise end with them, if the
    /// entries that replaced them are unreadable. `surviving` are positions of the true history.
    fn remove_discarded(&mut self, surviving: impl Iterator<Item = LogPosition>) {
        let mut first_indexes = BTreeMap::new();
        for position in surviving {
            let term_start = LogPosition {
                index: LogIndex(0),
                ..position
            };
            let index = match self.entries.range(term_start..=position).next() {
                // A leader's first entry is blank, so a command has a predecessor in its term.
                Some((logged, entry)) if is_command(entry) => {
                    LogIndex(logged.index.0.saturating_sub(1))
                }
                Some((logged, _)) => logged.index,
                None => position.index,
            };
            let first = first_indexes.entry(position.term).or_insert(index);
            *first = index.min(*first);
        }

        self.entries.retain(|entry, _| {
            let mut later_terms = first_indexes.range((Excluded(entry.term), Unbounded));
            later_terms.all(|(_, first)| *first > entry.index)
        });
    }

    /// Returns false if the log up to `later` certainly lacks `earlier`.
    fn may_precede(&self, earlier: LogPosition, mut later: LogPosition) -> bool {
        while later.index > earlier.index {
            let previous = self.entries.get(&later).and_then(|entry| entry.previous);
            match previous.filter(|previous| self.entries.contains_key(previous)) {
                Some(previous) => later = previous,
                None => return true,
            }
        }
        later == earlier
    }

    /// The newest position that can be reached from `start` without a gap.
    pub fn end_from(&self, start: Option<LogPosition>) -> Option<LogPosition> {
        let mut reached = BTreeSet::from([start]);
        for (position, entry) in &self.entries {
            if Some(*position) > start && reached.contains(&entry.previous) {
                reached.insert(Some(*position));
            }
        }
        reached.pop_last().flatten()
    }

    /// The entries that lead from `start` to [`Self::end_from`], in order.
    pub fn entries_from(&self, start: Option<LogPosition>) -> Vec<&'a SalvagedEntry> {
        let entry = |position: Option<LogPosition>| {
            if position > start {
                self.entries.get(&position?).copied()
            } else {
                None
            }
        };
        let mut entries: Vec<_> =
            std::iter::successors(entry(self.end_from(start)), |later| entry(later.previous))
                .collect();
        entries.reverse();
        entries
    }

    /// The last of the entries from `start` on that is known to be committed.
    ///
    /// A commit in a later term says nothing about an entry that is separated from it by a gap: the
    /// later leader may have discarded that entry. A commit in the entry's own term does.
    pub fn last_committed_from(&self, start: Option<LogPosition>) -> Option<LogPosition> {
        let entries = self.entries_from(start);
        let mut positions = entries.iter().map(|entry| entry.position);
        positions.rfind(|position| {
            (self.commits.iter()).any(|it| it.term == position.term && it.index >= position.index)
        })
    }

    /// The number of indexes after `position` for which an entry is readable.
    pub fn count_after(&self, position: Option<LogPosition>) -> usize {
        let indexes = self.entries.keys().map(|later| later.index.0);
        indexes
            .filter(|index| *index >= entry_count(position))
            .collect::<BTreeSet<_>>()
            .len()
    }
}

pub(super) fn read_payload(entry: &SalvagedEntry) -> Result<peer::EntryPayload, Failure> {
    let encoded = entry
        .read()
        .map_err(|error| Failure::error(error.full_message()))?;
    Ok(peer::EntryPayload::decode(encoded)?)
}

fn is_command(entry: &SalvagedEntry) -> bool {
    read_payload(entry).is_ok_and(|it| it.command.is_some() && it.membership.is_none())
}

pub(super) fn diverged(first: &Path, second: &Path, position: LogPosition) -> Failure {
    Failure::error(format!(
        "{} and {} hold different histories at {}: one continued after a restore, \
         --force-new-cluster or a loss of data. Recover each of them without the other",
        first.display(),
        second.display(),
        describe(Some(position))
    ))
}
