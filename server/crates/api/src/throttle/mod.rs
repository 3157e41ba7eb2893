//! Overload protection: keeps one client from using up the memory, the threads or the Raft log that
//! other clients need.
//!
//! Each scarce [`Resource`] has a [`Pool`]: a weighted semaphore whose size is derived from the
//! number of cores or from the free memory. A request takes a [`Permit`] from each pool that it
//! needs. If a pool is exhausted, the request waits in a queue that is fair between clients. If it
//! cannot get its permits in time, it fails with `too many requests` before it has had any effect.
//!
//! For example, a put reserves request memory while it is received (`requests`), and then waits for
//! its turn to be proposed (`writes`). A range request may instead wait for a thread and for the
//! memory of its response (`reads`), which stays reserved until the response has been sent
//! (`responses`). All pools of bytes draw on the same memory (`memory`).
//!
//! `docs/reference/overload.md` lists every limit that a request passes. Keep that table up to date
//! when you change a limit.

mod catch_up;
mod decoded;
mod fraction;
mod memory;
mod pool;
mod reads;
mod requests;
mod responses;
mod writes;

use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{Extensions, HeaderMap};
use metastore_grpc::memory::Reservation;
use metastore_grpc::precheck;
use metastore_member::Member;
use metastore_proto::error_text::EtcdError;
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::recent::event;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use self::catch_up::CatchUpTurns;
pub(crate) use self::catch_up::Turn;
pub(crate) use self::decoded::decoded_bytes;
pub(crate) use self::fraction::Fraction;
use self::memory::ClientMemory;
pub(crate) use self::pool::Permit;
use self::pool::{Connection, ConnectionShare, Pool};
pub(crate) use self::reads::{Read, ReadKind};
pub(crate) use self::requests::RequestReservation;
pub(crate) use self::responses::{ResponseSlot, STALL_TIMEOUT, hold};
use self::writes::WriteLimit;
pub(crate) use self::writes::{InFlight, WriteCost};

use crate::policy::credentials;

/// The memory that each connection may use in each memory pool, even if that pool is exhausted. A
/// connection with only a few small requests is therefore still served during a flood.
pub(crate) const ALLOWANCE_BYTES: u64 = 128 << 10;
/// The fixed memory cost of a call: its HTTP/2 stream and its task. This amount also covers a small
/// request and a small response.
pub(crate) const CALL_BYTES: u64 = 8 << 10;
/// A response of up to this size is covered by [`CALL_BYTES`], and needs no reservation of its own.
pub(crate) const SMALL_RESPONSE_BYTES_MAX: u64 = CALL_BYTES / 2;

/// The fixed memory cost of a stream, not counting its watches.
pub(crate) const STREAM_BYTES: u64 = 7 << 10;
/// The fixed memory cost of a connection, not counting its calls.
pub(crate) const CONNECTION_BYTES: usize = 16 << 10;

// The headroom of a memory pool is the part of `client_bytes` that the pool must leave free. As
// memory runs out, the pools therefore stop growing one after another, and the pool whose
// rejections hurt most stops last: a read merely waits, and a client retries a rejected request,
// but it gives up a rejected watch for good.
const LIST_HEADROOM: Fraction = Fraction::new(4, 16);
const RESPONSE_HEADROOM: Fraction = Fraction::new(2, 16);
const REQUEST_HEADROOM: Fraction = Fraction::new(1, 16);
const STREAM_HEADROOM: Fraction = Fraction::new(0, 16);

/// The largest response, as a share of the hard limit. The rest is for the caches and the other
/// pools.
const RESPONSE_SHARE_MAX: Fraction = Fraction::new(5, 8);

/// A pool of threads has this many more than there are cores. One connection may hold only 3/4 of a
/// pool, and could otherwise not use both cores of a machine with two.
const SPARE_THREADS: u64 = 1;
/// Point reads get this many times as many threads as other reads, because they mostly wait for the
/// disk.
const POINT_READ_THREAD_FACTOR: u64 = 4;
/// The concurrent logins, and the concurrent snapshot downloads, as a multiple of the threads for
/// reads.
const SLOW_CALL_FACTOR: u64 = 2;

/// The share of its remaining timeout that a request may spend waiting for a permit.
const WAIT_SHARE: Fraction = Fraction::new(3, 4);
/// Like [`WAIT_SHARE`], for long reads and snapshots, which need more time once they have a permit.
const LONG_WORK_WAIT_SHARE: Fraction = Fraction::new(1, 2);

/// How long a measurement of the process's memory use stays valid.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);

/// A request without a deadline waits as if it had this timeout. Without a bound it could wait
/// forever: its own client may be holding the memory, with responses that it reads only after the
/// response to this request.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);

