//! Peer health probing.
//!
//! etcd keeps a connection between every pair of members, and uses the age of those connections to
//! decide whether a membership change is safe. In Raft only the leader talks to all peers, so a new
//! leader would reject membership changes until its connections were five seconds old. To avoid
//! that delay, all members ping each other.
//!
//! The pings also measure the links, and each response carries a [`PeerReport`].

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use metastore_consensus::{ConsensusStatus, PeerError};
use metastore_proto::etcdserverpb::StatusResponse;
use metastore_proto::{MemberId, RequestError};
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::recent::event;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{PeerCall, PeerResponse, Replication};

/// The average interval between pings.
pub const PING_INTERVAL: Duration = Duration::from_millis(500);
/// How many recent round trips are kept for each link. A link is not reported until it has half
/// this many.
const ROUND_TRIPS_MAX: usize = 16;
/// How many of the slowest round trips are ignored as outliers.
const OUTLIERS: usize = 2;
/// The shortest round trip, which is a link's baseline, expires after this many pings (about an
/// hour). A permanently longer network route thus becomes the new baseline.
const SHORTEST_AGE_MAX: u32 = 7200;
/// An older report is not used.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);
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
    round_trips: Mutex<BTreeMap<MemberId, RoundTrips>>,
    /// The latest report of each peer, and when it arrived.
    reports: Mutex<BTreeMap<MemberId, (PeerReport, Instant)>>,
    /// This member's report, encoded.
    own_report: Mutex<Bytes>,
    /// Whether this member has reached all running voters at some time since its start.
    pub has_reached_voters: AtomicBool,
}

/// What a member reports about itself and its links.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PeerReport {
    /// The leader, or 0 if the member has none.
    #[prost(uint64, tag = "1")]
    pub leader: u64,
    /// The index of the last applied entry.
    #[prost(uint64, tag = "2")]
    pub applied_index: u64,
    /// The links for which there are enough measurements.
    #[prost(message, repeated, tag = "3")]
    pub links: Vec<Link>,
    /// The longest recent wait for the member's storage, in milliseconds.
    #[prost(uint64, tag = "4")]
    pub storage_delay_ms: u64,
    /// Whether its peers wait much longer for the member than for each other.
    #[prost(bool, tag = "5")]
    pub is_slow: bool,
    /// Whether the member lacks entries that a quorum has applied a while ago.
    #[prost(bool, tag = "6")]
    pub is_behind: bool,
    /// Whether the member's storage is stalled, so that it is not serving clients.
    #[prost(bool, tag = "7")]
    pub is_storage_stalled: bool,
    /// Milliseconds since the member last tried to transfer the leadership because it was slow.
    #[prost(uint64, optional, tag = "8")]
    pub since_transfer_ms: Option<u64>,
}

impl PeerReport {
    /// The link to `member`, if it has been measured.
    pub fn link_to(&self, member: MemberId) -> Option<&Link> {
        self.links.iter().find(|link| link.to == member.0)
    }
}

/// The round trips of one member's pings to another.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Link {
    /// The ID of the pinged member.
    #[prost(uint64, tag = "1")]
    pub to: u64,
    #[prost(uint32, tag = "2")]
    round_trip_micros: u32,
    #[prost(uint32, tag = "3")]
    shortest_micros: u32,
}

impl Link {
    /// Describes a link by its present round trip, and the shortest of the last hour.
    pub fn new(to: MemberId, round_trip: Duration, shortest: Duration) -> Self {
        let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        Self {
            to: to.0,
            round_trip_micros: micros(round_trip),
            shortest_micros: micros(shortest),
        }
    }

    /// The longest recent round trip, apart from outliers.
    pub fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip_micros.into())
    }

    /// How far [`Self::round_trip`] is above the baseline, which is the shortest round trip of the
    /// last hour.
    pub fn added_delay(&self) -> Duration {
        let micros = self.round_trip_micros.saturating_sub(self.shortest_micros);
        Duration::from_micros(micros.into())
    }
}

#[derive(Default)]
struct RoundTrips {
    recent: VecDeque<Duration>,
    /// The shortest round trip, and how many pings ago it was measured.
    shortest: Option<(Duration, u32)>,
}

impl RoundTrips {
    fn record(&mut self, time: Duration) {
        if self.recent.len() == ROUND_TRIPS_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(time);

        self.shortest = match self.shortest {
            Some((shortest, age)) if shortest < time && age < SHORTEST_AGE_MAX => {
                Some((shortest, age + 1))
            }
            _ => self.recent.iter().min().map(|shortest| (*shortest, 0)),
        };
    }

