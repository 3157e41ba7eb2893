//! Which events a watcher gets, and in what form.

use metastore_proto::etcdserverpb::WatchCreateRequest;
use metastore_proto::etcdserverpb::watch_create_request::FilterType;
use metastore_revision_model::{KeyRange, RangeEnd};
use metastore_store::Selection;

use crate::event::StoredEvent;

/// The options that determine a watcher's encoded events. Watchers with equal selectors form a
/// group, whose events are matched and encoded once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Selector {
    pub(crate) range: KeyRange,
    pub(crate) prev_kv: bool,
    pub(crate) no_put: bool,
    pub(crate) no_delete: bool,
}

impl Selector {
    /// As in etcd's `serverWatchStream.recvLoop` and `FiltersFromRequest`, an empty key means
    /// `"\0"`, and unknown filters are ignored.
    pub(crate) fn new(request: &WatchCreateRequest) -> Self {
        let mut key = request.key.clone();
        if key.is_empty() {
            key = bytes::Bytes::from_static(b"\0");
        }
        let filters = &request.filters;
        Self {
            range: KeyRange::new(key, request.range_end.clone()),
            prev_kv: request.prev_kv,
            no_put: filters.contains(&(FilterType::Noput as i32)),
            no_delete: filters.contains(&(FilterType::Nodelete as i32)),
        }
    }

    /// What these watchers need of an event whose key is in their range.
    pub(crate) fn selection(&self, event: &StoredEvent) -> Selection {
        if !self.passes_filters(event) {
            Selection::Skip
        } else if self.prev_kv {
            Selection::WithPrevious
        } else {
            Selection::Event
        }
    }

    /// Whether the event passes the filters. Does not check the key.
    pub(crate) fn passes_filters(&self, event: &StoredEvent) -> bool {
        if event.tombstone {
            !self.no_delete
        } else {
            !self.no_put
        }
    }
}

/// The prefix that a range is equivalent to, if any. The range of all keys has the empty prefix.
pub(crate) fn prefix_of(range: &KeyRange) -> Option<&[u8]> {
    match &range.end {
        RangeEnd::Single => None,
        // Keys are never empty, so an open range from "\0" covers the whole keyspace.
        RangeEnd::Open => (range.start.as_ref() == b"\0").then_some(&[]),
        RangeEnd::Before(end) => {
            let (last, head) = end.split_last()?;
            let start = range.start.as_ref();
            let rest = start.strip_prefix(head)?;
            let (first, tail) = rest.split_first()?;
            let is_prefix =
                first.checked_add(1) == Some(*last) && tail.iter().all(|byte| *byte == 0xff);
            is_prefix.then_some(start)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_prefixes_are_recognised() {
        for (start, end, prefix) in [
            (&b"a"[..], &b"b"[..], Some(&b"a"[..])),
            (
                b"/registry/pods/",
                b"/registry/pods0",
                Some(b"/registry/pods/"),
            ),
            (b"a\xff", b"b", Some(b"a\xff")),
            (b"a\xff\xff", b"b", Some(b"a\xff\xff")),
            (b"\0", b"\0", Some(b"")),
            (b"a", b"\0", None),
            (b"a", b"", None),
            (b"a", b"c", None),
            (b"ab", b"b", None),
            (b"a", b"aa", None),
            (b"b", b"a", None),
            (b"\xff", b"\x01", None),
        ] {
            let range = KeyRange::new(start.into(), end.into());
            assert_eq!(prefix_of(&range), prefix, "{range:?}");
        }
    }
}
