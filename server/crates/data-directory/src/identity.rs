//! The identity of the member that owns a data directory. It is written before anything else.

use std::io;
use std::path::{Path, PathBuf};

use metastore_proto::MemberId;
use serde::{Deserialize, Serialize};

use crate::metadata_file;

const FILE_NAME: &str = "identity.json";

/// Stores a member ID as a plain JSON number.
#[derive(Serialize, Deserialize)]
#[serde(remote = "MemberId")]
struct StoredId(u64);

/// A member of the initial cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedMember {
    /// The member ID.
    #[serde(with = "StoredId")]
    pub id: MemberId,
    /// The member name.
    pub name: String,
    /// Peer URLs.
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner.
    pub is_learner: bool,
}

/// The member that owns a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster ID.
    pub cluster_id: u64,
    /// The member ID.
    #[serde(with = "StoredId")]
    pub member_id: MemberId,
    /// Whether this is an initial member, which bootstraps the cluster from `seeds`.
    #[serde(rename = "forms_cluster")]
    pub should_bootstrap: bool,
    /// Whether the log has been created. If so, missing log files mean that acknowledged entries
    /// were lost.
    pub log_exists: bool,
    /// The members known at first startup. Used to reach peers until the member list has been
    /// replicated.
    pub seeds: Vec<SeedMember>,
}

fn path(member_directory: &Path) -> PathBuf {
    member_directory.join(FILE_NAME)
}

/// Whether the directory belongs to a MetaStore member. Unlike [`read`], this never writes.
pub fn exists(member_directory: &Path) -> bool {
    metadata_file::exists(&path(member_directory))
}

/// Reads the identity, or returns `None` for a new data directory.
///
/// # Errors
/// `InvalidData` if both copies are damaged, in which case the member must be replaced. Otherwise
/// an I/O error.
pub fn read(member_directory: &Path) -> io::Result<Option<Identity>> {
    metadata_file::read(&path(member_directory)).map_err(|error| {
        if error.kind() != io::ErrorKind::InvalidData {
            return error;
        }
        let advice =
            "replace this member, or restore a snapshot; keep its data directory until then";
        io::Error::new(error.kind(), format!("{error}: {advice}"))
    })
}

/// Writes the identity durably.
///
/// # Errors
/// An I/O error if writing or syncing fails. Do not start the member.
pub fn write(member_directory: &Path, identity: &Identity) -> io::Result<()> {
    metadata_file::write(&path(member_directory), identity)
}
