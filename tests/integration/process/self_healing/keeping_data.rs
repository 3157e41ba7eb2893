//! A repair must not discard intact data, or cause an outage that doing nothing would have avoided.

use std::os::unix::fs::PermissionsExt;

use metastore_data_directory::health::{CorruptionKind, Health, Restart};
use metastore_tests::cluster::ClusterOptions;
use metastore_tests::relay::{Direction, Link};

use super::*;
use crate::process::growth::write_until_member_has_purged;
use crate::support::member_id;

const REPAIRS: &str = "metastore_storage_repairs_total";

/// Reads of the members' SST files fail with `EIO` while this value exists.
struct ReadErrors(Vec<Child>);

impl ReadErrors {
    async fn inject(members: &[&Member]) -> Self {
        let mut errors = Self(Vec::new());
        for member in members {
            let directory = member.data_dir().join("member");
            let mut tables = files(&directory.join("store"), ".sst");
            // A scrub reads the same files through hard links.
            for table in tables.clone() {
                let scrubs = (0..20).map(|number| format!("snapshot/unfinished-{number}"));
                tables.extend(
                    scrubs.map(|scrub| directory.join(scrub).join(table.file_name().unwrap())),
                );
            }
            errors.0.push(inject_eio(member, "pread64", &tables));
            let threads = format!("/proc/{}/task", member.process_id().unwrap());
            eventually("strace has attached to all threads", TIMEOUT, || async {
                let is_traced = fs::read_dir(&threads).unwrap().flatten().all(|thread| {
                    let status = fs::read_to_string(thread.path().join("status"));
                    !status.unwrap_or_default().contains("TracerPid:\t0")
                });
                is_traced.then_some(()).ok_or_else(String::new)
            })
            .await;
        }
        errors
    }
}

impl Drop for ReadErrors {
    fn drop(&mut self) {
        for strace in &mut self.0 {
            strace.kill().unwrap();
            strace.wait().unwrap();
        }
    }
}

