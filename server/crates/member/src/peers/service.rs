//! Handles calls from peers: forwarded proposals, leases, membership changes and hashes.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use metastore_consensus::{HandlerError, PeerHandler};
use metastore_keyspace::HashPace;
use metastore_network::stream::{BoxedStream, PeekedStream};
use metastore_proto::internal::MembershipCommand;
use metastore_proto::peer::{LeaseRenewRequest, LeaseTtlRequest, PeerHashKvRequest};
use metastore_proto::{LogIndex, MemberId, version};
use metastore_raft_client::{
    LeaderCallError, LeaderOnlyHandler, LeaderOnlyRequest, PeerCall, PeerResponse, ProposeResponse,
    decode_proposal,
};
use prost::Message;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::Member;
use crate::state_machine::decode_command;

/// Events from consensus that make the process exit.
#[derive(Debug)]
pub enum PeerEvent {
    /// This member was removed from the cluster.
    Removed,
    /// Consensus failed. Exit with an error.
    Fatal(String),
}

/// Serves peer calls. Calls that arrive before [`Self::serve`] are rejected.
pub struct PeerService {
    /// Weak to break the cycle member → consensus → service.
    member: OnceLock<Weak<Member>>,
    /// Runs the calls that are too slow for the Raft thread.
    runtime: Handle,
    events: mpsc::Sender<PeerEvent>,
    http: mpsc::Sender<BoxedStream>,
}

impl PeerService {
    /// Creates a service that reports to `events` and passes connections that do not speak the peer
    /// protocol to `http`. Slow calls run on the current runtime.
    pub fn new(events: mpsc::Sender<PeerEvent>, http: mpsc::Sender<BoxedStream>) -> Self {
        Self {
            member: OnceLock::new(),
            runtime: Handle::current(),
            events,
            http,
        }
    }

    /// Starts serving calls for `member`.
    pub fn serve(&self, member: &Arc<Member>) {
        // Cannot fail: startup calls this only once.
        let _ = self.member.set(Arc::downgrade(member));
    }
}

async fn handle_as_leader<Req: LeaderOnlyRequest>(
    handler: &impl LeaderOnlyHandler<Req>,
    body: Bytes,
) -> Result<Bytes, HandlerError> {
    let request = Req::decode(body)?;
    Ok(PeerResponse::encode_result(handler.handle(&request).await))
}

