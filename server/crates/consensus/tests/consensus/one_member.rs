//! A single-member cluster.

use std::io;
use std::sync::atomic::Ordering;

use metastore_consensus::{ProposeError, ReadIndexError, bootstrap_cluster};
use metastore_proto::{MemberId, Term};

use super::cluster::{Cluster, eventually, open_log, test_options, with_timeout};

#[tokio::test(flavor = "multi_thread")]
async fn a_sole_member_elects_itself_proposes_and_reads() {
    let mut cluster = Cluster::with_voters(1, test_options()).await;
    let consensus = cluster.consensus(1);
    let first = consensus.propose("a".into()).await.unwrap();
    let second = consensus.propose("b".into()).await.unwrap();
    assert_eq!(second.index.0, first.index.0 + 1);
    let read = consensus.read_index().await.unwrap();
    assert!(read.index.unwrap().index >= second.index);
    assert_eq!(cluster.read(1).await.len(), 2);
    let status = consensus.status();
    assert!(status.is_leader && !status.is_learner);
    assert_eq!(status.leader, Some(MemberId(1)));
    assert_eq!(status.applied.unwrap().index, second.index);
    assert_eq!(consensus.term(), status.term);
    assert!(consensus.progress().is_empty());
    // Bootstrapping is idempotent.
    cluster.stop(1).await;
    let log = open_log(&cluster.log_directory(1), 1);
    let before = log.state();
    bootstrap_cluster(&log, MemberId(1), [1].map(MemberId).into()).unwrap();
    assert_eq!(log.state(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn single_member_reads_are_linearizable_without_read_index_rounds() {
    let cluster = Cluster::with_voters(1, test_options()).await;
    let consensus = cluster.consensus(1);
    for number in 0..200 {
        consensus.propose(format!("{number}").into()).await.unwrap();
        assert_eq!(cluster.read(1).await.len(), number + 1);
    }
    let rounds = consensus.counters().read_index_rounds;
    assert!(rounds <= 1, "{rounds} rounds: the fast path is not taken");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_member_replays_its_log() {
    let mut cluster = Cluster::with_voters(1, test_options()).await;
    cluster.propose_many(600).await;
    assert!(
        cluster
            .member(1)
            .state_machine
            .largest_batch
            .load(Ordering::Relaxed)
            <= 256
    );
    let before = cluster.member(1).state_machine.commands();
    let term = cluster.consensus(1).term();
    cluster.stop(1).await;
    cluster.start(1);
    assert_eq!(cluster.read(1).await, before);
    assert!(
        cluster.consensus(1).term() > term,
        "a restarted leader must be re-elected"
    );
    cluster.propose("after").await;
    assert_eq!(cluster.read(1).await.len(), before.len() + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_for_another_term_is_rejected() {
    let cluster = Cluster::with_voters(1, test_options()).await;
    let consensus = cluster.consensus(1);
    let term = consensus.term();
    consensus.propose_in_term("now".into(), term).await.unwrap();
    let error = consensus
        .propose_in_term("then".into(), Term(term.0 - 1))
        .await
        .err();
    assert_eq!(error, Some(ProposeError::NotLeader { leader: None }));
    assert_eq!(cluster.read(1).await, ["now"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_member_returns_stopped() {
    let mut cluster = Cluster::with_voters(1, test_options()).await;
    let consensus = cluster.consensus(1).clone();
    cluster.stop(1).await;
    let result = with_timeout("a response", consensus.propose("late".into())).await;
    assert!(matches!(
        result.err(),
        Some(ProposeError::Stopped | ProposeError::NotLeader { .. })
    ));
    let result = with_timeout(
        "a response",
        consensus.propose_in_term("late".into(), Term(1)),
    )
    .await;
    assert_eq!(result.err(), Some(ProposeError::Stopped));
    let read = with_timeout("a response", consensus.quorum_read_index()).await;
    assert_eq!(read.err(), Some(ReadIndexError::Stopped));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_state_machine_is_fatal() {
    let cluster = Cluster::with_voters(1, test_options()).await;
    let consensus = cluster.consensus(1);
    let result = with_timeout("a response", consensus.propose("fail".into())).await;
    assert!(matches!(
        result.err(),
        Some(ProposeError::Unknown | ProposeError::Stopped)
    ));
    let message = eventually("the fatal error is reported", || cluster.fatal_error(1)).await;
    assert!(message.contains("injected failure"), "{message}");
}

#[test]
fn a_non_voter_cannot_bootstrap() {
    let directory = tempfile::tempdir().unwrap();
    let log = open_log(directory.path(), 1);
    let error = bootstrap_cluster(&log, MemberId(1), [2, 3].map(MemberId).into()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    assert_eq!(log.state().last, None);
}
