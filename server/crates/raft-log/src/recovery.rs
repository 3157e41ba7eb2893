//! Crash recovery: replays the records when the log is opened. Fails at any damage, except that the
//! log may have lost its last write.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::directory::LogDirectory;
use crate::error::LogError;
use crate::index::{IndexPoint, PointSpacing, SparseIndex};
use crate::reader::{self, Item, SegmentFile};
use crate::record::{RecordKind, decode_position};
use crate::repair::QUARANTINE_PREFIX;
use crate::segment::{
    HEADER_BYTES, LOCK_NAME, SPARE_NAME, Segment, SegmentHeader, UNFINISHED_SPARE_NAME,
    parse_segment_name,
};
use crate::synced_end::{SYNCED_END_NAME, SyncedEnd};
use crate::types::{LogPosition, LogState, is_valid_next_index, next_index};

/// Why a record with a valid checksum cannot be replayed.
#[derive(Debug, thiserror::Error)]
enum ReplayError {
    #[error("a valid record has no position")]
    NoPosition,
    #[error("found entry {0} where {1:?} is expected")]
    UnexpectedEntry(u64, Option<u64>),
    #[error(
        "cannot truncate after {0:?}: that position is outside the log, whose next index is {1:?}"
    )]
    BadTruncation(Option<LogPosition>, Option<u64>),
}

const REWRITE_CHUNK_BYTES: usize = 1024 * 1024;

/// Maximum size of the first segment.
const FIRST_SEGMENT_BYTES_MAX: u64 = 4 * 1024 * 1024;

pub(crate) struct Recovered {
    pub state: LogState,
    pub index: SparseIndex,
    pub spacing: PointSpacing,
    pub segments: BTreeMap<u64, Arc<Segment>>,
    /// The offset in the last segment at which writing resumes.
    pub offset: u64,
    /// Number of the next group.
    pub group: u64,
    pub spare_ready: bool,
    /// See [`crate::RaftLog::has_lost_tail`].
    pub has_lost_tail: bool,
}

/// Opens the segments of a directory, or starts the first one.
pub(crate) fn recover(directory: &LogDirectory, segment_bytes: u64) -> Result<Recovered, LogError> {
    let names = directory
        .disk
        .list(&directory.path)
        .map_err(LogError::io("list", &directory.path))?;
    if names.iter().any(|name| name == UNFINISHED_SPARE_NAME) {
        let path = directory.file_path(UNFINISHED_SPARE_NAME);
        directory
            .disk
            .remove(&path)
            .map_err(LogError::io("remove", &path))?;
    }

    let spare_ready = names.iter().any(|name| name == SPARE_NAME);
    let mut sequences: Vec<u64> = names
        .iter()
        .filter_map(|name| parse_segment_name(name))
        .collect();
    sequences.sort_unstable();
    if sequences.is_empty() {
        check_no_foreign_files(directory, &names)?;
        return create_log(directory, segment_bytes, spare_ready);
    }

    // A crash may have undone the deletion of some purged segments, so use only the segments after
    // the last gap in the sequence numbers. `Replay::finish` checks that they hold the whole
    // log.
    let is_gap = |pair: &[u64]| pair[0] + 1 != pair[1];
    let suffix_start = sequences
        .windows(2)
        .rposition(is_gap)
        .map_or(0, |at| at + 1);
    let purged_sequences: Vec<u64> = sequences.drain(..suffix_start).collect();

    let mut recovered = read_segments(directory, &sequences)?;
    recovered.spare_ready = spare_ready;
    for sequence in purged_sequences {
        directory.retire_segment(&directory.segment_path(sequence), false)?;
    }

    // The records may only be in the page cache, if the previous process was killed before its
    // sync. We are about to treat them as durable, so sync them.
    let last = active_segment(&recovered.segments);
    last.file
        .sync_data()
        .map_err(LogError::io("sync", &last.path))?;
    directory.sync()?;
    Ok(recovered)
}

/// The segment being written to.
pub(crate) fn active_segment(segments: &BTreeMap<u64, Arc<Segment>>) -> Arc<Segment> {
    let (_, segment) = segments
        .last_key_value()
        .expect("a log has at least one segment, and the last one is never removed");
    segment.clone()
}

/// Rejects unrelated files in the directory of a new log, because they most likely mean that the
/// path is wrong.
fn check_no_foreign_files(directory: &LogDirectory, names: &[String]) -> Result<(), LogError> {
    let known_names = [
        LOCK_NAME,
        SPARE_NAME,
        UNFINISHED_SPARE_NAME,
        SYNCED_END_NAME,
        "lost+found",
    ];
    // A repair has emptied the directory, so the path is right.
    if names.iter().any(|name| name.starts_with(QUARANTINE_PREFIX)) {
        return Ok(());
    }

    let is_known = |name: &str| known_names.contains(&name) || name.starts_with('.');
    match names.iter().find(|name| !is_known(name)) {
        Some(name) => Err(LogError::Foreign {
            path: directory.file_path(name),
            reason: "a new log needs an empty directory",
        }),
        None => Ok(()),
    }
}

