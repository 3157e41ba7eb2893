//! The key history in an etcd database file.

use metastore_etcd_convert::format::BoltFile;
use metastore_revision_model::Revision;

use super::Failure;

/// The bbolt bucket that holds the MVCC history.
pub(super) const BUCKET: &str = "key";

/// Returns the compact revision of a file, or -1 if it was never compacted.
pub(super) fn compact_revision(file: &BoltFile) -> Result<i64, Failure> {
    let mut compact_revision = -1;
    for name in ["scheduledCompactRev", "finishedCompactRev"] {
        let stored = file.row("meta", name.as_bytes())?;
        if let Some((revision, _)) = stored.and_then(|stored| Revision::from_key(&stored)) {
            compact_revision = compact_revision.max(revision.main);
        }
    }
    Ok(compact_revision)
}

/// Called with the revision, the tombstone flag and the value of each record.
type RecordVisitor<'a> = dyn FnMut(Revision, bool, &[u8]) -> Result<(), prost::DecodeError> + 'a;

pub(super) fn scan(file: &BoltFile, visit: &mut RecordVisitor<'_>) -> Result<(), Failure> {
    let Some(bucket) = file.bucket(BUCKET) else {
        return Err(Failure::error(format!(
            "{} has no bucket `{BUCKET}`",
            file.path().display()
        )));
    };
    file.try_for_each(bucket, |key, value| {
        let Some((revision, tombstone)) = Revision::from_key(key) else {
            return Err(Failure::error(format!("{key:02x?} is not a revision")));
        };
        visit(revision, tombstone, value).map_err(|error| {
            Failure::error(format!(
                "the record of revision {revision} is damaged ({error})"
            ))
        })
    })
}
