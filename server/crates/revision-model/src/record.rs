//! The two stored forms of a change: a record in the `revisions` table and a row in the `latest`
//! table.

use bytes::{Buf, BufMut, Bytes};
use metastore_proto::{EncodedKeyValue, varint_len};
use prost::encoding::{decode_varint, encode_varint};

use crate::Revision;

/// The format version, stored as the first byte of every record and row.
const FORMAT: u8 = 1;
const FLAG_TOMBSTONE: u8 = 1;
const FLAG_INLINE: u8 = 2;

/// A stored record could not be decoded. Treat it as corruption: retrying does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a stored {what} is damaged ({bytes} bytes): replace this member, or restore a snapshot; keep its data directory \
     until then"
)]
pub struct RecordError {
    /// The kind of record.
    pub what: &'static str,
    /// The record's length in bytes.
    pub bytes: usize,
}

/// One change in the store's history. Stored in the `revisions` table under its [`Revision`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionRecord {
    /// The key's previous record, or [`Revision::NONE`] for a creation. This makes each key's
    /// history a linked list: `prev_kv` is one lookup, and a compaction reads only the
    /// revisions since the previous compaction.
    pub previous: Revision,
    /// The exact `mvccpb.KeyValue` that etcd would store: for a tombstone only the key is set.
    pub key_value: EncodedKeyValue,
}

/// A [`RevisionRecord`] that borrows its key-value pair.
#[derive(Clone, Copy, Debug)]
pub struct RecordRef<'a> {
    /// See [`RevisionRecord::previous`].
    pub previous: Revision,
    /// See [`RevisionRecord::key_value`].
    pub key_value: &'a [u8],
}

/// A key's current state. Stored in the `latest` table under the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatestRow {
    /// Revision of the last change.
    pub revision: Revision,
    /// The main revision at which the key was created; 0 for a tombstone.
    pub create_revision: i64,
    /// The number of puts since the key was created; 0 for a tombstone.
    pub version: i64,
    /// Lease that the key is attached to; 0 for none.
    pub lease: i64,
    /// The key's previous record, as in [`RevisionRecord::previous`].
    pub previous: Revision,
    /// Whether the last change was a deletion.
    pub tombstone: bool,
    /// The encoded `KeyValue`, if the engine inlines it. Otherwise it is in `revisions`.
    pub key_value: Option<EncodedKeyValue>,
}

impl RevisionRecord {
    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(
            1 + varint_len(self.previous.main as u64)
                + varint_len(self.previous.sub as u64)
                + self.key_value.0.len(),
        );
        self.encode_to(&mut bytes);
        bytes
    }

    /// Appends the encoded record to `bytes`.
    pub fn encode_to(&self, bytes: &mut Vec<u8>) {
        bytes.put_u8(FORMAT);
        encode_varint(self.previous.main as u64, bytes);
        encode_varint(self.previous.sub as u64, bytes);
        bytes.put_slice(&self.key_value.0);
    }

    /// Decodes a record without copying the key-value pair.
    ///
    /// # Errors
    /// [`RecordError`] if the record is corrupt. Do not retry or skip it: report the corruption.
    pub fn decode(mut encoded: Bytes) -> Result<Self, RecordError> {
        let RecordRef {
            previous,
            key_value,
        } = RecordRef::decode(&encoded)?;
        let header_bytes = encoded.len() - key_value.len();
        encoded.advance(header_bytes);
        Ok(Self {
            previous,
            key_value: EncodedKeyValue(encoded),
        })
    }
}

impl<'a> RecordRef<'a> {
    /// Decodes a record.
    ///
    /// # Errors
    /// [`RecordError`] if the record is corrupt. Do not retry or skip it: report the corruption.
    pub fn decode(encoded: &'a [u8]) -> Result<Self, RecordError> {
        let error = || RecordError {
            what: "revision record",
            bytes: encoded.len(),
        };
        let Some((&FORMAT, mut rest)) = encoded.split_first() else {
            return Err(error());
        };
        let mut read_varint = || decode_varint(&mut rest).map_err(|_| error());
        let previous = Revision::new(read_varint()? as i64, read_varint()? as i64);
        Ok(Self {
            previous,
            key_value: rest,
        })
    }
}

impl From<RecordRef<'_>> for RevisionRecord {
    fn from(record: RecordRef<'_>) -> Self {
        Self {
            previous: record.previous,
            key_value: EncodedKeyValue(Bytes::copy_from_slice(record.key_value)),
        }
    }
}