/// Creates a new log. The first segment is small, so that a new member on a slow disk does not wait
/// long for the file to be zero-filled.
fn create_log(
    directory: &LogDirectory,
    segment_bytes: u64,
    spare_ready: bool,
) -> Result<Recovered, LogError> {
    let header = SegmentHeader {
        identity: directory.identity,
        sequence: 1,
        first_index: None,
        previous_end: 0,
        first_group: 1,
        segment_bytes: segment_bytes.min(FIRST_SEGMENT_BYTES_MAX),
        salt: directory.new_salt(),
        previous_salt: 0,
    };
    let has_lost_tail = SyncedEnd::read(&*directory.disk, &directory.path)?.is_some();
    let segment = directory.start_segment(&header, &[], spare_ready)?;
    Ok(Recovered {
        state: LogState::default(),
        index: SparseIndex::default(),
        spacing: PointSpacing::default(),
        segments: BTreeMap::from([(segment.sequence, segment)]),
        offset: HEADER_BYTES,
        group: 2,
        spare_ready: false,
        has_lost_tail,
    })
}

fn read_segments(directory: &LogDirectory, sequences: &[u64]) -> Result<Recovered, LogError> {
    let mut files = Vec::with_capacity(sequences.len());
    for &sequence in sequences {
        let path = directory.segment_path(sequence);
        let file = directory
            .disk
            .open(&path)
            .map_err(LogError::io("open", &path))?;
        files.push(SegmentFile {
            sequence,
            path,
            file,
        });
    }
    let synced_end = SyncedEnd::read(&*directory.disk, &directory.path)?;

    let mut replay = Replay::default();
    let identity = Some(directory.identity);
    let last_group = reader::read(&files, identity, synced_end, &mut |item| replay.visit(item))?;
    let state = replay.finish(&files[0].path, files[0].sequence)?;
    replay.rewrite_last_group(&active_segment(&replay.segments))?;

    Ok(Recovered {
        state,
        index: replay.index,
        spacing: replay.spacing,
        segments: replay.segments,
        offset: replay.offset,
        // The remains of a torn write stay in the file. Their lower group number distinguishes them
        // from later writes.
        group: last_group + 1,
        spare_ready: false,
        has_lost_tail: replay.has_lost_tail,
    })
}

/// The state built up while replaying records.
#[derive(Default)]
struct Replay {
    state: LogState,
    /// The next entry's index. Not derived from `state.last`, because the entry before the oldest
    /// segment is unknown.
    next: Option<u64>,
    index: SparseIndex,
    spacing: PointSpacing,
    segments: BTreeMap<u64, Arc<Segment>>,
    /// Where the replayed records end.
    offset: u64,
    group: u64,
    group_start: u64,
    has_lost_tail: bool,
}

impl Replay {
    fn visit(&mut self, item: Item<'_>) -> Result<(), LogError> {
        match item {
            // The log ends at the damage, although more of its last write may be readable.
            _ if self.has_lost_tail => {}
            Item::Damage(damage) if damage.is_in_last_write => self.has_lost_tail = true,
            Item::Damage(damage) => {
                return Err(LogError::corrupt(damage.path, damage.offset, damage.reason));
            }
            Item::Gap => unreachable!("only contiguous segments are read"),
            Item::Segment(segment, header) => self.begin_segment(segment, header)?,
            Item::Record {
                segment,
                offset,
                header,
                payload,
            } => {
                self.replay(segment.sequence, header.kind, payload)
                    .map_err(|error| LogError::corrupt(&segment.path, offset, error.to_string()))?;
                self.group = header.group;
                self.group_start = u64::from(header.group_start);
                self.offset = offset + header.record_bytes();
            }
        }
        Ok(())
    }

    fn begin_segment(
        &mut self,
        segment: &Arc<Segment>,
        header: &SegmentHeader,
    ) -> Result<(), LogError> {
        if self.segments.is_empty() {
            self.next = header.first_index;
        }
        if header.first_index != self.next || header.first_group <= self.group {
            let reason = "the segment is not contiguous with the previous segment";
            return Err(LogError::corrupt(&segment.path, 0, reason));
        }

        self.segments.insert(segment.sequence, segment.clone());
        self.group = header.first_group;
        self.group_start = HEADER_BYTES;
        self.offset = HEADER_BYTES;
        self.spacing.force();
        Ok(())
    }

