//! Fast failover: replaces a crashed leader without waiting for the election timeout.
//!
//! The kernel closes a dead process's connections immediately. A follower that loses its connection
//! to the leader probes the leader's address, and "connection refused" means that the process has
//! exited. The follower campaigns only if a quorum has detected the exit too. So a leader is not
//! replaced if only one member cannot reach it, or if the leader has reconnected.
//!
//! After a network failure, probes time out instead of being refused, so the normal election
//! timeout applies.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use metastore_proto::{MemberId, peer};
use openraft::raft::TransferLeaderRequest;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Peers;
use super::dialer::Dialer;
use crate::apply::RaftNode;
use crate::leadership::Leadership;
use crate::raft_types::RaftVote;
use crate::recovery::RecoveryGate;

/// Probes per lost connection. The leader's listener may close slightly after its connections.
const PROBES_MAX: usize = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// Members campaign in turns to avoid split votes. Each turn lasts this long, plus the time to poll
/// the others.
const CAMPAIGN_STAGGER: Duration = Duration::from_millis(15);
/// Attempts to campaign before falling back to the election timeout.
const CAMPAIGN_ATTEMPTS_MAX: usize = 3;

/// Detects that the leader's process has exited.
pub(crate) struct LeaderLossDetector {
    pub(crate) member: u64,
    pub(crate) raft: RaftNode,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) probe_timeout: Duration,
    /// Open append and heartbeat connections, by sender. A crash closes them all at once.
    pub(crate) connections: Mutex<BTreeMap<u64, usize>>,
    /// The last leader that this member found dead.
    pub(crate) last_loss: Mutex<Option<peer::LeaderLossRequest>>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) recovery: Arc<RecoveryGate>,
}

impl LeaderLossDetector {
    /// Records a new append or heartbeat connection from `sender`.
    pub(crate) fn on_connect(&self, sender: u64) {
        *self.connections.lock().entry(sender).or_default() += 1;
    }

    /// Records a closed connection, and starts a failover if the leader has exited.
    pub(crate) async fn on_disconnect(&self, sender: u64) {
        if let Some(open_count) = self.connections.lock().get_mut(&sender) {
            *open_count -= 1;
        }
        let role = self.leadership.role();
        if role.leader != Some(sender) || self.is_connected(sender) {
            return;
        }
        // Check again after the probe: a live leader with a wrong peer URL may have reconnected
        // meanwhile.
        if !self.has_exited(sender).await || self.is_connected(sender) {
            return;
        }
        tracing::warn!(
            leader = format_args!("{sender:x}"),
            term = role.term,
            "the leader's process has exited; electing a new leader"
        );
        *self.last_loss.lock() = Some(peer::LeaderLossRequest {
            leader: sender,
            term: role.term,
        });
        self.campaign(sender, role.term).await;
    }

    /// Whether this member has also detected the exit of the leader named in `request`.
    pub(crate) fn confirms_leader_loss(&self, request: &peer::LeaderLossRequest) -> bool {
        self.last_loss.lock().as_ref() == Some(request) && !self.is_connected(request.leader)
    }

    /// Campaigns to replace the dead leader, until the term changes, the leader reconnects, or the
    /// attempts run out.
    async fn campaign(&self, leader: u64, term: u64) {
        let membership = self.leadership.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().filter(|id| *id != leader).collect();
        let Some(rank) = voters.iter().position(|id| *id == self.member) else {
            return;
        };

        let should_stop = || self.leadership.role().term != term || self.is_connected(leader);
        for _ in 0..CAMPAIGN_ATTEMPTS_MAX {
            tokio::time::sleep(CAMPAIGN_STAGGER).await;
            let started = Instant::now();
            let is_confirmed = self
                .quorum_confirms_leader_loss(&voters, leader, term)
                .await;

            // A turn allows twice the time that this member took to poll the voters, because a
            // member with an earlier turn may have to reconnect to them first.
            let turn = CAMPAIGN_STAGGER + 2 * started.elapsed();
            tokio::time::sleep(turn * rank as u32).await;
            if should_stop() {
                return;
            }

            if is_confirmed && self.recovery.can_campaign() {
                // Campaign as in a leadership transfer, so that voters do not wait for the leader
                // lease to expire.
                let vote = RaftVote::new_committed(term, leader);
                let transfer = TransferLeaderRequest::new(vote, self.member, None);
                // Fails only when openraft has stopped.
                let _ = self.raft.handle_transfer_leader(transfer).await;
            }

            tokio::time::sleep(turn * (voters.len() - rank) as u32).await;
            if should_stop() {
                return;
            }
        }
    }

    /// Polls the other voters. Returns whether a quorum, including this member, has lost the
    /// leader.
    async fn quorum_confirms_leader_loss(
        &self,
        voters: &BTreeSet<u64>,
        leader: u64,
        term: u64,
    ) -> bool {
        let request = peer::LeaderLossRequest { leader, term };
        let others = voters.iter().filter(|id| **id != self.member);
        let mut responses: FuturesUnordered<_> = others
            .map(|id| self.peers.confirms_leader_loss(*id, &request))
            .collect();
        let voter_count_including_leader = voters.len() + 1;
        let quorum = voter_count_including_leader / 2 + 1;
        let mut confirmations = 1;
        while confirmations < quorum {
            match responses.next().await {
                Some(is_confirmed) => confirmations += usize::from(is_confirmed),
                None => return false,
            }
        }
        true
    }

    fn is_connected(&self, sender: u64) -> bool {
        self.connections
            .lock()
            .get(&sender)
            .is_some_and(|open_count| *open_count > 0)
    }

    async fn has_exited(&self, member: u64) -> bool {
        for _ in 0..PROBES_MAX {
            if self.refuses_connections(member).await {
                return true;
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        false
    }

    /// Whether all addresses of the member refuse connections.
    async fn refuses_connections(&self, member: u64) -> bool {
        let addresses = self.dialer.resolver.addresses(MemberId(member));
        let has_address = !addresses.is_empty();
        for address in addresses {
            let connect = self.dialer.connector.connect(address);
            match tokio::time::timeout(self.probe_timeout, connect).await {
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {}
                _ => return false,
            }
        }
        has_address
    }
}
