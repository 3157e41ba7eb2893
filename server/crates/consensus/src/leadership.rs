//! Tracks the current leader based on recent contact.
//!
//! openraft derives the leader from the last vote, so an isolated follower would report a dead
//! leader forever, and an isolated leader would report itself. We require contact within an
//! election timeout: an accepted append or heartbeat on a follower, or a quorum acknowledgement on
//! the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metastore_proto::{LogIndex, MemberId, Term};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::{RaftDataMetrics, RaftServerMetrics};
use openraft::type_config::alias::{InstantOf, WatchReceiverOf};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::apply::AppliedWatermark;
use crate::raft_types::{LogId, RaftVote, StoredMembership, TypeConfig, position};
use crate::state_machine::LogPosition;
use crate::status::{ConsensusStatus, PeerProgress};

type MetricsReceiver<T> = WatchReceiverOf<TypeConfig, T>;

/// The leader lease. For this long after the last contact, followers reject votes for other
/// candidates, and the leader accepts proposals.
pub(crate) fn lease_duration(election_timeout: Duration) -> Duration {
    election_timeout * 5 / 4
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LeaderContact {
    leader: u64,
    term: u64,
    at: Instant,
}

/// A follower's record of leader contact and granted votes.
#[derive(Default)]
pub(crate) struct ContactTracker {
    last_contact: Mutex<Option<LeaderContact>>,
    /// Notified whenever `last_contact` is updated.
    contact_recorded: Notify,
    /// When this member last granted a vote. That restarts the election timer, to give the
    /// candidate time to win.
    voted_at: Mutex<Option<Instant>>,
}

impl ContactTracker {
    /// Records an accepted append or heartbeat from `leader`.
    pub(crate) fn record_contact(&self, leader: u64, term: u64) {
        let now = Instant::now();
        let mut last_contact = self.last_contact.lock();
        if last_contact.is_none_or(|before| before.term <= term) {
            *last_contact = Some(LeaderContact {
                leader,
                term,
                at: now,
            });
            self.contact_recorded.notify_one();
        }
    }

    /// Waits for [`Self::record_contact`]. Returns at once if there was a contact since the last
    /// wait, so none is missed. Only one task may wait.
    pub(crate) async fn wait_for_contact(&self) {
        self.contact_recorded.notified().await;
    }

    /// Records a vote granted to another member.
    pub(crate) fn record_vote(&self) {
        *self.voted_at.lock() = Some(Instant::now());
    }

    /// Suspends the election timer for `delay`, or until the next granted vote.
    pub(crate) fn delay_election(&self, delay: Duration) {
        *self.voted_at.lock() = Some(Instant::now() + delay);
    }

    /// Time since this member last granted a vote, if ever.
    pub(crate) fn since_vote(&self) -> Option<Duration> {
        self.voted_at.lock().map(|at| at.elapsed())
    }

    fn age(&self, leader: u64, term: u64) -> Option<Duration> {
        let last_contact = *self.last_contact.lock();
        last_contact
            .filter(|last_contact| last_contact.leader == leader && last_contact.term == term)
            .map(|last_contact| last_contact.at.elapsed())
    }

    /// Time since the last message from a leader, if any.
    pub(crate) fn since_leader_contact(&self) -> Option<Duration> {
        let last_contact = *self.last_contact.lock();
        last_contact.map(|last_contact| last_contact.at.elapsed())
    }
}

/// State that a leader keeps for its current term.
#[derive(Default)]
struct LeaderState {
    term: u64,
    since: Option<Instant>,
    active_since: BTreeMap<u64, Instant>,
    /// Send time of the latest early heartbeat (see `send_early_heartbeat` in `heartbeat.rs`) that a
    /// quorum acknowledged.
    acked_at: Option<Instant>,
    /// Two samples of the last log position. The first is between one and two election timeouts
    /// old.
    log_end_samples: [Option<LogPosition>; 2],
    /// When the second sample was taken.
    log_end_sampled_at: Option<Instant>,
    /// Set while the local disk lags behind the commit index: the last synced entry, and the time
    /// of the last progress.
    disk_lag: Option<(Option<LogPosition>, Instant)>,
}

/// openraft's view of this member, corrected for recent contact.
pub(crate) struct Leadership {
    member: u64,
    election_timeout: Duration,
    server: MetricsReceiver<RaftServerMetrics<TypeConfig>>,
    data: MetricsReceiver<RaftDataMetrics<TypeConfig>>,
    contact: Arc<ContactTracker>,
    applied: Arc<AppliedWatermark>,
    leader_state: Mutex<LeaderState>,
    /// The last term in which this member started a leadership transfer, or 0.
    transfer_term: AtomicU64,
}

/// The part of the status that hot paths need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Role {
    pub(crate) term: u64,
    /// The leader according to the last vote.
    pub(crate) leader: Option<u64>,
    pub(crate) is_leader: bool,
    /// Whether this member is the leader and the only voter.
    pub(crate) sole_voter: bool,
}

