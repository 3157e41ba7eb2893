//! Membership changes.

use std::time::Duration;

use futures::future::join_all;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::server_under_test;
use metastore_tests::cluster::{ClusterOptions, STABLE_LEADER_FLAGS};
use metastore_tests::load::{Load, LoadOptions};
use metastore_tests::relay::Link;
use metastore_tests::{Binary, Client, Cluster, Member, MemberBuilder, eventually, scaled_timeout};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Status;

use super::{PROGRESS_WRITES, with_test_timeout, within_secs};
use crate::support::{member_id, retry};

/// etcd rejects membership changes until its members have been connected for five seconds.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

async fn remove(cluster: &Cluster, via_index: usize, id: u64) {
    let client = cluster.members[via_index].client();
    eventually("the member is removed", CHANGE_TIMEOUT, || async {
        let request = pb::MemberRemoveRequest { id };
        client
            .cluster
            .clone()
            .member_remove(request)
            .await
            .map_err(|error| error.to_string())
    })
    .await;
}

async fn promote(cluster: &Cluster, id: u64) {
    let client = cluster.members[0].client();
    eventually("the learner is promoted", CHANGE_TIMEOUT, || async {
        let request = pb::MemberPromoteRequest { id };
        client
            .cluster
            .clone()
            .member_promote(request)
            .await
            .map_err(|error| error.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_from_one_to_three_and_back_under_load() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 1).await;
        let load = Load::start(cluster.endpoints(), LoadOptions::default());
        load.wait_for_progress(PROGRESS_WRITES, "writes succeed")
            .await;
        let mut added_members = Vec::new();
        for is_learner in [true, false] {
            let (index, id) = cluster.add_member(is_learner).await;
            if is_learner {
                let status = cluster.members[index].client().status().await.unwrap();
                assert!(status.is_learner);
                promote(&cluster, id).await;
            }
            load.wait_for_progress(PROGRESS_WRITES, "writes succeed after scaling up")
                .await;
            added_members.push((index, id));
        }

        let members = cluster.members[0].client().members().await.unwrap();
        assert_eq!(members.len(), 3);
        assert!(
            members
                .iter()
                .all(|member| !member.is_learner && !member.name.is_empty())
        );

        for (index, id) in added_members {
            remove(&cluster, 0, id).await;
            let status = cluster.members[index]
                .wait_for_exit("it was removed from the cluster", CHANGE_TIMEOUT)
                .await;
            eprintln!("the removed member exited with {status}");
            load.wait_for_progress(PROGRESS_WRITES, "writes succeed after scaling down")
                .await;
            let remaining = cluster.members[0].client().members().await.unwrap();
            assert!(remaining.iter().all(|member| member.id != id));
        }
        load.stop_and_check().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_cannot_rejoin() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        cluster.members[0].client().put("a", "1").await.unwrap();
        let victim = (cluster.leader().await + 1) % 3;
        let id = member_id(&cluster.members[victim]).await;
        let other = (victim + 1) % 3;
        cluster.members[victim].kill();
        remove(&cluster, other, id).await;

        // The removed member must exit without accepting a write.
        cluster.members[victim].respawn();
        let client = cluster.members[victim].client();
        let message = eventually(
            "the removed member exits or rejects the write",
            CHANGE_TIMEOUT,
            || async {
                match tokio::time::timeout(Duration::from_secs(1), client.put("a", "2")).await {
                    Ok(Ok(revision)) => panic!("a removed member wrote revision {revision}"),
                    Ok(Err(error)) => Ok(error.to_string()),
                    Err(_) => Err("timed out".to_owned()),
                }
            },
        )
        .await;
        eprintln!("the removed member returned: {message}");
        let status = cluster.members[victim]
            .wait_for_exit("it was removed while it was down", CHANGE_TIMEOUT)
            .await;
        assert_eq!(status.code(), Some(1), "startup must fail");
        let (pair, _) = cluster.members[other].client().get("a").await.unwrap();
        assert_eq!(pair.unwrap().value, "1");
        assert_eq!(
            cluster.members[other]
                .client()
                .members()
                .await
                .unwrap()
                .len(),
            2
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_serves_only_serializable_reads() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 1).await;
        cluster.members[0].client().put("a", "1").await.unwrap();
        let (index, _) = cluster.add_member(true).await;
        let client = cluster.members[index].client();
        client.wait_for_key("a", CHANGE_TIMEOUT).await;
        let expected = "etcdserver: rpc not supported for learner";
        assert_eq!(client.get("a").await.unwrap_err().message(), expected);
        assert_eq!(client.put("a", "2").await.unwrap_err().message(), expected);
        assert_eq!(client.members().await.unwrap_err().message(), expected);
        assert_eq!(client.hash_kv(0).await.unwrap_err().message(), expected);
        let lease = pb::LeaseGrantRequest { id: 1, ttl: 10 };
        let error = client.lease.clone().lease_grant(lease).await.unwrap_err();
        assert_eq!(error.message(), expected);
        assert!(client.status().await.unwrap().is_learner);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn member_and_cluster_ids_match_etcd() {
    with_test_timeout(async {
        // IDs are a hash of the peer URLs and the cluster token, so equal flags give equal IDs.
        let etcd_builder = MemberBuilder::new(metastore_tests::Binary::Etcd);
        let subject_builder = etcd_builder.clone();
        let mut etcd = etcd_builder.start().await;
        let expected = etcd.client().status().await.unwrap().header.unwrap();
        let members = etcd.client().members().await.unwrap();
        etcd.kill();

        let subject_builder = subject_builder
            .binary(server_under_test())
            .data_dir_name("own-data");
        let member: Member = subject_builder.start().await;
        let actual = member.client().status().await.unwrap().header.unwrap();
        assert_eq!(
            (actual.cluster_id, actual.member_id),
            (expected.cluster_id, expected.member_id)
        );
        assert_eq!(member.client().members().await.unwrap(), members);
    })
    .await;
}

/// Members that start together ask each other whether the cluster already exists, so they must not
/// block each other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrapping_member_does_not_block_its_peers() {
    with_test_timeout(async {
        // This peer accepts connections but never responds, which keeps the member bootstrapping.
        let silent_peer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent_url = format!("http://{}", silent_peer.local_addr().unwrap());
        let builder = MemberBuilder::new(Binary::MetaStore);
        let cluster = vec![
            builder.initial_cluster_entry(),
            ("silent".to_owned(), silent_url),
        ];
        let peer_address = builder.peer_address();
        let member = builder.initial_cluster(cluster).spawn();
        let (_probe, _) = silent_peer.accept().await.unwrap();

        let mut connection = tokio::net::TcpStream::connect(peer_address).await.unwrap();
        let response = tokio::time::timeout(scaled_timeout(Duration::from_secs(2)), async {
            connection
                .write_all(b"GET /members HTTP/1.1\r\n\r\n")
                .await?;
            connection.read(&mut [0; 100]).await
        });
        let response = response.await.expect("the connection is closed");
        assert!(matches!(response, Ok(0) | Err(_)), "{response:?}");
        drop(member);
    })
    .await;
}

/// Starts a fake peer that reports this cluster version, and configures a member to join its
/// cluster.
async fn join_fake_peer(
    binary: Binary,
    version: &'static str,
    downgrade_enabled: &'static str,
) -> MemberBuilder {
    let builder = MemberBuilder::new(binary).name("joining");
    let joining_url = builder.peer_url();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let fake_url = format!("http://{}", listener.local_addr().unwrap());
    let members = format!(
        r#"[{{"id":1,"peerURLs":["{fake_url}"],"name":"old","clientURLs":["http://127.0.0.1:1"]}},{{"id":2,"peerURLs":["{joining_url}"]}}]"#
    );

    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let members = members.clone();
            tokio::spawn(async move {
                let mut head = vec![0; 4096];
                let length = stream.read(&mut head).await.unwrap_or(0);
                let head = String::from_utf8_lossy(&head[..length]).into_owned();
                let path = head.split(' ').nth(1).unwrap_or_default();
                let body = match path {
                    "/members" => members,
                    "/version" => format!(
                        r#"{{"etcdserver":"3.9.0","etcdcluster":"{version}","storage":"3.7.0"}}"#
                    ),
                    "/downgrade/enabled" => downgrade_enabled.to_owned(),
                    _ => String::new(),
                };
                let response = format!(
                    "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: cafe\r\nContent-Type: application/json\r\n\
                     Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                );
                let _ = stream.write_all(response.as_bytes()).await;
            });
        }
    });

    builder.joining(vec![
        ("old".to_owned(), fake_url),
        ("joining".to_owned(), joining_url),
    ])
}

