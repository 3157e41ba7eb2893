//! Per-peer clients and state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use metastore_proto::{MemberId, peer};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::control::{self, method};
use super::dialer::Dialer;
use super::frame::Connection;
use super::rpc::RpcClient;
use crate::counters::PeerCounters;
use crate::error::{PeerError, ReadIndexError};
use crate::raft_types::{LogId, RaftVote, StoredMembership, vote_to_message};
use crate::status::ReadIndex;

/// Larger calls use a separate connection, so that a large value cannot delay a lease renewal.
const SMALL_CALL_BYTES_MAX: usize = 64 << 10;

/// State shared by all connections to one peer.
pub(crate) struct PeerLink {
    pub(crate) member: u64,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) counters: Arc<PeerCounters>,
    control: RpcClient,
    application: RpcClient,
    /// Like `application`, for large calls.
    large_calls: RpcClient,
    /// Idle append connections from earlier terms, each with the number of its last session.
    pub(crate) idle_append_connections: Mutex<Vec<(Connection, u64)>>,
    matched: Mutex<MatchedEntry>,
    /// Aborts the current append session, so that openraft can purge the entries that the session
    /// pins.
    pub(crate) abort_replication: Notify,
    /// The peer's nonce, if it is waiting for the leader to confirm its
    /// [recovery](crate::recovery).
    pub(crate) recovery_nonce: Mutex<Option<u64>>,
    /// Consecutive snapshots that the peer has rejected as corrupt.
    pub(crate) rejected_snapshots: AtomicU32,
}

/// The last entry that the peer acknowledged in this term (Raft's match index).
#[derive(Default)]
struct MatchedEntry {
    term: u64,
    index: Option<u64>,
}

impl PeerLink {
    /// Makes a control call. A timeout resets the connection, since it is probably dead.
    pub(crate) async fn control(
        &self,
        method: u32,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let result = self.control.call(method, body, timeout).await;
        if let Err(PeerError::TimedOut) = &result {
            self.control.reset();
        }
        result
    }

    /// Makes a control call that may time out although the connection works.
    pub(crate) async fn control_without_reset(
        &self,
        method: u32,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        self.control.call(method, body, timeout).await
    }

    pub(crate) fn progress_timeout(&self) -> Duration {
        self.dialer.progress_timeout(self.member)
    }

    pub(crate) fn record_matched(&self, term: u64, matched: Option<LogId>) {
        let index = matched.map(|log_id| log_id.index);
        let mut current = self.matched.lock();
        if current.term != term {
            *current = MatchedEntry { term, index };
        } else {
            current.index = current.index.max(index);
        }
    }

    pub(crate) fn reset_matched(&self) {
        self.matched.lock().index = None;
    }

    pub(crate) fn matched_index(&self, term: u64) -> Option<u64> {
        let matched = self.matched.lock();
        if matched.term == term {
            matched.index
        } else {
            None
        }
    }
}

/// The links to all peers contacted so far.
pub(crate) struct Peers {
    dialer: Arc<Dialer>,
    runtime: Handle,
    links: Mutex<BTreeMap<u64, Arc<PeerLink>>>,
}

impl Peers {
    /// Connection tasks run on `runtime`.
    pub(crate) fn new(dialer: Arc<Dialer>, runtime: Handle) -> Self {
        Self {
            dialer,
            runtime,
            links: Mutex::new(BTreeMap::new()),
        }
    }

