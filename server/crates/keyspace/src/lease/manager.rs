//! Tracks leases on this member, and expires them while it is the leader.

use std::time::Duration;

use metastore_lease::{
    CHECKPOINT_BATCH_MAX, ExpiryOptions, ExpiryQueue, LeaseError, LeaseState, RemainingTime,
    Renewal, revoke_retry_interval,
};
use metastore_proto::etcdserverpb::LeaseCheckpoint;
use metastore_proto::{LeaseId, Term};
use metastore_store::engine::EngineError;
use metastore_store::{LeaseChange, Reader};
use metastore_telemetry::metrics::METRICS;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

/// Wraps the expiry queue with a lock and the monotonic clock.
pub struct LeaseManager {
    started: Instant,
    state: Mutex<State>,
    /// Notified when leases or the leadership change. Wakes renewals that are waiting on an
    /// expired lease.
    changed: Notify,
}

struct State {
    queue: ExpiryQueue,
    /// The last term in which this member was the primary lessor, or 0.
    ///
    /// Deadlines are valid for one term only. A member can lose and regain leadership without
    /// noticing, and another leader may have renewed leases in between.
    term: Term,
}

impl State {
    /// Returns the queue, or `NotPrimary` if this member did not become the primary lessor in
    /// `term`.
    fn primary_queue(&mut self, term: Term) -> Result<&mut ExpiryQueue, LeaseError> {
        if self.term == term {
            Ok(&mut self.queue)
        } else {
            Err(LeaseError::NotPrimary)
        }
    }
}

