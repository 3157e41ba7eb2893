//! A bounded cache of the key metadata that the apply thread needs for a write.
//!
//! A put needs the key's version, create revision and lease. Reading them from RocksDB takes 8 to
//! 12 µs, several times as long as the rest of the put.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};

use metastore_revision_model::{LatestRow, Revision};
use siphasher::sip128::SipHasher13;

/// The size of one hash table slot: the entry and its control byte.
const SLOT_BYTES: usize = size_of::<(u64, Entry)>() + 1;

/// A key's newest state without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub revision: Revision,
    pub create_revision: i64,
    pub version: i64,
    pub lease: i64,
    pub tombstone: bool,
}

impl Metadata {
    /// The state of a key that was deleted at `revision`.
    pub const fn deleted(revision: Revision) -> Self {
        Self {
            revision,
            create_revision: 0,
            version: 0,
            lease: 0,
            tombstone: true,
        }
    }

    /// Returns the revision that a new record links to as its `previous`. `main` is the record's
    /// main revision, and `before` is the key's prior state. The link must be the same on every
    /// member, so it points to a tombstone only within the same main revision. An older
    /// tombstone has no row in `latest`, and only some members may still have it cached.
    pub fn predecessor(before: Option<Self>, main: i64) -> Revision {
        let linkable = before.filter(|before| !before.tombstone || before.revision.main == main);
        linkable.map_or(Revision::NONE, |before| before.revision)
    }
}

impl From<&LatestRow> for Metadata {
    fn from(row: &LatestRow) -> Self {
        Self {
            revision: row.revision,
            create_revision: row.create_revision,
            version: row.version,
            lease: row.lease,
            tombstone: row.tombstone,
        }
    }
}

/// An approximate LRU cache with two generations. A hit moves the entry to the young generation.
/// When the young generation is full, it replaces the old one, whose entries are evicted.
///
/// Entries are keyed by a 128-bit SipHash of the key, with a random seed per process. Compared with
/// storing the key, this touches one cache line instead of three and needs a third of the memory.
/// The chance of a collision among a billion keys is below 1 in 10^20, and clients cannot craft
/// one.
pub(crate) struct MetadataCache {
    hasher: SipHasher13,
    young: Generation,
    old: Generation,
    generation_entries_max: usize,
}

/// Keyed by the first half of the hash.
type Generation = HashMap<u64, Entry, BuildHasherDefault<IdentityHasher>>;

/// The 128-bit hash of a key.
#[derive(Clone, Copy)]
struct Fingerprint {
    hash_prefix: u64,
    hash_suffix: u64,
}

#[derive(Clone, Copy)]
struct Entry {
    /// The second half of the hash, which detects collisions on the first.
    hash_suffix: u64,
    metadata: PackedMetadata,
}

/// [`Metadata`] packed into 40 bytes.
#[derive(Clone, Copy)]
struct PackedMetadata {
    main: i64,
    /// The sub-revision, with the tombstone flag in the lowest bit.
    sub_and_tombstone: u64,
    create_revision: i64,
    version: i64,
    lease: i64,
}

impl From<Metadata> for PackedMetadata {
    fn from(metadata: Metadata) -> Self {
        Self {
            main: metadata.revision.main,
            sub_and_tombstone: (metadata.revision.sub as u64) << 1 | u64::from(metadata.tombstone),
            create_revision: metadata.create_revision,
            version: metadata.version,
            lease: metadata.lease,
        }
    }
}

impl From<PackedMetadata> for Metadata {
    fn from(packed: PackedMetadata) -> Self {
        Self {
            revision: Revision::new(packed.main, (packed.sub_and_tombstone >> 1) as i64),
            create_revision: packed.create_revision,
            version: packed.version,
            lease: packed.lease,
            tombstone: packed.sub_and_tombstone & 1 == 1,
        }
    }
}

#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("only u64 is hashed");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

impl MetadataCache {
    /// Creates a cache of at most `bytes_max` bytes. 0 disables it.
    pub fn new(bytes_max: usize) -> Self {
        // Get a random seed from the standard library, which avoids a dependency.
        let seed = RandomState::new();
        Self {
            hasher: SipHasher13::new_with_keys(seed.hash_one(0), seed.hash_one(1)),
            young: Generation::default(),
            old: Generation::default(),
            generation_entries_max: capacity_for(bytes_max / 2),
        }
    }

