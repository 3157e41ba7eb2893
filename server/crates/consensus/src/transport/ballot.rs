//! A candidate's vote requests.
//!
//! A voter responds only after it has synced its vote, which may take any time. But a member that
//! has lost its vote assumes that the elections in which it voted end within a fixed time (see
//! [`crate::recovery`]), and members of earlier releases assume the same. So all votes that elect a
//! leader must have been granted within one *window* of less than two election timeouts. When a
//! vote arrives later than that, the candidate repeats its request to all members that have voted
//! for it. They have nothing left to sync, so they can respond within a new window.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use metastore_proto::peer;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Peers;
use super::control::{self, method};
use super::peers::PeerLink;
use crate::error::{MessageError, PeerError};

/// A voter may take this many windows to sync its vote. By then, the candidate has usually begun
/// another election.
const SYNC_WINDOWS_MAX: u32 = 10;

/// The members whose votes in one election have been passed to openraft.
type Voters = Arc<tokio::sync::Mutex<Vec<u64>>>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum VoteError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Message(#[from] MessageError),
    #[error("member {0:x} has not repeated its vote")]
    NotRepeated(u64),
    #[error("the member has not responded to the last vote request yet")]
    StillVoting,
}

/// Collects the votes of this member's elections.
pub(crate) struct Ballot {
    peers: Arc<Peers>,
    /// The term and the voters of the latest election.
    latest: Mutex<(u64, Voters)>,
    /// By member. Each vote request in flight holds a clone.
    requests: Mutex<BTreeMap<u64, Arc<()>>>,
}

impl Ballot {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        Self {
            peers,
            latest: Mutex::default(),
            requests: Mutex::default(),
        }
    }

    /// Requests `member`'s pre-vote, which needs no sync and binds nobody.
    pub(crate) async fn request_pre_vote(
        &self,
        member: u64,
        request: &peer::VoteRequest,
        window: Duration,
    ) -> Result<peer::VoteResponse, VoteError> {
        // A voter that is syncing would grant the pre-vote together with the vote. The next
        // election would then begin just as this one is about to be won.
        if self
            .requests
            .lock()
            .get(&member)
            .is_some_and(|requests| Arc::strong_count(requests) > 1)
        {
            return Err(VoteError::StillVoting);
        }

        let link = self.peers.link(member);
        let request = control::encode(request);
        call(&link, method::PRE_VOTE, request, window, window).await
    }

    /// Requests `member`'s vote. A granted vote is returned only if it may be counted together with
    /// those that were returned before.
    pub(crate) async fn request_vote(
        &self,
        member: u64,
        request: &peer::VoteRequest,
        window: Duration,
    ) -> Result<peer::VoteResponse, VoteError> {
        let started_at = Instant::now();
        let _in_flight = self.requests.lock().entry(member).or_default().clone();
        let voters = self.voters(request.vote.map_or(0, |vote| vote.term));
        let request = control::encode(request);
        let ask = async |member: u64, timeout: Duration| {
            let link = self.peers.link(member);
            call(&link, method::VOTE, request.clone(), timeout, window).await
        };

        let response = ask(member, SYNC_WINDOWS_MAX * window).await?;
        if !response.granted {
            return Ok(response);
        }

        let mut voters = voters.lock().await;
        if started_at.elapsed() > window {
            let all: Vec<u64> = voters.iter().copied().chain([member]).collect();
            let responses = try_join_all(all.iter().map(|voter| ask(*voter, window))).await?;
            if let Some(index) = responses.iter().position(|response| !response.granted) {
                return Err(VoteError::NotRepeated(all[index]));
            }
        }
        voters.push(member);
        Ok(response)
    }

    fn voters(&self, term: u64) -> Voters {
        let mut latest = self.latest.lock();
        if latest.0 < term {
            *latest = (term, Voters::default());
        }
        // openraft ignores the votes of an earlier term.
        if latest.0 == term {
            latest.1.clone()
        } else {
            Voters::default()
        }
    }
}

/// Sends a vote request. A voter that is silent may be waiting for its disk, so only an unanswered
/// ping shows that the connection is dead and must be reset.
async fn call(
    link: &PeerLink,
    method: u32,
    request: Bytes,
    timeout: Duration,
    ping_timeout: Duration,
) -> Result<peer::VoteResponse, VoteError> {
    let (response, _) = tokio::join!(
        biased;
        link.control_without_reset(method, request, timeout),
        link.control(method::PING, Bytes::new(), ping_timeout),
    );
    Ok(control::decode(response?)?)
}
