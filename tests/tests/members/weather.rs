//! Members that are far from each other, or have slow links, slow disks or pauses.
//!
//! Each test prints what it measured. `make weather` runs them with etcd, too, and puts both into one table.

#![allow(missing_docs, clippy::unwrap_used)]

use std::fmt::Display;
use std::time::{Duration, Instant};

use futures::future::join_all;
use metastore_tests::cluster::ClusterOptions;
use metastore_tests::programs::subject;
use metastore_tests::relay::Link;
use metastore_tests::{Cluster, Member, deadline, eventually};
use tonic::Status;

mod restart;
mod slow_links;

/// A test that takes longer hangs.
const TEST_LIMIT: Duration = Duration::from_secs(60);
/// Pause of a client after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

async fn within(test: impl Future<Output = ()>) {
    metastore_tests::within(TEST_LIMIT, test).await;
}

/// A row of the table of `make weather`.
fn say(row: impl Display, figure: impl Display) {
    println!("\nweather: {row}: {figure}");
}

fn milliseconds(time: Duration) -> String {
    format!("{} ms", time.as_millis())
}

/// Returns the goal under `make weather`, which has the machine for itself, and else the limit for a busy machine.
fn limit<T>(goal: T, when_busy: T) -> T {
    match std::env::var("METASTORE_TEST_SUBJECT").as_deref() {
        Ok("metastore") => goal,
        _ => when_busy,
    }
}

fn options() -> ClusterOptions {
    ClusterOptions::new(subject())
}

async fn term(member: &Member) -> u64 {
    member.client().status().await.unwrap().raft_term
}

/// Repeats a call until `end`. Returns how long each took that succeeded, the longest last.
async fn repeat<T, F>(end: Instant, call: impl Fn() -> F) -> Vec<Duration>
where
    F: Future<Output = Result<T, Status>>,
{
    let mut times = Vec::new();
    while Instant::now() < end {
        let started = Instant::now();
        match call().await {
            Ok(_) => times.push(started.elapsed()),
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
    times.sort();
    times
}

/// Three members with this round trip between them keep their leader, and it responds in one round trip. A machine that is
/// busy with other tests may cost some elections.
async fn far_from_each_other(round_trip: Duration, flags: &[&str], elections_max: u64) {
    const TIME: Duration = Duration::from_secs(12);
    let cluster = Cluster::start_as(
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
    let (before, end) = (term(leader).await, Instant::now() + TIME);
    let (puts, reads) = tokio::join!(
        repeat(end, || client.put("key", "value")),
        repeat(end, || client.get("key")),
    );
    let elections = term(leader).await - before;
    let median = |times: &[Duration]| times.get(times.len() / 2).copied().unwrap_or(TIME);
    let (put, read) = (median(&puts), median(&reads));
    let row = format!("{} between members", milliseconds(round_trip));
    say(format!("{row}, new leaders in {TIME:?}"), elections);
    say(format!("{row}, put"), milliseconds(put));
    say(format!("{row}, linearizable read"), milliseconds(read));
    assert!(elections <= limit(0, elections_max), "{elections} elections");
    assert!(
        put.max(read) < limit(round_trip * 6 / 5, deadline(2 * round_trip)),
        "{put:?}, {read:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_two_continents_keep_their_leader() {
    within(far_from_each_other(Duration::from_millis(120), &[], 2)).await;
}

/// With the options that etcd's guide recommends for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_at_the_ends_of_the_world_keep_their_leader() {
    let flags = ["--heartbeat-interval=300", "--election-timeout=3000"];
    within(far_from_each_other(Duration::from_millis(300), &flags, 0)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs programs of others"]
async fn slow_disks_only_make_it_slower() {
    const DELAY: Duration = Duration::from_millis(300);
    const TIME: Duration = Duration::from_secs(2);
    within(async {
        let started = Instant::now();
        let mut cluster =
            Cluster::start_as(ClusterOptions { sync_delay: Some(DELAY), ..options() }, 3).await;
        let row = format!("syncs of {}", milliseconds(DELAY));
        say(format!("{row}, start of a cluster"), milliseconds(started.elapsed()));
        let leader = cluster.leader().await;
        let client = cluster.members[leader].client();
        let puts = repeat(Instant::now() + deadline(TIME), || client.put("key", "value")).await;
        let put = puts[puts.len() / 2];
        say(format!("{row}, put"), milliseconds(put));

        let other = cluster.members[(leader + 1) % 3].client();
        cluster.members[leader].kill();
        let killed = Instant::now();
        eventually("another member leads", Duration::from_secs(20), || async {
            let puts = (0..32).map(|number| other.put(format!("{number}"), "value"));
            let answers: Result<Vec<_>, _> = join_all(puts).await.into_iter().collect();
            answers.map_err(|error| error.to_string())
        })
        .await;
        let recovered = killed.elapsed();
        say(format!("{row}, puts after the death of the leader"), milliseconds(recovered));
        assert!(put < limit(DELAY * 6 / 5, deadline(4 * DELAY)), "{put:?}");
    })
    .await;
}

/// As a virtual machine does when it moves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_pauses_shortly_stays_leader() {
    const PAUSES: u32 = 4;
    within(async {
        // On a busy machine a pause is longer than it should be.
        let election_timeout = deadline(Duration::from_secs(1));
        let pause = limit(election_timeout * 3 / 4, election_timeout / 2);
        let flags = vec![
            format!("--heartbeat-interval={}", election_timeout.as_millis() / 10),
            format!("--election-timeout={}", election_timeout.as_millis()),
        ];
        let mut cluster = Cluster::start_as(ClusterOptions { flags, ..options() }, 3).await;
        let leader = cluster.leader().await;
        let client = cluster.members[(leader + 1) % 3].client();
        let before = term(&cluster.members[leader]).await;
        let end = Instant::now() + PAUSES * 2 * pause;
        let pauses = async {
            for _ in 0..PAUSES {
                cluster.members[leader].pause();
                tokio::time::sleep(pause).await;
                cluster.members[leader].resume();
                tokio::time::sleep(pause).await;
            }
        };
        let (puts, ()) = tokio::join!(repeat(end, || client.put("key", "value")), pauses);
        let elections = term(&cluster.members[leader]).await - before;
        let row = format!("{PAUSES} pauses of the leader of {}", milliseconds(pause));
        say(format!("{row}, new leaders"), elections);
        say(format!("{row}, longest put"), milliseconds(puts[puts.len() - 1]));
        assert_eq!(elections, 0);
    })
    .await;
}
