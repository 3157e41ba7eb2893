//! Failures of a live migration's source, or of the link to it. A write that the mirror rejects
//! must not have been applied.

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::pin::pin;
use std::process::Stdio;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;

use futures::StreamExt;
use http_body_util::{BodyStream, StreamBody};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use metastore_tests::http;
use metastore_tests::prerequisites::{Namespaces, enter_namespaces};
use metastore_tests::relay::{Link, Relay};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{RwLock, watch};
use tower::ServiceExt;

use super::*;
use crate::support::{member_id, wait_for_rejected_put};

/// An unroutable address (TEST-NET-1).
const UNREACHABLE_URL: &str = "http://192.0.2.1:2379";
/// How long a member waits for an etcd endpoint before trying the next one.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits until the mirror rejects writes with `reason`, and checks that a rejected write does not
/// reach etcd.
pub async fn assert_rejects_writes(mirror: &Client, etcd: &Client, reason: &str) {
    wait_for_rejected_put(mirror, reason, MIRROR_TIMEOUT).await;
    let before = etcd.get("rejected").await.unwrap().0;
    assert!(mirror.put("rejected", "late").await.is_err());
    assert_eq!(etcd.get("rejected").await.unwrap().0, before);
    assert!(mirror.get("rejected").await.is_err());
}

fn assert_not_ready(member: &Member, reason: &str) {
    let response = http::get(&member.address(), "/readyz");
    assert_eq!(response.status, 503);
    assert!(response.text().contains(reason), "{}", response.text());
    assert_eq!(http::get(&member.address(), "/livez").status, 200);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_mirror_that_missed_compacted_revisions_forwards_no_write() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let etcd = source.client();
        let mut cluster = start_mirror(&source).await;
        let mirror = &mut cluster.members[0];
        mirror.client().put("first", "value").await.unwrap();
        mirror.terminate().await;
        for _ in 0..5 {
            etcd.put("missed", "value").await.unwrap();
        }
        compact(&etcd, etcd.status().await.unwrap().header.unwrap().revision).await;
        mirror.restart().await;
        let client = mirror.client();
        assert!(client.put("rejected", "value").await.is_err());
        assert_eq!(etcd.get("rejected").await.unwrap().0, None);
        assert_rejects_writes(&client, &etcd, "has compacted the revisions up to").await;
        assert_not_ready(mirror, "has compacted the revisions up to");
        let (pair, _) = client.get_serializable("first").await.unwrap();
        assert!(pair.is_some(), "serializable reads still work");
        let text = String::from_utf8(metastorectl(&cluster, &["mirror", "status"]).stdout).unwrap();
        assert!(text.contains("move all clients to the source"), "{text}");
    })
    .await;
}

/// Stops a member, copies its data directory, and restarts it.
async fn back_up(member: &mut Member) {
    member.terminate().await;
    let backup = member.data_dir().with_file_name("backup");
    let cp_status = Command::new("cp")
        .arg("-a")
        .arg(member.data_dir())
        .arg(backup)
        .status();
    assert!(cp_status.unwrap().success());
    member.restart().await;
}