impl Leadership {
    pub(crate) fn new(
        member: u64,
        election_timeout: Duration,
        server: MetricsReceiver<RaftServerMetrics<TypeConfig>>,
        data: MetricsReceiver<RaftDataMetrics<TypeConfig>>,
        contact: Arc<ContactTracker>,
        applied: Arc<AppliedWatermark>,
    ) -> Self {
        Self {
            member,
            election_timeout,
            server,
            data,
            contact,
            applied,
            leader_state: Mutex::new(LeaderState::default()),
            transfer_term: AtomicU64::new(0),
        }
    }

    /// Records the start of a leadership transfer. openraft then rejects writes and stops
    /// heartbeats, so the other members elect a leader if the target does not respond.
    pub(crate) fn begin_transfer(&self, term: u64) {
        self.transfer_term.store(term, Ordering::Relaxed);
    }

    pub(crate) fn is_transferring(&self, term: u64) -> bool {
        self.transfer_term.load(Ordering::Relaxed) == term
    }

    /// The role according to openraft. Takes tens of nanoseconds.
    pub(crate) fn role(&self) -> Role {
        let server = self.server.borrow_watched();
        let is_leader = server.state == ServerState::Leader;
        let configurations = server.membership_config.membership().get_joint_config();
        Role {
            term: server.vote.leader_id.term,
            leader: server.current_leader,
            is_leader,
            sole_voter: is_leader
                && configurations.len() == 1
                && configurations[0].len() == 1
                && configurations[0].contains(&self.member),
        }
    }

    /// Whether openraft's core has exited.
    pub(crate) fn has_stopped(&self) -> bool {
        self.server.borrow_watched().state == ServerState::Shutdown
    }

    /// This member's latest vote.
    pub(crate) fn vote(&self) -> RaftVote {
        self.server.borrow_watched().vote
    }

    /// Whether this leader's lease is valid. Without a lease, openraft rejects proposals. On a
    /// high-latency link, a healthy leader's lease can expire while the acknowledgement that
    /// renews it is in flight.
    pub(crate) fn has_lease(&self, role: Role) -> bool {
        let lease = lease_duration(self.election_timeout);
        let acked_at = self.data.borrow_watched().last_quorum_acked;
        role.sole_voter || acked_at.is_some_and(|at| openraft::Instant::elapsed(&*at) < lease)
    }

    /// Whether this leader has committed an entry in its term. openraft rejects membership changes
    /// until then.
    pub(crate) fn has_committed_in_term(&self, role: Role) -> bool {
        self.committed()
            .is_some_and(|committed| committed.term == Term(role.term))
    }

    pub(crate) fn committed(&self) -> Option<LogPosition> {
        self.data.borrow_watched().local_committed.map(position)
    }

    /// The number of entries that this member knows to be committed, and has not applied yet.
    pub(crate) fn unapplied_entries(&self) -> u64 {
        let committed = self.committed().map_or(0, |committed| committed.index.0);
        committed.saturating_sub(self.applied.index().unwrap_or(0))
    }

