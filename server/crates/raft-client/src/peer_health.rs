//! Peer health probing.
//!
//! etcd keeps a connection between every pair of members, and uses the age of those connections to
//! decide whether a membership change is safe. In Raft only the leader talks to all peers, so a new
//! leader would reject membership changes until its connections were five seconds old. To avoid
//! that delay, all members ping each other.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metastore_consensus::{ConsensusStatus, PeerError};
use metastore_proto::etcdserverpb::StatusResponse;
use metastore_proto::{MemberId, RequestError};
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::recent::event;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{PeerCall, PeerResponse, Replication};

/// Interval between pings.
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// A peer counts as disconnected if a ping takes longer than both this timeout and the election
/// timeout.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between warnings about an unresponsive peer: etcd's `statusErrorInterval`.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);

/// Tracks which peers are responsive, and since when.
#[derive(Default)]
pub struct PeerHealth {
    members: Mutex<HashMap<MemberId, PeerState>>,
    /// Notified on a ping from an inactive peer, which may have just started.
    inactive_peer_pinged: Notify,
}

#[derive(Clone, Copy)]
enum PeerState {
    /// The peer has responded continuously.
    Active { since: Instant },
    /// The peer is not responding, or has not responded yet.
    Inactive { since: Instant, warn_at: Instant },
}

impl PeerHealth {
    /// How long `member` has been responsive, or `None` if it is not.
    pub fn active_for(&self, member: MemberId) -> Option<Duration> {
        match self.members.lock().get(&member) {
            Some(PeerState::Active { since }) => Some(since.elapsed()),
            _ => None,
        }
    }

    /// How long `member` has been unresponsive, or `None` if it is responsive or has not been
    /// pinged yet.
    pub fn inactive_for(&self, member: MemberId) -> Option<Duration> {
        match self.members.lock().get(&member) {
            Some(PeerState::Inactive { since, .. }) => Some(since.elapsed()),
            _ => None,
        }
    }

    /// Records a ping from `member`.
    pub fn record_ping_from(&self, member: MemberId) {
        if self.active_for(member).is_none() {
            self.inactive_peer_pinged.notify_one();
        }
    }

    fn mark_active(&self, member: MemberId) {
        let mut peers = self.members.lock();
        if matches!(peers.get(&member), Some(PeerState::Active { .. })) {
            return;
        }
        let since = Instant::now();
        peers.insert(member, PeerState::Active { since });
        drop(peers);
        tracing::info!("peer-id" = format!("{member:x}"), "peer became active");
        // etcd's wording, which the entrypoint of Bitnami's image waits for.
        tracing::info!(
            "remote-peer-id" = format!("{member:x}"),
            "established TCP streaming connection with remote peer"
        );
    }

    fn mark_inactive(&self, local: MemberId, member: MemberId, error: &PeerError) {
        let now = Instant::now();
        let previous_state = {
            let mut peers = self.members.lock();
            let since = match peers.get(&member) {
                Some(PeerState::Inactive { warn_at, .. }) if now < *warn_at => return,
                Some(PeerState::Inactive { since, .. }) => *since,
                _ => now,
            };
            let warn_at = now + WARNING_INTERVAL;
            peers.insert(member, PeerState::Inactive { since, warn_at })
        };

        // etcd's wording, which runbooks search for.
        let (local, remote) = (format!("{local:x}"), format!("{member:x}"));
        match previous_state {
            // No warning yet: the members of a new cluster start at about the same time.
            None => {}
            Some(PeerState::Active { .. }) => {
                METRICS
                    .disconnected_peers
                    .with_label_values(&[&local, &remote])
                    .inc();
                tracing::warn!(
                    "peer-id" = remote,
                    %error,
                    "peer became inactive (message send to peer failed)"
                );
                event(Level::Error, format!("{remote} stopped responding"));
            }
            Some(PeerState::Inactive { .. }) => tracing::warn!(
                "round-tripper-name" = "ROUND_TRIPPER_RAFT_MESSAGE",
                "remote-peer-id" = remote,
                %error,
                "prober detected unhealthy status"
            ),
        }
    }
}

/// Pings all peers periodically, and immediately when one starts or joins.
///
/// The immediate ping connects a member to its peers by the time it serves clients, so membership
/// changes are allowed five seconds later, as in etcd's `HealthInterval`.
pub async fn run(replication: Arc<Replication>) {
    let mut status = replication.watch_status();
    while !replication.is_stopping() {
        let members = member_ids(&status.borrow_and_update());
        let others = members.iter().filter(|id| **id != replication.member_id);
        futures::future::join_all(others.map(|id| ping(&replication, *id))).await;
        replication
            .peer_health
            .members
            .lock()
            .retain(|id, _| members.contains(id));
        tokio::select! {
            () = tokio::time::sleep(PING_INTERVAL) => {}
            () = replication.peer_health.inactive_peer_pinged.notified() => {}
            // Watch the Raft configuration, because a new member appears there before it appears in
            // `MemberList`.
            Ok(_) = status.wait_for(|status| member_ids(status) != members) => {}
        }
    }
}

fn member_ids(status: &ConsensusStatus) -> BTreeSet<MemberId> {
    status.voters.union(&status.learners).copied().collect()
}

impl Replication {
    /// Timeout for requesting a peer's status or version.
    pub fn status_timeout(&self) -> Duration {
        2 * PING_TIMEOUT.max(self.election_timeout())
    }

    /// Fetches a peer's status.
    ///
    /// # Errors
    /// [`RequestError::Unknown`] if the peer is unreachable, times out or returns an error. Safe to
    /// retry.
    pub async fn peer_status(&self, member: MemberId) -> Result<StatusResponse, RequestError> {
        let (call, timeout) = (PeerCall::Status as u32, self.status_timeout());
        let response = self
            .consensus
            .call_peer(member, call, Bytes::new(), timeout);
        let unknown_error =
            |error: &dyn std::fmt::Display| RequestError::Unknown(error.to_string());
        let response = response.await.map_err(|error| unknown_error(&error))?;
        PeerResponse::decode_result(response).map_err(|error| unknown_error(&error))
    }
}

async fn ping(replication: &Replication, member: MemberId) {
    let started = Instant::now();
    let (call, timeout) = (
        PeerCall::Ping as u32,
        PING_TIMEOUT.max(replication.election_timeout()),
    );
    let consensus = &replication.consensus;
    let response = consensus
        .call_peer(member, call, Bytes::new(), timeout)
        .await;
    match response {
        // An error response, for example during startup, still shows that the peer is reachable.
        Ok(_) | Err(PeerError::Remote(_)) => {
            METRICS
                .peer_round_trip
                .with_label_values(&[format!("{member:x}")])
                .observe(started.elapsed().as_secs_f64());
            replication.peer_health.mark_active(member);
        }
        Err(PeerError::Stopped) => {}
        Err(error) => replication
            .peer_health
            .mark_inactive(replication.member_id, member, &error),
    }
}
