//! The loop that runs a node's periodic jobs, once per heartbeat interval and whenever the role or
//! the membership changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::async_runtime::watch::WatchReceiver;

use crate::apply::{FatalReporter, RaftNode};
use crate::entry_log::EntryLog;
use crate::fork_guard::ForkGuard;
use crate::heartbeat::Heartbeats;
use crate::leadership::{ContactTracker, Leadership, Role};
use crate::options::ConsensusOptions;
use crate::raft_types::RaftVote;
use crate::recovery::RecoveryGate;
use crate::removal_probe::RemovalProbe;
use crate::snapshot_policy::SnapshotPolicy;
use crate::status_publisher::StatusPublisher;
use crate::transport::Peers;
use crate::transport::confirmation::confirm_recovery;

pub(crate) struct PeriodicWork {
    pub(crate) options: ConsensusOptions,
    pub(crate) raft: RaftNode,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) contact: Arc<ContactTracker>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) fatal: Arc<FatalReporter>,
    pub(crate) recovery: Arc<RecoveryGate>,
    pub(crate) forks: Arc<ForkGuard>,
    pub(crate) log: Arc<dyn EntryLog>,
    /// See [`crate::apply::StateMachineAdapter::single_member`].
    pub(crate) single_member: Arc<AtomicBool>,
}

/// The jobs that keep state of their own.
pub(crate) struct Jobs {
    pub(crate) heartbeats: Heartbeats,
    pub(crate) status: StatusPublisher,
    pub(crate) snapshots: SnapshotPolicy,
    pub(crate) removal_probe: RemovalProbe,
}

impl PeriodicWork {
    /// Runs until openraft's core task exits.
    pub(crate) async fn run(self, mut jobs: Jobs) {
        let mut changes = self.raft.server_metrics();
        let mut interval = tokio::time::interval(self.options.heartbeat_interval);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last_state = None;
        loop {
            // A follower has a leader once it has accepted a message from it, which can be after
            // openraft's metrics have changed. Publish that at once: until then, clients that
            // require a leader are rejected, and requests for the leader wait.
            let is_leaderless = jobs.status.is_leaderless();
            let (exited, tick) = tokio::select! {
                changed = changes.changed() => (changed.is_err(), None),
                () = self.contact.wait_for_contact(), if is_leaderless => (false, None),
                due = interval.tick() => (false, Some(due)),
            };

            // A follower's metrics also change with every append, which needs no work here.
            let state = Some((
                self.leadership.role(),
                *self.leadership.membership().log_id(),
            ));
            let has_changed = std::mem::replace(&mut last_state, state) != state;
            let has_found_leader = is_leaderless && self.leadership.leader().is_some();
            if !(has_changed || has_found_leader || tick.is_some() || exited) {
                continue;
            }

            self.leadership.tick();
            self.set_single_member_mode(
                self.leadership.role().sole_voter && !self.leadership.has_peers(),
            );
            if let Some(due) = tick {
                jobs.heartbeats.tick(due).await;
            }
            self.log.write_commit_hints();
            jobs.status.publish(self.leadership.status());
            if exited {
                self.report_exit();
                return;
            }
            jobs.snapshots.tick().await;
            jobs.removal_probe.ping_if_isolated();
            self.recovery.finish_if_caught_up();
            self.confirm_recoveries();
            self.forks.recheck();
        }
    }

    fn confirm_recoveries(&self) {
        let Role {
            is_leader, term, ..
        } = self.leadership.role();

        // Take the requests in any case, so that they are discarded if this member is not the
        // leader.
        let recovering_peers = self.peers.take_recovering();
        if !is_leader {
            return;
        }

        let vote = RaftVote::new_committed(term, self.options.member_id.0);
        for recovering in recovering_peers {
            let raft = self.raft.clone();
            let peers = self.peers.clone();
            let timeout = self.options.election_timeout;
            tokio::spawn(confirm_recovery(raft, peers, vote, recovering, timeout));
        }
    }

    /// A single-member cluster has no heartbeats to send, so the Raft thread syncs and applies
    /// inline. A write then takes two context switches instead of five.
    fn set_single_member_mode(&self, single_member: bool) {
        if self.single_member.swap(single_member, Ordering::Relaxed) != single_member {
            self.log.set_inline_writes(single_member);
        }
    }

    /// Reports that openraft's core task has exited. This is fatal except during shutdown.
    fn report_exit(&self) {
        let state = self.raft.metrics().borrow_watched().running_state.clone();
        let reason = match state {
            Ok(()) => "the consensus core exited".to_owned(),
            Err(fatal) => format!("the consensus core exited: {fatal}"),
        };
        self.fatal.report(reason);
    }
}
