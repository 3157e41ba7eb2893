//! Verifies the derived tables against the records.
//!
//! Reads are served from `latest`, the history index, the lease attachments and the key counts, but
//! HashKV covers only the records. Checksums do not help if a row was wrong when it was written.
//!
//! The tables are sorted by key and the records by revision, so a join would need a random read per
//! row. Instead, each table is scanned once, and order-independent checksums are compared:
//!
//! ```text
//! puts in `revisions`     = rows of `latest` + replaced versions
//! links between records   = rows of the history index
//! live keys with a lease  = rows of `lease_keys`
//! ```
//!
//! The history index holds the replaced versions, except those that await garbage collection. Only
//! inlined values and recent `previous` links are looked up, in sorted batches.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use bytes::Bytes;
use metastore_revision_model::{KeyRange, LatestRow, Revision, RevisionRecord};

use crate::encoding::{self, KeyValueRef};
use crate::engine::{
    Direction, Engine, EngineError, RowParts, Table, break_if, try_for_each_revision,
};
use crate::history_index;
use crate::key_counts::KeyCounts;
use crate::lease_rows::{self, LeaseRecord};
use crate::metadata_cache::Metadata;
use crate::shared::{GC_PROGRESS_ROW, GcProgress, STATE_ROW, StoreState};
use crate::spill::SPILLED_ROW;

/// How many lookups are sorted at once. They take 8 MiB.
const LOOKUP_BATCH: usize = 1 << 18;
/// Extra bytes that are reported to the throttle for each lookup, because a lookup reads a whole
/// block.
const LOOKUP_BYTES: usize = 512;
/// Further extra bytes for each lookup, if the store is so large that it needs several batches. The
/// records of one batch are then so far apart that each lookup reads a block of its own.
const SCATTERED_LOOKUP_BYTES: usize = 4096;

/// What [`verify`] has checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The number of live keys.
    pub keys: u64,
    /// The number of keys that are attached to a lease.
    pub attached_keys: u64,
}

/// Gets the size of each read of a verification. It may sleep to limit the rate, or return an error
/// to end the verification with that error.
pub type Throttle<'a> = dyn FnMut(usize) -> Result<(), EngineError> + 'a;

/// Verifies that all derived rows agree with the records, and that none is missing. Nothing may
/// write to `engine` meanwhile, so pass a checkpoint.
///
/// Needs 8 MiB of memory, plus the key counts, which take less than a byte per key.
///
/// # Errors
/// An [`EngineError`] that [is corruption](EngineError::is_corruption) for the first mismatch. The
/// message names revisions but no keys, because it is shown to unauthenticated clients.
pub fn verify(engine: &dyn Engine, throttle: &mut Throttle<'_>) -> Result<Verified, EngineError> {
    let state = engine.get_row(Table::Meta, &STATE_ROW)?;
    let state = state.map_or(Ok(StoreState::new()), |stored| StoreState::decode(&stored))?;
    let mut verifier = Verifier {
        engine,
        throttle,
        state,
        versions: Balance::default(),
        links: Balance::default(),
        attachments: Balance::default(),
        blocks: Vec::new(),
        lookups: Vec::new(),
        verified: Verified::default(),
    };

    verifier.load_counts()?;
    verifier.scan_records()?;
    verifier.scan_latest()?;
    verifier.scan_history_index()?;

    let Verifier {
        links, versions, ..
    } = &verifier;
    ensure(links.is_zero(), || {
        "the history index does not match the records".into()
    })?;
    ensure(versions.is_zero(), || {
        "the keys and their versions do not match the records".into()
    })?;
    // Opening the store rebuilds the counts if there are none.
    ensure(
        verifier
            .blocks
            .iter()
            .all(|block| block.stored == block.actual),
        || "the key counts do not match the keys".into(),
    )?;
    verifier.verify_attachments()?;
    Ok(verifier.verified)
}

fn ensure(condition: bool, problem: impl FnOnce() -> String) -> Result<(), EngineError> {
    if condition {
        return Ok(());
    }
    Err(EngineError::Corrupt(format!(
        "the store is inconsistent: {}",
        problem()
    )))
}

fn checksum(item: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(item)
}

/// The difference between the checksums of two multisets.
#[derive(Default)]
struct Balance(u64);

impl Balance {
    fn expect(&mut self, checksum: u64) {
        self.0 = self.0.wrapping_add(checksum);
    }

    fn found(&mut self, checksum: u64) {
        self.0 = self.0.wrapping_sub(checksum);
    }

    const fn is_zero(&self) -> bool {
        self.0 == 0
    }
}

fn version_checksum(key: &[u8], version: Metadata) -> u64 {
    indexed_version_checksum(&history_index::version_key(key), version)
}

/// Like [`version_checksum`], for a key that is already a [`history_index::version_key`].
fn indexed_version_checksum(key: &[u8], version: Metadata) -> u64 {
    let Metadata {
        revision,
        create_revision,
        version,
        lease,
        tombstone,
    } = version;
    checksum((key, revision, create_revision, version, lease, tombstone))
}

