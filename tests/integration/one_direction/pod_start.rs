//! Members that start before their network is complete, as a new Pod does.

use metastore_tests::http;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(40);

async fn wait_for_readyz(member: &Member, text: &str) {
    eventually(text, TIMEOUT, || async {
        let response = http::get(&member.address(), "/readyz").text();
        response
            .contains(text)
            .then_some(())
            .ok_or(response.clone())
    })
    .await;
}

/// Both followers can dial the leader, but not each other, so stopping the leader would lose the
/// quorum.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_follower_is_not_ready_until_it_reaches_the_other_follower() {
    with_test_timeout(TEST_TIMEOUT, async {
        let options = ClusterOptions {
            link: Some(Link::default()),
            flags: vec![
                "--heartbeat-interval=200".into(),
                "--election-timeout=2000".into(),
            ],
            ..ClusterOptions::new(Binary::MetaStore)
        };
        let mut cluster = Cluster::start_with_options(options, 3).await;
        let leader = cluster.leader().await;
        let followers = [(leader + 1) % 3, (leader + 2) % 3];

        for index in followers {
            cluster.relays[index].set(Link {
                established_only: true,
                ..Link::default()
            });
        }
        cluster.members[followers[0]].kill();
        cluster.members[followers[0]].restart().await;
        let restarted = &cluster.members[followers[0]];
        wait_for_readyz(restarted, "cannot reach the member").await;

        for index in followers {
            cluster.relays[index].set(Link::default());
        }
        eventually("the follower is ready", TIMEOUT, || async {
            let response = http::get(&restarted.address(), "/readyz");
            ensure(response.status == 200, response.text())
        })
        .await;

        cluster.members[leader].kill();
        assert_serves(&cluster.members[followers[0]]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_is_down_does_not_delay_the_readiness_of_another() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let leader = cluster.leader().await;
        let [down, restarted] = [(leader + 1) % 3, (leader + 2) % 3];

        cluster.members[down].kill();
        wait_for_log(&cluster.members[leader], &["peer became inactive"]).await;
        cluster.members[restarted].kill();
        cluster.members[restarted].restart().await;

        let response = http::get(&cluster.members[restarted].address(), "/readyz");
        assert_eq!(response.status, 200, "{}", response.text());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_member_retries_peers_that_reject_its_connection() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut first = Member::start(Binary::MetaStore).await;
        let builder = MemberBuilder::new(Binary::MetaStore).name("added");
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![builder.peer_url()],
            is_learner: true,
        };
        let client = first.client();
        retry("the member is added", TIMEOUT, || async {
            client.cluster.clone().member_add(request.clone()).await
        })
        .await;

        first.terminate().await;
        let peers = [first.builder(), &builder].map(MemberBuilder::initial_cluster_entry);
        let mut added = builder.joining(peers.into()).spawn();
        wait_for_log(&added, &["failed to join the cluster; retrying"]).await;

        first.respawn();
        added.wait_for_ready_log().await;
    })
    .await;
}
