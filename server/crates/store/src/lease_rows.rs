//! The row formats of the `lease` and `lease_keys` tables.

use bytes::Bytes;
use metastore_revision_model::RecordError;
use prost::encoding::{decode_varint, encode_varint};

use crate::engine::{Engine, EngineError, Table, break_if};

/// This row of `meta` holds a revision. Keys created up to it may name a lease without being
/// attached to it, because that lease had expired when they were imported or mirrored.
pub(crate) const UNATTACHED_ROW: Bytes = Bytes::from_static(b"store/unattached");

/// The format version, stored as the first byte of every `lease` row.
const FORMAT: u8 = 1;

/// A lease's logical size, the same as etcd's `leaseOverhead`. If leases were not counted, they
/// could fill the store and bypass the quota.
pub(crate) const LEASE_BYTES: i64 = 64;

/// The replicated part of a lease. Only the leader knows its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    /// The lease's id, never 0.
    pub id: i64,
    /// The granted time to live in seconds.
    pub granted_ttl: i64,
    /// The TTL in seconds at the last checkpoint; 0 if there was none since the last renewal.
    pub remaining_ttl: i64,
}

impl LeaseRecord {
    pub(crate) fn row_key(id: i64) -> Bytes {
        Bytes::copy_from_slice(&id.to_be_bytes())
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(21);
        bytes.push(FORMAT);
        encode_varint(self.granted_ttl as u64, &mut bytes);
        encode_varint(self.remaining_ttl as u64, &mut bytes);
        bytes.into()
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Self, RecordError> {
        let error = || RecordError {
            what: "lease row",
            bytes: value.len(),
        };
        let id = key.try_into().map(i64::from_be_bytes);
        let Some((&FORMAT, mut rest)) = value.split_first() else {
            return Err(error());
        };
        let mut read_varint = || decode_varint(&mut rest).map_err(|_| error());
        Ok(Self {
            id: id.map_err(|_| error())?,
            granted_ttl: read_varint()? as i64,
            remaining_ttl: read_varint()? as i64,
        })
    }
}

/// Visits all stored leases, without keeping their rows.
pub(crate) fn for_each_lease(
    engine: &dyn Engine,
    mut visit: impl FnMut(LeaseRecord),
) -> Result<(), EngineError> {
    let mut result = Ok(());
    engine.scan_rows(Table::Lease, b"", &mut |key, value| {
        result = LeaseRecord::decode(key, value).map(&mut visit);
        break_if(result.is_err())
    })?;
    Ok(result?)
}

/// The row key that attaches `key` to a lease. A lease's rows sort by key.
pub(crate) fn attachment_row_key(id: i64, key: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(8 + key.len());
    bytes.extend_from_slice(&id.to_be_bytes());
    bytes.extend_from_slice(key);
    bytes.into()
}

/// Extracts the attached key from a `lease_keys` row key.
pub(crate) fn attached_key(row_key: &[u8]) -> Result<&[u8], RecordError> {
    match row_key.get(8..) {
        Some(key) if !key.is_empty() => Ok(key),
        _ => Err(RecordError {
            what: "lease key row",
            bytes: row_key.len(),
        }),
    }
}

/// Splits a `lease_keys` row key into the lease ID and the attached key.
pub(crate) fn decode_attachment(row_key: &[u8]) -> Result<(i64, &[u8]), RecordError> {
    let key = attached_key(row_key)?;
    let id = row_key.first_chunk().expect("the key follows the lease ID");
    Ok((i64::from_be_bytes(*id), key))
}

/// The value of [`UNATTACHED_ROW`].
pub(crate) fn encode_unattached(revision: i64) -> Bytes {
    Bytes::copy_from_slice(&revision.to_be_bytes())
}

/// Reads [`UNATTACHED_ROW`].
pub(crate) fn unattached_up_to(engine: &dyn Engine) -> Result<Option<i64>, EngineError> {
    let Some(stored) = engine.get_row(Table::Meta, &UNATTACHED_ROW)? else {
        return Ok(None);
    };
    let error = RecordError {
        what: "row for unattached keys",
        bytes: stored.len(),
    };
    Ok(Some(i64::from_be_bytes(
        stored[..].try_into().map_err(|_| error)?,
    )))
}
