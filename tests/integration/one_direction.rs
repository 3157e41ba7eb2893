//! Clusters in which some members cannot open connections to others.
//!
//! `process/peer_port.rs` tests who may receive data over an inbound connection.

#![allow(missing_docs, clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::join_all;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::server_under_test;
use metastore_tests::certificates::{TestCa, request};
use metastore_tests::cluster::ClusterOptions;
use metastore_tests::member::free_port;
use metastore_tests::relay::Link;
use metastore_tests::{
    Binary, Client, Cluster, Member, MemberBuilder, eventually, scaled_timeout, with_test_timeout,
};

use crate::support::{ensure, member_id, peers, restart_with_flag, retry, wait_for_log};

mod pod_start;

const TEST_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a member may take to serve, including dials that time out, and an election.
const SERVING_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to watch a member that is not expected to serve.
const OBSERVATION_TIME: Duration = Duration::from_secs(4);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const DIAL_FAILING: &str = "metastore_peer_dial_failing";
const DIAL_WARNING: &str = "cannot dial a peer";
/// Logged only if a reverse connection has been used.
const DIAL_RECOVERED: &str = "a peer can be dialed again";

/// Whether a write and a linearizable read through this member succeed within `timeout`.
async fn serves_within(member: &Member, timeout: Duration) -> bool {
    let client = Client::with_timeout(&member.endpoint(), CALL_TIMEOUT);
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        let key = member.address();
        let value = rand::random::<u64>().to_string();
        if client.put(key.clone(), value.clone()).await.is_ok()
            && let Ok((pair, _)) = client.get(key).await
        {
            // An earlier put that timed out may have been applied later than this one.
            if pair.unwrap().value == value.as_bytes() {
                return true;
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    false
}

async fn assert_serves(member: &Member) {
    let serves = serves_within(member, scaled_timeout(SERVING_TIMEOUT)).await;
    assert!(serves, "{} does not serve", member.builder().member_name());
}

/// A node reboots with a new address, and then updates its peer URL through its own member, as
/// Talos does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_new_peer_port_serves_and_updates_its_own_url() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let leader = cluster.leader().await;
        let moved = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        let id = member_id(&cluster.members[moved]).await;

        let url = format!("http://127.0.0.1:{}", free_port());
        let flag = format!("--listen-peer-urls={url}");
        restart_with_flag(&mut cluster.members[moved], &flag).await;
        assert_serves(&cluster.members[moved]).await;

        let is_metastore = server_under_test() == Binary::MetaStore;
        let observer = &cluster.members[other];
        if is_metastore {
            let peer = format!("{id:x}");
            wait_for_log(observer, &[DIAL_WARNING, &peer, "connection refused"]).await;
            assert_eq!(observer.metric(DIAL_FAILING), 1.0);
        }

        let client = cluster.members[moved].client();
        retry("the peer URL is updated", SERVING_TIMEOUT, || async {
            let request = pb::MemberUpdateRequest {
                id,
                peer_ur_ls: vec![url.clone()],
            };
            client.cluster.clone().member_update(request).await
        })
        .await;

        if is_metastore {
            wait_for_log(observer, &[DIAL_RECOVERED]).await;
            eventually("no dial is failing", SERVING_TIMEOUT, || async {
                let failing = observer.metric(DIAL_FAILING);
                ensure(failing == 0.0, failing)
            })
            .await;
        }
        assert_serves(&cluster.members[moved]).await;
    })
    .await;
}

/// A firewall drops new connections to one member, which then restarts. Later, the leader fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_behind_a_firewall_counts_towards_the_quorum() {
    with_test_timeout(TEST_TIMEOUT, async {
        let options = ClusterOptions {
            link: Some(Link::default()),
            ..ClusterOptions::new(server_under_test())
        };
        let mut cluster = Cluster::start_with_options(options, 3).await;
        let leader = cluster.leader().await;
        let blocked = (leader + 1) % 3;
        let other = (leader + 2) % 3;

        cluster.relays[blocked].set(Link {
            established_only: true,
            ..Link::default()
        });
        cluster.members[blocked].kill();
        cluster.members[blocked].restart().await;
        assert_serves(&cluster.members[blocked]).await;

        cluster.members[leader].kill();
        assert_serves(&cluster.members[blocked]).await;
        assert_serves(&cluster.members[other]).await;
        cluster.assert_equal_hashes().await;
    })
    .await;
}

