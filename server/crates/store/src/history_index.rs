//! The history index: an undo log for the `latest` table, ordered by key.
//!
//! `latest` holds only live keys. A change that replaces a version stores that version's metadata
//! under the key and the change's revision: in [`Table::Versions`] for an overwrite, in
//! [`Table::DeletedKeys`] for a deletion. A key's first row after a revision therefore holds its
//! state at that revision.
//!
//! A row is needed only for reads from before its change, so it is deleted once that change's
//! revision is compacted.

use std::borrow::Cow;

use bytes::Bytes;
use metastore_revision_model::{KeyRange, LatestRow, REVISION_KEY_LEN, RecordError, Revision};
use sha2::{Digest, Sha256};

use crate::engine::Table;
use crate::metadata_cache::Metadata;

/// Encodes a zero byte in a key. It sorts after [`KEY_END`], so rows sort by key, then by revision.
const ESCAPED_ZERO: [u8; 2] = [0, 0xff];
const KEY_END: [u8; 2] = [0, 0];
/// Longer keys are [shortened](version_key). Few keys of Kubernetes are that long.
const VERSION_KEY_BYTES: usize = 256;

pub(crate) fn table(tombstone: bool) -> Table {
    if tombstone {
        Table::DeletedKeys
    } else {
        Table::Versions
    }
}

/// The form in which `key` is stored in [`Table::Versions`]. The end of a long key is replaced by a
/// hash.
///
/// RocksDB keeps an index of its row keys in memory, so each version would cost the key's length.
/// The table is only searched for one key at a time, so the order of long keys does not matter. A
/// shortened key is longer than any key that is stored unchanged, so a client cannot make the two
/// kinds collide.
pub(crate) fn version_key(key: &[u8]) -> Cow<'_, [u8]> {
    if key.len() <= VERSION_KEY_BYTES {
        return key.into();
    }
    let (start, end) = key.split_at(VERSION_KEY_BYTES);
    [start, &Sha256::digest(end)].concat().into()
}

pub(crate) fn row_key(table: Table, key: &[u8], change: Revision) -> Bytes {
    let mut row = match table {
        Table::Versions => escape(&version_key(key)),
        _ => escape(key),
    };
    row.extend_from_slice(&KEY_END);
    row.extend_from_slice(change.to_key(false).as_bytes());
    row.into()
}

/// The value of a change's row: the metadata of the replaced version.
pub(crate) fn row_value(replaced: Metadata) -> Bytes {
    let Metadata {
        revision,
        create_revision,
        version,
        lease,
        tombstone,
    } = replaced;
    let previous = Revision::NONE;
    LatestRow {
        revision,
        create_revision,
        version,
        lease,
        previous,
        tombstone,
        key_value: None,
    }
    .encode()
    .into()
}

/// The seek position for the first change to `key` after the revision `main`.
pub(crate) fn first_after(table: Table, key: &[u8], main: i64) -> Bytes {
    row_key(table, key, Revision::new(main.saturating_add(1), 0))
}

/// Whether two row keys belong to the same user key.
pub(crate) fn is_same_key(left: &[u8], right: &[u8]) -> bool {
    let key_bytes = left.len().saturating_sub(REVISION_KEY_LEN);
    left.len() == right.len() && left[..key_bytes] == right[..key_bytes]
}

/// The row key bounds for a key range in [`Table::DeletedKeys`]: inclusive lower, exclusive upper.
pub(crate) fn bounds(range: &KeyRange) -> (Vec<u8>, Option<Vec<u8>>) {
    (
        escape(&range.start),
        range.end_bytes().map(|end| escape(&end)),
    )
}

/// The revision of the change that a row belongs to.
pub(crate) fn revision_of(row_key: &[u8]) -> Result<Revision, RecordError> {
    let revision = row_key
        .last_chunk::<REVISION_KEY_LEN>()
        .and_then(|suffix| Revision::from_key(suffix));
    revision
        .map(|(revision, _)| revision)
        .ok_or_else(|| malformed_key(row_key))
}

/// The user key that a row belongs to, or in [`Table::Versions`] its [`version_key`].
pub(crate) fn key_of(row_key: &[u8]) -> Result<Bytes, RecordError> {
    let length = row_key.len().checked_sub(KEY_END.len() + REVISION_KEY_LEN);
    let mut escaped = row_key[..length.ok_or_else(|| malformed_key(row_key))?].iter();
    let mut key = Vec::with_capacity(escaped.len());
    while let Some(&byte) = escaped.next() {
        key.push(byte);
        if byte == 0 {
            escaped.next();
        }
    }
    Ok(key.into())
}

fn malformed_key(row_key: &[u8]) -> RecordError {
    RecordError {
        what: "key of the history index",
        bytes: row_key.len(),
    }
}

fn escape(key: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(key.len() + KEY_END.len() + REVISION_KEY_LEN);
    for (index, part) in key.split(|byte| *byte == 0).enumerate() {
        if index > 0 {
            escaped.extend_from_slice(&ESCAPED_ZERO);
        }
        escaped.extend_from_slice(part);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_sort_by_key_then_revision_and_bounds_match_the_range() {
        let keys: [&[u8]; 8] = [
            b"\0", b"\0\0", b"\0\xff", b"a", b"a\0", b"a\0\0b", b"a\x01", b"a\xff",
        ];
        let revisions = [
            Revision::new(1, 0),
            Revision::new(1, 1),
            Revision::new(i64::MAX, 0),
        ];

        let mut rows = Vec::new();
        for key in keys {
            for revision in revisions {
                let row = row_key(Table::DeletedKeys, key, revision);
                assert_eq!(key_of(&row).unwrap(), key);
                assert_eq!(revision_of(&row).unwrap(), revision);
                rows.push((row, key));
            }
        }
        assert!(rows.is_sorted_by_key(|(row, _)| row));

        for start in keys {
            for end in keys.into_iter().chain([&b""[..]]) {
                let range = KeyRange::new(start.into(), end.into());
                let (lower, upper) = bounds(&range);
                for (row, key) in &rows {
                    let inside = *row >= lower && upper.as_ref().is_none_or(|upper| row < upper);
                    assert_eq!(inside, range.contains(key), "{range:?} {key:?}");
                }
            }
        }

        assert!(key_of(b"short").is_err() && revision_of(b"short").is_err());
    }
}