/// A request that waits longer than this counts as delayed.
const DELAY_COUNTED: Duration = Duration::from_millis(100);
/// A request that waits longer than this is logged, like a rejected one.
const DELAY_LOGGED: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// What the limits are derived from.
#[derive(Clone, Copy, Debug)]
pub struct ThrottleOptions {
    /// The memory that the process tries to stay within, in bytes: the memory budget, or the hard
    /// limit if no budget is set.
    pub soft_limit_bytes: u64,
    /// The memory beyond which the kernel kills or throttles the process, in bytes: the limit of
    /// its cgroup, or else the machine's memory.
    pub hard_limit_bytes: u64,
    /// The memory for connections, streams, watches, requests and responses, in bytes.
    pub client_bytes: u64,
    /// The largest message that a client may send, in bytes.
    pub receive_bytes_max: u64,
    /// The upper bound of the adaptive limit on writes in flight, in bytes.
    pub write_bytes_max: u64,
    /// The number of cores that the process can use.
    pub cores: u64,
}

/// What a request can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    /// Bytes of requests. A request that does not fit is rejected instead of queued, because it
    /// would occupy this memory while it waited.
    RequestMemory,
    /// Bytes of connections, streams and watches. These are also rejected instead of queued.
    StreamMemory,
    /// Bytes of the responses to short reads.
    ResponseMemory,
    /// Bytes of the responses to long reads.
    ListMemory,
    /// Threads for reads of single keys, if they cannot run inline.
    PointReads,
    /// Threads for reads of up to about a millisecond, if they cannot run inline.
    ShortReads,
    /// Threads for all other reads.
    LongReads,
    /// The cost of the writes that have been proposed and are not applied yet.
    Writes,
    /// Calls that list the keys of a lease that has many keys. Such a call may also wait for the
    /// leader.
    LeaseKeys,
    /// Password checks.
    Logins,
    /// Snapshot downloads.
    Snapshots,
}

impl Resource {
    const ALL: [Self; 11] = [
        Self::RequestMemory,
        Self::StreamMemory,
        Self::ResponseMemory,
        Self::ListMemory,
        Self::PointReads,
        Self::ShortReads,
        Self::LongReads,
        Self::Writes,
        Self::LeaseKeys,
        Self::Logins,
        Self::Snapshots,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::RequestMemory => "request_memory",
            Self::StreamMemory => "stream_memory",
            Self::ResponseMemory => "response_memory",
            Self::ListMemory => "list_memory",
            Self::PointReads => "point_reads",
            Self::ShortReads => "short_reads",
            Self::LongReads => "long_reads",
            Self::Writes => "writes",
            Self::LeaseKeys => "lease_keys",
            Self::Logins => "logins",
            Self::Snapshots => "snapshots",
        }
    }

    fn pool(self, options: &ThrottleOptions, memory: &Arc<ClientMemory>) -> Arc<Pool> {
        let threads = options.cores + SPARE_THREADS;
        let memory_pool = |headroom: Fraction, share: ConnectionShare| {
            let headroom = headroom.of(options.client_bytes);
            Pool::sharing(memory, headroom, share, ALLOWANCE_BYTES)
        };

        match self {
            // Watches are a steady load, and often all come from one connection.
            Self::StreamMemory => memory_pool(STREAM_HEADROOM, ConnectionShare::Large),
            Self::RequestMemory => memory_pool(REQUEST_HEADROOM, ConnectionShare::Normal),
            Self::ResponseMemory => memory_pool(RESPONSE_HEADROOM, ConnectionShare::Normal),
            Self::ListMemory => memory_pool(LIST_HEADROOM, ConnectionShare::Normal),
            Self::PointReads => Pool::new(POINT_READ_THREAD_FACTOR * threads, 0),
            Self::ShortReads | Self::LongReads | Self::LeaseKeys => Pool::new(threads, 0),
            Self::Writes => Pool::new(writes::LIMIT_MIN, 0),
            Self::Logins | Self::Snapshots => Pool::new(SLOW_CALL_FACTOR * threads, 0),
        }
    }

    /// How long a request with this timeout may wait for a permit. Under overload, every request
    /// waits this long, so the rest of the timeout must be enough to serve it. Otherwise every
    /// request would time out after its work had begun.
    fn wait_max(self, timeout: Duration) -> Duration {
        let share = match self {
            Self::ListMemory | Self::LongReads | Self::Snapshots => LONG_WORK_WAIT_SHARE,
            _ => WAIT_SHARE,
        };
        share.of_duration(timeout)
    }
}

/// The pools of a member.
pub(crate) struct Throttle {
    pools: [Arc<Pool>; Resource::ALL.len()],
    last_logged: [Mutex<Option<Instant>>; Resource::ALL.len()],
    pub memory: Arc<ClientMemory>,
    pub catch_up: Arc<CatchUpTurns>,
    write_limit: WriteLimit,
    /// The size limit of a response. See [`RESPONSE_SHARE_MAX`].
    response_bytes_max: u64,
}

