//! Proves that two stores belong to different histories of one cluster ID.
//!
//! Members exchange their [`Lineage`] when they connect, and compare it with that of each snapshot
//! that they receive. Applied entries are committed, so any contradiction is a fork, whichever store
//! is ahead. What a lineage does not say proves nothing.

use bytes::Bytes;
use metastore_consensus::state_machine::{Fork, LogPosition};
use metastore_proto::{LogIndex, Term};
use metastore_store::engine::{Engine, EngineError, Table};
use prost::Message;

use crate::applied_position::{APPLIED_KEY, decode_row};
use crate::term_history::{TermHistory, TermStart};

/// The key of a row in [`Table::Meta`] that a restore writes. The first release does not write it.
pub const RESTORED_REVISION_KEY: &[u8] = b"server/restored";

/// How many of the latest terms fit into a marker.
const MARKER_TERMS_MAX: usize = 24;

/// The value of the row at [`RESTORED_REVISION_KEY`].
pub fn restored_revision_row(revision: i64) -> Bytes {
    revision.encode_to_vec().into()
}

/// What is known about the history of a store. Members of different releases exchange this message,
/// so never reuse a field number or change the meaning of a field.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Lineage {
    /// Whether the history began with an empty store, rather than with a restore or an import.
    #[prost(bool, optional, tag = "1")]
    began_empty: Option<bool>,
    /// The revision at which the history began, if it began with a restore.
    #[prost(int64, optional, tag = "2")]
    restored_revision: Option<i64>,
    /// The earliest known term with a fingerprint. Terms before it are not compared: they may come
    /// from etcd, whose members are imported at different positions.
    #[prost(message, optional, tag = "3")]
    first_command: Option<TermStart>,
    /// The latest terms, oldest first and without gaps.
    #[prost(message, repeated, tag = "4")]
    terms: Vec<TermStart>,
    /// Whether `terms` goes back to the beginning of the history.
    #[prost(bool, tag = "5")]
    is_complete: bool,
    /// The term of the last applied entry.
    #[prost(uint64, tag = "6")]
    end_term: u64,
    /// The index of the last applied entry.
    #[prost(uint64, tag = "7")]
    end_index: u64,
}

impl Lineage {
    /// Reads the lineage of a store.
    ///
    /// # Errors
    /// An [`EngineError`] if a read fails or a row is corrupt. Do not use the store.
    pub fn read(engine: &dyn Engine) -> Result<Self, EngineError> {
        let row = engine.get_row(Table::Meta, RESTORED_REVISION_KEY)?;
        let restored_revision = row.map(i64::decode).transpose().map_err(|error| {
            EngineError::Corrupt(format!(
                "the stored revision of the restore is damaged ({error})"
            ))
        })?;
        let origin = Self {
            restored_revision,
            ..Self::default()
        };
        let end = decode_row(engine.get_row(Table::Meta, APPLIED_KEY)?)?.position;
        Ok(origin.with_terms(&TermHistory::read(engine)?, end))
    }

    /// The lineage of the same store once it has applied `history`, up to `end`.
    #[must_use]
    pub fn with_terms(&self, history: &TermHistory, end: Option<LogPosition>) -> Self {
        let Some(end) = end else {
            return Self::default();
        };
        let known = || history.earliest.iter().chain(&history.terms);
        let has_first_entry = known().any(|start| start.index == 0);
        let lineage = Self {
            began_empty: (has_first_entry || history.is_complete()).then_some(has_first_entry),
            restored_revision: self.restored_revision,
            first_command: known().find(|start| start.fingerprint.is_some()).copied(),
            terms: history.terms.clone(),
            is_complete: history.is_complete(),
            ..Self::default()
        };
        lineage.ending_at(Some(end))
    }

    /// The lineage of the same store once it has applied the entries up to `end`.
    #[must_use]
    pub fn ending_at(mut self, end: Option<LogPosition>) -> Self {
        if let Some(end) = end {
            self.end_term = end.term.0;
            self.end_index = end.index.0;
        }
        self
    }

    /// Encodes the lineage for a handshake, without the terms that do not fit.
    pub fn into_marker(mut self) -> Bytes {
        let excess = self.terms.len().saturating_sub(MARKER_TERMS_MAX);
        self.terms.drain(..excess);
        self.is_complete &= excess == 0;
        self.encode_to_vec().into()
    }

