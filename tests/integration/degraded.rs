//! Degraded conditions: high latency, low bandwidth, slow disks and process pauses.
//!
//! Each test prints its measurements, which `--nocapture` shows. `METASTORE_TEST_SUBJECT=etcd`
//! measures etcd for comparison. On an idle machine, `METASTORE_TEST_SUBJECT=metastore` checks
//! stricter thresholds.

#![allow(missing_docs, clippy::unwrap_used)]

use std::fmt::Display;
use std::time::{Duration, Instant};

use futures::future::join_all;
use metastore_tests::binaries::server_under_test;
use metastore_tests::cluster::ClusterOptions;
use metastore_tests::relay::Link;
use metastore_tests::{Cluster, Member, eventually, scaled_timeout};
use tonic::Status;

mod restart;
mod slow_links;
pub mod slow_member;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(20);

async fn with_test_timeout(test: impl Future<Output = ()>) {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, test).await;
}

/// Prints one measurement.
fn report(row: impl Display, value: impl Display) {
    println!("\ndegraded: {row}: {value}");
}

fn milliseconds(time: Duration) -> String {
    format!("{} ms", time.as_millis())
}

/// Returns `goal` with `METASTORE_TEST_SUBJECT=metastore`, which is meant for an idle machine, and
/// the looser `when_busy` otherwise.
fn threshold<T>(goal: T, when_busy: T) -> T {
    match std::env::var("METASTORE_TEST_SUBJECT").as_deref() {
        Ok("metastore") => goal,
        _ => when_busy,
    }
}

fn options() -> ClusterOptions {
    ClusterOptions::new(server_under_test())
}

async fn raft_term(member: &Member) -> u64 {
    member.client().status().await.unwrap().raft_term
}

/// Repeats a call until `end`. Returns the sorted latencies of the successful calls.
async fn measure_latencies<T, F>(end: Instant, call: impl Fn() -> F) -> Vec<Duration>
where
    F: Future<Output = Result<T, Status>>,
{
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let started = Instant::now();
        match call().await {
            Ok(_) => latencies.push(started.elapsed()),
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
    latencies.sort();
    latencies
}

/// Checks that three members with this round-trip time keep their leader, and that requests take
/// about one round trip. Allows `elections_max` elections on a busy machine.
async fn run_with_latency(round_trip: Duration, flags: &[&str], elections_max: u64) {
    const DURATION: Duration = Duration::from_secs(12);
    let cluster = Cluster::start_with_options(
        ClusterOptions {
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            link: Some(Link::with_round_trip(round_trip)),
            ..options()
        },
        3,
    )
    .await;
    let leader = &cluster.members[cluster.leader().await];
    let client = leader.client();

    let first_term = raft_term(leader).await;
    let end = Instant::now() + DURATION;
    let (puts, reads) = tokio::join!(
        measure_latencies(end, || client.put("key", "value")),
        measure_latencies(end, || client.get("key")),
    );
    let elections = raft_term(leader).await - first_term;

    let median = |latencies: &[Duration]| {
        latencies
            .get(latencies.len() / 2)
            .copied()
            .unwrap_or(DURATION)
    };
    let put_latency = median(&puts);
    let read_latency = median(&reads);
    let row = format!("{} between members", milliseconds(round_trip));
    report(format!("{row}, new leaders in {DURATION:?}"), elections);
    report(format!("{row}, put"), milliseconds(put_latency));
    report(
        format!("{row}, linearizable read"),
        milliseconds(read_latency),
    );

    assert!(
        elections <= threshold(0, elections_max),
        "{elections} elections"
    );
    assert!(
        put_latency.max(read_latency)
            < threshold(round_trip * 6 / 5, scaled_timeout(2 * round_trip)),
        "{put_latency:?}, {read_latency:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_is_stable_at_120_ms_round_trip() {
    with_test_timeout(run_with_latency(Duration::from_millis(120), &[], 2)).await;
}

/// Uses the timeouts that etcd's tuning guide recommends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_is_stable_at_300_ms_round_trip() {
    let flags = ["--heartbeat-interval=300", "--election-timeout=3000"];
    with_test_timeout(run_with_latency(Duration::from_millis(300), &flags, 0)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn slow_disks_only_add_latency() {
    const DELAY: Duration = Duration::from_millis(300);
    const DURATION: Duration = Duration::from_secs(2);
    with_test_timeout(async {
        let started = Instant::now();
        let mut cluster = Cluster::start_with_options(
            ClusterOptions {
                sync_delay: Some(DELAY),
                ..options()
            },
            3,
        )
        .await;
        let row = format!("fsync latency of {}", milliseconds(DELAY));
        report(
            format!("{row}, cluster startup"),
            milliseconds(started.elapsed()),
        );
        let leader = cluster.leader().await;
        let client = cluster.members[leader].client();
        let puts = measure_latencies(Instant::now() + scaled_timeout(DURATION), || {
            client.put("key", "value")
        })
        .await;
        let put_latency = puts[puts.len() / 2];
        report(format!("{row}, put"), milliseconds(put_latency));

        let survivor_client = cluster.members[(leader + 1) % 3].client();
        cluster.members[leader].kill();
        let killed_at = Instant::now();
        eventually(
            "another member is elected",
            Duration::from_secs(20),
            || async {
                let puts = (0..32).map(|number| survivor_client.put(format!("{number}"), "value"));
                let responses: Result<Vec<_>, _> = join_all(puts).await.into_iter().collect();
                responses.map_err(|error| error.to_string())
            },
        )
        .await;
        let recovery_time = killed_at.elapsed();
        report(
            format!("{row}, first puts after the leader is killed"),
            milliseconds(recovery_time),
        );
        assert!(
            put_latency < threshold(DELAY * 6 / 5, scaled_timeout(4 * DELAY)),
            "{put_latency:?}"
        );
    })
    .await;
}

/// Pauses the leader's process, as a VM live migration would.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_leader_pauses_cause_no_election() {
    const PAUSES: u32 = 4;
    with_test_timeout(async {
        // On a busy machine, pauses last longer than intended.
        let election_timeout = scaled_timeout(Duration::from_secs(1));
        let pause = threshold(election_timeout * 3 / 4, election_timeout / 2);
        let flags = vec![
            format!("--heartbeat-interval={}", election_timeout.as_millis() / 10),
            format!("--election-timeout={}", election_timeout.as_millis()),
        ];

        let mut cluster =
            Cluster::start_with_options(ClusterOptions { flags, ..options() }, 3).await;
        let leader = cluster.leader().await;
        let client = cluster.members[(leader + 1) % 3].client();
        let first_term = raft_term(&cluster.members[leader]).await;

        let end = Instant::now() + PAUSES * 2 * pause;
        let pauses = async {
            for _ in 0..PAUSES {
                cluster.members[leader].pause();
                tokio::time::sleep(pause).await;
                cluster.members[leader].resume();
                tokio::time::sleep(pause).await;
            }
        };
        let (puts, ()) = tokio::join!(
            measure_latencies(end, || client.put("key", "value")),
            pauses
        );

        let elections = raft_term(&cluster.members[leader]).await - first_term;
        let row = format!("{PAUSES} leader pauses of {}", milliseconds(pause));
        report(format!("{row}, new leaders"), elections);
        report(
            format!("{row}, longest put"),
            milliseconds(puts[puts.len() - 1]),
        );
        assert_eq!(elections, 0);
    })
    .await;
}