/// Restarts a member on the copy that [`back_up`] made: same cluster ID, older data.
async fn restore_backup(member: &mut Member) {
    member.terminate().await;
    std::fs::remove_dir_all(member.data_dir()).unwrap();
    std::fs::rename(
        member.data_dir().with_file_name("backup"),
        member.data_dir(),
    )
    .unwrap();
    member.restart().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_restored_source_is_detected() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::Etcd).await;
        source.client().put("old", "value").await.unwrap();
        back_up(&mut source).await;
        // One mirror sees the revision go backwards. The other is paused until the restored source
        // has passed the pre-restore revision.
        let running_mirror = start_mirror(&source).await;
        let mut paused_mirror = start_mirror(&source).await;
        for number in 0..10 {
            let client = running_mirror.members[0].client();
            client.put("undone", format!("{number}")).await.unwrap();
        }
        assert_in_sync(&source.client(), &paused_mirror.members[0].client()).await;

        paused_mirror.members[0].pause();
        restore_backup(&mut source).await;
        let etcd = source.client();
        assert_rejects_writes(&running_mirror.members[0].client(), &etcd, "was restored").await;
        for number in 0..20 {
            etcd.put("new", format!("{number}")).await.unwrap();
        }
        paused_mirror.members[0].resume();
        for cluster in [&running_mirror, &paused_mirror] {
            assert_rejects_writes(&cluster.members[0].client(), &etcd, "was restored").await;
            assert_not_ready(&cluster.members[0], "was restored");
            assert_ctl_fails(cluster, &["cutover"], "was restored");
        }
        // Mirroring does not resume after a restart.
        paused_mirror.members[0].terminate().await;
        paused_mirror.members[0].restart().await;
        assert_not_ready(&paused_mirror.members[0], "was restored");
        source.kill();
        assert_ctl_succeeds(&paused_mirror, &["cutover", "--accept-data-loss"]);
        let client = paused_mirror.members[0].client();
        client.put("after", "value").await.unwrap();
        assert_eq!(
            http::get(&paused_mirror.members[0].address(), "/readyz").status,
            200
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_leader_that_cannot_reach_etcd_transfers_leadership() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let mut cluster = start_three_member_mirror(&source).await;
        let isolated = (cluster.leader().await + 1) % 3;
        let member = &mut cluster.members[isolated];
        let flag = format!("--mirror-endpoints=http://127.0.0.1:{}", free_port());
        restart_with_flag(member, &flag).await;
        let isolated_id = member_id(&cluster.members[isolated]).await;
        let leader = cluster.members[cluster.leader().await].client();
        let request = pb::MoveLeaderRequest {
            target_id: isolated_id,
            ..Default::default()
        };
        leader
            .maintenance
            .clone()
            .move_leader(request)
            .await
            .unwrap();

        let client = cluster.members[(isolated + 1) % 3].client();
        for number in 0..50 {
            client.put("key", format!("{number}")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_ne!(cluster.leader().await, isolated);
        let put_result = cluster.members[isolated]
            .client()
            .put("lost", "value")
            .await;
        let put_error = put_result.unwrap_err();
        assert!(
            put_error.message().contains("is not responding"),
            "{put_error}"
        );
        assert_eq!(source.client().get("lost").await.unwrap().0, None);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn leadership_does_not_circle_while_the_source_is_slow_for_all_members() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let relay = Relay::start(&source.address(), Link::default());
        let mut cluster = start_mirror_of(&format!("http://{}", relay.address())).await;
        for _ in 1..3 {
            cluster.add_member(false).await;
        }

        // Members volunteer only while the mirror is stalled, and a foreign alarm keeps it stalled.
        relay.set(Link::with_round_trip(Duration::from_millis(1200)));
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate as i32,
            member_id: 1,
            alarm: pb::AlarmType::Corrupt as i32,
        };
        source
            .client()
            .maintenance
            .clone()
            .alarm(alarm)
            .await
            .unwrap();

        let count_transfers = || -> usize {
            let members = cluster.members.iter();
            members
                .map(|member| member.log().matches("to a member that can").count())
                .sum()
        };
        let before = count_transfers();
        tokio::time::sleep(Duration::from_secs(30)).await;

        // A leader may transfer leadership before it has seen a slow response. If the members kept
        // passing the leadership around, there would be about seven transfers.
        let transfers = count_transfers() - before;
        assert!(transfers <= 3, "{transfers} leadership transfers");
    })
    .await;
}

