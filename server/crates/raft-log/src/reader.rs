//! Decides what the files of a log contain: which bytes are records, which are damage, and where
//! the log ends. Startup, repair and offline recovery differ only in what they do with the result.
//!
//! A *group* is the set of records that one sync covers. Only the last group of the last segment
//! can be torn. So bytes that are not a record are damage if they are known to have been synced:
//!
//! * the next segment's header, or the `end` file, says that the segment's records reach further;
//! * or a record of a later group follows them.
//!
//! Otherwise the log ends there, and any records after that are the remains of a torn write.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::DiskFile;
use crate::error::LogError;
use crate::record::{RECORD_HEADER_BYTES, RecordHeader, RecordKind};
use crate::segment::{HEADER_BYTES, RecordReader, Segment, SegmentHeader, file_length};
use crate::synced_end::SegmentEnd;
use crate::types::LogIdentity;

const CHUNK_BYTES: usize = 1024 * 1024;

/// A segment whose header has not been read yet.
pub(crate) struct SegmentFile {
    pub sequence: u64,
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
}

/// What the reader finds, in the order in which it was written.
pub(crate) enum Item<'a> {
    /// The start of a segment whose header is intact.
    Segment(&'a Arc<Segment>, &'a SegmentHeader),
    Record {
        segment: &'a Segment,
        offset: u64,
        header: RecordHeader,
        payload: &'a [u8],
    },
    /// Segments are missing here. They may have been purged.
    Gap,
    Damage(Damage<'a>),
}

/// Synced data that is unreadable.
pub(crate) struct Damage<'a> {
    pub path: &'a Path,
    pub offset: u64,
    /// The distance to the next record, if the segment has one.
    pub bytes: Option<u64>,
    pub reason: String,
    pub may_be_vote: bool,
    /// Whether the damage may include the last record that was synced.
    pub may_hide_end: bool,
    /// Whether no later write follows. The log is then valid up to here, but has lost its tail.
    pub is_in_last_write: bool,
}

impl<'a> Damage<'a> {
    /// Damage that extends to the end of its file. `is_last` says whether that file is the last
    /// segment.
    fn to_end(path: &'a Path, offset: u64, reason: String, is_last: bool) -> Self {
        Self {
            path,
            offset,
            bytes: None,
            reason,
            may_be_vote: true,
            may_hide_end: is_last,
            is_in_last_write: false,
        }
    }
}

type Visitor<'a> = dyn FnMut(Item<'_>) -> Result<(), LogError> + 'a;

/// Reads `files`, which are in ascending order. `synced_end` is the content of the `end` file.
/// Returns the highest group number in the last segment, including that of a torn write.
///
/// # Errors
/// The first error of `visit` or of a read, or if a segment has another format or owner. Without
/// `identity`, the first intact header names the owner.
pub(crate) fn read(
    files: &[SegmentFile],
    identity: Option<LogIdentity>,
    synced_end: Option<SegmentEnd>,
    visit: &mut Visitor<'_>,
) -> Result<u64, LogError> {
    let headers = read_headers(files, identity)?;

    let mut last_group = 0;
    for (number, file) in files.iter().enumerate() {
        if number > 0 && files[number - 1].sequence + 1 != file.sequence {
            visit(Item::Gap)?;
        }

        let successor = headers
            .get(number + 1)
            .and_then(|header| header.as_ref().ok());
        let final_end = successor
            .filter(|successor| successor.sequence - 1 == file.sequence)
            .map(|successor| SegmentEnd {
                sequence: file.sequence,
                offset: successor.previous_end,
                salt: successor.previous_salt,
            });
        let bounds = Bounds {
            synced: final_end.or(synced_end.filter(|end| end.sequence == file.sequence)),
            is_final: final_end.is_some(),
            is_last: number + 1 == files.len(),
        };
        last_group = read_segment(file, &headers[number], bounds, visit)?;
    }

    if let Some((last, end)) = files.last().zip(synced_end)
        && end.sequence > last.sequence
    {
        let reason = "the next segment file is missing".to_owned();
        let length = file_length(&*last.file, &last.path)?;
        visit(Item::Damage(Damage {
            is_in_last_write: true,
            ..Damage::to_end(&last.path, length, reason, true)
        }))?;
    }
    Ok(last_group)
}

/// Each file's header, or why it is damaged.
fn read_headers(
    files: &[SegmentFile],
    mut identity: Option<LogIdentity>,
) -> Result<Vec<Result<SegmentHeader, String>>, LogError> {
    let mut headers = Vec::with_capacity(files.len());
    for SegmentFile {
        sequence,
        path,
        file,
    } in files
    {
        headers.push(match SegmentHeader::read(&**file, path, *sequence) {
            Ok(header) => {
                header.check_identity(path, *identity.get_or_insert(header.identity))?;
                Ok(header)
            }
            Err(LogError::Corrupt { reason, .. }) => Err(reason),
            Err(error) => return Err(error),
        });
    }
    Ok(headers)
}

/// What other files say about a segment.
#[derive(Clone, Copy)]
struct Bounds {
    /// The segment was synced at least up to here.
    synced: Option<SegmentEnd>,
    /// Whether nothing was written after `synced`.
    is_final: bool,
    is_last: bool,
}

