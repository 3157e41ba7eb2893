//! Requests that only the leader can serve.

use std::future::Future;
use std::time::Duration;

use metastore_proto::error_text::EtcdError;
use metastore_proto::{MemberId, RequestError, Term};

use super::peer_call::{LeaderCallError, LeaderOnlyRequest, PeerResponse};
use super::{LEADER_RETRY_INTERVAL, Replication};

/// Handles requests of type `Req` on the leader.
pub trait LeaderOnlyHandler<Req: LeaderOnlyRequest>: Sync {
    /// Handles a request locally.
    fn handle(
        &self,
        request: &Req,
    ) -> impl Future<Output = Result<Req::Response, LeaderCallError>> + Send;
}

type Leadership = (Option<MemberId>, Term);

impl Replication {
    /// Sends a request to the leader, waiting for one to be elected if necessary. Retries after a
    /// leader change or a lost response, so the leader may get the request twice. If this
    /// member is the leader, `handler` serves it.
    ///
    /// # Errors
    /// Any error from the leader, `NoLeader` or `Timeout` once `timeout` expires, or `Stopped` on
    /// shutdown. After `NoLeader`, `Timeout` or `Stopped`, the outcome is unknown.
    pub async fn call_leader<Req: LeaderOnlyRequest>(
        &self,
        request: &Req,
        handler: &impl LeaderOnlyHandler<Req>,
        timeout: Duration,
    ) -> Result<Req::Response, RequestError> {
        match tokio::time::timeout(timeout, self.call_leader_with_retry(request, handler)).await {
            Ok(response) => response,
            Err(_) if self.leader().is_none() => Err(EtcdError::NoLeader.into()),
            Err(_) => Err(EtcdError::Timeout.into()),
        }
    }

    /// Waits until there is a leader.
    ///
    /// # Errors
    /// `NoLeader` after `timeout`, which can be retried, or `Stopped` on shutdown.
    pub async fn wait_for_leader(&self, timeout: Duration) -> Result<(), EtcdError> {
        let mut status = self.watch_status();
        let elected = status.wait_for(|status| status.leader.is_some());
        match tokio::time::timeout(timeout, elected).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(EtcdError::Stopped),
            Err(_) => Err(EtcdError::NoLeader),
        }
    }

    async fn call_leader_with_retry<Req: LeaderOnlyRequest>(
        &self,
        request: &Req,
        handler: &impl LeaderOnlyHandler<Req>,
    ) -> Result<Req::Response, RequestError> {
        while !self.is_stopping() {
            let leadership = self.leadership();
            let response = async {
                match leadership.0 {
                    Some(leader) if leader == self.member_id => handler.handle(request).await,
                    Some(leader) => self.call_member(leader, request).await,
                    None => std::future::pending().await,
                }
            };

            let response = tokio::select! {
                biased;
                response = response => response,
                // A call to a paused or partitioned leader hangs until it times out, so abandon it
                // on a leader change.
                () = self.leadership_changed(leadership) => Err(LeaderCallError::NotLeader),
            };
            match response {
                Ok(response) => return Ok(response),
                Err(LeaderCallError::Failed(error)) => return Err(error),
                Err(LeaderCallError::NotLeader) => {}
            }

            let changed = self.leadership_changed(leadership);
            // Retry as soon as the leader changes, or after a delay.
            let _ = tokio::time::timeout(LEADER_RETRY_INTERVAL, changed).await;
        }
        Err(EtcdError::Stopped.into())
    }

    async fn call_member<Req: LeaderOnlyRequest>(
        &self,
        member: MemberId,
        request: &Req,
    ) -> Result<Req::Response, LeaderCallError> {
        let body = request.encode_to_vec().into();
        let response = self
            .consensus
            .call_peer(member, Req::CALL as u32, body, self.request_timeout())
            .await
            // The member is unreachable or the response was lost. `NotLeader` makes the caller
            // retry.
            .map_err(|_| LeaderCallError::NotLeader)?;
        match PeerResponse::decode_result(response) {
            Err(LeaderCallError::Failed(RequestError::Etcd(error))) if is_retryable(error) => {
                Err(LeaderCallError::NotLeader)
            }
            response => response,
        }
    }

    fn leadership(&self) -> Leadership {
        let status = self.status.borrow();
        (status.leader, status.term)
    }

    /// Waits until the leadership differs from `before`, or the server stops.
    async fn leadership_changed(&self, before: Leadership) {
        let mut status = self.watch_status();
        tokio::select! {
            Ok(_) = status.wait_for(|status| (status.leader, status.term) != before) => {}
            () = self.stopped() => {}
        }
    }
}

/// Whether an error reflects the leader's state rather than the request. etcd's followers retry
/// these instead of returning them to clients.
fn is_retryable(error: EtcdError) -> bool {
    matches!(
        error,
        EtcdError::Stopped | EtcdError::Timeout | EtcdError::TimeoutWaitAppliedIndex
    )
}
