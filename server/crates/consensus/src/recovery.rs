//! Recovery of a member that has lost log entries or its vote.
//!
//! Raft assumes that a member remembers what it has acknowledged. After data loss, it could elect a
//! leader that lacks a committed entry, or give a deposed leader a quorum. So the member goes
//! through two states:
//!
//! 1. [`Recovery::Unconfirmed`]: it rejects every request, and responds to appends with a nonce.
//!    The leader then confirms its term with a quorum of the other voters, and sends its own vote
//!    and last log position to the member.
//! 2. [`Recovery::CatchingUp`]: it accepts appends, does not campaign, and votes as if its log
//!    reached that position.
//!
//! If a repair discarded an intact log, the member still knows its vote and last position, so it
//! starts in the second state.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metastore_proto::peer;
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::apply::{FatalReporter, RaftNode};
use crate::entry_log::EntryLog;
use crate::error::MessageError::{self, Core, MissingVoteField};
use crate::raft_types::{log_id_from_message, position, vote_from_message};
use crate::runtime::{Runtime, run_blocking};
use crate::state_machine::LogPosition;

/// The state of a member that is recovering from data loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// The member does not know what it acknowledged or whom it voted for.
    Unconfirmed,
    /// The member knows its vote, and has acknowledged nothing beyond this position.
    CatchingUp(Option<LogPosition>),
}

/// The application's durable record of storage health.
pub trait StorageHealth: Debug + Send + Sync + 'static {
    /// The recovery state, or `None` if nothing was lost. Must be cheap.
    fn recovery(&self) -> Option<Recovery>;

    /// Sets the recovery state in memory.
    fn set_recovery(&self, recovery: Option<Recovery>);

    /// Makes the state durable. Blocks.
    ///
    /// # Errors
    /// An I/O error if the write fails. This is fatal to the member.
    fn persist(&self) -> io::Result<()> {
        Ok(())
    }

    /// Whether the store is known to be corrupt, in which case no snapshots are sent.
    fn is_store_corrupt(&self) -> bool {
        false
    }

    /// Reports that the store is corrupt or incomplete.
    fn report_corrupt_store(&self, _reason: &str) {}

    /// Reports that the log is corrupt.
    fn report_corrupt_log(&self, _reason: &str) {}

    /// Requests a scrub of the store, because one of its snapshots was unreadable or rejected.
    fn request_scrub(&self) {}
}

/// An in-memory record, which does not survive a restart.
impl StorageHealth for Mutex<Option<Recovery>> {
    fn recovery(&self) -> Option<Recovery> {
        *self.lock()
    }

    fn set_recovery(&self, recovery: Option<Recovery>) {
        *self.lock() = recovery;
    }
}

/// The recovering member's side of the protocol.
pub(crate) struct RecoveryGate {
    health: Arc<dyn StorageHealth>,
    log: Arc<dyn EntryLog>,
    fatal: Arc<FatalReporter>,
    /// Ties the leader's confirmation to this process, because a confirmation issued before this
    /// member restarted may not cover all lost entries.
    nonce: u64,
    /// By this time, any election in which this member voted before restarting is over, or
    /// needs the vote to be repeated. See [`crate::transport::ballot`].
    confirmable_at: Instant,
    is_finishing: AtomicBool,
}

impl RecoveryGate {
    pub(crate) fn new(
        health: Arc<dyn StorageHealth>,
        log: Arc<dyn EntryLog>,
        fatal: Arc<FatalReporter>,
        election_timeout: Duration,
    ) -> Self {
        Self {
            health,
            log,
            fatal,
            nonce: Runtime::thread_rng().random(),
            confirmable_at: Instant::now() + 2 * election_timeout,
            is_finishing: AtomicBool::new(false),
        }
    }

    pub(crate) fn is_store_corrupt(&self) -> bool {
        self.health.is_store_corrupt()
    }

    pub(crate) fn can_campaign(&self) -> bool {
        self.health.recovery().is_none()
    }

    /// Whether the member knows its vote, so that it may acknowledge a leader.
    pub(crate) fn can_acknowledge_leader(&self) -> bool {
        self.health.recovery() != Some(Recovery::Unconfirmed)
    }

