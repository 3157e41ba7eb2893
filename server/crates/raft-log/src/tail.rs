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
use crate::record::{RecordKind, entry_record_bytes};
use crate::salvage::SalvagedLog;
use crate::segment::{FIRST_WRITE_BYTES, SegmentHeader, UNFINISHED_SPARE_NAME};
use crate::types::{LogEntry, LogIdentity, LogPosition};

/// What a member needs from its log, given a snapshot: the vote and all later entries.
#[derive(Debug)]
pub struct Tail {
    /// The position of the snapshot.
    after: LogPosition,
    entries: Vec<LogEntry>,
    vote: Option<Bytes>,
    may_lack_vote: bool,
    /// The sequence number of the log's last segment.
    sequence: u64,
}

impl Tail {
    /// Reads the entries after `after` from a log that cannot be opened, and changes no file.
    /// Returns `None` unless it is certain that the damage spares all of these entries.
    ///
    /// # Errors
    /// A [`LogError`] if a file cannot be opened, or stops being readable. Try again later.
    pub fn read(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: LogIdentity,
        after: LogPosition,
    ) -> Result<Option<Self>, LogError> {
        let Some(log) = SalvagedLog::read_from(&*disk, path, Some(identity))? else {
            return Ok(None);
        };
        let first = after.index.0 + 1;
        let is_spared = log.intact_from.is_some_and(|intact| intact <= first);
        if !is_spared || log.purged.is_some_and(|purged| purged.index > after.index) {
            return Ok(None);
        }

        let mut entries = Vec::new();
        for entry in log
            .entries
            .iter()
            .filter(|entry| entry.position.index > after.index)
        {
            let LogPosition { term, index } = entry.position;
            let payload = entry.read_from(&*disk)?;
            entries.push(LogEntry {
                index,
                term,
                payload,
            });
        }
        Ok(Some(Self {
            after,
            entries,
            vote: log.vote,
            may_lack_vote: log.may_lack_vote,
            sequence: log.last_sequence,
        }))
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
        let bytes = self.encode(&directory, sequence)?;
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

    fn encode(&self, directory: &LogDirectory, sequence: u64) -> Result<Vec<u8>, LogError> {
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
            identity: directory.identity,
            sequence,
            first_index: Some(self.after.index.0 + 1),
            previous_end: 0,
            first_group: 1,
            segment_bytes,
            salt: directory.new_salt(),
            previous_salt: 0,
        };
        let framing = header.framing();
        let mut bytes = Vec::new();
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

        let mut bytes = [&header.encode()[..], &bytes].concat();
        bytes.resize(segment_bytes as usize, 0);
        Ok(bytes)
    }
}