    /// The latest membership in the log.
    pub(crate) fn membership(&self) -> Arc<StoredMembership> {
        self.server.borrow_watched().membership_config.clone()
    }

    /// Whether the cluster has other members, including learners.
    pub(crate) fn has_peers(&self) -> bool {
        self.membership().nodes().count() > 1
    }

    /// The latest membership that this member knows to be committed.
    pub(crate) fn committed_membership(&self) -> Arc<StoredMembership> {
        let server = self.server.borrow_watched();
        server.committed_membership_config.clone()
    }

    pub(crate) fn last_log(&self) -> Option<LogPosition> {
        self.data.borrow_watched().last_log.map(position)
    }

    pub(crate) fn snapshot_index(&self) -> Option<LogIndex> {
        self.data
            .borrow_watched()
            .snapshot
            .map(|log_id| LogIndex(log_id.index))
    }

    /// Entries applied since the last snapshot. Both indexes come from openraft's metrics.
    /// [`AppliedWatermark`] advances before those metrics do, so using it would trigger a new
    /// snapshot right after one is installed.
    pub(crate) fn entries_since_snapshot(&self) -> u64 {
        let data = self.data.borrow_watched();
        let count = |last: Option<LogId>| last.map_or(0, |last| last.index + 1);
        count(data.last_applied).saturating_sub(count(data.snapshot))
    }

