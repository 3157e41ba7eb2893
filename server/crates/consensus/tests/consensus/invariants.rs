//! Violating any of Raft's invariants stops the member.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use metastore_consensus::state_machine::{
    AppliedState, CommittedEntry, EntryPayload, StateMachine,
};
use metastore_consensus::testing::{Invariants, invariants};
use metastore_consensus::{EntryLog, force_single_member};
use metastore_proto::{LogIndex, MemberId, Term, peer};
use metastore_raft_log::{
    Completion, LogEntry, LogIdentity, LogOptions, LogPosition, RaftLog, RealDisk,
};
use prost::Message;

use super::cluster::{
    CLUSTER, Cluster, RecordingHandler, eventually, new_log, open_log, test_options,
};
use super::state_machine::TestStateMachine;

fn at(term: u64, index: u64) -> LogPosition {
    LogPosition {
        term: Term(term),
        index: LogIndex(index),
    }
}

fn done() -> Completion {
    Box::new(Result::unwrap)
}

fn append(log: &dyn EntryLog, term: u64, index: u64) {
    let entry = LogEntry {
        term: Term(term),
        index: LogIndex(index),
        payload: Bytes::new(),
    };
    log.append(vec![entry], done());
}

fn vote(log: &dyn EntryLog, term: u64, member: u64, committed: bool) {
    log.save_vote(
        peer::Vote {
            term,
            member,
            committed,
        }
        .encode_to_vec()
        .into(),
        done(),
    );
}

fn apply(state_machine: &dyn StateMachine, position: LogPosition) {
    let entry = CommittedEntry {
        position,
        payload: EntryPayload::Blank,
        responder: None,
    };
    state_machine.apply(vec![entry], Vec::new()).unwrap();
}

fn install(member: &Invariants, position: LogPosition) {
    let snapshot = AppliedState {
        position: Some(position),
        membership: Bytes::new(),
    };
    member
        .install_snapshot("unused".as_ref(), snapshot)
        .unwrap();
}

/// Runs `act` on a member that has voted for member 1 in term 3. Its log has entries 0 to 4 of term
/// 2, and its applied index is 1. Returns the fatal error, if any.
fn fatal_error_after(stored_commit: Option<u64>, act: fn(&Invariants)) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    let identity = LogIdentity {
        cluster_id: CLUSTER,
        member_id: MemberId(1),
    };
    let options = LogOptions {
        segment_bytes: 64 * 1024,
        ..LogOptions::default()
    };
    let path = directory.path().join("log");
    let log = RaftLog::open_inline(Arc::new(RealDisk), &path, identity, options).unwrap();

    vote(&log, 3, 1, false);
    (0..5).for_each(|index| append(&log, 2, index));
    if let Some(index) = stored_commit {
        log.save_committed(at(2, index));
    }

    let state_machine = Arc::new(TestStateMachine::open(
        &directory.path().join("state_machine"),
    ));
    (0..2).for_each(|index| apply(&*state_machine, at(2, index)));
    let calls = Arc::new(RecordingHandler::default());
    let member = invariants(Arc::new(log), state_machine, calls.clone()).unwrap();

    let before = (member.state(), member.applied());
    let panicked = catch_unwind(AssertUnwindSafe(|| act(&member))).is_err();

    let reason = calls.fatal.lock().clone();
    assert_eq!(panicked, reason.is_some(), "{reason:?}");
    if panicked {
        assert_eq!(
            (member.state(), member.applied()),
            before,
            "the invalid write took effect"
        );
    }
    reason
}

/// Asserts that `act` stops a member whose commit index is 3.
#[track_caller]
fn assert_stops(expected: &str, act: fn(&Invariants)) {
    let reason = fatal_error_after(Some(3), act).expect("the member stops");
    assert!(reason.contains(expected), "{reason}");
}

#[test]
fn a_committed_entry_never_changes() {
    assert_stops("removes the committed", |member| {
        member.truncate_after(Some(at(2, 2)), done())
    });
    assert_stops("removes the committed", |member| {
        member.truncate_after(None, done())
    });
    assert_stops("committing index 3 of term 3", |member| {
        member.save_committed(at(3, 3))
    });
    assert_stops("contradicts the committed", |member| {
        apply(member, at(3, 2))
    });
    assert_stops("contradicts the committed", |member| {
        install(member, at(3, 3))
    });
    assert_stops("contradicts the committed", |member| {
        install(member, at(1, 9))
    });
    assert_stops("the leader of term 3", |member| {
        member.check_leader(3, [at(3, 2)])
    });
    assert_stops("the leader of term 4", |member| {
        member.check_leader(4, [at(1, 3)])
    });
}

