//! Scaling up a cluster. Each new member is initialized from a snapshot and then becomes the
//! leader.

use std::time::{Duration, Instant};

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::server_under_test;
use metastore_tests::cluster::ClusterOptions;
use metastore_tests::relay::Link;
use metastore_tests::{Binary, Cluster, Member, eventually};

use super::with_test_timeout;
use crate::support::member_id;

/// etcd rejects membership changes until its members have been connected for five seconds.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A follower that is more than a few dozen entries behind gets a snapshot.
const FLAGS: [&str; 2] = ["--snapshot-count=30", "--snapshot-catchup-entries=5"];

/// At least every half second, a leader retries replication to a member that is down. During each
/// attempt, the leader retains the entries that the member needs, so a test must write for at least
/// this long before those entries are purged.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Writes until the leader has purged every entry currently in its Raft log.
async fn write_until_log_is_purged(cluster: &Cluster) {
    write_until_member_has_purged(&cluster.members[cluster.leader().await]).await;
}

/// Writes until the member has purged every entry currently in its Raft log.
pub(super) async fn write_until_member_has_purged(member: &Member) {
    let client = member.client();
    let snapshot_count = || member.metric("etcd_debugging_snap_save_total_duration_seconds_count");
    // A snapshot in progress may lack the newest entries, and the log is retained back to the
    // second-to-last snapshot.
    let target = snapshot_count() + 3.0;
    let started = Instant::now();
    eventually("three snapshots are built", TIMEOUT, || async {
        for _ in 0..10 {
            let put = client.put("key", "value").await;
            put.map_err(|error| error.to_string())?;
        }
        let snapshot_count = snapshot_count();
        (snapshot_count >= target && started.elapsed() > RETRY_INTERVAL)
            .then_some(())
            .ok_or(format!("{snapshot_count} of {target}"))
    })
    .await;
}

async fn wait_for_snapshot(member: &Member) {
    eventually("the member gets a snapshot", TIMEOUT, || async {
        let received = member.metric("etcd_network_snapshot_receive_success");
        (received > 0.0).then_some(()).ok_or("not yet".to_owned())
    })
    .await;
}

/// Waits until the stores replaced by snapshots have been removed.
async fn wait_for_store_cleanup(member: &Member) {
    let store = member.data_dir().join("member/store");
    eventually("replaced stores are removed", TIMEOUT, || async {
        let entries = store.read_dir().into_iter().flatten().flatten();
        let stores = entries.filter(|entry| entry.path().is_dir()).count();
        (stores <= 1)
            .then_some(())
            .ok_or(format!("{stores} stores"))
    })
    .await;
}

async fn make_leader(cluster: &Cluster, index: usize) {
    let target_id = member_id(&cluster.members[index]).await;
    eventually("leadership moves", TIMEOUT, || async {
        let leader = cluster.leader().await;
        if leader == index {
            return Ok(());
        }
        let mut maintenance = cluster.members[leader].client().maintenance.clone();
        let result = maintenance
            .move_leader(pb::MoveLeaderRequest {
                target_id,
                ..Default::default()
            })
            .await;
        result.map(drop).map_err(|error| error.to_string())
    })
    .await;
    assert_eq!(cluster.leader().await, index);
}

async fn scale_up_to_five(engine: &str) {
    let engine = format!("--engine={engine}");
    let mut flags = FLAGS.to_vec();
    if server_under_test() == Binary::MetaStore {
        flags.push(&engine);
    }
    let mut cluster = Cluster::start_with(server_under_test(), 1, &flags).await;
    write_until_log_is_purged(&cluster).await;
    for size in 2..=5 {
        let (newest, _) = cluster.add_member(false).await;
        wait_for_snapshot(&cluster.members[newest]).await;
        if size == 3 {
            // The new member builds its own snapshot, receives a newer one, and is killed before it
            // becomes leader.
            write_until_log_is_purged(&cluster).await;
            cluster.members[newest].kill();
            write_until_log_is_purged(&cluster).await;
            cluster.members[newest].restart().await;
            wait_for_snapshot(&cluster.members[newest]).await;
            cluster.members[newest].kill();
            cluster.members[newest].restart().await;
        }
        make_leader(&cluster, newest).await;
    }
    cluster.assert_equal_hashes().await;
    for member in &cluster.members {
        wait_for_store_cleanup(member).await;
        member.assert_log_is_clean();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scale_up_with_leadership_transfers_on_rocksdb() {
    with_test_timeout(scale_up_to_five("rocksdb")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn scale_up_with_leadership_transfers_in_memory() {
    with_test_timeout(scale_up_to_five("memory")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_new_member_votes_as_soon_as_it_is_ready() {
    with_test_timeout(async {
        let flags = ["--strict-reconfig-check=false"];
        // Readiness races with the leader's promotion timer, so try several times.
        for _ in 0..5 {
            let mut cluster = Cluster::start_with(server_under_test(), 2, &flags).await;
            let leader = cluster.leader().await;
            cluster.add_member(false).await;
            cluster.members[leader].kill();
            cluster.leader_except(Some(leader)).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_does_not_rely_on_a_member_that_cannot_vote_yet() {
    with_test_timeout(async {
        let link = Some(Link::default());
        let options = ClusterOptions {
            link,
            ..ClusterOptions::new(Binary::MetaStore)
        };
        let mut cluster = Cluster::start_with_options(options, 3).await;
        cluster.members[0]
            .client()
            .put("large", "v".repeat(1 << 20))
            .await
            .unwrap();

        // The new member responds to heartbeats, but never receives the large entry.
        let (newest, _) = cluster.spawn_member(false).await;
        cluster.relays[newest].set(Link {
            stalls_at_bytes: Some(8192),
            ..Link::default()
        });

        let leader = cluster.leader_except(Some(newest)).await.0;
        cluster.members[(leader + 1) % 3].kill();
        // A member counts as connected after five seconds.
        tokio::time::sleep(Duration::from_secs(8)).await;

        let id = member_id(&cluster.members[(leader + 2) % 3]).await;
        let mut client = cluster.members[leader].client();
        let error = client
            .cluster
            .member_remove(pb::MemberRemoveRequest { id })
            .await
            .unwrap_err();
        assert_eq!(error.message(), "etcdserver: unhealthy cluster");
    })
    .await;
}

/// To replace a member, operators add a new one, wait until it responds, and transfer leadership to
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_new_member_can_become_leader_as_soon_as_it_responds() {
    with_test_timeout(async {
        for binary in [Binary::Etcd, server_under_test()] {
            let mut cluster = Cluster::start_with(binary, 1, &[]).await;
            let (newest, _) = cluster.add_member(false).await;
            let newest = cluster.members[newest].client();
            newest.get("key").await.unwrap();
            let status = newest.status().await.unwrap();
            let target_id = status.header.unwrap().member_id;
            let leader = cluster.members[cluster.leader().await].client();
            let mut maintenance = leader.maintenance.clone();
            let request = pb::MoveLeaderRequest {
                target_id,
                ..Default::default()
            };
            maintenance.move_leader(request).await.unwrap();
        }
    })
    .await;
}
