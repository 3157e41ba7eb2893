//! Clusters that grow while leadership moves to members that came by snapshot.

use std::time::{Duration, Instant};

use metastore_proto::etcdserverpb as pb;
use metastore_tests::programs::subject;
use metastore_tests::{Cluster, Member, Program, eventually};

use super::within;

/// etcd refuses changes of the membership until its members have been connected for five seconds.
const CHANGE_LIMIT: Duration = Duration::from_secs(30);
/// Followers that lack more than a few dozen entries get a snapshot.
const FLAGS: [&str; 2] = ["--snapshot-count=30", "--snapshot-catchup-entries=5"];

/// A leader tries to reach a member that is down every half second at the latest. While an attempt is under way its log keeps
/// what that member lacks.
const ATTEMPTS_INTERVAL: Duration = Duration::from_secs(1);

/// Writes until the leader's log no longer has what it had. The second snapshot from here on surely begins
/// after this call does.
async fn outgrow_the_log(cluster: &Cluster) {
    let leader = &cluster.members[cluster.leader().await];
    let client = leader.client();
    let built = || leader.metric("etcd_debugging_snap_save_total_duration_seconds_count");
    // One may be under way that lacks the newest entries, and the log keeps those since the snapshot before the last.
    let enough = built() + 3.0;
    let begun = Instant::now();
    eventually("three snapshots are built", CHANGE_LIMIT, || async {
        for _ in 0..10 {
            let put = client.put("key", "value").await;
            put.map_err(|error| error.to_string())?;
        }
        let built = built();
        (built >= enough && begun.elapsed() > ATTEMPTS_INTERVAL)
            .then_some(())
            .ok_or(format!("{built} of {enough}"))
    })
    .await;
}

async fn came_by_snapshot(member: &Member) {
    eventually("the member gets a snapshot", CHANGE_LIMIT, || async {
        let received = member.metric("etcd_network_snapshot_receive_success");
        (received > 0.0).then_some(()).ok_or("not yet".to_owned())
    })
    .await;
}

/// The stores that snapshots replaced are removed while the member runs.
async fn keeps_one_store(member: &Member) {
    let store = member.data_folder().join("member/store");
    eventually("replaced stores are removed", CHANGE_LIMIT, || async {
        let entries = store.read_dir().into_iter().flatten().flatten();
        let stores = entries.filter(|entry| entry.path().is_dir()).count();
        (stores <= 1).then_some(()).ok_or(format!("{stores} stores"))
    })
    .await;
}

async fn make_leader(cluster: &Cluster, index: usize) {
    let status = cluster.members[index].client().status().await.unwrap();
    let target_id = status.header.unwrap().member_id;
    eventually("leadership moves", CHANGE_LIMIT, || async {
        let leader = cluster.leader().await;
        if leader == index {
            return Ok(());
        }
        let mut maintenance = cluster.members[leader].client().maintenance.clone();
        let moved = maintenance
            .move_leader(pb::MoveLeaderRequest { target_id, ..Default::default() })
            .await;
        moved.map(drop).map_err(|error| error.to_string())
    })
    .await;
    assert_eq!(cluster.leader().await, index);
}

async fn a_cluster_grows_to_five(engine: &str) {
    let engine = format!("--engine={engine}");
    let mut flags = FLAGS.to_vec();
    if subject() == Program::MetaStore {
        flags.push(&engine);
    }
    let mut cluster = Cluster::start_with(subject(), 1, &flags).await;
    outgrow_the_log(&cluster).await;
    for size in 2..=5 {
        let (newest, _) = cluster.add_member(false).await;
        came_by_snapshot(&cluster.members[newest]).await;
        if size == 3 {
            // It has a snapshot of its own now, gets a newer one, and is killed before it leads.
            outgrow_the_log(&cluster).await;
            cluster.members[newest].kill();
            outgrow_the_log(&cluster).await;
            cluster.members[newest].restart().await;
            came_by_snapshot(&cluster.members[newest]).await;
            cluster.members[newest].kill();
            cluster.members[newest].restart().await;
        }
        make_leader(&cluster, newest).await;
    }
    cluster.assert_equal_hashes().await;
    for member in &cluster.members {
        keeps_one_store(member).await;
        member.assert_log_is_clean();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_on_disk_grows_to_five_while_new_members_lead() {
    within(a_cluster_grows_to_five("rocksdb")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_in_memory_grows_to_five_while_new_members_lead() {
    within(a_cluster_grows_to_five("memory")).await;
}

/// Operators that replace members add one, wait until it responds, and give it the leadership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs programs of others"]
async fn a_new_member_that_answers_can_lead_at_once() {
    within(async {
        for program in [Program::Etcd, subject()] {
            let mut cluster = Cluster::start_with(program, 1, &[]).await;
            let (newest, _) = cluster.add_member(false).await;
            let newest = cluster.members[newest].client();
            newest.get("key").await.unwrap();
            let status = newest.status().await.unwrap();
            let target_id = status.header.unwrap().member_id;
            let leader = cluster.members[cluster.leader().await].client();
            let mut maintenance = leader.maintenance.clone();
            let request = pb::MoveLeaderRequest { target_id, ..Default::default() };
            maintenance.move_leader(request).await.unwrap();
        }
    })
    .await;
}