/// Returns an address where connection attempts hang, like that of an unreachable machine.
async fn black_hole() -> (SocketAddr, TcpListener, Vec<TcpStream>) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(1).unwrap();
    let address = listener.local_addr().unwrap();
    let mut backlog = Vec::new();
    while let Ok(stream) = TcpStream::connect_timeout(&address, Duration::from_millis(300)) {
        backlog.push(stream);
    }
    (address, listener, backlog)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn writes_succeed_with_an_unreachable_or_slow_source_endpoint() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::Etcd).await;
        let hole = black_hole().await;
        let cluster = start_mirror_of(&format!("{},http://{}", source.endpoint(), hole.0)).await;
        let client = cluster.members[0].client();
        let started = Instant::now();
        let mut slow_writes = 0;
        while started.elapsed() < Duration::from_secs(20) {
            let sent_at = Instant::now();
            client.put("key", "value").await.unwrap();
            client.get("key").await.unwrap();
            slow_writes += u32::from(sent_at.elapsed() >= ENDPOINT_TIMEOUT);
        }
        assert!(slow_writes <= 2, "{slow_writes} writes were slow");
        // Pause the source for longer than the endpoint timeout.
        source.pause();
        let put = tokio::spawn(async move { client.put("slow", "value").await });
        tokio::time::sleep(Duration::from_secs(5)).await;
        source.resume();
        put.await.unwrap().unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_paused_etcd_member_delays_writes_only_briefly() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Cluster::start(Binary::Etcd, 3).await;
        let cluster = start_mirror_of(&source.endpoints().join(",")).await;
        let client = cluster.members[0].client();
        client.put("key", "value").await.unwrap();
        // One of these members is serving the mirror's watch.
        for member in &mut source.members {
            member.pause();
            let timeout = Duration::from_secs(10);
            retry("writes succeed while the member is paused", timeout, || {
                client.put("key", "value")
            })
            .await;
            member.resume();
            member.wait_until_serving().await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn listen_url_is_bound_despite_unreachable_source_endpoint() {
    assert_listen_url_is_bound().await;
}

async fn assert_listen_url_is_bound() {
    with_test_timeout(TEST_TIMEOUT, async {
        let etcd_builder = MemberBuilder::new(Binary::Etcd);
        let etcd_url = format!("http://{}", etcd_builder.client_address());
        let [extra_url, second_etcd_url] =
            [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
        let listen_flag = |urls: &[&String]| {
            let urls: Vec<_> = urls.iter().map(|url| url.as_str()).collect();
            format!("--listen-client-urls={}", urls.join(","))
        };

        let source = etcd_builder
            .clone()
            .flag(listen_flag(&[&etcd_url, &second_etcd_url]))
            .start()
            .await;

        let builder = MemberBuilder::new(Binary::MetaStore);
        let own_url = format!("http://{}", builder.client_address());
        let builder = builder
            .flag(format!(
                "--mirror-endpoints={etcd_url},{second_etcd_url},{UNREACHABLE_URL}"
            ))
            .flag(listen_flag(&[&own_url, &extra_url]));
        let mut member = builder.start().await;
        let client = Client::new(&extra_url);
        retry("the address is served", MIRROR_TIMEOUT, || client.status()).await;

        // Restart etcd without `second_etcd_url`, so that a source endpoint on this machine is
        // unreachable too. The restarted mirror must still bind its listen URL.
        drop(source);
        let _source = etcd_builder.start().await;
        member.terminate().await;
        member.restart().await;
        retry(
            "the address is served again",
            Duration::from_secs(3),
            || client.status(),
        )
        .await;
    })
    .await;
}

/// With `ip_nonlocal_bind`, a successful bind does not show that an address belongs to this
/// machine.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn listen_url_is_bound_with_ip_nonlocal_bind() {
    // The namespace has no network, so install etcd first.
    Binary::Etcd.path();
    if enter_namespaces(Namespaces::MountAndNetwork) {
        std::fs::write("/proc/sys/net/ipv4/ip_nonlocal_bind", "1").unwrap();
        assert_listen_url_is_bound().await;
    }
}

/// How long [`slow_proxy`] pretends to hash its data.
const HASH_TIME: Duration = Duration::from_secs(4);
/// How long [`slow_proxy`] delays the first compaction. Exceeds the timeout for ordinary RPCs.
const COMPACTION_TIME: Duration = Duration::from_secs(10);

/// Starts a proxy to `source`, and returns its URL. The proxy acts like an etcd member with a large
/// database: it holds back all responses during a HashKV. `delayed_frames` counts the KV and watch
/// frames held back. The proxy also shuts down after a UserAdd.
async fn slow_proxy(source: &Member, delayed_frames: &Arc<AtomicUsize>) -> String {
    let delayed_frames = Arc::clone(delayed_frames);
    let (shutdown_sender, mut shutdown) = watch::channel(false);
    let channel = source.client().channel;
    let hashing_lock = Arc::new(RwLock::new(()));
    let is_compacted = Arc::new(AtomicBool::new(false));

    let service = tower::service_fn(move |request: ::http::Request<hyper::body::Incoming>| {
        let adds_user = request.uri().path().ends_with("/UserAdd");
        let is_kv_or_watch = ["/etcdserverpb.KV/", "/etcdserverpb.Watch/"]
            .iter()
            .any(|service| request.uri().path().starts_with(service));
        let shutdown_sender = shutdown_sender.clone();
        let delayed_frames = Arc::clone(&delayed_frames);
        let channel = channel.clone();
        let hashing_lock = Arc::clone(&hashing_lock);
        let is_compacted = Arc::clone(&is_compacted);
        async move {
            if request.uri().path().ends_with("/HashKV") {
                // Give the mirror's members time to switch endpoints before hashing starts.
                tokio::time::sleep(metastore_tests::scaled_timeout(Duration::from_millis(500)))
                    .await;
                let _hashing_guard = hashing_lock.write().await;
                tokio::time::sleep(HASH_TIME).await;
            }
            if request.uri().path().ends_with("/Compact")
                && !is_compacted.swap(true, Ordering::Relaxed)
            {
                tokio::time::sleep(COMPACTION_TIME).await;
            }

            let response = channel.oneshot(request.map(tonic::body::Body::new)).await?;
            if adds_user {
                shutdown_sender.send_replace(true);
                // Close the listener and the connection before responding.
                shutdown_sender.closed().await;
            }
            Ok::<_, tonic::transport::Error>(response.map(|body| {
                StreamBody::new(BodyStream::new(body).then(move |frame| {
                    delayed_frames.fetch_add(
                        usize::from(is_kv_or_watch && hashing_lock.try_read().is_err()),
                        Ordering::Relaxed,
                    );
                    let hashing_lock = Arc::clone(&hashing_lock);
                    async move {
                        drop(hashing_lock.read().await);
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
                _ = shutdown.wait_for(|shutdown| *shutdown) => return drop(listener),
            };
            let service = TowerToHyperService::new(service.clone());
            let mut shutdown = shutdown.clone();
            tokio::spawn(async move {
                let server = auto::Builder::new(TokioExecutor::new());
                let mut connection = pin!(server.serve_connection(TokioIo::new(stream), service));
                tokio::select! {
                    _ = connection.as_mut() => return,
                    _ = shutdown.wait_for(|shutdown| *shutdown) => {}
                }
                connection.as_mut().graceful_shutdown();
                drop(shutdown);
                let _ = connection.await;
            });
        }
    });
    url
}

/// A cutover, even a dry run, calls HashKV on the source to compare the source's history with the
/// mirror's.
#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_while_an_etcd_member_is_hashing() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::MetaStore).await;
        let delayed_frames = Arc::default();
        let endpoints = [
            slow_proxy(&source, &delayed_frames).await,
            slow_proxy(&source, &delayed_frames).await,
        ];
        let mut cluster = start_mirror_of(&endpoints.join(",")).await;
        cluster.add_member(false).await;
        let dry_run = spawn_ctl(cluster.endpoints().join(","), &["cutover", "--dry-run"]);
        while !dry_run.is_finished() {
            for client in cluster.clients() {
                client.put("key", "value").await.unwrap();
            }
        }
        let dry_run = dry_run.join().unwrap();
        assert!(dry_run.status.success(), "{dry_run:?}");
        assert_eq!(
            delayed_frames.load(Ordering::Relaxed),
            0,
            "writes waited for the hash"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_rollback_waits_for_a_slow_etcd() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 1).await;
        let client = cluster.members[0].client();
        for number in 0..10 {
            client.put("key", format!("{number}")).await.unwrap();
        }
        let dir = tempfile::tempdir().unwrap();
        let etcd = etcd_from_snapshot(&cluster, dir.path()).start().await;
        compact(&client, 5).await;
        let member = &mut cluster.members[0];
        let endpoint = slow_proxy(&etcd, &Arc::default()).await;
        restart_with_flag(member, &format!("--mirror-endpoints={endpoint}")).await;
        assert_ctl_succeeds(&cluster, &["rollback", "--max-pause=10s"]);
    })
    .await;
}

/// Someone who took the silence after Ctrl-C for the end of the rollback would delete an etcd that
/// is about to become authoritative.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn an_interrupted_rollback_goes_on_and_shows_its_progress() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 1).await;
        let client = cluster.members[0].client();
        client.put("key", "in the snapshot").await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let etcd = etcd_from_snapshot(&cluster, dir.path()).start().await;
        for number in 0..300 {
            client.put("key", format!("{number}")).await.unwrap();
        }
        // On this link, the replay would take a minute.
        let slow_link = Link::with_round_trip(Duration::from_millis(200));
        let relay = Relay::start(&etcd.address(), slow_link);
        let flag = format!("--mirror-endpoints=http://{}", relay.address());
        restart_with_flag(&mut cluster.members[0], &flag).await;
        let status = || {
            let output = metastorectl(&cluster, &["mirror", "status"]);
            String::from_utf8(output.stdout).unwrap()
        };
        assert!(!status().contains("rolling back"));

        let mut command = ctl_command();
        command.args(["--endpoints", &cluster.members[0].endpoint()]);
        command.args(["rollback", "--max-pause=10s"]);
        let mut rollback = command.stderr(Stdio::piped()).spawn().unwrap();
        let stderr = BufReader::new(rollback.stderr.take().unwrap());
        let mut lines = stderr.lines().map(Result::unwrap);
        assert!(lines.any(|line| line.contains("Ctrl-C does not cancel")));
        let progress = "rolling back: replaying changes; the new etcd is at revision";
        assert!(lines.any(|line| line.starts_with(progress) && line.contains(" of 302, ")));
        kill_process(Pid::from_child(&rollback), Signal::INT).unwrap();
        assert!(!rollback.wait().unwrap().success());

        let text = status();
        assert!(text.starts_with(progress), "{text}");
        assert!(text.contains("do not delete it"), "{text}");
        assert_ctl_fails(&cluster, &["rollback"], "already rolling back");

        relay.set(Link::with_round_trip(Duration::ZERO));
        eventually("the rollback ends", MIRROR_TIMEOUT, || async {
            let text = status();
            let has_ended = text.starts_with("mirroring:") && text.contains("has rolled back");
            if has_ended { Ok(()) } else { Err(text) }
        })
        .await;
    })
    .await;
}

/// To copy password hashes, the mirror must download a snapshot of the source, which is as large as
/// the whole database.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_user_sync_leaves_no_file_behind() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::MetaStore).await;
        for number in 0..3 {
            let value = vec![b'x'; 1_000_000];
            let put = source.client().put(format!("large{number}"), value).await;
            put.unwrap();
        }

        let relay = Relay::start(&source.address(), Link::default());
        let mut cluster = start_mirror_of(&format!("http://{}", relay.address())).await;
        let member = &mut cluster.members[0];
        let file = member.data_dir().join("member/source.db");
        assert!(!file.exists());

        for user in ["alice:apple", "bob:bean"] {
            relay.set(Link::with_bandwidth(200_000));
            let output = ctl_at(&source.endpoint(), &["user", "add", user]);
            assert!(output.status.success(), "{output:?}");
            eventually("the users are being copied", MIRROR_TIMEOUT, || async {
                ensure(file.exists(), "the file is missing")
            })
            .await;

            if user == "bob:bean" {
                member.kill();
            }
            relay.set(Link {
                refuses_connections: true,
                ..Link::default()
            });
            if user == "bob:bean" {
                member.restart().await;
            }

            eventually("the file is removed", MIRROR_TIMEOUT, || async {
                ensure(!file.exists(), "the file exists")
            })
            .await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cutover_from_three_members_to_one_is_rejected() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Cluster::start(Binary::MetaStore, 3).await;
        let mut cluster = start_mirror_of(&source.endpoints().join(",")).await;
        assert_ctl_fails(&cluster, &["cutover"], "add members first");
        for _ in 1..3 {
            cluster.add_member(false).await;
        }
        // The last member is promoted once it has caught up.
        retry_ctl(&cluster, &["cutover"]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_mirror_over_its_quota_cannot_cut_over() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let mirror_flag = format!("--mirror-endpoints={}", source.endpoint());
        let flags = [mirror_flag.as_str(), "--quota-backend-bytes=1000000"];
        let cluster = Cluster::start_with(Binary::MetaStore, 1, &flags).await;
        let client = cluster.members[0].client();
        for number in 0..3 {
            client
                .put(format!("large{number}"), vec![b'x'; 500_000])
                .await
                .unwrap();
        }
        assert_ctl_fails(&cluster, &["cutover", "--dry-run"], "--quota-backend-bytes");
    })
    .await;
}

