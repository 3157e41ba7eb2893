//! Collects whatever is readable in a log directory, for a repair or for offline recovery. Opens no
//! file for writing.
//!
//! Unlike [`crate::RaftLog::open`], this continues after damage, and also returns purged entries
//! that are still on disk.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::disk::{Disk, DiskFile, RealDisk};
use crate::error::LogError;
use crate::reader::{self, Damage, Item, SegmentFile};
use crate::record::{ENTRY_PREFIX_BYTES, RECORD_HEADER_BYTES, RecordKind, decode_position};
use crate::segment::parse_segment_name;
use crate::synced_end::SyncedEnd;
use crate::types::{LogIdentity, LogIndex, LogPosition, next_index};

/// After a read error, a file is read in blocks of this size, to lose as little as possible.
const BLOCK_BYTES: usize = 4096;
/// Damage of this size may hide a truncation and a new entry.
const REPLACEMENT_BYTES_MIN: u64 = (2 * RECORD_HEADER_BYTES + ENTRY_PREFIX_BYTES) as u64;

/// An entry with a valid checksum. Its payload stays on disk.
#[derive(Debug)]
pub struct SalvagedEntry {
    /// The entry's term and index.
    pub position: LogPosition,
    /// The position of the preceding entry. If that entry is unreadable, it is assumed to have the
    /// same term as this one. The assumption is correct if any log has an entry at that position.
    pub previous: Option<LogPosition>,
    /// The CRC32C of the payload.
    pub checksum: u32,
    /// The file that holds the entry.
    pub segment: Arc<Path>,
    payload_offset: u64,
    payload_bytes: usize,
}

impl SalvagedEntry {
    /// Reads the payload.
    ///
    /// # Errors
    /// A [`LogError`] if the file has become unreadable or has changed.
    pub fn read(&self) -> Result<Bytes, LogError> {
        self.read_from(&RealDisk)
    }

