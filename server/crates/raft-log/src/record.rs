//! Records: the checksummed unit of the log.
//!
//! ```text
//! offset  0  crc32c       u32   of everything after it, seeded with the record's offset
//!         4  length       u32   of the payload
//!         8  kind         u8    see [`RecordKind`]
//!         9  zero         3 bytes
//!        12  group_start  u32   offset in the segment of the first record of the same group
//!        16  group        u64   group number, incremented by each sync
//!        24  salt         u64   the segment's
//!        32  payload, then zeros up to a multiple of 8
//! ```
//!
//! All numbers are little-endian. The checksum comes first so that it can be computed in one pass.
//!
//! Clients choose most bytes of a segment, and a reader has to search these bytes after a torn
//! write or damage. So each segment has a random *salt*, which never leaves the member's disk.
//! Bytes without it are not a record, whether they are a value or were left in a recycled file. The
//! checksum's seed also ties a record to its offset.
//!
//! A *group* is the unit of group commit: everything that one sync covers. Group n + 1 is written
//! only after group n has been synced. So a valid record whose group starts *after* a damaged
//! offset proves that the damaged data was once durable.

use crate::types::{LogEntry, LogIndex, LogPosition, Term};

/// The size of a record header.
pub const RECORD_HEADER_BYTES: usize = 32;

/// The size of the index and term that precede an entry's payload.
pub const ENTRY_PREFIX_BYTES: usize = 16;

/// The on-disk size of an entry with a payload of this length.
pub(crate) fn entry_record_bytes(payload_bytes: usize) -> u64 {
    record_bytes(ENTRY_PREFIX_BYTES + payload_bytes)
}

/// The on-disk size of a record with a payload of this length.
pub(crate) fn record_bytes(payload_bytes: usize) -> u64 {
    (RECORD_HEADER_BYTES + payload_bytes).next_multiple_of(8) as u64
}

/// Kind of a record. The numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    /// `index u64 ‖ term u64 ‖ payload`.
    Entry = 1,
    /// The Raft vote, as opaque bytes.
    Vote = 2,
    /// Removes everything after a position: `index u64 ‖ term u64`, or empty for the whole log.
    Truncate = 3,
    /// Removes everything up to a position: `index u64 ‖ term u64`.
    Purge = 4,
    /// The commit position: `index u64 ‖ term u64`. Not synced.
    Committed = 5,
}

impl RecordKind {
    fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Entry),
            2 => Some(Self::Vote),
            3 => Some(Self::Truncate),
            4 => Some(Self::Purge),
            5 => Some(Self::Committed),
            _ => None,
        }
    }
}

/// The fixed part of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub crc: u32,
    pub payload_bytes: u32,
    pub kind: RecordKind,
    pub group_start: u32,
    pub group: u64,
}

impl RecordHeader {
    /// Returns `None` unless the bytes are a header in the segment with this `salt`.
    pub fn parse(bytes: &[u8], salt: u64) -> Option<Self> {
        let bytes: &[u8; RECORD_HEADER_BYTES] = bytes.first_chunk()?;
        let kind = RecordKind::from_byte(bytes[8])?;
        if bytes[9..12] != [0; 3] || u64_at(bytes, 24) != salt {
            return None;
        }
        Some(Self {
            crc: u32_at(bytes, 0),
            payload_bytes: u32_at(bytes, 4),
            kind,
            group_start: u32_at(bytes, 12),
            group: u64_at(bytes, 16),
        })
    }

    /// Whether this record, found at `offset`, can follow one of `group`. Otherwise it is left over
    /// from a torn write.
    pub fn continues_log(&self, offset: u64, group: u64, group_start: u64) -> bool {
        let start = u64::from(self.group_start);
        if self.group == group {
            start == group_start
        } else {
            self.group > group && start == offset
        }
    }

    /// The size of the whole record, including padding.
    pub fn record_bytes(&self) -> u64 {
        record_bytes(self.payload_bytes as usize)
    }
}

/// Verifies the checksum of the record at `offset`, including its padding.
pub(crate) fn is_intact(record: &[u8], offset: u64) -> bool {
    checksum(record, offset) == u32_at(record, 0)
}

/// The offset is part of the seed. Segments are below 4 GiB, so every offset gives a different
/// seed.
fn checksum(record: &[u8], offset: u64) -> u32 {
    crc32c::crc32c_append(offset as u32, &record[4..])
}

/// The header fields that depend on a record's location rather than its content.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordFraming {
    pub salt: u64,
    /// The offset in the segment at which the buffer will be written.
    pub buffer_offset: u64,
    pub group: u64,
    pub group_start: u32,
}

