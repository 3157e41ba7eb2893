//! A hand-written codec for `mvccpb.KeyValue` whose output is byte-identical to etcd's.
//!
//! The hot path encodes a key-value pair once, with exact capacity, and all readers share the
//! result.

use bytes::Bytes;
use metastore_proto::{EncodedKeyValue, varint_len};
use metastore_revision_model::RecordError;
use prost::encoding::{decode_varint, encode_varint};

const KEY_TAG: u8 = 0x0a;
const CREATE_TAG: u8 = 0x10;
const MOD_TAG: u8 = 0x18;
const VERSION_TAG: u8 = 0x20;
const VALUE_TAG: u8 = 0x2a;
const LEASE_TAG: u8 = 0x30;

/// A borrowed `mvccpb.KeyValue`.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeyValueRef<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub value: &'a [u8],
    pub lease: i64,
}

impl KeyValueRef<'_> {
    /// Encodes the fields in tag order, omitting zero values.
    pub fn encode(&self) -> EncodedKeyValue {
        let int_len = |number: i64| match number {
            0 => 0,
            _ => 1 + varint_len(number as u64),
        };
        let bytes_len = |bytes: &[u8]| match bytes.len() {
            0 => 0,
            length => 1 + varint_len(length as u64) + length,
        };
        let capacity = bytes_len(self.key)
            + int_len(self.create_revision)
            + int_len(self.mod_revision)
            + int_len(self.version)
            + bytes_len(self.value)
            + int_len(self.lease);
        let mut encoded = Vec::with_capacity(capacity);
        put_bytes(&mut encoded, KEY_TAG, self.key);
        put_varint(&mut encoded, CREATE_TAG, self.create_revision);
        put_varint(&mut encoded, MOD_TAG, self.mod_revision);
        put_varint(&mut encoded, VERSION_TAG, self.version);
        put_bytes(&mut encoded, VALUE_TAG, self.value);
        put_varint(&mut encoded, LEASE_TAG, self.lease);
        debug_assert_eq!(encoded.len(), capacity, "the capacity is exact");
        EncodedKeyValue(encoded.into())
    }
}

fn put_varint(encoded: &mut Vec<u8>, tag: u8, number: i64) {
    if number != 0 {
        encoded.push(tag);
        encode_varint(number as u64, encoded);
    }
}

fn put_bytes(encoded: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        encoded.push(tag);
        encode_varint(bytes.len() as u64, encoded);
        encoded.extend_from_slice(bytes);
    }
}

/// Decodes a stored key-value pair without copying.
pub(crate) fn fields(encoded: &EncodedKeyValue) -> Result<KeyValueRef<'_>, RecordError> {
    fields_of(&encoded.0)
}

/// Like [`fields`], for a borrowed pair.
pub(crate) fn fields_of(encoded: &[u8]) -> Result<KeyValueRef<'_>, RecordError> {
    let error = || RecordError {
        what: "key-value pair",
        bytes: encoded.len(),
    };
    let mut fields = KeyValueRef::default();
    let mut rest = encoded;
    while let Some((&tag, after)) = rest.split_first() {
        rest = after;
        let number = decode_varint(&mut rest).map_err(|_| error())?;
        match tag {
            KEY_TAG | VALUE_TAG => {
                let length = usize::try_from(number).map_err(|_| error())?;
                let (bytes, after) = rest.split_at_checked(length).ok_or_else(error)?;
                rest = after;
                if tag == KEY_TAG {
                    fields.key = bytes;
                } else {
                    fields.value = bytes;
                }
            }
            CREATE_TAG => fields.create_revision = number as i64,
            MOD_TAG => fields.mod_revision = number as i64,
            VERSION_TAG => fields.version = number as i64,
            LEASE_TAG => fields.lease = number as i64,
            _ => return Err(error()),
        }
    }
    Ok(fields)
}

/// The key of a stored key-value pair, as a slice that shares its memory.
pub(crate) fn key(encoded: &EncodedKeyValue) -> Result<Bytes, RecordError> {
    let key = fields(encoded)?.key;
    Ok(encoded.0.slice_ref(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use metastore_proto::KeyValue;

    #[test]
    fn encoding_matches_prost() {
        for (key, value, numbers) in [
            (&b"k"[..], &b""[..], [1, 2, 3, 0]),
            (b"key", b"value", [i64::MAX, 1, 300, -5]),
            (b"tombstone", b"", [0, 0, 0, 0]),
            (&[7; 200], &[9; 70_000], [2, 128, 1, i64::MIN]),
        ] {
            let [create_revision, mod_revision, version, lease] = numbers;
            let original = KeyValueRef {
                key,
                create_revision,
                mod_revision,
                version,
                value,
                lease,
            };
            let expected = EncodedKeyValue::from(&KeyValue {
                key: Bytes::copy_from_slice(key),
                create_revision,
                mod_revision,
                version,
                value: Bytes::copy_from_slice(value),
                lease,
            });

            let encoded = original.encode();
            assert_eq!(encoded, expected);
            let decoded = fields(&encoded).expect("just encoded");
            assert_eq!((decoded.key, decoded.value), (key, value));
            assert_eq!(
                [
                    decoded.create_revision,
                    decoded.mod_revision,
                    decoded.version,
                    decoded.lease
                ],
                numbers
            );
        }
    }

    #[test]
    fn corrupt_pairs_are_an_error_not_a_panic() {
        for bytes in [
            &b"\x0a"[..],
            b"\x0a\x05ab",
            b"\x10",
            b"\x99\x01",
            b"\x10\xff",
        ] {
            assert!(fields(&EncodedKeyValue(Bytes::copy_from_slice(bytes))).is_err());
        }
    }
}
