//! The leader's heartbeats, and the checks that make it give way to another member.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::type_config::alias::InstantOf;
use tokio::time::Instant;

use crate::apply::RaftNode;
use crate::commit_stall::{CommitStallDetector, step_down};
use crate::counters::Counters;
use crate::leadership::{ContactTracker, Leadership};
use crate::options::ConsensusOptions;
use crate::raft_config::millis;
use crate::raft_types::{RaftVote, TypeConfig};
use crate::transport::Peers;
use crate::transport::control::method;

/// Sends heartbeats while this member is the leader.
pub(crate) struct Heartbeats {
    options: ConsensusOptions,
    raft: RaftNode,
    leadership: Arc<Leadership>,
    contact: Arc<ContactTracker>,
    peers: Arc<Peers>,
    counters: Arc<Counters>,
    /// See [`Leadership::quorum_acked_at`].
    quorum_acked_at: (Option<InstantOf<TypeConfig>>, Option<Instant>),
    /// Heartbeats sent since the last quorum acknowledgement.
    unacked_heartbeats: u64,
    stall_detector: CommitStallDetector,
}

impl Heartbeats {
    pub(crate) fn new(
        options: ConsensusOptions,
        raft: RaftNode,
        leadership: Arc<Leadership>,
        contact: Arc<ContactTracker>,
        peers: Arc<Peers>,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            options,
            raft,
            leadership,
            contact,
            peers,
            counters,
            quorum_acked_at: (None, None),
            unacked_heartbeats: 0,
            stall_detector: CommitStallDetector::default(),
        }
    }

    /// Call once per heartbeat interval, with the time at which the call was `due`.
    pub(crate) async fn tick(&mut self, due: Instant) {
        self.count_late_heartbeat(due);
        self.send_heartbeat().await;
        self.step_down_if_stalled().await;
    }

    /// Counts late heartbeats, which indicate that the Raft thread is overloaded.
    fn count_late_heartbeat(&self, due: Instant) {
        let role = self.leadership.role();
        let late = due.elapsed() > self.options.heartbeat_interval;
        if late && role.is_leader && !role.sole_voter {
            self.counters
                .late_heartbeats
                .fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn send_heartbeat(&mut self) {
        let is_leader = self.leadership.role().is_leader;
        // A stalled disk would soon block writes. Withholding heartbeats gets another member
        // elected, as in etcd's `raftNode.start`.
        if is_leader
            && self.leadership.has_peers()
            && !self.leadership.is_disk_stalled()
            && self.check_quorum()
        {
            // Fails only when the core has stopped.
            let _ = self.raft.trigger().heartbeat().await;
            self.send_early_heartbeat();
        }
    }

    async fn step_down_if_stalled(&mut self) {
        let Self {
            options,
            raft,
            leadership,
            contact,
            counters,
            stall_detector,
            ..
        } = self;
        if let Some(term) = stall_detector.tick(options, leadership, counters) {
            step_down(term, options, raft, leadership, contact).await;
        }
    }

    /// Sends an extra heartbeat, without waiting for the previous one, when the last
    /// acknowledgement is getting old. Otherwise high latency or a lost packet would look like
    /// a lost quorum.
    fn send_early_heartbeat(&self) {
        let leadership = self.leadership.clone();
        let term = leadership.role().term;
        let age = leadership.quorum_ack_age(term).unwrap_or_default();
        if age < self.options.election_timeout / 2 || leadership.is_transferring(term) {
            return;
        }
        let peers = self.peers.clone();
        let vote = RaftVote::new_committed(term, self.options.member_id.0);
        let timeout = self.options.election_timeout;
        tokio::spawn(async move {
            let sent_at = Instant::now();
            let membership = leadership.membership();
            let confirmed = peers.quorum_confirms(&membership, vote, method::HEARTBEAT, timeout);
            if confirmed.await {
                leadership.record_quorum_ack(term, sent_at);
            }
        });
    }

    /// Raft's CheckQuorum. A leader that can send but not receive would keep its followers from
    /// electing a new leader. So after one election timeout without acknowledgements, it
    /// suspends heartbeats for three election timeouts: one timeout for already queued
    /// heartbeats to arrive, and two more for the followers' election timers to fire.
    ///
    /// Returns whether to send a heartbeat. Counts heartbeats, not time, so a VM pause does not
    /// look like quorum loss.
    fn check_quorum(&mut self) -> bool {
        let acked_at = self.leadership.quorum_acked_at();
        if acked_at != self.quorum_acked_at {
            self.quorum_acked_at = acked_at;
            self.unacked_heartbeats = 0;
        }
        let unacked_max =
            millis(self.options.election_timeout) / millis(self.options.heartbeat_interval);
        self.unacked_heartbeats = (self.unacked_heartbeats + 1) % (4 * unacked_max);
        self.unacked_heartbeats <= unacked_max
    }
}
