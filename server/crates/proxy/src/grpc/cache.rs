//! An LRU cache of serializable reads, invalidated by writes through this proxy.
//!
//! As in etcd, a cached response may be arbitrarily stale, because the proxy does not see writes
//! that bypass it. Serializable reads allow that. Unlike etcd's cache, this one never stores a
//! response that raced with a write.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use metastore_revision_model::{KeyRange, RangeEnd};
use parking_lot::Mutex;

use super::overlap_index::OverlapIndex;

/// Maximum entries, as in etcd.
const ENTRIES_MAX: usize = 2048;
/// Maximum total size, so that large lists cannot exhaust memory.
const BYTES_MAX: usize = 64 << 20;
/// A larger response is not cached, because it would evict many others.
const RESPONSE_BYTES_MAX: usize = BYTES_MAX / 64;

/// Identifies a cacheable read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheKey {
    /// The encoded request, with `serializable` set.
    pub encoded: Bytes,
    /// The requested key range.
    pub range: KeyRange,
    /// The requested revision, or 0 for the latest.
    pub revision: i64,
}

/// The result of a cache lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheResult {
    /// The response.
    Hit(Bytes),
    /// The requested revision was compacted.
    Compacted,
    /// Not cached.
    Miss,
}

/// The response cache.
#[derive(Default)]
pub struct Cache {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: HashMap<Bytes, Entry>,
    /// The keys of `entries`, in order of last use.
    lru: BTreeMap<u64, Bytes>,
    /// The keys of the `entries` for the current revision, by their ranges.
    current: OverlapIndex<Bytes>,
    /// A counter that provides LRU timestamps, and IDs for entries and in-flight reads.
    clock: u64,
    bytes: usize,
    compact_revision: i64,
    /// Reads in flight, and whether their range has been written to meanwhile.
    reads: HashMap<u64, (KeyRange, bool)>,
}

struct Entry {
    id: u64,
    cache_key: CacheKey,
    response: Bytes,
    used_at: u64,
}

impl Entry {
    fn bytes(&self) -> usize {
        let CacheKey { encoded, range, .. } = &self.cache_key;
        let end_bytes = match &range.end {
            RangeEnd::Before(end) => end.len(),
            // The index holds the key's successor.
            RangeEnd::Single => range.start.len(),
            RangeEnd::Open => 0,
        };
        encoded.len() + range.start.len() + end_bytes + self.response.len()
    }
}

/// A read in flight.
pub struct PendingRead<'a> {
    cache: &'a Cache,
    id: u64,
    cache_key: CacheKey,
}

impl Cache {
    /// Looks up the response to a read.
    pub fn get(&self, cache_key: &CacheKey) -> CacheResult {
        let mut state = self.state.lock();
        if cache_key.revision > 0 && cache_key.revision < state.compact_revision {
            state.remove(&cache_key.encoded);
            return CacheResult::Compacted;
        }
        match state.touch(&cache_key.encoded) {
            Some(response) => CacheResult::Hit(response),
            None => CacheResult::Miss,
        }
    }

    /// Registers a read. Its response is cached unless a write to its range intervenes.
    pub fn begin(&self, cache_key: CacheKey) -> PendingRead<'_> {
        let mut state = self.state.lock();
        let id = state.tick();
        state.reads.insert(id, (cache_key.range.clone(), false));
        PendingRead {
            cache: self,
            id,
            cache_key,
        }
    }

    /// Evicts the responses for the current revision that overlap `changed`.
    pub fn invalidate(&self, changed: &KeyRange) {
        let mut state = self.state.lock();
        for (range, is_stale) in state.reads.values_mut() {
            *is_stale |= range.overlaps(changed);
        }
        for cache_key in state.current.overlapping(changed) {
            state.remove(&cache_key);
        }
    }

    /// Records a compaction.
    pub fn compact(&self, revision: i64) {
        let mut state = self.state.lock();
        state.compact_revision = state.compact_revision.max(revision);
    }

    /// The number of cached responses.
    pub fn size(&self) -> usize {
        self.state.lock().entries.len()
    }
}

impl PendingRead<'_> {
    /// Caches the response.
    pub fn complete(self, response: &Bytes) {
        let mut state = self.cache.state.lock();
        let is_stale = state.reads.get(&self.id).is_none_or(|read| read.1);
        let revision = self.cache_key.revision;
        let is_compacted = revision != 0 && revision < state.compact_revision;
        if !is_stale && !is_compacted && response.len() <= RESPONSE_BYTES_MAX {
            state.insert(self.cache_key.clone(), response.clone());
        }
    }
}

impl Drop for PendingRead<'_> {
    fn drop(&mut self) {
        self.cache.state.lock().reads.remove(&self.id);
    }
}

impl State {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn touch(&mut self, cache_key: &Bytes) -> Option<Bytes> {
        let now = self.tick();
        let entry = self.entries.get_mut(cache_key)?;
        let last_used_at = std::mem::replace(&mut entry.used_at, now);
        let response = entry.response.clone();
        self.lru.remove(&last_used_at);
        self.lru.insert(now, cache_key.clone());
        Some(response)
    }

