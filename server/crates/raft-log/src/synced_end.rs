//! A redundant record of where the log ends.
//!
//! If the disk loses the log's last write after syncing it, the segment looks as if that write had
//! merely been torn. So after each sync, and before acknowledging anything, the writer records the
//! position in the `end` file. That file is not synced: it may lag behind the log, but is never
//! ahead of an intact log.
//!
//! ```text
//! offset  0  segment   u64   sequence number
//!         8  offset    u64   where the synced records of that segment end
//!        16  salt      u64   of that segment, in case its header is damaged
//!        24  crc32c    u32   of the bytes before it
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::directory::LogDirectory;
use crate::disk::{Disk, DiskFile};
use crate::error::LogError;
use crate::record::{u32_at, u64_at};
use crate::segment::Segment;

pub(crate) const SYNCED_END_NAME: &str = "end";
const FILE_BYTES: usize = 28;

/// Where the synced records of a segment end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentEnd {
    pub sequence: u64,
    pub offset: u64,
    pub salt: u64,
}

impl SegmentEnd {
    pub fn new(segment: &Segment, offset: u64) -> Self {
        Self {
            sequence: segment.sequence,
            offset,
            salt: segment.salt,
        }
    }
}

/// The open `end` file.
pub(crate) struct SyncedEnd {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// Whether the recorded position is past the end of the log, which means that synced data was
    /// lost.
    is_ahead: bool,
}

impl SyncedEnd {
    /// Reads the recorded position. Returns `None` if the file is missing, or a crash has torn it.
    pub fn read(disk: &dyn Disk, directory: &Path) -> Result<Option<SegmentEnd>, LogError> {
        let path = directory.join(SYNCED_END_NAME);
        let mut bytes = [0; FILE_BYTES];
        if let Err(error) = disk
            .open_read_only(&path)
            .and_then(|file| file.read_at(&mut bytes, 0))
        {
            return match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => Ok(None),
                _ => Err(LogError::io("read", &path)(error)),
            };
        }

        let is_valid = crc32c::crc32c(&bytes[..24]) == u32_at(&bytes, 24);
        Ok(is_valid.then(|| SegmentEnd {
            sequence: u64_at(&bytes, 0),
            offset: u64_at(&bytes, 8),
            salt: u64_at(&bytes, 16),
        }))
    }

    /// Opens or creates the `end` file for a log that ends at `end`. If the file `is_ahead` of the
    /// log, it keeps its contents until the next write.
    pub fn open(
        directory: &LogDirectory,
        end: SegmentEnd,
        is_ahead: bool,
    ) -> Result<Self, LogError> {
        let path = directory.file_path(SYNCED_END_NAME);
        let file = directory
            .disk
            .open(&path)
            .or_else(|error| match error.kind() {
                io::ErrorKind::NotFound => directory.disk.create(&path),
                _ => Err(error),
            });
        let file = file.map_err(LogError::io("create", &path))?;
        let mut synced_end = Self {
            file,
            path,
            is_ahead,
        };
        if is_ahead {
            // A power failure must not destroy the only evidence of the loss.
            synced_end
                .file
                .sync_data()
                .map_err(LogError::io("sync", &synced_end.path))?;
        } else {
            // The log is durable up to `end`. This write allocates the block, so later ones work on
            // a full disk.
            synced_end.write(end)?;
        }
        Ok(synced_end)
    }

    /// Records that the log is durable up to `end`.
    pub fn write(&mut self, end: SegmentEnd) -> Result<(), LogError> {
        let mut bytes = [0; FILE_BYTES];
        bytes[..8].copy_from_slice(&end.sequence.to_le_bytes());
        bytes[8..16].copy_from_slice(&end.offset.to_le_bytes());
        bytes[16..24].copy_from_slice(&end.salt.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[..24]);
        bytes[24..].copy_from_slice(&checksum.to_le_bytes());
        self.file
            .write_at(&bytes, 0)
            .map_err(LogError::io("write", &self.path))?;
        // If the old position was past the end of the log, `RaftLog::has_lost_tail` has already
        // reported the loss. Sync, so that a power failure cannot restore that position and
        // cause a second report.
        if std::mem::take(&mut self.is_ahead) {
            self.file
                .sync_data()
                .map_err(LogError::io("sync", &self.path))?;
        }
        Ok(())
    }
}
