//! Reads whatever is readable in a log directory, for offline recovery. Opens no file for writing.
//!
//! Unlike [`crate::RaftLog::open`], this continues after damage, and also returns purged entries
//! that are still on disk.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::LogError;
use crate::record::{
    self, ENTRY_PREFIX_BYTES, RECORD_HEADER_BYTES, RecordHeader, RecordKind, decode_position,
};
use crate::segment::{HEADER_BYTES, SegmentHeader, parse_segment_name};
use crate::synced_end::{self, SYNCED_END_NAME};
use crate::types::{LogIdentity, LogIndex, LogPosition, next_index};

/// After a read error, a file is read in blocks of this size, to lose as little as possible.
const BLOCK_BYTES: usize = 4096;
/// Damage of this size may hide a truncation and a new entry.
const REPLACEMENT_BYTES_MIN: usize = 2 * RECORD_HEADER_BYTES + ENTRY_PREFIX_BYTES;

/// An entry with a valid checksum. Its payload stays on disk.
#[derive(Debug)]
pub struct SalvagedEntry {
    /// The entry's term and index.
    pub position: LogPosition,
    /// The entry before it. If that is unreadable, this assumes the same term, which is correct
    /// if such an entry exists anywhere.
    pub previous: Option<LogPosition>,
    /// The CRC32C of the payload.
    pub checksum: u32,
    /// The file that holds the entry.
    pub segment: Arc<Path>,
    payload_offset: usize,
    payload_bytes: usize,
}

impl SalvagedEntry {
    /// Reads the payload.
    ///
    /// # Errors
    /// A [`LogError`] if the file has become unreadable or has changed.
    pub fn read(&self) -> Result<Bytes, LogError> {
        let (mut payload, offset) = (vec![0; self.payload_bytes], self.payload_offset as u64);
        File::open(&self.segment)
            .and_then(|file| file.read_exact_at(&mut payload, offset))
            .map_err(LogError::io("read", &self.segment))?;

        if crc32c::crc32c(&payload) != self.checksum {
            return Err(LogError::corrupt(
                &self.segment,
                offset,
                "two reads gave different data",
            ));
        }
        Ok(payload.into())
    }
}

/// The readable part of a log.
#[derive(Debug, Default)]
pub struct SalvagedLog {
    /// The log's owner, or `None` if all segment headers are damaged.
    pub identity: Option<LogIdentity>,
    /// The entries in ascending order, possibly with gaps.
    pub entries: Vec<SalvagedEntry>,
    /// The last position that the log shows to be committed.
    pub committed: Option<LogPosition>,
    /// Describes each damaged place.
    pub damage: Vec<String>,
    /// Whether the newest entry that was synced is certainly in `entries`, or at most `committed`.
    pub has_intact_end: bool,
    /// The last purged entry.
    pub purged: Option<LogPosition>,
    /// The entry that the next one follows, or `None` after damage that may have replaced it.
    last: Option<LogPosition>,
    /// The index of the next entry, or `None` after any damage.
    next: Option<u64>,
}