    fn insert(&mut self, cache_key: CacheKey, response: Bytes) {
        self.remove(&cache_key.encoded);
        let used_at = self.tick();
        self.lru.insert(used_at, cache_key.encoded.clone());
        let key = cache_key.encoded.clone();
        if cache_key.revision == 0 {
            self.current.insert(&cache_key.range, used_at, key.clone());
        }
        let entry = Entry {
            id: used_at,
            cache_key,
            response,
            used_at,
        };
        self.bytes += entry.bytes();
        self.entries.insert(key, entry);
        while self.entries.len() > ENTRIES_MAX || self.bytes > BYTES_MAX {
            let Some((_, oldest)) = self.lru.first_key_value() else {
                return;
            };
            let oldest = oldest.clone();
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, cache_key: &Bytes) {
        if let Some(entry) = self.entries.remove(cache_key) {
            self.lru.remove(&entry.used_at);
            self.current.remove(&entry.cache_key.range, entry.id);
            self.bytes -= entry.bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, range_end: &'static str) -> KeyRange {
        KeyRange::new(key.into(), range_end.into())
    }

    fn cache_key_of(key: &'static str, range_end: &'static str, revision: i64) -> CacheKey {
        CacheKey {
            encoded: format!("{key} {range_end} {revision}").into(),
            range: range(key, range_end),
            revision,
        }
    }

    fn fill(cache: &Cache, cache_key: &CacheKey) {
        cache
            .begin(cache_key.clone())
            .complete(&Bytes::from_static(b"response"));
    }

    fn is_cached(cache: &Cache, cache_key: &CacheKey) -> bool {
        matches!(cache.get(cache_key), CacheResult::Hit(_))
    }

    #[test]
    fn a_write_invalidates_overlapping_responses() {
        for (requested, changed, stays_cached) in [
            (("a", ""), ("a", ""), false),
            (("a", ""), ("b", ""), true),
            (("a", "c"), ("b", ""), false),
            (("a", "c"), ("c", ""), true),
            (("a", "c"), ("c", "d"), true),
            (("b", ""), ("a", "\0"), false),
            (("b", "\0"), ("a", ""), true),
            (("b", "\0"), ("x", ""), false),
        ] {
            let cache = Cache::default();
            let cache_key = cache_key_of(requested.0, requested.1, 0);
            fill(&cache, &cache_key);
            assert!(is_cached(&cache, &cache_key));
            cache.invalidate(&range(changed.0, changed.1));
            assert_eq!(
                is_cached(&cache, &cache_key),
                stays_cached,
                "{requested:?} {changed:?}"
            );
        }
    }

    #[test]
    fn a_response_that_raced_with_a_write_is_not_cached() {
        let cache = Cache::default();
        let cache_key = cache_key_of("a", "", 0);
        let read = cache.begin(cache_key.clone());
        cache.invalidate(&range("a", ""));
        read.complete(&Bytes::from_static(b"old"));
        assert_eq!(cache.get(&cache_key), CacheResult::Miss);
        // A failed read is removed from the in-flight reads.
        drop(cache.begin(cache_key));
        assert!(cache.state.lock().reads.is_empty());
    }

    #[test]
    fn historical_reads_stay_cached_until_compacted() {
        let cache = Cache::default();
        let historical_read = cache_key_of("a", "", 5);
        fill(&cache, &historical_read);
        cache.invalidate(&range("a", ""));
        assert!(is_cached(&cache, &historical_read));
        cache.compact(5);
        assert!(is_cached(&cache, &historical_read));
        cache.compact(6);
        assert_eq!(cache.get(&historical_read), CacheResult::Compacted);
        assert_eq!(cache.size(), 0);
        // Reads at the current revision are unaffected.
        let latest_read = cache_key_of("a", "", 0);
        fill(&cache, &latest_read);
        assert!(is_cached(&cache, &latest_read));
    }

    #[test]
    fn requests_count_towards_the_size_limit() {
        let cache = Cache::default();
        for byte in 0..4 {
            let encoded = vec![byte; BYTES_MAX / 4].into();
            fill(
                &cache,
                &CacheKey {
                    encoded,
                    ..cache_key_of("a", "", 0)
                },
            );
        }
        assert_eq!(cache.size(), 3);
    }

    #[test]
    fn least_recently_used_responses_are_evicted_first() {
        let cache = Cache::default();
        let first = cache_key_of("a", "", 0);
        fill(&cache, &first);
        for revision in 1..=ENTRIES_MAX as i64 {
            assert!(is_cached(&cache, &first));
            fill(&cache, &cache_key_of("b", "", revision));
        }
        assert_eq!(cache.size(), ENTRIES_MAX);
        assert!(is_cached(&cache, &first));
        assert!(!is_cached(&cache, &cache_key_of("b", "", 1)));
    }
}
