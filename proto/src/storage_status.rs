//! How a member reports the state of its storage in `StatusResponse.errors`.
//!
//! The entry is a message for people, followed by a code for programs:
//! `metastore: storage is corrupt: … [storage:CORRUPT]`. The message may be reworded at any time.
//! The codes must never change, because the operator and the members are upgraded separately. They
//! are documented in `docs/reference/health.md`.

/// Starts the message about corrupt storage.
pub const CORRUPT: &str = "metastore: storage is corrupt";

/// Starts the message of a member that is rebuilding its storage from the other members.
pub const REPAIRING: &str = "metastore: storage is being repaired";

/// The state of storage that is not intact.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum StorageCode {
    /// The storage is corrupt. The member still votes, and serves what it can read.
    Corrupt,
    /// The storage is corrupt, and the member has given up on repairs, because it needed too many.
    DiskFailing,
    /// The member is rebuilding its storage from the other members.
    Repairing,
}

impl StorageCode {
    /// Returns the entry for `StatusResponse.errors`: the message, followed by this code.
    pub fn append_to(self, message: &str) -> String {
        let code = match self {
            Self::Corrupt => "CORRUPT",
            Self::DiskFailing => "DISK_FAILING",
            Self::Repairing => "REPAIRING",
        };
        format!("{message} [storage:{code}]")
    }

    /// Returns the code at the end of an entry, or `None` if the entry is not about the storage. A
    /// code from a newer version counts as [`Self::Corrupt`], so that it never looks healthy.
    pub fn parse(entry: &str) -> Option<Self> {
        let (_, code) = entry.strip_suffix(']')?.rsplit_once(" [storage:")?;
        Some(match code {
            "DISK_FAILING" => Self::DiskFailing,
            "REPAIRING" => Self::Repairing,
            _ => Self::Corrupt,
        })
    }
}

/// Whether the status errors report neither corruption nor a repair.
pub fn is_intact(errors: &[String]) -> bool {
    errors
        .iter()
        .all(|error| StorageCode::parse(error).is_none())
}
