//! File errors.

use std::io;
use std::path::PathBuf;

/// Why a file cannot be read or written. Retrying alone does not help.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// An I/O operation failed. Check the path, its permissions and the disk.
    #[error("cannot {verb} {}: {source}", path.display())]
    Io {
        /// The action that failed.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is not in the expected format. Check the path.
    #[error("{} is not a {expected}: {found}", path.display())]
    WrongFormat {
        /// The file.
        path: PathBuf,
        /// The expected kind of file.
        expected: &'static str,
        /// A description of its content.
        found: String,
    },
    /// The file is corrupt. Use another copy.
    #[error("{} is damaged at byte {offset}: {what}; use another copy of the file", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the inconsistency.
        offset: u64,
        /// A description of the inconsistency.
        what: String,
    },
}