impl RecordFraming {
    /// Appends a record whose payload is the concatenation of `parts`.
    pub fn put(&self, buffer: &mut Vec<u8>, kind: RecordKind, parts: [&[u8]; 2]) {
        let payload_bytes = parts[0].len() + parts[1].len();
        let start = buffer.len();
        let size = (RECORD_HEADER_BYTES + payload_bytes).next_multiple_of(8);
        buffer.reserve(size);
        let mut header = [0; RECORD_HEADER_BYTES];
        let payload_length =
            u32::try_from(payload_bytes).expect("the payload size is checked on submission");
        header[4..8].copy_from_slice(&payload_length.to_le_bytes());
        header[8] = kind as u8;
        header[12..16].copy_from_slice(&self.group_start.to_le_bytes());
        header[16..24].copy_from_slice(&self.group.to_le_bytes());
        header[24..32].copy_from_slice(&self.salt.to_le_bytes());
        buffer.extend_from_slice(&header);
        buffer.extend_from_slice(parts[0]);
        buffer.extend_from_slice(parts[1]);
        buffer.resize(start + size, 0);
        let crc = checksum(&buffer[start..], self.buffer_offset + start as u64);
        buffer[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    }

    pub fn put_entry(&self, buffer: &mut Vec<u8>, entry: &LogEntry) {
        let prefix = encode_position(entry.position());
        self.put(buffer, RecordKind::Entry, [&prefix, &entry.payload]);
    }

    pub fn put_position(
        &self,
        buffer: &mut Vec<u8>,
        kind: RecordKind,
        position: Option<LogPosition>,
    ) {
        match position {
            Some(position) => self.put(buffer, kind, [&encode_position(position), &[]]),
            None => self.put(buffer, kind, [&[], &[]]),
        }
    }
}

fn encode_position(position: LogPosition) -> [u8; ENTRY_PREFIX_BYTES] {
    let mut bytes = [0; ENTRY_PREFIX_BYTES];
    bytes[..8].copy_from_slice(&position.index.0.to_le_bytes());
    bytes[8..].copy_from_slice(&position.term.0.to_le_bytes());
    bytes
}

/// Decodes the position at the start of a payload.
pub(crate) fn decode_position(payload: &[u8]) -> Option<LogPosition> {
    if payload.len() < ENTRY_PREFIX_BYTES {
        return None;
    }
    let position = LogPosition {
        index: LogIndex(u64_at(payload, 0)),
        term: Term(u64_at(payload, 8)),
    };
    // Reject `u64::MAX`, because the next index would overflow.
    (position.index.0 != u64::MAX).then_some(position)
}

pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(
        *bytes[offset..]
            .first_chunk()
            .expect("the caller checked the length"),
    )
}

pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(
        *bytes[offset..]
            .first_chunk()
            .expect("the caller checked the length"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAMING: RecordFraming = RecordFraming {
        salt: 7,
        buffer_offset: 4096,
        group: 42,
        group_start: 4096,
    };

    #[test]
    fn a_record_round_trips() {
        for length in [0_usize, 1, 7, 8, 9, 1000] {
            let payload = vec![0xab; length];
            let mut buffer = Vec::new();
            FRAMING.put(&mut buffer, RecordKind::Vote, [&payload, b"x"]);
            assert_eq!(buffer.len() % 8, 0);
            let header = RecordHeader::parse(&buffer, 7).unwrap();
            assert_eq!(header.kind, RecordKind::Vote);
            assert_eq!(header.group, 42);
            assert_eq!(header.group_start, 4096);
            assert_eq!(header.record_bytes(), buffer.len() as u64);
            assert_eq!(header.payload_bytes as usize, payload.len() + 1);
            assert!(is_intact(&buffer, 4096));
        }
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let mut buffer = Vec::new();
        FRAMING.put(&mut buffer, RecordKind::Vote, [b"hello", b""]);
        for bit in 0..buffer.len() * 8 {
            buffer[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_intact(&buffer, 4096), "bit {bit}");
            buffer[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn a_record_is_valid_only_at_its_offset_in_its_segment() {
        let mut buffer = Vec::new();
        FRAMING.put(&mut buffer, RecordKind::Vote, [b"hello", b""]);
        for other in 0..100_000 {
            assert_eq!(is_intact(&buffer, other), other == 4096);
            assert_eq!(RecordHeader::parse(&buffer, other).is_some(), other == 7);
        }
    }

    #[test]
    fn zeros_are_not_a_record() {
        assert_eq!(RecordHeader::parse(&[0; 64], 0), None);
    }

    #[test]
    fn the_maximum_index_is_rejected() {
        let payload = |index: u64| [index.to_le_bytes(), 7_u64.to_le_bytes()].concat();
        let position = decode_position(&payload(u64::MAX - 1)).expect("a position");
        assert_eq!((position.index.0, position.term.0), (u64::MAX - 1, 7));
        assert_eq!(decode_position(&payload(u64::MAX)), None);
        assert_eq!(decode_position(&payload(1)[..15]), None);
    }
}
