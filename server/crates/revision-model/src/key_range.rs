//! Key ranges with etcd's semantics.

use std::ops::Bound;

use bytes::Bytes;

/// Where a range of keys ends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RangeEnd {
    /// Only the start key.
    Single,
    /// Every key at or after the start.
    Open,
    /// An exclusive end. The range is empty if it is at or before the start.
    Before(Bytes),
}

/// A request's `key` and `range_end`, with etcd's special cases resolved once, so that no code
/// below the handlers has to check for `range_end == "\0"`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// First key of the range.
    pub start: Bytes,
    /// The end of the range.
    pub end: RangeEnd,
}

impl KeyRange {
    /// Interprets a request's range. An empty `range_end` selects only `key`, and `"\0"` every key
    /// from `key` on. `"\0"` for both selects all keys, since keys are never empty.
    ///
    /// ```
    /// assert!(metastore_revision_model::KeyRange::new("a".into(), "c".into()).contains(b"b"))
    /// ```
    pub fn new(key: Bytes, range_end: Bytes) -> Self {
        let end = match range_end.as_ref() {
            b"" => RangeEnd::Single,
            b"\0" => RangeEnd::Open,
            _ => RangeEnd::Before(range_end),
        };
        Self { start: key, end }
    }

    /// The range of one key.
    pub fn single(key: Bytes) -> Self {
        Self {
            start: key,
            end: RangeEnd::Single,
        }
    }

    /// The keys with this prefix. An empty prefix selects every key.
    pub fn prefix(prefix: &[u8]) -> Self {
        let (key, range_end) = prefix_range(prefix);
        Self::new(key, range_end)
    }

    /// Every key.
    pub fn all() -> Self {
        Self {
            start: Bytes::from_static(b"\0"),
            end: RangeEnd::Open,
        }
    }

    /// Whether the range is one key.
    pub fn is_single(&self) -> bool {
        self.end == RangeEnd::Single
    }

    /// Whether no key can be in the range.
    pub fn is_empty(&self) -> bool {
        matches!(&self.end, RangeEnd::Before(end) if end <= &self.start)
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key == self.start,
            RangeEnd::Open => key >= &self.start[..],
            RangeEnd::Before(end) => key >= &self.start[..] && key < &end[..],
        }
    }

    /// The exclusive upper bound, or `None` for an open range. A single key ends at its successor,
    /// `key + "\0"`.
    pub fn end_bytes(&self) -> Option<Bytes> {
        match &self.end {
            RangeEnd::Open => None,
            RangeEnd::Before(end) => Some(end.clone()),
            RangeEnd::Single => Some([&self.start[..], b"\0"].concat().into()),
        }
    }

    /// The bounds for `BTreeMap::range`, which may panic if the range [is empty](Self::is_empty).
    pub fn to_bounds(&self) -> (Bound<Bytes>, Bound<Bytes>) {
        let end = match &self.end {
            RangeEnd::Single => Bound::Included(self.start.clone()),
            RangeEnd::Open => Bound::Unbounded,
            RangeEnd::Before(end) => Bound::Excluded(end.clone()),
        };
        (Bound::Included(self.start.clone()), end)
    }

    /// Whether the two ranges share a key.
    pub fn overlaps(&self, other: &Self) -> bool {
        let starts_before_end = |key: &Bytes, range: &Self| match &range.end {
            RangeEnd::Single => key <= &range.start,
            RangeEnd::Open => true,
            RangeEnd::Before(end) => key < end,
        };
        !self.is_empty()
            && !other.is_empty()
            && starts_before_end(&self.start, other)
            && starts_before_end(&other.start, self)
    }
}

/// The `key` and `range_end` of a request for the keys with this prefix. An empty prefix selects
/// every key.
pub fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    let key: &[u8] = if prefix.is_empty() { b"\0" } else { prefix };
    (Bytes::copy_from_slice(key), prefix_end(prefix))
}

/// The `range_end` that selects all keys with `prefix`, like etcd's `GetPrefixRangeEnd`. If the
/// prefix may be empty, use [`prefix_range`].
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(key.into(), end.into())
    }

    #[test]
    fn an_empty_prefix_selects_every_key() {
        assert_eq!(KeyRange::prefix(b""), KeyRange::all());
        assert_eq!(KeyRange::prefix(b"a"), range("a", "b"));
    }

    #[test]
    fn range_ends_match_etcd() {
        for (key, end, inside, outside) in [
            ("b", "", vec!["b"], vec!["a", "b\0", "c"]),
            ("b", "\0", vec!["b", "b\0", "c", "\u{7f}"], vec!["a"]),
            ("b", "d", vec!["b", "c", "cz"], vec!["a", "d", "da"]),
            ("d", "b", vec![], vec!["a", "b", "c", "d"]),
            ("\0", "\0", vec!["\0", "a"], vec![]),
        ] {
            let range = range(key, end);
            for key in inside {
                assert!(range.contains(key.as_bytes()), "{key:?} in {range:?}");
            }
            for key in outside {
                assert!(!range.contains(key.as_bytes()), "{key:?} not in {range:?}");
            }
        }
    }

    #[test]
    fn prefix_end_increments_the_last_byte_below_0xff() {
        for (prefix, end) in [
            (&b"a/"[..], &b"a0"[..]),
            (b"a\xff/", b"a\xff0"),
            (b"a\xff", b"b"),
            (b"\xff\xff", b"\0"),
            (b"", b"\0"),
        ] {
            assert_eq!(prefix_end(prefix), end);
        }
    }

    #[test]
    fn ranges_overlap_exactly_when_they_share_a_key() {
        for (a, b, expected) in [
            (range("a", ""), range("a", ""), true),
            (range("a", ""), range("b", ""), false),
            (range("a", "c"), range("b", ""), true),
            (range("a", "c"), range("c", ""), false),
            (range("a", "c"), range("b", "d"), true),
            (range("a", "\0"), range("z", ""), true),
            (range("b", "\0"), range("a", ""), false),
            (range("c", "a"), range("b", ""), false),
        ] {
            assert_eq!(a.overlaps(&b), expected, "{a:?} {b:?}");
            assert_eq!(b.overlaps(&a), expected, "{b:?} {a:?}");
        }
    }
}
