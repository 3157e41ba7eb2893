//! A cluster that copies a running etcd, serves clients in front of it, and takes its place.

#![allow(missing_docs, clippy::unwrap_used)]

mod bad_weather;
mod list_append;

use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::load::{Load, LoadOptions};
use metastore_tests::member::free_port;
use metastore_tests::{
    Client, Cluster, Member, MemberBuilder, Program, eventually, programs, within,
};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Longest time of a test.
const TEST_LIMIT: Duration = Duration::from_secs(120);
/// A change of the source is here within this time, on a busy machine.
const FOLLOW_LIMIT: Duration = Duration::from_secs(30);

/// Our command line client. It is ended after a time in which it should be done: a test that waits for it cannot be.
fn control() -> Command {
    let mut command = Command::new("timeout");
    command
        .arg(metastore_tests::deadline(TEST_LIMIT / 2).as_secs().to_string())
        .arg(programs::metastorectl());
    command
}

/// A cluster of one member that follows `source`.
async fn follower_of(source: &Member) -> Cluster {
    let flag = format!("--follow-endpoints={}", source.endpoint());
    Cluster::start_with(Program::MetaStore, 1, &[&flag]).await
}

fn metastorectl(cluster: &Cluster, arguments: &[&str]) -> Output {
    control()
        .arg(format!("--endpoints={}", cluster.endpoints().join(",")))
        .args(arguments)
        .output()
        .unwrap()
}

async fn grant(client: &Client, id: i64, ttl: i64) {
    let request = pb::LeaseGrantRequest { id, ttl };
    client.lease.clone().lease_grant(request).await.unwrap();
}

async fn put_with_lease(client: &Client, key: impl Into<Bytes>, lease: i64) {
    let request =
        pb::PutRequest { key: key.into(), value: "value".into(), lease, ..Default::default() };
    client.kv.clone().put(request).await.unwrap();
}

async fn compact(client: &Client, revision: i64) {
    let request = pb::CompactionRequest { revision, physical: true };
    client.kv.clone().compact(request).await.unwrap();
}

async fn leases(client: &Client) -> Vec<i64> {
    let mut lease = client.lease.clone();
    let mut ids: Vec<i64> = lease
        .lease_leases(pb::LeaseLeasesRequest {})
        .await
        .unwrap()
        .into_inner()
        .leases
        .iter()
        .map(|lease| lease.id)
        .collect();
    ids.sort_unstable();
    ids
}