impl Drop for Throttle {
    fn drop(&mut self) {
        // Ends `monitor_memory`.
        self.memory.measured.notify_one();
    }
}

impl Throttle {
    /// Creates the pools, and starts a task that monitors the memory for as long as they exist.
    pub fn start(options: &ThrottleOptions) -> Arc<Self> {
        let memory = Arc::new(ClientMemory::new(options));
        let throttle = Arc::new(Self {
            pools: Resource::ALL.map(|resource| resource.pool(options, &memory)),
            last_logged: Default::default(),
            memory,
            catch_up: Arc::default(),
            write_limit: WriteLimit::new(options.write_bytes_max),
            response_bytes_max: RESPONSE_SHARE_MAX.of(options.hard_limit_bytes),
        });

        tokio::spawn(Self::monitor_memory(Arc::downgrade(&throttle)));
        throttle
    }

    /// Periodically expires the memory measurement, and retries the reads that wait for memory.
    async fn monitor_memory(throttle: Weak<Self>) {
        while let Some(throttle) = throttle.upgrade() {
            let memory = Arc::clone(&throttle.memory);
            memory.expire_measurement();
            let has_waiters = throttle.pool(Resource::ResponseMemory).retry_waiters()
                | throttle.pool(Resource::ListMemory).retry_waiters();
            drop(throttle);

            // An idle member needs no timer. The next request that uses a memory pool, including
            // one that has to wait, triggers a measurement and thereby wakes this task.
            if !has_waiters {
                memory.measured.notified().await;
            }
            tokio::time::sleep(MEASURE_INTERVAL).await;
        }
    }

    pub fn pool(&self, resource: Resource) -> &Arc<Pool> {
        &self.pools[resource as usize]
    }

    /// Reserves request or stream memory.
    ///
    /// # Errors
    /// `too many requests` if the connection has used up its share.
    pub fn reserve(
        &self,
        resource: Resource,
        connection: Connection,
        bytes: u64,
    ) -> Result<Permit, EtcdError> {
        self.pool(resource)
            .try_acquire(connection, bytes)
            .ok_or_else(|| self.reject(resource))
    }

    /// Returns an empty reservation of request or stream memory, for the layers below this crate.
    pub fn reservation(
        self: &Arc<Self>,
        resource: Resource,
        connection: Connection,
    ) -> Reservation {
        let throttle = Arc::clone(self);
        let mut permit = self.pool(resource).empty_permit(connection);

        Reservation::new(move |bytes| {
            let is_reserved = permit.try_resize(bytes);
            if !is_reserved {
                throttle.reject(resource);
            }
            is_reserved
        })
    }

    /// Counts and logs a rejection, and returns its error.
    pub fn reject(&self, resource: Resource) -> EtcdError {
        METRICS
            .throttled_requests
            .with_label_values(&[resource.name(), "rejected"])
            .inc();
        self.log(resource, "rejected");
        EtcdError::RequestTooManyRequests
    }

    fn record_wait(&self, resource: Resource, waited: Duration) {
        if waited > DELAY_COUNTED {
            METRICS
                .throttled_requests
                .with_label_values(&[resource.name(), "delayed"])
                .inc();
        }
        if waited > DELAY_LOGGED {
            self.log(resource, "delayed");
        }
    }

    /// Logs that requests are being throttled, at most once per [`LOG_INTERVAL`] for each resource.
    /// The line names the connection with the highest demand, which is not always the one whose
    /// request was throttled.
    fn log(&self, resource: Resource, outcome: &str) {
        {
            let mut last_logged = self.last_logged[resource as usize].lock();
            if last_logged.is_some_and(|last| last.elapsed() < LOG_INTERVAL) {
                return;
            }
            *last_logged = Some(Instant::now());
        }

        let Some(client) = self.pool(resource).heaviest_connection() else {
            return;
        };
        let resource = resource.name();
        tracing::warn!(
            resource,
            outcome,
            "heaviest-client" = client,
            "throttling requests because one of this member's resources is exhausted"
        );
        let text = format!(
            "Requests are being {outcome} because the resource {resource} is exhausted; the \
             heaviest client is {client}"
        );
        event(Level::Warn, text);
    }
}

/// Request extension that exempts a small clean-up write from the request memory limit and from the
/// write queue. For example, a rejected Lock call must still be able to delete its key.
#[derive(Clone, Copy)]
pub(crate) struct Exempt;

/// The client that sent a request. Its permits count towards the share of this client's connection.
#[derive(Clone, Copy)]
pub(crate) struct Client<'a> {
    pub member: &'a Arc<Member>,
    pub throttle: &'a Arc<Throttle>,
    pub connection: Connection,
    pub headers: &'a HeaderMap,
    pub extensions: &'a Extensions,
    pub arrived: Instant,
    /// When the request was ready to run. Any time that it spent waiting for a leader before that
    /// does not count as time in a queue.
    pub ready: Instant,
}

