//! Computes HashKV and the hash of the whole store. For the same history, HashKV gives the same
//! result as in etcd's `unsafeHashByRev`.
//!
//! HashKV(R) with compact revision C is the CRC-32C of the bucket name `key`, followed by the
//! revision key and the encoded `KeyValue` of each of these records, in revision order:
//!
//! * every record in (C, R]
//! * a record at or below C if it was live at C and nothing at or below **R** superseded it. If no
//!   key is live at R, etcd skips the second condition, and so do we. A key that R deleted and
//!   recreated counts as deleted here.
//!
//! So a tombstone at or below C never counts, and the hash does not depend on the garbage
//! collector's progress.

use std::ops::ControlFlow;

use metastore_revision_model::{RecordRef, Revision};

use crate::encoding;
use crate::engine::{EngineError, ReadView, Table, break_if};
use crate::revision_set::RevisionList;

const BUCKET_NAME: &[u8] = b"key";

/// What a hash is for. This matters only if no key is live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashPurpose {
    /// A HashKV request.
    HashKv,
    /// The hash that etcd computes while compacting. A key deleted at the new compact revision
    /// still counts as live.
    Compaction,
}

/// The records to hash. Writes and garbage collection do not change the view.
#[derive(Clone, Copy)]
pub(crate) struct History<'a> {
    pub view: &'a dyn ReadView,
    pub is_cancelled: &'a dyn Fn() -> bool,
}

impl History<'_> {
    fn for_each(
        self,
        from: Revision,
        to: Revision,
        mut visit: impl FnMut(Revision, bool, RecordRef<'_>) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let mut result = Ok(());
        self.view
            .scan_borrowed(from, to, &mut |at, tombstone, record| {
                result = if (self.is_cancelled)() {
                    Err(EngineError::Storage("hashing was cancelled".to_owned()))
                } else {
                    visit(at, tombstone, record)
                };
                break_if(result.is_err())
            })?;
        result
    }
}

/// Computes HashKV at `revision`. `finished_revision` is the revision of the last physically
/// finished compaction. The view must have all records that a compaction at `compact_revision`
/// retains.
pub(crate) fn hash_at(
    history: History<'_>,
    revision: i64,
    compact_revision: i64,
    finished_revision: i64,
    purpose: HashPurpose,
) -> Result<u32, EngineError> {
    let initial_hash = crc32c::crc32c(BUCKET_NAME);
    if revision < 0 {
        // There is nothing to hash. Do not scan: an encoded negative revision would sort last.
        return Ok(initial_hash);
    }

    // The later records show which of the compacted ones count, so they are read first, but their
    // checksum is appended last.
    let mut later_hash = 0;
    let mut later_bytes = 0;
    let mut finder = SupersededFinder::new(revision, compact_revision);
    let from = Revision::new(finished_revision.min(compact_revision).max(0), 0);
    let to = Revision::new(revision, i64::MAX);
    history.for_each(from, to, |at, tombstone, record| {
        if at.main > compact_revision.max(0) {
            later_bytes += append(&mut later_hash, at, tombstone, record);
        }
        finder.add(at, tombstone, record)
    })?;

    let at_compaction = finder.at_compaction.into_set();
    let at_revision = finder.at_revision.into_set();
    let mut filtered_hash = initial_hash;
    let mut unfiltered_hash = initial_hash;
    let mut any_live = finder.live_after_compaction > 0
        || (purpose == HashPurpose::Compaction && finder.ends_with_tombstone);
    let to = Revision::new(compact_revision.max(0), i64::MAX);
    history.for_each(Revision::NONE, to, |at, tombstone, record| {
        if tombstone || at_compaction.contains(at) {
            return Ok(());
        }
        if !any_live {
            append(&mut unfiltered_hash, at, false, record);
        }
        if !at_revision.contains(at) {
            append(&mut filtered_hash, at, false, record);
            any_live = true;
        }
        Ok(())
    })?;

    let hash = if any_live {
        filtered_hash
    } else {
        unfiltered_hash
    };
    Ok(crc32c::crc32c_combine(hash, later_hash, later_bytes))
}