    /// The leader, if there has been recent contact.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.live_leader(self.role())
    }

    fn live_leader(&self, role: Role) -> Option<u64> {
        let leader = role.leader?;
        let age = if !role.is_leader {
            if leader == self.member {
                // The stored vote still names this member as leader, but it has since stepped down
                // or restarted.
                return None;
            }
            self.contact.age(leader, role.term)?
        } else if role.sole_voter {
            Duration::ZERO
        } else {
            self.quorum_ack_age(role.term)?
        };
        (age <= self.election_timeout).then_some(leader)
    }

    /// Send times of the latest heartbeats that a quorum acknowledged: (regular heartbeat, early
    /// heartbeat).
    pub(crate) fn quorum_acked_at(&self) -> (Option<InstantOf<TypeConfig>>, Option<Instant>) {
        let regular = self.data.borrow_watched().last_quorum_acked.map(|at| *at);
        (regular, self.leader_state.lock().acked_at)
    }

    /// Records that a quorum acknowledged an early heartbeat.
    pub(crate) fn record_quorum_ack(&self, term: u64, sent_at: Instant) {
        let mut leader_state = self.leader_state.lock();
        if leader_state.term == term {
            leader_state.acked_at = leader_state.acked_at.max(Some(sent_at));
        }
    }

    /// Time since the last quorum acknowledgement, or since the election.
    pub(crate) fn quorum_ack_age(&self, term: u64) -> Option<Duration> {
        let openraft_ack_age = self
            .data
            .borrow_watched()
            .last_quorum_acked
            .map(|at| openraft::Instant::elapsed(&*at));
        let leader_state = self.leader_state.lock();
        let election_or_heartbeat_age = if leader_state.term == term {
            let latest = leader_state.since.max(leader_state.acked_at);
            latest.map(|since| since.elapsed())
        } else {
            None
        };
        match (openraft_ack_age, election_or_heartbeat_age) {
            (Some(left), Some(right)) => Some(left.min(right)),
            (Some(age), None) | (None, Some(age)) => Some(age),
            // Just elected: the votes count as contact.
            (None, None) => Some(Duration::ZERO),
        }
    }

    pub(crate) fn status(&self) -> ConsensusStatus {
        let role = self.role();
        let leader = self.live_leader(role);
        let membership = self.membership();
        let voters: BTreeSet<MemberId> = membership.voter_ids().map(MemberId).collect();
        let learners: BTreeSet<MemberId> = membership
            .membership()
            .non_write_voter_ids()
            .map(MemberId)
            .collect();
        let data = self.data.borrow_watched();
        ConsensusStatus {
            term: Term(role.term),
            leader: leader.map(MemberId),
            is_leader: role.is_leader && leader == Some(self.member),
            is_learner: learners.contains(&MemberId(self.member)),
            committed: data.local_committed.map(position),
            applied: self.applied.position(),
            last_log: data.last_log.map(position),
            voters,
            learners,
        }
    }

    /// Updates the leader state. Called once per heartbeat interval and on every role change.
    pub(crate) fn tick(&self) {
        let role = self.role();
        let now = Instant::now();
        let mut leader_state = self.leader_state.lock();
        if !role.is_leader {
            *leader_state = LeaderState::default();
            return;
        }

        if leader_state.since.is_none() || leader_state.term != role.term {
            *leader_state = LeaderState {
                term: role.term,
                since: Some(now),
                ..LeaderState::default()
            };
        }

        let data = self.data.borrow_watched();
        if leader_state
            .log_end_sampled_at
            .is_none_or(|sampled_at| now - sampled_at >= self.election_timeout)
        {
            let end = data.last_log.map(position);
            let before = if leader_state.log_end_sampled_at.is_some() {
                leader_state.log_end_samples[1]
            } else {
                end
            };
            leader_state.log_end_samples = [before, end];
            leader_state.log_end_sampled_at = Some(now);
        }

        // openraft reports no match index for a leader that is removing itself.
        let local_match = data
            .replication
            .as_ref()
            .and_then(|all| all.get(&self.member));
        let local_match = local_match.map(|local_match| local_match.map(position));
        let lagging_match =
            local_match.filter(|local_match| *local_match < data.cluster_committed.map(position));
        leader_state.disk_lag = lagging_match.map(|local_match| match leader_state.disk_lag {
            Some((before, since)) if before == local_match => (local_match, since),
            _ => (local_match, now),
        });

        let Some(heartbeat) = &data.heartbeat else {
            return;
        };
        for (member, acked_at) in heartbeat {
            let is_active = acked_at
                .is_some_and(|at| openraft::Instant::elapsed(&*at) <= self.election_timeout);
            if is_active {
                leader_state.active_since.entry(*member).or_insert(now);
            } else {
                leader_state.active_since.remove(member);
            }
        }
        leader_state
            .active_since
            .retain(|member, _| heartbeat.contains_key(member));
    }

    /// Whether `member` has replicated the log up to the older of the `log_end_samples`. Returns
    /// `None` if the local member is not the leader or is not replicating to `member`.
    pub(crate) fn is_caught_up(&self, member: MemberId) -> Option<bool> {
        let progress = self.progress().into_iter().find(|peer| peer.id == member)?;
        let leader_state = self.leader_state.lock();
        leader_state.since?;
        Some(progress.matched >= leader_state.log_end_samples[0])
    }

    /// Whether the leader's disk has made no progress for an election timeout while a quorum of
    /// followers is ahead.
    pub(crate) fn is_disk_stalled(&self) -> bool {
        let lag = self.leader_state.lock().disk_lag;
        lag.is_some_and(|(_, since)| since.elapsed() >= self.election_timeout)
    }

    pub(crate) fn progress(&self) -> Vec<PeerProgress> {
        let leader_state = self.leader_state.lock();
        let data = self.data.borrow_watched();
        let Some(replication) = &data.replication else {
            return Vec::new();
        };
        replication
            .iter()
            .filter(|(member, _)| **member != self.member)
            .map(|(member, matched)| PeerProgress {
                id: MemberId(*member),
                matched: matched.map(position),
                last_contact: data
                    .heartbeat
                    .as_ref()
                    .and_then(|heartbeat| heartbeat.get(member).copied().flatten())
                    .map(|at| openraft::Instant::elapsed(&*at)),
                active_for: leader_state
                    .active_since
                    .get(member)
                    .map(|since| since.elapsed()),
            })
            .collect()
    }
}
