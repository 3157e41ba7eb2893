//! Tracks lease deadlines and finds the expired leases.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::Duration;

use metastore_proto::LeaseId;

use crate::limits::{
    CHECKPOINT_INTERVAL, PENDING_REVOKES_MAX, REVOKES_PER_SECOND, revoke_retry_interval,
};

/// A new leader schedules at most this many expiries per second, leaving the rest of the rate limit
/// for other leases.
const NEW_LEADER_REVOKES_PER_SECOND: usize = REVOKES_PER_SECOND as usize * 3 / 4;

/// The burst size of the revoke rate limit. Matches etcd, which revokes one batch every 500 ms.
const REVOKE_BURST: u32 = REVOKES_PER_SECOND / 2;

/// A heap is purged of stale entries when its length exceeds twice the number of leases plus this
/// margin. Without the purge, granting and revoking a long lease in a loop would leak memory.
const STALE_ENTRIES_MARGIN: usize = 4096;

const NANOS_PER_REVOKE: u64 = 1_000_000_000 / REVOKES_PER_SECOND as u64;

/// Options of an [`ExpiryQueue`].
#[derive(Clone, Debug)]
pub struct ExpiryOptions {
    /// Whether remaining TTLs are checkpointed: etcd's `LeaseCheckpoint` feature gate, off by
    /// default.
    pub checkpoints: bool,
    /// The timeout after which an in-flight revocation is retried; see [`revoke_retry_interval`].
    /// Default 7 s.
    pub revoke_retry: Duration,
    /// The maximum number of revocations in flight. Default [`PENDING_REVOKES_MAX`].
    pub pending_revokes_max: usize,
}

impl Default for ExpiryOptions {
    fn default() -> Self {
        Self {
            checkpoints: false,
            revoke_retry: revoke_retry_interval(Duration::from_secs(1)),
            pending_revokes_max: PENDING_REVOKES_MAX,
        }
    }
}

/// A stored lease, as passed to [`ExpiryQueue::load`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseState {
    /// The lease id.
    pub id: LeaseId,
    /// The granted TTL in seconds.
    pub granted_ttl: i64,
    /// The checkpointed remaining TTL in seconds, or 0 if there is no checkpoint.
    pub remaining_ttl: i64,
}

/// Outcome of [`ExpiryQueue::renew`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was renewed for its full TTL.
    Renewed {
        /// The granted TTL in seconds, to return to the client.
        ttl: i64,
    },
    /// Not renewed yet: a later leader would restore the lease's checkpointed TTL, and so undo the
    /// renewal. Propose a checkpoint with a remaining TTL of 0, and renew again once that
    /// checkpoint is applied.
    ClearCheckpointFirst,
}

/// Why a renewal or a TTL query failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// Forward the request to the leader, which alone knows the deadlines.
    #[error("not the leader")]
    NotPrimary,
    /// There is no such lease. Respond with TTL 0 to a renewal, and -1 to TimeToLive.
    #[error("requested lease not found")]
    NotFound,
    /// The lease is being revoked. Retry once it is gone or the leader has changed.
    #[error("lease has expired and is being revoked")]
    Expired,
}

/// The remaining time of a lease, for TimeToLive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemainingTime {
    /// The granted TTL in seconds.
    pub granted_ttl: i64,
    /// The time until the deadline, or zero if it has passed.
    pub remaining: Duration,
}

/// A checkpoint to propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueCheckpoint {
    /// The lease id.
    pub id: LeaseId,
    /// The remaining seconds, rounded up.
    pub remaining_ttl: i64,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    granted_ttl: i64,
    /// The checkpointed remaining TTL, or 0 if there is no checkpoint.
    remaining_ttl: i64,
    /// Only meaningful while the queue is primary.
    deadline: Duration,
    /// While a revocation is in flight: when to retry it.
    retry_at: Option<Duration>,
    /// A revocation was proposed in this term. It may still commit, even if the proposal failed.
    is_expired: bool,
    /// A heap entry is stale unless its `generation` equals this number. Stale entries come from
    /// an earlier lease with the same id, or from before a failed revocation.
    generation: u64,
    checkpoint_scheduled: bool,
}

impl Lease {
    fn time_to_live(&self) -> Duration {
        let seconds = if self.remaining_ttl > 0 {
            self.remaining_ttl
        } else {
            self.granted_ttl
        };
        Duration::from_secs(seconds.try_into().unwrap_or(0))
    }
}

/// When to check a lease next. Ties are ordered by id, for determinism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    at: Duration,
    id: LeaseId,
    generation: u64,
}