/// Returns a cluster whose cold value is only on disk, and its leader and two followers.
async fn cold_cluster(flags: &[&str]) -> (Cluster, [usize; 3]) {
    let cluster = filled_cluster(&[EARLY_PURGE_FLAGS, &[NO_HASH_CHECK], flags].concat()).await;
    let leader = cluster.leader().await;
    (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

async fn fail_one_read(member: &Member) {
    let _errors = ReadErrors::inject(&[member]).await;
    let failure = member
        .client()
        .get_serializable(COLD_KEY)
        .await
        .unwrap_err();
    assert_eq!(failure.code(), Code::Unavailable, "{failure}");
}

/// Makes the member's next start run under strace, which fails the first read of its Raft log.
fn fail_first_log_read(member: &mut Member) {
    let script = member.data_dir().with_file_name("with-read-error");
    let segment = segments(&member.data_dir().join("member")).remove(0);
    let text = format!(
        "#!/bin/sh\nexec '{}' --daemonize --quiet=all --output=/dev/null --trace=pread64 \
         --inject=pread64:error=EIO:when=1 '--trace-path={}' '{}' \"$@\"\n",
        binaries::strace().display(),
        segment.display(),
        Binary::MetaStore.path().display(),
    );
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    member.set_executable(script);
}

fn assert_nothing_is_quarantined(member: &Member) {
    let directory = member.data_dir().join("member");
    let log_directory = newest_segment(&directory).parent().unwrap().to_owned();
    for parent in [directory, log_directory] {
        assert!(!parent.join("damaged-1").exists(), "{}", parent.display());
    }
}

/// Asserts that the running members recover without a repair, and have the acknowledged `key`.
async fn assert_recovers_without_repair(cluster: &Cluster, key: &'static str) {
    for member in cluster
        .members
        .iter()
        .filter(|member| member.process_id().is_some())
    {
        assert_heals(member, "transient read error").await;
        assert!(member.client().get(key).await.unwrap().0.is_some());
        assert_eq!(member.metric(REPAIRS), 0.0);
        assert_nothing_is_quarantined(member);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn transient_read_errors_on_two_members_lose_nothing_while_the_third_lags() {
    with_test_timeout(async {
        let (mut cluster, [leader, follower, lagging]) = cold_cluster(&[]).await;
        cluster.members[lagging].kill();
        cluster.members[leader]
            .client()
            .put("missed", "write")
            .await
            .unwrap();

        // The transaction reads the value on the apply thread, which stops both members.
        let pair = [&cluster.members[leader], &cluster.members[follower]];
        let errors = ReadErrors::inject(&pair).await;
        let compare = pb::Compare {
            key: COLD_KEY.into(),
            target: pb::compare::CompareTarget::Value.into(),
            target_union: Some(pb::compare::TargetUnion::Value("other".into())),
            ..pb::Compare::default()
        };
        let put = pb::PutRequest {
            key: "unused".into(),
            ..pb::PutRequest::default()
        };
        let put = pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put)),
        };
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: vec![put],
            failure: vec![],
        };
        pair[0].client().kv.txn(txn).await.unwrap_err();
        for member in pair {
            wait_for_log(member, &["restarting to verify or repair the storage"]).await;
        }
        drop(errors);

        cluster.members[lagging].respawn();
        assert_recovers_without_repair(&cluster, "missed").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn transient_read_errors_in_two_logs_at_startup_lose_nothing() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&[]).await;
        cluster.members.iter_mut().for_each(Member::kill);
        cluster.members[..2]
            .iter_mut()
            .for_each(fail_first_log_read);
        cluster.restart_all().await;

        for member in &cluster.members[..2] {
            wait_for_log(member, &["the error was transient", "Input/output error"]).await;
        }
        assert_recovers_without_repair(&cluster, "key39").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn transient_read_errors_restart_no_member_while_the_third_is_down() {
    with_test_timeout(async {
        let (mut cluster, [leader, follower, down]) = cold_cluster(&[]).await;
        cluster.members[down].kill();
        for member in [&cluster.members[leader], &cluster.members[follower]] {
            fail_one_read(member).await;
            wait_for_log(member, &["the error was transient"]).await;
            assert!(!member.log().contains("restarting"));
        }

        assert_recovers_without_repair(&cluster, "key39").await;
        cluster.members[follower]
            .client()
            .put("after", "it")
            .await
            .unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn all_members_recover_from_an_outage_of_shared_storage() {
    with_test_timeout(async {
        let (cluster, _) = cold_cluster(&[]).await;
        let errors = ReadErrors::inject(&cluster.members.iter().collect::<Vec<_>>()).await;
        for member in &cluster.members {
            member
                .client()
                .get_serializable(COLD_KEY)
                .await
                .unwrap_err();
        }
        for member in &cluster.members {
            wait_for_log(member, &["a scrub found corruption"]).await;
        }
        drop(errors);

        assert_recovers_without_repair(&cluster, "key39").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_leader_whose_reads_keep_failing_is_repaired() {
    with_test_timeout(async {
        let (cluster, [leader, ..]) = cold_cluster(SHORT_TIMEOUT_FLAGS).await;
        let member = &cluster.members[leader];
        let errors = ReadErrors::inject(&[member]).await;
        member
            .client()
            .get_serializable(COLD_KEY)
            .await
            .unwrap_err();
        eventually("the repair starts", 4 * TIMEOUT, || async {
            member
                .log()
                .contains("starting storage repair")
                .then_some(())
                .ok_or_else(String::new)
        })
        .await;
        drop(errors);

        assert_heals(member, "bad sector").await;
        assert_eq!(member.metric(REPAIRS), 1.0);
        cluster.assert_equal_hashes().await;
    })
    .await;
}

/// Adding a member makes the leader read its old entries, just when the cluster has two voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_applied_entries_does_not_block_a_member_replacement() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 2).await;
        fill(&cluster.members[0]).await;
        // Empty the caches of the logs.
        cluster.members.iter_mut().for_each(Member::kill);
        cluster.restart_all().await;
        let leader = cluster.leader().await;
        let directory = cluster.members[leader].data_dir().join("member");
        corrupt_cold_value(newest_segment(&directory).parent().unwrap());

        let options = LoadOptions {
            clients: 2,
            pause: Duration::from_millis(20),
            ..LoadOptions::default()
        };
        let load = Load::start(cluster.endpoints(), options);
        // The leader restarts for the purge, so the response to the addition may be lost.
        let learner = MemberBuilder::new(Binary::MetaStore).name("learner");
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![learner.peer_url()],
            is_learner: true,
        };
        eventually("the learner is added", TIMEOUT, || async {
            match cluster.members[leader]
                .client()
                .cluster
                .member_add(request.clone())
                .await
            {
                Err(error) if !error.message().contains("already exists") => Err(error.to_string()),
                _ => Ok(()),
            }
        })
        .await;
        let builders = cluster
            .members
            .iter()
            .map(Member::builder)
            .chain([&learner]);
        let initial_cluster = builders.map(MemberBuilder::initial_cluster_entry).collect();
        let _learner = learner.joining(initial_cluster).spawn();

        wait_for_log(
            &cluster.members[leader],
            &["the damaged Raft log entries were deleted"],
        )
        .await;
        load.wait_for_progress(5, "after the purge").await;
        load.stop_and_check().await;

        assert_heals(&cluster.members[leader], "applied entries purged").await;
        assert_nothing_is_quarantined(&cluster.members[leader]);
        assert!(scrub(&cluster.members[leader]).status.success());
    })
    .await;
}

/// The follower can vote only for a member that has kept its log's tail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_starts_with_damage_in_applied_entries_keeps_its_tail() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 2).await;
        fill(&cluster.members[0]).await;
        let leader = cluster.leader().await;
        let directory = cluster.members[leader].data_dir().join("member");
        // A scrub flushes the store, so the next write is only in the logs.
        assert!(scrub(&cluster.members[leader]).status.success());
        cluster.members[leader]
            .client()
            .put("unflushed", "write")
            .await
            .unwrap();
        cluster.members.iter_mut().for_each(Member::kill);

        corrupt_cold_value(newest_segment(&directory).parent().unwrap());
        cluster.restart_all().await;
        let member = &cluster.members[leader];
        assert_heals(member, "applied entries purged").await;
        assert!(member.client().get("unflushed").await.unwrap().0.is_some());
        assert!(!member.log().contains("acknowledged entries may be lost"));
        assert_nothing_is_quarantined(member);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_members_keep_their_files_while_the_intact_one_lags() {
    with_test_timeout(async {
        let (mut cluster, [leader, follower, lagging]) = cold_cluster(SHORT_TIMEOUT_FLAGS).await;
        cluster.members[lagging].kill();
        cluster.members[leader]
            .client()
            .put("missed", "write")
            .await
            .unwrap();
        let mut manifests = Vec::new();
        for index in [leader, follower] {
            cluster.members[index].kill();
            let directory = cluster.members[index].data_dir().join("member");
            let manifest = database_file(&directory, "MANIFEST");
            manifests.push((manifest.clone(), fs::read(&manifest).unwrap()));
            remove(&manifest);
        }

        cluster.members.iter_mut().for_each(Member::respawn);
        for index in [leader, follower] {
            wait_for_log(&cluster.members[index], &["keeping all files"]).await;
        }

        // One store becomes readable again. That member is elected, and the other is repaired.
        let (manifest, bytes) = manifests.remove(0);
        fs::write(manifest, bytes).unwrap();
        for member in &cluster.members {
            assert_heals(member, "one store is back").await;
            assert!(member.client().get("missed").await.unwrap().0.is_some());
        }
        assert_nothing_is_quarantined(&cluster.members[leader]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_rebuild_keeps_the_snapshot() {
    with_test_timeout(async {
        let mut member = single_member(EARLY_PURGE_FLAGS).await;
        wait_for_snapshot(&member).await;
        member.terminate().await;
        let store = member.data_dir().join("member/store");
        fs::remove_dir_all(&store).unwrap();

        // A directory in place of the temporary file fails the last write of the rebuild.
        let obstacle = store.join("CURRENT.tmp");
        fs::create_dir_all(&obstacle).unwrap();
        member.respawn();
        assert_exits_with(&mut member, "switch to a new store").await;

        fs::remove_dir(obstacle).unwrap();
        member.restart().await;
        assert_heals(&member, "rebuild resumed").await;
    })
    .await;
}

/// A member that has lost its log waits two election timeouts for its repair. With this timeout, it
/// has by then been connected for long enough to count in the check of a membership change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_healthy_member_cannot_be_removed_while_another_is_under_repair() {
    with_test_timeout(async {
        let mut cluster = filled_cluster(&["--election-timeout=4000"]).await;
        let leader = cluster.leader().await;
        let damaged = (leader + 1) % 3;
        let healthy = (leader + 2) % 3;
        let request = pb::MemberRemoveRequest {
            id: member_id(&cluster.members[healthy]).await,
        };
        cluster.members[damaged].terminate().await;
        let directory = cluster.members[damaged].data_dir().join("member");
        segments(&directory)
            .iter()
            .for_each(|segment| remove(segment));
        cluster.members[damaged].respawn();
        wait_for_log(
            &cluster.members[damaged],
            &["acknowledged entries may be lost"],
        )
        .await;

        let client = cluster.members[leader].client();
        eventually("the member is removed", TIMEOUT, || async {
            let removal = client.cluster.clone().member_remove(request).await;
            removal.map_err(|error| error.to_string())
        })
        .await;
        assert!(
            cluster.members[damaged]
                .log()
                .contains("finished storage repair")
        );
        client.put("after", "it").await.unwrap();
    })
    .await;
}

/// Leaves the record of a process whose store has failed a read, a scrub, and then a write.
fn record_damaged_store(member: &Member) {
    let health = Health::open(&member.data_dir().join("member"), Vec::new()).unwrap();
    health.report(CorruptionKind::Store, "a background error");
    health.record_failed_verification(health.corruption().as_ref());
    assert!(health.record_restart(Restart::Failed, "a background error"));
}

/// RocksDB repeats one failed read of a compaction until it is reopened.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failures_within_one_process_do_not_quarantine_an_intact_store() {
    with_test_timeout(async {
        let mut member = single_member(&[]).await;
        member.terminate().await;
        record_damaged_store(&member);

        member.restart().await;
        assert_heals(&member, "sticky error").await;
        assert_nothing_is_quarantined(&member);
    })
    .await;
}

/// Damages the store of a running member, and waits until the member has confirmed that.
async fn damage_running_store(member: &Member) {
    // A scrub flushes the store, which puts the cold value into an SST file.
    assert!(scrub(member).status.success());
    corrupt_cold_value(&member.data_dir().join("member/store"));
    assert!(!scrub(member).status.success());
    wait_for_log(member, &["confirmed storage corruption"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_member_keeps_its_files_while_the_quorum_needs_it() {
    with_test_timeout(async {
        let (mut cluster, [leader, follower, down]) = cold_cluster(&[]).await;
        cluster.members[down].kill();
        cluster.members[leader]
            .client()
            .put("missed", "write")
            .await
            .unwrap();
        damage_running_store(&cluster.members[follower]).await;
        wait_for_log(&cluster.members[follower], &["form an up-to-date quorum"]).await;
        assert_nothing_is_quarantined(&cluster.members[follower]);

        cluster.members[down].respawn();
        wait_for_log(&cluster.members[follower], &["finished storage repair"]).await;
        assert_heals(&cluster.members[follower], "the third member is back").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_snapshot_from_the_leader_ends_a_pending_repair() {
    with_test_timeout(async {
        // The damaged member may not restart for its repair while the third is down.
        let (mut cluster, [leader, follower, third]) = cold_cluster(&[]).await;
        cluster.members[third].kill();
        damage_running_store(&cluster.members[follower]).await;
        wait_for_log(&cluster.members[follower], &["form an up-to-date quorum"]).await;

        cluster.members[follower].kill();
        cluster.members[third].restart().await;
        write_until_member_has_purged(&cluster.members[leader]).await;
        cluster.members[third].kill();
        cluster.members[follower].respawn();

        let member = &cluster.members[follower];
        assert_heals(member, "snapshot installed").await;
        assert_eq!(member.metric(REPAIRS), 1.0);
        assert_nothing_is_quarantined(member);
        assert!(scrub(member).status.success());
    })
    .await;
}

/// The leader waits for the distant member before it reports who has its entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_distant_member_does_not_postpone_a_repair() {
    with_test_timeout(async {
        let options = ClusterOptions {
            flags: vec![NO_HASH_CHECK.to_owned()],
            link: Some(Link::default()),
            ..ClusterOptions::new(Binary::MetaStore)
        };
        let cluster = Cluster::start_with_options(options, 3).await;
        let leader = cluster.leader().await;
        let follower = &cluster.members[(leader + 1) % 3];
        let distant = (leader + 2) % 3;
        fill(follower).await;

        let slow = Direction {
            latency: Duration::from_millis(200),
            ..Direction::default()
        };
        cluster.relays[distant].set(Link {
            requests: slow,
            responses: slow,
            ..Link::default()
        });
        let options = LoadOptions {
            clients: 2,
            pause: Duration::from_millis(20),
            ..LoadOptions::default()
        };
        let load = Load::start(vec![cluster.members[leader].endpoint()], options);

        damage_running_store(follower).await;
        wait_for_log(follower, &["finished storage repair"]).await;
        load.stop_and_check().await;
    })
    .await;
}

/// A package manager replaces the binary under the running member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn one_of_two_members_repairs_its_store_after_its_binary_is_deleted() {
    with_test_timeout(async {
        let mut cluster = Cluster::start_with(Binary::MetaStore, 2, &[NO_HASH_CHECK]).await;
        fill(&cluster.members[0]).await;
        let member = &mut cluster.members[0];
        let binary = member.data_dir().with_file_name("installed");
        copy(
            &fs::canonicalize(Binary::MetaStore.path()).unwrap(),
            &binary,
        );
        member.terminate().await;
        member.set_executable(binary.clone());
        member.restart().await;
        remove(&binary);

        damage_running_store(member).await;
        wait_for_log(member, &["finished storage repair"]).await;
        assert_heals(member, "two members").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn two_running_members_with_damaged_stores_both_heal() {
    with_test_timeout(async {
        let (cluster, [_, first, second]) = cold_cluster(&[]).await;
        let followers = [&cluster.members[first], &cluster.members[second]];
        for member in followers {
            assert!(scrub(member).status.success());
            corrupt_cold_value(&member.data_dir().join("member/store"));
        }
        for member in followers {
            assert!(!scrub(member).status.success());
        }

        for member in followers {
            wait_for_log(member, &["finished storage repair"]).await;
            assert_heals(member, "two damaged followers").await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_refuses_a_damaged_store() {
    with_test_timeout(async {
        let mut member = single_member(&[]).await;
        member.terminate().await;
        record_damaged_store(&member);

        member.add_flag("--force-new-cluster");
        member.respawn();
        assert_exits_with(&mut member, "metastoreutl recover").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_repair_does_not_resume_without_the_wal_volume() {
    with_test_timeout(async {
        let (mut cluster, [_, follower, _]) = cold_cluster(&[]).await;
        let member = &mut cluster.members[follower];
        member.terminate().await;
        let directory = member.data_dir().join("member");
        let [wal, unmounted] =
            ["wal", "unmounted"].map(|name| member.data_dir().with_file_name(name));
        fs::rename(newest_segment(&directory).parent().unwrap(), &wal).unwrap();
        member.add_flag(&format!("--wal-dir={}", wal.display()));

        // A file in place of the quarantine directory interrupts the repair.
        remove(&database_file(&directory, "MANIFEST"));
        fs::write(wal.join("damaged-1"), "").unwrap();
        member.respawn();
        assert_exits_with(member, "starting storage repair").await;
        remove(&wal.join("damaged-1"));

        fs::rename(&wal, &unmounted).unwrap();
        member.respawn();
        assert_exits_with(member, "mount its volume").await;

        fs::rename(&unmounted, &wal).unwrap();
        member.respawn();
        assert_heals(member, "the volume is back").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_leader_does_not_transfer_leadership_to_a_damaged_voter() {
    with_test_timeout(async {
        let (mut cluster, [leader, follower, down]) = cold_cluster(&[]).await;
        cluster.members[down].kill();
        cluster.members[leader]
            .client()
            .put("missed", "write")
            .await
            .unwrap();
        damage_running_store(&cluster.members[follower]).await;
        let damaged = format!("{:x}", member_id(&cluster.members[follower]).await);

        cluster.members[leader].terminate().await;
        let log = cluster.members[leader].log();
        let mut transfers = log
            .lines()
            .filter(|line| line.contains("leadership transfer finished"));
        assert!(!transfers.any(|line| line.contains(&damaged)), "{log}");
    })
    .await;
}
