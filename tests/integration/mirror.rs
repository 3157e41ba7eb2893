//! Live migration: a cluster mirrors a running etcd, serves its clients, and then cuts over.

#![allow(missing_docs, clippy::unwrap_used)]

mod faults;
mod identity;
mod list_append;

use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::load::{Load, LoadOptions};
use metastore_tests::member::free_port;
use metastore_tests::{
    Binary, Client, Cluster, Member, MemberBuilder, binaries, eventually, with_test_timeout,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::support::{
    compact, delete, ensure, grant, put_txn, restart_with_flag, retry, revoke, wait_for_log,
    watch_requests,
};

const TEST_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a change may take to be mirrored on a busy machine.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a metastorectl command wrapped in `timeout`, because a test blocked on a child process
/// cannot be cancelled.
fn ctl_command() -> Command {
    let mut command = Command::new("timeout");
    command
        .arg(
            metastore_tests::scaled_timeout(TEST_TIMEOUT / 2)
                .as_secs()
                .to_string(),
        )
        .arg(binaries::metastorectl());
    command
}

/// Starts a single-member cluster that mirrors `source`.
async fn start_mirror(source: &Member) -> Cluster {
    start_mirror_of(&source.endpoint()).await
}

async fn start_mirror_of(endpoints: &str) -> Cluster {
    Cluster::start_with(
        Binary::MetaStore,
        1,
        &[&format!("--mirror-endpoints={endpoints}")],
    )
    .await
}

async fn start_three_member_mirror(source: &Member) -> Cluster {
    let mut cluster = start_mirror(source).await;
    for _ in 1..3 {
        cluster.add_member(false).await;
    }
    cluster
}

fn ctl_at(endpoints: &str, arguments: &[&str]) -> Output {
    ctl_command()
        .arg(format!("--endpoints={endpoints}"))
        .args(arguments)
        .output()
        .unwrap()
}

fn spawn_ctl(endpoints: String, arguments: &'static [&'static str]) -> JoinHandle<Output> {
    std::thread::spawn(move || ctl_at(&endpoints, arguments))
}

fn metastorectl(cluster: &Cluster, arguments: &[&str]) -> Output {
    ctl_at(&cluster.endpoints().join(","), arguments)
}

#[track_caller]
fn assert_ctl_succeeds(cluster: &Cluster, arguments: &[&str]) {
    let output = metastorectl(cluster, arguments);
    assert!(output.status.success(), "{output:?}");
    eprintln!("{}", String::from_utf8_lossy(&output.stdout));
}

#[track_caller]
fn assert_ctl_fails(cluster: &Cluster, arguments: &[&str], message: &str) {
    let output = metastorectl(cluster, arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && stderr.contains(message),
        "{output:?}"
    );
}

async fn retry_ctl(cluster: &Cluster, arguments: &[&str]) {
    eventually(
        &format!("{arguments:?} succeeds"),
        MIRROR_TIMEOUT,
        || async {
            let output = metastorectl(cluster, arguments);
            if output.status.success() {
                Ok(())
            } else {
                Err(format!("{output:?}"))
            }
        },
    )
    .await;
}

async fn wait_for_expiry(client: &Client, key: &'static str) {
    eventually("the key's lease expires", MIRROR_TIMEOUT, || async {
        client
            .get(key)
            .await
            .unwrap()
            .0
            .map_or(Ok(()), |pair| Err(format!("{pair:?}")))
    })
    .await;
}

pub async fn put_with_lease(client: &Client, key: impl Into<Bytes>, lease: i64) {
    let request = pb::PutRequest {
        key: key.into(),
        value: "value".into(),
        lease,
        ..Default::default()
    };
    client.kv.clone().put(request).await.unwrap();
}

async fn leases(client: &Client) -> Vec<i64> {
    let response = client
        .lease
        .clone()
        .lease_leases(pb::LeaseLeasesRequest {})
        .await
        .unwrap();
    let mut ids: Vec<i64> = response
        .get_ref()
        .leases
        .iter()
        .map(|lease| lease.id)
        .collect();
    ids.sort_unstable();
    ids
}

async fn wait_for_leases(reason: &str, client: &Client, expected: &[i64]) {
    eventually(reason, MIRROR_TIMEOUT, || async {
        let actual = leases(client).await;
        ensure(actual == expected, format!("{actual:?}"))
    })
    .await;
}

