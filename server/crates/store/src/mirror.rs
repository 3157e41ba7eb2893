//! Applies changes mirrored from the source cluster, preserving their revisions.

use std::collections::HashMap;

use bytes::Bytes;
use metastore_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use metastore_proto::internal::{LeaseRevokeCommand, MirrorBatch};
use metastore_proto::mvccpb::Event;
use metastore_proto::mvccpb::event::EventType;
use metastore_proto::{EncodedKeyValue, KeyValue, LeaseId, Term};

use crate::applier::Applier;
use crate::engine::EngineError;

/// Why mirrored changes cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MirrorError {
    /// Revisions were lost in transit, or the source was restored from a backup.
    #[error(
        "revision gap: the source cluster sent revision {received}, but the last revision here is \
         {current}"
    )]
    Gap {
        /// The last local revision.
        current: i64,
        /// The revision received.
        received: i64,
    },
    /// The mirror has diverged from the source.
    #[error("the change to {key:?} at revision {revision} is inconsistent with the local state")]
    Diverged {
        /// The revision received.
        revision: i64,
        /// The key, as lossy UTF-8.
        key: String,
    },
}

struct Change {
    is_deletion: bool,
    pair: KeyValue,
}

impl Applier {
    /// Applies mirrored changes. Idempotent: already applied revisions are skipped. Returns each
    /// newly applied revision with its first key. The returned list omits revisions that only
    /// delete leased keys, because those are presumed to be lease expiries.
    ///
    /// # Errors
    /// [`EngineError`] is fatal for the member. On an inner [`MirrorError`], the preceding
    /// revisions have been applied.
    pub fn apply_mirrored(
        &mut self,
        batch: &MirrorBatch,
    ) -> Result<Result<Vec<(i64, Bytes)>, MirrorError>, EngineError> {
        let mut applied_revisions = Vec::new();
        for lease in &batch.granted_leases {
            // An error means that the lease already exists.
            let _ = self.execute_lease_grant(lease);
        }

        let changes = batch.events.iter().map(Change::decode);
        let changes = changes.collect::<Result<Vec<_>, _>>()?;
        for txn_changes in changes.chunk_by(|left, right| left.revision() == right.revision()) {
            if txn_changes[0].revision() <= self.revision() {
                continue;
            }
            let is_lease_expiry = match self.check_changes(txn_changes)? {
                Ok(is_lease_expiry) => is_lease_expiry,
                Err(error) => return Ok(Err(error)),
            };
            self.replay(txn_changes)?;
            self.op_counts.finish_command();
            if !is_lease_expiry {
                applied_revisions
                    .push((txn_changes[0].revision(), txn_changes[0].pair.key.clone()));
            }
        }

        for id in &batch.revoked_leases {
            // Skip a lease that still has keys: their delete events may be in flight.
            if self.lease_keys(LeaseId(*id))?.is_empty() {
                let revoke = LeaseRevokeCommand {
                    id: *id,
                    expired_in_term: 0,
                };
                // An error means that the lease is already gone.
                let _ = self.execute_lease_revoke(&revoke, Term(0))?;
            }
        }

        let revision = batch.compact_revision;
        if revision > 0 && revision <= self.revision() {
            // An error means that the revision is already compacted.
            let _ = self.execute_compaction(&CompactionRequest {
                revision,
                physical: false,
            });
        }
        Ok(Ok(applied_revisions))
    }

    /// Checks all changes of one revision against the local state, before any is written. Returns
    /// whether they only delete keys with leases.
    fn check_changes(
        &mut self,
        changes: &[Change],
    ) -> Result<Result<bool, MirrorError>, EngineError> {
        let current = self.revision();
        let received = changes[0].revision();
        if received != current + 1 {
            return Ok(Err(MirrorError::Gap { current, received }));
        }

        // A transaction may change a key twice.
        let mut pending_versions: HashMap<&Bytes, (i64, i64)> = HashMap::new();
        let mut is_lease_expiry = true;
        for change in changes {
            let pair = &change.pair;
            let before = match pending_versions.get(&pair.key) {
                Some(before) => *before,
                None => {
                    let live = self.live_metadata(&pair.key)?;
                    is_lease_expiry &=
                        change.is_deletion && live.is_some_and(|live| live.lease != 0);
                    live.map_or((0, 0), |live| (live.create_revision, live.version))
                }
            };

            let is_consistent = match (change.is_deletion, before) {
                (true, (_, version)) => version > 0,
                (false, (_, 0)) => pair.version == 1 && pair.create_revision == received,
                (false, (create_revision, version)) => {
                    pair.version == version + 1 && pair.create_revision == create_revision
                }
            };
            if !is_consistent {
                return Ok(Err(MirrorError::Diverged {
                    revision: received,
                    key: String::from_utf8_lossy(&pair.key).into_owned(),
                }));
            }
            pending_versions.insert(&pair.key, (pair.create_revision, pair.version));
        }
        Ok(Ok(is_lease_expiry))
    }

    /// Writes the changes of one revision.
    fn replay(&mut self, changes: &[Change]) -> Result<(), EngineError> {
        let mut write = self.begin();
        for Change { is_deletion, pair } in changes {
            if *is_deletion {
                let delete = DeleteRangeRequest {
                    key: pair.key.clone(),
                    ..DeleteRangeRequest::default()
                };
                self.delete_range(&mut write, &delete)?;
                continue;
            }
            let put = PutRequest {
                key: pair.key.clone(),
                value: pair.value.clone(),
                lease: pair.lease,
                ..PutRequest::default()
            };
            self.put(&mut write, &put)?;
            if pair.lease != 0 && self.lease(LeaseId(pair.lease)).is_none() {
                // The lease has already expired in the source cluster, so a later event will delete
                // the key.
                self.detach(&pair.key, pair.lease);
            }
        }
        self.finish(write);
        Ok(())
    }
}

impl Change {
    fn decode(event: &Event) -> Result<Self, EngineError> {
        let pair = event.kv.as_ref().map(EncodedKeyValue::decode);
        let pair = pair.transpose().map_err(|error| {
            EngineError::Storage(format!("a mirrored event is malformed: {error}"))
        })?;
        Ok(Self {
            is_deletion: event.r#type == EventType::Delete as i32,
            pair: pair.unwrap_or_default(),
        })
    }

    const fn revision(&self) -> i64 {
        self.pair.mod_revision
    }
}
