//! Direct writers: clients that write to the followed cluster and not through this one. After a take-over they would get
//! errors.
//!
//! All changes of the followed cluster arrive here. Each member reports in the log which of them it has forwarded for its
//! clients. A change that no member reports came from a direct writer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;

/// How long a member may take to report the writes that it has forwarded. It does so every second.
const TELL_PATIENCE: Duration = Duration::from_secs(5);
/// Direct writers that change nothing for so long are forgotten.
const MEMORY: Duration = Duration::from_secs(60);
/// Bytes of a key that are shown.
const KEY_BYTES_MAX: usize = 200;

/// The last write of a direct writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectWrite {
    /// When it came here.
    pub at: Instant,
    /// A key that was changed; of a long one the beginning.
    pub key: String,
    /// How many direct writes came since there was none for a minute.
    pub changes: u64,
}

/// Direct writers since this member started.
#[derive(Debug, Default)]
pub(super) struct DirectWriters {
    /// Changes that arrived and that no member has reported yet: one key of each.
    unclaimed: BTreeMap<i64, (Instant, String)>,
    /// Changes that members have reported before they came.
    expected: BTreeSet<i64>,
    newest: i64,
    last: Option<DirectWrite>,
}

impl DirectWriters {
    /// Notes the changes that arrived, and the revisions that members have forwarded.
    pub(super) fn note(&mut self, came: &[(i64, Bytes)], forwarded: &[i64], now: Instant) {
        for (revision, key) in came {
            self.newest = self.newest.max(*revision);
            if !self.expected.remove(revision) {
                let key = &key[..key.len().min(KEY_BYTES_MAX)];
                let key = String::from_utf8_lossy(key).into_owned();
                self.unclaimed.insert(*revision, (now, key));
            }
        }
        for revision in forwarded {
            if self.unclaimed.remove(revision).is_none() && *revision > self.newest {
                self.expected.insert(*revision);
            }
        }
        // Older revisions are not expected any more: the end of a lease arrives without being noted.
        self.expected = self.expected.split_off(&(self.newest + 1));
        self.give_up_waiting(now);
    }

    fn give_up_waiting(&mut self, now: Instant) {
        while let Some(first) = self.unclaimed.first_entry() {
            if now.duration_since(first.get().0) < TELL_PATIENCE {
                return;
            }
            let (at, key) = first.remove();
            let before = self.last.take().filter(|last| at < last.at + MEMORY);
            let changes = before.map_or(0, |last| last.changes) + 1;
            self.last = Some(DirectWrite { at, key, changes });
        }
    }

    /// The last one. `None`: there was none in the last minute.
    pub(super) fn last(&mut self, now: Instant) -> Option<DirectWrite> {
        self.give_up_waiting(now);
        self.last.clone().filter(|last| now < last.at + MEMORY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn came(revision: i64) -> [(i64, Bytes); 1] {
        [(revision, Bytes::from(format!("key{revision}")))]
    }

    #[test]
    fn only_changes_that_no_member_forwarded_are_those_of_direct_writers() {
        let start = Instant::now();
        let second = |number| start + Duration::from_secs(number);
        let mut direct_writers = DirectWriters::default();
        // Told of before it came, and after.
        direct_writers.note(&[], &[2], second(0));
        direct_writers.note(&came(2), &[], second(0));
        direct_writers.note(&came(3), &[], second(0));
        direct_writers.note(&[], &[3], second(1));
        assert_eq!(direct_writers.last(second(60)), None);
        direct_writers.note(&came(4), &[], second(60));
        direct_writers.note(&came(5), &[], second(61));
        assert_eq!(direct_writers.last(second(62)), None, "a member may still tell");
        let last = direct_writers.last(second(70)).expect("no member reported it");
        assert_eq!((last.key.as_str(), last.changes), ("key5", 2));
        assert_eq!(direct_writers.last(second(61 + 60)), None);
    }
}
