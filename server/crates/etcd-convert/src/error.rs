//! The import error.

use std::io;
use std::path::{Path, PathBuf};

use metastore_raft_log::LogError;
use metastore_store::engine::EngineError;

use crate::format::FileError;

/// Why an import failed.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The file is corrupt, unreadable or not in etcd's format. Use another copy.
    #[error(transparent)]
    File(#[from] FileError),
    /// The engine failed, or the contents are inconsistent. The message says which.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The Raft log could not be created. Fix the cause and retry.
    #[error("cannot create the Raft log: {}", .0.full_message())]
    Log(#[from] LogError),
    /// A file operation failed. Fix the cause and retry.
    #[error("cannot {verb} {}: {source}", path.display())]
    Io {
        /// The action that failed.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The contents cannot be imported. The message says what to do.
    #[error("{0}")]
    Rejected(String),
}

pub(crate) fn io_error(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ImportError {
    let path = path.to_owned();
    move |source| ImportError::Io { verb, path, source }
}
