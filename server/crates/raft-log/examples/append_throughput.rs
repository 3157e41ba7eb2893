//! Measures append throughput: `append_throughput [DIRECTORY [ENTRIES [IN_FLIGHT]]]`.
//!
//! One thread appends small entries one by one, with a bounded number in flight, as consensus does.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use metastore_raft_log::{
    LogEntry, LogIdentity, LogIndex, LogOptions, LogPosition, MemberId, Observer, RaftLog,
    RealDisk, Term,
};

const PAYLOAD_BYTES: usize = 300;

#[derive(Default)]
struct Totals {
    syncs: AtomicU64,
    sync_nanoseconds: AtomicU64,
    bytes: AtomicU64,
}

impl Observer for Totals {
    fn on_write(&self, bytes: u64, _records: u64, _duration: Duration) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn on_sync(&self, duration: Duration) {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.sync_nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let directory = arguments.next().unwrap_or("append_throughput.log".into());
    let entries: u64 = arguments.next().map_or(Ok(200_000), |text| text.parse())?;
    let in_flight: usize = arguments.next().map_or(Ok(256), |text| text.parse())?;

    let totals = Arc::new(Totals::default());
    let options = LogOptions { observer: Some(totals.clone()), ..LogOptions::default() };
    let identity = LogIdentity { cluster_id: 1, member_id: MemberId(1) };
    let open_started = Instant::now();
    let log = RaftLog::open(Arc::new(RealDisk), directory.as_ref(), identity, options)?;
    println!("opened in {:?}", open_started.elapsed());

    let (permit_sender, permits) = mpsc::sync_channel(in_flight);
    for _ in 0..in_flight {
        permit_sender.send(())?;
    }
    let first = log.state().last.map_or(0, |last| last.index.0 + 1);
    let started = Instant::now();
    let cpu_before = cpu_time()?;
    for index in first..first + entries {
        permits.recv()?;
        let permit_sender = permit_sender.clone();
        let payload = Bytes::from(vec![7; PAYLOAD_BYTES]);
        let entry = LogEntry { index: LogIndex(index), term: Term(1), payload };
        log.append(
            vec![entry],
            Box::new(move |result| {
                result.expect("log write failed");
                let _ = permit_sender.send(());
            }),
        );
        if index % 10_000 == 9_999 {
            let up_to =
                LogPosition { term: Term(1), index: LogIndex(index.saturating_sub(15_000)) };
            log.purge(up_to, Box::new(|result| result.expect("log write failed")));
        }
    }
    for _ in 0..in_flight {
        permits.recv()?;
    }
    let elapsed = started.elapsed();
    let cpu = cpu_time()? - cpu_before;
    let syncs = totals.syncs.load(Ordering::Relaxed);
    let sync_time = Duration::from_nanos(totals.sync_nanoseconds.load(Ordering::Relaxed));
    println!(
        "{entries} entries in {elapsed:?}: {:.0}/s, {:.2} µs of CPU time each, {syncs} syncs (mean: {:.1} entries, {:?}), {} bytes written",
        entries as f64 / elapsed.as_secs_f64(),
        cpu.as_secs_f64() * 1e6 / entries as f64,
        entries as f64 / syncs as f64,
        sync_time / u32::try_from(syncs.max(1))?,
        totals.bytes.load(Ordering::Relaxed),
    );
    log.close();
    Ok(())
}

/// User and system CPU time of this process.
fn cpu_time() -> Result<Duration, Box<dyn std::error::Error>> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit(')').next().ok_or("unexpected format")?;
    let ticks: u64 = fields
        .split_whitespace()
        .skip(11)
        .take(2)
        .map(|field| field.parse::<u64>().unwrap_or(0))
        .sum();
    // USER_HZ is 100, regardless of CONFIG_HZ.
    Ok(Duration::from_millis(ticks * 10))
}
