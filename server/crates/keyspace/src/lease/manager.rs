//! Leases on this member, and their expiry while it leads.

use std::time::Duration;

use metastore_lease::{
    CHECKPOINT_BATCH_MAX, ExpiryOptions, ExpiryQueue, LeaseError, LeaseState, RemainingTime,
    Renewal, revoke_retry_interval,
};
use metastore_proto::etcdserverpb::LeaseCheckpoint;
use metastore_store::engine::EngineError;
use metastore_store::{LeaseChange, Reader};
use metastore_telemetry::metrics::METRICS;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;

/// The expiry queue behind a lock, on this process' monotonic clock.
pub struct LeaseManager {
    started: Instant,
    state: Mutex<State>,
    /// Told when a lease is gone or the leadership moved, for renewals that wait for an expired lease.
    changed: Notify,
}

struct State {
    queue: ExpiryQueue,
    /// The last term in which this member judged leases; 0: none.
    ///
    /// Deadlines count in one term only. A member that lost the leadership and has it again may not have
    /// noticed, and another leader may have renewed leases in between.
    term: u64,
}

impl State {
    /// The queue, if its deadlines are those of `term`.
    fn queue_of(&mut self, term: u64) -> Result<&mut ExpiryQueue, LeaseError> {
        match self.term == term {
            true => Ok(&mut self.queue),
            false => Err(LeaseError::NotPrimary),
        }
    }
}

impl LeaseManager {
    /// A manager that follows; nothing expires until [`LeaseManager::promote`].
    ///
    /// `checkpoints` is the gate LeaseCheckpoint.
    pub fn new(election_timeout: Duration, checkpoints: bool) -> Self {
        let options = ExpiryOptions {
            checkpoints,
            revoke_retry: revoke_retry_interval(election_timeout),
            ..ExpiryOptions::default()
        };
        Self {
            started: Instant::now(),
            state: Mutex::new(State { queue: ExpiryQueue::new(options), term: 0 }),
            changed: Notify::new(),
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Starts from the stored leases.
    ///
    /// # Errors
    /// The engine's.
    pub fn load(&self, reader: &Reader) -> Result<(), EngineError> {
        let leases = reader.leases()?;
        let mut state = self.state.lock();
        state.term = 0;
        state.queue.load(leases.into_iter().map(|lease| LeaseState {
            id: lease.id,
            granted_ttl: lease.granted_ttl,
            remaining_ttl: lease.remaining_ttl,
        }));
        Ok(())
    }

    /// Follows what was applied.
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

    /// This member leads in `term`: every lease gets its whole time again and `extend` on top, but for those that have
    /// ended in this term already.
    pub fn promote(&self, term: u64, extend: Duration) {
        let mut state = self.state.lock();
        match state.term == term {
            true => state.queue.resume(self.now(), extend),
            false => state.queue.promote(self.now(), extend),
        }
        state.term = term;
        drop(state);
        self.changed.notify_waiters();
    }

    /// This member does not lead any more.
    pub fn demote(&self) {
        self.state.lock().queue.demote();
        self.changed.notify_waiters();
    }

    /// How many leases there are.
    pub fn len(&self) -> usize {
        self.state.lock().queue.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Renews a lease as the leader of `term`.
    ///
    /// # Errors
    /// See [`LeaseError`].
    pub fn renew(&self, term: u64, id: i64) -> Result<Renewal, LeaseError> {
        let renewal = self.state.lock().queue_of(term)?.renew(id, self.now())?;
        if matches!(renewal, Renewal::Renewed { .. }) {
            METRICS.leases_renewed.inc();
        }
        Ok(renewal)
    }

    /// Waits until a lease is gone or the leadership has moved, from this call on.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// The remaining time of a lease, from the leader of `term`.
    ///
    /// # Errors
    /// [`LeaseError::NotPrimary`] and [`LeaseError::NotFound`].
    pub fn remaining(&self, term: u64, id: i64) -> Result<RemainingTime, LeaseError> {
        self.state.lock().queue_of(term)?.remaining(id, self.now())
    }

    /// Ids, those that end first come first.
    pub fn by_expiry(&self) -> Vec<i64> {
        self.state.lock().queue.ids_by_expiry()
    }

    /// Leases whose time is over and whose revoke the leader of `term` should propose now.
    pub fn due(&self, term: u64, limit: usize) -> Vec<i64> {
        match self.state.lock().queue_of(term) {
            Ok(queue) => queue.due(self.now(), limit),
            Err(_) => Vec::new(),
        }
    }

    /// Leases whose remaining time the leader of `term` is to record now, at most as many as fit into one
    /// command.
    pub fn due_checkpoints(&self, term: u64) -> Vec<LeaseCheckpoint> {
        let mut state = self.state.lock();
        let Ok(queue) = state.queue_of(term) else {
            return Vec::new();
        };
        queue
            .due_checkpoints(self.now(), CHECKPOINT_BATCH_MAX)
            .into_iter()
            .map(|due| LeaseCheckpoint { id: due.id, remaining_ttl: due.remaining_ttl })
            .collect()
    }

    /// A proposed revoke was not committed.
    pub fn revoke_failed(&self, id: i64) {
        self.state.lock().queue.revoke_failed(id, self.now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Leader, follower, leader again, without a look in between: the leader of the second term renewed the
    /// lease, so the deadline of the first term is meaningless.
    #[tokio::test(start_paused = true)]
    async fn deadlines_of_an_earlier_term_do_not_count() {
        let leases = LeaseManager::new(Duration::from_secs(1), false);
        leases.apply(&[LeaseChange::Granted { id: 7, ttl: 5 }]);
        leases.promote(1, Duration::ZERO);
        tokio::time::advance(Duration::from_secs(6)).await;
        assert!(leases.due(3, 10).is_empty(), "it does not judge yet");
        assert_eq!(leases.renew(3, 7), Err(LeaseError::NotPrimary));
        assert_eq!(leases.remaining(3, 7), Err(LeaseError::NotPrimary));
        leases.promote(3, Duration::ZERO);
        assert!(leases.due(3, 10).is_empty());
        assert_eq!(leases.renew(3, 7), Ok(Renewal::Renewed { ttl: 5 }));
    }

    /// The leader lost its quorum for a while, and no other was elected. Its revoke is in the log and will be committed.
    #[tokio::test(start_paused = true)]
    async fn a_lease_that_has_ended_in_a_term_stays_ended_in_it() {
        let leases = LeaseManager::new(Duration::from_secs(1), false);
        for id in [7, 8] {
            leases.apply(&[LeaseChange::Granted { id, ttl: 5 * id }]);
        }
        leases.promote(1, Duration::ZERO);
        tokio::time::advance(Duration::from_secs(36)).await;
        assert_eq!(leases.due(1, 10), [7]);
        leases.revoke_failed(7);
        leases.demote();
        assert_eq!(leases.renew(1, 8), Err(LeaseError::NotPrimary));
        leases.promote(1, Duration::ZERO);
        assert_eq!(leases.renew(1, 7), Err(LeaseError::Expired));
        assert_eq!(leases.renew(1, 8), Ok(Renewal::Renewed { ttl: 40 }));
        leases.promote(2, Duration::ZERO);
        assert_eq!(leases.renew(2, 7), Ok(Renewal::Renewed { ttl: 35 }));
    }
}
