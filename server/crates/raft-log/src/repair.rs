//! Verifies an open log, and quarantines a damaged one.

use std::path::Path;

use crate::disk::Disk;
use crate::error::LogError;
use crate::segment::{
    HEADER_BYTES, RecordReader, Segment, SegmentHeader, file_length, parse_segment_name,
};
use crate::synced_end::SYNCED_END_NAME;
use crate::types::LogIdentity;

/// Prefix of the subdirectories that hold quarantined files.
pub const QUARANTINE_PREFIX: &str = "damaged-";

const VERIFY_CHUNK_BYTES: usize = 128 * 1024;

/// Whether `directory` contains any log segments.
///
/// # Errors
/// [`LogError::Io`] if the directory exists but cannot be listed. Do not assume that the log is
/// missing.
pub fn has_segments(disk: &dyn Disk, directory: &Path) -> Result<bool, LogError> {
    match disk.list(directory) {
        Ok(names) => Ok(names.iter().any(|name| parse_segment_name(name).is_some())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(LogError::io("list", directory)(error)),
    }
}

/// Moves the files of a closed log into its subdirectory `name`, durably. The next open starts a
/// new log. Idempotent.
///
/// # Errors
/// [`LogError::Io`] if a file operation fails. It is safe to retry.
pub fn quarantine(disk: &dyn Disk, directory: &Path, name: &str) -> Result<(), LogError> {
    let target = directory.join(name);
    disk.create_directory(&target)
        .map_err(LogError::io("create the directory", &target))?;
    for file in disk
        .list(directory)
        .map_err(LogError::io("list", directory))?
    {
        let path = directory.join(&file);
        if parse_segment_name(&file).is_some() || file == SYNCED_END_NAME {
            disk.rename(&path, &target.join(file))
                .map_err(LogError::io("move", &path))?;
        }
    }
    for path in [&target, directory] {
        disk.sync_directory(path)
            .map_err(LogError::io("sync the directory", path))?;
    }
    Ok(())
}

/// Verifies the header of a segment and its records up to `end`. Returns the header.
pub(crate) fn verify_segment(
    segment: &Segment,
    identity: LogIdentity,
    end: u64,
    throttle: &mut dyn FnMut(usize),
) -> Result<SegmentHeader, LogError> {
    segment.file.drop_cache();
    let header = SegmentHeader::read(&*segment.file, &segment.path, segment.sequence)?;
    header.check_identity(&segment.path, identity)?;
    let length = file_length(&*segment.file, &segment.path)?;
    if let Some(reason) = header.truncation(length) {
        return Err(LogError::corrupt(&segment.path, length, reason));
    }

    let mut reader = RecordReader::new(segment, VERIFY_CHUNK_BYTES);
    let mut offset = HEADER_BYTES;
    while offset < end {
        let record = reader
            .record(offset)
            .map_err(LogError::io("read", &segment.path))?;
        let Some((record, _)) = record else {
            let reason =
                format!("no valid record, but the segment should have records up to offset {end}");
            return Err(LogError::corrupt(&segment.path, offset, reason));
        };
        offset += record.record_bytes();
        throttle(record.record_bytes() as usize);
    }
    Ok(header)
}
