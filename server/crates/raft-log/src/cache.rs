//! An in-memory cache of the log's tail.

use std::collections::VecDeque;

use crate::types::LogEntry;

/// Memory per entry besides its payload: the struct and the allocation overhead.
const ENTRY_OVERHEAD_BYTES: usize = 96;

fn memory_bytes(entry: &LogEntry) -> usize {
    entry.payload.len() + ENTRY_OVERHEAD_BYTES
}

/// The entries of one append that have not been written yet.
#[derive(Clone, Copy, Debug)]
struct PendingAppend {
    request_seq: u64,
    first: u64,
    last: u64,
}

/// A contiguous suffix of the log. Unwritten entries are never evicted.
#[derive(Debug, Default)]
pub(crate) struct EntryCache {
    entries: VecDeque<LogEntry>,
    bytes: usize,
    limit_bytes: usize,
    unwritten: VecDeque<PendingAppend>,
}

impl EntryCache {
    pub fn new(limit_bytes: usize) -> Self {
        Self {
            limit_bytes,
            ..Self::default()
        }
    }

    pub fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.index.0)
    }

    pub fn get(&self, index: u64) -> Option<&LogEntry> {
        let position = index.checked_sub(self.first()?)?;
        self.entries.get(usize::try_from(position).ok()?)
    }

    /// Appends the entries in `[from, to)` to `into`, until the budget is exhausted.
    pub fn collect(&self, from: u64, to: u64, budget: &mut ReadBudget, into: &mut Vec<LogEntry>) {
        let mut index = from;
        while index < to
            && let Some(entry) = self.get(index)
            && budget.take(entry.payload.len())
        {
            into.push(entry.clone());
            index += 1;
        }
    }

    pub fn append(&mut self, request_seq: u64, entries: &[LogEntry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return;
        };
        self.bytes += entries.iter().map(memory_bytes).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
        self.unwritten.push_back(PendingAppend {
            request_seq,
            first: first.index.0,
            last: last.index.0,
        });
    }

    /// Removes the entries from `next` on.
    pub fn truncate(&mut self, next: u64) {
        while let Some(entry) = self.entries.back()
            && entry.index.0 >= next
        {
            self.bytes -= memory_bytes(entry);
            self.entries.pop_back();
        }
        while self
            .unwritten
            .back()
            .is_some_and(|append| append.first >= next)
        {
            self.unwritten.pop_back();
        }
        if let Some(append) = self.unwritten.back_mut() {
            append.last = append.last.min(next - 1);
        }
    }

    /// Removes the entries before `first`.
    pub fn purge(&mut self, first: u64) {
        while self
            .entries
            .front()
            .is_some_and(|entry| entry.index.0 < first)
        {
            self.drop_front();
        }
        while self
            .unwritten
            .front()
            .is_some_and(|append| append.last < first)
        {
            self.unwritten.pop_front();
        }
    }

    /// Marks all appends up to `request_seq` as written, and evicts old entries.
    pub fn mark_written(&mut self, request_seq: u64) {
        while self
            .unwritten
            .front()
            .is_some_and(|append| append.request_seq <= request_seq)
        {
            self.unwritten.pop_front();
        }
        let keep_from = self
            .unwritten
            .front()
            .map_or(u64::MAX, |append| append.first);
        while self.bytes > self.limit_bytes
            && self
                .entries
                .front()
                .is_some_and(|entry| entry.index.0 < keep_from)
        {
            self.drop_front();
        }
    }

    fn drop_front(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= memory_bytes(&entry);
        }
    }
}

/// The remaining byte budget of a read. It always admits the first entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadBudget {
    /// `None` once exhausted.
    remaining_bytes: Option<usize>,
    has_entry: bool,
}

impl ReadBudget {
    pub fn new(max_bytes: usize) -> Self {
        Self {
            remaining_bytes: Some(max_bytes),
            has_entry: false,
        }
    }

    /// Charges a payload to the budget, and returns whether the entry fits.
    pub fn take(&mut self, payload_bytes: usize) -> bool {
        self.remaining_bytes = self
            .remaining_bytes
            .and_then(|rest| rest.checked_sub(payload_bytes));
        let is_first = !self.has_entry;
        self.has_entry = true;
        is_first || self.remaining_bytes.is_some()
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::types::{LogIndex, Term};

    fn entries(first: u64, count: u64) -> Vec<LogEntry> {
        (first..first + count)
            .map(|index| LogEntry {
                index: LogIndex(index),
                term: Term(1),
                payload: "payload".into(),
            })
            .collect()
    }

    #[test]
    fn unwritten_entries_are_not_evicted() {
        let mut cache = EntryCache::new(0);
        cache.append(1, &entries(1, 10));
        cache.append(2, &entries(11, 10));
        cache.mark_written(0);
        assert_eq!(cache.first(), Some(1));
        cache.mark_written(1);
        assert_eq!(cache.first(), Some(11));
        cache.mark_written(2);
        assert_eq!(cache.first(), None);
        assert_eq!(cache.bytes, 0);
    }

    #[test]
    fn unwritten_entries_are_not_evicted_after_a_truncation() {
        let mut cache = EntryCache::new(0);
        cache.append(1, &entries(1, 10));
        cache.truncate(6);
        cache.append(2, &entries(6, 3));
        cache.mark_written(1);
        assert_eq!(cache.first(), Some(6));
        cache.mark_written(2);
        assert_eq!(cache.first(), None);
    }

    #[test]
    fn a_purge_beyond_the_end_empties_the_cache() {
        let mut cache = EntryCache::new(1000);
        cache.append(1, &entries(1, 10));
        cache.purge(50);
        assert_eq!((cache.first(), cache.bytes), (None, 0));
        cache.append(2, &entries(50, 1));
        assert_eq!(cache.get(50).map(|entry| entry.index.0), Some(50));
    }
}
