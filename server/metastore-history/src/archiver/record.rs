//! Watches the cluster and writes its changes to the spool (the local upload queue), even while the
//! bucket is unreachable.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{StreamExt, stream};
use metastore_revision_model::KeyRange;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, sleep};
use tokio_util::sync::CancellationToken;

use super::previous::ArchiverWatch;
use super::state::{Archiver, HEARTBEAT_INTERVALS};
use crate::cluster::MAX_CONCURRENT_CALLS;
use crate::format::{Changes, Event, History, Lease};
use crate::text::{later_valid_time, milliseconds, now_ms};
use crate::timeline::TimelineEnd;

/// A change file that takes this much memory is spooled without waiting for the end of the upload
/// interval.
const FLUSH_THRESHOLD_BYTES: usize = 16 << 20;
/// How often the archiver polls the current revision, and how many poll results it queues while its
/// watch lags.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS_MAX: usize = 3600;
/// Initial timeout for a lagging watch that receives nothing. It doubles on expiry, since large
/// revisions take longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Timeout for looking up the TTLs of a file's leases, and the maximum number of cached TTLs.
const LEASES_TIMEOUT: Duration = Duration::from_secs(2);
const LEASES_MAX: usize = 100_000;

const WATCH_TASK: &str = "watch the cluster";
const SPOOL_TASK: &str = "write to the spool directory";

/// Records the changes after `start` (default: now) until `stop` is cancelled, and flushes before
/// returning.
pub async fn run(archiver: &Archiver, start: Option<TimelineEnd>, stop: &CancellationToken) {
    let (file_sender, queue) = mpsc::channel(1);
    let file = start.map(|end| History {
        base: end.position,
        complete_ms: end.complete_ms,
        ..History::default()
    });
    let mut recorder = Recorder {
        archiver,
        file_sender,
        file,
        bytes: 0,
        idle_timeout: IDLE_TIMEOUT,
    };
    let record = async move {
        while let Some(Err(error)) = stop.run_until_cancelled(recorder.watch()).await {
            recorder.flush_if_not_empty().await;
            archiver.report(WATCH_TASK, Some(&error));
            sleep(RETRY_DELAY).await;
        }
        recorder.flush_if_not_empty().await;
    };
    tokio::join!(record, write_files(archiver, queue));
}

struct Recorder<'a> {
    archiver: &'a Archiver,
    file_sender: mpsc::Sender<History>,
    /// The file that is being filled.
    file: Option<History>,
    bytes: usize,
    idle_timeout: Duration,
}