/// Waits until the mirror has the source's history, up to its latest revision, and the same leases.
pub async fn assert_in_sync(source: &Client, mirror: &Client) {
    // Pass an explicit revision, because etcd 3.5 does not report which revision it hashed.
    let revision = source.status().await.unwrap().header.unwrap().revision;
    let expected = source.hash_kv(revision).await.unwrap();

    eventually(
        "the mirror has the source's hash",
        MIRROR_TIMEOUT,
        || async {
            let actual = mirror.hash_kv(revision).await;
            let actual = actual.map_err(|status| status.to_string())?;
            let fingerprint = |hash: &pb::HashKvResponse| (hash.hash, hash.compact_revision);
            ensure(
                fingerprint(&actual) == fingerprint(&expected),
                format!("{actual:?} instead of {expected:?}"),
            )
        },
    )
    .await;

    eventually(
        "the mirror has the source's leases",
        MIRROR_TIMEOUT,
        || async {
            let expected = leases(source).await;
            let actual = leases(mirror).await;
            if actual == expected {
                Ok(())
            } else {
                Err(format!("{actual:?} instead of {expected:?}"))
            }
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_mirror_stays_in_sync_through_restarts_on_both_sides() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::Etcd).await;
        let etcd = source.client();
        grant(&etcd, 7, 600).await;
        put_with_lease(&etcd, "leased", 7).await;
        for number in 0..50 {
            etcd.put(format!("key{}", number % 7), format!("{number}"))
                .await
                .unwrap();
        }

        let mut cluster = start_mirror(&source).await;
        assert_in_sync(&etcd, &cluster.members[0].client()).await;
        let header = |status: pb::StatusResponse| status.header.unwrap();
        let expected = header(etcd.status().await.unwrap());
        let actual = header(cluster.members[0].client().status().await.unwrap());
        assert_eq!(actual.cluster_id, expected.cluster_id);
        assert_ne!(actual.member_id, expected.member_id);

        for _ in 1..3 {
            cluster.add_member(false).await;
        }
        let load = Load::start(vec![source.endpoint()], LoadOptions::default());
        load.wait_for_progress(200, "the load runs").await;
        grant(&etcd, 8, 600).await;
        put_with_lease(&etcd, "leased", 8).await;
        revoke(&etcd, 7).await;
        let leader = cluster.leader().await;
        cluster.members[leader].kill();
        load.wait_for_progress(200, "the load continues").await;
        source.kill();
        source.restart().await;
        let etcd = source.client();
        load.wait_for_progress(200, "etcd is back").await;
        cluster.restart_all().await;
        load.stop_and_check().await;
        // Compact only now: compacting revisions that are not mirrored yet would stall the mirror
        // permanently.
        assert_in_sync(&etcd, &cluster.members[0].client()).await;
        let revision = header(etcd.status().await.unwrap()).revision;
        compact(&etcd, revision - 100).await;
        for client in cluster.clients() {
            assert_in_sync(&etcd, &client).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn writes_are_forwarded_to_etcd_and_mirrored_back() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let etcd = source.client();
        for number in 0..20 {
            etcd.put("before", format!("{number}")).await.unwrap();
        }
        compact(&etcd, 15).await;

        let mut cluster = start_mirror(&source).await;
        cluster.add_member(false).await;

        for (number, client) in cluster.clients().iter().enumerate() {
            let key = format!("key{number}");
            let revision = client.put(key.clone(), "value").await.unwrap();
            // Read-your-writes holds even for a serializable read, which does not contact the
            // source.
            let (pair, _) = client.get_serializable(key.clone()).await.unwrap();
            assert_eq!(pair.unwrap().mod_revision, revision);
            assert_eq!(
                etcd.get(key).await.unwrap().0.unwrap().mod_revision,
                revision
            );
        }

        // A linearizable read sees writes made directly to the source.
        let revision = etcd.put("other", "value").await.unwrap();
        for client in cluster.clients() {
            let (pair, _) = client.get("other").await.unwrap();
            assert_eq!(pair.unwrap().mod_revision, revision);
        }

        let client = cluster.members[1].client();
        grant(&client, 9, 5).await;
        put_with_lease(&client, "short", 9).await;
        assert_eq!(leases(&etcd).await, [9]);
        wait_for_expiry(&client, "short").await;
        assert_in_sync(&etcd, &client).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_cutover_is_aborted_if_the_leader_dies_and_can_be_retried() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::Etcd).await;
        let mut cluster = start_three_member_mirror(&source).await;
        let load = Load::start(cluster.endpoints(), LoadOptions::default());
        load.wait_for_progress(100, "the load runs through the mirror")
            .await;
        // A cutover blocks writes, and then fences the source by raising a CORRUPT alarm there.
        // Pausing the source holds the cutover at that step.
        source.pause();
        let leader = cluster.leader().await;
        let endpoint = cluster.members[leader].endpoint();
        let cutover = spawn_ctl(endpoint, &["cutover", "--max-pause=1m"]);
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.members[leader].kill();
        source.resume();
        assert!(!cutover.join().unwrap().status.success());
        load.wait_for_progress(100, "writes go to etcd again").await;
        cluster.restart_all().await;
        // The killed leader never reported which of the latest writes it had forwarded, so the
        // mirror attributes those writes to clients that write directly to etcd.
        retry_ctl(&cluster, &["cutover", "--accept-direct-writers"]).await;
        drop(source);
        load.wait_for_progress(100, "the load continues without etcd")
            .await;
        load.stop_and_check().await;
    })
    .await;
}

/// Injects a fault into etcd or the mirror's leader during a cutover. `METASTORE_CUTOVER_ROUNDS`
/// repeats the test.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_failure_during_cutover_neither_loses_nor_duplicates_writes() {
    /// The approximate duration of the cutover command.
    const CUTOVER_MILLISECONDS: u64 = 120;
    let rounds = std::env::var("METASTORE_CUTOVER_ROUNDS");
    let rounds = rounds.map_or(1, |rounds| rounds.parse().unwrap());
    let mut random = StdRng::seed_from_u64(metastore_tests::seed());
    for round in 0..rounds {
        let delay = Duration::from_millis(random.random_range(0..CUTOVER_MILLISECONDS));
        let victim = ["etcd", "the leader", "the leader, temporarily,"][random.random_range(0..3)];
        eprintln!("round {round}: {victim} fails after {delay:?}");
        with_test_timeout(TEST_TIMEOUT, fail_during_cutover(delay, victim)).await;
    }
}

