//! Sets of keys, stored as ranges.

use bytes::Bytes;
use metastore_proto::authpb::Permission;

/// The `range_end` of an unbounded range.
const OPEN_END: &[u8] = b"\0";

/// A set of keys, as sorted intervals that are neither overlapping nor adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeySet {
    intervals: Vec<Interval>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Interval {
    start: Bytes,
    /// The exclusive end, or `None` if unbounded.
    end: Option<Bytes>,
}

/// Whether `end` is at or after `other`, where `None` is unbounded.
fn end_reaches(end: Option<&[u8]>, other: Option<&[u8]>) -> bool {
    match (end, other) {
        (None, _) => true,
        (Some(_), None) => false,
        (Some(end), Some(other)) => end >= other,
    }
}

impl Interval {
    fn new(permission: &Permission) -> Self {
        let start = permission.key.clone();
        let end = match &permission.range_end[..] {
            [] => Some(successor(&start)),
            OPEN_END => None,
            _ => Some(permission.range_end.clone()),
        };
        Self { start, end }
    }
}

/// The smallest key after `key`.
fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

impl KeySet {
    /// The union of the permissions' ranges.
    pub(crate) fn union<'a>(permissions: impl IntoIterator<Item = &'a Permission>) -> Self {
        let mut intervals: Vec<Interval> = permissions.into_iter().map(Interval::new).collect();
        intervals.sort_by(|a, b| a.start.cmp(&b.start));
        let mut merged: Vec<Interval> = Vec::with_capacity(intervals.len());
        for interval in intervals {
            match merged.last_mut() {
                Some(last) if end_reaches(last.end.as_deref(), Some(&interval.start)) => {
                    if !end_reaches(last.end.as_deref(), interval.end.as_deref()) {
                        last.end = interval.end;
                    }
                }
                _ => merged.push(interval),
            }
        }
        merged.shrink_to_fit();
        Self { intervals: merged }
    }

    /// The interval that contains `key`.
    fn interval_at(&self, key: &[u8]) -> Option<&Interval> {
        let next_index = self
            .intervals
            .partition_point(|interval| interval.start[..] <= *key);
        let interval = &self.intervals[next_index.checked_sub(1)?];
        let contains_key = interval.end.as_deref().is_none_or(|end| key < end);
        contains_key.then_some(interval)
    }
}

/// Whether the sets together contain every key in a request's range. An empty `range_end` means one
/// key, and `"\0"` means all keys from `key` on. An inverted range is checked as the single key
/// `key`. etcd's `checkKeyInterval` also requires `key`, but may deny the request even then,
/// depending on the shape of its interval tree.
pub(crate) fn covers<'a>(
    sets: impl Iterator<Item = &'a KeySet> + Clone,
    key: &[u8],
    range_end: &[u8],
) -> bool {
    let range_end = (range_end != OPEN_END).then_some(range_end);
    let mut uncovered = key;
    while let Some(interval) = sets.clone().find_map(|set| set.interval_at(uncovered)) {
        match interval.end.as_deref() {
            Some(end) if !end_reaches(Some(end), range_end) => uncovered = end,
            _ => return true,
        }
    }
    false
}