/// A member over its quota would raise a cluster-wide alarm right after the cutover.
#[tokio::test(flavor = "multi_thread")]
async fn one_member_over_its_quota_blocks_a_cutover() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::MetaStore).await;
        let mut cluster = start_three_member_mirror(&source).await;
        let client = cluster.members[cluster.leader().await].client();
        for number in 0..3 {
            let value = vec![b'x'; 500_000];
            let put = client.put(format!("large{number}"), value).await;
            put.unwrap();
        }
        let follower = (cluster.leader().await + 1) % 3;
        let member = &mut cluster.members[follower];
        restart_with_flag(member, "--quota-backend-bytes=1000000").await;
        assert_ne!(cluster.leader().await, follower);
        assert_ctl_fails(
            &cluster,
            &["cutover", "--dry-run"],
            "--quota-backend-bytes, which is 1000000",
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn only_one_of_several_concurrent_cutovers_succeeds() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let cluster = start_mirror(&source).await;
        let client = cluster.members[0].client();
        for number in 0..60 {
            client
                .put(format!("large{number}"), vec![b'x'; 1_000_000])
                .await
                .unwrap();
        }

        let endpoint = cluster.members[0].endpoint();
        let cutovers: Vec<_> = (0..3)
            .map(|_| spawn_ctl(endpoint.clone(), &["cutover"]))
            .collect();
        let outputs: Vec<_> = cutovers
            .into_iter()
            .map(|cutover| cutover.join().unwrap())
            .collect();

        let succeeded = outputs.iter().filter(|output| output.status.success());
        assert_eq!(succeeded.count(), 1, "{outputs:?}");
        for output in &outputs {
            let text = String::from_utf8_lossy(&output.stderr);
            assert!(
                !text.contains("cancelled, so the same cluster as before is authoritative"),
                "{text}"
            );
        }
    })
    .await;
}

