//! Dials peers and performs the handshake.
//!
//! A failover needs additional connections, and opening them may be impossible by then: DNS may be
//! down, or a firewall may pass only established connections. So each member keeps standby
//! connections to every peer. A standby connection's first `Hello` names no channel. A second
//! `Hello` assigns the channel, and the reply proves that the connection still works.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, select_ok};
use metastore_proto::{MemberId, peer};
use parking_lot::Mutex;

use super::Connector;
use super::frame::{FrameReader, FrameWriter, MAGIC, PROTOCOL_VERSION, split};
use crate::counters::Counters;
use crate::error::PeerError;
use crate::peers::{PeerAddress, PeerHandler, PeerResolver};
use crate::recovery::StorageHealth;

/// Standby connections per peer: for entries, heartbeats, control calls, large calls and a
/// snapshot.
const STANDBY_CONNECTIONS: usize = 5;
/// How long to wait for a standby connection before racing a new connection against it.
const STANDBY_HEAD_START: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// Timeout for the TCP, TLS and peer handshakes together, which take four round trips.
    pub(crate) connect: Duration,
    /// Maximum silence from a peer with a request in flight, on top of the round trip. Peers send
    /// keepalives while receiving and syncing.
    pub(crate) progress: Duration,
    /// The highest round-trip time at which members can still elect a leader.
    pub(crate) round_trip_max: Duration,
    /// Timeout of a leadership transfer request. The transferee syncs its log before responding.
    pub(crate) transfer: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Identity {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
}

/// A connection that has completed the handshake.
pub(crate) struct Connection {
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
}

impl Connection {
    /// Whether there is nothing to read, not even EOF.
    fn is_idle(&mut self) -> bool {
        self.reader.next::<()>().now_or_never().is_none()
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    /// The member is not responding, or a different member is at its address.
    #[error("{0}")]
    Unreachable(String),
    #[error("this member was removed from the cluster")]
    Removed,
}

impl DialError {
    pub(crate) fn to_peer_error(&self, member: u64) -> PeerError {
        match self {
            Self::Unreachable(reason) => PeerError::Unreachable {
                member: MemberId(member),
                reason: reason.clone(),
            },
            Self::Removed => PeerError::Removed,
        }
    }
}

/// Opens peer connections for all senders.
pub(crate) struct Dialer {
    pub(crate) health: Arc<dyn StorageHealth>,
    pub(crate) identity: Identity,
    pub(crate) resolver: Arc<dyn PeerResolver>,
    pub(crate) handler: Arc<dyn PeerHandler>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) timeouts: Timeouts,
    /// Maximum unacknowledged entry bytes per follower.
    pub(crate) append_bytes_max: usize,
    /// Standby connections, by member ID.
    pub(crate) standby: Mutex<BTreeMap<u64, Vec<(PeerAddress, Connection)>>>,
}

impl Dialer {
    /// How long a peer may stay silent, allowing for its measured round-trip time.
    pub(crate) fn progress_timeout(&self, member: u64) -> Duration {
        let round_trip = self.counters.peer(member).round_trip();
        let round_trip = round_trip.unwrap_or(Duration::MAX);
        self.timeouts.progress + round_trip.min(self.timeouts.round_trip_max)
    }

    /// Connects to a member, using a standby connection or the first address that works.
    pub(crate) async fn dial(
        &self,
        member: u64,
        channel: peer::Channel,
    ) -> Result<Connection, DialError> {
        let counters = self.counters.peer(member);
        let result = self.activate_or_connect(member, channel).await;
        if let Err(error) = &result {
            counters.connect_failures.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(peer = format_args!("{member:x}"), ?channel, %error, "cannot connect");
        }
        result
    }

    /// Replenishes the standby connections to `members`, and closes those to other peers.
    pub(crate) async fn refill_standby(&self, members: &[u64]) {
        self.standby
            .lock()
            .retain(|member, _| members.contains(member));
        let refill = async |member: u64| {
            let count = self.with_standby(member, |open| open.len());
            for _ in count..STANDBY_CONNECTIONS {
                match self.try_addresses(member, peer::Channel::Unspecified).await {
                    Ok(connection) => self.with_standby(member, |open| open.push(connection)),
                    Err(_) => return,
                }
            }
        };
        join_all(members.iter().copied().map(refill)).await;
    }

    /// Calls `access` with the open standby connections to a member.
    fn with_standby<T>(
        &self,
        member: u64,
        access: impl FnOnce(&mut Vec<(PeerAddress, Connection)>) -> T,
    ) -> T {
        let mut standby = self.standby.lock();
        let open = standby.entry(member).or_default();
        open.retain_mut(|(_, connection)| connection.is_idle());
        access(open)
    }

