//! Publishes this member's status to its subscribers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use metastore_proto::MemberId;
use tokio::sync::watch;

use crate::counters::Counters;
use crate::status::ConsensusStatus;

pub(crate) struct StatusPublisher {
    sender: watch::Sender<ConsensusStatus>,
    counters: Arc<Counters>,
    last_leader: Option<MemberId>,
}

impl StatusPublisher {
    pub(crate) fn new(sender: watch::Sender<ConsensusStatus>, counters: Arc<Counters>) -> Self {
        Self {
            sender,
            counters,
            last_leader: None,
        }
    }

    /// Whether the published status has no leader.
    pub(crate) fn is_leaderless(&self) -> bool {
        self.sender.borrow().leader.is_none()
    }

    /// Wakes the subscribers if `status` differs from the published one.
    pub(crate) fn publish(&mut self, status: ConsensusStatus) {
        self.record_leader_change(&status);
        self.sender.send_if_modified(|published| {
            let changed = *published != status;
            if changed {
                *published = status;
            }
            changed
        });
    }

    fn record_leader_change(&mut self, status: &ConsensusStatus) {
        if let Some(leader) = status.leader
            && self.last_leader != Some(leader)
        {
            self.last_leader = Some(leader);
            self.counters.leader_changes.fetch_add(1, Ordering::Relaxed);
            tracing::info!(
                leader = format_args!("{leader:x}"),
                term = status.term.0,
                "the cluster has a leader"
            );
        }
    }
}