impl Recorder<'_> {
    /// Passes the file to the spool, and starts the next one. Blocks while the spool is full, which
    /// applies backpressure to the watch.
    async fn flush_file(&mut self) {
        if let (Ok(permit), Some(file)) = (self.file_sender.reserve().await, &mut self.file) {
            let next = History {
                base: file.end(),
                complete_ms: file.complete_ms,
                ..History::default()
            };
            permit.send(std::mem::replace(file, next));
            self.bytes = 0;
        }
    }

    async fn flush_if_not_empty(&mut self) {
        if self.bytes > 0 {
            self.flush_file().await;
        }
    }

    /// Runs one watch until it fails.
    async fn watch(&mut self) -> anyhow::Result<()> {
        let archiver = self.archiver;
        let Archiver {
            cluster, interval, ..
        } = archiver;
        let all_keys = KeyRange::all();
        let can_resume = match &self.file {
            Some(file) => cluster.has_position(file.base).await?,
            None => false,
        };
        if !can_resume {
            let complete_ms = now_ms();
            self.archiver.check_not_fenced().await?;
            let base = cluster
                .position(cluster.header(&all_keys).await?.revision)
                .await?;
            let base = base.context("the newest revision was compacted before it could be read")?;
            self.file = Some(History {
                base,
                complete_ms,
                is_fresh_start: true,
                ..History::default()
            });
        }
        let start = self.file.get_or_insert_default().base;
        let mut watch = ArchiverWatch::start_after(self.archiver, start.revision).await?;
        self.archiver.progress.lock().unchecked_start = Some(start);
        self.flush_file().await;

        let mut polls = pin!(stream::repeat(()).then(|()| async {
            sleep(POLL_INTERVAL.min(*interval)).await;
            (
                now_ms(),
                cluster.header(&all_keys).await,
                archiver.check_not_fenced().await,
            )
        }));
        // Polls that the watch has not caught up with, each `(request time, cluster revision,
        // response time)`.
        let mut pending_polls: VecDeque<(i64, i64, Instant)> = VecDeque::new();
        let mut polled_revision = start.revision;
        let mut ticks = tokio::time::interval_at(Instant::now() + *interval, *interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut idle_ticks = 0;
        let mut until_ms = 0;
        loop {
            let mut is_flush_due = false;
            let file = self.file.get_or_insert_default();
            tokio::select! {
                events = watch.next() => {
                    let events = events?;
                    self.bytes += events.iter().map(Event::memory_bytes).sum::<usize>();
                    until_ms = later_valid_time(now_ms(), later_valid_time(until_ms, file.complete_ms));
                    match file.changes.last_mut().filter(|last| last.until_ms == until_ms) {
                        Some(last) => last.events.extend(events),
                        None => file.changes.push(Changes { after_ms: file.complete_ms, until_ms, events }),
                    }
                    idle_ticks = 0;
                    self.idle_timeout = IDLE_TIMEOUT;
                }
                Some((requested_ms, header, not_fenced)) = polls.next() => {
                    // A mass deletion can overload the member. A new watch would discard that
                    // revision, and make the member read it again.
                    let received_at = watch.received_at();
                    if header.is_err() && received_at.is_none() {
                        continue;
                    }
                    let header = header?;
                    ensure!(
                        header.cluster_id == start.cluster_id && header.revision >= polled_revision,
                        "the endpoints now point to another cluster"
                    );
                    polled_revision = header.revision;
                    // If the cluster is fenced, the watch keeps running, to record the
                    // last changes before the alarm.
                    if not_fenced.is_ok() && pending_polls.len() < POLLS_MAX {
                        pending_polls.push_back((requested_ms, header.revision, Instant::now()));
                    }
                    let pending = pending_polls.front().filter(|(_, revision, _)| *revision > file.last_revision());
                    if pending.zip(received_at).is_some_and(|((.., since), at)| at.max(*since).elapsed() > self.idle_timeout) {
                        self.idle_timeout *= 2;
                        anyhow::bail!("the member has not sent revision {}", file.last_revision() + 1);
                    }
                    self.archiver.report(WATCH_TASK, not_fenced.as_ref().err());
                }
                _ = ticks.tick() => {
                    // An empty file records that nothing changed up to its timestamp. The first one
                    // is written when the cluster becomes idle, and another one every
                    // `HEARTBEAT_INTERVALS` ticks.
                    is_flush_due = self.bytes > 0 || idle_ticks % HEARTBEAT_INTERVALS == 1;
                    idle_ticks += 1;
                }
            }
            while let Some(&(requested_ms, revision, _)) = pending_polls.front()
                && revision <= file.last_revision()
            {
                pending_polls.pop_front();
                file.complete_ms = later_valid_time(file.complete_ms, requested_ms);
                if revision <= file.base.revision {
                    self.archiver.confirm_unchanged(file.base, requested_ms);
                }
            }
            if is_flush_due || self.bytes >= FLUSH_THRESHOLD_BYTES {
                self.flush_file().await;
            }
        }
    }
}

async fn write_files(archiver: &Archiver, mut queue: mpsc::Receiver<History>) {
    let mut ttls = HashMap::new();
    while let Some(mut file) = queue.recv().await {
        file.leases = fetch_leases(archiver, &file, &mut ttls).await;
        let encoded = archiver.bucket.encode(&file);
        let push = || match &encoded {
            Ok(encoded) => archiver.spool.push(&archiver.bucket.extension(), encoded),
            Err(error) => Err(anyhow::anyhow!("{error:#}")),
        };
        while let Err(error) = push() {
            archiver.report(SPOOL_TASK, Some(&error));
            sleep(RETRY_DELAY).await;
        }
        archiver.report(SPOOL_TASK, None);
    }
}

/// Returns the leases of a file's events, without those whose lookup fails or times out. `ttls`
/// caches the TTLs between files.
async fn fetch_leases(
    archiver: &Archiver,
    file: &History,
    ttls: &mut HashMap<i64, (i64, i64)>,
) -> Vec<Lease> {
    let ids: BTreeSet<_> = file
        .events()
        .map(|event| event.pair.lease)
        .filter(|id| *id != 0)
        .collect();

    // Evict the TTLs of leases that may have expired, because a client can reuse their ids with
    // another TTL.
    let now = now_ms();
    let lifetime_ms = |ttl: i64| milliseconds(Duration::from_secs(ttl.unsigned_abs()));
    ttls.retain(|_, (ttl, requested_ms)| now - *requested_ms < lifetime_ms(*ttl));
    if ttls.len() > LEASES_MAX {
        ttls.clear();
    }

    let uncached_ids: Vec<i64> = ids
        .iter()
        .copied()
        .filter(|id| !ttls.contains_key(id))
        .collect();
    let requests = stream::iter(uncached_ids)
        .map(|id| async move { (id, archiver.cluster.lease_ttl(id).await) });
    let mut responses = pin!(
        requests
            .buffer_unordered(MAX_CONCURRENT_CALLS)
            .take_until(sleep(LEASES_TIMEOUT))
    );
    while let Some((id, ttl)) = responses.next().await {
        ttls.extend(ttl.map(|ttl| (id, (ttl.unwrap_or(0), now))));
    }

    ids.into_iter()
        .filter_map(|id| {
            Some(Lease {
                id,
                ttl: ttls.get(&id)?.0,
            })
        })
        .collect()
}
