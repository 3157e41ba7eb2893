//! The `hashkv` command.

use std::path::Path;

use metastore_etcd_convert::format::BoltFile;
use metastore_etcd_convert::format::key_groups::{KeyGroups, Record};
use metastore_proto::KeyValue;
use prost::Message;

use super::data_directory::OpenDirectory;
use super::print::{Column, Format, print};
use super::records::{BUCKET, compact_revision, scan};
use super::{Failure, progress};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KvHash {
    pub hash: u32,
    pub revision: i64,
    pub compact_revision: i64,
}

/// Prints the hash of a file or a data directory.
pub(super) fn run(
    path: &Path,
    wal_directory: Option<&Path>,
    revision: i64,
    format: Format,
) -> Result<(), Failure> {
    let kv_hash = progress::spin("Hashing", || {
        if path.is_dir() {
            from_directory(path, wal_directory, revision)
        } else {
            from_file(&BoltFile::open(path)?, revision)
        }
    })?;

    print(
        format,
        &[
            Column::new("hash", "Hash", "hash", kv_hash.hash),
            Column::new(
                "hash revision",
                "Hash revision",
                "hashRevision",
                kv_hash.revision,
            ),
            Column::new(
                "compact revision",
                "Compact revision",
                "compactRevision",
                kv_hash.compact_revision,
            ),
        ],
    );
    Ok(())
}

fn from_directory(
    path: &Path,
    wal_directory: Option<&Path>,
    revision: i64,
) -> Result<KvHash, Failure> {
    let directory = OpenDirectory::open_for_reading(path, wal_directory)?;
    directory.warn_about_unapplied();
    let hash = directory.reader.hash_kv(revision)?;
    Ok(KvHash {
        hash: hash.hash,
        revision: hash.hash_revision,
        compact_revision: hash.compact_revision,
    })
}

/// A key's latest record as of the compact revision and as of the hashed revision.
#[derive(Clone, Copy, Default)]
struct LatestRecords {
    at_compaction: Option<Record>,
    at_revision: Option<Record>,
}

/// Returns whether the hash includes each of the first `compacted_count` records, which are those
/// up to the compact revision.
fn find_retained(keys: KeyGroups, compacted_count: usize) -> std::io::Result<Vec<bool>> {
    let mut live_at_compaction = vec![false; compacted_count];
    let mut live_at_revision = vec![false; compacted_count];
    let mut has_live_keys = false;

    let update = |latest: &mut LatestRecords, record: Record| {
        if record.number < compacted_count {
            latest.at_compaction = Some(record);
        }
        latest.at_revision = Some(record);
    };
    keys.fold(update, |latest| {
        let is_live = |record: &Record| !record.is_tombstone;
        has_live_keys |= latest.at_revision.as_ref().is_some_and(is_live);
        if let Some(record) = latest.at_compaction.filter(is_live) {
            live_at_compaction[record.number] = true;
            live_at_revision[record.number] = latest.at_revision == Some(record);
        }
    })?;

    Ok(if has_live_keys {
        live_at_revision
    } else {
        live_at_compaction
    })
}

/// Computes the same hash as a member (`server/crates/store/src/hash.rs`).
pub(super) fn from_file(file: &BoltFile, requested_revision: i64) -> Result<KvHash, Failure> {
    let compact_revision = compact_revision(file)?;
    let mut keys = KeyGroups::for_snapshot(file.path());
    let mut compacted_count = 0;
    let mut current_revision = compact_revision.max(1);
    scan(file, &mut |rev, tombstone, value| {
        current_revision = current_revision.max(rev.main);
        if requested_revision != 0 && rev.main > requested_revision {
            return Ok(());
        }
        let pair = KeyValue::decode(value)?;
        keys.push(&pair.key, tombstone, pair.lease);
        if rev.main <= compact_revision {
            compacted_count = keys.record_count();
        }
        Ok(())
    })?;

    if requested_revision > current_revision {
        return Err(Failure::error(
            "mvcc: required revision is a future revision",
        ));
    }
    if requested_revision > 0 && requested_revision < compact_revision {
        return Err(Failure::error("mvcc: required revision has been compacted"));
    }

    let revision = match requested_revision {
        0 => current_revision,
        requested_revision => requested_revision,
    };
    let mut retained = find_retained(keys, compacted_count)?.into_iter();

    // As in etcd's `newKVHasher`, the bucket name is hashed first.
    let mut hash = crc32c::crc32c(BUCKET.as_bytes());
    scan(file, &mut |rev, tombstone, value| {
        if rev.main > revision {
            return Ok(());
        }
        // The compacted records come first, and the hash includes all later ones.
        if retained.next() == Some(false) {
            return Ok(());
        }
        hash = crc32c::crc32c_append(hash, &rev.to_key(tombstone));
        hash = crc32c::crc32c_append(hash, value);
        Ok(())
    })?;

    Ok(KvHash {
        hash,
        revision,
        compact_revision,
    })
}
