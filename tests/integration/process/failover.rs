//! Leader changes, mostly on a partially broken network.

use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::server_under_test;
use metastore_tests::cluster::ClusterOptions;
use metastore_tests::relay::{Link, Relay};
use metastore_tests::{
    Binary, Client, Cluster, Member, MemberBuilder, eventually, http, scaled_timeout,
};

use super::{watch_with_leader, with_test_timeout};
use crate::support::{member_id, peers, retry};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Time for members to open their standby connections, which they keep ready for a failover.
const SETTLING_TIME: Duration = Duration::from_secs(1);
/// A follower forwards a write this large to the leader on a separate connection.
const LARGE_BYTES: usize = 100_000;

async fn start_behind_relays(binary: Binary, flags: &[&str]) -> Cluster {
    let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let options = ClusterOptions {
        flags,
        link: Some(Link::default()),
        ..ClusterOptions::new(binary)
    };
    Cluster::start_with_options(options, 3).await
}

/// Blocks all new connections, as when DNS is down.
async fn block_new_connections(relays: &[Relay]) {
    tokio::time::sleep(scaled_timeout(SETTLING_TIME)).await;
    for relay in relays {
        relay.set(Link {
            established_only: true,
            ..Link::default()
        });
    }
}

async fn put_via(member: &Member, bytes: usize) {
    let client = Client::with_timeout(&member.endpoint(), TIMEOUT);
    retry("a write succeeds", TIMEOUT, || {
        client.put("key", vec![b'x'; bytes])
    })
    .await;
}

