//! Detects direct writers: clients that bypass this cluster and write to the source. They would
//! fail after a cutover.
//!
//! Every revision of the source is mirrored here. Each member *claims* the revisions of the writes
//! that it forwarded, by reporting them through the Raft log. A revision that no member claims came
//! from a direct writer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;

/// How long a member has to report the writes that it forwarded. Members send a report once per
/// second.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// A direct write is forgotten after this long.
const RETENTION: Duration = Duration::from_secs(60);
/// Keys are truncated to this length for display.
const KEY_BYTES_MAX: usize = 200;

/// The most recent direct write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectWrite {
    /// When it was mirrored.
    pub at: Instant,
    /// One of the changed keys, possibly truncated.
    pub key: String,
    /// The number of direct writes. Resets after a minute without any.
    pub count: u64,
}

/// Tracks direct writes since this member started.
#[derive(Debug, Default)]
pub(super) struct DirectWriteDetector {
    /// Mirrored revisions that no member has claimed yet, each with one of its keys.
    unclaimed: BTreeMap<i64, (Instant, String)>,
    /// Revisions that a member claimed before they were mirrored.
    early_claims: BTreeSet<i64>,
    newest_revision: i64,
    last: Option<DirectWrite>,
}

impl DirectWriteDetector {
    /// Records newly mirrored revisions, and the members' claims on the revisions that they
    /// forwarded.
    pub(super) fn record(&mut self, mirrored: &[(i64, Bytes)], forwarded: &[i64], now: Instant) {
        for (revision, key) in mirrored {
            self.newest_revision = self.newest_revision.max(*revision);
            if !self.early_claims.remove(revision) {
                let key = &key[..key.len().min(KEY_BYTES_MAX)];
                let key = String::from_utf8_lossy(key).into_owned();
                self.unclaimed.insert(*revision, (now, key));
            }
        }
        for revision in forwarded {
            if self.unclaimed.remove(revision).is_none() && *revision > self.newest_revision {
                self.early_claims.insert(*revision);
            }
        }
        // Drop claims that can no longer match: lease revocations are mirrored without being
        // recorded here.
        self.early_claims = self.early_claims.split_off(&(self.newest_revision + 1));
        self.expire_unclaimed(now);
    }

    fn expire_unclaimed(&mut self, now: Instant) {
        while let Some(first) = self.unclaimed.first_entry() {
            if now.duration_since(first.get().0) < CLAIM_TIMEOUT {
                return;
            }
            let (at, key) = first.remove();
            let previous = self.last.take().filter(|last| at < last.at + RETENTION);
            let count = previous.map_or(0, |last| last.count) + 1;
            self.last = Some(DirectWrite { at, key, count });
        }
    }

    /// The last direct write, if there was one in the past minute.
    pub(super) fn last(&mut self, now: Instant) -> Option<DirectWrite> {
        self.expire_unclaimed(now);
        self.last.clone().filter(|last| now < last.at + RETENTION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mirrored(revision: i64) -> [(i64, Bytes); 1] {
        [(revision, Bytes::from(format!("key{revision}")))]
    }

    #[test]
    fn only_unclaimed_changes_are_direct_writes() {
        let start = Instant::now();
        let at_second = |number| start + Duration::from_secs(number);
        let mut direct_writers = DirectWriteDetector::default();
        // Revision 2 is claimed before it is mirrored, and revision 3 afterwards.
        direct_writers.record(&[], &[2], at_second(0));
        direct_writers.record(&mirrored(2), &[], at_second(0));
        direct_writers.record(&mirrored(3), &[], at_second(0));
        direct_writers.record(&[], &[3], at_second(1));
        assert_eq!(direct_writers.last(at_second(60)), None);
        direct_writers.record(&mirrored(4), &[], at_second(60));
        direct_writers.record(&mirrored(5), &[], at_second(61));
        assert_eq!(
            direct_writers.last(at_second(62)),
            None,
            "the claim timeout has not expired"
        );
        let last = direct_writers
            .last(at_second(70))
            .expect("no member claimed revisions 4 and 5");
        assert_eq!((last.key.as_str(), last.count), ("key5", 2));
        assert_eq!(direct_writers.last(at_second(61 + 60)), None);
    }
}
