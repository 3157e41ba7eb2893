//! Rows that were wrong before they were checksummed, as after a bit flip in memory.

use std::process::Command;
use std::time::Duration;

use metastore_store::Engine;
use metastore_store::engine::{RowParts, WriteBatch};
use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};
use metastore_tests::{Binary, Cluster, Member, binaries, eventually};

use super::with_test_timeout;
use crate::support::{ensure, wait_for_log, wait_for_value};

const TIMEOUT: Duration = Duration::from_secs(30);
const KEY: &str = "account";
const VALUE: &str = "the balance is 1000";
const PROBLEM: &str = "does not match its record";

/// Stops the member, and changes the value that it serves, but not the key's record.
async fn change_served_value(member: &mut Member) {
    wait_for_value(&member.client(), KEY, VALUE, TIMEOUT).await;
    // The scrub flushes the store. The final flush would give up on a busy machine.
    assert_eq!(scrub(member), None);
    member.terminate().await;

    let directory = member.data_dir().join("member/store/0");
    let engine = RocksDbEngine::open(&directory, &RocksDbOptions::default()).unwrap();
    let mut row = engine
        .get_latest(KEY.as_bytes(), RowParts::All)
        .unwrap()
        .unwrap();
    let pair = row.key_value.as_mut().unwrap();
    let mut bytes = pair.0.to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    pair.0 = bytes.into();
    engine
        .write(WriteBatch {
            latest: vec![(KEY.into(), Some(row))],
            ..Default::default()
        })
        .unwrap();
    engine.flush().unwrap();
}

/// Returns the output if the scrub fails.
fn scrub(member: &Member) -> Option<String> {
    let mut command = Command::new(binaries::metastorectl());
    command.args([
        "--endpoints",
        &member.endpoint(),
        "--command-timeout=60s",
        "scrub",
    ]);
    let output = command.output().unwrap();
    (!output.status.success()).then(|| format!("{output:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_value_with_a_valid_checksum_is_detected_and_repaired() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let member = &mut cluster.members[0];
        member.client().put(KEY, VALUE).await.unwrap();
        change_served_value(member).await;

        let mut verify = Command::new(binaries::metastorectl().with_file_name("metastoreutl"));
        let output = verify
            .arg("verify")
            .arg(member.data_dir())
            .output()
            .unwrap();
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(PROBLEM),
            "{output:?}"
        );

        member.restart().await;
        assert!(scrub(member).is_some());
        wait_for_log(member, &[PROBLEM]).await;
        wait_for_log(member, &["finished storage repair"]).await;
        wait_for_value(&member.client(), KEY, VALUE, TIMEOUT).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_repair_source_stops_serving_a_wrong_value() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 2).await;
        cluster.members[0].client().put(KEY, VALUE).await.unwrap();
        change_served_value(&mut cluster.members[0]).await;
        cluster.members[0].restart().await;
        cluster.members[1].kill();

        let member = &cluster.members[0];
        assert!(scrub(member).is_some());
        wait_for_log(member, &["keeping all files", PROBLEM]).await;
        let client = member.client();
        let read = tokio::time::timeout(Duration::from_secs(1), client.get_serializable(KEY)).await;
        assert!(!matches!(read, Ok(Ok(_))), "{read:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_value_does_not_spread_by_snapshot() {
    with_test_timeout(async {
        let flags = ["--snapshot-count=20", "--snapshot-catchup-entries=1"];
        let mut cluster = Cluster::start_with(Binary::MetaStore, 1, &flags).await;
        let member = &mut cluster.members[0];
        member.client().put(KEY, VALUE).await.unwrap();
        change_served_value(member).await;
        member.restart().await;
        for number in 0..60 {
            member
                .client()
                .put("other", number.to_string())
                .await
                .unwrap();
        }
        let snapshots = member.data_dir().join("member/snapshot");
        eventually("a snapshot is built", TIMEOUT, || async {
            ensure(
                !super::self_healing::files(&snapshots, "COMPLETE").is_empty(),
                "none",
            )
        })
        .await;

        let (learner, _) = cluster.spawn_member(true).await;
        wait_for_log(
            &cluster.members[0],
            &["detected storage corruption", PROBLEM],
        )
        .await;
        assert!(!cluster.members[learner].log().contains("applied snapshot"));
    })
    .await;
}

/// kubeadm enables the check at startup, which skips the peers that are down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_startup_check_does_not_replace_the_periodic_comparison() {
    with_test_timeout(async {
        let flags = ["--feature-gates=InitialCorruptCheck=true"];
        let (mut cluster, index, _) = crate::maintenance::cluster_with_damaged_member(&flags).await;
        cluster.members.iter_mut().for_each(Member::kill);
        cluster.members[index].respawn();
        wait_for_log(
            &cluster.members[index],
            &["initial corruption checking passed"],
        )
        .await;

        // The others would refuse to start if they compared their hashes with this member's.
        for other in [(index + 1) % 3, (index + 2) % 3] {
            cluster.members[other].add_flag("--feature-gates=InitialCorruptCheck=false");
            cluster.members[other].respawn();
        }
        wait_for_log(
            &cluster.members[index],
            &["detected storage corruption", "Hash"],
        )
        .await;
    })
    .await;
}