    /// The inverse of [`Self::into_marker`]. A marker that cannot be decoded says nothing.
    pub fn from_marker(marker: &[u8]) -> Self {
        Self::decode(marker).unwrap_or_default()
    }

    /// Returns the fork between the two histories, if they contradict each other.
    pub fn find_fork(&self, other: &Self) -> Option<Fork> {
        let evidence = self
            .compare_beginnings(other)
            .or_else(|| self.find_missing_command(other))
            .or_else(|| other.find_missing_command(self))
            .or_else(|| self.compare_positions(other))?;
        let has_common_past = self
            .commands()
            .any(|own| other.commands().any(|start| start == own));
        Some(Fork {
            evidence,
            has_common_past,
        })
    }

    fn compare_beginnings(&self, other: &Self) -> Option<String> {
        if self
            .began_empty
            .zip(other.began_empty)
            .is_some_and(|(own, other)| own != other)
        {
            return Some("one began empty, and the other with a restore or an import".to_owned());
        }
        let (own, other) = self.restored_revision.zip(other.restored_revision)?;
        (own != other).then(|| format!("they were restored at the revisions {own} and {other}"))
    }

    /// Looks for a term whose first command `other` should have applied, but has not.
    fn find_missing_command(&self, other: &Self) -> Option<String> {
        let other_first = other.first_command?;
        let is_missing = |own: &&TermStart| {
            let mut known = other.terms.iter().chain([&other_first]);
            let found = known.find(|start| start.term == own.term);
            if let Some(fingerprint) = found.and_then(|start| start.fingerprint) {
                return Some(fingerprint) != own.fingerprint;
            }
            let remembers = other.is_complete
                || other
                    .terms
                    .first()
                    .is_some_and(|start| start.term <= own.term);
            remembers
                && other
                    .terms
                    .last()
                    .is_some_and(|start| start.term > own.term)
        };
        let term = self.commands().find(is_missing)?.term;
        Some(format!("they have different commands in term {term}"))
    }

    /// Looks for two entries that cannot be in one log, because terms never decrease.
    fn compare_positions(&self, other: &Self) -> Option<String> {
        self.positions().find_map(|own| {
            let contradicts = |other: &LogPosition| own.cmp(other) != own.index.cmp(&other.index);
            let other = other.positions().find(contradicts)?;
            Some(format!("one has applied {own}, and the other {other}"))
        })
    }

    /// The known terms that have a fingerprint.
    fn commands(&self) -> impl Iterator<Item = &TermStart> {
        let known = self.first_command.iter().chain(&self.terms);
        known.filter(|start| start.fingerprint.is_some())
    }

    /// Entries that the store is known to have applied, from the term of `first_command` on.
    fn positions(&self) -> impl Iterator<Item = LogPosition> {
        let end = LogPosition {
            term: Term(self.end_term),
            index: LogIndex(self.end_index),
        };
        let known = self.first_command.iter().chain(&self.terms);
        let positions = known.map(TermStart::position).chain([end]);
        positions.filter(|position| {
            self.first_command
                .is_some_and(|first| position.term.0 >= first.term)
        })
    }
}

#[cfg(test)]
mod tests {
    use metastore_consensus::state_machine::HISTORY_MARKER_BYTES_MAX;
    use metastore_proto::internal::Command;

    use super::*;

    /// An entry's term, and its request ID or 0 for an entry without a fingerprint.
    type Entry = (u64, u64);

    fn position(term: u64, index: u64) -> LogPosition {
        LogPosition {
            term: Term(term),
            index: LogIndex(index),
        }
    }

    /// The lineage of a store that has applied `entries`, the first of them at index `first`.
    fn applied(first: u64, entries: &[Entry]) -> Lineage {
        let mut history = TermHistory::default();
        let mut end = first.checked_sub(1).map(|index| position(1, index));
        for (index, &(term, request_id)) in (first..).zip(entries) {
            let command = Command {
                origin_member: 1,
                request_id,
                ..Command::default()
            };
            let position = *end.insert(position(term, index));
            history.record(position, (request_id != 0).then_some(&command));
        }
        Lineage::default().with_terms(&history, end)
    }

    fn restored(revision: i64, entries: &[Entry]) -> Lineage {
        Lineage {
            restored_revision: Some(revision),
            ..applied(3, entries)
        }
    }

    /// The fork that either side of a handshake finds.
    fn handshake(one: &Lineage, other: &Lineage) -> Option<Fork> {
        let receive = |lineage: &Lineage| Lineage::from_marker(&lineage.clone().into_marker());
        one.find_fork(&receive(other))
            .or_else(|| other.find_fork(&receive(one)))
    }

