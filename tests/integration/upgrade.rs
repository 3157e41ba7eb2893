//! A rolling upgrade and downgrade under load. `make e2e SUITE=upgrade` sets `METASTORE_OLD_BIN` to
//! the old build. Without that variable, both builds are the same, and this is a rolling restart.

#![allow(missing_docs, clippy::unwrap_used)]

use std::path::PathBuf;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::cluster::ClusterOptions;
use metastore_tests::list_append::{Fault, Workload};
use metastore_tests::{Binary, Cluster, eventually, with_test_timeout};

const TEST_TIMEOUT: Duration = Duration::from_secs(600);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
const MEMBERS: usize = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `make e2e SUITE=upgrade`"]
async fn rocksdb_members_upgrade_and_downgrade_under_load() {
    with_test_timeout(TEST_TIMEOUT, upgrade_and_downgrade("rocksdb")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `make e2e SUITE=upgrade`"]
async fn memory_members_upgrade_and_downgrade_under_load() {
    with_test_timeout(TEST_TIMEOUT, upgrade_and_downgrade("memory")).await;
}

async fn upgrade_and_downgrade(engine: &str) {
    let new_binary = Binary::MetaStore.path();
    let old_binary =
        std::env::var_os("METASTORE_OLD_BIN").map_or_else(|| new_binary.clone(), PathBuf::from);
    let engine_flag = format!("--engine={engine}");
    let flags = [
        engine_flag.as_str(),
        "--snapshot-count=30",
        "--snapshot-catchup-entries=5",
    ];

    let options = ClusterOptions {
        flags: flags.map(str::to_owned).into(),
        executable: Some(old_binary.clone()),
        ..ClusterOptions::new(Binary::MetaStore)
    };
    let mut cluster = Cluster::start_with_options(options, MEMBERS).await;
    let workload = Workload::start(cluster.endpoints());

    for build in [new_binary, old_binary] {
        for member in 0..MEMBERS {
            println!("{engine}: member {member} switches to {}", build.display());
            // Make the next member the leader. It has not switched yet (unless `member` is the
            // last), so one build sends the snapshot and the other build receives it.
            let next = (member + 1) % MEMBERS;
            move_leader(&cluster, next).await;
            switch_build(&mut cluster, &workload, member, build.clone()).await;
            // Make each build the leader in turn and inject a fault, to test elections in a
            // mixed-version cluster.
            for (leader, fault) in [(member, Fault::Kill), (next, Fault::Pause)] {
                move_leader(&cluster, leader).await;
                workload.fail_leader(&mut cluster, fault).await;
            }
        }
    }

    workload.stop_and_check().await;
    cluster.assert_equal_hashes().await;
}

/// Restarts a member with another build, after keeping it down so long that it needs a snapshot.
async fn switch_build(cluster: &mut Cluster, workload: &Workload, member: usize, build: PathBuf) {
    workload.wait_for_progress().await;
    workload
        .at_full_load(cluster.members[member].terminate())
        .await;
    let others = || (0..MEMBERS).filter(|other| *other != member);
    for other in others() {
        let snapshots = || cluster.members[other].metric("metastore_snapshots_built_total");
        // The log is retained back to the second-to-last snapshot, and further for a follower that
        // has just disconnected.
        let target_count = snapshots() + 3.0;
        while snapshots() < target_count {
            workload.wait_for_progress_at(others()).await;
        }
    }
    let member = &mut cluster.members[member];
    member.set_executable(build);
    member.restart().await;
    workload.wait_for_progress().await;
    assert!(
        member.metric("etcd_network_snapshot_receive_success") > 0.0,
        "no snapshot was sent"
    );
}

async fn move_leader(cluster: &Cluster, target: usize) {
    let status = cluster.members[target].client().status().await.unwrap();
    let target_id = status.header.unwrap().member_id;
    let request = pb::MoveLeaderRequest {
        target_id,
        ..Default::default()
    };
    eventually(
        "the leadership is transferred",
        TRANSFER_TIMEOUT,
        || async {
            let leader = cluster.leader().await;
            if leader == target {
                return Ok(());
            }
            let result = cluster.members[leader]
                .client()
                .maintenance
                .move_leader(request)
                .await;
            Err(format!("member {leader} is the leader: {result:?}"))
        },
    )
    .await;
}
