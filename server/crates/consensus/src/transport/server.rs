//! Accepts peer connections.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use metastore_proto::{MemberId, peer};
use tokio::sync::oneshot;

use super::append::serve_appends;
use super::control::{self, ControlService, method};
use super::dialer::Dialer;
use super::frame::{Connection, FrameWriter, PROTOCOL_VERSION, split};
use super::leader_loss::LeaderLossDetector;
use super::rpc::{CallHandler, serve_calls};
use super::snapshot::SnapshotService;
use super::{InboundStream, Listener, Negotiation};
use crate::apply::RaftNode;
use crate::apply_backlog::ApplyBacklog;
use crate::invariants::Invariants;
use crate::leadership::ContactTracker;
use crate::recovery::RecoveryGate;

/// How long a connection may take to identify itself.
const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum concurrent handshakes. The oldest are evicted, so that idle clients cannot lock out
/// peers.
const NEGOTIATIONS_MAX: usize = 1024;
/// Delay after a failed accept, most likely due to file descriptor exhaustion.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) struct PeerServer {
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) invariants: Arc<Invariants>,
    pub(crate) recovery: Arc<RecoveryGate>,
    pub(crate) raft: RaftNode,
    pub(crate) contact: Arc<ContactTracker>,
    pub(crate) backlog: ApplyBacklog,
    pub(crate) control: Arc<ControlService>,
    pub(crate) snapshots: SnapshotService,
    pub(crate) leader_loss: LeaderLossDetector,
}

impl PeerServer {
    /// Runs the accept loop for the lifetime of the runtime.
    pub(crate) async fn accept(self: Arc<Self>, mut listener: Box<dyn Listener>) {
        // One channel sender per connection that is still negotiating. Dropping the sender cancels
        // the negotiation.
        let mut negotiating = VecDeque::with_capacity(NEGOTIATIONS_MAX);
        loop {
            evict_negotiations(&mut *listener, &mut negotiating).await;
            let negotiation = match listener.accept().await {
                Ok(negotiation) => negotiation,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a peer connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };

            if negotiating.len() == NEGOTIATIONS_MAX {
                negotiating.pop_front();
            }
            let (eviction_handle, evicted) = oneshot::channel();
            negotiating.push_back(eviction_handle);

            let server = self.clone();
            tokio::spawn(async move {
                let identified = tokio::select! {
                    identified = server.negotiate(negotiation) => identified,
                    _ = evicted => None,
                };
                if let Some((identified, is_encrypted)) = identified {
                    server.serve(identified, is_encrypted).await;
                }
            });
        }
    }

    /// Detects the protocol and performs the handshake. Also returns whether the connection uses
    /// TLS.
    async fn negotiate(&self, negotiation: Negotiation) -> Option<(IdentifiedConnection, bool)> {
        let negotiated = tokio::time::timeout(NEGOTIATION_TIMEOUT, negotiation).await;
        let InboundStream {
            stream,
            is_encrypted,
        } = negotiated.ok()?.ok()??;
        // Per-peer traffic counters are attached only after the `Hello` has identified the peer.
        let identified = self.handshake(split(stream, Arc::default())).await?;
        Some((identified, is_encrypted))
    }

    async fn handshake(&self, connection: Connection) -> Option<IdentifiedConnection> {
        let Connection {
            mut reader,
            mut writer,
        } = connection;
        let hello = reader.read_hello(NEGOTIATION_TIMEOUT).await.ok()?;
        self.respond_to_hello(&hello, &mut writer).await?;
        // The connection would outlive a fork that was found while the response was being sent.
        if self.dialer.forks.has_forked(hello.sender) {
            return None;
        }
        let counters = self.dialer.counters.peer(hello.sender);
        reader.set_counters(counters.clone());
        writer.set_counters(counters);
        Some(IdentifiedConnection {
            connection: Connection { reader, writer },
            sender: hello.sender,
            channel: hello.channel(),
        })
    }

