//! Writes and reads a [`History`] as a stream, so that the events of a large revision are never all
//! decoded or encoded in memory. The bytes are those of prost's own encoding of the unpacked events.

use std::io::{self, BufRead, BufWriter, ErrorKind, Read, Write};

use anyhow::{bail, ensure};
use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint, message};

use crate::format::{Changes, Event, History, Packer, encoded_block};

/// The numbers of `History.changes` and `Changes.events` in `history.proto`.
const CHANGES_FIELD: u32 = 1;
const EVENTS_FIELD: u32 = 3;
const BUFFER_BYTES: usize = 128 << 10;
const VARINT_BYTES_MAX: usize = 10;

pub fn write(history: &History, output: &mut dyn Write) -> io::Result<()> {
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, output);
    for changes in &history.changes {
        let times = Changes {
            events: Vec::new(),
            ..*changes
        };
        let entry_bytes = |entry: &Event| match encoded_block(entry) {
            Some(block) => block.len(),
            None => message::encoded_len(EVENTS_FIELD, entry),
        };
        let bytes = times.encoded_len() + changes.events.iter().map(entry_bytes).sum::<usize>();

        let mut buffer = Vec::new();
        encode_key(CHANGES_FIELD, WireType::LengthDelimited, &mut buffer);
        encode_varint(bytes as u64, &mut buffer);
        buffer.extend(times.encode_to_vec());
        output.write_all(&buffer)?;
        for entry in &changes.events {
            buffer.clear();
            match encoded_block(entry) {
                Some(block) => buffer = block,
                None => message::encode(EVENTS_FIELD, entry, &mut buffer),
            }
            output.write_all(&buffer)?;
        }
    }

    let rest = History {
        changes: Vec::new(),
        leases: history.leases.clone(),
        ..*history
    };
    output.write_all(&rest.encode_to_vec())?;
    output.flush()
}

pub fn read(input: impl Read) -> anyhow::Result<History> {
    let mut input = io::BufReader::with_capacity(BUFFER_BYTES, input);
    let mut changes = Vec::new();
    let rest = read_message(&mut input, CHANGES_FIELD, |input| {
        changes.push(read_changes(input)?);
        Ok(())
    })?;
    Ok(History { changes, ..rest })
}

fn read_changes(input: &mut io::Take<&mut dyn BufRead>) -> anyhow::Result<Changes> {
    let mut packer = Packer::default();
    let times = read_message(input, EVENTS_FIELD, |input| {
        // The length is not trusted, because the checksum comes at the end of the file.
        let mut encoded = Vec::with_capacity(input.limit().min(BUFFER_BYTES as u64) as usize);
        input.read_to_end(&mut encoded)?;
        let event = Event::decode(Bytes::from(encoded))?;
        ensure!(!event.pair.key.is_empty(), "an event has no key");
        packer.push(event);
        Ok(())
    })?;

    let mut events = packer.finish();
    events.shrink_to_fit();
    Ok(Changes { events, ..times })
}

/// Reads a message up to the end of `input`. Passes each occurrence of the field `streamed` to
/// `visit`, and returns the other fields.
fn read_message<M: Message + Default>(
    input: &mut dyn BufRead,
    streamed: u32,
    mut visit: impl FnMut(&mut io::Take<&mut dyn BufRead>) -> anyhow::Result<()>,
) -> anyhow::Result<M> {
    let mut others = Vec::new();
    while !input.fill_buf()?.is_empty() {
        let start = others.len();
        let (field, wire_type) = decode_key(&mut copy_varint(input, &mut others)?)?;
        let length = match wire_type {
            WireType::Varint => copy_varint(input, &mut others).map(|_| 0)?,
            WireType::LengthDelimited => decode_varint(&mut copy_varint(input, &mut others)?)?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => bail!("field {field} is a group"),
        };

        let mut content = Read::take(&mut *input as &mut dyn BufRead, length);
        if field == streamed && wire_type == WireType::LengthDelimited {
            others.truncate(start);
            visit(&mut content)?;
        } else {
            content.read_to_end(&mut others)?;
        }
        ensure!(content.limit() == 0, "field {field} is truncated");
    }
    Ok(M::decode(others.as_slice())?)
}

/// Appends the next varint's bytes to `output`, and returns them.
fn copy_varint<'a>(input: &mut dyn BufRead, output: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
    let start = output.len();
    for _ in 0..VARINT_BYTES_MAX {
        let mut byte = [0];
        input.read_exact(&mut byte)?;
        output.push(byte[0]);
        if byte[0] < 0x80 {
            return Ok(&output[start..]);
        }
    }
    Err(io::Error::new(ErrorKind::InvalidData, "invalid varint"))
}

#[cfg(test)]
mod tests {
    use metastore_proto::KeyValue;

    use super::*;
    use crate::format::{Lease, Position};

    /// Revision 6 deletes `keys` keys, between two small revisions.
    fn history(keys: usize) -> History {
        let event = |mod_revision, number| Event {
            is_deletion: true,
            pair: KeyValue {
                key: format!("/registry/pods/default/{number:07}").into(),
                mod_revision,
                ..KeyValue::default()
            },
            previous: None,
        };
        let deletions = (0..keys).map(|number| event(6, number));
        let events = [event(5, 0)].into_iter().chain(deletions);
        let changes = |events| Changes {
            after_ms: 1,
            until_ms: 2,
            events,
        };
        History {
            changes: vec![
                changes(events.chain([event(7, 0)]).collect()),
                changes(vec![event(8, 0)]),
            ],
            leases: vec![Lease { id: 6, ttl: 7 }],
            base: Position {
                cluster_id: 3,
                revision: 4,
                digest: 8,
            },
            complete_ms: 9,
            is_fresh_start: true,
        }
    }

    /// Released versions wrote and read files with prost's own methods.
    #[test]
    fn a_large_revision_is_small_in_memory_and_unchanged_in_a_file() {
        let plain = history(30_000);
        let encoded = plain.encode_to_vec();
        let packed = read(encoded.as_slice()).unwrap();

        let memory = |it: &History| it.entries().map(Event::memory_bytes).sum::<usize>();
        assert!(memory(&packed) < memory(&plain) / 50);
        assert!(packed.events().eq(plain.events()));
        for revision in 4..=8 {
            assert_eq!(packed.position(revision), plain.position(revision));
        }
        for history in [&plain, &packed] {
            let mut written = Vec::new();
            write(history, &mut written).unwrap();
            assert!(written == encoded);
        }
    }

    #[test]
    fn a_truncated_file_is_rejected_like_prost_rejects_it() {
        let encoded = history(2).encode_to_vec();
        for length in 0..=encoded.len() {
            let prefix = &encoded[..length];
            assert_eq!(read(prefix).ok(), History::decode(prefix).ok(), "{length}");
        }
    }
}
