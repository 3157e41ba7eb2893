//! Whether the copy keeps up with the followed cluster.
//!
//! The leader reports it every second through the log, and at once when the copy stands still. So a member gets this report
//! only while the leader, a quorum and the member itself work. Requests, `/readyz`, metrics and the commands of operators
//! all ask here.

use std::fmt;
use std::time::{Duration, Instant};

use metastore_proto::internal::Following as Record;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::decides_there;

/// For how long the word of the leader counts: twice the time since the one before, within these limits. Slow disks and links delay
/// each one.
const WORD_AGE_MIN: Duration = Duration::from_secs(3);
const WORD_AGE_MAX: Duration = Duration::from_secs(10);
const NO_WORD: &str = "the leader has not confirmed in the last seconds that the copy keeps up";

/// Why the copy does not keep up with the followed cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standstill {
    /// The reason.
    pub reason: String,
    /// The copy can never follow again: an operator has to decide.
    pub is_final: bool,
}

impl fmt::Display for Standstill {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the copy of the followed cluster stands still: {}", self.reason)
    }
}

struct Word {
    at: Instant,
    counts_until: Instant,
    problem: String,
}

#[derive(Default)]
pub(super) struct Pace {
    /// The last report of the leader about the copy: until when it counts, and why the copy stands still. An empty reason: it keeps up.
    word: Mutex<Option<Word>>,
    standstill: watch::Sender<Option<Standstill>>,
}

impl Pace {
    pub(super) fn hear(&self, problem: String, now: Instant) {
        let mut word = self.word.lock();
        let interval = word.as_ref().map_or(Duration::ZERO, |word| now - word.at);
        let age_max = (2 * interval).clamp(WORD_AGE_MIN, WORD_AGE_MAX);
        *word = Some(Word { at: now, counts_until: now + age_max, problem });
    }

    /// Brings the standstill up to date. To be called after each change of the record or the word, and from time to time.
    pub(super) fn judge(&self, record: Option<&Record>, now: Instant) {
        let found = record.filter(|record| decides_there(record)).and_then(|record| {
            let is_final = !record.final_problem.is_empty();
            let reason = match &*self.word.lock() {
                _ if is_final => record.final_problem.clone(),
                Some(word) if !word.problem.is_empty() => word.problem.clone(),
                Some(word) if now < word.counts_until => return None,
                _ => NO_WORD.to_owned(),
            };
            Some(Standstill { reason, is_final })
        });
        self.standstill.send_if_modified(|before| {
            if *before == found {
                return false;
            }
            match &found {
                Some(found) => tracing::warn!("{found}"),
                None => tracing::info!("the copy keeps up with the followed cluster"),
            }
            *before = found;
            true
        });
    }

    pub(super) fn standstill(&self) -> Option<Standstill> {
        self.standstill.borrow().clone()
    }

    pub(super) fn watch(&self) -> watch::Receiver<Option<Standstill>> {
        self.standstill.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_keeps_up_only_while_the_leader_says_so() {
        let pace = Pace::default();
        let mut record = Record::default();
        let start = Instant::now();
        let late = start + WORD_AGE_MIN;
        let reason = |record: &Record, now| {
            pace.judge(Some(record), now);
            pace.standstill().map(|standstill| standstill.reason)
        };
        assert_eq!(reason(&record, start).as_deref(), Some(NO_WORD));
        pace.hear(String::new(), start);
        assert_eq!(reason(&record, start), None);
        assert_eq!(reason(&record, late).as_deref(), Some(NO_WORD));
        pace.hear("etcd is away".to_owned(), start);
        assert_eq!(reason(&record, late).as_deref(), Some("etcd is away"));
        record.final_problem = "compacted".to_owned();
        pace.hear(String::new(), start);
        assert_eq!(reason(&record, start).as_deref(), Some("compacted"));
        pace.judge(None, start);
        assert_eq!(pace.standstill(), None);
    }

    #[test]
    fn the_word_counts_longer_when_it_comes_seldom() {
        let pace = Pace::default();
        let keeps_up = |now| {
            pace.judge(Some(&Record::default()), now);
            pace.standstill().is_none()
        };
        let start = Instant::now();
        let second = Duration::from_secs(1);
        pace.hear(String::new(), start);
        assert!(!keeps_up(start + 4 * second));
        pace.hear(String::new(), start + 4 * second);
        assert!(keeps_up(start + 11 * second));
        assert!(!keeps_up(start + 12 * second));
        pace.hear(String::new(), start + 60 * second);
        assert!(!keeps_up(start + 70 * second), "an outage is no interval");
    }
}
