//! Whose permissions a watcher depends on.

use std::sync::Arc;

use metastore_revision_model::{KeyRange, RangeEnd};

/// The cancel reason for a watcher whose owner may not read its range, formatted like a grpc-go
/// status error.
pub(crate) const REASON_PERMISSION_DENIED: &str =
    "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// Decides whether a user, or an anonymous client for `None`, may read from a `key` to a
/// `range_end`, given as in a request. It is called under the hub's lock.
pub type MayRead<'a> = dyn Fn(Option<&str>, &[u8], &[u8]) -> bool + 'a;

/// On whose behalf a watcher runs.
#[derive(Clone, Debug)]
pub(crate) enum Owner {
    /// The member itself, which needs no permission.
    Member,
    /// A user, or an anonymous client.
    Client(Option<Arc<str>>),
}

impl Owner {
    pub(crate) fn may_watch(&self, range: &KeyRange, may_read: &MayRead<'_>) -> bool {
        let Self::Client(user) = self else {
            return true;
        };
        let range_end: &[u8] = match &range.end {
            RangeEnd::Single => b"",
            RangeEnd::Open => b"\0",
            RangeEnd::Before(end) => end,
        };
        may_read(user.as_deref(), &range.start, range_end)
    }
}
