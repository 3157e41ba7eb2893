//! Encoded events, assembled once per group of identical watchers.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;

/// A chunk of up to this size is always built, so that most watches continue when memory is short.
pub(crate) const SMALL_BYTES_MAX: usize = 4096;
/// A larger chunk is built only if this many times its size is free, or 1/4 of the memory if that
/// is less. Large unread events thus leave room for smaller ones.
const HEADROOM_CHUNKS: usize = 16;
/// No chunk needs more than 1/4 of the memory for unsent events to be free.
const HEADROOM_MAX_DIVISOR: usize = 4;
/// The memory counts as filling once 1/4 of it is in use.
const FILLING_DIVISOR: usize = 4;
/// Stalled streams are evicted until at most 1/2 of the memory is in use.
const EVICTION_TARGET_DIVISOR: usize = 2;
/// The copies that [`UnsentChunks::detach`] makes may take 1/4 of the memory.
const COPIES_DIVISOR: usize = 4;
/// How many events all builders may hold together, unless a single builder holds all of them. Each
/// event takes 40 bytes here, and one revision can have a million events for each of thousands of
/// groups.
const PARTS_MAX: usize = 256 << 10;

/// Collects the encoded events of a group, in order.
#[derive(Debug, Default)]
pub(crate) struct ChunkBuilder {
    parts: SmallVec<(i64, Bytes), 1>,
    /// The number of distinct revisions.
    revisions: usize,
}

/// The concatenated encoded events of one or more whole revisions.
#[derive(Debug)]
pub(crate) struct Chunk {
    bytes: Bytes,
    /// The offset at which each revision starts.
    offsets: SmallVec<(i64, usize), 1>,
}

impl ChunkBuilder {
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(crate) fn push(&mut self, revision: i64, encoded: Bytes) {
        debug_assert!(self.parts.last().is_none_or(|last| last.0 <= revision));
        self.revisions += usize::from(self.is_new_revision(revision));
        self.parts.push((revision, encoded));
    }

    /// Whether this builder must drop its events to save memory, given that all builders together
    /// hold `total` events. Its watchers then catch up from the history.
    pub(crate) fn must_yield(&self, total: usize) -> bool {
        total >= PARTS_MAX && self.len() < total
    }

    /// The number of events.
    pub(crate) fn len(&self) -> usize {
        self.parts.len()
    }

    fn bytes(&self) -> usize {
        self.parts.iter().map(|(_, part)| part.len()).sum()
    }

    /// The address of the only event, if it is large. Other groups may have the same event.
    fn shared_address(&self) -> Option<usize> {
        match &self.parts[..] {
            [(_, event)] if event.len() > SMALL_BYTES_MAX => Some(event.as_ptr().addr()),
            _ => None,
        }
    }

    /// Removes the events of `revision`, if it is the last one.
    pub(crate) fn pop_revision(&mut self, revision: i64) {
        self.revisions -= usize::from(!self.is_new_revision(revision));
        while !self.is_new_revision(revision) {
            self.parts.pop();
        }
        self.parts.shrink_to_fit();
    }

    /// Whether adding an event of `revision` would make the chunk span more than `revisions_max`
    /// revisions.
    pub(crate) fn is_full_for(&self, revision: i64, revisions_max: usize) -> bool {
        self.revisions == revisions_max && self.is_new_revision(revision)
    }

    fn is_new_revision(&self, revision: i64) -> bool {
        self.parts.last().is_none_or(|last| last.0 != revision)
    }

    /// Builds the chunk and resets the builder.
    pub(crate) fn finish(&mut self) -> Chunk {
        self.revisions = 0;
        let mut offsets = SmallVec::new();
        if let [(revision, encoded)] = self.parts.as_mut_slice() {
            offsets.push((*revision, 0));
            let bytes = std::mem::take(encoded);
            self.parts.clear();
            return Chunk { bytes, offsets };
        }
        let mut bytes = BytesMut::with_capacity(self.bytes());
        let mut last_revision = 0;
        for (revision, part) in self.parts.drain(..) {
            if revision != last_revision {
                offsets.push((revision, bytes.len()));
                last_revision = revision;
            }
            bytes.extend_from_slice(&part);
        }
        Chunk {
            bytes: bytes.freeze(),
            offsets,
        }
    }
}

