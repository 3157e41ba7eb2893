//! The event that a change of a key causes, and how it is built from a stored record.

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_revision_model::{RecordError, Revision, RevisionRecord};

use crate::encoding::{self, KeyValueRef};
use crate::engine::EngineError;

/// An event's memory overhead on top of its bytes.
const EVENT_OVERHEAD_BYTES: usize = 160;

/// One change of one key, as watchers see it.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredEvent {
    /// The key.
    pub key: Bytes,
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the key was deleted.
    pub tombstone: bool,
    /// Whether the key was created: its version is 1.
    pub created: bool,
    /// The key-value pair after the change. A deletion has only the key and the mod revision.
    pub key_value: EncodedKeyValue,
    /// The record that a watcher with `prev_kv` gets: the key's state one main revision before.
    /// [`Revision::NONE`] when the key did not exist then. The record may have been compacted
    /// since.
    pub previous: Revision,
    /// The key-value pair at `previous`, if it was already loaded, or requested through
    /// [`crate::Reader::set_preload_prev_kv`] or [`crate::Reader::events`].
    pub previous_key_value: Option<EncodedKeyValue>,
}

impl StoredEvent {
    /// The memory that the event keeps alive.
    pub fn memory_bytes(&self) -> usize {
        EVENT_OVERHEAD_BYTES + self.key.len() + self.pair_bytes()
    }

    /// The size of its key-value pairs.
    pub(crate) fn pair_bytes(&self) -> usize {
        let previous = self.previous_key_value.as_ref();
        self.key_value.0.len() + previous.map_or(0, |pair| pair.0.len())
    }

    /// The event of a stored record with these `fields`. Its `previous` is the record's link, until
    /// [`Self::resolve_previous`] is called.
    pub(crate) fn from_record(
        revision: Revision,
        tombstone: bool,
        record: &RevisionRecord,
        fields: &KeyValueRef<'_>,
    ) -> Result<Self, RecordError> {
        if tombstone {
            return Self::deletion(fields.key, revision, record.previous);
        }
        Ok(Self {
            key: record.key_value.0.slice_ref(fields.key),
            revision,
            tombstone,
            created: fields.version == 1,
            key_value: record.key_value.clone(),
            previous: record.previous,
            previous_key_value: None,
        })
    }

    /// Makes `previous` point before the event's transaction, which can have changed the key twice.
    /// Returns whether it has. The record at `previous` may then be a tombstone.
    pub(crate) fn resolve_previous(
        &mut self,
        get: impl Fn(Revision) -> Result<Option<(bool, RevisionRecord)>, EngineError>,
    ) -> Result<bool, EngineError> {
        if self.created {
            self.previous = Revision::NONE;
        }
        let changed_twice = self.previous.main == self.revision.main;
        while self.previous.main == self.revision.main {
            let record = get(self.previous)?;
            self.previous = record.map_or(Revision::NONE, |(_, record)| record.previous);
        }
        Ok(changed_twice)
    }

    /// Stores the result of reading the record at `previous`.
    pub(crate) fn set_previous(&mut self, record: Option<(bool, RevisionRecord)>) {
        match record {
            Some((false, record)) => self.previous_key_value = Some(record.key_value),
            Some((true, _)) | None => self.previous = Revision::NONE,
        }
    }

    pub(crate) fn deletion(
        key: &[u8],
        revision: Revision,
        previous: Revision,
    ) -> Result<Self, RecordError> {
        let key_value = KeyValueRef {
            key,
            mod_revision: revision.main,
            ..KeyValueRef::default()
        }
        .encode();
        let key = encoding::key(&key_value)?;
        Ok(Self {
            key,
            revision,
            tombstone: true,
            created: false,
            key_value,
            previous,
            previous_key_value: None,
        })
    }
}