/// Tracks the deadlines of all leases.
///
/// Every member has one, fed by the apply thread. Leases expire only while it is *primary*: on the
/// leader, between [`promote`](Self::promote) and [`demote`](Self::demote). `now` is monotonic time
/// since any fixed point.
///
/// A lease never expires sooner than one TTL after its grant, its last renewal or the last leader
/// change.
///
/// ```text
/// active ──deadline──► due ──offered by due()──► pending ──revoke()──► gone
///    ▲                                            │ revoke_failed(), or retry time passed
///    └── renew() (not after the deadline)         └──► due
/// ```
///
/// ```
/// # use {metastore_proto::LeaseId, std::time::Duration as D};
/// let mut queue = metastore_lease::ExpiryQueue::new(Default::default());
/// queue.promote(D::ZERO, D::ZERO);
/// queue.grant(LeaseId(7), 5, D::ZERO);
/// assert_eq!(queue.due(D::from_secs(5), 10), [LeaseId(7)]);
/// ```
#[derive(Debug)]
pub struct ExpiryQueue {
    options: ExpiryOptions,
    is_primary: bool,
    /// Not a hash table, which needs three times its memory while it grows, and never shrinks.
    leases: BTreeMap<LeaseId, Lease>,
    /// One entry per lease while primary. Updated lazily: a renewal leaves the entry alone, and
    /// when the entry is due it is moved to the new deadline, or dropped if the lease is gone.
    expiries: BinaryHeap<Reverse<Entry>>,
    checkpoints: BinaryHeap<Reverse<Entry>>,
    /// The number of revocations in flight.
    pending_revokes: usize,
    next_generation: u64,
    /// The token bucket that limits the revoke rate. It fills with elapsed nanoseconds, and each
    /// revocation costs [`NANOS_PER_REVOKE`].
    revoke_credit: u64,
    revoke_credit_at: Duration,
}

impl ExpiryQueue {
    /// Creates an empty, non-primary queue.
    pub fn new(options: ExpiryOptions) -> Self {
        Self {
            options,
            is_primary: false,
            leases: BTreeMap::new(),
            expiries: BinaryHeap::new(),
            checkpoints: BinaryHeap::new(),
            pending_revokes: 0,
            next_generation: 0,
            revoke_credit: u64::from(REVOKE_BURST) * NANOS_PER_REVOKE,
            revoke_credit_at: Duration::ZERO,
        }
    }

    /// Replaces all leases with the stored ones, at startup and after a snapshot install. Demotes
    /// the queue.
    pub fn load(&mut self, leases: impl IntoIterator<Item = LeaseState>) {
        self.demote();
        self.leases.clear();
        for state in leases {
            self.insert(state, Duration::ZERO);
        }
    }

    /// Records a grant. On the leader, the lease expires `ttl` seconds after `now`. A lease with
    /// the same id would be replaced, but the store rejects duplicate grants before they get
    /// here.
    pub fn grant(&mut self, id: LeaseId, ttl: i64, now: Duration) {
        self.revoke(id);
        let state = LeaseState {
            id,
            granted_ttl: ttl,
            remaining_ttl: 0,
        };
        self.insert(state, now);
        if self.is_primary {
            self.schedule_expiry(id);
            self.schedule_checkpoint(id, now);
        }
    }

    /// Renews a lease for its full TTL from `now`.
    ///
    /// # Errors
    /// [`LeaseError::NotPrimary`] (forward to the leader), [`LeaseError::NotFound`] or
    /// [`LeaseError::Expired`].
    pub fn renew(&mut self, id: LeaseId, now: Duration) -> Result<Renewal, LeaseError> {
        if !self.is_primary {
            return Err(LeaseError::NotPrimary);
        }
        let lease = self.leases.get_mut(&id).ok_or(LeaseError::NotFound)?;
        if lease.deadline <= now || lease.is_expired {
            return Err(LeaseError::Expired);
        }
        if lease.remaining_ttl > 0 {
            return Ok(Renewal::ClearCheckpointFirst);
        }
        // `promote` may have set a deadline more than one TTL away. Keep it, because TimeToLive may
        // have reported it.
        lease.deadline = lease.deadline.max(now + lease.time_to_live());
        Ok(Renewal::Renewed {
            ttl: lease.granted_ttl,
        })
    }

    /// Removes a revoked lease. Unknown ids are ignored.
    pub fn revoke(&mut self, id: LeaseId) {
        if let Some(lease) = self.leases.remove(&id)
            && lease.retry_at.is_some()
        {
            self.pending_revokes -= 1;
        }
        self.drop_stale_entries();
    }