/// Whether a permission's range is valid: a single key, a non-empty range, or an unbounded one.
pub(crate) fn is_valid_range(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == OPEN_END || key < range_end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn permission(key: &[u8], range_end: &[u8]) -> Permission {
        Permission {
            perm_type: 0,
            key: Bytes::copy_from_slice(key),
            range_end: Bytes::copy_from_slice(range_end),
        }
    }

    fn set(ranges: &[(&str, &str)]) -> KeySet {
        let permissions: Vec<Permission> = ranges
            .iter()
            .map(|(key, end)| permission(key.as_bytes(), end.as_bytes()))
            .collect();
        KeySet::union(&permissions)
    }

    #[test]
    fn covers_only_ranges_inside_the_union() {
        type Ranges = &'static [(&'static str, &'static str)];
        let cases: &[(Ranges, &str, &str, bool)] = &[
            (&[], "a", "", false),
            (&[("a", "")], "a", "", true),
            (&[("a", "")], "a", "a\0", true),
            (&[("a", "")], "a", "b", false),
            (&[("a", "")], "b", "", false),
            (&[("a", "c")], "a", "c", true),
            (&[("a", "c")], "b", "c", true),
            (&[("a", "c")], "b", "cc", false),
            (&[("a", "c")], "a", "\0", false),
            // Adjacent ranges are merged.
            (&[("a", "b"), ("b", "c")], "a", "c", true),
            (&[("b", "c"), ("a", "b"), ("d", "e")], "a", "c", true),
            (&[("a", "b"), ("b\0", "c")], "a", "c", false),
            (&[("a", ""), ("a\0", "c")], "a", "c", true),
            // A contained range must not prevent merging with the next one.
            (&[("a", "x"), ("b", "c"), ("x", "z")], "a", "z", true),
            // Open ends.
            (&[("b", "\0")], "b", "\0", true),
            (&[("b", "\0")], "c", "\0", true),
            (&[("b", "\0")], "a", "\0", false),
            (&[("b", "\0")], "zzz", "", true),
            (&[("a", "c"), ("b", "\0")], "a", "\0", true),
            (&[("\0", "\0")], "\0", "\0", true),
            (&[("\0", "\0"), ("a", "")], "\0", "\0", true),
            // An empty or inverted range is checked as its start key.
            (&[("b", "c")], "b", "a", true),
            (&[("b", "c")], "d", "a", false),
            (&[("b", "c")], "b", "b", true),
        ];

        for (ranges, key, end, expected) in cases {
            assert_eq!(
                covers([set(ranges)].iter(), key.as_bytes(), end.as_bytes()),
                *expected,
                "{ranges:?} covers [{key:?}, {end:?})"
            );
        }
    }

    #[test]
    fn permission_ranges_are_validated() {
        assert!(is_valid_range(b"a", b""));
        assert!(is_valid_range(b"a", b"b"));
        assert!(is_valid_range(b"a", b"\0"));
        assert!(is_valid_range(b"\0", b"\0"));
        assert!(!is_valid_range(b"", b""));
        assert!(!is_valid_range(b"", b"\0"));
        assert!(!is_valid_range(b"b", b"b"));
        assert!(!is_valid_range(b"b", b"a"));
    }

    /// `None` is an unbounded end.
    type Bounds = (Vec<u8>, Option<Vec<u8>>);

    fn bounds(key: &[u8], range_end: &[u8]) -> Bounds {
        let end = match range_end {
            [] => Some([key, b"\0"].concat()),
            OPEN_END => None,
            _ => Some(range_end.to_vec()),
        };
        (key.to_vec(), end)
    }

    /// Checks each segment between two adjacent bounds separately.
    fn naively_covers(permissions: &[Bounds], request: &Bounds) -> bool {
        let is_inside = |key: &[u8], (start, end): &Bounds| {
            key >= &start[..] && end.as_ref().is_none_or(|end| key < &end[..])
        };
        let mut bounds: Vec<&Vec<u8>> = vec![&request.0];
        bounds.extend(permissions.iter().map(|(start, _)| start));
        bounds.extend(permissions.iter().filter_map(|(_, end)| end.as_ref()));
        bounds
            .into_iter()
            .filter(|bound| *bound == &request.0 || is_inside(bound, request))
            .all(|bound| permissions.iter().any(|range| is_inside(bound, range)))
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(
            prop_oneof![Just(0u8), Just(b'a'), Just(b'b'), Just(0xff)],
            1..4,
        )
    }

    fn range() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
        (
            key(),
            prop_oneof![
                2 => Just(Vec::new()),
                1 => Just(OPEN_END.to_vec()),
                4 => key(),
            ],
        )
    }

    proptest! {
        #![proptest_config(metastore_mutations::proptest_config(256))]

        #[test]
        fn unions_match_a_naive_model(
            ranges in proptest::collection::vec(range(), 0..12),
            ranges_per_set in 1..12_usize,
            requests in proptest::collection::vec(range(), 1..24),
        ) {
            let valid: Vec<_> = ranges
                .iter()
                .filter(|(key, end)| is_valid_range(key, end))
                .collect();
            let permissions: Vec<Permission> =
                valid.iter().map(|(key, end)| permission(key, end)).collect();
            let model: Vec<Bounds> = valid.iter().map(|(key, end)| bounds(key, end)).collect();
            let sets: Vec<KeySet> = permissions.chunks(ranges_per_set).map(KeySet::union).collect();
            for (key, end) in &requests {
                prop_assert_eq!(
                    covers(sets.iter(), key, end),
                    naively_covers(&model, &bounds(key, end)),
                    "[{:?}, {:?})", key, end
                );
            }
        }
    }
}