/// Hashes everything that clients can change. Stable across restarts, and equal on members whose
/// physical compaction has reached the same point.
pub(crate) fn hash_all(history: History<'_>, revision: i64) -> Result<u32, EngineError> {
    let mut hash = crc32c::crc32c(BUCKET_NAME);
    let to = Revision::new(revision, i64::MAX);
    history.for_each(Revision::NONE, to, |at, tombstone, record| {
        append(&mut hash, at, tombstone, record);
        Ok(())
    })?;
    for table in [Table::Lease, Table::Auth, Table::Members, Table::Alarms] {
        hash = crc32c::crc32c_append(hash, table.name().as_bytes());
        history.view.scan_rows(table, b"", &mut |key, value| {
            hash = crc32c::crc32c_append(hash, key);
            hash = crc32c::crc32c_append(hash, value);
            ControlFlow::Continue(())
        })?;
    }
    Ok(hash)
}

/// Finds the records at or below the compact revision that have been superseded.
#[derive(Default)]
struct SupersededFinder {
    /// The hashed revision.
    revision: i64,
    compact_revision: i64,
    /// Superseded at or below the compact revision, but possibly not garbage-collected yet.
    at_compaction: RevisionList,
    /// Superseded after the compact revision.
    at_revision: RevisionList,
    /// Keys written after the compact revision that count as live at the hashed revision.
    live_after_compaction: i64,
    /// The hashed revision deleted a key.
    ends_with_tombstone: bool,
}

impl SupersededFinder {
    fn new(revision: i64, compact_revision: i64) -> Self {
        Self {
            revision,
            compact_revision,
            ..Self::default()
        }
    }

    /// Takes each record from the last finished compaction up to the hashed revision.
    fn add(
        &mut self,
        at: Revision,
        tombstone: bool,
        record: RecordRef<'_>,
    ) -> Result<(), EngineError> {
        if self.compact_revision <= 0 {
            // No record is at or below the compact revision.
            return Ok(());
        }
        let previous = record.previous;
        if at.main <= self.compact_revision {
            if !previous.is_none() {
                self.at_compaction.push(previous);
            }
            return Ok(());
        }

        self.ends_with_tombstone |= tombstone && at.main == self.revision;
        let created = !tombstone && encoding::fields_of(record.key_value)?.version == 1;
        // etcd treats a key deleted at the hashed revision as deleted, even if the same revision
        // recreates it.
        let recreated = created && previous.main == self.revision;
        if !tombstone && !recreated {
            self.live_after_compaction += 1;
        }

        if previous.main > self.compact_revision {
            // The record before a creation is a tombstone, which was not live.
            self.live_after_compaction -= i64::from(!created);
        } else if !previous.is_none() {
            self.at_revision.push(previous);
        }
        Ok(())
    }
}

/// Returns the number of bytes that it has appended.
fn append(hash: &mut u32, at: Revision, tombstone: bool, record: RecordRef<'_>) -> usize {
    let key = at.to_key(tombstone);
    *hash = crc32c::crc32c_append(*hash, &key);
    *hash = crc32c::crc32c_append(*hash, record.key_value);
    key.len() + record.key_value.len()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use metastore_proto::Term;
    use metastore_proto::etcdserverpb::{CompactionRequest, PutRequest};
    use metastore_proto::internal::Command;
    use metastore_proto::internal::command::Request;

    use crate::{Applier, MemoryEngine, StoreOptions, open};

    fn execute(applier: &mut Applier, request: Request) {
        let command = Command {
            request: Some(request),
            ..Command::default()
        };
        let _ = applier
            .execute(&command, Term(1))
            .expect("the engine works");
    }

    #[test]
    fn a_batch_that_is_written_but_not_published_is_not_hashed() {
        let engine = Arc::new(MemoryEngine::new());
        let (mut applier, reader) = open(engine, StoreOptions::default()).expect("an empty store");
        let put = Request::Put(PutRequest {
            key: "key".into(),
            ..PutRequest::default()
        });
        execute(&mut applier, put.clone());
        applier.commit().expect("the engine works");
        let expected = reader.hash_kv(0).expect("the engine works");

        execute(&mut applier, put);
        let compaction = CompactionRequest {
            revision: 3,
            physical: false,
        };
        execute(&mut applier, Request::Compaction(compaction));
        applier.write().expect("the engine works");

        assert_eq!(reader.hash_kv(0).expect("the engine works"), expected);
    }
}