    pub fn get(&mut self, key: &[u8]) -> Option<Metadata> {
        let fingerprint = self.fingerprint(key);
        if let Some(packed) = lookup(&self.young, fingerprint) {
            return Some(packed.into());
        }
        let packed = lookup(&self.old, fingerprint)?;
        self.old.remove(&fingerprint.hash_prefix);
        self.insert_young(fingerprint, packed);
        Some(packed.into())
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        let fingerprint = self.fingerprint(key);
        lookup(&self.young, fingerprint).is_some() || lookup(&self.old, fingerprint).is_some()
    }

    pub fn insert(&mut self, key: &[u8], metadata: Metadata) {
        if self.generation_entries_max > 0 {
            // A stale entry in the old generation is shadowed by this one, and is evicted first.
            self.insert_young(self.fingerprint(key), metadata.into());
        }
    }

    fn fingerprint(&self, key: &[u8]) -> Fingerprint {
        let (hash_prefix, hash_suffix) = self.hasher.hash(key).as_u64();
        Fingerprint {
            hash_prefix,
            hash_suffix,
        }
    }

    fn insert_young(&mut self, fingerprint: Fingerprint, metadata: PackedMetadata) {
        let Fingerprint {
            hash_prefix,
            hash_suffix,
        } = fingerprint;
        self.young.insert(
            hash_prefix,
            Entry {
                hash_suffix,
                metadata,
            },
        );
        if self.young.len() >= self.generation_entries_max {
            // Swapping reuses the allocations.
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
        }
    }
}

/// The capacity of a hash table that fits in `bytes`: a power-of-two slot count, at a load factor
/// of 7/8.
fn capacity_for(bytes: usize) -> usize {
    match bytes / SLOT_BYTES {
        0 => 0,
        slots => (1 << slots.ilog2()) / 8 * 7,
    }
}

fn lookup(generation: &Generation, fingerprint: Fingerprint) -> Option<PackedMetadata> {
    let entry = generation.get(&fingerprint.hash_prefix)?;
    (entry.hash_suffix == fingerprint.hash_suffix).then_some(entry.metadata)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(version: i64) -> Metadata {
        Metadata {
            revision: Revision::new(version, version % 7),
            create_revision: 1,
            version,
            lease: -version,
            tombstone: version % 2 == 0,
        }
    }

    #[test]
    fn cache_is_bounded_and_retains_hot_keys() {
        let mut cache = MetadataCache::new(2 * 64 * SLOT_BYTES);
        for number in 0..10_000i64 {
            cache.insert(format!("{number:04}").as_bytes(), metadata(number));
            cache.insert(b"used", metadata(number));
            assert_eq!(cache.get(b"used"), Some(metadata(number)));
            assert!(cache.young.len() + cache.old.len() <= 2 * 56);
            assert!(cache.young.capacity() <= 56 && cache.old.capacity() <= 56);
        }
        assert_eq!(cache.get(b"0000"), None);
        assert!(cache.contains(b"9999"));
    }

    #[test]
    fn the_latest_entry_wins_after_a_generation_swap() {
        let mut cache = MetadataCache::new(2 * 8 * SLOT_BYTES);
        cache.insert(b"a", metadata(1));
        for number in 0..6i64 {
            cache.insert(&[number as u8], metadata(number));
        }
        assert!(cache.young.is_empty(), "the generations were swapped");
        cache.insert(b"a", metadata(2));
        assert_eq!(cache.get(b"a"), Some(metadata(2)));
    }

    #[test]
    fn a_slot_collision_is_a_miss() {
        let mut cache = MetadataCache::new(1 << 20);
        cache.insert(b"a", metadata(1));
        let Fingerprint {
            hash_prefix,
            hash_suffix,
        } = cache.fingerprint(b"a");
        cache.young.insert(
            hash_prefix,
            Entry {
                hash_suffix: !hash_suffix,
                metadata: metadata(2).into(),
            },
        );
        assert_eq!(cache.get(b"a"), None);
        assert!(!cache.contains(b"a"));
    }

    #[test]
    fn a_size_of_zero_disables_the_cache() {
        let mut cache = MetadataCache::new(0);
        cache.insert(b"a", metadata(1));
        assert_eq!(cache.get(b"a"), None);
    }
}