    async fn activate_or_connect(
        &self,
        member: u64,
        channel: peer::Channel,
    ) -> Result<Connection, DialError> {
        let dial_new = async { Ok(self.try_addresses(member, channel).await?.1) }.boxed();
        let standby = self.with_standby(member, Vec::pop);
        let Some((address, connection)) =
            standby.filter(|_| !self.resolver.is_removed(MemberId(member)))
        else {
            return dial_new.await;
        };
        let timeout = self.progress_timeout(member);
        let mut activate = self
            .handshake(member, channel, &address, connection, timeout)
            .boxed();
        match tokio::time::timeout(STANDBY_HEAD_START, &mut activate).await {
            Ok(Err(DialError::Unreachable(_))) => dial_new.await,
            Ok(result) => result,
            Err(_) => Ok(select_ok([activate, dial_new]).await?.0),
        }
    }

    async fn try_addresses(
        &self,
        member: u64,
        channel: peer::Channel,
    ) -> Result<(PeerAddress, Connection), DialError> {
        if self.resolver.is_removed(MemberId(member)) {
            return Err(DialError::Unreachable("the member was removed".into()));
        }
        let mut last_error = DialError::Unreachable("no address is known".into());
        for address in self.resolver.addresses(MemberId(member)) {
            let attempt = self.try_address(member, channel, address.clone());
            last_error = match tokio::time::timeout(self.timeouts.connect, attempt).await {
                Ok(Ok(connection)) => return Ok((address, connection)),
                Ok(Err(DialError::Removed)) => return Err(DialError::Removed),
                Ok(Err(DialError::Unreachable(reason))) => {
                    DialError::Unreachable(format!("{address}: {reason}"))
                }
                Err(_) => DialError::Unreachable(format!(
                    "{address}: no response within {:?}",
                    self.timeouts.connect
                )),
            };
        }
        Err(last_error)
    }

    async fn try_address(
        &self,
        member: u64,
        channel: peer::Channel,
        address: PeerAddress,
    ) -> Result<Connection, DialError> {
        let stream = self.connector.connect(address.clone()).await;
        let stream = stream.map_err(|error| self.unreachable(&error))?;
        let (reader, mut writer) = split(stream, self.counters.peer(member));
        writer.put_raw(MAGIC);
        let connection = Connection { reader, writer };
        self.handshake(member, channel, &address, connection, self.timeouts.connect)
            .await
    }

    fn unreachable(&self, error: &io::Error) -> DialError {
        DialError::Unreachable(self.connector.describe(error))
    }

    /// Sends a `Hello` and waits for the `Welcome`.
    async fn handshake(
        &self,
        member: u64,
        channel: peer::Channel,
        address: &PeerAddress,
        Connection {
            mut reader,
            mut writer,
        }: Connection,
        timeout: Duration,
    ) -> Result<Connection, DialError> {
        let unreachable = |error: io::Error| self.unreachable(&error);
        writer.put(&peer::Hello {
            protocol: PROTOCOL_VERSION,
            cluster_id: self.identity.cluster_id,
            sender: self.identity.member_id,
            target: member,
            channel: channel.into(),
        });
        writer.flush_within(timeout).await.map_err(unreachable)?;
        let welcome: peer::Welcome = reader.next_within(timeout).await.map_err(unreachable)?;
        self.check_welcome(member, address, &welcome)?;
        Ok(Connection { reader, writer })
    }

    fn check_welcome(
        &self,
        member: u64,
        address: &PeerAddress,
        welcome: &peer::Welcome,
    ) -> Result<(), DialError> {
        match welcome.rejection() {
            peer::Rejection::Accepted
                if welcome.member == member && welcome.cluster_id == self.identity.cluster_id =>
            {
                Ok(())
            }
            peer::Rejection::Removed => {
                tracing::error!(
                    peer = format_args!("{member:x}"),
                    reason = welcome.reason,
                    "another member reports that this member was removed from the cluster"
                );
                self.handler.on_removed();
                Err(DialError::Removed)
            }
            peer::Rejection::Stopping => {
                Err(DialError::Unreachable("the member is stopping".into()))
            }
            rejection => {
                tracing::warn!(
                    peer = format_args!("{member:x}"),
                    %address,
                    ?rejection,
                    // Keep etcd's wording: the entrypoint script of Bitnami's image searches the
                    // log for it.
                    error = (rejection == peer::Rejection::Cluster).then_some("cluster ID mismatch"),
                    reason = welcome.reason,
                    our_cluster = format_args!("{:x}", self.identity.cluster_id),
                    their_cluster = format_args!("{:x}", welcome.cluster_id),
                    their_member = format_args!("{:x}", welcome.member),
                    "a peer rejected this member: check the peer URLs and the data directories"
                );
                Err(DialError::Unreachable(format!(
                    "refused ({rejection:?}): {}",
                    welcome.reason
                )))
            }
        }
    }
}