/// The new member has no log, so it knows its peers only from the member list that it fetched.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_that_nobody_can_dial_joins() {
    with_test_timeout(TEST_TIMEOUT, async {
        let founder = Member::start(server_under_test()).await;
        let builder = MemberBuilder::new(server_under_test())
            .name("new")
            .advertise_peer(format!("127.0.0.1:{}", free_port()));
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![builder.peer_url()],
            is_learner: false,
        };
        founder.client().cluster.member_add(request).await.unwrap();

        let members = peers(&[founder.builder().clone(), builder.clone()]);
        let joined = builder.joining(members).start().await;
        assert_serves(&joined).await;
    })
    .await;
}

/// Dials fail while a member is down. Its return must not look like a member that cannot be dialed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_warns_of_no_dial_failure() {
    with_test_timeout(TEST_TIMEOUT, async {
        // After a restart, a peer waits one election timeout for its dial to succeed.
        let flags = ["--heartbeat-interval=300", "--election-timeout=3000"];
        let mut cluster = Cluster::start_with(Binary::MetaStore, 3, &flags).await;
        for index in 0..3 {
            cluster.members[index].terminate().await;
            let observer = &cluster.members[(index + 1) % 3];
            eventually("a dial fails", SERVING_TIMEOUT, || async {
                let failing = observer.metric(DIAL_FAILING);
                ensure(failing >= 1.0, failing)
            })
            .await;

            cluster.members[index].restart().await;
            assert_serves(&cluster.members[index]).await;
            for member in &cluster.members {
                let log = member.log();
                assert!(!log.contains(DIAL_WARNING), "{log}");
                assert!(!log.contains(DIAL_RECOVERED), "{log}");
            }
        }
    })
    .await;
}

/// The (from, to) pairs of three members for which `from` can open a connection to `to`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DialGraph(BTreeSet<(usize, usize)>);

/// What can be expected of a member, whichever member wins the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expectation {
    Serves,
    /// The member has no connection to one that could be elected. Neither server relays requests
    /// through a third member.
    DependsOnTheLeader,
    IsIsolated,
}

impl DialGraph {
    /// One graph of each class of graphs that differ only in the members' names.
    fn all_up_to_symmetry() -> BTreeSet<Self> {
        let pairs = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];
        let smallest_renaming = |bits: u32| {
            let renamings = pairs.map(|(first, second)| {
                let names = [first, second, 3 - first - second];
                let present = (0..pairs.len()).filter(|bit| (bits >> bit) & 1 == 1);
                Self(
                    present
                        .map(|bit| (names[pairs[bit].0], names[pairs[bit].1]))
                        .collect(),
                )
            });
            renamings.into_iter().min().unwrap()
        };
        (0..64).map(smallest_renaming).collect()
    }

    fn are_connected(&self, one: usize, other: usize) -> bool {
        self.0.contains(&(one, other)) || self.0.contains(&(other, one))
    }

    fn expectation(&self, member: usize, running: &[usize]) -> Expectation {
        // With one peer, a member has a quorum.
        let has_peer = |one: usize| running.iter().any(|other| self.are_connected(one, *other));
        let mut possible_leaders = running.iter().copied().filter(|one| has_peer(*one));
        if !has_peer(member) {
            Expectation::IsIsolated
        } else if possible_leaders.all(|one| one == member || self.are_connected(member, one)) {
            Expectation::Serves
        } else {
            Expectation::DependsOnTheLeader
        }
    }
}

/// Starts three members with mutual TLS. Each accepts only the client certificates of the members
/// that may dial it.
fn spawn_members(binary: Binary, graph: &DialGraph, directory: &std::path::Path) -> Vec<Member> {
    let issuer = TestCa::new("peers");
    let ca = issuer.write(&directory.join("ca.pem"));
    let server = issuer.issue(directory, "server", request("server"));

    let builders = [0, 1, 2].map(|index| {
        let name = format!("m{index}");
        let client = issuer.issue(directory, &name, request(&name));
        let callers = graph.0.iter().filter(|(_, to)| *to == index);
        let callers: String = callers.map(|(from, _)| format!(",m{from}")).collect();
        MemberBuilder::new(binary).name(&name).peer_tls().flags(&[
            format!("--peer-trusted-ca-file={}", ca.display()),
            format!("--peer-cert-file={}", server.cert.display()),
            format!("--peer-key-file={}", server.key.display()),
            format!("--peer-client-cert-file={}", client.cert.display()),
            format!("--peer-client-key-file={}", client.key.display()),
            "--peer-client-cert-auth".to_owned(),
            // The list also applies to the certificate of a peer that this member dials.
            format!("--peer-cert-allowed-cn=server{callers}"),
        ])
    });

    let initial_cluster = peers(&builders);
    let spawn = |builder: MemberBuilder| builder.initial_cluster(initial_cluster.clone()).spawn();
    builders.map(spawn).into()
}