/// The inputs that determine how long a request may wait. See [`Client`] for the two instants.
#[derive(Clone, Copy)]
struct Timing {
    arrived: Instant,
    ready: Instant,
    timeout: Option<Duration>,
}

impl Timing {
    /// When the client stops waiting for its response.
    fn deadline(self) -> Option<Instant> {
        self.arrived.checked_add(self.timeout?)
    }

    fn wait_deadline(self, resource: Resource) -> Instant {
        let time_left = self.deadline().map_or(DEFAULT_TIMEOUT, |deadline| {
            deadline.saturating_duration_since(self.ready)
        });
        self.ready + resource.wait_max(time_left)
    }

    /// Awaits `permit`. Returns `None` if the request's wait deadline passes first.
    async fn wait_for(
        self,
        resource: Resource,
        permit: impl Future<Output = Permit>,
    ) -> Option<Permit> {
        with_deadline(Some(self.wait_deadline(resource)), permit).await
    }
}

impl Client<'_> {
    fn timing(&self) -> Timing {
        Timing {
            arrived: self.arrived,
            ready: self.ready,
            timeout: precheck::timeout(self.headers),
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.timing().deadline()
    }

    /// Waits for a permit.
    ///
    /// # Errors
    /// `too many requests` if too little of the request's timeout is left, or `no leader` if that
    /// is why no permit was released.
    pub async fn acquire(&self, resource: Resource, amount: u64) -> Result<Permit, EtcdError> {
        match self
            .throttle
            .pool(resource)
            .try_acquire(self.connection, amount)
        {
            Some(permit) => Ok(permit),
            None => Box::pin(self.wait_or_reject(resource, amount)).await,
        }
    }

    async fn wait_or_reject(&self, resource: Resource, amount: u64) -> Result<Permit, EtcdError> {
        let permit = self.wait(resource, amount);
        if let Some(permit) = self.timing().wait_for(resource, permit).await {
            return Ok(permit);
        }

        // The calls that hold these permits wait for a leader. Without one they use up the pool, so
        // report the real cause.
        let needs_leader = matches!(resource, Resource::Logins | Resource::LeaseKeys);
        if needs_leader && self.member.replication.leader().is_none() {
            return Err(EtcdError::NoLeader);
        }
        Err(self.throttle.reject(resource))
    }

    async fn wait(&self, resource: Resource, amount: u64) -> Permit {
        let auth = self.member.keyspace.auth();
        let user = if auth.is_enabled() {
            auth.try_resolve_user(&credentials(self.headers, self.extensions))
        } else {
            None
        };

        let pool = self.throttle.pool(resource);
        let started = Instant::now();
        let permit = pool
            .acquire(self.connection, user, self.arrived, amount)
            .await;
        self.throttle.record_wait(resource, started.elapsed());
        permit
    }
}

/// Returns `None` if `work` is still pending at the deadline.
async fn with_deadline<T>(deadline: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.ok(),
        None => Some(work.await),
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::{sleep, timeout};

    use super::*;

    /// How many seconds a request waits for a permit that never comes, after it has waited
    /// `leaderless` for a leader.
    async fn seconds_until_rejection(
        resource: Resource,
        request_timeout: Option<Duration>,
        leaderless: Duration,
    ) -> u64 {
        let arrived = Instant::now();
        sleep(leaderless).await;
        let timing = Timing {
            arrived,
            ready: Instant::now(),
            timeout: request_timeout,
        };

        let wait = timing.wait_for(resource, pending());
        let outcome = timeout(Duration::from_secs(3600), wait).await;
        assert!(matches!(outcome, Ok(None)));
        timing.ready.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_without_a_deadline_waits_as_if_it_had_two_minutes() {
        for (resource, seconds) in [(Resource::ListMemory, 60), (Resource::ResponseMemory, 90)] {
            let waited = seconds_until_rejection(resource, None, Duration::ZERO).await;
            assert_eq!(waited, seconds, "{resource:?}");
        }
    }

    /// If its wait were counted from its arrival, this request would be rejected as soon as it was
    /// ready.
    #[tokio::test(start_paused = true)]
    async fn time_without_a_leader_does_not_count_as_time_in_a_queue() {
        let request_timeout = Duration::from_secs(20);
        let leaderless = Duration::from_secs(16);

        for (resource, seconds) in [(Resource::ListMemory, 2), (Resource::ResponseMemory, 3)] {
            let waited = seconds_until_rejection(resource, Some(request_timeout), leaderless).await;
            assert_eq!(waited, seconds, "{resource:?}");
        }
    }
}
