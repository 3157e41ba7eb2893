//! The `hashkv` command.

use std::collections::HashMap;
use std::path::Path;

use metastore_etcd_convert::format::BoltFile;
use metastore_proto::KeyValue;
use metastore_revision_model::Revision;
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

/// A key's latest record (revision, tombstone flag) as of the compact revision and as of the hashed
/// revision.
#[derive(Clone, Copy, Default)]
struct LatestRecords {
    at_compaction: Option<(Revision, bool)>,
    at_revision: Option<(Revision, bool)>,
}

/// Computes the same hash as a member (`server/crates/store/src/hash.rs`). Holds all keys in
/// memory.
pub(super) fn from_file(file: &BoltFile, requested_revision: i64) -> Result<KvHash, Failure> {
    let compact_revision = compact_revision(file)?;
    let mut latest: HashMap<Vec<u8>, LatestRecords> = HashMap::new();
    let mut current_revision = compact_revision.max(1);
    scan(file, &mut |rev, tombstone, value| {
        current_revision = current_revision.max(rev.main);
        if requested_revision != 0 && rev.main > requested_revision {
            return Ok(());
        }
        let pair = KeyValue::decode(value)?;
        let latest = latest.entry(pair.key.to_vec()).or_default();
        if rev.main <= compact_revision {
            latest.at_compaction = Some((rev, tombstone));
        }
        latest.at_revision = Some((rev, tombstone));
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
    let has_live_keys = latest
        .values()
        .any(|latest| latest.at_revision.is_some_and(|(_, tombstone)| !tombstone));

    // As in etcd's `newKVHasher`, the bucket name is hashed first.
    let mut hash = crc32c::crc32c(BUCKET.as_bytes());
    scan(file, &mut |rev, tombstone, value| {
        if rev.main > revision {
            return Ok(());
        }
        if rev.main <= compact_revision {
            let key = KeyValue::decode(value)?.key;
            let latest = latest.get(&key[..]).copied().unwrap_or_default();
            let retained = if has_live_keys {
                latest.at_revision
            } else {
                latest.at_compaction
            };
            if retained != Some((rev, false)) {
                return Ok(());
            }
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