fn put_metadata(revision: Revision, fields: KeyValueRef<'_>) -> Metadata {
    let KeyValueRef {
        create_revision,
        version,
        lease,
        ..
    } = fields;
    Metadata {
        revision,
        create_revision,
        version,
        lease,
        tombstone: false,
    }
}

/// A block of the count index.
struct Block {
    fence: Bytes,
    stored: u64,
    actual: u64,
}

/// The parts of a row in `latest` that only its record can confirm.
struct Lookup {
    revision: Revision,
    is_inline: bool,
    /// The checksum of `previous`, and of the pair if it is inlined.
    checksum: u64,
}

struct Verifier<'a> {
    engine: &'a dyn Engine,
    throttle: &'a mut dyn FnMut(usize) -> Result<(), EngineError>,
    state: StoreState,
    versions: Balance,
    links: Balance,
    attachments: Balance,
    blocks: Vec<Block>,
    lookups: Vec<Lookup>,
    verified: Verified,
}

impl Verifier<'_> {
    fn for_each_row(
        &mut self,
        table: Table,
        mut visit: impl FnMut(&mut Self, &[u8], &[u8]) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let engine = self.engine;
        let mut result = Ok(());
        engine.scan_rows(table, b"", &mut |key, value| {
            result =
                (self.throttle)(key.len() + value.len()).and_then(|()| visit(self, key, value));
            break_if(result.is_err())
        })?;
        result
    }

    fn for_each_latest(
        &mut self,
        mut visit: impl FnMut(&mut Self, &[u8], LatestRow) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let engine = self.engine;
        let mut result = Ok(());
        engine.scan_latest(
            &KeyRange::all(),
            Direction::Forward,
            RowParts::All,
            &mut |key, row| {
                let bytes = key.len() + row.key_value.as_ref().map_or(0, |pair| pair.0.len());
                result = (self.throttle)(bytes).and_then(|()| visit(self, key, row));
                break_if(result.is_err())
            },
        )?;
        result
    }

    /// Reads a record, unless it is a tombstone or does not exist.
    fn get_put(&mut self, revision: Revision) -> Result<Option<RevisionRecord>, EngineError> {
        let stored = self.engine.get_revision(revision)?;
        let put = stored
            .filter(|(tombstone, _)| !tombstone)
            .map(|(_, record)| record);
        (self.throttle)(LOOKUP_BYTES + put.as_ref().map_or(0, |put| put.key_value.0.len()))?;
        Ok(put)
    }

    fn load_counts(&mut self) -> Result<(), EngineError> {
        self.for_each_row(Table::KeyCounts, |this, fence, count| {
            if this.blocks.is_empty() && !fence.is_empty() {
                this.blocks.push(Block {
                    fence: Bytes::new(),
                    stored: 0,
                    actual: 0,
                });
            }
            let fence = Bytes::copy_from_slice(fence);
            let stored = KeyCounts::decode(count)?;
            this.blocks.push(Block {
                fence,
                stored,
                actual: 0,
            });
            Ok(())
        })
    }

    fn scan_records(&mut self) -> Result<(), EngineError> {
        let has_spilled = self.engine.get_row(Table::Meta, &SPILLED_ROW)?.is_some();
        let progress = self.engine.get_row(Table::Meta, &GC_PROGRESS_ROW)?;
        let progress = progress.map_or(Ok(GcProgress::new()), |row| GcProgress::decode(&row))?;

        let from = Revision::NONE;
        let to = Revision::new(i64::MAX, i64::MAX);
        try_for_each_revision(self.engine, from, to, |revision, tombstone, record| {
            (self.throttle)(record.key_value.0.len())?;
            ensure(
                revision.main <= self.state.revision || (has_spilled && tombstone),
                || format!("the record of revision {revision} is above the current revision"),
            )?;

            // A record without a key is a placeholder that only bumps the revision.
            let fields = encoding::fields(&record.key_value)?;
            if !tombstone && !fields.key.is_empty() {
                self.versions
                    .expect(version_checksum(fields.key, put_metadata(revision, fields)));
            }

            let previous = record.previous;
            if previous.is_none() || revision.main <= progress.finished_revision {
                return Ok(());
            }
            if revision.main <= self.state.compact_revision {
                // The garbage collector may or may not have deleted the replaced version.
                if let Some(replaced) = self.get_put(previous)? {
                    let replaced = put_metadata(previous, encoding::fields(&replaced.key_value)?);
                    self.versions.found(version_checksum(fields.key, replaced));
                }
            } else if previous.main != revision.main || self.get_put(previous)?.is_some() {
                // Only within a transaction can a record link to a tombstone, which has no index
                // row.
                let table = history_index::table(tombstone);
                let row_key = history_index::row_key(table, fields.key, revision);
                self.links
                    .expect(checksum((tombstone, &row_key[..], previous)));
            }
            Ok(())
        })
    }

    fn scan_latest(&mut self) -> Result<(), EngineError> {
        self.for_each_latest(|this, key, row| {
            this.versions
                .found(version_checksum(key, Metadata::from(&row)));
            this.count_live_key(key, row.lease);

            // Only reads from before the row's revision follow its `previous` link.
            let is_link_used = row.revision.main > this.state.compact_revision
                && (row.version != 1 || !row.previous.is_none());
            let pair = row.key_value.as_ref().map(|pair| &pair.0[..]);
            if pair.is_some() || is_link_used {
                let revision = row.revision;
                let checksum = checksum((row.previous, pair));
                this.lookups.push(Lookup {
                    revision,
                    is_inline: pair.is_some(),
                    checksum,
                });
            }
            if this.lookups.len() == LOOKUP_BATCH {
                this.run_lookups()
            } else {
                Ok(())
            }
        })?;
        self.run_lookups()
    }

    fn run_lookups(&mut self) -> Result<(), EngineError> {
        let mut lookups = std::mem::take(&mut self.lookups);
        lookups.sort_unstable_by_key(|lookup| lookup.revision);
        let are_scattered = lookups.len() == LOOKUP_BATCH;

        for lookup in lookups {
            if are_scattered {
                (self.throttle)(SCATTERED_LOOKUP_BYTES)?;
            }
            let expected = self.get_put(lookup.revision)?.map(|record| {
                checksum((
                    record.previous,
                    lookup.is_inline.then_some(&record.key_value.0[..]),
                ))
            });
            ensure(expected == Some(lookup.checksum), || {
                format!(
                    "the key of revision {} does not match its record",
                    lookup.revision
                )
            })?;
        }
        Ok(())
    }

    fn count_live_key(&mut self, key: &[u8], lease: i64) {
        self.verified.keys += 1;
        if lease != 0 {
            self.attachments.expect(checksum((lease, key)));
        }
        let following = self.blocks.partition_point(|block| block.fence <= key);
        if let Some(block) = self.blocks[..following].last_mut() {
            block.actual += 1;
        }
    }

    fn scan_history_index(&mut self) -> Result<(), EngineError> {
        for tombstone in [false, true] {
            self.for_each_row(history_index::table(tombstone), |this, row_key, value| {
                let change = history_index::revision_of(row_key)?;
                // No read uses the rows that await garbage collection.
                if change.main <= this.state.compact_revision {
                    return Ok(());
                }
                let key = history_index::key_of(row_key)?;
                let replaced = LatestRow::decode_metadata(value)?;
                this.links
                    .found(checksum((tombstone, row_key, replaced.revision)));
                this.versions.found(if tombstone {
                    version_checksum(&key, Metadata::from(&replaced))
                } else {
                    indexed_version_checksum(&key, Metadata::from(&replaced))
                });

                // A spilled deletion is not committed, so the counts and leases still include its
                // key.
                if change.main > this.state.revision {
                    this.count_live_key(&key, replaced.lease);
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn verify_attachments(&mut self) -> Result<(), EngineError> {
        self.for_each_row(Table::Lease, |_, id, row| {
            Ok(LeaseRecord::decode(id, row).map(drop)?)
        })?;

        let mut last_lease = None;
        self.for_each_row(Table::LeaseKeys, |this, row_key, _| {
            let (lease, key) = lease_rows::decode_attachment(row_key)?;
            if last_lease.replace(lease) != Some(lease) {
                let row = this
                    .engine
                    .get_row(Table::Lease, &LeaseRecord::row_key(lease))?;
                ensure(row.is_some(), || {
                    "keys are attached to a missing lease".into()
                })?;
            }
            this.attachments.found(checksum((lease, key)));
            this.verified.attached_keys += 1;
            Ok(())
        })?;

        if !self.attachments.is_zero() {
            self.exempt_unattached_keys()?;
        }
        ensure(self.attachments.is_zero(), || {
            "the leases do not match their keys".into()
        })
    }

    /// Accounts for the keys that were imported or mirrored when their lease no longer existed.
    fn exempt_unattached_keys(&mut self) -> Result<(), EngineError> {
        let Some(up_to) = lease_rows::unattached_up_to(self.engine)? else {
            return Ok(());
        };
        let exempt = |this: &mut Self, key: &[u8], row: LatestRow| {
            if row.lease != 0 && row.create_revision <= up_to {
                let attachment = lease_rows::attachment_row_key(row.lease, key);
                if this
                    .engine
                    .get_row(Table::LeaseKeys, &attachment)?
                    .is_none()
                {
                    this.attachments.found(checksum((row.lease, key)));
                }
            }
            Ok(())
        };

        self.for_each_latest(exempt)?;
        self.for_each_row(Table::DeletedKeys, |this, row_key, value| {
            if history_index::revision_of(row_key)?.main <= this.state.revision {
                return Ok(());
            }
            exempt(
                this,
                &history_index::key_of(row_key)?,
                LatestRow::decode_metadata(value)?,
            )
        })
    }
}
