//! A restore keeps the cluster and member IDs, and a member from before it is still around.

use std::fs;
use std::path::Path;
use std::time::Duration;

use metastore_tests::{Binary, Cluster, Member, binaries};

use super::{metastoreutl, run, to_str};
use crate::support::{wait_for_log, wait_for_value};

const TIMEOUT: Duration = Duration::from_secs(30);
const REFUSAL: &str = "history has forked";

fn save(member: &Member, file: &Path) {
    let endpoints = format!("--endpoints={}", member.endpoint());
    run(
        &binaries::metastorectl(),
        &[&endpoints, "snapshot", "save", to_str(file)],
    );
}

/// Replaces the data of a stopped member, and keeps its flags and therefore its IDs.
fn restore_in_place(member: &Member, file: &Path) {
    fs::remove_dir_all(member.data_dir()).unwrap();
    let data_dir = format!("--data-dir={}", to_str(member.data_dir()));
    let flags = member.builder().command_line();
    let identity = flags.iter().map(String::as_str).filter(|flag| {
        let names = [
            "--name=",
            "--initial-cluster=",
            "--initial-cluster-token=",
            "--initial-advertise-peer-urls=",
        ];
        names.iter().any(|name| flag.starts_with(name))
    });
    let mut arguments = vec!["snapshot", "restore", to_str(file), &data_dir];
    arguments.extend(identity);
    run(&metastoreutl(), &arguments);
}

/// Stops all members, and restores and starts the first two.
async fn restore_a_quorum(cluster: &mut Cluster, file: &Path) {
    cluster.members.iter_mut().for_each(Member::kill);
    for member in &mut cluster.members[..2] {
        restore_in_place(member, file);
        member.respawn();
    }
    for member in &mut cluster.members[..2] {
        member.ready().await;
    }
}

/// Gives the third member a log that is longer than that of a restored cluster, and purged.
async fn write_unwanted_keys(cluster: &Cluster) {
    let client = cluster.members[2].client();
    for number in 0..40 {
        client.put("unwanted", number.to_string()).await.unwrap();
    }
}

async fn assert_third_member_is_refused(cluster: &mut Cluster) {
    cluster.members[0].client().put("new", "1").await.unwrap();
    cluster.members[2].respawn();
    for member in &cluster.members {
        wait_for_log(member, &[REFUSAL]).await;
    }

    for member in &cluster.members[..2] {
        let client = member.client();
        client.put("later", "1").await.unwrap();
        assert!(client.get("new").await.unwrap().0.is_some());
        assert!(client.get("unwanted").await.unwrap().0.is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_member_from_before_a_restore_is_refused_until_it_is_restored_too() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::start_with(Binary::MetaStore, 3, &flags).await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("snapshot.db");
    save(&cluster.members[0], &file);

    // In the second round, the third member comes from the same snapshot as the others.
    for _ in 0..2 {
        write_unwanted_keys(&cluster).await;
        restore_a_quorum(&mut cluster, &file).await;
        assert_third_member_is_refused(&mut cluster).await;

        let third = &mut cluster.members[2];
        third.kill();
        restore_in_place(third, &file);
        third.restart().await;
        wait_for_value(&third.client(), "new", "1", TIMEOUT).await;
    }
}

/// The old member has the longest log, so it would win the first election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_runs_throughout_a_restore_does_not_undo_it() {
    let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("snapshot.db");
    save(&cluster.members[0], &file);
    write_unwanted_keys(&cluster).await;

    cluster.members[..2].iter_mut().for_each(Member::kill);
    for member in &mut cluster.members[..2] {
        restore_in_place(member, &file);
        member.respawn();
        wait_for_log(member, &[REFUSAL]).await;
    }
    cluster.members[0].ready().await;
    let (unwanted, _) = cluster.members[0].client().get("unwanted").await.unwrap();
    assert_eq!(unwanted, None);
}