impl SalvagedLog {
    /// Reads the log in `directory`. Returns `None` if there is no segment.
    ///
    /// # Errors
    /// A [`LogError`] if a file may not be opened, has a newer format, or belongs to another log.
    pub fn read(directory: &Path) -> Result<Option<Self>, LogError> {
        let segments = list_segments(directory)?;
        let Some((last_sequence, _)) = segments.last() else {
            return Ok(None);
        };
        let headers = segments.iter().map(|(_, path)| read_header(path));
        let headers = headers.collect::<Result<Vec<_>, _>>()?;
        let synced_end = fs::read(directory.join(SYNCED_END_NAME)).ok();
        let synced_end = synced_end.as_deref().and_then(synced_end::decode);

        let mut log = Self::default();
        let mut is_contiguous = false;
        for (number, (sequence, path)) in segments.iter().enumerate() {
            let header = headers[number];
            log.check_header(path, header)?;
            log.last = log.last.filter(|_| is_contiguous);
            log.next = header.map(|header| header.first_index.unwrap_or(0));

            let successor = headers.get(number + 1).copied().flatten();
            let end = successor.filter(|next| next.sequence == sequence + 1);
            let end = end.map(|next| next.previous_end as usize);
            let synced = synced_end.filter(|(segment, _)| segment == sequence);
            let synced = end
                .or(synced.map(|(_, offset)| offset as usize))
                .unwrap_or(0);

            let (mut bytes, is_readable) = read_tolerantly(path)?;
            let is_whole = is_readable
                && header.is_none_or(|header| bytes.len() as u64 >= header.segment_bytes);
            if !is_whole {
                log.report(
                    path,
                    "the file is truncated or partly unreadable".to_owned(),
                );
            }
            bytes.truncate(end.unwrap_or(usize::MAX));
            let valid_end = log.read_records(path, &bytes, *sequence as u32, synced);
            if valid_end < synced {
                log.report(path, format!("offsets {valid_end} to {synced} are damaged"));
            }

            is_contiguous = end == Some(valid_end);
            log.has_intact_end =
                is_whole && synced_end.is_some_and(|end| end <= (*sequence, valid_end as u64));
        }

        log.has_intact_end &= log.knows_last_entry();
        if synced_end.is_some_and(|(segment, _)| segment > *last_sequence) {
            log.damage.push("the newest segment is missing".to_owned());
        } else if log.damage.is_empty() && log.lacks_entries() {
            log.damage.push("a segment is missing".to_owned());
        }
        Ok(Some(log))
    }

    /// A valid last record is not enough: it may be a vote that follows a damaged entry, or the
    /// start of a segment whose predecessor is gone.
    fn knows_last_entry(&self) -> bool {
        let readable = self.entries.last().map(|entry| entry.position);
        let known = [readable.filter(|_| readable == self.last), self.committed];
        let known_next = known.into_iter().filter_map(next_index).max().unwrap_or(0);
        self.next.is_some_and(|next| next <= known_next)
    }

    /// Whether an entry is neither readable nor purged.
    fn lacks_entries(&self) -> bool {
        // A new log may start at 0 or 1.
        let needed = next_index(self.purged).unwrap_or(1)..self.next.unwrap_or(0);
        let found = self
            .entries
            .iter()
            .filter(|entry| needed.contains(&entry.position.index.0));
        (found.count() as u64) < needed.end.saturating_sub(needed.start)
    }

    fn report(&mut self, segment: &Path, damage: String) {
        self.damage.push(format!(
            "{}: {damage}",
            segment.file_name().unwrap_or_default().display()
        ));
    }

