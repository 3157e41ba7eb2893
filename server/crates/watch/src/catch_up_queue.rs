//! The queue of unsynced watchers.

use std::collections::{BTreeMap, BTreeSet};

slotmap::new_key_type! { pub(crate) struct WatcherKey; }

/// The maximum number of watchers that share one scan.
const WATCHERS_PER_SCAN_MAX: usize = 4096;

/// Unsynced watchers in FIFO order, and indexed by revision so that they can share scans.
#[derive(Debug, Default)]
pub(crate) struct CatchUpQueue {
    order: BTreeMap<u64, WatcherKey>,
    by_next_revision: BTreeSet<(i64, u64)>,
    next_ticket: u64,
    /// Whether the next scan starts at the watcher that is furthest behind.
    furthest_behind_first: bool,
}

impl CatchUpQueue {
    pub(crate) fn push(&mut self, watcher: WatcherKey, next: i64) -> u64 {
        let ticket = self.new_ticket();
        self.reinsert(watcher, next, ticket);
        ticket
    }

    /// Allocates a ticket: a sequence number that places a watcher at the back of the queue.
    pub(crate) fn new_ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket - 1
    }

    pub(crate) fn remove(&mut self, next: i64, ticket: u64) {
        self.order.remove(&ticket);
        self.by_next_revision.remove(&(next, ticket));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Requeues a watcher at its old position.
    pub(crate) fn reinsert(&mut self, watcher: WatcherKey, next: i64, ticket: u64) {
        self.order.insert(ticket, watcher);
        self.by_next_revision.insert((next, ticket));
    }

    /// The watcher at whose revision the next scan starts. Alternates between the longest-waiting
    /// watcher, which prevents starvation, and the watcher furthest behind, whose scan can be
    /// shared by the most watchers.
    pub(crate) fn first(&self) -> Option<WatcherKey> {
        if self.furthest_behind_first {
            return self
                .by_next_revision
                .first()
                .map(|(_, ticket)| self.order[ticket]);
        }
        self.order.first_key_value().map(|(_, key)| *key)
    }

    pub(crate) fn alternate_priority(&mut self) {
        self.furthest_behind_first = !self.furthest_behind_first;
    }

    /// Removes all watchers whose next revision is `next`, and returns them with their tickets.
    pub(crate) fn take_all_at(&mut self, next: i64) -> Vec<(WatcherKey, u64)> {
        let queued = self.by_next_revision.range((next, 0)..(next + 1, 0));
        let taken: Vec<_> = queued
            .map(|(_, ticket)| (self.order[ticket], *ticket))
            .collect();
        for (_, ticket) in &taken {
            self.remove(next, *ticket);
        }
        taken
    }

    /// Watchers whose next revision is in `from..to`, by revision.
    pub(crate) fn watchers_between(&self, from: i64, to: i64) -> Vec<WatcherKey> {
        self.by_next_revision
            .range((from, 0)..(to, 0))
            .take(WATCHERS_PER_SCAN_MAX)
            .map(|(_, ticket)| self.order[ticket])
            .collect()
    }
}