    pub(crate) fn read_from(&self, disk: &dyn Disk) -> Result<Bytes, LogError> {
        let mut payload = vec![0; self.payload_bytes];
        let offset = self.payload_offset;
        disk.open_read_only(&self.segment)
            .and_then(|file| file.read_at(&mut payload, offset))
            .map_err(LogError::io("read", &self.segment))?;

        if crc32c::crc32c(&payload) != self.checksum {
            return Err(LogError::corrupt(
                &self.segment,
                offset,
                "an entry returned different data when it was read again",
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
    /// The last readable vote.
    pub vote: Option<Bytes>,
    /// Whether damage may hide a later vote.
    pub may_lack_vote: bool,
    /// From this index to the end of the log, `entries` is known to be complete and correct.
    pub(crate) intact_from: Option<u64>,
    /// The sequence number of the last segment.
    pub(crate) last_sequence: u64,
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
        Self::read_from(&RealDisk, directory, None)
    }

    pub(crate) fn read_from(
        disk: &dyn Disk,
        directory: &Path,
        identity: Option<LogIdentity>,
    ) -> Result<Option<Self>, LogError> {
        let (files, is_last_unreadable) = open_segments(disk, directory)?;
        let Some(last) = files.last() else {
            return Ok(None);
        };
        // If this file is unreadable, the log only lacks the proof of its end.
        let synced_end = SyncedEnd::read(disk, directory);
        let is_end_readable = synced_end.is_ok();
        let synced_end = synced_end.ok().flatten();

        let mut log = Self {
            last_sequence: last.sequence,
            has_intact_end: true,
            ..Self::default()
        };
        let mut path: Arc<Path> = directory.into();
        reader::read(&files, identity, synced_end, &mut |item| {
            log.visit(item, &mut path);
            Ok(())
        })?;

        if is_last_unreadable.load(Ordering::Relaxed) {
            log.report(&last.path, "the file is partly unreadable");
            log.has_intact_end = false;
        }
        if !log.has_intact_end || !is_end_readable {
            log.intact_from = None;
        }
        log.has_intact_end &= synced_end.is_some() && log.knows_last_entry();
        if log.damage.is_empty() && log.lacks_entries() {
            log.damage.push("a segment is missing".to_owned());
        }
        Ok(Some(log))
    }

    /// `path` is that of the previous record, so that the entries of a segment can share it.
    fn visit(&mut self, item: Item<'_>, path: &mut Arc<Path>) {
        match item {
            Item::Segment(_, header) => {
                self.identity = Some(header.identity);
                // Each segment begins by repeating the vote.
                self.may_lack_vote = false;
                self.set_next(header.first_index.unwrap_or(0));
            }
            Item::Record {
                segment,
                offset,
                header,
                payload,
            } => {
                if **path != *segment.path {
                    *path = segment.path.as_path().into();
                }
                let offset = offset + RECORD_HEADER_BYTES as u64;
                self.replay(path, offset, header.kind, payload);
            }
            Item::Gap => self.forget_position(None),
            Item::Damage(damage) => self.skip(&damage),
        }
    }

    fn skip(&mut self, damage: &Damage<'_>) {
        let Damage { offset, reason, .. } = damage;
        self.report(damage.path, &format!("at offset {offset}: {reason}"));
        self.may_lack_vote |= damage.may_be_vote;
        self.has_intact_end &= !damage.may_hide_end;
        self.forget_position(damage.bytes);
    }

    /// Forgets the position in the log after unreadable records, which may have appended or
    /// truncated entries. `bytes` is their total size, if it is known.
    fn forget_position(&mut self, bytes: Option<u64>) {
        let is_small = bytes.is_some_and(|bytes| bytes < REPLACEMENT_BYTES_MIN);
        if !is_small {
            self.last = None;
        }
        self.next = None;
        self.intact_from = None;
    }

    /// A valid last record is not enough: it may be a vote that follows a damaged entry, or the
    /// start of a segment whose predecessor is gone.
    fn knows_last_entry(&self) -> bool {
        let readable = self.entries.last().map(|entry| entry.position);
        let readable_last = if readable == self.last {
            readable
        } else {
            None
        };
        let known = [readable_last, self.committed];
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

    fn report(&mut self, segment: &Path, damage: &str) {
        let name = segment.file_name().unwrap_or_default().display();
        self.damage.push(format!("{name}: {damage}"));
    }

    /// Replays a record whose payload is at `offset`.
    fn replay(&mut self, segment: &Arc<Path>, offset: u64, kind: RecordKind, payload: &[u8]) {
        let position = decode_position(payload);
        match (kind, position) {
            (RecordKind::Entry, Some(position)) => {
                // The record of a truncation may have been lost.
                self.set_next(position.index.0);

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
                    payload_offset: offset + ENTRY_PREFIX_BYTES as u64,
                    payload_bytes: payload.len(),
                });
                self.last = Some(position);
                self.next = next_index(self.last);
            }
            (RecordKind::Truncate, _) => {
                self.set_next(next_index(position).unwrap_or(0));
                self.last = position;
            }
            (RecordKind::Purge, _) => {
                self.purged = self.purged.max(position);
                self.committed = self.committed.max(position);
            }
            (RecordKind::Committed, _) => self.committed = self.committed.max(position),
            (RecordKind::Vote, _) => {
                self.vote = Some(Bytes::copy_from_slice(payload));
                self.may_lack_vote = false;
            }
            (RecordKind::Entry, None) => self.forget_position(None),
        }
    }

    /// Records that the log's next entry is `next`, so it has none from there on.
    fn set_next(&mut self, next: u64) {
        let kept = self
            .entries
            .partition_point(|entry| entry.position.index.0 < next);
        self.entries.truncate(kept);
        self.next = Some(next);
        self.intact_from = Some(self.intact_from.map_or(next, |intact| intact.min(next)));
    }
}

/// Opens the segments, oldest first. The flag is set once a read of the last one has failed.
fn open_segments(
    disk: &dyn Disk,
    directory: &Path,
) -> Result<(Vec<SegmentFile>, Arc<AtomicBool>), LogError> {
    let mut names = match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(LogError::io("list", directory))?,
    };
    names.sort();

    let mut files = Vec::new();
    let mut has_failed = Arc::default();
    for name in names {
        let Some(sequence) = parse_segment_name(&name) else {
            continue;
        };
        let path = directory.join(name);
        let file = disk
            .open_read_only(&path)
            .map_err(LogError::io("open", &path))?;

        has_failed = Arc::default();
        let file = Arc::new(TolerantFile {
            file,
            has_failed: Arc::clone(&has_failed),
        });
        files.push(SegmentFile {
            sequence,
            path,
            file,
        });
    }
    Ok((files, has_failed))
}

/// A read-only file that has zeros in place of its unreadable blocks.
struct TolerantFile {
    file: Arc<dyn DiskFile>,
    has_failed: Arc<AtomicBool>,
}

impl DiskFile for TolerantFile {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read_at(&self, buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        if self.file.read_at(buffer, offset).is_ok() {
            return Ok(());
        }

        let to_boundary = (offset.next_multiple_of(BLOCK_BYTES as u64) - offset) as usize;
        let (first, rest) = buffer.split_at_mut(to_boundary.min(buffer.len()));
        for block in std::iter::once(first).chain(rest.chunks_mut(BLOCK_BYTES)) {
            if self.file.read_at(block, offset).is_err() {
                block.fill(0);
                self.has_failed.store(true, Ordering::Relaxed);
            }
            offset += block.len() as u64;
        }
        Ok(())
    }

    fn write_at(&self, _buffer: &[u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
