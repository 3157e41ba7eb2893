//! A bounded cache of the latest key-value pairs, which a watch's events keep up to date.

use std::collections::HashMap;

use bytes::Bytes;
use metastore_proto::KeyValue;

use crate::format::Event;
use crate::selection::deep_copy;

/// Memory that a cached pair needs in addition to its key and value.
const PAIR_OVERHEAD_BYTES: usize = 256;

/// The latest pair of some keys. It must see every event of a watch, in order.
pub struct PrevKvCache {
    pairs: HashMap<Bytes, KeyValue>,
    bytes: usize,
    bytes_max: usize,
    /// Whether a scan is adding the existing keys. Deleted keys then stay as tombstones, with
    /// version 0, so that the scan cannot add their stale values.
    is_scanning: bool,
    /// Whether a pair has been evicted.
    pub has_overflowed: bool,
}

/// Returns the memory that a pair takes in the cache.
pub fn cached_bytes(pair: &KeyValue) -> usize {
    PAIR_OVERHEAD_BYTES + pair.key.len() + pair.value.len()
}

impl PrevKvCache {
    /// If `is_scanning`, the caller must end the scan with [`Self::end_scan`].
    pub fn new(bytes_max: usize, is_scanning: bool) -> Self {
        Self {
            pairs: HashMap::new(),
            bytes: 0,
            bytes_max,
            is_scanning,
            has_overflowed: false,
        }
    }

    /// Adds a scanned pair, unless the watch has already seen a change to its key. Returns false
    /// once the scan should stop, because not all keys fit.
    pub fn add_scanned(&mut self, pair: &KeyValue) -> bool {
        if self.is_scanning && !self.pairs.contains_key(&pair.key) {
            self.insert(pair);
        }
        self.is_scanning
    }

    pub fn end_scan(&mut self) {
        self.is_scanning = false;
        self.retain(|pair| pair.version > 0);
    }

    /// Applies an event. Returns the key's pair in the revision before, if it was cached.
    pub fn apply(&mut self, event: &Event) -> Option<KeyValue> {
        let cached = self.pairs.remove(&event.pair.key);
        self.bytes -= cached.as_ref().map_or(0, cached_bytes);
        if self.bytes_max > 0 && (!event.is_deletion || self.is_scanning) {
            self.insert(&event.pair);
        }

        // The pair is too new if the scan is ahead of the watch, or if the revision changes the key
        // twice.
        cached.filter(|cached| {
            cached.version > 0
                && cached.mod_revision < event.revision()
                && (event.is_deletion || cached.version + 1 == event.pair.version)
        })
    }

    fn insert(&mut self, pair: &KeyValue) {
        self.bytes += cached_bytes(pair);
        let pair = deep_copy(pair);
        self.pairs.insert(pair.key.clone(), pair);

        // Evicting the older half at once keeps the cost per insertion constant.
        while self.bytes > self.bytes_max {
            self.has_overflowed = true;
            self.is_scanning = false;
            let mut revisions: Vec<_> = self.pairs.values().map(|it| it.mod_revision).collect();
            let middle = (revisions.len() - 1) / 2;
            let median = *revisions.select_nth_unstable(middle).1;
            self.retain(|pair| pair.mod_revision > median);
        }
    }

    fn retain(&mut self, is_kept: impl Fn(&KeyValue) -> bool) {
        self.pairs.retain(|_, pair| is_kept(pair));
        self.bytes = self.pairs.values().map(cached_bytes).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(key: &'static str, version: i64, mod_revision: i64) -> Event {
        let pair = KeyValue {
            key: key.into(),
            version,
            mod_revision,
            ..KeyValue::default()
        };
        Event {
            is_deletion: version == 0,
            pair,
            previous: None,
        }
    }

    #[test]
    fn stale_scan_result_is_ignored() {
        let mut cache = PrevKvCache::new(usize::MAX, true);
        for (key, version) in [("changed", 2), ("deleted", 0)] {
            cache.apply(&event(key, version, 5));
            cache.add_scanned(&event(key, 1, 4).pair);
        }
        assert_eq!(
            [event("changed", 3, 6), event("deleted", 0, 6)].map(|event| cache.apply(&event)),
            [Some(event("changed", 2, 5).pair), None]
        );
    }

    #[test]
    fn a_pair_that_is_not_the_previous_version_is_not_returned() {
        for other in [event("a", 3, 5), event("a", 1, 5), event("a", 0, 4)] {
            let mut cache = PrevKvCache::new(usize::MAX, true);
            cache.add_scanned(&event("a", 1, 4).pair);
            assert_eq!(cache.apply(&other), None);
        }
    }

    #[test]
    fn an_overflow_evicts_the_oldest_pairs_and_ends_the_scan() {
        let mut cache = PrevKvCache::new(3 * cached_bytes(&event("a", 1, 1).pair), true);
        for (key, revision) in [("a", 2), ("b", 3), ("c", 4), ("d", 5)] {
            cache.apply(&event(key, 2, revision));
        }
        assert!(!cache.add_scanned(&event("a", 1, 1).pair));
        let is_cached = ["a", "b", "c", "d"].map(|key| cache.apply(&event(key, 0, 6)).is_some());
        assert_eq!(is_cached, [false, false, true, true]);
    }
}
