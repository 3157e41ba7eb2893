//! The log entries of several members, merged.
//!
//! By Raft's log matching property, a term and an index identify an entry and all entries before
//! it. So any member's entries can continue any member's store. The log that ends with the highest
//! term and index contains every committed entry that the others contain.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use metastore_raft_log::LogPosition;
use metastore_raft_log::salvage::SalvagedEntry;

use super::examine::{Directory, describe, entry_count};
use crate::Failure;

pub(super) struct History<'a> {
    entries: BTreeMap<LogPosition, &'a SalvagedEntry>,
    /// The last entry that is known to be committed.
    pub committed: Option<LogPosition>,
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
        let history = Self {
            entries,
            committed,
            newest,
        };
        for ((earlier, first), (later, second)) in commits.iter().zip(commits.iter().skip(1)) {
            if !history.may_precede(*earlier, *later) {
                return Err(diverged(first, second, *earlier));
            }
        }
        Ok(history)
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
            self.entries
                .get(&position.filter(|_| position > start)?)
                .copied()
        };
        let mut entries: Vec<_> =
            std::iter::successors(entry(self.end_from(start)), |later| entry(later.previous))
                .collect();
        entries.reverse();
        entries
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

fn diverged(first: &Path, second: &Path, position: LogPosition) -> Failure {
    Failure::error(format!(
        "{} and {} hold different histories at {}: one continued after a restore, \
         --force-new-cluster or a loss of data. Recover each of them without the other",
        first.display(),
        second.display(),
        describe(Some(position))
    ))
}
