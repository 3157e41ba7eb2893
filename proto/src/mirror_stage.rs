//! The values of `MirrorStatusResponse.stage`. The field is empty if the cluster has never mirrored
//! another cluster.

/// The source cluster is authoritative.
pub const MIRRORING: &str = "mirroring";
/// Writes are paused until this cluster is authoritative.
pub const CUTTING_OVER: &str = "cutting over";
/// Writes are paused until the source cluster is authoritative.
pub const ROLLING_BACK: &str = "rolling back";
/// The cutover is complete, so this cluster is authoritative.
pub const AUTHORITATIVE: &str = "authoritative";
