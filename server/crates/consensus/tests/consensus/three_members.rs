//! A healthy three-member cluster.

use std::time::Duration;

use bytes::Bytes;
use metastore_consensus::{PeerError, ProposeError, TransferError};
use metastore_proto::MemberId;

use super::cluster::{
    Cluster, ECHO, FORWARD, HANG, TIMEOUT, stable_options, test_options, wait_until, with_timeout,
};

#[tokio::test(flavor = "multi_thread")]
async fn direct_and_forwarded_writes_are_readable_on_all_members() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;

    cluster.propose("direct").await;
    let rejected = cluster.consensus(follower).propose(Bytes::new()).await;
    assert_eq!(
        rejected.err(),
        Some(ProposeError::NotLeader {
            leader: cluster.consensus(follower).leader()
        })
    );

    let forwarded = cluster
        .consensus(follower)
        .call_peer(
            MemberId(leader),
            FORWARD,
            Bytes::from_static(b"forwarded"),
            TIMEOUT,
        )
        .await
        .unwrap();
    let index = u64::from_le_bytes(forwarded[..].try_into().unwrap());

    for member in 1..=3 {
        let read = with_timeout("a read", cluster.read(member)).await;
        assert_eq!(read, ["direct", "forwarded"]);
        assert!(cluster.consensus(member).applied_index().0 >= index);
    }

    let progress = cluster.consensus(leader).progress();
    assert_eq!(progress.len(), 2);
    assert!(cluster.consensus(follower).progress().is_empty());
    wait_until("both followers are known to be active", || {
        let progress = cluster.consensus(leader).progress();
        progress
            .iter()
            .all(|peer| peer.active_for.is_some() && peer.last_contact.is_some())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_reads_are_linearizable() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    for number in 0..50 {
        cluster.propose(format!("{number}")).await;
        let command_count = cluster.read(number % 3 + 1).await.len() as u64;
        assert!(
            command_count > number,
            "a stale read on member {}",
            number % 3 + 1
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_are_sent_once_to_each_follower() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    for _ in 0..5 {
        cluster.propose_many(1000).await;
    }
    cluster.converge().await;
    let leader = cluster.leader().await;
    let counters = cluster.consensus(leader).counters();
    for (member, peer) in &counters.peers {
        let ratio = peer.entries_sent as f64 / counters.entries_appended as f64;
        assert!(
            ratio <= 1.1,
            "member {member} was sent each entry {ratio} times on average"
        );
        assert!(peer.round_trip.is_some());
    }
    assert_eq!(counters.peers.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_calls_are_pipelined_and_time_out() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let caller = cluster.consensus(1).clone();
    let hanging_call = {
        let caller = caller.clone();
        tokio::spawn(async move {
            caller
                .call_peer(MemberId(2), HANG, Bytes::new(), Duration::from_millis(300))
                .await
        })
    };

    let calls = (0..2000_u32).map(|number| {
        let body = Bytes::copy_from_slice(&number.to_le_bytes());
        caller.call_peer(MemberId(2), ECHO, body, TIMEOUT)
    });
    let responses = with_timeout("the responses", futures::future::join_all(calls)).await;
    for (number, response) in responses.into_iter().enumerate() {
        assert_eq!(response.unwrap()[..], (number as u32).to_le_bytes());
    }

    assert_eq!(hanging_call.await.unwrap(), Err(PeerError::TimedOut));
    assert_eq!(
        caller
            .call_peer(MemberId(2), 99, Bytes::new(), TIMEOUT)
            .await,
        Err(PeerError::Remote("no method 99".into()))
    );
    assert!(matches!(
        caller
            .call_peer(MemberId(77), ECHO, Bytes::new(), TIMEOUT)
            .await,
        Err(PeerError::Unreachable {
            member: MemberId(77),
            ..
        })
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_command_is_replicated() {
    let cluster = Cluster::with_voters(3, stable_options()).await;
    let large = vec![b'x'; 5 * 1024 * 1024];
    cluster.propose(large.clone()).await;
    cluster.propose("small").await;
    cluster.converge().await;
    for member in cluster.members.values() {
        assert_eq!(member.state_machine.commands(), [&large[..], b"small"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred() {
    let cluster = Cluster::with_voters(3, test_options()).await;
    let leader = cluster.leader().await;
    let target = leader % 3 + 1;
    cluster.propose_many(100).await;

    let old_leader = cluster.consensus(leader);
    assert_eq!(
        old_leader.transfer_leader(MemberId(9), TIMEOUT).await,
        Err(TransferError::TargetNotVoter(MemberId(9)))
    );

    old_leader
        .transfer_leader(MemberId(leader), TIMEOUT)
        .await
        .unwrap();
    assert_eq!(cluster.leader().await, leader);

    old_leader
        .transfer_leader(MemberId(target), TIMEOUT)
        .await
        .unwrap();
    assert_eq!(cluster.leader().await, target);
    assert_eq!(
        old_leader.transfer_leader(MemberId(leader), TIMEOUT).await,
        Err(TransferError::NotLeader {
            leader: Some(MemberId(target))
        })
    );

    cluster.propose("after").await;
    cluster.converge().await;
    wait_until("the leader change is counted", || {
        old_leader.counters().leader_changes >= 2
    })
    .await;
}
