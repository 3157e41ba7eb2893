//! Rows that were wrong before they were checksummed, as after a bit flip in memory.

use std::process::Command;
use std::time::Duration;

use metastore_store::Engine;
use metastore_store::engine::{RowParts, WriteBatch};
use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};
use metastore_tests::{Binary, Client, Cluster, Member, binaries, eventually, http};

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
async fn a_wrong_row_on_all_members_stops_none_of_them() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        cluster.members[0].client().put(KEY, VALUE).await.unwrap();
        for member in &mut cluster.members {
            change_served_value(member).await;
            member.restart().await;
        }

        // The other two still report intact storage when the first finds its wrong row.
        assert!(scrub(&cluster.members[0]).is_some());
        wait_for_log(&cluster.members[0], &["postponing the storage repair"]).await;
        for member in &cluster.members {
            assert!(scrub(member).is_some());
        }

        for member in &cluster.members {
            wait_for_log(member, &["confirmed storage corruption", PROBLEM]).await;
            assert!(!member.log().contains("restarting"));
            assert_eq!(member.metric("metastore_storage_corrupt"), 1.0);
        }
        assert_all_serve(&cluster).await;

        cluster.members.iter_mut().for_each(Member::kill);
        cluster.restart_all().await;
        assert_all_serve(&cluster).await;

        // Writing the key again replaces its row.
        cluster.members[0].client().put(KEY, "new").await.unwrap();
        for member in &cluster.members {
            wait_for_value(&member.client(), KEY, "new", TIMEOUT).await;

            // Once one member is intact, the others may restart for a repair.
            let is_intact = || async { scrub(member).map_or(Ok(()), Err) };
            eventually("the storage is intact", TIMEOUT, is_intact).await;
        }
    })
    .await;
}

async fn assert_all_serve(cluster: &Cluster) {
    for member in &cluster.members {
        eventually("the member is in service", TIMEOUT, || async {
            let put = member.client().put("other", "value").await;
            let statuses =
                ["/readyz", "/health"].map(|path| http::get(&member.address(), path).status);
            ensure(
                put.is_ok() && statuses == [200; 2],
                format!("{put:?}, {statuses:?}"),
            )
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_member_serves_only_while_no_intact_one_responds() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        cluster.members[0].client().put(KEY, VALUE).await.unwrap();
        change_served_value(&mut cluster.members[0]).await;
        cluster.members[0].restart().await;
        cluster.members[2].kill();

        let address = cluster.members[0].address();
        let endpoint = cluster.members[0].endpoint();
        let has_status = async |expected| {
            let status = http::get(&address, "/readyz/data_corruption").status;
            ensure(status == expected, status)
        };
        assert!(scrub(&cluster.members[0]).is_some());
        wait_for_log(&cluster.members[0], &["form an up-to-date quorum"]).await;
        eventually("the member is not ready", TIMEOUT, || has_status(503)).await;

        // The repair cannot begin, and the member must not serve its wrong value meanwhile.
        let serves = async |expected| {
            let client = Client::with_timeout(&endpoint, Duration::from_secs(1));
            let read = client.get_serializable(KEY).await;
            ensure(read.is_ok() == expected, format!("{read:?}"))
        };
        eventually("the member stops serving", TIMEOUT, || serves(false)).await;
        wait_for_log(&cluster.members[0], &["its store has wrong data"]).await;
        cluster.members[1].client().put("other", "1").await.unwrap();

        cluster.members[1].kill();
        eventually("the check passes", TIMEOUT, || has_status(200)).await;
        eventually("the member serves again", TIMEOUT, || serves(true)).await;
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
