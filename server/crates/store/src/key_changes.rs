//! A bounded in-memory log of recent creations and deletions.
//!
//! A paginated Range needs the key count at a past revision. This log derives that count from the current one,
//! at a cost that does not depend on overwrites or on the size of values.

use std::collections::VecDeque;

use metastore_revision_model::KeyRange;

use crate::response::RevisionEvents;

/// The memory per entry, excluding the key bytes. Doubled to allow for the deque's spare capacity.
const CHANGE_BYTES: usize = 2 * size_of::<KeyChange>();

#[derive(Debug)]
struct KeyChange {
    revision: i64,
    key: Box<[u8]>,
    created: bool,
}

#[derive(Debug)]
pub(crate) struct KeyChanges {
    changes: VecDeque<KeyChange>,
    /// The log has every creation and deletion after this revision.
    complete_after: i64,
    bytes: usize,
}

impl KeyChanges {
    pub fn new(revision: i64) -> Self {
        Self { changes: VecDeque::new(), complete_after: revision, bytes: 0 }
    }

    /// Appends the next revision, and evicts the oldest changes beyond `bytes_max`.
    pub fn push(&mut self, committed: &RevisionEvents, bytes_max: usize) {
        let revision = committed.revision;
        if committed.omitted.is_some() {
            *self = Self::new(revision);
            return;
        }
        for event in committed.events.iter().filter(|event| event.created || event.tombstone) {
            self.bytes += CHANGE_BYTES + event.key.len();
            let key = event.key[..].into();
            self.changes.push_back(KeyChange { revision, key, created: event.created });
            while self.bytes > bytes_max
                && let Some(oldest) = self.changes.pop_front()
            {
                self.bytes -= CHANGE_BYTES + oldest.key.len();
                self.complete_after = oldest.revision;
            }
        }
    }

    /// The net change in the number of live keys in a range after `revision`. Returns `None` if the log does not
    /// reach back that far, or has more than `changes_max` changes since then.
    pub fn net_change(&self, range: &KeyRange, revision: i64, changes_max: usize) -> Option<i64> {
        let first = self.changes.partition_point(|change| change.revision <= revision);
        let newer = self.changes.range(first..);
        (revision >= self.complete_after && newer.len() <= changes_max).then(|| {
            let in_range = newer.filter(|change| range.contains(&change.key));
            in_range.map(|change| if change.created { 1 } else { -1 }).sum()
        })
    }
}
