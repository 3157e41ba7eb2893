//! Deletes the keys of a range or of a lease, in chunks of bounded memory.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse};
use metastore_revision_model::{KeyRange, LatestRow};

use super::{Applier, WriteTxn, header};
use crate::encoding::{self, KeyValueRef};
use crate::engine::{Direction, EngineError, RowParts, WriteBatch};
use crate::event::StoredEvent;
use crate::metadata_cache::Metadata;
use crate::overlay::DetachedKeys;
use crate::response::{CommandResponse, CommandResult, RevokedKeys};
use crate::spill;

/// For each lease, the keys whose deletion one operation has spilled. The operation also deletes
/// all keys of that lease between them.
#[derive(Default)]
struct SpilledLeases(BTreeMap<i64, DetachedKeys>);

impl SpilledLeases {
    /// Keys must ascend.
    fn push(&mut self, lease: i64, key: &Bytes) {
        let keys = self.0.entry(lease).or_insert_with(|| DetachedKeys {
            first: key.clone(),
            last: Bytes::new(),
            count: 0,
        });
        keys.last = key.clone();
        keys.count += 1;
    }
}

/// Live keys that are about to be deleted, ascending.
#[derive(Default)]
struct DeletionChunk {
    keys: Vec<(Bytes, Metadata)>,
    bytes: usize,
    /// The request deletes a single key, and so contains that key. The deletion then needs no more
    /// memory than a put, and is never spilled.
    is_named: bool,
}

impl DeletionChunk {
    fn push(&mut self, key: Bytes, live: Metadata) {
        self.bytes += spill::deletion_bytes(&key);
        self.keys.push((key, live));
    }

    const fn is_full(&self) -> bool {
        fills_chunk(self.keys.len(), self.bytes)
    }
}

const fn fills_chunk(keys: usize, deletion_bytes: usize) -> bool {
    deletion_bytes >= spill::CHUNK_BYTES && keys > 1
}

impl Applier {
    pub(super) fn execute_delete_range(
        &mut self,
        delete: &DeleteRangeRequest,
    ) -> Result<CommandResult, EngineError> {
        let mut write = self.begin();
        let response = self.delete_range(&mut write, delete)?;
        self.finish(write);
        Ok(Ok(CommandResponse::DeleteRange(response)))
    }

    pub(crate) fn delete_range(
        &mut self,
        write: &mut WriteTxn,
        delete: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, EngineError> {
        self.op_counts.deletes += 1;
        self.op_counts.ranges += u64::from(delete.prev_kv);
        let mut rest = Some(KeyRange::new(delete.key.clone(), delete.range_end.clone()));
        let mut response = DeleteRangeResponse::default();
        let needs_previous = delete.prev_kv && self.needs_response;
        let mut leases = SpilledLeases::default();
        while let Some(range) = rest {
            let chunk;
            (chunk, rest) = self.first_live_keys(&range)?;
            response.deleted += chunk.keys.len() as i64;
            self.delete_chunk(
                write,
                chunk,
                &mut leases,
                needs_previous.then_some(&mut response.prev_kvs),
            )?;
        }
        self.overlay.detach_keys(leases.0);
        Ok(DeleteRangeResponse {
            header: header(write.revision()),
            ..response
        })
    }

    pub(super) fn delete_lease_keys(
        &mut self,
        write: &mut WriteTxn,
        lease: i64,
    ) -> Result<RevokedKeys, EngineError> {
        let mut revoked = RevokedKeys::default();
        let mut leases = SpilledLeases::default();
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let keys;
            (keys, next) = self.first_lease_keys(lease, &from)?;
            revoked.extend(&keys);
            self.op_counts.deletes += keys.len() as u64;

            let mut chunk = DeletionChunk::default();
            for key in keys {
                let Some(live) = self.live_metadata(&key)? else {
                    return Err(EngineError::Corrupt(format!(
                        "lease {lease:016x} has a key that does not exist"
                    )));
                };
                chunk.push(key, live);
            }
            self.delete_chunk(write, chunk, &mut leases, None)?;
        }
        self.overlay.detach_keys(leases.0);
        Ok(revoked)
    }

