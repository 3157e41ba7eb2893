//! Segment files.
//!
//! A segment is named after its sequence number, such as `0000000000000001.seg`. It is preallocated
//! with zeros, so that writes change no metadata and `fdatasync` is a plain flush. It starts with a
//! 128-byte header:
//!
//! ```text
//! offset  0  magic           8 bytes  "MSRAFTLG"
//!         8  version         u32      2
//!        12  zero            u32
//!        16  cluster_id      u64
//!        24  member_id       u64
//!        32  sequence        u64      also in the file name
//!        40  first_index     u64      next log index when the segment was created, or u64::MAX if there was none
//!        48  previous_end    u64      end offset of the previous segment's records, or 0 in the first segment
//!        56  first_group     u64      number of the segment's first group (the set of records that one sync covers)
//!        64  segment_bytes   u64      length of the file
//!        72  salt            u64      random; see [`crate::record`]
//!        80  previous_salt   u64      salt of the previous segment, in case its header is damaged
//!        88  zero
//!       124  crc32c          u32      of the 124 bytes before it
//! ```
//!
//! The header is followed by records that repeat the current vote, purge and commit positions, so
//! that older segments can be deleted once their entries are purged. All of this is synced before
//! the file is renamed into place, so a damaged header means corruption, not a torn write.
//!
//! The file `spare` is the next segment: either zeroed, or recycled with records of another salt.
//! `spare.tmp` is a spare being zeroed. `lock` is the lock file. `end` records how far the log was
//! synced.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::error::LogError;
use crate::record::{self, RECORD_HEADER_BYTES, RecordFraming, RecordHeader, u32_at, u64_at};
use crate::types::{LogIdentity, MemberId};

/// Version of the format of segments and records.
pub const FORMAT_VERSION: u32 = 2;

/// The size of a segment header.
pub const HEADER_BYTES: u64 = 128;

const MAGIC: &[u8; 8] = b"MSRAFTLG";
const CRC_OFFSET: usize = HEADER_BYTES as usize - 4;
const NO_INDEX: u64 = u64::MAX;

/// The room for the first write to a new segment: its header, and the vote, purge and commit
/// records.
pub(crate) const FIRST_WRITE_BYTES: usize = 8192;

/// Maximum vote size. A vote is two numbers and a flag, and the limit lets it fit into
/// `FIRST_WRITE_BYTES`.
pub(crate) const VOTE_BYTES_MAX: usize = 4096;

const _: () = assert!(
    HEADER_BYTES as usize
        + (RECORD_HEADER_BYTES + VOTE_BYTES_MAX)
        + 2 * (RECORD_HEADER_BYTES + record::ENTRY_PREFIX_BYTES)
        <= FIRST_WRITE_BYTES,
    "the state at the head of a segment must fit into its first write"
);

/// The preallocated next segment.
pub(crate) const SPARE_NAME: &str = "spare";
/// A spare that is being zeroed.
pub(crate) const UNFINISHED_SPARE_NAME: &str = "spare.tmp";
pub(crate) const LOCK_NAME: &str = "lock";

/// Clean-up jobs delete `*.log`, and etcd would take `*.wal` for its own files.
pub(crate) fn segment_name(sequence: u64) -> String {
    format!("{sequence:016x}.seg")
}

/// Parses the sequence number from a segment's file name.
pub(crate) fn parse_segment_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".seg")?;
    let sequence = u64::from_str_radix(digits, 16).ok()?;
    (segment_name(sequence) == name).then_some(sequence)
}

/// An open segment.
pub(crate) struct Segment {
    pub sequence: u64,
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    /// The file's length.
    pub bytes: u64,
    pub salt: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub identity: LogIdentity,
    pub sequence: u64,
    pub first_index: Option<u64>,
    pub previous_end: u64,
    pub first_group: u64,
    pub segment_bytes: u64,
    pub salt: u64,
    pub previous_salt: u64,
}