/// As in etcd's `isCompatibleWithCluster`, a member does not join a cluster whose version it does
/// not support.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_member_does_not_join_a_cluster_with_an_incompatible_version() {
    with_test_timeout(async {
        for (version, downgrade_enabled) in [
            ("3.8.0", "false"),
            ("4.0.0", "false"),
            ("2.3.0", "false"),
            ("not_decided", "false"),
            // During a downgrade, only members of the older version may join.
            ("3.7.0", "true"),
            ("3.6.0", "true"),
        ] {
            for binary in [Binary::Etcd, server_under_test()] {
                let builder = join_fake_peer(binary, version, downgrade_enabled).await;
                let (status, log) = builder.run_until_exit().await;
                assert!(!status.success(), "{binary:?} joined {version}");
                assert!(
                    log.contains("incompatible with current running cluster"),
                    "{binary:?}, {version}: {log}"
                );
            }
        }

        // A supported version passes the check, and the member initializes its data directory.
        let mut member = join_fake_peer(server_under_test(), "3.7.0", "false")
            .await
            .spawn();
        let first_file = match server_under_test() {
            Binary::Etcd => "member/wal",
            Binary::MetaStore => "member/identity.json",
        };
        let path = member.data_dir().join(first_file);
        retry(
            "the version check passes",
            Duration::from_secs(20),
            || async { path.metadata() },
        )
        .await;
        assert!(member.try_wait().is_none(), "{}", member.log());
        member.kill();
    })
    .await;
}