    /// Deletes keys and appends their old key-value pairs to `previous_pairs`. Spills deletions if
    /// the overlay is full, and leaves it to the caller to detach those keys from their `leases`.
    fn delete_chunk(
        &mut self,
        write: &mut WriteTxn,
        chunk: DeletionChunk,
        leases: &mut SpilledLeases,
        mut previous_pairs: Option<&mut Vec<EncodedKeyValue>>,
    ) -> Result<(), EngineError> {
        let may_spill = !chunk.is_named && self.shared.engine.is_persistent();
        let mut spilled = WriteBatch::default();

        for (key, live) in chunk.keys {
            let pair = match &mut previous_pairs {
                Some(pairs) => {
                    pairs.push(self.pair_at(live.revision)?);
                    pairs.last()
                }
                None => None,
            };
            let is_committed = live.revision.main <= self.overlay.committed_revision;
            if may_spill && is_committed && self.deletion_bytes >= self.deletion_bytes_max {
                if live.lease != 0 {
                    leases.push(live.lease, &key);
                }
                let revision = write.next_revision();
                self.cache.insert(&key, Metadata::deleted(revision));
                self.state.bytes_added += spill::add(&mut spilled, key, live, revision);
            } else {
                self.change_lease(&key, live.lease, 0);
                self.deletion_bytes += spill::deletion_bytes(&key);
                self.delete(write, &key, live, pair)?;
            }
        }

        if let Some(((first, _), (last, _))) = spilled.latest.first().zip(spilled.latest.last()) {
            let (lowest, highest) = write
                .spilled_bounds
                .as_ref()
                .map_or((first, last), |(lowest, highest)| {
                    (lowest.min(first), highest.max(last))
                });
            write.spilled_bounds = Some((lowest.clone(), highest.clone()));
            let counts = self.shared.counts.read();
            for (key, _) in &spilled.latest {
                counts.count_change(&mut self.spilled_blocks, key, false);
            }
            drop(counts);

            self.overlay.has_spilled = true;
            self.overlay.last_deletion = write.main();
            self.shared
                .last_deletion
                .store(write.main(), Ordering::Release);
            self.shared.engine.write(spilled)?;
        }
        Ok(())
    }

    fn delete(
        &mut self,
        write: &mut WriteTxn,
        key: &[u8],
        live: Metadata,
        previous_pair: Option<&EncodedKeyValue>,
    ) -> Result<(), EngineError> {
        let revision = write.next_revision();
        let tombstone_pair = KeyValueRef {
            key,
            ..KeyValueRef::default()
        }
        .encode();
        let key = encoding::key(&tombstone_pair)?;

        let row = LatestRow {
            revision,
            create_revision: 0,
            version: 0,
            lease: 0,
            previous: live.revision,
            tombstone: true,
            key_value: None,
        };

        let previous = self.prev_kv_revision(live.revision, revision.main)?;
        let event = StoredEvent::deletion(&key, revision, previous)?;
        self.record_change(
            write,
            key,
            row,
            tombstone_pair,
            event,
            previous_pair,
            Some(live),
        )
    }

    /// The first chunk of a range's live keys, and the rest of the range if it has more.
    fn first_live_keys(
        &mut self,
        range: &KeyRange,
    ) -> Result<(DeletionChunk, Option<KeyRange>), EngineError> {
        let mut chunk = DeletionChunk::default();
        if range.is_single() {
            chunk.is_named = true;
            if let Some(live) = self.live_metadata(&range.start)? {
                chunk.push(range.start.clone(), live);
            }
            return Ok((chunk, None));
        }

        let mut rest = None;
        self.overlay.scan_latest(
            range,
            Direction::Forward,
            RowParts::Metadata,
            &mut |key, row| {
                let key = Bytes::copy_from_slice(key);
                if chunk.is_full() {
                    rest = Some(KeyRange {
                        start: key,
                        end: range.end.clone(),
                    });
                    return ControlFlow::Break(());
                }
                if !row.tombstone {
                    chunk.push(key, Metadata::from(&row));
                }
                ControlFlow::Continue(())
            },
        )?;
        Ok((chunk, rest))
    }

    /// The first chunk of a lease's keys at or after `from`, and the next key if there is one.
    fn first_lease_keys(
        &self,
        lease: i64,
        from: &[u8],
    ) -> Result<(Vec<Bytes>, Option<Bytes>), EngineError> {
        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        self.overlay.scan_lease_keys(lease, from, &mut |key| {
            let key = Bytes::copy_from_slice(key);
            if fills_chunk(keys.len(), bytes) {
                next = Some(key);
                return ControlFlow::Break(());
            }
            bytes += spill::deletion_bytes(&key);
            keys.push(key);
            ControlFlow::Continue(())
        })?;
        Ok((keys, next))
    }
}
