//! A sparse index from log indexes to file offsets.

use std::collections::VecDeque;

/// Bytes between index points, which bounds how much a read has to skip.
const POINT_SPACING_BYTES: u64 = 64 * 1024;

/// An element of the sparse index: the segment and offset at which one log entry is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexPoint {
    pub index: u64,
    pub segment: u64,
    pub offset: u64,
}

/// The locations of a small sample of entries, so that a long log needs little memory.
///
/// A point covers the entries up to the next point. Truncated entries stay in the file, so the
/// first entry after a truncation always gets a point. A scan from a point to an entry it covers
/// therefore never meets a truncated entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct SparseIndex {
    points: VecDeque<IndexPoint>,
}

impl SparseIndex {
    pub fn push(&mut self, point: IndexPoint) {
        debug_assert!(
            self.points
                .back()
                .is_none_or(|last| last.index < point.index)
        );
        self.points.push_back(point);
    }

    /// Removes the points whose log index is `next` or higher.
    pub fn truncate(&mut self, next: u64) {
        while self.points.back().is_some_and(|point| point.index >= next) {
            self.points.pop_back();
        }
    }

    /// Removes the points that only cover entries before `first`.
    pub fn purge(&mut self, first: u64) {
        while self.points.get(1).is_some_and(|point| point.index <= first) {
            self.points.pop_front();
        }
    }

    pub fn clear(&mut self) {
        self.points.clear();
    }

    pub fn first(&self) -> Option<IndexPoint> {
        self.points.front().copied()
    }

    /// The index of the first entry that is stored in `segment` or in a later segment.
    pub fn first_in(&self, segment: u64) -> Option<u64> {
        let position = self.points.partition_point(|point| point.segment < segment);
        self.points.get(position).map(|point| point.index)
    }

    /// The point to read `index` from, and the log index at which the next point starts.
    pub fn find(&self, index: u64) -> Option<(IndexPoint, Option<u64>)> {
        let next_position = self.points.partition_point(|point| point.index <= index);
        let point = *self.points.get(next_position.checked_sub(1)?)?;
        let next = self.points.get(next_position).map(|point| point.index);
        Some((point, next))
    }
}

/// Decides which entries get a point.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PointSpacing {
    next_offset: u64,
}

impl PointSpacing {
    /// Forces a point for the next entry, at the start of a segment or after a truncation.
    pub fn force(&mut self) {
        self.next_offset = 0;
    }

    /// Whether the entry at this offset of the current segment gets a point.
    pub fn needs_point(&mut self, offset: u64) -> bool {
        let is_due = offset >= self.next_offset;
        if is_due {
            self.next_offset = offset + POINT_SPACING_BYTES;
        }
        is_due
    }
}
