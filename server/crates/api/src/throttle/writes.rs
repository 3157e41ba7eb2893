//! Limits the writes in flight: those that have been proposed and are not applied yet.
//!
//! The Raft log is first in, first out, so a flood of writes from one client would delay
//! everybody's writes, and linearizable reads too. Writes therefore queue here instead, before they
//! are proposed. This queue is fair, and a write that it rejects has had no effect.
//!
//! Each write has an estimated *cost*, and the total cost in flight has a limit. Like the
//! congestion window of TCP Vegas, the limit grows while the latency of writes stays near the
//! latency without queueing, and shrinks when it rises above that. A disk or link that is merely
//! slow therefore does not cause throttling.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use metastore_auth::{AuthState, Identity};
use metastore_member::Member;
use metastore_proto::RequestError;

use metastore_proto::etcdserverpb::request_op::Request;
use metastore_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use metastore_store::ReadBudget;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    CALL_BYTES, Client, Exempt, Fraction, Permit, ReadKind, Resource, Throttle, with_deadline,
};

/// The fixed cost of a request and its proposal. Each of its operations, such as a put, costs 1
/// more.
const PROPOSAL_COST: u64 = 5;
/// Writing or returning this many bytes costs 1.
const BYTES_PER_COST: u64 = 2048;
/// Scanning or deleting this many keys costs 1.
const KEYS_PER_COST: u64 = 4;
/// Each update by kube-apiserver is a transaction with a get in its failure branch. Measuring that
/// get in advance would slow down every such write. So it is measured only if the connection holds
/// more request memory than this.
const BUSY_CONNECTION_BYTES: u64 = 64 * CALL_BYTES;
/// The lowest limit: about 10 ms of work.
pub(super) const LIMIT_MIN: u64 = 1024;
/// A write is slow if its latency exceeds [`ROUND_TRIPS_PER_WRITE`] times the base latency (the
/// latency without queueing) by more than this.
const DELAY_TARGET: Duration = Duration::from_millis(30);
/// With group commit, a write also waits for the group before its own.
const ROUND_TRIPS_PER_WRITE: u32 = 2;
/// After a slow write, the limit drops to this share of itself.
const DECREASE_TO: Fraction = Fraction::new(1, 2);
/// While writes are fast and others are waiting, the limit grows by this share in each round trip.
/// A step shows its effect only in the round after the next, so a larger step could overshoot.
const INCREASE_BY: Fraction = Fraction::new(1, 4);
/// Above this base latency, round trips are so rare that the limit doubles in each one instead.
const HIGH_BASE_LATENCY: Duration = DELAY_TARGET.saturating_mul(2);
/// With at most this cost in flight, the load is light, and writes do not queue in the log.
const LIGHT_LOAD_COST: u64 = LIMIT_MIN / 4;
/// The moving average of the latency under light load spans about this many samples.
const IDLE_LATENCY_SAMPLES: u32 = 16;
/// The base latency is measured again after this time, or after [`PROBE_ROUND_TRIPS`] round trips
/// if those take longer.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const PROBE_ROUND_TRIPS: u32 = 100;

/// What a write's request says about its cost.
#[derive(Debug, Default)]
pub(crate) struct WriteCost {
    operations: u64,
    /// The reads that applying the write will perform. Their cost depends on the stored data.
    reads: Vec<RangeRequest>,
    /// The get with which a compare-and-swap reports a conflict.
    get_on_conflict: Option<RangeRequest>,
}

impl WriteCost {
    pub fn of_put(put: &PutRequest) -> Self {
        let mut cost = Self::default();
        cost.add_put(put);
        cost
    }

    pub fn of_delete(delete: &DeleteRangeRequest) -> Self {
        let mut cost = Self::default();
        cost.add_delete(delete);
        cost
    }

    /// Counts the operations of both branches, since it is not known yet which one will run.
    pub fn of_txn(txn: &TxnRequest) -> Self {
        let mut cost = Self::default();
        cost.add_txn(txn);

        if let [
            RequestOp {
                request: Some(Request::RequestRange(get)),
            },
        ] = &txn.failure[..]
            && get.range_end.is_empty()
        {
            cost.get_on_conflict = cost.reads.pop();
        }
        cost
    }

