//! Purges a log whose older part is damaged.
//!
//! An ordinary purge cannot remove damage from the segment that is being written. So the intact
//! tail is copied to a new segment, whose sequence number leaves a gap. Renaming that file into
//! place switches logs atomically, because [`crate::recovery`] ignores all segments before a gap.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::directory::LogDirectory;
use crate::disk::Disk;
use crate::error::LogError;
use crate::record::{
    ENTRY_PREFIX_BYTES, RECORD_HEADER_BYTES, RecordFraming, RecordHeader, RecordKind,
    decode_position, entry_record_bytes,
};
use crate::segment::{
    FIRST_WRITE_BYTES, HEADER_BYTES, RecordReader, Segment, SegmentHeader, UNFINISHED_SPARE_NAME,
    parse_segment_name,
};
use crate::synced_end::SyncedEnd;
use crate::types::{LogEntry, LogIdentity, LogPosition};

const READ_CHUNK_BYTES: usize = 1024 * 1024;

/// What a member needs from its log, given a snapshot: the vote and all later entries.
#[derive(Debug)]
pub struct Tail {
    /// The position of the snapshot.
    pub(crate) after: LogPosition,
    pub(crate) entries: Vec<LogEntry>,
    pub(crate) vote: Option<Bytes>,
    pub(crate) may_lack_vote: bool,
    /// The sequence number of the log's last segment.
    pub(crate) sequence: u64,
}

impl Tail {
    /// Reads the entries after `after` from a log that cannot be opened, and changes no file.
    /// Returns `None` unless it is certain that the damage spares all of these entries.
    ///
    /// # Errors
    /// A [`LogError`] that is not corruption. The member must not start.
    pub fn read(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: LogIdentity,
        after: LogPosition,
    ) -> Result<Option<Self>, LogError> {
        match read_tail(
            &LogDirectory {
                disk,
                path: path.to_owned(),
                identity,
            },
            after,
        ) {
            Err(error) if error.is_corruption() => Ok(None),
            result => result,
        }
    }

    /// Whether the damage may have destroyed the member's latest vote.
    pub const fn may_lack_vote(&self) -> bool {
        self.may_lack_vote
    }

    /// Atomically replaces the closed log in `path` with this tail. The snapshot must be durable.
    ///
    /// # Errors
    /// [`LogError::Io`] or [`LogError::Locked`]. The old log is still in place, so retry later.
    pub fn replace_log(
        &self,
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: LogIdentity,
    ) -> Result<(), LogError> {
        let directory = LogDirectory {
            disk,
            path: path.to_owned(),
            identity,
        };
        let _lock = directory.lock()?;

        let sequence = self.sequence + 2;
        let temporary = directory.file_path(UNFINISHED_SPARE_NAME);
        let bytes = self.encode(identity, sequence)?;
        let file = directory
            .disk
            .create(&temporary)
            .map_err(LogError::io("create", &temporary))?;
        if let Err(error) = file.write_at(&bytes, 0).and_then(|()| file.sync_data()) {
            // Do not leave a partial file on a full disk. Report the original error.
            let _ = directory.disk.remove(&temporary);
            return Err(LogError::io("write", &temporary)(error));
        }

        let renamed = directory
            .disk
            .rename(&temporary, &directory.segment_path(sequence));
        renamed.map_err(LogError::io("rename", &temporary))?;
        directory.sync()
    }

    fn encode(&self, identity: LogIdentity, sequence: u64) -> Result<Vec<u8>, LogError> {
        let entry_bytes: u64 = self
            .entries
            .iter()
            .map(|entry| entry_record_bytes(entry.payload.len()))
            .sum();
        let segment_bytes = (entry_bytes + 2 * FIRST_WRITE_BYTES as u64).next_multiple_of(4096);
        if segment_bytes > u64::from(u32::MAX) {
            return Err(LogError::InvalidOptions {
                reason: "the unapplied entries exceed 4 GiB",
            });
        }

        let header = SegmentHeader {
            identity,
            sequence,
            first_index: Some(self.after.index.0 + 1),
            previous_end: 0,
            first_group: 1,
            segment_bytes,
        };
        let framing = RecordFraming {
            seed: sequence as u32,
            group: 1,
            group_start: HEADER_BYTES as u32,
        };
        let mut bytes = header.encode().to_vec();
        if let Some(vote) = &self.vote {
            framing.put(&mut bytes, RecordKind::Vote, [vote, &[]]);
        }
        framing.put_position(&mut bytes, RecordKind::Purge, Some(self.after));
        // Entries of an older term are a deposed leader's, and the snapshot has overwritten them.
        if self
            .entries
            .first()
            .is_some_and(|first| first.term >= self.after.term)
        {
            self.entries
                .iter()
                .for_each(|entry| framing.put_entry(&mut bytes, entry));
        }
        bytes.resize(segment_bytes as usize, 0);
        Ok(bytes)
    }
}

fn read_tail(directory: &LogDirectory, after: LogPosition) -> Result<Option<Tail>, LogError> {
    let segments = newest_segments(directory)?;
    let Some(sequence) = segments.last().map(|(segment, _)| segment.sequence) else {
        return Ok(None);
    };
    let synced_end = match SyncedEnd::read(directory)? {
        Some((synced, _)) if synced > sequence => return Ok(None),
        Some((synced, offset)) if synced == sequence => offset,
        _ => 0,
    };

    let tail = Tail {
        after,
        entries: Vec::new(),
        vote: None,
        may_lack_vote: true,
        sequence,
    };
    let mut scan = Scan {
        tail,
        is_complete: false,
    };
    for (position, (segment, header)) in segments.iter().enumerate() {
        let successor = segments.get(position + 1).map(|(_, header)| header);
        let end = successor.map_or(synced_end, |successor| successor.previous_end);
        match scan.read_segment(segment, header, end, successor.is_none()) {
            Err(error) if error.is_corruption() => scan.skip_damage(true),
            result => result?,
        }
    }
    Ok(scan.is_complete.then_some(scan.tail))
}