impl LatestRow {
    /// Encodes the row.
    pub fn encode(&self) -> Vec<u8> {
        let inline_bytes = self.key_value.as_ref().map_or(0, |kv| kv.0.len());
        let mut bytes = Vec::with_capacity(32 + inline_bytes);
        self.encode_to(&mut bytes, usize::MAX);
        bytes
    }

    /// Appends the encoded row to `bytes`. The key-value pair is inlined only up to
    /// `inline_bytes_max`.
    pub fn encode_to(&self, bytes: &mut Vec<u8>, inline_bytes_max: usize) {
        let inline = self
            .key_value
            .as_ref()
            .filter(|key_value| key_value.0.len() <= inline_bytes_max);
        bytes.put_u8(FORMAT);
        let mut flags = 0;
        if self.tombstone {
            flags |= FLAG_TOMBSTONE;
        }
        if inline.is_some() {
            flags |= FLAG_INLINE;
        }
        bytes.put_u8(flags);
        for number in [
            self.revision.main,
            self.revision.sub,
            self.create_revision,
            self.version,
            self.lease,
            self.previous.main,
            self.previous.sub,
        ] {
            encode_varint(number as u64, bytes);
        }
        if let Some(key_value) = inline {
            bytes.put_slice(&key_value.0);
        }
    }

    /// Decodes a row. `copy` is called to copy the inline key-value pair. It can return `None` if
    /// the caller needs only the metadata.
    ///
    /// # Errors
    /// [`RecordError`] if the row is corrupt. Do not retry or skip it: report the corruption.
    pub fn decode_with(
        encoded: &[u8],
        copy: impl FnOnce(&[u8]) -> Option<Bytes>,
    ) -> Result<Self, RecordError> {
        let error = || RecordError {
            what: "latest row",
            bytes: encoded.len(),
        };
        let mut rest = encoded;
        if rest.len() < 2 || rest.get_u8() != FORMAT {
            return Err(error());
        }
        let flags = rest.get_u8();

        let mut read_varint = || {
            decode_varint(&mut rest)
                .map(|n| n as i64)
                .map_err(|_| error())
        };
        let revision = Revision::new(read_varint()?, read_varint()?);
        let create_revision = read_varint()?;
        let version = read_varint()?;
        let lease = read_varint()?;
        let previous = Revision::new(read_varint()?, read_varint()?);
        let key_value = if flags & FLAG_INLINE != 0 {
            copy(rest).map(EncodedKeyValue)
        } else {
            None
        };

        Ok(Self {
            revision,
            create_revision,
            version,
            lease,
            previous,
            tombstone: flags & FLAG_TOMBSTONE != 0,
            key_value,
        })
    }

    /// Decodes a row and copies its inline key-value pair.
    ///
    /// # Errors
    /// [`RecordError`] if the row is corrupt. Do not retry or skip it: report the corruption.
    pub fn decode(encoded: &[u8]) -> Result<Self, RecordError> {
        Self::decode_with(encoded, |bytes| Some(Bytes::copy_from_slice(bytes)))
    }

    /// Decodes a row without its key-value pair.
    ///
    /// # Errors
    /// [`RecordError`] if the row is corrupt. Do not retry or skip it: report the corruption.
    pub fn decode_metadata(encoded: &[u8]) -> Result<Self, RecordError> {
        Self::decode_with(encoded, |_| None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_and_rows_survive_a_round_trip() {
        let record = RevisionRecord {
            previous: Revision::new(300, 2),
            key_value: EncodedKeyValue(Bytes::from_static(b"abc")),
        };
        assert_eq!(RevisionRecord::decode(record.encode().into()), Ok(record));
        for key_value in [None, Some(EncodedKeyValue(Bytes::from_static(b"xyz")))] {
            for tombstone in [false, true] {
                let row = LatestRow {
                    revision: Revision::new(i64::MAX, 1),
                    create_revision: 9,
                    version: 4,
                    lease: -7,
                    previous: Revision::NONE,
                    tombstone,
                    key_value: key_value.clone(),
                };
                assert_eq!(LatestRow::decode(&row.encode()), Ok(row));
            }
        }
    }

    #[test]
    fn corrupt_bytes_are_an_error_not_a_panic() {
        for bytes in [&b""[..], b"\x02", b"\x01", b"\x01\xff", b"\x01\x00\x80"] {
            assert!(LatestRow::decode(bytes).is_err(), "{bytes:?}");
        }
        for bytes in [&b""[..], b"\x02", b"\x01", b"\x01\xff"] {
            assert!(RevisionRecord::decode(Bytes::copy_from_slice(bytes)).is_err());
        }
    }
}