async fn dispatch(
    member: Arc<Member>,
    from: MemberId,
    call: PeerCall,
    body: Bytes,
) -> Result<Bytes, HandlerError> {
    match call {
        PeerCall::Ping => Ok(member.replication.peer_health.handle_ping(from)),
        PeerCall::ServerVersion => Ok(Bytes::from_static(version::ETCD_VERSION.as_bytes())),
        PeerCall::Status => Ok(PeerResponse::encode_result(
            member.status().map_err(LeaderCallError::from),
        )),
        PeerCall::RecentMetricsAndEvents => {
            let seconds: [u8; 4] = body[..].try_into().map_err(|_| "invalid body length")?;
            let recent = member.local_overview(u32::from_be_bytes(seconds));
            Ok(recent.to_string().into())
        }
        PeerCall::Defragment => {
            let result = member.defragment().await;
            Ok(PeerResponse::encode_result(
                result.map_err(LeaderCallError::from),
            ))
        }
        PeerCall::RepairSource => {
            Ok(serde_json::to_vec(&member.report_as_repair_source().await)?.into())
        }
        PeerCall::PrepareForRemoval => {
            member.prepare_for_removal().await;
            Ok(Bytes::new())
        }
        PeerCall::MoveLeader => {
            let target: [u8; 8] = body[..].try_into().map_err(|_| "invalid body length")?;
            let result = member
                .move_leader(MemberId(u64::from_be_bytes(target)))
                .await;
            Ok(PeerResponse::encode_result(
                result.map_err(LeaderCallError::from),
            ))
        }
        PeerCall::HashKv | PeerCall::BackgroundHashKv => {
            let request = PeerHashKvRequest::decode(body)?;
            if request.applied_index > 0 {
                member
                    .replication
                    .wait_applied(LogIndex(request.applied_index))
                    .await?;
            }

            let pace = if call == PeerCall::BackgroundHashKv {
                HashPace::Background
            } else {
                HashPace::Full
            };
            let hash = member.keyspace.paced_hash_kv(request.revision, pace).await;
            let hash = hash.map(|(hash, _)| member.keyspace.hash_response(&hash));
            Ok(PeerResponse::encode_result(
                hash.map_err(LeaderCallError::from),
            ))
        }
        PeerCall::Propose => {
            let (term, command) = decode_proposal(body)?;
            // Validate before proposing: a committed entry that cannot be applied would make every
            // member crash-loop.
            if decode_command(command.clone())?.request.is_none() {
                return Err("this version does not support the command".into());
            }
            let consensus = &member.replication.consensus;
            let outcome = consensus.propose_in_term(command, term).await;
            Ok(ProposeResponse::encode(&outcome))
        }
        PeerCall::LeaseRenew => {
            handle_as_leader::<LeaseRenewRequest>(&*member.keyspace, body).await
        }
        PeerCall::LeaseTimeToLive => {
            handle_as_leader::<LeaseTtlRequest>(&*member.keyspace, body).await
        }
        PeerCall::ChangeMembership => handle_as_leader::<MembershipCommand>(&*member, body).await,
    }
}

impl PeerHandler for PeerService {
    fn call(
        &self,
        from: MemberId,
        method: u32,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, HandlerError>> {
        let member = self.member.get().and_then(Weak::upgrade);
        let runtime = self.runtime.clone();
        Box::pin(async move {
            let call = PeerCall::from_number(method)
                .ok_or_else(|| format!("this version does not support the call {method}"))?;
            let member = member.ok_or("this member is still starting")?;

            let response = async move {
                // Concurrent calls per connection are limited, so free the slot once the caller has
                // timed out.
                let timeout = match call {
                    PeerCall::Defragment | PeerCall::HashKv | PeerCall::BackgroundHashKv => {
                        Duration::MAX
                    }
                    _ => member.replication.request_timeout(),
                };
                tokio::time::timeout(timeout, dispatch(member, from, call, body))
                    .await
                    .map_err(|_| format!("no response to {call:?} within {timeout:?}"))?
            };

            match call {
                PeerCall::Ping | PeerCall::ServerVersion | PeerCall::Propose => response.await,
                // These read the store or take locks, which would delay heartbeats on the Raft
                // thread.
                PeerCall::Status
                | PeerCall::RecentMetricsAndEvents
                | PeerCall::Defragment
                | PeerCall::RepairSource
                | PeerCall::PrepareForRemoval
                | PeerCall::MoveLeader
                | PeerCall::LeaseRenew
                | PeerCall::LeaseTimeToLive
                | PeerCall::ChangeMembership => runtime.spawn(response).await?,
                // A hash reads the whole store and changes nothing, so it is cancelled when its
                // caller is gone.
                PeerCall::HashKv | PeerCall::BackgroundHashKv => {
                    AbortOnDropHandle::new(runtime.spawn(response)).await?
                }
            }
        })
    }

    fn handle_non_peer_connection(&self, first: Bytes, stream: metastore_consensus::BoxedStream) {
        // If the queue is full, shed the connection.
        let _ = self
            .http
            .try_send(Box::new(PeekedStream::new(first, stream)));
    }

    fn on_removed(&self) {
        // If the queue is full, the process is already exiting.
        let _ = self.events.try_send(PeerEvent::Removed);
    }

    fn on_fatal_error(&self, message: String) {
        let _ = self.events.try_send(PeerEvent::Fatal(message));
    }
}
