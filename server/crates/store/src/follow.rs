//! Changes that another cluster has made, done again here with the same revisions.

use std::collections::HashMap;

use bytes::Bytes;
use metastore_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use metastore_proto::internal::{Followed, LeaseRevokeCommand};
use metastore_proto::mvccpb::Event;
use metastore_proto::mvccpb::event::EventType;
use metastore_proto::{EncodedKeyValue, KeyValue};

use crate::applier::Applier;
use crate::engine::EngineError;

/// Why changes of another cluster cannot be done here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FollowError {
    /// Some were lost on the way, or the other cluster was restored from a backup.
    #[error("revision {found} came after revision {present}, and none in between")]
    Gap {
        /// The last revision here.
        present: i64,
        /// The one that came.
        found: i64,
    },
    /// The copy is not the same.
    #[error("revision {revision} changes {key:?} in a way that does not fit what is here")]
    Differs {
        /// The revision that came.
        revision: i64,
        /// The key, as text.
        key: String,
    },
}

/// A change, taken apart.
struct Change {
    is_deletion: bool,
    pair: KeyValue,
}

impl Applier {
    /// Does what another cluster has done. Leaves out what is here already. Returns the revisions that it did, each with one
    /// of its keys, but not those that end a lease: no client has made these.
    ///
    /// # Errors
    /// [`EngineError`] when the engine fails. A [`FollowError`] is the result: the revisions before it were applied.
    pub fn follow(
        &mut self,
        followed: &Followed,
    ) -> Result<Result<Vec<(i64, Bytes)>, FollowError>, EngineError> {
        let mut done = Vec::new();
        for lease in &followed.granted_leases {
            // An error means that it is known.
            let _ = self.execute_lease_grant(lease);
        }
        let changes = followed.events.iter().map(Change::read);
        let changes = changes.collect::<Result<Vec<_>, _>>()?;
        for revision in changes.chunk_by(|left, right| left.revision() == right.revision()) {
            if revision[0].revision() <= self.revision() {
                continue;
            }
            let ends_lease = match self.check_changes(revision)? {
                Ok(ends_lease) => ends_lease,
                Err(error) => return Ok(Err(error)),
            };
            self.repeat(revision)?;
            if !ends_lease {
                done.push((revision[0].revision(), revision[0].pair.key.clone()));
            }
        }
        for id in &followed.ended_leases {
            // The deletion of its keys may be on its way.
            if self.lease_keys(*id)?.is_empty() {
                let revoke = LeaseRevokeCommand { id: *id, expired_in_term: 0 };
                // An error means that it is not known.
                let _ = self.execute_lease_revoke(&revoke, 0)?;
            }
        }
        let revision = followed.compact_revision;
        if revision > 0 && revision <= self.revision() {
            // An error means that it was done.
            let _ = self.execute_compaction(&CompactionRequest { revision, physical: false });
        }
        Ok(Ok(done))
    }

    /// Checks that the changes of one revision fit what is here. Nothing may be written before that is known for all.
    /// Returns whether they only delete keys of leases.
    fn check_changes(
        &mut self,
        changes: &[Change],
    ) -> Result<Result<bool, FollowError>, EngineError> {
        let (present, found) = (self.revision(), changes[0].revision());
        if found != present + 1 {
            return Ok(Err(FollowError::Gap { present, found }));
        }
        // A transaction may change a key twice.
        let mut changed: HashMap<&Bytes, (i64, i64)> = HashMap::new();
        let mut ends_lease = true;
        for change in changes {
            let pair = &change.pair;
            let before = match changed.get(&pair.key) {
                Some(before) => *before,
                None => {
                    let live = self.live_metadata(&pair.key)?;
                    ends_lease &= change.is_deletion && live.is_some_and(|live| live.lease != 0);
                    live.map_or((0, 0), |live| (live.create_revision, live.version))
                }
            };
            let fits = match (change.is_deletion, before) {
                (true, (_, version)) => version > 0,
                (false, (_, 0)) => pair.version == 1 && pair.create_revision == found,
                (false, (created, version)) => {
                    pair.version == version + 1 && pair.create_revision == created
                }
            };
            if !fits {
                return Ok(Err(FollowError::Differs {
                    revision: found,
                    key: String::from_utf8_lossy(&pair.key).into_owned(),
                }));
            }
            changed.insert(&pair.key, (pair.create_revision, pair.version));
        }
        Ok(Ok(ends_lease))
    }

    /// Writes the changes of one revision.
    fn repeat(&mut self, changes: &[Change]) -> Result<(), EngineError> {
        let mut write = self.begin();
        for Change { is_deletion, pair } in changes {
            if *is_deletion {
                let delete =
                    DeleteRangeRequest { key: pair.key.clone(), ..DeleteRangeRequest::default() };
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
            if pair.lease != 0 && self.lease(pair.lease).is_none() {
                // It has ended, and the deletion of the key comes soon.
                self.detach(&pair.key, pair.lease);
            }
        }
        self.finish(write);
        Ok(())
    }
}

impl Change {
    fn read(event: &Event) -> Result<Self, EngineError> {
        let pair = event.kv.as_ref().map(EncodedKeyValue::decode);
        let pair = pair.transpose().map_err(|error| {
            EngineError::Storage(format!("a change of the followed cluster is damaged: {error}"))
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
