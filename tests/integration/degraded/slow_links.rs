//! Links with less bandwidth than the clients' write rate.

use std::time::{Duration, Instant};

use metastore_tests::cluster::ClusterOptions;
use metastore_tests::relay::Link;
use metastore_tests::{Cluster, scaled_timeout};

use super::{RETRY_DELAY, milliseconds, options, report, threshold, with_test_timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_put_completes_over_slow_links() {
    const BYTES_PER_SECOND: u32 = 2_000_000;
    const VALUE_BYTES: usize = 1_400_000;
    const TIMEOUT: Duration = Duration::from_secs(20);

    with_test_timeout(async {
        let cluster = Cluster::start_with_options(
            ClusterOptions {
                link: Some(Link::with_bandwidth(BYTES_PER_SECOND)),
                ..options()
            },
            3,
        )
        .await;
        let client = cluster.members[cluster.leader().await].client();

        let started = Instant::now();
        let put = tokio::time::timeout(
            scaled_timeout(TIMEOUT),
            client.put("key", vec![7; VALUE_BYTES]),
        )
        .await;
        let duration = started.elapsed();

        let row = "put of 1.4 MB over links of 2 MB/s";
        match &put {
            Ok(Ok(_)) => report(row, milliseconds(duration)),
            Ok(Err(status)) => report(row, status.message()),
            Err(_) => report(row, format!("timed out after {TIMEOUT:?}")),
        }

        put.expect("the put completes in time").unwrap();
        let transfer_time =
            Duration::from_secs_f64(VALUE_BYTES as f64 / f64::from(BYTES_PER_SECOND));
        assert!(
            duration < threshold(transfer_time * 6 / 5, scaled_timeout(3 * transfer_time)),
            "{duration:?}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_new_member_catches_up_with_at_most_two_snapshots_while_clients_write() {
    const BYTES_PER_SECOND: u32 = 1_000_000;
    const TIMEOUT: Duration = Duration::from_secs(20);

    with_test_timeout(async {
        let flags = ["--snapshot-count=100", "--snapshot-catchup-entries=20"];
        let options = ClusterOptions {
            flags: flags.map(str::to_owned).to_vec(),
            link: Some(Link::with_bandwidth(BYTES_PER_SECOND)),
            ..options()
        };
        let mut cluster = Cluster::start_with_options(options, 1).await;
        let client = cluster.members[0].client();
        for number in 0..300 {
            // Use random values, because snapshots are compressed.
            let value: Vec<u8> = (0..10_000).map(|_| rand::random()).collect();
            client.put(format!("{number}"), value).await.unwrap();
        }

        let writer = client.clone();
        let writer_task = tokio::spawn(async move {
            let mut ticker = tokio::time::interval(Duration::from_millis(10));
            loop {
                ticker.tick().await;
                writer.put("key", "value").await.unwrap();
            }
        });

        let started = Instant::now();
        let (learner, _) = cluster.spawn_member(true).await;
        let learner = &cluster.members[learner];
        client.put("last", "value").await.unwrap();
        let catch_up = async {
            while !matches!(
                learner.client().get_serializable("last").await,
                Ok((Some(_), _))
            ) {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        let catch_up_result = tokio::time::timeout(scaled_timeout(TIMEOUT), catch_up).await;

        let row = "new member over 1 MB/s while clients write";
        match catch_up_result {
            Ok(()) => report(row, milliseconds(started.elapsed())),
            Err(_) => report(row, format!("timed out after {TIMEOUT:?}")),
        }
        let snapshots = cluster.members[0].metric("etcd_network_snapshot_send_success");
        report(format!("{row}, snapshots"), snapshots);

        assert!(!writer_task.is_finished(), "the writer stopped early");
        writer_task.abort();
        catch_up_result.expect("the new member catches up");
        assert!(snapshots <= 2.0, "{snapshots} snapshots");
    })
    .await;
}

/// The leader's socket buffer fills up, and takes seconds to accept more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_catches_up_behind_a_slow_proxy() {
    const BYTES_PER_SECOND: u32 = 200_000;
    const TIMEOUT: Duration = Duration::from_secs(40);
    with_test_timeout(async {
        let options = ClusterOptions {
            link: Some(Link::default()),
            ..options()
        };
        let mut cluster = Cluster::start_with_options(options, 3).await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let client = cluster.members[leader].client();

        cluster.members[follower].kill();
        for number in 0..6 {
            client
                .put(format!("{number}"), vec![7; 1_000_000])
                .await
                .unwrap();
        }
        client.put("last", "value").await.unwrap();

        cluster.relays[follower].set(Link::with_bandwidth(BYTES_PER_SECOND));
        cluster.members[follower].respawn();
        cluster.members[follower]
            .client()
            .wait_for_key("last", TIMEOUT)
            .await;
    })
    .await;
}
