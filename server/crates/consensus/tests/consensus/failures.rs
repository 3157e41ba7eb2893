//! Crashes, partitions and misbehaving peers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use metastore_consensus::{
    ConsensusOptions, EntryLog, MembershipChange, PEER_MAGIC, PeerAddress, PeerError,
    ReadIndexError, TransferError,
};
use metastore_proto::{LogIndex, MemberId};
use metastore_raft_log::{Completion, LogEntry, LogPosition, LogState, RaftLog};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::cluster::{
    CLUSTER, Cluster, ECHO, TIMEOUT, eventually, new_log, start_member_with, test_options,
    wait_until, with_timeout,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_follower_catches_up() {
    let mut cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    cluster.propose_many(10).await;
    cluster.stop(follower).await;
    cluster.propose_many(500).await;
    cluster.start(follower);
    cluster.converge().await;
    assert_eq!(cluster.member(follower).state_machine.commands().len(), 510);
    assert_eq!(
        cluster.leader().await,
        leader,
        "a returning follower does not change the leader"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_leader_is_replaced_and_returns_as_a_follower() {
    let mut cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    cluster.propose_many(50).await;
    cluster.stop(leader).await;
    let new_leader = cluster.leader().await;
    assert_ne!(new_leader, leader);
    cluster.propose_many(50).await;
    cluster.start(leader);
    cluster.converge().await;
    assert_eq!(cluster.member(leader).state_machine.commands().len(), 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_restart_loses_nothing() {
    let mut cluster = Cluster::with_voters(3, test_options()).await;
    cluster.propose_many(300).await;
    for member in 1..=3 {
        cluster.stop(member).await;
    }
    for member in 1..=3 {
        cluster.start(member);
    }
    cluster.leader().await;
    assert_eq!(cluster.read(2).await.len(), 300);
    cluster.converge().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_follower_is_retried_with_backoff() {
    let mut cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    cluster.stop(follower).await;
    let attempts = |cluster: &Cluster| {
        let peer = cluster.consensus(leader).counters().peers[&MemberId(follower)].clone();
        peer.append_streams + peer.connect_failures
    };
    // Skip the first attempts, which have a short backoff.
    let before = attempts(&cluster);
    wait_until("several retries", || attempts(&cluster) > before + 5).await;
    let before = attempts(&cluster);
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(2) {
        cluster.propose("meanwhile").await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let rate = (attempts(&cluster) - before) as f64 / started.elapsed().as_secs_f64();
    // Expect 24 per second: 10 heartbeats and 2 appends, each counted both as a stream and as a
    // connect failure.
    assert!(rate < 60.0, "{rate} attempts per second");
    assert_eq!(
        cluster.leader_among(vec![leader, follower % 3 + 1]).await,
        leader
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_leader_reports_no_leader_and_rejoins_as_a_follower() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    cluster.propose("before").await;

    cluster.network.isolate(leader);
    wait_until("the isolated leader reports no leader", || {
        let status = cluster.consensus(leader).status();
        status.leader.is_none() && !status.is_leader
    })
    .await;

    let read = with_timeout(
        "a read on the old leader",
        cluster.consensus(leader).read_index(),
    )
    .await;
    assert!(
        matches!(
            read,
            Err(ReadIndexError::TimedOut
                | ReadIndexError::LeaderChanged
                | ReadIndexError::NoLeader)
        ),
        "{read:?}"
    );

    let others: Vec<u64> = (1..=3).filter(|member| *member != leader).collect();
    let new_leader = cluster.leader_among(others).await;
    cluster
        .consensus(new_leader)
        .propose("during".into())
        .await
        .unwrap();

    cluster.network.heal();
    cluster.converge().await;
    assert_eq!(cluster.leader().await, new_leader);
    assert_eq!(
        cluster.member(leader).state_machine.commands(),
        ["before", "during"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_follower_reports_no_leader_and_does_not_disrupt_the_cluster() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    let term = cluster.consensus(leader).term();

    cluster.network.isolate(follower);
    wait_until("the follower reports no leader", || {
        cluster.consensus(follower).leader().is_none()
    })
    .await;
    assert_eq!(
        with_timeout("a follower read", cluster.consensus(follower).read_index()).await,
        Err(ReadIndexError::NoLeader)
    );

    // Long enough for the follower to attempt an election.
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(2) {
        cluster
            .consensus(leader)
            .propose("meanwhile".into())
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    cluster.network.heal();
    cluster.converge().await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(
        cluster.consensus(follower).term(),
        term,
        "pre-vote must prevent a term bump"
    );

    // Heartbeats resume on a new connection, because the old one is a black hole.
    eventually("the follower acknowledges heartbeats", || {
        let progress = cluster.consensus(leader).progress();
        let peer = progress.iter().find(|peer| peer.id.0 == follower)?;
        (peer.active_for? > 2 * test_options().election_timeout).then_some(())
    })
    .await;
    wait_until("the follower receives heartbeats", || {
        cluster.consensus(follower).leader() == Some(MemberId(leader))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_connection_is_detected_and_replaced() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let caller = cluster.consensus(1);
    let call = || caller.call_peer(MemberId(2), ECHO, Bytes::from_static(b"hello"), TIMEOUT);
    assert_eq!(call().await.unwrap(), "hello");
    cluster.network.isolate(2);
    let started = Instant::now();
    let result = call().await;
    assert!(
        matches!(
            result,
            Err(PeerError::ConnectionLost | PeerError::Unreachable { .. })
        ),
        "{result:?}"
    );
    assert!(started.elapsed() < TIMEOUT / 3, "{:?}", started.elapsed());
    cluster.network.heal();
    assert_eq!(call().await.unwrap(), "hello");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_transferred_to_an_unresponsive_member() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    let target = leader % 3 + 1;
    cluster.network.isolate(target);
    eventually("the leader loses contact with the target", || {
        let progress = cluster.consensus(leader).progress();
        let target = progress.iter().find(|peer| peer.id.0 == target)?;
        target
            .last_contact
            .is_none_or(|age| age > test_options().election_timeout)
            .then_some(())
    })
    .await;
    assert_eq!(
        cluster
            .consensus(leader)
            .transfer_leader(MemberId(target), TIMEOUT)
            .await,
        Err(TransferError::Unreachable(MemberId(target)))
    );
    cluster.propose("still").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_leadership_transfer_does_not_stop_writes() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    let target = leader % 3 + 1;
    // The target still looks healthy when the transfer starts.
    cluster.network.isolate(target);
    let timeout = Duration::from_millis(400);
    let result = cluster
        .consensus(leader)
        .transfer_leader(MemberId(target), timeout)
        .await;
    assert!(
        matches!(
            result,
            Err(TransferError::TimedOut(_) | TransferError::Unreachable(_))
        ),
        "{result:?}"
    );
    cluster.network.heal();
    cluster.propose("after").await;
    cluster.converge().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_of_a_wiped_follower_requires_a_quorum_of_the_others() {
    let mut cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    cluster.propose_many(50).await;
    cluster.converge().await;
    cluster.stop(follower).await;
    cluster.wipe(follower);
    let third = follower % 3 + 1;
    cluster.stop(third).await;
    cluster.start(follower);
    // Much longer than the two election timeouts after which the wiped member asks the leader to
    // confirm its term.
    tokio::time::sleep(4 * test_options().election_timeout).await;
    assert!(cluster.member(follower).state_machine.commands().is_empty());
    cluster.start(third);
    cluster.propose("after").await;
    cluster.converge().await;
    assert_eq!(cluster.member(follower).state_machine.commands().len(), 51);
    assert_eq!(cluster.fatal_error(leader), None);
}

#[derive(Clone)]
struct FailingLog {
    log: RaftLog,
    failed: Arc<AtomicBool>,
    /// Disk reads block on this lock. The `Arc`'s reference count shows whether a read is blocked.
    read_lock: Arc<tokio::sync::Mutex<()>>,
    /// The method that panics.
    panics_in: Arc<parking_lot::Mutex<&'static str>>,
}

impl FailingLog {
    fn maybe_panic(&self, method: &str) {
        assert_ne!(*self.panics_in.lock(), method, "injected panic");
    }
}

impl EntryLog for FailingLog {
    fn write_commit_hints(&self) {
        self.maybe_panic("write_commit_hints");
    }

    fn append(&self, entries: Vec<LogEntry>, done: Completion) {
        self.maybe_panic("append");
        if self.failed.load(Ordering::Relaxed) {
            done(Err(io::Error::other("the disk is gone")));
        } else {
            self.log.append(entries, done);
        }
    }

    fn state(&self) -> LogState {
        self.log.state()
    }

    fn save_vote(&self, vote: Bytes, done: Completion) {
        self.log.save_vote(vote, done);
    }

    fn save_committed(&self, committed: LogPosition) {
        self.log.save_committed(committed);
    }

    fn truncate_after(&self, last_kept: Option<LogPosition>, done: Completion) {
        self.log.truncate_after(last_kept, done);
    }

    fn purge(&self, up_to: LogPosition, done: Completion) {
        self.log.purge(up_to, done);
    }

    fn read(&self, from: LogIndex, to: LogIndex, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        self.maybe_panic("read");
        if self.log.is_only_on_disk(from) {
            drop(futures::executor::block_on(
                self.read_lock.clone().lock_owned(),
            ));
        }
        EntryLog::read(&self.log, from, to, max_bytes)
    }

    fn is_only_on_disk(&self, index: LogIndex) -> bool {
        self.log.is_only_on_disk(index)
    }

    fn close(&self) {
        self.log.close();
    }
}

fn start_with_failing_log() -> (Cluster, FailingLog) {
    let mut cluster = Cluster::new(test_options());
    let log = FailingLog {
        log: new_log(&cluster.log_directory(1), 1, [1].into()),
        failed: Arc::default(),
        read_lock: Arc::default(),
        panics_in: Arc::default(),
    };
    cluster.start_with_log(1, log.clone()).unwrap();
    (cluster, log)
}

/// openraft's core calls `append`, the apply task calls `read`, and the heartbeat timer calls
/// `write_commit_hints`.
#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_a_consensus_task_is_fatal() {
    for method in ["append", "read", "write_commit_hints"] {
        let (cluster, log) = start_with_failing_log();
        cluster.consensus(1).campaign().await;
        cluster.propose("before").await;
        *log.panics_in.lock() = method;
        let _ = with_timeout("a response", cluster.consensus(1).propose("after".into())).await;
        eventually(method, || cluster.fatal_error(1)).await;
        with_timeout("the member stops", cluster.consensus(1).shutdown()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_log_is_fatal_and_acknowledges_nothing() {
    let (cluster, log) = start_with_failing_log();
    cluster.propose("before").await;
    log.failed.store(true, Ordering::Relaxed);
    let proposal = cluster.consensus(1).propose("after".into());
    assert!(with_timeout("a response", proposal).await.is_err());
    let message = eventually("the fatal error is reported", || cluster.fatal_error(1)).await;
    assert!(message.contains("the disk is gone"), "{message}");
    assert_eq!(cluster.member(1).state_machine.commands(), ["before"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_reads_of_old_entries_do_not_block_the_leader() {
    let (mut cluster, log) = start_with_failing_log();
    let old_index = cluster.propose("old").await.index;
    while !log.is_only_on_disk(old_index) {
        cluster.propose(vec![b'x'; 500_000]).await;
    }
    let references = Arc::strong_count(&log.read_lock);
    let slow_disk = log.read_lock.lock().await;
    let learner = MembershipChange::AddLearner(MemberId(2));
    cluster.change(1, learner).await.unwrap();
    cluster.start(2);
    let is_reading = || (Arc::strong_count(&log.read_lock) > references).then_some(());
    eventually("the leader reads old entries from disk", is_reading).await;
    cluster.propose("meanwhile").await;
    drop(slow_disk);
    cluster.converge().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_another_cluster_is_rejected() {
    let cluster = Cluster::with_voters(1, test_options()).await;
    let other_directory = tempfile::tempdir().unwrap();
    // A separate data directory on the same network, with member 1 configured as a peer.
    let options = ConsensusOptions {
        cluster_id: CLUSTER + 1,
        ..test_options()
    };
    let log = new_log(&other_directory.path().join("log"), 2, [1, 2].into());
    let network = &cluster.network;
    let foreign = start_member_with(&options, 2, other_directory.path(), network, log).unwrap();
    wait_until("the foreign member is rejected", || {
        cluster.consensus(1).counters().connections_rejected > 0
    })
    .await;
    assert!(!*foreign.handler_calls.removed.lock());
    assert_eq!(foreign.consensus.leader(), None);
    cluster.propose("unaffected").await;
    foreign.consensus.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_non_peer_connection_reaches_the_handler_intact() {
    let cluster = Cluster::with_voters(1, test_options()).await;
    let Some(PeerAddress::Tcp { host, port, .. }) = cluster.network.address(1) else {
        panic!("the test network is TCP");
    };
    for request in [&b"GET /version HTTP/1.1\r\n\r\n"[..], b"metastore-peex"] {
        *cluster.member(1).handler_calls.non_peer_bytes.lock() = None;
        let mut stream = TcpStream::connect((host.as_str(), port)).await.unwrap();
        stream.write_all(request).await.unwrap();
        eventually("the handler reads the whole request", || {
            let received = cluster
                .member(1)
                .handler_calls
                .non_peer_bytes
                .lock()
                .clone();
            received.filter(|received| received == request)
        })
        .await;
    }
    // Garbage after the magic line is dropped.
    let mut stream = TcpStream::connect((host.as_str(), port)).await.unwrap();
    stream.write_all(PEER_MAGIC).await.unwrap();
    stream.write_all(&[0xff; 64]).await.unwrap();
    cluster.propose("unaffected").await;
}
