//! Results of executing and committing commands.

use bytes::Bytes;
use metastore_proto::LeaseId;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    CompactionResponse, DeleteRangeResponse, LeaseCheckpointResponse, LeaseGrantResponse,
    LeaseRevokeResponse, PutResponse, TxnResponse,
};
use metastore_revision_model::KeyRange;

use crate::event::StoredEvent;
use crate::pinned::PinnedRevision;

/// The result of a command. A failed command changes nothing, and fails with the same error on
/// every member.
pub type CommandResult = Result<CommandResponse, EtcdError>;

/// The response to a command. Its header holds the revision only; the RPC layer fills in the
/// cluster, the member and the term.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum CommandResponse {
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compaction(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse, RevokedKeys),
    LeaseCheckpoint(LeaseCheckpointResponse),
}

/// The keys that were deleted with a lease, for the audit log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RevokedKeys {
    /// How many there were.
    pub count: usize,
    /// The first 100 of them, in ascending order.
    pub first: Vec<Bytes>,
    /// The last of them. Empty if there was none.
    pub last: Bytes,
}

impl RevokedKeys {
    /// Adds the next keys.
    pub(crate) fn extend(&mut self, sorted: &[Bytes]) {
        self.count += sorted.len();
        let room = 100 - self.first.len();
        self.first.extend(sorted.iter().take(room).cloned());
        if let Some(last) = sorted.last() {
            self.last = last.clone();
        }
    }
}

/// Changes that one commit made visible.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Committed {
    /// The revision that readers see from now on.
    pub revision: i64,
    /// The key changes, grouped by revision, ascending.
    pub events: Vec<RevisionEvents>,
    /// The lease changes, in command order.
    pub lease_changes: Vec<LeaseChange>,
    /// The stored key counts disagreed with the keys and were rebuilt. No data was lost, but the
    /// caller should log the rebuild: it indicates a failing disk or a bug.
    pub counts_rebuilt: bool,
}

/// All changes of one revision.
#[derive(Clone, Debug, PartialEq)]
pub struct RevisionEvents {
    /// The main revision.
    pub revision: i64,
    /// Its changes, in the order of their sub-revisions. Can be empty only if `omitted` is set.
    pub events: Vec<StoredEvent>,
    /// Set if `events` is incomplete, because a deletion had too many events to hold in memory.
    /// The missing events have keys in this range. Read them from `pinned`, or else with
    /// [`crate::Reader::events`].
    pub omitted: Option<Box<KeyRange>>,
    /// Set by [`crate::Applier::commit_and_pin`] if the revision has several changes.
    pub pinned: Option<PinnedRevision>,
}

/// One change of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// A lease was granted.
    Granted {
        /// The lease id.
        id: LeaseId,
        /// The TTL in seconds.
        ttl: i64,
    },
    /// A lease was revoked, and its keys were deleted.
    Revoked {
        /// The lease id.
        id: LeaseId,
    },
    /// A lease's remaining TTL was checkpointed.
    Checkpointed {
        /// The lease id.
        id: LeaseId,
        /// The remaining seconds, or 0 for the full TTL.
        remaining_ttl: i64,
    },
}