/// Returns the segment's highest group number.
fn read_segment(
    file: &SegmentFile,
    header: &Result<SegmentHeader, String>,
    bounds: Bounds,
    visit: &mut Visitor<'_>,
) -> Result<u64, LogError> {
    let path = &file.path;
    let length = file_length(&*file.file, path)?;
    let salt =
        (header.as_ref().ok().map(|header| header.salt)).or(bounds.synced.map(|end| end.salt));
    if let Err(reason) = header {
        let may_hide_end = bounds.is_last && salt.is_none();
        visit(Item::Damage(Damage::to_end(
            path,
            0,
            reason.clone(),
            may_hide_end,
        )))?;
    }
    let Some(salt) = salt else {
        return Ok(0);
    };

    let header = header.as_ref().ok();
    let segment = Arc::new(Segment {
        sequence: file.sequence,
        path: path.clone(),
        file: file.file.clone(),
        bytes: header.map_or(length, |header| header.segment_bytes.min(length)),
        salt,
    });
    if let Some(header) = header {
        visit(Item::Segment(&segment, header))?;
    }

    let mut scan = Scan {
        segment: &segment,
        reader: RecordReader::new(&segment, CHUNK_BYTES),
        bounds,
        offset: HEADER_BYTES,
        group: header.map_or(0, |header| header.first_group),
        group_start: HEADER_BYTES,
    };
    while scan.read_records(visit)? && scan.skip_damage(visit)? {}

    let Scan { offset, group, .. } = scan;
    if let Some(reason) = header.and_then(|header| header.truncation(length)) {
        visit(Item::Damage(Damage::to_end(
            path,
            length,
            reason,
            bounds.is_last,
        )))?;
    } else if let Some(synced) = bounds.synced.filter(|synced| offset < synced.offset) {
        let reason = format!(
            "no valid record, but the log was synced up to offset {}",
            synced.offset
        );
        visit(Item::Damage(Damage {
            is_in_last_write: bounds.is_last,
            ..Damage::to_end(path, offset, reason, bounds.is_last)
        }))?;
    }
    Ok(group)
}

/// A position in a segment.
struct Scan<'a> {
    segment: &'a Segment,
    reader: RecordReader<'a>,
    bounds: Bounds,
    offset: u64,
    group: u64,
    group_start: u64,
}

impl Scan<'_> {
    fn synced_offset(&self) -> u64 {
        self.bounds.synced.map_or(0, |synced| synced.offset)
    }

    fn is_in_segment(&self, offset: u64) -> bool {
        !self.bounds.is_final || offset < self.synced_offset()
    }

    /// Visits consecutive records. Returns false if they are known to be the segment's last.
    fn read_records(&mut self, visit: &mut Visitor<'_>) -> Result<bool, LogError> {
        while self.is_in_segment(self.offset) {
            let segment = self.segment;
            let offset = self.offset;
            let record = self.reader.record(offset);
            let record = record.map_err(|error| LogError::io("read", &segment.path)(error))?;
            let Some((header, payload)) = record else {
                return Ok(true);
            };
            if !header.continues_log(offset, self.group, self.group_start) {
                return Ok(true);
            }

            visit(Item::Record {
                segment,
                offset,
                header,
                payload,
            })?;
            self.group = header.group;
            self.group_start = header.group_start.into();
            self.offset += header.record_bytes();
        }
        Ok(false)
    }

    /// Moves on to the next record, if the bytes before it are damage. Returns false if the
    /// segment's records end here.
    fn skip_damage(&mut self, visit: &mut Visitor<'_>) -> Result<bool, LogError> {
        let Some((next, header)) = self.find(self.offset + 8)? else {
            return Ok(false);
        };

        let mut later = Some((next, header));
        let mut last_group = self.group;
        while let Some((offset, record)) = later
            && u64::from(record.group_start) <= self.offset
        {
            last_group = last_group.max(record.group);
            later = self.find(offset + record.record_bytes())?;
        }
        let is_before_synced_end = next < self.synced_offset();
        if later.is_none() && !is_before_synced_end {
            if self.offset >= self.synced_offset() {
                tracing::warn!(
                    segment = %self.segment.path.display(),
                    offset = self.offset,
                    "raft log: the last write was interrupted; its incomplete part is ignored"
                );
            }
            self.group = last_group;
            return Ok(false);
        }

        visit(Item::Damage(Damage {
            path: &self.segment.path,
            offset: self.offset,
            bytes: Some(next - self.offset),
            reason: format!("no valid record up to offset {next}, but this data had been synced"),
            may_be_vote: !self.is_one_other_record(next),
            // What follows may then be left over from an earlier torn write.
            may_hide_end: self.bounds.is_last && !is_before_synced_end,
            is_in_last_write: self.bounds.is_last && later.is_none(),
        }))?;
        self.offset = next;
        self.group = header.group;
        self.group_start = header.group_start.into();
        Ok(true)
    }

    /// Finds the first record at or after `offset`. Skips records of earlier groups, which are left
    /// over from a torn write.
    fn find(&mut self, offset: u64) -> Result<Option<(u64, RecordHeader)>, LogError> {
        let found = self.reader.find(offset, self.group);
        let found = found.map_err(|error| LogError::io("read", &self.segment.path)(error))?;
        Ok(found.filter(|(offset, _)| self.is_in_segment(*offset)))
    }

    /// Whether the bytes up to `next` are one damaged record that is not a vote. Only the kinds
    /// `Entry` and `Committed` count, because one flipped bit cannot turn the kind of a vote into
    /// either of them.
    fn is_one_other_record(&self, next: u64) -> bool {
        let mut bytes = [0; RECORD_HEADER_BYTES];
        self.segment.file.read_at(&mut bytes, self.offset).is_ok()
            && RecordHeader::parse(&bytes, self.segment.salt).is_some_and(|header| {
                matches!(header.kind, RecordKind::Entry | RecordKind::Committed)
                    && self.offset + header.record_bytes() == next
            })
    }
}
