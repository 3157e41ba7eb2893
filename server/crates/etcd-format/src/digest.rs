//! The SHA-256 digest that follows the database in a snapshot file.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::error::FileError;

/// Length of the digest.
pub const DIGEST_BYTES: usize = 32;
/// A database's size is a multiple of this, so the remainder shows whether a digest follows.
const SECTOR_BYTES: u64 = 512;
const BUFFER_BYTES: usize = 256 * 1024;

/// Whether a file of this size ends with a digest, by etcd's rule.
pub fn has_digest(file_bytes: u64) -> bool {
    file_bytes % SECTOR_BYTES == DIGEST_BYTES as u64
}

/// Whether a file of this size is neither a whole database nor one with a whole digest.
pub fn is_truncated(file_bytes: u64) -> bool {
    !file_bytes.is_multiple_of(SECTOR_BYTES) && !has_digest(file_bytes)
}

/// Result of comparing a file with its digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DigestCheck {
    /// The file has no digest.
    Absent,
    /// The digest matches.
    Match,
    /// The digest does not match.
    Mismatch {
        /// The digest in the file.
        stored: [u8; DIGEST_BYTES],
        /// The digest of the database.
        computed: [u8; DIGEST_BYTES],
    },
}

/// Verifies a snapshot's trailing digest. Reads the whole file.
///
/// # Errors
/// [`FileError::Io`] if the file cannot be read.
pub fn check(path: &Path) -> Result<DigestCheck, FileError> {
    let io = |source| FileError::Io {
        verb: "read",
        path: path.to_owned(),
        source,
    };
    check_file(&File::open(path).map_err(io)?, path)
}

/// Like [`check`], for an open file. Changes the file's offset. `path` is only used in error
/// messages.
///
/// # Errors
/// [`FileError::Io`] if the file cannot be read.
pub fn check_file(mut file: &File, path: &Path) -> Result<DigestCheck, FileError> {
    let io = |source| FileError::Io {
        verb: "read",
        path: path.to_owned(),
        source,
    };
    let file_bytes = file.seek(SeekFrom::End(0)).map_err(io)?;
    if !has_digest(file_bytes) {
        return Ok(DigestCheck::Absent);
    }
    file.seek(SeekFrom::Start(0)).map_err(io)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut remaining = file_bytes - DIGEST_BYTES as u64;
    while remaining > 0 {
        let length = usize::try_from(remaining).map_or(BUFFER_BYTES, |n| n.min(BUFFER_BYTES));
        file.read_exact(&mut buffer[..length]).map_err(io)?;
        hash.update(&buffer[..length]);
        remaining -= length as u64;
    }
    let mut stored = [0; DIGEST_BYTES];
    file.read_exact(&mut stored).map_err(io)?;
    let computed: [u8; DIGEST_BYTES] = hash.finalize().into();
    Ok(if stored == computed {
        DigestCheck::Match
    } else {
        DigestCheck::Mismatch { stored, computed }
    })
}
