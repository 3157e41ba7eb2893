//! A ring buffer of recent revisions, for watchers that are only slightly behind.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::event::{RevisionEvents, memory_bytes};

/// A contiguous run of recent revisions, bounded in events and bytes. A large revision is kept
/// without its events, as a pinned view.
#[derive(Debug)]
pub(crate) struct RevisionRing {
    /// Revisions and their sizes in bytes. Revisions without events have no entry.
    revisions: VecDeque<(Arc<RevisionEvents>, usize)>,
    /// The first revision that the ring covers.
    first: i64,
    events: usize,
    bytes: usize,
    /// The number of pinned revisions.
    pins: usize,
    events_max: usize,
    bytes_max: usize,
}

impl RevisionRing {
    /// An empty ring that covers revisions from `first` on.
    pub(crate) fn new(first: i64, events_max: usize, bytes_max: usize) -> Self {
        Self {
            revisions: VecDeque::new(),
            first,
            events: 0,
            bytes: 0,
            pins: 0,
            events_max,
            bytes_max,
        }
    }

    /// Clears the ring, which then covers revisions from `first` on.
    pub(crate) fn restart(&mut self, first: i64) {
        *self = Self::new(first, self.events_max, self.bytes_max);
    }

    /// Whether the ring has every event from this revision on.
    pub(crate) fn covers(&self, revision: i64) -> bool {
        revision >= self.first
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push(&mut self, mut revision: RevisionEvents) {
        if revision.omitted.is_none() {
            revision.pinned = None;
        } else if revision.pinned.is_none() {
            return self.restart(revision.revision + 1);
        }
        let bytes = memory_bytes(&revision);
        self.events += revision.events.len();
        self.bytes += bytes;
        self.pins += usize::from(revision.pinned.is_some());
        self.revisions.push_back((Arc::new(revision), bytes));
        while self.events > self.events_max || self.bytes > self.bytes_max {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        let (oldest, bytes) = self.revisions.pop_front().expect("the ring is not empty");
        self.events -= oldest.events.len();
        self.bytes -= bytes;
        self.pins -= usize::from(oldest.pinned.is_some());
        self.first = oldest.revision + 1;
    }

    pub(crate) fn has_pins(&self) -> bool {
        self.pins > 0
    }

    pub(crate) fn oldest_pin(&self) -> Option<i64> {
        if !self.has_pins() {
            return None;
        }
        let mut revisions = self.revisions.iter();
        revisions.find_map(|(it, _)| it.pinned.as_ref().map(|_| it.revision))
    }

    /// Evicts as many revisions as it takes to release the pins of those below `needed_from`.
    pub(crate) fn release_pins_below(&mut self, needed_from: i64) {
        let is_released = |(it, _): &(Arc<RevisionEvents>, usize)| {
            it.pinned.is_some() && it.revision < needed_from
        };
        if let Some(last) = self.revisions.iter().rposition(is_released) {
            (0..=last).for_each(|_| self.evict_oldest());
        }
    }

    /// Reads about `bytes_max` of the revisions in `from..=to`, and at least one if there are any.
    /// Also returns the revision at which to resume.
    pub(crate) fn read(
        &self,
        from: i64,
        to: i64,
        bytes_max: usize,
    ) -> (Vec<Arc<RevisionEvents>>, i64) {
        debug_assert!(self.covers(from));
        let start = self
            .revisions
            .partition_point(|(revision, _)| revision.revision < from);
        let mut batch = Vec::new();
        let mut total = 0;
        for (revision, bytes) in self.revisions.range(start..) {
            if revision.revision > to {
                break;
            }
            total += bytes;
            if total > bytes_max && !batch.is_empty() {
                return (batch, revision.revision);
            }
            batch.push(Arc::clone(revision));
        }
        (batch, to + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::StoredEvent;
    use metastore_revision_model::Revision;

    fn revision(number: i64) -> RevisionEvents {
        let event = StoredEvent {
            key: "k".into(),
            revision: Revision::new(number, 0),
            tombstone: false,
            created: true,
            key_value: Default::default(),
            previous: Revision::NONE,
            previous_key_value: None,
        };
        RevisionEvents {
            revision: number,
            events: vec![event],
            omitted: None,
            pinned: None,
        }
    }

    fn numbers(read: (Vec<Arc<RevisionEvents>>, i64)) -> (Vec<i64>, i64) {
        (
            read.0.iter().map(|events| events.revision).collect(),
            read.1,
        )
    }

    #[test]
    fn the_ring_evicts_the_oldest_revisions() {
        let mut ring = RevisionRing::new(2, 3, usize::MAX);
        assert!(ring.covers(2) && !ring.covers(1));
        for number in 2..=5 {
            ring.push(revision(number));
        }
        assert!(!ring.covers(2) && ring.covers(3));
        assert_eq!(numbers(ring.read(3, 5, usize::MAX)), (vec![3, 4, 5], 6));
        assert_eq!(numbers(ring.read(3, 4, usize::MAX)), (vec![3, 4], 5));
        assert_eq!(numbers(ring.read(4, 5, 1)), (vec![4], 5));
        assert_eq!(numbers(ring.read(6, 5, 1)), (vec![], 6));
        ring.restart(9);
        assert!(ring.covers(9) && !ring.covers(8));
        assert_eq!(ring.bytes(), 0);
    }

    #[test]
    fn a_revision_that_is_too_large_for_the_ring_is_not_kept() {
        let mut ring = RevisionRing::new(2, 100, 10);
        ring.push(revision(2));
        assert!(!ring.covers(2) && ring.covers(3));
    }
}
