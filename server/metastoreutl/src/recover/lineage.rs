//! Proves that the directories hold the same history.
//!
//! An equal cluster ID is no proof, because the ID survives a restore. The absence of a
//! contradiction is no proof either, because two logs need not overlap.

use std::collections::{BTreeMap, BTreeSet};

use metastore_data_directory::term_history::{TermHistory, fingerprint};
use metastore_proto::internal::Command;
use metastore_raft_log::salvage::SalvagedEntry;
use metastore_raft_log::{LogIndex, LogPosition};
use prost::Message;

use super::examine::Directory;
use super::history::{History, diverged, read_payload};
use crate::Failure;

pub(super) struct Lineage<'a> {
    /// The directories that are known to hold the same history.
    pub proven: Vec<&'a Directory>,
    /// Describes the others, if they hold anything.
    pub doubts: Vec<String>,
}

/// Fails if two directories are known to hold different histories.
pub(super) fn check(directories: &[Directory]) -> Result<Lineage<'_>, Failure> {
    let mut committed = Vec::new();
    for directory in directories {
        let (end, terms) = committed_terms(directory)?;
        committed.push((directory, end, terms));
    }
    committed.sort_by_key(|(directory, end, _)| (*end, directory.newest()));
    let (furthest, _, all_terms) = committed.pop().expect("there is at least one directory");

    let mut proven = vec![furthest];
    let mut unproven = Vec::new();
    for (directory, end, terms) in committed {
        match end.and_then(|end| Some((end, terms.precedes(end, &all_terms)?))) {
            Some((_, true)) => proven.push(directory),
            Some((end, false)) => return Err(diverged(&directory.path, &furthest.path, end)),
            None => unproven.push(directory),
        }
    }

    // Without a store, a directory can still have a command in common with another.
    while let Some(number) = unproven.iter().position(|it| shares_command(it, &proven)) {
        proven.push(unproven.remove(number));
    }

    // An empty directory adds no data, so it raises no doubt. It is kept only if it has lost its
    // log, because that shows that its member may have acknowledged later entries.
    let empty = unproven.extract_if(.., |directory| directory.newest().is_none());
    proven.extend(empty.filter(|directory| !directory.has_intact_end));

    let doubts = unproven.iter().map(|directory| {
        format!(
            "nothing shows that {} holds the same history as {}; if one of them is from before a \
             restore, recover without it",
            directory.path.display(),
            furthest.path.display()
        )
    });
    Ok(Lineage {
        doubts: doubts.collect(),
        proven,
    })
}

/// The last committed entry that the directory's own files reach, and the terms up to it.
fn committed_terms(directory: &Directory) -> Result<(Option<LogPosition>, TermHistory), Failure> {
    let history = History::new(std::slice::from_ref(directory))?;
    let copies = directory
        .usable_copies()
        .filter_map(|copy| Some((copy.position, copy.terms.clone()?)));
    let (mut end, mut terms) = copies
        .chain([(None, TermHistory::default())])
        .max_by_key(|(start, _)| (history.end_from(*start), *start))
        .expect("the empty store is among them");

    check_log_belongs_to_store(directory, end, &terms)?;

    for entry in history.entries_from(end) {
        if Some(entry.position) <= history.committed {
            terms.record(entry.position, read_command(entry).as_ref());
            end = Some(entry.position);
        }
    }
    Ok((end, terms))
}

/// Compares the first command of each term, as far as the log has it, with the store's record. A
/// `--wal-dir` may be from before a restore.
fn check_log_belongs_to_store(
    directory: &Directory,
    applied: Option<LogPosition>,
    terms: &TermHistory,
) -> Result<(), Failure> {
    let entries: BTreeMap<_, _> = directory
        .entries()
        .map(|entry| (entry.position, entry))
        .collect();
    for start in terms.starts() {
        let mut logged = TermHistory::default();
        for index in start.index.0.. {
            let position = LogPosition {
                index: LogIndex(index),
                ..start
            };
            if Some(position) > applied {
                break;
            }
            let Some(entry) = entries.get(&position) else {
                break;
            };

            logged.record(position, read_command(entry).as_ref());
            match logged.precedes(position, terms) {
                Some(true) => break,
                Some(false) => return Err(diverged(&entry.segment, &directory.path, position)),
                None => {}
            }
        }
    }
    Ok(())
}

/// [`History::new`] has made sure that entries at the same position are equal.
fn shares_command(directory: &Directory, others: &[&Directory]) -> bool {
    let entries = others.iter().flat_map(|other| other.entries());
    let positions: BTreeSet<_> = entries.map(|entry| entry.position).collect();

    let shared = directory
        .entries()
        .filter(|entry| positions.contains(&entry.position));
    shared
        .filter_map(read_command)
        .any(|command| fingerprint(&command).is_some())
}

/// The entry's command, unless it has none, or changes the membership.
fn read_command(entry: &SalvagedEntry) -> Option<Command> {
    let payload = read_payload(entry)
        .ok()
        .filter(|payload| payload.membership.is_none())?;
    Command::decode(payload.command?).ok()
}