impl SegmentHeader {
    pub fn encode(&self) -> [u8; HEADER_BYTES as usize] {
        let Self {
            identity,
            sequence,
            first_index,
            previous_end,
            first_group,
            segment_bytes,
            salt,
            previous_salt,
        } = *self;
        let mut bytes = [0; HEADER_BYTES as usize];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        let numbers = [
            identity.cluster_id,
            identity.member_id.0,
            sequence,
            first_index.unwrap_or(NO_INDEX),
            previous_end,
            first_group,
            segment_bytes,
            salt,
            previous_salt,
        ];
        for (position, number) in numbers.into_iter().enumerate() {
            let offset = 16 + 8 * position;
            bytes[offset..offset + 8].copy_from_slice(&number.to_le_bytes());
        }
        let crc = crc32c::crc32c(&bytes[..CRC_OFFSET]);
        bytes[CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8; HEADER_BYTES as usize], path: &Path) -> Result<Self, LogError> {
        let is_intact = |bytes: &[u8; HEADER_BYTES as usize]| {
            crc32c::crc32c(&bytes[..CRC_OFFSET]) == u32_at(bytes, CRC_OFFSET)
        };

        // A newer format may use another checksum. But if substituting our version makes the
        // checksum match, the version field is merely corrupt.
        let version = u32_at(bytes, 8);
        let mut with_our_version = *bytes;
        with_our_version[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        let is_newer = version > FORMAT_VERSION && !is_intact(&with_our_version);
        let is_older = version < FORMAT_VERSION && is_intact(bytes);
        if &bytes[..8] == MAGIC && (is_newer || is_older) {
            return Err(LogError::UnsupportedVersion {
                path: path.to_owned(),
                found: version,
                expected: FORMAT_VERSION,
            });
        }
        if &bytes[..8] != MAGIC || !is_intact(bytes) || version != FORMAT_VERSION {
            return Err(LogError::corrupt(path, 0, "the header is damaged"));
        }

        Ok(Self {
            identity: LogIdentity {
                cluster_id: u64_at(bytes, 16),
                member_id: MemberId(u64_at(bytes, 24)),
            },
            sequence: u64_at(bytes, 32),
            first_index: Some(u64_at(bytes, 40)).filter(|index| *index != NO_INDEX),
            previous_end: u64_at(bytes, 48),
            first_group: u64_at(bytes, 56),
            segment_bytes: u64_at(bytes, 64),
            salt: u64_at(bytes, 72),
            previous_salt: u64_at(bytes, 80),
        })
    }

    /// Reads the header, and checks its sequence number.
    pub fn read(file: &dyn DiskFile, path: &Path, sequence: u64) -> Result<Self, LogError> {
        let length = file_length(file, path)?;
        if length < HEADER_BYTES {
            return Err(LogError::corrupt(
                path,
                length,
                "the file is shorter than a header",
            ));
        }

        let mut bytes = [0; HEADER_BYTES as usize];
        file.read_at(&mut bytes, 0)
            .map_err(LogError::io("read", path))?;
        let header = Self::decode(&bytes, path)?;

        if header.sequence != sequence {
            let reason = format!(
                "its header belongs to segment {:x}: the file was renamed",
                header.sequence
            );
            return Err(LogError::corrupt(path, 0, reason));
        }
        Ok(header)
    }

    /// Checks that the segment in `path` belongs to this member.
    pub fn check_identity(&self, path: &Path, identity: LogIdentity) -> Result<(), LogError> {
        let ids = [
            ("cluster", self.identity.cluster_id, identity.cluster_id),
            ("member", self.identity.member_id.0, identity.member_id.0),
        ];
        for (what, found, expected) in ids {
            if found != expected {
                return Err(LogError::WrongIdentity {
                    path: path.to_owned(),
                    what,
                    found,
                    expected,
                });
            }
        }
        Ok(())
    }

    /// Describes the damage if the segment's file has only `length` bytes.
    pub fn truncation(&self, length: u64) -> Option<String> {
        let bytes = self.segment_bytes;
        (length < bytes)
            .then(|| format!("the file was truncated: it has {length} of {bytes} bytes"))
    }

    /// The framing of the records that are written together with this header.
    pub fn framing(&self) -> RecordFraming {
        RecordFraming {
            salt: self.salt,
            buffer_offset: HEADER_BYTES,
            group: self.first_group,
            group_start: HEADER_BYTES as u32,
        }
    }
}

pub(crate) fn file_length(file: &dyn DiskFile, path: &Path) -> Result<u64, LogError> {
    file.length()
        .map_err(LogError::io("get the length of", path))
}

/// A buffered record reader.
pub(crate) struct RecordReader<'a> {
    segment: &'a Segment,
    buffer: Vec<u8>,
    buffer_offset: u64,
    chunk_bytes: usize,
}