    /// Responds to a `Hello`. Returns `None` if the connection is rejected or broken.
    async fn respond_to_hello(&self, hello: &peer::Hello, writer: &mut FrameWriter) -> Option<()> {
        let (rejection, reason) = self.validate_hello(hello);
        if rejection != peer::Rejection::Accepted {
            self.dialer
                .counters
                .connections_rejected
                .fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                sender = format_args!("{:x}", hello.sender),
                their_cluster = format_args!("{:x}", hello.cluster_id),
                our_cluster = format_args!("{:x}", self.dialer.identity.cluster_id),
                // Keep etcd's wording: Bitnami's entrypoint script searches the log for it.
                error = (rejection == peer::Rejection::Target)
                    .then_some("ignored streaming request; ID mismatch"),
                reason,
                "rejected a peer connection"
            );
        }

        writer.put(&peer::Welcome {
            rejection: rejection.into(),
            reason,
            protocol: PROTOCOL_VERSION,
            cluster_id: self.dialer.identity.cluster_id,
            member: self.dialer.identity.member_id,
            history: self.dialer.forks.marker(),
        });
        writer.flush_within(NEGOTIATION_TIMEOUT).await.ok()?;

        if rejection != peer::Rejection::Accepted {
            writer.close().await;
            return None;
        }
        Some(())
    }

    /// Validates a `Hello`. Unknown senders are accepted, because the local member list may be out
    /// of date.
    fn validate_hello(&self, hello: &peer::Hello) -> (peer::Rejection, String) {
        let identity = self.dialer.identity;
        let is_removed = self.dialer.resolver.is_removed(MemberId(hello.sender));
        if hello.protocol != PROTOCOL_VERSION {
            let reason =
                format!("the dialed member uses version {PROTOCOL_VERSION} of the peer protocol");
            (peer::Rejection::Protocol, reason)
        } else if hello.cluster_id != identity.cluster_id {
            let reason = format!(
                "the dialed member belongs to cluster {:x}",
                identity.cluster_id
            );
            (peer::Rejection::Cluster, reason)
        } else if let Some(fork) = self.dialer.forks.check(hello.sender, &hello.history)
            // `--force-new-cluster` forks the history and removes the other members, which should
            // exit. But a restore gives its members IDs that the old cluster may have removed.
            && !(is_removed && fork.has_common_past)
        {
            (peer::Rejection::History, fork.to_string())
        } else if is_removed {
            let reason = format!("member {:x} was removed", hello.sender);
            (peer::Rejection::Removed, reason)
        } else if hello.target != identity.member_id {
            let reason = format!(
                "the dialed address belongs to member {:x}",
                identity.member_id
            );
            (peer::Rejection::Target, reason)
        } else if peer::Channel::try_from(hello.channel).is_err() {
            (peer::Rejection::Protocol, "unknown channel".into())
        } else {
            (peer::Rejection::Accepted, String::new())
        }
    }

    /// Serves a connection that a peer has opened.
    async fn serve(self: Arc<Self>, identified: IdentifiedConnection, is_encrypted: bool) {
        let sender = identified.sender;
        match identified.channel {
            peer::Channel::Unspecified => {
                // A member opens its standby connections as soon as it starts, so a leader need not
                // wait out its backoff. Fails only when the core has stopped.
                let _ = self.raft.trigger().reset_backoff([sender]).await;
                if let Some(assigned) = self.wait_for_channel(identified.connection, sender).await {
                    self.serve_channel(assigned).await;
                }
            }
            peer::Channel::Reverse => {
                let connection = identified.connection;
                self.dialer
                    .accept_reverse(sender, connection, is_encrypted)
                    .await;
            }
            _ => self.serve_channel(identified).await,
        }
    }

    /// Waits until `sender` assigns a channel to an idle connection, with another `Hello`. That is
    /// either a standby connection that it has opened, or a reverse connection that this member has
    /// opened to it. Returns `None` if the connection is rejected or closes.
    pub(crate) async fn wait_for_channel(
        &self,
        mut connection: Connection,
        sender: u64,
    ) -> Option<IdentifiedConnection> {
        let hello = connection.reader.next::<peer::Hello>().await.ok()??;
        if hello.sender != sender {
            return None;
        }
        self.respond_to_hello(&hello, &mut connection.writer)
            .await?;
        Some(IdentifiedConnection {
            connection,
            sender,
            channel: hello.channel(),
        })
    }

    /// Handles the requests on a connection until it closes.
    pub(crate) async fn serve_channel(self: Arc<Self>, identified: IdentifiedConnection) {
        let IdentifiedConnection {
            connection,
            sender,
            channel,
        } = identified;

        match channel {
            peer::Channel::Append => {
                self.leader_loss.on_connect(sender);
                let raft = self.raft.clone();
                let contact = self.contact.clone();
                serve_appends(
                    connection,
                    raft,
                    contact,
                    &self.backlog,
                    &self.invariants,
                    &self.recovery,
                )
                .await;
                self.leader_loss.on_disconnect(sender).await;
            }
            peer::Channel::Snapshot => self.snapshots.serve(sender, connection).await,
            peer::Channel::Control => serve_calls(connection, self.control_handler(sender)).await,
            peer::Channel::Application => {
                serve_calls(connection, self.application_handler(sender)).await;
            }
            // Only the first `Hello` of a connection may name these.
            peer::Channel::Unspecified | peer::Channel::Reverse => {}
        }
    }

    fn control_handler(self: &Arc<Self>, sender: u64) -> CallHandler {
        let server = self.clone();
        Arc::new(move |method, body| {
            let server = server.clone();
            async move {
                // The sender may have been removed since it connected.
                if server.dialer.resolver.is_removed(MemberId(sender)) {
                    return peer::call_response::Result::Removed(true);
                }
                to_call_result(match method {
                    method::LEADER_LOSS => control::decode(body).map(|request| {
                        let is_lost = server.leader_loss.confirms_leader_loss(&request);
                        control::encode(&peer::LeaderLossResponse { is_lost })
                    }),
                    _ => server.control.call(method, body).await,
                })
            }
            .boxed()
        })
    }

    fn application_handler(self: &Arc<Self>, sender: u64) -> CallHandler {
        let handler = self.dialer.handler.clone();
        let resolver = self.dialer.resolver.clone();
        Arc::new(move |method, body| {
            if resolver.is_removed(MemberId(sender)) {
                return futures::future::ready(peer::call_response::Result::Removed(true)).boxed();
            }
            handler
                .call(MemberId(sender), method, body)
                .map(to_call_result)
                .boxed()
        })
    }
}

/// While the process is at its connection limit, closes the oldest connections that have not
/// completed the handshake, because they may belong to idle clients.
async fn evict_negotiations(
    listener: &mut dyn Listener,
    negotiations: &mut VecDeque<oneshot::Sender<Infallible>>,
) {
    while listener.wait_for_capacity().now_or_never().is_none() {
        negotiations.retain(|negotiation| !negotiation.is_closed());
        if negotiations.is_empty() {
            return;
        }
        negotiations.drain(..negotiations.len().div_ceil(2));
        // Let the evicted tasks close their connections.
        tokio::task::yield_now().await;
    }
}

fn to_call_result(result: Result<bytes::Bytes, impl ToString>) -> peer::call_response::Result {
    match result {
        Ok(body) => peer::call_response::Result::Body(body),
        Err(error) => peer::call_response::Result::Error(error.to_string()),
    }
}

/// A connection whose `Hello` was accepted.
pub(crate) struct IdentifiedConnection {
    connection: Connection,
    sender: u64,
    channel: peer::Channel,
}
