//! Runs the list-append workload during all stages of a live migration, while the leaders of both
//! clusters fail.

use std::process::Stdio;

use metastore_tests::list_append::{Fault, Workload};
use metastore_tests::{iteration_multiplier, scaled_timeout};

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_live_migration_applies_each_write_once_while_leaders_fail() {
    for _ in 0..iteration_multiplier() {
        with_test_timeout(3 * TEST_TIMEOUT, migrate_and_roll_back()).await;
    }
}

async fn migrate_and_roll_back() {
    let mut etcd = Cluster::start(Binary::Etcd, 3).await;
    let mut cluster = start_mirror_of(&etcd.endpoints().join(",")).await;
    for _ in 1..3 {
        cluster.add_member(false).await;
    }
    let workload = Workload::start(cluster.endpoints());

    // The mirror forwards writes to etcd.
    for fault in [Fault::Kill, Fault::Pause] {
        workload.fail_leader(&mut cluster, fault).await;
    }
    for _ in 0..2 {
        kill_leader_before_commit(&mut etcd, &workload).await;
    }
    let leader = etcd.leader().await;
    workload.wait_for_progress().await;
    etcd.members[leader].pause();
    etcd.leader_except(Some(leader)).await;
    etcd.members[leader].resume();
    workload.wait_for_progress().await;

    // A killed member has not reported which of the latest writes it forwarded, so the mirror
    // attributes those writes to clients that write directly to etcd.
    let cutover = ["cutover", "--accept-direct-writers", "--max-pause=30s"];
    workload
        .at_full_load(switch_authority_and_kill_leader(
            &mut cluster,
            &cutover,
            "has already cut over",
        ))
        .await;
    drop(etcd);
    workload.fail_leader(&mut cluster, Fault::Kill).await;

    // The rollback copies one revision at a time, and would not catch up under full load.
    let directory = tempfile::tempdir().unwrap();
    let etcd = etcd_from_snapshot(&cluster, directory.path()).start().await;
    for member in &mut cluster.members {
        restart_with_flag(member, &format!("--mirror-endpoints={}", etcd.endpoint())).await;
    }
    switch_authority_and_kill_leader(
        &mut cluster,
        &["rollback", "--max-pause=30s"],
        "is mirroring another one",
    )
    .await;
    workload.fail_leader(&mut cluster, Fault::Kill).await;

    workload.stop_and_check().await;
    for client in cluster.clients() {
        assert_in_sync(&etcd.client(), &client).await;
    }
}

/// Pauses etcd's followers, lets the leader send them writes, and kills the leader. The resumed
/// followers commit the writes, but the mirror gets no response.
async fn kill_leader_before_commit(etcd: &mut Cluster, workload: &Workload) {
    let leader = etcd.leader().await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    workload.wait_for_progress().await;
    for follower in followers {
        etcd.members[follower].pause();
    }
    workload
        .at_full_load(tokio::time::sleep(Duration::from_millis(300)))
        .await;
    etcd.members[leader].kill();
    for follower in followers {
        etcd.members[follower].resume();
    }
    etcd.leader_except(Some(leader)).await;
    etcd.restart_all().await;
}

/// Runs a cutover or rollback, and kills the leader once it has paused writes. Then retries the
/// command until it succeeds, or fails with an error that contains `already_done_message`.
async fn switch_authority_and_kill_leader(
    cluster: &mut Cluster,
    arguments: &[&str],
    already_done_message: &str,
) {
    let leader = cluster.leader().await;
    let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
    let spawn = || {
        ctl_command()
            .arg(&endpoints)
            .args(arguments)
            .stdout(Stdio::null())
            .spawn()
            .unwrap()
    };
    let pause_count = || {
        cluster.members[leader]
            .log()
            .matches("CUTTING_OVER")
            .count()
    };

    let earlier_pause_count = pause_count();
    let mut command = spawn();
    let wait_for_pause = async {
        while pause_count() == earlier_pause_count {
            if command
                .try_wait()
                .unwrap()
                .is_some_and(|status| !status.success())
            {
                command = spawn();
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(scaled_timeout(MIRROR_TIMEOUT), wait_for_pause)
        .await
        .expect("the command pauses writes");

    cluster.members[leader].kill();
    cluster.leader_except(Some(leader)).await;
    cluster.restart_all().await;
    tokio::task::block_in_place(|| command.wait()).unwrap();

    eventually(
        "the other cluster is authoritative",
        TEST_TIMEOUT,
        || async {
            let output = tokio::task::block_in_place(|| metastorectl(cluster, arguments));
            let error = String::from_utf8_lossy(&output.stderr).into_owned();
            ensure(
                output.status.success() || error.contains(already_done_message),
                error,
            )
        },
    )
    .await;
}
