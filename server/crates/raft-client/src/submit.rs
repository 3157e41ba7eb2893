//! Proposes commands, forwarding them to the leader if necessary, and waits for their results.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use metastore_consensus::{AppliedTerm, ProposeError};
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::{Command, command::Request};
use metastore_proto::{MemberId, RequestError};
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::traces;
use prost::Message;
use tokio::time::Instant;

use super::peer_call::encode_proposal;
use super::pending_requests::PendingRequest;
use super::{PeerCall, ProposeResponse, Replication, TERM_POLL_INTERVAL, command_size};

tokio::task_local! {
    static IS_ABANDONED: ();
}

/// Runs the rest of a request whose client is gone, to learn its outcome. If the request's command
/// is already in flight, this waits for its result. A command that has not been proposed yet fails
/// with `NotProposed`.
pub async fn without_new_proposals<F: Future>(request: F) -> F::Output {
    IS_ABANDONED.scope((), request).await
}

fn check_not_abandoned() -> Result<(), EtcdError> {
    IS_ABANDONED
        .try_with(|()| Err(EtcdError::Canceled))
        .unwrap_or(Ok(()))
}

/// A guard that maintains the metrics for pending and failed proposals.
pub(crate) struct ProposalMetricsGuard {
    succeeded: bool,
}

impl ProposalMetricsGuard {
    pub(crate) fn start() -> Self {
        METRICS.proposals_pending.inc();
        Self { succeeded: false }
    }

    pub(crate) fn finish<T, E>(mut self, result: Result<T, E>) -> Result<T, E> {
        self.succeeded = result.is_ok();
        result
    }
}

impl Drop for ProposalMetricsGuard {
    fn drop(&mut self) {
        METRICS.proposals_pending.dec();
        if !self.succeeded {
            METRICS.proposals_failed.inc();
        }
    }
}

impl Replication {
    /// Encodes the command for a `pending` request. `username` and `auth_revision` identify the
    /// client. For the member's own commands, pass an empty name and revision 0.
    ///
    /// # Errors
    /// [`EtcdError::RequestTooLarge`] if the command exceeds `--max-request-bytes`.
    pub fn encode<T>(
        &self,
        request: Request,
        pending: &PendingRequest<'_, T>,
        username: &str,
        auth_revision: u64,
    ) -> Result<Bytes, EtcdError> {
        let mut command = Command {
            origin_member: self.member_id.0,
            request_id: pending.id(),
            username: username.to_owned(),
            auth_revision,
            ..Command::default()
        };
        if matches!(&request, Request::Txn(txn) if txn.has_ignore_value()) {
            command.copied_bytes_max = self.options.copied_bytes_max;
        }

        let header_bytes = command.encoded_len();
        let etcd_header_bytes = command_size::etcd_header_bytes(&command);
        // Mirrored changes are exempt: the source cluster has already accepted them.
        let has_size_limit = !matches!(request, Request::MirrorBatch(_));
        command.request = Some(request);
        let bytes = Bytes::from(command.encode_to_vec());
        if has_size_limit
            && bytes.len() - header_bytes + etcd_header_bytes > self.options.request_bytes_max
        {
            return Err(EtcdError::RequestTooLarge);
        }
        Ok(bytes)
    }

    /// Proposes a command, waits until it is applied locally, and returns the result. `started` is
    /// when the request arrived.
    ///
    /// # Errors
    /// `NotProposed` if no leader accepted the command in time. Retrying is then safe. After a
    /// timeout error or `Stopped`, the outcome is unknown.
    pub async fn submit<T>(
        &self,
        command: Bytes,
        pending: PendingRequest<'_, T>,
        started: Instant,
    ) -> Result<T, RequestError> {
        let metrics = ProposalMetricsGuard::start();
        let in_flight = AtomicBool::new(false);
        let result = self.submit_with_retry(command, pending, &in_flight);
        match tokio::time::timeout(self.request_timeout(), result).await {
            Ok(Err(EtcdError::Canceled)) => Err(RequestError::NotProposed),
            Ok(result) => {
                traces::event("Receive raft result");
                Ok(metrics.finish(result)?)
            }
            Err(_) if !in_flight.load(Ordering::Relaxed) => Err(RequestError::NotProposed),
            Err(_) => Err(self.timeout_error(started).into()),
        }
    }

    /// Like [`Replication::submit`], but the caller applies the timeout. Used for membership
    /// changes, which etcd does not count as proposals.
    ///
    /// # Errors
    /// [`EtcdError::Stopped`] on shutdown. The outcome is unknown.
    pub async fn submit_without_timeout<T>(
        &self,
        command: Bytes,
        pending: PendingRequest<'_, T>,
    ) -> Result<T, EtcdError> {
        let in_flight = AtomicBool::new(false);
        tokio::select! {
            result = self.submit_with_retry(command, pending, &in_flight) => result,
            () = self.stopped() => Err(EtcdError::Stopped),
        }
    }