/// Both have the same history up to the newest revision of the source, and the same leases.
async fn assert_equal(source: &Client, copy: &Client) {
    // etcd 3.5 does not report of which revision the newest hash is.
    let revision = source.status().await.unwrap().header.unwrap().revision;
    let theirs = source.hash_kv(revision).await.unwrap();
    eventually("the copy has the hash of the source", FOLLOW_LIMIT, || async {
        let ours = copy.hash_kv(revision).await;
        let ours = ours.map_err(|status| status.to_string())?;
        let key = |hash: &pb::HashKvResponse| (hash.hash, hash.compact_revision);
        match key(&ours) == key(&theirs) {
            true => Ok(()),
            false => Err(format!("{ours:?} instead of {theirs:?}")),
        }
    })
    .await;
    eventually("the copy has the leases of the source", FOLLOW_LIMIT, || async {
        let (theirs, ours) = (leases(source).await, leases(copy).await);
        match ours == theirs {
            true => Ok(()),
            false => Err(format!("{ours:?} instead of {theirs:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_copy_has_everything_and_keeps_up_through_restarts_on_both_sides() {
    within(TEST_LIMIT, async {
        let mut source = Member::start(Program::Etcd).await;
        let etcd = source.client();
        grant(&etcd, 7, 600).await;
        put_with_lease(&etcd, "leased", 7).await;
        for number in 0..50 {
            etcd.put(format!("key{}", number % 7), format!("{number}")).await.unwrap();
        }

        let mut cluster = follower_of(&source).await;
        assert_equal(&etcd, &cluster.members[0].client()).await;
        let header = |status: pb::StatusResponse| status.header.unwrap();
        let theirs = header(etcd.status().await.unwrap());
        let ours = header(cluster.members[0].client().status().await.unwrap());
        assert_eq!(ours.cluster_id, theirs.cluster_id);
        assert_ne!(ours.member_id, theirs.member_id);

        for _ in 1..3 {
            cluster.add_member(false).await;
        }
        let load = Load::start(vec![source.endpoint()], LoadOptions::default());
        load.progress(200, "the load runs").await;
        grant(&etcd, 8, 600).await;
        put_with_lease(&etcd, "leased", 8).await;
        let revoke = pb::LeaseRevokeRequest { id: 7 };
        etcd.lease.clone().lease_revoke(revoke).await.unwrap();
        let leader = cluster.leader().await;
        cluster.members[leader].kill();
        load.progress(200, "the load goes on").await;
        source.kill();
        source.restart().await;
        let etcd = source.client();
        load.progress(200, "etcd is back").await;
        cluster.restart_all().await;
        load.stop_and_check().await;
        // Only now: a compaction of revisions that are not copied yet ends the following.
        assert_equal(&etcd, &cluster.members[0].client()).await;
        let revision = header(etcd.status().await.unwrap()).revision;
        compact(&etcd, revision - 100).await;
        for client in cluster.clients() {
            assert_equal(&etcd, &client).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn what_clients_change_in_front_of_etcd_is_done_there_and_seen_here() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let etcd = source.client();
        for number in 0..20 {
            etcd.put("before", format!("{number}")).await.unwrap();
        }
        compact(&etcd, 15).await;
        let mut cluster = follower_of(&source).await;
        cluster.add_member(false).await;
        for (number, client) in cluster.clients().iter().enumerate() {
            let key = format!("key{number}");
            let revision = client.put(key.clone(), "value").await.unwrap();
            // Without asking the source again: one's own write is there at once.
            let (pair, _) = client.get_serializable(key.clone()).await.unwrap();
            assert_eq!(pair.unwrap().mod_revision, revision);
            assert_eq!(etcd.get(key).await.unwrap().0.unwrap().mod_revision, revision);
        }
        // A linearizable read sees writes that went there directly.
        let revision = etcd.put("other", "value").await.unwrap();
        for client in cluster.clients() {
            let (pair, _) = client.get("other").await.unwrap();
            assert_eq!(pair.unwrap().mod_revision, revision);
        }
        let client = cluster.members[1].client();
        grant(&client, 9, 5).await;
        put_with_lease(&client, "short", 9).await;
        assert_eq!(leases(&etcd).await, [9]);
        eventually("the lease ends there and here", FOLLOW_LIMIT, || async {
            match client.get("short").await.unwrap().0 {
                None => Ok(()),
                Some(pair) => Err(format!("{pair:?}")),
            }
        })
        .await;
        assert_equal(&etcd, &client).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_takeover_whose_leader_dies_is_given_up_and_can_be_done_again() {
    within(TEST_LIMIT, async {
        let mut source = Member::start(Program::Etcd).await;
        let mut cluster = follower_of(&source).await;
        for _ in 1..3 {
            cluster.add_member(false).await;
        }
        let load = Load::start(cluster.endpoints(), LoadOptions::default());
        load.progress(100, "the load runs in front of etcd").await;
        // The alarm does not get through, so writes wait.
        source.pause();
        let leader = cluster.leader().await;
        let endpoint = cluster.members[leader].endpoint();
        let takeover = std::thread::spawn(move || {
            control()
                .arg(format!("--endpoints={endpoint}"))
                .args(["takeover", "--pause-max=1m"])
                .output()
                .unwrap()
        });
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.members[leader].kill();
        source.resume();
        assert!(!takeover.join().unwrap().status.success());
        load.progress(100, "writes go to etcd again").await;
        cluster.restart_all().await;
        // No member has reported the last changes that the killed leader forwarded.
        eventually("the cluster is taken over", FOLLOW_LIMIT, || async {
            let taken = metastorectl(&cluster, &["takeover", "--accept-direct-writers"]);
            match taken.status.success() {
                true => Ok(()),
                false => Err(String::from_utf8_lossy(&taken.stderr).into_owned()),
            }
        })
        .await;
        drop(source);
        load.progress(100, "the load goes on without etcd").await;
        load.stop_and_check().await;
    })
    .await;
}

/// One side dies or stands still at any moment of a take-over. `METASTORE_TAKEOVER_ROUNDS` repeats that.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn whoever_fails_during_a_takeover_no_write_is_lost_or_done_twice() {
    /// From the start of the command to its last step it takes about so long.
    const TAKEOVER_MILLISECONDS: u64 = 120;
    let rounds = std::env::var("METASTORE_TAKEOVER_ROUNDS");
    let rounds = rounds.map_or(1, |rounds| rounds.parse().unwrap());
    let mut random = StdRng::seed_from_u64(metastore_tests::seed());
    for round in 0..rounds {
        let delay = Duration::from_millis(random.random_range(0..TAKEOVER_MILLISECONDS));
        let victim = ["etcd", "the leader", "the leader for a while"][random.random_range(0..3)];
        eprintln!("round {round}: {victim} fails after {delay:?}");
        within(TEST_LIMIT, fail_during_takeover(delay, victim)).await;
    }
}

async fn fail_during_takeover(delay: Duration, victim: &str) {
    let mut source = Member::start(Program::Etcd).await;
    let mut cluster = follower_of(&source).await;
    for _ in 1..3 {
        cluster.add_member(false).await;
    }
    let load = Load::start(cluster.endpoints(), LoadOptions::default());
    load.progress(100, "the load runs in front of etcd").await;
    let leader = cluster.leader().await;
    let endpoint = cluster.members[leader].endpoint();
    let takeover = std::thread::spawn(move || {
        let mut command = control();
        command.arg(format!("--endpoints={endpoint}")).arg("takeover");
        command.output().unwrap()
    });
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
    let first = takeover.join().unwrap();
    eprintln!("{}", String::from_utf8_lossy(&[first.stdout, first.stderr].concat()));
    load.progress(100, "writes go on").await;
    cluster.restart_all().await;
    eventually("the cluster is taken over", FOLLOW_LIMIT, || async {
        let taken = metastorectl(&cluster, &["takeover", "--accept-direct-writers"]);
        let text = String::from_utf8_lossy(&taken.stderr).into_owned();
        match taken.status.success() || text.contains("has already taken over") {
            true => Ok(()),
            false => Err(text),
        }
    })
    .await;
    let refused = source.client().put("late", "value").await.unwrap_err();
    assert!(refused.message().contains("corrupt"), "{refused}");
    drop(source);
    load.progress(100, "the load goes on without etcd").await;
    load.stop_and_check().await;
}

/// Much more than a client may send at once: the deletion is one revision.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_revision_of_many_megabytes_is_followed() {
    const KEYS: usize = 20_000;
    within(TEST_LIMIT, async {
        let source = MemberBuilder::new(Program::Etcd).flag("--max-txn-ops=5000");
        let source = source.start().await;
        let etcd = source.client();
        let cluster = follower_of(&source).await;
        let name = "n".repeat(250);
        let keys: Vec<String> = (0..KEYS).map(|number| format!("big/{number}/{name}")).collect();
        for keys in keys.chunks(5000) {
            let put = |key: &String| pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                    key: key.clone().into(),
                    ..Default::default()
                })),
            };
            let request =
                pb::TxnRequest { success: keys.iter().map(put).collect(), ..Default::default() };
            etcd.kv.clone().txn(request).await.unwrap();
        }
        let delete = pb::DeleteRangeRequest {
            key: "big/".into(),
            range_end: "big0".into(),
            ..Default::default()
        };
        etcd.kv.clone().delete_range(delete).await.unwrap();
        let copy = cluster.members[0].client();
        assert_equal(&etcd, &copy).await;
        copy.put("after", "value").await.unwrap();
    })
    .await;
}

/// Replication would stop at such a revision.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_revision_that_members_cannot_send_each_other_ends_the_copy() {
    const KEYS: usize = 200;
    const KEY_BYTES: usize = 1_400_000;
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let etcd = source.client();
        let cluster = follower_of(&source).await;
        let name = "n".repeat(KEY_BYTES);
        for number in 0..KEYS {
            etcd.put(format!("key{number}{name}"), "").await.unwrap();
        }
        let delete = pb::DeleteRangeRequest {
            key: "key".into(),
            range_end: "kez".into(),
            ..Default::default()
        };
        etcd.kv.clone().delete_range(delete).await.unwrap();
        let copy = cluster.members[0].client();
        bad_weather::refuses_writes(&copy, &etcd, "members can send each other").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn only_one_copy_takes_the_place_of_a_cluster_and_none_is_made_after_it() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let copies = [follower_of(&source).await, follower_of(&source).await];
        let endpoints = copies.each_ref().map(|copy| copy.members[0].endpoint());
        let takeovers = endpoints.clone().map(|endpoint| {
            std::thread::spawn(move || {
                let mut command = control();
                command.arg(format!("--endpoints={endpoint}")).arg("takeover");
                command.output().unwrap().status.success()
            })
        });
        let succeeded = takeovers.map(|takeover| takeover.join().unwrap());
        assert_ne!(succeeded, [true, true]);
        if succeeded == [false, false] {
            eventually("one of them takes over", FOLLOW_LIMIT, || async {
                let taken = metastorectl(&copies[0], &["takeover"]);
                match taken.status.success() {
                    true => Ok(()),
                    false => Err(String::from_utf8_lossy(&taken.stderr).into_owned()),
                }
            })
            .await;
        }
        let late = MemberBuilder::new(Program::MetaStore)
            .flag(format!("--follow-endpoints={}", source.endpoint()));
        let (status, log) = late.run_to_end().await;
        assert!(!status.success() && log.contains("has the alarm CORRUPT"), "{log}");
    })
    .await;
}

