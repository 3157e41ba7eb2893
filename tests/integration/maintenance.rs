//! Cluster maintenance: quota and alarms, defragmentation, auto-compaction, corruption checks, and
//! downgrades.
//!
//! `METASTORE_TEST_SUBJECT=etcd` runs against real etcd, except for the tests that inspect our
//! files.

#![allow(missing_docs, clippy::unwrap_used)]

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_revision_model::Revision;
use metastore_store::engine::{Engine, WriteBatch};
use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};
use metastore_tests::binaries::server_under_test;
use metastore_tests::{Binary, Client, Cluster, Member, MemberBuilder, eventually, http};
use pb::AlarmType;
use pb::alarm_request::AlarmAction;
use tonic::Code;

use crate::support::{compact, delete, member_id, restart_with_flag, wait_for_log};

/// Timeout for operations that take a few seconds on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(30);
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

async fn with_test_timeout(test: impl Future<Output = ()>) {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, test).await;
}

async fn alarm(
    client: &Client,
    action: AlarmAction,
    alarm: pb::AlarmMember,
) -> Vec<pb::AlarmMember> {
    let request = pb::AlarmRequest {
        action: action as i32,
        member_id: alarm.member_id,
        alarm: alarm.alarm,
    };
    let response = client.maintenance.clone().alarm(request).await.unwrap();
    response.into_inner().alarms
}

async fn alarms(client: &Client) -> Vec<pb::AlarmMember> {
    alarm(client, AlarmAction::Get, pb::AlarmMember::default()).await
}

async fn disarm_all(client: &Client) {
    for active_alarm in alarms(client).await {
        alarm(client, AlarmAction::Deactivate, active_alarm).await;
    }
}

async fn defragment(client: &Client) {
    let request = pb::DefragmentRequest::default();
    let response = client.maintenance.clone().defragment(request).await;
    assert_eq!(response.unwrap().into_inner().header, None);
}

