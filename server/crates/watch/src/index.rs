//! Finds the watched ranges that contain a key.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use bytes::Bytes;
use interavl::IntervalTree;
use metastore_revision_model::{KeyRange, RangeEnd};
use smallvec::SmallVec;

use crate::selector::prefix_of;

/// A range bound. `Infinity` sorts after every key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Bound {
    At(Bytes),
    Infinity,
}

/// The values stored for a range: almost always a single one.
type Values<T> = SmallVec<T, 1>;

/// Maps key ranges to values. A lookup costs one hash probe for the key, one per distinct prefix
/// length, and O(log n) in the interval tree for all other ranges.
///
/// Most watchers are on single keys, and nearly all others on prefixes (Kubernetes uses nothing
/// else), so the tree is usually empty.
#[derive(Debug)]
pub(crate) struct RangeIndex<T> {
    keys: HashMap<Bytes, Values<T>>,
    prefixes: BTreeMap<usize, HashMap<Bytes, Values<T>>>,
    ranges: IntervalTree<Bound, Values<T>>,
    range_count: usize,
}

impl<T: Copy + PartialEq> RangeIndex<T> {
    pub(crate) fn new() -> Self {
        Self {
            keys: HashMap::new(),
            prefixes: BTreeMap::new(),
            ranges: IntervalTree::default(),
            range_count: 0,
        }
    }

    /// Adds a value for a non-empty range.
    pub(crate) fn insert(&mut self, range: &KeyRange, value: T) {
        if range.is_single() {
            self.keys
                .entry(range.start.clone())
                .or_default()
                .push(value);
        } else if let Some(prefix) = prefix_of(range) {
            self.prefixes
                .entry(prefix.len())
                .or_default()
                .entry(Bytes::copy_from_slice(prefix))
                .or_default()
                .push(value);
        } else {
            self.ranges.entry(bounds(range)).or_default().push(value);
            self.range_count += 1;
        }
    }

    /// Removes a value that was inserted under this range.
    pub(crate) fn remove(&mut self, range: &KeyRange, value: T) {
        if range.is_single() {
            remove_from(&mut self.keys, &range.start, value);
        } else if let Some(prefix) = prefix_of(range) {
            let Some(same_length) = self.prefixes.get_mut(&prefix.len()) else {
                return;
            };
            remove_from(same_length, prefix, value);
            if same_length.is_empty() {
                self.prefixes.remove(&prefix.len());
            }
        } else {
            let bounds = bounds(range);
            let Some(values) = self.ranges.get_mut(&bounds) else {
                return;
            };
            if remove_value(values, value) {
                self.range_count -= 1;
            }
            if values.is_empty() {
                self.ranges.remove(&bounds);
            }
        }
    }

    /// Calls `visit` with every value whose range contains `key`.
    pub(crate) fn for_each_match(&self, key: &Bytes, mut visit: impl FnMut(T)) {
        if let Some(values) = self.keys.get(key) {
            values.iter().copied().for_each(&mut visit);
        }
        for (length, same_length) in &self.prefixes {
            let Some(prefix) = key.get(..*length) else {
                break;
            };
            if let Some(values) = same_length.get(prefix) {
                values.iter().copied().for_each(&mut visit);
            }
        }
        if self.range_count > 0 {
            let point = bounds(&KeyRange::single(key.clone()));
            for (_, values) in self.ranges.iter_overlaps(&point) {
                values.iter().copied().for_each(&mut visit);
            }
        }
    }

    /// Whether any range contains `key`.
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        if self.keys.contains_key(key) {
            return true;
        }
        for (length, same_length) in &self.prefixes {
            let Some(prefix) = key.get(..*length) else {
                break;
            };
            if same_length.contains_key(prefix) {
                return true;
            }
        }
        self.range_count > 0 && {
            let point = bounds(&KeyRange::single(Bytes::copy_from_slice(key)));
            self.ranges.iter_overlaps(&point).next().is_some()
        }
    }
}

fn bounds(range: &KeyRange) -> Range<Bound> {
    let end = match &range.end {
        RangeEnd::Before(end) => Bound::At(end.clone()),
        RangeEnd::Open | RangeEnd::Single => range.end_bytes().map_or(Bound::Infinity, Bound::At),
    };
    Bound::At(range.start.clone())..end
}

fn remove_from<T: PartialEq>(map: &mut HashMap<Bytes, Values<T>>, key: &[u8], value: T) {
    if let Some(values) = map.get_mut(key) {
        remove_value(values, value);
        if values.is_empty() {
            map.remove(key);
        }
    }
}

fn remove_value<T: PartialEq>(values: &mut Values<T>, value: T) -> bool {
    let position = values.iter().position(|other| *other == value);
    if let Some(position) = position {
        values.swap_remove(position);
    }
    position.is_some()
}

#[cfg(test)]
mod tests {
    use metastore_revision_model::prefix_end;
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(
            prop::sample::select(vec![0_u8, b'a', b'b', 0xfe, 0xff]),
            1..4,
        )
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            key().prop_map(|key| KeyRange::single(key.into())),
            key().prop_map(|key| KeyRange::new(key.into(), "\0".into())),
            (key(), key()).prop_map(|(key, end)| KeyRange::new(key.into(), end.into())),
            key().prop_map(|key| {
                let end = prefix_end(&key);
                KeyRange::new(key.into(), end)
            }),
        ]
        .prop_filter("empty ranges are rejected earlier", |range| {
            !range.is_empty()
        })
    }

    proptest! {
        #![proptest_config(metastore_mutations::proptest_config(256))]

        #[test]
        fn finds_exactly_the_ranges_that_contain_the_key(
            ranges in prop::collection::vec((range(), any::<bool>()), 0..40),
            keys in prop::collection::vec(key(), 1..20),
        ) {
            let mut index = RangeIndex::new();
            for (id, (range, _)) in ranges.iter().enumerate() {
                index.insert(range, id);
            }
            for (id, (range, removed)) in ranges.iter().enumerate() {
                if *removed {
                    index.remove(range, id);
                }
            }
            for key in keys {
                let mut actual = Vec::new();
                index.for_each_match(&key.clone().into(), |id| actual.push(id));
                actual.sort_unstable();
                let expected: Vec<usize> = ranges
                    .iter()
                    .enumerate()
                    .filter(|(_, (range, removed))| !removed && range.contains(&key))
                    .map(|(id, _)| id)
                    .collect();
                prop_assert_eq!(index.matches(&key), !expected.is_empty());
                prop_assert_eq!(actual, expected);
            }
        }
    }
}