/// The other cluster is a MetaStore here, and is gone for good.
#[tokio::test(flavor = "multi_thread")]
async fn a_warm_standby_goes_on_with_what_it_has_when_the_first_cluster_is_lost() {
    within(TEST_LIMIT, async {
        let mut first = Member::start(Program::MetaStore).await;
        let client = first.client();
        grant(&client, 7, 600).await;
        put_with_lease(&client, "leased", 7).await;
        let standby = follower_of(&first).await;
        let last = client.put("last", "value").await.unwrap();
        assert_equal(&client, &standby.members[0].client()).await;
        first.kill();
        let refused = metastorectl(&standby, &["takeover"]);
        assert!(!refused.status.success());
        let taken = metastorectl(&standby, &["takeover", "--accept-data-loss"]);
        assert!(taken.status.success(), "{taken:?}");
        let client = standby.members[0].client();
        assert_eq!(client.put("next", "value").await.unwrap(), last + 1);
        assert_eq!(leases(&client).await, [7]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn users_and_their_rights_are_those_of_the_source() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let run = |endpoint: String, arguments: &[&str]| {
            let output =
                control().arg(format!("--endpoints={endpoint}")).args(arguments).output().unwrap();
            (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
        };
        let there = |arguments: &[&str]| {
            let (succeeded, text) = run(source.endpoint(), arguments);
            assert!(succeeded, "{arguments:?}: {text}");
        };
        there(&["user", "add", "root:secret"]);
        there(&["user", "grant-role", "root", "root"]);
        there(&["user", "add", "alice:apple"]);
        there(&["role", "add", "fruit"]);
        there(&["role", "grant-permission", "fruit", "readwrite", "fruit/", "--prefix"]);
        there(&["user", "grant-role", "alice", "fruit"]);
        there(&["auth", "enable"]);

        let folder = tempfile::tempdir().unwrap();
        let password = folder.path().join("password");
        std::fs::write(&password, "secret\n").unwrap();
        let flags = [
            format!("--follow-endpoints={}", source.endpoint()),
            "--follow-user=root".to_owned(),
            format!("--follow-password-file={}", password.display()),
        ];
        let flags = flags.each_ref().map(String::as_str);
        let cluster = Cluster::start_with(Program::MetaStore, 1, &flags).await;
        let endpoint = cluster.members[0].endpoint();
        let here = |arguments: &[&str]| run(endpoint.clone(), arguments);
        let (alice, root) = ("--user=alice:apple", "--user=root:secret");
        assert_eq!(here(&[alice, "put", "fruit/plum", "1"]), (true, String::new()));
        let denied = here(&[alice, "put", "meat", "1"]);
        assert!(denied.1.contains("permission denied"), "{denied:?}");
        let anonymous = here(&["put", "fruit/plum", "1"]);
        assert!(anonymous.1.contains("user name is empty"), "{anonymous:?}");
        // Through the copy, and past it.
        assert_eq!(here(&[root, "user", "add", "bob:bean"]), (true, String::new()));
        there(&[root, "user", "grant-role", "bob", "fruit"]);
        let bob = "--user=bob:bean";
        eventually("bob may write", FOLLOW_LIMIT, || async {
            match here(&[bob, "put", "fruit/fig", "1"]) {
                (true, _) => Ok(()),
                (false, text) => Err(text),
            }
        })
        .await;
        there(&[bob, "get", "fruit/fig"]);
        there(&[root, "user", "revoke-role", "bob", "fruit"]);
        eventually("bob may no longer write", FOLLOW_LIMIT, || async {
            match here(&[bob, "put", "fruit/fig", "late"]) {
                (false, text) if text.contains("permission denied") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        there(&[root, "user", "grant-role", "bob", "fruit"]);
        eventually("the cluster is taken over", FOLLOW_LIMIT, || async {
            match here(&[root, "takeover"]) {
                (true, _) => Ok(()),
                (false, text) => Err(text),
            }
        })
        .await;
        drop(source);
        assert_eq!(here(&[bob, "put", "fruit/fig", "2"]), (true, String::new()));
        assert!(!here(&[bob, "put", "meat", "2"]).0);
        assert!(!here(&[alice, "takeover"]).0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_takeover_under_load_loses_no_write_and_shows_no_error() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let etcd = source.client();
        grant(&etcd, 7, 600).await;
        put_with_lease(&etcd, "leased", 7).await;
        let mut cluster = follower_of(&source).await;
        for _ in 1..3 {
            cluster.add_member(false).await;
        }
        let load = Load::start(cluster.endpoints(), LoadOptions::default());
        load.progress(50, "the load runs in front of etcd").await;

        let dry = metastorectl(&cluster, &["takeover", "--dry-run"]);
        assert!(dry.status.success(), "{dry:?}");
        let taken = metastorectl(&cluster, &["takeover"]);
        assert!(taken.status.success(), "{taken:?}");
        eprintln!("{}", String::from_utf8_lossy(&taken.stdout));
        load.progress(50, "the load goes on without etcd").await;

        let last = etcd.get("leased").await.unwrap().1;
        let refused = etcd.put("late", "value").await.unwrap_err();
        assert!(refused.message().contains("corrupt"), "{refused}");
        let theirs = etcd.hash_kv(last).await.unwrap();
        let ours = cluster.members[0].client().hash_kv(last).await.unwrap();
        assert_eq!(ours.hash, theirs.hash);
        drop(source);
        let history = load.stop_and_check().await;
        assert!(!history.operations.is_empty());
        cluster.restart_all().await;
        assert_eq!(leases(&cluster.members[0].client()).await, [7]);
        let status = metastorectl(&cluster, &["follow", "status"]);
        let text = String::from_utf8_lossy(&status.stdout).into_owned();
        assert!(text.contains(&format!("after revision {last}")), "{text}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn who_changes_etcd_past_the_copy_is_found_before_a_takeover() {
    within(TEST_LIMIT, async {
        let mut source = Member::start(Program::Etcd).await;
        source.client().put("early", "value").await.unwrap();
        let mut cluster = follower_of(&source).await;
        cluster.add_member(false).await;
        // Without any change: the source does not even report that it is back.
        source.terminate().await;
        source.restart().await;
        let etcd = source.client();
        let dry = || metastorectl(&cluster, &["takeover", "--dry-run"]);
        eventually("ready to take over", FOLLOW_LIMIT, || async {
            match dry() {
                output if output.status.success() => Ok(()),
                output => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
            }
        })
        .await;
        for client in cluster.clients() {
            client.put("passed on", "value").await.unwrap();
        }
        grant(&etcd, 7, 4).await;
        put_with_lease(&cluster.members[0].client(), "short", 7).await;
        etcd.put("past", "value").await.unwrap();
        eventually("the direct writer is found", FOLLOW_LIMIT, || async {
            let text = String::from_utf8_lossy(&dry().stderr).into_owned();
            match text.contains("1 writes, ") && text.contains("\"past\"") {
                true => Ok(()),
                false => Err(text),
            }
        })
        .await;
        // Meanwhile the lease has ended, which is no client's change.
        let status = metastorectl(&cluster, &["follow", "status"]);
        let text = String::from_utf8_lossy(&status.stdout).into_owned();
        assert!(
            text.contains("clients still write to it directly")
                && text.contains("1 writes, ")
                && text.contains("both were equal up to revision "),
            "{text}"
        );
        assert!(!metastorectl(&cluster, &["takeover"]).status.success());
        let taken = metastorectl(&cluster, &["takeover", "--accept-direct-writers"]);
        assert!(taken.status.success(), "{taken:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn an_address_is_taken_when_etcd_has_given_it_up_for_good() {
    within(TEST_LIMIT, async {
        let of_etcd = MemberBuilder::new(Program::Etcd);
        let own = format!("http://{}", of_etcd.client_address());
        let served = format!("http://127.0.0.1:{}", free_port());
        let both = format!("--listen-client-urls={own},{served}");
        let mut source = of_etcd.clone().flag(both).start().await;
        let builder = MemberBuilder::new(Program::MetaStore);
        let urls = format!("http://{},{served}", builder.client_address());
        let builder = builder
            .flag(format!("--follow-endpoints={own}"))
            .flag(format!("--listen-client-urls={urls}"));
        let member = builder.clone().start().await;
        let client = Client::new(&served);
        let member_id = |status: pb::StatusResponse| status.header.unwrap().member_id;
        let etcd_id = member_id(source.client().status().await.unwrap());
        assert_eq!(member_id(client.status().await.unwrap()), etcd_id);
        // Its address is not taken while it restarts: it may come back to it. It waits for this client when it stops, and closes one
        // address before the other.
        let (_sender, requests) = tokio::sync::mpsc::channel::<pb::WatchRequest>(1);
        let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
        let mut watch = client.watch.clone();
        let _watch = tokio::time::timeout(Duration::from_secs(1), watch.watch(requests)).await;
        source.terminate().await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        source.restart().await;
        assert_eq!(member_id(client.status().await.unwrap()), etcd_id);
        source.terminate().await;
        let _source = of_etcd.start().await;
        let own_id = member_id(member.client().status().await.unwrap());
        eventually("MetaStore answers there", FOLLOW_LIMIT, || async {
            match client.status().await.map(member_id) {
                Ok(id) if id == own_id => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        client.put("key", "value").await.unwrap();
        drop(member);

        // While another cluster is authoritative, a member must have its endpoints.
        let (status, log) = builder.flag("--follow-endpoints=").run_to_end().await;
        assert!(
            !status.success() && log.contains("start this member with --follow-endpoints"),
            "{log}"
        );
    })
    .await;
}

/// An etcd that begins with a snapshot of the cluster, in this folder. It does not run yet.
fn etcd_from_snapshot(cluster: &Cluster, folder: &Path) -> MemberBuilder {
    let snapshot = folder.join("snapshot.db").display().to_string();
    let saved = control()
        .arg(format!("--endpoints={}", cluster.members[0].endpoint()))
        .args(["snapshot", "save", &snapshot])
        .output()
        .unwrap();
    assert!(saved.status.success(), "{saved:?}");
    let builder = MemberBuilder::new(Program::Etcd);
    let peer = builder.peer_url();
    let data = folder.join("etcd");
    let migrated = Command::new(Program::MetaStore.path().with_file_name("metastoreutl"))
        .args(["migrate", "--from-snapshot", &snapshot])
        .arg(format!("--initial-cluster=default={peer}"))
        .arg(format!("--initial-advertise-peer-urls={peer}"))
        .arg(format!("--data-dir={}", data.display()))
        .output()
        .unwrap();
    assert!(migrated.status.success(), "{migrated:?}");
    builder.data_folder(&data)
}

/// Hands over to a new etcd, which starts while the command waits for it, so that its leases do not run out before.
async fn give_back(cluster: &Cluster, etcd: MemberBuilder) -> Member {
    let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
    let given = std::thread::spawn(move || {
        let mut command = control();
        command.args([&endpoints, "give-back", "--pause-max=10s"]);
        command.output().unwrap()
    });
    tokio::time::sleep(Duration::from_millis(500)).await;
    let etcd = etcd.start().await;
    let given = given.join().unwrap();
    assert!(given.status.success(), "{given:?}");
    eprintln!("{}", String::from_utf8_lossy(&given.stdout));
    etcd
}

/// The way back: a new etcd begins with a snapshot, gets what it lacks, and decides.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_new_etcd_decides_again_while_clients_go_on() {
    within(TEST_LIMIT, async {
        let mut cluster = Cluster::start(Program::MetaStore, 3).await;
        let client = cluster.members[0].client();
        grant(&client, 7, 600).await;
        put_with_lease(&client, "leased", 7).await;
        grant(&client, 5, 5).await;
        put_with_lease(&client, "renewed", 5).await;
        let renewed = Arc::new(AtomicBool::new(true));
        let owner = {
            let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
            let renewed = Arc::clone(&renewed);
            std::thread::spawn(move || {
                while renewed.load(Ordering::Relaxed) {
                    let mut command = control();
                    command.args([&endpoints, "lease", "keep-alive", "--once", "5"]);
                    command.output().unwrap();
                    std::thread::sleep(Duration::from_millis(500));
                }
            })
        };
        // Copying takes one revision after the other.
        let options = LoadOptions { pause: Duration::from_millis(250), ..LoadOptions::default() };
        let load = Load::start(cluster.endpoints(), options);
        load.progress(50, "the load runs").await;

        let folder = tempfile::tempdir().unwrap();
        let source = etcd_from_snapshot(&cluster, folder.path());
        let refused = metastorectl(&cluster, &["give-back"]);
        let text = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(text.contains("was started without --follow-endpoints"), "{text}");
        for member in &mut cluster.members {
            member.add_flag(&format!("--follow-endpoints=http://{}", source.client_address()));
            member.terminate().await;
            member.restart().await;
        }
        let client = cluster.members[0].client();
        grant(&client, 8, 600).await;
        put_with_lease(&client, "leased later", 8).await;
        let revoke = pb::LeaseRevokeRequest { id: 7 };
        client.lease.clone().lease_revoke(revoke).await.unwrap();

        let source = give_back(&cluster, source).await;
        let etcd = source.client();
        load.progress(50, "the load goes on in front of etcd").await;
        let revision = cluster.members[1].client().put("after", "value").await.unwrap();
        let found = etcd.get("after").await.unwrap().0.unwrap();
        assert_eq!(found.mod_revision, revision);
        for client in cluster.clients() {
            assert_equal(&etcd, &client).await;
        }
        assert_eq!(leases(&etcd).await, [5, 8]);
        renewed.store(false, Ordering::Relaxed);
        owner.join().unwrap();
        eventually("the lease ends without its owner", FOLLOW_LIMIT, || async {
            match leases(&etcd).await {
                found if found == [8] => Ok(()),
                found => Err(format!("{found:?}")),
            }
        })
        .await;

        // And once more the other way round.
        let taken = metastorectl(&cluster, &["takeover"]);
        assert!(taken.status.success(), "{taken:?}");
        drop(source);
        load.progress(50, "the load goes on without etcd").await;
        load.stop_and_check().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn what_a_new_etcd_lacks_is_copied_or_refused() {
    within(TEST_LIMIT, async {
        let mut cluster = Cluster::start(Program::MetaStore, 1).await;
        let client = cluster.members[0].client();
        for (id, ttl) in [(7, 600), (8, 2)] {
            grant(&client, id, ttl).await;
        }
        put_with_lease(&client, "long", 7).await;
        put_with_lease(&client, "short", 8).await;
        // More than etcd deletes in a transaction.
        grant(&client, 6, 600).await;
        for number in 0..200 {
            put_with_lease(&client, format!("event{number}"), 6).await;
        }
        let folder = tempfile::tempdir().unwrap();
        let source = etcd_from_snapshot(&cluster, folder.path());
        let revision = client.status().await.unwrap().header.unwrap().revision;
        let member = &mut cluster.members[0];
        member.add_flag(&format!("--follow-endpoints=http://{}", source.client_address()));
        member.terminate().await;
        member.restart().await;
        let client = member.client();
        client.put("key", "value").await.unwrap();
        let revoke = pb::LeaseRevokeRequest { id: 6 };
        client.lease.clone().lease_revoke(revoke).await.unwrap();
        eventually("the short lease ends", FOLLOW_LIMIT, || async {
            match client.get("short").await.unwrap().0 {
                None => Ok(()),
                Some(pair) => Err(format!("{pair:?}")),
            }
        })
        .await;
        compact(&client, revision).await;
        let source = give_back(&cluster, source).await;
        let etcd = source.client();
        assert_equal(&etcd, &client).await;
        assert_eq!(leases(&etcd).await, [7]);
        // A lease that is granted there ends here, too: only the authoritative cluster ends leases.
        grant(&client, 9, 5).await;
        put_with_lease(&client, "short", 9).await;
        eventually("the lease of etcd ends", FOLLOW_LIMIT, || async {
            match client.get("short").await.unwrap().0 {
                None => Ok(()),
                Some(pair) => Err(format!("{pair:?}")),
            }
        })
        .await;
        assert_equal(&etcd, &client).await;
        let taken = metastorectl(&cluster, &["takeover"]);
        assert!(taken.status.success(), "{taken:?}");
        grant(&client, 10, 2).await;
        eventually("leases end here again", FOLLOW_LIMIT, || async {
            match leases(&client).await {
                found if found == [7] => Ok(()),
                found => Err(format!("{found:?}")),
            }
        })
        .await;
        // A cluster that was left once is not accepted again: other clients could have old data of it.
        let refused = metastorectl(&cluster, &["give-back"]);
        let text = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(text.contains("has an alarm"), "{text}");
        client.put("still", "here").await.unwrap();
    })
    .await;
}

/// Patroni takes a member whose term falls for one that lags, and reads everything again.
#[tokio::test(flavor = "multi_thread")]
async fn all_answers_have_the_term_of_the_followed_cluster() {
    within(TEST_LIMIT, async {
        let mut source = Member::start(Program::MetaStore).await;
        for _ in 0..5 {
            source.terminate().await;
            source.restart().await;
        }
        let cluster = follower_of(&source).await;
        let client = cluster.members[0].client();
        let create = pb::WatchCreateRequest { key: "key".into(), ..Default::default() };
        let create = pb::WatchRequest {
            request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
        };
        let requests = futures::stream::iter([create]).chain(futures::stream::pending());
        let watch = client.watch.clone().watch(requests).await.unwrap();
        let created = watch.into_inner().message().await.unwrap().unwrap();
        let put = pb::PutRequest { key: "key".into(), ..Default::default() };
        let put = client.kv.clone().put(put).await.unwrap().into_inner();
        let term = put.header.unwrap().raft_term;
        assert!(term >= 5, "{term}");
        assert_eq!(created.header.unwrap().raft_term, term);
    })
    .await;
}
