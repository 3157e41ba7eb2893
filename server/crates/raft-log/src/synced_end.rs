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
//!        16  crc32c    u32   of the bytes before it
//! ```

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::directory::LogDirectory;
use crate::disk::DiskFile;
use crate::error::LogError;
use crate::record::{u32_at, u64_at};

pub(crate) const SYNCED_END_NAME: &str = "end";
const FILE_BYTES: usize = 20;

/// A segment's sequence number and an offset in it.
pub(crate) type SegmentOffset = (u64, u64);

/// The open `end` file.
pub(crate) struct SyncedEnd {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// Whether the recorded position is past the end of the log, which means that synced data was
    /// lost.
    pub is_ahead: bool,
}

impl SyncedEnd {
    /// Reads the recorded position. Returns `None` if the file is missing, or a crash has torn it.
    pub fn read(directory: &LogDirectory) -> Result<Option<SegmentOffset>, LogError> {
        let path = directory.file_path(SYNCED_END_NAME);
        let mut bytes = [0; FILE_BYTES];
        if let Err(error) = directory
            .disk
            .open(&path)
            .and_then(|file| file.read_at(&mut bytes, 0))
        {
            return match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => Ok(None),
                _ => Err(LogError::io("read", &path)(error)),
            };
        }
        Ok(decode(&bytes))
    }

    /// Opens or creates the `end` file for a log that ends at `end`. Corrupt contents are ignored.
    pub fn open(directory: &LogDirectory, end: SegmentOffset) -> Result<Self, LogError> {
        let is_ahead = Self::read(directory)? > Some(end);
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
    pub fn write(&mut self, end: SegmentOffset) -> Result<(), LogError> {
        let mut bytes = [0; FILE_BYTES];
        bytes[..8].copy_from_slice(&end.0.to_le_bytes());
        bytes[8..16].copy_from_slice(&end.1.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[..16]);
        bytes[16..].copy_from_slice(&checksum.to_le_bytes());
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

/// Decodes the file's contents. Returns `None` if they are damaged.
pub(crate) fn decode(bytes: &[u8]) -> Option<SegmentOffset> {
    let is_valid = bytes.len() >= FILE_BYTES && crc32c::crc32c(&bytes[..16]) == u32_at(bytes, 16);
    is_valid.then(|| (u64_at(bytes, 0), u64_at(bytes, 8)))
}
