//! Decides which status changes must be written immediately.

use metastore_operator_api::ClusterStatus;

/// How a status differs from the previous one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum StatusChange {
    /// No difference.
    Unchanged,
    /// Only sizes and revisions, which change with every client write. Writing each change would
    /// load the API server and retrigger this controller.
    CountersOnly,
    /// A change that users or tools may be waiting for.
    Significant,
}

impl StatusChange {
    /// Compares two statuses.
    pub fn between(previous: &ClusterStatus, current: &ClusterStatus) -> Self {
        let without_counters = |status: &ClusterStatus| {
            let mut status = status.clone();
            status.capacity = None;
            if let Some(mirror) = &mut status.mirror {
                mirror.lag_revisions = mirror.lag_revisions.map(|_| 0);
                mirror.compared_revision = None;
                mirror.direct_writes = 0;
            }
            if let Some(history) = &mut status.history {
                history.until = None;
                history.revision = None;
            }
            for member in &mut status.members {
                member.revision = None;
                member.raft_lag = None;
                member.db_size_bytes = None;
                member.db_in_use_bytes = None;
            }
            status
        };
        if without_counters(previous) != without_counters(current) {
            Self::Significant
        } else if previous != current {
            Self::CountersOnly
        } else {
            Self::Unchanged
        }
    }
}