async fn move_leader(cluster: &Cluster, to: usize) {
    let target_id = member_id(&cluster.members[to]).await;
    eventually("the leadership moves", TIMEOUT, || async {
        let mut leader = cluster.members[cluster.leader().await].client().maintenance;
        let result = leader
            .move_leader(pb::MoveLeaderRequest {
                target_id,
                member: 0,
            })
            .await;
        result.map_err(|status| status.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_has_a_leader_once_it_is_ready_or_has_transferred_the_leadership() {
    with_test_timeout(async {
        // Rare heartbeats, so that a member which waits for the next one is caught doing so.
        let flags = ["--heartbeat-interval=1000", "--election-timeout=5000"];
        let cluster = Cluster::start_with(server_under_test(), 3, &flags).await;
        for client in cluster.clients() {
            let watch = watch_with_leader(&client, "key").await;
            watch.expect("a member that is ready has a leader");
        }

        for _ in 0..10 {
            let leader = cluster.leader().await;
            let target_id = member_id(&cluster.members[(leader + 1) % 3]).await;
            let mut maintenance = cluster.members[leader].client().maintenance;
            let request = pb::MoveLeaderRequest {
                target_id,
                member: 0,
            };
            maintenance.move_leader(request).await.unwrap();

            let status = maintenance.status(pb::StatusRequest::default()).await;
            assert_eq!(status.unwrap().into_inner().leader, target_id);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_needs_no_new_connection() {
    with_test_timeout(async {
        let mut cluster = start_behind_relays(server_under_test(), &[]).await;
        block_new_connections(&cluster.relays).await;
        // Make more leadership transfers than there are standby connections, to show that
        // connections are reused.
        for round in 0..9 {
            move_leader(&cluster, round % 3).await;
            for member in &cluster.members {
                put_via(member, LARGE_BYTES).await;
            }
        }
        let leader = cluster.leader().await;
        cluster.members[leader].kill();
        for offset in [1, 2] {
            put_via(&cluster.members[(leader + offset) % 3], LARGE_BYTES).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_mirrors_without_a_new_connection() {
    with_test_timeout(async {
        let source = Member::start(Binary::MetaStore).await;
        let relays = [(); 2].map(|()| Relay::start(&source.address(), Link::default()));
        let endpoints = relays
            .each_ref()
            .map(|relay| format!("http://{}", relay.address()));
        let flag = format!("--mirror-endpoints={}", endpoints.join(","));
        let mut cluster = Cluster::start_with(Binary::MetaStore, 1, &[&flag]).await;
        let (second, _) = cluster.add_member(false).await;

        // Break the connections to the second endpoint. The members must reopen them before a
        // failover needs them.
        for refuses_connections in [true, false] {
            relays[1].set(Link {
                refuses_connections,
                ..Link::default()
            });
            tokio::time::sleep(SETTLING_TIME).await;
        }

        block_new_connections(&relays).await;
        relays[0].set(Link {
            refuses_connections: true,
            ..Link::default()
        });
        move_leader(&cluster, second).await;
        let revision = source.client().put("mirrored", "1").await.unwrap();

        // Check with a hash, because a read could be forwarded to the source.
        let client = cluster.members[second].client();
        eventually("the write is mirrored", TIMEOUT, || async {
            let hash = client
                .hash_kv(0)
                .await
                .map_err(|status| status.to_string())?;
            (hash.hash_revision >= revision)
                .then_some(())
                .ok_or(format!("{hash:?}"))
        })
        .await;
        assert_eq!(
            cluster.leader().await,
            second,
            "the new leader had to transfer leadership back"
        );
    })
    .await;
}

/// Heartbeats get through, but entries do not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_entries_reach_no_follower_steps_down() {
    with_test_timeout(async {
        let cluster = start_behind_relays(Binary::MetaStore, &[]).await;
        let (leader, term) = cluster.leader_except(None).await;
        for relay in &cluster.relays {
            relay.set(Link {
                stalls_at_bytes: Some(1500),
                ..Link::default()
            });
        }
        let client = cluster.members[leader].client();
        client
            .put("large", vec![b'x'; LARGE_BYTES])
            .await
            .unwrap_err();
        // These small writes succeed only if the leader steps down. Until then, they queue behind
        // the large write.
        for member in &cluster.members {
            put_via(member, 1).await;
        }
        assert!(cluster.leader_except(None).await.1 > term);
        assert!(cluster.members[leader].log().contains("stepping down"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_member_serves_only_when_it_has_caught_up() {
    with_test_timeout(async {
        let mut cluster = start_behind_relays(server_under_test(), &[]).await;
        let leader = cluster.leader().await;
        let lagging = (leader + 1) % 3;
        cluster.members[lagging].terminate().await;
        let client = cluster.members[leader].client();
        let mut revision = 0;
        for _ in 0..20 {
            revision = client.put("key", vec![b'x'; LARGE_BYTES]).await.unwrap();
        }
        cluster.relays[lagging].set(Link::with_bandwidth(1_000_000));
        cluster.members[lagging].restart().await;
        let (_, served_revision) = cluster.members[lagging]
            .client()
            .get_serializable("key")
            .await
            .unwrap();
        assert_eq!(served_revision, revision);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_version_is_set_while_an_initial_member_is_down() {
    with_test_timeout(async {
        let builders =
            ["a", "b", "c"].map(|name| MemberBuilder::new(server_under_test()).name(name));
        let initial_cluster = peers(&builders);
        let [first, second, _] =
            builders.map(|builder| builder.initial_cluster(initial_cluster.clone()));
        let _first = first.spawn();
        let second = second.start().await;
        let version = http::get(&second.address(), "/version").text();
        assert!(version.contains(r#""etcdcluster":"3.0.0""#), "{version}");
    })
    .await;
}

/// The history that the member replays exceeds its quota, but the current data does not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_catching_up_raises_no_alarm() {
    with_test_timeout(async {
        let mut cluster = start_behind_relays(Binary::MetaStore, &[]).await;
        let leader = cluster.leader().await;
        let lagging = (leader + 1) % 3;
        cluster.members[lagging].terminate().await;

        let mut client = cluster.members[leader].client();
        let mut revision = 0;
        for _ in 0..30 {
            revision = client.put("key", vec![b'x'; LARGE_BYTES]).await.unwrap();
        }
        client
            .kv
            .compact(pb::CompactionRequest {
                revision,
                physical: true,
            })
            .await
            .unwrap();

        cluster.relays[lagging].set(Link::with_bandwidth(2_000_000));
        cluster.members[lagging].add_flag("--quota-backend-bytes=500000");
        cluster.members[lagging].restart().await;
        cluster.members[lagging].wait_until_serving().await;

        cluster.members[lagging]
            .client()
            .put("small", "1")
            .await
            .unwrap();
        assert_eq!(client.status().await.unwrap().errors, [""; 0]);
    })
    .await;
}