/// The mirror forwards a UserAdd as two RPCs. The source fails after the first, which has already
/// created the user.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_user_add_reports_an_unknown_outcome() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::MetaStore).await;
        let cluster = start_mirror_of(&slow_proxy(&source, &Arc::default()).await).await;
        assert_ctl_fails(
            &cluster,
            &["user", "add", "alice:apple"],
            "possibly due to connection lost",
        );
        assert_eq!(
            ctl_at(&source.endpoint(), &["user", "list"]).stdout,
            b"alice\n"
        );
    })
    .await;
}

/// Transferring the value takes longer than any RPC timeout. It is transferred twice: through the
/// mirror's watch, and when the restarted mirror compares its history with the source's.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_large_value_is_mirrored_over_a_slow_link() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let relays =
            [(); 2].map(|()| Relay::start(&source.address(), Link::with_bandwidth(100_000)));
        let [first_relay, second_relay] = relays.each_ref().map(Relay::address);
        let mut cluster =
            start_mirror_of(&format!("http://{first_relay},http://{second_relay}")).await;
        let etcd = source.client();
        let mirror = &mut cluster.members[0];
        etcd.put("large", vec![7; 1_200_000]).await.unwrap();
        assert_in_sync(&etcd, &mirror.client()).await;
        mirror.terminate().await;
        etcd.put("next", "value").await.unwrap();
        mirror.restart().await;
        assert_in_sync(&etcd, &mirror.client()).await;
    })
    .await;
}

