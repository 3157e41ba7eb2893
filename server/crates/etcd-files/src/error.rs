//! Why a file of etcd was not taken over.

use std::io;
use std::path::{Path, PathBuf};

use metastore_raft_log::LogError;
use metastore_store::engine::EngineError;

use crate::format::FileError;

/// Why a database was not imported. Nothing was changed then.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The file is damaged or of another kind.
    #[error(transparent)]
    File(#[from] FileError),
    /// The engine failed, or the contents contradict each other.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The log could not be made.
    #[error("cannot make the log: {0}")]
    Log(#[from] LogError),
    /// A file operation failed.
    #[error("cannot {verb} {}: {source}", path.display())]
    Io {
        /// The action that failed.
        verb: &'static str,
        /// On which file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The contents cannot be taken over; the text explains what to do.
    #[error("{0}")]
    Refused(String),
}

pub(crate) fn io_error(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ImportError {
    let path = path.to_owned();
    move |source| ImportError::Io { verb, path, source }
}
