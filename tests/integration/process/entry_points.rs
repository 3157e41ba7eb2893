//! Log lines and probes that third-party scripts for etcd depend on.

use metastore_tests::binaries::server_under_test;
use metastore_tests::{Cluster, MemberBuilder, http};

use super::with_test_timeout;
use crate::support::wait_for_log;

/// The entrypoint of Bitnami's image waits indefinitely for one of these log messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_reports_the_outcome_of_a_restart() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 2).await;
        cluster.members[0].kill();
        cluster.members[0].respawn();
        let restarted_member = &cluster.members[0];
        wait_for_log(
            restarted_member,
            &["established TCP streaming connection with remote peer"],
        )
        .await;

        let (_, log) = restarted_member.builder().clone().run_until_exit().await;
        assert!(log.contains(r#""level":"fatal""#), "{log}");

        cluster.members[1].kill();
        let builder = cluster.members[1].builder().clone();
        let _outsider = builder
            .data_dir_name("other")
            .initial_cluster(Vec::new())
            .spawn();
        wait_for_log(&cluster.members[0], &[r#""error":"cluster ID mismatch""#]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_port_responds_to_probes() {
    with_test_timeout(async {
        let member = MemberBuilder::new(server_under_test()).start().await;
        let probe = http::get(&member.builder().peer_address(), "/raft/probing").text();
        assert!(probe.starts_with(r#"{"OK":true,"Now":"2"#), "{probe}");
    })
    .await;
}