    fn link(&self, to: MemberId) -> Option<Link> {
        if self.recent.len() < ROUND_TRIPS_MAX / 2 {
            return None;
        }

        let mut times = Vec::from(self.recent.clone());
        times.sort();
        let round_trip = times[times.len() - 1 - OUTLIERS];
        Some(Link::new(to, round_trip, self.shortest?.0))
    }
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

    /// Records a ping from `member`, and returns the response.
    pub fn handle_ping(&self, member: MemberId) -> Bytes {
        if self.active_for(member).is_none() {
            self.inactive_peer_pinged.notify_one();
        }
        self.own_report.lock().clone()
    }

    /// Sets this member's report, and adds its links to it.
    pub fn set_report(&self, mut report: PeerReport) {
        let round_trips = self.round_trips.lock();
        let links = round_trips.iter().filter_map(|(to, times)| times.link(*to));
        report.links = links.collect();
        *self.own_report.lock() = report.encode_to_vec().into();
    }

    /// The reports that peers have sent in the last few seconds.
    pub fn reports(&self) -> BTreeMap<MemberId, PeerReport> {
        let reports = self.reports.lock();
        reports
            .iter()
            .filter(|(_, (_, at))| at.elapsed() <= REPORT_AGE_MAX)
            .map(|(id, (report, _))| (*id, report.clone()))
            .collect()
    }

    fn record_response(
        &self,
        member: MemberId,
        response: &Result<Bytes, PeerError>,
        took: Duration,
    ) {
        let mut round_trips = self.round_trips.lock();
        match response {
            Ok(_) | Err(PeerError::TimedOut) => round_trips.entry(member).or_default().record(took),
            Err(PeerError::ConnectionLost) => {}
            // The member is down or starting. It may come back on another machine.
            Err(_) => {
                round_trips.remove(&member);
                self.reports.lock().remove(&member);
            }
        }

        if let Ok(Ok(report)) = response.as_deref().map(PeerReport::decode) {
            self.reports.lock().insert(member, (report, Instant::now()));
        }
    }

    fn retain(&self, members: &BTreeSet<MemberId>) {
        self.members.lock().retain(|id, _| members.contains(id));
        self.round_trips.lock().retain(|id, _| members.contains(id));
        self.reports.lock().retain(|id, _| members.contains(id));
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
        let local = format!("{local:x}");
        let remote = format!("{member:x}");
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
    let mut jitter_percent = 0;
    while !replication.is_stopping() {
        let members = member_ids(&status.borrow_and_update());
        let others = members.iter().filter(|id| **id != replication.member_id);
        futures::future::join_all(others.map(|id| ping(&replication, *id))).await;
        replication.peer_health.retain(&members);

        // Add jitter. At a fixed interval, all pings could arrive in the moments in which a
        // CPU-throttled peer is running, and so miss its delay.
        jitter_percent = (jitter_percent + 17) % 41;
        tokio::select! {
            () = tokio::time::sleep(PING_INTERVAL * (80 + jitter_percent) / 100) => {}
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
        let call = PeerCall::Status as u32;
        let timeout = self.status_timeout();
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
    let call = PeerCall::Ping as u32;
    let timeout = PING_TIMEOUT.max(replication.election_timeout());
    let consensus = &replication.consensus;
    let response = consensus
        .call_peer(member, call, Bytes::new(), timeout)
        .await;
    replication
        .peer_health
        .record_response(member, &response, started.elapsed());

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_described_without_its_outliers_and_its_distance() {
        let link = |times: &[u64]| {
            let mut round_trips = RoundTrips::default();
            for time in times {
                round_trips.record(Duration::from_millis(*time));
            }
            let link = round_trips.link(MemberId(1))?;
            Some([link.round_trip(), link.added_delay()].map(|time| time.as_millis()))
        };

        assert_eq!(link(&[900; 7]), None);
        assert_eq!(link(&[100; 8]), Some([100, 0]));
        assert_eq!(link(&[1, 900, 1, 1, 900, 1, 1, 1]), Some([1, 0]));
        assert_eq!(link(&[1, 900, 1, 1, 900, 1, 201, 1]), Some([201, 200]));
        assert_eq!(link(&[&[1][..], &[101; 99]].concat()), Some([101, 100]));
        assert_eq!(link(&[&[1][..], &[101; 7300]].concat()), Some([101, 0]));
        assert_eq!(link(&[&[900; 99][..], &[1; 14]].concat()), Some([1, 0]));
    }
}