/// Tracks the memory that the chunks of unsent responses hold.
#[derive(Clone, Debug)]
pub(crate) struct UnsentChunks {
    total: Arc<AtomicUsize>,
    /// The part of `total` that [`Self::detach`] has copied.
    copied: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// The large single events of one delivery, by address. Each is counted once, however many groups
/// get it.
pub(crate) type SharedEvents = HashMap<usize, Bytes>;

/// A tracked chunk's bytes, subtracted from the total on drop.
struct TrackedBytes {
    content: Bytes,
    total: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for TrackedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

impl Drop for TrackedBytes {
    fn drop(&mut self) {
        self.total.fetch_sub(self.content.len(), Ordering::Relaxed);
    }
}

impl UnsentChunks {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            total: Arc::default(),
            copied: Arc::default(),
            bytes_max,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Whether so much memory is in use that stalled streams may soon have to be evicted.
    pub(crate) fn is_filling(&self) -> bool {
        self.bytes() >= self.bytes_max / FILLING_DIVISOR
    }

    /// Whether stalled streams must be evicted, because the largest chunks are refused.
    pub(crate) fn is_short(&self) -> bool {
        !self.has_room_for(usize::MAX)
    }

    /// Whether an eviction has freed enough.
    pub(crate) fn is_half_free(&self) -> bool {
        self.bytes() <= self.bytes_max / EVICTION_TARGET_DIVISOR
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        let headroom = bytes.saturating_mul(HEADROOM_CHUNKS);
        self.bytes() < self.bytes_max - headroom.min(self.bytes_max / HEADROOM_MAX_DIVISOR)
    }

    /// Prepares a slice of a chunk for being passed to a connection. Evicting the stream cannot
    /// free what its connection already holds.
    ///
    /// A slice keeps its whole chunk alive, so it is copied once the memory is filling. Copies may
    /// take only a quarter of the memory: thousands of stalled streams may share one chunk, and no
    /// eviction could free their copies.
    pub(crate) fn detach(&self, piece: Bytes) -> Bytes {
        let may_copy = self.copied.load(Ordering::Relaxed) < self.bytes_max / COPIES_DIVISOR;
        if !self.is_filling() || !may_copy {
            return piece;
        }

        let copy = track_bytes(Bytes::copy_from_slice(&piece), &self.copied);
        track_bytes(copy, &self.total)
    }

    /// Builds a chunk, unless that takes more memory than there is room for.
    pub(crate) fn try_finish(
        &self,
        builder: &mut ChunkBuilder,
        shared: &mut SharedEvents,
    ) -> Option<Chunk> {
        let address = builder.shared_address();
        if let Some(bytes) = address.and_then(|address| shared.get(&address)) {
            return Some(Chunk {
                bytes: bytes.clone(),
                ..builder.finish()
            });
        }
        if self.is_short()
            && builder.bytes() > SMALL_BYTES_MAX
            && !self.has_room_for(builder.bytes())
        {
            return None;
        }

        let chunk = self.track(builder.finish());
        if let Some(address) = address {
            shared.insert(address, chunk.bytes.clone());
        }
        Some(chunk)
    }

    /// Adds encoded events to the total until their last reference is dropped.
    pub(crate) fn track_events(&self, events: Bytes) -> Bytes {
        track_bytes(events, &self.total)
    }

