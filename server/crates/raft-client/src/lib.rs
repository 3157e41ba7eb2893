//! Forwards proposals to the leader and makes reads linearizable.
//!
//! ```text
//! submit ─► propose, or forward to the leader ─► apply thread ─► PendingRequests ─► submit
//! linearize ─► read index ─► wait until applied
//! call_leader: a request that only the leader can serve
//! ```
//!
//! Implements etcd's timeouts, retries and error messages. Commands are opaque here: their results
//! come from the apply thread.

mod command_size;
mod leader;
mod peer_call;
pub mod peer_health;
mod pending_requests;
mod read_index_timer;
mod reads;
mod submit;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub use metastore_consensus::completion::Mailbox;
use metastore_consensus::state_machine::LogPosition;
pub use metastore_consensus::{Consensus, ConsensusStatus, ReadIndexError};
use metastore_proto::error_text::EtcdError;
use metastore_proto::{LogIndex, MemberId, Term};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::leader::LeaderOnlyHandler;
pub use self::peer_call::{
    LeaderCallError, LeaderOnlyRequest, PeerCall, PeerResponse, ProposeResponse, decode_proposal,
};
pub use self::peer_health::PeerHealth;
pub use self::pending_requests::{PendingRequest, PendingRequests};
use self::read_index_timer::ReadIndexTimer;
pub use self::submit::without_new_proposals;

/// Maximum committed but unapplied entries before new requests are rejected.
pub const APPLY_BACKLOG_ENTRIES_MAX: u64 = 5000;
/// The fixed part of etcd's `ReqTimeout`, which covers queueing, computation and disk I/O.
const REQUEST_TIMEOUT_BASE: Duration = Duration::from_secs(5);
/// How often to check for a new term while a forwarded proposal's outcome is unknown.
const TERM_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The member counts as leaderless after this many election timeouts without a leader; etcd's
/// `maxNoLeaderCnt`.
pub const LEADERLESS_ELECTIONS_MAX: u32 = 3;
/// Delay before retrying an unreachable leader.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Replication options.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationOptions {
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// `--max-request-bytes`: the maximum command size.
    pub request_bytes_max: usize,
    /// The bytes of stored values that one transaction may copy with `ignore_value`.
    pub copied_bytes_max: u64,
}

/// The client streams that a member closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Drain {
    /// For a storage stall. Lease keep-alive streams stay open, because a keep-alive needs no disk,
    /// and its client may have no other endpoint.
    ExceptKeepAlives,
    /// For a shutdown.
    All,
}

/// The interface to the cluster for all layers above consensus.
///
/// # Examples
/// ```no_run
/// # async fn example(replication: &metastore_raft_client::Replication) -> Result<(), metastore_proto::RequestError> {
/// replication.linearize().await?;
/// // A local read now sees every write that was acknowledged before the call.
/// # Ok(()) }
/// ```
pub struct Replication {
    /// This member's id.
    pub member_id: MemberId,
    /// The Raft node.
    pub consensus: Consensus,
    /// Peer health.
    pub peer_health: PeerHealth,
    options: ReplicationOptions,
    status: watch::Receiver<ConsensusStatus>,
    stopping: watch::Receiver<bool>,
    /// Which client streams are being moved to other members.
    draining: watch::Sender<Option<Drain>>,
    /// Notified on each check that finds no leader, once [`LEADERLESS_ELECTIONS_MAX`] checks in a
    /// row have found none. A flag would not work, because it would stay set from an election until
    /// the next check.
    leaderless: watch::Sender<()>,
    /// When the leader last changed. Determines which of etcd's timeout errors to return.
    last_elected: Mutex<Option<Instant>>,
    read_index_timer: Arc<ReadIndexTimer>,
}

