//! What a member costs while nothing happens.

use std::fs;
use std::time::{Duration, Instant};

use metastore_tests::{Binary, Member, eventually};

/// How often the threads other than Raft's have gone to sleep.
fn wakeups(member: &Member) -> u64 {
    let threads = fs::read_dir(format!("/proc/{}/task", member.process_id().unwrap())).unwrap();
    let statuses = threads.filter_map(|it| fs::read_to_string(it.ok()?.path().join("status")).ok());

    statuses
        .filter(|status| !status.starts_with("Name:\traft\n"))
        .filter_map(|status| {
            let (_, rest) = status.split_once("\nvoluntary_ctxt_switches:")?;
            rest.split_whitespace().next()?.parse::<u64>().ok()
        })
        .sum()
}

/// About 35 are expected. One more timer of 100 ms adds up to 20.
#[tokio::test]
async fn an_idle_member_rarely_wakes_up() {
    let member = Member::start(Binary::MetaStore).await;

    eventually("it is idle", Duration::from_secs(10), || async {
        let before = wakeups(&member);
        let started = Instant::now();
        tokio::time::sleep(Duration::from_secs(2)).await;

        // A thread that exits takes its count along.
        let count = wakeups(&member)
            .checked_sub(before)
            .ok_or("a thread has exited")?;
        let rate = count as f64 / started.elapsed().as_secs_f64();
        (rate < 50.0)
            .then_some(())
            .ok_or(format!("{rate} wakeups per second"))
    })
    .await;
}
