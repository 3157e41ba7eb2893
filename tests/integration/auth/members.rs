//! Requests sent to a follower or a learner.

use metastore_proto::etcdserverpb as pb;

use super::*;

/// How long a new member may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts an etcd cluster and a cluster under test, each with `voters` voters and optionally one
/// learner.
async fn start_clusters(voters: usize, with_learner: bool) -> Vec<Cluster> {
    let startups = [Binary::Etcd, server_under_test()].map(|binary| async move {
        let mut cluster = Cluster::start_with(binary, voters, &[FAST_BCRYPT]).await;
        cluster.leader().await;
        cluster.members[0].client().put("r1", "v").await.unwrap();
        if !with_learner {
            return cluster;
        }
        let (learner, _) = cluster.add_member(true).await;
        let client = cluster.members[learner].client();
        client.wait_for_key("r1", CATCH_UP_TIMEOUT).await;
        cluster
    });
    futures::future::join_all(startups).await
}

/// Connects to each cluster through the member at the corresponding index.
fn connect_stores(clusters: Vec<Cluster>, indexes: &[usize]) -> Stores {
    Stores {
        sessions: clusters
            .iter()
            .zip(indexes)
            .map(|(cluster, index)| Session::new(&cluster.members[*index].endpoint()))
            .collect(),
        _members: clusters
            .into_iter()
            .flat_map(|cluster| cluster.members)
            .collect(),
        _dir: None,
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn learner_responses_match_etcd() {
    let clusters = start_clusters(2, true).await;
    let mut stores = connect_stores(clusters, &[2, 2]);
    matrix::call_all_rpcs(&mut stores, &["none", "bad"], "none", "none: status").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn follower_responses_match_etcd() {
    let clusters = start_clusters(3, false).await;
    let mut indexes = Vec::new();
    for cluster in &clusters {
        indexes.push((cluster.leader().await + 1) % 3);
    }
    let mut stores = connect_stores(clusters, &indexes);
    matrix::run_with_simple_tokens(&mut stores).await;
}

/// Compares MoveLeader, MemberPromote and Status responses from the leader, a follower and a
/// learner.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn leadership_transfer_matches_etcd() {
    let mut transcripts = Vec::new();
    for cluster in start_clusters(2, true).await {
        let leader = cluster.leader().await;
        let [on_leader, on_follower, on_learner] =
            [leader, 1 - leader, 2].map(|index| cluster.members[index].client());
        let mut ids = Vec::new();
        for client in [&on_leader, &on_follower, &on_learner] {
            ids.push(client.status().await.unwrap().header.unwrap().member_id);
        }

        let mut responses = Vec::new();
        let move_leader = async |client: &metastore_tests::Client, target: u64| {
            let request = pb::MoveLeaderRequest {
                target_id: target,
                ..Default::default()
            };
            let response = client.maintenance.clone().move_leader(request).await;
            response.map(|response| assert_eq!(response.into_inner().header, None))
        };
        responses.push(describe(
            "to the learner",
            move_leader(&on_leader, ids[2]).await,
        ));
        responses.push(describe("to member 0", move_leader(&on_leader, 0).await));
        responses.push(describe(
            "to an unknown member",
            move_leader(&on_leader, 404).await,
        ));
        responses.push(describe(
            "by the follower",
            move_leader(&on_follower, ids[1]).await,
        ));
        responses.push(describe(
            "by the learner",
            move_leader(&on_learner, ids[1]).await,
        ));
        responses.push(describe("to itself", move_leader(&on_leader, ids[0]).await));

        let promote = async |client: &metastore_tests::Client, id: u64| {
            let request = pb::MemberPromoteRequest { id };
            client
                .cluster
                .clone()
                .member_promote(request)
                .await
                .map(drop)
        };
        responses.push(describe(
            "promote a voter",
            promote(&on_leader, ids[1]).await,
        ));
        responses.push(describe(
            "promote a voter via the follower",
            promote(&on_follower, ids[0]).await,
        ));
        responses.push(describe(
            "promote an unknown member via the follower",
            promote(&on_follower, 404).await,
        ));
        responses.push(describe(
            "promote via the learner",
            promote(&on_learner, ids[2]).await,
        ));

        for (label, client) in [
            ("leader", &on_leader),
            ("follower", &on_follower),
            ("learner", &on_learner),
        ] {
            // etcd sets the storage version shortly after the cluster forms.
            let status = eventually("the storage version is set", CATCH_UP_TIMEOUT, || async {
                let status = client.status().await.map_err(|error| error.to_string())?;
                match status.storage_version.as_str() {
                    "3.7.0" => Ok(status),
                    other => Err(other.to_owned()),
                }
            })
            .await;
            let index = ids.iter().position(|id| *id == status.leader);
            responses.push(format!(
                "{label}: leader {index:?} learner {} errors {:?} version {} storage {} quota {} downgrade {:?}",
                status.is_learner,
                status.errors,
                status.version,
                status.storage_version,
                status.db_size_quota,
                status.downgrade_info,
            ));
        }

        let old_term = on_leader.status().await.unwrap().raft_term;
        responses.push(describe(
            "to the follower",
            move_leader(&on_leader, ids[1]).await,
        ));
        let status = on_follower.status().await.unwrap();
        responses.push(format!(
            "transferred: {}, term increase: {}",
            status.leader == ids[1],
            status.raft_term - old_term
        ));
        responses.push(describe(
            "by the old leader",
            move_leader(&on_leader, ids[0]).await,
        ));
        transcripts.push(responses);
    }

    assert_eq!(
        transcripts[1], transcripts[0],
        "ours (left), etcd's (right)"
    );
}

fn describe(label: &str, result: Result<(), tonic::Status>) -> String {
    match result {
        Ok(()) => format!("{label}: ok"),
        Err(status) => format!("{label}: {:?} {}", status.code(), status.message()),
    }
}

/// A put attaches a key to a lease, and alice may not read that key. Her LeaseTimeToLive reaches a
/// lagging member before that member has applied the put.
#[tokio::test(flavor = "multi_thread")]
async fn lease_ttl_does_not_leak_a_recently_attached_key() {
    let mut cluster = Cluster::start_with(Binary::MetaStore, 3, &[FAST_BCRYPT]).await;
    let leader = cluster.leader().await;
    let lagging = (leader + 1) % 3;
    let session = |index: usize| Session::new(&cluster.members[index].endpoint());
    let mut root = session(leader);
    let mut alice = session(lagging);
    enable_auth(&mut root).await;
    alice.run("none: login alice alicepw").await;
    for lease in 1..=10 {
        root.run(&format!("root: lease-grant {lease} 100")).await;
        let command = format!("alice: lease-ttl-keys {lease}");
        assert_eq!(alice.run(&command).await, "ok 100 []");
        cluster.members[lagging].pause();
        let attach = format!("root: put-lease secret{lease} {lease}");
        assert_eq!(root.run(&attach).await, "ok");
        let mut session_copy = alice.clone();
        let response = tokio::spawn(async move { session_copy.run(&command).await });
        // Let the request reach the member before it resumes.
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.members[lagging].resume();
        let response = response.await.unwrap();
        assert!(response.contains("permission denied"), "{response}");
    }
}
