//! Offline log writes: bootstrapping a cluster, and forcing a single-member cluster after quorum
//! loss.

use std::collections::BTreeSet;
use std::io;
use std::sync::mpsc;

use bytes::Bytes;
use metastore_proto::{LogIndex, MemberId, Term, peer};
use metastore_raft_log::{Completion, LogEntry, LogPosition};
use openraft::entry::RaftPayload;
use prost::Message;

use crate::entry_log::EntryLog;
use crate::raft_types::{Command, Payload, membership};
use crate::state_machine::StateMachine;

/// The term of the initial membership. etcd bootstraps in term 1 and elects its first leader in
/// term 2. We do the same, so that clients see the same terms.
const BOOTSTRAP_TERM: Term = Term(1);

/// Bootstraps a new cluster by writing the initial membership to the log. Call it before starting
/// each voter, with the same `voters`. Does nothing if the log has entries.
///
/// Each member votes for itself in the bootstrap term, so no leader can be elected in that term.
///
/// # Errors
/// `InvalidInput` if this member is not in `voters`, or the log's I/O error. Do not start the
/// member.
pub fn bootstrap_cluster(
    log: &dyn EntryLog,
    member_id: MemberId,
    voters: BTreeSet<MemberId>,
) -> io::Result<()> {
    let state = log.state();
    if state.last.is_some() {
        return Ok(());
    }
    if !voters.contains(&member_id) {
        let reason = "this member is not among the initial voters";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }

    // A vote without entries is left over from an interrupted bootstrap.
    if state.vote.is_none() {
        let vote = peer::Vote {
            term: BOOTSTRAP_TERM.0,
            member: member_id.0,
            committed: false,
        };
        write_sync(|done| log.save_vote(vote.encode_to_vec().into(), done))?;
    }

    let voters = voters.iter().map(|id| id.0).collect();
    let payload = Payload::blank().with_membership(membership(voters, &[].into()));
    let entry = LogEntry {
        index: LogIndex(0),
        term: BOOTSTRAP_TERM,
        payload: payload.encoded().clone(),
    };
    write_sync(|done| log.append(vec![entry], done))
}

/// Appends a membership entry that makes `member_id` the only voter. Call it before starting the
/// member. `command` is the application's part of the entry.
///
/// This recovers from permanent quorum loss. The whole log becomes committed, because any entry in
/// it may have been acknowledged to a client.
///
/// # Errors
/// An I/O error if the vote cannot be decoded or the log cannot be written. Do not start the
/// member.
pub fn force_single_member(
    log: &dyn EntryLog,
    member_id: MemberId,
    command: Bytes,
) -> io::Result<()> {
    let state = log.state();
    let vote_term = match state.vote {
        Some(encoded) => peer::Vote::decode(encoded).map_err(io::Error::other)?.term,
        None => 0,
    };
    // Use a new term, in which this member cannot have voted for a leader of the old cluster.
    let term = state.last.map_or(0, |last| last.term.0).max(vote_term) + 1;
    let vote = peer::Vote {
        term,
        member: member_id.0,
        committed: false,
    };
    write_sync(|done| log.save_vote(vote.encode_to_vec().into(), done))?;
    let payload = Payload::blank()
        .with_normal(Command(command))
        .with_membership(membership([member_id.0].into(), &[].into()));
    let entry = LogEntry {
        index: LogIndex(state.last.map_or(0, |last| last.index.0 + 1)),
        term: Term(term),
        payload: payload.encoded().clone(),
    };
    write_sync(|done| log.append(vec![entry], done))
}

/// The position of the last log entry that the state machine's store or snapshot includes.
pub(crate) fn last_stored(state_machine: &dyn StateMachine) -> Option<LogPosition> {
    let snapshot = state_machine.current_snapshot();
    state_machine
        .applied()
        .position
        .max(snapshot.and_then(|files| files.applied.position))
}

/// Fast-forwards a log that is behind the state machine. That happens after a crash between
/// installing a snapshot and purging, or after losing the log.
///
/// Does not wait for the writes. Later writes are ordered after them and report any failure.
///
/// # Errors
/// An I/O error if the stored vote cannot be decoded. Do not start the member.
pub fn fast_forward_log(
    log: &dyn EntryLog,
    state_machine: &dyn StateMachine,
    member_id: MemberId,
) -> io::Result<()> {
    let Some(stored) = last_stored(state_machine) else {
        return Ok(());
    };

    let state = log.state();
    let vote = state
        .vote
        .map(peer::Vote::decode)
        .transpose()
        .map_err(io::Error::other)?;
    // Damage may have destroyed the vote but not the entries.
    let term = state
        .last
        .map_or(stored.term, |last| last.term.max(stored.term))
        .0;
    if vote.is_none_or(|vote| vote.term < term) {
        let vote = peer::Vote {
            term,
            member: member_id.0,
            committed: false,
        };
        log.save_vote(vote.encode_to_vec().into(), Box::new(drop));
    }

    // A deposed leader's uncommitted entries may extend past the store's applied index.
    let ends_in_older_term = state.last.is_some_and(|last| last.term < stored.term);
    if ends_in_older_term && state.last.is_some_and(|last| last.index >= stored.index) {
        log.truncate_after(state.purged, Box::new(drop));
    }
    if ends_in_older_term || state.last.is_none_or(|last| last.index < stored.index) {
        log.purge(stored, Box::new(drop));
    }
    Ok(())
}

/// Submits a write to the log and blocks until it is durable.
fn write_sync(submit: impl FnOnce(Completion)) -> io::Result<()> {
    let (sender, receiver) = mpsc::sync_channel(1);
    submit(Box::new(move |result| {
        // Cannot fail: we block on the receiver below.
        let _ = sender.send(result);
    }));
    receiver
        .recv()
        .unwrap_or_else(|_| Err(io::Error::other("the log has stopped")))
}
