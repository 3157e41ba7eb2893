//! How a member reports the state of its storage in `StatusResponse.errors`.

/// Error prefix for corrupt storage. The member still votes, and serves what it can read.
pub const CORRUPT: &str = "metastore: storage is corrupt";

/// Appended to a [`CORRUPT`] error once a member gives up on repairs. Do not reword: the operator
/// matches on this text.
pub const FAILING_DISK_ADVICE: &str = "this member was repaired 3 times within an hour, so its disk keeps failing: \
    replace the disk, remove the member from the cluster and add it again";

/// Error prefix for a member that is rebuilding its storage from the other members.
pub const REPAIRING: &str = "metastore: storage is being repaired";

/// Whether the status errors report neither corruption nor a repair.
pub fn is_intact(errors: &[String]) -> bool {
    !errors
        .iter()
        .any(|error| error.starts_with(CORRUPT) || error.starts_with(REPAIRING))
}