    /// Reports that a revocation failed, so that the lease is due again immediately.
    pub fn revoke_failed(&mut self, id: LeaseId, now: Duration) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        if lease.retry_at.take().is_some() {
            self.pending_revokes -= 1;
            // Invalidate the heap entry of the scheduled retry, so that the lease still has only
            // one valid entry.
            lease.generation = self.next_generation;
            self.next_generation += 1;
            self.expiries.push(Reverse(Entry {
                at: now,
                id,
                generation: lease.generation,
            }));
            self.drop_stale_entries();
        }
    }

    /// Records an applied checkpoint: a later leader gives the lease `remaining_ttl` seconds
    /// instead of its full TTL. A value of 0 clears the checkpoint. The current deadline is
    /// unaffected, and unknown ids are ignored.
    pub fn checkpoint(&mut self, id: LeaseId, remaining_ttl: i64, now: Duration) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.remaining_ttl = remaining_ttl;
            if self.is_primary {
                self.schedule_checkpoint(id, now);
            }
        }
    }

    /// Makes the queue primary. Every lease gets its full (or checkpointed) TTL plus `extend`, the
    /// election timeout, because renewals are not replicated and the old leader may just have
    /// acknowledged one.
    ///
    /// Deadlines that lie close together are spread out, so that they use at most three quarters of
    /// the revoke rate.
    pub fn promote(&mut self, now: Duration, extend: Duration) {
        // The store ignores expiry revocations from earlier Raft terms, so those leases can be
        // renewed again.
        for lease in self.leases.values_mut() {
            lease.is_expired = false;
        }
        self.resume(now, extend);
    }

    /// Like [`promote`](Self::promote), for a leader that regains its quorum in the same term.
    /// Leases whose revocation it has already proposed stay expired.
    pub fn resume(&mut self, now: Duration, extend: Duration) {
        self.demote();
        self.is_primary = true;

        let mut deadlines: Vec<(Duration, LeaseId)> = self
            .leases
            .iter()
            .map(|(id, lease)| {
                if lease.is_expired {
                    (now, *id)
                } else {
                    (now + extend + lease.time_to_live(), *id)
                }
            })
            .collect();
        if deadlines.len() >= REVOKES_PER_SECOND as usize {
            deadlines.sort_unstable();
            spread_deadlines(&mut deadlines);
        }

        let mut entries = Vec::with_capacity(deadlines.len());
        for (deadline, id) in deadlines {
            let lease = self.leases.get_mut(&id).expect("ids come from this map");
            lease.deadline = deadline;
            entries.push(Reverse(Entry {
                at: deadline,
                id,
                generation: lease.generation,
            }));
        }
        self.expiries = BinaryHeap::from(entries);

        if self.options.checkpoints {
            let ids: Vec<LeaseId> = self.leases.keys().copied().collect();
            for id in ids {
                self.schedule_checkpoint(id, now);
            }
        }
    }

    /// Makes the queue non-primary: nothing expires, and the deadlines are discarded.
    pub fn demote(&mut self) {
        if !self.is_primary {
            return;
        }
        self.is_primary = false;
        self.expiries.clear();
        self.checkpoints.clear();
        self.pending_revokes = 0;
        for lease in self.leases.values_mut() {
            lease.retry_at = None;
            lease.checkpoint_scheduled = false;
        }
    }

    /// Returns the expired leases to revoke now. Bounded by `limit`, [`REVOKES_PER_SECOND`] and
    /// [`ExpiryOptions::pending_revokes_max`]. Call it every 500 ms and whenever a revocation
    /// completes.
    ///
    /// Report each outcome with [`revoke`](Self::revoke) or [`revoke_failed`](Self::revoke_failed).
    /// Unreported leases are returned again after [`ExpiryOptions::revoke_retry`]. Empty unless
    /// primary.
    pub fn due(&mut self, now: Duration, limit: usize) -> Vec<LeaseId> {
        if !self.is_primary {
            return Vec::new();
        }

        self.add_revoke_credit(now);
        let mut due = Vec::new();
        while let Some(Reverse(entry)) = self.expiries.peek().copied() {
            if entry.at > now || due.len() == limit {
                break;
            }

            let Some(lease) = self
                .leases
                .get_mut(&entry.id)
                .filter(|lease| lease.generation == entry.generation)
            else {
                self.expiries.pop();
                continue;
            };

            if lease.deadline > now {
                reschedule_top(&mut self.expiries, lease.deadline);
                continue;
            }
            match lease.retry_at {
                Some(until) if until > now => {
                    reschedule_top(&mut self.expiries, until);
                    continue;
                }
                // The revocation timed out. Free its slot and retry.
                Some(_) => {
                    lease.retry_at = None;
                    self.pending_revokes -= 1;
                }
                None => {}
            }

            if self.pending_revokes >= self.options.pending_revokes_max
                || self.revoke_credit < NANOS_PER_REVOKE
            {
                break;
            }

            let next_retry = now + self.options.revoke_retry;
            lease.retry_at = Some(next_retry);
            lease.is_expired = true;
            self.revoke_credit -= NANOS_PER_REVOKE;
            self.pending_revokes += 1;
            reschedule_top(&mut self.expiries, next_retry);
            due.push(entry.id);
        }
        due
    }

    /// Returns up to `limit` checkpoints to propose now (see [`crate::CHECKPOINT_BATCH_MAX`]).
    /// Empty unless checkpoints are enabled and the queue is primary. Skips leases that still
    /// have their full TTL.
    pub fn due_checkpoints(&mut self, now: Duration, limit: usize) -> Vec<DueCheckpoint> {
        let mut due = Vec::new();
        while let Some(Reverse(entry)) = self.checkpoints.peek().copied() {
            if entry.at > now || due.len() == limit {
                break;
            }

            self.checkpoints.pop();
            let Some(lease) = self
                .leases
                .get_mut(&entry.id)
                .filter(|lease| lease.generation == entry.generation)
            else {
                continue;
            };

            lease.checkpoint_scheduled = false;
            if lease.deadline <= now {
                continue;
            }
            let remaining_ttl = ceil_seconds(lease.deadline - now);
            if remaining_ttl < lease.granted_ttl {
                due.push(DueCheckpoint {
                    id: entry.id,
                    remaining_ttl,
                });
            }

            // Reschedule now, not only on apply, so that a lost proposal does not stop the
            // checkpoints.
            self.schedule_checkpoint(entry.id, now);
        }
        due
    }

    /// A lease's remaining time.
    ///
    /// # Errors
    /// [`LeaseError::NotPrimary`] (retry on the leader) or [`LeaseError::NotFound`].
    pub fn remaining(&self, id: LeaseId, now: Duration) -> Result<RemainingTime, LeaseError> {
        if !self.is_primary {
            return Err(LeaseError::NotPrimary);
        }
        let lease = self.leases.get(&id).ok_or(LeaseError::NotFound)?;
        Ok(RemainingTime {
            granted_ttl: lease.granted_ttl,
            remaining: lease.deadline.saturating_sub(now),
        })
    }

    /// All lease ids, earliest expiry first. Sorted by id if the queue is not primary.
    pub fn ids_by_expiry(&self) -> Vec<LeaseId> {
        let mut deadlines: Vec<(Duration, LeaseId)> = self
            .leases
            .iter()
            .map(|(id, lease)| {
                let deadline = if self.is_primary {
                    lease.deadline
                } else {
                    Duration::ZERO
                };
                (deadline, *id)
            })
            .collect();
        deadlines.sort_unstable();
        deadlines.into_iter().map(|(_, id)| id).collect()
    }

    /// Number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// The number of revocations in flight.
    pub fn pending_revokes(&self) -> usize {
        self.pending_revokes
    }

    fn insert(&mut self, state: LeaseState, now: Duration) {
        let generation = self.next_generation;
        self.next_generation = generation + 1;
        let mut lease = Lease {
            granted_ttl: state.granted_ttl,
            remaining_ttl: state.remaining_ttl,
            deadline: Duration::ZERO,
            retry_at: None,
            is_expired: false,
            generation,
            checkpoint_scheduled: false,
        };
        lease.deadline = now + lease.time_to_live();
        self.leases.insert(state.id, lease);
    }

    fn schedule_expiry(&mut self, id: LeaseId) {
        let lease = &self.leases[&id];
        self.expiries.push(Reverse(Entry {
            at: lease.deadline,
            id,
            generation: lease.generation,
        }));
    }

    fn schedule_checkpoint(&mut self, id: LeaseId, now: Duration) {
        if !self.options.checkpoints {
            return;
        }
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        if lease.checkpoint_scheduled || lease.time_to_live() <= CHECKPOINT_INTERVAL {
            return;
        }
        lease.checkpoint_scheduled = true;
        self.checkpoints.push(Reverse(Entry {
            at: now + CHECKPOINT_INTERVAL,
            id,
            generation: lease.generation,
        }));
    }

    fn add_revoke_credit(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(self.revoke_credit_at);
        let elapsed = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
        self.revoke_credit = self
            .revoke_credit
            .saturating_add(elapsed)
            .min(u64::from(REVOKE_BURST) * NANOS_PER_REVOKE);
        self.revoke_credit_at = now;
    }

    /// Rebuilds a heap in which most entries belong to leases that are gone.
    fn drop_stale_entries(&mut self) {
        let bound = 2 * self.leases.len() + STALE_ENTRIES_MARGIN;
        let leases = &self.leases;
        for heap in [&mut self.expiries, &mut self.checkpoints] {
            if heap.len() > bound {
                heap.retain(|Reverse(entry)| {
                    leases
                        .get(&entry.id)
                        .is_some_and(|lease| lease.generation == entry.generation)
                });
            }
        }
    }
}

