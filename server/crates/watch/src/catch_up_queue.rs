//! Watchers that wait until they may read the history.

use std::collections::{BTreeMap, BTreeSet};

use crate::slab::SlabKey;

/// Watchers that share one scan, as in etcd.
const WATCHERS_PER_SCAN_MAX: usize = 512;

/// Watchers that wait to read: first come, first served, and by revision to find company.
#[derive(Debug, Default)]
pub(crate) struct CatchUpQueue {
    order: BTreeMap<u64, SlabKey>,
    by_next: BTreeSet<(i64, u64)>,
    next_ticket: u64,
}

impl CatchUpQueue {
    pub(crate) fn push(&mut self, watcher: SlabKey, next: i64) -> u64 {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.order.insert(ticket, watcher);
        self.by_next.insert((next, ticket));
        ticket
    }

    pub(crate) fn remove(&mut self, next: i64, ticket: u64) {
        self.order.remove(&ticket);
        self.by_next.remove(&(next, ticket));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(crate) fn first(&self) -> Option<SlabKey> {
        self.order.first_key_value().map(|(_, key)| *key)
    }

    /// Watchers whose next revision is in `from..to`, by revision.
    pub(crate) fn watchers_between(&self, from: i64, to: i64) -> Vec<SlabKey> {
        self.by_next
            .range((from, 0)..(to, 0))
            .take(WATCHERS_PER_SCAN_MAX)
            .map(|(_, ticket)| self.order[ticket])
            .collect()
    }
}
