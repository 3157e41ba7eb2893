//! The applied position, stored as a row in the engine.

use bytes::Bytes;
use metastore_consensus::state_machine::{AppliedState, LogPosition};
use metastore_proto::{LogIndex, Term};
use metastore_store::Reader;
use metastore_store::engine::{EngineError, Table};
use prost::Message;

/// The row's key in [`Table::Meta`].
pub const APPLIED_KEY: &[u8] = b"server/applied";

#[derive(Clone, PartialEq, Message)]
struct StoredPosition {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(bytes = "bytes", tag = "3")]
    membership: Bytes,
}

/// Encodes the applied state. The result is empty if nothing has been applied.
pub fn encode(applied: &AppliedState) -> Bytes {
    let Some(LogPosition {
        term: Term(term),
        index: LogIndex(index),
    }) = applied.position
    else {
        return Bytes::new();
    };
    let stored = StoredPosition {
        term,
        index,
        membership: applied.membership.clone(),
    };
    stored.encode_to_vec().into()
}

/// The inverse of [`encode`].
///
/// # Errors
/// A `DecodeError` if the bytes are malformed. Treat it as corruption.
pub fn decode(stored: Bytes) -> Result<AppliedState, prost::DecodeError> {
    if stored.is_empty() {
        return Ok(AppliedState::default());
    }
    let stored = StoredPosition::decode(stored)?;
    Ok(AppliedState {
        position: Some(LogPosition {
            term: Term(stored.term),
            index: LogIndex(stored.index),
        }),
        membership: stored.membership,
    })
}

/// Decodes the row from a member's own store. A missing row means that nothing has been applied.
///
/// # Errors
/// [`EngineError::Corrupt`] if the row is malformed. The store needs a repair.
pub fn decode_row(stored: Option<Bytes>) -> Result<AppliedState, EngineError> {
    decode(stored.unwrap_or_default()).map_err(|error| {
        EngineError::Corrupt(format!("the stored applied position is damaged ({error})"))
    })
}

/// Reads a store's applied state.
///
/// # Errors
/// An [`EngineError`] if the read fails or the row is corrupt. Do not use the store.
pub fn read(reader: &Reader) -> Result<AppliedState, EngineError> {
    decode_row(reader.get_row(Table::Meta, APPLIED_KEY)?)
}
