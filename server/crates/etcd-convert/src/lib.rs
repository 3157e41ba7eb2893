//! Imports from and exports to etcd's database and log files.
//!
//! ```text
//! engine ─► export ─► bbolt file ─► etcdutl, etcd          (also: Maintenance.Snapshot)
//! bbolt file, etcd's data directory ─► import ─► engine
//! ```
//!
//! [`mod@format`] parses the files, and the other modules interpret them.

mod error;
pub mod etcd_directory;
pub mod etcd_entries;
pub mod etcd_members;
pub mod etcd_messages;
pub mod etcd_output;
pub mod export;
pub mod fence;
pub mod import;
pub mod placeholders;

pub use error::ImportError;
pub use metastore_etcd_format as format;
