//! Runs the list-append workload (`metastore_tests::list_append`) while leaders fail.
//! `mirror/list_append.rs` runs the same workload during a live migration.

#![allow(missing_docs, clippy::unwrap_used)]

use std::time::Duration;

use metastore_tests::binaries::server_under_test;
use metastore_tests::list_append::{Fault, Workload};
use metastore_tests::{Cluster, iteration_multiplier, with_test_timeout};

use crate::process::grpc_proxy::Proxy;

const TEST_TIMEOUT: Duration = Duration::from_secs(180);

/// A follower may retry a write only if the old leader cannot have committed it. The proxy may
/// retry only if no member has started processing the write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_and_the_proxy_apply_each_write_once_while_leaders_fail() {
    with_test_timeout(
        TEST_TIMEOUT * u32::try_from(iteration_multiplier()).unwrap(),
        async {
            let mut cluster = Cluster::start(server_under_test(), 3).await;
            let proxy =
                Proxy::start(server_under_test(), &cluster.endpoints().join(","), &[]).await;
            let workload = Workload::start([cluster.endpoints(), vec![proxy.endpoint()]].concat());
            for _ in 0..iteration_multiplier() {
                for fault in [
                    Fault::Kill,
                    Fault::Pause,
                    Fault::Kill,
                    Fault::Terminate,
                    Fault::Kill,
                ] {
                    workload.fail_leader(&mut cluster, fault).await;
                }
            }
            workload.stop_and_check().await;
            cluster.assert_equal_hashes().await;
        },
    )
    .await;
}