    pub(crate) fn link(&self, member: u64) -> Arc<PeerLink> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(&member) {
            return link.clone();
        }
        let _runtime_guard = self.runtime.enter();
        let start = |channel| RpcClient::start(self.dialer.clone(), member, channel);
        let link = Arc::new(PeerLink {
            member,
            dialer: self.dialer.clone(),
            counters: self.dialer.counters.peer(member),
            control: start(peer::Channel::Control),
            application: start(peer::Channel::Application),
            large_calls: start(peer::Channel::Application),
            idle_append_connections: Mutex::default(),
            matched: Mutex::default(),
            abort_replication: Notify::new(),
            recovery_nonce: Mutex::default(),
            rejected_snapshots: AtomicU32::new(0),
        });
        links.insert(member, link.clone());
        link
    }

    /// Aborts replication to peers that lack the entry at `index`. They will need a snapshot.
    pub(crate) fn abort_replication_before(&self, index: u64, term: u64) {
        for link in self.links.lock().values() {
            if link.matched_index(term) < Some(index) {
                link.abort_replication.notify_waiters();
            }
        }
    }

    /// Drops all links, and with them the idle connections.
    pub(crate) fn close(&self) {
        self.links.lock().clear();
    }

    /// Takes the peers that are waiting for a recovery confirmation, with their nonces.
    pub(crate) fn take_recovering(&self) -> Vec<(u64, u64)> {
        let links = self.links.lock();
        links
            .values()
            .filter_map(|link| Some((link.member, link.recovery_nonce.lock().take()?)))
            .collect()
    }

    /// Drops the links to removed members.
    pub(crate) fn prune_removed(&self) {
        self.links
            .lock()
            .retain(|member, _| !self.dialer.resolver.is_removed(MemberId(*member)));
    }

    pub(crate) async fn call(
        &self,
        member: u64,
        method: u32,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let link = self.link(member);
        let client = if body.len() > SMALL_CALL_BYTES_MAX {
            &link.large_calls
        } else {
            &link.application
        };
        client.call(method, body, timeout).await
    }

    /// Pings a peer. If the peer reports that this member was removed, the application's handler is
    /// notified.
    pub(crate) async fn ping(&self, member: u64) {
        let link = self.link(member);
        let timeout = link.progress_timeout();
        if let Err(error) = link.control(method::PING, Bytes::new(), timeout).await {
            tracing::debug!(peer = format_args!("{member:x}"), %error, "no response to a ping");
        }
    }

    /// See [`crate::PeerResolver::seeds`].
    pub(crate) fn seeds(&self) -> impl Iterator<Item = u64> {
        self.dialer.resolver.seeds().into_iter().map(|seed| seed.0)
    }

    /// Whether `voter` has also detected the exit of the leader named in `request`.
    pub(crate) async fn confirms_leader_loss(
        &self,
        voter: u64,
        request: &peer::LeaderLossRequest,
    ) -> bool {
        let link = self.link(voter);
        let body = control::encode(request);
        let timeout = link.progress_timeout();
        let response = link.control(method::LEADER_LOSS, body, timeout).await;
        let response = response.map(control::decode::<peer::LeaderLossResponse>);
        response.is_ok_and(|response| response.is_ok_and(|response| response.is_lost))
    }

    /// Returns whether a quorum confirms the leader that holds `vote`.
    pub(crate) async fn quorum_confirms(
        &self,
        membership: &StoredMembership,
        vote: RaftVote,
        method: u32,
        timeout: Duration,
    ) -> bool {
        let body = control::encode(&vote_to_message(&vote));
        let leader = vote.leader_id.voted_for;
        let confirm = async |voter| {
            let link = self.link(voter);
            // The voter may just have a slow disk.
            let response = link
                .control_without_reset(method, body.clone(), timeout)
                .await;
            let response: peer::ConfirmLeaderResponse = control::decode(response.ok()?).ok()?;
            response.is_confirmed.then_some(voter)
        };
        let others = membership.voter_ids().filter(|voter| *voter != leader);
        let mut responses: FuturesUnordered<_> = others.map(confirm).collect();

        let mut confirmed_by = vec![leader];
        let is_quorum = |confirmed_by: &[u64]| {
            let mut configurations = membership.membership().get_joint_config().iter();
            configurations.all(|voters| {
                let count = voters.iter().filter(|id| confirmed_by.contains(id)).count();
                count > voters.len() / 2
            })
        };

        while !is_quorum(&confirmed_by) {
            match responses.next().await {
                Some(response) => confirmed_by.extend(response),
                None => return false,
            }
        }
        true
    }

    pub(crate) async fn read_index(
        &self,
        leader: u64,
        timeout: Duration,
    ) -> Result<ReadIndex, ReadIndexError> {
        let link = self.link(leader);
        // The leader may just be distant or busy.
        let response = link.control_without_reset(method::READ_INDEX, Bytes::new(), timeout);
        match response.await {
            Ok(body) => control::decode(body)
                .map_err(|_| ReadIndexError::NoLeader)
                .and_then(control::read_index_from_message),
            Err(PeerError::Stopped) => Err(ReadIndexError::Stopped),
            Err(PeerError::Unreachable { .. } | PeerError::Removed) => {
                Err(ReadIndexError::NoLeader)
            }
            Err(_) => Err(ReadIndexError::TimedOut),
        }
    }
}
