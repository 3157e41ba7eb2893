//! `snapshot status`.

use std::path::Path;

use metastore_etcd_convert::format::BoltFile;
use metastore_etcd_convert::format::key_groups::KeyGroups;
use metastore_proto::{KeyValue, human_bytes};
use metastore_revision_model::Revision;
use prost::Message;

use super::print::{Column, Format, print};
use super::{Failure, progress};

/// Status of a snapshot, with the fields of etcdutl.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SnapshotStatus {
    /// CRC-32C of all bucket names, keys and values.
    pub hash: u32,
    /// Main revision of the last record.
    pub revision: i64,
    /// The number of live keys.
    pub total_keys: usize,
    pub total_bytes: u64,
    /// The storage version. Empty before etcd 3.6.
    pub version: String,
}

pub(super) fn run(path: &Path, format: Format) -> Result<(), Failure> {
    let status = progress::spin("Reading the snapshot", || read(path))?;
    print(
        format,
        &[
            Column::new("hash", "Hash", "hash", status.hash)
                .with_text(format!("{:x}", status.hash)),
            Column::new("revision", "Revision", "revision", status.revision),
            Column::new("total keys", "Keys", "totalKey", status.total_keys),
            Column::new("total size", "Size", "totalSize", status.total_bytes)
                .with_text(human_bytes(status.total_bytes)),
            Column::new("version", "Version", "version", status.version),
        ],
    );
    Ok(())
}

/// Checks and reads a snapshot.
pub(super) fn read(path: &Path) -> Result<SnapshotStatus, Failure> {
    let file = BoltFile::open(path)?;
    let integrity = file.check()?;
    if integrity.count > 0 {
        return Err(Failure::error(format!(
            "snapshot file integrity check failed. {} errors found.\n{}",
            integrity.count,
            integrity.problems.join("\n")
        )));
    }

    let mut status = SnapshotStatus {
        total_bytes: file.database_bytes(),
        version: file
            .row("meta", b"storageVersion")?
            .map(|version| String::from_utf8_lossy(&version).into_owned())
            .unwrap_or_default(),
        ..SnapshotStatus::default()
    };

    let mut keys = KeyGroups::for_snapshot(path);
    for (name, bucket) in file.buckets() {
        status.hash = crc32c::crc32c_append(status.hash, name);
        let is_history = name == b"key";
        file.try_for_each(bucket, |key, value| -> Result<(), Failure> {
            status.hash = crc32c::crc32c_append(status.hash, key);
            status.hash = crc32c::crc32c_append(status.hash, value);
            if is_history {
                status.revision = add_record(&mut keys, key, value)?;
            }
            Ok(())
        })?;
    }

    keys.fold(
        |is_live: &mut bool, record| *is_live = !record.is_tombstone,
        |is_live| status.total_keys += usize::from(is_live),
    )?;
    Ok(status)
}

/// Returns the main revision of the record.
fn add_record(keys: &mut KeyGroups, key: &[u8], value: &[u8]) -> Result<i64, Failure> {
    let Some((revision, tombstone)) = Revision::from_key(key) else {
        return Err(Failure::error(format!(
            "cannot parse revision key: {key:02x?}"
        )));
    };
    let pair = KeyValue::decode(value).map_err(|error| {
        Failure::error(format!(
            "cannot unmarshal value, key: {key:02x?} err: {error}"
        ))
    })?;
    keys.push(&pair.key, tombstone, pair.lease);
    Ok(revision.main)
}