/// The segments after the last one that is missing or has a damaged header, oldest first.
fn newest_segments(directory: &LogDirectory) -> Result<Vec<(Segment, SegmentHeader)>, LogError> {
    let names = directory
        .disk
        .list(&directory.path)
        .map_err(LogError::io("list", &directory.path))?;
    let sequences: Vec<u64> = names
        .iter()
        .filter_map(|name| parse_segment_name(name))
        .collect();
    let newest = sequences.iter().copied().max().unwrap_or(0);

    let mut segments = Vec::new();
    for sequence in (1..=newest)
        .rev()
        .take_while(|sequence| sequences.contains(sequence))
    {
        let path = directory.segment_path(sequence);
        let file = directory
            .disk
            .open(&path)
            .map_err(LogError::io("open", &path))?;
        let header = match SegmentHeader::read(&*file, &path, sequence, directory.identity) {
            Err(error) if error.is_corruption() => break,
            header => header?,
        };
        segments.push((
            Segment {
                sequence,
                path,
                file,
                bytes: header.segment_bytes,
            },
            header,
        ));
    }
    segments.reverse();
    Ok(segments)
}

/// Replays records, and skips damaged ones.
struct Scan {
    tail: Tail,
    /// Whether `tail` has all entries that the log had after the snapshot, at the current record.
    is_complete: bool,
}

impl Scan {
    /// `end` is how far the segment is known to be synced. Only the last one can continue after it.
    fn read_segment(
        &mut self,
        segment: &Segment,
        header: &SegmentHeader,
        end: u64,
        is_last: bool,
    ) -> Result<(), LogError> {
        let read_error = |error| LogError::io("read", &segment.path)(error);
        let damaged = |offset| LogError::corrupt(&segment.path, offset, "no valid record");
        // Each segment begins by repeating the vote.
        self.tail.may_lack_vote = false;
        self.truncate(header.first_index.unwrap_or(0));

        let mut reader = RecordReader::new(segment, READ_CHUNK_BYTES);
        let (mut offset, mut group) = (HEADER_BYTES, header.first_group);
        let mut group_start = HEADER_BYTES;
        while is_last || offset < end {
            let record = reader.record(offset).map_err(read_error)?;
            if let Some((record, payload)) = record.filter(|(record, _)| {
                offset < end || record.continues_log(offset, group, group_start)
            }) {
                self.replay(record.kind, payload)
                    .ok_or_else(|| damaged(offset))?;
                (group, group_start) = (record.group, record.group_start.into());
                offset += record.record_bytes();
                continue;
            }

            let groups = group..=group.saturating_add(segment.bytes);
            let mut next = reader.find(offset + 8, &groups).map_err(read_error)?;
            if offset >= end {
                // The log ends here, unless a later write proves that this data had been synced.
                while let Some((found, record)) = next {
                    if u64::from(record.group_start) > offset {
                        return Err(damaged(offset));
                    }
                    next = reader.find(found + 8, &groups).map_err(read_error)?;
                }
                return Ok(());
            }
            let (found, _) = next
                .filter(|(found, _)| *found < end)
                .ok_or(damaged(offset))?;
            let mut bytes = [0; RECORD_HEADER_BYTES];
            segment
                .file
                .read_at(&mut bytes, offset)
                .map_err(read_error)?;
            // One flipped bit cannot turn a vote into either of these kinds.
            let is_one_other_record = RecordHeader::parse(&bytes).is_some_and(|record| {
                matches!(record.kind, RecordKind::Entry | RecordKind::Committed)
                    && offset + record.record_bytes() == found
            });
            self.skip_damage(!is_one_other_record);
            offset = found;
        }
        Ok(())
    }

    /// The damaged records may have appended or truncated any entries.
    fn skip_damage(&mut self, may_be_vote: bool) {
        self.is_complete = false;
        self.tail.entries.clear();
        self.tail.may_lack_vote |= may_be_vote;
    }

    /// Records that the log's next entry is `next`.
    fn truncate(&mut self, next: u64) {
        let kept = next.saturating_sub(self.tail.after.index.0 + 1);
        self.tail.entries.truncate(kept as usize);
        self.is_complete = kept == 0 || self.is_complete && self.tail.entries.len() as u64 == kept;
    }

    /// Returns `None` if the record is malformed, or purges entries that the snapshot lacks.
    fn replay(&mut self, kind: RecordKind, payload: &[u8]) -> Option<()> {
        match kind {
            RecordKind::Entry => {
                let LogPosition { term, index } = decode_position(payload)?;
                self.truncate(index.0);
                if self.is_complete && index > self.tail.after.index {
                    let payload = Bytes::copy_from_slice(&payload[ENTRY_PREFIX_BYTES..]);
                    self.tail.entries.push(LogEntry {
                        index,
                        term,
                        payload,
                    });
                }
            }
            RecordKind::Vote => {
                self.tail.vote = Some(Bytes::copy_from_slice(payload));
                self.tail.may_lack_vote = false;
            }
            RecordKind::Truncate if payload.is_empty() => self.truncate(0),
            RecordKind::Truncate => self.truncate(decode_position(payload)?.index.0 + 1),
            RecordKind::Purge if decode_position(payload)?.index > self.tail.after.index => {
                return None;
            }
            RecordKind::Purge | RecordKind::Committed => {}
        }
        Some(())
    }
}
