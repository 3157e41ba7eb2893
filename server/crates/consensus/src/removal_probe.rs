//! Finds out whether this member was removed from the cluster. A voter also finds out when it
//! campaigns, but a learner never campaigns.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::leadership::{ContactTracker, Leadership, Role};
use crate::transport::Peers;

pub(crate) struct RemovalProbe {
    pub(crate) member: u64,
    pub(crate) election_timeout: Duration,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) contact: Arc<ContactTracker>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) last_ping: Instant,
}

impl RemovalProbe {
    /// Pings the peers while this member has no leader. A peer's response reports the removal.
    pub(crate) fn ping_if_isolated(&mut self) {
        self.peers.prune_removed();
        let Role { is_leader, .. } = self.leadership.role();
        let interval = 2 * self.election_timeout;
        let isolated = self
            .contact
            .since_leader_contact()
            .is_none_or(|idle| idle > interval);
        if is_leader || !isolated || self.last_ping.elapsed() < interval {
            return;
        }
        self.last_ping = Instant::now();

        let membership = self.leadership.membership();
        let mut members: Vec<u64> = membership.nodes().map(|(member, _)| *member).collect();
        if members.is_empty() {
            members.extend(self.peers.seeds());
        }
        for member in members {
            if member != self.member {
                let peers = self.peers.clone();
                tokio::spawn(async move { peers.ping(member).await });
            }
        }
    }
}