#[test]
fn an_append_must_follow_the_last_entry() {
    assert_stops("does not continue the log", |member| append(member, 3, 6));
    assert_stops("does not continue the log", |member| append(member, 3, 3));
    assert_stops("has an older term", |member| append(member, 1, 5));
    assert_stops("is ahead of the term", |member| append(member, 4, 5));
}

#[test]
fn term_vote_and_commit_index_never_regress() {
    assert_stops("the term regresses", |member| vote(member, 2, 1, true));
    assert_stops("the vote changes", |member| vote(member, 3, 2, false));
    assert_stops("the commit index regresses", |member| {
        member.save_committed(at(2, 2))
    });
    assert_stops("is behind the applied", |member| install(member, at(2, 0)));
}

#[test]
fn purged_applied_commit_and_last_indexes_stay_ordered() {
    assert_stops("goes beyond the applied", |member| {
        member.purge(at(2, 2), done())
    });
    assert_stops("goes beyond the committed", |member| {
        apply(member, at(2, 4))
    });
    assert_stops("but the log ends at", |member| {
        member.save_committed(at(2, 5))
    });
}

#[test]
fn applied_entries_count_as_committed_if_the_commit_index_is_lost() {
    assert_eq!(
        fatal_error_after(None, |member| member.truncate_after(Some(at(2, 1)), done())),
        None
    );
    assert!(
        fatal_error_after(None, |member| member.truncate_after(Some(at(2, 0)), done())).is_some()
    );
}

#[test]
fn a_log_write_failure_is_not_reported_as_a_violation() {
    assert_stops("cannot append to the log", |member| {
        member.close();
        let entry = LogEntry {
            term: Term(3),
            index: LogIndex(5),
            payload: Bytes::new(),
        };
        member.append(vec![entry], Box::new(drop));
        member.save_committed(at(3, 5));
    });
}

#[test]
fn a_former_leader_restarts_between_snapshot_install_and_purge() {
    let directory = tempfile::tempdir().unwrap();
    let log = new_log(&directory.path().join("log"), 1, [1].into());
    vote(&log, 6, 2, true);
    append(&log, 5, 1);
    let state_machine = Arc::new(TestStateMachine::open(
        &directory.path().join("state_machine"),
    ));
    (0..=3).for_each(|index| apply(&*state_machine, at(4, index)));
    let member = invariants(
        Arc::new(log),
        state_machine,
        Arc::new(RecordingHandler::default()),
    )
    .unwrap();
    append(&member, 6, 4);
    assert_eq!(member.state().purged, Some(at(4, 3)));
    member.close();
}

#[test]
fn a_leader_change_violates_no_invariant() {
    let reason = fatal_error_after(Some(3), |member| {
        // An append from a deposed leader arrives. Then member 2 wins term 3, in which this member
        // voted for itself.
        member.check_leader(1, [at(1, 3)]);
        member.check_leader(3, [at(2, 3), at(3, 4)]);
        vote(member, 3, 2, true);
        member.truncate_after(Some(at(2, 3)), done());
        append(member, 3, 4);
        member.save_committed(at(3, 4));
        [at(2, 2), at(2, 3), at(3, 4)]
            .into_iter()
            .for_each(|entry| apply(member, entry));
        member.purge(at(3, 4), done());
    });
    assert_eq!(reason, None);
}

/// Two of three members lose their disks and start over, so their leader lacks what the third has
/// committed.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_stops_when_its_leader_has_diverged() {
    let mut cluster = Cluster::with_voters(3, test_options()).await;
    cluster.propose_many(20).await;
    cluster.converge().await;
    let history = cluster.member(3).state_machine.commands();
    let term = cluster.consensus(3).term();
    for member in [3, 2, 1] {
        cluster.stop(member).await;
    }
    for member in [1, 2] {
        cluster.wipe(member);
        let log = new_log(&cluster.log_directory(member), member, [1, 2, 3].into());
        vote(&log, term.0 + 10, member, false);
        log.close();
        cluster.start(member);
    }
    cluster.propose("another history").await;
    cluster.start(3);
    let fatal_error = || cluster.fatal_error(3);
    let reason = eventually("the member stops", fatal_error).await;
    assert!(reason.contains("contradicts the committed"), "{reason}");
    assert_eq!(cluster.member(3).state_machine.commands(), history);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_new_cluster_violates_no_invariant() {
    let mut cluster = Cluster::with_voters(3, test_options()).await;
    cluster.propose("before").await;
    cluster.converge().await;
    for member in 1..=3 {
        cluster.stop(member).await;
    }
    let log = open_log(&cluster.log_directory(1), 1);
    force_single_member(&log, MemberId(1), Bytes::new()).unwrap();
    log.close();
    cluster.start(1);
    cluster.propose("after").await;
    assert_eq!(cluster.read(1).await, ["before", "after"]);
    cluster.stop(1).await;
}