/// As in etcd, adding a second voter returns before that member is started.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_second_voter_can_be_added_before_it_starts() {
    with_test_timeout(async {
        for binary in [Binary::Etcd, server_under_test()] {
            let mut cluster = Cluster::start(binary, 1).await;
            let client = cluster.members[0].client();
            client.put("before", "1").await.unwrap();

            let builder = MemberBuilder::new(binary).name("m1");
            let add = add_voter(&client, builder.peer_url());
            let add_response = within_secs(5, "MemberAdd returns", add).await.unwrap();
            assert_eq!(add_response.members.len(), 2, "{binary:?}");
            assert!(add_response.members.iter().all(|member| !member.is_learner));

            // A third member cannot be added until the second has started.
            let error = add_voter(&client, "http://127.0.0.1:1".to_owned())
                .await
                .unwrap_err();
            assert_eq!(
                error.message(),
                "etcdserver: re-configuration failed due to not enough started members",
                "{binary:?}"
            );

            let initial_cluster = vec![
                ("m0".to_owned(), cluster.members[0].builder().peer_url()),
                ("m1".to_owned(), builder.peer_url()),
            ];
            cluster
                .members
                .push(builder.joining(initial_cluster).start().await);

            let second = cluster.members[1].client();
            eventually("both members write and read", CHANGE_TIMEOUT, || async {
                second
                    .put("a", "1")
                    .await
                    .map_err(|error| error.to_string())?;
                let (pair, _) = client.get("a").await.map_err(|error| error.to_string())?;
                pair.map(drop).ok_or("key not found".to_owned())
            })
            .await;
            let (before, _) = second.get("before").await.unwrap();
            assert!(before.is_some(), "{binary:?}");
            if binary == Binary::MetaStore {
                let promotion_message = "the new member has caught up and is now a voter";
                wait_for_log(&cluster.members[0], 1, &[promotion_message]).await;
            }

            // The new member is a voter, so there is no quorum without it.
            cluster.members[1].kill();
            let put = client.put("alone", "1");
            let without_quorum =
                tokio::time::timeout(scaled_timeout(Duration::from_secs(3)), put).await;
            assert!(
                !matches!(without_quorum, Ok(Ok(_))),
                "{binary:?} wrote without quorum"
            );

            cluster.members[1].restart().await;
            retry("quorum is restored", CHANGE_TIMEOUT, || {
                client.put("a", "2")
            })
            .await;
        }
    })
    .await;
}

