//! The count index: counts the live keys in a range without visiting them.
//!
//! etcd returns a range's total count with every page, and Kubernetes lists in pages of 500.
//! Visiting a million keys per page would take 0.3 s on RocksDB, so the keyspace is split into
//! blocks of about 128 live keys, each with a stored count.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use metastore_revision_model::{KeyRange, RangeEnd, RecordError};

use crate::engine::{Engine, EngineError, SharedEngine, scan_keys};
use crate::key_changes::KeyChanges;

/// Live keys in a block after a split. Small enough that scanning the partly covered block at each
/// end of a range costs little more than seeking to it, and large enough that a million keys need
/// 8000 blocks (600 KB).
const BLOCK_KEYS: u64 = 128;
/// A block is split when it reaches this many live keys.
pub(crate) const SPLIT_KEYS: u64 = 2 * BLOCK_KEYS;
/// A block with fewer live keys is merged into its predecessor, if together they have at most
/// [`BLOCK_KEYS`] keys.
const MERGE_KEYS: u64 = BLOCK_KEYS / 4;

/// The blocks of the committed state. A block begins at its fence key and ends before the next one;
/// the first fence is the empty key, so that every key is in a block.
#[derive(Debug)]
pub(crate) struct KeyCounts {
    blocks: BTreeMap<Bytes, u64>,
    /// The revision whose live keys are counted.
    pub revision: i64,
    /// The creations and deletions that led to these counts, and those of the batch that is being
    /// written.
    pub recent_changes: KeyChanges,
}

/// A range's count: the total of the blocks that it covers fully, and the remaining ranges to scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlockSum {
    pub full_block_keys: i64,
    pub partial: Vec<KeyRange>,
}

/// New block counts. `None` removes the block.
pub(crate) type BlockChanges = BTreeMap<Bytes, Option<u64>>;

impl KeyCounts {
    pub fn new(revision: i64) -> Self {
        Self {
            blocks: BTreeMap::from([(Bytes::new(), 0)]),
            revision,
            recent_changes: KeyChanges::new(revision),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.blocks.len() == 1 && self.blocks.values().all(|count| *count == 0)
    }

    pub fn set(&mut self, fence: Bytes, count: u64) {
        self.blocks.insert(fence, count);
    }

    pub fn apply(&mut self, changes: BlockChanges) {
        for (fence, count) in changes {
            match count {
                Some(count) => self.blocks.insert(fence, count),
                None => self.blocks.remove(&fence),
            };
        }
    }

    /// Adds a key's creation or deletion to `changes`. Returns false if a count would underflow,
    /// which means that the counts are wrong.
    pub fn count_change(&self, changes: &mut BlockChanges, key: &Bytes, created: bool) -> bool {
        let (fence, count) = self.block_of(key);
        let new_count = changes.entry(fence.clone()).or_insert(Some(count));
        *new_count =
            new_count.and_then(|count| count.checked_add_signed(if created { 1 } else { -1 }));
        new_count.is_some()
    }

    /// The diff from these blocks to those of `other`.
    pub fn changes_to(&self, other: &Self) -> BlockChanges {
        let removed = self
            .blocks
            .keys()
            .filter(|fence| !other.blocks.contains_key(*fence))
            .map(|fence| (fence.clone(), None));
        let changed = other
            .blocks
            .iter()
            .filter(|(fence, count)| self.blocks.get(*fence) != Some(*count))
            .map(|(fence, count)| (fence.clone(), Some(*count)));
        removed.chain(changed).collect()
    }

    pub fn count_of(&self, fence: &Bytes) -> Option<u64> {
        self.blocks.get(fence).copied()
    }

    pub fn encode(count: u64) -> Bytes {
        Bytes::copy_from_slice(&count.to_be_bytes())
    }

    pub fn decode(stored: &[u8]) -> Result<u64, RecordError> {
        let bytes = stored.try_into().map_err(|_| RecordError {
            what: "key count row",
            bytes: stored.len(),
        })?;
        Ok(u64::from_be_bytes(bytes))
    }

    pub fn range_of(&self, fence: &Bytes) -> KeyRange {
        KeyRange {
            start: fence.clone(),
            end: match self.fence_after(fence) {
                Some(next) => RangeEnd::Before(next.clone()),
                None => RangeEnd::Open,
            },
        }
    }

    /// Sums the blocks that lie entirely within `range`. The caller must scan the partial blocks at
    /// either end.
    pub fn sum(&self, range: &KeyRange) -> BlockSum {
        let end = match &range.end {
            RangeEnd::Single => {
                return BlockSum {
                    full_block_keys: 0,
                    partial: vec![range.clone()],
                };
            }
            RangeEnd::Open => None,
            RangeEnd::Before(end) => Some(end),
        };
        if range.is_empty() {
            return BlockSum::default();
        }

        // "\0" is the smallest valid key, so starting there is the same as starting at the first
        // fence.
        let start = match &range.start[..] {
            b"\0" => Bytes::new(),
            _ => range.start.clone(),
        };
        let bound = end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.clone()));

        let mut sum = BlockSum::default();
        let mut first_fence = None;
        let mut last_fence = None;
        for (fence, count) in self.blocks.range((Bound::Included(start.clone()), bound)) {
            first_fence.get_or_insert(fence);
            last_fence = Some((fence, *count));
            sum.full_block_keys += *count as i64;
        }

        let (Some(first_fence), Some((last_fence, last_count))) = (first_fence, last_fence) else {
            return BlockSum {
                full_block_keys: 0,
                partial: vec![range.clone()],
            };
        };