    fn add_put(&mut self, put: &PutRequest) {
        self.operations += 1;
        if put.prev_kv || put.ignore_value {
            self.reads.push(RangeRequest {
                key: put.key.clone(),
                ..RangeRequest::default()
            });
        }
    }

    fn add_delete(&mut self, delete: &DeleteRangeRequest) {
        self.operations += 1;
        if delete.prev_kv || !delete.range_end.is_empty() {
            let DeleteRangeRequest {
                key,
                range_end,
                prev_kv,
            } = delete.clone();
            let count_only = !prev_kv;
            self.reads.push(RangeRequest {
                key,
                range_end,
                count_only,
                ..RangeRequest::default()
            });
        }
    }

    fn add_txn(&mut self, txn: &TxnRequest) {
        for compare in txn
            .compare
            .iter()
            .filter(|compare| !compare.range_end.is_empty())
        {
            let key = compare.key.clone();
            let range_end = compare.range_end.clone();
            self.reads.push(RangeRequest {
                key,
                range_end,
                count_only: true,
                ..Default::default()
            });
        }

        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(Request::RequestPut(put)) => self.add_put(put),
                Some(Request::RequestDeleteRange(delete)) => self.add_delete(delete),
                Some(Request::RequestTxn(nested)) => self.add_txn(nested),

                Some(Request::RequestRange(range)) => self.add_range(range),
                None => {}
            }
        }
    }

    fn add_range(&mut self, range: &RangeRequest) {
        self.operations += 1;
        self.reads.push(range.clone());
    }
}

impl Client<'_> {
    /// Waits until a write may be proposed. `request_bytes` is the size of its request. Also
    /// returns the memory for its response, if that is large.
    ///
    /// # Errors
    /// `too many requests`, or an error if the response would not fit into the member's memory. The
    /// write must then not be proposed.
    pub async fn admit_write(
        &self,
        mut cost: WriteCost,
        request_bytes: u64,
    ) -> Result<(InFlight, Option<Permit>), RequestError> {
        let is_busy = || {
            self.throttle
                .pool(Resource::RequestMemory)
                .held(self.connection)
                > BUSY_CONNECTION_BYTES
        };
        if let Some(get) = cost.get_on_conflict.take()
            && is_busy()
        {
            cost.reads.push(get);
        }

        let mut total = PROPOSAL_COST + cost.operations + request_bytes / BYTES_PER_COST;
        let mut memory = None;
        if !cost.reads.is_empty() {
            let (read_cost, permit) = Box::pin(self.measure(cost.reads)).await?;
            total += read_cost;
            memory = permit;
        }

        let pool = self.throttle.pool(Resource::Writes);
        let permit = match pool.try_acquire(self.connection, total) {
            Some(permit) => permit,
            None if self.extensions.get::<Exempt>().is_some() => pool.empty_permit(self.connection),
            None => Box::pin(self.wait_for_write(total)).await?,
        };

        Ok((
            InFlight {
                throttle: Arc::clone(self.throttle),
                member: Arc::clone(self.member),
                permit: Some(permit),
                admitted: Instant::now(),
            },
            memory,
        ))
    }

    async fn wait_for_write(&self, cost: u64) -> Result<Permit, RequestError> {
        let replication = &self.member.replication;
        let timeout = Instant::now() + replication.request_timeout();
        let wait_deadline = self.timing().wait_deadline(Resource::Writes).min(timeout);

        let term = replication.term();
        let has_same_leader = || replication.leader().is_some() && replication.term() == term;
        let mut wait = pin!(self.wait(Resource::Writes, cost));
        match with_deadline(Some(wait_deadline), &mut wait).await {
            Some(permit) => Ok(permit),
            None if has_same_leader() => Err(self.throttle.reject(Resource::Writes).into()),
            // The delay was caused by an election and not by overload. As in etcd, keep waiting
            // until the request timeout.
            None => with_deadline(Some(timeout), wait)
                .await
                .ok_or(RequestError::NotProposed),
        }
    }

    /// Runs the reads of a write against the local state, and returns their cost.
    async fn measure(
        &self,
        mut reads: Vec<RangeRequest>,
    ) -> Result<(u64, Option<Permit>), RequestError> {
        // A client must not learn the size of what it may not read.
        let keyspace = &self.member.keyspace;
        let credentials = crate::policy::credentials(self.headers, self.extensions);
        let keep_permitted = |state: &AuthState, identity: Option<&Identity>| {
            state.check_authenticated(identity)?;
            reads.retain(|read| {
                read.count_only
                    || state
                        .check_range(identity, &read.key, &read.range_end)
                        .is_ok()
            });
            Ok(())
        };
        if keyspace
            .authorize(&credentials, keep_permitted)
            .await
            .is_err()
        {
            // Applying the write reports this.
            return Ok((0, None));
        }

        let is_point = matches!(&reads[..], [read] if read.range_end.is_empty());
        let kind = if is_point {
            ReadKind::Point
        } else {
            ReadKind::Range
        };
        let reader = keyspace.reader();
        let preview = self.read(kind, move |budget: &ReadBudget<'_>| {
            let keys = reader.try_preview(&reads, budget)?;
            Ok(keys.map(|keys| keys / KEYS_PER_COST + budget.retained_bytes() / BYTES_PER_COST))
        });

        preview.await
    }
}

