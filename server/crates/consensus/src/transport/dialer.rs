//! Dials peers and performs the handshake.
//!
//! A failover needs additional connections, and opening them may be impossible by then: DNS may be
//! down, or a firewall may pass only established connections. So each member keeps standby
//! connections to every peer. A standby connection's first `Hello` names no channel. A second
//! `Hello` assigns the channel, and the reply proves that the connection still works.
//!
//! While a peer cannot be dialed, [reverse connections](super::reverse) take the place of new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use metastore_proto::{MemberId, peer};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Connector;
use super::frame::{Connection, MAGIC, PROTOCOL_VERSION, split};
use super::reverse::ReversePool;
use crate::counters::Counters;
use crate::error::PeerError;
use crate::fork_guard::ForkGuard;
use crate::peers::{PeerAddress, PeerHandler, PeerResolver};
use crate::recovery::StorageHealth;

/// Standby connections per peer: for entries, heartbeats, control calls, large calls and a
/// snapshot.
pub(crate) const STANDBY_CONNECTIONS: usize = 5;
/// How long to wait for a standby connection before racing a new connection against it.
const STANDBY_HEAD_START: Duration = Duration::from_millis(250);

/// What the logs show as the address of a peer that is reached over a reverse connection.
const REVERSE_ADDRESS: &str = "(inbound connection)";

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

/// The standby connections to one peer.
#[derive(Default)]
pub(crate) struct StandbyPool {
    open: Vec<(PeerAddress, Connection)>,
    /// See [`Dialer::take_standby_failure`].
    has_failed: bool,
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
    pub(crate) forks: Arc<ForkGuard>,
    pub(crate) resolver: Arc<dyn PeerResolver>,
    pub(crate) handler: Arc<dyn PeerHandler>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) timeouts: Timeouts,
    /// Maximum unacknowledged entry bytes per follower.
    pub(crate) append_bytes_max: usize,
    /// See [`crate::ConsensusOptions::advertises_only_tls`].
    pub(crate) advertises_only_tls: bool,
    /// Standby connections, by member ID.
    pub(crate) standby: Mutex<BTreeMap<u64, StandbyPool>>,
    /// The reverse connections that peers have offered, by member ID.
    pub(crate) reverse: Mutex<BTreeMap<u64, Arc<ReversePool>>>,
}

impl Dialer {
    /// How long a peer may stay silent, allowing for its measured round-trip time.
    pub(crate) fn progress_timeout(&self, member: u64) -> Duration {
        let round_trip = self.counters.peer(member).round_trip();
        let round_trip = round_trip.unwrap_or(Duration::MAX);
        self.timeouts.progress + round_trip.min(self.timeouts.round_trip_max)
    }

    /// Connects to a member, using a standby connection, the first address that works, or else a
    /// reverse connection.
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

    /// Replenishes the standby connections to a member. While dialing it fails, tries at least
    /// once, to find out when the reverse connections are no longer needed.
    pub(crate) async fn refill_standby(&self, member: u64) {
        while self.with_standby(member, |pool| pool.open.len()) < STANDBY_CONNECTIONS
            || self.reverse_pool(member).is_dial_failing()
        {
            if self.open_standby(member).await.is_err() {
                return;
            }
        }
    }

    /// Dials a new standby connection. If the pool is full, it replaces the oldest.
    async fn open_standby(&self, member: u64) -> Result<(), DialError> {
        let connection = self
            .try_addresses(member, peer::Channel::Unspecified)
            .await?;
        self.with_standby(member, |pool| {
            if pool.open.len() == STANDBY_CONNECTIONS {
                pool.open.remove(0);
            }
            pool.open.push(connection);
        });
        Ok(())
    }

    /// Whether a standby connection to the member has failed, or has been slow to respond, since
    /// the last call.
    pub(crate) fn take_standby_failure(&self, member: u64) -> bool {
        self.with_standby(member, |pool| std::mem::take(&mut pool.has_failed))
    }

    /// Closes the standby connections to members other than `peers`, the idle reverse connections
    /// of members that are no longer listed, and plaintext reverse connections if they are no
    /// longer allowed.
    pub(crate) fn close_unwanted_connections(&self, peers: &BTreeSet<u64>) {
        self.standby
            .lock()
            .retain(|member, _| peers.contains(member));

        let requires_encryption = self.requires_encryption();
        self.reverse.lock().retain(|member, pool| {
            if requires_encryption {
                pool.close_plaintext();
            }
            let is_wanted = peers.contains(member) || self.is_listed(*member);
            if !is_wanted {
                self.counters.peer(*member).set_dial_failing(false);
            }
            is_wanted
        });
    }

