//! Log errors, with advice for the administrator.

use std::io;
use std::path::{Path, PathBuf};

use crate::types::{LogIndex, LogPosition};

/// The generic advice that ends the message of [`LogError::Corrupt`].
pub const CORRUPTION_ADVICE: &str = "; unless the damage is repaired automatically, replace this member, or restore a snapshot; keep its data \
    directory until then";

/// A log error.
///
/// Only [`LogError::Purged`] and [`LogError::Missing`] leave the log usable; after any other error,
/// the member must stop ([`LogError::is_fatal`]).
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A file operation failed.
    #[error("raft log: cannot {action} {}{}", path.display(), hint(source))]
    Io {
        /// The action that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// Another process (or another handle in this one) has the log open.
    #[error("raft log: {} is locked: another process uses this data directory; stop it first, or choose another directory", path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The log belongs to another cluster or member.
    #[error("raft log: {} belongs to {what} {found:x}, but this is {what} {expected:x}; check the data directory and the cluster settings", path.display())]
    WrongIdentity {
        /// The segment file.
        path: PathBuf,
        /// "cluster" or "member".
        what: &'static str,
        /// The ID in the file.
        found: u64,
        /// The expected ID.
        expected: u64,
    },
    /// The directory contains files that are not part of a Raft log.
    #[error("raft log: {} was not written by MetaStore ({reason}); choose an empty directory", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
        /// How that was detected.
        reason: &'static str,
    },
    /// The file was written by another version.
    #[error("raft log: {} has format version {found}, this binary reads version {expected}; start the version that wrote it", path.display())]
    UnsupportedVersion {
        /// The segment file.
        path: PathBuf,
        /// Version in the file.
        found: u32,
        /// The version that this binary supports.
        expected: u32,
    },
    /// Acknowledged data is damaged or missing. A torn write cannot explain it, so the log is not
    /// truncated.
    #[error("raft log: {} is damaged at offset {offset}: {reason}{CORRUPTION_ADVICE}", path.display())]
    Corrupt {
        /// The segment file.
        path: PathBuf,
        /// The offset of the damage.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// The options are invalid.
    #[error("raft log: invalid options: {reason}")]
    InvalidOptions {
        /// What is wrong.
        reason: &'static str,
    },
    /// The requested entries were purged. Use a snapshot.
    #[error("raft log: entries up to {purged} were purged")]
    Purged {
        /// Last entry that was purged.
        purged: LogPosition,
    },
    /// The requested entries are beyond the end of the log.
    #[error("raft log: entry {index} is beyond the end of the log ({last:?})")]
    Missing {
        /// The requested index.
        index: LogIndex,
        /// Last entry of the log.
        last: Option<LogPosition>,
    },
    /// The log has failed earlier or was closed. This is permanent.
    #[error("raft log: not usable: {reason}")]
    Failed {
        /// The first error.
        reason: String,
    },
}

impl LogError {
    /// Whether the member must stop. If not, the log is fine and merely lacks the requested
    /// entries.
    pub fn is_fatal(&self) -> bool {
        !matches!(self, Self::Purged { .. } | Self::Missing { .. })
    }

    /// Whether stored data is damaged or unreadable, and must be restored from another copy.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Corrupt { .. } => true,
            Self::Io {
                action: "read",
                source,
                ..
            } => {
                source.kind() == io::ErrorKind::UnexpectedEof
                    || source.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
            }
            _ => false,
        }
    }

    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io {
            action,
            path,
            source,
        }
    }

    pub(crate) fn corrupt(path: &Path, offset: u64, reason: impl Into<String>) -> Self {
        Self::Corrupt {
            path: path.to_owned(),
            offset,
            reason: reason.into(),
        }
    }

    /// The kind of the `io::Error` passed to completion callbacks.
    pub(crate) fn kind(&self) -> io::ErrorKind {
        match self {
            Self::Io { source, .. } => source.kind(),
            Self::Corrupt { .. } => io::ErrorKind::InvalidData,
            _ => io::ErrorKind::Other,
        }
    }

    /// The message including the OS error, for logging and completion callbacks.
    pub fn full_message(&self) -> String {
        match self {
            Self::Io { source, .. } => format!("{self}: {source}"),
            _ => self.to_string(),
        }
    }
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            " (the disk is full: free space or enlarge the volume, then start again)"
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            " (the file system is read-only: check the mount and the kernel log)"
        }
        io::ErrorKind::PermissionDenied => {
            " (permission denied: the directory must be writable by this user)"
        }
        _ => "",
    }
}
