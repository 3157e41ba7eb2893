//! Adds previous values to the events of a watch. They come from a cache, or else from reads of a
//! few keys each, so that no response grows with the size of a revision.

use std::iter::Peekable;
use std::sync::Arc;

use anyhow::ensure;
use futures::future::try_join_all;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op, response_op};
use metastore_proto::{EncodedKeyValue, KeyValue};
use parking_lot::Mutex;

use super::cache::PrevKvCache;
use super::watch::{LastProgress, Watch};
use super::{Cluster, is_etcd_error};
use crate::format::{Event, Packer, PrevKvBudget, unpack};

/// Reads have no byte limit, and a value can have 1.5 MiB. These limits keep a response below
/// 24 MiB, and all responses in flight below 96 MiB.
const KEYS_PER_TXN: usize = 16;
const READS_IN_FLIGHT_MAX: usize = 64;
/// Values of one size tend to come together, so each round reads only as many as would take this
/// much if they were as large as the largest of the last round.
const ROUND_BYTES: usize = 4 << 20;
/// The reads of the first round, and of a round of the largest values.
const READS_IN_FLIGHT_MIN: usize = 4;
/// How many events are decoded at a time.
const ROUND_EVENTS_MAX: usize = 1024;
/// [`PrevKvWatch::next`] returns at the end of a revision once it has this much.
const BATCH_BYTES: usize = 4 << 20;

/// A watch whose events have the previous values that `prev_kv` would give, except for those that
/// [`PrevKvBudget`] excludes.
pub struct PrevKvWatch {
    watch: Watch,
    cluster: Cluster,
    cache: Arc<Mutex<PrevKvCache>>,
    /// The events that the watch has delivered, and that have no previous values yet.
    pending: Peekable<Box<dyn Iterator<Item = Event> + Send>>,
    budget: PrevKvBudget,
    /// The previous values of the events up to this revision are compacted.
    compacted_revision: i64,
    keys_per_txn: usize,
    reads_per_round: usize,
}

fn peekable(entries: Vec<Event>) -> Peekable<Box<dyn Iterator<Item = Event> + Send>> {
    let events: Box<dyn Iterator<Item = Event> + Send> = Box::new(unpack(entries));
    events.peekable()
}

impl PrevKvWatch {
    /// `cache` must not have seen the events of another watch.
    pub fn new(cluster: &Cluster, watch: Watch, cache: Arc<Mutex<PrevKvCache>>) -> Self {
        Self {
            watch,
            cluster: cluster.clone(),
            cache,
            pending: peekable(Vec::new()),
            budget: PrevKvBudget::default(),
            compacted_revision: 0,
            keys_per_txn: KEYS_PER_TXN,
            reads_per_round: READS_IN_FLIGHT_MIN,
        }
    }

    pub fn last_progress(&self) -> LastProgress {
        self.watch.last_progress.clone()
    }

    /// Like [`Watch::next`].
    pub async fn next(&mut self, until: Option<i64>) -> anyhow::Result<Option<Vec<Event>>> {
        if self.pending.peek().is_none() {
            let Some(entries) = self.watch.next(until).await? else {
                return Ok(None);
            };
            self.pending = peekable(entries);
        }

        self.watch.last_progress.set_busy();
        let mut packer = Packer::default();
        let mut bytes = 0;
        let mut revision = 0;
        loop {
            let (mut events, misses) = self.take_round((bytes >= BATCH_BYTES).then_some(revision));
            if events.is_empty() {
                self.watch.last_progress.update();
                return Ok(Some(packer.finish()));
            }
            self.read_previous(&mut events, misses).await?;
            for mut event in events {
                self.budget.apply(&mut event);
                bytes += event.memory_bytes();
                revision = event.revision();
                packer.push(event);
            }
        }
    }

    /// Takes some pending events, only of `only_revision` if that is set, and adds the previous
    /// values that are cached. Also returns the positions of the events whose value must be read.
    fn take_round(&mut self, only_revision: Option<i64>) -> (Vec<Event>, Vec<usize>) {
        let mut cache = self.cache.lock();
        let mut events = Vec::new();
        let mut misses = Vec::new();
        let is_wanted = |event: &Event| only_revision.is_none_or(|only| only == event.revision());

        while events.len() < ROUND_EVENTS_MAX
            && misses.len() < self.reads_per_round
            && let Some(mut event) = self.pending.next_if(is_wanted)
        {
            event.previous = cache.apply(&event);
            if event.is_missing_previous() && !self.budget.excludes(&event) {
                misses.push(events.len());
            }
            events.push(event);
        }
        (events, misses)
    }

    /// Reads the previous values of the events at the positions `misses`, unless they are compacted.
    async fn read_previous(
        &mut self,
        events: &mut [Event],
        mut misses: Vec<usize>,
    ) -> anyhow::Result<()> {
        loop {
            misses.retain(|position| events[*position].revision() > self.compacted_revision);
            let Some(&oldest) = misses.first() else {
                return Ok(());
            };

            let mut reads = Vec::new();
            for chunk in misses.chunks(self.keys_per_txn) {
                let success = chunk.iter().map(|it| previous_op(&events[*it])).collect();
                reads.push(read(&self.cluster, success));
            }
            match try_join_all(reads).await {
                Ok(pairs) => {
                    let sizes = pairs.iter().flatten().flatten().map(|it| it.value.len());
                    self.reads_per_round = (ROUND_BYTES / sizes.fold(1, usize::max))
                        .clamp(READS_IN_FLIGHT_MIN, READS_IN_FLIGHT_MAX);

                    for (position, pair) in misses.into_iter().zip(pairs.into_iter().flatten()) {
                        events[position].previous = pair;
                    }
                    return Ok(());
                }
                // Whichever read failed, the oldest revision is compacted too.
                Err(error) if is_etcd_error(&error, EtcdError::Compacted) => {
                    self.compacted_revision = events[oldest].revision();
                }
                Err(error)
                    if is_etcd_error(&error, EtcdError::TooManyOps) && self.keys_per_txn > 1 =>
                {
                    self.keys_per_txn /= 2;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// As in etcd's `serverWatchStream.sendLoop`, the previous value comes from the preceding revision,
/// even if a revision changes a key twice.
fn previous_op(event: &Event) -> RequestOp {
    RequestOp {
        request: Some(request_op::Request::RequestRange(RangeRequest {
            key: event.pair.key.clone(),
            revision: event.revision() - 1,
            ..RangeRequest::default()
        })),
    }
}

/// Runs point reads in one transaction, and returns the result of each.
async fn read(cluster: &Cluster, success: Vec<RequestOp>) -> anyhow::Result<Vec<Option<KeyValue>>> {
    let request = TxnRequest {
        success,
        ..TxnRequest::default()
    };
    let (response, _) = cluster.txn(&request).await?;

    let mut pairs = Vec::new();
    for result in response.responses {
        if let Some(response_op::Response::ResponseRange(range)) = result.response {
            pairs.push(range.kvs.first().map(EncodedKeyValue::decode).transpose()?);
        }
    }
    ensure!(
        pairs.len() == request.success.len(),
        "the member has not returned a result for each read"
    );
    Ok(pairs)
}
