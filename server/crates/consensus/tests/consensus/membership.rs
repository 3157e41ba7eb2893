//! Membership changes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use metastore_consensus::MembershipChange::{AddLearner, Promote, Remove};
use metastore_consensus::{ChangeError, ConsensusOptions, ReadIndexError};
use metastore_proto::MemberId;

use super::cluster::{Cluster, ECHO, TIMEOUT, eventually, test_options, wait_until, with_timeout};

async fn wait_for_removal_notice(cluster: &Cluster, member: u64) {
    let calls = &cluster.member(member).handler_calls;
    wait_until("the removed member is notified", || *calls.removed.lock()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_member_grows_to_three_by_promoting_learners() {
    let mut cluster = Cluster::with_voters(1, test_options()).await;
    cluster.propose_many(100).await;

    for member in [2, 3] {
        cluster.start(member);
        cluster
            .change(1, AddLearner(MemberId(member)))
            .await
            .unwrap();
        let last = cluster.propose(format!("learner {member}")).await;
        eventually("the learner has caught up", || {
            let progress = cluster.consensus(1).progress();
            let learner = progress.iter().find(|peer| peer.id.0 == member)?;
            (learner.matched? >= last).then_some(())
        })
        .await;
        wait_until("the learner reports its role", || {
            let status = cluster.consensus(member).status();
            status.is_learner && status.leader == Some(MemberId(1))
        })
        .await;

        // The consensus layer also allows linearizable reads on learners.
        assert!(!cluster.read(member).await.is_empty());
        cluster.change(1, Promote(MemberId(member))).await.unwrap();
    }

    cluster.converge().await;
    let status = cluster.consensus(1).status();
    assert_eq!(status.voters, [1, 2, 3].map(MemberId).into());
    assert!(status.learners.is_empty());

    cluster.propose("with three").await;
    cluster.stop(1).await;
    cluster.leader().await;
    assert_eq!(cluster.read(2).await.len(), 103);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_changes_are_rejected_with_a_reason() {
    let mut cluster = Cluster::with_voters(1, test_options()).await;
    for (invalid, error) in [
        (AddLearner(MemberId(1)), ChangeError::Exists(MemberId(1))),
        (Promote(MemberId(1)), ChangeError::NotLearner(MemberId(1))),
        (Promote(MemberId(5)), ChangeError::NotFound(MemberId(5))),
        (Remove(MemberId(5)), ChangeError::NotFound(MemberId(5))),
        (Remove(MemberId(1)), ChangeError::LastVoter),
    ] {
        assert_eq!(cluster.change(1, invalid).await, Err(error), "{invalid:?}");
    }
    cluster.start(2);
    cluster.change(1, AddLearner(MemberId(2))).await.unwrap();
    wait_until("the learner discovers the leader", || {
        cluster.consensus(2).leader() == Some(MemberId(1))
    })
    .await;
    assert_eq!(
        cluster.change(2, Remove(MemberId(1))).await,
        Err(ChangeError::NotLeader {
            leader: Some(MemberId(1))
        })
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_without_a_quorum_times_out() {
    let options = ConsensusOptions {
        change_timeout: Some(Duration::from_millis(500)),
        ..test_options()
    };
    let cluster = Cluster::with_voters(1, options).await;
    // Member 9 is not running, so the new quorum of two is unreachable.
    cluster.change(1, AddLearner(MemberId(9))).await.unwrap();
    assert_eq!(
        cluster.change(1, Promote(MemberId(9))).await,
        Err(ChangeError::TimedOut)
    );
    // The single-member read fast path must be disabled now.
    let read = with_timeout("a read", cluster.consensus(1).read_index()).await;
    assert!(
        matches!(
            read,
            Err(ReadIndexError::TimedOut | ReadIndexError::NoLeader)
        ),
        "{read:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_voter_is_notified() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    let removed = leader % 3 + 1;
    cluster
        .change(leader, Remove(MemberId(removed)))
        .await
        .unwrap();
    wait_for_removal_notice(&cluster, removed).await;
    cluster
        .consensus(leader)
        .propose("on".into())
        .await
        .unwrap();
    assert!(!*cluster.member(leader).handler_calls.removed.lock());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_is_notified_on_an_existing_connection() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    let removed = leader % 3 + 1;
    let call = || {
        cluster
            .consensus(removed)
            .call_peer(MemberId(leader), ECHO, Bytes::new(), TIMEOUT)
    };
    call().await.unwrap();
    cluster
        .change(leader, Remove(MemberId(removed)))
        .await
        .unwrap();
    call().await.unwrap_err();
    assert!(*cluster.member(removed).handler_calls.removed.lock());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_learner_is_notified() {
    let mut cluster = Cluster::with_voters(1, test_options()).await;
    cluster.start(2);
    cluster.change(1, AddLearner(MemberId(2))).await.unwrap();
    // A learner finds out that it was removed by pinging the members in its log. A heartbeat may
    // arrive before the log does, so wait for the log.
    wait_until("the learner has the membership", || {
        cluster
            .consensus(2)
            .status()
            .learners
            .contains(&MemberId(2))
    })
    .await;
    cluster.change(1, Remove(MemberId(2))).await.unwrap();
    wait_for_removal_notice(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_is_removed_before_it_has_a_log_is_notified() {
    let mut cluster = Cluster::with_voters(1, test_options()).await;
    cluster.change(1, AddLearner(MemberId(2))).await.unwrap();
    cluster.change(1, Remove(MemberId(2))).await.unwrap();

    cluster.start(2);
    wait_for_removal_notice(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_removes_itself_steps_down() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    cluster
        .change(leader, Remove(MemberId(leader)))
        .await
        .unwrap();
    // The removed member briefly remains the Raft leader.
    assert_eq!(
        cluster.change(leader, AddLearner(MemberId(4))).await,
        Err(ChangeError::NotLeader { leader: None }),
        "a removed leader must reject membership changes"
    );
    let others: Vec<u64> = (1..=3).filter(|member| *member != leader).collect();
    let new_leader = eventually("the others have a leader", || {
        let reported = cluster.consensus(others[0]).leader()?.0;
        (reported != leader && cluster.consensus(others[1]).leader() == Some(MemberId(reported)))
            .then_some(reported)
    })
    .await;
    with_timeout(
        "a proposal",
        cluster.consensus(new_leader).propose("on".into()),
    )
    .await
    .unwrap();
    wait_for_removal_notice(&cluster, leader).await;
}

/// The removed voter may have acknowledged a write that the leader has not applied yet.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_voter_serves_no_stale_read_after_a_removal() {
    let cluster = Cluster::with_voters(2, test_options()).await;
    let leader = cluster.leader().await;
    let removed = 3 - leader;
    cluster.propose("first").await;
    let consensus = cluster.consensus(leader);
    let state_machine = &cluster.member(leader).state_machine;

    state_machine.is_blocked.store(true, Ordering::Relaxed);
    let handle = consensus.clone();
    let write_task = tokio::spawn(async move { handle.propose("acknowledged".into()).await });
    let write_position = eventually("the other voter has applied the write", || {
        let member = cluster.member(removed);
        let applied = member.consensus.status().applied?;
        (member.state_machine.commands().len() == 2).then_some(applied)
    })
    .await;

    let handle = consensus.clone();
    let change = Remove(MemberId(removed));
    let change_task =
        tokio::spawn(async move { handle.change_membership(change, Bytes::new()).await });
    wait_until("the leader is the only voter", || {
        consensus.voters().eq(&[MemberId(leader)].into())
    })
    .await;

    let read = with_timeout("a read", consensus.read_index())
        .await
        .unwrap();
    assert!(read.index >= Some(write_position), "{read:?}");

    state_machine.is_blocked.store(false, Ordering::Relaxed);
    write_task.await.unwrap().unwrap();
    change_task.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_on_a_sole_voter_sees_what_its_learner_has_applied() {
    let mut cluster = Cluster::with_voters(1, test_options()).await;
    cluster.propose("first").await;
    cluster.start(2);
    cluster.change(1, AddLearner(MemberId(2))).await.unwrap();
    // Restart, so that the leader knows of the learner only from its log.
    cluster.stop(1).await;
    cluster.start(1);
    cluster.propose("second").await;
    let consensus = cluster.consensus(1);
    let state_machine = &cluster.member(1).state_machine;
    state_machine.is_blocked.store(true, Ordering::Relaxed);
    let handle = consensus.clone();
    let write_task = tokio::spawn(async move { handle.propose("visible".into()).await });
    let applied_on_learner = eventually("the learner has applied the write", || {
        let learner = cluster.member(2);
        let applied = learner.consensus.status().applied;
        if applied > consensus.status().applied {
            applied
        } else {
            None
        }
    })
    .await;
    let read = with_timeout("a read", consensus.read_index())
        .await
        .unwrap();
    state_machine.is_blocked.store(false, Ordering::Relaxed);
    assert!(read.index >= Some(applied_on_learner), "{read:?}");
    write_task.await.unwrap().unwrap();
}
