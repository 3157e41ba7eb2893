//! One member of three has a frozen disk, or is starved of CPU.

use std::process::Command;
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{StreamExt, stream};
use metastore_proto::etcdserverpb as pb;
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Binary, Client, Cluster, Member, binaries, eventually, prerequisites};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, Streaming};

use super::with_test_timeout;
use crate::support::{KillOnDrop, ensure, grant, start_watch, wait_for_log};

const SLOW_MEMBER: &str = "metastore_slow_member";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Blocks the member's syncs until the result is dropped.
pub fn freeze_disk(member: &Member) -> KillOnDrop {
    let mut strace = Command::new(binaries::strace());
    strace
        .args(["--follow-forks", "--quiet=all", "--output=/dev/null"])
        .args(["--trace=fdatasync", "--inject=fdatasync:delay_enter=3600s"])
        .arg(format!("--attach={}", member.process_id().unwrap()));
    KillOnDrop(strace.spawn().unwrap())
}

pub fn can_freeze_disks() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        prerequisites::skip("attaching strace to a member needs root");
    }
    is_root
}

/// Runs `work` while a client writes to `member`.
///
/// A follower with a frozen disk stays up to date, and rightly serves, until a few hundred appends
/// have filled its pipeline. So no write waits for the previous one, or for `work`, which blocks
/// its task while it reads metrics.
pub async fn while_writing<T>(member: &Member, work: impl Future<Output = T>) -> T {
    const WRITES_IN_FLIGHT_MAX: usize = 32;

    let client = member.client();
    let mut writer = JoinSet::new();
    writer.spawn(async move {
        let ticks = stream::repeat(Duration::from_millis(20)).then(tokio::time::sleep);
        let write = |()| async {
            // Elections fail some writes.
            drop(client.put("key", "value").await);
        };
        ticks.for_each_concurrent(WRITES_IN_FLIGHT_MAX, write).await;
    });

    work.await
}

pub async fn wait_until_stalled(member: &Member, expected: bool) {
    eventually("the member has decided", TIMEOUT, || async {
        let gauge = member.metric_where(SLOW_MEMBER, |labels| labels["reason"] == "storage");
        ensure((gauge == 1.0) == expected, gauge)
    })
    .await;
}

/// Checks that the member ends a new connection with GOAWAY, after which a gRPC client does not
/// back off, and that it serves no request on it.
async fn assert_declines_connections(member: &Member) {
    let socket = TcpStream::connect(member.address()).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);

    let request = http::Request::post("http://member/etcdserverpb.KV/Range");
    let (response, _) = sender
        .send_request(request.body(()).unwrap(), true)
        .unwrap();
    let error = response.await.unwrap_err();
    assert!(error.is_go_away() && error.is_remote(), "{error}");
    assert_eq!(error.reason(), Some(h2::Reason::NO_ERROR));
}

