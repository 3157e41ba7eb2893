//! Snapshots and log compaction.

use std::sync::atomic::Ordering;
use std::time::Duration;

use metastore_consensus::MembershipChange::{AddLearner, Promote};
use metastore_consensus::state_machine::StateMachine;
use metastore_consensus::{ConsensusOptions, set_tcp_options};
use metastore_proto::MemberId;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use super::cluster::{Cluster, TIMEOUT, eventually, test_options, wait_until, with_timeout};

fn options() -> ConsensusOptions {
    ConsensusOptions {
        snapshot_entries: 100,
        snapshot_catchup_entries: 20,
        ..test_options()
    }
}

/// Proposes until the leader's log has been purged.
async fn propose_until_purged(cluster: &Cluster) {
    let leader = cluster.leader().await;
    for _ in 0..4 {
        let before = cluster.consensus(leader).counters().snapshots_built;
        cluster.propose_many(150).await;
        wait_until("a snapshot is built", || {
            cluster.consensus(leader).counters().snapshots_built > before
        })
        .await;
    }
    eventually("the log is purged", || {
        cluster.consensus(leader).log_state().purged.map(drop)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_member_recovers_from_its_snapshot() {
    let mut cluster = Cluster::with_voters(1, options()).await;
    propose_until_purged(&cluster).await;
    let before = cluster.read(1).await;
    cluster.stop(1).await;
    cluster.start(1);
    assert_eq!(cluster.read(1).await, before);
    cluster.propose("after").await;
}

/// Writes four times the log's size limit, in too few entries to trigger a snapshot by count.
#[tokio::test(flavor = "multi_thread")]
async fn a_few_large_entries_do_not_fill_the_disk() {
    const LOG_BYTES_MAX: u64 = 4 << 20;
    let options = ConsensusOptions {
        log_bytes_max: LOG_BYTES_MAX,
        ..test_options()
    };
    let cluster = Cluster::with_voters(1, options).await;
    for _ in 0..64 {
        cluster.propose(vec![0; 256 << 10]).await;
    }
    assert_log_shrinks(&cluster, LOG_BYTES_MAX).await;
}

/// The writes between two restarts are too small to trigger a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_restarts_often_does_not_fill_the_disk() {
    const LOG_BYTES_MAX: u64 = 4 << 20;
    let options = ConsensusOptions {
        log_bytes_max: LOG_BYTES_MAX,
        ..test_options()
    };
    let mut cluster = Cluster::with_voters(1, options).await;
    for _ in 0..12 {
        for _ in 0..4 {
            cluster.propose(vec![0; 256 << 10]).await;
        }
        cluster.stop(1).await;
        cluster.start(1);
        cluster.leader().await;
    }
    assert_log_shrinks(&cluster, LOG_BYTES_MAX).await;
}

async fn assert_log_shrinks(cluster: &Cluster, bytes_max: u64) {
    let log = cluster.log_directory(1);
    wait_until("the log shrinks below its limit", || {
        let files = std::fs::read_dir(&log).unwrap();
        let sizes = files.map(|file| file.unwrap().metadata().map_or(0, |file| file.len()));
        // Allow for the active segment and the preallocated one.
        sizes.sum::<u64>() <= bytes_max + (2 << 20)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_behind_the_purged_log_gets_a_snapshot() {
    let mut cluster = Cluster::with_voters(3, options()).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    cluster.propose_many(5).await;
    cluster.stop(follower).await;
    propose_until_purged(&cluster).await;
    cluster.start(follower);
    cluster.converge().await;
    assert!(
        cluster
            .member(follower)
            .state_machine
            .installs
            .load(Ordering::Relaxed)
            >= 1
    );
    assert!(cluster.consensus(follower).counters().snapshots_received >= 1);
    // Log replication resumes after the snapshot, and after a restart.
    cluster.propose_many(10).await;
    cluster.converge().await;
    cluster.stop(follower).await;
    cluster.start(follower);
    cluster.converge().await;
    assert_eq!(cluster.read(follower).await, cluster.read(leader).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_learner_begins_with_a_snapshot() {
    let mut cluster = Cluster::with_voters(1, options()).await;
    propose_until_purged(&cluster).await;
    cluster.start(2);
    cluster.change(1, AddLearner(MemberId(2))).await.unwrap();
    cluster.propose("more").await;
    cluster.converge().await;
    assert!(
        cluster
            .member(2)
            .state_machine
            .installs
            .load(Ordering::Relaxed)
            >= 1
    );
    wait_until("the learner reports its role", || {
        cluster.consensus(2).status().is_learner
    })
    .await;
}

/// Adds a voter that has to catch up from a snapshot.
async fn add_voter_via_snapshot(cluster: &Cluster, leader: u64, new_member: u64) {
    for change in [
        AddLearner(MemberId(new_member)),
        Promote(MemberId(new_member)),
    ] {
        cluster.change(leader, change).await.unwrap();
        cluster.converge().await;
    }
    let installs = &cluster.member(new_member).state_machine.installs;
    assert!(installs.load(Ordering::Relaxed) >= 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_snapshot_predates_its_log_builds_a_new_one() {
    let mut cluster = Cluster::with_voters(1, options()).await;
    propose_until_purged(&cluster).await;
    cluster.start(2);
    let discards = &cluster.member(2).state_machine.discards_installed_snapshots;
    discards.store(true, Ordering::Relaxed);
    add_voter_via_snapshot(&cluster, 1, 2).await;
    assert_eq!(cluster.member(2).state_machine.current_snapshot(), None);

    let transfer = cluster.consensus(1).transfer_leader(MemberId(2), TIMEOUT);
    with_timeout("a transfer of leadership", transfer)
        .await
        .unwrap();
    cluster.start(3);
    add_voter_via_snapshot(&cluster, 2, 3).await;
    assert_eq!(cluster.leader().await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_between_store_and_log_is_rejected() {
    let mut cluster = Cluster::with_voters(1, options()).await;
    propose_until_purged(&cluster).await;
    cluster.stop(1).await;
    let store = cluster.directory.path().join("1/state_machine");
    std::fs::remove_dir_all(store).unwrap();
    let error = cluster.try_start(1).unwrap_err().to_string();
    assert!(error.contains("store files are missing"), "{error}");
}

/// The kernel's TCP timeouts must not close the connection before the snapshot sender's own timeout
/// expires.
#[tokio::test]
#[ignore = "slow"]
async fn a_connection_survives_a_stalled_receiver() {
    const STALL: Duration = Duration::from_secs(15);
    const BYTES: usize = 64 << 20;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut sender = tokio::net::TcpStream::connect(("127.0.0.1", port))
        .await
        .unwrap();
    set_tcp_options(&sender).unwrap();
    let (mut receiver, _) = listener.accept().await.unwrap();
    let sending = tokio::spawn(async move { sender.write_all(&vec![7; BYTES]).await });
    tokio::time::sleep(STALL).await;
    assert!(
        !sending.is_finished(),
        "the data must exceed the socket buffers"
    );
    let mut sink = tokio::io::sink();
    let received = tokio::io::copy(&mut receiver, &mut sink).await.unwrap();
    assert_eq!(received, BYTES as u64);
    sending.await.unwrap().unwrap();
}
