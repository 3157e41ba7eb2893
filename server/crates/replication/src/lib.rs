//! Takes commands to the leader, and finds out when a read sees enough.
//!
//! ```text
//! submit ─► consensus here, or the leader's ─► apply thread ─► PendingAnswers ─► submit
//! linearize: how far must I be? ─► wait until I am
//! ask_leader: a request that only the leader can serve
//! ```
//!
//! Owns the way to the leader and back, with etcd's time limits and the texts for each way to fail. Does not
//! interpret commands: their responses come from the apply thread.

mod command_size;
pub mod contacts;
mod leader;
mod peer_call;
mod pending_answers;
mod reads;
mod submit;
mod unconfirmed_reads;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub use metastore_consensus::completion::Mailbox;
use metastore_consensus::state_machine::LogPosition;
pub use metastore_consensus::{Consensus, ConsensusStatus, ReadIndexError};
use metastore_proto::error_text::EtcdError;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::contacts::Contacts;
pub use self::leader::LeaderOnlyHandler;
pub use self::peer_call::{
    LeaderCallError, LeaderOnlyRequest, PeerAnswer, PeerCall, ProposeAnswer, decode_proposal,
};
pub use self::pending_answers::{PendingAnswer, PendingAnswers};
use self::unconfirmed_reads::UnconfirmedReads;

/// Entries that may be committed and not yet applied before new requests are refused.
pub const APPLY_BACKLOG_ENTRIES_MAX: u64 = 5000;
/// etcd's `ReqTimeout` without the elections: queueing, computation and disk.
const REQUEST_TIMEOUT_BASE: Duration = Duration::from_secs(5);
/// How often a request whose leader was lost looks whether the next one has begun.
const NEXT_TERM_INTERVAL: Duration = Duration::from_millis(5);
/// Election timeouts without a leader after which the member reports it; etcd's `maxNoLeaderCnt`.
pub const LEADERLESS_ELECTIONS_MAX: u32 = 3;
/// Pause before a leader that could not be reached is asked again.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Options of replication.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationOptions {
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// `--max-request-bytes`: the largest command.
    pub request_bytes_max: usize,
}

/// This member's part in the cluster, as everything above consensus sees it.
pub struct Replication {
    /// This member's id.
    pub member_id: u64,
    /// Consensus among the members.
    pub consensus: Consensus,
    /// Which members respond to this one, and since when.
    pub contacts: Contacts,
    options: ReplicationOptions,
    status: watch::Receiver<ConsensusStatus>,
    stopping: watch::Receiver<bool>,
    /// Whether clients have to go to other members, because this one is about to stop.
    draining: watch::Sender<bool>,
    /// Whether there has been no leader for [`LEADERLESS_ELECTIONS_MAX`].
    leaderless: watch::Sender<bool>,
    /// When the leadership last changed, to choose between etcd's timeout texts.
    last_elected: Mutex<Option<Instant>>,
    unconfirmed_reads: Arc<UnconfirmedReads>,
}

impl Replication {
    /// Replication over a running consensus. `stopping` becomes true when the server stops.
    pub fn new(
        member_id: u64,
        consensus: Consensus,
        options: ReplicationOptions,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        Self {
            member_id,
            status: consensus.watch_status(),
            consensus,
            contacts: Contacts::default(),
            options,
            stopping,
            draining: watch::Sender::default(),
            leaderless: watch::Sender::default(),
            last_elected: Mutex::default(),
            unconfirmed_reads: Arc::default(),
        }
    }

    /// Where consensus stands.
    pub fn status(&self) -> ConsensusStatus {
        self.status.borrow().clone()
    }

    /// Changes of [`Replication::status`].
    pub fn watch_status(&self) -> watch::Receiver<ConsensusStatus> {
        self.status.clone()
    }

    /// The current term. Cheap.
    pub fn term(&self) -> u64 {
        self.consensus.term()
    }

    /// The leader that this member has been in contact with. Cheap.
    pub fn leader(&self) -> Option<u64> {
        self.status.borrow().leader
    }

