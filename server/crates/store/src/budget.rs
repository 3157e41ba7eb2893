//! Limits what a read may cost, and measures the memory that it holds.

use std::cell::Cell;

/// The budget of a short read, in scanned rows: about a millisecond.
pub(crate) const SHORT_ROWS: usize = 4096;
/// The memory of a returned pair besides its bytes: its handle, its sort key and its allocation.
const PAIR_OVERHEAD_BYTES: usize = 128;

/// The budget of one attempt to read.
pub struct ReadBudget<'a> {
    limit: Limit<'a>,
    rows: Cell<usize>,
    pairs: Cell<usize>,
    bytes: Cell<usize>,
    expected_bytes: Cell<usize>,
}

enum Limit<'a> {
    Short,
    While(&'a dyn Fn(u64) -> bool),
}

impl<'a> ReadBudget<'a> {
    /// A budget of about a millisecond, for a thread that must not block.
    pub fn short() -> Self {
        Self::new(Limit::Short)
    }

    /// A budget that lasts while `may_continue` returns true. That function is called for each row,
    /// with the [retained bytes](Self::retained_bytes).
    pub fn long(may_continue: &'a dyn Fn(u64) -> bool) -> Self {
        Self::new(Limit::While(may_continue))
    }

    fn new(limit: Limit<'a>) -> Self {
        let [rows, pairs, bytes, expected_bytes] = Default::default();
        Self {
            limit,
            rows,
            pairs,
            bytes,
            expected_bytes,
        }
    }

    /// About how much memory the pairs take that have been read.
    pub fn retained_bytes(&self) -> u64 {
        self.bytes.get() as u64
    }

    /// After the budget has run out: an estimate of what the whole read would have retained.
    pub fn expected_bytes(&self) -> u64 {
        self.expected_bytes.get().max(self.bytes.get()) as u64
    }

    pub(crate) fn is_short(&self) -> bool {
        matches!(self.limit, Limit::Short)
    }

    /// Returns false if the read must stop.
    pub(crate) fn charge(&self, rows: usize) -> bool {
        self.rows.set(self.rows.get().saturating_add(rows));
        match self.limit {
            Limit::Short => self.rows.get() <= SHORT_ROWS,
            Limit::While(may_continue) => may_continue(self.retained_bytes()),
        }
    }

    pub(crate) fn retain(&self, pairs: usize, bytes: usize) {
        self.pairs.set(self.pairs.get() + pairs);
        self.bytes
            .set(self.bytes.get() + pairs * PAIR_OVERHEAD_BYTES + bytes);
    }

    /// Records that the read would have retained this many more bytes.
    pub(crate) fn expect_more(&self, bytes: usize) {
        let total = self.bytes.get().saturating_add(bytes);
        self.expected_bytes
            .set(self.expected_bytes.get().max(total));
    }

    /// Records that the read would have retained this many pairs, of the size seen so far.
    pub(crate) fn expect_pairs(&self, pairs: usize) {
        let average = self.bytes.get().checked_div(self.pairs.get()).unwrap_or(0);
        self.expect_more(
            pairs
                .saturating_sub(self.pairs.get())
                .saturating_mul(average),
        );
    }
}
