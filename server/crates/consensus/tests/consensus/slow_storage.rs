//! Clusters whose syncs or applies are slow, in virtual time.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::future::try_join_all;
use metastore_consensus::{ConsensusOptions, Recovery};
use metastore_proto::MemberId;
use tokio::time::{Instant, sleep};

use super::cluster::{eventually, wait_until, with_timeout};
use super::simulated::{SimulatedCluster, default_options, start_with_leader};

/// Starts members whose syncs take this many milliseconds.
async fn start_with_syncs(milliseconds: [u64; 3], seed: u64) -> SimulatedCluster {
    let sync_times: BTreeMap<_, _> = (1..).zip(milliseconds.map(Duration::from_millis)).collect();
    SimulatedCluster::start_with_sync_times(default_options(), Duration::ZERO, seed, sync_times)
        .await
}

/// Commits a write through whichever member becomes the leader, and returns that member.
async fn write_within(cluster: &SimulatedCluster, limit: Duration, context: &str) -> u64 {
    let write = async {
        loop {
            for (member, consensus) in &cluster.members {
                if consensus.propose("write".into()).await.is_ok() {
                    return *member;
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    let leader = tokio::time::timeout(limit, write).await;
    leader.unwrap_or_else(|_| panic!("no write within {limit:?}: {context}"))
}

/// etcd elects a leader if a sync takes less than two election timeouts.
#[tokio::test(start_paused = true)]
async fn a_leader_is_elected_and_replaced_on_slow_disks() {
    let cases = [
        ([1300, 1300, 1300], true),
        ([1300, 1300, 1300], false),
        ([2000, 2000, 2000], true),
        ([10, 1900, 1900], true),
        ([10, 10, 1900], false),
    ];
    for (seed, (syncs, has_crashed)) in (0..).zip(cases) {
        let context = format!("syncs of {syncs:?} ms, random_seed = {seed}");
        let limit = Duration::from_millis(20 * syncs[2]);
        let mut cluster = start_with_syncs(syncs, seed).await;
        let leader = write_within(&cluster, limit, &context).await;

        cluster.stop_member(leader, has_crashed).await;
        let stopped_at = Instant::now();
        write_within(&cluster, limit, &context).await;
        println!("{context}: the failover took {:?}", stopped_at.elapsed());

        for consensus in cluster.members.values() {
            consensus.shutdown().await;
        }
    }
}

/// A member that has lost its vote waits only two election timeouts for that election to end. It
/// must then be free to help another leader, even if its vote is still on the way.
#[tokio::test(start_paused = true)]
async fn a_late_vote_counts_only_if_its_voter_repeats_it() {
    for has_lost_vote in [false, true] {
        let mut cluster = start_with_syncs([10, 2000, 10], 1).await;
        cluster.stop_member(3, true).await;
        let candidate = &cluster.members[&1];
        candidate.campaign().await;

        // Member 2 is now syncing its vote.
        sleep(Duration::from_secs(1)).await;
        *cluster.recoveries[&2].lock() = has_lost_vote.then_some(Recovery::Unconfirmed);
        let is_elected = async {
            let mut status = candidate.watch_status();
            status.wait_for(|status| status.is_leader).await.unwrap();
        };
        let elected = tokio::time::timeout(Duration::from_secs(2), is_elected).await;
        assert_eq!(elected.is_ok(), !has_lost_vote);
    }
}

/// On a disk that does two writes per second, a flush of the store stretches a sync to 3.6 s.
#[tokio::test(start_paused = true)]
async fn a_follower_applies_promptly_although_its_syncs_take_seconds() {
    const WRITE_INTERVAL: Duration = Duration::from_millis(10);
    let cluster = start_with_syncs([0, 0, 3600], 1).await;
    let leader = write_within(&cluster, Duration::from_secs(60), "one slow disk").await;
    let consensus = &cluster.members[&leader];
    let follower = &cluster.members[&3];
    assert_ne!(leader, 3);
    sleep(Duration::from_secs(30)).await;

    let mut written = VecDeque::new();
    let mut delay_max = Duration::ZERO;
    let end = Instant::now() + Duration::from_secs(15);
    while Instant::now() < end {
        let position = consensus.propose("write".into()).await.unwrap();
        written.push_back((position.index, Instant::now()));
        sleep(WRITE_INTERVAL).await;

        written.retain(|(index, _)| *index > follower.applied_index());
        let delay = written.front().map(|(_, at)| at.elapsed());
        delay_max = delay_max.max(delay.unwrap_or_default());
    }
    println!("the longest delay was {delay_max:?}");
    assert!(delay_max < Duration::from_millis(300), "{delay_max:?}");
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_cannot_apply_keeps_its_quorum_alive() {
    let (mut cluster, leader) = start_with_leader(default_options(), 1).await;
    let paused = leader % 3 + 1;
    cluster.stop_member(paused % 3 + 1, true).await;
    cluster.apply_pauses[&paused].send_replace(true);
    let consensus = &cluster.members[&leader];
    let follower = &cluster.members[&paused];
    let term = consensus.term();

    // One commit at a time, because each takes a slot in the follower's queue.
    for _ in 0..2200 {
        let write = with_timeout("a write", consensus.propose("write".into()));
        write.await.unwrap();
    }
    for _ in 0..12 {
        let writes = (0..1000).map(|_| consensus.propose("write".into()));
        with_timeout("writes", try_join_all(writes)).await.unwrap();
    }
    sleep(Duration::from_secs(5)).await;
    assert!(consensus.is_leader());
    assert_eq!(consensus.term(), term);
    let queued = follower.committed_index().0 - follower.applied_index().0;
    assert!((10_000..12_000).contains(&queued), "{queued}");

    cluster.apply_pauses[&paused].send_replace(false);
    wait_until("the follower has applied everything", || {
        follower.applied_index() == consensus.applied_index()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_log_of_a_follower_that_cannot_apply_stops_growing() {
    const LOG_BYTES_MAX: u64 = 256 << 10;
    const ENTRY_BYTES: u64 = 8 << 10;
    /// A member that is catching up may keep four times the usual limit.
    const FITTING_ENTRIES: u64 = 4 * LOG_BYTES_MAX / ENTRY_BYTES;

    for is_needed in [false, true] {
        let options = ConsensusOptions {
            log_bytes_max: LOG_BYTES_MAX,
            ..default_options()
        };
        let (mut cluster, leader) = start_with_leader(options, 1).await;
        let paused = leader % 3 + 1;
        if is_needed {
            cluster.stop_member(paused % 3 + 1, true).await;
        }
        cluster.apply_pauses[&paused].send_replace(true);
        let consensus = cluster.members[&leader].clone();
        let follower = &cluster.members[&paused];
        let term = consensus.term();

        let writer = consensus.clone();
        let writes = tokio::spawn(async move {
            for _ in 0..4 * FITTING_ENTRIES {
                let command = vec![b'x'; ENTRY_BYTES as usize];
                writer.propose(command.into()).await.unwrap();
                sleep(Duration::from_millis(20)).await;
            }
        });
        sleep(Duration::from_secs(20)).await;
        assert_eq!(writes.is_finished(), !is_needed);
        let stored = follower.log_state().last.unwrap().index.0 - follower.applied_index().0;
        assert!(
            (FITTING_ENTRIES / 2..2 * FITTING_ENTRIES).contains(&stored),
            "{stored}"
        );

        cluster.apply_pauses[&paused].send_replace(false);
        with_timeout("the writes", writes).await.unwrap();
        wait_until("the follower has applied everything", || {
            follower.applied_index() == consensus.applied_index()
        })
        .await;
        assert_eq!(consensus.term(), term);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_returns_does_not_wait_for_the_leaders_backoff() {
    let (mut cluster, leader) = start_with_leader(default_options(), 1).await;
    let consensus = cluster.members[&leader].clone();
    let follower = leader % 3 + 1;

    // Return at different points of the backoff.
    for downtime in [3000, 3170, 3340].map(Duration::from_millis) {
        cluster.stop_member(follower, true).await;
        let written = consensus.propose("write".into()).await.unwrap();
        sleep(downtime).await;

        let started_at = Instant::now();
        let options = ConsensusOptions {
            member_id: MemberId(follower),
            random_seed: Some(1),
            ..default_options()
        };
        cluster.start_member(options).await;
        eventually("the follower has the write", || {
            (cluster.members[&follower].log_state().last == Some(written)).then_some(())
        })
        .await;
        let elapsed = started_at.elapsed();
        assert!(elapsed < Duration::from_millis(100), "{elapsed:?}");
    }
}