impl LeaseManager {
    /// Creates a manager in the follower role: nothing expires until [`LeaseManager::promote`].
    ///
    /// `checkpoints` is the `LeaseCheckpoint` feature gate.
    pub fn new(election_timeout: Duration, checkpoints: bool) -> Self {
        let options = ExpiryOptions {
            checkpoints,
            revoke_retry: revoke_retry_interval(election_timeout),
            ..ExpiryOptions::default()
        };
        Self {
            started: Instant::now(),
            state: Mutex::new(State {
                queue: ExpiryQueue::new(options),
                term: Term(0),
            }),
            changed: Notify::new(),
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Loads the stored leases.
    ///
    /// # Errors
    /// [`EngineError`] if the read fails or a row is corrupt. The member must stop.
    pub fn load(&self, reader: &Reader) -> Result<(), EngineError> {
        let leases = reader.leases()?;
        let mut state = self.state.lock();
        state.term = Term(0);
        state.queue.load(leases.into_iter().map(|lease| LeaseState {
            id: LeaseId(lease.id),
            granted_ttl: lease.granted_ttl,
            remaining_ttl: lease.remaining_ttl,
        }));
        Ok(())
    }

    /// Updates the queue with applied lease changes.
    pub fn apply(&self, changes: &[LeaseChange]) {
        if changes.is_empty() {
            return;
        }
        let now = self.now();
        let mut state = self.state.lock();
        let queue = &mut state.queue;
        for change in changes {
            match change {
                LeaseChange::Granted { id, ttl } => queue.grant(*id, *ttl, now),
                LeaseChange::Revoked { id } => queue.revoke(*id),
                LeaseChange::Checkpointed { id, remaining_ttl } => {
                    queue.checkpoint(*id, *remaining_ttl, now);
                }
            }
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Makes this member the primary lessor for `term`. Every lease gets its full TTL again, plus
    /// `extend`, unless the lease has already expired in this term.
    pub fn promote(&self, term: Term, extend: Duration) {
        let mut state = self.state.lock();
        if state.term == term {
            state.queue.resume(self.now(), extend)
        } else {
            state.queue.promote(self.now(), extend)
        }
        state.term = term;
        drop(state);
        self.changed.notify_waiters();
    }

    /// Stops expiring leases, because this member is no longer the leader.
    pub fn demote(&self) {
        self.state.lock().queue.demote();
        self.changed.notify_waiters();
    }

    /// The number of leases.
    pub fn len(&self) -> usize {
        self.state.lock().queue.len()
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Renews a lease as the leader of `term`.
    ///
    /// # Errors
    /// [`LeaseError::NotPrimary`] (retry on the leader), [`LeaseError::NotFound`] or
    /// [`LeaseError::Expired`].
    pub fn renew(&self, term: Term, id: LeaseId) -> Result<Renewal, LeaseError> {
        let renewal = self
            .state
            .lock()
            .primary_queue(term)?
            .renew(id, self.now())?;
        if matches!(renewal, Renewal::Renewed { .. }) {
            METRICS.leases_renewed.inc();
        }
        Ok(renewal)
    }

    /// Resolves at the next lease or leadership change after this call.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Returns a lease's remaining TTL as the leader of `term`.
    ///
    /// # Errors
    /// [`LeaseError::NotPrimary`] (retry on the leader) or [`LeaseError::NotFound`].
    pub fn remaining(&self, term: Term, id: LeaseId) -> Result<RemainingTime, LeaseError> {
        self.state
            .lock()
            .primary_queue(term)?
            .remaining(id, self.now())
    }

    /// All lease ids, earliest expiry first.
    pub fn ids_by_expiry(&self) -> Vec<LeaseId> {
        self.state.lock().queue.ids_by_expiry()
    }

    /// The expired leases that the leader of `term` should revoke now.
    pub fn due(&self, term: Term, limit: usize) -> Vec<LeaseId> {
        let mut state = self.state.lock();
        state
            .primary_queue(term)
            .map(|queue| queue.due(self.now(), limit))
            .unwrap_or_default()
    }

    /// The checkpoints that the leader of `term` should propose now, up to one command's worth.
    pub fn due_checkpoints(&self, term: Term) -> Vec<LeaseCheckpoint> {
        let mut state = self.state.lock();
        let Ok(queue) = state.primary_queue(term) else {
            return Vec::new();
        };
        queue
            .due_checkpoints(self.now(), CHECKPOINT_BATCH_MAX)
            .into_iter()
            .map(|due| LeaseCheckpoint {
                id: due.id.0,
                remaining_ttl: due.remaining_ttl,
            })
            .collect()
    }

    /// Reports that a proposed revocation did not commit.
    pub fn revoke_failed(&self, id: LeaseId) {
        self.state.lock().queue.revoke_failed(id, self.now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The member loses and regains leadership without noticing. The leader of term 2 may have
    /// renewed the lease, so the deadline from term 1 is meaningless.
    #[tokio::test(start_paused = true)]
    async fn deadlines_of_an_earlier_term_are_ignored() {
        let leases = LeaseManager::new(Duration::from_secs(1), false);
        leases.apply(&[LeaseChange::Granted {
            id: LeaseId(7),
            ttl: 5,
        }]);
        leases.promote(Term(1), Duration::ZERO);
        tokio::time::advance(Duration::from_secs(6)).await;
        assert!(leases.due(Term(3), 10).is_empty(), "not promoted yet");
        assert_eq!(
            leases.renew(Term(3), LeaseId(7)),
            Err(LeaseError::NotPrimary)
        );
        assert_eq!(
            leases.remaining(Term(3), LeaseId(7)),
            Err(LeaseError::NotPrimary)
        );
        leases.promote(Term(3), Duration::ZERO);
        assert!(leases.due(Term(3), 10).is_empty());
        assert_eq!(
            leases.renew(Term(3), LeaseId(7)),
            Ok(Renewal::Renewed { ttl: 5 })
        );
    }

    /// The leader loses and regains its quorum in one term. The revocation that it proposed may
    /// still commit.
    #[tokio::test(start_paused = true)]
    async fn an_expired_lease_stays_expired_within_its_term() {
        let leases = LeaseManager::new(Duration::from_secs(1), false);
        for id in [7, 8] {
            leases.apply(&[LeaseChange::Granted {
                id: LeaseId(id),
                ttl: 5 * id,
            }]);
        }
        leases.promote(Term(1), Duration::ZERO);
        tokio::time::advance(Duration::from_secs(36)).await;
        assert_eq!(leases.due(Term(1), 10), [LeaseId(7)]);
        leases.revoke_failed(LeaseId(7));
        leases.demote();
        assert_eq!(
            leases.renew(Term(1), LeaseId(8)),
            Err(LeaseError::NotPrimary)
        );
        leases.promote(Term(1), Duration::ZERO);
        assert_eq!(leases.renew(Term(1), LeaseId(7)), Err(LeaseError::Expired));
        assert_eq!(
            leases.renew(Term(1), LeaseId(8)),
            Ok(Renewal::Renewed { ttl: 40 })
        );
        leases.promote(Term(2), Duration::ZERO);
        assert_eq!(
            leases.renew(Term(2), LeaseId(7)),
            Ok(Renewal::Renewed { ttl: 35 })
        );
    }
}
