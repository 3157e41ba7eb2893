//! Makes connections to other members and introduces this one.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metastore_proto::peer;

use super::Connector;
use super::frame::{FrameReader, FrameWriter, MAGIC, PROTOCOL, split};
use crate::counters::Counters;
use crate::error::PeerError;
use crate::peers::{PeerAddress, PeerDirectory, PeerHandler};

/// Timeouts of peer connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// For a connection with the handshakes of TCP, TLS and our own: four round trips.
    pub(crate) connect: Duration,
    /// For the next sign of life of a member that was sent entries or a call, in addition to the round trip. It gives some while it
    /// receives them, and while its disk writes them.
    pub(crate) answer: Duration,
    /// Longest round trip between members that can elect a leader.
    pub(crate) round_trip_max: Duration,
    /// For the response to a leadership transfer, before which the target syncs its log.
    pub(crate) transfer: Duration,
    /// For the next sign of life of a snapshot transfer.
    pub(crate) snapshot_progress: Duration,
}

/// Ids of this member and of its cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Identity {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
}

/// A connection that was accepted by the member it was meant for.
pub(crate) struct Connection {
    pub(crate) reader: FrameReader,
    pub(crate) writer: FrameWriter,
}

/// Why there is no connection.
#[derive(Debug)]
pub(crate) enum DialError {
    /// The member does not respond, or another one responds at its address.
    Unreachable(String),
    /// This member was removed.
    Removed,
}

impl fmt::Display for DialError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(reason) => formatter.write_str(reason),
            Self::Removed => formatter.write_str("this member was removed from the cluster"),
        }
    }
}

impl std::error::Error for DialError {}

impl DialError {
    pub(crate) fn to_peer_error(&self, member: u64) -> PeerError {
        match self {
            Self::Unreachable(reason) => PeerError::Unreachable { member, reason: reason.clone() },
            Self::Removed => PeerError::Removed,
        }
    }
}

/// Makes connections; shared by everything that sends.
pub(crate) struct Dialer {
    pub(crate) identity: Identity,
    pub(crate) directory: Arc<dyn PeerDirectory>,
    pub(crate) handler: Arc<dyn PeerHandler>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) timeouts: Timeouts,
    /// Bytes of entries that a follower may be sent ahead of its responses.
    pub(crate) append_bytes_max: usize,
}

impl Dialer {
    /// How long this member may give no sign of life. Depends on its distance, as far as that is known.
    pub(crate) fn answer_timeout(&self, member: u64) -> Duration {
        let round_trip = self.counters.peer(member).round_trip();
        let round_trip = round_trip.unwrap_or(Duration::MAX);
        self.timeouts.answer + round_trip.min(self.timeouts.round_trip_max)
    }

    /// Connects to a member at the first of its present addresses that works.
    pub(crate) async fn dial(
        &self,
        member: u64,
        channel: peer::Channel,
    ) -> Result<Connection, DialError> {
        let counters = self.counters.peer(member);
        let result = self.try_addresses(member, channel).await;
        match &result {
            Ok(_) => {
                counters.connects.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                counters.connect_failures.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(
                    peer = format_args!("{member:x}"),
                    ?channel,
                    %error,
                    "cannot connect"
                );
            }
        }
        result
    }

    async fn try_addresses(
        &self,
        member: u64,
        channel: peer::Channel,
    ) -> Result<Connection, DialError> {
        if self.directory.is_removed(member) {
            return Err(DialError::Unreachable("the member was removed".into()));
        }
        let mut last = DialError::Unreachable("no address is known".into());
        for address in self.directory.addresses(member) {
            let attempt = self.try_address(member, channel, address.clone());
            last = match tokio::time::timeout(self.timeouts.connect, attempt).await {
                Ok(Ok(connection)) => return Ok(connection),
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
        Err(last)
    }

    async fn try_address(
        &self,
        member: u64,
        channel: peer::Channel,
        address: PeerAddress,
    ) -> Result<Connection, DialError> {
        let unreachable =
            |error: io::Error| DialError::Unreachable(self.connector.describe(&error));
        let stream = self.connector.connect(address.clone()).await.map_err(unreachable)?;
        let (mut reader, mut writer) = split(stream, self.counters.peer(member));
        writer.put_raw(MAGIC);
        writer.put(&peer::Hello {
            protocol: PROTOCOL,
            cluster_id: self.identity.cluster_id,
            sender: self.identity.member_id,
            target: member,
            channel: channel.into(),
        });
        writer.flush().await.map_err(unreachable)?;
        let welcome: peer::Welcome =
            reader.expect(self.timeouts.connect).await.map_err(unreachable)?;
        self.check_welcome(member, &address, &welcome)?;
        Ok(Connection { reader, writer })
    }

    fn check_welcome(
        &self,
        member: u64,
        address: &PeerAddress,
        welcome: &peer::Welcome,
    ) -> Result<(), DialError> {
        match welcome.refusal() {
            peer::Refusal::Accepted
                if welcome.member == member && welcome.cluster_id == self.identity.cluster_id =>
            {
                Ok(())
            }
            peer::Refusal::Removed => {
                tracing::error!(
                    peer = format_args!("{member:x}"),
                    reason = welcome.reason,
                    "another member reports that this member was removed from the cluster"
                );
                self.handler.removed();
                Err(DialError::Removed)
            }
            peer::Refusal::Stopping => Err(DialError::Unreachable("the member is stopping".into())),
            refusal => {
                tracing::warn!(
                    peer = format_args!("{member:x}"),
                    %address,
                    ?refusal,
                    reason = welcome.reason,
                    our_cluster = format_args!("{:x}", self.identity.cluster_id),
                    their_cluster = format_args!("{:x}", welcome.cluster_id),
                    their_member = format_args!("{:x}", welcome.member),
                    "a peer refuses this member: check the peer URLs and the data directories"
                );
                Err(DialError::Unreachable(format!("refused ({refusal:?}): {}", welcome.reason)))
            }
        }
    }
}