fn watch_request() -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: "watched".into(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_member_with_a_frozen_disk_stops_serving_and_returns() {
    if !can_freeze_disks() {
        return;
    }
    with_test_timeout(async {
        let cluster = Cluster::start(Binary::MetaStore, 3).await;
        let leader = cluster.leader().await;
        let healthy = &cluster.members[leader];
        let frozen = &cluster.members[(leader + 1) % 3];
        let client = frozen.client();
        let mut watch = start_watch(&client, watch_request()).await;

        let disk = freeze_disk(frozen);
        while_writing(healthy, async {
            wait_until_stalled(frozen, true).await;
            assert_eq!(watch.message().await.unwrap_err().code(), Code::Unavailable);
            wait_for_log(frozen, &["cannot serve", "waiting for its storage"]).await;

            let newcomer = Client::with_timeout(&frozen.endpoint(), Duration::from_secs(2));
            newcomer.get_serializable("key").await.unwrap_err();
            assert_declines_connections(frozen).await;
            for (method, path, status, text) in [
                ("GET", "/livez", 200, "ok"),
                ("GET", "/ui/", 200, "html"),
                (
                    "POST",
                    "/v3/cluster/member/list?view=recent",
                    200,
                    "cannot serve",
                ),
                ("GET", "/readyz", 503, "cannot serve"),
                ("POST", "/v3/kv/range", 503, "cannot serve"),
            ] {
                let response = HttpRequest::new(method, path).send(&frozen.address()).await;
                assert_eq!(response.status, status, "{path}");
                assert!(response.text().contains(text), "{path}");
            }
        })
        .await;

        drop(disk);
        wait_until_stalled(frozen, false).await;
        frozen.wait_until_serving().await;
        let client = frozen.client();
        let mut watch = start_watch(&client, watch_request()).await;
        client.put("watched", "value").await.unwrap();
        assert_eq!(watch.message().await.unwrap().unwrap().events.len(), 1);
    })
    .await;
}

/// A keep-alive stream of lease 1.
struct KeepAlive {
    requests: mpsc::UnboundedSender<pb::LeaseKeepAliveRequest>,
    responses: Streaming<pb::LeaseKeepAliveResponse>,
}

impl KeepAlive {
    async fn start(client: &Client) -> Self {
        let (requests, receiver) = mpsc::unbounded_channel();
        requests.send(pb::LeaseKeepAliveRequest { id: 1 }).unwrap();
        let mut lease = client.lease.clone();
        let stream = UnboundedReceiverStream::new(receiver);
        let mut responses = lease.lease_keep_alive(stream).await.unwrap().into_inner();
        responses.message().await.unwrap();
        Self {
            requests,
            responses,
        }
    }

    async fn renew(&mut self) -> Result<i64, Status> {
        let _ = self.requests.send(pb::LeaseKeepAliveRequest { id: 1 });
        Ok(self.responses.message().await?.unwrap().ttl)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_stalled_member_renews_leases_while_it_reaches_the_leader() {
    if !can_freeze_disks() {
        return;
    }
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let leader = cluster.leader().await;
        let healthy = &cluster.members[leader];
        let frozen = &cluster.members[(leader + 1) % 3];
        let client = frozen.client();
        grant(&client, 1, 600).await;
        let mut keep_alive = KeepAlive::start(&client).await;
        let mut watch = start_watch(&client, watch_request()).await;

        let _disk = freeze_disk(frozen);
        while_writing(healthy, async {
            watch.message().await.unwrap_err();
            // By then, new requests are rejected.
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert_eq!(keep_alive.renew().await.unwrap(), 600);

            let request = HttpRequest::new("POST", "/v3/lease/keepalive").body(r#"{"ID":1}"#);
            let response = request.send(&frozen.address()).await;
            assert_eq!(response.json()["result"]["TTL"], "600");
        })
        .await;

        cluster.members[leader].pause();
        let status = keep_alive.renew().await.unwrap_err();
        assert_eq!(status.message(), "etcdserver: server stopped");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn members_keep_their_clients_if_all_disks_are_frozen() {
    if !can_freeze_disks() {
        return;
    }
    with_test_timeout(async {
        let cluster = Cluster::start(Binary::MetaStore, 3).await;
        let leader = cluster.leader().await;
        let clients = cluster.clients();
        let watches = clients.iter().map(|it| start_watch(it, watch_request()));
        let watches = join_all(watches).await;

        let disks: Vec<_> = cluster.members.iter().map(freeze_disk).collect();
        let outage = tokio::time::sleep(Duration::from_secs(15));
        while_writing(&cluster.members[leader], outage).await;
        drop(disks);

        eventually("the cluster accepts writes", TIMEOUT, || async {
            let put = clients[0].put("watched", "value").await;
            put.map_err(|error| error.to_string())
        })
        .await;
        for mut watch in watches {
            assert!(!watch.message().await.unwrap().unwrap().events.is_empty());
        }
    })
    .await;
}

/// The pauses are long, so that they stand out on a busy machine, but cause no election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_starved_leader_transfers_leadership() {
    const TRANSFER_TIMEOUT: Duration = Duration::from_secs(150);
    metastore_tests::with_test_timeout(2 * TRANSFER_TIMEOUT, async {
        let flags = ["--heartbeat-interval=200", "--election-timeout=3000"];
        let mut cluster = Cluster::start_with(Binary::MetaStore, 3, &flags).await;
        let starved = cluster.leader().await;
        let client = cluster.members[(starved + 1) % 3].client();
        let first = client.status().await.unwrap();

        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        let member = &mut cluster.members[starved];
        while [0, first.leader].contains(&client.status().await.unwrap().leader) {
            assert!(Instant::now() < deadline, "{}", member.log());
            member.pause();
            tokio::time::sleep(Duration::from_millis(1500)).await;
            member.resume();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        // The operator chooses a leader by this field. The member stays slow for a while.
        for with_slowness in [true, false] {
            let request = pb::StatusRequest {
                with_slowness,
                ..Default::default()
            };
            let status = member.client().maintenance.status(request).await.unwrap();
            assert_eq!(status.into_inner().is_slow, with_slowness);
        }

        wait_for_log(member, &["is slow: the round trip from its peers"]).await;
        wait_for_log(member, &["transferred leadership because"]).await;
        assert_eq!(member.metric("metastore_slow_leader_transfers_total"), 1.0);
        assert_eq!(
            client.status().await.unwrap().raft_term,
            first.raft_term + 1
        );
    })
    .await;
}
