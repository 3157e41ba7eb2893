//! Losses of the followed cluster, or of the way to it, as clients notice them: a write that fails was not done.

use std::net::{SocketAddr, TcpStream};
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;

use http_body_util::{BodyStream, StreamBody};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use metastore_tests::http;
use metastore_tests::relay::{Link, Relay};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{RwLock, watch};
use tower::ServiceExt;

use super::*;

/// No machine has this address.
const LOST_MACHINE: &str = "http://192.0.2.1:2379";
/// How long a member waits for an endpoint of etcd before it tries the next one.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(3);

fn revision(status: pb::StatusResponse) -> i64 {
    status.header.unwrap().revision
}

/// Waits until the copy refuses a write for this reason. No write that it refuses may be done in etcd.
pub async fn refuses_writes(copy: &Client, etcd: &Client, reason: &str) {
    eventually("writes are refused", FOLLOW_LIMIT, || async {
        match copy.put("refused", "value").await {
            Err(status) if status.message().contains(reason) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    let before = etcd.get("refused").await.unwrap().0;
    assert!(copy.put("refused", "late").await.is_err());
    assert_eq!(etcd.get("refused").await.unwrap().0, before);
    assert!(copy.get("refused").await.is_err());
}

fn assert_not_ready(member: &Member, reason: &str) {
    let answer = http::get(&member.address(), "/readyz");
    assert_eq!(answer.status, 503);
    assert!(answer.text().contains(reason), "{}", answer.text());
    assert_eq!(http::get(&member.address(), "/livez").status, 200);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_copy_that_lacks_compacted_revisions_sends_no_write_to_etcd() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let etcd = source.client();
        let mut cluster = follower_of(&source).await;
        let copy = &mut cluster.members[0];
        copy.client().put("first", "value").await.unwrap();
        copy.terminate().await;
        for _ in 0..5 {
            etcd.put("missed", "value").await.unwrap();
        }
        compact(&etcd, revision(etcd.status().await.unwrap())).await;
        copy.restart().await;
        let client = copy.client();
        assert!(client.put("refused", "value").await.is_err());
        assert_eq!(etcd.get("refused").await.unwrap().0, None);
        refuses_writes(&client, &etcd, "has compacted the revisions up to").await;
        assert_not_ready(copy, "has compacted the revisions up to");
        let (pair, _) = client.get_serializable("first").await.unwrap();
        assert!(pair.is_some(), "what need not be up to date can be read");
        let status = metastorectl(&cluster, &["follow", "status"]);
        let text = String::from_utf8_lossy(&status.stdout).into_owned();
        assert!(text.contains("move all clients to the followed"), "{text}");
    })
    .await;
}

/// The copy of a data directory, as a restored backup: same cluster, older data.
fn copy_folder(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn an_etcd_that_was_restored_is_not_taken_for_the_one_that_was_copied() {
    within(TEST_LIMIT, async {
        let mut source = Member::start(Program::Etcd).await;
        source.client().put("old", "value").await.unwrap();
        source.terminate().await;
        let data = source.data_folder().to_owned();
        let backup = data.with_file_name("backup");
        copy_folder(&data, &backup);
        source.restart().await;
        // One of them sees the older revision, the other one only what came later.
        let awake = follower_of(&source).await;
        let mut asleep = follower_of(&source).await;
        for number in 0..10 {
            let client = awake.members[0].client();
            client.put("undone", format!("{number}")).await.unwrap();
        }
        assert_equal(&source.client(), &asleep.members[0].client()).await;

        asleep.members[0].pause();
        source.terminate().await;
        std::fs::remove_dir_all(&data).unwrap();
        copy_folder(&backup, &data);
        source.restart().await;
        let etcd = source.client();
        refuses_writes(&awake.members[0].client(), &etcd, "was restored").await;
        for number in 0..20 {
            etcd.put("new", format!("{number}")).await.unwrap();
        }
        asleep.members[0].resume();
        for cluster in [&awake, &asleep] {
            refuses_writes(&cluster.members[0].client(), &etcd, "was restored").await;
            assert_not_ready(&cluster.members[0], "was restored");
            let refused = metastorectl(cluster, &["takeover"]);
            let text = String::from_utf8_lossy(&refused.stderr).into_owned();
            assert!(text.contains("was restored"), "{text}");
        }
        // For good, until an operator decides.
        asleep.members[0].terminate().await;
        asleep.members[0].restart().await;
        assert_not_ready(&asleep.members[0], "was restored");
        source.kill();
        let taken = metastorectl(&asleep, &["takeover", "--accept-data-loss"]);
        assert!(taken.status.success(), "{taken:?}");
        let client = asleep.members[0].client();
        client.put("after", "value").await.unwrap();
        assert_eq!(http::get(&asleep.members[0].address(), "/readyz").status, 200);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_leader_that_does_not_reach_etcd_hands_over() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let mut cluster = follower_of(&source).await;
        for _ in 1..3 {
            cluster.add_member(false).await;
        }
        let lost = (cluster.leader().await + 1) % 3;
        let member = &mut cluster.members[lost];
        member.add_flag(&format!("--follow-endpoints=http://127.0.0.1:{}", free_port()));
        member.terminate().await;
        member.restart().await;
        let status = cluster.members[lost].client().status().await.unwrap();
        let lost_id = status.header.unwrap().member_id;
        let leader = cluster.members[cluster.leader().await].client();
        let request = pb::MoveLeaderRequest { target_id: lost_id, ..Default::default() };
        leader.maintenance.clone().move_leader(request).await.unwrap();

        let client = cluster.members[(lost + 1) % 3].client();
        for number in 0..50 {
            client.put("key", format!("{number}")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_ne!(cluster.leader().await, lost);
        let refused = cluster.members[lost].client().put("lost", "value").await;
        let refused = refused.unwrap_err();
        assert!(refused.message().contains("does not respond"), "{refused}");
        assert_eq!(source.client().get("lost").await.unwrap().0, None);
    })
    .await;
}

/// An address that takes no more connections, and does not refuse them either: a machine that is lost.
async fn lost_address() -> (SocketAddr, TcpListener, Vec<TcpStream>) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(1).unwrap();
    let address = listener.local_addr().unwrap();
    let mut waiting = Vec::new();
    while let Ok(stream) = TcpStream::connect_timeout(&address, Duration::from_millis(300)) {
        waiting.push(stream);
    }
    (address, listener, waiting)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn no_write_fails_while_a_machine_of_etcd_is_lost_or_slow() {
    within(TEST_LIMIT, async {
        let mut source = Member::start(Program::Etcd).await;
        let lost = lost_address().await;
        let endpoints = format!("--follow-endpoints={},http://{}", source.endpoint(), lost.0);
        let cluster = Cluster::start_with(Program::MetaStore, 1, &[&endpoints]).await;
        let client = cluster.members[0].client();
        let started = Instant::now();
        let mut slow = 0;
        while started.elapsed() < Duration::from_secs(20) {
            let put = Instant::now();
            client.put("key", "value").await.unwrap();
            client.get("key").await.unwrap();
            slow += u32::from(put.elapsed() >= ENDPOINT_TIMEOUT);
        }
        assert!(slow <= 2, "{slow} writes were slow");
        // It stands still for longer than an endpoint is given to begin with a response.
        source.pause();
        let put = tokio::spawn(async move { client.put("slow", "value").await });
        tokio::time::sleep(Duration::from_secs(5)).await;
        source.resume();
        put.await.unwrap().unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_member_of_etcd_that_stands_still_holds_writes_up_for_seconds_only() {
    within(TEST_LIMIT, async {
        let mut source = Cluster::start(Program::Etcd, 3).await;
        let endpoints = format!("--follow-endpoints={}", source.endpoints().join(","));
        let cluster = Cluster::start_with(Program::MetaStore, 1, &[&endpoints]).await;
        let client = cluster.members[0].client();
        client.put("key", "value").await.unwrap();
        // One of them sends the changes to the copy.
        for member in &mut source.members {
            member.pause();
            let limit = Duration::from_secs(10);
            eventually("writes go on without it", limit, || async {
                let put = client.put("key", "value").await;
                put.map_err(|status| status.to_string())
            })
            .await;
            member.resume();
            member.answers().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn an_address_of_etcd_is_served_although_another_machine_is_lost() {
    within(TEST_LIMIT, async {
        let of_etcd = MemberBuilder::new(Program::Etcd);
        let own = format!("http://{}", of_etcd.client_address());
        let [served, second] =
            [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
        let listens = |urls: &[&String]| {
            let urls: Vec<_> = urls.iter().map(|url| url.as_str()).collect();
            format!("--listen-client-urls={}", urls.join(","))
        };
        let source = of_etcd.clone().flag(listens(&[&own, &second])).start().await;
        let builder = MemberBuilder::new(Program::MetaStore);
        let urls = format!("http://{}", builder.client_address());
        let builder = builder
            .flag(format!("--follow-endpoints={own},{second},{LOST_MACHINE}"))
            .flag(listens(&[&urls, &served]));
        let mut member = builder.start().await;
        let client = Client::new(&served);
        let is_served =
            || async { client.status().await.map(drop).map_err(|status| status.to_string()) };
        eventually("the address is taken", FOLLOW_LIMIT, is_served).await;
        // Now one address on this machine is lost, too. A restart needs none.
        drop(source);
        let _source = of_etcd.start().await;
        member.terminate().await;
        member.restart().await;
        eventually("the address is served again", Duration::from_secs(3), is_served).await;
    })
    .await;
}

/// With this setting, every address can be bound. The test before runs once more, in a network of its own.
#[test]
#[ignore = "needs programs of others"]
fn an_address_of_etcd_is_served_with_ip_nonlocal_bind() {
    let test = "follow::bad_weather::an_address_of_etcd_is_served_although_another_machine_is_lost";
    let script = "ip link set lo up && echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind && exec \"$@\"";
    let output = Command::new("unshare")
        .args(["--map-root-user", "--net", "sh", "-c", script, "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", test])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("1 passed"), "{output:?}");
}

/// How long a member of etcd that is played hashes its data.
const HASH_TIME: Duration = Duration::from_secs(4);
/// How long it takes for its first compaction: longer than a call that does not depend on the data.
const COMPACTION_TIME: Duration = Duration::from_secs(10);

/// Plays a member of etcd that has much data. It sends nothing while it hashes them, and takes no more calls after it has added a
/// user. Returns its URL. `source` does the work. `held` counts the frames with keys or events that had to wait for a hash.
async fn hashing_member(source: &Member, held: &Arc<AtomicUsize>) -> String {
    let held = Arc::clone(held);
    let (leaving, mut left) = watch::channel(false);
    let channel = source.client().channel;
    let busy = Arc::new(RwLock::new(()));
    let is_compacted = Arc::new(AtomicBool::new(false));
    let service = tower::service_fn(move |request: ::http::Request<hyper::body::Incoming>| {
        let adds_user = request.uri().path().ends_with("/UserAdd");
        let has_keys = ["/etcdserverpb.KV/", "/etcdserverpb.Watch/"]
            .iter()
            .any(|service| request.uri().path().starts_with(service));
        let (leaving, held) = (leaving.clone(), Arc::clone(&held));
        let (channel, busy) = (channel.clone(), Arc::clone(&busy));
        let is_compacted = Arc::clone(&is_compacted);
        async move {
            if request.uri().path().ends_with("/HashKV") {
                // Members learn of the hash a moment before it starts, which is too short on a busy machine.
                tokio::time::sleep(metastore_tests::deadline(Duration::from_millis(500))).await;
                let _busy = busy.write().await;
                tokio::time::sleep(HASH_TIME).await;
            }
            if request.uri().path().ends_with("/Compact")
                && !is_compacted.swap(true, Ordering::Relaxed)
            {
                tokio::time::sleep(COMPACTION_TIME).await;
            }
            let response = channel.oneshot(request.map(tonic::body::Body::new)).await?;
            if adds_user {
                leaving.send_replace(true);
                // The response must not overtake the end of listener and connection.
                leaving.closed().await;
            }
            Ok::<_, tonic::transport::Error>(response.map(|body| {
                StreamBody::new(BodyStream::new(body).then(move |frame| {
                    held.fetch_add(
                        usize::from(has_keys && busy.try_read().is_err()),
                        Ordering::Relaxed,
                    );
                    let busy = Arc::clone(&busy);
                    async move {
                        drop(busy.read().await);
                        frame
                    }
                }))
            }))
        }
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let stream = tokio::select! {
                Ok((stream, _)) = listener.accept() => stream,
                _ = left.wait_for(|left| *left) => return drop(listener),
            };
            let service = TowerToHyperService::new(service.clone());
            let mut left = left.clone();
            tokio::spawn(async move {
                let server = auto::Builder::new(TokioExecutor::new());
                let mut connection = pin!(server.serve_connection(TokioIo::new(stream), service));
                tokio::select! {
                    _ = connection.as_mut() => return,
                    _ = left.wait_for(|left| *left) => {}
                }
                connection.as_mut().graceful_shutdown();
                drop(left);
                let _ = connection.await;
            });
        }
    });
    url
}

/// Before a take-over both histories are compared.
#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_while_a_member_of_etcd_hashes_its_data() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::MetaStore).await;
        let held = Arc::default();
        let endpoints =
            [hashing_member(&source, &held).await, hashing_member(&source, &held).await];
        let follow = format!("--follow-endpoints={}", endpoints.join(","));
        let mut cluster = Cluster::start_with(Program::MetaStore, 1, &[&follow]).await;
        cluster.add_member(false).await;
        let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
        let compared = std::thread::spawn(move || {
            let mut command = control();
            command.args([&endpoints, "takeover", "--dry-run"]);
            command.output().unwrap()
        });
        while !compared.is_finished() {
            for client in cluster.clients() {
                client.put("key", "value").await.unwrap();
            }
        }
        let compared = compared.join().unwrap();
        assert!(compared.status.success(), "{compared:?}");
        assert_eq!(held.load(Ordering::Relaxed), 0, "writes waited for the hash");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn an_etcd_with_much_data_is_waited_for_when_it_is_given_back() {
    within(TEST_LIMIT, async {
        let mut cluster = Cluster::start(Program::MetaStore, 1).await;
        let client = cluster.members[0].client();
        for number in 0..10 {
            client.put("key", format!("{number}")).await.unwrap();
        }
        let folder = tempfile::tempdir().unwrap();
        let etcd = etcd_from_snapshot(&cluster, folder.path()).start().await;
        compact(&client, 5).await;
        let member = &mut cluster.members[0];
        let endpoint = hashing_member(&etcd, &Arc::default()).await;
        member.add_flag(&format!("--follow-endpoints={endpoint}"));
        member.terminate().await;
        member.restart().await;
        let given = metastorectl(&cluster, &["give-back", "--pause-max=10s"]);
        assert!(given.status.success(), "{given:?}");
    })
    .await;
}

/// The hashes of passwords are only in a snapshot, which has the size of the whole database.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_users_that_breaks_off_leaves_nothing_on_the_disk() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::MetaStore).await;
        for number in 0..3 {
            let value = vec![b'x'; 1_000_000];
            let put = source.client().put(format!("large{number}"), value).await;
            put.unwrap();
        }
        let relay = Relay::start(&source.address(), Link::default());
        let follow = format!("--follow-endpoints=http://{}", relay.address());
        let mut cluster = Cluster::start_with(Program::MetaStore, 1, &[&follow]).await;
        let member = &mut cluster.members[0];
        let file = member.data_folder().join("member/source.db");
        assert!(!file.exists());
        let is_there = |expected: bool| {
            let file = &file;
            move || async move {
                match file.exists() == expected {
                    true => Ok(()),
                    false => Err(format!("{} exists: {}", file.display(), !expected)),
                }
            }
        };
        for user in ["alice:apple", "bob:bean"] {
            relay.set(Link::with_bandwidth(200_000));
            let added = control()
                .arg(format!("--endpoints={}", source.endpoint()))
                .args(["user", "add", user])
                .output()
                .unwrap();
            assert!(added.status.success(), "{added:?}");
            eventually("users are copied", FOLLOW_LIMIT, is_there(true)).await;
            if user == "bob:bean" {
                member.kill();
            }
            relay.set(Link { refuses: true, ..Link::default() });
            if user == "bob:bean" {
                member.restart().await;
            }
            eventually("the file is removed", FOLLOW_LIMIT, is_there(false)).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_does_not_take_the_place_of_three() {
    within(TEST_LIMIT, async {
        let source = Cluster::start(Program::MetaStore, 3).await;
        let follow = format!("--follow-endpoints={}", source.endpoints().join(","));
        let mut cluster = Cluster::start_with(Program::MetaStore, 1, &[&follow]).await;
        let refused = metastorectl(&cluster, &["takeover"]);
        let text = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(text.contains("add members first"), "{text}");
        for _ in 1..3 {
            cluster.add_member(false).await;
        }
        // The last one gets its vote when it has caught up.
        eventually("all members vote", FOLLOW_LIMIT, || async {
            let taken = metastorectl(&cluster, &["takeover"]);
            match taken.status.success() {
                true => Ok(()),
                false => Err(format!("{taken:?}")),
            }
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_copy_above_its_quota_does_not_take_over() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let follow = format!("--follow-endpoints={}", source.endpoint());
        let flags = [follow.as_str(), "--quota-backend-bytes=1000000"];
        let cluster = Cluster::start_with(Program::MetaStore, 1, &flags).await;
        let client = cluster.members[0].client();
        for number in 0..3 {
            client.put(format!("large{number}"), vec![b'x'; 500_000]).await.unwrap();
        }
        let refused = metastorectl(&cluster, &["takeover", "--dry-run"]);
        let text = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(!refused.status.success() && text.contains("--quota-backend-bytes"), "{text}");
    })
    .await;
}

/// It would raise the alarm for all, a moment after the take-over.
#[tokio::test(flavor = "multi_thread")]
async fn one_member_above_its_quota_forbids_a_takeover() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::MetaStore).await;
        let mut cluster = follower_of(&source).await;
        for _ in 1..3 {
            cluster.add_member(false).await;
        }
        let client = cluster.members[cluster.leader().await].client();
        for number in 0..3 {
            let value = vec![b'x'; 500_000];
            let put = client.put(format!("large{number}"), value).await;
            put.unwrap();
        }
        let small = (cluster.leader().await + 1) % 3;
        let member = &mut cluster.members[small];
        member.add_flag("--quota-backend-bytes=1000000");
        member.terminate().await;
        member.restart().await;
        assert_ne!(cluster.leader().await, small);
        let refused = metastorectl(&cluster, &["takeover", "--dry-run"]);
        let text = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(
            !refused.status.success() && text.contains("--quota-backend-bytes, which is 1000000"),
            "{text}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_takeover_that_is_asked_for_twice_says_what_is() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let cluster = follower_of(&source).await;
        let client = cluster.members[0].client();
        for number in 0..60 {
            client.put(format!("large{number}"), vec![b'x'; 1_000_000]).await.unwrap();
        }
        let endpoint = cluster.members[0].endpoint();
        let takeovers: Vec<_> = (0..3)
            .map(|_| {
                let endpoint = format!("--endpoints={endpoint}");
                std::thread::spawn(move || {
                    control().args([&endpoint, "takeover"]).output().unwrap()
                })
            })
            .collect();
        let outputs: Vec<_> =
            takeovers.into_iter().map(|takeover| takeover.join().unwrap()).collect();
        let succeeded = outputs.iter().filter(|output| output.status.success());
        assert_eq!(succeeded.count(), 1, "{outputs:?}");
        for output in &outputs {
            let text = String::from_utf8_lossy(&output.stderr);
            assert!(!text.contains("given up"), "{text}");
        }
    })
    .await;
}

/// etcd needs two calls for it. The user exists after the first one.
#[tokio::test(flavor = "multi_thread")]
async fn an_addition_of_a_user_that_breaks_off_is_not_reported_as_not_begun() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::MetaStore).await;
        let follow =
            format!("--follow-endpoints={}", hashing_member(&source, &Arc::default()).await);
        let cluster = Cluster::start_with(Program::MetaStore, 1, &[&follow]).await;
        let added = metastorectl(&cluster, &["user", "add", "alice:apple"]);
        let text = String::from_utf8_lossy(&added.stderr).into_owned();
        assert!(text.contains("possibly due to connection lost"), "{text}");
        let endpoint = format!("--endpoints={}", source.endpoint());
        let users = control().args([&endpoint, "user", "list"]).output();
        assert_eq!(users.unwrap().stdout, b"alice\n");
    })
    .await;
}

/// The value takes longer than any call may: first in the watch, and after a restart in the comparison of both histories.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_large_value_is_followed_over_a_slow_link() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let relays =
            [(); 2].map(|()| Relay::start(&source.address(), Link::with_bandwidth(100_000)));
        let [one, other] = relays.each_ref().map(Relay::address);
        let endpoints = format!("--follow-endpoints=http://{one},http://{other}");
        let mut cluster = Cluster::start_with(Program::MetaStore, 1, &[&endpoints]).await;
        let (etcd, copy) = (source.client(), &mut cluster.members[0]);
        etcd.put("large", vec![7; 1_200_000]).await.unwrap();
        assert_equal(&etcd, &copy.client()).await;
        copy.terminate().await;
        etcd.put("next", "value").await.unwrap();
        copy.restart().await;
        assert_equal(&etcd, &copy.client()).await;
    })
    .await;
}

/// Both writes take longer than etcd may be silent.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn writes_through_the_copy_succeed_over_a_slow_link() {
    within(TEST_LIMIT, async {
        let source = Member::start(Program::Etcd).await;
        let relay = Relay::start(&source.address(), Link::with_bandwidth(100_000));
        let endpoints = format!("--follow-endpoints=http://{}", relay.address());
        let cluster = Cluster::start_with(Program::MetaStore, 1, &[&endpoints]).await;
        let (etcd, copy) = (source.client(), cluster.members[0].client());
        copy.put("large", vec![7; 1_200_000]).await.unwrap();
        assert_equal(&etcd, &copy).await;
        etcd.put("another", vec![7; 1_200_000]).await.unwrap();
        copy.put("behind it", "value").await.unwrap();
        assert_equal(&etcd, &copy).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs programs of others"]
async fn a_restore_of_etcd_that_only_undoes_a_deletion_is_noticed() {
    within(TEST_LIMIT, async {
        for (compacts, reason) in [(false, "was restored"), (true, "has compacted")] {
            let mut source = Member::start(Program::Etcd).await;
            source.client().put("old", "value").await.unwrap();
            source.terminate().await;
            let data = source.data_folder().to_owned();
            let backup = data.with_file_name("backup");
            copy_folder(&data, &backup);
            source.restart().await;
            let mut cluster = follower_of(&source).await;
            let copy = &mut cluster.members[0];
            let deletion = pb::DeleteRangeRequest { key: "old".into(), ..Default::default() };
            copy.client().kv.clone().delete_range(deletion).await.unwrap();

            copy.terminate().await;
            source.terminate().await;
            std::fs::remove_dir_all(&data).unwrap();
            copy_folder(&backup, &data);
            source.restart().await;
            let etcd = source.client();
            etcd.put("instead", "value").await.unwrap();
            let next = etcd.put("next", "value").await.unwrap();
            if compacts {
                compact(&etcd, next).await;
            }
            copy.restart().await;
            refuses_writes(&copy.client(), &etcd, reason).await;
        }
    })
    .await;
}