/// Tries each member with all three running, and then with each one killed in turn.
async fn try_members(binary: Binary, graph: &DialGraph) -> Vec<Outcome> {
    let directory = tempfile::tempdir().unwrap();
    let mut members = spawn_members(binary, graph, directory.path());
    let mut outcomes = Vec::new();

    for killed in [None, Some(0), Some(1), Some(2)] {
        if let Some(killed) = killed {
            members[killed].kill();
        }

        let running: Vec<usize> = (0..3).filter(|index| Some(*index) != killed).collect();
        let try_member = async |&member: &usize| {
            let expectation = graph.expectation(member, &running);
            let timeout = match expectation {
                Expectation::Serves => scaled_timeout(SERVING_TIMEOUT),
                _ => OBSERVATION_TIME,
            };
            Outcome {
                killed,
                member,
                expectation,
                has_served: serves_within(&members[member], timeout).await,
            }
        };

        // Observe the other members only after the election has had its time.
        let (expected, others): (Vec<usize>, Vec<usize>) = running
            .iter()
            .partition(|member| graph.expectation(**member, &running) == Expectation::Serves);
        outcomes.extend(join_all(expected.iter().map(try_member)).await);
        outcomes.extend(join_all(others.iter().map(try_member)).await);

        if let Some(killed) = killed {
            members[killed].respawn();
        }
    }
    outcomes
}

/// Whether a member served while all members were running, or while another was killed.
#[derive(Debug)]
struct Outcome {
    killed: Option<usize>,
    member: usize,
    expectation: Expectation,
    has_served: bool,
}

/// MetaStore must serve wherever the outcome does not depend on the election. That includes all
/// cases in which etcd reliably serves, provided that no isolated member serves on etcd. That check
/// also shows that the graph is in effect.
async fn check_graph(binary: Binary, graph: &DialGraph) {
    let mut summary = format!("{} with {:?}:", binary.name(), graph.0);
    let outcomes = try_members(binary, graph).await;
    for outcome in &outcomes {
        let is_correct = match outcome.expectation {
            Expectation::Serves => outcome.has_served || binary == Binary::Etcd,
            Expectation::DependsOnTheLeader => true,
            Expectation::IsIsolated => !outcome.has_served,
        };
        assert!(is_correct, "{summary} {outcome:?}");

        let killed = outcome.killed.map(|killed| format!(" without m{killed}"));
        if outcome.has_served {
            summary += &format!(" m{}{};", outcome.member, killed.unwrap_or_default());
        }
    }
    println!("{summary}");

    // Whichever member is elected, it serves too.
    let depends = |outcome: &&Outcome| outcome.expectation == Expectation::DependsOnTheLeader;
    let served: Vec<bool> = outcomes
        .iter()
        .filter(depends)
        .map(|it| it.has_served)
        .collect();
    assert!(
        binary == Binary::Etcd || served.is_empty() || served.contains(&true),
        "the leader does not serve: {summary}"
    );
}

/// Each member can dial only the next one, so every pair has exactly one direction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_can_only_dial_in_a_ring_survive_each_failure() {
    let ring = DialGraph([(0, 1), (1, 2), (2, 0)].into());
    with_test_timeout(TEST_TIMEOUT, check_graph(server_under_test(), &ring)).await;
}

/// Member 0 cannot dial anybody, and nobody can dial member 2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn members_that_can_only_dial_or_only_be_dialed_survive_each_failure() {
    let graph = DialGraph([(1, 0), (2, 0), (2, 1)].into());
    with_test_timeout(TEST_TIMEOUT, check_graph(server_under_test(), &graph)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `make e2e SUITE=dial-graphs`"]
async fn every_dial_graph_serves_wherever_etcd_does() {
    let graphs = DialGraph::all_up_to_symmetry();
    assert_eq!(graphs.len(), 16);
    for graph in &graphs {
        let servers = [Binary::Etcd, Binary::MetaStore];
        join_all(servers.map(|binary| check_graph(binary, graph))).await;
    }
}