impl Replication {
    /// Wraps a running Raft node. `stopping` becomes true when the server shuts down.
    pub fn new(
        member_id: MemberId,
        consensus: Consensus,
        options: ReplicationOptions,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        Self {
            member_id,
            status: consensus.watch_status(),
            consensus,
            peer_health: PeerHealth::default(),
            options,
            stopping,
            draining: watch::Sender::default(),
            leaderless: watch::Sender::default(),
            last_elected: Mutex::default(),
            read_index_timer: Arc::default(),
        }
    }

    /// The current consensus status.
    pub fn status(&self) -> ConsensusStatus {
        self.status.borrow().clone()
    }

    /// Subscribes to [`Replication::status`].
    pub fn watch_status(&self) -> watch::Receiver<ConsensusStatus> {
        self.status.clone()
    }

    /// The current term. Cheap.
    pub fn term(&self) -> Term {
        self.consensus.term()
    }

    /// The leader, if this member has recently been in contact with one. Cheap.
    pub fn leader(&self) -> Option<MemberId> {
        self.status.borrow().leader
    }

    /// Whether this member is the leader. Cheap.
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.member_id)
    }

    /// True once shutdown has begun, or the `stopping` channel's sender was dropped.
    pub fn is_stopping(&self) -> bool {
        *self.stopping.borrow() || self.stopping.has_changed().is_err()
    }

    /// Waits until the server stops.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopping = self.stopping.clone();
        async move {
            // An error means that the sender was dropped, which also counts as stopped.
            let _ = stopping.wait_for(|stopping| *stopping).await.map(|_| ());
        }
    }

    /// Closes client streams so that clients reconnect to other members. The member keeps running.
    pub fn drain(&self, streams: Drain) {
        self.draining.send_replace(Some(streams));
    }

    /// Ends a [`Self::drain`], so that new streams stay open.
    pub fn resume(&self) {
        self.draining.send_replace(None);
    }

    /// Waits for a [`Self::drain`] of at least `streams`.
    pub fn wait_for_drain(&self, streams: Drain) -> impl Future<Output = ()> + Send + use<> {
        let mut draining = self.draining.subscribe();
        async move {
            // An error means that the sender is gone: the server has stopped.
            let _ = draining.wait_for(|it| *it >= Some(streams)).await.map(drop);
        }
    }

    /// Checks for a leader once per election timeout until shutdown. Drives
    /// [`Self::wait_until_leaderless`].
    pub async fn monitor_leader(self: Arc<Self>) {
        let mut statuses = self.watch_status();
        let mut leaderless_ticks = 0;
        loop {
            let is_running = tokio::select! {
                biased;
                is_running = self.sleep(self.options.election_timeout) => is_running,
                // Restart the count as soon as there is a leader, even if that leader is lost again
                // before the next check.
                Ok(_) = statuses.wait_for(|it| it.leader.is_some()), if leaderless_ticks > 0 => {
                    leaderless_ticks = 0;
                    true
                }
            };
            if !is_running {
                return;
            }

            // Keep the status borrowed until the notification is sent. Otherwise a new leader could
            // be published in between, and a stream that starts then would be ended by mistake.
            let status = statuses.borrow();
            leaderless_ticks = match status.leader {
                None => leaderless_ticks + 1,
                Some(_) => 0,
            };
            if leaderless_ticks >= LEADERLESS_ELECTIONS_MAX {
                self.leaderless.send_replace(());
            }
        }
    }

    /// Waits until there has been no leader for about three election timeouts. An outage that ended
    /// before the call does not count. Does not poll.
    pub fn wait_until_leaderless(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut leaderless = self.leaderless.subscribe();
        async move {
            if leaderless.changed().await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Sleeps for `duration`. Returns false as soon as the server starts shutting down.
    pub async fn sleep(&self, duration: Duration) -> bool {
        tokio::select! {
            () = tokio::time::sleep(duration) => true,
            () = self.stopped() => false,
        }
    }

    /// Records that a leader was just elected.
    pub fn record_election(&self) {
        *self.last_elected.lock() = Some(Instant::now());
    }

    /// `--election-timeout`.
    pub const fn election_timeout(&self) -> Duration {
        self.options.election_timeout
    }

    /// The timeout of proposals and linearizable reads: etcd's `ReqTimeout`.
    pub fn request_timeout(&self) -> Duration {
        REQUEST_TIMEOUT_BASE + 2 * self.options.election_timeout
    }

    /// The local commit index, paired with the current term rather than the term of the entry at
    /// that index.
    pub fn committed(&self) -> Option<LogPosition> {
        Some(LogPosition {
            term: self.term(),
            index: self.consensus.committed_index(),
        })
    }

    /// Waits until the current commit index has been applied locally.
    pub async fn wait_commit_index_applied(&self) {
        self.consensus.wait_applied(self.committed()).await;
    }

    /// Waits until the entry at `index` has been applied locally.
    ///
    /// # Errors
    /// [`EtcdError::Timeout`] after [`Self::request_timeout`]. Safe to retry.
    pub async fn wait_applied(&self, index: LogIndex) -> Result<(), EtcdError> {
        let applied = self.consensus.wait_applied(Some(LogPosition {
            term: Term(0),
            index,
        }));
        tokio::time::timeout(self.request_timeout(), applied)
            .await
            .map_err(|_| EtcdError::Timeout)
    }

    /// How many read index requests have timed out.
    pub fn read_index_timeouts(&self) -> u64 {
        self.read_index_timer.timeouts()
    }

    /// How many of `members` have been connected for `min_duration`. The local member always counts
    /// as connected.
    pub fn count_connected_for(
        &self,
        min_duration: Duration,
        members: &BTreeSet<MemberId>,
    ) -> usize {
        members
            .iter()
            .filter(|id| {
                **id == self.member_id
                    || self
                        .peer_health
                        .active_for(**id)
                        .is_some_and(|age| age >= min_duration)
            })
            .count()
    }

    /// Backpressure: rejects a request if more than `entries_max` entries are committed but not
    /// applied.
    ///
    /// # Errors
    /// [`EtcdError::RequestTooManyRequests`]. The client should back off and retry.
    pub fn check_backlog(&self, entries_max: u64) -> Result<(), EtcdError> {
        let backlog = self
            .consensus
            .committed_index()
            .0
            .saturating_sub(self.consensus.applied_index().0);
        if backlog <= entries_max {
            return Ok(());
        }
        Err(EtcdError::RequestTooManyRequests)
    }

    /// Waits for a status change or the retry interval, whichever comes first.
    async fn wait_before_retry(&self) -> Result<(), EtcdError> {
        if self.is_stopping() {
            return Err(EtcdError::Stopped);
        }
        let mut status = self.status.clone();
        status.mark_unchanged();
        let _ = tokio::time::timeout(LEADER_RETRY_INTERVAL, status.changed()).await;
        Ok(())
    }

    /// Chooses a timeout error like etcd's `parseProposeCtxErr`.
    fn timeout_error(&self, started: Instant) -> EtcdError {
        if let Some(elected_at) = *self.last_elected.lock() {
            let leader_lost_at = elected_at.checked_sub(2 * self.options.election_timeout);
            if leader_lost_at.is_some_and(|lost_at| started > lost_at) && started < elected_at {
                return EtcdError::TimeoutDueToLeaderFail;
            }
        }
        let status = self.status();
        let is_connected = match status.leader {
            Some(leader) if leader == self.member_id => {
                let quorum = status.voters.len() / 2 + 1;
                self.count_connected_for(started.elapsed(), &status.voters) >= quorum
            }
            Some(leader) => self
                .peer_health
                .active_for(leader)
                .is_some_and(|age| age >= started.elapsed()),
            None => true,
        };
        if is_connected {
            EtcdError::Timeout
        } else {
            EtcdError::TimeoutDueToConnectionLost
        }
    }
}
