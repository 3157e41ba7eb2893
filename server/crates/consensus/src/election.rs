//! Decides when this member campaigns.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use rand::RngExt;
use tokio::time::Instant;

use crate::apply::RaftNode;
use crate::counters::Counters;
use crate::leadership::{ContactTracker, Leadership, lease_duration};
use crate::raft_config::millis;
use crate::recovery::RecoveryGate;
use crate::runtime::Runtime;

/// The election backoff stops growing after this many consecutive failed elections.
const FAILED_ELECTIONS_MAX: u64 = 4;
/// A sync that takes more election timeouts than this is a stall, and says little about the next.
const SYNC_ELECTION_TIMEOUTS_MAX: u32 = 5;

/// The election timer. Campaigns after 5/4 E to 7/4 E without a leader (etcd: E to 2E). E is the
/// configured election timeout. The first timeout after startup is shorter, unless a leader makes
/// contact.
///
/// An election takes two round trips and two syncs. Several leaderless terms suggest that elections
/// need more time, so each such term adds a backoff of 1/2 E to E. The backoff is random because
/// candidates that start within one message delay of each other split the vote.
///
/// As in etcd, the timer stands still while this member saves its vote. The next step of that
/// election is a sync on another member, whose disk is probably like this one's. So until a leader
/// makes contact, the timeout also grows by one to three times the duration of the save.
pub(crate) async fn run_election_timer(
    election_timeout: Duration,
    pre_vote: bool,
    raft: RaftNode,
    leadership: Arc<Leadership>,
    contact: Arc<ContactTracker>,
    recovery: Arc<RecoveryGate>,
    counters: Arc<Counters>,
) {
    let election = millis(election_timeout);
    let mut random = Runtime::thread_rng();
    let mut base = election / 4;
    // When this member last led or campaigned.
    let mut active_at = Instant::now();
    let mut term_with_leader = leadership.role().term;

    loop {
        let jitter = random.random_range(0..=election / 2);
        loop {
            let role = leadership.role();
            if role.is_leader {
                active_at = Instant::now();
            }
            if role.leader.is_some() {
                term_with_leader = role.term;
            }

            // During the leader's lease, a pre-vote would be rejected and only restart this timer.
            if role.is_leader || contact.since_leader_contact().is_some() {
                base = millis(lease_duration(election_timeout));
            }

            let failures = role
                .term
                .saturating_sub(term_with_leader + 1)
                .min(FAILED_ELECTIONS_MAX);
            let backoff = failures * (election / 2 + jitter);

            let vote_write = counters.vote_writes.latest();
            let leader_contact = contact.since_leader_contact();
            let sync = vote_write
                .filter(|write| leader_contact.is_none_or(|age| age > write.age))
                .map_or(Duration::ZERO, |write| write.duration);
            let sync = millis(sync.min(SYNC_ELECTION_TIMEOUTS_MAX * election_timeout));
            let sync_allowance = sync + 4 * sync * jitter / election;

            let timeout = Duration::from_millis(base + jitter + backoff + sync_allowance);
            let contact_ages = leader_contact
                .into_iter()
                .chain(contact.since_vote())
                .chain(vote_write.map(|write| write.age));
            let idle = contact_ages.fold(active_at.elapsed(), Duration::min);
            let remaining = timeout.saturating_sub(idle);
            if remaining.is_zero() {
                break;
            }
            // The timeout shrinks again when a leader makes contact.
            tokio::time::sleep(remaining.min(lease_duration(election_timeout))).await;
        }

        // Pre-vote avoids bumping the term while other members can still reach the leader.
        if recovery.can_campaign() && raft.trigger().elect(pre_vote).await.is_err() {
            return;
        }
        active_at = Instant::now();
        base = millis(lease_duration(election_timeout));
    }
}
