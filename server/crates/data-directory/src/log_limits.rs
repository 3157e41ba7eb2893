//! How much of its volume the Raft log may use.

use std::path::Path;

const MEBIBYTE: u64 = 1 << 20;
/// The log may use this fraction of its volume, unless a follower is catching up.
const VOLUME_DIVISOR: u64 = 16;
/// The log frees whole segments, and keeps a spare one. So it can only observe a limit that spans
/// several of them.
const SEGMENTS: u64 = 8;
/// The smallest segment has room for a request of etcd's default maximum size.
const SEGMENT_MEBIBYTES_MIN: u64 = 2;
/// Close to etcd's 64 MB.
const SEGMENT_MEBIBYTES_MAX: u64 = 64;

/// The sizes of a member's Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// The size of a segment file.
    pub segment_bytes: u64,
    /// The size to which the log is purged.
    pub log_bytes_max: u64,
}

impl LogLimits {
    /// The limits on the volume that holds `directory`, which need not exist yet.
    pub fn for_directory(directory: &Path) -> Self {
        let mut volumes = directory.ancestors().chain([Path::new(".")]);
        let volume = volumes.find_map(|path| rustix::fs::statvfs(path).ok());
        Self::for_volume(volume.map_or(0, |volume| volume.f_blocks * volume.f_frsize))
    }

    /// Some FUSE file systems report a capacity of 0, which stands for an unknown one.
    fn for_volume(capacity_bytes: u64) -> Self {
        let mebibytes = match capacity_bytes {
            0 => SEGMENT_MEBIBYTES_MAX,
            bytes => bytes / VOLUME_DIVISOR / SEGMENTS / MEBIBYTE,
        };
        let segment_bytes =
            mebibytes.clamp(SEGMENT_MEBIBYTES_MIN, SEGMENT_MEBIBYTES_MAX) * MEBIBYTE;
        Self {
            segment_bytes,
            log_bytes_max: SEGMENTS * segment_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_has_eight_segments_on_any_volume() {
        // The volume, a segment and the log, in MiB.
        for (volume, segment, log) in [
            (100, 2, 16),
            (974, 7, 56),
            (1024, 8, 64),
            (8192, 64, 512),
            (1 << 20, 64, 512),
            (0, 64, 512),
        ] {
            let expected = LogLimits {
                segment_bytes: segment * MEBIBYTE,
                log_bytes_max: log * MEBIBYTE,
            };
            assert_eq!(LogLimits::for_volume(volume * MEBIBYTE), expected);
        }
    }
}