/// An admitted write. Call [`InFlight::finish`] when its proposal has ended.
pub(crate) struct InFlight {
    throttle: Arc<Throttle>,
    member: Arc<Member>,
    permit: Option<Permit>,
    admitted: Instant,
}

impl InFlight {
    /// Releases the write's permit. Only the latency of a write that `was_applied` is used to
    /// adjust the limit.
    pub fn finish(mut self, was_applied: bool) {
        if was_applied {
            observe(&self.throttle, self.admitted);
        }
        self.permit = None;
    }
}

impl Drop for InFlight {
    /// A cancelled write stays in the log, so it keeps its permit until the log has caught up.
    /// Otherwise a client with short timeouts would never be throttled.
    fn drop(&mut self) {
        let (Some(permit), Ok(runtime)) =
            (self.permit.take(), tokio::runtime::Handle::try_current())
        else {
            return;
        };

        let replication = Arc::clone(&self.member.replication);
        runtime.spawn(async move {
            // A follower's log may not have the write yet, so catch up with the leader first. After
            // a timeout or during shutdown, release the permit anyway.
            if replication.catch_up_with_leader().await.is_ok()
                && let Some(last) = replication.status().last_log
            {
                let _ = replication.wait_applied(last.index).await;
            }
            drop(permit);
        });
    }
}

fn observe(throttle: &Throttle, admitted: Instant) {
    let pool = throttle.pool(Resource::Writes);
    let usage = || Usage {
        limit: pool.capacity(),
        used: pool.used(),
        has_waiters: pool.has_waiters(),
    };

    if let Some(limit) = throttle
        .write_limit
        .observe(admitted, Instant::now(), usage)
    {
        pool.set_capacity(limit);
    }
}

/// The adaptive limit on the cost in flight. It is adjusted once per round trip, which is the time
/// from a write's admission until it is applied.
pub(super) struct WriteLimit {
    limit_max: u64,
    state: Mutex<LimitState>,
}

struct LimitState {
    /// The lowest latency since the last probe.
    lowest_latency: Duration,
    /// The moving average of the latency under light load. On a disk whose syncs vary, it is far
    /// above the lowest one.
    idle_latency: Duration,
    probed: Instant,
    adjusted: Instant,
}

struct Usage {
    limit: u64,
    used: u64,
    has_waiters: bool,
}

impl WriteLimit {
    pub fn new(bytes_max: u64) -> Self {
        let now = Instant::now();
        let state = LimitState {
            lowest_latency: Duration::MAX,
            idle_latency: Duration::ZERO,
            probed: now,
            adjusted: now,
        };
        let limit_max = (bytes_max / BYTES_PER_COST).max(LIMIT_MIN);
        Self {
            limit_max,
            state: Mutex::new(state),
        }
    }

