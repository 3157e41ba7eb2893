//! Raft's cross-member safety properties, checked on every event that could violate them.
//!
//! A violation only becomes visible to clients if further faults follow within milliseconds, which
//! is rare. These checks therefore inspect the members directly.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use metastore_consensus::state_machine::{CommittedEntry, EntryPayload, LogPosition};
use metastore_proto::MemberId;
use parking_lot::Mutex;

use crate::replay;

/// A leader's report takes time to arrive, so damage that is this recent cannot be known.
const REPORT_TICKS_MAX: u64 = 20;

/// The end of a member's durable log, and the tick at which its files were damaged since.
#[derive(Clone, Copy)]
struct LogCopy {
    last: (u64, u64),
    damaged_at: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Invariants {
    /// The highest term in which each member has persisted a vote.
    written_terms: Mutex<BTreeMap<u64, u64>>,
    /// For each member whose log was damaged, the term of the last vote that it persisted after
    /// the damage.
    terms_after_damage: Mutex<BTreeMap<u64, u64>>,
    /// Members that have written a vote in a new term since this list was last drained.
    pub(crate) new_votes: Mutex<Vec<u64>>,
    /// The leader of each term.
    leaders: Mutex<BTreeMap<u64, u64>>,
    /// The term and command applied at each log index.
    applied: Mutex<BTreeMap<u64, (u64, Bytes)>>,
    logs: Mutex<BTreeMap<u64, LogCopy>>,
}

impl Invariants {
    /// Records a persisted vote. Asserts that the member's term never decreases, even after a power
    /// failure.
    pub(crate) fn vote_written(&self, member: u64, term: u64) {
        let mut terms = self.written_terms.lock();
        let highest = terms.entry(member).or_default();
        let mut terms_after_damage = self.terms_after_damage.lock();
        let previous_term = terms_after_damage
            .get_mut(&member)
            .map_or(*highest, |last| std::mem::replace(last, term));
        assert!(
            previous_term <= term,
            "member {member} went back from term {previous_term} to term {term}"
        );
        if *highest < term {
            *highest = term;
            self.new_votes.lock().push(member);
        }
    }

    /// A member that has lost log entries never campaigns, so it never starts a term.
    pub(crate) fn self_vote_while_recovering(&self, member: u64, term: u64) {
        let is_known_term = self
            .written_terms
            .lock()
            .values()
            .any(|written| *written >= term);
        assert!(
            is_known_term,
            "member {member} campaigns in term {term} while it is recovering"
        );
    }

    /// Allows a member's term to decrease once, because damage to its log may have destroyed its
    /// vote.
    pub(crate) fn vote_may_be_lost(&self, member: u64) {
        self.terms_after_damage.lock().insert(member, 0);
    }

    /// Records that a running member has synced its log up to `last`.
    pub(crate) fn log_written(&self, member: u64, last: Option<LogPosition>) {
        let last = last.map_or((0, 0), |last| (last.term.0, last.index.0));
        self.logs.lock().insert(
            member,
            LogCopy {
                last,
                damaged_at: None,
            },
        );
    }

    pub(crate) fn files_damaged(&self, member: u64, tick: u64) {
        self.logs
            .lock()
            .entry(member)
            .and_modify(|copy| copy.damaged_at = Some(tick));
    }

    /// No repair gives up the last copy of a committed entry: another, undamaged member has it.
    pub(crate) fn log_quarantined(&self, member: u64, tick: u64) {
        let mut logs = self.logs.lock();
        let Some(LogCopy { last, .. }) = logs.remove(&member) else {
            return;
        };
        let applied = self.applied.lock();
        let mut committed = applied
            .range(..=last.1)
            .rev()
            .map(|(index, (term, _))| (*term, *index));
        let Some(needed) = committed.find(|position| *position <= last) else {
            return;
        };

        let has_entry = |copy: &LogCopy| {
            copy.last >= needed
                && copy
                    .damaged_at
                    .is_none_or(|at| tick - at <= REPORT_TICKS_MAX)
        };
        assert!(
            logs.values().any(has_entry),
            "member {member} gave up the last copy of the committed entry {needed:?}"
        );
    }

    /// Election safety: a term has one leader, and a quorum will remember that term after a power
    /// failure.
    pub(crate) fn leader_elected(&self, member: u64, term: u64, voters: &BTreeSet<MemberId>) {
        if let Some(first) = self.leaders.lock().insert(term, member) {
            assert_eq!(first, member, "term {term} has two leaders");
            return;
        }
        replay::record(("leader", member, term));
        let terms = self.written_terms.lock();
        let persisted_votes = voters
            .iter()
            .filter(|voter| terms.get(&voter.0) >= Some(&term))
            .count();
        assert!(
            2 * persisted_votes > voters.len(),
            "member {member} leads term {term}, but only {persisted_votes} of {voters:?} have persisted a vote in that term"
        );
    }

    /// State machine safety: all members apply the same entry at an index, even after a restart.
    pub(crate) fn entry_applied(&self, member: u64, entry: &CommittedEntry) {
        let term = entry.position.term.0;
        let index = entry.position.index.0;
        replay::record(("apply", member, term, index));
        let command = match &entry.payload {
            EntryPayload::Blank => Bytes::new(),
            EntryPayload::Command(command) | EntryPayload::Membership(command) => command.clone(),
        };
        let mut applied = self.applied.lock();
        let first = applied
            .entry(index)
            .or_insert_with(|| (term, command.clone()));
        assert!(
            *first == (term, command),
            "member {member} applies entry {index} of term {term}, but an entry of term {} was applied at that index",
            first.0
        );
    }
}