async fn fail_during_cutover(delay: Duration, victim: &str) {
    let mut source = Member::start(Binary::Etcd).await;
    let mut cluster = start_three_member_mirror(&source).await;
    let load = Load::start(cluster.endpoints(), LoadOptions::default());
    load.wait_for_progress(100, "the load runs through the mirror")
        .await;

    let leader = cluster.leader().await;
    let endpoint = cluster.members[leader].endpoint();
    let cutover = spawn_ctl(endpoint, &["cutover"]);
    tokio::time::sleep(delay).await;
    match victim {
        "etcd" => {
            source.kill();
            source.restart().await;
        }
        "the leader" => cluster.members[leader].kill(),
        _ => {
            cluster.members[leader].pause();
            tokio::time::sleep(Duration::from_secs(3)).await;
            cluster.members[leader].resume();
        }
    }

    let first_cutover = cutover.join().unwrap();
    eprintln!(
        "{}",
        String::from_utf8_lossy(&[first_cutover.stdout, first_cutover.stderr].concat())
    );

    load.wait_for_progress(100, "writes continue").await;
    cluster.restart_all().await;
    eventually("the cutover succeeds", MIRROR_TIMEOUT, || async {
        let output = metastorectl(&cluster, &["cutover", "--accept-direct-writers"]);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure(
            output.status.success() || text.contains("has already cut over"),
            text,
        )
    })
    .await;

    let error = source.client().put("late", "value").await.unwrap_err();
    assert!(error.message().contains("corrupt"), "{error}");
    drop(source);
    load.wait_for_progress(100, "the load continues without etcd")
        .await;
    load.stop_and_check().await;
}

/// The delete is a single revision, far larger than the maximum request size.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_very_large_revision_is_mirrored() {
    // The keys are long and few, because etcd fills a watch fragment in time quadratic in its event
    // count.
    const KEYS: usize = 5000;
    with_test_timeout(TEST_TIMEOUT, async {
        let source = MemberBuilder::new(Binary::Etcd).flag("--max-txn-ops=5000");
        let source = source.start().await;
        let etcd = source.client();
        let cluster = start_mirror(&source).await;
        let key_padding = "n".repeat(1100);
        let keys: Vec<String> = (0..KEYS)
            .map(|number| format!("big/{number}/{key_padding}"))
            .collect();
        for keys in keys.chunks(1000) {
            etcd.kv
                .clone()
                .txn(put_txn(keys.iter().cloned(), 0))
                .await
                .unwrap();
        }
        delete(&etcd, "big/", "big0").await;
        let mirror = cluster.members[0].client();
        assert_in_sync(&etcd, &mirror).await;
        mirror.put("after", "value").await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn new_keys_are_limited_in_length_only_after_the_cutover() {
    with_test_timeout(TEST_TIMEOUT, async {
        let long_key = |number: u8| vec![number; 70_000];
        let source = Member::start(Binary::Etcd).await;
        source.client().put(long_key(1), "seeded").await.unwrap();
        let cluster = start_mirror(&source).await;
        let mirror = cluster.members[0].client();
        mirror.put(long_key(2), "forwarded").await.unwrap();

        retry_ctl(&cluster, &["cutover"]).await;
        for number in [1, 2] {
            mirror.put(long_key(number), "updated").await.unwrap();
        }
        let status = mirror.put(long_key(3), "").await.unwrap_err();
        assert!(status.message().contains("--max-key-bytes"), "{status}");
    })
    .await;
}

/// A revision above the peer message limit would block Raft replication, so the mirror must not
/// propose it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_revision_too_large_to_replicate_stalls_the_mirror() {
    const KEYS: usize = 200;
    const KEY_BYTES: usize = 1_400_000;

    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let etcd = source.client();
        let cluster = start_mirror(&source).await;

        let key_padding = "n".repeat(KEY_BYTES);
        // With keys this large, etcd can time out. The puts and the delete are idempotent, so retry
        // them.
        for number in 0..KEYS {
            retry("the key is written", MIRROR_TIMEOUT, || {
                etcd.put(format!("key{number}{key_padding}"), "")
            })
            .await;
        }

        let delete = pb::DeleteRangeRequest {
            key: "key".into(),
            range_end: "kez".into(),
            ..Default::default()
        };
        eventually("the keys are deleted", MIRROR_TIMEOUT, || async {
            etcd.kv
                .clone()
                .delete_range(delete.clone())
                .await
                .map_err(|error| error.to_string())
        })
        .await;

        let mirror = cluster.members[0].client();
        faults::assert_rejects_writes(&mirror, &etcd, "above the peer message limit").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn only_one_mirror_can_cut_over_and_a_later_mirror_fails_to_start() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let mirrors = [start_mirror(&source).await, start_mirror(&source).await];
        let endpoints = mirrors
            .each_ref()
            .map(|mirror| mirror.members[0].endpoint());
        let cutovers = endpoints.map(|endpoint| spawn_ctl(endpoint, &["cutover"]));
        let succeeded = cutovers.map(|cutover| cutover.join().unwrap().status.success());
        assert_ne!(succeeded, [true, true]);
        if succeeded == [false, false] {
            retry_ctl(&mirrors[0], &["cutover"]).await;
        }
        let late_mirror = MemberBuilder::new(Binary::MetaStore)
            .flag(format!("--mirror-endpoints={}", source.endpoint()));
        let (status, log) = late_mirror.run_until_exit().await;
        assert!(
            !status.success() && log.contains("has a CORRUPT alarm"),
            "{log}"
        );
    })
    .await;
}

/// Under kubeadm, MetaStore ends up with etcd's flags, including its data directory.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_directory_of_a_fenced_etcd_is_not_imported() {
    with_test_timeout(TEST_TIMEOUT, async {
        // This etcd commits its database when it stops. After a kill, only its log has the alarm.
        let builder = MemberBuilder::new(Binary::Etcd).flag("--backend-batch-interval=1h");
        // It does not set its storage version before that either, which `start` would wait for.
        let mut source = builder.spawn();
        source.wait_for_ready_log().await;
        let importer = source.builder().clone().binary(Binary::MetaStore);
        source.client().put("key", "old").await.unwrap();
        let mirror = start_mirror(&source).await;
        retry_ctl(&mirror, &["cutover"]).await;

        let assert_rejected = async || {
            let (status, log) = importer.clone().run_until_exit().await;
            assert!(!status.success() && log.contains("is stale"), "{log}");
        };
        source.kill();
        assert_rejected().await;

        // A fenced etcd starts, but serves no reads.
        source.respawn();
        source.wait_for_ready_log().await;
        source.terminate().await;
        assert_rejected().await;

        // A disarmed fence is no obstacle, and neither is an alarm of etcd's own. After a restore,
        // that has the ID of a member that no longer exists.
        source.respawn();
        source.wait_for_ready_log().await;
        let disarmed = ctl_at(&source.endpoint(), &["alarm", "disarm"]);
        assert!(disarmed.status.success(), "{disarmed:?}");
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate as i32,
            member_id: 0x8e9e_05c5_2164_694d,
            alarm: pb::AlarmType::Corrupt as i32,
        };
        source.client().maintenance.alarm(alarm).await.unwrap();
        source.kill();

        let mut imported = importer.spawn();
        imported.wait_for_ready_log().await;
        let (pair, _) = imported.client().get("key").await.unwrap();
        assert_eq!(pair.unwrap().value, "old");
    })
    .await;
}