    /// Calls `access` with the open standby connections to a member.
    fn with_standby<T>(&self, member: u64, access: impl FnOnce(&mut StandbyPool) -> T) -> T {
        let mut standby = self.standby.lock();
        let pool = standby.entry(member).or_default();
        pool.open.retain_mut(|(_, connection)| connection.is_idle());
        access(pool)
    }

    pub(crate) fn reverse_pool(&self, member: u64) -> Arc<ReversePool> {
        let mut pools = self.reverse.lock();
        let new_pool = || Arc::new(ReversePool::new(self.counters.peer(member)));
        pools.entry(member).or_insert_with(new_pool).clone()
    }

    /// Keeps a reverse connection that `member` has offered, or closes it if this member must not
    /// send over it.
    pub(crate) async fn accept_reverse(
        &self,
        member: u64,
        connection: Connection,
        is_encrypted: bool,
    ) {
        if !self.is_listed(member) || (self.requires_encryption() && !is_encrypted) {
            return;
        }

        // Earlier dials may have failed only because the peer was down. Its offer shows that it is
        // running now, so dial it again.
        let pool = self.reverse_pool(member);
        let dial_again = async {
            if pool.is_dial_failing() {
                let timeout = self.timeouts.round_trip_max;
                let _ = tokio::time::timeout(timeout, self.open_standby(member)).await;
            }
        };

        if pool.reason_for_use().is_some() {
            // Senders may be waiting for this connection.
            pool.add(connection, is_encrypted);
            dial_again.await;
        } else {
            // Dial before adding the connection. If the dial succeeds, no sender can pick the
            // reverse connection, so a healthy cluster never uses one.
            dial_again.await;
            pool.add(connection, is_encrypted);
        }
    }

    /// Whether `member` is another member of the cluster, as far as this member knows.
    fn is_listed(&self, member: u64) -> bool {
        member != self.identity.member_id
            && !self.resolver.is_removed(MemberId(member))
            && !self.resolver.addresses(MemberId(member)).is_empty()
    }

    /// Whether plaintext reverse connections must be rejected. That is the case if all peer URLs of
    /// this member use TLS, or if the member does not know its URLs. A genuine peer has no
    /// plaintext URL to dial then, even if a listener still accepts plaintext.
    fn requires_encryption(&self) -> bool {
        let addresses = self.resolver.addresses(MemberId(self.identity.member_id));
        self.advertises_only_tls || addresses.iter().all(PeerAddress::is_encrypted)
    }

    async fn activate_or_connect(
        &self,
        member: u64,
        channel: peer::Channel,
    ) -> Result<Connection, DialError> {
        let connect = self.connect(member, channel).boxed();
        let standby = self.with_standby(member, |pool| pool.open.pop());
        let Some((address, connection)) = standby else {
            return connect.await;
        };
        if self.resolver.is_removed(MemberId(member)) {
            drop(connection);
            return connect.await;
        }

        let address = address.to_string();
        let timeout = self.progress_timeout(member);
        let mut activate = self
            .handshake(member, channel, &address, connection, timeout)
            .boxed();
        let result = tokio::time::timeout(STANDBY_HEAD_START, &mut activate).await;
        if !matches!(result, Ok(Ok(_))) {
            self.with_standby(member, |pool| pool.has_failed = true);
        }

        match result {
            Ok(Err(DialError::Unreachable(_))) => connect.await,
            Ok(result) => result,
            Err(_) => Ok(select_ok([activate, connect]).await?.0),
        }
    }