    /// Raft's election restriction, applied to the lost part of the log. openraft checks the rest.
    pub(crate) fn can_vote_for(&self, last_log: Option<LogPosition>) -> bool {
        match self.health.recovery() {
            None => true,
            Some(Recovery::Unconfirmed) => false,
            Some(Recovery::CatchingUp(target)) => last_log >= target,
        }
    }

    /// The response to every append while the member is in the [`Recovery::Unconfirmed`] state.
    pub(crate) fn rejection(&self) -> peer::append_response::Result {
        if Instant::now() < self.confirmable_at {
            return peer::append_response::Result::Failed("the member is recovering".into());
        }
        peer::append_response::Result::Recovering(self.nonce)
    }

    /// Starts a recovery if this member has lost an entry that it acknowledged. `missing` is an
    /// index that its log lacks, and `acknowledged` is the highest index that it has
    /// acknowledged to the leader.
    pub(crate) async fn detect_lost_entries(&self, missing: u64, acknowledged: Option<u64>) {
        let is_already_recovering = match self.health.recovery() {
            None => false,
            Some(Recovery::Unconfirmed) => true,
            Some(Recovery::CatchingUp(target)) => {
                target.map(|target| target.index.0) >= acknowledged
            }
        };
        if is_already_recovering || Some(missing) > acknowledged {
            return;
        }
        tracing::error!(
            missing,
            acknowledged,
            "this member has lost log entries that it had acknowledged: its data directory is an old copy, or its disk lost \
             synced writes; the member does not vote until it has recovered the entries from the leader"
        );
        self.transition(Some(Recovery::Unconfirmed)).await;
    }

    /// Adopts the vote of a leader whose term a quorum has confirmed, and moves on to
    /// [`Recovery::CatchingUp`].
    pub(crate) async fn confirm(
        &self,
        raft: &RaftNode,
        confirmation: peer::RecoveryConfirmation,
    ) -> Result<(), MessageError> {
        if self.can_acknowledge_leader() || confirmation.nonce != self.nonce {
            return Ok(());
        }

        let heartbeat = AppendEntriesRequest {
            vote: vote_from_message(confirmation.vote.ok_or(MissingVoteField("confirmation"))?),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let response = raft
            .append_entries(heartbeat)
            .await
            .map_err(|error| Core(error.into()))?;
        if let Err(AppendError::HigherVote(vote)) = response {
            // Keeping the higher vote is safe. The next append response reports it, and the leader
            // steps down.
            tracing::info!(
                %vote,
                "this member has a newer vote than the leader that is helping it to recover lost \
                 log entries; that leader will step down"
            );
        }

        self.wait_durable().await?;
        if !self.can_acknowledge_leader() {
            let target = confirmation.last_log.map(log_id_from_message).map(position);
            tracing::info!(
                until = ?target,
                "a quorum has confirmed that the leader is still current; this member is now \
                 recovering its lost log entries from that leader"
            );
            self.transition(Some(Recovery::CatchingUp(target))).await;
        }
        Ok(())
    }

    /// Finishes the recovery once the durable log has caught up with what was lost.
    pub(crate) fn finish_if_caught_up(self: &Arc<Self>) {
        let recovery @ Some(Recovery::CatchingUp(target)) = self.health.recovery() else {
            return;
        };
        if self.log.state().last < target || self.is_finishing.swap(true, Ordering::Relaxed) {
            return;
        }
        let gate = self.clone();
        tokio::spawn(async move {
            if gate.wait_durable().await.is_ok() && gate.health.recovery() == recovery {
                gate.transition(None).await;
            }
            gate.is_finishing.store(false, Ordering::Relaxed);
        });
    }

    /// Waits for all writes that the log has accepted so far.
    pub(crate) async fn wait_durable(&self) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.log
            .append(Vec::new(), Box::new(move |result| drop(done.send(result))));
        result.await.map_err(io::Error::other)?
    }

    async fn transition(&self, recovery: Option<Recovery>) {
        self.health.set_recovery(recovery);
        let health = self.health.clone();
        if let Err(error) = run_blocking(move || health.persist()).await {
            self.fatal
                .report(format!("cannot record the state of the recovery: {error}"));
        }
    }
}
