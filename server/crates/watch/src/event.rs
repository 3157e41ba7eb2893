//! The memory accounting and wire encoding of events.

use bytes::{BufMut, Bytes, BytesMut};
use metastore_proto::{EncodedKeyValue, varint_len};
use metastore_revision_model::{KeyRange, RangeEnd};

pub use metastore_store::{EventScan, RevisionEvents, StoredEvent};

/// Memory that the events of a revision keep alive.
pub(crate) fn memory_bytes(revision: &RevisionEvents) -> usize {
    revision.events.iter().map(StoredEvent::memory_bytes).sum()
}

/// Drops all events of a pinned revision, and records the range of their keys instead. Watchers of
/// that range then get the events from the pinned view.
pub(crate) fn omit_events(revision: &mut RevisionEvents) {
    let events = std::mem::take(&mut revision.events);
    let keys = events.iter().map(|event| &event.key);
    let (Some(lowest), Some(highest)) = (keys.clone().min(), keys.max()) else {
        return;
    };
    // Copy the key, because it is a slice of its value.
    let mut start = Bytes::copy_from_slice(lowest);
    let mut end = Some(Bytes::from([&highest[..], b"\0"].concat()));
    if let Some(omitted) = &revision.omitted {
        start = start.min(omitted.start.clone());
        end = end.zip(omitted.end_bytes()).map(|(a, b)| a.max(b));
    }
    let end = end.map_or(RangeEnd::Open, RangeEnd::Before);
    revision.omitted = Some(Box::new(KeyRange { start, end }));
}

/// The protobuf key of `WatchResponse.events`, field 11.
pub(crate) const EVENTS_FIELD_KEY: u8 = (11 << 3) | 2;
const TYPE_FIELD_KEY: u8 = 1 << 3;
const KEY_VALUE_FIELD_KEY: u8 = (2 << 3) | 2;
const PREVIOUS_FIELD_KEY: u8 = (3 << 3) | 2;
const TYPE_DELETE: u8 = 1;

/// The size of what [`encode`] returns.
pub(crate) fn encoded_len(event: &StoredEvent, previous: Option<&EncodedKeyValue>) -> usize {
    field_len(content_len(event, previous))
}

fn content_len(event: &StoredEvent, previous: Option<&EncodedKeyValue>) -> usize {
    let type_len = if event.tombstone { 2 } else { 0 };
    let previous_len = previous.map_or(0, |pair| field_len(pair.0.len()));
    type_len + field_len(event.key_value.0.len()) + previous_len
}

fn field_len(content_len: usize) -> usize {
    1 + varint_len(content_len as u64) + content_len
}

/// Encodes an event as one entry of `WatchResponse.events`, including tag and length, so that a
/// response can be built by concatenation.
pub(crate) fn encode(event: &StoredEvent, previous: Option<&EncodedKeyValue>) -> Bytes {
    let length = content_len(event, previous);
    let mut buffer = BytesMut::with_capacity(field_len(length));
    buffer.put_u8(EVENTS_FIELD_KEY);
    put_varint(&mut buffer, length as u64);
    if event.tombstone {
        buffer.put_slice(&[TYPE_FIELD_KEY, TYPE_DELETE]);
    }
    put_field(&mut buffer, KEY_VALUE_FIELD_KEY, &event.key_value.0);
    if let Some(previous) = previous {
        put_field(&mut buffer, PREVIOUS_FIELD_KEY, &previous.0);
    }
    buffer.freeze()
}

fn put_field(buffer: &mut BytesMut, field_key: u8, content: &[u8]) {
    buffer.put_u8(field_key);
    put_varint(buffer, content.len() as u64);
    buffer.put_slice(content);
}

fn put_varint(buffer: &mut BytesMut, value: u64) {
    prost::encoding::encode_varint(value, buffer);
}

#[cfg(test)]
mod tests {
    use metastore_proto::{KeyValue, etcdserverpb::WatchResponse, mvccpb};
    use metastore_revision_model::Revision;
    use prost::Message;

    use super::*;

    fn pair(value: &'static str, mod_revision: i64) -> EncodedKeyValue {
        EncodedKeyValue::from(&KeyValue {
            key: "k".into(),
            value: value.into(),
            mod_revision,
            ..KeyValue::default()
        })
    }

    #[test]
    fn an_encoded_event_decodes_as_a_watch_response() {
        for (tombstone, previous) in [
            (false, None),
            (false, Some(pair("old", 4))),
            (true, None),
            (true, Some(pair("old", 4))),
        ] {
            let event = StoredEvent {
                key: "k".into(),
                revision: Revision::new(7, 0),
                tombstone,
                created: false,
                key_value: pair("new", 7),
                previous: Revision::new(4, 0),
                previous_key_value: None,
            };
            let response = WatchResponse::decode(encode(&event, previous.as_ref())).unwrap();
            assert_eq!(
                response.events,
                [mvccpb::Event {
                    r#type: i32::from(tombstone),
                    kv: Some(pair("new", 7)),
                    prev_kv: previous,
                }]
            );
        }
    }
}
