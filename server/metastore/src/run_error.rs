//! Why a member exits with an error.

use metastore_consensus::StartError;
use metastore_data_directory::repair::RepairError;
use metastore_etcd_convert::ImportError;
use metastore_network::tls::TlsError;
use metastore_store::EngineError;
use metastore_tokens::TokenOptionsError;

use crate::first_start::BootstrapError;

/// Why a member fails to start or has to exit.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The identity of the member could not be determined.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// A file or socket operation failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The certificates, keys or URLs are unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// An etcd data directory could not be imported.
    #[error("cannot import the etcd data directory: {0}")]
    Import(#[from] ImportError),
    /// The Raft log cannot be opened, or corruption cannot be repaired.
    #[error(transparent)]
    Storage(#[from] RepairError),
    /// The next start verifies or repairs the storage. The caller restarts the process.
    #[error("restarting to verify or repair the storage")]
    Restart,
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// Consensus failed to start.
    #[error(transparent)]
    Consensus(#[from] StartError),
    /// `--auth-token` is invalid.
    #[error(transparent)]
    Tokens(#[from] TokenOptionsError),
    /// Before serving any clients, the member learned that it had been removed.
    #[error(
        "this member has been permanently removed from its cluster; delete its data directory before you add it again"
    )]
    Removed,
    /// The member cannot continue.
    #[error("{0}")]
    Fatal(String),
}
