//! Requests that only the leader can serve.

use std::future::Future;
use std::time::Duration;

use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;

use super::peer_call::{LeaderCallError, LeaderOnlyRequest, PeerAnswer};
use super::{LEADER_RETRY_INTERVAL, Replication};

/// Handles requests of the kind `Q` when this member leads.
pub trait LeaderOnlyHandler<Q: LeaderOnlyRequest>: Sync {
    /// The response of this member.
    fn answer(
        &self,
        question: &Q,
    ) -> impl Future<Output = Result<Q::Answer, LeaderCallError>> + Send;
}

/// The leader and its term.
type Leadership = (Option<u64>, u64);

impl Replication {
    /// Asks the current leader. Waits while there is none. Asks again when the leadership has moved and when
    /// a response was lost, so the leader may get a request twice. `host` responds when this member leads.
    ///
    /// # Errors
    /// After `patience` `no leader` or `request timed out`; `server stopped`; the error of the leader.
    pub async fn ask_leader<Q: LeaderOnlyRequest>(
        &self,
        question: &Q,
        host: &impl LeaderOnlyHandler<Q>,
        patience: Duration,
    ) -> Result<Q::Answer, RequestError> {
        match tokio::time::timeout(patience, self.ask_until_answered(question, host)).await {
            Ok(answer) => answer,
            Err(_) if self.leader().is_none() => Err(EtcdError::NoLeader.into()),
            Err(_) => Err(EtcdError::Timeout.into()),
        }
    }

    /// Waits until some member leads.
    ///
    /// # Errors
    /// `no leader` after `patience`.
    pub async fn wait_for_leader(&self, patience: Duration) -> Result<(), EtcdError> {
        let mut status = self.watch_status();
        let led = status.wait_for(|status| status.leader.is_some());
        match tokio::time::timeout(patience, led).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(EtcdError::Stopped),
            Err(_) => Err(EtcdError::NoLeader),
        }
    }

    async fn ask_until_answered<Q: LeaderOnlyRequest>(
        &self,
        question: &Q,
        host: &impl LeaderOnlyHandler<Q>,
    ) -> Result<Q::Answer, RequestError> {
        while !self.is_stopping() {
            let leadership = self.leadership();
            let answer = async {
                match leadership.0 {
                    Some(leader) if leader == self.member_id => host.answer(question).await,
                    Some(leader) => self.ask_member(leader, question).await,
                    None => std::future::pending().await,
                }
            };
            let answer = tokio::select! {
                biased;
                answer = answer => answer,
                // A leader that was paused or cut off does not respond for a long time.
                () = self.leadership_moved(leadership) => Err(LeaderCallError::NotLeader),
            };
            match answer {
                Ok(answer) => return Ok(answer),
                Err(LeaderCallError::Failed(error)) => return Err(error),
                Err(LeaderCallError::NotLeader) => {}
            }
            let moved = self.leadership_moved(leadership);
            // Either another member leads, or it is time to ask the same one again.
            let _ = tokio::time::timeout(LEADER_RETRY_INTERVAL, moved).await;
        }
        Err(EtcdError::Stopped.into())
    }

    async fn ask_member<Q: LeaderOnlyRequest>(
        &self,
        member: u64,
        question: &Q,
    ) -> Result<Q::Answer, LeaderCallError> {
        let body = question.encode_to_vec().into();
        let answer = self
            .consensus
            .call_peer(member, Q::CALL as u32, body, self.request_timeout())
            .await
            // Unreachable, or its response was lost.
            .map_err(|_| LeaderCallError::NotLeader)?;
        match PeerAnswer::read(answer) {
            Err(LeaderCallError::Failed(RequestError::Etcd(error))) if passes(error) => {
                Err(LeaderCallError::NotLeader)
            }
            answer => answer,
        }
    }

    fn leadership(&self) -> Leadership {
        let status = self.status.borrow();
        (status.leader, status.term)
    }

    /// Waits until the leadership differs from `before`, or the server stops.
    async fn leadership_moved(&self, before: Leadership) {
        let mut status = self.watch_status();
        tokio::select! {
            Ok(_) = status.wait_for(|status| (status.leader, status.term) != before) => {}
            () = self.stopped() => {}
        }
    }
}

/// Whether an error is about the state of the member that was asked, and not about the request. etcd's
/// followers do not show these to clients, but ask on.
fn passes(error: EtcdError) -> bool {
    matches!(error, EtcdError::Stopped | EtcdError::Timeout | EtcdError::TimeoutWaitAppliedIndex)
}