/// Postpones sorted deadlines so that no second contains more than
/// [`NEW_LEADER_REVOKES_PER_SECOND`].
fn spread_deadlines(deadlines: &mut [(Duration, LeaseId)]) {
    let mut window = VecDeque::with_capacity(NEW_LEADER_REVOKES_PER_SECOND);
    for (deadline, _) in deadlines {
        if window.len() == NEW_LEADER_REVOKES_PER_SECOND {
            let oldest: Duration = window.pop_front().expect("the window is full");
            *deadline = (*deadline).max(oldest + Duration::from_secs(1));
        }
        window.push_back(*deadline);
    }
}

fn reschedule_top(heap: &mut BinaryHeap<Reverse<Entry>>, at: Duration) {
    if let Some(mut top) = heap.peek_mut() {
        top.0.at = at;
    }
}

fn ceil_seconds(time: Duration) -> i64 {
    let seconds = time.as_secs() + u64::from(time.subsec_nanos() > 0);
    i64::try_from(seconds).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn stored_lease(id: i64, granted_ttl: i64) -> LeaseState {
        LeaseState {
            id: LeaseId(id),
            granted_ttl,
            remaining_ttl: 0,
        }
    }

    fn primary(options: ExpiryOptions) -> ExpiryQueue {
        let mut queue = ExpiryQueue::new(options);
        queue.promote(Duration::ZERO, ELECTION_TIMEOUT);
        queue
    }

    #[test]
    fn a_lease_is_due_at_its_deadline_and_not_before() {
        let mut queue = primary(ExpiryOptions::default());
        queue.grant(LeaseId(7), 5, seconds(10));
        assert_eq!(queue.due(seconds(15) - Duration::from_nanos(1), 10), []);
        assert_eq!(queue.due(seconds(15), 10), [LeaseId(7)]);
    }

    #[test]
    fn a_renewal_gives_the_full_ttl_again() {
        let mut queue = primary(ExpiryOptions::default());
        queue.grant(LeaseId(7), 5, seconds(0));
        assert_eq!(
            queue.renew(LeaseId(7), seconds(4)),
            Ok(Renewal::Renewed { ttl: 5 })
        );
        assert_eq!(queue.due(seconds(8), 10), []);
        assert_eq!(queue.due(seconds(9), 10), [LeaseId(7)]);
    }

    #[test]
    fn an_expired_lease_cannot_be_renewed_before_its_revocation() {
        let mut queue = primary(ExpiryOptions::default());
        queue.grant(LeaseId(7), 5, seconds(0));
        assert_eq!(
            queue.renew(LeaseId(7), seconds(5)),
            Err(LeaseError::Expired)
        );
        queue.due(seconds(5), 10);
        queue.revoke(LeaseId(7));
        assert_eq!(
            queue.renew(LeaseId(7), seconds(5)),
            Err(LeaseError::NotFound)
        );
    }

    #[test]
    fn only_the_primary_renews_and_expires() {
        let mut queue = ExpiryQueue::new(ExpiryOptions::default());
        queue.grant(LeaseId(7), 5, seconds(0));
        assert_eq!(
            queue.renew(LeaseId(7), seconds(1)),
            Err(LeaseError::NotPrimary)
        );
        assert_eq!(queue.due(seconds(100), 10), []);
        for id in [7, 8].map(LeaseId) {
            assert_eq!(queue.remaining(id, seconds(1)), Err(LeaseError::NotPrimary));
        }
        queue.promote(seconds(100), ELECTION_TIMEOUT);
        assert_eq!(queue.due(seconds(105), 10), []);
        queue.demote();
        assert_eq!(queue.due(seconds(1000), 10), []);
    }

    #[test]
    fn a_new_leader_gives_every_lease_its_ttl_and_an_election_timeout() {
        let mut queue = ExpiryQueue::new(ExpiryOptions::default());
        queue.load([
            LeaseState {
                id: LeaseId(1),
                granted_ttl: 10,
                remaining_ttl: 0,
            },
            LeaseState {
                id: LeaseId(2),
                granted_ttl: 1000,
                remaining_ttl: 20,
            },
        ]);
        queue.promote(seconds(50), ELECTION_TIMEOUT);
        let remaining = |id| queue.remaining(id, seconds(50)).map(|time| time.remaining);
        assert_eq!(remaining(LeaseId(1)), Ok(seconds(11)));
        assert_eq!(remaining(LeaseId(2)), Ok(seconds(21)));
        assert_eq!(remaining(LeaseId(3)), Err(LeaseError::NotFound));
        assert_eq!(queue.ids_by_expiry(), [1, 2].map(LeaseId));
    }

    #[test]
    fn a_new_leader_spreads_clustered_deadlines() {
        let mut queue = ExpiryQueue::new(ExpiryOptions::default());
        queue.load((0..10_000).map(|id| stored_lease(id, 60)));
        queue.promote(Duration::ZERO, ELECTION_TIMEOUT);
        let deadlines: Vec<Duration> = queue
            .ids_by_expiry()
            .into_iter()
            .map(|id| queue.leases[&id].deadline)
            .collect();
        assert_eq!(deadlines[0], seconds(61));
        for window in deadlines.windows(NEW_LEADER_REVOKES_PER_SECOND + 1) {
            assert!(window[NEW_LEADER_REVOKES_PER_SECOND] - window[0] >= SECOND);
        }
        // At 750 expiries per second, the last of 10,000 leases expires 13 s after the first.
        assert_eq!(deadlines[9_999], seconds(61 + 13));
    }

    #[test]
    fn a_renewal_clears_a_checkpoint_first() {
        let mut queue = primary(ExpiryOptions::default());
        queue.grant(LeaseId(7), 1000, seconds(0));
        queue.checkpoint(LeaseId(7), 700, seconds(300));
        assert_eq!(
            queue.renew(LeaseId(7), seconds(301)),
            Ok(Renewal::ClearCheckpointFirst)
        );
        queue.checkpoint(LeaseId(7), 0, seconds(302));
        assert_eq!(
            queue.renew(LeaseId(7), seconds(302)),
            Ok(Renewal::Renewed { ttl: 1000 })
        );
        assert_eq!(
            queue
                .remaining(LeaseId(7), seconds(302))
                .map(|time| time.remaining),
            Ok(seconds(1000))
        );
    }

    #[test]
    fn checkpoints_come_every_interval_for_long_leases_only() {
        let mut queue = primary(ExpiryOptions {
            checkpoints: true,
            ..ExpiryOptions::default()
        });
        queue.grant(LeaseId(1), 300, seconds(0));
        queue.grant(LeaseId(2), 1000, seconds(0));
        assert_eq!(queue.due_checkpoints(seconds(299), 10), []);
        let with_ttl = |remaining_ttl| {
            vec![DueCheckpoint {
                id: LeaseId(2),
                remaining_ttl,
            }]
        };
        assert_eq!(queue.due_checkpoints(seconds(300), 10), with_ttl(700));
        queue.checkpoint(LeaseId(2), 700, seconds(300));
        assert_eq!(queue.due_checkpoints(seconds(599), 10), []);
        assert_eq!(queue.due_checkpoints(seconds(600), 10), with_ttl(400));
        assert_eq!(queue.due_checkpoints(seconds(5000), 10), []);
    }

    #[test]
    fn checkpoints_are_off_by_default() {
        let mut queue = primary(ExpiryOptions::default());
        queue.grant(LeaseId(2), 100_000, seconds(0));
        assert_eq!(queue.due_checkpoints(seconds(5000), 10), []);
    }

    #[test]
    fn checkpoints_come_in_batches() {
        let mut queue = primary(ExpiryOptions {
            checkpoints: true,
            ..ExpiryOptions::default()
        });
        for id in (1..=2500).map(LeaseId) {
            queue.grant(id, 1000, seconds(0));
        }
        for expected in [1000, 1000, 500, 0] {
            assert_eq!(queue.due_checkpoints(seconds(300), 1000).len(), expected);
        }
    }

    #[test]
    fn in_flight_revocations_are_capped() {
        let mut queue = primary(ExpiryOptions::default());
        for id in (1..=100).map(LeaseId) {
            queue.grant(id, 2, seconds(0));
        }
        let first = queue.due(seconds(10), 1000);
        assert_eq!(first.len(), PENDING_REVOKES_MAX);
        assert_eq!(queue.due(seconds(10), 1000), []);
        queue.revoke(first[0]);
        assert_eq!(queue.due(seconds(10), 1000).len(), 1);
        assert_eq!(queue.pending_revokes(), PENDING_REVOKES_MAX);
    }

    #[test]
    fn revocations_are_rate_limited() {
        let mut queue = primary(ExpiryOptions {
            pending_revokes_max: usize::MAX,
            ..ExpiryOptions::default()
        });
        for id in (1..=10_000).map(LeaseId) {
            queue.grant(id, 2, seconds(0));
        }
        let mut revoked = 0;
        for tick in 0..20 {
            for id in queue.due(seconds(10) + tick * SECOND / 2, usize::MAX) {
                queue.revoke(id);
                revoked += 1;
            }
            assert!(revoked <= 500 * (tick as usize + 1));
        }
        assert_eq!(revoked, 10_000);
    }

    /// `resume` may move an expired lease's deadline into the future. That must not make the lease
    /// renewable.
    #[test]
    fn expired_leases_stay_expired_when_deadlines_are_spread() {
        let mut queue = ExpiryQueue::new(ExpiryOptions {
            pending_revokes_max: 10_000,
            ..ExpiryOptions::default()
        });
        queue.load((0..10_000).map(|id| stored_lease(id, 60)));
        queue.promote(Duration::ZERO, ELECTION_TIMEOUT);
        let expired: Vec<LeaseId> = (100..105)
            .flat_map(|at| queue.due(seconds(at), 10_000))
            .collect();
        queue.demote();
        queue.resume(seconds(105), ELECTION_TIMEOUT);
        for id in expired {
            assert_eq!(queue.renew(id, seconds(105)), Err(LeaseError::Expired));
        }
    }

    #[test]
    fn a_failed_revocation_is_retried_at_once_and_a_lost_one_later() {
        let mut queue = primary(ExpiryOptions::default());
        queue.grant(LeaseId(7), 2, seconds(0));
        for round in 0..10 {
            let now = seconds(2) + round * Duration::from_millis(10);
            assert_eq!(queue.due(now, 10), [LeaseId(7)]);
            assert_eq!(queue.due(now, 10), []);
            queue.revoke_failed(LeaseId(7), now);
            assert_eq!(queue.pending_revokes(), 0);
        }
        assert_eq!(queue.due(seconds(3), 10), [LeaseId(7)]);
        assert_eq!(queue.due(seconds(9), 10), []);
        assert_eq!(queue.due(seconds(10), 10), [LeaseId(7)]);
        assert_eq!(queue.pending_revokes(), 1);
    }

    #[test]
    fn granting_and_revoking_long_leases_does_not_leak() {
        let mut queue = primary(ExpiryOptions {
            checkpoints: true,
            ..ExpiryOptions::default()
        });
        for id in (0..100_000).map(LeaseId) {
            queue.grant(id, 1_000_000, seconds(0));
            queue.revoke(id);
        }
        assert!(queue.expiries.len() <= STALE_ENTRIES_MARGIN + 2);
        assert!(queue.checkpoints.len() <= STALE_ENTRIES_MARGIN + 2);
    }

    #[test]
    fn renewals_do_not_grow_the_heap() {
        let mut queue = primary(ExpiryOptions::default());
        queue.grant(LeaseId(7), 1_000_000, seconds(0));
        for at in 1..10_000 {
            queue
                .renew(LeaseId(7), seconds(at))
                .expect("the lease is active");
        }
        assert_eq!(queue.expiries.len(), 1);
    }

    #[test]
    #[ignore = "slow"]
    fn the_queue_scales_to_a_million_leases() {
        let mut queue = ExpiryQueue::new(ExpiryOptions::default());
        queue.load((0..1_000_000).map(|id| stored_lease(id, 60 + id % 977)));
        queue.promote(Duration::ZERO, ELECTION_TIMEOUT);
        for id in (0..1_000_000).map(LeaseId) {
            queue.renew(id, seconds(30)).expect("the lease is active");
        }
        assert_eq!(queue.due(seconds(61), 1000), []);
        assert_eq!(queue.len(), 1_000_000);
    }

    mod properties {
        use std::collections::BTreeMap;

        use proptest::prelude::*;

        use super::*;

        #[derive(Clone, Debug)]
        enum Step {
            Advance(u64),
            Grant(LeaseId, i64),
            Renew(LeaseId),
            Revoke(LeaseId),
            Checkpoint(LeaseId, i64),
            Demote,
            Promote,
            /// Revoke the due leases. The flag is whether the revocations succeed.
            Expire(bool),
        }

        fn step() -> impl Strategy<Value = Step> {
            let id = (0_i64..8).prop_map(LeaseId);
            prop_oneof![
                4 => (0_u64..3000).prop_map(Step::Advance),
                3 => (id.clone(), 1_i64..20).prop_map(|(id, ttl)| Step::Grant(id, ttl)),
                4 => id.clone().prop_map(Step::Renew),
                1 => id.clone().prop_map(Step::Revoke),
                1 => (id, 0_i64..10).prop_map(|(id, ttl)| Step::Checkpoint(id, ttl)),
                1 => Just(Step::Demote),
                1 => Just(Step::Promote),
                4 => any::<bool>().prop_map(Step::Expire),
            ]
        }

        #[derive(Clone, Copy)]
        struct Expected {
            ttl: i64,
            remaining_ttl: i64,
            /// The lease must not expire before this.
            alive_until: Duration,
        }

        proptest! {
            #![proptest_config(metastore_mutations::proptest_config(256))]

            #[test]
            fn every_lease_expires_but_never_early(steps in prop::collection::vec(step(), 1..120)) {
                let mut queue = ExpiryQueue::new(ExpiryOptions::default());
                let mut expected: BTreeMap<LeaseId, Expected> = BTreeMap::new();
                let mut now = Duration::ZERO;
                let mut is_primary = false;

                for step in steps {
                    match step {
                        Step::Advance(ms) => now += Duration::from_millis(ms),
                        Step::Grant(id, ttl) => {
                            if let std::collections::btree_map::Entry::Vacant(entry) = expected.entry(id) {
                                entry.insert(Expected {
                                    ttl,
                                    remaining_ttl: 0,
                                    alive_until: now + seconds(ttl as u64),
                                });
                                queue.grant(id, ttl, now);
                            }
                        }
                        Step::Renew(id) => match queue.renew(id, now) {
                            Ok(Renewal::Renewed { ttl }) => {
                                let lease = expected.get_mut(&id).expect("renewed, so it exists");
                                prop_assert_eq!(ttl, lease.ttl);
                                prop_assert!(lease.alive_until > now);
                                prop_assert_eq!(lease.remaining_ttl, 0);
                                lease.alive_until = lease.alive_until.max(now + seconds(ttl as u64));
                            }
                            Ok(Renewal::ClearCheckpointFirst) => {
                                prop_assert!(expected[&id].remaining_ttl > 0);
                            }
                            Err(LeaseError::NotFound) => prop_assert!(!expected.contains_key(&id)),
                            Err(LeaseError::NotPrimary) => prop_assert!(!is_primary),
                            Err(LeaseError::Expired) => prop_assert!(expected[&id].alive_until <= now),
                        },
                        Step::Revoke(id) => {
                            queue.revoke(id);
                            expected.remove(&id);
                        }
                        Step::Checkpoint(id, remaining_ttl) => {
                            queue.checkpoint(id, remaining_ttl, now);
                            if let Some(lease) = expected.get_mut(&id) {
                                lease.remaining_ttl = remaining_ttl;
                            }
                        }
                        Step::Demote => {
                            queue.demote();
                            is_primary = false;
                        }
                        Step::Promote => {
                            queue.promote(now, ELECTION_TIMEOUT);
                            is_primary = true;
                            for lease in expected.values_mut() {
                                let ttl = if lease.remaining_ttl > 0 { lease.remaining_ttl } else { lease.ttl };
                                lease.alive_until = now + ELECTION_TIMEOUT + seconds(ttl as u64);
                            }
                        }
                        Step::Expire(succeeds) => {
                            for id in queue.due(now, 3) {
                                prop_assert!(is_primary);
                                prop_assert!(expected[&id].alive_until <= now, "{:?} expired early", id);
                                if succeeds {
                                    queue.revoke(id);
                                    expected.remove(&id);
                                } else {
                                    queue.revoke_failed(id, now);
                                }
                            }
                        }
                    }
                    prop_assert_eq!(queue.len(), expected.len());
                }

                queue.promote(now, ELECTION_TIMEOUT);
                // 50 s covers the longest TTL, the extension, and all expiry rounds.
                for _ in 0..100 {
                    now += SECOND / 2;
                    for id in queue.due(now, 3) {
                        queue.revoke(id);
                        expected.remove(&id);
                    }
                }

                prop_assert!(queue.is_empty(), "left over: {:?}", queue.ids_by_expiry());
                prop_assert_eq!(queue.pending_revokes(), 0);
                prop_assert!(expected.is_empty());
            }
        }
    }
}
