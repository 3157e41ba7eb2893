//! State that the apply thread publishes for all readers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use bytes::Bytes;
use metastore_revision_model::RecordError;
use parking_lot::{Mutex, RwLock};
use prost::encoding::{decode_varint, encode_varint};

use crate::counters::StoreCounters;
use crate::engine::SharedEngine;
use crate::garbage::GcState;
use crate::key_counts::KeyCounts;

/// The `meta` row for [`StoreState`]. The apply thread writes the row in every batch that changes
/// the state.
pub(crate) const STATE_ROW: Bytes = Bytes::from_static(b"store/state");
/// The `meta` row for [`GcProgress`]. Only the garbage collector updates it.
pub(crate) const GC_PROGRESS_ROW: Bytes = Bytes::from_static(b"store/collected");
/// The prefix of the `meta` keys that the server owns.
pub(crate) const SERVER_META_PREFIX: &[u8] = b"server/";

/// The revision of an empty store, as in etcd.
const FIRST_REVISION: i64 = 1;
/// The compact revision of a store that was never compacted. As in etcd's `store.updateCompactRev`,
/// a first `Compact(0)` succeeds.
const NEVER_COMPACTED: i64 = -1;
/// The format version, stored as the first byte of [`STATE_ROW`] and [`GC_PROGRESS_ROW`].
const FORMAT: u8 = 1;

/// Options for opening a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The size of the apply thread's key metadata cache in bytes. The default of 16 MiB holds at
    /// least 114,000 keys. 0 disables the cache. In addition to the cache, the log of recent
    /// creations and deletions uses a quarter of this size (at most 8 MiB), and a running
    /// compaction uses up to half of this size.
    pub metadata_cache_bytes: usize,
    /// The memory limit for one batch's deletions, in bytes. Above this limit, deletions are
    /// written to the engine before the commit (only if the engine is persistent), and their
    /// events are [omitted](crate::RevisionEvents::omitted). The default of 16 MiB holds about
    /// 12,000 deletions.
    pub deletion_bytes_max: usize,
    /// The operation counters to update. Defaults to a fresh set.
    pub counters: Arc<StoreCounters>,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            metadata_cache_bytes: 16 << 20,
            deletion_bytes_max: 16 << 20,
            counters: Arc::default(),
        }
    }
}

/// The store's replicated counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreState {
    /// Main revision of the last write.
    pub revision: i64,
    /// The revision below which nothing can be read. Older records may still await garbage
    /// collection.
    pub compact_revision: i64,
    /// The cumulative size of all records ever written, plus the size of the current leases.
    pub bytes_added: i64,
}

/// The garbage collector's progress on this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GcProgress {
    /// The revision of the last physically finished compaction.
    pub finished_revision: i64,
    /// The cumulative size of all garbage-collected records.
    pub bytes_removed: i64,
}

pub(crate) struct Shared {
    pub engine: SharedEngine,
    /// `revision` is updated while this lock is held, so that it stays consistent with the counts.
    pub counts: RwLock<KeyCounts>,
    pub revision: AtomicI64,
    pub compact_revision: AtomicI64,
    pub finished_compact_revision: AtomicI64,
    /// No key was deleted after this revision. Advanced before the deletion reaches the engine, so
    /// that a reader that finds no row in the `latest` table knows to check the history index.
    pub last_deletion: AtomicI64,
    pub preload_prev_kv: AtomicBool,
    pub bytes_added: AtomicI64,
    pub bytes_removed: AtomicI64,
    pub garbage: Mutex<GcState>,
    pub counters: Arc<StoreCounters>,
}

impl Shared {
    pub fn revision(&self) -> i64 {
        self.revision.load(Ordering::Acquire)
    }

    pub fn compact_revision(&self) -> i64 {
        self.compact_revision.load(Ordering::Acquire)
    }

    pub fn logical_bytes(&self) -> u64 {
        let added = self.bytes_added.load(Ordering::Relaxed);
        let removed = self.bytes_removed.load(Ordering::Relaxed);
        u64::try_from(added - removed).unwrap_or(0)
    }

    /// Reports the logical size to the engine. Call this whenever that size changes.
    pub fn report_size(&self) {
        self.engine.set_logical_bytes(self.logical_bytes());
    }
}

impl StoreState {
    /// The state of an empty store.
    pub fn new() -> Self {
        Self {
            revision: FIRST_REVISION,
            compact_revision: NEVER_COMPACTED,
            bytes_added: 0,
        }
    }

    pub fn encode(&self) -> Bytes {
        let Self {
            revision,
            compact_revision,
            bytes_added,
        } = *self;
        encode_varints(&[revision, compact_revision, bytes_added])
    }

    pub fn decode(stored: &[u8]) -> Result<Self, RecordError> {
        let [revision, compact_revision, bytes_added] = decode_varints("state row", stored)?;
        Ok(Self {
            revision,
            compact_revision,
            bytes_added,
        })
    }
}

impl GcProgress {
    /// The state of a store that was never compacted.
    pub fn new() -> Self {
        Self {
            finished_revision: NEVER_COMPACTED,
            bytes_removed: 0,
        }
    }

    pub fn encode(&self) -> Bytes {
        let Self {
            finished_revision,
            bytes_removed,
        } = *self;
        encode_varints(&[finished_revision, bytes_removed])
    }

    pub fn decode(stored: &[u8]) -> Result<Self, RecordError> {
        let [finished_revision, bytes_removed] = decode_varints("GC progress row", stored)?;
        Ok(Self {
            finished_revision,
            bytes_removed,
        })
    }
}

fn encode_varints(numbers: &[i64]) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + 10 * numbers.len());
    bytes.push(FORMAT);
    for number in numbers {
        encode_varint(*number as u64, &mut bytes);
    }
    bytes.into()
}

fn decode_varints<const N: usize>(
    what: &'static str,
    stored: &[u8],
) -> Result<[i64; N], RecordError> {
    let error = RecordError {
        what,
        bytes: stored.len(),
    };
    let Some((&FORMAT, mut rest)) = stored.split_first() else {
        return Err(error);
    };
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = decode_varint(&mut rest).map_err(|_| error.clone())? as i64;
    }
    Ok(numbers)
}