        if *first_fence > start {
            sum.partial.push(KeyRange {
                start,
                end: RangeEnd::Before(first_fence.clone()),
            });
        }
        if self.fence_after(last_fence) != end {
            sum.full_block_keys -= last_count as i64;
            sum.partial.push(KeyRange {
                start: last_fence.clone(),
                end: range.end.clone(),
            });
        }
        sum
    }

    /// The fences inside a range, excluding its start.
    pub fn fences_in(&self, range: &KeyRange) -> Vec<Bytes> {
        let after = (Bound::Excluded(range.start.clone()), Bound::Unbounded);
        self.blocks
            .range(after)
            .map(|(fence, _)| fence.clone())
            .take_while(|fence| range.contains(fence))
            .collect()
    }

    /// The fence and the count of the block that contains a key.
    pub fn block_of(&self, key: &Bytes) -> (&Bytes, u64) {
        let (fence, count) = self
            .blocks
            .range((Bound::Unbounded, Bound::Included(key.clone())))
            .next_back()
            .expect("the first fence is the empty key");
        (fence, *count)
    }

    fn fence_after(&self, fence: &Bytes) -> Option<&Bytes> {
        let after = (Bound::Excluded(fence.clone()), Bound::Unbounded);
        self.blocks.range(after).next().map(|(fence, _)| fence)
    }

    /// Merges undersized blocks into their predecessors. Call this after all keys are counted.
    pub fn merge_small_blocks(&self, changes: &mut BlockChanges) {
        let small_fences: Vec<Bytes> = changes
            .iter()
            .filter(|(fence, count)| !fence.is_empty() && count.unwrap_or(0) < MERGE_KEYS)
            .map(|(fence, _)| fence.clone())
            .collect();
        // Iterate backwards, so that a run of small blocks merges into the first one.
        for fence in small_fences.into_iter().rev() {
            let count = changes.get(&fence).copied().flatten().unwrap_or(0);
            let before = (Bound::Unbounded, Bound::Excluded(fence.clone()));
            let (previous, previous_count) = self
                .blocks
                .range(before)
                .next_back()
                .expect("the first fence is the empty key and is never merged");
            let merged_count = changes
                .get(previous)
                .copied()
                .flatten()
                .unwrap_or(*previous_count)
                + count;
            if merged_count <= BLOCK_KEYS {
                changes.insert(previous.clone(), Some(merged_count));
                changes.insert(fence, None);
            }
        }
    }
}

/// Builds the counts by scanning the engine, which must be at `revision`.
pub(crate) fn count_keys(engine: &SharedEngine, revision: i64) -> Result<KeyCounts, EngineError> {
    let mut counts = KeyCounts::new(revision);
    counts
        .blocks
        .extend(scan_blocks(&**engine, &KeyRange::all(), Bytes::new())?);
    Ok(counts)
}

/// Divides the live keys of a range into blocks of [`BLOCK_KEYS`] keys. Returns each block's fence
/// and count.
pub(crate) fn scan_blocks(
    engine: &dyn Engine,
    range: &KeyRange,
    first_fence: Bytes,
) -> Result<Vec<(Bytes, u64)>, EngineError> {
    let mut blocks: Vec<(Bytes, u64)> = vec![(first_fence, 0)];
    scan_keys(engine, range, |key| {
        match blocks.last_mut() {
            Some((_, count)) if *count < BLOCK_KEYS => *count += 1,
            _ => blocks.push((Bytes::copy_from_slice(key), 1)),
        }
        ControlFlow::Continue(())
    })?;
    Ok(blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(start.into(), end.into())
    }

    fn counts(blocks: &[(&'static str, u64)]) -> KeyCounts {
        let mut counts = KeyCounts::new(1);
        for (fence, count) in blocks {
            counts.set(Bytes::from_static(fence.as_bytes()), *count);
        }
        counts
    }

    #[test]
    fn a_sum_counts_whole_blocks_and_returns_the_partial_ranges() {
        let counts = counts(&[("", 10), ("d", 20), ("h", 40), ("m", 80)]);
        for (query, full_block_keys, partial) in [
            (range("\0", "\0"), 150, vec![]),
            (range("d", "m"), 60, vec![]),
            (range("d", "\0"), 140, vec![]),
            (range("\0", "h"), 30, vec![]),
            (range("c", "h"), 20, vec![range("c", "d")]),
            (range("c", "n"), 60, vec![range("c", "d"), range("m", "n")]),
            (range("e", "f"), 0, vec![range("e", "f")]),
            (range("n", "\0"), 0, vec![range("n", "\0")]),
            (range("e", ""), 0, vec![range("e", "")]),
            (range("f", "e"), 0, vec![]),
        ] {
            let expected = BlockSum {
                full_block_keys,
                partial,
            };
            assert_eq!(counts.sum(&query), expected, "{query:?}");
        }
    }

    #[test]
    fn small_blocks_merge_into_their_predecessor() {
        let mut counts = counts(&[("", 50), ("d", 32), ("h", 1)]);
        let mut changes = BlockChanges::new();
        for key in ["e", "i"] {
            assert!(counts.count_change(&mut changes, &key.into(), false));
        }
        counts.merge_small_blocks(&mut changes);
        counts.apply(changes);
        assert_eq!(
            counts.blocks,
            BTreeMap::from([(Bytes::new(), 81)]),
            "50 + 31 + 0"
        );
        let mut counts = self::counts(&[("m", 0)]);
        assert!(!counts.count_change(&mut BlockChanges::new(), &"x".into(), false));
        let rebuilt_counts = self::counts(&[("", 3), ("d", 5)]);
        counts.apply(counts.changes_to(&rebuilt_counts));
        assert_eq!(counts.blocks, rebuilt_counts.blocks);
    }
}