/// Each 1.2 MB transfer takes longer than the timeout after which the mirror considers etcd
/// unresponsive.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn forwarded_writes_succeed_over_a_slow_link() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let relay = Relay::start(&source.address(), Link::with_bandwidth(100_000));
        let cluster = start_mirror_of(&format!("http://{}", relay.address())).await;
        let etcd = source.client();
        let mirror = cluster.members[0].client();
        mirror.put("large", vec![7; 1_200_000]).await.unwrap();
        assert_in_sync(&etcd, &mirror).await;
        etcd.put("another", vec![7; 1_200_000]).await.unwrap();
        mirror.put("behind it", "value").await.unwrap();
        assert_in_sync(&etcd, &mirror).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn an_etcd_restore_that_only_undoes_a_deletion_is_detected() {
    with_test_timeout(TEST_TIMEOUT, async {
        for (should_compact, reason) in [(false, "was restored"), (true, "has compacted")] {
            let mut source = Member::start(Binary::Etcd).await;
            source.client().put("old", "value").await.unwrap();
            back_up(&mut source).await;
            let mut cluster = start_mirror(&source).await;
            let mirror = &mut cluster.members[0];
            delete(&mirror.client(), "old", "").await;

            mirror.terminate().await;
            restore_backup(&mut source).await;
            let etcd = source.client();
            etcd.put("instead", "value").await.unwrap();
            let next_revision = etcd.put("next", "value").await.unwrap();
            if should_compact {
                compact(&etcd, next_revision).await;
            }
            mirror.restart().await;
            assert_rejects_writes(&mirror.client(), &etcd, reason).await;
        }
    })
    .await;
}