/// As in etcd's `mayAddMember`, a new voter can join while another member is down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_voter_is_added_while_another_is_down() {
    with_test_timeout(async {
        for binary in [Binary::Etcd, server_under_test()] {
            let mut cluster =
                Cluster::start_with(binary, 3, &["--strict-reconfig-check=false"]).await;
            let victim = (cluster.leader().await + 1) % 3;
            cluster.members[victim].kill();
            let (index, _) = cluster.add_member(false).await;
            let client = cluster.members[index].client();
            retry(
                "three of four members form a quorum",
                CHANGE_TIMEOUT,
                || client.put("a", "1"),
            )
            .await;
            cluster.members[victim].restart().await;
            cluster.assert_equal_hashes().await;
        }
    })
    .await;
}

/// As in etcd's `ValidateClusterAndAssignIDs`, a joining member is identified by the URLs under its
/// name in `--initial-cluster`, not by those it advertises. All other members must be listed too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_joining_member_is_identified_by_the_initial_cluster() {
    with_test_timeout(async {
        for binary in [Binary::Etcd, server_under_test()] {
            let cluster = Cluster::start(binary, 2).await;
            let builder = MemberBuilder::new(binary)
                .name("joining")
                .flag("--initial-advertise-peer-urls=http://127.0.0.1:1");

            let client = cluster.members[0].client();
            let request = pb::MemberAddRequest {
                peer_ur_ls: vec![builder.peer_url()],
                is_learner: true,
            };
            let response = retry("the learner is added", CHANGE_TIMEOUT, || async {
                client.cluster.clone().member_add(request.clone()).await
            })
            .await;
            let learner = response.into_inner().member.unwrap();

            let peer_url = |index: usize| cluster.members[index].builder().peer_url();
            let initial_cluster = |m1_url: String| {
                vec![
                    ("m0".to_owned(), peer_url(0)),
                    ("m1".to_owned(), m1_url),
                    ("joining".to_owned(), builder.peer_url()),
                ]
            };

            let wrong_peers = initial_cluster("http://127.0.0.1:1".to_owned());
            let (status, log) = builder.clone().joining(wrong_peers).run_until_exit().await;
            assert!(!status.success(), "{binary:?}");
            let reason = "PeerURLs: no match found for existing member";
            assert!(log.contains(reason), "{binary:?}: {log}");

            let correct_peers = initial_cluster(peer_url(1));
            let member = builder.clone().joining(correct_peers).start().await;
            let status = member.client().status().await.unwrap();
            assert!(status.is_learner, "{binary:?}");
            assert_eq!(status.header.unwrap().member_id, learner.id, "{binary:?}");
        }
    })
    .await;
}

/// etcd runbooks use these log lines to find a partitioned member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_and_recovered_peers_are_logged() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let peer_id = format!("{:x}", member_id(&cluster.members[2]).await);
        wait_for_log(&cluster.members[0], 1, &["peer became active", &peer_id]).await;
        cluster.members[2].kill();
        let inactive = "peer became inactive (message send to peer failed)";
        wait_for_log(&cluster.members[0], 1, &[inactive, "error", &peer_id]).await;
        let unhealthy = "prober detected unhealthy status";
        let refused = "connect: connection refused";
        wait_for_log(&cluster.members[0], 2, &[unhealthy, refused, &peer_id]).await;
        cluster.members[2].restart().await;
        wait_for_log(&cluster.members[0], 2, &["peer became active", &peer_id]).await;
    })
    .await;
}

/// Waits until at least `times` log lines contain all of these texts.
async fn wait_for_log(member: &Member, times: usize, expected: &[&str]) {
    let condition = format!("the log has {times} lines with {expected:?}");
    eventually(&condition, CHANGE_TIMEOUT, || async {
        let log = member.log();
        let has_all = |line: &&str| expected.iter().all(|text| line.contains(text));
        let found = log.lines().filter(has_all).count();
        if found >= times {
            Ok(())
        } else {
            Err(format!("{found}"))
        }
    })
    .await;
}

/// etcd's `HealthInterval`.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until a member has been connected to `peer_count` peers for the health interval.
async fn wait_until_healthy(member: &Member, peer_count: usize) {
    wait_for_log(member, peer_count, &["peer became active"]).await;
    tokio::time::sleep(HEALTH_INTERVAL).await;
}

/// Adds a voter without starting it.
async fn add_voter(client: &Client, peer_url: String) -> Result<pb::MemberAddResponse, Status> {
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![peer_url],
        is_learner: false,
    };
    let response = client.cluster.clone().member_add(request).await?;
    Ok(response.into_inner())
}

