//! Finds the key ranges that overlap a given one.

use std::ops::Range;

use bytes::Bytes;
use interavl::IntervalTree;
use metastore_revision_model::KeyRange;

/// A bound of an interval. The number tells equal ranges apart, because the tree holds each
/// interval only once. It is 0 in every end, so it never affects an overlap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Bound {
    At(Bytes, u64),
    Infinity,
}

/// Values with a key range and a unique ID each. All operations take logarithmic time.
#[derive(Default)]
pub(super) struct OverlapIndex<T> {
    tree: IntervalTree<Bound, T>,
}

impl<T> OverlapIndex<T> {
    pub(super) fn insert(&mut self, range: &KeyRange, id: u64, value: T) {
        if let Some(interval) = interval(range, id) {
            self.tree.insert(interval, value);
        }
    }

    pub(super) fn remove(&mut self, range: &KeyRange, id: u64) {
        if let Some(interval) = interval(range, id) {
            self.tree.remove(&interval);
        }
    }

    /// The values whose ranges share a key with `range`.
    pub(super) fn overlapping(&self, range: &KeyRange) -> Vec<T>
    where
        T: Clone,
    {
        let Some(interval) = interval(range, 0) else {
            return Vec::new();
        };
        let overlaps = self.tree.iter_overlaps(&interval);
        overlaps.map(|(_, value)| value.clone()).collect()
    }
}

/// Returns `None` for an empty range, which overlaps nothing.
fn interval(range: &KeyRange, id: u64) -> Option<Range<Bound>> {
    let end = range.end_bytes().map(|end| Bound::At(end, 0));
    (!range.is_empty()).then(|| Bound::At(range.start.clone(), id)..end.unwrap_or(Bound::Infinity))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_agrees_with_a_scan() {
        let keys = ["\0", "a", "a\0", "b", "c"];
        let ranges = keys.into_iter().flat_map(|key| {
            let ends = keys.into_iter().chain([""]);
            ends.map(move |end| KeyRange::new(key.into(), end.into()))
        });
        // Each range is there three times, and one of them is removed again.
        let ranges = ranges.flat_map(|range| std::iter::repeat_n(range, 3));
        let ranges: Vec<(u64, KeyRange)> = (1..).zip(ranges).collect();
        let mut index = OverlapIndex::default();
        for (id, range) in &ranges {
            index.insert(range, *id, *id);
        }
        let (removed, kept): (Vec<_>, Vec<_>) = ranges.iter().partition(|(id, _)| id % 3 == 0);
        for (id, range) in removed {
            index.remove(range, *id);
        }

        for (_, changed) in &ranges {
            let mut found = index.overlapping(changed);
            found.sort_unstable();
            let scanned = kept.iter().filter(|(_, range)| range.overlaps(changed));
            let scanned: Vec<u64> = scanned.map(|(id, _)| *id).collect();
            assert_eq!(found, scanned, "{changed:?}");
        }
    }
}