    async fn submit_with_retry<T>(
        &self,
        command: Bytes,
        mut pending: PendingRequest<'_, T>,
        in_flight: &AtomicBool,
    ) -> Result<T, EtcdError> {
        check_not_abandoned()?;
        loop {
            in_flight.store(true, Ordering::Relaxed);
            traces::event("Send raft proposal");
            let may_be_committed = match self.consensus.propose(command.clone()).await {
                Ok(_) => true,
                Err(ProposeError::NotLeader {
                    leader: Some(leader),
                }) if leader != self.member_id => {
                    let forwarded = Box::pin(self.forward(leader, &command, &mut pending)).await;
                    match forwarded {
                        Forwarded::Applied(result) => return result.ok_or(EtcdError::Stopped),
                        Forwarded::Accepted => true,
                        Forwarded::Rejected => false,
                        Forwarded::OutcomeUnknown(sent_term) => {
                            match Box::pin(self.wait_applied_or_dropped(sent_term, &mut pending))
                                .await
                            {
                                WaitOutcome::Applied(result) => return Ok(result),
                                WaitOutcome::Dropped => false,
                                WaitOutcome::Stopped => return Err(EtcdError::Stopped),
                            }
                        }
                    }
                }
                Err(ProposeError::NotLeader { .. }) => false,
                Err(ProposeError::Stopped) => return Err(EtcdError::Stopped),
                // The entry may still be committed, in which case it is applied here too.
                Err(ProposeError::Unknown) => true,
            };
            if may_be_committed {
                return pending.wait().await.ok_or(EtcdError::Stopped);
            }

            in_flight.store(false, Ordering::Relaxed);
            // Nothing is sent without a leader, so a timeout here means that the request had no
            // effect.
            loop {
                Box::pin(self.wait_before_retry()).await?;
                check_not_abandoned()?;
                if self.leader().is_some() {
                    break;
                }
            }
        }
    }

    /// Waits until a command is applied locally or was definitely dropped.
    ///
    /// Terms never decrease along the log, so once an entry of a later term is applied, no more
    /// entries of `sent_term.term` can follow. A later term that is reached by installing a
    /// snapshot does not prove that the command was dropped, because the snapshot may include
    /// the command.
    async fn wait_applied_or_dropped<T>(
        &self,
        sent_term: AppliedTerm,
        pending: &mut PendingRequest<'_, T>,
    ) -> WaitOutcome<T> {
        let dropped = async {
            while !self.consensus.applied_term().is_after(sent_term) {
                tokio::time::sleep(TERM_POLL_INTERVAL).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = pending.wait() => result,
            // The command may have been applied since `pending` was last polled.
            () = dropped => match pending.wait().now_or_never() {
                Some(result) => result,
                None => return WaitOutcome::Dropped,
            },
        };
        result.map_or(WaitOutcome::Stopped, WaitOutcome::Applied)
    }

    /// Sends a command to the leader.
    async fn forward<T>(
        &self,
        leader: MemberId,
        command: &Bytes,
        pending: &mut PendingRequest<'_, T>,
    ) -> Forwarded<T> {
        let sent_term = self.consensus.applied_term().with_term(self.term());
        let call = self.consensus.call_peer(
            leader,
            PeerCall::Propose as u32,
            encode_proposal(sent_term.term, command),
            self.request_timeout(),
        );
        tokio::select! {
            biased;
            result = pending.wait() => Forwarded::Applied(result),
            outcome = call => match ProposeResponse::decode(outcome) {
                ProposeResponse::Accepted => Forwarded::Accepted,
                ProposeResponse::Rejected => Forwarded::Rejected,
                ProposeResponse::Unknown => Forwarded::OutcomeUnknown(sent_term),
            },
        }
    }
}

enum Forwarded<T> {
    /// The command was applied locally. `None` means that the server is shutting down.
    Applied(Option<T>),
    /// The leader accepted and committed the command.
    Accepted,
    /// The leader definitely did not accept the command.
    Rejected,
    /// The connection was lost or the call timed out. The leader of this term may have accepted the
    /// command.
    OutcomeUnknown(AppliedTerm),
}

/// What became of a forwarded command whose outcome was unknown.
enum WaitOutcome<T> {
    Applied(T),
    /// The command will never be applied, so it can be resent.
    Dropped,
    /// No result will arrive, because this member is stopping.
    Stopped,
}