/// Returns the total size of the files in the subdirectories of `dir`, ignoring files that
/// disappear meanwhile.
fn subdirectory_bytes(dir: &Path) -> u64 {
    let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries(dir)
        .flat_map(|dir| entries(&dir.path()))
        .filter_map(|file| file.metadata().ok())
        .map(|file| file.len())
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_disconnected_peers_only_on_request() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let clients = cluster.clients();
        let stopped = member_id(&cluster.members[2]).await;
        let disconnected_peers = async |with_disconnected_peers| {
            let request = pb::StatusRequest {
                with_disconnected_peers,
                ..Default::default()
            };
            let response = clients[0].maintenance.clone().status(request).await;
            response.unwrap().into_inner().disconnected_peers
        };
        let wait_for = async |expected: &[u64]| {
            eventually("the status lists these peers", TIMEOUT, || async {
                let peers = disconnected_peers(true).await;
                if peers == expected {
                    Ok(())
                } else {
                    Err(format!("{peers:x?}"))
                }
            })
            .await;
        };

        wait_for(&[]).await;

        cluster.members[2].kill();
        wait_for(&[stopped]).await;
        assert!(disconnected_peers(false).await.is_empty());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_the_quota_usage_only_on_request() {
    with_test_timeout(async {
        let cluster = Cluster::start(Binary::MetaStore, 1).await;
        let client = &cluster.clients()[0];
        let usage = async |with_quota_usage| {
            let request = pb::StatusRequest {
                with_quota_usage,
                ..Default::default()
            };
            client
                .maintenance
                .clone()
                .status(request)
                .await
                .unwrap()
                .into_inner()
                .quota_used_bytes
        };

        let before = usage(true).await;
        let put = pb::PutRequest {
            key: "key".into(),
            value: vec![0; 10_000].into(),
            ..Default::default()
        };
        client.kv.clone().put(put).await.unwrap();

        let added = usage(true).await - before;
        assert!((10_000..10_500).contains(&added), "{added}");
        assert_eq!(usage(false).await, 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_is_forwarded_to_the_requested_member() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let clients = cluster.clients();
        let status = |member| {
            let mut maintenance = clients[0].maintenance.clone();
            async move {
                maintenance
                    .status(pb::StatusRequest {
                        member,
                        ..Default::default()
                    })
                    .await
            }
        };
        for client in &clients {
            let self_id = client.status().await.unwrap().header.unwrap().member_id;
            let response = status(self_id).await.unwrap().into_inner();
            assert_eq!(response.header.unwrap().member_id, self_id);
        }
        let error = status(77).await.unwrap_err();
        assert_eq!(error.message(), "etcdserver: member not found");

        // No alert counts this code as a failure of the member that responds.
        let peer = clients[1].status().await.unwrap().header.unwrap().member_id;
        cluster.members[1].kill();
        assert_eq!(status(peer).await.unwrap_err().code(), Code::Aborted);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nospace_alarm_survives_a_restart_until_disarmed() {
    with_test_timeout(async {
        let mut member = MemberBuilder::new(server_under_test())
            .flag(format!("--quota-backend-bytes={}", 13 * 4096))
            .start()
            .await;
        let client = member.client();
        client.put("small", "x".repeat(64)).await.unwrap();
        let error = eventually("the store is full", TIMEOUT, || async {
            match client.put("large", "y".repeat(4096)).await {
                Ok(_) => Err("the put succeeded".to_owned()),
                Err(status) => Ok(status),
            }
        })
        .await;
        assert_eq!(error.code(), Code::ResourceExhausted);
        assert_eq!(error.message(), "etcdserver: mvcc: database space exceeded");
        let status = client.status().await.unwrap();
        let self_id = status.header.unwrap().member_id;
        let nospace_alarm = pb::AlarmMember {
            member_id: self_id,
            alarm: AlarmType::Nospace as i32,
        };
        assert_eq!(alarms(&client).await, [nospace_alarm]);
        assert_eq!(status.errors.len(), 1);
        assert!(status.errors[0].contains("alarm:NOSPACE"), "{status:?}");
        assert_eq!(status.db_size_quota, 13 * 4096);
        let health = http::get(&member.address(), "/health");
        assert_eq!(health.status, 503);
        assert!(
            health.text().contains(r#""reason":"ALARM NOSPACE""#),
            "{}",
            health.text()
        );
        assert_eq!(
            http::get(&member.address(), "/health?exclude=NOSPACE").status,
            200
        );

        member.kill();
        member.restart().await;
        let client = member.client();
        assert_eq!(alarms(&client).await, [nospace_alarm]);
        client.put("small", "1").await.unwrap_err();
        let (_, revision) = client.get("small").await.unwrap();
        compact(&client, revision).await;
        defragment(&client).await;
        client.put("small", "1").await.unwrap_err();
        disarm_all(&client).await;
        client.put("small", "1").await.unwrap();
        assert!(client.status().await.unwrap().errors.is_empty());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_smaller_quota_raises_the_alarm_for_itself() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let index = (cluster.leader().await + 1) % 3;
        restart_with_flag(&mut cluster.members[index], "--quota-backend-bytes=100000").await;
        let restarted_id = member_id(&cluster.members[index]).await;
        let other = cluster.members[(index + 1) % 3].client();
        // The other members have room and accept the write. The restarted member exceeds its quota
        // on apply.
        let _ = other.put("large", "x".repeat(200_000)).await;
        eventually("the restarted member raises the alarm", TIMEOUT, || async {
            let active_alarms = alarms(&other).await;
            let is_raised = active_alarms
                .iter()
                .any(|alarm| alarm.member_id == restarted_id);
            is_raised.then_some(()).ok_or(format!("{active_alarms:?}"))
        })
        .await;
        let error = other.put("a", "1").await.unwrap_err();
        assert_eq!(error.code(), Code::ResourceExhausted);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn defragmentation_continues_after_the_client_cancels() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let client = member.client();
        for number in 0..20 {
            let value: Vec<u8> = std::iter::repeat_with(rand::random).take(50_000).collect();
            client.put(format!("key-{number}"), value).await.unwrap();
        }
        for _ in 0..20 {
            let mut request = tonic::Request::new(pb::DefragmentRequest::default());
            request.set_timeout(Duration::from_millis(2));
            // The request may or may not time out.
            let _ = client.maintenance.clone().defragment(request).await;
        }
        eventually("no defragmentation is in progress", TIMEOUT, || async {
            let metrics = http::get(&member.address(), "/metrics").text();
            match metrics
                .lines()
                .find(|line| line.starts_with("etcd_disk_defrag_inflight "))
            {
                Some("etcd_disk_defrag_inflight 0") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        defragment(&client).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn defragmentation_reclaims_space_online() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let client = member.client();
        let empty_status = client.status().await.unwrap();
        assert!(
            empty_status.db_size < 100_000,
            "an empty store is small: {empty_status:?}"
        );

        for number in 0..200 {
            // Incompressible values, so that the files are as large as the data.
            let value: Vec<u8> = std::iter::repeat_with(rand::random).take(50_000).collect();
            client.put(format!("key-{number}"), value).await.unwrap();
        }
        let full_status = client.status().await.unwrap();
        assert!(full_status.db_size > 9_000_000, "{full_status:?}");

        delete(&client, "key-", "key.").await;
        let (_, revision) = client.get("key-1").await.unwrap();
        compact(&client, revision).await;
        let compacted_status = client.status().await.unwrap();
        assert!(
            compacted_status.db_size_in_use < 1_000_000,
            "{compacted_status:?}"
        );
        assert!(
            compacted_status.db_size >= compacted_status.db_size_in_use,
            "{compacted_status:?}"
        );

        let writer = client.clone();
        let writes = async {
            let mut put_count = 0;
            loop {
                writer.put("during", format!("{put_count}")).await.unwrap();
                put_count += 1;
                tokio::task::yield_now().await;
            }
        };
        if server_under_test() == Binary::MetaStore {
            tokio::select! {
                () = defragment(&client) => {}
                () = writes => {}
            }
        } else {
            defragment(&client).await;
        }

        let defragmented_status = client.status().await.unwrap();
        assert!(
            defragmented_status.db_size < 1_000_000,
            "{defragmented_status:?}"
        );
        assert!(
            defragmented_status.db_size < compacted_status.db_size,
            "{compacted_status:?} {defragmented_status:?}"
        );
        member.assert_log_is_clean();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn defragmentation_leaves_little_unused_space_with_small_values() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let client = member.client();
        for batch in 0..100 {
            let put = |number: u32| {
                let value: Vec<u8> = std::iter::repeat_with(rand::random).take(150).collect();
                pb::PutRequest {
                    key: format!("key-{batch}-{number}").into(),
                    value: value.into(),
                    ..Default::default()
                }
            };
            let operations = (0..100).map(|number| pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put(number))),
            });
            let request = pb::TxnRequest {
                success: operations.collect(),
                ..Default::default()
            };
            client.kv.clone().txn(request).await.unwrap();
        }
        defragment(&client).await;
        let status = client.status().await.unwrap();
        assert!(status.db_size_in_use > 2_000_000, "{status:?}");
        let free_bytes = status.db_size - status.db_size_in_use;
        assert!(free_bytes * 5 < status.db_size, "{status:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn defragmentation_reclaims_space_held_by_a_raft_snapshot() {
    // Inspects MetaStore's own files, so this cannot run against etcd.
    with_test_timeout(async {
        let member = MemberBuilder::new(Binary::MetaStore)
            .flag("--snapshot-count=30")
            .start()
            .await;
        let client = member.client();
        let snapshot_dir = member.data_dir().join("member/snapshot");
        let snapshot_bytes = || subdirectory_bytes(&snapshot_dir);

        eventually("a snapshot is built", TEST_TIMEOUT, || async {
            let value: Vec<u8> = std::iter::repeat_with(rand::random).take(1 << 20).collect();
            client.put("key", value).await.unwrap();
            let bytes = snapshot_bytes();
            (bytes > 20 << 20)
                .then_some(())
                .ok_or(format!("{bytes} bytes"))
        })
        .await;

        let (_, revision) = client.get("key").await.unwrap();
        compact(&client, revision).await;
        defragment(&client).await;
        eventually("the snapshot is replaced", TIMEOUT, || async {
            let bytes = snapshot_bytes();
            (bytes < 5 << 20)
                .then_some(())
                .ok_or(format!("{bytes} bytes"))
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn options_and_compactions_are_logged_as_in_etcd() {
    let member = MemberBuilder::new(server_under_test())
        .flag("--max-snapshots=10")
        .flag("--v2-deprecation=gone")
        .flag("--snapshot-catchup-entries=1000")
        .flag("--feature-gates=CompactHashCheck=true")
        .flag("--compact-hash-check-time=50ms")
        .start()
        .await;
    let client = member.client();
    compact(&client, client.put("a", "1").await.unwrap()).await;
    let expected = [
        "--max-snapshots is deprecated",
        "--v2-deprecation is deprecated",
        r#""v2-deprecation":"write-only""#,
        r#""snapshot-catchup-entries":1000"#,
        r#""finished scheduled compaction","compact-revision":2"#,
        "finished compaction hash check",
    ];
    for text in expected {
        wait_for_log(&member, &[text]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_skipped_startup_defragmentation_is_logged() {
    with_test_timeout(async {
        let member = MemberBuilder::new(server_under_test())
            .flag("--bootstrap-defrag-threshold-megabytes=10")
            .start()
            .await;
        wait_for_log(&member, &["Skipping defragmentation"]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn periodic_auto_compaction_works() {
    with_test_timeout(async {
        let cluster = Cluster::start_with(
            server_under_test(),
            3,
            &[
                "--auto-compaction-mode=periodic",
                "--auto-compaction-retention=1s",
            ],
        )
        .await;
        let client = cluster.members[0].client();
        let first_revision = client.put("a", "0").await.unwrap();

        eventually("the first value is compacted", TIMEOUT, || async {
            client
                .put("a", "more")
                .await
                .map_err(|error| error.to_string())?;
            let request = pb::RangeRequest {
                key: "a".into(),
                revision: first_revision,
                ..Default::default()
            };
            match client.kv.clone().range(request).await {
                Err(status) if status.message().contains("compacted") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;

        let leader = &cluster.members[cluster.leader().await];
        assert!(leader.log().contains("completed auto periodic compaction"));
        client.get("a").await.unwrap();
    })
    .await;
}

/// Corrupts one stored record of a stopped member.
fn corrupt_record(data_dir: &Path) {
    let directory = data_dir.join("member/store/0");
    let engine = RocksDbEngine::open(&directory, &RocksDbOptions::default()).unwrap();
    let mut batch = WriteBatch::default();
    let (from, to) = (Revision::new(2, 0), Revision::new(3, 0));
    engine
        .scan_revisions(from, to, &mut |revision, tombstone, mut record| {
            let mut pair = record.key_value.0.to_vec();
            *pair.last_mut().unwrap() ^= 1;
            record.key_value.0 = pair.into();
            batch.put_revisions.push((revision, tombstone, record));
            ControlFlow::Break(())
        })
        .unwrap();
    assert!(!batch.is_empty(), "found no record to corrupt");
    engine.write(batch).unwrap();
    engine.flush().unwrap();
}

/// Starts a cluster, then stops and corrupts one follower. Also returns that follower's index and
/// ID.
pub(crate) async fn cluster_with_damaged_member(flags: &[&str]) -> (Cluster, usize, u64) {
    let mut cluster = Cluster::start_with(Binary::MetaStore, 3, flags).await;
    let client = cluster.members[0].client();
    for number in 0..10 {
        client.put(format!("key-{number}"), "value").await.unwrap();
    }
    let index = (cluster.leader().await + 1) % 3;
    let damaged_member = &mut cluster.members[index];
    let id = member_id(damaged_member).await;
    damaged_member.terminate().await;
    corrupt_record(damaged_member.data_dir());
    (cluster, index, id)
}

async fn assert_corrupt_alarm(cluster: &Cluster, id: u64) {
    let corrupt_alarm = pb::AlarmMember {
        member_id: id,
        alarm: AlarmType::Corrupt as i32,
    };
    let client = cluster.members[cluster.leader().await].client();
    eventually("the alarm names the corrupt member", TIMEOUT, || async {
        let active_alarms = alarms(&client).await;
        (active_alarms == [corrupt_alarm])
            .then_some(())
            .ok_or(format!("{active_alarms:?}"))
    })
    .await;
    for client in cluster.clients() {
        let error = client.put("a", "1").await.unwrap_err();
        assert_eq!(error.code(), Code::DataLoss);
        assert_eq!(error.message(), "etcdserver: corrupt cluster");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_periodic_and_initial_checks_detect_a_corrupt_member() {
    with_test_timeout(async {
        let (mut cluster, index, id) =
            cluster_with_damaged_member(&["--corrupt-check-time=500ms"]).await;
        cluster.members[index].restart().await;
        assert_corrupt_alarm(&cluster, id).await;
        let health = http::get(&cluster.members[(index + 1) % 3].address(), "/health");
        assert_eq!(health.status, 503);
        assert!(health.text().contains("ALARM CORRUPT"), "{}", health.text());

        let damaged_member = &mut cluster.members[index];
        damaged_member.terminate().await;
        damaged_member.add_flag("--feature-gates=InitialCorruptCheck=true");
        damaged_member.respawn();
        let status = damaged_member
            .wait_for_exit("its data differs", TIMEOUT)
            .await;
        assert!(!status.success());
        let log = damaged_member.log();
        assert!(log.contains("found data inconsistency with peers"), "{log}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_compact_hash_check_detects_a_corrupt_member() {
    with_test_timeout(async {
        let flags = [
            "--feature-gates=CompactHashCheck=true",
            "--compact-hash-check-time=500ms",
        ];
        let (mut cluster, index, id) = cluster_with_damaged_member(&flags).await;
        cluster.members[index].restart().await;
        let client = cluster.members[index].client();
        let (_, revision) = client.get("key-1").await.unwrap();
        compact(&client, revision).await;
        assert_corrupt_alarm(&cluster, id).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_healthy_cluster_passes_all_corruption_checks() {
    with_test_timeout(async {
        let flags = [
            "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true",
            "--compact-hash-check-time=300ms",
            "--corrupt-check-time=300ms",
        ];
        let mut cluster = Cluster::start_with(server_under_test(), 3, &flags).await;
        let client = cluster.members[0].client();
        let follower = (cluster.leader().await + 1) % 3;

        cluster.members[follower].terminate().await;
        cluster.members[follower].restart().await;
        assert!(
            cluster.members[follower]
                .log()
                .contains("initial corruption checking passed; no corruption")
        );

        eventually(
            "the hashes are compared after a compaction",
            TIMEOUT,
            || async {
                let revision = client
                    .put("a", "1")
                    .await
                    .map_err(|error| error.to_string())?;
                compact(&client, revision).await;
                tokio::time::sleep(Duration::from_millis(300)).await;
                let is_hash_checked = cluster.members.iter().any(|member| {
                    member
                        .log()
                        .contains("successfully checked hash on whole cluster")
                });
                is_hash_checked.then_some(()).ok_or("not yet".to_owned())
            },
        )
        .await;

        assert_eq!(alarms(&client).await, []);
        cluster.assert_equal_hashes().await;
    })
    .await;
}

async fn downgrade(
    client: &Client,
    action: pb::downgrade_request::DowngradeAction,
    version: &str,
) -> pb::DowngradeResponse {
    let request = pb::DowngradeRequest {
        action: action as i32,
        version: version.into(),
    };
    let response = client.maintenance.clone().downgrade(request).await;
    response.unwrap().into_inner()
}

/// Waits until every member reports this cluster and storage version.
async fn wait_for_version(cluster: &Cluster, version: &str) {
    let body = format!(r#""etcdcluster":"{version}","storage":"{version}""#);
    for member in &cluster.members {
        eventually(
            "the member reports the cluster version",
            TIMEOUT,
            || async {
                let response = http::get(&member.address(), "/version").text();
                response.contains(&body).then_some(()).ok_or(response)
            },
        )
        .await;
        let status = member.client().status().await.unwrap();
        assert_eq!(status.storage_version, version);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_version_is_lowered_until_a_downgrade_is_cancelled() {
    use pb::downgrade_request::DowngradeAction;
    with_test_timeout(async {
        let cluster = Cluster::start(server_under_test(), 3).await;
        wait_for_version(&cluster, "3.7.0").await;
        let client = cluster.members[0].client();

        let response = downgrade(&client, DowngradeAction::Enable, "3.6").await;
        assert_eq!(response.version, "3.7");
        wait_for_version(&cluster, "3.6.0").await;
        for member in &cluster.members {
            wait_for_log(member, &["The server is ready to downgrade"]).await;
        }
        let info = client.status().await.unwrap().downgrade_info.unwrap();
        assert!(info.enabled);
        assert_eq!(info.target_version, "3.6.0");

        // Snapshots carry the target version too, so that the older binary accepts them.
        let mut snapshot = client
            .maintenance
            .clone()
            .snapshot(pb::SnapshotRequest {})
            .await
            .unwrap()
            .into_inner();
        let first_chunk = snapshot.message().await.unwrap().unwrap();
        assert_eq!(first_chunk.version, "3.6.0");
        drop(snapshot);

        downgrade(&client, DowngradeAction::Cancel, "").await;
        wait_for_version(&cluster, "3.7.0").await;
        let info = client.status().await.unwrap().downgrade_info.unwrap();
        assert!(!info.enabled);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_catches_up_with_a_tiny_snapshot_count() {
    with_test_timeout(async {
        let flags = ["--snapshot-count=3", "--snapshot-catchup-entries=1"];
        let mut cluster = Cluster::start_with(server_under_test(), 3, &flags).await;
        let follower = (cluster.leader().await + 1) % 3;
        cluster.members[follower].terminate().await;
        let other = cluster.members[usize::from(follower == 0)].client();
        for number in 0..50 {
            other.put(format!("key-{number}"), "value").await.unwrap();
        }
        cluster.members[follower].restart().await;
        cluster.assert_equal_hashes().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_recovers_from_one_member() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let client = cluster.members[0].client();
        let revision = client.put("kept", "1").await.unwrap();
        if server_under_test() == Binary::Etcd {
            // etcd discards entries that its WAL does not record as committed. The next write
            // records the commit index.
            client.put("later", "1").await.unwrap();
        }
        cluster.members[1].client().get("kept").await.unwrap();
        for member in &mut cluster.members {
            member.kill();
        }
        let mut survivor = cluster.members.remove(1);
        survivor.add_flag("--force-new-cluster");
        survivor.restart().await;
        let client = survivor.client();
        let (kept_pair, _) = client.get("kept").await.unwrap();
        assert_eq!(kept_pair.unwrap().value, "1");
        assert_eq!(client.members().await.unwrap().len(), 1);
        assert!(client.put("new", "2").await.unwrap() > revision);

        // The cluster still has a single member after the flag is removed.
        restart_with_flag(&mut survivor, "--force-new-cluster=false").await;
        let client = survivor.client();
        assert_eq!(client.members().await.unwrap().len(), 1);
        client.put("new", "3").await.unwrap();
        if server_under_test() == Binary::Etcd {
            return;
        }
        // The new cluster treats the other members as removed, so they exit before they become
        // ready.
        let other = &mut cluster.members[0];
        other.respawn();
        let status = other
            .wait_for_exit("it was removed from the cluster", TIMEOUT)
            .await;
        let log = other.log();
        assert!(
            log.contains("permanently removed from the cluster"),
            "{log}"
        );
        assert_eq!(status.code(), Some(1), "startup must fail");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_requests_are_logged_without_their_values() {
    with_test_timeout(async {
        let member = MemberBuilder::new(server_under_test())
            .flag("--warning-apply-duration=1ns")
            .flag("--warning-unary-request-duration=1ns")
            .start()
            .await;
        let client = member.client();
        client.put("the-key", "the-secret").await.unwrap();
        client.get("the-key").await.unwrap();
        for text in [
            r#""msg":"apply request took too long""#,
            "read-only range ",
            "value_size:10",
            r#""msg":"request stats""#,
            r#""response type":"/etcdserverpb.KV/Put""#,
            "expected-duration",
        ] {
            wait_for_log(&member, &[text]).await;
        }
        let log = member.log();
        assert!(log.contains("the-key") && !log.contains("the-secret"));
    })
    .await;
}
