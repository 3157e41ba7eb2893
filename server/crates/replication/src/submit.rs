//! A command on its way into the log, and its response on the way back.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use metastore_consensus::{AppliedTerm, ProposeError};
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::{Command, command::Request};
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::traces;
use prost::Message;
use tokio::time::Instant;

use super::peer_call::encode_proposal;
use super::pending_answers::PendingAnswer;
use super::{NEXT_TERM_INTERVAL, PeerCall, ProposeAnswer, Replication, command_size};

/// Counts a proposal from its begin to its end, for the metrics.
pub(crate) struct ProposalCount {
    succeeded: bool,
}

impl ProposalCount {
    pub(crate) fn start() -> Self {
        METRICS.proposals_pending.inc();
        Self { succeeded: false }
    }

    pub(crate) fn end<T, E>(mut self, result: Result<T, E>) -> Result<T, E> {
        self.succeeded = result.is_ok();
        result
    }
}

impl Drop for ProposalCount {
    fn drop(&mut self) {
        METRICS.proposals_pending.dec();
        if !self.succeeded {
            METRICS.proposals_failed.inc();
        }
    }
}

impl Replication {
    /// The command for a request whose response will be `answer`. `username` and `auth_revision` belong to the
    /// client; empty and 0: the member itself sends it.
    ///
    /// # Errors
    /// `request is too large`.
    pub fn encode<A>(
        &self,
        request: Request,
        answer: &PendingAnswer<'_, A>,
        username: &str,
        auth_revision: u64,
    ) -> Result<Bytes, EtcdError> {
        let mut command = Command {
            origin_member: self.member_id,
            request_id: answer.id(),
            username: username.to_owned(),
            auth_revision,
            ..Command::default()
        };
        let header_bytes = command.encoded_len();
        let etcd_header_bytes = command_size::header(&command);
        // Changes that another cluster has accepted are not limited here.
        let is_limited = !matches!(request, Request::Followed(_));
        command.request = Some(request);
        let bytes = Bytes::from(command.encode_to_vec());
        if is_limited
            && bytes.len() - header_bytes + etcd_header_bytes > self.options.request_bytes_max
        {
            return Err(EtcdError::RequestTooLarge);
        }
        Ok(bytes)
    }

    /// Has a command committed, and returns what applying it on this member gave. `started`: when the request began.
    ///
    /// # Errors
    /// `request timed out…`, `server stopped`. After a timeout the outcome is unknown.
    pub async fn submit<A>(
        &self,
        command: Bytes,
        answer: PendingAnswer<'_, A>,
        started: Instant,
    ) -> Result<A, RequestError> {
        let count = ProposalCount::start();
        let on_its_way = AtomicBool::new(false);
        let answered = self.submit_until_known(command, answer, &on_its_way);
        match tokio::time::timeout(self.request_timeout(), answered).await {
            Ok(answered) => {
                traces::event("Receive raft result");
                Ok(count.end(answered)?)
            }
            Err(_) if !on_its_way.load(Ordering::Relaxed) => Err(RequestError::NotProposed),
            Err(_) => Err(self.timeout_error(started).into()),
        }
    }

    /// [`Replication::submit`] without a timeout: the caller decides how long to wait. For changes of members, which etcd
    /// does not count as proposals.
    ///
    /// # Errors
    /// `server stopped`.
    pub async fn submit_patiently<A>(
        &self,
        command: Bytes,
        answer: PendingAnswer<'_, A>,
    ) -> Result<A, EtcdError> {
        let on_its_way = AtomicBool::new(false);
        tokio::select! {
            answered = self.submit_until_known(command, answer, &on_its_way) => answered,
            () = self.stopped() => Err(EtcdError::Stopped),
        }
    }

    async fn submit_until_known<A>(
        &self,
        command: Bytes,
        mut answer: PendingAnswer<'_, A>,
        on_its_way: &AtomicBool,
    ) -> Result<A, EtcdError> {
        loop {
            on_its_way.store(true, Ordering::Relaxed);
            traces::event("Send raft proposal");
            let is_taken = match self.consensus.propose(command.clone()).await {
                Ok(_) => true,
                Err(ProposeError::NotLeader { leader: Some(leader) })
                    if leader != self.member_id =>
                {
                    let forwarded = Box::pin(self.forward(leader, &command, &mut answer)).await;
                    match forwarded {
                        Forwarded::Answered(answer) => return answer.ok_or(EtcdError::Stopped),
                        Forwarded::Taken => true,
                        Forwarded::Refused => false,
                        Forwarded::Lost(sent) => {
                            match Box::pin(self.answered_or_void(sent, &mut answer)).await {
                                Some(answer) => return answer.ok_or(EtcdError::Stopped),
                                None => false,
                            }
                        }
                    }
                }
                Err(ProposeError::NotLeader { .. }) => false,
                Err(ProposeError::Stopped) => return Err(EtcdError::Stopped),
                // The entry may or may not come to be committed. If it does, it is applied here.
                Err(ProposeError::Unknown) => true,
            };
            if is_taken {
                return answer.wait().await.ok_or(EtcdError::Stopped);
            }
            on_its_way.store(false, Ordering::Relaxed);
            // Without a leader the request is not sent, so a timeout then means that nothing was done.
            while {
                Box::pin(self.leader_or_pause()).await?;
                self.leader().is_none()
            } {}
        }
    }

    /// Waits until a command is applied here, or certainly never will be. `None`: it was not, and may be sent again.
    ///
    /// The log has its terms in order. So when an entry of a later term has been applied here, no more of `sent.term` will
    /// be. A snapshot is no proof: it may hold the command, whose response then never comes.
    async fn answered_or_void<A>(
        &self,
        sent: AppliedTerm,
        answer: &mut PendingAnswer<'_, A>,
    ) -> Option<Option<A>> {
        let void = async {
            while !self.consensus.applied_term().is_after(sent) {
                tokio::time::sleep(NEXT_TERM_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            answer = answer.wait() => Some(answer),
            // It may have been applied just now.
            () = void => answer.wait().now_or_never(),
        }
    }

    /// Sends a command to the leader.
    async fn forward<A>(
        &self,
        leader: u64,
        command: &Bytes,
        answer: &mut PendingAnswer<'_, A>,
    ) -> Forwarded<A> {
        let sent = self.consensus.applied_term().with_term(self.term());
        let call = self.consensus.call_peer(
            leader,
            PeerCall::Propose as u32,
            encode_proposal(sent.term, command),
            self.request_timeout(),
        );
        tokio::select! {
            biased;
            answer = answer.wait() => Forwarded::Answered(answer),
            outcome = call => match ProposeAnswer::read(outcome) {
                ProposeAnswer::Accepted => Forwarded::Taken,
                ProposeAnswer::Refused => Forwarded::Refused,
                ProposeAnswer::Unknown => Forwarded::Lost(sent),
            },
        }
    }
}

/// Result of sending a command to the leader.
enum Forwarded<A> {
    /// It was applied here. `None`: the server stops.
    Answered(Option<A>),
    /// The leader took it, and it is committed.
    Taken,
    /// The leader surely did not take it.
    Refused,
    /// The connection was lost, or its time was over. The leader of this term may have taken it.
    Lost(AppliedTerm),
}
