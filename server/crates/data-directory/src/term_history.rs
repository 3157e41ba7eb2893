//! The latest terms that a store has applied, as a row in the engine.
//!
//! A term and an index identify an entry only within one history. A restore, a new cluster with the
//! same flags, `--force-new-cluster` and a return to old files each begin another one, with the same
//! cluster ID. Like PostgreSQL's timeline history, this row shows whether one store is an earlier
//! state of another, after the log that could show it has been purged.

use bytes::Bytes;
use metastore_consensus::state_machine::LogPosition;
use metastore_proto::internal::Command;
use metastore_proto::{LogIndex, Term};
use metastore_store::engine::{Engine, EngineError, Table};
use prost::Message;

/// The row's key in [`Table::Meta`].
pub const TERM_HISTORY_KEY: &[u8] = b"server/terms";

const TERMS_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct TermStart {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    /// The first entry of the term that the store has applied.
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    /// The random request ID of the term's first command.
    #[prost(fixed64, optional, tag = "3")]
    pub(crate) fingerprint: Option<u64>,
}

impl TermStart {
    pub(crate) const fn position(&self) -> LogPosition {
        LogPosition {
            term: Term(self.term),
            index: LogIndex(self.index),
        }
    }
}

/// The latest terms of a store, oldest first.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TermHistory {
    #[prost(message, repeated, tag = "1")]
    pub(crate) terms: Vec<TermStart>,
    /// Up to two terms that no longer fit into `terms`: the one with the log's first entry, and the
    /// earliest with a fingerprint. They tell an old cluster from one that was restored from it.
    /// The first release drops this field.
    #[prost(message, repeated, tag = "2")]
    pub(crate) earliest: Vec<TermStart>,
}

impl TermHistory {
    /// Reads the row. A store that has just been created or restored has none.
    ///
    /// # Errors
    /// An [`EngineError`] if the read fails or the row is corrupt. Do not use the store.
    pub fn read(engine: &dyn Engine) -> Result<Self, EngineError> {
        let row = engine.get_row(Table::Meta, TERM_HISTORY_KEY)?;
        Self::decode(row.unwrap_or_default()).map_err(|error| {
            EngineError::Corrupt(format!(
                "the stored history of Raft terms is damaged ({error})"
            ))
        })
    }

    /// The row's value.
    pub fn to_row(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// Records that the entry at `position` is applied. Returns whether the row has changed.
    pub fn record(&mut self, position: LogPosition, command: Option<&Command>) -> bool {
        let fingerprint = command.and_then(fingerprint);
        if let Some(last) = self
            .terms
            .last_mut()
            .filter(|last| last.term == position.term.0)
        {
            let is_first_command = last.fingerprint.is_none() && fingerprint.is_some();
            last.fingerprint = last.fingerprint.or(fingerprint);
            return is_first_command;
        }

        if self.terms.len() >= TERMS_MAX {
            let oldest = self.terms.remove(0);
            let has_fingerprint = self.earliest.iter().any(|kept| kept.fingerprint.is_some());
            if !has_fingerprint && (oldest.index == 0 || oldest.fingerprint.is_some()) {
                self.earliest.push(oldest);
            }
        }
        self.terms.push(TermStart {
            term: position.term.0,
            index: position.index.0,
            fingerprint,
        });
        true
    }

    /// The first applied entry of each term.
    pub fn starts(&self) -> impl Iterator<Item = LogPosition> {
        self.terms.iter().map(TermStart::position)
    }

    /// Whether no term has been dropped to make room for later ones.
    pub(crate) const fn is_complete(&self) -> bool {
        self.terms.len() < TERMS_MAX
    }

    /// Whether this history, which ends at `end`, is the beginning of `later`. Returns `None` if
    /// they have too little in common to tell.
    pub fn precedes(&self, end: LogPosition, later: &Self) -> Option<bool> {
        let own = self
            .terms
            .iter()
            .rfind(|start| start.fingerprint.is_some())?;
        if !later.is_complete() && later.terms[0].term > own.term {
            return None;
        }

        let find = |term| later.terms.iter().position(|start| start.term == term);
        let has_command =
            find(own.term).is_some_and(|at| later.terms[at].fingerprint == own.fingerprint);
        let has_end = find(end.term.0).is_some_and(|at| {
            later
                .terms
                .get(at + 1)
                .is_none_or(|next| next.index > end.index.0)
        });
        Some(has_command && has_end)
    }
}

/// A random number that distinguishes this command from the entry at the same position in another
/// history. Returns `None` for a command that was imported from etcd.
pub fn fingerprint(command: &Command) -> Option<u64> {
    (command.origin_member != 0).then_some(command.request_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies entries, each given by its term and its request ID, or 0 for a blank one.
    fn history(entries: &[(u64, u64)]) -> (TermHistory, LogPosition) {
        let mut history = TermHistory::default();
        let mut end = None;
        for (index, &(term, request_id)) in (0..).zip(entries) {
            let position = *end.insert(LogPosition {
                term: Term(term),
                index: LogIndex(index),
            });
            let command = Command {
                origin_member: 1,
                request_id,
                ..Command::default()
            };
            history.record(position, (request_id != 0).then_some(&command));
        }
        (history, end.expect("there are entries"))
    }

    #[test]
    fn only_a_prefix_precedes_a_history() {
        let entries = [(2, 0), (2, 7), (2, 8), (3, 0), (5, 0), (5, 9)];
        let (later, _) = history(&entries);
        let precedes = |entries: &[(u64, u64)]| {
            let (earlier, end) = history(entries);
            earlier.precedes(end, &later)
        };

        assert_eq!(precedes(&entries[..1]), None);
        for length in 2..=entries.len() {
            assert_eq!(precedes(&entries[..length]), Some(true), "{length}");
        }
        assert_eq!(precedes(&[(2, 0), (2, 1)]), Some(false), "another cluster");
        assert_eq!(
            precedes(&[(2, 0), (2, 7), (2, 8), (2, 9)]),
            Some(false),
            "a longer term"
        );
        assert_eq!(
            precedes(&[(2, 0), (2, 7), (2, 8), (4, 0)]),
            Some(false),
            "another term"
        );
    }

    #[test]
    fn a_forgotten_term_proves_nothing() {
        let entries: Vec<_> = (1..=TERMS_MAX as u64 + 1)
            .map(|term| (term, term))
            .collect();
        let (later, _) = history(&entries);
        for (length, expected) in [(1, None), (2, Some(true))] {
            let (earlier, end) = history(&entries[..length]);
            assert_eq!(earlier.precedes(end, &later), expected);
        }
    }
}