/// As in etcd, any member accepts membership changes five seconds after all members have connected.
/// That is etcd's `HealthInterval`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn membership_changes_are_allowed_after_five_healthy_seconds() {
    with_test_timeout(async {
        for binary in [Binary::Etcd, server_under_test()] {
            let changes = (0..3).map(|via_index| async move {
                let cluster = Cluster::start_with(binary, 3, &STABLE_LEADER_FLAGS).await;
                join_all(
                    cluster
                        .members
                        .iter()
                        .map(|member| wait_until_healthy(member, 2)),
                )
                .await;

                let client = cluster.members[via_index].client();
                let add_response = add_voter(&client, "http://127.0.0.1:1".to_owned()).await;
                let add_response = add_response.unwrap_or_else(|status| {
                    panic!("{binary:?}: MemberAdd via {via_index} failed: {status}")
                });

                // The added member never started, so it can be removed at any time.
                let remove = |id| {
                    let mut members = client.cluster.clone();
                    async move { members.member_remove(pb::MemberRemoveRequest { id }).await }
                };
                remove(add_response.member.unwrap().id).await.unwrap();

                let other_id = member_id(&cluster.members[(via_index + 1) % 3]).await;
                let remove_response = remove(other_id).await;
                remove_response.unwrap_or_else(|status| {
                    panic!("{binary:?}: MemberRemove via {via_index} failed: {status}")
                });
            });
            join_all(changes).await;
        }
    })
    .await;
}

/// As in etcd, members can join one after the other, five seconds apart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_cluster_grows_by_one_member_every_five_seconds() {
    with_test_timeout(async {
        for binary in [Binary::Etcd, server_under_test()] {
            let mut members = vec![MemberBuilder::new(binary).name("m0").start().await];
            for number in 1..5 {
                join_all(
                    members
                        .iter()
                        .map(|member| wait_until_healthy(member, number - 1)),
                )
                .await;
                let builder = MemberBuilder::new(binary).name(&format!("m{number}"));
                let add_response =
                    add_voter(&members[number - 1].client(), builder.peer_url()).await;
                add_response
                    .unwrap_or_else(|status| panic!("{binary:?}: member {number}: {status}"));
                let mut initial_cluster: Vec<_> = members
                    .iter()
                    .map(|member| member.builder().initial_cluster_entry())
                    .collect();
                initial_cluster.push(builder.initial_cluster_entry());
                members.push(builder.joining(initial_cluster).start().await);
            }
        }
    })
    .await;
}

/// A follower forwards an add and a remove to the leader, and both responses are lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_membership_change_succeeds_despite_a_lost_response() {
    with_test_timeout(async {
        let options = ClusterOptions {
            link: Some(Link::default()),
            ..ClusterOptions::new(server_under_test())
        };
        let cluster = Cluster::start_with_options(options, 3).await;
        let leader = cluster.leader().await;
        let members = &cluster.members;
        let follower = members[(leader + 1) % 3].client();
        let leader_client = members[leader].client();

        let relay = &cluster.relays[leader];
        let mut lossy_link = Link::default();
        lossy_link.responses.is_blackholed = true;
        join_all(members.iter().map(|member| wait_until_healthy(member, 2))).await;
        relay.set(lossy_link);

        let change = async {
            let add_response = add_voter(&follower, "http://127.0.0.1:1".to_owned()).await;
            let add_response = add_response.expect("the member was added");
            assert_eq!(add_response.members.len(), 4);
            relay.set(lossy_link);
            let id = add_response.member.unwrap().id;
            let mut members = follower.cluster.clone();
            let remove_response = members.member_remove(pb::MemberRemoveRequest { id }).await;
            let remove_response = remove_response
                .expect("the member was removed")
                .into_inner();
            assert_eq!(remove_response.members.len(), 3);
        };

        let heal = async {
            for expected in [4, 3] {
                eventually(
                    "the leader has applied the change",
                    CHANGE_TIMEOUT,
                    || async {
                        let request = pb::MemberListRequest::default();
                        let result = leader_client.cluster.clone().member_list(request).await;
                        let list = result
                            .map_err(|error| error.to_string())?
                            .into_inner()
                            .members;
                        if list.len() == expected {
                            Ok(())
                        } else {
                            Err(format!("{list:?}"))
                        }
                    },
                )
                .await;
                // Long enough for the follower to drop the connection.
                tokio::time::sleep(Duration::from_secs(2)).await;
                relay.set(Link::default());
            }
        };

        tokio::join!(change, heal);
    })
    .await;
}

