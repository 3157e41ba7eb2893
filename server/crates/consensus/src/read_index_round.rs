//! Batched read index: readers that arrive during a round share the next round. In a round, a
//! quorum confirms that the leader is still the leader.
//!
//! ```text
//! waiters -> [round open] -> start: take all waiters, ask a quorum or the leader -> respond to all
//!                            meanwhile new waiters gather for the next round
//! ```
//!
//! Joining a round in progress would allow a stale read, because its index may predate the request.
//!
//! The leader records its commit index and asks the voters whether they have voted in a later term.
//! If a quorum has not, that index covers every write acknowledged before the round.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metastore_proto::Term;
use tokio::sync::mpsc;

use crate::apply::RaftNode;
use crate::completion::Batch;
use crate::counters::Counters;
use crate::error::ReadIndexError;
use crate::invariants::Invariants;
use crate::leadership::Leadership;
use crate::raft_types::{RaftVote, position};
use crate::read_index::{WAITERS_MAX, Waiter};
use crate::status::ReadIndex;
use crate::transport::Peers;
use crate::transport::control::method;

/// How long a round may take before the next one starts concurrently. Otherwise readers on a
/// high-latency link would wait for two round trips instead of one.
const ROUND_OVERLAP_AFTER: Duration = Duration::from_millis(5);

pub(crate) struct RoundContext {
    pub(crate) member: u64,
    pub(crate) raft: RaftNode,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) invariants: Arc<Invariants>,
    pub(crate) counters: Arc<Counters>,
    /// How long a quorum may take to confirm the leader.
    pub(crate) timeout: Duration,
}

impl RoundContext {
    /// Counts a failed round. Only `LeaderChanged` counts, because that error reaches clients.
    fn count_failure(&self, outcome: Result<ReadIndex, ReadIndexError>) {
        if outcome == Err(ReadIndexError::LeaderChanged) {
            self.counters
                .read_index_failures
                .fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Runs the rounds until all senders are dropped.
pub(crate) async fn run(context: Arc<RoundContext>, mut receiver: mpsc::Receiver<Waiter>) {
    while let Some(first) = receiver.recv().await {
        let mut waiters = vec![first];
        while waiters.len() < WAITERS_MAX
            && let Ok(waiter) = receiver.try_recv()
        {
            waiters.push(waiter);
        }
        waiters.retain(|waiter| !waiter.is_abandoned());
        if waiters.is_empty() {
            continue;
        }
        let context = context.clone();
        let mut round_task = Box::pin(async move {
            let outcome = round(&context).await;
            context.count_failure(outcome);
            let _batch = Batch::begin();
            for waiter in waiters {
                waiter.send(outcome);
            }
        });
        if tokio::time::timeout(ROUND_OVERLAP_AFTER, &mut round_task)
            .await
            .is_err()
        {
            tokio::spawn(round_task);
        }
    }
}

/// Runs one round, and checks that the leader did not change meanwhile.
async fn round(context: &RoundContext) -> Result<ReadIndex, ReadIndexError> {
    context
        .counters
        .read_index_rounds
        .fetch_add(1, Ordering::Relaxed);

    let before = context.leadership.role();
    let read_index = if before.is_leader {
        tokio::time::timeout(context.timeout, confirm_with_quorum(context, before.term))
            .await
            .unwrap_or(Err(ReadIndexError::TimedOut))?
    } else {
        let leader = context
            .leadership
            .leader()
            .filter(|leader| *leader != context.member)
            .ok_or(ReadIndexError::NoLeader)?;
        // Allow for two hops: to the leader, and from there to a quorum.
        let timeout = 2 * context.timeout;
        let read = context.peers.read_index(leader, timeout).await?;
        // Readers wait for the index without comparing terms, so check that our committed log
        // matches the leader's.
        context.invariants.check_leader(read.term.0, read.index);
        read
    };

    // The response can race with a leader change and come from the old leader (etcd #20418), so
    // check afterwards.
    let after = context.leadership.role();
    let unchanged = after.term == before.term && after.leader == before.leader;
    if !unchanged || read_index.term.0 != before.term {
        return Err(ReadIndexError::LeaderChanged);
    }
    Ok(read_index)
}

/// Records the commit index, and returns it once a quorum confirms this member as the leader of
/// `term`.
async fn confirm_with_quorum(
    context: &RoundContext,
    term: u64,
) -> Result<ReadIndex, ReadIndexError> {
    let vote = RaftVote::new_committed(term, context.member);
    // Query the core directly: its published metrics may be stale.
    let query = context.raft.with_raft_state(move |state| {
        let is_leader = *state.vote_ref() == vote;
        let committed = state.local_committed().copied().map(position);
        // Until we commit an entry in our term, earlier leaders may have committed anything in the
        // log.
        let index = committed
            .filter(|committed| committed.term == Term(term))
            .or_else(|| state.log_ids.last().copied().map(position));
        is_leader.then(|| (index, state.membership_state.effective().clone()))
    });
    let (index, membership) = query
        .await
        .map_err(|_| ReadIndexError::Stopped)?
        .ok_or(ReadIndexError::LeaderChanged)?;

    let confirmed =
        context
            .peers
            .quorum_confirms(&membership, vote, method::CONFIRM_LEADER, context.timeout);
    if confirmed.await {
        Ok(ReadIndex {
            index,
            term: Term(term),
        })
    } else {
        Err(ReadIndexError::TimedOut)
    }
}