    /// Every third term has no command, and every fifth no leader.
    fn many_terms(last: u64) -> Vec<Entry> {
        let terms = (2..=last).filter(|term| term % 5 != 0);
        terms
            .flat_map(|term| [(term, 0), (term, term * (term % 3))])
            .collect()
    }

    #[test]
    fn no_two_states_of_one_history_contradict_each_other() {
        let entries = [vec![(1, 0)], many_terms(400)].concat();
        let lengths = (0..8)
            .chain([57, 58, 59, 60, 61, 300])
            .chain(506..518)
            .chain([entries.len()]);
        let states: Vec<_> = lengths
            .map(|length| applied(0, &entries[..length]))
            .collect();
        for (number, one) in states.iter().enumerate() {
            for other in &states[number..] {
                assert_eq!(handshake(one, other), None, "{one:?}, {other:?}");
            }
        }
        assert_eq!(states[9].find_fork(&states[25]), None);
    }

    #[test]
    fn members_that_are_restored_or_imported_separately_agree() {
        let running = restored(9, &[(2, 0), (2, 7), (3, 0)]);
        assert_eq!(handshake(&running, &restored(9, &[])), None);
        assert_eq!(
            handshake(&running, &applied(3, &[])),
            None,
            "restored by the first release"
        );
        assert_eq!(handshake(&running, &applied(0, &[])), None, "a new member");

        // etcd's members had applied different parts of its log.
        let entries = [(4, 0), (4, 0), (5, 0), (5, 0), (6, 0), (6, 7)];
        for skipped in 1..=4 {
            let later = applied(100 + skipped, &entries[skipped as usize..]);
            assert_eq!(handshake(&applied(100, &entries), &later), None);
        }
    }

    #[test]
    fn a_marker_that_is_missing_or_unreadable_proves_nothing() {
        let lineage = restored(9, &[(2, 0), (2, 7)]);
        for marker in [&b""[..], b"\xff"] {
            assert_eq!(lineage.find_fork(&Lineage::from_marker(marker)), None);
        }
    }

    #[test]
    fn a_restore_begins_another_history() {
        let bootstrapped = applied(0, &[(1, 0), (2, 0), (2, 7)]);
        let old = restored(9, &[(2, 0), (2, 7), (2, 8)]);
        let very_old = restored(9, &many_terms(400));
        for (old, new) in [
            (&bootstrapped, restored(9, &[])),
            (&bootstrapped, applied(0, &[(1, 0), (2, 0), (2, 1)])),
            (&old, restored(10, &[])),
            (&old, restored(9, &[(2, 0), (2, 1)])),
            (&old, restored(9, &[(3, 0), (3, 1)])),
            (&very_old, restored(9, &[(2, 0), (2, 1)])),
            (&very_old, restored(9, &[(3, 0), (3, 1)])),
        ] {
            let fork = handshake(old, &new).unwrap_or_else(|| panic!("{old:?}, {new:?}"));
            assert!(!fork.has_common_past, "{fork}");
        }
    }

    #[test]
    fn a_return_to_old_files_begins_another_history() {
        let common = [(1, 0), (2, 0), (2, 7)];
        let continued = |entries: &[Entry]| applied(0, &[&common[..], entries].concat());
        for (one, other) in [
            (continued(&[(2, 8)]), continued(&[(3, 0)])),
            (continued(&[(3, 0), (3, 8)]), continued(&[(3, 0), (3, 9)])),
            (continued(&[(3, 0), (3, 8)]), continued(&[(3, 0), (4, 0)])),
            (continued(&[(3, 0)]), continued(&[(4, 0)])),
        ] {
            let fork = handshake(&one, &other).unwrap_or_else(|| panic!("{one:?}, {other:?}"));
            assert!(fork.has_common_past, "{fork}");
        }
    }

    #[test]
    fn the_largest_marker_fits_into_a_handshake() {
        let start = TermStart {
            term: u64::MAX,
            index: u64::MAX,
            fingerprint: Some(u64::MAX),
        };
        let lineage = Lineage {
            began_empty: Some(true),
            restored_revision: Some(-1),
            first_command: Some(start),
            terms: vec![start; 256],
            is_complete: true,
            end_term: u64::MAX,
            end_index: u64::MAX,
        };
        assert!(lineage.into_marker().len() <= HISTORY_MARKER_BYTES_MAX);
    }
}