    /// Records an applied write, and returns the new limit if it is time to adjust it.
    fn observe(
        &self,
        admitted: Instant,
        now: Instant,
        usage: impl FnOnce() -> Usage,
    ) -> Option<u64> {
        let latency = now - admitted;
        let mut state = self.state.lock();
        state.lowest_latency = state.lowest_latency.min(latency);
        // A write that was admitted before the last adjustment does not show its effect.
        if admitted < state.adjusted {
            return None;
        }
        state.adjusted = now;

        let Usage {
            limit,
            used,
            has_waiters,
        } = usage();
        let is_load_light = used <= LIGHT_LOAD_COST && !has_waiters;
        if is_load_light {
            let earlier_samples = (IDLE_LATENCY_SAMPLES - 1) * state.idle_latency;
            state.idle_latency = (earlier_samples + latency) / IDLE_LATENCY_SAMPLES;
        }
        let base_latency = state.lowest_latency.max(state.idle_latency);

        // Under constant load, the base latency shows only when the log's queue is empty. So a
        // probe drops the limit to its minimum, which drains that queue.
        let is_probe_due =
            now - state.probed > PROBE_INTERVAL.max(PROBE_ROUND_TRIPS * base_latency);
        if is_probe_due {
            state.lowest_latency = latency;
            state.probed = now;
            return Some(LIMIT_MIN);
        }

        let is_slow = latency > ROUND_TRIPS_PER_WRITE * base_latency + DELAY_TARGET;
        if is_slow {
            return Some(DECREASE_TO.of(limit).max(LIMIT_MIN));
        }

        let step = if base_latency > HIGH_BASE_LATENCY {
            limit
        } else {
            INCREASE_BY.of(limit)
        };
        has_waiters.then(|| (limit + step).min(self.limit_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy(limit: u64) -> Usage {
        Usage {
            limit,
            used: limit,
            has_waiters: true,
        }
    }

    /// Floods a log that applies 100 units per millisecond for ten minutes. Returns the highest
    /// latency, and the share of the log's throughput that was used.
    fn flood(base_latency: Duration) -> (Duration, f64) {
        let limiter = WriteLimit::new(32 << 20);
        let start = Instant::now();
        let duration = Duration::from_secs(600);
        let mut now = start;
        let mut limit = LIMIT_MIN;
        let mut applied = 0;
        let mut slowest = Duration::ZERO;

        while now - start < duration {
            let latency = base_latency.max(Duration::from_micros(limit * 10));
            applied += limit;
            slowest = slowest.max(latency);
            limit = limiter
                .observe(now, now + latency, || busy(limit))
                .unwrap_or(limit);
            now += latency;
        }
        (
            slowest,
            applied as f64 / 100.0 / duration.as_millis() as f64,
        )
    }

    #[tokio::test]
    async fn a_flood_adds_little_delay_however_long_it_lasts() {
        let (slowest, throughput) = flood(Duration::from_millis(1));
        assert!(
            slowest < Duration::from_millis(100) && throughput > 0.99,
            "{slowest:?} {throughput}"
        );
    }

    #[tokio::test]
    async fn a_slow_link_is_no_reason_to_throttle() {
        let (_, throughput) = flood(Duration::from_millis(100));
        assert!(throughput > 0.95, "{throughput}");
    }

    #[tokio::test]
    async fn a_disk_whose_syncs_vary_is_no_reason_to_throttle() {
        let limiter = WriteLimit::new(32 << 20);
        let mut now = Instant::now();
        let mut limit = LIMIT_MIN;

        for round in 0..60 {
            let latency = Duration::from_millis(if round % 10 == 0 { 2 } else { 100 });
            let usage = || {
                if round < 50 {
                    Usage {
                        limit,
                        used: 3,
                        has_waiters: false,
                    }
                } else {
                    busy(limit)
                }
            };
            limit = limiter.observe(now, now + latency, usage).unwrap_or(limit);
            now += latency;
        }
        assert_eq!(limit, limiter.limit_max);
    }

    #[test]
    fn the_writes_of_kubernetes_need_no_preview() {
        let operation = |request| {
            vec![RequestOp {
                request: Some(request),
            }]
        };
        let get = RangeRequest {
            key: "a".into(),
            ..RangeRequest::default()
        };
        let mut txn = TxnRequest {
            success: operation(Request::RequestPut(PutRequest::default())),
            failure: operation(Request::RequestRange(get.clone())),
            ..TxnRequest::default()
        };
        assert!(WriteCost::of_txn(&txn).reads.is_empty());

        txn.failure = operation(Request::RequestRange(RangeRequest {
            range_end: "b".into(),
            ..get
        }));
        assert_eq!(WriteCost::of_txn(&txn).reads.len(), 1);
    }
}