    /// Adds a chunk to the total until its last reference is dropped.
    fn track(&self, mut chunk: Chunk) -> Chunk {
        if !chunk.bytes.is_empty() {
            chunk.bytes = self.track_events(chunk.bytes);
        }
        chunk
    }
}

/// Adds `content` to `total` until its last reference is dropped.
fn track_bytes(content: Bytes, total: &Arc<AtomicUsize>) -> Bytes {
    total.fetch_add(content.len(), Ordering::Relaxed);
    Bytes::from_owner(TrackedBytes {
        content,
        total: Arc::clone(total),
    })
}

impl Chunk {
    /// The events from revision `from` on. Empty if all are older.
    pub(crate) fn since(&self, from: i64) -> Bytes {
        let position = self
            .offsets
            .partition_point(|(revision, _)| *revision < from);
        match self.offsets.get(position) {
            Some((_, 0)) => self.bytes.clone(),
            Some((_, offset)) => self.bytes.slice(*offset..),
            None => Bytes::new(),
        }
    }

    /// Splits the events from revision `from` on into responses, each paired with its last
    /// revision. Up to `unbatched_max` revisions get one response each. If there are more, they
    /// all share a single response.
    pub(crate) fn responses(
        &self,
        from: i64,
        unbatched_max: usize,
    ) -> impl Iterator<Item = (i64, Bytes)> + '_ {
        let position = self
            .offsets
            .partition_point(|(revision, _)| *revision < from);
        let offsets = &self.offsets[position..];
        let step = if offsets.len() <= unbatched_max {
            1
        } else {
            offsets.len()
        };
        offsets.chunks(step).enumerate().map(move |(index, part)| {
            let end = offsets
                .get((index + 1) * step)
                .map_or(self.bytes.len(), |(_, offset)| *offset);
            let last = part.last().map_or(0, |(revision, _)| *revision);
            (last, self.bytes.slice(part[0].1..end))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_sliced_at_revision_boundaries() {
        let mut builder = ChunkBuilder::default();
        for (revision, part) in [(3, "a"), (3, "bc"), (5, "d"), (9, "e")] {
            builder.push(revision, part.into());
        }
        let chunk = builder.finish();
        assert!(builder.is_empty());
        for (from, expected) in [(0, "abcde"), (3, "abcde"), (4, "de"), (6, "e"), (10, "")] {
            assert_eq!(chunk.since(from), expected, "from {from}");
        }
        let parts = |from: i64, unbatched_max: usize| -> Vec<(i64, Bytes)> {
            chunk.responses(from, unbatched_max).collect()
        };
        let expected = |parts: &[(i64, &'static str)]| -> Vec<(i64, Bytes)> {
            let part = |(revision, text): &(i64, &'static str)| (*revision, Bytes::from(*text));
            parts.iter().map(part).collect()
        };
        assert_eq!(parts(0, 3), expected(&[(3, "abc"), (5, "d"), (9, "e")]));
        assert_eq!(parts(4, 2), expected(&[(5, "d"), (9, "e")]));
        assert_eq!(parts(0, 2), expected(&[(9, "abcde")]));
        assert_eq!(parts(4, 1), expected(&[(9, "de")]));
        assert_eq!(parts(10, 3), expected(&[]));
        assert_eq!(builder.finish().responses(0, 3).count(), 0);
    }

    #[test]
    fn a_builder_counts_revisions_and_not_events() {
        let mut builder = ChunkBuilder::default();
        for revision in [3, 3, 4] {
            assert!(!builder.is_full_for(revision, 2));
            builder.push(revision, "a".into());
        }
        assert!(!builder.is_full_for(4, 2));
        assert!(builder.is_full_for(5, 2));
        builder.finish();
        assert!(!builder.is_full_for(5, 2));
    }

    #[test]
    fn unsent_chunks_are_counted_until_their_last_slice_is_dropped() {
        let large = UnsentChunks::new(usize::MAX);
        let chunk_of = |text: &'static str| {
            let mut builder = ChunkBuilder::default();
            builder.push(1, text.into());
            builder.push(2, "z".into());
            large.track(builder.finish())
        };
        let chunk = chunk_of("abcdef");
        assert_eq!(large.bytes(), 7);
        let part = chunk.since(2);
        drop(chunk);
        assert_eq!((&part[..], large.bytes()), (&b"z"[..], 7));
        drop(part);
        assert_eq!(large.bytes(), 0);
    }
}