    /// Rewrites the last group in place.
    ///
    /// After a failed sync and a restart, the group may exist only in the page cache. Linux marks
    /// such pages clean, so another sync would succeed without writing them. Earlier groups
    /// were synced before this one was written.
    fn rewrite_last_group(&self, segment: &Segment) -> Result<(), LogError> {
        let mut bytes = Vec::new();
        let mut offset = self.group_start;
        while offset < self.offset {
            let length = (self.offset - offset).min(REWRITE_CHUNK_BYTES as u64);
            bytes.resize(length as usize, 0);
            segment
                .file
                .read_at(&mut bytes, offset)
                .map_err(LogError::io("read", &segment.path))?;
            segment
                .file
                .write_at(&bytes, offset)
                .map_err(LogError::io("write", &segment.path))?;
            offset += length;
        }
        Ok(())
    }

    fn replay(
        &mut self,
        segment: u64,
        kind: RecordKind,
        payload: &[u8],
    ) -> Result<(), ReplayError> {
        let position = || decode_position(payload).ok_or(ReplayError::NoPosition);
        match kind {
            RecordKind::Entry => self.replay_entry(segment, position()?),
            RecordKind::Vote => {
                self.state.vote = Some(Bytes::copy_from_slice(payload));
                Ok(())
            }
            RecordKind::Truncate if payload.is_empty() => self.replay_truncate(None),
            RecordKind::Truncate => self.replay_truncate(Some(position()?)),
            RecordKind::Purge => {
                self.replay_purge(position()?);
                Ok(())
            }
            RecordKind::Committed => {
                self.replay_committed(position()?);
                Ok(())
            }
        }
    }

    fn replay_entry(&mut self, segment: u64, position: LogPosition) -> Result<(), ReplayError> {
        let is_contiguous = match self.next {
            Some(next) => position.index.0 == next,
            None => is_valid_next_index(None, position.index.0),
        };
        if !is_contiguous {
            return Err(ReplayError::UnexpectedEntry(position.index.0, self.next));
        }
        if self.spacing.needs_point(self.offset) {
            self.index.push(IndexPoint {
                index: position.index.0,
                segment,
                offset: self.offset,
            });
        }
        self.state.last = Some(position);
        self.next = Some(position.index.0 + 1);
        Ok(())
    }

    fn replay_truncate(&mut self, last_kept: Option<LogPosition>) -> Result<(), ReplayError> {
        let next = next_index(last_kept);
        if next > self.next || next.unwrap_or(0) < self.state.first_index() {
            return Err(ReplayError::BadTruncation(last_kept, self.next));
        }
        self.index.truncate(next.unwrap_or(0));
        self.spacing.force();
        self.state.last = last_kept;
        self.next = next;
        Ok(())
    }

    /// While a snapshot is being installed, the saved commit position may be beyond the end of the
    /// log. Such a position is ignored, because readers expect committed entries to exist.
    fn replay_committed(&mut self, position: LogPosition) {
        if self.next.is_some_and(|next| position.index.0 < next) {
            self.state.committed = Some(position);
        }
    }

    fn replay_purge(&mut self, up_to: LogPosition) {
        let first = up_to.index.0 + 1;
        if first <= self.state.first_index() {
            return;
        }
        self.state.purged = Some(up_to);
        if self.next.is_none_or(|next| next <= first) {
            self.next = Some(first);
            self.state.last = Some(up_to);
            self.index.clear();
            self.spacing.force();
        } else {
            self.index.purge(first);
        }
    }

    /// Checks that nothing is missing before the oldest segment.
    fn finish(&self, oldest: &Path, oldest_sequence: u64) -> Result<LogState, LogError> {
        let first = self.state.first_index();
        let has_gap = match self.state.purged {
            // Nothing was ever purged, so no segment was ever removed.
            None => oldest_sequence != 1,
            Some(_) => {
                self.next.is_some_and(|next| next > first)
                    && self.index.first().is_none_or(|point| point.index > first)
            }
        };
        if has_gap {
            let reason = format!(
                "entries from {first} on were not found: an earlier segment file is missing, or was deleted by hand"
            );
            return Err(LogError::corrupt(oldest, 0, reason));
        }
        let mut state = self.state.clone();
        if self.next.is_some_and(|next| next <= first) {
            state.last = state.purged;
        }
        // The saved commit position may refer to entries that were later truncated.
        let log_end = next_index(state.last);
        state.committed = state
            .committed
            .filter(|committed| next_index(Some(*committed)) <= log_end);
        Ok(state)
    }
}