/// The source is another MetaStore cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_warm_standby_cuts_over_after_the_source_is_lost() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::MetaStore).await;
        let client = source.client();
        grant(&client, 7, 600).await;
        put_with_lease(&client, "leased", 7).await;
        let standby = start_mirror(&source).await;
        let last_revision = client.put("last", "value").await.unwrap();
        assert_in_sync(&client, &standby.members[0].client()).await;
        source.kill();
        let cutover_output = metastorectl(&standby, &["cutover"]);
        assert!(!cutover_output.status.success());
        assert_ctl_succeeds(&standby, &["cutover", "--accept-data-loss"]);
        let client = standby.members[0].client();
        assert_eq!(
            client.put("next", "value").await.unwrap(),
            last_revision + 1
        );
        assert_eq!(leases(&client).await, [7]);
    })
    .await;
}

/// The new member receives a snapshot and log entries from the time before the cutover.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_joins_after_the_cutover_needs_no_source() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::MetaStore).await;
        let client = source.client();
        client.put("imported", "value").await.unwrap();
        let endpoints = format!("--mirror-endpoints={}", source.endpoint());
        let flags = [&endpoints, "--max-learners=2"];
        let mut cluster = Cluster::start_with(Binary::MetaStore, 1, &flags).await;

        // The first member builds a snapshot for the second, and keeps it for later ones.
        cluster.add_member(true).await;
        for number in 0..200 {
            client.put(format!("k{number}"), "value").await.unwrap();
        }
        assert_in_sync(&client, &cluster.members[0].client()).await;
        source.kill();
        let output = ctl_at(
            &cluster.members[0].endpoint(),
            &["cutover", "--accept-data-loss"],
        );
        assert!(output.status.success(), "{output:?}");

        cluster.options.flags = vec!["--max-learners=2".to_owned()];
        let (index, _) = cluster.add_member(true).await;
        let output = ctl_at(
            &cluster.members[index].endpoint(),
            &["get", "--consistency=s", "--print-value-only", "k199"],
        );
        assert_eq!(String::from_utf8_lossy(&output.stdout), "value\n");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn root_can_log_in_to_cut_over_after_the_source_is_lost() {
    with_test_timeout(TEST_TIMEOUT, async {
        let root = "--user=root:secret";
        let mut source = Member::start(Binary::MetaStore).await;
        for arguments in [
            &["put", "key", "value"][..],
            &["user", "add", "root:secret"],
            &["user", "grant-role", "root", "root"],
            &["auth", "enable"],
        ] {
            let output = ctl_at(&source.endpoint(), arguments);
            assert!(output.status.success(), "{output:?}");
        }

        let dir = tempfile::tempdir().unwrap();
        let password_file = dir.path().join("password");
        std::fs::write(&password_file, "secret\n").unwrap();
        let flags = [
            &format!("--mirror-endpoints={}", source.endpoint()),
            &format!("--mirror-password-file={}", password_file.display()),
            &format!("--root-password-file={}", password_file.display()),
            "--mirror-user=root",
            "--mirror-allow-anonymous-clients",
        ];
        let mut standby = Cluster::start_with(Binary::MetaStore, 1, &flags).await;
        retry_ctl(&standby, &[root, "get", "key"]).await;

        // The member must also be able to start without its source.
        source.kill();
        standby.members[0].kill();
        standby.members[0].respawn();
        retry_ctl(&standby, &[root, "get", "--consistency=s", "key"]).await;

        let wrong_password = ["--user=root:wrong", "cutover", "--accept-data-loss"];
        let output = metastorectl(&standby, &wrong_password);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("authentication failed"), "{error}");

        assert_ctl_succeeds(&standby, &[root, "cutover", "--accept-data-loss"]);
        assert_ctl_succeeds(&standby, &[root, "put", "next", "value"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn users_and_permissions_are_mirrored() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let run = |endpoint: String, arguments: &[&str]| {
            let output = ctl_at(&endpoint, arguments);
            (
                output.status.success(),
                String::from_utf8_lossy(&output.stderr).into_owned(),
            )
        };
        let on_source = |arguments: &[&str]| {
            let (succeeded, text) = run(source.endpoint(), arguments);
            assert!(succeeded, "{arguments:?}: {text}");
        };
        on_source(&["user", "add", "root:secret"]);
        on_source(&["user", "grant-role", "root", "root"]);
        on_source(&["user", "add", "alice:apple"]);
        on_source(&["role", "add", "fruit"]);
        on_source(&[
            "role",
            "grant-permission",
            "fruit",
            "readwrite",
            "fruit/",
            "--prefix",
        ]);
        on_source(&["user", "grant-role", "alice", "fruit"]);
        on_source(&["auth", "enable"]);

        let dir = tempfile::tempdir().unwrap();
        let password_file = dir.path().join("password");
        std::fs::write(&password_file, "secret\n").unwrap();
        let flags = [
            format!("--mirror-endpoints={}", source.endpoint()),
            "--mirror-user=root".to_owned(),
            "--mirror-allow-anonymous-clients".to_owned(),
            format!("--mirror-password-file={}", password_file.display()),
        ];
        let flags = flags.each_ref().map(String::as_str);
        let cluster = Cluster::start_with(Binary::MetaStore, 1, &flags).await;
        let endpoint = cluster.members[0].endpoint();
        let on_mirror = |arguments: &[&str]| run(endpoint.clone(), arguments);
        let alice = "--user=alice:apple";
        let root = "--user=root:secret";
        assert_eq!(
            on_mirror(&[alice, "put", "fruit/plum", "1"]),
            (true, String::new())
        );
        let denied = on_mirror(&[alice, "put", "meat", "1"]);
        assert!(denied.1.contains("permission denied"), "{denied:?}");
        let anonymous = on_mirror(&["put", "fruit/plum", "1"]);
        assert!(anonymous.1.contains("user name is empty"), "{anonymous:?}");

        // A client brings its token from the source, whose log is longer. It must be told to log in
        // again before it gives up, which Patroni does after 3 s.
        let mut range = tonic::Request::new(pb::RangeRequest {
            key: "fruit/plum".into(),
            ..Default::default()
        });
        let token = "abcdefghijklmnop.1000000".parse().unwrap();
        range.metadata_mut().insert("token", token);
        range.set_timeout(Duration::from_secs(5));
        let rejected = cluster.members[0]
            .client()
            .kv
            .range(range)
            .await
            .unwrap_err();
        assert_eq!(rejected.code(), tonic::Code::Unauthenticated, "{rejected}");

        // Change users through the mirror, and directly on the source.
        assert_eq!(
            on_mirror(&[root, "user", "add", "bob:bean"]),
            (true, String::new())
        );
        on_source(&[root, "user", "grant-role", "bob", "fruit"]);
        let bob = "--user=bob:bean";
        retry_ctl(&cluster, &[bob, "put", "fruit/fig", "1"]).await;
        on_source(&[bob, "get", "fruit/fig"]);
        on_source(&[root, "user", "revoke-role", "bob", "fruit"]);
        eventually("bob may no longer write", MIRROR_TIMEOUT, || async {
            match on_mirror(&[bob, "put", "fruit/fig", "late"]) {
                (false, text) if text.contains("permission denied") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        on_source(&[root, "user", "grant-role", "bob", "fruit"]);
        // A token must not outlive its user, even if a new user has the same name.
        let client = cluster.members[0].client();
        let login = pb::AuthenticateRequest {
            name: "bob".into(),
            password: "bean".into(),
        };
        let auth = pb::auth_client::AuthClient::connect(endpoint.clone()).await;
        let token = auth
            .unwrap()
            .authenticate(login)
            .await
            .unwrap()
            .into_inner()
            .token;
        on_source(&[root, "user", "delete", "bob"]);
        on_source(&[root, "user", "add", "bob:bean"]);
        on_source(&[root, "user", "grant-role", "bob", "fruit"]);
        eventually("the old token is invalid", MIRROR_TIMEOUT, || async {
            let range = pb::RangeRequest {
                key: "fruit/fig".into(),
                ..Default::default()
            };
            let mut request = tonic::Request::new(range);
            request
                .metadata_mut()
                .insert("token", token.parse().unwrap());
            match client.kv.clone().range(request).await {
                Err(status) if status.code() == tonic::Code::Unauthenticated => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        retry_ctl(&cluster, &[root, "cutover"]).await;
        drop(source);
        assert_eq!(
            on_mirror(&[bob, "put", "fruit/fig", "2"]),
            (true, String::new())
        );
        assert!(!on_mirror(&[bob, "put", "meat", "2"]).0);
        assert!(!on_mirror(&[alice, "cutover"]).0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_cutover_under_load_loses_no_write() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let etcd = source.client();
        grant(&etcd, 7, 600).await;
        put_with_lease(&etcd, "leased", 7).await;
        let mut cluster = start_three_member_mirror(&source).await;
        let load = Load::start(cluster.endpoints(), LoadOptions::default());
        load.wait_for_progress(50, "the load runs through the mirror")
            .await;

        assert_ctl_succeeds(&cluster, &["cutover", "--dry-run"]);
        assert_ctl_succeeds(&cluster, &["cutover"]);
        load.wait_for_progress(50, "the load continues without etcd")
            .await;

        let last_revision = etcd.get("leased").await.unwrap().1;
        let error = etcd.put("late", "value").await.unwrap_err();
        assert!(error.message().contains("corrupt"), "{error}");
        let expected = etcd.hash_kv(last_revision).await.unwrap();
        let actual = cluster.members[0]
            .client()
            .hash_kv(last_revision)
            .await
            .unwrap();
        assert_eq!(actual.hash, expected.hash);
        drop(source);
        let history = load.stop_and_check().await;
        assert!(!history.operations.is_empty());
        cluster.restart_all().await;
        assert_eq!(leases(&cluster.members[0].client()).await, [7]);
        let text = String::from_utf8(metastorectl(&cluster, &["mirror", "status"]).stdout).unwrap();
        assert!(
            text.contains(&format!("after source revision {last_revision}")),
            "{text}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn direct_writers_block_a_cutover() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::Etcd).await;
        source.client().put("early", "value").await.unwrap();
        let mut cluster = start_mirror(&source).await;
        cluster.add_member(false).await;

        // Restart the source while it is idle: the mirror must notice that the source is back
        // without receiving a watch event.
        source.terminate().await;
        source.restart().await;
        let etcd = source.client();
        let dry_run = || metastorectl(&cluster, &["cutover", "--dry-run"]);
        retry_ctl(&cluster, &["cutover", "--dry-run"]).await;

        for client in cluster.clients() {
            client.put("forwarded", "value").await.unwrap();
        }
        grant(&etcd, 7, 4).await;
        put_with_lease(&cluster.members[0].client(), "short", 7).await;
        etcd.put("past", "value").await.unwrap();

        eventually("the direct writer is found", MIRROR_TIMEOUT, || async {
            let text = String::from_utf8_lossy(&dry_run().stderr).into_owned();
            ensure(
                text.contains("1 writes, ") && text.contains("\"past\""),
                text,
            )
        })
        .await;

        // The lease has expired by now. The deletion of its key must not count as a direct write to
        // etcd.
        let text = String::from_utf8(metastorectl(&cluster, &["mirror", "status"]).stdout).unwrap();
        assert!(
            text.contains("clients still write to the source cluster directly")
                && text.contains("1 writes, ")
                && text.contains("both clusters were equal up to revision "),
            "{text}"
        );

        assert!(!metastorectl(&cluster, &["cutover"]).status.success());
        assert_ctl_succeeds(&cluster, &["cutover", "--accept-direct-writers"]);
    })
    .await;
}

/// Regression test: the member used to import the directory, after which etcd could not start.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_mirror_leaves_the_data_directory_of_a_stopped_etcd_alone() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::Etcd).await;
        source.client().put("key", "value").await.unwrap();
        source.terminate().await;

        let (status, log) = MemberBuilder::new(Binary::MetaStore)
            .data_dir(source.data_dir())
            .flag(format!("--mirror-endpoints={}", source.endpoint()))
            .run_until_exit()
            .await;
        assert!(
            !status.success() && log.contains("a mirror needs an empty --data-dir"),
            "{log}"
        );

        source.restart().await;
        assert!(source.client().get("key").await.unwrap().0.is_some());
    })
    .await;
}

/// Returns an etcd, and a stopped member that has cut over from it.
async fn stopped_after_cutover() -> (Member, MemberBuilder, Member) {
    let source = Member::start(Binary::Etcd).await;
    let builder = MemberBuilder::new(Binary::MetaStore)
        .flag(format!("--mirror-endpoints={}", source.endpoint()));
    let mut member = builder.clone().start().await;
    eventually("the cutover succeeds", MIRROR_TIMEOUT, || async {
        let endpoints = format!("--endpoints={}", member.endpoint());
        let output = ctl_command()
            .args([&*endpoints, "cutover"])
            .output()
            .unwrap();
        ensure(output.status.success(), format!("{output:?}"))
    })
    .await;
    member.terminate().await;
    (source, builder, member)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_member_opens_its_own_address_without_waiting_for_the_source() {
    with_test_timeout(TEST_TIMEOUT, async {
        let (_source, builder, mut member) = stopped_after_cutover().await;
        let address = format!("127.0.0.1:{}", free_port());
        let urls = format!("http://{},http://{address}", builder.client_address());
        member.add_flag(&format!("--listen-client-urls={urls}"));
        member.restart().await;
        let client = Client::new(&format!("http://{address}"));
        retry("the address is served", MIRROR_TIMEOUT, || client.status()).await;

        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        silent.set_nonblocking(true).unwrap();
        let flag = format!("--mirror-endpoints=http://{}", silent.local_addr().unwrap());
        restart_with_flag(&mut member, &flag).await;
        let client = Client::new(&format!("http://{address}"));
        retry("the address is served", MIRROR_TIMEOUT, || client.status()).await;
        assert!(silent.accept().is_err(), "the member has called the source");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn while_etcd_is_down_only_the_member_that_has_mirrored_it_takes_its_address() {
    with_test_timeout(TEST_TIMEOUT, async {
        for is_rehearsal in [false, true] {
            let (source, builder, mut member) = stopped_after_cutover().await;
            drop(source);
            let address = format!("127.0.0.1:{}", free_port());
            let urls = format!("http://{},http://{address}", builder.client_address());
            member.add_flag(&format!("--listen-client-urls={urls}"));

            if is_rehearsal {
                member.add_flag(&format!(
                    "--mirror-endpoints=http://127.0.0.1:{}",
                    free_port()
                ));
                restart_and_expect_refusal(&mut member, &address).await;
            } else {
                member.restart().await;
                let client = Client::new(&format!("http://{address}"));
                retry("the address is served", MIRROR_TIMEOUT, || client.status()).await;
            }
        }
    })
    .await;
}

/// Regression test: after a rehearsal, the member took the address when the real etcd restarted.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_cluster_that_has_cut_over_does_not_take_over_another_address() {
    with_test_timeout(TEST_TIMEOUT, async {
        let (_rehearsal, builder, mut member) = stopped_after_cutover().await;

        let address = format!("127.0.0.1:{}", free_port());
        let source = Member::start(Binary::Etcd).await;
        let listener = std::net::TcpListener::bind(&address).unwrap();
        let urls = format!("http://{},http://{address}", builder.client_address());
        member.add_flag(&format!("--listen-client-urls={urls}"));
        member.add_flag(&format!("--mirror-endpoints={}", source.endpoint()));
        member.restart().await;
        wait_for_log(&member, &["will not take it over"]).await;

        // After a reboot, the member starts before etcd.
        member.terminate().await;
        drop((source, listener));
        restart_and_expect_refusal(&mut member, &address).await;
    })
    .await;
}

/// Regression test: a member whose data directory was left over from a trial took over etcd's
/// address, and served its own, unrelated store to etcd's clients.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_has_never_been_a_mirror_does_not_take_over_an_address() {
    with_test_timeout(TEST_TIMEOUT, async {
        let builder = MemberBuilder::new(Binary::MetaStore);
        let mut member = builder.clone().start().await;
        member.terminate().await;

        let address = format!("127.0.0.1:{}", free_port());
        let source = std::net::TcpListener::bind(&address).unwrap();
        let urls = format!("http://{},http://{address}", builder.client_address());
        member.add_flag(&format!("--listen-client-urls={urls}"));
        member.add_flag(&format!(
            "--mirror-endpoints=http://127.0.0.1:{}",
            free_port()
        ));
        member.restart().await;
        wait_for_log(&member, &["does not mirror --mirror-endpoints"]).await;
        wait_for_log(&member, &["will not take it over"]).await;

        drop(source);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(std::net::TcpStream::connect(&address).is_err());

        // After a reboot, the member starts before etcd.
        member.terminate().await;
        restart_and_expect_refusal(&mut member, &address).await;
    })
    .await;
}

async fn restart_and_expect_refusal(member: &mut Member, address: &str) {
    member.restart().await;
    wait_for_log(member, &["will not take it over"]).await;
    assert!(std::net::TcpStream::connect(address).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_keeps_its_own_address_in_the_first_step_of_a_rollback() {
    with_test_timeout(TEST_TIMEOUT, async {
        let builder = MemberBuilder::new(Binary::MetaStore);
        let address = format!("127.0.0.1:{}", free_port());
        let urls = format!("http://{},http://{address}", builder.client_address());
        let builder = builder.flag(format!("--listen-client-urls={urls}"));
        let mut member = builder.start().await;
        let client = Client::new(&format!("http://{address}"));
        retry("the address is served", MIRROR_TIMEOUT, || client.status()).await;

        member.terminate().await;
        member.add_flag(&format!(
            "--mirror-endpoints=http://127.0.0.1:{}",
            free_port()
        ));
        member.restart().await;
        let client = Client::new(&format!("http://{address}"));
        retry("the address is served", MIRROR_TIMEOUT, || client.status()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_shared_address_is_bound_only_after_etcd_releases_it_permanently() {
    with_test_timeout(TEST_TIMEOUT, async {
        let etcd_builder = MemberBuilder::new(Binary::Etcd);
        let etcd_url = format!("http://{}", etcd_builder.client_address());
        let shared_url = format!("http://127.0.0.1:{}", free_port());
        let listen_flag = format!("--listen-client-urls={etcd_url},{shared_url}");
        let mut source = etcd_builder.clone().flag(listen_flag).start().await;
        let builder = MemberBuilder::new(Binary::MetaStore);
        let urls = format!("http://{},{shared_url}", builder.client_address());
        let builder = builder
            .flag(format!("--mirror-endpoints={etcd_url}"))
            .flag(format!("--listen-client-urls={urls}"));
        let member = builder.clone().start().await;
        let client = Client::new(&shared_url);
        let member_id = |status: pb::StatusResponse| status.header.unwrap().member_id;
        let etcd_id = member_id(source.client().status().await.unwrap());
        assert_eq!(member_id(client.status().await.unwrap()), etcd_id);
        // The mirror must not take the address while etcd is merely restarting. etcd closes its two
        // listeners one after the other, and an open watch prolongs that shutdown.
        let (_sender, requests) = tokio::sync::mpsc::channel::<pb::WatchRequest>(1);
        let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
        let mut watch = client.watch.clone();
        let _watch = tokio::time::timeout(Duration::from_secs(1), watch.watch(requests)).await;
        source.terminate().await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        source.restart().await;
        assert_eq!(member_id(client.status().await.unwrap()), etcd_id);
        source.terminate().await;
        let _source = etcd_builder.start().await;
        let mirror_id = member_id(member.client().status().await.unwrap());
        eventually("MetaStore serves the address", MIRROR_TIMEOUT, || async {
            match client.status().await.map(member_id) {
                Ok(id) if id == mirror_id => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        client.put("key", "value").await.unwrap();
        assert!(!member.log().contains("does not mirror"));
        drop(member);

        // A member cannot start without `--mirror-endpoints` while the source is authoritative.
        let (status, log) = builder.flag("--mirror-endpoints=").run_until_exit().await;
        assert!(
            !status.success() && log.contains("start this member with --mirror-endpoints"),
            "{log}"
        );
    })
    .await;
}

/// Creates an etcd data directory in `dir` from a snapshot of the cluster. Does not start etcd.
fn etcd_from_snapshot(cluster: &Cluster, dir: &Path) -> MemberBuilder {
    let snapshot = dir.join("snapshot.db").display().to_string();
    let save_output = ctl_at(
        &cluster.members[0].endpoint(),
        &["snapshot", "save", &snapshot],
    );
    assert!(save_output.status.success(), "{save_output:?}");
    let builder = MemberBuilder::new(Binary::Etcd);
    let peer_url = builder.peer_url();
    let data_dir = dir.join("etcd");
    let migrate_output = Command::new(Binary::MetaStore.path().with_file_name("metastoreutl"))
        .args(["migrate", "--from-snapshot", &snapshot])
        .arg(format!("--initial-cluster=default={peer_url}"))
        .arg(format!("--initial-advertise-peer-urls={peer_url}"))
        .arg(format!("--data-dir={}", data_dir.display()))
        .output()
        .unwrap();
    assert!(migrate_output.status.success(), "{migrate_output:?}");
    builder.data_dir(&data_dir)
}

/// Rolls back to a new etcd. Launches the `rollback` command first and etcd second, so that etcd
/// has no time to expire leases before the rollback begins.
async fn roll_back(cluster: &Cluster, etcd: MemberBuilder) -> Member {
    let rollback = spawn_ctl(
        cluster.endpoints().join(","),
        &["rollback", "--max-pause=10s"],
    );
    tokio::time::sleep(Duration::from_millis(500)).await;
    let etcd = etcd.start().await;
    let rollback = rollback.join().unwrap();
    assert!(rollback.status.success(), "{rollback:?}");
    eprintln!("{}", String::from_utf8_lossy(&rollback.stdout));
    etcd
}

/// Rollback: a new etcd starts from a snapshot, catches up, and becomes authoritative.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_rollback_under_load_makes_a_new_etcd_authoritative() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let client = cluster.members[0].client();
        grant(&client, 7, 600).await;
        put_with_lease(&client, "leased", 7).await;
        grant(&client, 5, 5).await;
        put_with_lease(&client, "renewed", 5).await;
        let keep_renewing = Arc::new(AtomicBool::new(true));
        let keep_alive = {
            let endpoints = cluster.endpoints().join(",");
            let keep_renewing = Arc::clone(&keep_renewing);
            std::thread::spawn(move || {
                while keep_renewing.load(Ordering::Relaxed) {
                    ctl_at(&endpoints, &["lease", "keep-alive", "--once", "5"]);
                    std::thread::sleep(Duration::from_millis(500));
                }
            })
        };
        // Keep the load light, because the rollback copies one revision at a time.
        let options = LoadOptions {
            pause: Duration::from_millis(250),
            ..LoadOptions::default()
        };
        let load = Load::start(cluster.endpoints(), options);
        load.wait_for_progress(50, "the load runs").await;

        let dir = tempfile::tempdir().unwrap();
        let source = etcd_from_snapshot(&cluster, dir.path());
        assert_ctl_fails(
            &cluster,
            &["rollback"],
            "was started without --mirror-endpoints",
        );
        for member in &mut cluster.members {
            let flag = format!("--mirror-endpoints=http://{}", source.client_address());
            restart_with_flag(member, &flag).await;
        }
        let client = cluster.members[0].client();
        grant(&client, 8, 600).await;
        put_with_lease(&client, "leased later", 8).await;
        revoke(&client, 7).await;

        let source = roll_back(&cluster, source).await;
        let etcd = source.client();
        load.wait_for_progress(50, "the load continues through the mirror")
            .await;
        let revision = cluster.members[1]
            .client()
            .put("after", "value")
            .await
            .unwrap();
        let pair = etcd.get("after").await.unwrap().0.unwrap();
        assert_eq!(pair.mod_revision, revision);
        for client in cluster.clients() {
            assert_in_sync(&etcd, &client).await;
        }
        assert_eq!(leases(&etcd).await, [5, 8]);
        keep_renewing.store(false, Ordering::Relaxed);
        keep_alive.join().unwrap();
        wait_for_leases("the lease expires without renewals", &etcd, &[8]).await;

        assert_ctl_succeeds(&cluster, &["cutover"]);
        drop(source);
        load.wait_for_progress(50, "the load continues without etcd")
            .await;
        load.stop_and_check().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_rollback_copies_missing_changes_and_rejects_a_former_source() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 1).await;
        let client = cluster.members[0].client();
        for (id, ttl) in [(7, 600), (8, 2)] {
            grant(&client, id, ttl).await;
        }
        put_with_lease(&client, "long", 7).await;
        put_with_lease(&client, "short", 8).await;

        // More keys than etcd allows in one transaction.
        grant(&client, 6, 600).await;
        for number in 0..200 {
            put_with_lease(&client, format!("event{number}"), 6).await;
        }

        let dir = tempfile::tempdir().unwrap();
        let source = etcd_from_snapshot(&cluster, dir.path());
        let revision = client.status().await.unwrap().header.unwrap().revision;
        let member = &mut cluster.members[0];
        let flag = format!("--mirror-endpoints=http://{}", source.client_address());
        restart_with_flag(member, &flag).await;

        let client = member.client();
        client.put("key", "value").await.unwrap();
        revoke(&client, 6).await;
        wait_for_expiry(&client, "short").await;
        compact(&client, revision).await;

        let source = roll_back(&cluster, source).await;
        let etcd = source.client();
        assert_in_sync(&etcd, &client).await;
        assert_eq!(leases(&etcd).await, [7]);

        // Only the authoritative cluster expires leases, and the expiry is mirrored.
        grant(&client, 9, 5).await;
        put_with_lease(&client, "short", 9).await;
        wait_for_expiry(&client, "short").await;
        assert_in_sync(&etcd, &client).await;

        assert_ctl_succeeds(&cluster, &["cutover"]);
        grant(&client, 10, 2).await;
        wait_for_leases("MetaStore expires leases again", &client, &[7]).await;

        // A rollback to the former source is rejected: its clients may have seen stale data.
        assert_ctl_fails(&cluster, &["rollback"], "has an alarm");
        client.put("still", "here").await.unwrap();
    })
    .await;
}

/// Patroni treats a member whose term decreases as stale, and reloads everything.
#[tokio::test(flavor = "multi_thread")]
async fn all_responses_carry_the_term_of_the_source() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::MetaStore).await;
        for _ in 0..5 {
            source.terminate().await;
            source.restart().await;
        }

        let cluster = start_mirror(&source).await;
        let client = cluster.members[0].client();

        let create = pb::WatchCreateRequest {
            key: "key".into(),
            ..Default::default()
        };
        let watch = client
            .watch
            .clone()
            .watch(watch_requests(create))
            .await
            .unwrap();
        let create_response = watch.into_inner().message().await.unwrap().unwrap();

        let put = pb::PutRequest {
            key: "key".into(),
            ..Default::default()
        };
        let put = client.kv.clone().put(put).await.unwrap().into_inner();

        let term = put.header.unwrap().raft_term;
        assert!(term >= 5, "{term}");
        assert_eq!(create_response.header.unwrap().raft_term, term);

        // An election without a write.
        source.terminate().await;
        source.restart().await;
        eventually("the term has grown", MIRROR_TIMEOUT, || async {
            let request = pb::StatusRequest::default();
            let status = client.maintenance.clone().status(request).await.unwrap();
            match status.into_inner().header.unwrap().raft_term {
                new_term if new_term > term => Ok(()),
                same => Err(format!("it is {same}")),
            }
        })
        .await;
    })
    .await;
}
