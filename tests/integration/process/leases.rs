//! Lease renewals across leader changes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::v3lockpb::LockRequest;
use metastore_proto::v3lockpb::lock_client::LockClient;
use metastore_tests::binaries::server_under_test;
use metastore_tests::cluster::UNSCALED_TIMEOUT_FLAGS;
use metastore_tests::{Binary, Client, Cluster, eventually, scaled_timeout};
use tonic::Status;

use super::with_test_timeout;
use crate::support::{put_txn, start_with_flags};

/// clientv3's delay before it retries a failed renewal.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

async fn grant(client: &Client, id: i64, ttl: i64) {
    assert_eq!(crate::support::grant(client, id, ttl).await.ttl, ttl);
}

/// Renews a lease once; returns the TTL from the response.
async fn renew(client: &Client, id: i64) -> Result<i64, Status> {
    let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let responses = client.lease.clone().lease_keep_alive(requests).await?;
    match responses.into_inner().message().await? {
        Some(response) => Ok(response.ttl),
        None => Err(Status::unavailable("the stream ended")),
    }
}

/// Keeps a lease alive like clientv3. Returns the reason when a client would give up: the lease has
/// expired, or there was no response for a whole TTL.
async fn keep_alive(client: Client, id: i64, ttl: i64) -> String {
    let ttl_duration = Duration::from_secs(ttl.unsigned_abs());
    let mut renewed_at = Instant::now();
    let mut failure = "no response".to_owned();
    loop {
        let sent_at = Instant::now();
        let timeout = scaled_timeout(ttl_duration).saturating_sub(renewed_at.elapsed());
        match tokio::time::timeout(timeout, renew(&client, id)).await {
            Ok(Ok(remaining)) if remaining == ttl => {
                renewed_at = sent_at;
                // Clients renew after a third of the TTL.
                tokio::time::sleep(ttl_duration / 3).await;
            }
            Ok(Ok(remaining)) => return format!("unexpected TTL {remaining}"),
            Ok(Err(status)) => {
                failure = status.to_string();
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(_) => return format!("not renewed for {:?}: {failure}", renewed_at.elapsed()),
        }
    }
}

/// Makes a member other than `excluded_index` the leader, and returns its index.
async fn move_leader_away(cluster: &Cluster, excluded_index: usize) -> usize {
    let condition = "another member is the leader";
    eventually(condition, CHANGE_TIMEOUT, || async {
        let leader = cluster.leader().await;
        if leader != excluded_index {
            return Ok(leader);
        }
        let target = cluster.members[(leader + 1) % cluster.members.len()].client();
        let target = target.status().await.map_err(|error| error.to_string())?;
        let request = pb::MoveLeaderRequest {
            target_id: target.header.map_or(0, |header| header.member_id),
            ..Default::default()
        };
        let client = cluster.members[leader].client();
        let result = client.maintenance.clone().move_leader(request).await;
        result.map_err(|error| error.to_string())?;
        Err("leadership transfer requested".to_owned())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewed_leases_survive_and_others_expire() {
    with_test_timeout(async {
        const TTL: i64 = 6;
        let ttl = Duration::from_secs(TTL.unsigned_abs());
        let mut cluster =
            Cluster::start_with(server_under_test(), 3, &UNSCALED_TIMEOUT_FLAGS).await;
        let leader = cluster.leader().await;
        let client = cluster.members[(leader + 1) % 3].client();
        let grant_with_key = async |id| {
            grant(&client, id, TTL).await;
            let put = pb::PutRequest {
                key: format!("k{id}").into(),
                lease: id,
                ..Default::default()
            };
            client.kv.clone().put(put).await.unwrap();
        };
        grant_with_key(1).await;
        let mut renewer = tokio::spawn(keep_alive(client.clone(), 1, TTL));
        let requested_at = Instant::now();
        grant_with_key(2).await;
        cluster.members[leader].kill();

        eventually("the lease without renewals expires", 2 * ttl, || async {
            match client.get("k2").await {
                Ok((None, _)) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        assert!(
            requested_at.elapsed() >= ttl,
            "expired early, after {:?}",
            requested_at.elapsed()
        );
        // Without renewals, lease 1 would have expired together with lease 2.
        if let Ok(reason) = tokio::time::timeout(ttl / 2, &mut renewer).await {
            panic!("keep-alive failed: {reason:?}");
        }
        assert!(
            client.get("k1").await.unwrap().0.is_some(),
            "the renewed lease expired"
        );
        cluster.members[leader].restart().await;
        cluster.assert_equal_hashes().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_lock_held_through_a_follower_survives_leader_faults() {
    with_test_timeout(async {
        const TTL: i64 = 4;
        let mut cluster =
            Cluster::start_with(server_under_test(), 3, &UNSCALED_TIMEOUT_FLAGS).await;
        let holder = cluster.members[0].client();
        grant(&holder, 1, TTL).await;
        let lock = |lease| LockRequest {
            name: "lock".into(),
            lease,
        };
        let mut locks = LockClient::new(holder.channel.clone());
        locks.lock(lock(1)).await.unwrap();
        let mut renewer = tokio::spawn(keep_alive(holder.clone(), 1, TTL));
        let contender = cluster.members[0].client();
        grant(&contender, 2, 600).await;
        let mut locks = LockClient::new(contender.channel.clone());
        // As in etcd, waiting for a lock occasionally fails on a leader change.
        let contender = tokio::spawn(async move {
            while locks.lock(lock(2)).await.is_err() {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });

        for fault in ["moved", "killed", "paused", "slow"] {
            let leader = move_leader_away(&cluster, 0).await;
            match fault {
                "moved" => {
                    let new_leader = move_leader_away(&cluster, leader).await;
                    assert_ne!(new_leader, leader);
                }
                "killed" => cluster.members[leader].kill(),
                "paused" => cluster.members[leader].pause(),
                _ => {
                    // Give the leader a tenth of its CPU time: too little to keep up, but enough to
                    // stay leader.
                    for _ in 0..20 {
                        cluster.members[leader].pause();
                        tokio::time::sleep(Duration::from_millis(180)).await;
                        cluster.members[leader].resume();
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                }
            }
            // After two TTLs, any renewal granted by the old leader has expired.
            let two_ttls = Duration::from_secs(2 * TTL.unsigned_abs());
            if let Ok(reason) = tokio::time::timeout(two_ttls, &mut renewer).await {
                panic!("the lock was lost when the leader was {fault}: {reason:?}");
            }
            assert!(
                !contender.is_finished(),
                "{fault}: two clients hold the lock"
            );
            match fault {
                "killed" => cluster.members[leader].restart().await,
                "paused" => cluster.members[leader].resume(),
                _ => {}
            }
        }
        renewer.abort();
        let lock_result = tokio::time::timeout(scaled_timeout(CHANGE_TIMEOUT), contender).await;
        lock_result.expect("the lease expires").unwrap();
    })
    .await;
}

/// A new leader does not know the remaining TTLs right away. It must not report a lease as missing
/// in the meantime, because clients would conclude that the lease has expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_to_live_never_reports_a_missing_lease_after_an_election() {
    with_test_timeout(async {
        const TTL: i64 = 600;
        let cluster = Cluster::start(server_under_test(), 3).await;
        grant(&cluster.members[0].client(), 1, TTL).await;
        let put = pb::PutRequest {
            key: "a".into(),
            lease: 1,
            ..Default::default()
        };
        let mut kv = cluster.members[0].client().kv;
        kv.put(put).await.unwrap();

        let stop = AtomicBool::new(false);
        let pollers = cluster.clients().into_iter().map(|client| {
            let stop = &stop;
            async move {
                let mut responses = 0;
                while !stop.load(Ordering::Relaxed) {
                    let keys = responses % 2 == 0;
                    let request = pb::LeaseTimeToLiveRequest { id: 1, keys };
                    match client.lease.clone().lease_time_to_live(request).await {
                        Ok(response) => {
                            let response = response.into_inner();
                            assert!(response.ttl > TTL / 2, "{response:?}");
                            assert_eq!(response.granted_ttl, TTL);
                            assert_eq!(response.keys.len(), usize::from(keys));
                            responses += 1;
                        }
                        // etcd's error if the leader changes during the lookup.
                        Err(status) => assert_eq!(status.message(), "etcdserver: leader changed"),
                    }
                }
                responses
            }
        });

        let transfers = async {
            for _ in 0..20 {
                let leader = cluster.leader().await;
                move_leader_away(&cluster, leader).await;
            }
            stop.store(true, Ordering::Relaxed);
        };

        let (responses, ()) = tokio::join!(join_all(pollers), transfers);
        assert!(responses.iter().all(|count| *count > 20), "{responses:?}");
    })
    .await;
}

/// Writes `keys` keys attached to a lease. The member needs a raised `--max-txn-ops`.
async fn put_many(client: &Client, keys: usize, lease: i64) {
    const KEYS_PER_TXN: usize = 1000;
    for first in (0..keys).step_by(KEYS_PER_TXN) {
        let numbers = first..keys.min(first + KEYS_PER_TXN);
        let txn = put_txn(
            numbers.map(|number| format!("many/{lease}/{number:08}")),
            lease,
        );
        // An unoptimized build on a busy machine can exceed the request timeout. The puts are
        // idempotent, so retry.
        eventually("the keys are written", Duration::from_secs(30), || async {
            client
                .kv
                .clone()
                .txn(txn.clone())
                .await
                .map_err(|error| error.to_string())
        })
        .await;
    }
}

/// A leader with a long apply backlog rejects a renewal. The follower that forwarded the renewal
/// must not report the lease as expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_does_not_report_a_lease_as_expired_while_the_leader_is_busy() {
    with_test_timeout(async {
        const TTL: i64 = 600;
        let flags = [
            "--max-txn-ops=5000",
            // Renewals wait until everything committed is applied.
            "--feature-gates=FastLeaseKeepAlive=false",
        ];
        let cluster = Cluster::start_with(server_under_test(), 3, &flags).await;
        let leader = cluster.leader().await;
        let follower = cluster.members[(leader + 1) % 3].client();
        grant(&follower, 1, TTL).await;
        put_many(&follower, 40_000, 0).await;
        // Applying this takes seconds.
        let delete = pb::DeleteRangeRequest {
            key: "many/".into(),
            range_end: "many0".into(),
            ..Default::default()
        };
        let mut kv = follower.kv.clone();
        let deletion = tokio::spawn(async move { kv.delete_range(delete).await });
        while !deletion.is_finished() {
            match renew(&follower, 1).await {
                Ok(ttl) => assert_eq!(ttl, TTL, "the follower reports the lease as expired"),
                Err(status) => assert_eq!(status.code(), tonic::Code::Unavailable, "{status}"),
            }
        }
    })
    .await;
}

/// Listing a huge number of attached keys must not stall the leader's heartbeats.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn listing_many_lease_keys_causes_no_election() {
    with_test_timeout(async {
        // Sized for a debug build, which is about five times slower than a release build.
        const KEYS: usize = 60_000;
        let cluster = Cluster::start_with(server_under_test(), 3, &["--max-txn-ops=5000"]).await;
        let client = cluster.members[0].client();
        grant(&client, 1, 600).await;
        put_many(&client, KEYS, 1).await;
        let (leader, term) = cluster.leader_except(None).await;
        let mut follower = cluster.members[(leader + 1) % 3].client();
        follower.lease = follower.lease.max_decoding_message_size(usize::MAX);
        let lists = (0..8).map(|_| {
            let mut lease = follower.lease.clone();
            let request = pb::LeaseTimeToLiveRequest { id: 1, keys: true };
            async move { lease.lease_time_to_live(request).await }
        });
        for list in join_all(lists).await {
            assert_eq!(list.unwrap().into_inner().keys.len(), KEYS);
        }
        assert_eq!(cluster.leader_except(None).await, (leader, term));
    })
    .await;
}

/// One TTL after an election, the leases of all Kubernetes Events expire at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn writes_proceed_while_large_leases_expire_together() {
    with_test_timeout(async {
        const LEASES: i64 = 16;
        const TTL: i64 = 15;
        let mut member = start_with_flags(Binary::MetaStore, &["--max-txn-ops=5000"]).await;
        let client = member.client();
        for id in 1..=LEASES {
            grant(&client, id, TTL).await;
            put_many(&client, 1000, id).await;
            for granted in 1..=id {
                assert_eq!(renew(&client, granted).await.unwrap(), TTL);
            }
        }
        let mut previous = client.put("other", "").await.unwrap();

        // The election gives all leases the same deadline.
        member.terminate().await;
        member.restart().await;
        let client = member.client();

        // Each revocation has a revision of its own.
        let mut revoked = 0;
        while revoked < LEASES {
            let revision = client.put("other", "").await.unwrap();
            let between = revision - previous - 1;
            assert!(between < 12, "a put waited for {between} revocations");
            previous = revision;
            revoked += between;
        }
    })
    .await;
}
