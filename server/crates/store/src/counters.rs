//! Operation counters for metrics.
//!
//! They follow etcd's rules, because dashboards and tests compare exact numbers. Compares and
//! `prev_kv` lookups count as ranges. A request with more than one operation counts as a
//! transaction.

use std::sync::atomic::{AtomicU64, Ordering};

/// Monotonic counters. They are not reset when a snapshot replaces the store.
#[derive(Debug, Default)]
pub struct StoreCounters {
    ranges: AtomicU64,
    puts: AtomicU64,
    deletes: AtomicU64,
    transactions: AtomicU64,
    put_bytes: AtomicU64,
    collected_records: AtomicU64,
}

/// A snapshot of the counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounterValues {
    /// Ranges read (`etcd_mvcc_range_total`).
    pub ranges: u64,
    /// Puts (`etcd_mvcc_put_total`).
    pub puts: u64,
    /// DeleteRange operations, regardless of the number of keys (`etcd_mvcc_delete_total`).
    pub deletes: u64,
    /// Commands with more than one operation (`etcd_mvcc_txn_total`).
    pub transactions: u64,
    /// Bytes of keys and values written by puts (`etcd_debugging_mvcc_total_put_size_in_bytes`).
    pub put_bytes: u64,
    /// Records deleted by compaction (`etcd_debugging_mvcc_db_compaction_keys_total`).
    pub collected_records: u64,
}

impl StoreCounters {
    /// The current values.
    pub fn values(&self) -> StoreCounterValues {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        StoreCounterValues {
            ranges: load(&self.ranges),
            puts: load(&self.puts),
            deletes: load(&self.deletes),
            transactions: load(&self.transactions),
            put_bytes: load(&self.put_bytes),
            collected_records: load(&self.collected_records),
        }
    }

    pub(crate) fn count_collected(&self, records: usize) {
        self.collected_records
            .fetch_add(records as u64, Ordering::Relaxed);
    }

    /// Counts a read outside the apply thread.
    pub(crate) fn count_ranges(&self, ranges: u64) {
        self.ranges.fetch_add(ranges, Ordering::Relaxed);
        if ranges > 1 {
            self.transactions.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The apply thread's counts since its last commit. Plain integers, to keep atomics off the hot
/// path.
#[derive(Debug, Default)]
pub(crate) struct UncommittedCounts {
    /// Operations of the current command.
    pub ranges: u64,
    pub puts: u64,
    pub deletes: u64,
    pub put_bytes: u64,
    batch_totals: StoreCounterValues,
}

impl UncommittedCounts {
    /// Ends a command, or its read phase.
    pub fn finish_command(&mut self) {
        let Self {
            ranges,
            puts,
            deletes,
            put_bytes,
            batch_totals,
        } = self;
        batch_totals.transactions += u64::from(*ranges + *puts + *deletes > 1);
        batch_totals.ranges += std::mem::take(ranges);
        batch_totals.puts += std::mem::take(puts);
        batch_totals.deletes += std::mem::take(deletes);
        batch_totals.put_bytes += std::mem::take(put_bytes);
    }

    pub fn publish(&mut self, counters: &StoreCounters) {
        let batch_totals = std::mem::take(&mut self.batch_totals);
        for (counter, count) in [
            (&counters.ranges, batch_totals.ranges),
            (&counters.puts, batch_totals.puts),
            (&counters.deletes, batch_totals.deletes),
            (&counters.transactions, batch_totals.transactions),
            (&counters.put_bytes, batch_totals.put_bytes),
        ] {
            if count > 0 {
                counter.fetch_add(count, Ordering::Relaxed);
            }
        }
    }
}
