//! Adapts the transport to openraft.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{EmptyNode, OptionalSend};

use super::Peers;
use super::append::{AppendClient, unreachable};
use super::ballot::Ballot;
use super::control::{self, method};
use super::peers::PeerLink;
use super::snapshot;
use crate::raft_types::{RaftVote, TypeConfig};
use crate::state_machine::SnapshotFiles;

/// Exponential backoff between reconnects. It starts short, because most outages are restarts.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Creates openraft's per-member clients.
pub(crate) struct NetworkFactory {
    pub(crate) peers: Arc<Peers>,
    pub(crate) ballot: Arc<Ballot>,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> PeerNetwork {
        let link = self.peers.link(target);
        PeerNetwork {
            append: AppendClient::new(link.clone()),
            link,
            ballot: self.ballot.clone(),
            is_replication: true,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &EmptyNode) -> PeerNetwork {
        PeerNetwork {
            is_replication: false,
            ..self.new_client(target, node).await
        }
    }
}

/// openraft's client for one member, with its own append connection.
pub(crate) struct PeerNetwork {
    append: AppendClient,
    link: Arc<PeerLink>,
    ballot: Arc<Ballot>,
    /// True for the replication client, false for the heartbeat client.
    is_replication: bool,
}

impl PeerNetwork {
    async fn control<M: prost::Message + Default>(
        &self,
        method: u32,
        request: &impl prost::Message,
        timeout: Duration,
    ) -> Result<M, RPCError<TypeConfig>> {
        let body = control::encode(request);
        let response = self
            .link
            .control(method, body, timeout)
            .await
            .map_err(unreachable)?;
        control::decode(response).map_err(unreachable)
    }
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotFiles;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let input = Box::pin(futures::stream::once(async { rpc }));
        let mut responses = self.append.stream(input).await?;
        responses
            .next()
            .await
            .ok_or_else(|| unreachable("the append got no response"))?
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>,
            RPCError<TypeConfig>,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let counters = &self.link.counters;
        let increment = u64::from(self.is_replication);
        let count = move |_: &RPCError<TypeConfig>| {
            counters
                .replication_failures
                .fetch_add(increment, Ordering::Relaxed);
        };
        let responses = self.append.stream(input);
        Box::pin(async move {
            Ok(responses
                .await
                .inspect_err(count)?
                .inspect_err(count)
                .boxed())
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = control::vote_request_to_message(&rpc);
        let response = self
            .ballot
            .request_vote(self.link.member, &request, vote_window(&option))
            .await
            .map_err(unreachable)?;
        control::vote_response_from_message(response).map_err(unreachable)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = control::vote_request_to_message(&rpc);
        let response = self
            .ballot
            .request_pre_vote(self.link.member, &request, vote_window(&option))
            .await
            .map_err(unreachable)?;
        control::vote_response_from_message(response).map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<TypeConfig, SnapshotFiles>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            sent = snapshot::send(&self.link, vote, snapshot) => sent,
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = control::transfer_request_to_message(&req);
        let timeout = self.link.dialer.timeouts.transfer;
        let response = self
            .control(method::TRANSFER_LEADER, &request, timeout)
            .await?;
        control::transfer_response_from_message(response).map_err(unreachable)
    }

    fn backoff(&self) -> Option<Backoff> {
        let delays = std::iter::successors(Some(BACKOFF_MIN), |delay| {
            Some((*delay * 2).min(BACKOFF_MAX))
        });
        Some(Backoff::new(delays))
    }
}

/// The time within which the votes of an election must be granted. See [`super::ballot`]. openraft
/// only logs its own timeout, and keeps waiting.
fn vote_window(option: &RPCOption) -> Duration {
    option.hard_ttl() * 49 / 50
}