/// Adds a voter through `via` without starting it. Returns a builder that joins `members`.
async fn add_unstarted_voter(via: &Member, members: &[Member]) -> MemberBuilder {
    let builder = MemberBuilder::new(Binary::MetaStore).name("added");
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![builder.peer_url()],
        is_learner: false,
    };
    let client = via.client();
    retry("the member is added", CHANGE_TIMEOUT, || async {
        client.cluster.clone().member_add(request.clone()).await
    })
    .await;

    let builders = members.iter().map(Member::builder).chain([&builder]);
    let peers = builders.map(MemberBuilder::initial_cluster_entry).collect();
    builder.joining(peers)
}

/// The only running peer has been down since before the voter first started.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_voter_cannot_rejoin_through_a_lagging_peer() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let builder = add_unstarted_voter(&cluster.members[2], &cluster.members).await;
        cluster.members[2].terminate().await;
        let mut wiped = builder.start().await;
        cluster.members[0]
            .client()
            .put("acknowledged", "1")
            .await
            .unwrap();

        cluster.members[0].kill();
        cluster.members[1].kill();
        wiped.kill();
        std::fs::remove_dir_all(wiped.data_dir()).unwrap();
        cluster.members[2].respawn();
        wait_for_log(&cluster.members[2], 1, &["serving the web UI"]).await;
        wiped.respawn();
        wait_for_log(&wiped, 1, &["waiting to join the cluster"]).await;
        assert!(!wiped.data_dir().join("member/identity.json").exists());

        cluster.restart_all().await;
        let status = wiped
            .wait_for_exit("it has run before", CHANGE_TIMEOUT)
            .await;
        assert!(!status.success() && wiped.log().contains("has already been bootstrapped"));
        assert!(
            cluster.members[2]
                .client()
                .get("acknowledged")
                .await
                .unwrap()
                .0
                .is_some()
        );
    })
    .await;
}

/// The only running peer has been down since before the voter was added.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_current_member_list_can_contradict_the_initial_cluster() {
    with_test_timeout(async {
        let flags = ["--strict-reconfig-check=false"];
        let mut cluster = Cluster::start_with(Binary::MetaStore, 3, &flags).await;
        cluster.members[2].terminate().await;
        let builder = add_unstarted_voter(&cluster.members[0], &cluster.members).await;

        let too_few = [cluster.members[0].builder(), &builder];
        let too_few = too_few.map(MemberBuilder::initial_cluster_entry).to_vec();
        let (status, log) = builder.clone().joining(too_few).run_until_exit().await;
        assert!(
            !status.success() && log.contains("member count is unequal"),
            "{log}"
        );

        cluster.members[0].kill();
        cluster.members[1].kill();
        cluster.members[2].respawn();
        wait_for_log(&cluster.members[2], 1, &["serving the web UI"]).await;
        let mut added = builder.spawn();
        wait_for_log(&added, 1, &["waiting to join the cluster"]).await;

        cluster.restart_all().await;
        added.ready().await;
    })
    .await;
}

/// etcd counts a new voter at once, so the imported member has no quorum until the voter joins.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_second_voter_that_etcd_added_can_join() {
    with_test_timeout(async {
        let mut etcd = Member::start(Binary::Etcd).await;
        etcd.client().put("key", "value").await.unwrap();
        let builder = add_unstarted_voter(&etcd, std::slice::from_ref(&etcd)).await;
        etcd.terminate().await;

        let first = etcd.builder().clone().binary(Binary::MetaStore).spawn();
        wait_for_log(&first, 1, &["serving the web UI"]).await;
        let unknown = MemberBuilder::new(Binary::MetaStore).name("unknown");
        let too_many = [first.builder(), &builder, &unknown];
        let too_many = too_many.map(MemberBuilder::initial_cluster_entry).to_vec();
        let (status, log) = builder.clone().joining(too_many).run_until_exit().await;
        assert!(
            !status.success() && log.contains("member count is unequal"),
            "{log}"
        );

        let second = builder.start().await;
        assert!(second.client().get("key").await.unwrap().0.is_some());
    })
    .await;
}
