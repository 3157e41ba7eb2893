//! Detects a leader that can reach a quorum but cannot commit.
//!
//! Raft's CheckQuorum misses this case: heartbeats are small and use separate connections, so they
//! can get through while appends fail. A slow link or disk is not treated as a stall, because it
//! delays commits without failing replication.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use openraft::raft::VoteRequest;

use crate::apply::RaftNode;
use crate::counters::Counters;
use crate::leadership::{ContactTracker, Leadership};
use crate::options::ConsensusOptions;
use crate::raft_types::{RaftVote, log_id};
use crate::state_machine::LogPosition;

/// The leader steps down after this many election timeouts without a commit. This exceeds the
/// timeout for connecting to a peer, which is four election timeouts.
const STALL_ELECTION_TIMEOUTS: u32 = 5;
/// How many election timeouts a former leader waits before it campaigns again.
const CAMPAIGN_DELAY_ELECTION_TIMEOUTS: u32 = 3;
/// Replication to a member counts as broken after this many failures during a stall.
const FAILURES_MIN: u64 = 2;

/// A period in which this leader has committed nothing.
struct Stall {
    term: u64,
    committed: Option<LogPosition>,
    /// Heartbeat intervals so far. Counting ticks excludes time during which the process was
    /// paused.
    ticks: u32,
    /// Whether the leader lease was ever valid during the stall, which shows that a quorum
    /// responded on the append connections.
    had_lease: bool,
    /// Each voter's replication failure count at the start of the stall.
    initial_failures: BTreeMap<u64, u64>,
}

#[derive(Default)]
pub(crate) struct CommitStallDetector(Option<Stall>);

impl CommitStallDetector {
    /// Call once per heartbeat interval. Returns the current term if this leader is stalled and
    /// must step down.
    pub(crate) fn tick(
        &mut self,
        options: &ConsensusOptions,
        leadership: &Leadership,
        counters: &Counters,
    ) -> Option<u64> {
        let role = leadership.role();
        let committed = leadership.committed();
        let previous = self.0.take();
        let has_lease = leadership.has_lease(role);
        let is_idle = has_lease && committed == leadership.last_log();
        if is_idle || role.sole_voter || leadership.leader() != Some(options.member_id.0) {
            return None;
        }

        let membership = leadership.membership();
        let failures = |voter| {
            counters
                .peer(voter)
                .replication_failures
                .load(Ordering::Relaxed)
        };
        let others = membership
            .voter_ids()
            .filter(|voter| *voter != options.member_id.0);

        let mut stall = previous
            .filter(|stall| (stall.term, stall.committed) == (role.term, committed))
            .unwrap_or_else(|| Stall {
                term: role.term,
                committed,
                ticks: 0,
                had_lease: false,
                initial_failures: others.map(|voter| (voter, failures(voter))).collect(),
            });
        stall.ticks += 1;
        stall.had_lease |= has_lease;

        let limit = options.election_timeout * STALL_ELECTION_TIMEOUTS;
        if options.heartbeat_interval * stall.ticks < limit {
            self.0 = Some(stall);
            return None;
        }

        let is_broken =
            |(voter, initial): &(&u64, &u64)| failures(**voter) - **initial >= FAILURES_MIN;
        let broken_voters = stall.initial_failures.iter().filter(is_broken).count();
        let voters = membership.voter_ids().count();
        let has_quorum = voters.saturating_sub(broken_voters) > voters / 2;
        (!stall.had_lease || !has_quorum).then_some(role.term)
    }
}

/// Steps down as leader of `term`. openraft has no API for this, so we vote for another member in
/// the next term.
pub(crate) async fn step_down(
    term: u64,
    options: &ConsensusOptions,
    raft: &RaftNode,
    leadership: &Leadership,
    contact: &ContactTracker,
) {
    let membership = leadership.membership();
    let Some(other) = membership
        .voter_ids()
        .find(|voter| *voter != options.member_id.0)
    else {
        return;
    };
    tracing::warn!(
        term,
        "stepping down as leader: a quorum responds to heartbeats, but log entries cannot be \
         replicated to it"
    );
    contact.delay_election(options.election_timeout * CAMPAIGN_DELAY_ELECTION_TIMEOUTS);
    // Pretend that the candidate's last entry is from the next term, because openraft only votes
    // for a candidate whose log is up to date.
    let mut request = VoteRequest::new(RaftVote::new(term + 1, other), Some(log_id(term + 1, 0)));
    request.leadership_transfer_from = Some(RaftVote::new_committed(term, options.member_id.0));
    // Fails only when the core has stopped.
    let _ = raft.vote(request).await;
}