    /// Whether this member leads. Cheap.
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.member_id)
    }

    /// True once shutdown has begun, or its sender was dropped.
    pub fn is_stopping(&self) -> bool {
        *self.stopping.borrow() || self.stopping.has_changed().is_err()
    }

    /// Waits until the server stops.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopping = self.stopping.clone();
        async move {
            // An error means that the sender is gone: stopped as well.
            let _ = stopping.wait_for(|stopping| *stopping).await.map(|_| ());
        }
    }

    /// Ends the streams of clients, which then go to other members. All else goes on until the server stops.
    pub fn drain(&self) {
        self.draining.send_replace(true);
    }

    /// Waits until the streams of clients have to end.
    pub fn drained(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut draining = self.draining.subscribe();
        async move {
            // An error means that the sender is gone: the server has stopped.
            let _ = draining.wait_for(|draining| *draining).await.map(|_| ());
        }
    }

    /// Looks for the leader as long as the server runs, for all callers of [`Self::leaderless`].
    pub async fn look_for_leader(self: Arc<Self>) {
        let mut misses = 0;
        while self.pause(self.options.election_timeout).await {
            misses = match self.leader() {
                None => misses + 1,
                Some(_) => 0,
            };
            let is_leaderless = misses >= LEADERLESS_ELECTIONS_MAX;
            self.leaderless.send_if_modified(|before| {
                std::mem::replace(before, is_leaderless) != is_leaderless
            });
        }
    }

    /// Waits until there has been no leader for about three election timeouts. Costs nothing while there is one.
    pub fn leaderless(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut leaderless = self.leaderless.subscribe();
        async move {
            if leaderless.wait_for(|is| *is).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Waits for this time. Returns false when the server stops meanwhile.
    pub async fn pause(&self, time: Duration) -> bool {
        tokio::select! {
            () = tokio::time::sleep(time) => true,
            () = self.stopped() => false,
        }
    }

    /// Notes that a leader was elected now.
    pub fn note_election(&self) {
        *self.last_elected.lock() = Some(Instant::now());
    }

    /// `--election-timeout`.
    pub const fn election_timeout(&self) -> Duration {
        self.options.election_timeout
    }

    /// The longest a proposal or a linearizable read may take: etcd's `ReqTimeout`.
    pub fn request_timeout(&self) -> Duration {
        REQUEST_TIMEOUT_BASE + 2 * self.options.election_timeout
    }

    /// The last committed entry that this member has recorded.
    pub fn committed(&self) -> Option<LogPosition> {
        let term = self.term();
        let index = self.consensus.committed_index();
        Some(LogPosition { term, index })
    }

    /// Waits until everything is applied here that is committed now.
    pub async fn wait_committed(&self) {
        self.consensus.wait_applied(self.committed()).await;
    }

    /// Waits until the entry with this index is applied here.
    ///
    /// # Errors
    /// It is not after the longest time of a request.
    pub async fn wait_applied(&self, index: u64) -> Result<(), EtcdError> {
        let applied = self.consensus.wait_applied(Some(LogPosition { term: 0, index }));
        tokio::time::timeout(self.request_timeout(), applied).await.map_err(|_| EtcdError::Timeout)
    }

    /// How often reads waited for a whole request time, and no leader confirmed them.
    pub fn unconfirmed_reads(&self) -> u64 {
        self.unconfirmed_reads.timed_out()
    }

    /// How many of `members` have been in contact for `at_least`, this one included.
    pub fn connected_since(&self, at_least: Duration, members: &BTreeSet<u64>) -> usize {
        members
            .iter()
            .filter(|id| {
                **id == self.member_id
                    || self.contacts.active_for(**id).is_some_and(|age| age >= at_least)
            })
            .count()
    }

    /// Refuses a request when more than `entries_max` entries are committed and not yet applied.
    ///
    /// # Errors
    /// `too many requests`.
    pub fn check_backlog(&self, entries_max: u64) -> Result<(), EtcdError> {
        let backlog =
            self.consensus.committed_index().saturating_sub(self.consensus.applied_index());
        if backlog <= entries_max {
            return Ok(());
        }
        Err(EtcdError::RequestTooManyRequests)
    }

    /// Waits until there is news about the leader, or until it is time to ask again.
    async fn leader_or_pause(&self) -> Result<(), EtcdError> {
        if self.is_stopping() {
            return Err(EtcdError::Stopped);
        }
        let mut status = self.status.clone();
        status.mark_unchanged();
        let _ = tokio::time::timeout(LEADER_RETRY_INTERVAL, status.changed()).await;
        Ok(())
    }

    /// etcd's choice among its timeout texts (`parseProposeCtxErr`).
    fn timeout_error(&self, started: Instant) -> EtcdError {
        if let Some(elected) = *self.last_elected.lock() {
            let leader_lost = elected.checked_sub(2 * self.options.election_timeout);
            if leader_lost.is_some_and(|lost| started > lost) && started < elected {
                return EtcdError::TimeoutDueToLeaderFail;
            }
        }
        let status = self.status();
        let is_connected = match status.leader {
            Some(leader) if leader == self.member_id => {
                let quorum = status.voters.len() / 2 + 1;
                self.connected_since(started.elapsed(), &status.voters) >= quorum
            }
            Some(leader) => {
                self.contacts.active_for(leader).is_some_and(|age| age >= started.elapsed())
            }
            None => true,
        };
        match is_connected {
            true => EtcdError::Timeout,
            false => EtcdError::TimeoutDueToConnectionLost,
        }
    }
}
