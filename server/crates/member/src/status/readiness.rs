//! Delays the first readiness of a follower until it can reach the other voters.
//!
//! A follower needs only the leader to serve. But whoever restarts members one at a time, such as a
//! node drain, stops the leader as soon as the followers are ready. If they have new addresses and
//! DNS still caches the old ones, they then cannot elect a leader until the cache expires.

use std::sync::atomic::Ordering;
use std::time::Duration;

use metastore_proto::MemberId;

use crate::Member;

/// Twice the time for which kubeadm's CoreDNS caches an address. After that, the cause is not
/// temporary, and a serving member is better than none.
const DELAY_MAX: Duration = Duration::from_secs(60);

impl Member {
    /// Returns a running voter that this member has yet to reach after its start. Once this has
    /// returned `None`, it always does.
    ///
    /// A voter that the leader cannot reach either is down, and is no reason to wait.
    pub async fn unreached_voter(&self) -> Option<MemberId> {
        let replication = &self.replication;
        let has_reached_voters = &replication.peer_health.has_reached_voters;
        if has_reached_voters.load(Ordering::Relaxed) || self.started.elapsed() > DELAY_MAX {
            return None;
        }

        let mut unreached: Vec<_> = replication.consensus.voters().into_iter().collect();
        unreached.retain(|id| {
            *id != replication.member_id && replication.peer_health.active_for(*id).is_none()
        });

        if !unreached.is_empty()
            && let Some(leader) = replication.status().leader
            && let Ok(status) = self.member_status(leader).await
        {
            unreached.retain(|id| *id != leader && !status.disconnected_peers.contains(&id.0));
        }

        if unreached.is_empty() {
            has_reached_voters.store(true, Ordering::Relaxed);
        }
        unreached.pop()
    }
}