    /// Dials the member. If an earlier dial has failed, tries the reverse connections at the same
    /// time, because a dial that a firewall drops takes seconds to time out.
    async fn connect(&self, member: u64, channel: peer::Channel) -> Result<Connection, DialError> {
        let pool = self.reverse_pool(member);
        let mut reverse = std::pin::pin!(self.activate_reverse(&pool, member, channel));
        let dial_error = tokio::select! {
            biased;
            result = self.try_addresses(member, channel) => match result {
                Ok((_, connection)) => return Ok(connection),
                Err(DialError::Removed) => return Err(DialError::Removed),
                Err(error) => error,
            },
            result = &mut reverse => return result,
        };

        // Other senders may have taken all idle reverse connections. Wait for the peer to open
        // another one. But if no reverse connection is open at all, the peer is down, and the
        // caller should learn that at once.
        let is_down = || (pool.is_empty() || !pool.is_dial_failing()).then_some(());
        tokio::select! {
            biased;
            result = reverse => result,
            () = pool.wait_for(is_down) => Err(dial_error),
            () = tokio::time::sleep(self.progress_timeout(member)) => Err(dial_error),
        }
    }

    /// Waits until a reverse connection may be used, and assigns it a channel. Tries further ones
    /// if that fails.
    async fn activate_reverse(
        &self,
        pool: &Arc<ReversePool>,
        member: u64,
        channel: peer::Channel,
    ) -> Result<Connection, DialError> {
        // The member list may have changed since the connection was offered.
        let take = || {
            if !pool.is_dial_failing() || !self.is_listed(member) {
                return None;
            }
            pool.take(self.requires_encryption())
        };

        loop {
            let connection = pool.wait_for(take).await;
            let timeout = self.progress_timeout(member);
            let handshake = self.handshake(member, channel, REVERSE_ADDRESS, connection, timeout);
            match handshake.await {
                Ok(connection) => {
                    pool.record_response();
                    return Ok(connection);
                }
                Err(DialError::Removed) => return Err(DialError::Removed),
                Err(DialError::Unreachable(_)) => {}
            }
        }
    }

    /// Opens a new connection to the first of the member's addresses that works. The outcome
    /// decides whether the member's reverse connections may be used.
    pub(crate) async fn try_addresses(
        &self,
        member: u64,
        channel: peer::Channel,
    ) -> Result<(PeerAddress, Connection), DialError> {
        if self.resolver.is_removed(MemberId(member)) {
            return Err(DialError::Unreachable("the member was removed".into()));
        }

        let started_at = Instant::now();
        let mut last_error = "no address is known".to_owned();
        for address in self.resolver.addresses(MemberId(member)) {
            let attempt = self.try_address(member, channel, address.clone());
            last_error = match tokio::time::timeout(self.timeouts.connect, attempt).await {
                Ok(Ok(connection)) => {
                    if self.reverse_pool(member).record_dial_success() {
                        tracing::info!(
                            "remote-peer-id" = format_args!("{member:x}"),
                            %address,
                            "a peer can be dialed again"
                        );
                    }
                    return Ok((address, connection));
                }
                Ok(Err(DialError::Removed)) => return Err(DialError::Removed),
                Ok(Err(DialError::Unreachable(reason))) => format!("{address}: {reason}"),
                Err(_) => format!("{address}: no response within {:?}", self.timeouts.connect),
            };
        }

        self.reverse_pool(member)
            .record_dial_failure(started_at, &last_error);
        Err(DialError::Unreachable(last_error))
    }

    async fn try_address(
        &self,
        member: u64,
        channel: peer::Channel,
        address: PeerAddress,
    ) -> Result<Connection, DialError> {
        let stream = self.connector.connect(address.clone()).await;
        let stream = stream.map_err(|error| self.unreachable(&error))?;
        let mut connection = split(stream, self.counters.peer(member));
        connection.writer.put_raw(MAGIC);
        let address = address.to_string();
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
        address: &str,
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
            history: self.forks.marker(),
        });
        writer.flush_within(timeout).await.map_err(unreachable)?;
        let welcome: peer::Welcome = reader.next_within(timeout).await.map_err(unreachable)?;
        self.check_welcome(member, address, &welcome)?;
        Ok(Connection { reader, writer })
    }

    fn check_welcome(
        &self,
        member: u64,
        address: &str,
        welcome: &peer::Welcome,
    ) -> Result<(), DialError> {
        let is_member = welcome.member == member && welcome.cluster_id == self.identity.cluster_id;
        if is_member
            && let Some(fork) = self.forks.check(member, &welcome.history)
            && !(welcome.rejection() == peer::Rejection::Removed && fork.has_common_past)
        {
            return Err(DialError::Unreachable(fork.to_string()));
        }

        match welcome.rejection() {
            peer::Rejection::Accepted if is_member => Ok(()),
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
