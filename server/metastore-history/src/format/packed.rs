//! Keeps the events of a large revision compressed in memory. One small request can delete millions
//! of keys, and a decoded event takes ten times the size of its key.
//!
//! In a list of *entries*, the first events of each revision stand for themselves. The others are
//! grouped into *blocks*. A block is an [`Event`] with the revision of its events and an empty key,
//! which no real key has. Code that looks only at revisions can therefore treat entries as events.
//! Code that looks at keys or values must call [`unpack`] first. Files never contain blocks.

use bytes::Bytes;
use metastore_proto::KeyValue;
use prost::Message;

use super::{Changes, Event};

/// How many events of a revision stay decoded. This covers any ordinary transaction.
const PLAIN_EVENTS_MAX: usize = 256;
/// The size of a block's events, encoded but not yet compressed.
const BLOCK_BYTES: usize = 128 << 10;
const COMPRESSION_LEVEL: i32 = 1;

/// Turns events into entries. The same events always give the same entries.
#[derive(Default)]
pub struct Packer {
    entries: Vec<Event>,
    /// The revision of the last event, and the number of its events so far.
    revision: i64,
    count: usize,
    block: Changes,
    block_bytes: usize,
}

impl Packer {
    pub fn push(&mut self, event: Event) {
        if event.revision() != self.revision {
            self.close_block();
            self.revision = event.revision();
            self.count = 0;
        }
        self.count += 1;
        if self.count <= PLAIN_EVENTS_MAX {
            return self.entries.push(event);
        }

        self.block_bytes += event.encoded_len();
        self.block.events.push(event);
        if self.block_bytes >= BLOCK_BYTES {
            self.close_block();
        }
    }

    /// Removes and returns the entries before the last revision, which may still get more events.
    pub fn take_complete(&mut self) -> Vec<Event> {
        let is_complete = |entry: &Event| entry.revision() != self.revision;
        let rest = self
            .entries
            .split_off(self.entries.partition_point(is_complete));
        std::mem::replace(&mut self.entries, rest)
    }

    pub fn finish(mut self) -> Vec<Event> {
        self.close_block();
        self.entries
    }

    fn close_block(&mut self) {
        if self.block.events.is_empty() {
            return;
        }
        let encoded = std::mem::take(&mut self.block).encode_to_vec();
        let compressed = zstd::bulk::compress(&encoded, COMPRESSION_LEVEL);
        let compressed = compressed.expect("compression in memory cannot fail");
        self.block_bytes = 0;
        self.entries.push(Event {
            pair: KeyValue {
                mod_revision: self.revision,
                // A copy, because the buffer is as large as the uncompressed events.
                value: Bytes::copy_from_slice(&compressed),
                ..KeyValue::default()
            },
            ..Event::default()
        });
    }
}

/// If `entry` is a block, returns its events, encoded as a [`Changes`] message with no other fields.
pub fn encoded_block(entry: &Event) -> Option<Vec<u8>> {
    let decompress = || zstd::decode_all(&entry.pair.value[..]).expect("a packer wrote the block");
    entry.pair.key.is_empty().then(decompress)
}

/// Returns the events that the entries stand for. Decodes one block at a time.
pub fn unpack(entries: impl IntoIterator<Item = Event>) -> impl Iterator<Item = Event> {
    entries.into_iter().flat_map(|entry| {
        let (plain, events) = match encoded_block(&entry) {
            None => (Some(entry), Vec::new()),
            Some(encoded) => {
                let block = Changes::decode(Bytes::from(encoded));
                (None, block.expect("a packer wrote the block").events)
            }
        };
        plain.into_iter().chain(events)
    })
}