    fn check_header(&mut self, path: &Path, header: Option<SegmentHeader>) -> Result<(), LogError> {
        match header {
            None => self.report(path, "the header is damaged".to_owned()),
            Some(header) if *self.identity.get_or_insert(header.identity) != header.identity => {
                let reason = "it belongs to another log than the segment before it";
                return Err(LogError::corrupt(path, 0, reason));
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Replays the records of a segment that is known to be synced up to `synced`. Returns the
    /// offset at which they end.
    fn read_records(&mut self, path: &Arc<Path>, bytes: &[u8], seed: u32, synced: usize) -> usize {
        let mut offset = HEADER_BYTES as usize;
        let mut group = 0;
        loop {
            // Records of earlier groups are left over from a torn write.
            let valid = (offset..bytes.len()).step_by(8);
            let valid = valid.filter_map(|at| Some((at, valid_record(&bytes[at..], seed)?)));
            let mut records = valid
                .filter(move |(_, header)| header.group >= group)
                .peekable();
            let Some(&(at, header)) = records.peek() else {
                return offset;
            };

            if at > offset {
                let starts_later =
                    |(_, later): (_, RecordHeader)| later.group_start as usize > offset;
                let is_torn_write = offset >= synced && !records.any(starts_later);
                if is_torn_write {
                    return offset;
                }
                self.report(path, format!("offsets {offset} to {at} are damaged"));
                self.last = self.last.filter(|_| at - offset < REPLACEMENT_BYTES_MIN);
                self.next = None;
            }

            let start = at + RECORD_HEADER_BYTES;
            self.replay(
                path,
                start,
                header.kind,
                &bytes[start..][..header.payload_bytes as usize],
            );
            group = header.group;
            offset = at + header.record_bytes() as usize;
        }
    }

    /// Replays a record whose payload is at `offset`.
    fn replay(&mut self, segment: &Arc<Path>, offset: usize, kind: RecordKind, payload: &[u8]) {
        let position = decode_position(payload);
        match (kind, position) {
            (RecordKind::Entry, Some(position)) => {
                // The record of a truncation may have been lost.
                self.truncate(position.index.0);

                let previous = position.index.0.checked_sub(1).map(LogIndex).map(|index| {
                    let mut known = [self.purged, self.last].into_iter().flatten();
                    let assumed = LogPosition { index, ..position };
                    known.find(|known| known.index == index).unwrap_or(assumed)
                });
                let payload = &payload[ENTRY_PREFIX_BYTES..];
                self.entries.push(SalvagedEntry {
                    position,
                    previous,
                    checksum: crc32c::crc32c(payload),
                    segment: segment.clone(),
                    payload_offset: offset + ENTRY_PREFIX_BYTES,
                    payload_bytes: payload.len(),
                });
                self.last = Some(position);
                self.next = next_index(self.last);
            }
            (RecordKind::Truncate, _) => {
                let next = next_index(position).unwrap_or(0);
                self.truncate(next);
                self.last = position;
                self.next = Some(next);
            }
            (RecordKind::Purge, _) => {
                self.purged = self.purged.max(position);
                self.committed = self.committed.max(position);
            }
            (RecordKind::Committed, _) => self.committed = self.committed.max(position),
            (RecordKind::Entry, None) | (RecordKind::Vote, _) => {}
        }
    }

    fn truncate(&mut self, next: u64) {
        while self
            .entries
            .pop_if(|entry| entry.position.index.0 >= next)
            .is_some()
        {}
    }
}

fn list_segments(directory: &Path) -> Result<Vec<(u64, Arc<Path>)>, LogError> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(LogError::io("list", directory))?,
    };

    let mut segments = Vec::new();
    for entry in entries {
        let entry = entry.map_err(LogError::io("list", directory))?;
        let sequence = entry.file_name().to_str().and_then(parse_segment_name);
        segments.extend(sequence.map(|sequence| (sequence, entry.path().into())));
    }
    segments.sort();
    Ok(segments)
}

/// Returns `None` if the header is damaged.
fn read_header(path: &Path) -> Result<Option<SegmentHeader>, LogError> {
    let file = File::open(path).map_err(LogError::io("open", path))?;
    let mut bytes = [0; HEADER_BYTES as usize];
    if file.read_exact_at(&mut bytes, 0).is_err() {
        return Ok(None);
    }

    match SegmentHeader::decode(&bytes, path) {
        Err(error) if error.is_corruption() => Ok(None),
        header => header.map(Some),
    }
}

/// Reads a file, with zeros in place of unreadable blocks. The flag is false if there are any.
fn read_tolerantly(path: &Path) -> Result<(Vec<u8>, bool), LogError> {
    let file = File::open(path).map_err(LogError::io("open", path))?;
    let length = file
        .metadata()
        .map_err(LogError::io("get the length of", path))?
        .len();
    let mut bytes = vec![0; length as usize];

    let mut is_readable = true;
    if file.read_exact_at(&mut bytes, 0).is_err() {
        for (offset, block) in (0..)
            .step_by(BLOCK_BYTES)
            .zip(bytes.chunks_mut(BLOCK_BYTES))
        {
            if file.read_exact_at(block, offset).is_err() {
                block.fill(0);
                is_readable = false;
            }
        }
    }
    Ok((bytes, is_readable))
}

/// The header of the record at the start of `bytes`, if its checksum is valid.
fn valid_record(bytes: &[u8], seed: u32) -> Option<RecordHeader> {
    let header = RecordHeader::parse(bytes)?;
    record::is_intact(bytes.get(..header.record_bytes() as usize)?, seed).then_some(header)
}
