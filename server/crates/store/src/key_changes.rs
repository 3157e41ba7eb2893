//! A bounded in-memory log of recent creations and deletions.
//!
//! A paginated Range needs the key count at a past revision. This log derives that count from the
//! current one, at a cost that does not depend on overwrites or on the size of values. It also
//! tells a scan where to look for keys that were deleted during the scan.

use std::collections::vec_deque::{Iter, VecDeque};

use bytes::Bytes;
use metastore_revision_model::{KeyRange, RangeEnd};

use crate::response::RevisionEvents;

/// The memory per entry, excluding the key bytes. Doubled to allow for the deque's spare capacity.
const CHANGE_BYTES: usize = 2 * size_of::<KeyChange>();
/// How many entries [`KeyChanges::deletion_span`] checks at most. A scan calls it for each chunk,
/// under a lock.
const SPAN_CHANGES_MAX: usize = 1024;

#[derive(Debug)]
struct KeyChange {
    revision: i64,
    key: Box<[u8]>,
    created: bool,
}

#[derive(Debug)]
pub(crate) struct KeyChanges {
    changes: VecDeque<KeyChange>,
    /// The log has every creation and deletion after this revision, up to `last_revision`.
    complete_after: i64,
    /// The newest revision in the log. While a batch is being written, this is ahead of the
    /// revision that readers see.
    last_revision: i64,
    bytes: usize,
}

impl KeyChanges {
    pub fn new(revision: i64) -> Self {
        Self {
            changes: VecDeque::new(),
            complete_after: revision,
            last_revision: revision,
            bytes: 0,
        }
    }

    /// Appends the next revision, and evicts the oldest changes beyond `bytes_max`.
    pub fn push(&mut self, committed: &RevisionEvents, bytes_max: usize) {
        let revision = committed.revision;
        if committed.omitted.is_some() {
            *self = Self::new(revision);
            return;
        }
        self.last_revision = revision;
        for event in committed
            .events
            .iter()
            .filter(|event| event.created || event.tombstone)
        {
            self.bytes += CHANGE_BYTES + event.key.len();
            let key = event.key[..].into();
            self.changes.push_back(KeyChange {
                revision,
                key,
                created: event.created,
            });
            while self.bytes > bytes_max
                && let Some(oldest) = self.changes.pop_front()
            {
                self.bytes -= CHANGE_BYTES + oldest.key.len();
                self.complete_after = oldest.revision;
            }
        }
    }

    /// The net change in the number of live keys in a range in the revisions `(after, up_to]`.
    /// Returns `None` if the log does not cover those revisions, or if they contain more than
    /// `changes_max` changes.
    pub fn net_change(
        &self,
        range: &KeyRange,
        after: i64,
        up_to: i64,
        changes_max: usize,
    ) -> Option<i64> {
        let changes = self.between(after, up_to, changes_max)?;
        let in_range = changes.filter(|change| range.contains(&change.key));
        Some(
            in_range
                .map(|change| if change.created { 1 } else { -1 })
                .sum(),
        )
    }

    /// Narrows a range to a part that contains all its deletions in the revisions `(after, up_to]`.
    /// Returns `None` only if the range certainly has no such deletion.
    pub fn deletion_span(&self, range: KeyRange, after: i64, up_to: i64) -> Option<KeyRange> {
        let Some(changes) = self.between(after, up_to, SPAN_CHANGES_MAX) else {
            return Some(range);
        };
        let (lowest, highest) = changes
            .filter(|change| !change.created && range.contains(&change.key))
            .map(|change| (&change.key[..], &change.key[..]))
            .reduce(|(lowest, highest), (key, _)| (lowest.min(key), highest.max(key)))?;
        let end = RangeEnd::Before(Bytes::from([highest, b"\0"].concat()));
        Some(KeyRange {
            start: Bytes::copy_from_slice(lowest),
            end,
        })
    }

    /// The changes in the revisions `(after, up_to]`, if the log has them all and there are at most
    /// `changes_max`.
    fn between(&self, after: i64, up_to: i64, changes_max: usize) -> Option<Iter<'_, KeyChange>> {
        if after >= up_to {
            return Some(self.changes.range(..0));
        }
        let first = self
            .changes
            .partition_point(|change| change.revision <= after);
        let end = self
            .changes
            .partition_point(|change| change.revision <= up_to);
        let is_complete = after >= self.complete_after && up_to <= self.last_revision;
        (is_complete && end - first <= changes_max).then(|| self.changes.range(first..end))
    }
}