impl<'a> RecordReader<'a> {
    /// `chunk_bytes` is the minimum read size.
    pub fn new(segment: &'a Segment, chunk_bytes: usize) -> Self {
        Self {
            segment,
            buffer: Vec::new(),
            buffer_offset: 0,
            chunk_bytes,
        }
    }

    /// The bytes at an offset, or `None` if they extend past the end of the segment.
    fn bytes(&mut self, offset: u64, length: usize) -> io::Result<Option<&[u8]>> {
        let end = offset + length as u64;
        if end > self.segment.bytes {
            return Ok(None);
        }
        if offset < self.buffer_offset || end > self.buffer_offset + self.buffer.len() as u64 {
            let remaining = self.segment.bytes - offset;
            let read_bytes = length.max(self.chunk_bytes) as u64;
            self.buffer.clear();
            self.buffer.resize(read_bytes.min(remaining) as usize, 0);
            self.segment.file.read_at(&mut self.buffer, offset)?;
            self.buffer_offset = offset;
        }
        let from = (offset - self.buffer_offset) as usize;
        Ok(Some(&self.buffer[from..from + length]))
    }

    /// The valid record at an offset, if any, with its payload.
    pub fn record(&mut self, offset: u64) -> io::Result<Option<(RecordHeader, &[u8])>> {
        let salt = self.segment.salt;
        let Some(header) = self.bytes(offset, RECORD_HEADER_BYTES)? else {
            return Ok(None);
        };
        let Some(header) = RecordHeader::parse(header, salt) else {
            return Ok(None);
        };
        if u64::from(header.group_start) > offset {
            return Ok(None);
        }
        let Some(record) = self.bytes(offset, header.record_bytes() as usize)? else {
            return Ok(None);
        };
        if !record::is_intact(record, offset) {
            return Ok(None);
        }
        let payload_end = RECORD_HEADER_BYTES + header.payload_bytes as usize;
        Ok(Some((header, &record[RECORD_HEADER_BYTES..payload_end])))
    }

    /// Searches from `offset` for the first valid record whose group is `group_min` or later.
    pub fn find(
        &mut self,
        mut offset: u64,
        group_min: u64,
    ) -> io::Result<Option<(u64, RecordHeader)>> {
        let salt = self.segment.salt;
        while self.bytes(offset, RECORD_HEADER_BYTES)?.is_some() {
            let buffered = &self.buffer[(offset - self.buffer_offset) as usize..];
            let mut headers = buffered.windows(RECORD_HEADER_BYTES).step_by(8);
            let count = headers.len();
            let candidate = headers.position(|bytes| {
                RecordHeader::parse(bytes, salt).is_some_and(|header| header.group >= group_min)
            });

            offset += 8 * candidate.unwrap_or(count) as u64;
            if candidate.is_some() {
                if let Some((header, _)) = self.record(offset)? {
                    return Ok(Some((offset, header)));
                }
                offset += 8;
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_round_trips() {
        for first_index in [None, Some(0), Some(77)] {
            let header = SegmentHeader {
                identity: LogIdentity {
                    cluster_id: 1,
                    member_id: MemberId(2),
                },
                sequence: 3,
                first_index,
                previous_end: 4,
                first_group: 5,
                segment_bytes: 6,
                salt: 7,
                previous_salt: 8,
            };
            let decoded = SegmentHeader::decode(&header.encode(), Path::new("x")).unwrap();
            assert_eq!(decoded, header);
        }
    }

    #[test]
    fn only_canonical_segment_names_are_parsed() {
        assert_eq!(parse_segment_name(&segment_name(0x1f)), Some(0x1f));
        for name in [
            "1.seg",
            "spare",
            "000000000000001F.seg",
            "000000000000001f.wal",
        ] {
            assert_eq!(parse_segment_name(name), None, "{name}");
        }
    }
}
